"""Refuses a date where a newly written condition needs a time.

The contracts read a date in a condition on a timestamp as midnight, and auditors parse past queries
in that way. So only a node that admits a query or a row filter applies this rule.
"""

import re
from collections.abc import Iterable
from datetime import date, timedelta

from contracts.catalogue import Dataset
from contracts.row_filters import InvalidRowFilter, RowCondition

_DAY = timedelta(days=1)
_OFFSET = re.compile(r"(\+[0-9]{2}(:?[0-9]{2})?|-[0-9]{2}:[0-9]{2})\Z")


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
