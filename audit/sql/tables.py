"""Converts a ledger's records and state into relational tables for SQL queries.

`SCHEMA` documents each column. Times are Unix milliseconds and ids are hexadecimal. All rows
reflect the ledger as of its last block.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any

import msgspec

from contracts.admin_events import AdminEvent
from contracts.calendars import get_calendar
from contracts.catalogue import Dataset, parse_dataset
from contracts.consortium import parse_member
from contracts.dataset_lifecycle import is_offered
from contracts.emergencies import EmergencyStart
from contracts.exchanges import (
    Acknowledgement,
    Denial,
    Item,
    Receipt,
    Receipts,
    Void,
)
from contracts.grants import (
    Emergency,
    Grant,
    GrantAmend,
    GrantApprove,
    GrantEvent,
    GrantRequest,
    find_closure_refusal,
    get_next_action,
    intersect_approval,
    parse_grant,
    serves_my_data,
)
from contracts.ledger_reader import ITEM_TYPES, read_item
from contracts.periods import get_next_cutoff_ms, get_provider_periods
from contracts.registry import decode_body
from contracts.row_filters import format_row_filter
from contracts.state import View
from contracts.usage_index import IndexState, parse_index
from contracts.vocabularies import get_current_terms, term_title
from contracts.writes import WriteOutcome, WriteRequest
from ledger.attachments import parse_items
from ledger.blocks import BlockHeader
from ledger.records import Record
from ledger.translations import Translations

_ID, _TEXT, _INT, _BOOL = "VARCHAR", "VARCHAR", "BIGINT", "BOOLEAN"

_TERMS = (
    ("fields", _TEXT, "granted fields or operations, comma-separated; requests may use fewer"),
    ("modes", _TEXT, "granted access modes, comma-separated"),
    ("row_filter", _TEXT, "conditions that every released row satisfies, empty if none"),
    ("purpose", _TEXT, "purpose, as a vocabulary term"),
    ("purpose_title", _TEXT, "that term in words"),
    ("description", _TEXT, "the consumer's description of the purpose"),
    ("legal_basis", _TEXT, "legal basis, as a vocabulary term"),
    ("legal_basis_title", _TEXT, "that term in words"),
    ("legal_reference", _TEXT, "the law that the consumer cites"),
    ("valid_from_ms", _INT, "start of validity, inclusive"),
    ("valid_until_ms", _INT, "end of validity, exclusive"),
    ("onward", _BOOL, "whether onward sharing is allowed"),
)

SCHEMA: dict[str, tuple[tuple[str, str, str], ...]] = {
    "records": (
        ("record_id", _ID, "record id"),
        ("leaf_index", _INT, "index in the Merkle tree"),
        ("height", _INT, "block height"),
        ("time_ms", _INT, "block time"),
        ("kind", _TEXT, "record kind"),
        ("department", _TEXT, "authoring department"),
        ("actor", _TEXT, "pseudonym of the acting user or application"),
        ("key", _ID, "the record key that signed it"),
        ("created_ms", _INT, "creation time according to the author"),
    ),
    "record_grants": (
        ("record_id", _ID, "record id"),
        ("grant_id", _ID, "a grant that the record concerns; a batch can concern several"),
        ("time_ms", _INT, "block time"),
    ),
    "grants": (
        ("grant_id", _ID, "grant id"),
        ("consumer", _TEXT, "department that may read the data"),
        ("provider", _TEXT, "department that provides the data"),
        ("dataset", _TEXT, "publisher/name"),
        *_TERMS,
        ("exchanges_max", _INT, "exchange limit of the current version, 0 if unlimited"),
        ("rows_max", _INT, "row limit, 0 if unlimited"),
        ("size_bytes_max", _INT, "byte limit, 0 if unlimited"),
        ("status", _TEXT, "current status, or ended if it lost its dataset or a party"),
        ("emergency", _BOOL, "whether it began as an emergency"),
        ("requested_ms", _INT, "time of the request"),
        ("decided_ms", _INT, "time of the last status change"),
        ("version", _INT, "the current version"),
        ("exchanges", _INT, "receipted exchanges, over all versions"),
        ("rows_at_most", _INT, "sum of the rounded numbers of rows in its receipts"),
        ("size_bytes_at_most", _INT, "sum of the rounded bytes of content in its receipts"),
        ("exchanges_used", _INT, "exchanges counted towards the current version's exchanges_max"),
        ("rows_used_at_least", _INT, "lower bound on the rows that count towards rows_max"),
        ("size_bytes_used_at_least", _INT, "lower bound on the bytes that count towards the limit"),
        ("acknowledged", _INT, "acknowledged exchanges"),
        ("voided", _INT, "voided exchanges"),
        ("denied", _INT, "denied or failed requests"),
        ("disclosure", _TEXT, "how exchanges are disclosed to data subjects"),
        ("disclosed_from_ms", _INT, "start of disclosure, 0 if immediate"),
        ("applications", _TEXT, "the consumer's applications that may use it, comma-separated"),
        ("reported", _BOOL, "whether its exchanges are only reported, so some may be missing"),
        ("my_data", _BOOL, "whether it serves My data, so its exchanges are not data requests"),
        ("next_action", _TEXT, "decide, answer, confirm or review, if one is awaited"),
        ("next_action_by", _TEXT, "the departments that must act, comma-separated"),
        ("due_ms", _INT, "deadline of that action, if any"),
    ),
    "grant_versions": (
        ("grant_id", _ID, "grant id"),
        ("version", _INT, "starts at 1 and increases with each requested amendment"),
        *_TERMS,
        ("requested_ms", _INT, "time of the request"),
        ("record_id", _ID, "the record that requested this version"),
    ),
    "decisions": (
        ("record_id", _ID, "record id"),
        ("leaf_index", _INT, "index in the Merkle tree"),
        ("time_ms", _INT, "block time"),
        ("grant_id", _ID, "grant id"),
        ("version", _INT, "the version decided on, or null for the whole grant"),
        ("decision", _TEXT, "approved, refused, confirmed, reviewed, suspended, resumed, ..."),
        ("department", _TEXT, "deciding department"),
        ("official", _TEXT, "pseudonym of the official, or null if a policy decided"),
        ("policy", _TEXT, "the determining policies, comma-separated, if any"),
        ("approved_part", _TEXT, "the fields of a partial approval, otherwise null"),
        ("reason", _TEXT, "the stated reason, if any"),
    ),
    "emergencies": (
        ("grant_id", _ID, "grant id"),
        ("situation", _TEXT, "the consumer's description of the emergency"),
        ("started_by", _TEXT, "department and official"),
        ("confirmed_by", _TEXT, "department and official, if confirmed"),
        ("review_due_ms", _INT, "deadline of the review, if confirmed"),
        ("reviewed_by", _TEXT, "department and official, if reviewed"),
        ("reviewed_ms", _INT, "time of the review"),
        ("verdict", _TEXT, "justified or unjustified"),
        ("findings", _TEXT, "the reviewer's findings"),
    ),
    "receipt_lines": (
        ("record_id", _ID, "the receipts record"),
        ("leaf_index", _INT, "the record's index in the Merkle tree"),
        ("line", _INT, "zero-based position of the line in the record"),
        ("time_ms", _INT, "block time"),
        ("grant_id", _ID, "grant id"),
        ("version", _INT, "the grant version in force"),
        ("purpose", _TEXT, "purpose of the grant"),
        ("legal_basis", _TEXT, "legal basis of the grant"),
        ("exchanges", _INT, "receipts in the line"),
        ("rows_at_most", _INT, "rows released, rounded up"),
        ("size_bytes_at_most", _INT, "bytes of content, rounded up"),
        ("mode", _TEXT, "lookup, search or export; for a service, read or write"),
    ),
    "receipts": (
        ("exchange_id", _ID, "exchange id"),
        ("grant_id", _ID, "grant id"),
        ("record_id", _ID, "the containing record"),
        ("time_ms", _INT, "block time"),
        ("rows_at_most", _INT, "rows released, rounded up"),
        ("size_bytes_at_most", _INT, "bytes of content, rounded up"),
        ("subjects_at_most", _INT, "number of data subjects, rounded up"),
        ("application", _TEXT, "the requesting application, or null if there was none"),
        ("subjects_root", _ID, "commitment to the data subjects and the fields about them"),
    ),
    "requested_fields": (
        ("exchange_id", _ID, "an exchange whose opening `audit openings` has fetched"),
        ("grant_id", _ID, "grant id"),
        ("version", _INT, "the grant version in force"),
        ("time_ms", _INT, "block time of the receipt"),
        ("fields", _TEXT, "fields that were requested or filtered on, comma-separated"),
        ("verified", _BOOL, "whether the receipt proves them; otherwise the provider states them"),
    ),
    "writes": (
        ("record_id", _ID, "the record of a write's request or outcome"),
        ("time_ms", _INT, "block time"),
        ("write_id", _ID, "write id, the same in every attempt"),
        ("exchange_id", _ID, "the exchange of this attempt"),
        ("grant_id", _ID, "grant id"),
        ("operation", _TEXT, "the service's operation"),
        ("application", _TEXT, "the requesting application, or null if there was none"),
        ("outcome", _TEXT, "completed, rejected or unknown; null in the row of the request"),
        ("status", _INT, "the service's HTTP status code, if it responded"),
    ),
    "outcomes": (
        ("kind", _TEXT, "acknowledgement, void or denial"),
        ("exchange_id", _ID, "exchange id"),
        ("grant_id", _ID, "grant id"),
        ("record_id", _ID, "the containing record"),
        ("time_ms", _INT, "block time"),
        ("consumer", _TEXT, "for a denial, the requesting department"),
        ("code", _TEXT, "for a denial or void, the reason"),
        ("count", _INT, "for a denial, the number of such requests; otherwise 1"),
        ("delivered_bytes", _INT, "for a void, the bytes already sent"),
    ),
    "datasets": (
        ("dataset", _TEXT, "publisher/name"),
        ("title", _TEXT, "title"),
        ("classification", _TEXT, "sensitivity level"),
        ("sharing", _TEXT, "open, conditional or closed"),
        ("fields", _TEXT, "fields, or a service's operations, comma-separated"),
        ("status", _TEXT, "offered or withdrawn"),
        ("version", _INT, "starts at 1 and increases with each change"),
        ("authoritative", _BOOL, "whether it is the authoritative source"),
        ("subject_field", _TEXT, "the field that identifies a row's data subject"),
        ("derived_from", _TEXT, "grants under which its source data was received, comma-separated"),
        ("delivery", _TEXT, "nodes, or external: through the publisher's own system"),
        ("published_ms", _INT, "time of first publication"),
        ("is_service", _BOOL, "whether it is a service, each call of which counts as one row"),
    ),
    "admin_events": (
        ("record_id", _ID, "record id"),
        ("height", _INT, "block height"),
        ("time_ms", _INT, "block time"),
        ("department", _TEXT, "the node's department"),
        ("actor", _TEXT, "pseudonym of the actor"),
        ("act", _TEXT, "event type, such as queries-shown"),
        ("about", _TEXT, "the grant or exchange, empty for several"),
        ("reason", _TEXT, "the stated justification"),
    ),
    "departments": (
        ("department", _TEXT, "short name"),
        ("title", _TEXT, "full name"),
        ("status", _TEXT, "active, suspended or retired"),
    ),
    "calendar": (("utc_offset", _TEXT, "offset of the consortium's local time, such as +08:00"),),
    "translations": (
        ("kind", _TEXT, "department, dataset or term"),
        ("name", _TEXT, "a short name, publisher/name, or a term of the current vocabulary"),
        ("language", _TEXT, "language tag, such as zh-Hans"),
        ("title", _TEXT, "the title in that language"),
    ),
    "periods": (
        ("provider", _TEXT, "a department with unexpired receipts for personal data in the period"),
        ("start_ms", _INT, "start of the retention period"),
        ("end_ms", _INT, "end of that period"),
        ("grants", _INT, "number of grants with such receipts"),
        ("until_ms", _INT, "cutoff of the period's latest usage index, if there is one"),
        ("index_due_ms", _INT, "cutoff at which a new index became due, if one is missing"),
    ),
    "indexes": (
        ("provider", _TEXT, "the department that published the usage index"),
        ("start_ms", _INT, "start of the retention period that it covers"),
        ("end_ms", _INT, "end of that period"),
        ("until_ms", _INT, "its cutoff: it reflects earlier receipts, disclosures and expiries"),
        ("recorded_ms", _INT, "time of publication"),
        ("unopened", _INT, "receipts whose tags the provider cannot open"),
        ("confirmed", _TEXT, "departments whose recount matches, comma-separated"),
        ("differing", _TEXT, "departments whose recount differs, comma-separated"),
    ),
}
"""The columns of each table, as (name, SQL type, description)."""

Row = tuple[Any, ...]

BUFFERED_ROWS_MAX = 50_000
"""Number of buffered rows above which they are flushed to the sink."""

STATE_PREFIXES = (
    b"grant/",
    b"dataset/",
    b"department/",
    b"index/",
    b"periods/",
    b"setting/",
    b"in-force/",
)
"""Prefixes of the state keys that produce rows, or determine the deadlines in them."""

_DECISIONS = {
    "grant.approve": "approved",
    "grant.permit": "approved",
    "grant.refuse": "refused",
    "grant.forbid": "refused",
    "grant.suspend": "suspended",
    "grant.resume": "resumed",
    "grant.revoke": "revoked",
    "grant.withdraw": "withdrawn",
    "emergency.confirm": "confirmed",
    "emergency.review": "reviewed",
}
"""The column `decisions.decision`, by record kind."""


@dataclass(slots=True)
class Tables:
    """The rows of all tables, as of the block at `height`.

    Attributes:
        root: The Merkle root at that block.
    """

    ledger_id: bytes
    height: int = 0
    tree_size: int = 0
    time_ms: int = 0
    root: bytes = b""
    rows: dict[str, list[Row]] = field(default_factory=lambda: {name: [] for name in SCHEMA})

    def iter_dicts(self, table: str) -> Iterator[dict[str, Any]]:
        """Yield a table's rows as dictionaries keyed by column name."""
        columns = tuple(column for column, _, _ in SCHEMA[table])
        for row in self.rows[table]:
            yield dict(zip(columns, row, strict=True))

    def row_count(self) -> int:
        """Return the number of rows in memory."""
        return sum(map(len, self.rows.values()))

    def flush(self, sink: Callable[[dict[str, list[Row]]], None]) -> None:
        """Pass all rows to `sink` and clear them."""
        sink(self.rows)
        for rows in self.rows.values():
            rows.clear()


