"""Bulk import of external exchanges and their acknowledgements.

A department that keeps its existing gateway streams its exchanges as entries. The entries are
batched, and each batch becomes a record. The stream is read no faster than its records are
certified (backpressure).

Imports are idempotent. A journal lists the imported exchanges by id, and stores each batch before
it is submitted. After a crash or a lost connection the client resends its stream, from the
beginning or from any position. Duplicates are counted and not written twice. The node that recorded
an exchange refuses a different one with the same id. A rejected batch is retried in parts, so that
one bad entry delays no other.

Before an import, a node scans the ledger for imports by the department's other nodes. A signed
batch can still reach the ledger until it expires, so a client must wait two minutes before it
resends a stream to a different node.
"""

import asyncio
import contextlib
import time
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import AsyncIterator, Callable, Collection, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import groupby
from operator import attrgetter
from typing import Any
from weakref import WeakValueDictionary

import msgspec

from contracts.catalogue import get_dataset
from contracts.exchanges import (
    LINES_MAX,
    TOTAL_MAX,
    Acknowledgement,
    Acknowledgements,
    Item,
    Receipt,
    Receipts,
    build_acknowledgement,
    parse_item,
)
from contracts.external_exchanges import EXTERNAL_ID_SUFFIX, Report, encode_external_exchange
from contracts.grants import Grant, get_grant
from contracts.limits import Counts
from contracts.refusals import Refusal
from contracts.state import receipts_list
from ledger import store_keys
from ledger.attachments import attachment_error, parse_items
from ledger.blocks import parse_any_leaf
from ledger.codec import encode, encode_for_peer
from ledger.errors import Malformed
from ledger.records import Record, RecordLeaf, parse_record, record_of_leaf
from ledger.store_keys import find_header, find_record, hash_key
from ledger.tree import leaf_hashes, root_of
from ledger.types import LeafIndex
from node.alarms import Alarm
from node.gateway.exchange.batcher import (
    ACTOR,
    ATTEMPTS_MAX,
    ReceiptTerms,
    build_grant_line,
    predict_rejections,
)
from node.gateway.exchange.errors import ExchangeRefused
from node.gateway.exchange.external.bulk_journal import BulkJournal
from node.gateway.exchange.external_receipts import (
    ExternalAccess,
    PreparedReceipt,
    ReceiptPreparer,
    convert_subjects,
    resolve_access,
)
from node.gateway.exchange.receipt_lookup import read_items
from node.gateway.exchange.vault import Vault
from node.replication.credentials.record_signer import RecordSigner, UnsignedRecord
from node.replication.replica import ports
from node.replication.runtime.node import Node, OutcomeUnknown
from node.system.threads import in_thread

BATCH_ITEMS_MAX = 2_000
"""Maximum number of items per record. Their openings are encrypted in one loop iteration."""

IN_FLIGHT_MAX = 2
"""Maximum number of a stream's batches that are in flight while the next one is being filled."""

REFUSALS_LISTED_MAX = 1_000
"""Maximum number of refused entries that a response lists. The rest are only counted."""

TIME_SLICE_S = 5.0
"""How long one stream is read, however slow it is, before it yields to waiting streams."""

SCAN_STEP_LEAVES = 50_000
"""Number of ledger leaves to scan before the scan position is saved."""

RETRY_S = 0.1
"""Delay before the read barrier is retried when there is no leader."""

TIMEOUT_S = 30.0
"""Timeout for the read barrier, and for the certification of one batch."""

VALID_MS = 60_000
"""Validity period of bulk records.

It is longer than `TIMEOUT_S`, and expires before a client may resend its stream to another node.
"""


class StreamEntry(msgspec.Struct, frozen=True, gc=False):
    """One exchange in a stream.

    Attributes:
        position: Position in the stream, starting at 1.
        report: None for an acknowledgement.
    """

    position: int
    grant_id: bytes
    exchange_id: bytes
    report: Report | None = None


class _PreparedEntry(msgspec.Struct, frozen=True, gc=False):
    """The ledger item for a stream entry. `terms` and `source` are None for an acknowledgement."""

    position: int
    grant_id: bytes
    item: Receipt | Acknowledgement
    terms: ReceiptTerms | None = None
    on_accepted: Callable[[], None] = lambda: None
    source: PreparedReceipt | None = None


