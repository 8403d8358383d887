"""A ledger as tables for any question, made by executing it again. Pure.

One row is one fact in the ledger. `SCHEMA` explains each column. Times are milliseconds since 1970,
ids hexadecimal. Everything is as of the ledger's last block.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any

from audit.evidence.forks import KeyValueReader
from audit.ledger_reader import ITEM_OF, read_item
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
from contracts.usage_index import IndexState, parse_index
from ledger.attachments import parse_items
from ledger.blocks import BlockHeader
from ledger.errors import Malformed
from ledger.genesis import GenesisFile
from ledger.records import Record

_ID, _TEXT, _INT, _BOOL = "VARCHAR", "VARCHAR", "BIGINT", "BOOLEAN"

SCHEMA: dict[str, tuple[tuple[str, str, str], ...]] = {
    "records": (
        ("record_id", _ID, "the record"),
        ("leaf_index", _INT, "its place in the tree"),
        ("height", _INT, "its block"),
        ("time_ms", _INT, "the block's time"),
        ("kind", _TEXT, "what it is"),
        ("department", _TEXT, "its author"),
        ("actor", _TEXT, "the acting person or app, pseudonymous"),
        ("key", _ID, "the record key that signed it"),
        ("created_ms", _INT, "when its author says it was made"),
    ),
    "record_grants": (
        ("record_id", _ID, "a record"),
        ("grant_id", _ID, "a grant that it is about; a batch is about several"),
    ),
    "grants": (
        ("grant_id", _ID, "the grant"),
        ("consumer", _TEXT, "who may read"),
        ("provider", _TEXT, "whose data"),
        ("dataset", _TEXT, "publisher/name"),
        ("fields", _TEXT, "granted fields, separated by commas"),
        ("service", _TEXT, "what for, in the words of its consumer if there are any"),
        ("purpose", _TEXT, "what for"),
        ("legal_basis", _TEXT, "on which ground"),
        ("valid_from_ms", _INT, "first moment"),
        ("valid_until_ms", _INT, "first moment after it"),
        ("exchanges_max", _INT, "limit of the version in force, 0 for none"),
        ("rows_max", _INT, "the same"),
        ("size_bytes_max", _INT, "the same"),
        ("onward", _BOOL, "whether it may be shared further"),
        ("status", _TEXT, "what became of it"),
        ("emergency", _BOOL, "whether it began as an emergency"),
        ("requested_ms", _INT, "when it was asked for"),
        ("decided_ms", _INT, "when it got its status"),
        ("exchanges", _INT, "receipted exchanges, over all versions"),
        ("rows", _INT, "receipted rows, rounded up"),
        ("size_bytes", _INT, "receipted bytes of content, rounded up"),
        ("exchanges_used", _INT, "the part of exchanges_max that the version in force has used"),
        ("rows_used", _INT, "the same of rows_max"),
        ("size_bytes_used", _INT, "the same of size_bytes_max"),
        ("acknowledged", _INT, "acknowledged exchanges"),
        ("voided", _INT, "exchanges taken back"),
        ("denied", _INT, "requests refused under it"),
        ("disclosure", _TEXT, "what persons see of its exchanges"),
        ("disclosed_from_ms", _INT, "from when on they see it, 0 if at once"),
    ),
    "grant_versions": (
        ("grant_id", _ID, "the grant"),
        ("version", _INT, "1, then one more with each amendment that was asked for"),
        ("fields", _TEXT, "its fields, less those that no decider approved, separated by commas"),
        ("purpose", _TEXT, "what for"),
        ("legal_basis", _TEXT, "on which ground"),
        ("onward", _BOOL, "whether it may be shared further"),
        ("asked_ms", _INT, "when it was asked for"),
        ("record_id", _ID, "the record that asked for it"),
    ),
    "receipt_lines": (
        ("record_id", _ID, "a batch of receipts"),
        ("leaf_index", _INT, "its place in the tree"),
        ("line", _INT, "number of the line in it, from 0"),
        ("time_ms", _INT, "the block's time"),
        ("grant_id", _ID, "the grant of the line"),
        ("version", _INT, "the version of it that was in force"),
        ("purpose", _TEXT, "what for, as that version says"),
        ("legal_basis", _TEXT, "on which ground"),
        ("exchanges", _INT, "receipts in the line"),
        ("rows", _INT, "rows handed over, rounded up"),
        ("size_bytes", _INT, "bytes of content, rounded up"),
    ),
    "receipts": (
        ("exchange_id", _ID, "the exchange"),
        ("grant_id", _ID, "the grant of its line"),
        ("record_id", _ID, "the record that holds it"),
        ("time_ms", _INT, "the block's time"),
        ("rows", _INT, "rows handed over, rounded up"),
        ("size_bytes", _INT, "bytes of content, rounded up"),
        ("subjects", _INT, "how many persons, rounded up"),
    ),
    "halves": (
        ("half", _TEXT, "acknowledgement, void or denial"),
        ("exchange_id", _ID, "the exchange"),
        ("grant_id", _ID, "the grant of its line"),
        ("record_id", _ID, "the record that holds it"),
        ("time_ms", _INT, "the block's time"),
        ("consumer", _TEXT, "of a denial: who was refused"),
        ("code", _TEXT, "of a denial or a void: why"),
        ("count", _INT, "of a denial: how many such requests; else 1"),
        ("delivered_bytes", _INT, "of a void: how much had gone out"),
    ),
    "datasets": (
        ("dataset", _TEXT, "publisher/name"),
        ("title", _TEXT, "its title"),
        ("classification", _TEXT, "how sensitive"),
        ("sharing", _TEXT, "open, conditional or closed"),
        ("fields", _TEXT, "its fields, separated by commas"),
        ("status", _TEXT, "offered or withdrawn"),
        ("version", _INT, "1, then one more with each change"),
        ("authoritative", _BOOL, "whether it is the source that others copy"),
        ("subject_field", _TEXT, "the field that says whom a row is about"),
        ("derived_from", _TEXT, "grants under which its data was received, separated by commas"),
        ("delivery", _TEXT, "nodes, or external: through the publisher's own system"),
        ("published_ms", _INT, "when it was first offered"),
    ),
    "node_acts": (
        ("record_id", _ID, "the record"),
        ("height", _INT, "its block"),
        ("time_ms", _INT, "the block's time"),
        ("department", _TEXT, "whose node"),
        ("actor", _TEXT, "who acted, pseudonymous"),
        ("act", _TEXT, "what was done, such as queries-shown"),
        ("about", _TEXT, "the grant or exchange, empty for several"),
        ("reason", _TEXT, "why"),
    ),
    "departments": (
        ("department", _TEXT, "short name"),
        ("title", _TEXT, "full name"),
        ("status", _TEXT, "active, suspended or retired"),
    ),
    "questions": (
        ("question_id", _ID, "the record of the question"),
        ("department", _TEXT, "which was asked for an explanation"),
        ("topic", _TEXT, "what stood out, such as rate"),
        ("grant_id", _ID, "the grant that it is about, if any"),
        ("since_ms", _INT, "when it began"),
        ("asked_by", _TEXT, "the department that asked"),
        ("asked_ms", _INT, "when it asked"),
        ("question", _TEXT, "what it asked"),
        ("answered_ms", _INT, "when the answer came, if any did"),
        ("answer", _TEXT, "the explanation"),
    ),
    "indexes": (
        ("provider", _TEXT, "whose index of uses it is"),
        ("until_ms", _INT, "the moment up to which it goes"),
        ("recorded_ms", _INT, "when it was published"),
        ("unopened", _INT, "receipts whose tags the provider cannot show"),
        ("confirmed", _TEXT, "departments that count the same, separated by commas"),
        ("differing", _TEXT, "departments that do not"),
    ),
}
"""Tables by name. Each column has a name, an SQL type and a meaning."""

Row = tuple[Any, ...]

ROWS_HELD_MAX = 50_000
"""Number of rows that wait in memory before they go to `keep`."""

OF_STATE = (b"grant/", b"dataset/", b"department/", b"question/", b"index/")
"""Prefixes of the state's keys whose values get rows."""


