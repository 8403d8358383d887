"""The route that prepares the lookups of many numbers."""

from fastapi import APIRouter

from node.web.handlers import lookups
from node.web.handlers.schemas.lookups import LookupPlan, LookupPlanBody
from node.web.http.authorization import App, DepartmentDep
from node.web.http.routing import StrictRoute

router = APIRouter(prefix="/lookups", tags=["exchanges"], route_class=StrictRoute)


@router.post("/plan")
async def plan_lookups(
    department: DepartmentDep, token: App, payload: LookupPlanBody
) -> LookupPlan:
    """Check up to 1,000 numbers before they are looked up. Nothing is sent or recorded.

    The response has each number as a query must spell it, or null if it is malformed.
    """
    return await lookups.plan_lookups(department, token, payload)
