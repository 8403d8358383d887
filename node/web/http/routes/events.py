"""Server-Sent Events: streams every certified record exactly once and in order, from any height.

Streams read the ledger in bounded batches, on one thread that all of them share. Streams at
the same position share a batch, as do all that are waiting for the next block. An idle stream sends
periodic heartbeats, which lets the node detect disconnected clients.
"""

import asyncio
import json
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing
from dataclasses import dataclass
from typing import Annotated

import anyio
import anyio.to_thread
from cachetools import LRUCache
from fastapi import APIRouter, Header, Query, Request
from starlette.responses import StreamingResponse

from node.replication.runtime.node import Node
from node.replication.storage.ledger_view import LedgerView, StoredRecord
from node.system.futures import shield
from node.web.handlers.context import DepartmentContext
from node.web.handlers.problems import Problem
from node.web.handlers.record_descriptions import RecordDescriber
from node.web.handlers.schemas.sharing import RecordView
from node.web.handlers.scope import may_see_record
from node.web.handlers.serializers import to_jsonable
from node.web.http.authorization import DepartmentDep, ReaderOrApp
from node.web.http.openapi_bodies import UNBUFFERED, produces
from node.web.http.parameters import KindQuery
from node.web.http.routing import StrictRoute
from node.web.tokens import Token

router = APIRouter(tags=["events"], route_class=StrictRoute)

BATCH_LEAVES = 500
BATCH_BYTES = 256 * 1024
"""A batch ends after reading this many leaves, or producing this many bytes of events."""

BATCHES_CACHED = 32
"""Maximum batches cached for other streams at the same position."""

HEARTBEAT_S = 10.0
"""Interval between heartbeats on an idle stream."""

HEARTBEAT = ":\n\n"
"""An SSE comment, which clients ignore."""


@dataclass(frozen=True, slots=True)
class Position:
    """The next record of a stream: its block height and its 0-based index in that block."""

    height: int
    index: int


@dataclass(frozen=True, slots=True)
class EventBatch:
    """Encoded events, and the position at which the next batch starts."""

    text: str
    next_position: Position


@dataclass(frozen=True, slots=True)
class _BatchQuery:
    """Everything that a batch depends on, which makes it the batch's cache key.

    Attributes:
        viewer: A restricted token and its department, or None to see every record.
    """

    position: Position
    kind: str | None
    viewer: tuple[Token, str] | None


class EventFeed:
    """Reads the certified ledger for all of a node's event streams."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._limiter = anyio.CapacityLimiter(1)
        self._cache: LRUCache[_BatchQuery, asyncio.Task[EventBatch]] = LRUCache(BATCHES_CACHED)

    async def read(
        self, position: Position, kind: str | None, token: Token, department: str
    ) -> EventBatch:
        """Read a batch for a token of `department`. `position` must be in a certified block."""
        query = _BatchQuery(position, kind, (token, department) if token.is_restricted else None)
        task = self._cache.get(query)
        if task is None or (task.done() and (task.cancelled() or task.exception() is not None)):
            task = asyncio.create_task(self._read(query, token, department))
            self._cache[query] = task
        return await shield(task)

    async def _read(self, query: _BatchQuery, token: Token, department: str) -> EventBatch:
        view = self._node.view()
        describer = RecordDescriber(view, token, department)

        def render(record: StoredRecord) -> RecordView | None:
            """Return the record with only the lines that the token may see, or None to hide it."""
            if not may_see_record(token, department, view, record):
                return None
            event = describer.serialize(record)
            if "lines" in event.body:
                event.body["lines"] = to_jsonable(describer.list_visible_lines(record))
            return event

        height = self._node.events.certified_height
        return await anyio.to_thread.run_sync(
            read_batch, view, query.position, height, query.kind, render, limiter=self._limiter
        )


@router.get("/events", **produces("text/event-stream"))
async def stream_events(
    department: DepartmentDep,
    request: Request,
    token: ReaderOrApp,
    kind: KindQuery,
    after_height: Annotated[int, Query(ge=0, lt=2**63)] = 0,
    last_event_id: Annotated[str | None, Header(alias="Last-Event-ID", max_length=64)] = None,
) -> StreamingResponse:
    """Stream certified records as Server-Sent Events, starting with the block after `after_height`.

    An event's ID is "height/index". To resume after a lost connection without gaps or duplicates,
    send the last ID as `Last-Event-ID`. An application receives only the records of its own grants.
    """
    position = Position(after_height + 1, 0)
    if last_event_id is not None:
        try:
            height, index = last_event_id.split("/")
            position = Position(max(1, int(height)), max(0, int(index) + 1))
        except ValueError:
            raise Problem("invalid-request", "Last-Event-ID must be height/index") from None
    return StreamingResponse(
        _stream(department, token, request.app.state.event_feed, position, kind),
        media_type="text/event-stream",
        headers=UNBUFFERED,
    )


async def _stream(
    department: DepartmentContext,
    token: Token,
    feed: EventFeed,
    position: Position,
    kind: str | None,
) -> AsyncIterator[str]:
    """Yield events and heartbeats until the token becomes invalid or the node shuts down."""
    node = department.node
    clock = asyncio.get_running_loop().time
    last_sent_s = clock()
    while department.tokens.is_still_valid(token, node.clock.now_ms()):
        if position.height > node.events.certified_height:
            if not await _wait_for_block(node, position.height):
                return
        else:
            batch = await feed.read(position, kind, token, department.name)
            position = batch.next_position
            if batch.text:
                yield batch.text
                last_sent_s = clock()
        if clock() - last_sent_s >= HEARTBEAT_S:
            yield HEARTBEAT
            last_sent_s = clock()


async def _wait_for_block(node: Node, height: int) -> bool:
    """Wait until the block is certified or a heartbeat is due. Returns False on shutdown."""
    async with aclosing(node.events.heights(height - 1, certified=True)) as heights:
        try:
            async with asyncio.timeout(HEARTBEAT_S):
                return await anext(heights, None) is not None
        except TimeoutError:
            return True


def read_batch(
    view: LedgerView,
    position: Position,
    certified_height: int,
    kind: str | None,
    render: Callable[[StoredRecord], RecordView | None],
) -> EventBatch:
    """Read the next batch of certified records, optionally filtered by kind. Blocks.

    Args:
        render: Converts a record to an event, or to None to omit it.
    """
    height, offset = position.height, position.index
    text = ""
    remaining = BATCH_LEAVES
    while height <= certified_height and remaining > 0:
        block = view.find_block(height)
        assert block is not None, "a certified block is stored"
        leaves = block.record_leaves[offset : offset + remaining]
        for record in view.iter_records(leaves, kinds=[kind] if kind else []):
            index = record.leaf_index - block.record_leaves.start
            if len(text) >= BATCH_BYTES:
                return EventBatch(text, Position(height, index))
            event = render(record)
            if event is not None:
                data = json.dumps(event.model_dump(), ensure_ascii=False)
                text += f"id: {height}/{index}\nevent: record\ndata: {data}\n\n"
        offset += len(leaves)
        remaining -= len(leaves) + 1  # the header is a leaf too
        if offset >= block.header.record_count:
            height, offset = height + 1, 0
    return EventBatch(text, Position(height, offset))
