"""Replays a ledger into relational tables for SQL queries.

`SCHEMA` documents each column. Times are Unix milliseconds and ids are hexadecimal. All rows
reflect the ledger as of its last block.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any

from audit.evidence.forks import KeyValueReader
from audit.ledger_reader import ITEM_TYPES, read_item
from audit.verify.replay import Replay
from audit.verify.segment_reader import read_leaves
from audit.verify.spill import ScratchStore
from contracts.admin_events import AdminEvent
from contracts.catalogue import Dataset, parse_dataset
from contracts.consortium import parse_member
from contracts.emergencies import EmergencyStart
from contracts.exchanges import (
    Acknowledgement,
    Denial,
    Item,
    Receipt,
    Receipts,
    Void,
)
from contracts.grants import Grant, GrantAmend, GrantApprove, GrantRequest, parse_grant
from contracts.inquiries import InquiryState, parse_inquiry
from contracts.registry import CONTRACTS
from contracts.row_filters import RowFilter, format_row_filter
from contracts.usage_index import IndexState, parse_index
from ledger.attachments import parse_items
from ledger.blocks import BlockHeader
from ledger.errors import Malformed
from ledger.genesis import GenesisFile
from ledger.records import Record

_ID, _TEXT, _INT, _BOOL = "VARCHAR", "VARCHAR", "BIGINT", "BOOLEAN"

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
    ),
    "grants": (
        ("grant_id", _ID, "grant id"),
        ("consumer", _TEXT, "department that may read the data"),
        ("provider", _TEXT, "department that provides the data"),
        ("dataset", _TEXT, "publisher/name"),
        ("fields", _TEXT, "granted fields, comma-separated"),
        ("modes", _TEXT, "granted access modes, comma-separated"),
        ("row_filter", _TEXT, "conditions that every released row satisfies, empty if none"),
        ("service", _TEXT, "the consumer's description of the purpose, or else the purpose"),
        ("purpose", _TEXT, "purpose"),
        ("legal_basis", _TEXT, "legal basis"),
        ("valid_from_ms", _INT, "start of validity, inclusive"),
        ("valid_until_ms", _INT, "end of validity, exclusive"),
        ("exchanges_max", _INT, "exchange limit of the current version, 0 if unlimited"),
        ("rows_max", _INT, "row limit, 0 if unlimited"),
        ("size_bytes_max", _INT, "byte limit, 0 if unlimited"),
        ("onward", _BOOL, "whether onward sharing is allowed"),
        ("status", _TEXT, "current status"),
        ("emergency", _BOOL, "whether it began as an emergency"),
        ("requested_ms", _INT, "time of the request"),
        ("decided_ms", _INT, "time of the last status change"),
        ("exchanges", _INT, "receipted exchanges, over all versions"),
        ("rows_at_most", _INT, "sum of the rounded numbers of rows in its receipts"),
        ("size_bytes_at_most", _INT, "sum of the rounded bytes of content in its receipts"),
        ("exchanges_used", _INT, "exchanges counted towards the current version's exchanges_max"),
        ("rows_used_at_least", _INT, "lower bound on the rows that count towards rows_max"),
        ("size_bytes_used_at_least", _INT, "lower bound on the bytes that count towards the limit"),
        ("acknowledged", _INT, "acknowledged exchanges"),
        ("voided", _INT, "voided exchanges"),
        ("denied", _INT, "denied requests"),
        ("disclosure", _TEXT, "how exchanges are disclosed to data subjects"),
        ("disclosed_from_ms", _INT, "start of disclosure, 0 if immediate"),
        ("applications", _TEXT, "the consumer's applications that may use it, comma-separated"),
    ),
    "grant_versions": (
        ("grant_id", _ID, "grant id"),
        ("version", _INT, "starts at 1 and increases with each requested amendment"),
        (
            "fields",
            _TEXT,
            "requested fields minus those removed by partial approvals, comma-separated",
        ),
        ("purpose", _TEXT, "purpose"),
        ("legal_basis", _TEXT, "legal basis"),
        ("onward", _BOOL, "whether onward sharing is allowed"),
        ("modes", _TEXT, "requested access modes minus those removed, comma-separated"),
        ("row_filter", _TEXT, "requested conditions, and those added by partial approvals"),
        ("requested_ms", _INT, "time of the request"),
        ("record_id", _ID, "the record that requested this version"),
    ),
    "receipt_lines": (
        ("record_id", _ID, "the receipts record"),
        ("leaf_index", _INT, "the record's index in the Merkle tree"),
        ("line", _INT, "zero-based position of the line in the record"),
        ("time_ms", _INT, "block time"),
        ("grant_id", _ID, "grant id"),
        ("version", _INT, "the grant version in force"),
        ("purpose", _TEXT, "purpose of that version"),
        ("legal_basis", _TEXT, "legal basis of that version"),
        ("exchanges", _INT, "receipts in the line"),
        ("rows_at_most", _INT, "rows released, rounded up"),
        ("size_bytes_at_most", _INT, "bytes of content, rounded up"),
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
        ("fields", _TEXT, "fields, comma-separated"),
        ("status", _TEXT, "offered or withdrawn"),
        ("version", _INT, "starts at 1 and increases with each change"),
        ("authoritative", _BOOL, "whether it is the authoritative source"),
        ("subject_field", _TEXT, "the field that identifies a row's data subject"),
        ("derived_from", _TEXT, "grants under which its source data was received, comma-separated"),
        ("delivery", _TEXT, "nodes, or external: through the publisher's own system"),
        ("published_ms", _INT, "time of first publication"),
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
    "inquiries": (
        ("inquiry_id", _ID, "id of the record that opened the inquiry"),
        ("department", _TEXT, "the department that is asked to explain"),
        ("topic", _TEXT, "alert topic, such as rate"),
        ("grant_id", _ID, "the grant concerned, if any"),
        ("since_ms", _INT, "start of the anomaly"),
        ("opened_by", _TEXT, "the department that opened the inquiry"),
        ("opened_ms", _INT, "time of the inquiry"),
        ("text", _TEXT, "text of the inquiry"),
        ("replied_ms", _INT, "time of the reply, if any"),
        ("reply", _TEXT, "text of the reply"),
    ),
    "indexes": (
        ("provider", _TEXT, "the department that published the usage index"),
        ("until_ms", _INT, "end of the covered period"),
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

STATE_PREFIXES = (b"grant/", b"dataset/", b"department/", b"question/", b"index/")
"""Prefixes of the state keys that produce rows."""


@dataclass(slots=True)
class Tables:
    """The rows of all tables, as of the block at `height`.

    Attributes:
        root: The Merkle root at that block.
        incomplete_records: Number of records whose items are needed but missing.
    """

    ledger_id: bytes
    height: int = 0
    tree_size: int = 0
    time_ms: int = 0
    root: bytes = b""
    incomplete_records: int = 0
    rows: dict[str, list[Row]] = field(default_factory=lambda: {name: [] for name in SCHEMA})

    def iter_dicts(self, table: str) -> Iterator[dict[str, Any]]:
        """Yield a table's rows as dictionaries keyed by column name."""
        columns = tuple(column for column, _, _ in SCHEMA[table])
        for row in self.rows[table]:
            yield dict(zip(columns, row, strict=True))

    def missing_items_warning(self) -> str:
        """Return a warning about missing items, or "" if there are none."""
        if not self.incomplete_records:
            return ""
        return (
            f"the exchanges in {self.incomplete_records} records are missing, because this copy "
            "of the ledger lacks their items"
        )

    def row_count(self) -> int:
        """Return the number of rows in memory."""
        return sum(map(len, self.rows.values()))

    def flush(self, sink: Callable[[dict[str, list[Row]]], None]) -> None:
        """Pass all rows to `sink` and clear them."""
        sink(self.rows)
        for rows in self.rows.values():
            rows.clear()


