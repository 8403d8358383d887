"""Comparison of both halves of every exchange: receipts, acknowledgements, voids. Pure.

A provider's receipt tells what it sent, a consumer's acknowledgement what it received. Both contain
the same commitments. So anybody with the ledger's attachments finds every exchange in which they
differ. Such a difference is a *gap*: a reason to ask both sides, but no proof of guilt.

    receipt ── acknowledgement      complete
            ── void                 taken back: nothing, or not all of it, was sent
            ── neither, in time     open
            ── neither, too late    a gap

An exchange belongs to its grant. An item with its id under another grant does not count for it.

Records whose items are missing cannot be compared. They are counted apart, and an exchange
that one of them might complete is not called a gap.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field

from audit.evidence.forks import KeyValueReader
from audit.ledger_reader import ITEM_OF, Grants, ItemPlace, blocks, items_of, lines
from contracts.exchanges import (
    Acknowledgement,
    Item,
    Line,
    Receipt,
    ReceiptLine,
    Void,
    parse_item,
)
from contracts.limits import Limits, round_up_count
from contracts.refusals import Explanation
from ledger.blocks import BlockHeader
from ledger.errors import Malformed
from ledger.records import Record

GRACE_MS = 3_600_000
"""Default time within which an acknowledgement is expected, in milliseconds of block time."""

_ASK = "Ask both sides for what they kept; each holds the blindings that open the commitments."

GAPS: dict[str, Explanation] = {
    "unacknowledged": Explanation(
        "The provider wrote a receipt. The consumer did not confirm the exchange in time.", _ASK
    ),
    "without-receipt": Explanation(
        "The consumer acknowledged it; the ledger has no receipt of it.", _ASK
    ),
    "other-request": Explanation("Receipt and acknowledgement are of different requests.", _ASK),
    "other-response": Explanation("Receipt and acknowledgement are of different contents.", _ASK),
    "other-receipt": Explanation(
        "The acknowledgement names another record than the receipt's.", _ASK
    ),
    "receipted-twice": Explanation("The provider receipted one exchange twice.", _ASK),
    "acknowledged-twice": Explanation("The consumer acknowledged one exchange twice.", _ASK),
    "voided-and-acknowledged": Explanation(
        "The provider took it back; the consumer acknowledged it.", _ASK
    ),
    "voided-twice": Explanation(
        "The provider took one exchange back twice.",
        "Ask the provider: the grant's counts of what was taken back are too high.",
    ),
    "void-without-receipt": Explanation(
        "The provider took back an exchange that it never receipted.", _ASK
    ),
    "other-counts": Explanation("A line's rows or bytes are not the sum of its items'.", _ASK),
    "wrong-item": Explanation(
        "The record has an item that cannot be read, or that is of the wrong kind.", _ASK
    ),
    "outside-hours": Explanation(
        "The receipts stand outside the hours that their grant allows.",
        "Run `concordat audit verify`: no honest majority makes such a block. Ask the provider.",
    ),
    "too-many-subjects": Explanation(
        "One exchange was about more data subjects than its grant allows in all.",
        "Ask the provider: its node should have refused it before the receipt.",
    ),
    "subjects-unsaid": Explanation(
        "Rows under a grant that limits data subjects, and the receipt counts none.",
        "Ask the provider whom it was about; its limit cannot be checked.",
    ),
}
"""Codes of gaps, with their meaning."""


@dataclass(frozen=True, slots=True)
class Gap:
    """One exchange whose halves do not fit.

    height: of the record that shows it. exchange_id: 32 bytes, or empty if the gap concerns a line
    of a record. grant_id: of that line.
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
        assert self.code in GAPS, f"{self.code} is not in the table of gaps"


@dataclass(slots=True)
class Reconciliation:
    """The result of the comparison, up to the ledger's last block.

    receipts, acknowledgements, voids: items. open: receipts still within their grace. unheld:
    records whose items are missing. gaps: in the order of the ledger.
    """

    height: int = 0
    tree_size: int = 0
    time_ms: int = 0
    receipts: int = 0
    acknowledgements: int = 0
    voids: int = 0
    open: int = 0
    unheld: int = 0
    gaps: list[Gap] = field(default_factory=list)


@dataclass(slots=True)
class _Exchange:
    """The known halves of one exchange."""

    receipt: tuple[Receipt, ItemPlace] | None = None
    acknowledgement: tuple[Acknowledgement, ItemPlace] | None = None
    void: tuple[Void, ItemPlace] | None = None


def reconcile(source: KeyValueReader, *, grace_ms: int = GRACE_MS) -> Reconciliation:
    """Compare both halves of every exchange in a ledger. Raises Malformed if it lacks a block.

    grace_ms: how long a receipt may wait for its acknowledgement, by the ledger's own time.
    """
    found = Reconciliation()
    exchanges: dict[tuple[bytes, bytes], _Exchange] = {}
    grants = Grants()
    last_unheld: dict[bytes, int] = {}
    for header, records in blocks(source):
        found.height, found.time_ms = header.height, header.time_ms
        found.tree_size = header.tree_size + header.record_count + 1
        for index, record in records:
            kind = record.header.kind
            grants.learn(record)
            if kind not in _HALVES:
                continue
            _check_hours(found, grants, header, record)
            items = items_of(source, index, record)
            if items is None:
                found.unheld += 1
                for line in lines(record):
                    last_unheld[line.grant_id] = header.height
                continue
            for line, part in items:
                place = ItemPlace(record.record_id, line.grant_id, header.height, header.time_ms)
                _take(found, exchanges, grants, record, place, line, part)
    for (_, exchange_id), halves in exchanges.items():
        _judge(found, exchange_id, halves, grants, grace_ms=grace_ms, last_unheld=last_unheld)
    found.gaps.sort(key=lambda gap: gap.height)
    return found


