"""The route by which a provider opens its receipts' commitments to an auditor."""

import time
from collections.abc import AsyncIterator, Iterator
from typing import Annotated

from fastapi import APIRouter, Query
from starlette.concurrency import iterate_in_threadpool
from starlette.responses import StreamingResponse

from contracts.grants import grant
from node.credentials.tokens import Token
from node.exchange.openings import openings
from node.http.authorization import Auditor, ServiceDep, whole_id
from node.http.media import UNBUFFERED, answering
from node.http.pagination import snapshot_of
from node.http.problems import Problem
from node.http.routing import StrictRoute
from node.http.schemas.sharing import ShortId
from node.http.submit import ReasonQuery, record_look
from node.tasks.department import Department

router = APIRouter(tags=["audit"], route_class=StrictRoute)

NDJSON = "application/x-ndjson"
PART_BYTES = 64 * 1024
PART_S = 0.02
"""Lines are sent together once they have this many bytes, or after this many seconds."""


@router.get("/openings", **answering(NDJSON))
async def shown_openings(
    service: ServiceDep,
    token: Auditor,
    grant_id: Annotated[ShortId | None, Query(description="one grant's only")] = None,
    queries: Annotated[
        bool, Query(description="also what was asked, with people's identifiers")
    ] = False,
    reason: ReasonQuery = "",
) -> StreamingResponse:
    """Stream the openings of this provider's receipts, for an auditor: a line of JSON for each
    exchange.

    A line holds the tags of the exchange's data subjects. `concordat audit subjects` reads them.
    The look leaves a certified record on the ledger first.
    """
    wanted = None
    if grant_id is not None:
        wanted = bytes.fromhex(whole_id(service, grant_id, what="grant"))
    if wanted is not None and grant(service.node.view(), wanted) is None:
        raise Problem("not-found", f"there is no grant {grant_id}")
    act = "queries-shown" if queries else "openings-shown"
    await record_look(service, token, reason, act=act, about=wanted)
    lines = _lines(service, wanted, queries=queries)
    return StreamingResponse(
        _while_it_counts(service, token, lines), media_type=NDJSON, headers=UNBUFFERED
    )


async def _while_it_counts(
    service: Department, token: Token, parts: Iterator[bytes]
) -> AsyncIterator[bytes]:
    """Yield the parts of an answer. Raises Problem if the token ends before, so that nobody takes
    the answer for complete."""
    async for part in iterate_in_threadpool(parts):
        if not service.tokens.still_count(token, service.node.clock.now_ms()):
            raise Problem("unknown-token", f"{token.name} has ended during the stream")
        yield part


def _lines(service: Department, grant_id: bytes | None, *, queries: bool) -> Iterator[bytes]:
    """Yield parts of the answer, also empty ones, so that other requests get the thread."""
    with snapshot_of(service) as view:
        part = bytearray()
        began_s = time.monotonic()
        for opening in openings(service.vault, view, grant_id=grant_id, queries=queries):
            part += b"" if opening is None else opening.to_line()
            if len(part) >= PART_BYTES or time.monotonic() - began_s > PART_S:
                yield bytes(part)
                part.clear()
                began_s = time.monotonic()
        yield bytes(part)
