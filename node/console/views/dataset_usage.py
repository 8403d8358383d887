"""The dataset usage page: who uses each dataset, unread fields, and refused grant requests.

All counts come from the usage statistics. The audit queries `assets` and `refused` recompute them
from the ledger alone.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from itertools import islice

from audit.reports.usage_stats import ServiceUsage, Usage
from contracts.catalogue import ACCESS_LOG_DATASET, Dataset
from contracts.grants import Grant, get_grant
from node.console.page_context import PageContext, PageResponse, WebPage
from node.console.views.grant_history import grant_title
from node.console.views.service_levels import PERIODS, get_usage_stats, parse_period, sum_usage
from node.http.pagination import iter_offered_datasets, open_snapshot

DATASETS_MAX = 1_000
"""Maximum number of datasets loaded for the page."""

SHOWN_MAX, REFUSED_MAX = 100, 20
"""Maximum number of rows in the two lists."""


@dataclass(frozen=True, slots=True)
class DatasetUsage:
    """The usage of one dataset.

    Attributes:
        services: Number of public services that use it.
        unread: Fields that nobody read, apart from the subject field.
    """

    dataset: Dataset
    usage: Usage
    services: int
    unread: tuple[str, ...]


def usage_by_dataset(
    datasets: Iterable[Dataset], usages: Iterable[ServiceUsage], read: Mapping[str, set[str]]
) -> list[DatasetUsage]:
    """Aggregate usage by dataset, ordered by the number of data subjects.

    The access log datasets that nodes publish automatically are omitted.

    Args:
        read: The fields that were read, by dataset.
    """
    groups: dict[str, list[ServiceUsage]] = {}
    for usage in usages:
        if usage.counts.exchanges:
            groups.setdefault(usage.grant.dataset, []).append(usage)
    rows = []
    for dataset in datasets:
        if dataset.offer.name == ACCESS_LOG_DATASET:
            continue
        name = f"{dataset.publisher}/{dataset.offer.name}"
        group = groups.get(name, [])
        services = {(usage.grant.consumer, usage.service) for usage in group}
        seen = {dataset.subject_field, *read.get(name, ())}
        unread = tuple(field for field, _ in dataset.fields if field not in seen)
        rows.append(DatasetUsage(dataset, sum_usage(group), len(services), unread))
    rows.sort(key=lambda row: (-row.usage.people, -row.usage.exchanges, row.dataset.title))
    return rows


def _show_dataset_usage(ctx: PageContext) -> PageResponse:
    stats = get_usage_stats(ctx)
    with open_snapshot(ctx.department) as view:
        period = parse_period(ctx, view)
        times = (period.since_ms, period.until_ms)
        datasets = islice(iter_offered_datasets(view), DATASETS_MAX)
        rows = usage_by_dataset(datasets, stats.grants(*times), stats.fields_read(*times))
        refused_grants: list[tuple[Grant, str]] = []
        for grant_id in stats.refused_grants(*times, limit=REFUSED_MAX):
            grant = get_grant(view, bytes.fromhex(grant_id))
            if grant is not None:
                refused_grants.append((grant, grant_title(view, grant)))
    return ctx.render(
        "dataset_usage.html",
        period=period,
        periods=PERIODS,
        rows=rows[:SHOWN_MAX],
        count=len(rows),
        unused=sum(1 for row in rows if not row.usage.exchanges),
        unread=sum(len(row.unread) for row in rows if row.usage.exchanges),
        refused_grants=refused_grants,
        refused_max=REFUSED_MAX,
        url=str(ctx.request.base_url).rstrip("/"),
    )


PAGES = (WebPage("/console/city/dataset-usage", _show_dataset_usage),)
