"""Finds a dataset's recent changes, and describes what each means for a grant."""

from collections.abc import Iterable
from functools import partial
from itertools import pairwise
from typing import Any, NamedTuple

from common.i18n import Language
from common.terms.datasets import list_dataset_rows
from common.terms.rows import Row
from contracts.catalogue import DatasetVersion
from contracts.grants import Grant
from node.replication.storage.ledger_view import LedgerView
from node.web.handlers.grant_descriptions import get_department_title
from node.web.handlers.serializers import to_jsonable

CHANGES_MAX = 5
"""Number of changes that are reported per grant. The oldest of them includes all before it."""

ROWS_MAX = 20
"""Number of differences that are shown per change. The others are counted."""

TEXT_LENGTH_MAX = 500
"""A longer value is truncated, so that a provider cannot flood the inbox."""


class DatasetChange(NamedTuple):
    """Two versions of a dataset that differ."""

    old: DatasetVersion
    new: DatasetVersion


def list_versions_since(
    newest_first: Iterable[DatasetVersion], since_ms: int
) -> list[DatasetVersion]:
    """Return a dataset's versions since a Unix time, followed by the one before them."""
    versions = []
    for version in newest_first:
        versions.append(version)
        if version.time_ms < since_ms:
            break
    return versions


def list_dataset_changes(
    newest_first: Iterable[DatasetVersion], since_ms: int
) -> list[DatasetChange]:
    """Return the changes between a dataset's versions since a Unix time, newest first."""
    versions = list_versions_since(newest_first, since_ms)
    del versions[CHANGES_MAX:-1]
    return [
        DatasetChange(old, new)
        for new, old in pairwise(versions)
        if (old.offer, old.document) != (new.offer, new.document)
    ]


def describe_dataset_change(
    view: LedgerView, _: Language, grant: Grant, change: DatasetChange
) -> tuple[str, list[Row]]:
    """Return a sentence about the effect on a grant, and the differences. Blocks."""
    old, new = (
        to_jsonable(version.offer) | to_jsonable(view.read_description(version))
        for version in change
    )
    department_title = partial(get_department_title, view, language=_)
    rows = list_dataset_rows(_, new, old, department_title=department_title)
    used = {*grant.request.revealed_fields, new["subject_field"]}
    old_parts, new_parts = _pop_parts(old), _pop_parts(new)
    affected = [
        name for name in new_parts if name in used and new_parts[name] != old_parts.get(name)
    ]
    if affected:
        effect = _("Changed in your grant") + _(": ") + _(", ").join(affected)
    elif old != new:
        effect = _("This concerns the dataset as a whole. Check whether it affects your use.")
    else:
        effect = _("No field or operation in your grant has changed.")
    rows.sort(key=lambda row: not any(f"“{name}”" in row.label for name in affected))
    if len(rows) > ROWS_MAX:
        more = _("%(count)s more are not shown.", count=len(rows) - ROWS_MAX)
        rows[ROWS_MAX:] = [Row(_("Other changes"), more)]
    return effect, [
        Row(row.label, _shorten(row.text), tuple(map(_shorten, row.changes))) for row in rows
    ]


def _shorten(text: str) -> str:
    return text if len(text) <= TEXT_LENGTH_MAX else f"{text[: TEXT_LENGTH_MAX - 1]}…"


def _pop_parts(declaration: dict[str, Any]) -> dict[str, Any]:
    """Remove the fields and operations from a declaration, and return them by name."""
    parts = {field["name"]: field for field in declaration.pop("fields")}
    if declaration["service"] is not None:
        for operation in declaration["service"].pop("operations"):
            parts[operation["name"]] |= operation
    return parts
