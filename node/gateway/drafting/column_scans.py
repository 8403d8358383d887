"""Reduces a whole column of a file to a few values that stand for all of them.

DuckDB groups the values by whatever could change the outcome of drafting, such as the pattern of
their digits. So a column gets the same type wherever its odd value is, in bounded memory.
"""

import re
from collections.abc import Sequence
from typing import NamedTuple

from node.gateway.drafting.field_types import PLACEHOLDERS
from node.gateway.sources.files import FileSource
from node.gateway.sources.layouts import TOTAL_PATTERN
from node.gateway.sources.locale_formats import DATES, PATTERNS, TIME

GROUPS_MAX = 200_000
"""Maximum number of groups in a column. A century of dates has 36,525."""

SAMPLE_LINES = 100
"""Number of lines at the start whose values are returned in any case."""

_DATE = "|".join(PATTERNS[notation].partition(TIME)[0] for notation in DATES)

_EXAMPLES = r"""
    FROM cells
    SELECT [min(value), max(value)], min(number), is_typed
    WHERE value IS NOT NULL
    GROUP BY is_typed, CASE
        WHEN number <= $sample OR regexp_full_match(value, $words) THEN value
        WHEN regexp_full_match(value, '[-+.,:/0-9eETZ''’\s\pZ]*') THEN concat_ws('|',
            translate(value, '012345678', '999999999'),
            if(regexp_matches(value, $date), left(ltrim(value), 10), ''))
    END
    LIMIT $limit
"""
"""Groups numbers by their pattern, times also by date, and all other text together.

A group's smallest value shows whether it has leading zeros.
"""

_SUMS = """
    FROM (
        FROM cells SELECT number, TRY_CAST(
            if(is_typed, value, replace(regexp_replace(value, $grouping, '', 'g'), ',', '.'))
            AS DOUBLE) AS figure
    )
    SELECT sum(figure), count_if(figure > 0), min(figure), max(figure), arg_max(number, figure)
"""


class Example(NamedTuple):
    """A value that stands for a group of similar ones.

    Attributes:
        line: The first line with a value of the group.
        is_typed: Whether the file stores it as a number, to which no notation applies.
    """

    text: str
    line: int
    is_typed: bool


def find_examples(source: FileSource, field: str, words: Sequence[str] = ()) -> list[Example]:
    """Return values that stand for all of a field's, or none if they are too varied for a type.

    Args:
        words: Further values to return if they occur, besides common placeholders and totals.

    Raises:
        SourceDataError, SourceUnavailable: The column cannot be read.
    """
    known = "|".join(map(re.escape, (*PLACEHOLDERS, "true", "false", *words)))
    groups = source.query_column(
        field,
        _EXAMPLES,
        sample=SAMPLE_LINES,
        words=rf"(?i)[\s\pZ]*({known}|{TOTAL_PATTERN})[\s\pZ]*",
        date=f"^ *({_DATE})",
        limit=GROUPS_MAX + 1,
    )
    if len(groups) > GROUPS_MAX:
        return []
    return [
        Example(text, line, is_typed)
        for extremes, line, is_typed in groups
        for text in set(map(str.strip, extremes)) - {""}
    ]


def find_sum_line(source: FileSource, field: str, decimal_sign: str) -> int | None:
    """Return the line whose number is the sum of all others, of which there are at least three."""
    grouping = f"[^-+0-9eE{decimal_sign}]"
    [(total, count, smallest, largest, line)] = source.query_column(field, _SUMS, grouping=grouping)
    if total is None or count < 4 or smallest < 0:
        return None
    others = total - largest
    return int(line) if abs(largest - others) <= largest / 1000 else None  # figures may be rounded