@dataclass(frozen=True, slots=True)
class RefusedStreamEntry:
    """A stream entry that was not recorded, with the reason.

    Attributes:
        grant_id: Empty if the entry was refused before its grant was found.
    """

    position: int
    code: str
    detail: str
    grant_id: bytes = b""


@dataclass(slots=True)
class ImportResult:
    """Entry counts of a stream import.

    Attributes:
        known: Entries that were already on the ledger, or duplicate an earlier entry.
        listed_refusals: The first `REFUSALS_LISTED_MAX` refused entries.
        duplicates: Number of duplicates of each entry that is still pending, by position.
        new_causes: The grant id and code of the refusals since the last time slice ended.
    """

    received: int = 0
    accepted: int = 0
    known: int = 0
    refused: int = 0
    listed_refusals: list[RefusedStreamEntry] = field(default_factory=list)
    duplicates: Counter[int] = field(default_factory=Counter)
    new_causes: set[tuple[bytes, str]] = field(default_factory=set)

    def accept(self, entries: Sequence[_PreparedEntry]) -> None:
        """Count entries that the ledger has accepted."""
        self.accepted += len(entries)
        if self.duplicates:
            self.known += sum(self.duplicates.pop(entry.position, 0) for entry in entries)

    def refuse(
        self, entry: StreamEntry | _PreparedEntry | RefusedStreamEntry, code: str, detail: str
    ) -> None:
        """Count a refused entry and its duplicates, and list it if the list is not full."""
        self.refused += 1 + self.duplicates.pop(entry.position, 0)
        self.new_causes.add((entry.grant_id, code))
        if len(self.listed_refusals) < REFUSALS_LISTED_MAX:
            self.listed_refusals.append(RefusedStreamEntry(entry.position, code, detail))


class ImportInterrupted(Exception):
    """An import could not finish for now. The client may resend the stream."""


class _Batch:
    """The entries for one record by exchange id, and the ids of their grants."""

    __slots__ = ("entries", "grants")

    def __init__(self) -> None:
        self.entries: dict[bytes, StreamEntry] = {}
        self.grants: set[bytes] = set()

    def add(self, entry: StreamEntry) -> bool:
        """Add an exchange that is not in the batch yet. Return False if the batch is full."""
        if len(self.entries) >= BATCH_ITEMS_MAX:
            return False
        if entry.grant_id not in self.grants:
            if len(self.grants) >= LINES_MAX:
                return False
            self.grants.add(entry.grant_id)
        self.entries[entry.exchange_id] = entry
        return True


class _StreamReader:
    """Reads a stream one part ahead, so that a pending read can outlast a time slice.

    Attributes:
        next_part: Future for the next list of entries, or for None at the end of the stream.
    """

    def __init__(self, entries: AsyncIterator[list[StreamEntry | RefusedStreamEntry]]) -> None:
        self._entries = entries
        self.advance()

    def advance(self) -> None:
        """Start reading the next part."""
        self.next_part = asyncio.ensure_future(anext(self._entries, None))