def _check_hours(
    found: Reconciliation, grants: Grants, header: BlockHeader, record: Record
) -> None:
    """Add a gap for receipts outside the hours that their grant allows, by the block's time."""
    for line in lines(record):
        hours = grants.limits(line).hours if isinstance(line, ReceiptLine) else None
        if hours is not None and not hours.contains(header.time_ms):
            place = ItemPlace(record.record_id, line.grant_id, header.height, header.time_ms)
            found.gaps.append(_gap("outside-hours", b"", place, grants, f"{line.count} receipts"))


_HALVES = ITEM_OF.keys() - {"exchange.denials"}


def _take(
    found: Reconciliation,
    exchanges: dict[tuple[bytes, bytes], _Exchange],
    grants: Grants,
    record: Record,
    place: ItemPlace,
    line: ReceiptLine | Line,
    part: Sequence[bytes],
) -> None:
    """Add one line's items to `exchanges`, which is keyed by grant and exchange id."""

    def gap(code: str, exchange_id: bytes, detail: str) -> None:
        found.gaps.append(_gap(code, exchange_id, place, grants, detail))

    parsed: list[Item] = []
    for data in part:
        try:
            item = parse_item(data)
        except Malformed as error:
            gap("wrong-item", b"", str(error))
            continue
        if not isinstance(item, ITEM_OF[record.header.kind]):
            gap("wrong-item", item.exchange_id, f"a {type(item).__name__.lower()}")
            continue
        parsed.append(item)
        halves = exchanges.setdefault((place.grant_id, item.exchange_id), _Exchange())
        match item:
            case Receipt():
                found.receipts += 1
                if halves.receipt is not None:
                    gap("receipted-twice", item.exchange_id, _also(halves.receipt[1]))
                    continue
                halves.receipt = (item, place)
            case Acknowledgement():
                found.acknowledgements += 1
                if halves.acknowledgement is not None:
                    gap("acknowledged-twice", item.exchange_id, _also(halves.acknowledgement[1]))
                    continue
                halves.acknowledgement = (item, place)
            case Void():
                found.voids += 1
                if halves.void is not None:
                    gap("voided-twice", item.exchange_id, _also(halves.void[1]))
                    continue
                halves.void = (item, place)
    if isinstance(line, ReceiptLine):
        receipts = [item for item in parsed if isinstance(item, Receipt)]
        limits = grants.limits(line)
        for receipt in receipts:
            fault = _subjects_fault(receipt, limits)
            if fault is not None:
                gap(fault, receipt.exchange_id, f"{receipt.subjects} subjects, {receipt.rows} rows")
        rows = sum(item.rows for item in receipts)
        size_bytes = sum(item.size_bytes for item in receipts)
        if (rows, size_bytes) != (line.rows, line.size_bytes):
            detail = (
                f"the line says {line.rows} rows and {line.size_bytes} bytes, "
                f"its items {rows} and {size_bytes}"
            )
            gap("other-counts", b"", detail)


def _subjects_fault(receipt: Receipt, limits: Limits) -> str | None:
    """Check a receipt against the limits on data subjects, as far as it states them.

    Returns the code of a gap, or None. Only the provider's tags show if several exchanges were
    about the same subjects.
    """
    if limits.subjects_max and receipt.subjects > round_up_count(limits.subjects_max):
        return "too-many-subjects"
    limited = bool(limits.subjects_max or limits.subjects_named)
    return "subjects-unsaid" if limited and receipt.rows and not receipt.subjects else None


def _also(place: ItemPlace) -> str:
    return f"the first one is in record {place.record_id.hex()}, height {place.height}"


def _judge(
    found: Reconciliation,
    exchange_id: bytes,
    halves: _Exchange,
    grants: Grants,
    *,
    grace_ms: int,
    last_unheld: dict[bytes, int],
) -> None:
    """Find the gaps of one exchange once all its halves are known.

    last_unheld: height of each grant's last record whose items are missing.
    """

    def gap(code: str, place: ItemPlace, detail: str) -> None:
        found.gaps.append(_gap(code, exchange_id, place, grants, detail))

    if halves.receipt is None:
        if halves.acknowledgement is not None:
            place = halves.acknowledgement[1]
            if place.grant_id not in last_unheld:
                gap("without-receipt", place, "")
        if halves.void is not None and halves.void[1].grant_id not in last_unheld:
            gap("void-without-receipt", halves.void[1], "")
        return
    receipt, place = halves.receipt
    is_unheld = last_unheld.get(place.grant_id, -1) >= place.height
    if halves.acknowledgement is None:
        if halves.void is not None:
            return
        waited_ms = found.time_ms - place.time_ms
        if waited_ms <= grace_ms:
            found.open += 1
        elif not is_unheld:
            gap("unacknowledged", place, f"since {waited_ms // 1000} s")
        return
    said, where = halves.acknowledgement
    if halves.void is not None:
        gap("voided-and-acknowledged", where, f"{halves.void[0].delivered_bytes} bytes went out")
    if said.receipt_record != place.record_id:
        gap("other-receipt", where, f"the receipt is in record {place.record_id.hex()}")
    if said.request != receipt.request:
        gap("other-request", where, "")
    if said.response != receipt.response:
        gap("other-response", where, "")


def _gap(code: str, exchange_id: bytes, place: ItemPlace, grants: Grants, detail: str) -> Gap:
    consumer, provider = grants.of(place.grant_id)
    return Gap(
        code=code,
        exchange_id=exchange_id,
        grant_id=place.grant_id,
        record_id=place.record_id,
        height=place.height,
        provider=provider,
        consumer=consumer,
        detail=detail,
    )
