"""The Data Tracker 2.1.0 API of Estonia's Information System Authority.

Portals that already implement it can use it to show people their access log. The person's ID token
is sent in a separate header.
"""

from datetime import datetime
from typing import Annotated

from fastapi import APIRouter, Header, Query, Request
from pydantic import AwareDatetime, BaseModel

from contracts.exchanges import ID_TOKEN_LENGTH_MAX
from contracts.row_filters import format_row_filter
from contracts.vocabularies import explain_term
from ledger.timestamps import to_datetime
from node.web.handlers import my_data
from node.web.handlers.disconnects import cancel_on_disconnect
from node.web.handlers.my_data_scope import describe_person
from node.web.handlers.problems import Problem
from node.web.handlers.schemas.my_data import (
    ENTRIES_MAX,
    AccessLogEntry,
    GrantNotice,
    InterruptedView,
    PersonView,
    UncoveredDataset,
)
from node.web.http.authorization import DepartmentDep, Portal
from node.web.http.routing import StrictRoute

router = APIRouter(prefix="/v2", tags=["people"], route_class=StrictRoute)

IdTokenHeader = Annotated[
    str,
    Header(
        alias="Concordat-ID-Token",
        min_length=1,
        max_length=ID_TOKEN_LENGTH_MAX,
        description="the person's ID token",
    ),
]
_PERIOD = "as 2027-01-31T10:20:30Z"


class DataTrackerUsage(BaseModel):
    """One access to the person's data.

    Attributes:
        action: The purpose. For an export, it is preceded by what was copied, and for a write, by
            who sent data to whom.
        receiverCode, receiverName, receiverSystem: The department that made the request.
        proven: False if no usage index covers it yet. This is an extension to Data Tracker.
    """

    logtime: datetime
    action: str
    receiverCode: str  # noqa: N815 - the interface's name
    receiverName: str  # noqa: N815
    receiverSystem: str  # noqa: N815
    proven: bool


class DataTrackerUsages(BaseModel):
    """Accesses to the person's data, newest first.

    Attributes:
        totalUsages: Number of accesses in the period, regardless of `offset` and `limit`.
        missing: Departments whose part of the range is missing or incomplete.
            This and the following fields are extensions to Data Tracker.
        person: The numbers that were searched.
        uncovered: The datasets that the list covers partly or not at all.
        interrupted: Exchanges in the range's periods that may have concerned anybody.
    """

    totalUsages: int  # noqa: N815
    usages: list[DataTrackerUsage]
    missing: list[str]
    person: PersonView
    uncovered: list[UncoveredDataset]
    interrupted: list[InterruptedView]


@router.get("/findUsage")
async def find_usage(
    request: Request,
    department: DepartmentDep,
    token: Portal,
    id_token: IdTokenHeader,
    user_code: Annotated[
        str, Query(alias="userCode", max_length=200, description="the resident number")
    ],
    _: Annotated[str, Header(alias="X-Road-UserId", max_length=200)],
    start: Annotated[AwareDatetime | None, Query(alias="periodStart", description=_PERIOD)] = None,
    end: Annotated[AwareDatetime | None, Query(alias="periodEnd", description=_PERIOD)] = None,
    offset: Annotated[int, Query(ge=0, lt=2**31)] = 0,
    limit: Annotated[int, Query(ge=0, lt=2**31)] = ENTRIES_MAX,
) -> DataTrackerUsages:
    """List accesses to the signed-in person's data (Data Tracker 2.1.0).

    The latest export under each grant is listed for everybody. The interface has no place for the
    numbers of searches, service calls and earlier exports; `POST /v1/my-data/access-log` has them.
    Each quarter in the range is read separately, so a short range is faster.
    """
    person = await my_data.authenticate_person(department, id_token)
    if not person.has_number(user_code):
        detail = "userCode does not match the signed-in person"
        raise Problem("sign-in-refused", detail, code="sign-in-refused")
    since_ms = 0 if start is None else max(0, int(start.timestamp() * 1_000))
    until_ms = None if end is None else max(0, int(end.timestamp() * 1_000))
    signed_in = my_data.SignedInPerson(token, id_token, person)
    work = my_data.list_accesses(department, signed_in, since_ms, until_ms)
    access_log = await cancel_on_disconnect(request, work)
    usages = [
        _build_usage(entry, entry.time_ms, _describe_access(entry)) for entry in access_log.entries
    ]
    usages += [
        _build_usage(notice, time_ms, _describe_export(notice))
        for notice in access_log.notices
        if (time_ms := notice.exported_ms)
        and since_ms <= time_ms
        and (until_ms is None or time_ms < until_ms)
    ]
    usages.sort(key=lambda usage: usage.logtime, reverse=True)
    return DataTrackerUsages(
        totalUsages=len(usages),
        usages=usages[offset : offset + limit],
        missing=access_log.missing,
        person=describe_person(department, person),
        uncovered=access_log.uncovered,
        interrupted=access_log.interrupted,
    )


def _build_usage(
    source: AccessLogEntry | GrantNotice, time_ms: int, action: str
) -> DataTrackerUsage:
    return DataTrackerUsage(
        logtime=to_datetime(time_ms),
        action=action,
        receiverCode=source.consumer,
        receiverName=source.consumer_title,
        receiverSystem=source.consumer_title,
        proven=isinstance(source, GrantNotice) or source.proven,
    )


def _describe_access(entry: AccessLogEntry) -> str:
    purpose = explain_term(entry.purpose, entry.description)
    if entry.mode == "write":
        return f"{entry.consumer_title} sent data to {entry.provider_title}: {purpose}"
    return purpose


def _describe_export(notice: GrantNotice) -> str:
    rows = f" (rows where {format_row_filter(notice.conditions)})" if notice.row_filter else ""
    purpose = explain_term(notice.purpose, notice.description)
    action = "Requested a copy of" if notice.has_voids else "Copied"
    return f"{action} {notice.dataset_title}{rows}: {purpose}"


@router.get("/usagePeriod")
async def usage_period(department: DepartmentDep, _: Portal) -> dict[str, datetime]:
    """Get the start of the access log, which is the ledger's creation (Data Tracker 2.1.0)."""
    created_ms = department.node.genesis.genesis.created_ms
    return {"periodStart": to_datetime(created_ms)}


@router.get("/heartbeat")
async def heartbeat(department: DepartmentDep, _: Portal) -> dict[str, str]:
    """Report whether the access log is available (Data Tracker 2.1.0)."""
    outage = department.node.out_of_service
    return {
        "status": "FAIL" if outage else "OK",
        "message": outage or "the access log is available",
    }
