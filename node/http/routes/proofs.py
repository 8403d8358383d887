"""Routes that return proof files, with the bytes that `concordat audit prove` writes.

To check them, an app needs to trust only the genesis file. The node makes one at a time, in a
thread of its own.
"""

import asyncio
from collections.abc import Callable
from contextlib import aclosing
from typing import Annotated

from anyio.to_thread import run_sync
from fastapi import APIRouter, Query, Request, Response

from audit.proofs.build import Prover, Unprovable
from node.http.authorization import Anybody, GrantPath, Reader, RecordPath, ServiceDep
from node.http.media import BYTES_TYPE, answering
from node.http.pagination import snapshot_of
from node.http.problems import Problem
from node.http.routes.tlog import certified
from node.http.routing import StrictRoute
from node.http.schemas.sharing import Hex32
from node.runtime.node import Node
from node.runtime.prover import CertifiedSnapshot, NotCertified, prover_of
from node.tasks.department import Department

router = APIRouter(tags=["proofs"], route_class=StrictRoute)

CERTIFIED_S = 2.0
"""Limit of the wait for the newest block's certificate, in seconds."""

Make = Callable[[Prover], bytes]


@router.get("/records/{record_id}/proof", **answering(BYTES_TYPE))
async def prove_record(
    service: ServiceDep,
    request: Request,
    _: Anybody,
    record_id: RecordPath,
    exchange_id: Annotated[Hex32 | None, Query(description="the exchange's receipt in it")] = None,
) -> Response:
    """Get the proof file of a record, or of one exchange's receipt in it."""
    record = bytes.fromhex(record_id)

    def make(prover: Prover) -> bytes:
        if exchange_id is None:
            return prover.record(record)
        return prover.receipt(bytes.fromhex(exchange_id), record)

    return await _file(request, lambda: _of_tree(service, make))


@router.get("/grants/{grant_id}/proof", **answering(BYTES_TYPE))
async def prove_grant(
    service: ServiceDep, request: Request, _: Reader, grant_id: GrantPath
) -> Response:
    """Get the proof file of a grant's state: its terms and its status."""
    grant = bytes.fromhex(grant_id)
    await newest_certified(service.node)
    return await _file(request, lambda: _of_state(service, lambda prover: prover.grant(grant)))


@router.get("/ledger/voters", **answering(BYTES_TYPE))
async def voter_chain(service: ServiceDep, request: Request, _: Anybody) -> Response:
    """Get the voter chain. Proofs need it once the voters have changed."""
    return await _file(request, lambda: _of_tree(service, lambda prover: prover.voters()))


async def newest_certified(node: Node) -> None:
    """Wait until the newest block is certified. The thread for proofs stays free meanwhile.

    Raises Problem after CERTIFIED_S.
    """
    events = node.events
    try:
        async with asyncio.timeout(CERTIFIED_S):
            while (certified := events.certified_height) < events.height:
                async with aclosing(events.heights(certified, certified=True)) as heights:
                    if await anext(heights, None) is None:
                        return  # the node stops
    except TimeoutError:
        raise Problem("busy", "the newest block is not certified", retry_after_ms=1_000) from None


async def _file(request: Request, make: Callable[[], bytes]) -> Response:
    """Answer with a proof file. Raises Problem."""
    try:
        data = await run_sync(make, limiter=request.app.state.proofs)
    except NotCertified as error:
        raise Problem("busy", str(error), retry_after_ms=1_000) from None
    except Unprovable as error:
        raise Problem("not-found", f"{error}: {error.remedy}") from None
    return Response(data, media_type=BYTES_TYPE)


def _of_tree(service: Department, make: Make) -> bytes:
    """Make a proof that needs only leaves, as of the newest certificate. Blocks."""
    certificate = certified(service)
    with snapshot_of(service) as view:
        return make(prover_of(service.node, view.reader, certificate))


def _of_state(service: Department, make: Make) -> bytes:
    """Prove the state once the newest block is certified. Blocks. Raises NotCertified."""
    state = CertifiedSnapshot(service.node)
    with state as reader:
        return make(prover_of(service.node, reader, state.certificate))
