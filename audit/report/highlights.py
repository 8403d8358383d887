"""Selects the exports, emergencies, searches and bulk accesses for the report's first page."""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import replace
from itertools import zip_longest

from audit.report.content import Access, Content, Emergency

HIGHLIGHTS_MAX = 7
"""Rows on the first page. Later sections have the others."""

Highlight = Access | Emergency


def select_highlights(content: Content) -> tuple[list[Highlight], int]:
    """Return the gravest rows of each kind, and the number of rows that they were selected from."""
    accesses = sorted(_merge_grants(content.accesses), key=_get_amount, reverse=True)
    emergencies = sorted(
        content.emergencies, key=lambda row: (not row.is_irregular, -row.exchanges)
    )
    groups: list[Sequence[Highlight]] = [
        _alternate_with_uncounted([row for row in accesses if row.mode == "export"]),
        emergencies,
        _alternate_with_uncounted([row for row in accesses if row.mode == "search"]),
        [row for row in accesses if row.is_bulk],
    ]
    return _select_evenly(groups, HIGHLIGHTS_MAX), sum(map(len, groups))


def _merge_grants(accesses: Iterable[Access]) -> list[Access]:
    """Add up the rows of grants and versions that would look the same on the first page."""
    groups: defaultdict[object, list[Access]] = defaultdict(list)
    for row in accesses:
        key = (row.mode, row.emergency, row.consumer, row.dataset, row.purpose, row.legal_basis)
        groups[key].append(row)
    return [
        replace(
            rows[0],
            exchanges=sum(row.exchanges for row in rows),
            voided=sum(row.voided for row in rows),
            rows_at_most=_sum_if_known([row.rows_at_most for row in rows]),
            people_at_most=_sum_if_known([row.people_at_most for row in rows]),
            largest_at_most=max(row.largest_at_most or 0 for row in rows),
        )
        for rows in groups.values()
    ]


def _sum_if_known(bounds: Sequence[int | None]) -> int | None:
    return None if None in bounds else sum(filter(None, bounds))


def _get_amount(access: Access) -> int:
    """Return the upper bound on the rows or people that were read, or 0 if none was counted."""
    return access.rows_at_most or access.people_at_most or 0


def _alternate_with_uncounted(accesses: Sequence[Access]) -> list[Access]:
    """Reorder rows so that neither the largest amounts nor unknown ones can crowd out the other."""
    counted = [row for row in accesses if _get_amount(row)]
    uncounted = [row for row in accesses if not _get_amount(row)]
    return [row for pair in zip_longest(counted, uncounted) for row in pair if row is not None]


def _select_evenly(groups: Sequence[Sequence[Highlight]], count: int) -> list[Highlight]:
    """Select up to `count` rows from the groups in round-robin order, and keep them grouped."""
    positions = sorted(
        (rank, number) for number, group in enumerate(groups) for rank in range(len(group))
    )
    selected = sorted((number, rank) for rank, number in positions[:count])
    return [groups[number][rank] for number, rank in selected]