def build_tables(
    source: KeyValueReader,
    genesis: GenesisFile,
    *,
    height_max: int | None = None,
    exchanges: bool = True,
    scratch: ScratchStore | None = None,
    sink: Callable[[dict[str, list[Row]]], None] | None = None,
) -> Tables:
    """Replay a ledger and build its tables.

    Signatures are not verified. Missing items are counted in `Tables.incomplete_records`.

    Args:
        height_max: The last block to read. By default, all blocks are read.
        exchanges: See `TableWriter`.
        scratch: An empty store for state that does not fit in memory.
        sink: Receives the rows in batches. Flushed rows are not part of the result.

    Raises:
        Malformed: A leaf is invalid.
    """
    tables = Tables(genesis.ledger_id)
    writer = TableWriter(tables, exchanges=exchanges)
    replay = Replay(genesis, derive=False, scratch=scratch)
    records: list[tuple[int, Record]] = []
    for leaf in read_leaves(source):
        if replay.tip.height == height_max:
            break
        if leaf.parsed is None:
            raise Malformed("ledger", f"leaf {leaf.index} cannot be read")
        if isinstance(leaf.parsed, Record):
            records.append((leaf.index, leaf.parsed))
            continue
        block = replay.execute(leaf.parsed, [record for _, record in records]).block
        if block.header_bytes != leaf.data:
            raise Malformed("ledger", f"block {leaf.parsed.height} does not match its replay")
        for index, record in records:
            writer.add_record(leaf.parsed, index, record)
        records = []
        if scratch is not None and replay.is_full:
            scratch.write(replay.take_unsaved())
        if sink is not None and tables.row_count() > BUFFERED_ROWS_MAX:
            tables.flush(sink)
    tip = replay.tip
    tables.height, tables.tree_size, tables.time_ms = tip.height, tip.tree_size, tip.time_ms
    tables.root = tip.tree().root()
    writer.add_state(
        sorted(item for item in replay.state.items() if item[0].startswith(STATE_PREFIXES))
    )
    if sink is not None:
        tables.flush(sink)
    return tables


