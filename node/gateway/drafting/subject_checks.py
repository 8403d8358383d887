"""Compares a table's declaration of resident numbers with what its columns hold."""

from collections.abc import Sequence
from contextlib import suppress

from contracts.catalogue import SourceField
from node.gateway.drafting.datasets import read_sample
from node.gateway.sources.base import Source, SourceDataError
from node.gateway.sources.http import HttpSource
from node.gateway.sources.number_columns import resembles_resident_number

CELLS_MAX = 20_000
"""Number of cells other than null that are read of a field that is not declared as resident."""


def list_lookalikes(
    source: Source, fields: Sequence[SourceField], patterns: tuple[str, ...]
) -> list[SourceField]:
    """Return the fields that look like resident numbers, but are not declared so. Blocks.

    Args:
        fields: All fields of the dataset.

    Raises:
        SourceUnavailable: The source is down or timed out.
    """
    if not patterns:
        return []
    # An API cannot be scanned, so its test records stand for its columns.
    rows = read_sample(source, fields) if isinstance(source, HttpSource) else None
    lookalikes = []
    for index, field in enumerate(fields):
        if field.subject_kind == "resident" or field.type not in ("text", "integer", "decimal"):
            continue
        candidate = SourceField(field.name, "text", "resident", patterns)
        with suppress(SourceDataError), source.scan_column(candidate, limit=CELLS_MAX) as scan:
            cells = scan.cells if rows is None else [row[index] for row in rows]
            if resembles_resident_number(source, candidate, cells):
                lookalikes.append(field)
    return lookalikes


def describe_lookalike(name: str) -> str:
    """Ask about a field that `list_lookalikes` has returned."""
    return (
        f"{name}: does it hold the resident number? Its values look like it. If so, declare it "
        "as a resident subject field, or these persons will not see who accessed their data"
    )


def describe_primary_choice(local: str, resident: str) -> str:
    """Ask about a table whose primary subject is local, although it has a resident field."""
    return (
        f"{local}: does it belong to the person in {resident}? If so, make {resident} the subject "
        f"field and {local} a further identifier, so that she also sees lookups by {local}"
    )
