"""The page of the node: one verdict, then what to do, then every check and the other nodes."""

from node.console.i18n import N_
from node.console.page_context import PageContext, PageResponse, WebPage
from node.http.routes.health import status
from node.replica.alarms import ALARMS
from node.roles import READERS


async def _condition(visit: PageContext) -> PageResponse:
    """Show the verdict of `concordat-node doctor`. The checks are for the event loop alone."""
    service = visit.service
    known = await status(service, visit.token)
    obstacle = service.health.obstacle()
    checks = [] if service.is_guest else service.health.checks
    done = "" if obstacle is None else "ledger"  # the page begins with it
    return visit.show(
        "node.html",
        obstacle=obstacle,
        rests=service.node.in_maintenance,
        alarms=ALARMS,
        to_do=[each for each in checks if each.state != "ok" and each.name != done],
        in_order=[each for each in checks if each.state == "ok" and each.name != "peers"],
        peers=[] if service.is_guest else service.health.peers,
        leader=next((each for each in known.peers if each["node_id"] == known.leader), None),
        host=service.node.department,
        is_guest=service.is_guest,
    )


PAGES = (WebPage("/console/node", _condition, roles=READERS, menu=N_("Node")),)