@dataclass(slots=True)
class Tables:
    """All rows, as of the block at `height`.

    root: of the tree at that block. unheld: records whose items should have rows, and are missing.
    """

    ledger_id: bytes
    height: int = 0
    tree_size: int = 0
    time_ms: int = 0
    root: bytes = b""
    unheld: int = 0
    rows: dict[str, list[Row]] = field(default_factory=lambda: {name: [] for name in SCHEMA})

    def named(self, table: str) -> Iterator[dict[str, Any]]:
        """Yield the rows of a table, each as values by column name."""
        columns = tuple(column for column, _, _ in SCHEMA[table])
        for row in self.rows[table]:
            yield dict(zip(columns, row, strict=True))

    def lack(self) -> str:
        """Return a sentence about missing items, or nothing if all are there."""
        if not self.unheld:
            return ""
        return (
            f"the exchanges in {self.unheld} records are missing, because this copy of the "
            "ledger lacks their items"
        )

    def held(self) -> int:
        """Return the number of rows."""
        return sum(map(len, self.rows.values()))

    def release(self, keep: Callable[[dict[str, list[Row]]], None]) -> None:
        """Give all rows to `keep` and forget them."""
        keep(self.rows)
        for rows in self.rows.values():
            rows.clear()


def make_tables(
    source: KeyValueReader,
    genesis: GenesisFile,
    *,
    height_max: int | None = None,
    exchanges: bool = True,
    scratch: ScratchStore | None = None,
    keep: Callable[[dict[str, list[Row]]], None] | None = None,
) -> Tables:
    """Execute the ledger again and make tables of it. Raises Malformed if a leaf is invalid.

    Signatures are not checked, and missing items are counted (`Tables.unheld`). height_max: of the
    last block to read, by default of all. exchanges: see `TableWriter`. scratch: an empty store,
    for state that outgrows memory. keep: takes rows from time to time, which are then neither in
    memory nor in the result.
    """
    made = Tables(genesis.ledger_id)
    writer = TableWriter(made, exchanges=exchanges)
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
            raise Malformed("ledger", f"block {leaf.parsed.height} does not follow")
        for index, record in records:
            writer.record(leaf.parsed, index, record)
        records = []
        if scratch is not None and replay.is_full:
            scratch.write(replay.take_unsaved())
        if keep is not None and made.held() > ROWS_HELD_MAX:
            made.release(keep)
    tip = replay.tip
    made.height, made.tree_size, made.time_ms = tip.height, tip.tree_size, tip.time_ms
    made.root = tip.tree().root()
    writer.state(sorted(item for item in replay.state.items() if item[0].startswith(OF_STATE)))
    if keep is not None:
        made.release(keep)
    return made


