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

Records with missing items cannot be compared and are counted separately. An exchange that such a
record might complete is not reported as a discrepancy.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Generic, NamedTuple, TypeVar

from audit.evidence.forks import KeyValueReader
from audit.ledger_reader import (
    ITEM_TYPES,
    GrantTracker,
    ItemLocation,
    get_lines,
    iter_blocks,
    read_items_by_line,
)
from contracts.exchanges import (
    Acknowledgement,
    Item,
    Receipt,
    ReceiptLine,
    SummaryLine,
    Void,
    parse_item,
)
from contracts.limits import Limits, round_up_count
from contracts.refusals import Explanation
from ledger.blocks import BlockHeader
from ledger.errors import Malformed
from ledger.records import Record

GRACE_MS = 3_600_000
"""Default grace period for an acknowledgement, in block time."""

_ASK_BOTH_PARTIES = (
    "Ask both parties for their copies; each has the blindings that open the commitments."
)

DISCREPANCIES: dict[str, Explanation] = {
    "unacknowledged": Explanation(
        "The provider wrote a receipt, but the consumer did not acknowledge the exchange in time.",
        _ASK_BOTH_PARTIES,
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
        "One exchange covered more data subjects than its grant allows in total.",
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
        height: The height of the record that reveals the discrepancy.
    """

    code: str
    exchange_id: bytes
    grant_id: bytes
    record_id: bytes
    height: int
    provider: str
    consumer: str
    detail: str

    def __post_init__(self) -> None:
        assert self.code in DISCREPANCIES, f"unknown discrepancy code {self.code}"


@dataclass(slots=True)
class Reconciliation:
    """The result of reconciling a ledger up to its last block.

    Attributes:
        open: Number of receipts that are still within the grace period.
        incomplete_records: Number of records whose items are missing.
        discrepancies: In ledger order.
    """

    height: int = 0
    tree_size: int = 0
    time_ms: int = 0
    receipts: int = 0
    acknowledgements: int = 0
    voids: int = 0
    open: int = 0
    incomplete_records: int = 0
    discrepancies: list[Discrepancy] = field(default_factory=list)


_ItemT = TypeVar("_ItemT")


class _Located(NamedTuple, Generic[_ItemT]):
    item: _ItemT
    location: ItemLocation


@dataclass(slots=True)
class _Exchange:
    """The items seen so far for one exchange."""

    receipt: _Located[Receipt] | None = None
    acknowledgement: _Located[Acknowledgement] | None = None
    void: _Located[Void] | None = None


def reconcile(source: KeyValueReader, *, grace_ms: int = GRACE_MS) -> Reconciliation:
    """Reconcile every exchange in a ledger.

    Args:
        grace_ms: How long a receipt may remain unacknowledged, in block time.

    Raises:
        Malformed: A block is missing.
    """
    result = Reconciliation()
    exchanges: dict[tuple[bytes, bytes], _Exchange] = {}
    grants = GrantTracker()
    last_incomplete: dict[bytes, int] = {}
    for header, records in iter_blocks(source):
        result.height, result.time_ms = header.height, header.time_ms
        result.tree_size = header.tree_size + header.record_count + 1
        for index, record in records:
            kind = record.header.kind
            grants.apply(record)
            if kind not in _RECONCILED_KINDS:
                continue
            _check_hours(result, grants, header, record)
            items = read_items_by_line(source, index, record)
            if items is None:
                result.incomplete_records += 1
                for line in get_lines(record):
                    last_incomplete[line.grant_id] = header.height
                continue
            for line, line_items in items:
                location = ItemLocation(
                    record.record_id, line.grant_id, header.height, header.time_ms
                )
                _add_line(result, exchanges, grants, record, location, line, line_items)
    for (_, exchange_id), exchange in exchanges.items():
        _check_exchange(
            result,
            exchange_id,
            exchange,
            grants,
            grace_ms=grace_ms,
            last_incomplete=last_incomplete,
        )
    result.discrepancies.sort(key=lambda discrepancy: discrepancy.height)
    return result


def _check_hours(
    result: Reconciliation, grants: GrantTracker, header: BlockHeader, record: Record
) -> None:
    """Report receipt lines whose block time is outside the grant's permitted hours."""
    for line in get_lines(record):
        hours = grants.get_limits(line).hours if isinstance(line, ReceiptLine) else None
        if hours is not None and not hours.contains(header.time_ms):
            location = ItemLocation(record.record_id, line.grant_id, header.height, header.time_ms)
            result.discrepancies.append(
                _build_discrepancy("outside-hours", b"", location, grants, f"{line.count} receipts")
            )


_RECONCILED_KINDS = ITEM_TYPES.keys() - {"exchange.denials"}


def _add_line(
    result: Reconciliation,
    exchanges: dict[tuple[bytes, bytes], _Exchange],
    grants: GrantTracker,
    record: Record,
    location: ItemLocation,
    line: ReceiptLine | SummaryLine,
    line_items: Sequence[bytes],
) -> None:
    """Validate one line's items and add them to `exchanges`, keyed by grant and exchange id."""

    def report(code: str, exchange_id: bytes, detail: str) -> None:
        result.discrepancies.append(_build_discrepancy(code, exchange_id, location, grants, detail))

    parsed: list[Item] = []
    for data in line_items:
        try:
            item = parse_item(data)
        except Malformed as error:
            report("invalid-item", b"", str(error))
            continue
        if not isinstance(item, ITEM_TYPES[record.header.kind]):
            report("invalid-item", item.exchange_id, f"a {type(item).__name__.lower()}")
            continue
        parsed.append(item)
        exchange = exchanges.setdefault((location.grant_id, item.exchange_id), _Exchange())
        match item:
            case Receipt():
                result.receipts += 1
                if exchange.receipt is not None:
                    report(
                        "receipted-twice",
                        item.exchange_id,
                        _describe_first(exchange.receipt.location),
                    )
                    continue
                exchange.receipt = _Located(item, location)
            case Acknowledgement():
                result.acknowledgements += 1
                if exchange.acknowledgement is not None:
                    report(
                        "acknowledged-twice",
                        item.exchange_id,
                        _describe_first(exchange.acknowledgement.location),
                    )
                    continue
                exchange.acknowledgement = _Located(item, location)
            case Void():
                result.voids += 1
                if exchange.void is not None:
                    report(
                        "voided-twice", item.exchange_id, _describe_first(exchange.void.location)
                    )
                    continue
                exchange.void = _Located(item, location)
    if isinstance(line, ReceiptLine):
        receipts = [item for item in parsed if isinstance(item, Receipt)]
        limits = grants.get_limits(line)
        for receipt in receipts:
            code = _check_subjects(receipt, limits)
            if code is not None:
                detail = f"{receipt.subjects} subjects, {receipt.rows} rows"
                report(code, receipt.exchange_id, detail)
        rows = sum(item.rows for item in receipts)
        size_bytes = sum(item.size_bytes for item in receipts)
        if (rows, size_bytes) != (line.rows, line.size_bytes):
            detail = (
                f"the line reports {line.rows} rows and {line.size_bytes} bytes, its items {rows} "
                f"and {size_bytes}"
            )
            report("counts-mismatch", b"", detail)


def _check_subjects(receipt: Receipt, limits: Limits) -> str | None:
    """Check a receipt against the data subject limits. Return a discrepancy code or None.

    Only one receipt is checked: counting distinct subjects across exchanges needs the provider's
    tags (`audit.reports.subject_counts`).
    """
    if limits.subjects_max and receipt.subjects > round_up_count(limits.subjects_max):
        return "too-many-subjects"
    is_limited = bool(limits.subjects_max)
    return "subjects-unreported" if is_limited and receipt.rows and not receipt.subjects else None


def _describe_first(location: ItemLocation) -> str:
    return f"the first one is in record {location.record_id.hex()}, height {location.height}"


def _check_exchange(
    result: Reconciliation,
    exchange_id: bytes,
    exchange: _Exchange,
    grants: GrantTracker,
    *,
    grace_ms: int,
    last_incomplete: dict[bytes, int],
) -> None:
    """Report the discrepancies of one exchange after the whole ledger has been read.

    Args:
        last_incomplete: For each grant, the height of its last record with missing items.
    """

    def report(code: str, location: ItemLocation, detail: str) -> None:
        result.discrepancies.append(_build_discrepancy(code, exchange_id, location, grants, detail))

    if exchange.receipt is None:
        if exchange.acknowledgement is not None:
            location = exchange.acknowledgement.location
            if location.grant_id not in last_incomplete:
                report("without-receipt", location, "")
        if exchange.void is not None and exchange.void.location.grant_id not in last_incomplete:
            report("void-without-receipt", exchange.void.location, "")
        return
    receipt, location = exchange.receipt
    may_be_incomplete = last_incomplete.get(location.grant_id, -1) >= location.height
    if exchange.acknowledgement is None:
        if exchange.void is not None:
            return
        waited_ms = result.time_ms - location.time_ms
        if waited_ms <= grace_ms:
            result.open += 1
        elif not may_be_incomplete:
            report("unacknowledged", location, f"for {waited_ms // 1000} s")
        return
    acknowledgement, ack_location = exchange.acknowledgement
    if exchange.void is not None:
        report(
            "voided-and-acknowledged",
            ack_location,
            f"{exchange.void.item.delivered_bytes} bytes were sent",
        )
    if acknowledgement.receipt_record != location.record_id:
        report(
            "receipt-mismatch", ack_location, f"the receipt is in record {location.record_id.hex()}"
        )
    if acknowledgement.request != receipt.request:
        report("request-mismatch", ack_location, "")
    if acknowledgement.response != receipt.response:
        report("response-mismatch", ack_location, "")


def _build_discrepancy(
    code: str, exchange_id: bytes, location: ItemLocation, grants: GrantTracker, detail: str
) -> Discrepancy:
    consumer, provider = grants.get_parties(location.grant_id)
    return Discrepancy(
        code=code,
        exchange_id=exchange_id,
        grant_id=location.grant_id,
        record_id=location.record_id,
        height=location.height,
        provider=provider,
        consumer=consumer,
        detail=detail,
    )