class BulkImporter(ABC):
    """Imports streams of either receipts or acknowledgements.

    Streams are scheduled round-robin by application, however many streams each has.

    Attributes:
        _in_flight: Submitted batches, oldest first. Their exchanges are not in the journal yet.
        _journaled: Ids of the records that were journaled since the last ledger scan.
    """

    def __init__(
        self, *, node: Node, author: RecordSigner, journal: BulkJournal, side: str
    ) -> None:
        """Create the importer for one side of exchanges.

        Args:
            side: "r" for a provider's receipts, "a" for a consumer's acknowledgements.
        """
        assert side in ("r", "a")
        self._node = node
        self._author = author
        self._journal = journal
        self._side = side
        self._kind = "exchange.receipts" if side == "r" else "exchange.acknowledgements"
        self._lock = asyncio.Lock()
        self._actor_locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._in_flight: dict[asyncio.Task[None], _Batch] = {}
        self._journaled: set[bytes] = set()

    @abstractmethod
    async def _prepare(
        self, grant_id: bytes, entries: Sequence[StreamEntry], result: ImportResult
    ) -> list[_PreparedEntry]:
        """Build the items for one grant's new entries, and refuse the invalid ones in `result`."""

    def _matches_recorded(self, entry: StreamEntry) -> bool:
        """Return False if an exchange is known to have been recorded with different content."""
        del entry
        return True

    async def _announce_refusals(self, causes: Collection[tuple[bytes, str]]) -> None:
        """Raise alarms for refusals that hide an exchange, given their grant ids and codes."""
        del causes

    async def _deposit_copies(self, record_id: bytes, entries: Sequence[_PreparedEntry]) -> None:
        """Send the sealed copies of a certified record's tags."""
        del record_id, entries

    async def import_stream(
        self, entries: AsyncIterator[list[StreamEntry | RefusedStreamEntry]], *, actor: str
    ) -> ImportResult:
        """Record the entries of an application's stream on the ledger.

        Raises:
            ImportInterrupted: The outcome of a batch was not known in time.
        """
        result = ImportResult()
        reader = _StreamReader(entries)
        actor_lock = self._actor_locks.setdefault(actor, asyncio.Lock())
        try:
            while await reader.next_part is not None:
                async with actor_lock, self._lock:
                    await self._run_time_slice(reader, result, actor)
        finally:
            reader.next_part.cancel()
            await asyncio.gather(reader.next_part, return_exceptions=True)
        return result

    async def _run_time_slice(
        self, reader: _StreamReader, result: ImportResult, actor: str
    ) -> None:
        """Record the entries that arrive within `TIME_SLICE_S`."""
        await in_thread(self._journal.load)
        await self._journal.ready()
        await self._update_journal()
        await self._recover()
        now_s = asyncio.get_running_loop().time
        end_s = now_s() + TIME_SLICE_S
        batch = _Batch()
        try:
            while reader.next_part.done():
                part = reader.next_part.result()
                if part is None:
                    break
                result.received += len(part)
                remaining = await self._fill_batch(part, batch, result)
                while remaining:
                    await self._start_batch(batch, result, actor)
                    batch = _Batch()
                    remaining = await self._fill_batch(remaining, batch, result)
                reader.advance()
                if now_s() >= end_s:
                    break
                await asyncio.wait([reader.next_part], timeout=end_s - now_s())
            await self._start_batch(batch, result, actor)
            await self._wait_for_batches(in_flight_max=0)
        finally:
            await asyncio.gather(*self._in_flight, return_exceptions=True)
            self._in_flight.clear()
            causes, result.new_causes = result.new_causes, set()
            await self._announce_refusals(causes)

    async def _fill_batch(
        self, part: Sequence[StreamEntry | RefusedStreamEntry], batch: _Batch, result: ImportResult
    ) -> Sequence[StreamEntry | RefusedStreamEntry]:
        """Add new entries to the batch, count duplicates, and refuse conflicting content.

        Returns:
            The entries that remain once the batch is full.
        """
        exchange_ids = [entry.exchange_id for entry in part if isinstance(entry, StreamEntry)]
        if not all(
            sent.entries.keys().isdisjoint(exchange_ids) for sent in self._in_flight.values()
        ):
            await self._wait_for_batches(in_flight_max=0)
        await self._journal.ready()
        recorded = self._journal.find_recorded(self._side, exchange_ids)
        for index, entry in enumerate(part):
            if isinstance(entry, RefusedStreamEntry):
                result.refuse(entry, entry.code, entry.detail)
                continue
            exchange_id = entry.exchange_id
            batched = batch.entries.get(exchange_id)
            if batched is not None:
                is_same = (batched.grant_id, batched.report) == (entry.grant_id, entry.report)
            elif exchange_id in recorded:
                is_same = self._matches_recorded(entry)
            elif batch.add(entry):
                continue
            else:
                return part[index:]
            if is_same and batched is not None:
                result.duplicates[batched.position] += 1
            elif is_same:
                result.known += 1
            else:
                detail = "the exchange is already known with different content"
                result.refuse(entry, "content-mismatch", detail)
        return ()

    async def _start_batch(self, batch: _Batch, result: ImportResult, actor: str) -> None:
        """Start submitting a batch once fewer than `IN_FLIGHT_MAX` are in flight."""
        await self._wait_for_batches(in_flight_max=IN_FLIGHT_MAX - 1)
        entries = sorted(batch.entries.values(), key=attrgetter("grant_id"))
        self._in_flight[asyncio.create_task(self._record(entries, result, actor))] = batch

    async def _wait_for_batches(self, *, in_flight_max: int) -> None:
        """Wait until at most `in_flight_max` batches are in flight."""
        while len(self._in_flight) > in_flight_max:
            oldest = next(iter(self._in_flight))
            await oldest
            del self._in_flight[oldest]

    async def _record(
        self, entries: Sequence[StreamEntry], result: ImportResult, actor: str
    ) -> None:
        """Prepare and submit entries that are sorted by grant.

        A record has one line per grant, so receipts with different terms need separate records.
        """
        by_terms: dict[ReceiptTerms | None, list[_PreparedEntry]] = {}
        for grant_id, part in _group_by_grant(entries).items():
            for prepared in await self._prepare(grant_id, part, result):
                by_terms.setdefault(prepared.terms, []).append(prepared)
        for group in by_terms.values():
            await self._submit_entries(group, result, actor)

    async def _submit_entries(
        self,
        entries: Sequence[_PreparedEntry],
        result: ImportResult,
        actor: str,
        attempts: int = ATTEMPTS_MAX,
    ) -> None:
        """Submit entries, sorted by grant, as one record.

        After a rejection, each grant's entries are retried separately, and then only those that are
        within the grant's limits.
        """
        if not entries:
            return
        rules = self._node.rules
        items = tuple([encode_for_peer(entry.item, rules) for entry in entries])
        leaves = leaf_hashes(items)
        body = self._build_body(entries, leaves)
        if isinstance(body, Refusal):
            rejected = ports.Rejected(body.code, body.detail)
        else:
            root = body.lines[0].items_root if len(body.lines) == 1 else root_of(leaves)
            unsigned = UnsignedRecord(self._kind, body, actor, items=items, items_root=root)
            record = self._author.build(unsigned)
            response = await self._submit(record, [entry.item.exchange_id for entry in entries])
            if isinstance(response, ports.Accepted):
                result.accept(entries)
                for entry in entries:
                    entry.on_accepted()
                await self._deposit_copies(record.record_id, entries)
                return
            rejected = response
        parts = _group_by_grant(entries)
        if len(parts) > 1:
            for part in parts.values():
                await self._submit_entries(part, result, actor, attempts)
            return
        remaining = []
        rejections = (
            self._predict_rejections(entries) if attempts > 1 else [rejected] * len(entries)
        )
        for entry, rejection in zip(entries, rejections, strict=True):
            if rejection is None:
                remaining.append(entry)
            else:
                result.refuse(entry, rejection.code, rejection.detail)
        await self._submit_entries(remaining, result, actor, attempts - 1)

    def _predict_rejections(
        self, entries: Sequence[_PreparedEntry]
    ) -> Sequence[ports.Rejected | None]:
        """Predict which entries of one grant the next block would reject."""
        amounts = [_amounts(entry) for entry in entries]
        line = partial(build_grant_line, entries[0].grant_id, entries[0].terms, bytes(32))
        return predict_rejections(self._node, self._author.department, self._kind, amounts, line)

    async def _submit(
        self, record: Record, exchange_ids: Collection[bytes]
    ) -> ports.Accepted | ports.Rejected:
        """Write a record to the journal, then submit it.

        Raises:
            ImportInterrupted: The outcome is unknown, or the ledger is busy.
        """
        raw = record.to_bytes()
        await in_thread(self._journal.begin, self._side, record.record_id, raw)
        [response] = await self._node.submit_all([record], wait="certified", timeout_s=TIMEOUT_S)
        if isinstance(response, OutcomeUnknown) or (
            isinstance(response, ports.Rejected) and response.code == "busy"
        ):
            raise ImportInterrupted("a batch was not certified in time; resend the stream")
        await self._journal_outcome(
            record.record_id, exchange_ids if isinstance(response, ports.Accepted) else ()
        )
        return response

    async def _journal_outcome(self, record_id: bytes, exchange_ids: Collection[bytes]) -> None:
        await in_thread(self._journal.end(self._side, record_id, exchange_ids))
        self._journaled.add(record_id)

    def _is_certified(self, record_id: bytes) -> bool:
        location = find_record(self._node.store.get, record_id)
        return location is not None and location.height <= self._node.events.certified_height

    async def _update_journal(self) -> None:
        """Add the exchanges that the department's other nodes have imported to the journal.

        With a new journal this scans the whole ledger, sleeping half of the time to limit the load.

        Raises:
            ImportInterrupted: The read barrier timed out.
        """
        events = self._node.events
        try:
            async with asyncio.timeout(TIMEOUT_S):
                while (height := await self._node.read_barrier(timeout_s=TIMEOUT_S)) is None:
                    await asyncio.sleep(RETRY_S)
                async with contextlib.aclosing(
                    events.heights(height - 1, certified=True)
                ) as heights:
                    await anext(heights, None)
        except TimeoutError:
            raise ImportInterrupted(
                "the voters did not respond in time; resend the stream"
            ) from None
        last = find_header(self._node.store.get, min(height, events.certified_height))
        start = self._journal.next_leaf(self._side)
        stop = 0 if last is None else last + 1
        while start < stop:
            start_s = time.monotonic()
            step_stop = min(start + SCAN_STEP_LEAVES, stop)
            start, record_id, ids = await in_thread(self._find_unjournaled, start, step_stop)
            if ids:
                await self._journal_outcome(record_id, ids)
            await in_thread(self._journal.set_next_leaf, self._side, start)
            await asyncio.sleep(time.monotonic() - start_s)
        self._journaled.clear()

    def _find_unjournaled(self, start: int, stop: int) -> tuple[int, bytes, list[bytes]]:
        """Find the department's next bulk record that is not in the journal. Blocking.

        Returns:
            The leaf index at which to continue, the record's id, and its exchange ids. The
            last two are empty if there is no such record from `start` to `stop`.
        """
        store = self._node.store
        own_marker = encode(self._kind) + encode(self._author.department)
        gateway_marker = own_marker + encode(ACTOR)  # gateway records need no parsing
        start_key = store_keys.leaf_key(LeafIndex(start))
        stop_key = store_keys.leaf_key(LeafIndex(stop))
        for key, leaf in store.scan(start_key, stop_key):
            if own_marker not in leaf or gateway_marker in leaf:
                continue
            parsed = parse_any_leaf(leaf)
            if not isinstance(parsed, RecordLeaf):
                continue
            record = record_of_leaf(parsed, leaf)
            header = record.header
            is_own = (header.kind, header.department) == (self._kind, self._author.department)
            if is_own and record.record_id not in self._journaled:
                leaf_index = LeafIndex(store_keys.read_number(key[1:]))
                attached = store.get(store_keys.attached_key(leaf_index))
                if attached is not None:
                    return leaf_index + 1, record.record_id, _parse_exchange_ids(attached)
        return stop, b"", []

    async def _recover(self) -> None:
        """Resubmit the records whose outcome was unknown when the last stream ended.

        A record is dropped if another node has meanwhile recorded any of its exchanges.
        """
        for record_id, raw in self._journal.pending(self._side).items():
            record = _parse_if_intact(record_id, raw)
            if record is None or record.attached is None:
                await self._journal_outcome(record_id, ())
                continue
            exchange_ids = _parse_exchange_ids(record.attached)
            if self._is_certified(record_id):
                await self._journal_outcome(record_id, exchange_ids)
            elif self._journal.find_recorded(self._side, exchange_ids):
                await self._journal_outcome(record_id, ())
            else:
                await self._submit(record, exchange_ids)

    def _build_body(
        self, entries: Sequence[_PreparedEntry], leaves: Sequence[bytes]
    ) -> Receipts | Acknowledgements | Refusal:
        """Build a record body with one line per grant, from entries that are sorted by grant."""
        lines: list[Any] = []
        start = 0
        for grant_id, part in _group_by_grant(entries).items():
            root = root_of(leaves[start : start + len(part)])
            start += len(part)
            amounts = [_amounts(item) for item in part]
            rows = sum(item_rows for item_rows, _ in amounts)
            size_bytes = sum(item_bytes for _, item_bytes in amounts)
            if max(rows, size_bytes) > TOTAL_MAX:  # too large to encode
                return Refusal("invalid-lines", "too many rows or bytes")
            lines.append(
                build_grant_line(grant_id, part[0].terms, root, len(part), rows, size_bytes)
            )
        return Receipts(tuple(lines)) if self._side == "r" else Acknowledgements(tuple(lines))


