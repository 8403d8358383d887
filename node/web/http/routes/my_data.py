"""The route through which the portal shows people their access log (`node.privacy.access_logs`)."""

from fastapi import APIRouter, Request

from node.web.handlers import my_data
from node.web.handlers.disconnects import cancel_on_disconnect
from node.web.handlers.schemas.my_data import AccessLogRequest, AccessLogView
from node.web.http.authorization import DepartmentDep, Portal
from node.web.http.routing import StrictRoute

router = APIRouter(prefix="/my-data", tags=["people"], route_class=StrictRoute)


@router.post("/access-log")
async def get_access_log(
    request: Request, department: DepartmentDep, token: Portal, payload: AccessLogRequest
) -> AccessLogView:
    """Get one period of the signed-in person's access log, with proofs that it is complete.

    Each department verifies the ID token itself, and writes a receipt for this lookup. The log
    extends to each department's newest usage index, which is built nightly. Later accesses are in
    `recent`, without proof. Accesses under a deferred grant are not included. Searches and exports
    are reported to everybody, in `notices`. Exchanges through other systems are listed only if they
    were reported. Datasets without a subject field are not covered, and `uncovered` names those
    with local numbers.

    A response never spans periods: `since_ms`, `until_ms` and `has_more` apply within one. To read
    the whole log, repeat the request with `period` set to the `number` of each of its `periods`.
    """
    return await cancel_on_disconnect(request, my_data.get_access_log(department, token, payload))