@dataclass(slots=True)
class _Version:
    """A version of a grant. Approvals of a part take fields from it."""

    fields: tuple[str, ...]
    purpose: str
    legal_basis: str
    onward: bool
    asked_ms: int
    record_id: bytes


class TableWriter:
    """Writer of table rows for records, in the order of the ledger, and then for the state."""

    def __init__(self, made: Tables, *, exchanges: bool = True) -> None:
        """exchanges: whether all halves of exchanges get rows, or denials alone."""
        self._made = made
        self._rows = made.rows
        self._exchanges = exchanges
        self._versions: dict[bytes, list[_Version]] = {}
        self._published: dict[tuple[str, str], int] = {}

    def record(self, block: BlockHeader, index: int, record: Record) -> None:
        """Add a record of the block. index: of its leaf."""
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
            self._version(record.record_id, body, block.time_ms)
        elif isinstance(body, GrantApprove) and body.part is not None:
            version = self._versions[body.grant_id][body.version - 1]
            version.fields = tuple(name for name in version.fields if name in body.part.fields)
            version.onward = version.onward and body.part.onward
        if header.kind in ("grant.request", "emergency.start"):
            self._rows["record_grants"].append((record_id, record_id))
        elif isinstance(getattr(body, "grant_id", None), bytes):
            self._rows["record_grants"].append((record_id, body.grant_id.hex()))
        if isinstance(body, AdminEvent):
            place = (record_id, block.height, block.time_ms, header.department, header.actor)
            self._rows["node_acts"].append((*place, body.act, ",".join(body.about), body.reason))
        if isinstance(body, Receipts):
            self._lines(block, index, record_id, body)
        if header.kind.startswith("exchange."):
            self._exchange(block, record, body.lines)

    def state(self, values: Iterable[tuple[bytes, bytes]]) -> None:
        """Add the state after the last block, as keys and values in order."""
        for key, value in values:
            if key.startswith(b"grant/"):
                self._rows["grants"].append(_grant(parse_grant(value)))
            elif key.startswith(b"dataset/"):
                known = parse_dataset(value)
                at_ms = self._published[known.publisher, known.offer.name]
                self._rows["datasets"].append(_dataset(known, at_ms))
            elif key.startswith(b"department/"):
                known_as = parse_member(value)
                name = key.removeprefix(b"department/").decode("ascii")
                self._rows["departments"].append((name, known_as.title, known_as.status))
            elif key.startswith(b"question/"):
                self._rows["questions"].append(_question(parse_inquiry(value)))
            elif key.startswith(b"index/"):
                self._rows["indexes"].append(_index(parse_index(value)))
        for grant_id, versions in self._versions.items():
            for number, each in enumerate(versions, start=1):
                fields = ",".join(each.fields)
                right = (fields, each.purpose, each.legal_basis, each.onward)
                row = (grant_id.hex(), number, *right, each.asked_ms, each.record_id.hex())
                self._rows["grant_versions"].append(row)

    def _version(
        self, record_id: bytes, body: GrantRequest | EmergencyStart | GrantAmend, time_ms: int
    ) -> None:
        """Add a requested version of a grant. Only its consumer's requests make versions."""
        grant_id = body.grant_id if isinstance(body, GrantAmend) else record_id
        request = body if isinstance(body, GrantRequest) else body.request
        version = _Version(
            request.fields, request.purpose, request.legal_basis, request.onward, time_ms, record_id
        )
        self._versions.setdefault(grant_id, []).append(version)

    def _lines(self, block: BlockHeader, index: int, record_id: str, body: Receipts) -> None:
        for number, line in enumerate(body.lines):
            place = (record_id, index, number, block.time_ms, line.grant_id.hex())
            right = (line.version, line.purpose, line.legal_basis)
            counts = (line.count, line.rows, line.size_bytes)
            self._rows["receipt_lines"].append((*place, *right, *counts))

    def _exchange(self, block: BlockHeader, record: Record, lines: Sequence[Any]) -> None:
        """Add the lines of a batch, and those of its items that are held and of the right kind."""
        record_id, kind = record.record_id.hex(), record.header.kind
        wanted = self._exchanges or kind == "exchange.denials"
        self._made.unheld += wanted and record.attached is None
        items = parse_items(record.attached) if wanted and record.attached is not None else ()
        start = 0
        for line in lines:
            grant_id = line.grant_id.hex()
            self._rows["record_grants"].append((record_id, grant_id))
            for data in items[start : start + line.count]:
                item = read_item(data)
                if isinstance(item, ITEM_OF[kind]):
                    place = (item.exchange_id.hex(), grant_id, record_id, block.time_ms)
                    self._item(item, place)
            start += line.count

    def _item(self, item: Item, place: tuple[str, str, str, int]) -> None:
        halves = self._rows["halves"]
        match item:
            case Receipt():
                counts = (item.rows, item.size_bytes, item.subjects)
                self._rows["receipts"].append((*place, *counts))
            case Acknowledgement():
                halves.append(("acknowledgement", *place, None, None, 1, None))
            case Void():
                halves.append(("void", *place, None, item.reason, 1, item.delivered_bytes))
            case Denial():
                halves.append(("denial", *place, item.consumer, item.code, item.count, None))


