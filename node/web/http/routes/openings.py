"""The route through which a provider gives an auditor the openings of its receipts' commitments."""

import time
from collections.abc import AsyncIterator, Iterator
from typing import Annotated

from fastapi import APIRouter, Query
from starlette.concurrency import iterate_in_threadpool
from starlette.responses import StreamingResponse

from ledger.timestamps import LATEST_MS
from node.gateway.exchange.openings import export_openings
from node.replication.runtime.department_rpc import list_siblings
from node.web.handlers.access_logging import log_data_access
from node.web.handlers.catch_up import resolve_grant_id
from node.web.handlers.context import DepartmentContext
from node.web.handlers.ledger_reads import open_snapshot
from node.web.handlers.problems import Problem
from node.web.handlers.schemas.sharing import ShortId
from node.web.handlers.scope import get_visible_grant
from node.web.http.authorization import Auditor, DepartmentDep
from node.web.http.openapi_bodies import UNBUFFERED, produces
from node.web.http.parameters import ReasonQuery
from node.web.http.routing import StrictRoute
from node.web.tokens import Token

router = APIRouter(tags=["audit"], route_class=StrictRoute)

NDJSON = "application/x-ndjson"
FLUSH_BYTES = 64 * 1024
FLUSH_INTERVAL_S = 0.02
"""Buffered lines are flushed at this many bytes, or after this many seconds."""


@router.get("/openings", **produces(NDJSON))
async def stream_openings(
    department: DepartmentDep,
    token: Auditor,
    grant_id: Annotated[ShortId | None, Query(description="only receipts under this grant")] = None,
    from_ms: Annotated[
        int, Query(ge=0, le=LATEST_MS, description="only receipts from this block time on")
    ] = 0,
    to_ms: Annotated[
        int, Query(ge=0, le=LATEST_MS, description="only receipts before this block time")
    ] = LATEST_MS,
    tags: Annotated[bool, Query(description="include the tags of the data subjects")] = True,
    queries: Annotated[
        bool, Query(description="include the queries, which contain personal identifiers")
    ] = False,
    reason: ReasonQuery = "",
) -> StreamingResponse:
    """Stream the openings of this provider's receipts to an auditor, as one JSON line per exchange.

    Each line has the requested fields and, unless `tags` is false, the tags of the exchange's data
    subjects. `concordat audit openings` reads them. The access is first logged in a certified audit
    record.

    A node has only the openings of the exchanges that it served. The response header
    `Concordat-Other-Nodes` lists the IDs of the provider's other nodes, if any: ask them too.
    """
    grant_filter = None
    if grant_id is not None:
        grant_id = await resolve_grant_id(department, token, grant_id, is_read=False)
        grant_filter = get_visible_grant(department, token, grant_id).grant_id
    await department.vault.ready()
    act = "queries-shown" if queries else "openings-shown"
    await log_data_access(department, token, reason, act=act, about=grant_filter)
    chunks = _iter_chunks(
        department, token, grant_filter, from_ms=from_ms, to_ms=to_ms, tags=tags, queries=queries
    )
    headers = dict(UNBUFFERED)
    if siblings := list_siblings(department.node, department.name):
        headers["Concordat-Other-Nodes"] = ", ".join(node_id.hex() for node_id in siblings)
    return StreamingResponse(
        _stream_while_authorized(department, token, chunks), media_type=NDJSON, headers=headers
    )


async def _stream_while_authorized(
    department: DepartmentContext, token: Token, chunks: Iterator[bytes]
) -> AsyncIterator[bytes]:
    """Yield the chunks while the token is valid.

    Raises:
        Problem: The token became invalid. Aborting ensures that the client cannot mistake the
            response for a complete one.
    """
    async for chunk in iterate_in_threadpool(chunks):
        if not department.tokens.is_still_valid(token, department.node.clock.now_ms()):
            raise Problem("unknown-token", f"token {token.name} became invalid during the stream")
        yield chunk


def _iter_chunks(
    department: DepartmentContext,
    token: Token,
    grant_id: bytes | None,
    *,
    from_ms: int,
    to_ms: int,
    tags: bool,
    queries: bool,
) -> Iterator[bytes]:
    """Yield response chunks, including empty ones, so that other requests can use the thread."""
    with open_snapshot(department) as view:
        chunk = bytearray()
        started_s = time.monotonic()
        for opening in export_openings(
            department.vault,
            view,
            provider=department.name,
            grant_id=grant_id,
            from_ms=from_ms,
            to_ms=to_ms,
            datasets=token.datasets,
            tags=tags,
            queries=queries,
        ):
            chunk += b"" if opening is None else opening.to_line()
            if len(chunk) >= FLUSH_BYTES or time.monotonic() - started_s > FLUSH_INTERVAL_S:
                yield bytes(chunk)
                chunk.clear()
                started_s = time.monotonic()
        yield bytes(chunk)
