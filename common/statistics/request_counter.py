"""Follows each request through certified blocks, and counts it by its outcome. Performs no I/O.

A receipt alone does not mean that a request was served. It counts as served until a void or a
write's outcome says otherwise, and that correction applies to the minute of the receipt:

| on the ledger                                             | counted as                      |
|-----------------------------------------------------------|---------------------------------|
| a receipt                                                 | served                          |
| a denial                                                  | denied or failed, by its code   |
| a voided receipt with a denial, as for a missing consent  | only the denial                 |
| a receipt that is voided because delivery was interrupted | denied or failed, by its reason |
| a write whose error response was delivered                | denied if rejected, else failed |
"""

from collections import defaultdict
from collections.abc import Callable, Iterator, MutableMapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Literal, NamedTuple

from common.error_codes import is_failure, is_provider_fault
from common.statistics.metrics import Totals
from common.statistics.usage_stats import NUMBER_MAX, GrantNames, iter_lines, read_body
from contracts.calendars import MINUTE_MS
from contracts.exchanges import Acknowledgement, Denial, Item, Receipt, ReceiptLine, Void
from contracts.writes import WriteOutcome
from ledger.blocks import BlockHeader
from ledger.records import Record

INTERRUPTIONS = (
    "cancelled",
    "not-ready",
    "out-of-service",
    "provider-restarted",
    "release-window-expired",
)
"""The reasons for a void that has no denial beside it. Nor has any void after the first byte."""

UNKNOWN_APPLICATION = "*"
"""Stands for the application of a denial, which the ledger does not name."""


Unserved = Literal["denied", "failed"]


def classify_unserved(cause: Denial | Void | WriteOutcome) -> Unserved | None:
    """Return how a request that was not served counts, or None if another record counts it."""
    match cause:
        case Denial():
            is_denied = not is_failure(cause.code)
        case Void() if cause.reason in INTERRUPTIONS or cause.delivered_bytes:
            is_denied = not is_failure(cause.reason)
        case WriteOutcome() if cause.response is not None:
            is_denied = cause.outcome == "rejected"
        case _:
            return None
    return "denied" if is_denied else "failed"


class RequestKey(NamedTuple):
    """What requests are grouped by. The minute counts from 1970, and no application is ""."""

    minute: int
    grant_id: bytes
    application: str


class HealthEvent(NamedTuple):
    """Evidence of whether a dataset can be served.

    Attributes:
        time_ms: The block time of the fault or the receipt.
        fault: The code of a fault (`is_provider_fault`), or None for receipts.
        receipts: The number of new receipts, or -1 if one was voided. A request for consent has a
            receipt too, but does not show that the source works.
        is_acknowledged: Whether the consumer has confirmed that the receipt's data arrived.
    """

    dataset: str
    time_ms: int
    fault: str | None = None
    receipts: int = 0
    is_acknowledged: bool = False


@dataclass(slots=True)
class RequestCounts:
    """What a `RequestCounter` has counted.

    Attributes:
        totals: Increments, which are negative where they correct an earlier minute.
        health: In ledger order.
    """

    totals: defaultdict[RequestKey, Totals] = field(default_factory=lambda: defaultdict(Totals))
    health: list[HealthEvent] = field(default_factory=list)


@dataclass(slots=True)
class _Request:
    key: RequestKey
    receipt_ms: int
    is_served: bool = True
    is_settled: bool = False


ReceiptCache = MutableMapping[tuple[bytes, bytes], _Request]
"""Recent receipts by grant id and exchange id."""


