"""Usage statistics: how much data was read, by whom and for what purpose. Performs no I/O.

`UsageCounter` aggregates certified blocks by minute and grant. A node persists the counts
(`node.web.statistics.updater`) and returns them in the result types below. They match the tables of
`concordat audit sql` as follows:

| count                             | table           | aggregation                              |
|-----------------------------------|-----------------|------------------------------------------|
| `exchanges`, `rows`, `size_bytes` | `receipt_lines` | sums of `exchanges` and `*_at_most`      |
| `people`                          | `receipts`      | sum of `subjects_at_most`                |
| `people_max`                      | `receipts`      | maximum of `subjects_at_most`            |
| `fields`                          | `receipt_lines` | `exchanges`, for each field of the grant |
| `acknowledged`, `voided`          | `outcomes`      | number of rows                           |
| `violations`                      | `outcomes`      | sum of `count` of the denials, by `code` |

`served`, `denied` and `failed` come from `common.statistics.request_counter`, like the key figures.
`settled` counts the same exchanges as `acknowledged` and `voided`, but at their receipt's time.

A person who appears in two receipts is counted twice, because the ledger does not identify people.
The people in an export are not counted, only its rows.
"""

from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, fields
from typing import Any, NamedTuple

from cachetools import LRUCache

from common.error_codes import CONSENT_REQUIRED, RESPONSE_CODES, is_failure
from contracts.calendars import DAY_MS, MINUTE_MS
from contracts.exchanges import (
    Acknowledgement,
    Acknowledgements,
    Denial,
    Denials,
    Item,
    Receipt,
    ReceiptLine,
    Receipts,
    SummaryLine,
    Void,
    Voids,
)
from contracts.ledger_reader import read_item
from contracts.registry import CONTRACTS
from ledger.attachments import parse_items
from ledger.blocks import BlockHeader
from ledger.records import Record

ALL_TIME = (0, 2**62)
"""An unbounded period, in Unix milliseconds."""


COUNTED_KINDS = ("exchange.", "grant.", "emergency.")
"""Prefixes of the record kinds that are counted."""

NUMBER_MAX = 10**12
"""Cap on a number taken from a single item, since the contracts do not validate items."""

OTHER_CODE = "other"
"""Replaces a denial's code once there are too many (`node.web.statistics.writer.CODES_MAX`)."""

BLOCK_TIME_CACHE_SIZE = 20_000
"""Size of the LRU cache of receipt block times, at which acknowledgements and voids are counted."""


@dataclass(slots=True)
class Usage:
    """Counters for one or more grants over some period.

    Attributes:
        exchanges: Number of receipts.
        rows: Rows released. Like `size_bytes` and `people`, rounded up in each receipt.
        violations: Correct denials other than requests for consent. Many of them raise an alert.
        people_max: The most data subjects in a single exchange.
        fields: The number of granted fields, summed over all exchanges.
        settled: Receipts from this period that have since been acknowledged or voided.
        served, denied, failed: Requests by outcome, as in `common.statistics.metrics.Totals`.
    """

    exchanges: int = 0
    rows: int = 0
    size_bytes: int = 0
    people: int = 0
    acknowledged: int = 0
    voided: int = 0
    violations: int = 0
    people_max: int = 0
    fields: int = 0
    settled: int = 0
    served: int = 0
    denied: int = 0
    failed: int = 0

    def values(self) -> tuple[int, ...]:
        """Return the counters in field order."""
        return tuple(getattr(self, name) for name in COUNTER_NAMES)

    def plus(self, other: Usage) -> Usage:
        """Return the combined counters."""
        total = Usage(*map(sum, zip(self.values(), other.values(), strict=True)))
        total.people_max = max(self.people_max, other.people_max)
        return total

    @property
    def is_failing(self) -> bool:
        """True if requests failed and none was served. Correct denials are not failures."""
        return self.served == 0 and self.failed > 0


COUNTER_NAMES = tuple(counter.name for counter in fields(Usage))


