"""Routes of health, readiness, status and metrics.

They are coroutines, so that they also answer while every thread reads the ledger.
"""

from dataclasses import asdict

from fastapi import APIRouter, Response
from prometheus_client import CONTENT_TYPE_LATEST
from starlette.responses import JSONResponse

from consensus.leader import PeerProgress
from contracts import consortium
from ledger.types import NodeId
from node.http.authorization import Operator, Reader, ServiceDep
from node.http.media import answering
from node.http.metrics import exposition
from node.http.problems import Problem
from node.http.routing import StrictRoute
from node.http.schemas.sharing import NodeStatus, Readiness
from node.tasks.department import Department
from node.tasks.health_checks import is_healthy

router = APIRouter(tags=["operations"], route_class=StrictRoute)
open_router = APIRouter(tags=["operations"])


@open_router.get("/healthz")
async def healthy(service: ServiceDep) -> dict[str, bool]:
    """Check that the process answers. `healthy` is the verdict of `concordat-node doctor`."""
    return {"healthy": service.health.is_healthy}


@open_router.get("/readyz", response_model=Readiness, responses={503: {"model": Readiness}})
async def ready(service: ServiceDep) -> JSONResponse:
    """Check that this node can have records certified: it takes part and there is a leader.

    Answers 503 if it cannot, and during maintenance. `waits_for` then names the obstacle. `healthy`
    is the verdict of `concordat-node doctor`. It is false also for a fault that leaves the node
    ready, as in a source.
    """
    waits_for = _waits_for(service)
    content = Readiness(
        ready=waits_for is None,
        healthy=service.health.is_healthy,
        standing=service.node.standing.value,
        waits_for=waits_for,
    )
    return JSONResponse(content.model_dump(), 200 if waits_for is None else 503)


@router.get("/status")
async def status(service: ServiceDep, _: Reader) -> NodeStatus:
    """Get this node's state: verdict, checks, height, leader, peers, alarms. `checks` are those of
    `concordat-node doctor`. `waits_for` names an obstacle to writes. A hosted department sees no
    checks or alarms: they are its host's."""
    node, checks = service.node, service.health.checks
    raft = node.replica.raft
    connected = node.network.connected if node.network is not None else frozenset()
    return NodeStatus(
        department=service.author.department,
        node_id=node.identity.node_id.hex(),
        ledger_id=node.ledger_id.hex(),
        fingerprint=node.genesis.fingerprint,
        healthy=is_healthy(checks),
        checks=[] if service.is_guest else [asdict(check) for check in checks],
        standing=node.standing.value,
        role=raft.role.value,
        term=raft.term,
        leader=None if raft.leader is None else raft.leader.hex(),
        height=node.events.height,
        certified_height=node.events.certified_height,
        blocks_missing=node.replica.blocks_missing,
        commit_index=raft.commit_index,
        last_index=raft.last_index,
        peers=[
            {
                "node_id": peer.hex(),
                "department": _department(service, peer),
                "connected": peer in connected,
                "match_index": _match_index(raft.progress(peer)),
            }
            for peer in node.replica.members
            if peer != node.identity.node_id
        ],
        datasets_with_source=list(service.sources.datasets),
        exchanges_in_flight=service.in_flight,
        messages_dropped=node.messages_dropped,
        alarms=[] if service.is_guest else node.alarms.texts,
        waits_for=_waits_for(service),
    )


@router.get("/metrics", **answering("text/plain"))
async def metrics(service: ServiceDep, _: Operator) -> Response:
    """Get this node's metrics in the format of Prometheus. A hosted department gets none."""
    if service.is_guest:
        detail = f"{service.node.department} runs this node, and sees its metrics"
        raise Problem("wrong-role", detail)
    return Response(exposition(service), media_type=CONTENT_TYPE_LATEST)


def _match_index(progress: PeerProgress | None) -> int | None:
    """Return the last index that the leader knows a peer to hold on disk."""
    return None if progress is None else progress.match


def _waits_for(service: Department) -> str | None:
    """Describe why apps should use another node now, and the remedy, or return None."""
    if service.node.in_maintenance:
        return "this node is in maintenance. `concordat-node maintenance off` ends that"
    obstacle = service.health.obstacle()
    return None if obstacle is None else f"{obstacle.text}. {obstacle.remedy}"


def _department(service: Department, node_id: NodeId) -> str:
    known = consortium.node(service.node.executed_view(), node_id)
    return "" if known is None else known.department
