"""Reconciliation: matches the receipt of every exchange with its acknowledgement or void.

The provider's receipt states what it sent, and the consumer's acknowledgement states what it
received. Both contain the same commitments, so anyone with the ledger's attachments can find the
exchanges in which they differ. Such a discrepancy is a reason to ask both parties, not proof of
misconduct.

    receipt ── acknowledgement                  complete
            ── void                             cancelled: the data was not sent, or only in part
            ── neither, within the grace period open
            ── neither, after the grace period  a discrepancy

Exchanges are keyed by grant and exchange id, so an item under another grant never matches.
Receipts with one id are a discrepancy under any grants.
External exchanges need no acknowledgement, because the consumer may not use a node for them.

Records with missing items cannot be compared, and an exchange that such a record might complete is
not reported as a discrepancy.
"""

import sqlite3
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from audit.attribution import DISPUTE_REMEDY
from contracts.error_classes import Explanation
from contracts.exchanges import (
    Acknowledgement,
    Receipt,
    ReceiptLine,
    SummaryLine,
    Void,
    build_acknowledgement,
    parse_item,
)
from contracts.ledger_reader import (
    ITEM_TYPES,
    GrantTracker,
    ItemLocation,
    get_lines,
    was_sent_in_full,
)
from contracts.limits import Limits, round_up_count
from ledger.attachments import parse_items
from ledger.blocks import BlockHeader
from ledger.errors import Malformed
from ledger.records import Record

GRACE_MS = 3_600_000
"""Default grace period for an acknowledgement, in block time."""

EXPORT_GRACE_PERIODS = 24
"""Grace periods for an export, whose transfer begins only after its receipt."""

SCHEMA = """
CREATE TABLE IF NOT EXISTS items (
    exchange_id BLOB, kind TEXT, data BLOB,
    record_id BLOB, grant_id BLOB, height INTEGER, time_ms INTEGER,
    grace_periods INTEGER, -- NULL once the item needs no counterpart
    UNIQUE (exchange_id, grant_id, kind)
);
CREATE INDEX IF NOT EXISTS unmatched_items ON items (height) WHERE grace_periods IS NOT NULL;
CREATE TABLE IF NOT EXISTS incomplete_grants (grant_id BLOB PRIMARY KEY, height INTEGER);
"""
"""The SQLite tables of a `Reconciler`."""

_ASK_BOTH_PARTIES = (
    "Ask both parties for their copies; each has the blindings that open the commitments."
)

DISCREPANCIES: dict[str, Explanation] = {
    "unacknowledged": Explanation(
        "The provider states that the consumer made a request, but the ledger has no "
        "acknowledgement. This does not show which party is at fault.",
        DISPUTE_REMEDY,
    ),
    "without-receipt": Explanation(
        "The consumer acknowledged an exchange that has no receipt on the ledger.",
        _ASK_BOTH_PARTIES,
    ),
    "request-mismatch": Explanation(
        "The receipt and the acknowledgement commit to different requests.", _ASK_BOTH_PARTIES
    ),
    "response-mismatch": Explanation(
        "The receipt and the acknowledgement commit to different responses.", _ASK_BOTH_PARTIES
    ),
    "receipt-mismatch": Explanation(
        "The acknowledgement references a record other than the receipt's.", _ASK_BOTH_PARTIES
    ),
    "receipted-twice": Explanation(
        "The provider wrote two receipts for one exchange.", _ASK_BOTH_PARTIES
    ),
    "exchange-id-copied": Explanation(
        "Two providers wrote receipts with the same exchange id, so one of them copied it.",
        DISPUTE_REMEDY,
    ),
    "acknowledged-twice": Explanation(
        "The consumer acknowledged one exchange twice.", _ASK_BOTH_PARTIES
    ),
    "voided-and-acknowledged": Explanation(
        "The provider voided an exchange that the consumer acknowledged.", _ASK_BOTH_PARTIES
    ),
    "voided-twice": Explanation(
        "The provider voided one exchange twice.",
        "Ask the provider: the grant's voided totals are too high.",
    ),
    "void-without-receipt": Explanation(
        "The provider voided an exchange that has no receipt.", _ASK_BOTH_PARTIES
    ),
    "counts-mismatch": Explanation(
        "A line's row or byte count differs from the sum of its items.", _ASK_BOTH_PARTIES
    ),
    "invalid-item": Explanation(
        "The record contains an item that is malformed or of the wrong type.", _ASK_BOTH_PARTIES
    ),
    "outside-hours": Explanation(
        "The receipts were recorded outside the grant's permitted hours.",
        "Run `concordat audit verify`: an honest majority rejects such a block. Ask the provider.",
    ),
    "too-many-subjects": Explanation(
        "A receipt states more data subjects than its grant allows in total.",
        "Ask the provider: its node should have denied the exchange before writing a receipt.",
    ),
    "subjects-unreported": Explanation(
        "The grant limits data subjects, but the receipt reports rows without any data subject.",
        "Ask the provider which data subjects were involved; the limit cannot be checked.",
    ),
}
"""The discrepancy codes, with explanations."""


