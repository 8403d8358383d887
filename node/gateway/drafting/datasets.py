"""Infers a draft dataset description from the columns of a source.

A steward then removes the fields that must not be shared, describes the others, and chooses the
classification and the sharing class.
"""

import re
import time
import unicodedata
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from typing import Any, NamedTuple

from contracts.catalogue import (
    FIELDS_MAX,
    FieldType,
    QueryRefused,
    SourceField,
)
from node.gateway.drafting.column_scans import Example, find_examples
from node.gateway.drafting.field_types import converts_without_loss, infer_type, is_code
from node.gateway.drafting.interfaces import to_title
from node.gateway.drafting.progress import Report, ignore_step
from node.gateway.sources.base import (
    Column,
    Notations,
    Source,
    SourceDataError,
)
from node.gateway.sources.files import FileSource
from node.gateway.sources.samples import read_sample

SAMPLING_BUDGET_S = 10.0
"""Time budget for sampling columns with vague types. Columns that remain after it are omitted."""

_FIELDS_LIMIT = f"a dataset has at most {FIELDS_MAX} fields"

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


class InvalidSelection(Exception):
    """A source has more columns than a dataset can have, and the selection does not resolve it."""


class DatasetDraft(NamedTuple):
    """A draft dataset description.

    Attributes:
        offer: The body for `POST /v1/datasets`, with null where the steward must decide.
        columns: Column names by field name, to be added to the source's configuration.
        left_out: The columns that cannot be published, each with the reason.
        headings: The column name of every field, by field name.
    """

    offer: dict[str, Any]
    columns: dict[str, str]
    left_out: list[str]
    headings: dict[str, str]


class _Candidate(NamedTuple):
    """A column with its field name.

    Attributes:
        key: The name under which the source finds the column as it is configured now.
        needs_mapping: Whether `columns` must be extended for the source to find it by `name`.
    """

    column: Column
    name: str
    key: str
    needs_mapping: bool


def infer_draft(
    source: Source,
    dataset: str,
    columns: Mapping[str, str],
    removed: Collection[str] = (),
    report: Report = ignore_step,
    *,
    selected: Collection[str] | None = None,
) -> DatasetDraft:
    """Draft a dataset description from a source. This call blocks.

    Args:
        columns: The configured column names, by field name.
        removed: The names of the dataset's removed fields, whose columns are left out.
        selected: Which columns to draft if there are more than `FIELDS_MAX`, by field name or
            heading. With None, the first are drafted.

    Raises:
        InvalidSelection: It is needed, and is empty, too long or names no column.
        SourceUnavailable: The source is down or timed out.
        SourceDataError: The source does not match its configuration.
    """
    candidates, left_out = _name_columns(source.describe(), columns, removed)
    candidates = _select(candidates, selected)
    examples = _find_file_examples(source, candidates, report)
    deadline_s = time.monotonic() + SAMPLING_BUDGET_S  # A large file has taken longer by now.
    sampled_types = ("integer",) if isinstance(source, FileSource) else ("integer", None)
    undeclared = [each for each in candidates if not each.column.is_declared]
    cells = _read_cells(source, [c.key for c in undeclared if c.column.type in sampled_types])
    types: dict[str, FieldType] = {}
    for candidate in candidates:
        column = candidate.column
        if len(types) == FIELDS_MAX:
            left_out.append(f"{column.name} and any after it: {_FIELDS_LIMIT}")
            break
        if isinstance(source, FileSource) and column.native == "VARCHAR":
            kind = column.type or _infer_file_type(
                candidate, examples[candidate.key], source.notations
            )
            reason = ""
        elif column.type is None and candidate.key not in cells and time.monotonic() > deadline_s:
            kind, reason = None, f"sampling the earlier columns took {SAMPLING_BUDGET_S:.0f} s"
        else:
            kind, reason = _draft_type(source, candidate, cells.get(candidate.key))
        if kind is None:
            left_out.append(f"{column.name or 'no name'} ({column.native}): {reason}")
        else:
            types[candidate.key] = kind
    report("checking the types")
    for key, mismatch in source.sample([SourceField(*pair) for pair in types.items()]).items():
        if key in cells and types[key] != "text" and not mismatch.is_ambiguous:
            types[key] = "text"
        else:
            left_out.append(f"{key}: {mismatch.message}")
            del types[key]
    drafted = [each for each in candidates if each.key in types]
    offer: dict[str, Any] = {
        "name": dataset,
        "title": dataset.replace("-", " ").capitalize(),
        "description": "",
        "fields": [
            {
                "name": each.name,
                "title": _field_title(each.column.name),
                "type": types[each.key],
                "meaning": "",
                "about": None,
            }
            for each in drafted
        ],
        "subject_field": None,
        "subject_kinds": {},
        "classification": None,
        "sharing": None,
    }
    renamed = {each.name: each.column.name for each in drafted if each.needs_mapping}
    headings = {each.name: each.column.name for each in drafted}
    return DatasetDraft(offer, renamed, list(dict.fromkeys(left_out)), headings)


