"""Reduces a whole column of a file to a few values that stand for all of them.

DuckDB groups the values by whatever could change the outcome of drafting, such as the pattern of
their digits. So a column gets the same type wherever its odd value is, in bounded memory.
"""

import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from itertools import batched
from operator import itemgetter
from typing import NamedTuple

from node.gateway.drafting.field_types import PLACEHOLDERS
from node.gateway.drafting.progress import Report, ignore_step
from node.gateway.sources.column_queries import ColumnMemo
from node.gateway.sources.files import FileSource
from node.gateway.sources.layouts import TOTAL_PATTERN
from node.gateway.sources.locale_formats import DATES, PATTERNS, TIME

GROUPS_MAX = 200_000
"""Maximum number of groups in a column. A century of dates has at most 36,525."""

SAMPLE_LINES = 100
"""Number of lines at the start whose values are returned in any case."""

STATEMENTS_MAX = 32
"""Wider tables have several columns scanned at once, since each statement binds all columns."""

_DATE = "|".join(PATTERNS[notation].partition(TIME)[0] for notation in DATES)

_FIGURES = r"[-+.,:/0-9eETZ'’\s\pZ]*"
"""What may be a number or a time."""

_USUAL_NUMBER = (
    r"-?([0-9]{1,40}([.,][0-9]{1,40})?"
    r"|[0-9]{1,3}((\.[0-9]{3}){1,9},|(,[0-9]{3}){1,9}\.)[0-9]{1,40})"
)
"""The numbers whose pattern follows from their length, their sign, and first point and comma."""

_DAY = "(0?[1-9]|1[0-9]|2[0-8]|3[01])"
_USUAL_DATE = (
    f"([12][0-9]{{3}}-[01][0-9]-([013][0-9]|2[0-8])|{_DAY}[-./]{_DAY}[-./][12][0-9]{{3}})"
    r"([T ]([01][0-9]|2[0-3]):[0-5][0-9](:[0-5][0-9](\.[0-9]{1,6})?)?"
    "(Z|[+-][01][0-9](:[0-5][0-9])?)?)?"
)
"""The dates whose year and time cannot be invalid, unlike the year of a 29 February."""

_EXAMPLES = r"""
    FROM cells
    SELECT field, [min(value), max(value)], min(number), is_typed
    WHERE value IS NOT NULL
    GROUP BY field, is_typed, CASE
        WHEN number <= $sample OR ($has_own_words AND regexp_full_match(value, $words)) THEN value
        WHEN NOT regexp_full_match(value, $words_or_figures) THEN NULL
        WHEN regexp_full_match(value, $usual_number) THEN '|' || (
            strlen(value) + 100 * instr(value, '.') + 10000 * instr(value, ',')
            + if(starts_with(value, '-'), 1000000, 0))
        WHEN regexp_full_match(value, $usual_date) THEN concat(
            if(value LIKE '____-__-%', value[5:10], value[:6]),
            CASE WHEN strlen(value) <= 10 THEN '|' WHEN value GLOB '*:*[Z+-]*' THEN '|zone'
            ELSE '|time' END)
        WHEN regexp_full_match(value, $words) THEN value
        ELSE concat_ws('|',
            translate(value, '012345678', '999999999'),
            if(regexp_matches(value, $date), left(ltrim(value), 10), ''))
    END
    LIMIT $limit
"""
"""Groups numbers by their pattern, times also by date, and all other text together.

A group's smallest value shows whether it has leading zeros. The usual numbers and dates get keys
that are cheaper than `translate`.
"""

_SUMS = """
    FROM (
        FROM cells SELECT field, number, TRY_CAST(
            if(is_typed, value, replace(regexp_replace(value, $grouping, '', 'g'), ',', '.'))
            AS DOUBLE) AS figure
    )
    SELECT field, sum(figure), count_if(figure > 0), min(figure), max(figure),
        arg_max(number, figure)
    GROUP BY field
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


def find_examples(
    source: FileSource, words_by_field: Mapping[str, Collection[str]], report: Report = ignore_step
) -> dict[str, Sequence[Example]]:
    """Return values that stand for all of each field's, or none if they are too varied for a type.

    Each column is scanned once per edition.

    Args:
        words_by_field: The fields, each with further values to return if they occur, besides
            common placeholders and totals.

    Raises:
        SourceDataError, SourceUnavailable: A column cannot be read.
    """
    found: dict[str, Sequence[Example]] = {}
    missing: dict[frozenset[str], dict[str, ColumnMemo]] = {}
    for field, given in words_by_field.items():
        memo, words = source.get_memo(field), frozenset(given).difference(PLACEHOLDERS)
        if (examples := memo.get((Example, words))) is None:
            missing.setdefault(words, {})[field] = memo
        else:
            found[field] = examples
    for words, memos in missing.items():
        for fields in _divide(memos):
            report(f"finding the type of column {len(found) + 1} of {len(words_by_field)}")
            for field, examples in zip(fields, _scan(source, fields, words), strict=True):
                memos[field].put((Example, words), examples)
                found[field] = examples
    return found


def find_sum_lines(source: FileSource, fields: Sequence[str], decimal_sign: str) -> dict[str, int]:
    """Return, by field, the line whose number is the sum of at least three others and of all."""
    lines = {}
    for batch in _divide(fields):
        sums = source.query_columns(batch, _SUMS, grouping=f"[^-+0-9eE{decimal_sign}]")
        for index, total, count, smallest, largest, line in sums:
            if total is not None and count >= 4 and smallest >= 0:
                others = total - largest
                if abs(largest - others) <= largest / 1000:  # figures may be rounded
                    lines[batch[index]] = int(line)
    return lines


def _divide(fields: Collection[str]) -> Iterator[tuple[str, ...]]:
    return batched(fields, len(fields) // STATEMENTS_MAX + 1, strict=False)


def _scan(source: FileSource, fields: Sequence[str], words: Collection[str]) -> list[list[Example]]:
    known = "|".join(map(re.escape, (*PLACEHOLDERS, "true", "false", *words)))
    pattern = rf"(?i:[\s\pZ]*({known}|{TOTAL_PATTERN})[\s\pZ]*)"
    groups = source.query_columns(
        fields,
        _EXAMPLES,
        sample=SAMPLE_LINES,
        words=pattern,
        words_or_figures=f"{pattern}|{_FIGURES}",
        has_own_words=bool(words),  # Only they can be numbers or dates, such as -999.
        usual_number=_USUAL_NUMBER,
        usual_date=_USUAL_DATE,
        date=f"^ *({_DATE})",
        limit=GROUPS_MAX + 1,
    )
    if len(groups) > GROUPS_MAX:
        return [[]] if len(fields) == 1 else [_scan(source, [each], words)[0] for each in fields]
    examples: list[list[Example]] = [[] for _ in fields]
    for index, extremes, line, is_typed in sorted(groups, key=itemgetter(2)):
        texts = set(map(str.strip, extremes)) - {""}
        examples[index] += (Example(text, line, is_typed) for text in texts)
    return examples
