"""Routes that return proof files, identical to those that `concordat audit prove` writes.

To verify one, an application needs to trust only the genesis file. The node builds one proof at a
time, in a worker thread. Those that only auditors get can be large, so they have a thread of their
own.
"""

from collections.abc import Callable
from functools import partial
from typing import Annotated

import msgspec
from anyio.to_thread import run_sync
from fastapi import APIRouter, Path, Query, Request, Response

from audit.proofs.build import ExchangeKind, Prover
from audit.proofs.format import BundleOpenings
from common.id_prefix import PREFIX_LENGTH_MIN
from contracts.request_signatures import RequestSignature
from node.web.handlers import exchange_proofs
from node.web.handlers.context import DepartmentContext
from node.web.handlers.proofs import (
    BUNDLE_LEAVES_MAX,
    as_problem,
    prove_from_state,
    prove_from_tree,
    wait_until_certified,
)
from node.web.handlers.schemas.sharing import Hex32
from node.web.handlers.scope import check_record_visible, check_unscoped, get_visible_grant
from node.web.http.authorization import (
    Auditor,
    DepartmentDep,
    GrantPath,
    ReaderOrApp,
    RecordPath,
    Verifier,
)
from node.web.http.openapi_bodies import BYTES_TYPE, produces
from node.web.http.routing import StrictRoute

router = APIRouter(tags=["proofs"], route_class=StrictRoute)

WAIT_MS_MAX = 10_000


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


@router.get("/grants/{grant_id}/receipts-proof", **produces(BYTES_TYPE))
async def prove_grant_receipts(
    department: DepartmentDep, token: Auditor, grant_id: GrantPath
) -> Response:
    """Get the proof file of all receipts under a grant."""
    check_unscoped(token)
    grant = bytes.fromhex(grant_id)
    await wait_until_certified(department.node)
    build = partial(prove_from_state, department, lambda prover: prover.receipts(grant))
    with as_problem():
        data = await run_sync(build, limiter=department.shared.audit_proof_limiter)
    return Response(data, media_type=BYTES_TYPE)


@router.get("/exchanges/{exchange_id}/proofs", **produces(BYTES_TYPE))
async def prove_exchange(
    department: DepartmentDep,
    token: Auditor,
    exchange_id: Annotated[str, Path(pattern=f"^[0-9a-f]{{{PREFIX_LENGTH_MIN},64}}$")],
    kind: Annotated[ExchangeKind, Query(description="what each file proves")] = "bundle",
    record_id: Annotated[Hex32 | None, Query(description="only receipts in this record")] = None,
    request_key: Annotated[Hex32 | None, Query(description="also prove this key's state")] = None,
    wait_ms: Annotated[
        int, Query(ge=0, le=WAIT_MS_MAX, description="how long to wait for an acknowledgement")
    ] = 0,
) -> Response:
    """Get the evidence bundle or the receipt proof of any department's exchange.

    The ID may be abbreviated. The response is a JSON object. Its `files` has a proof file, as a
    string, for each receipt with this ID; honest providers write only one. A bundle has no
    openings. With `key_state`, the caller can add the consumer's signature on the request to it.
    """
    proofs = await exchange_proofs.prove_exchange(
        department,
        token,
        kind,
        exchange_id,
        record_id=None if record_id is None else bytes.fromhex(record_id),
        request_key=None if request_key is None else bytes.fromhex(request_key),
        wait_ms=wait_ms,
    )
    return Response(msgspec.json.encode(proofs), media_type=BYTES_TYPE)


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
    with as_problem():
        data = await run_sync(build, limiter=request.app.state.proof_limiter)
    return Response(data, media_type=BYTES_TYPE)