def resolve_field_name(headings: Mapping[str, str], text: str) -> str:
    """Return the name of the field with this name or column heading, or else `text`."""
    names = {heading.strip(): name for name, heading in headings.items()}
    return text if text in headings else names.get(text.strip(), text)


def name_fields(described: Sequence[Column]) -> dict[str, Column]:
    """Return the columns by the field names that a draft gives them."""
    return {each.name: each.column for each in _name_columns(described, {})[0]}


def map_columns(described: Sequence[Column]) -> dict[str, str]:
    """Return the setting `columns` with which a source finds the fields of `name_fields`."""
    candidates, _ = _name_columns(described, {})
    return {each.name: each.column.name for each in candidates if each.needs_mapping}


def check_selection(described: Sequence[Column], selected: Collection[str] | None) -> None:
    """Raise the InvalidSelection that `infer_draft` would, without reading a row."""
    _select(_name_columns(described, {})[0], selected)


def _select(candidates: list[_Candidate], selected: Collection[str] | None) -> list[_Candidate]:
    if selected is None or len(candidates) <= FIELDS_MAX:
        return candidates
    headings = {each.name: each.column.name for each in candidates}
    names = {resolve_field_name(headings, text) for text in selected}
    if not 0 < len(names) <= FIELDS_MAX:
        raise InvalidSelection(f"the source has {len(candidates)} columns, but {_FIELDS_LIMIT}")
    if unknown := names - headings.keys():
        known = f"{candidates[0].name} to {candidates[-1].name}"
        raise InvalidSelection(f"there is no field {min(unknown)!r} among {known}")
    return [each for each in candidates if each.name in names]


def _find_file_examples(
    source: Source, candidates: Sequence[_Candidate], report: Report
) -> dict[str, Sequence[Example]]:
    """Scan a file's columns of strings without a type, up to the last that can become a field."""
    if not isinstance(source, FileSource):
        return {}
    strings = [each for each in candidates if each.column.native == "VARCHAR"][:FIELDS_MAX]
    words = {
        each.key: source.notations.get_null_values(SourceField(each.name, "text"))
        for each in strings
        if each.column.type is None
    }
    return find_examples(source, words, report)


def _infer_file_type(
    candidate: _Candidate, examples: Sequence[Example], notations: Notations
) -> FieldType:
    """Return the type to which every value of a file's column converts without loss."""
    null_values = notations.get_null_values(SourceField(candidate.name, "text"))
    values = [each for each in examples if each.text not in null_values]
    kind = infer_type(f"{candidate.column.name} {candidate.name}", [each.text for each in values])
    strings = {each.text for each in values if not each.is_typed}
    return kind if converts_without_loss(kind, strings, notations) else "text"


