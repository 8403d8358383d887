"""The interface Data Tracker 2.1.0 of Estonia's Information System Authority.

Portals that speak it already so show people the uses of their data. The person's ID token comes in
a header of its own.
"""

from datetime import UTC, datetime
from itertools import islice
from typing import Annotated

from fastapi import APIRouter, Header, Query
from pydantic import AwareDatetime, BaseModel

from contracts.exchanges import SIGN_IN_MAX
from node.http.authorization import Portal, ServiceDep
from node.http.problems import Problem
from node.http.routes import my_data
from node.http.routing import StrictRoute
from node.http.schemas.my_data import ENTRIES_MAX, AccessLogRequest

router = APIRouter(prefix="/v2", tags=["people"], route_class=StrictRoute)

SignInHeader = Annotated[
    str,
    Header(
        alias="Concordat-Sign-In", min_length=1, max_length=SIGN_IN_MAX, description="her ID token"
    ),
]
_PERIOD = "as 2027-01-31T10:20:30Z"


class TrackedUse(BaseModel):
    """A use of the person's data. action: the purpose. receiverCode, receiverName, receiverSystem:
    the department that used it."""

    logtime: datetime
    action: str
    receiverCode: str  # noqa: N815 - the interface's name
    receiverName: str  # noqa: N815
    receiverSystem: str  # noqa: N815


class TrackedUses(BaseModel):
    """Uses of the person's data, the newest first. totalUsages: all of this time, up to 1,000.
    missing: departments that did not answer; the uses of data from there are not in the list. Data
    Tracker has no such member."""

    totalUsages: int  # noqa: N815
    usages: list[TrackedUse]
    missing: list[str]


@router.get("/findUsage")
async def find_usage(
    service: ServiceDep,
    token: Portal,
    sign_in: SignInHeader,
    user_code: Annotated[str, Query(alias="userCode", max_length=200, description="the person")],
    _: Annotated[str, Header(alias="X-Road-UserId", max_length=200)],
    start: Annotated[AwareDatetime | None, Query(alias="periodStart", description=_PERIOD)] = None,
    end: Annotated[AwareDatetime | None, Query(alias="periodEnd", description=_PERIOD)] = None,
    offset: Annotated[int, Query(ge=0, lt=2**31)] = 0,
    limit: Annotated[int, Query(ge=0, lt=2**31)] = ENTRIES_MAX,
) -> TrackedUses:
    """Find the uses of a person's data, as Data Tracker 2.1.0. The sign-in says whose they are."""
    if user_code not in my_data.person_of(service, sign_in).identifiers:
        detail = "userCode names another person than the sign-in"
        raise Problem("sign-in-refused", detail, code="sign-in-refused")
    since_ms = 0 if start is None else max(0, int(start.timestamp() * 1_000))
    until_ms = None if end is None else max(0, int(end.timestamp() * 1_000))
    wanted = AccessLogRequest(sign_in=sign_in, since_ms=since_ms, until_ms=until_ms)
    found = await my_data.uses(service, token, wanted)
    return TrackedUses(
        totalUsages=len(found.uses),
        usages=[
            TrackedUse(
                logtime=datetime.fromtimestamp(each.time_ms / 1_000, UTC),
                action=each.description or each.purpose,
                receiverCode=each.consumer,
                receiverName=each.consumer_title,
                receiverSystem=each.consumer_title,
            )
            for each in islice(found.uses, offset, offset + limit)
        ],
        missing=[each.department for each in found.offices if each.missing is not None],
    )


@router.get("/usagePeriod")
async def usage_period(service: ServiceDep, _: Portal) -> dict[str, datetime]:
    """Get the time since which uses are known, as Data Tracker 2.1.0: the ledger's beginning."""
    created_ms = service.node.genesis.genesis.created_ms
    return {"periodStart": datetime.fromtimestamp(created_ms / 1_000, UTC)}


@router.get("/heartbeat")
async def heartbeat(service: ServiceDep, _: Portal) -> dict[str, str]:
    """Tell whether people can look now, as Data Tracker 2.1.0."""
    waits = service.node.out_of_service
    return {"status": "FAIL" if waits else "OK", "message": waits or "people can look"}
