"""Receipts and acknowledgements of exchanges that took place elsewhere, taken as streams.

A department that keeps its existing exchange system sends its exchanges as a stream of entries with
ready-made commitments. The entries become items in batches, and each batch becomes a record. The
stream is read no faster than its records are certified.

Streams can be repeated. A journal lists the exchanges on the ledger by id, and has each batch
before it is submitted. After a crash or a lost connection the client sends its stream again, from
the beginning or from anywhere. Each node first looks on the ledger for what the department's other
nodes have put there. Batches that a node has signed may still arrive while they are valid. So the
client waits two minutes before it sends the stream to another node. Known exchanges are counted and
not written twice. An exchange with other content than before is refused. A refused batch is tried
again in parts, so that one bad entry delays no other.
"""

import asyncio
import contextlib
import time
from collections import Counter
from collections.abc import AsyncIterator, Sequence, Set
from dataclasses import dataclass, field
from itertools import groupby
from operator import attrgetter

import msgspec

from contracts.catalogue import dataset
from contracts.exchanges import (
    LINES_MAX,
    TOTAL_MAX,
    Acknowledgement,
    Acknowledgements,
    Line,
    Receipt,
    ReceiptLine,
    Receipts,
    parse_item,
)
from contracts.grants import Grant, grant
from contracts.refusals import Explanation
from contracts.state import receipts_list
from ledger import store_keys
from ledger.attachments import attached_fault, parse_items
from ledger.blocks import parse_any_leaf
from ledger.codec import encode
from ledger.errors import Malformed
from ledger.records import Record, RecordLeaf, parse_record, record_of_leaf
from ledger.store_keys import find_header, find_record, place_of
from ledger.tree import leaf_hash, leaf_hashes, root_of
from ledger.types import LeafIndex
from node.credentials.record_signer import RecordSigner, UnsignedRecord
from node.exchange.batcher import ACTOR, TRIES_MAX, refusals
from node.exchange.bulk_journal import Journal
from node.exchange.subject_tags import TagKeys
from node.peers.rpc import RpcError
from node.replica import ports
from node.runtime.node import Node, OutcomeUnknown
from node.system.threads import in_thread

CODES: dict[str, Explanation] = {
    "malformed-entry": Explanation(
        "An entry of the bulk stream does not have the required form.",
        "Correct the entry at this place; send the stream again.",
    ),
    "other-content": Explanation(
        "A bulk stream names an exchange that is on the ledger with another content.",
        "Find out which is right; a receipt is not changed, it can be voided.",
    ),
    "outside-scope": Explanation(
        "The token of a bulk stream is limited to other datasets than the grant's.",
        "Ask for a token that names this dataset; send the stream again.",
    ),
    "no-receipt": Explanation(
        "A bulk acknowledgement of an exchange that its provider has not receipted.",
        "Wait for the provider's receipts; send the stream again.",
    ),
}
"""Reasons to refuse an entry before a contract judges it."""

BATCH_ITEMS = 8_000
"""Limit of the items in one record of a stream. A block itself costs as much as some thousand
items."""

FLYING_MAX = 2
"""Limit of a stream's batches that are under way while the next one gathers."""

REFUSED_SHOWN_MAX = 1_000
"""Limit of the refused entries that an answer names. The others are counted."""

TURN_S = 5.0
"""Seconds for which a stream is read while others wait, however slowly it arrives."""

STEP_LEAVES = 50_000
"""Leaves of the ledger in which a node looks for exchanges before it notes how far it came."""

PAUSE_S = 0.1
"""Seconds until a node that found no leader asks again."""

TIMEOUT_S = 30.0
"""Limit of the seconds until a leader answers, and until one batch is certified."""

VALID_MS = 60_000
"""Validity of a stream's records, in milliseconds. It is longer than TIMEOUT_S, and it ends before
a client may send its stream to another node."""


class StreamEntry(msgspec.Struct, frozen=True, gc=False):
    """One exchange of a stream. place: its number in the stream, from 1. data: the item's bytes."""

    place: int
    grant_id: bytes
    item: Receipt | Acknowledgement
    data: bytes


@dataclass(frozen=True, slots=True)
class RefusedInStream:
    """An entry that is not on the ledger, with the reason."""

    place: int
    code: str
    detail: str


