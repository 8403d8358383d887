"""Refuses conditions on timestamps that lack a time or a time zone.

The contracts read a date in a condition on a timestamp as midnight, and auditors parse past queries
in that way. So only a node that admits a query or a row filter applies this rule.
"""

import re
from collections.abc import Iterable
from datetime import date, datetime, timedelta

from contracts.catalogue import Dataset, QueryRefused
from contracts.row_filters import InvalidRowFilter, RowCondition

_DAY = timedelta(days=1)
_OFFSET = re.compile(r"(\+[0-9]{2}(:?[0-9]{2})?|-[0-9]{2}:[0-9]{2})\Z")


class TimeZoneMismatch(QueryRefused):
    """A result depends on a time zone that either the source or a condition omits."""

    def __init__(self, field: str, *, source_has_zone: bool) -> None:
        self.field, self.source_has_zone = field, source_has_zone
        has, advice = "no time zone", "without one, such as 2026-06-03T00:00:00"
        if source_has_zone:
            has, advice = "a time zone", "with one, such as 2026-06-03T00:00:00+01:00"
        super().__init__(f"{field} has {has} in the source: specify a time {advice}")

    def describe_row_filter_fault(self, row_filter: Iterable[RowCondition]) -> str | None:
        """Say how to amend a canonical row filter, or return None if only the query is at fault."""
        texts = (text for each in row_filter if each.field == self.field for text in each.values)
        has_zones = {datetime.fromisoformat(text).tzinfo is not None for text in texts if text}
        if has_zones <= {self.source_has_zone}:
            return None
        return (
            f"the grant's row filter cannot be applied, whatever the query. {self}. A steward of "
            "the consumer can replace the whole filter with `concordat grant amend GRANT --where`"
        )


def check_dates(conditions: Iterable[RowCondition], dataset: Dataset) -> None:
    """Refuse a date in a condition on a timestamp, unless its midnight means the same as the day.

    That is the case with `>=` and `<`.

    Args:
        conditions: As they were written. In canonical form, every timestamp has a time.

    Raises:
        InvalidRowFilter: The message shows how to write the day as a range.
    """
    types = dict(dataset.fields)
    for condition in conditions:
        if types.get(condition.field) != "timestamp":
            continue
        for text in filter(None, condition.values):
            # The contracts would take the offset in 2024-01-31+08:00 for the time of day.
            day_text = _OFFSET.sub("", text)
            try:
                day = date.fromisoformat(day_text)
            except ValueError:
                continue
            if day_text != text or condition.operator not in (">=", "<"):
                next_day = min(day, date.max - _DAY) + _DAY
                raise InvalidRowFilter(
                    "whole-day", field=condition.field, day=day, next_day=next_day
                )