@dataclass(slots=True)
class _Version:
    """A version of a grant. Partial approvals narrow it in place."""

    terms: GrantRequest
    requested_ms: int
    record_id: bytes


class TableWriter:
    """Appends rows for each record in ledger order, and then for the final state."""

    def __init__(self, tables: Tables) -> None:
        self._tables = tables
        self._rows = tables.rows
        self._versions: dict[bytes, list[_Version]] = {}
        self._published: dict[tuple[str, str], int] = {}
        self._external_datasets: set[tuple[str, str]] = set()

    def add_record(self, block: BlockHeader, index: int, record: Record) -> None:
        """Add the rows for the record at leaf `index`."""
        header = record.header
        record_id = record.record_id.hex()
        self._rows["records"].append(
            (
                record_id,
                index,
                block.height,
                block.time_ms,
                header.kind,
                header.department,
                header.actor,
                header.key.hex(),
                header.created_ms,
            )
        )
        body = decode_body(header)
        if header.kind == "dataset.publish":
            self._published[header.department, body.name] = block.time_ms
            if body.delivery == "external":
                self._external_datasets.add((header.department, body.name))
        elif isinstance(body, GrantRequest | EmergencyStart | GrantAmend):
            self._add_version(record.record_id, body, block.time_ms)
        elif isinstance(body, GrantApprove) and body.part is not None:
            version = self._versions[body.grant_id][body.version - 1]
            terms = intersect_approval(version.terms, body.part)
            assert isinstance(terms, GrantRequest), "the contract has accepted the approval"
            row_filter = tuple(dict.fromkeys(terms.row_filter))
            version.terms = msgspec.structs.replace(terms, row_filter=row_filter)
        if header.kind in ("grant.request", "emergency.start"):
            self._rows["record_grants"].append((record_id, record_id, block.time_ms))
        elif isinstance(getattr(body, "grant_id", None), bytes):
            self._rows["record_grants"].append((record_id, body.grant_id.hex(), block.time_ms))
        if isinstance(body, AdminEvent):
            common = (record_id, block.height, block.time_ms, header.department, header.actor)
            self._rows["admin_events"].append(
                (*common, body.act, ",".join(body.about), body.reason)
            )
        if header.kind in _DECISIONS:
            self._rows["decisions"].append(_decision_row(record, body, index, block.time_ms))
        if isinstance(body, WriteRequest | WriteOutcome):
            self._rows["writes"].append(_write_row(record_id, body, block.time_ms))
        if isinstance(body, WriteOutcome):
            self._rows["record_grants"].append(
                (record_id, body.request.grant_id.hex(), block.time_ms)
            )
        if isinstance(body, Receipts):
            self._add_receipt_lines(block, index, record_id, body)
        if header.kind.startswith("exchange."):
            self._add_batch(block, record, body.lines)

    def _add_translations(self, kind: str, name: str, translations: Translations) -> None:
        self._rows["translations"] += ((kind, name, *each) for each in translations)

    def add_state(self, values: Iterable[tuple[bytes, bytes]]) -> None:
        """Add the rows for the final state, given as sorted key-value pairs."""
        state = dict(values)
        for key, value in state.items():
            if key.startswith(b"grant/"):
                grant = parse_grant(value)
                request = grant.request
                reported = (request.provider, request.dataset) in self._external_datasets
                self._rows["grants"].append(
                    (
                        *_grant_row(state, grant),
                        reported,
                        serves_my_data(state, grant),
                        *_next_action_columns(state, grant, self._tables.time_ms),
                    )
                )
                if grant.emergency is not None:
                    self._rows["emergencies"].append(_emergency_row(grant, grant.emergency))
            elif key.startswith(b"dataset/"):
                dataset = parse_dataset(value)
                published_ms = self._published[dataset.publisher, dataset.offer.name]
                self._rows["datasets"].append(_dataset_row(state, dataset, published_ms))
                name = f"{dataset.publisher}/{dataset.offer.name}"
                self._add_translations("dataset", name, dataset.translations)
            elif key.startswith(b"department/"):
                member = parse_member(value)
                name = key.removeprefix(b"department/").decode("ascii")
                self._rows["departments"].append((name, member.title, member.status))
                self._add_translations("department", name, member.translations)
            elif key.startswith(b"index/"):
                self._rows["indexes"].append(_index_row(parse_index(value)))
            elif key.startswith(b"periods/"):
                provider = key.removeprefix(b"periods/").decode("ascii")
                self._rows["periods"] += _period_rows(state, provider, self._tables.time_ms)
        self._rows["calendar"].append((get_calendar(state).utc_offset,))
        for name, translations in get_current_terms(state).translations:
            self._add_translations("term", name, translations)
        for grant_id, versions in self._versions.items():
            for number, version in enumerate(versions, start=1):
                origin = (version.requested_ms, version.record_id.hex())
                row = (grant_id.hex(), number, *_terms_columns(version.terms), *origin)
                self._rows["grant_versions"].append(row)

    def _add_version(
        self, record_id: bytes, body: GrantRequest | EmergencyStart | GrantAmend, time_ms: int
    ) -> None:
        """Add a requested grant version. Only the consumer's requests create versions."""
        grant_id = body.grant_id if isinstance(body, GrantAmend) else record_id
        request = body if isinstance(body, GrantRequest) else body.request
        self._versions.setdefault(grant_id, []).append(_Version(request, time_ms, record_id))

    def _add_receipt_lines(
        self, block: BlockHeader, index: int, record_id: str, body: Receipts
    ) -> None:
        for number, line in enumerate(body.lines):
            common = (record_id, index, number, block.time_ms, line.grant_id.hex())
            terms = (line.version, line.purpose, line.legal_basis)
            counts = (line.count, line.rows, line.size_bytes)
            self._rows["receipt_lines"].append((*common, *terms, *counts, line.mode))

    def _add_batch(self, block: BlockHeader, record: Record, lines: Sequence[Any]) -> None:
        """Add a batch's lines, and those of its items that are available and of the right type."""
        record_id, kind = record.record_id.hex(), record.header.kind
        items = () if record.attached is None else parse_items(record.attached)
        start = 0
        for line in lines:
            grant_id = line.grant_id.hex()
            self._rows["record_grants"].append((record_id, grant_id, block.time_ms))
            for data in items[start : start + line.count]:
                item = read_item(data)
                if isinstance(item, ITEM_TYPES[kind]):
                    common = (item.exchange_id.hex(), grant_id, record_id, block.time_ms)
                    self._add_item(item, common)
            start += line.count

    def _add_item(self, item: Item, common: tuple[str, str, str, int]) -> None:
        outcomes = self._rows["outcomes"]
        match item:
            case Receipt():
                counts = (item.rows, item.size_bytes, item.subjects)
                self._rows["receipts"].append(
                    (*common, *counts, item.application, item.subjects_root.hex())
                )
            case Acknowledgement():
                outcomes.append(("acknowledgement", *common, None, None, 1, None))
            case Void():
                outcomes.append(("void", *common, None, item.reason, 1, item.delivered_bytes))
            case Denial():
                outcomes.append(("denial", *common, item.consumer, item.code, item.count, None))


