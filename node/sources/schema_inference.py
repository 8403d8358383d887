"""Drafts of datasets, made from the columns of a source.

A person removes the fields that nobody should get, describes the others, and decides how the data
is classified and shared.
"""

import re
import time
import unicodedata
from collections import Counter
from collections.abc import Collection, Mapping
from typing import Any, NamedTuple

from contracts.catalogue import FIELDS_MAX, FieldType, SourceField
from node.sources.base import Column, Source

TRYING_S = 10.0
"""Seconds for reading columns whose declared types say too little. The rest is left out."""

_LIKELY: tuple[tuple[str, FieldType], ...] = (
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
"""The likely field type of a column, by the beginning of its declared type."""


class DatasetDraft(NamedTuple):
    """A draft of a dataset. offer: the body of `POST /v1/datasets`, with null where a person has to
    decide.

    columns: additions to the source's configuration, by field, for columns that the field's name
    does not find. left_out: columns that no field can deliver, each with the reason.
    """

    offer: dict[str, Any]
    columns: dict[str, str]
    left_out: list[str]


def proposed(source: Source, dataset: str, columns: Mapping[str, str]) -> DatasetDraft:
    """Draft a dataset. columns: the configured ones, by field. Blocks.

    Raises SourceUnavailable, SourceMisbehaved.
    """
    named_last = sorted(columns.items(), key=lambda pair: pair[0] != pair[1])
    configured = {column: field for field, column in named_last}
    types: dict[str, str] = {}
    renamed: dict[str, str] = {}
    left_out = []
    until_s = time.monotonic() + TRYING_S
    described = source.describe()
    named = Counter(column.name for column in described)
    alike = Counter(column.name.casefold() for column in described)
    for column in described:
        taken = types.keys() | columns.keys()
        name = configured.get(column.name) or _field_name(column.name, taken=taken)
        kind, why = column.type, ""
        if named[column.name] > 1:
            kind, why = None, f"{named[column.name]} columns have this name; rename them"
        elif column.name not in configured and column.name in columns:
            kind, why = (
                None,
                (
                    f"the source's configuration reads {columns[column.name]} under this name; "
                    "give this column another one in `columns`"
                ),
            )
        elif len(types) == FIELDS_MAX:
            kind, why = None, f"a dataset has at most {FIELDS_MAX} fields"
        elif kind is None and time.monotonic() < until_s:
            kind, why = _tried(source, name if column.name in configured else column.name, column)
        elif kind is None:
            why = f"reading the columns before it took {TRYING_S:.0f} s"
        if kind is None:
            left_out.append(f"{column.name or 'no name'} ({column.native}): {why}")
            continue
        types[name] = kind
        is_found = name == column.name or (name == column.name.casefold() and alike[name] == 1)
        if column.name not in configured and not is_found:
            renamed[name] = column.name
    read = {renamed.get(name, name): name for name in types}
    names: dict[str, list[str]] = {}
    for column_name, why in source.sample(
        [SourceField(column_name, types[name]) for column_name, name in read.items()]
    ).items():
        names.setdefault(why, []).append(column_name)
        del types[read[column_name]]
        renamed.pop(read[column_name], None)
    left_out += [f"{', '.join(several)}: {why}" for why, several in names.items()]
    offer = {
        "name": dataset,
        "title": dataset.replace("-", " ").capitalize(),
        "description": "",
        "fields": [{"name": name, "type": kind, "meaning": ""} for name, kind in types.items()],
        "subject_field": None,
        "classification": None,
        "sharing": None,
    }
    return DatasetDraft(offer, renamed, list(dict.fromkeys(left_out)))


def _tried(source: Source, name: str, column: Column) -> tuple[FieldType | None, str]:
    """Find a field type that fits a column's values, if its declared type says too little.

    name: under which the source finds the column. Returns None and the reason if none fits.
    """
    likely = [kind for word, kind in _LIKELY if column.native.casefold().startswith(word)]
    reasons: list[str] = []
    for kind in (*likely[:1], "text"):
        faults = source.sample([SourceField(name, kind)])
        if not faults:
            return kind, ""
        reasons += faults.values()
    return None, reasons[0]


def _field_name(column: str, *, taken: Collection[str]) -> str:
    """Make an unused field name from a column's name."""
    plain = unicodedata.normalize("NFKD", column.casefold()).encode("ascii", "ignore").decode()
    name = re.sub(r"[^a-z0-9]+", "_", plain).strip("_")[:58]
    if not name[:1].isalpha():
        name = f"column_{name}".strip("_")[:58]
    number = 2
    chosen = name
    while chosen in taken:
        chosen = f"{name}_{number}"
        number += 1
    return chosen
