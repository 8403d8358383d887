"""The Data Tracker 2.1.0 API of Estonia's Information System Authority.

Portals that already implement it can use it to show people their access log. The person's ID token
is sent in a separate header.
"""

from datetime import UTC, datetime
from itertools import islice
from typing import Annotated

from fastapi import APIRouter, Header, Query
from pydantic import AwareDatetime, BaseModel

from contracts.exchanges import ID_TOKEN_LENGTH_MAX
from node.http.authorization import DepartmentDep, Portal
from node.http.problems import Problem
from node.http.routes import my_data
from node.http.routing import StrictRoute
from node.http.schemas.my_data import ENTRIES_MAX, AccessLogRequest

router = APIRouter(prefix="/v2", tags=["people"], route_class=StrictRoute)

SignInHeader = Annotated[
    str,
    Header(
        alias="Concordat-Sign-In",
        min_length=1,
        max_length=ID_TOKEN_LENGTH_MAX,
        description="the person's ID token",
    ),
]
_PERIOD = "as 2027-01-31T10:20:30Z"


class DataTrackerUsage(BaseModel):
    """One access to the person's data.

    Attributes:
        action: The purpose.
        receiverCode, receiverName, receiverSystem: The department that used the data.
    """

    logtime: datetime
    action: str
    receiverCode: str  # noqa: N815 - the interface's name
    receiverName: str  # noqa: N815
    receiverSystem: str  # noqa: N815


class DataTrackerUsages(BaseModel):
    """Accesses to the person's data, newest first.

    Attributes:
        totalUsages: Number of accesses in the period, up to 1,000.
        missing: Departments that did not respond, so that accesses to their data are not listed.
            This is an extension to Data Tracker.
    """

    totalUsages: int  # noqa: N815
    usages: list[DataTrackerUsage]
    missing: list[str]


@router.get("/findUsage")
async def find_usage(
    department: DepartmentDep,
    token: Portal,
    sign_in: SignInHeader,
    user_code: Annotated[
        str, Query(alias="userCode", max_length=200, description="the person's identifier")
    ],
    _: Annotated[str, Header(alias="X-Road-UserId", max_length=200)],
    start: Annotated[AwareDatetime | None, Query(alias="periodStart", description=_PERIOD)] = None,
    end: Annotated[AwareDatetime | None, Query(alias="periodEnd", description=_PERIOD)] = None,
    offset: Annotated[int, Query(ge=0, lt=2**31)] = 0,
    limit: Annotated[int, Query(ge=0, lt=2**31)] = ENTRIES_MAX,
) -> DataTrackerUsages:
    """List accesses to the signed-in person's data (Data Tracker 2.1.0)."""
    person = await my_data.authenticate_person(department, sign_in)
    if user_code not in person.identifiers:
        detail = "userCode does not match the signed-in person"
        raise Problem("sign-in-refused", detail, code="sign-in-refused")
    since_ms = 0 if start is None else max(0, int(start.timestamp() * 1_000))
    until_ms = None if end is None else max(0, int(end.timestamp() * 1_000))
    query = AccessLogRequest(sign_in=sign_in, since_ms=since_ms, until_ms=until_ms)
    access_log = await my_data.get_access_log(department, token, query)
    return DataTrackerUsages(
        totalUsages=len(access_log.entries),
        usages=[
            DataTrackerUsage(
                logtime=datetime.fromtimestamp(entry.time_ms / 1_000, UTC),
                action=entry.description or entry.purpose,
                receiverCode=entry.consumer,
                receiverName=entry.consumer_title,
                receiverSystem=entry.consumer_title,
            )
            for entry in islice(access_log.entries, offset, offset + limit)
        ],
        missing=[
            provider.department for provider in access_log.providers if provider.missing is not None
        ],
    )


@router.get("/usagePeriod")
async def usage_period(department: DepartmentDep, _: Portal) -> dict[str, datetime]:
    """Get the start of the access log, which is the ledger's creation (Data Tracker 2.1.0)."""
    created_ms = department.node.genesis.genesis.created_ms
    return {"periodStart": datetime.fromtimestamp(created_ms / 1_000, UTC)}


@router.get("/heartbeat")
async def heartbeat(department: DepartmentDep, _: Portal) -> dict[str, str]:
    """Report whether the access log is available (Data Tracker 2.1.0)."""
    outage = department.node.out_of_service
    return {
        "status": "FAIL" if outage else "OK",
        "message": outage or "the access log is available",
    }