@dataclass(slots=True)
class Outcome:
    """The outcome of a stream.

    known: entries that were on the ledger before, or repeat an earlier entry of the stream.
    repeats: how often each entry that is under way was repeated, by its place.
    """

    received: int = 0
    accepted: int = 0
    known: int = 0
    refused: int = 0
    shown: list[RefusedInStream] = field(default_factory=list)
    repeats: Counter[int] = field(default_factory=Counter)

    def accept(self, entries: Sequence[StreamEntry]) -> None:
        """Count entries that the ledger has taken."""
        self.accepted += len(entries)
        if self.repeats:
            self.known += sum(self.repeats.pop(each.place, 0) for each in entries)

    def refuse(self, place: int, code: str, detail: str) -> None:
        """Count a refused entry with its repeats and, up to a limit, name it."""
        self.refused += 1 + self.repeats.pop(place, 0)
        if len(self.shown) < REFUSED_SHOWN_MAX:
            self.shown.append(RefusedInStream(place, code, detail))


class Interrupted(Exception):
    """The outcome of a batch was not known in time. The stream may be sent again."""


class _Batch:
    """Entries for one record, by exchange id, and their grants."""

    __slots__ = ("entries", "grants")

    def __init__(self) -> None:
        self.entries: dict[bytes, StreamEntry] = {}
        self.grants: set[bytes] = set()

    def add(self, entry: StreamEntry) -> bool:
        """Add an exchange that is not in the batch yet. Returns False if there is no room."""
        if len(self.entries) >= BATCH_ITEMS:
            return False
        if entry.grant_id not in self.grants:
            if len(self.grants) >= LINES_MAX:
                return False
            self.grants.add(entry.grant_id)
        self.entries[entry.item.exchange_id] = entry
        return True


class _Parts:
    """The parts of a stream. coming: the next one, None at the end. It may arrive after the
    turn."""

    def __init__(self, entries: AsyncIterator[list[StreamEntry | RefusedInStream]]) -> None:
        self._entries = entries
        self.go_on()

    def go_on(self) -> None:
        """Ask for the next part."""
        self.coming = asyncio.ensure_future(anext(self._entries, None))