class RequestCounter:
    """Aggregates the records of certified blocks into `Totals`.

    Args:
        get_names: Returns a grant's names, or None if the grant does not exist.
        get_record: Returns a record's block time and the record with its attachment, or None.
        receipts: A bounded cache, to be passed on to the counter of the following blocks.
    """

    def __init__(
        self,
        get_names: Callable[[bytes], GrantNames | None],
        get_record: Callable[[bytes], tuple[int, Record] | None],
        receipts: ReceiptCache,
    ) -> None:
        self._get_names = get_names
        self._get_record = get_record
        self._requests = receipts
        self._reloaded_records: set[bytes] = set()
        self.counts = RequestCounts()

    def count_record(self, block: BlockHeader, record: Record) -> None:
        """Count one record of a certified block."""
        kind, time_ms = record.header.kind, block.time_ms
        if kind.startswith("exchange."):
            for line, items in iter_lines(record):
                self._count_line(time_ms, record, line, items)
        elif kind == "write.outcome":
            self._count_write(read_body(record))

    def _count_line(
        self, time_ms: int, record: Record, line: Any, items: Sequence[Item | None]
    ) -> None:
        names, kind = self._get_names(line.grant_id), record.header.kind
        if names is None:
            return
        if isinstance(line, ReceiptLine):
            self.counts.health.append(HealthEvent(names.dataset, time_ms, receipts=line.count))
            for request in self._cache_receipts(time_ms, line, items):
                self.counts.totals[request.key].served += 1
        for item in items:
            match kind, item:
                case "exchange.denials", Denial() if record.header.department == names.provider:
                    key = RequestKey(time_ms // MINUTE_MS, line.grant_id, UNKNOWN_APPLICATION)
                    self._count_unserved(key, item, min(item.count, NUMBER_MAX))
                    if is_provider_fault(item.code):
                        self.counts.health.append(HealthEvent(names.dataset, time_ms, item.code))
                case "exchange.voids", Void():
                    self._settle(time_ms, line.grant_id, names.dataset, item)
                case "exchange.acknowledgements", Acknowledgement():
                    self._settle(time_ms, line.grant_id, names.dataset, item)

    def _cache_receipts(
        self, time_ms: int, line: ReceiptLine, items: Sequence[Item | None]
    ) -> Iterator[_Request]:
        """Cache the receipts of a line, and yield those that were not cached yet."""
        for receipt in items:
            if not isinstance(receipt, Receipt):
                continue
            if (line.grant_id, receipt.exchange_id) in self._requests:
                continue
            key = RequestKey(time_ms // MINUTE_MS, line.grant_id, receipt.application or "")
            request = _Request(key, time_ms)
            self._requests[line.grant_id, receipt.exchange_id] = request
            yield request

    def _settle(
        self, time_ms: int, grant_id: bytes, dataset: str, item: Acknowledgement | Void
    ) -> None:
        """Count a receipt's first acknowledgement or void."""
        # An acknowledgement changes no count, so it is not worth reading a whole record for.
        if isinstance(item, Void) and (grant_id, item.exchange_id) not in self._requests:
            self._reload_receipts(item.receipt_record, time_ms)
        request = self._requests.get((grant_id, item.exchange_id))
        if request is None or request.is_settled:
            return
        request.is_settled = True
        if isinstance(item, Void):
            self._uncount(request)
            self.counts.health.append(HealthEvent(dataset, request.receipt_ms, receipts=-1))
            self._count_unserved(request.key, item, 1)
        else:
            event = HealthEvent(dataset, request.receipt_ms, receipts=1, is_acknowledged=True)
            if self.counts.health[-1:] != [event]:
                self.counts.health.append(event)

    def _reload_receipts(self, record_id: bytes, now_ms: int) -> None:
        """Read the receipts of an earlier record back into the cache."""
        found = None if record_id in self._reloaded_records else self._get_record(record_id)
        self._reloaded_records.add(record_id)
        if found is not None and found[0] < now_ms and found[1].header.kind == "exchange.receipts":
            for line, items in iter_lines(found[1]):
                list(self._cache_receipts(found[0], line, items))

    def _count_write(self, body: WriteOutcome) -> None:
        # The receipt of a write is certified just before its request.
        request = self._requests.get((body.request.grant_id, body.request.exchange_id))
        if request is not None and body.outcome != "completed":
            self._uncount(request)
            if classify_unserved(body) is not None:  # otherwise a denial or a void counts it
                request.is_settled = True
                self._count_unserved(request.key, body, 1)

    def _uncount(self, request: _Request) -> None:
        if request.is_served:
            request.is_served = False
            self.counts.totals[request.key].served -= 1

    def _count_unserved(
        self, key: RequestKey, cause: Denial | Void | WriteOutcome, number: int
    ) -> None:
        match classify_unserved(cause):
            case "denied":
                self.counts.totals[key].denied += number
            case "failed":
                self.counts.totals[key].failed += number
