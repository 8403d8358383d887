"""Tallies: how much was read, by whom and for which purpose, counted from certified blocks. Pure.

`UsageCounter` counts whole blocks, minute by minute and grant by grant. A node keeps the counts in
a file (`node.tasks.usage_stats`) and answers with the shapes below. The tables of
`concordat audit sql` count the same:

| count                             | table           | how                                      |
|-----------------------------------|-----------------|------------------------------------------|
| `exchanges`, `rows`, `size_bytes` | `receipt_lines` | sums of the columns with these names     |
| `people`                          | `receipts`      | sum of `subjects`                        |
| `people_most`                     | `receipts`      | greatest of `subjects`                   |
| `fields`                          | `receipt_lines` | `exchanges`, for each field of the grant |
| `acknowledged`, `voided`          | `halves`        | number of rows                           |
| `denied`, `failed`                | `halves`        | sum of `count` of the denials, by `code` |

`settled` has the same exchanges as `acknowledged` and `voided`, each at the time of its receipt.

A person of two receipts counts as two people: the ledger does not tell persons apart.
A request is `denied` if a rule of the ledger refused it, and `failed` if the provider could not
serve it.
"""

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, fields
from typing import NamedTuple

from cachetools import LRUCache

from audit.ledger_reader import read_item
from contracts.calendars import DAY_MS, MINUTE_MS
from contracts.exchanges import (
    Acknowledgement,
    Acknowledgements,
    Denial,
    Denials,
    Item,
    Line,
    Receipt,
    ReceiptLine,
    Receipts,
    Void,
    Voids,
)
from contracts.refusals import REFUSALS
from contracts.registry import CONTRACTS
from ledger.attachments import parse_items
from ledger.blocks import BlockHeader
from ledger.records import Record

COUNTED = ("exchange.", "grant.", "emergency.")
"""Beginnings of the kinds of records that are counted."""


NUMBER_MAX = 10**12
"""Limit of a number that a single item states. Nobody checks such a number."""

OTHER = "other"
"""The code of denials whose own code is one too many (`node.tasks.usage_stats.CODES_MAX`)."""

TIMES_KEPT = 20_000
"""Limit of the receipts' records whose times are remembered for their acknowledgements."""


@dataclass(slots=True)
class Usage:
    """Counts of one grant, or of several, in some span of time.

    exchanges: receipts. rows, size_bytes, people: as receipts round them up. acknowledged, voided:
    exchanges. denied: requests that a rule refused. failed: requests that the provider could not
    serve. receipt_ms: the sum of the times from the making of a receipt to its block, one for each
    exchange; the ledger does not say when the consumer asked. timed: acknowledgements whose receipt
    was found. acknowledge_ms: the sum of their times from the receipt's block to their own.
    people_most: the people of the exchange that was about most. fields: the granted fields of each
    exchange, together. settled: receipts of this time that were acknowledged or voided since.
    """

    exchanges: int = 0
    rows: int = 0
    size_bytes: int = 0
    people: int = 0
    acknowledged: int = 0
    voided: int = 0
    denied: int = 0
    failed: int = 0
    receipt_ms: int = 0
    timed: int = 0
    acknowledge_ms: int = 0
    people_most: int = 0
    fields: int = 0
    settled: int = 0

    def values(self) -> tuple[int, ...]:
        """Return the counts in the order of their fields."""
        return tuple(getattr(self, name) for name in COUNTS)

    def plus(self, other: "Usage") -> "Usage":
        """Return the counts of both together."""
        total = Usage(*map(sum, zip(self.values(), other.values(), strict=True)))
        total.people_most = max(self.people_most, other.people_most)
        return total

    @property
    def stands_still(self) -> bool:
        """True if there were requests, and none of them got a receipt."""
        return self.exchanges == 0 and self.denied + self.failed > 0

    @property
    def unanswered(self) -> int:
        """The number of requests that ended without data."""
        return self.denied + self.failed + self.voided

    @property
    def mean_receipt_ms(self) -> int | None:
        """The mean time to a certified receipt, or None without any."""
        return self.receipt_ms // self.exchanges if self.exchanges else None

    @property
    def mean_acknowledge_ms(self) -> int | None:
        """The mean time from a receipt to its acknowledgement, or None without any."""
        return self.acknowledge_ms // self.timed if self.timed else None

    @property
    def mean_answer_ms(self) -> int | None:
        """The mean time from the making of a receipt until the consumer has the data, or None
        without any."""
        if self.mean_receipt_ms is None:
            return None
        return self.mean_receipt_ms + (self.mean_acknowledge_ms or 0)