class Bulk:
    """The streams of one side, taken in turns, at most one for each app.

    `_flying`: batches under way, oldest first. Their exchanges are not in the journal yet.
    `_noted`: records since the last look at the ledger whose exchanges are in it.
    """

    def __init__(
        self,
        *,
        node: Node,
        author: RecordSigner,
        journal: Journal,
        side: str,
        tag_keys: TagKeys | None = None,
    ) -> None:
        """Make the queue of a side: "r" for a provider's receipts, "a" for a consumer's
        acknowledgements. tag_keys: the provider's."""
        assert side in ("r", "a")
        self._node = node
        self._author = author
        self._journal = journal
        self._tag_keys = tag_keys
        self._side = side
        self._kind = "exchange.receipts" if side == "r" else "exchange.acknowledgements"
        self._lock = asyncio.Lock()
        self._actors: set[str] = set()
        self._flying: dict[asyncio.Task[None], _Batch] = {}
        self._noted: set[bytes] = set()

    def is_busy(self, actor: str) -> bool:
        """Return True if a stream of this app is under way."""
        return actor in self._actors

    async def take(
        self, entries: AsyncIterator[list[StreamEntry | RefusedInStream]], *, actor: str
    ) -> Outcome:
        """Put the entries of an app's stream on the ledger. Raises Interrupted."""
        assert not self.is_busy(actor), "an app has one stream at a time"
        outcome = Outcome()
        parts = _Parts(entries)
        self._actors.add(actor)
        try:
            while await parts.coming is not None:
                async with self._lock:
                    await self._turn(parts, outcome, actor)
        finally:
            self._actors.discard(actor)
            parts.coming.cancel()
            await asyncio.gather(parts.coming, return_exceptions=True)
        return outcome

    async def _turn(self, parts: _Parts, outcome: Outcome, actor: str) -> None:
        """Put the entries that arrive within TURN_S on the ledger. Raises Interrupted."""
        await asyncio.to_thread(self._journal.load)
        await self._journal.ready()
        await self._catch_up()
        await self._recover()
        now_s = asyncio.get_running_loop().time
        end_s = now_s() + TURN_S
        batch = _Batch()
        try:
            while parts.coming.done() and (part := parts.coming.result()) is not None:
                outcome.received += len(part)
                left = await self._sort_in(part, batch, outcome)
                while left:
                    await self._send(batch, outcome, actor)
                    batch = _Batch()
                    left = await self._sort_in(left, batch, outcome)
                parts.go_on()
                if now_s() >= end_s:
                    break
                await asyncio.wait([parts.coming], timeout=end_s - now_s())
            await self._send(batch, outcome, actor)
            await self._landed(flying_max=0)
        finally:
            await asyncio.gather(*self._flying, return_exceptions=True)
            self._flying.clear()

    async def _sort_in(
        self, part: Sequence[StreamEntry | RefusedInStream], batch: _Batch, outcome: Outcome
    ) -> Sequence[StreamEntry | RefusedInStream]:
        """Add entries to the batch, unless their exchanges are known. Refuses other content for
        those.

        Returns the entries that are left when the batch is full.
        """
        exchange_ids = [each.item.exchange_id for each in part if isinstance(each, StreamEntry)]
        if not all(each.entries.keys().isdisjoint(exchange_ids) for each in self._flying.values()):
            await self._landed(flying_max=0)
        await self._journal.ready()
        known = self._journal.known(self._side, exchange_ids)
        for at, entry in enumerate(part):
            if isinstance(entry, RefusedInStream):
                outcome.refuse(entry.place, entry.code, entry.detail)
                continue
            exchange_id = entry.item.exchange_id
            waiting = batch.entries.get(exchange_id)
            if waiting is not None:
                same = waiting.data == entry.data and waiting.grant_id == entry.grant_id
            elif exchange_id in known:
                same = known[exchange_id] == leaf_hash(entry.data)
            elif batch.add(entry):
                continue
            else:
                return part[at:]
            if same and waiting is not None:
                outcome.repeats[waiting.place] += 1
            elif same:
                outcome.known += 1
            else:
                detail = "the exchange is known with another one"
                outcome.refuse(entry.place, "other-content", detail)
        return ()

    async def _send(self, batch: _Batch, outcome: Outcome, actor: str) -> None:
        """Submit a batch as soon as there is room for it. Raises Interrupted."""
        await self._landed(flying_max=FLYING_MAX - 1)
        entries = sorted(batch.entries.values(), key=attrgetter("grant_id"))
        self._flying[asyncio.create_task(self._put(entries, outcome, actor))] = batch

    async def _landed(self, *, flying_max: int) -> None:
        """Wait until at most `flying_max` batches are under way. Raises Interrupted."""
        while len(self._flying) > flying_max:
            oldest = next(iter(self._flying))
            await oldest
            del self._flying[oldest]

    async def _put(
        self,
        entries: Sequence[StreamEntry],
        outcome: Outcome,
        actor: str,
        tries: int = TRIES_MAX,
    ) -> None:
        """Put entries, sorted by grant, into one record.

        If that is refused, each grant's entries are tried alone, and then those that still fit.
        """
        if not entries:
            return
        await self._record_keys({each.grant_id for each in entries})
        items = tuple([each.data for each in entries])
        leaves = leaf_hashes(items)
        body = self._body(entries, leaves)
        if isinstance(body, RefusedInStream):
            rejected = ports.Rejected(body.code, body.detail)
        else:
            root = body.lines[0].items_root if len(body.lines) == 1 else root_of(leaves)
            draft = UnsignedRecord(self._kind, body, actor, items=items, items_root=root)
            answer = await self._submit(
                self._author.build(draft),
                {each.item.exchange_id: leaf for each, leaf in zip(entries, leaves, strict=True)},
            )
            if isinstance(answer, ports.Accepted):
                outcome.accept(entries)
                return
            rejected = answer
        parts = _by_grant(entries)
        if len(parts) > 1:
            for part in parts.values():
                await self._put(part, outcome, actor, tries)
            return
        left = []
        found = self._refusals(entries) if tries > 1 else [rejected] * len(entries)
        for entry, refusal in zip(entries, found, strict=True):
            if refusal is None:
                left.append(entry)
            else:
                outcome.refuse(entry.place, refusal.code, refusal.detail)
        await self._put(left, outcome, actor, tries - 1)

    async def _record_keys(self, grant_ids: Set[bytes]) -> None:
        """Record a key for the subject tags of each grant that needs one and has none.

        If that fails, the contract refuses the grant's receipts by name.
        """
        view = self._node.executed_view()
        for grant_id in sorted(grant_ids) if self._tag_keys is not None else ():
            known = grant(view, grant_id)
            if known is None or known.subjects_epoch:
                continue
            offered = dataset(view, known.request.provider, known.request.dataset)
            is_own = known.request.provider == self._author.department
            if is_own and offered is not None and offered.needs_tags:
                assert self._tag_keys is not None
                with contextlib.suppress(RpcError):
                    await self._tag_keys.of(known)

    def _refusals(self, entries: Sequence[StreamEntry]) -> Sequence[ports.Rejected | None]:
        """Return why the next block would refuse entries of one grant (`items.refusals`)."""
        grant_id = entries[0].grant_id
        known = grant(self._node.executed_view(), grant_id)
        if known is None:
            return [ports.Rejected("unknown-grant", grant_id.hex())] * len(entries)

        def line(count: int, rows: int, size_bytes: int) -> ReceiptLine | Line:
            if self._side == "r":
                return _line(known, bytes(32), count, rows, size_bytes)
            return Line(grant_id, count, bytes(32))

        amounts = [_amounts(each) for each in entries]
        return refusals(self._node, self._author.department, self._kind, amounts, line)

    async def _submit(
        self, record: Record, leaves: dict[bytes, bytes]
    ) -> ports.Accepted | ports.Rejected:
        """Write a record to the journal and submit it. Raises Interrupted.

        leaves: the leaf hashes of its items by exchange id.
        """
        raw = record.to_bytes()
        await asyncio.to_thread(self._journal.begin, self._side, record.record_id, raw)
        [answer] = await self._node.submit_all([record], wait="certified", timeout_s=TIMEOUT_S)
        if isinstance(answer, OutcomeUnknown) or (
            isinstance(answer, ports.Rejected) and answer.code == "busy"
        ):
            raise Interrupted("a batch was not certified in time; send the stream again")
        await self._end(record.record_id, leaves if isinstance(answer, ports.Accepted) else {})
        return answer

    async def _end(self, record_id: bytes, leaves: dict[bytes, bytes]) -> None:
        await asyncio.to_thread(self._journal.end(self._side, record_id, leaves))
        self._noted.add(record_id)

    def _is_certified(self, record_id: bytes) -> bool:
        place = find_record(self._node.store.get, record_id)
        return place is not None and place.height <= self._node.events.certified_height

    async def _catch_up(self) -> None:
        """Note the exchanges that the department's other nodes have put on the ledger in bulk.

        With a new journal, this reads the whole ledger, and rests half of the time. Raises
        Interrupted.
        """
        events = self._node.events
        try:
            async with asyncio.timeout(TIMEOUT_S):
                while (height := await self._node.read_barrier(timeout_s=TIMEOUT_S)) is None:
                    await asyncio.sleep(PAUSE_S)
                async with contextlib.aclosing(events.heights(height - 1, certified=True)) as news:
                    await anext(news, None)
        except TimeoutError:
            raise Interrupted("the voters did not answer in time; send the stream again") from None
        last = find_header(self._node.store.get, min(height, events.certified_height))
        start, stop = self._journal.next_leaf(self._side), 0 if last is None else last + 1
        while start < stop:
            began_s = time.monotonic()
            step = min(start + STEP_LEAVES, stop)
            start, record_id, leaves = await in_thread(self._look, start, step)
            if leaves:
                await self._end(record_id, leaves)
            await asyncio.to_thread(self._journal.go_on_at, self._side, start)
            await asyncio.sleep(time.monotonic() - began_s)
        self._noted.clear()

    def _look(self, start: int, stop: int) -> tuple[int, bytes, dict[bytes, bytes]]:
        """Find the department's next bulk record that is not noted yet, from leaf `start` on.
        Blocks.

        Returns the leaf at which to go on, the record's id, and the leaf hashes of its items by
        exchange id. There are none if no such record is before leaf `stop`.
        """
        store = self._node.store
        own = encode(self._kind) + encode(self._author.department)
        carried = own + encode(ACTOR)  # by the nodes themselves: no need to parse it
        for key, leaf in store.scan(*(store_keys.leaf_key(LeafIndex(at)) for at in (start, stop))):
            parsed = parse_any_leaf(leaf) if own in leaf and carried not in leaf else None
            if not isinstance(parsed, RecordLeaf):
                continue
            record = record_of_leaf(parsed, leaf)
            header = record.header
            is_own = (header.kind, header.department) == (self._kind, self._author.department)
            if is_own and record.record_id not in self._noted:
                at = LeafIndex(store_keys.read_number(key[1:]))
                attached = store.get(store_keys.attached_key(at))
                if attached is not None:
                    return at + 1, record.record_id, _leaves_of(attached)
        return stop, b"", {}

    async def _recover(self) -> None:
        """Submit again the records whose outcome was unknown when the last stream ended.

        Drops a record if another node has put exchanges of it on the ledger since.
        """
        for record_id, raw in self._journal.pending(self._side).items():
            record = _whole(record_id, raw)
            if record is None or record.attached is None:
                await self._end(record_id, {})
                continue
            leaves = _leaves_of(record.attached)
            if self._is_certified(record_id):
                await self._end(record_id, leaves)
            elif self._journal.known(self._side, list(leaves)):
                await self._end(record_id, {})
            else:
                await self._submit(record, leaves)

    def _body(
        self, entries: Sequence[StreamEntry], leaves: Sequence[bytes]
    ) -> Receipts | Acknowledgements | RefusedInStream:
        """Make the record's body from entries that are sorted by grant.

        It has one line for each grant, under the version in force.
        """
        view = self._node.view()
        lines: list[ReceiptLine] = []
        acknowledged: list[Line] = []
        start = 0
        for grant_id, part in _by_grant(entries).items():
            known = grant(view, grant_id)
            if known is None:
                return RefusedInStream(part[0].place, "unknown-grant", grant_id.hex())
            root = root_of(leaves[start : start + len(part)])
            start += len(part)
            acknowledged.append(Line(grant_id, len(part), root))
            if self._side == "r":
                rows, size_bytes = (sum(map(attrgetter(name), part)) for name in _AMOUNTS)
                if max(rows, size_bytes) > TOTAL_MAX:  # no record can hold such a sum
                    return RefusedInStream(part[0].place, "invalid-lines", "too many rows or bytes")
                lines.append(_line(known, root, len(part), rows, size_bytes))
        if self._side == "r":
            return Receipts(tuple(lines))
        return Acknowledgements(tuple(acknowledged))

    def receipt_record(self, grant_id: bytes, exchange_id: bytes) -> bytes | None:
        """Return the record of an exchange's receipt under a grant, or None if there is none.
        Blocks.

        Reads each line of the grant's list only once after its block is certified.
        """
        found = self._journal.receipt_record(grant_id, exchange_id)
        if found is not None:
            return found
        list_place = place_of(receipts_list(grant_id))
        number = self._journal.indexed(grant_id)
        store, certified_height = self._node.store, self._node.events.certified_height
        while True:
            line = store.get(store_keys.list_item_key(list_place, number=number))
            if line is None:
                return self._journal.receipt_record(grant_id, exchange_id)
            place = find_record(store.get, line[:32])
            assert place is not None, "a receipt of a list is on the ledger"
            attached = store.get(store_keys.attached_key(place.leaf_index))
            items = [] if attached is None else parse_items(attached)
            number += 1
            exchange_ids = _exchanges_of(items)
            if place.height <= certified_height:
                self._journal.index(grant_id, number, dict.fromkeys(exchange_ids, line[:32]))
            elif exchange_id in exchange_ids:
                return line[:32]