@dataclass(frozen=True, slots=True)
class Discrepancy:
    """An inconsistency in the records of one exchange or line.

    Attributes:
        exchange_id: 32 bytes, or empty if the discrepancy concerns a whole line.
        location: The record that reveals the discrepancy.
    """

    code: str
    exchange_id: bytes
    location: ItemLocation
    provider: str
    consumer: str
    detail: str

    def __post_init__(self) -> None:
        assert self.code in DISCREPANCIES, f"unknown discrepancy code {self.code}"


class _Codes(NamedTuple):
    repeated: str
    unmatched: str


_CODES = {
    "Receipt": _Codes("receipted-twice", "unacknowledged"),
    "Acknowledgement": _Codes("acknowledged-twice", "without-receipt"),
    "Void": _Codes("voided-twice", "void-without-receipt"),
}


class _StoredItem(NamedTuple):
    item: Any
    location: ItemLocation


class Reconciler:
    """Reconciles a ledger record by record, keeping the items in a database with `SCHEMA`."""

    def __init__(self, db: sqlite3.Connection, grants: GrantTracker) -> None:
        """The caller keeps `grants` up to date, and controls the transactions."""
        self._db = db
        self._grants = grants

    def add_record(self, block: BlockHeader, record: Record) -> list[Discrepancy]:
        """Add the next record of a valid ledger, and return the discrepancies that it reveals."""
        item_type = ITEM_TYPES.get(record.header.kind)
        if item_type is None or item_type.__name__ not in _CODES:
            return []
        items = () if record.attached is None else parse_items(record.attached)
        discrepancies: list[Discrepancy] = []
        start = 0
        for line in get_lines(record):
            location = ItemLocation(record.record_id, line.grant_id, block.height, block.time_ms)
            hours = self._grants.get_limits(line).hours if isinstance(line, ReceiptLine) else None
            if hours is not None and not hours.contains(block.time_ms):
                detail = f"{line.count} receipts"
                discrepancies.append(self._build("outside-hours", b"", location, detail))
            if record.attached is None:
                sql = "INSERT OR REPLACE INTO incomplete_grants VALUES (?, ?)"
                self._db.execute(sql, (line.grant_id, block.height))
            else:
                line_items = items[start : start + line.count]
                discrepancies += self._add_line(line, line_items, item_type, location)
            start += line.count
        return discrepancies

    def list_unmatched(self, time_ms: int, grace_ms: int = GRACE_MS) -> list[Discrepancy]:
        """Return the items that lack their counterpart at a block time. A late one clears them."""
        rows = self._db.execute(
            """SELECT kind, exchange_id, record_id, grant_id, height, time_ms FROM items
            WHERE grace_periods IS NOT NULL
                AND (kind != 'Receipt' OR time_ms + grace_periods * :grace_ms < :time_ms)
                AND NOT EXISTS (
                    SELECT 1 FROM incomplete_grants AS gap WHERE gap.grant_id = items.grant_id
                        AND (kind != 'Receipt' OR gap.height >= items.height)
                )
            ORDER BY height""",
            {"time_ms": time_ms, "grace_ms": grace_ms},
        )
        return [
            self._build(_CODES[kind].unmatched, exchange_id, ItemLocation(*location))
            for kind, exchange_id, *location in rows
        ]

    def _add_line(
        self,
        line: ReceiptLine | SummaryLine,
        items: Sequence[bytes],
        item_type: type,
        location: ItemLocation,
    ) -> Iterator[Discrepancy]:
        receipts = []
        grace_periods = self._get_grace_periods(line)
        for data in items:
            try:
                item = parse_item(data)
            except Malformed as error:
                yield self._build("invalid-item", b"", location, str(error))
                continue
            if not isinstance(item, item_type):
                detail = f"a {type(item).__name__.lower()}"
                yield self._build("invalid-item", item.exchange_id, location, detail)
                continue
            if isinstance(item, Receipt):
                receipts.append(item)
            yield from self._add_item(_StoredItem(item, location), data, grace_periods)
        if not isinstance(line, ReceiptLine):
            return
        limits = self._grants.get_limits(line)
        for receipt in receipts:
            if (code := _find_subject_discrepancy(receipt, limits)) is not None:
                detail = f"{receipt.subjects} subjects, {receipt.rows} rows"
                yield self._build(code, receipt.exchange_id, location, detail)
        rows = sum(receipt.rows for receipt in receipts)
        size_bytes = sum(receipt.size_bytes for receipt in receipts)
        if (rows, size_bytes) != (line.rows, line.size_bytes):
            detail = (
                f"the line reports {line.rows} rows and {line.size_bytes} bytes, its items {rows} "
                f"and {size_bytes}"
            )
            yield self._build("counts-mismatch", b"", location, detail)

    def _get_grace_periods(self, line: ReceiptLine | SummaryLine) -> int | None:
        if not isinstance(line, ReceiptLine):
            return 0
        terms = self._grants.get_version(line.grant_id, line.version)
        if terms is not None and self._grants.has_external_delivery(terms):
            return None
        return EXPORT_GRACE_PERIODS if line.mode == "export" else 1

    def _add_item(
        self, new: _StoredItem, data: bytes, grace_periods: int | None
    ) -> Iterator[Discrepancy]:
        """Store an item, and compare it with the earlier ones of its exchange."""
        exchange_id, kind, at = new.item.exchange_id, type(new.item).__name__, new.location
        key = (exchange_id, at.grant_id)
        sql = """SELECT kind, data, record_id, grant_id, height, time_ms FROM items
            WHERE exchange_id = ? AND grant_id = ?"""
        exchange = {
            other_kind: _StoredItem(parse_item(other_data), ItemLocation(*location))
            for other_kind, other_data, *location in self._db.execute(sql, key)
        }
        if kind in exchange:
            detail = f"the first one is in record {exchange[kind].location.record_id.hex()}"
            yield self._build(_CODES[kind].repeated, exchange_id, at, detail)
            return
        if kind == "Receipt":
            yield from self._compare_with_other_grants(exchange_id, at)
        known = set(_compare_items(exchange))
        exchange[kind] = new
        if "Receipt" in exchange and len(exchange) > 1:
            grace_periods = None
            sql = "UPDATE items SET grace_periods = NULL WHERE exchange_id = ? AND grant_id = ?"
            self._db.execute(sql, key)
        location = (at.record_id, at.grant_id, at.height, at.time_ms)
        self._db.execute(
            "INSERT INTO items VALUES (?, ?, ?, ?, ?, ?, ?, ?)",
            (exchange_id, kind, data, *location, grace_periods),
        )
        for code, detail in _compare_items(exchange):
            if (code, detail) not in known:
                yield self._build(code, exchange_id, at, detail)

    def _compare_with_other_grants(
        self, exchange_id: bytes, at: ItemLocation
    ) -> Iterator[Discrepancy]:
        """Report a new receipt whose exchange id already has a receipt under another grant."""
        sql = """SELECT record_id, grant_id FROM items WHERE exchange_id = ? AND kind = 'Receipt'
            LIMIT 1"""
        for record_id, grant_id in self._db.execute(sql, (exchange_id,)).fetchall():
            _, provider = self._grants.get_parties(at.grant_id)
            _, other_provider = self._grants.get_parties(grant_id)
            # The earlier receipt may be the copy, so the order blames neither provider.
            code = "receipted-twice" if provider == other_provider else "exchange-id-copied"
            detail = f"an earlier one, by {other_provider}, is in record {record_id.hex()}"
            yield self._build(code, exchange_id, at, detail)

    def _build(
        self, code: str, exchange_id: bytes, location: ItemLocation, detail: str = ""
    ) -> Discrepancy:
        consumer, provider = self._grants.get_parties(location.grant_id)
        return Discrepancy(code, exchange_id, location, provider, consumer, detail)