class ReceiptImporter(BulkImporter):
    """Imports a provider's external exchanges as receipts."""

    def __init__(
        self,
        *,
        node: Node,
        author: RecordSigner,
        journal: BulkJournal,
        vault: Vault,
        preparer: ReceiptPreparer,
        record_usage: Callable[[Grant, Counts, Receipt], None],
    ) -> None:
        super().__init__(node=node, author=author, journal=journal, side="r")
        self._vault = vault
        self._preparer = preparer
        self._record_usage = record_usage

    async def _prepare(
        self, grant_id: bytes, entries: Sequence[StreamEntry], result: ImportResult
    ) -> list[_PreparedEntry]:
        await self._vault.ready()
        pending = {entry.position: entry for entry in entries}
        try:
            grant, dataset = self._preparer.get_usable_grant(grant_id)
            view = self._node.executed_view()
            accesses: list[ExternalAccess] = []
            for entry in entries:
                assert entry.report is not None, "a provider's stream has no acknowledgements"
                try:
                    accesses.append(
                        resolve_access(view, grant, dataset, entry.report, entry.exchange_id)
                    )
                except ExchangeRefused as error:
                    result.refuse(entry, error.code, error.detail)
                    del pending[entry.position]
            receipts = await self._preparer.prepare(grant, dataset, accesses)
        except ExchangeRefused as error:
            for entry in pending.values():
                result.refuse(entry, error.code, error.detail)
            return []
        # Before the receipts, because a stream that is resent after a crash skips them.
        if any(each.has_unreadable_number for each in accesses):
            detail = self._describe_grant(grant_id)
            await self._raise(Alarm("unreadable-number", detail, self._author.department))
        await self._vault.exchange_journal.begin([each.vault_entry for each in receipts])
        prepared = []
        for position, access, each in zip(pending, accesses, receipts, strict=True):
            exact = Counts(0, access.exchange.rows, access.exchange.size_bytes)
            record = partial(self._record_usage, grant, exact, each.receipt)
            prepared.append(
                _PreparedEntry(position, grant_id, each.receipt, each.terms, record, each)
            )
        return prepared

    async def _deposit_copies(self, record_id: bytes, entries: Sequence[_PreparedEntry]) -> None:
        await self._preparer.deposit_copies(record_id, [x.source for x in entries if x.source])

    async def _announce_refusals(self, causes: Collection[tuple[bytes, str]]) -> None:
        for grant_id, code in sorted(causes):
            detail = f"{self._describe_grant(grant_id)}, {code}" if grant_id else code
            await self._raise(Alarm("report-refused", detail, self._author.department))

    def _describe_grant(self, grant_id: bytes) -> str:
        grant = get_grant(self._node.view(), grant_id)
        assert grant is not None, "the route has found the grant"
        return f"{grant.request.dataset_name}, grant {grant_id.hex()[:16]}"

    async def _raise(self, alarm: Alarm) -> None:
        await in_thread(partial(self._vault.alarms.record, alarm, now_ms=self._node.clock.now_ms()))

    def _matches_recorded(self, entry: StreamEntry) -> bool:
        assert entry.report is not None, "a provider's stream has no acknowledgements"
        stored = self._vault.entries.get(entry.exchange_id)
        if stored is None:
            return True
        view = self._node.executed_view()
        grant = get_grant(view, stored.grant_id)
        assert grant is not None, "the grant of an exchange exists"
        dataset = get_dataset(view, grant.request.provider, grant.request.dataset)
        assert dataset is not None, "datasets are never deleted"
        try:
            report = convert_subjects(view, dataset, entry.report)
        except ExchangeRefused:
            return False
        return stored.query == encode_external_exchange(report)