def _grant(value: Grant) -> Row:
    request, used = value.request, value.used()
    return (
        value.grant_id.hex(),
        value.consumer,
        request.provider,
        f"{request.provider}/{request.dataset}",
        ",".join(request.fields),
        request.description or request.purpose,
        request.purpose,
        request.legal_basis,
        request.valid_from_ms,
        request.valid_until_ms,
        request.limits.exchanges_max,
        request.limits.rows_max,
        request.limits.size_bytes_max,
        request.onward,
        value.status,
        value.emergency is not None,
        value.requested.time_ms,
        value.decided.time_ms,
        value.exchanges,
        value.rows,
        value.size_bytes,
        used.exchanges,
        used.rows,
        used.size_bytes,
        value.acknowledged,
        value.voided,
        value.denied,
        request.disclosure,
        value.disclosed_from_ms,
    )


def _dataset(value: Dataset, published_ms: int) -> Row:
    return (
        f"{value.publisher}/{value.offer.name}",
        value.title,
        value.offer.classification,
        value.offer.sharing,
        ",".join(column for column, _ in value.fields),
        value.status,
        value.version,
        value.offer.authoritative,
        value.subject_field,
        ",".join(grant_id.hex() for grant_id in value.offer.derived_from),
        value.offer.delivery,
        published_ms,
    )


def _index(value: IndexState) -> Row:
    index, act = value.index, value.event
    counted = (",".join(value.confirmed), ",".join(value.differing))
    return (act.department, index.until_ms, act.time_ms, index.unopened, *counted)


def _question(value: InquiryState) -> Row:
    asked, act, answer = value.body, value.event, value.reply
    grant_id = None if asked.grant_id is None else asked.grant_id.hex()
    about = (value.inquiry_id.hex(), asked.department, asked.topic, grant_id, asked.since_ms)
    said = (None, None) if answer is None else (answer.event.time_ms, answer.reason)
    return (*about, act.department, act.time_ms, asked.reason, *said)