def _terms_columns(terms: GrantRequest) -> Row:
    return (
        ",".join(terms.fields),
        ",".join(terms.modes),
        format_row_filter(terms.row_filter),
        terms.purpose,
        term_title(terms.purpose),
        terms.description,
        terms.legal_basis,
        term_title(terms.legal_basis),
        terms.legal_reference,
        terms.valid_from_ms,
        terms.valid_until_ms,
        terms.onward,
    )


def _grant_row(state: View, grant: Grant) -> Row:
    is_open = grant.status in ("requested", "approved", "suspended")
    is_closed = is_open and find_closure_refusal(state, grant) is not None
    request, used = grant.request, grant.used().lower_bound()
    return (
        grant.grant_id.hex(),
        grant.consumer,
        request.provider,
        f"{request.provider}/{request.dataset}",
        *_terms_columns(request),
        request.limits.exchanges_max,
        request.limits.rows_max,
        request.limits.size_bytes_max,
        "ended" if is_closed else grant.status,
        grant.emergency is not None,
        grant.requested.time_ms,
        grant.decided.time_ms,
        grant.version,
        grant.exchanges,
        grant.rows,
        grant.size_bytes,
        used.exchanges,
        used.rows,
        used.size_bytes,
        grant.acknowledged,
        grant.voided,
        grant.denied,
        request.disclosure,
        grant.disclosed_from_ms,
        ",".join(request.applications),
    )


