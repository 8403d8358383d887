"""Finds columns that would release resident numbers without an entry in those persons' logs.

1. A column is a *list* if most of its filled cells contain resident numbers, and it has several in
   a cell or varying text beside them. No declaration makes it publishable.
2. Otherwise it is a *lookalike* if most of its filled cells are resident numbers, perhaps with a
   fixed label such as `Invoice`. Only the steward can say whether it holds another number.
3. The first `SAMPLE_ROWS` filled cells stand for a column. An API cannot be scanned, so its test
   records do.
4. Text that has only the number of its row's own resident, such as a case reference, is neither.
"""

import re
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Literal

from common.identifiers import BLANKS, NumberFormat
from contracts.catalogue import Dataset, Description, QueryRefused, SourceField
from node.gateway.sources.base import SAMPLE_ROWS, Source, SourceDataError
from node.gateway.sources.embedded_numbers import find_numbers
from node.gateway.sources.files import FileSource
from node.gateway.sources.http import HttpSource
from node.gateway.sources.nested_values import is_nested
from node.gateway.sources.number_columns import iter_texts
from node.gateway.sources.samples import read_sample

Content = Literal["list", "lookalike", "other", "unknown"]
"""What a column holds. It is `unknown` if no filled cell could be read."""

NUMBER_TYPES = ("text", "integer", "decimal")
"""The types of fields that can hold resident numbers."""

CELLS_MAX = 20_000
"""Number of cells other than null among which a column's filled ones are searched."""

MISTYPED_SHARE_MAX = 0.01
"""Share of cells with several numbers that is taken for mistakes in a column of single ones."""

PADDED_SHARE_MAX = 0.75
"""Share of a list's cells whose numbers may all lack a zero. Beyond it, they are shorter codes."""

LABELS_MAX = 3
"""The most different texts beside single numbers that are taken for labels, not for names."""

_NOBODY = frozenset(["", "null", "none", "n/a"])
_PADDING = f"{BLANKS}[]{{}}()\"',;-0"


def list_candidates(
    dataset: Dataset | Description, fields: Sequence[SourceField]
) -> list[SourceField]:
    """Return those of a table's fields that could hold resident numbers that nobody tags."""
    return [
        field
        for field in fields
        if field.type in NUMBER_TYPES
        and (field.name, field.subject_kind) != (dataset.subject_field, "resident")
    ]


def classify_columns(
    source: Source,
    fields: Sequence[SourceField],
    published: Sequence[SourceField],
    patterns: tuple[str, ...],
) -> dict[str, Content]:
    """Return what the column of each field holds, by field name. Blocks.

    Args:
        published: All fields of the dataset.
        patterns: Those of the resident number.

    Raises:
        SourceUnavailable: The source is down or timed out.
    """
    contents: dict[str, Content] = {field.name: "unknown" for field in fields}
    if not patterns or not fields:
        return contents
    number_format = NumberFormat(patterns, source.notations.spelling)

    def classify(field: SourceField, cells: Iterable[object]) -> Content:
        filled = iter_texts(field._replace(patterns=patterns), source.notations, cells)
        texts = (text for text in filled if text.strip(_PADDING).lower() not in _NOBODY)
        return _classify(number_format, list(islice(texts, SAMPLE_ROWS)))

    def scan(field: SourceField) -> Sequence[Content]:
        as_stored = SourceField(field.name, "text", "resident", patterns)
        with source.scan_column(as_stored, limit=CELLS_MAX) as found:
            return [classify(field, found.cells)]

    if isinstance(source, HttpSource):
        with suppress(SourceDataError, QueryRefused):
            rows = read_sample(source, fields, published)
            for index, field in enumerate(fields):
                contents[field.name] = classify(field, (row[index] for row in rows))
    else:
        for field in fields:
            with suppress(SourceDataError):
                memo = source.get_memo(field.name) if isinstance(source, FileSource) else None
                key = number_format, source.notations.get_null_values(field)
                [contents[field.name]] = result = (memo and memo.get(key)) or scan(field)
                if memo:
                    memo.put(key, result)
    for field in fields:
        if contents[field.name] in ("list", "lookalike") and not field.is_subject:
            with suppress(SourceDataError, QueryRefused):
                if _mentions_only_subjects(source, field, published, number_format):
                    contents[field.name] = "other"
    return contents


def _mentions_only_subjects(
    source: Source,
    field: SourceField,
    published: Sequence[SourceField],
    number_format: NumberFormat,
) -> bool:
    """Return whether rule 4 applies to a field."""
    residents = [each for each in published if each.patterns and each.name != field.name][:1]
    has_numbers = False
    for cell, *subjects in read_sample(source, [field, *residents], published) if residents else ():
        numbers = find_numbers(number_format, str(cell))
        if is_number(number_format, str(cell)) or {*map(number_format.parse, numbers)} - {
            *subjects
        }:
            return False
        has_numbers = has_numbers or bool(numbers)
    return has_numbers


def is_number(number_format: NumberFormat, text: str) -> bool:
    """Return whether a string is a resident number.

    Any small integer can be padded to one, so it may lack only one zero.
    """
    parse = partial(number_format.parse, pad=False)
    return bool(parse(text) or parse(f"0{text}"))


def _classify(number_format: NumberFormat, texts: Sequence[str]) -> Content:
    if not texts:
        return "unknown"
    half = set(texts[len(texts) // 2 :])  # Any majority includes one of these.
    if not any(is_number(number_format, t) or find_numbers(number_format, t) for t in half):
        return "other"
    is_complete = partial(number_format.parse, pad=False)
    single = [text for text in texts if is_number(number_format, text)]
    is_lookalike = 2 * len(single) > len(texts) and any(map(is_complete, single))
    lists = list(filter(None, (find_numbers(number_format, text) for text in texts)))
    padded = sum(not any(map(is_complete, numbers)) for numbers in lists)
    several = sum(len(numbers) > 1 for numbers in lists)
    if is_lookalike:
        return "list" if several > MISTYPED_SHARE_MAX * len(texts) else "lookalike"
    is_list = 2 * len(lists) > len(texts) and padded <= PADDED_SHARE_MAX * len(lists)
    if not is_list:
        return "other"
    labels = {re.sub(r"\d+", "", text) for text in texts}
    is_labelled = len(labels) <= len(texts) / 2 and len(labels) <= LABELS_MAX and not several
    return "lookalike" if is_labelled and not any(map(is_nested, texts)) else "list"
