"""Routes for the node's usage statistics (`node.web.statistics.updater`)."""

from typing import Annotated

from fastapi import APIRouter, Query
from pydantic import BaseModel

from common.statistics.usage_stats import ALL_TIME, GrantUsage, Usage, UsageBucket
from node.errors import StatsNotReady
from node.web.handlers.context import DepartmentContext
from node.web.handlers.id_resolution import check_departments
from node.web.handlers.problems import Problem
from node.web.handlers.schemas.sharing import Name
from node.web.handlers.scope import check_unscoped
from node.web.http.authorization import DepartmentDep, Reader
from node.web.http.routing import StrictRoute
from node.web.statistics.updater import UsageStats

router = APIRouter(prefix="/usage", tags=["audit"], route_class=StrictRoute)

FromQuery = Annotated[
    int, Query(ge=ALL_TIME[0], le=ALL_TIME[1], description="start (inclusive), Unix time in ms")
]
ToQuery = Annotated[
    int, Query(ge=ALL_TIME[0], le=ALL_TIME[1], description="end (exclusive), Unix time in ms")
]


class UsageCounts(BaseModel):
    """Usage counts for a period, without residents' visits to My data.

    Attributes:
        served: Requests that were answered, as on the overview and in the council's report.
        denied: Requests that were correctly refused, or that need the person's consent.
        failed: Failures that the provider reported. A node that is down reports nothing, so this
            is no basis for a success rate.
        exchanges: Number of receipts. Unlike `served`, it includes the voided ones, such as those
            for a missing consent, and both receipts of a write.
        rows_at_most, size_bytes_at_most, subjects_at_most: Sums of the rounded amounts in the
            receipts. A person who appears in two receipts counts twice.
        subjects_max: The most data subjects in one exchange, rounded up.
        fields: The number of granted fields, summed over all exchanges.
    """

    served: int
    denied: int
    failed: int
    exchanges: int
    rows_at_most: int
    size_bytes_at_most: int
    subjects_at_most: int
    subjects_max: int
    acknowledged: int
    voided: int
    fields: int


class PurposeView(BaseModel):
    """A purpose for which exchanges took place, and the grant version that specified it."""

    version: int
    purpose: str
    legal_basis: str


class GrantUsageView(BaseModel):
    """The usage of one grant in a period.

    Requests under nonexistent grants are combined into one item per provider, with the other names
    empty. They appear only in its `codes`.

    Attributes:
        codes: The provider's recorded denials and failures, by error code.
    """

    grant_id: str
    consumer: str
    provider: str
    dataset: str
    purposes: list[PurposeView]
    counts: UsageCounts
    codes: dict[str, int]


class UsageSummary(BaseModel):
    """Usage by grant, as of the last processed block."""

    height: int
    time_ms: int
    grants: list[GrantUsageView]


class UsageInterval(BaseModel):
    """The counts for the minute or local day that begins at `start_ms`."""

    start_ms: int
    counts: UsageCounts


@router.get("/summary")
def get_usage_summary(
    department: DepartmentDep,
    token: Reader,
    from_ms: FromQuery = ALL_TIME[0],
    to_ms: ToQuery = ALL_TIME[1],
    provider: Annotated[Name | None, Query()] = None,
    consumer: Annotated[Name | None, Query()] = None,
) -> UsageSummary:
    """Get who accessed which datasets in a period, how much, and for which purposes.

    The resolution is one minute if the period starts within the last two days, and otherwise one
    day.
    """
    stats = _get_stats(department, from_ms, to_ms, provider, consumer)
    progress = stats.last_counted()
    usages = stats.summary(from_ms, to_ms, provider=provider, consumer=consumer)
    return UsageSummary(
        height=progress.height,
        time_ms=progress.time_ms,
        grants=[_grant_usage_view(usage) for usage in usages if token.covers(usage.grant.dataset)],
    )


@router.get("/timeseries")
def get_usage_timeseries(
    department: DepartmentDep,
    token: Reader,
    from_ms: FromQuery = ALL_TIME[0],
    to_ms: ToQuery = ALL_TIME[1],
    provider: Annotated[Name | None, Query()] = None,
    consumer: Annotated[Name | None, Query()] = None,
) -> list[UsageInterval]:
    """Get the counts per minute, or per day if the period starts more than two days ago.

    Intervals without activity are omitted.
    """
    check_unscoped(token)
    stats = _get_stats(department, from_ms, to_ms, provider, consumer)
    return [
        _interval_view(interval)
        for interval in stats.timeseries(from_ms, to_ms, provider=provider, consumer=consumer)
    ]


def _get_stats(
    department: DepartmentContext, from_ms: int, to_ms: int, *names: str | None
) -> UsageStats:
    """Validate the query parameters, and return the node's usage statistics."""
    if from_ms > to_ms:
        raise Problem("invalid-request", "from_ms is after to_ms")
    check_departments(department.node.view(), *names)
    if department.usage_stats is None:
        raise StatsNotReady("usage statistics are disabled on this node")
    return department.usage_stats


def _grant_usage_view(usage: GrantUsage) -> GrantUsageView:
    purposes = [
        PurposeView(version=item.version, purpose=item.purpose, legal_basis=item.legal_basis)
        for item in usage.purposes
    ]
    names = usage.grant._asdict()
    return GrantUsageView(
        **names, purposes=purposes, counts=_counts_view(usage.counts), codes=dict(usage.codes)
    )


def _interval_view(interval: UsageBucket) -> UsageInterval:
    return UsageInterval(start_ms=interval.start_ms, counts=_counts_view(interval.counts))


def _counts_view(usage: Usage) -> UsageCounts:
    return UsageCounts(
        served=usage.served,
        denied=usage.denied,
        failed=usage.failed,
        exchanges=usage.exchanges,
        rows_at_most=usage.rows,
        size_bytes_at_most=usage.size_bytes,
        subjects_at_most=usage.people,
        subjects_max=usage.people_max,
        acknowledged=usage.acknowledged,
        voided=usage.voided,
        fields=usage.fields,
    )