def _next_action_columns(state: View, grant: Grant, time_ms: int) -> Row:
    action = get_next_action(state, grant, time_ms=time_ms)
    if action is None:
        return (None, None, None)
    return (action.action, ",".join(action.departments), action.due_ms)


def _decision_row(record: Record, body: Any, index: int, time_ms: int) -> Row:
    header = record.header
    citation, part = getattr(body, "citation", None), getattr(body, "part", None)
    return (
        record.record_id.hex(),
        index,
        time_ms,
        body.grant_id.hex(),
        getattr(body, "version", None),
        _DECISIONS[header.kind],
        header.department,
        None if citation else header.actor,
        citation and ",".join(citation.policies),
        part and ",".join(part.fields),
        getattr(body, "reason", None),
    )


def _emergency_row(grant: Grant, emergency: Emergency) -> Row:
    def author(event: GrantEvent | None) -> str | None:
        return None if event is None else f"{event.department} ({event.actor})"

    start = (emergency.situation, author(grant.requested), author(emergency.confirmed))
    review: Row = (None,) * 4
    if (done := emergency.review) is not None:
        review = (author(done.event), done.event.time_ms, done.verdict, done.findings)
    return (grant.grant_id.hex(), *start, emergency.review_due_ms or None, *review)


def _write_row(record_id: str, body: WriteRequest | WriteOutcome, time_ms: int) -> Row:
    write = body if isinstance(body, WriteRequest) else body.request
    result = (None, None) if isinstance(body, WriteRequest) else (body.outcome, body.status)
    ids = (write.write_id.hex(), write.exchange_id.hex(), write.grant_id.hex())
    return (record_id, time_ms, *ids, write.operation, write.application, *result)


