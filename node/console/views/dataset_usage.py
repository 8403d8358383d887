"""Data assets: whom each dataset serves, what nobody reads, and which requests were refused.

All counts are tallies. `concordat audit ask assets` and `refused` count the same again from the
ledger alone.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from itertools import islice

from audit.reports.usage_stats import GrantUse, Usage
from contracts.catalogue import PEOPLES_USES, Dataset
from contracts.grants import Grant, grant
from node.console.page_context import PageContext, PageResponse, WebPage
from node.console.views.grant_history import title_of
from node.console.views.service_levels import PERIODS, period_of, tallies_of, total
from node.http.pagination import offered, snapshot_of

DATASETS_MAX = 1_000
"""Limit of the datasets that are read for the page."""

SHOWN_MAX, REFUSED_MAX = 100, 20
"""Limits of the rows of both lists."""


@dataclass(frozen=True, slots=True)
class Asset:
    """A dataset. services: how many rest on it. unread: fields that nobody read, but for the one by
    which people are found."""

    dataset: Dataset
    usage: Usage
    services: int
    unread: tuple[str, ...]


def assets_of(
    datasets: Iterable[Dataset], uses: Iterable[GrantUse], read: Mapping[str, set[str]]
) -> list[Asset]:
    """Count for each dataset. read: fields by dataset. The one that serves most people is first.

    The lists of uses that nodes offer by themselves (`PEOPLES_USES`) are left out.
    """
    groups: dict[str, list[GrantUse]] = {}
    for use in uses:
        if use.tally.exchanges:
            groups.setdefault(use.line.dataset, []).append(use)
    found = []
    for known in datasets:
        if known.offer.name == PEOPLES_USES:
            continue
        name = f"{known.publisher}/{known.offer.name}"
        group = groups.get(name, [])
        services = {(use.line.consumer, use.service) for use in group}
        seen = {known.subject_field, *read.get(name, ())}
        unread = tuple(field for field, _ in known.fields if field not in seen)
        found.append(Asset(known, total(group), len(services), unread))
    found.sort(key=lambda each: (-each.usage.people, -each.usage.exchanges, each.dataset.title))
    return found


def _assets(visit: PageContext) -> PageResponse:
    tallies = tallies_of(visit)
    with snapshot_of(visit.service) as view:
        period = period_of(visit, view)
        times = (period.since_ms, period.until_ms)
        datasets = islice(offered(view), DATASETS_MAX)
        found = assets_of(datasets, tallies.grants(*times), tallies.fields_read(*times))
        refused: list[tuple[Grant, str]] = []
        for grant_id in tallies.refused(*times, limit=REFUSED_MAX):
            known = grant(view, bytes.fromhex(grant_id))
            if known is not None:
                refused.append((known, title_of(view, known)))
    return visit.show(
        "assets.html",
        period=period,
        periods=PERIODS,
        assets=found[:SHOWN_MAX],
        count=len(found),
        unused=sum(1 for each in found if not each.usage.exchanges),
        unread=sum(len(each.unread) for each in found if each.usage.exchanges),
        refused=refused,
        refused_max=REFUSED_MAX,
        url=str(visit.request.base_url).rstrip("/"),
    )


PAGES = (WebPage("/console/city/assets", _assets),)
