"""Routes for health, readiness, status and metrics.

They are coroutines, so that they respond even when all worker threads are busy.
"""

from fastapi import APIRouter, Response
from prometheus_client import CONTENT_TYPE_LATEST
from starlette.responses import JSONResponse

from node.web.handlers import node_status
from node.web.handlers.node_status import get_not_ready_reason
from node.web.handlers.problems import Problem
from node.web.handlers.schemas.sharing import NodeStatus, Readiness, TokenIdentity
from node.web.health.runtime_checks import NODE_HEADER
from node.web.http.authorization import AnyRole, DepartmentDep, Operator, ReaderOrApp
from node.web.http.metrics import render_metrics
from node.web.http.openapi_bodies import produces
from node.web.http.routing import StrictRoute

router = APIRouter(tags=["operations"], route_class=StrictRoute)
public_router = APIRouter(tags=["operations"])


@public_router.get("/healthz")
async def check_health(department: DepartmentDep, response: Response) -> dict[str, bool]:
    """Check that the process is alive. `healthy` is the result of `concordat-node doctor`.

    The header `Concordat-Node` gives the ledger's ID and the node's department, separated by `/`.
    """
    node = department.node
    response.headers[NODE_HEADER] = f"{node.ledger_id.hex()}/{node.department}"
    return {"healthy": department.health.is_healthy}


@public_router.get("/readyz", response_model=Readiness, responses={503: {"model": Readiness}})
async def check_readiness(department: DepartmentDep) -> JSONResponse:
    """Check that this node can get records certified: it is participating and there is a leader.

    Otherwise, and during maintenance, the status is 503 and `not_ready_reason` gives the cause.
    `healthy` is the result of `concordat-node doctor`. It can be false on a ready node, for
    example if a source fails.
    """
    reason = get_not_ready_reason(department)
    content = Readiness(
        ready=reason is None,
        healthy=department.health.is_healthy,
        replica_status=department.node.status.value,
        not_ready_reason=reason,
    )
    if reason is None:
        return JSONResponse(content.model_dump())
    return JSONResponse(content.model_dump(), 503, {"Retry-After": "1"})


@router.get("/status")
async def get_status(department: DepartmentDep, _: ReaderOrApp) -> NodeStatus:
    """Get this node's status: health, checks, height, leader, peers and alarms.

    `checks` are those of `concordat-node doctor`. `not_ready_reason` says what blocks writes. A
    hosted department sees no checks or alarms, because they belong to its host.
    """
    return node_status.get_status(department)


@router.get("/whoami")
async def get_identity(department: DepartmentDep, token: AnyRole) -> TokenIdentity:
    """Get the name, role and department of this request's token."""
    ledger_id = department.node.ledger_id.hex()
    return TokenIdentity(
        name=token.name,
        role=token.role,
        department=department.name,
        ledger_id=ledger_id,
        time_zone=str(department.node.config.console.zone),
    )


@router.get("/metrics", **produces("text/plain"))
async def get_metrics(department: DepartmentDep, _: Operator) -> Response:
    """Get this node's metrics in Prometheus format. Not available to hosted departments."""
    if department.is_hosted:
        detail = f"only {department.node.department}, which runs this node, may read its metrics"
        raise Problem("wrong-role", detail)
    return Response(render_metrics(department), media_type=CONTENT_TYPE_LATEST)
