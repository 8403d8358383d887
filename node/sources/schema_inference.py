"""Infers a draft dataset description from the columns of a source.

A steward then removes the fields that must not be shared, describes the others, and chooses the
classification and the sharing class.
"""

import re
import time
import unicodedata
from collections import Counter
from collections.abc import Collection, Mapping
from typing import Any, NamedTuple

from contracts.catalogue import (
    FIELDS_MAX,
    TRIMMED_CHARACTERS,
    FieldType,
    QueryRefused,
    SourceField,
)
from node.sources.base import (
    PROBE_TIMEOUT_S,
    SAMPLE_BYTES,
    SAMPLE_ROWS,
    Column,
    Source,
    SourceDataError,
)

SAMPLING_BUDGET_S = 10.0
"""Time budget for sampling columns with vague types. Columns that remain after it are omitted."""

_TYPE_HINTS: tuple[tuple[str, FieldType], ...] = (
    ("bool", "boolean"),
    ("datetime", "timestamp"),
    ("timestamp", "timestamp"),
    ("date", "date"),
    ("num", "decimal"),
    ("dec", "decimal"),
    ("real", "decimal"),
    ("float", "decimal"),
    ("double", "decimal"),
)
"""The likely field type of a column, by the prefix of its declared type."""


class DatasetDraft(NamedTuple):
    """A draft dataset description.

    Attributes:
        offer: The body for `POST /v1/datasets`, with null where the steward must decide.
        columns: Column names by field name, to be added to the source's configuration.
        left_out: The columns that cannot be published, each with the reason.
    """

    offer: dict[str, Any]
    columns: dict[str, str]
    left_out: list[str]


def infer_draft(source: Source, dataset: str, columns: Mapping[str, str]) -> DatasetDraft:
    """Draft a dataset description from a source. This call blocks.

    Args:
        columns: The configured column names, by field name.

    Raises:
        SourceUnavailable: The source is down or timed out.
        SourceDataError: The source does not match its configuration.
    """
    identity_first = sorted(columns.items(), key=lambda pair: pair[0] != pair[1])
    configured = {column: field for field, column in identity_first}
    types: dict[str, str] = {}
    renamed: dict[str, str] = {}
    left_out = []
    deadline_s = time.monotonic() + SAMPLING_BUDGET_S
    described = source.describe()
    name_counts = Counter(column.name for column in described)
    folded_counts = Counter(column.name.casefold() for column in described)
    for column in described:
        taken = types.keys() | columns.keys()
        name = configured.get(column.name) or _field_name(column.name, taken=taken)
        kind, reason = column.type, ""
        if name_counts[column.name] > 1:
            kind, reason = None, f"{name_counts[column.name]} columns have this name; rename them"
        elif column.name not in configured and column.name in columns:
            kind, reason = (
                None,
                (
                    f"the source's configuration maps this name to {columns[column.name]}; "
                    "give this column another name in `columns`"
                ),
            )
        elif len(types) == FIELDS_MAX:
            kind, reason = None, f"a dataset has at most {FIELDS_MAX} fields"
        elif kind is None and time.monotonic() < deadline_s:
            kind, reason = _infer_type(
                source, name if column.name in configured else column.name, column
            )
        elif kind is None:
            reason = f"sampling the earlier columns took {SAMPLING_BUDGET_S:.0f} s"
        if kind is None:
            left_out.append(f"{column.name or 'no name'} ({column.native}): {reason}")
            continue
        types[name] = kind
        is_found = name == column.name or (
            name == column.name.casefold() and folded_counts[name] == 1
        )
        if column.name not in configured and not is_found:
            renamed[name] = column.name
    field_by_column = {renamed.get(name, name): name for name in types}
    columns_by_reason: dict[str, list[str]] = {}
    for column_name, reason in source.sample(
        [SourceField(column_name, types[name]) for column_name, name in field_by_column.items()]
    ).items():
        columns_by_reason.setdefault(reason, []).append(column_name)
        del types[field_by_column[column_name]]
        renamed.pop(field_by_column[column_name], None)
    left_out += [f"{', '.join(names)}: {reason}" for reason, names in columns_by_reason.items()]
    offer = {
        "name": dataset,
        "title": dataset.replace("-", " ").capitalize(),
        "description": "",
        "fields": [
            {"name": name, "type": kind, "meaning": "", "about": None}
            for name, kind in types.items()
        ],
        "subject_field": None,
        "normalization": [],
        "classification": None,
        "sharing": None,
    }
    return DatasetDraft(offer, renamed, list(dict.fromkeys(left_out)))


def find_spelling_problems(source: Source, field: SourceField) -> list[str]:
    """Sample a subject field, and describe spellings that a lookup would miss. This call blocks.

    The messages contain no identifier. `Source.sample` reports fields that cannot be read at all.

    Raises:
        SourceUnavailable: The source is down or timed out.
    """
    query = source.get_sample_query([field], SAMPLE_ROWS)
    if query is None:
        return []
    try:
        sample = source.read(
            fields=[field],
            query=query,
            rows_max=SAMPLE_ROWS,
            bytes_max=SAMPLE_BYTES,
            timeout_s=PROBE_TIMEOUT_S,
        )
    except (QueryRefused, SourceDataError):
        return []
    texts = [value for (value,) in sample.rows if isinstance(value, str)]
    problems = []
    if any(text != text.strip(TRIMMED_CHARACTERS) for text in texts):
        problems.append("some identifiers have surrounding whitespace; declare normalization trim")
    ascii_texts = [text for text in texts if text.isascii()]
    if any(map(str.islower, ascii_texts)) and any(map(str.isupper, ascii_texts)):
        problems.append("identifiers occur in both cases; declare normalization uppercase")
    if any(text.startswith("'") for text in texts):
        problems.append("some identifiers start with an apostrophe; remove it in the source")
    return problems


def _infer_type(source: Source, name: str, column: Column) -> tuple[FieldType | None, str]:
    """Infer a column's field type from its values, or return None and the reason.

    Args:
        name: The field name under which the source finds the column.
    """
    likely = [kind for prefix, kind in _TYPE_HINTS if column.native.casefold().startswith(prefix)]
    reasons: list[str] = []
    for kind in (*likely[:1], "text"):
        errors = source.sample([SourceField(name, kind)])
        if not errors:
            return kind, ""
        reasons += errors.values()
    return None, reasons[0]


def _field_name(column: str, *, taken: Collection[str]) -> str:
    """Derive an unused field name from a column name."""
    plain = unicodedata.normalize("NFKD", column.casefold()).encode("ascii", "ignore").decode()
    name = re.sub(r"[^a-z0-9]+", "_", plain).strip("_")[:58]
    if not name[:1].isalpha():
        name = f"column_{name}".strip("_")[:58]
    number = 2
    candidate = name
    while candidate in taken:
        candidate = f"{name}_{number}"
        number += 1
    return candidate