class AcknowledgementImporter(BulkImporter):
    """Imports a consumer's acknowledgements of external exchanges.

    The consumer cannot open the receipt's commitments, so they repeat none. They confirm that the
    exchange took place, and not its content.
    """

    def __init__(self, *, node: Node, author: RecordSigner, journal: BulkJournal) -> None:
        super().__init__(node=node, author=author, journal=journal, side="a")

    async def _prepare(
        self, grant_id: bytes, entries: Sequence[StreamEntry], result: ImportResult
    ) -> list[_PreparedEntry]:
        grant = get_grant(self._node.view(), grant_id)
        assert grant is not None, "the route has found the grant"
        if grant.consumer != self._author.department:
            for entry in entries:
                detail = f"the consumer of this grant is {grant.consumer}"
                result.refuse(entry, "not-the-consumer", detail)
            return []
        items = await in_thread(
            lambda: [self.build_acknowledgement(grant, entry.exchange_id) for entry in entries]
        )
        prepared = []
        for entry, item in zip(entries, items, strict=True):
            if item is None:
                result.refuse(entry, "no-receipt", "the exchange has no receipt")
            else:
                prepared.append(_PreparedEntry(entry.position, grant_id, item))
        return prepared

    def build_acknowledgement(self, grant: Grant, exchange_id: bytes) -> Acknowledgement | None:
        """Return the acknowledgement for an exchange, or None if it has no receipt. Blocking.

        The grant's receipt lines are indexed on demand, so each certified line is read only once.
        """
        grant_id = grant.grant_id
        list_id = hash_key(receipts_list(grant_id))
        store = self._node.store
        certified_height = self._node.events.certified_height
        number = self._journal.indexed_line_count(grant_id)
        found = self._journal.get_acknowledgement(grant_id, exchange_id)
        while found is None:
            line = store.get(store_keys.list_item_key(list_id, number=number))
            if line is None:
                break
            record_id = line[:32]
            number += 1
            location = find_record(store.get, record_id)
            assert location is not None, "a listed receipt is on the ledger"
            items = {
                receipt.exchange_id: build_acknowledgement(receipt, record_id)
                for receipt in self._read_external_receipts(grant, location.leaf_index)
            }
            if location.height <= certified_height:
                self._journal.index_receipts(grant_id, number, items.values())
            found = items.get(exchange_id)
        return found

    def _read_external_receipts(self, grant: Grant, leaf_index: int) -> Iterator[Receipt]:
        """Yield the receipts of a grant's external exchanges in one record."""
        for line, item in read_items(
            self._node, leaf_index, kind="exchange.receipts", department=grant.request.provider
        ):
            is_external = item.exchange_id.endswith(EXTERNAL_ID_SUFFIX)
            if isinstance(item, Receipt) and is_external and line.grant_id == grant.grant_id:
                yield item