def _whole(record_id: bytes, raw: bytes) -> Record | None:
    """Parse a record of the journal. Returns None if it is torn."""
    try:
        record = parse_record(raw)
    except Malformed:
        return None
    announced, attached = record.header.attached, record.attached
    if record.record_id != record_id or announced is None or attached is None:
        return None
    return record if attached_fault(announced, attached) is None else None


def _leaves_of(attached: bytes) -> dict[bytes, bytes]:
    """Return the leaf hashes of a record's items by exchange id. Leaves out what is no item."""
    items = parse_items(attached)
    found = {}
    for data, leaf in zip(items, leaf_hashes(items), strict=True):
        with contextlib.suppress(Malformed):
            found[_exchange_of(data)] = leaf
    return found


def _exchange_of(data: bytes) -> bytes:
    item = parse_item(data)
    return item.exchange_id


def _exchanges_of(items: Sequence[bytes]) -> list[bytes]:
    """Return the exchange ids of receipts that another member attached.

    No contract reads attachments, so bytes that are no item are left out.
    """
    found = []
    for data in items:
        with contextlib.suppress(Malformed):
            found.append(_exchange_of(data))
    return found


_AMOUNTS = ("item.rows", "item.size_bytes")
"""The amounts of an entry that is a receipt."""


def _amounts(entry: StreamEntry) -> tuple[int, int]:
    """Return the rows and bytes of an exchange. An acknowledgement has none."""
    item = entry.item
    return (item.rows, item.size_bytes) if isinstance(item, Receipt) else (0, 0)


def _line(known: Grant, root: bytes, count: int, rows: int, size_bytes: int) -> ReceiptLine:
    terms = (known.version, known.request.purpose, known.request.legal_basis)
    return ReceiptLine(known.grant_id, *terms, count, rows, size_bytes, root, known.subjects_epoch)


def _by_grant(entries: Sequence[StreamEntry]) -> dict[bytes, list[StreamEntry]]:
    """Group entries that are sorted by grant."""
    return {key: list(part) for key, part in groupby(entries, attrgetter("grant_id"))}