def _dataset_row(state: View, dataset: Dataset, published_ms: int) -> Row:
    return (
        f"{dataset.publisher}/{dataset.offer.name}",
        dataset.title,
        dataset.offer.classification,
        dataset.offer.sharing,
        ",".join(column for column, _ in dataset.fields),
        "offered" if is_offered(state, dataset) else "withdrawn",
        dataset.version,
        dataset.offer.authoritative,
        dataset.subject_field,
        ",".join(grant_id.hex() for grant_id in dataset.offer.derived_from),
        dataset.offer.delivery,
        published_ms,
        dataset.service is not None,
    )


def _period_rows(view: View, provider: str, time_ms: int) -> Iterator[Row]:
    for period in get_provider_periods(view, provider).retained.values():
        due_ms = get_next_cutoff_ms(view, period)
        if due_ms is not None and due_ms > time_ms:
            due_ms = None
        until_ms = period.indexed_until_ms or None
        yield (provider, period.start_ms, period.end_ms, period.grants, until_ms, due_ms)


def _index_row(state: IndexState) -> Row:
    index, event = state.index, state.event
    recounts = (",".join(state.confirmed), ",".join(state.differing))
    times = (state.start_ms, state.end_ms, index.until_ms, event.time_ms)
    return (event.department, *times, index.unopened, *recounts)
