"""Server-Sent Events: a stream of every certified record, once and in order, from any height on.

A stream reads the ledger in steps. Each step reads a limited number of leaves, in one thread that
serves all streams in turn. Streams at the same place share a step, as all do that wait for the next
block. A silent stream sends a heartbeat now and then, by which the node notices that a reader is
gone.
"""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import aclosing
from dataclasses import dataclass
from typing import Annotated

import anyio
import anyio.to_thread
from cachetools import LRUCache
from fastapi import APIRouter, Header, Query, Request
from starlette.responses import StreamingResponse

from ledger import store_keys
from ledger.blocks import parse_any_leaf
from ledger.records import RecordLeaf, parse_leaf
from ledger.types import LeafIndex
from node.credentials.tokens import Token
from node.http.authorization import Reader, ServiceDep
from node.http.media import UNBUFFERED, answering
from node.http.pagination import record_view
from node.http.parameters import KindQuery
from node.http.problems import Problem, blocks_missing
from node.http.routing import StrictRoute
from node.replica.ports import StoreReader
from node.runtime.node import Node
from node.tasks.department import Department

router = APIRouter(tags=["events"], route_class=StrictRoute)

STEP_LEAVES = 500
STEP_BYTES = 256 * 1024
"""Limit of the leaves that a step reads, and the bytes of events after which it ends."""

STEPS_SHARED = 32
"""Limit of the steps that are kept for other streams at the same place."""

HEARTBEAT_S = 10.0
"""Longest silence of a stream."""

HEARTBEAT = ":\n\n"
"""A comment, which readers ignore."""


@dataclass(frozen=True, slots=True)
class Position:
    """The next record of a stream: the height of its block, and its place there from 0."""

    height: int
    place: int


@dataclass(frozen=True, slots=True)
class EventStep:
    """The text of some events, and the position of the next step."""

    text: str
    then: Position


class EventFeed:
    """A reader of the certified ledger for all event streams of a node."""

    def __init__(self, service: Department) -> None:
        self._service = service
        self._one_at_a_time = anyio.CapacityLimiter(1)
        self._known: LRUCache[tuple[Position, str | None], asyncio.Task[EventStep]] = LRUCache(
            STEPS_SHARED
        )

    async def read(self, position: Position, kind: str | None) -> EventStep:
        """Read the step that begins at a certified block."""
        task = self._known.get((position, kind))
        if task is None or (task.done() and (task.cancelled() or task.exception() is not None)):
            task = asyncio.create_task(self._read(position, kind))
            self._known[position, kind] = task
        return await asyncio.shield(task)

    async def _read(self, position: Position, kind: str | None) -> EventStep:
        node = self._service.node
        return await anyio.to_thread.run_sync(
            read_step,
            node.store,
            position,
            node.events.certified_height,
            kind,
            limiter=self._one_at_a_time,
        )


@router.get("/events", **answering("text/event-stream"))
async def events(
    service: ServiceDep,
    request: Request,
    token: Reader,
    kind: KindQuery,
    after_height: Annotated[int, Query(ge=0, lt=2**63)] = 0,
    last_event_id: Annotated[str | None, Header(alias="Last-Event-ID", max_length=64)] = None,
) -> StreamingResponse:
    """Stream certified records as Server-Sent Events, from the block after `after_height` on.

    An event's id is "height/place". After a lost connection send it as `Last-Event-ID`: the stream
    continues without gap or repeat.
    """
    position = Position(after_height + 1, 0)
    if last_event_id is not None:
        try:
            first, second = last_event_id.split("/")
            position = Position(max(1, int(first)), max(0, int(second) + 1))
        except ValueError:
            raise Problem("invalid-request", "Last-Event-ID is not height/place") from None
    replica = service.node.replica
    if position.height <= replica.chain.begins:
        raise blocks_missing(replica.blocks_missing)
    return StreamingResponse(
        _stream(service, token, request.app.state.steps, position, kind),
        media_type="text/event-stream",
        headers=UNBUFFERED,
    )


async def _stream(
    service: Department, token: Token, steps: EventFeed, position: Position, kind: str | None
) -> AsyncIterator[str]:
    """Yield events and heartbeats until the token no longer counts or the node stops."""
    node = service.node
    clock = asyncio.get_running_loop().time
    told_s = clock()
    while service.tokens.still_count(token, node.clock.now_ms()):
        if position.height > node.events.certified_height:
            if not await _wait(node, position.height):
                return
        else:
            step = await steps.read(position, kind)
            position = step.then
            if step.text:
                yield step.text
                told_s = clock()
        if clock() - told_s >= HEARTBEAT_S:
            yield HEARTBEAT
            told_s = clock()


async def _wait(node: Node, height: int) -> bool:
    """Wait until this block is certified or a heartbeat is due. Returns False if the node stops."""
    async with aclosing(node.events.heights(height - 1, certified=True)) as heights:
        try:
            async with asyncio.timeout(HEARTBEAT_S):
                return await anext(heights, None) is not None
        except TimeoutError:
            return True


def read_step(
    reader: StoreReader, position: Position, certified: int, kind: str | None
) -> EventStep:
    """Read the next certified records of a kind, or of any if it is None. Blocks."""
    height, place = position.height, position.place
    first = _end_of_block(reader, height - 1)
    start = store_keys.leaf_key(LeafIndex(min(first + place, _end_of_block(reader, height) - 1)))
    stop = store_keys.leaf_key(LeafIndex(_end_of_block(reader, certified)))
    found: list[str] = []
    size = 0
    for looked_at, (key, leaf) in enumerate(reader.scan(start, stop)):
        if looked_at >= STEP_LEAVES or size >= STEP_BYTES:
            return EventStep("".join(found), Position(height, place))
        index = store_keys.read_number(key[1:])
        if not isinstance(parse_any_leaf(leaf), RecordLeaf):
            height, place, first = height + 1, 0, index + 1
            continue
        place = index - first + 1
        if kind in (None, parse_leaf(leaf).header.kind):
            view = record_view(leaf, leaf_index=index, height=height, raw=None)
            data = json.dumps(view.model_dump(), ensure_ascii=False)
            found.append(f"id: {height}/{place - 1}\nevent: record\ndata: {data}\n\n")
            size += len(data)
    return EventStep("".join(found), Position(certified + 1, 0))


def _end_of_block(reader: StoreReader, height: int) -> int:
    """Return the index after a block's last leaf, which is its header. Returns 0 for height 0."""
    if height == 0:
        return 0
    header_at = store_keys.find_header(reader.get, height)
    assert header_at is not None, "a certified block is stored"
    return header_at + 1
