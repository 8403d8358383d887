"""Follows each request through certified blocks, and counts it by its outcome. Performs no I/O.

A receipt alone does not mean that a request was served. It counts as served until a later record
says otherwise, and that correction applies to the minute and the application of the receipt.
`ReceiptFacts.outcome` has the rules, which the auditor's queries and the list of exchanges share.
"""

from collections import defaultdict
from collections.abc import Callable, Iterator, MutableMapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Literal, NamedTuple

from common.error_codes import RESPONSE_CODES, SERVICE_ERROR, is_failure, is_provider_fault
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

CALL_MODES = ("read", "write")
"""The modes of a service's receipts. For any other, a denial with a response code is ignored."""

Unserved = Literal["denied", "failed"]
RequestOutcome = Literal["served", "denied", "failed"]
VoidClass = Literal["denied", "failed", "has-denial"]
WriteClass = Literal["completed", "rejected", "unknown", "never-sent"]


def classify_unserved(cause: Denial | Void) -> Unserved | None:
    """Return how a request that was not served counts, or None if a void has a denial beside it."""
    if isinstance(cause, Denial):
        return _classify_code(cause.code)
    is_interruption = cause.reason in INTERRUPTIONS or cause.delivered_bytes > 0
    return _classify_code(cause.reason) if is_interruption else None


def _classify_code(code: str) -> Unserved:
    return "failed" if is_failure(code) else "denied"


def is_possible_response(code: str, write: str | None) -> bool:
    """Return whether a response code can describe a call, given its outcome if it is a write."""
    return write == "unknown" or (write is None and code == SERVICE_ERROR)


@dataclass(slots=True)
class ReceiptFacts:
    """What the records after a receipt say about its request.

    Attributes:
        void: Set only by a void that precedes any acknowledgement.
        response_code: One of `RESPONSE_CODES`, from the provider's denial of the same exchange.
    """

    void: VoidClass | None = None
    is_acknowledged: bool = False
    response_code: str | None = None
    write: WriteClass | None = None

    def add(self, follow_up: Acknowledgement | Void | Denial | WriteOutcome) -> None:
        """Take account of the next item about the exchange, in ledger order."""
        match follow_up:
            case Acknowledgement():
                self.is_acknowledged = True
            case Void() if self.void is None and not self.is_acknowledged:
                self.void = classify_unserved(follow_up) or "has-denial"
            case Denial() if self.response_code is None and follow_up.code in RESPONSE_CODES:
                self.response_code = follow_up.code
            case WriteOutcome() if self.write is None:
                self.write = "never-sent" if follow_up.was_never_sent else follow_up.outcome

    @property
    def outcome(self) -> RequestOutcome | None:
        """How the request counts, or None if a denial counts it."""
        if self.void == "has-denial":
            return None
        # A provider that restarts also voids what it had sent, if the acknowledgement is late.
        if self.void is not None and not self.is_acknowledged:
            return self.void
        if self.response_code and is_possible_response(self.response_code, self.write):
            return _classify_code(self.response_code)
        if self.write in ("unknown", "never-sent"):
            return "failed"
        return "denied" if self.write == "rejected" else "served"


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
        is_acknowledged: Whether the consumer has confirmed that the receipt's data arrived. Only
            then is there an event for a call's receipt, since the response may be an error.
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
    is_call: bool
    facts: ReceiptFacts = field(default_factory=ReceiptFacts)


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
            body = read_body(record)
            self._recount(
                self._requests.get((body.request.grant_id, body.request.exchange_id)), body
            )

    def _count_line(
        self, time_ms: int, record: Record, line: Any, items: Sequence[Item | None]
    ) -> None:
        names, kind = self._get_names(line.grant_id), record.header.kind
        if names is None:
            return
        if isinstance(line, ReceiptLine):
            if line.mode not in CALL_MODES:
                self.counts.health.append(HealthEvent(names.dataset, time_ms, receipts=line.count))
            for request in self._cache_receipts(time_ms, line, items):
                self._add(request.key, "served", 1)
        for item in items:
            match kind, item:
                case "exchange.denials", Denial() if record.header.department == names.provider:
                    self._count_denial(time_ms, line.grant_id, names.dataset, item)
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
            request = _Request(key, time_ms, line.mode in CALL_MODES)
            self._requests[line.grant_id, receipt.exchange_id] = request
            yield request

    def _count_denial(self, time_ms: int, grant_id: bytes, dataset: str, denial: Denial) -> None:
        if denial.code in RESPONSE_CODES:
            request = self._requests.get((grant_id, denial.exchange_id))
            if request is not None and request.is_call:
                self._recount(request, denial)
        else:
            key = RequestKey(time_ms // MINUTE_MS, grant_id, UNKNOWN_APPLICATION)
            self._add(key, classify_unserved(denial), min(denial.count, NUMBER_MAX))
        if is_provider_fault(denial.code):
            self.counts.health.append(HealthEvent(dataset, time_ms, denial.code))

    def _settle(
        self, time_ms: int, grant_id: bytes, dataset: str, item: Acknowledgement | Void
    ) -> None:
        """Count an acknowledgement or a void. A receipt's first is also evidence of health."""
        # An acknowledgement rarely changes a count, so it is not worth reading a whole record for.
        if isinstance(item, Void) and (grant_id, item.exchange_id) not in self._requests:
            self._reload_receipts(item.receipt_record, time_ms)
        request = self._requests.get((grant_id, item.exchange_id))
        if request is None:
            return
        was_settled = request.facts.void is not None or request.facts.is_acknowledged
        self._recount(request, item)
        if was_settled:
            return
        if isinstance(item, Void):
            if not request.is_call:
                self.counts.health.append(HealthEvent(dataset, request.receipt_ms, receipts=-1))
        elif request.facts.outcome != "failed":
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

    def _recount(
        self, request: _Request | None, follow_up: Acknowledgement | Void | Denial | WriteOutcome
    ) -> None:
        """Move a known request to the outcome that it has after a follow-up."""
        if request is None:
            return
        before = request.facts.outcome
        request.facts.add(follow_up)
        if (after := request.facts.outcome) != before:
            self._add(request.key, before, -1)
            self._add(request.key, after, 1)

    def _add(self, key: RequestKey, outcome: RequestOutcome | None, number: int) -> None:
        match outcome:
            case "served":
                self.counts.totals[key].served += number
            case "denied":
                self.counts.totals[key].denied += number
            case "failed":
                self.counts.totals[key].failed += number
