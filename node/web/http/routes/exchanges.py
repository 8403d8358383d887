"""Exchange routes, through which applications fetch other departments' data."""

from typing import Annotated

from anyio.to_thread import run_sync
from fastapi import APIRouter, Header, Path, Query, Request, Response

from node.gateway.exchange.openings import build_bundle_openings
from node.gateway.exchange.vault.entries import ConsumerEntry, ProviderEntry
from node.web.handlers import exchange_history, exchanges
from node.web.handlers.problems import Problem
from node.web.handlers.proofs import find_served_receipt
from node.web.handlers.schemas.exchanges import (
    ExchangePage,
    ExchangeRequestBody,
    ExchangeResult,
    ExchangeSummary,
)
from node.web.handlers.schemas.sharing import DryRunResult, Hex32
from node.web.http.authorization import App, AppOrAuditor, Auditor, DepartmentDep
from node.web.http.openapi_bodies import BYTES_TYPE, produces
from node.web.http.parameters import DryRunQuery, LimitQuery, ReasonQuery
from node.web.http.routes.proofs import build_bundle_response
from node.web.http.routing import StrictRoute

router = APIRouter(prefix="/exchanges", tags=["exchanges"], route_class=StrictRoute)


TimeoutQuery = Annotated[
    int | None, Query(ge=100, le=600_000, description="deadline for the provider, in milliseconds")
]
# Not a query parameter, because a node of 0.5.0 would refuse the request.
ProofFromHeader = Annotated[
    int | None,
    Header(
        alias="Concordat-Proof-From",
        ge=0,
        lt=2**63,
        description="adds a proof of the receipt: the tree size of the client's checkpoint, or 0",
    ),
]


@router.post("")
async def create_exchange(
    department: DepartmentDep,
    token: App,
    payload: ExchangeRequestBody,
    dry_run: DryRunQuery = False,
    timeout_ms: TimeoutQuery = None,
    proof_from: ProofFromHeader = None,
) -> ExchangeResult | DryRunResult:
    """Fetch data under a grant. This node verifies the data against its certified receipt.

    Every request is a new exchange with its own receipt. An `Idempotency-Key` has no effect.
    """
    return await exchanges.create_exchange(
        department, token, payload, dry_run, timeout_ms, proof_from
    )


@router.get("")
async def list_exchanges(
    department: DepartmentDep,
    token: Auditor,
    case: Annotated[
        str | None, Query(min_length=1, max_length=200, description="the case number")
    ] = None,
    actor: Annotated[
        str | None,
        Query(min_length=1, max_length=200, description="the pseudonym of the requesting person"),
    ] = None,
    cursor: Annotated[
        Hex32 | None, Query(description="`next` from the previous page: an exchange ID")
    ] = None,
    limit: LimitQuery = 100,
    reason: ReasonQuery = "",
) -> ExchangePage:
    """List this node's exchanges for a case number or an actor, ordered by ID.

    The list includes denied and failed exchanges, and the blindings that open the receipts. Each
    page is first logged in a certified audit record, which omits the case and the actor.
    """
    return await exchange_history.list_exchanges(
        department, token, case, actor, cursor, limit, reason
    )


@router.get("/{exchange_id}")
async def get_exchange(
    department: DepartmentDep,
    token: AppOrAuditor,
    exchange_id: Annotated[Hex32, Path()],
    reason: ReasonQuery = "",
) -> ExchangeSummary:
    """Get one exchange that this node requested, with the blindings that open its receipt.

    An application sees only its own exchanges. Access to someone else's exchange is first logged
    in a certified audit record.
    """
    return await exchange_history.get_exchange(department, token, exchange_id, reason)


@router.get("/{exchange_id}/bundle", **produces(BYTES_TYPE))
async def get_bundle(
    department: DepartmentDep,
    request: Request,
    token: AppOrAuditor,
    exchange_id: Annotated[Hex32, Path()],
    reason: ReasonQuery = "",
) -> Response:
    """Get the evidence bundle of an exchange that this node requested or served, without content.

    The consumer's bundle has the openings of request, case and official, so access is limited and
    logged as for the exchange itself. A pending acknowledgement is recorded first, unless the
    ledger is unavailable.

    The provider's bundle has no openings, but the consumer's signature on the request. Stewards
    and auditors can get it until the retention ends.
    """
    exchange = bytes.fromhex(exchange_id)
    await department.vault.ready()
    entry = await run_sync(department.vault.entries.get, exchange)
    if isinstance(entry, ProviderEntry) and token.role != "app":
        record_id = await run_sync(find_served_receipt, department, token, exchange, entry)
        return await build_bundle_response(
            department, request, exchange, record_id, signature=entry.request_signature
        )
    async with exchange_history.reveal_exchange(department, token, exchange_id, reason) as summary:
        if not isinstance(entry, ConsumerEntry) or entry.receipt_record is None:
            if summary.failure is None:
                raise Problem("no-openings", "the exchange is in progress, or its result was lost")
            raise Problem("not-found", f"exchange {exchange_id} has no receipt")
        if not summary.height and department.node.genesis.predecessor is not None:
            raise Problem(
                "not-found",
                f"the receipt of exchange {exchange_id} is not in this node's ledger; it may have "
                "been left behind on a predecessor ledger",
            )
        openings = build_bundle_openings(entry)
        return await build_bundle_response(
            department, request, exchange, entry.receipt_record, openings
        )


@router.get("/{exchange_id}/rows")
async def get_exchange_rows(
    department: DepartmentDep,
    token: App,
    exchange_id: Annotated[Hex32, Path()],
    start: Annotated[int, Query(ge=0, lt=2**31, description="`next` from the previous page")],
) -> ExchangeResult:
    """Get the next rows of a large result, under the same receipt."""
    return await exchanges.get_exchange_rows(department, token, exchange_id, start)
