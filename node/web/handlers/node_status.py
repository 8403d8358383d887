"""Reports a node's status. `node.web.health` has the checks."""

from consensus.leader import PeerProgress
from node.web.handlers.context import DepartmentContext
from node.web.handlers.schemas.sharing import NodeStatus
from node.web.health.checks import is_healthy


def get_status(department: DepartmentContext) -> NodeStatus:
    """Get this node's status: health, checks, height, leader, peers and alarms.

    Call it on the event loop, because it reads the replica.
    """
    node = department.node
    raft = node.replica.raft
    connected = node.network.connected if node.network is not None else frozenset()
    return NodeStatus(
        department=department.name,
        node_id=node.identity.node_id.hex(),
        ledger_id=node.ledger_id.hex(),
        fingerprint=node.genesis.fingerprint,
        healthy=is_healthy(department.health.checks),
        checks=[check.to_json() for check in department.health_checks],
        replica_status=node.status.value,
        role=raft.role.value,
        term=raft.term,
        leader=None if raft.leader is None else raft.leader.hex(),
        height=node.events.height,
        certified_height=node.events.certified_height,
        has_caught_up=node.has_caught_up,
        blocks_behind=node.catch_up.blocks_behind,
        commit_index=raft.commit_index,
        last_index=raft.last_index,
        peers=[
            {
                "node_id": peer.hex(),
                "department": node.get_department(peer),
                "connected": peer in connected,
                "match_index": _match_index(raft.progress(peer)),
            }
            for peer in node.replica.members
            if peer != node.identity.node_id
        ],
        datasets_with_source=list(department.sources.datasets),
        exchanges_in_flight=department.in_flight,
        messages_dropped=node.messages_dropped,
        alarms=[] if department.is_hosted else node.alarms.messages,
        not_ready_reason=get_not_ready_reason(department),
    )


def _match_index(progress: PeerProgress | None) -> int | None:
    """Return the last log index that the leader knows the peer has persisted."""
    return None if progress is None else progress.match


def get_not_ready_reason(department: DepartmentContext) -> str | None:
    """Return why applications should use another node, with the remedy, or None if it is ready."""
    if department.node.in_maintenance:
        return "this node is in maintenance mode. End it with `concordat-node maintenance off`"
    reason = department.health.not_ready_reason()
    return None if reason is None else f"{reason.text}. {reason.remedy}"