@dataclass(slots=True)
class _Version:
    """A version of a grant. Partial approvals narrow it in place."""

    fields: tuple[str, ...]
    purpose: str
    legal_basis: str
    onward: bool
    modes: tuple[str, ...]
    row_filter: RowFilter
    requested_ms: int
    record_id: bytes


class TableWriter:
    """Appends rows for each record in ledger order, and then for the final state."""

    def __init__(self, tables: Tables, *, exchanges: bool = True) -> None:
        """If `exchanges` is False, denials are the only exchange items that get rows."""
        self._tables = tables
        self._rows = tables.rows
        self._exchanges = exchanges
        self._versions: dict[bytes, list[_Version]] = {}
        self._published: dict[tuple[str, str], int] = {}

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
        body = CONTRACTS[header.kind].body.decode(bytes(header.body))
        if header.kind == "dataset.publish":
            self._published[header.department, body.name] = block.time_ms
        elif isinstance(body, GrantRequest | EmergencyStart | GrantAmend):
            self._add_version(record.record_id, body, block.time_ms)
        elif isinstance(body, GrantApprove) and body.part is not None:
            version = self._versions[body.grant_id][body.version - 1]
            version.fields = tuple(name for name in version.fields if name in body.part.fields)
            version.onward = version.onward and body.part.onward
            version.modes = tuple(mode for mode in version.modes if mode in body.part.modes)
            version.row_filter = tuple(dict.fromkeys(version.row_filter + body.part.row_filter))
        if header.kind in ("grant.request", "emergency.start"):
            self._rows["record_grants"].append((record_id, record_id))
        elif isinstance(getattr(body, "grant_id", None), bytes):
            self._rows["record_grants"].append((record_id, body.grant_id.hex()))
        if isinstance(body, AdminEvent):
            common = (record_id, block.height, block.time_ms, header.department, header.actor)
            self._rows["admin_events"].append(
                (*common, body.act, ",".join(body.about), body.reason)
            )
        if isinstance(body, Receipts):
            self._add_receipt_lines(block, index, record_id, body)
        if header.kind.startswith("exchange."):
            self._add_batch(block, record, body.lines)

    def add_state(self, values: Iterable[tuple[bytes, bytes]]) -> None:
        """Add the rows for the final state, given as sorted key-value pairs."""
        for key, value in values:
            if key.startswith(b"grant/"):
                self._rows["grants"].append(_grant_row(parse_grant(value)))
            elif key.startswith(b"dataset/"):
                dataset = parse_dataset(value)
                published_ms = self._published[dataset.publisher, dataset.offer.name]
                self._rows["datasets"].append(_dataset_row(dataset, published_ms))
            elif key.startswith(b"department/"):
                member = parse_member(value)
                name = key.removeprefix(b"department/").decode("ascii")
                self._rows["departments"].append((name, member.title, member.status))
            elif key.startswith(b"question/"):
                self._rows["inquiries"].append(_inquiry_row(parse_inquiry(value)))
            elif key.startswith(b"index/"):
                self._rows["indexes"].append(_index_row(parse_index(value)))
        for grant_id, versions in self._versions.items():
            for number, version in enumerate(versions, start=1):
                fields = ",".join(version.fields)
                terms = (fields, version.purpose, version.legal_basis, version.onward)
                row = (
                    grant_id.hex(),
                    number,
                    *terms,
                    ",".join(version.modes),
                    format_row_filter(version.row_filter),
                    version.requested_ms,
                    version.record_id.hex(),
                )
                self._rows["grant_versions"].append(row)

    def _add_version(
        self, record_id: bytes, body: GrantRequest | EmergencyStart | GrantAmend, time_ms: int
    ) -> None:
        """Add a requested grant version. Only the consumer's requests create versions."""
        grant_id = body.grant_id if isinstance(body, GrantAmend) else record_id
        request = body if isinstance(body, GrantRequest) else body.request
        version = _Version(
            request.fields,
            request.purpose,
            request.legal_basis,
            request.onward,
            request.modes,
            request.row_filter,
            time_ms,
            record_id,
        )
        self._versions.setdefault(grant_id, []).append(version)

    def _add_receipt_lines(
        self, block: BlockHeader, index: int, record_id: str, body: Receipts
    ) -> None:
        for number, line in enumerate(body.lines):
            common = (record_id, index, number, block.time_ms, line.grant_id.hex())
            terms = (line.version, line.purpose, line.legal_basis)
            counts = (line.count, line.rows, line.size_bytes)
            self._rows["receipt_lines"].append((*common, *terms, *counts))

    def _add_batch(self, block: BlockHeader, record: Record, lines: Sequence[Any]) -> None:
        """Add a batch's lines, and those of its items that are available and of the right type."""
        record_id, kind = record.record_id.hex(), record.header.kind
        needs_items = self._exchanges or kind == "exchange.denials"
        self._tables.incomplete_records += needs_items and record.attached is None
        items = parse_items(record.attached) if needs_items and record.attached is not None else ()
        start = 0
        for line in lines:
            grant_id = line.grant_id.hex()
            self._rows["record_grants"].append((record_id, grant_id))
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
                self._rows["receipts"].append((*common, *counts, item.application))
            case Acknowledgement():
                outcomes.append(("acknowledgement", *common, None, None, 1, None))
            case Void():
                outcomes.append(("void", *common, None, item.reason, 1, item.delivered_bytes))
            case Denial():
                outcomes.append(("denial", *common, item.consumer, item.code, item.count, None))


