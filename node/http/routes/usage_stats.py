"""Routes that say how much was read, from the node's tallies (`node.tasks.usage_stats`)."""

from typing import Annotated

from fastapi import APIRouter, Query
from pydantic import BaseModel

from audit.reports.queries import ALWAYS
from audit.reports.usage_stats import COUNTS, Usage, UsageAt, Use
from node.errors import StatsNotReady
from node.http.authorization import Reader, ServiceDep
from node.http.parameters import check_departments
from node.http.problems import Problem
from node.http.routing import StrictRoute
from node.http.schemas.sharing import Name
from node.tasks.department import Department
from node.tasks.usage_stats import UsageStats

router = APIRouter(prefix="/tallies", tags=["audit"], route_class=StrictRoute)

FromQuery = Annotated[
    int, Query(ge=ALWAYS[0], le=ALWAYS[1], description="first moment, ms since 1970")
]
ToQuery = Annotated[int, Query(ge=ALWAYS[0], le=ALWAYS[1], description="first moment after it")]


class TallyView(BaseModel):
    """Counts of a period. exchanges: receipts. rows, size_bytes, people: as receipts round them up.
    A person of two receipts counts twice. people_most: of the exchange that was about most.
    denied: requests that a rule refused. failed: requests that the provider could not serve.
    mean_receipt_ms: from the making of a receipt to its block. mean_acknowledge_ms: from there to
    the acknowledgement, null without any. fields: the granted fields of each exchange, together."""

    exchanges: int
    rows: int
    size_bytes: int
    people: int
    people_most: int
    acknowledged: int
    voided: int
    denied: int
    failed: int
    fields: int
    mean_receipt_ms: int | None
    mean_acknowledge_ms: int | None


class PurposeView(BaseModel):
    """A purpose for which exchanges took place, and the version of the grant that named it."""

    version: int
    purpose: str
    legal_basis: str


class UseView(BaseModel):
    """The use of one grant in a period. codes: denied and failed requests by code. Requests under
    grants that do not exist are one line for each provider, without the other names."""

    grant_id: str
    consumer: str
    provider: str
    dataset: str
    purposes: list[PurposeView]
    tally: TallyView
    codes: dict[str, int]


class UsesView(BaseModel):
    """Uses of grants, as of the last counted block."""

    height: int
    time_ms: int
    uses: list[UseView]


class MomentView(BaseModel):
    """The counts of one minute or local day. start_ms: its beginning."""

    start_ms: int
    tally: TallyView


@router.get("/uses")
def show_uses(
    service: ServiceDep,
    _: Reader,
    from_ms: FromQuery = ALWAYS[0],
    to_ms: ToQuery = ALWAYS[1],
    provider: Annotated[Name | None, Query()] = None,
    consumer: Annotated[Name | None, Query()] = None,
) -> UsesView:
    """Show who read what in a period, how much, and for which purpose.

    A period that begins in the last two days has whole minutes, any other has whole days.
    """
    tallies = _tallies(service, from_ms, to_ms, provider, consumer)
    reached = tallies.reached()
    uses = tallies.uses(from_ms, to_ms, provider=provider, consumer=consumer)
    return UsesView(
        height=reached.height, time_ms=reached.time_ms, uses=[_use_view(use) for use in uses]
    )


@router.get("/course")
def show_course(
    service: ServiceDep,
    _: Reader,
    from_ms: FromQuery = ALWAYS[0],
    to_ms: ToQuery = ALWAYS[1],
    provider: Annotated[Name | None, Query()] = None,
    consumer: Annotated[Name | None, Query()] = None,
) -> list[MomentView]:
    """Show the counts minute by minute, or day by day if the period begins before the last two
    days. Those without any are left out."""
    tallies = _tallies(service, from_ms, to_ms, provider, consumer)
    return [
        _moment_view(each)
        for each in tallies.course(from_ms, to_ms, provider=provider, consumer=consumer)
    ]


def _tallies(service: Department, from_ms: int, to_ms: int, *names: str | None) -> UsageStats:
    """Return the node's tallies. Raises Problem if the question has no answer."""
    if from_ms > to_ms:
        raise Problem("invalid-request", "from_ms is after to_ms")
    check_departments(service.node.view(), *names)
    if service.tallies is None:
        raise StatsNotReady("this node does not count who reads data")
    return service.tallies


def _use_view(use: Use) -> UseView:
    purposes = [
        PurposeView(version=each.version, purpose=each.purpose, legal_basis=each.legal_basis)
        for each in use.purposes
    ]
    names = use.line._asdict()
    return UseView(**names, purposes=purposes, tally=_tally_view(use.tally), codes=dict(use.codes))


def _moment_view(moment: UsageAt) -> MomentView:
    return MomentView(start_ms=moment.start_ms, tally=_tally_view(moment.tally))


def _tally_view(tally: Usage) -> TallyView:
    counts = dict(zip(COUNTS, tally.values(), strict=True))
    means = {name: getattr(tally, name) for name in ("mean_receipt_ms", "mean_acknowledge_ms")}
    return TallyView.model_validate(counts | means)