def _read_cells(source: Source, names: Sequence[str]) -> dict[str, list[str]]:
    """Sample columns as text, without nulls. Columns that cannot be read as text are omitted.

    Raises:
        SourceUnavailable: The source is down or timed out.
    """
    if not names:
        return {}
    try:
        rows = read_sample(source, [SourceField(name, "text") for name in names])
    except QueryRefused, SourceDataError:
        if len(names) == 1:
            return {}
        middle = len(names) // 2
        return _read_cells(source, names[:middle]) | _read_cells(source, names[middle:])
    return {
        name: [str(row[index]) for row in rows if row[index] is not None]
        for index, name in enumerate(names)
    }


def _name_columns(
    described: Sequence[Column], columns: Mapping[str, str], removed: Collection[str] = ()
) -> tuple[list[_Candidate], list[str]]:
    """Give each column a field name. Also return those that cannot have one, with the reason."""
    identity_first = sorted(
        columns.items(), key=lambda pair: (pair[0] not in removed, pair[0] != pair[1])
    )
    configured = {column: field for field, column in identity_first}
    name_counts = Counter(column.name for column in described)
    folded_counts = Counter(column.name.casefold() for column in described)
    taken = set(columns)
    candidates, left_out = [], []
    for position, column in enumerate(described, 1):
        label = f"{column.name or 'no name'} ({column.native})"
        if name_counts[column.name] > 1:
            count = name_counts[column.name]
            left_out.append(f"{label}: {count} columns have this name; rename them")
        elif column.name in configured:
            name = configured[column.name]
            candidates.append(_Candidate(column, name, name, needs_mapping=False))
        elif column.name in columns:
            left_out.append(
                f"{label}: the source's configuration maps this name to {columns[column.name]}; "
                "give this column another name in `columns`"
            )
        else:
            name = _field_name(column.name, position, taken=taken)
            taken.add(name)
            is_found = name == column.name or (
                name == column.name.casefold() and folded_counts[name] == 1
            )
            key = name if is_found else column.name
            candidates.append(_Candidate(column, name, key, needs_mapping=not is_found))
    left_out += [
        f"{each.column.name}: the field {each.name} was removed; to publish the column again, give "
        "it another name in `columns`"
        for each in candidates
        if each.name in removed
    ]
    return [each for each in candidates if each.name not in removed], left_out


def _draft_type(
    source: Source, candidate: _Candidate, cells: Sequence[str] | None
) -> tuple[FieldType | None, str]:
    """Return a column's field type, or None and the reason.

    Args:
        cells: A sample, if the column has integers or a vague type and can be read as text.
    """
    column = candidate.column
    names = f"{column.name} {candidate.name}"
    if column.type == "integer" and cells is not None and is_code(names, set(cells)):
        return "text", ""
    if column.type is not None:
        return column.type, ""
    likely = [kind for prefix, kind in _TYPE_HINTS if column.native.casefold().startswith(prefix)]
    errors = source.sample([SourceField(candidate.key, likely[0])]) if likely else {}
    if likely and not errors:
        return likely[0], ""
    if cells is not None:
        return infer_type(names, cells), ""
    errors = errors or source.sample([SourceField(candidate.key, "text")])
    return (None, errors[candidate.key].message) if errors else ("text", "")


def _field_title(column: str) -> str:
    """Return the column's name as a title, or "" if it is an identifier that says no more."""
    return "" if column.isascii() and column.isidentifier() else to_title(column)


def _field_name(column: str, position: int, *, taken: Collection[str]) -> str:
    """Derive an unused field name from a column's name, or else from its position."""
    plain = unicodedata.normalize("NFKD", column.casefold()).encode("ascii", "ignore").decode()
    name = re.sub(r"[^a-z0-9]+", "_", plain).strip("_")[:58]
    if not name[:1].isalpha():
        name = f"column_{name or position}"[:58]
    number = 2
    candidate = name
    while candidate in taken:
        candidate = f"{name}_{number}"
        number += 1
    return candidate