def _grant_row(grant: Grant) -> Row:
    request, used = grant.request, grant.used().lower_bound()
    return (
        grant.grant_id.hex(),
        grant.consumer,
        request.provider,
        f"{request.provider}/{request.dataset}",
        ",".join(request.fields),
        ",".join(request.modes),
        format_row_filter(request.row_filter),
        request.description or request.purpose,
        request.purpose,
        request.legal_basis,
        request.valid_from_ms,
        request.valid_until_ms,
        request.limits.exchanges_max,
        request.limits.rows_max,
        request.limits.size_bytes_max,
        request.onward,
        grant.status,
        grant.emergency is not None,
        grant.requested.time_ms,
        grant.decided.time_ms,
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


def _dataset_row(dataset: Dataset, published_ms: int) -> Row:
    return (
        f"{dataset.publisher}/{dataset.offer.name}",
        dataset.title,
        dataset.offer.classification,
        dataset.offer.sharing,
        ",".join(column for column, _ in dataset.fields),
        dataset.status,
        dataset.version,
        dataset.offer.authoritative,
        dataset.subject_field,
        ",".join(grant_id.hex() for grant_id in dataset.offer.derived_from),
        dataset.offer.delivery,
        published_ms,
    )


def _index_row(state: IndexState) -> Row:
    index, event = state.index, state.event
    recounts = (",".join(state.confirmed), ",".join(state.differing))
    return (event.department, index.until_ms, event.time_ms, index.unopened, *recounts)


def _inquiry_row(inquiry: InquiryState) -> Row:
    body, event, reply = inquiry.body, inquiry.event, inquiry.reply
    grant_id = None if body.grant_id is None else body.grant_id.hex()
    subject = (inquiry.inquiry_id.hex(), body.department, body.topic, grant_id, body.since_ms)
    reply_columns = (None, None) if reply is None else (reply.event.time_ms, reply.reason)
    return (*subject, event.department, event.time_ms, body.reason, *reply_columns)
