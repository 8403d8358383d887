"""Routes that return proof files, identical to those that `concordat audit prove` writes.

To verify one, an application needs to trust only the genesis file. The node builds one proof at a
time, in a worker thread.
"""

from collections.abc import Callable
from typing import Annotated

from anyio.to_thread import run_sync
from fastapi import APIRouter, Query, Request, Response

from audit.proofs.build import Prover, Unprovable
from audit.proofs.format import BundleOpenings
from contracts.request_signatures import RequestSignature
from node.replication.runtime.prover import NotCertified
from node.web.handlers.context import DepartmentContext
from node.web.handlers.problems import Problem
from node.web.handlers.proofs import (
    BUNDLE_LEAVES_MAX,
    prove_from_state,
    prove_from_tree,
    wait_until_certified,
)
from node.web.handlers.schemas.sharing import Hex32
from node.web.handlers.scope import check_record_visible, get_visible_grant
from node.web.http.authorization import (
    DepartmentDep,
    GrantPath,
    ReaderOrApp,
    RecordPath,
    Verifier,
)
from node.web.http.openapi_bodies import BYTES_TYPE, produces
from node.web.http.routing import StrictRoute

router = APIRouter(tags=["proofs"], route_class=StrictRoute)


@router.get("/records/{record_id}/proof", **produces(BYTES_TYPE))
async def prove_record(
    department: DepartmentDep,
    request: Request,
    token: Verifier,
    record_id: RecordPath,
    exchange_id: Annotated[
        Hex32 | None, Query(description="prove only this exchange's receipt")
    ] = None,
) -> Response:
    """Get the proof file of a record, or of one exchange's receipt in it."""
    await run_sync(check_record_visible, department, token, record_id)
    record = bytes.fromhex(record_id)

    def build(prover: Prover) -> bytes:
        if exchange_id is None:
            return prover.record(record)
        return prover.receipt(bytes.fromhex(exchange_id), record)

    return await _proof_response(request, lambda: prove_from_tree(department, build))


@router.get("/grants/{grant_id}/proof", **produces(BYTES_TYPE))
async def prove_grant(
    department: DepartmentDep, request: Request, token: ReaderOrApp, grant_id: GrantPath
) -> Response:
    """Get the proof file of a grant's state: its terms and its status."""
    if token.is_restricted:
        get_visible_grant(department, token, grant_id)
    grant = bytes.fromhex(grant_id)
    await wait_until_certified(department.node)
    return await _proof_response(
        request, lambda: prove_from_state(department, lambda prover: prover.grant(grant))
    )


@router.get("/ledger/voters", **produces(BYTES_TYPE))
async def get_voter_chain(
    department: DepartmentDep,
    request: Request,
    _: Verifier,
    tree_size: Annotated[int, Query(ge=0, lt=2**63)] = 0,
) -> Response:
    """Get the voter chain, whose trust anchor is the latest certified block.

    To confirm a proof that former voters signed, pass the `tree_size` of its certificate. The
    chain then includes the consistency proof from that tree to the anchor.
    """
    return await _proof_response(
        request, lambda: prove_from_tree(department, lambda prover: prover.voters(tree_size))
    )


async def build_bundle_response(
    department: DepartmentContext,
    request: Request,
    exchange_id: bytes,
    receipt_record: bytes,
    openings: BundleOpenings | None = None,
    *,
    signature: RequestSignature | None = None,
) -> Response:
    """Return the evidence bundle of an exchange, which the caller may see. Raises Problem."""

    def build(prover: Prover) -> bytes:
        return prover.bundle(
            exchange_id, receipt_record, openings, signature=signature, leaves_max=BUNDLE_LEAVES_MAX
        )

    await department.consumer.acknowledger.flush(exchange_id)
    await wait_until_certified(department.node)
    return await _proof_response(request, lambda: prove_from_state(department, build))


async def _proof_response(request: Request, build: Callable[[], bytes]) -> Response:
    """Build a proof file in the proof thread, and convert its errors to problems."""
    try:
        data = await run_sync(build, limiter=request.app.state.proof_limiter)
    except NotCertified as error:
        raise Problem("busy", str(error), retry_after_ms=1_000) from None
    except Unprovable as error:
        raise Problem("not-found", f"{error}: {error.remedy}") from None
    return Response(data, media_type=BYTES_TYPE)
