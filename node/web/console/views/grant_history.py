"""Reads a grant's history and its dataset's title for display."""

from collections.abc import Callable, Iterator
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
from node.web.console.paging import ListPage, select_page
from node.web.console.seals import SealedDescriber, Source, cite_record
from node.web.console.tables import Table, is_download, time_cell
from node.web.handlers.record_descriptions import RecordDescriber
from node.web.handlers.schemas.sharing import RecordView

_UPKEEP_KINDS = ("subjects.", "retention.")


class HistoryEntry(NamedTuple):
    """A record that changed a grant, with what the grant's page says about it."""

    record: RecordView
    comment: str
    terms: GrantRequest | PartialApproval | None
    marked_summary: str
    source: Source


def select_history(
    ctx: PageContext, view: LedgerView, grant_id: bytes, size: int
) -> ListPage[StoredRecord]:
    """Return a page of the records that changed a grant, newest first."""
    name = grant_events_list(grant_id)
    page = select_page(ctx, "history", list(reversed(view.list_items(name))), size)
    return page.map(view.listed_records(name).parse)


def describe_history(
    ctx: PageContext, view: LedgerView, grant: Grant, size: int
) -> ListPage[HistoryEntry]:
    """Describe a page of the actions on a grant, newest first."""
    page = select_history(ctx, view, grant.grant_id, size)
    return page.map(_create_describer(ctx, view, grant))


def describe_last_action(ctx: PageContext, view: LedgerView, grant: Grant) -> HistoryEntry:
    """Describe the latest action on a grant, apart from those on its tag keys and retention."""
    records = iter_history(view, grant)
    record = next(each for each in records if not each.header.kind.startswith(_UPKEEP_KINDS))
    return _create_describer(ctx, view, grant)(record)


def _create_describer(
    ctx: PageContext, view: LedgerView, grant: Grant
) -> Callable[[StoredRecord], HistoryEntry]:
    describer = RecordDescriber(view, ctx.token, ctx.department.name, ctx.translator)
    sealed = SealedDescriber(view, ctx.token, ctx.department.name, ctx.translator)
    return lambda record: HistoryEntry(
        describer.serialize(record),
        get_comment(record),
        extract_terms(record.body),
        sealed.mark_summary(record),
        cite_record(record, about=grant.grant_id),
    )


def iter_history(view: LedgerView, grant: Grant) -> Iterator[StoredRecord]:
    """Yield the records that changed a grant, newest first."""
    return reversed(view.listed_records(grant_events_list(grant.grant_id)))


def find_last_message(view: LedgerView, grant: Grant) -> StoredRecord | None:
    """Return the latest question or answer about a grant's pending version, or None."""
    for record in iter_history(view, grant):
        if grant.pending is None or record.header.kind == "grant.amend":
            break
        if record.header.kind in ("grant.ask", "grant.answer"):
            return record
    return None


def get_action(record: StoredRecord) -> str:
    """Return a record's kind without its group, such as "approve", or a review's verdict."""
    kind = record.header.kind
    return str(record.body.verdict) if kind == "emergency.review" else kind.partition(".")[2]


def get_comment(record: StoredRecord) -> str:
    """Return a record's reason, question, answer or findings, or ""."""
    return getattr(record.body, "reason", "") or getattr(record.body, "findings", "")


def build_history_table(ctx: PageContext, view: LedgerView, grant: Grant) -> Table:
    """Return a grant's history for download, newest first. It is read only for a download."""
    _, cells = ctx.translator, CellBuilder(ctx, view)
    records = iter_history(view, grant) if is_download(ctx) else ()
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