COUNTS = tuple(each.name for each in fields(Usage))


class GrantNames(NamedTuple):
    """One line between two departments: a grant.

    grant_id: in hexadecimal. dataset: publisher/name. A provider's denials under grants that do not
    exist are one line, with empty texts for all but the provider.
    """

    grant_id: str
    consumer: str
    provider: str
    dataset: str


class Purpose(NamedTuple):
    """A purpose for which exchanges took place.

    version: of the grant. fields: of that version, separated by commas. first_ms, last_ms: the
    blocks' times of its first and newest receipts.
    """

    version: int
    purpose: str
    legal_basis: str
    fields: str
    first_ms: int
    last_ms: int


# Answers.


@dataclass(frozen=True, slots=True)
class Use:
    """The use of one line in a period.

    purposes: of versions that were in use in the period; of the last one before it, if none was.
    codes: number of denied and failed requests by code.
    """

    line: GrantNames
    purposes: tuple[Purpose, ...]
    tally: Usage
    codes: Mapping[str, int]


@dataclass(frozen=True, slots=True)
class UsageAt:
    """The counts of one minute or day. start_ms: Unix time of its beginning."""

    start_ms: int
    tally: Usage


@dataclass(frozen=True, slots=True)
class Change:
    """One line in two periods. Neither tally is None; one of them may be all zero."""

    line: GrantNames
    before: Usage
    after: Usage


@dataclass(frozen=True, slots=True)
class GrantUse:
    """A grant in a period in which it could be used, or was. service: the purpose in words."""

    line: GrantNames
    service: str
    tally: Usage


# Counting.


@dataclass(slots=True)
class NewCounts:
    """The counts since they were taken last, for each minute and line.

    tallies: by minute since 1970. codes: likewise, with the code. purposes: by line, version,
    purpose, legal basis and fields, with the times of the first and the newest receipt. grants: ids
    of those that changed.
    """

    tallies: dict[tuple[int, GrantNames], Usage] = field(default_factory=dict)
    codes: dict[tuple[int, GrantNames, str], int] = field(default_factory=dict)
    purposes: dict[tuple[GrantNames, int, str, str, str], tuple[int, int]] = field(
        default_factory=dict
    )
    grants: set[bytes] = field(default_factory=set)


