"""Reads a grant's history and its dataset's title for display."""

from typing import NamedTuple

from contracts.catalogue import get_dataset
from contracts.emergencies import EmergencyReview, EmergencyStart
from contracts.grants import (
    Grant,
    GrantAmend,
    GrantApprove,
    GrantRequest,
    PartialApproval,
    get_grant,
)
from contracts.registry import CONTRACTS
from contracts.state import grant_events_list
from contracts.vocabularies import get_current_terms
from ledger import store_keys
from ledger.records import parse_leaf
from ledger.store_keys import find_record, hash_key, read_leaf
from node.console.cells import CellBuilder
from node.console.i18n import Translator
from node.console.page_context import PageContext
from node.console.tables import Table, is_download, time_cell
from node.storage.leveldb import StateView

DOWNLOADED_MAX = 1_000
"""Maximum number of history entries in a download."""


class HistoryEntry(NamedTuple):
    """One action on a grant.

    Attributes:
        record_id: In hexadecimal.
        kind: The record kind without its prefix, such as "approve". For the review of an
            emergency, its verdict: "justified" or "unjustified".
        comment: The reason, question, answer or findings.
        terms: What was requested or partially approved, if the action states it.
    """

    record_id: str
    kind: str
    department: str
    actor: str
    time_ms: int
    comment: str
    height: int
    terms: GrantRequest | PartialApproval | None = None


def recent_history(view: StateView, grant: Grant, count: int) -> list[HistoryEntry]:
    """Return up to `count` of the latest actions on a grant, newest first."""
    list_key = hash_key(grant_events_list(grant.grant_id))
    entries = []
    for number in range(grant.events.count - 1, max(-1, grant.events.count - 1 - count), -1):
        # A list item starts with the 32-byte id of its record.
        item = view.reader.get(store_keys.list_item_key(list_key, number=number))
        location = None if item is None else find_record(view.reader.get, item[:32])
        if item is None or location is None:
            break
        header = parse_leaf(read_leaf(view.reader.get, location.leaf_index)).header
        body = CONTRACTS[header.kind].body.decode(bytes(header.body))
        comment = getattr(body, "reason", "") or getattr(body, "findings", "")
        kind = body.verdict if isinstance(body, EmergencyReview) else header.kind.partition(".")[2]
        entries.append(
            HistoryEntry(
                item[:32].hex(),
                kind,
                header.department,
                header.actor,
                header.created_ms,
                comment,
                location.height,
                _get_terms(body),
            )
        )
    return entries


def build_history_table(ctx: PageContext, view: StateView, grant: Grant) -> Table:
    """Return a grant's history for download, newest first. It is read only for a download."""
    _, cells = ctx.translator, CellBuilder(ctx, view)
    entries = recent_history(view, grant, DOWNLOADED_MAX) if is_download(ctx) else []
    return Table(
        "history",
        _("History"),
        (_("Time"), _("Department"), _("Action"), _("Comment"), _("Record")),
        [
            (
                time_cell(ctx, entry.time_ms),
                cells.department(entry.department),
                entry.kind,
                entry.comment,
                entry.record_id,
            )
            for entry in entries
        ],
        is_incomplete=is_download(ctx) and len(entries) < grant.events.count,
    )


def _get_terms(body: object) -> GrantRequest | PartialApproval | None:
    match body:
        case GrantRequest():
            return body
        case GrantAmend() | EmergencyStart():
            return body.request
        case GrantApprove():
            return body.part
    return None


def grant_title(view: StateView, grant: Grant, translator: Translator) -> str:
    """Return the title of a grant's dataset, or its name if the dataset is unknown."""
    return dataset_title(view, grant.request.dataset_name, translator)


def grant_purpose(view: StateView, translator: Translator, grant_id: str) -> str:
    """Return the purpose of a grant, given its id in hexadecimal, or "" if it is unknown."""
    grant = get_grant(view, bytes.fromhex(grant_id))
    if grant is None:
        return ""
    request = grant.request
    return translator.format_term(request.purpose, get_current_terms(view), request.description)


def dataset_title(view: StateView, dataset_id: str, translator: Translator) -> str:
    """Return the title of the dataset `publisher/name`, or its name if the dataset is unknown."""
    publisher, _, name = dataset_id.partition("/")
    published = get_dataset(view, publisher, name) if name else None
    return name if published is None else translator.localize(published)
