"""Reads a grant's history and its dataset's title for display."""

from collections.abc import Iterator
from typing import NamedTuple

from contracts.catalogue import get_dataset
from contracts.emergencies import EmergencyStart
from contracts.grants import (
    Grant,
    GrantAmend,
    GrantApprove,
    GrantRequest,
    PartialApproval,
    get_grant,
)
from contracts.state import grant_events_list
from contracts.vocabularies import get_current_terms
from node.replication.storage.ledger_view import LedgerView, StoredRecord
from node.web.console.cells import CellBuilder
from node.web.console.i18n import Translator
from node.web.console.page_context import PageContext
from node.web.console.seals import SealedDescriber, Source, cite_record
from node.web.console.tables import Table, is_download, time_cell
from node.web.handlers.record_descriptions import RecordDescriber
from node.web.handlers.schemas.sharing import RecordView

DOWNLOADED_MAX = 1_000
"""Maximum number of history entries in a download."""

SEARCHED_MAX = 100
"""Number of a grant's latest records that are searched for a message."""


class HistoryEntry(NamedTuple):
    """A record that changed a grant, with what the grant's page says about it."""

    record: RecordView
    comment: str
    terms: GrantRequest | PartialApproval | None
    marked_summary: str
    source: Source


def describe_history(
    ctx: PageContext, view: LedgerView, grant: Grant, count: int
) -> list[HistoryEntry]:
    """Describe up to `count` of the latest actions on a grant, newest first."""
    describer = RecordDescriber(view, ctx.token, ctx.department.name, ctx.translator)
    sealed = SealedDescriber(view, ctx.token, ctx.department.name, ctx.translator)
    return [
        HistoryEntry(
            describer.serialize(record),
            get_comment(record),
            extract_terms(record.body),
            sealed.mark_summary(record),
            cite_record(record, about=grant.grant_id),
        )
        for record in recent_history(view, grant, count)
    ]


def recent_history(view: LedgerView, grant: Grant, count: int) -> Iterator[StoredRecord]:
    """Yield up to `count` of the latest records that changed a grant, newest first."""
    return view.listed_records(grant_events_list(grant.grant_id)).latest(count)


def find_last_message(view: LedgerView, grant: Grant) -> StoredRecord | None:
    """Return the latest question or answer about a grant's pending version, or None."""
    for record in recent_history(view, grant, SEARCHED_MAX):
        if grant.pending is None or record.header.kind == "grant.amend":
            break
        if record.header.kind in ("grant.ask", "grant.answer"):
            return record
    return None


def get_action(record: StoredRecord) -> str:
    """Return a record's kind without its group, such as "approve", or a review's verdict."""
    return getattr(record.body, "verdict", record.header.kind.partition(".")[2])


def get_comment(record: StoredRecord) -> str:
    """Return a record's reason, question, answer or findings, or ""."""
    return getattr(record.body, "reason", "") or getattr(record.body, "findings", "")


def build_history_table(ctx: PageContext, view: LedgerView, grant: Grant) -> Table:
    """Return a grant's history for download, newest first. It is read only for a download."""
    _, cells = ctx.translator, CellBuilder(ctx, view)
    records = list(recent_history(view, grant, DOWNLOADED_MAX)) if is_download(ctx) else []
    return Table(
        "history",
        _("History"),
        (_("Time"), _("Department"), _("Action"), _("Comment"), _("Record")),
        [
            (
                time_cell(ctx, record.header.created_ms),
                cells.department(record.header.department),
                get_action(record),
                get_comment(record),
                record.record_id.hex(),
            )
            for record in records
        ],
        is_incomplete=is_download(ctx) and len(records) < grant.events.count,
    )


def extract_terms(body: object) -> GrantRequest | PartialApproval | None:
    """Return what a record's body requests or partially approves, if it states that."""
    match body:
        case GrantRequest():
            return body
        case GrantAmend() | EmergencyStart():
            return body.request
        case GrantApprove():
            return body.part
    return None


def grant_title(view: LedgerView, grant: Grant, translator: Translator) -> str:
    """Return the title of a grant's dataset, or its name if the dataset is unknown."""
    return dataset_title(view, grant.request.dataset_name, translator)


def grant_purpose(view: LedgerView, translator: Translator, grant_id: str) -> str:
    """Return the purpose of a grant, given its id in hexadecimal, or "" if it is unknown."""
    grant = get_grant(view, bytes.fromhex(grant_id))
    if grant is None:
        return ""
    request = grant.request
    return translator.format_term(request.purpose, get_current_terms(view), request.description)


def dataset_title(view: LedgerView, dataset_id: str, translator: Translator) -> str:
    """Return the title of the dataset `publisher/name`, or its name if the dataset is unknown."""
    publisher, _, name = dataset_id.partition("/")
    published = get_dataset(view, publisher, name) if name else None
    return name if published is None else translator.localize(published)