def _parse_if_intact(record_id: bytes, raw: bytes) -> Record | None:
    """Parse a record from the journal. Return None after a torn write."""
    try:
        record = parse_record(raw)
    except Malformed:
        return None
    declared = record.header.attached
    attached = record.attached
    if record.record_id != record_id or declared is None or attached is None:
        return None
    return record if attachment_error(declared, attached) is None else None


def _parse_valid_items(attached: bytes) -> Iterator[Item]:
    """Yield attached items. No contract validates them, so malformed ones are skipped."""
    for data in parse_items(attached):
        with contextlib.suppress(Malformed):
            yield parse_item(data)


def _parse_exchange_ids(attached: bytes) -> list[bytes]:
    return [item.exchange_id for item in _parse_valid_items(attached)]


def _amounts(entry: _PreparedEntry) -> tuple[int, int]:
    """Return the rows and bytes of an entry; zeros for an acknowledgement."""
    item = entry.item
    return (item.rows, item.size_bytes) if isinstance(item, Receipt) else (0, 0)


def _group_by_grant[Entry: (StreamEntry, _PreparedEntry)](
    entries: Sequence[Entry],
) -> dict[bytes, list[Entry]]:
    """Group entries that are sorted by grant."""
    return {key: list(part) for key, part in groupby(entries, attrgetter("grant_id"))}
