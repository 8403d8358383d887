"""The node health page: overall status, required actions, all health checks, and the peers."""

from collections.abc import Iterable

from anyio.to_thread import run_sync

from node.alarms import ALARMS
from node.roles import READER_ROLES
from node.web.console.cells import CellBuilder
from node.web.console.page_context import PageContext, PageResponse, WebPage
from node.web.console.tables import Table
from node.web.handlers.ledger_reads import open_snapshot
from node.web.handlers.node_status import get_status
from node.web.health.checks import PeerState


async def _show_node_health(ctx: PageContext) -> PageResponse:
    """Show what `concordat-node doctor` reports. Async, because the checks need the event loop."""
    department = ctx.department
    node_status = get_status(department)
    obstacle = department.health.not_ready_reason()
    checks = department.health_checks
    headline_check = "" if obstacle is None else "ledger"  # already shown as the headline
    peers = [] if department.is_hosted else department.health.peers
    return ctx.render(
        "node_health.html",
        obstacle=obstacle,
        in_maintenance=department.node.in_maintenance,
        alarms=ALARMS,
        failing_checks=[
            check for check in checks if check.state != "ok" and check.name != headline_check
        ],
        passing_checks=[check for check in checks if check.state == "ok" and check.name != "peers"],
        peers=peers,
        peers_table=await run_sync(_build_peers_table, ctx, peers),
        leader=next(
            (peer for peer in node_status.peers if peer["node_id"] == node_status.leader), None
        ),
        host=department.node.department,
        is_hosted=department.is_hosted,
    )


def _build_peers_table(ctx: PageContext, peers: Iterable[PeerState]) -> Table:
    _ = ctx.translator
    with open_snapshot(ctx.department) as view:
        cells = CellBuilder(ctx, view)
        rows = [
            (
                cells.department(peer.department),
                peer.address,
                _("unreachable") if peer.dial_failure else _("connected"),
            )
            for peer in peers
        ]
    return Table("nodes", _("Other nodes"), (_("Department"), _("Address"), _("Status")), rows)


PAGES = (WebPage("/console/node", _show_node_health, roles=READER_ROLES),)