def _compare_items(exchange: Mapping[str, _StoredItem]) -> Iterator[tuple[str, str]]:
    """Yield the code and the detail of each contradiction between an exchange's items."""
    if "Receipt" not in exchange or "Acknowledgement" not in exchange:
        return
    receipt, location = exchange["Receipt"]
    acknowledgement: Acknowledgement = exchange["Acknowledgement"].item
    if "Void" in exchange:
        void: Void = exchange["Void"].item
        if not was_sent_in_full(receipt, void):
            yield "voided-and-acknowledged", f"{void.delivered_bytes} bytes were sent"
    if acknowledgement.receipt_record != location.record_id:
        yield "receipt-mismatch", f"the receipt is in record {location.record_id.hex()}"
    expected = build_acknowledgement(receipt, location.record_id)
    if acknowledgement.request != expected.request:
        yield "request-mismatch", ""
    if acknowledgement.response != expected.response:
        yield "response-mismatch", ""


def _find_subject_discrepancy(receipt: Receipt, limits: Limits) -> str | None:
    """Check a receipt against the data subject limits. Return a discrepancy code or None.

    Only one receipt is checked: counting distinct subjects across exchanges needs the provider's
    tags (`audit.analysis.subject_counts`).
    """
    if limits.subjects_max and receipt.subjects > round_up_count(limits.subjects_max):
        return "too-many-subjects"
    is_limited = bool(limits.subjects_max)
    return "subjects-unreported" if is_limited and receipt.rows and not receipt.subjects else None