class GrantNames(NamedTuple):
    """A grant with its parties and dataset, by which statistics are grouped.

    A provider's denials under nonexistent grants share one key, in which every string except
    `provider` is empty.

    Attributes:
        grant_id: Hexadecimal.
        dataset: "publisher/name".
    """

    grant_id: str
    consumer: str
    provider: str
    dataset: str


class Purpose(NamedTuple):
    """A purpose for which exchanges took place.

    Attributes:
        version: The grant version.
        fields: That version's fields, comma-separated.
        first_ms: Block time of the first receipt.
        last_ms: Block time of the latest receipt.
    """

    version: int
    purpose: str
    legal_basis: str
    fields: str
    first_ms: int
    last_ms: int


# Query results.


@dataclass(frozen=True, slots=True)
class GrantUsage:
    """One grant's usage in a period.

    Attributes:
        purposes: The purposes of the grant versions used in the period or, if there are none, of
            the last version used before it.
        codes: Number of denied and failed requests by code.
    """

    grant: GrantNames
    purposes: tuple[Purpose, ...]
    counts: Usage
    codes: Mapping[str, int]


@dataclass(frozen=True, slots=True)
class UsageBucket:
    """The usage in the minute or day that starts at Unix time `start_ms`."""

    start_ms: int
    counts: Usage


class GrantExports(NamedTuple):
    """Dataset exports under one grant. `rows` is an upper bound, and `last_ms` a block time."""

    last_ms: int
    grant_id: str
    exports: int
    rows: int


# Counting.


@dataclass(slots=True)
class PendingCounts:
    """The counts accumulated since the last `UsageCounter.drain`.

    Attributes:
        usage: Counters by minute since the epoch and grant.
        codes: Denials by minute, grant and code.
        purposes: Times of the first and latest receipt, by grant, version, purpose, legal basis and
            fields.
        grants: Ids of the grants that changed.
        exports: One entry for each line of export receipts.
    """

    usage: dict[tuple[int, GrantNames], Usage] = field(default_factory=dict)
    codes: dict[tuple[int, GrantNames, str], int] = field(default_factory=dict)
    purposes: dict[tuple[GrantNames, int, str, str, str], tuple[int, int]] = field(
        default_factory=dict
    )
    grants: set[bytes] = field(default_factory=set)
    exports: list[GrantExports] = field(default_factory=list)