class UsageCounter:
    """A counter of certified blocks.

    line_of(grant_id): returns the line of a grant, or None if there is no such grant.
    time_of(record_id): returns the time of a record's block in milliseconds, or None if the ledger
    does not have the record. fields_of(grant_id, version): returns the fields of a grant's version.
    """

    def __init__(
        self,
        line_of: Callable[[bytes], GrantNames | None],
        time_of: Callable[[bytes], int | None],
        fields_of: Callable[[bytes, int], Sequence[str]],
    ) -> None:
        self._line_of = line_of
        self._time_of = time_of
        self._fields_of = fields_of
        self._times: LRUCache[bytes, int] = LRUCache(TIMES_KEPT)
        self._counted = NewCounts()

    def take(self) -> NewCounts:
        """Return what was counted since the last call."""
        taken, self._counted = self._counted, NewCounts()
        return taken

    def record(self, block: BlockHeader, record: Record) -> None:
        """Count a record of a certified block. attached: its items, if they are held."""
        kind = record.header.kind
        if not kind.startswith(COUNTED):
            return
        body = CONTRACTS[kind].body.reread(bytes(record.header.body))
        if not kind.startswith("exchange."):
            self._counted.grants.add(getattr(body, "grant_id", record.record_id))
            return
        items: Sequence[bytes] = () if record.attached is None else parse_items(record.attached)
        start = 0
        for line in body.lines:
            own = [read_item(data) for data in items[start : start + line.count]]
            start += line.count
            match body:
                case Receipts():
                    self._receipts(block, record, line, own)
                case Acknowledgements():
                    self._acknowledgements(block, line.grant_id, line.count, own)
                    self._settled(block, line, own)
                case Voids():
                    self._tally(block.time_ms, self._line_of(line.grant_id)).voided += line.count
                    self._settled(block, line, own)
                case Denials():
                    self._denials(block, record.header.department, line.grant_id, own)

    def _tally(self, time_ms: int, line: GrantNames | None) -> Usage:
        assert line is not None, "contracts take no receipt without a grant"
        place = (time_ms // MINUTE_MS, line)
        return self._counted.tallies.setdefault(place, Usage())

    def _receipts(
        self, block: BlockHeader, record: Record, line: ReceiptLine, items: Sequence[Item | None]
    ) -> None:
        known = self._line_of(line.grant_id)
        tally = self._tally(block.time_ms, known)
        tally.exchanges += line.count
        tally.rows += line.rows
        tally.size_bytes += line.size_bytes
        people = [min(each.subjects, NUMBER_MAX) for each in items if isinstance(each, Receipt)]
        tally.people += sum(people)
        tally.people_most = max(tally.people_most, *people, 0)
        tally.receipt_ms += line.count * max(0, block.time_ms - record.header.created_ms)
        self._times[record.record_id] = block.time_ms
        fields = self._fields_of(line.grant_id, line.version)
        tally.fields += line.count * len(fields)
        assert known is not None
        place = (known, line.version, line.purpose, line.legal_basis, ",".join(fields))
        first_ms, _ = self._counted.purposes.get(place, (block.time_ms, 0))
        self._counted.purposes[place] = (first_ms, block.time_ms)

    def _acknowledgements(
        self, block: BlockHeader, grant_id: bytes, count: int, items: Sequence[Item | None]
    ) -> None:
        tally = self._tally(block.time_ms, self._line_of(grant_id))
        tally.acknowledged += count
        for each in items:
            if isinstance(each, Acknowledgement):
                receipt_ms = self._time(each.receipt_record)
                if receipt_ms is not None:
                    tally.timed += 1
                    # An acknowledgement may name any record, also a later one.
                    tally.acknowledge_ms += max(0, block.time_ms - receipt_ms)

    def _settled(self, block: BlockHeader, line: Line, items: Sequence[Item | None]) -> None:
        """Count acknowledged or voided exchanges at the time of their receipts, or of this block if
        a receipt is not found."""
        times = Counter(
            min(block.time_ms, self._time(each.receipt_record) or block.time_ms)
            for each in items
            if isinstance(each, Acknowledgement | Void)
        )
        times[block.time_ms] += line.count - times.total()
        known = self._line_of(line.grant_id)
        for time_ms, number in times.items():
            self._tally(time_ms, known).settled += number

    def _time(self, record_id: bytes) -> int | None:
        """Return the time of a record's block. Receipts are usually acknowledged soon."""
        known = self._times.get(record_id)
        if known is None:
            known = self._time_of(record_id)
            if known is not None:
                self._times[record_id] = known
        return known

    def _denials(
        self,
        block: BlockHeader,
        provider: str,
        grant_id: bytes,
        items: Sequence[Item | None],
    ) -> None:
        """Count denials. Those of another department's grants count as if there were no grant."""
        line = self._line_of(grant_id)
        if line is None or line.provider != provider:
            line = GrantNames("", "", provider, "")
        found = [(each.code, each.count) for each in items if isinstance(each, Denial)]
        for code, number in found:
            number = min(number, NUMBER_MAX)
            tally = self._tally(block.time_ms, line)
            if code in REFUSALS:
                tally.denied += number
            else:
                tally.failed += number
            place = (block.time_ms // MINUTE_MS, line, code)
            self._counted.codes[place] = self._counted.codes.get(place, 0) + number


def day_of(minute: int, offset_ms: int) -> int:
    """Return the local day of a minute, both numbered since 1970. offset_ms: ahead of UTC."""
    return (minute * MINUTE_MS + offset_ms) // DAY_MS