class UsageCounter:
    """Aggregates the records of certified blocks into usage statistics.

    Args:
        get_names: Returns a grant's names, or None if the grant does not exist.
        get_block_time: Returns a record's block time in milliseconds, or None if it is unknown.
        get_fields: Returns the fields of a grant version.
    """

    def __init__(
        self,
        get_names: Callable[[bytes], GrantNames | None],
        get_block_time: Callable[[bytes], int | None],
        get_fields: Callable[[bytes, int], Sequence[str]],
    ) -> None:
        self._get_names = get_names
        self._get_block_time = get_block_time
        self._get_fields = get_fields
        self._block_times: LRUCache[bytes, int] = LRUCache(BLOCK_TIME_CACHE_SIZE)
        self._pending = PendingCounts()

    def drain(self) -> PendingCounts:
        """Return the accumulated counts and reset them."""
        counts, self._pending = self._pending, PendingCounts()
        return counts

    def count_record(self, block: BlockHeader, record: Record) -> None:
        """Count one record of a certified block, including its items if they are attached."""
        kind = record.header.kind
        if not kind.startswith(COUNTED_KINDS):
            return
        body = read_body(record)
        if not kind.startswith("exchange."):
            self._pending.grants.add(getattr(body, "grant_id", record.record_id))
            return
        for line, line_items in iter_lines(record):
            match body:
                case Receipts():
                    self._count_receipts(block, record, line, line_items)
                case Acknowledgements():
                    usage = self._get_bucket(block.time_ms, self._get_names(line.grant_id))
                    usage.acknowledged += line.count
                    self._count_settled(block, line, line_items)
                case Voids():
                    self._get_bucket(
                        block.time_ms, self._get_names(line.grant_id)
                    ).voided += line.count
                    self._count_settled(block, line, line_items)
                case Denials():
                    self._count_denials(block, record.header.department, line.grant_id, line_items)

    def _get_bucket(self, time_ms: int, names: GrantNames | None) -> Usage:
        assert names is not None, "the contracts accept no receipt without a grant"
        key = (time_ms // MINUTE_MS, names)
        return self._pending.usage.setdefault(key, Usage())

    def _count_receipts(
        self, block: BlockHeader, record: Record, line: ReceiptLine, items: Sequence[Item | None]
    ) -> None:
        names = self._get_names(line.grant_id)
        usage = self._get_bucket(block.time_ms, names)
        usage.exchanges += line.count
        usage.rows += line.rows
        usage.size_bytes += line.size_bytes
        if line.mode == "export":
            grant_id, rows = line.grant_id.hex(), min(line.rows, NUMBER_MAX)
            self._pending.exports.append(GrantExports(block.time_ms, grant_id, line.count, rows))
        people = [min(item.subjects, NUMBER_MAX) for item in items if isinstance(item, Receipt)]
        usage.people += sum(people)
        usage.people_max = max(usage.people_max, *people, 0)
        self._block_times[record.record_id] = block.time_ms
        fields = self._get_fields(line.grant_id, line.version)
        usage.fields += line.count * len(fields)
        assert names is not None
        key = (names, line.version, line.purpose, line.legal_basis, ",".join(fields))
        first_ms, _ = self._pending.purposes.get(key, (block.time_ms, 0))
        self._pending.purposes[key] = (first_ms, block.time_ms)

    def _count_settled(
        self, block: BlockHeader, line: SummaryLine, items: Sequence[Item | None]
    ) -> None:
        """Count acknowledged or voided exchanges at their receipt's time, or else this block's."""
        times = Counter(
            min(block.time_ms, self._cached_block_time(item.receipt_record) or block.time_ms)
            for item in items
            if isinstance(item, Acknowledgement | Void)
        )
        times[block.time_ms] += line.count - times.total()
        names = self._get_names(line.grant_id)
        for time_ms, number in times.items():
            self._get_bucket(time_ms, names).settled += number

    def _cached_block_time(self, record_id: bytes) -> int | None:
        """Return a record's block time. It is usually cached, as acknowledgements follow soon."""
        time_ms = self._block_times.get(record_id)
        if time_ms is None:
            time_ms = self._get_block_time(record_id)
            if time_ms is not None:
                self._block_times[record_id] = time_ms
        return time_ms

    def _count_denials(
        self,
        block: BlockHeader,
        provider: str,
        grant_id: bytes,
        items: Sequence[Item | None],
    ) -> None:
        """Count denials. A grant of another provider is treated as nonexistent."""
        names = self._get_names(grant_id)
        if names is None or names.provider != provider:
            names = GrantNames("", "", provider, "")
        denials = [(item.code, item.count) for item in items if isinstance(item, Denial)]
        for code, number in denials:
            number = min(number, NUMBER_MAX)
            usage = self._get_bucket(block.time_ms, names)
            if not is_failure(code) and code not in (CONSENT_REQUIRED, *RESPONSE_CODES):
                usage.violations += number
            key = (block.time_ms // MINUTE_MS, names, code)
            self._pending.codes[key] = self._pending.codes.get(key, 0) + number


def read_body(record: Record) -> Any:
    """Decode the body of a record that the ledger has accepted."""
    return CONTRACTS[record.header.kind].body.reread(bytes(record.header.body))


def iter_lines(record: Record) -> Iterator[tuple[Any, list[Item | None]]]:
    """Yield each line of an exchange record with its items, if they are attached."""
    items: Sequence[bytes] = () if record.attached is None else parse_items(record.attached)
    start = 0
    for line in read_body(record).lines:
        yield line, [read_item(data) for data in items[start : start + line.count]]
        start += line.count


def day_of(minute: int, offset_ms: int) -> int:
    """Convert a minute since the epoch to a local day since the epoch, given the UTC offset."""
    return (minute * MINUTE_MS + offset_ms) // DAY_MS
