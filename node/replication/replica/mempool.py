"""The mempool: carries records from a client of any node into the leader's next block.

    submit ── signature verified ──> pending ── forward ──> leader's queue ──> entry
                                        ^ resent to the current leader until it is executed

*Pending* records come from this node's clients and stay until they are executed here. They are
resent to the current leader with exponential backoff, so that a lost message or a failed leader
loses nothing and a slow leader gets no extra load. As long as this node's records execute in the
order in which they were sent, none was lost, and only a record that a later one has overtaken is
resent. A duplicate is accepted only once, because the contracts check its key and nonce. A node
that cannot reach the leader sends them through a voter (`node.replication.replica.relay`).

*Queued* records are those that the leader has yet to propose, in order of arrival per node. The
leader queues a record only after verifying its signature and attachment, and then ignores further
copies, so a corrupted copy cannot displace it. The queue is dropped when the leader steps down; the
submitting nodes still have the records.

Both sets are limited in records and bytes (`Capacity`). Beyond the limit a submission is refused,
never silently dropped. Each application and each forwarding node has a fair quota of the capacity,
of each entry and of signature verification (`node.replication.runtime.signature_pool`), so a
flooding sender delays only itself. Malformed records and invalid signatures are dropped as soon as
they are detected.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from heapq import heappop, heapreplace
from itertools import takewhile

import msgspec

from consensus import Raft, Role
from contracts.state_machine import Candidate, parse_candidate
from ledger.attachments import ITEMS_MAX
from ledger.quotas import FairQuota
from ledger.records import RECORD_BYTES_MAX, Record, parse_record
from ledger.types import LeafIndex, NodeId
from node.replication.replica import ports
from node.replication.replica.chain import AppendedBlock, Chain
from node.replication.replica.effect_queue import EffectQueue
from node.replication.replica.messages import (
    FORWARD_RECORDS_MAX,
    Forward,
    PeerMessage,
    RefusalNotice,
    Route,
)
from node.replication.replica.ports import AttachmentJob, Job, Sender, SignatureJob
from node.replication.replica.relay import RelayQuota, RelaySelector
from node.replication.replica.settings import MempoolLimits, QueueLimits

BACKOFF_FACTOR_MAX = 8
"""Maximum backoff between two resends, as a multiple of `resend_ticks`."""

RECHECK_TICKS = 4
"""Ticks between two checks of records that were due but not resent."""


ITEM_BYTES = 400
"""Extra bytes charged per attached item, in the leader's queue and in its entries.

Hashing a small item takes as long as hashing this many bytes. Without the charge, an entry of small
items would block each voter several times as long as any other entry.
"""


class Capacity:
    """Reservations for records, limited in number and bytes, with a `FairQuota` per sender."""

    __slots__ = ("_bytes", "_records", "_reservations")

    def __init__(self, limits: QueueLimits) -> None:
        self._records: FairQuota[Sender] = FairQuota(limits.records_max)
        self._bytes: FairQuota[Sender] = FairQuota(limits.bytes_max)
        self._reservations: dict[bytes, tuple[Sender, int]] = {}

    def __len__(self) -> int:
        return len(self._reservations)

    def __contains__(self, key: bytes) -> bool:
        return key in self._reservations

    @property
    def bytes_used(self) -> int:
        """Total bytes reserved."""
        return self._bytes.used

    def sender(self, key: bytes) -> Sender:
        """Return the sender of a reserved record."""
        return self._reservations[key][0]

    def size(self, key: bytes) -> int:
        """Return the bytes charged for a reserved record."""
        return self._reservations[key][1]

    def reserve(self, key: bytes, raw: bytes, sender: Sender, *, items: int = 0) -> bool:
        """Reserve capacity for a record. Returns False if its sender's quota is exhausted.

        Args:
            items: Number of attached items, each charged `ITEM_BYTES`.
        """
        assert key not in self._reservations, "a record is reserved only once"
        size = len(raw) + ITEM_BYTES * items
        if not self._records.acquire(sender):
            return False
        if not self._bytes.acquire(sender, size):
            self._records.release(sender)
            return False
        self._reservations[key] = sender, size
        return True

    def release(self, key: bytes) -> Sender | None:
        """Release a record's reservation and return its sender, or None if it had none."""
        sender, size = self._reservations.pop(key, (None, 0))
        if sender is not None:
            self._records.release(sender)
            self._bytes.release(sender, size)
        return sender

    def clear(self) -> None:
        """Release all reservations."""
        self._reservations.clear()
        self._records.clear()
        self._bytes.clear()


@dataclass(slots=True)
class _PendingRecord:
    """A serialized record of a local client, with its expiry and its resend timer."""

    raw: bytes
    valid_until_ms: int
    sent_at_tick: int
    backoff_ticks: int


class PendingRecords:
    """This node's own submissions that are not yet executed, by record id.

    Invariants: nothing is overdue before `_next_check_tick`, and no record expires before
    `_next_expiry_ms`. `_settled_sent_tick` is the latest send time among the settled records.
    """

    __slots__ = (
        "_has_progressed",
        "_next_check_tick",
        "_next_expiry_ms",
        "_progress_tick",
        "_records",
        "_resend_ticks",
        "_settled_sent_tick",
    )

    def __init__(self, *, resend_ticks: int) -> None:
        self._resend_ticks = resend_ticks
        self._records: dict[bytes, _PendingRecord] = {}
        self._next_check_tick = self._next_expiry_ms = 0
        self._settled_sent_tick = self._progress_tick = -1
        self._has_progressed = False

    def __len__(self) -> int:
        return len(self._records)

    def __contains__(self, record_id: bytes) -> bool:
        return record_id in self._records

    def get(self, record_id: bytes) -> bytes | None:
        """Return the bytes of a pending record, or None."""
        pending = self._records.get(record_id)
        return None if pending is None else pending.raw

    def contains_exact(self, record_id: bytes, raw: bytes) -> bool:
        """Return True if the record is pending with exactly these bytes."""
        return self.get(record_id) == raw

    def add(self, record: Record, raw: bytes, *, tick: int) -> bool:
        """Track a record until it settles. Returns False if it is already pending."""
        if record.record_id in self._records:
            return False
        until_ms, backoff_ticks = record.header.valid_until_ms, self._resend_ticks
        self._records[record.record_id] = _PendingRecord(raw, until_ms, tick, backoff_ticks)
        self._next_check_tick = min(self._next_check_tick, tick + backoff_ticks)
        self._next_expiry_ms = min(self._next_expiry_ms, until_ms)
        return True

    def settle(self, record_id: bytes) -> bytes | None:
        """Remove an executed or abandoned record and return its bytes, or None if unknown."""
        pending = self._records.pop(record_id, None)
        if pending is None:
            return None
        self._has_progressed = True
        self._settled_sent_tick = max(self._settled_sent_tick, pending.sent_at_tick)
        return pending.raw

    def overdue(self, *, tick: int) -> list[bytes]:
        """Return the records to resend now. Call once per tick.

        A record is due `resend_ticks` after it was sent. The interval doubles with each resend, up
        to BACKOFF_FACTOR_MAX times. The timer restarts when another of this node's records settles,
        unless a record that was sent later has settled.
        """
        if self._has_progressed:
            self._has_progressed, self._progress_tick = False, tick
        due: list[bytes] = []
        if tick < self._next_check_tick:
            return due
        backoff_ticks_max = self._resend_ticks * BACKOFF_FACTOR_MAX
        next_check_tick = tick + backoff_ticks_max
        for pending in self._records.values():
            backoff_ticks, since = pending.backoff_ticks, pending.sent_at_tick
            if since >= self._settled_sent_tick:
                since = max(since, self._progress_tick)
            if tick - since >= backoff_ticks:
                pending.sent_at_tick = tick
                pending.backoff_ticks = min(2 * backoff_ticks, backoff_ticks_max)
                due.append(pending.raw)
            due_tick = pending.sent_at_tick + pending.backoff_ticks
            next_check_tick = min(
                next_check_tick, due_tick if due_tick > tick else tick + RECHECK_TICKS
            )
        self._next_check_tick = next_check_tick
        return due

    def resend_all(self, *, tick: int) -> list[bytes]:
        """Reset all backoff timers and return every record, to be sent to a new leader."""
        for pending in self._records.values():
            pending.sent_at_tick = tick
            pending.backoff_ticks = self._resend_ticks
        self._next_check_tick = min(self._next_check_tick, tick + self._resend_ticks)
        return [pending.raw for pending in self._records.values()]

    def expired(self, *, time_ms: int) -> list[bytes]:
        """Return the ids of records that no block at or after `time_ms` can accept."""
        if time_ms < self._next_expiry_ms or not self._records:
            return []
        expired_ids = [
            record_id
            for record_id, pending in self._records.items()
            if pending.valid_until_ms <= time_ms
        ]
        expiries = (record.valid_until_ms for record in self._records.values())
        self._next_expiry_ms = min(
            (until_ms for until_ms in expiries if until_ms > time_ms), default=0
        )
        return expired_ids


class ProposalQueue:
    """The leader's records to propose, deduplicated, in order of arrival per sender.

    Invariants: each queued or proposed record has a reservation in `capacity` until it is executed.
    `_queued` has the senders with records to propose, starting with the next one.
    """

    __slots__ = ("_proposed", "_queued", "capacity")

    def __init__(self, limits: QueueLimits) -> None:
        self.capacity = Capacity(limits)
        self._proposed: set[bytes] = set()
        self._queued: dict[Sender, deque[tuple[bytes, bytes]]] = {}

    def __len__(self) -> int:
        return len(self.capacity) - len(self._proposed)

    def add(self, record_id: bytes, raw: bytes, sender: Sender, *, items: int = 0) -> bool:
        """Queue a record, unless it is known. Returns False if its sender's quota is exhausted.

        A record is reserved once, however many senders forward it. See `Capacity.reserve` for
        `items`.
        """
        if record_id in self.capacity:
            return True
        if not self.capacity.reserve(record_id, raw, sender, items=items):
            return False
        self._queued.setdefault(sender, deque()).append((record_id, raw))
        return True

    def take(self, *, records_max: int, bytes_max: int) -> list[tuple[bytes, bytes]]:
        """Return the next records to propose as (id, bytes), at least one if any is queued.

        Uses fair queueing: the next record comes from the sender with the fewest bytes so far.
        """
        taken: list[tuple[bytes, bytes]] = []
        heap = [(0, position, sender) for position, sender in enumerate(self._queued)]
        size = 0
        while heap and len(taken) < records_max:
            bytes_taken, position, sender = heap[0]
            queued = self._queued[sender]
            length = self.capacity.size(queued[0][0])
            if taken and size + length > bytes_max:
                heappop(heap)
                continue
            taken.append(queued.popleft())
            size += length
            if queued:
                heapreplace(heap, (bytes_taken + length, position, sender))
            else:
                heappop(heap)
                del self._queued[sender]
        self._proposed.update(record_id for record_id, _ in taken)
        if len(self._queued) > 1:
            first = next(iter(self._queued))
            self._queued[first] = self._queued.pop(first)
        return taken

    def requeue(self, taken: Sequence[tuple[bytes, bytes]]) -> None:
        """Put records that could not be proposed back at the front of the queue."""
        for record_id, raw in reversed(taken):
            self._proposed.discard(record_id)
            self._queued.setdefault(self.capacity.sender(record_id), deque()).appendleft(
                (record_id, raw)
            )

    def on_executed(self, record_ids: Iterable[bytes]) -> None:
        """Release records that a block accepted or refused. They may be queued again."""
        for record_id in self._proposed.intersection(record_ids):
            self._proposed.discard(record_id)
            self.capacity.release(record_id)

    def clear(self) -> None:
        """Drop all records, because this node is no longer the leader."""
        self._queued.clear()
        self._proposed.clear()
        self.capacity.clear()


def chunks(
    records: list[bytes], *, records_max: int, bytes_max: int
) -> Iterator[tuple[bytes, ...]]:
    """Split `records`, in order, into messages within `records_max` and about `bytes_max`.

    A record that is larger than `bytes_max` gets a message of its own.
    """
    chunk: list[bytes] = []
    size = 0
    for record in records:
        if chunk and (len(chunk) >= records_max or size + len(record) > bytes_max):
            yield tuple(chunk)
            chunk, size = [], 0
        chunk.append(record)
        size += len(record)
    if chunk:
        yield tuple(chunk)


CACHE_TTL_TICKS = 600
"""Ticks for which a verified record stays cached if no block includes it."""

VERIFY_BATCH_SIZE = 250
"""Maximum number of records per `Verify` effect, so that execution can use early results."""


_VerifyRequest = tuple[bytes, list[Job]]
"""A record's bytes and its verification jobs, the signature first."""


@dataclass(slots=True)
class _CacheEntry:
    """An entry of the verification cache.

    Attributes:
        since_tick: When the record first arrived.
        in_log: True if a log entry contains the record and needs the result.
    """

    candidate: Candidate
    is_verified: bool
    since_tick: int
    in_log: bool


class VerificationCache:
    """Parsed records and their verification results, so that each is verified only once.

    A record arrives many times: from a client, forwarded, in an append, and after a leader change.
    The cache key is all of its bytes, so a copy with a different signature is a different record. A
    result is cached until the record is executed or refused, or for CACHE_TTL_TICKS. An evicted
    record is verified again.

    Invariants: after `tick`, at most `records_max` verified records totalling `bytes_max` are
    cached. `_entries` is in order of arrival, and `_bytes` is its total size.
    """

    __slots__ = ("_bytes", "_bytes_max", "_entries", "_records_max", "_requests", "_tick")

    def __init__(self, *, records_max: int, bytes_max: int) -> None:
        self._entries: dict[bytes, _CacheEntry] = {}
        self._requests: dict[Sender, list[_VerifyRequest]] = {}
        self._records_max = records_max
        self._bytes_max = bytes_max
        self._bytes = 0
        self._tick = 0

    def request(
        self,
        raw: bytes,
        parsed: Candidate | None = None,
        *,
        sender: Sender = "",
        in_log: bool = False,
    ) -> None:
        """Request verification of a record's signature and attachment, unless already done.

        Args:
            parsed: The record, if it is already parsed.
            in_log: An entry or block to be executed contains the record. It is then requested again
                even if an earlier request is outstanding, because that one may be queued behind
                others from the same sender.
        """
        entry = self._entries.get(raw)
        if entry is None:
            parsed = parsed or parse_candidate(raw)
            entry = _CacheEntry(parsed, parsed.record is None, self._tick, in_log)
            self._entries[raw] = entry
            self._bytes += len(raw)
        elif entry.is_verified or entry.in_log or not in_log:
            entry.in_log |= in_log
            return
        entry.in_log = in_log
        record = entry.candidate.record
        if record is not None:
            jobs: list[Job] = [
                SignatureJob(record.header.key, record.statement(), record.signature)
            ]
            if record.header.attached is not None and record.attached is not None:
                jobs.append(AttachmentJob(record, record.attached))
            self._requests.setdefault(sender, []).append((raw, jobs))

    def take_requests(self) -> Iterator[tuple[Sender, list[_VerifyRequest]]]:
        """Yield the requests made since the last call, in batches by sender."""
        by_sender, self._requests = self._requests, {}
        for sender, requests in by_sender.items():
            for start in range(0, len(requests), VERIFY_BATCH_SIZE):
                yield sender, requests[start : start + VERIFY_BATCH_SIZE]

    def set_result(
        self, raw: bytes, *, valid: bool, attachment_matches: bool | None = None
    ) -> None:
        """Record whether the signature is valid and the attachment, if any, matches."""
        entry = self._entries.get(raw)
        if entry is not None:
            entry.candidate = msgspec.structs.replace(
                entry.candidate, signature_valid=valid, attachment_valid=attachment_matches
            )
            entry.is_verified = True

    def get_verified(self, raw: bytes) -> Candidate | None:
        """Return the candidate for these bytes, or None until it is verified."""
        entry = self._entries.get(raw)
        return entry.candidate if entry is not None and entry.is_verified else None

    def get_all_verified(self, raws: Iterable[bytes]) -> list[Candidate] | None:
        """Return the candidates for all these records, or None until all are verified."""
        candidates: list[Candidate] = []
        for raw in raws:
            entry = self._entries.get(raw)
            if entry is None or not entry.is_verified:
                return None
            candidates.append(entry.candidate)
        return candidates

    def evict(self, raws: Iterable[bytes]) -> None:
        """Evict executed records. One that arrives again is verified again."""
        for raw in raws:
            if self._entries.pop(raw, None) is not None:
                self._bytes -= len(raw)

    def evict_refused(self, raw: bytes) -> None:
        """Evict a refused record, unless a log entry contains it."""
        entry = self._entries.get(raw)
        if entry is not None and not entry.in_log:
            self.evict([raw])

    def tick(self) -> None:
        """Evict expired records, then the oldest ones beyond the limits.

        Records that are still being verified stay.
        """
        self._tick += 1
        oldest_tick = self._tick - CACHE_TTL_TICKS
        aged = takewhile(lambda item: item[1].since_tick <= oldest_tick, self._entries.items())
        self.evict([raw for raw, entry in aged if entry.is_verified])
        if len(self._entries) <= self._records_max and self._bytes <= self._bytes_max:
            return
        records, size = len(self._entries), self._bytes
        evicted: list[bytes] = []
        for raw, entry in self._entries.items():
            if records <= self._records_max and size <= self._bytes_max:
                break
            if entry.is_verified:
                evicted.append(raw)
                records -= 1
                size -= len(raw)
        self.evict(evicted)


class Mempool:
    """The records in flight at one node.

    Verification requests and forwarded records accumulate until `flush`.
    """

    def __init__(
        self,
        *,
        node_id: NodeId,
        raft: Raft,
        chain: Chain,
        limits: MempoolLimits,
        effects: EffectQueue,
        send: Callable[[NodeId, PeerMessage], None],
    ) -> None:
        self._node_id = node_id
        self._raft = raft
        self._chain = chain
        self._effects = effects
        self._send = send
        self._verification = VerificationCache(
            records_max=limits.verified_records_max, bytes_max=limits.verified_bytes_max
        )
        self._capacity = Capacity(limits.pending)  # for `_submitted` and `_pending`
        self._submitted: dict[bytes, Record] = {}
        self._pending = PendingRecords(resend_ticks=limits.pending.resend_ticks)
        self._forwarded = Capacity(limits.queue)
        self._queue = ProposalQueue(limits.queue)
        self._to_forward: list[bytes] = []
        self._relay_selector = RelaySelector(resend_ticks=limits.pending.resend_ticks)
        self._relay_quota = RelayQuota()
        self._tick = 0

    @property
    def is_idle(self) -> bool:
        """True if no record from this node's clients is in flight."""
        return not len(self._pending) and not self._submitted

    @property
    def queued_count(self) -> int:
        """Number of records that this leader has yet to propose."""
        return len(self._queue)

    def tick(self) -> None:
        """Resend overdue records, and reject those that have expired."""
        self._tick += 1
        has_route = self._raft.leader is not None or self._relay_selector.relays
        if has_route and (overdue := self._pending.overdue(tick=self._tick)):
            self._relay_selector.on_overdue(tick=self._tick)
            self._forward(overdue)
        for record_id in self._pending.expired(time_ms=self._chain.tip.time_ms):
            self._settle_pending(
                record_id, ports.Rejected("expired", "it expired before any block included it")
            )
        self._verification.tick()

    def submit(self, record: Record, sender: ports.Sender = "") -> bytes | ports.Rejected:
        """Accept a record from a local client. Returns its id, or the reason for rejecting it."""
        raw = record.to_bytes()
        if record.record_id in self._pending or raw in self._submitted:
            return record.record_id
        if not self._capacity.reserve(raw, raw, sender):
            return _BUSY
        self._submitted[raw] = record
        parsed = Candidate(record, "", signature_valid=False)
        self._verification.request(raw, parsed, sender=sender)
        if self._verification.get_verified(raw) is not None:
            self._process_verified(raw)
        return record.record_id

    def set_relays(self, relays: tuple[NodeId, ...]) -> None:
        """Set the voters through which this node's records reach the leader."""
        if relays and not self._relay_selector.relays:
            self._forward(self._pending.resend_all(tick=self._tick))
        self._relay_selector.relays = relays

    def receive(self, sender: NodeId, raws: Sequence[bytes], route: Route = "direct") -> None:
        """Queue a peer's records as the leader, or relay them as a voter, within its quota."""
        if self._raft.role is not Role.LEADER:
            leader = self._raft.leader
            if route == "to-relay" and leader is not None and self._is_voter(self._node_id):
                admitted = self._relay_quota.admit(sender, raws, tick=self._tick)
                self._send_records(leader, admitted, "from-relay")
            return
        quota_owner: Sender = sender
        if route == "from-relay" and self._is_voter(sender):
            quota_owner = b"relayed by " + sender
        for raw in raws:
            self._admit_forwarded(raw, quota_owner)

    def on_refusal_notice(self, sender: NodeId, notice: RefusalNotice, *, time_ms: int) -> None:
        """Reject the pending records that a relay names, if this node's state refuses them too."""
        if sender not in self._relay_selector.relays:
            return
        for record_id in dict.fromkeys(notice.record_ids):
            if (raw := self._pending.get(record_id)) is None:
                continue
            candidate = Candidate(parse_record(raw), "", signature_valid=True)
            # A block that this node lacks may have accepted the record, and is dated in between.
            earlier, refusal = (
                self._chain.find_record_refusal(candidate, time_ms=each)
                for each in (self._chain.tip.time_ms, time_ms)
            )
            if earlier is not None and refusal is not None and earlier.code == refusal.code:
                self._settle_pending(record_id, ports.Rejected(refusal.code, refusal.detail))

    def _notify_origins(self, appended: AppendedBlock) -> None:
        origins = self._relay_quota.list_origins(tick=self._tick)
        if not origins:
            return
        record_ids = tuple(
            refused.record_id
            for refused in appended.block.refused
            if refused.record_id is not None and self._chain.locate(refused.record_id) is None
        )
        if record_ids:
            for origin in origins:
                self._send(origin, RefusalNotice(record_ids))

    def prefetch(self, raws: Iterable[bytes]) -> None:
        """Start verifying records that a log entry contains, unless already done."""
        for raw in raws:
            self._verification.request(raw, in_log=True)

    def prefetch_parsed(self, raws: Sequence[bytes], parsed: Sequence[Candidate]) -> None:
        """Start verifying records that were parsed elsewhere."""
        for raw, parsed_record in zip(raws, parsed, strict=True):
            self._verification.request(raw, parsed_record, in_log=True)

    def flush(self) -> None:
        """End an iteration by emitting the accumulated verification requests and forwards."""
        for sender, requests in self._verification.take_requests():
            jobs = tuple(job for _, jobs in requests for job in jobs)
            self._effects.emit(ports.Verify(jobs, partial(self._on_verified, requests), sender))
        if not self._to_forward:
            return
        unique, self._to_forward = list(dict.fromkeys(self._to_forward)), []
        if self._raft.role is Role.LEADER:
            return
        if self._raft.leader is not None:
            self._send_records(self._raft.leader, unique, "direct")
        for relay in self._relay_selector.select():
            self._send_records(relay, unique, "to-relay")

    def _send_records(self, peer: NodeId, raws: list[bytes], route: Route) -> None:
        for chunk in chunks(raws, records_max=FORWARD_RECORDS_MAX, bytes_max=RECORD_BYTES_MAX):
            self._send(peer, Forward(chunk, route))

    def _is_voter(self, node_id: NodeId) -> bool:
        return node_id in self._chain.tip.voters.voters

    def _on_verified(self, requests: Sequence[_VerifyRequest], results: Sequence[bool]) -> None:
        remaining = iter(results)
        for raw, jobs in requests:
            valid = next(remaining)
            attachment_matches = next(remaining) if len(jobs) > 1 else None
            self._verification.set_result(raw, valid=valid, attachment_matches=attachment_matches)
            self._process_verified(raw)

    def candidates(self, raws: Sequence[bytes]) -> list[Candidate] | None:
        """Return the verified candidates of an entry's records, or None until all are verified."""
        verified = self._verification.get_all_verified(raws)
        if verified is None:
            self.prefetch(raws)
        return verified

    def _process_verified(self, raw: bytes) -> None:
        """Process a verified record, which may have been both forwarded and submitted locally."""
        sender = self._forwarded.release(raw)
        if sender is not None:
            self._enqueue(raw, sender)
        record = self._submitted.get(raw)
        if record is None:
            return
        verified = self._verification.get_verified(raw)
        location = self._chain.find(record)
        if location is None and verified is None:
            self._verification.request(raw, Candidate(record, "", signature_valid=False))
            return
        del self._submitted[raw]
        if location is not None:
            self._settle(record.record_id, ports.Accepted(*location))
        elif verified is not None and (rejection := _find_corruption(verified)) is not None:
            self._settle(record.record_id, rejection)
        else:
            if not self._pending.add(record, raw, tick=self._tick):
                self._capacity.release(raw)  # already pending, with different bytes
            if self._raft.role is Role.LEADER:
                self._queue.add(record.record_id, raw, self._node_id, items=_item_count(record))
            else:
                self._to_forward.append(raw)
            return
        self._capacity.release(raw)
        self._verification.evict_refused(raw)

    def on_leader_changed(self) -> None:
        """Resend all pending records after a leader change or a reconnection to the leader."""
        if self._raft.role is not Role.LEADER:
            self._queue.clear()
            self._forwarded.clear()
        if self._raft.leader is not None:
            self._forward(self._pending.resend_all(tick=self._tick))

    def take(self, *, records_max: int, bytes_max: int) -> list[tuple[bytes, bytes]]:
        """Return the next records to propose, as (id, bytes)."""
        return self._queue.take(records_max=records_max, bytes_max=bytes_max)

    def requeue(self, taken: list[tuple[bytes, bytes]]) -> None:
        """Requeue records that could not be proposed."""
        self._queue.requeue(taken)

    def on_executed(
        self, appended: AppendedBlock, raws: Sequence[bytes], candidates: Sequence[Candidate]
    ) -> None:
        """Release the records of an executed block, and settle those of local clients."""
        self._verification.evict(raws)
        self._notify_origins(appended)
        block = appended.block
        self._queue.on_executed(parsed.record.record_id for parsed in candidates if parsed.record)
        for index, record in enumerate(block.accepted, block.first_leaf_index):
            if record.record_id in self._pending:
                accepted = ports.Accepted(block.height, LeafIndex(index))
                self._settle_pending(record.record_id, accepted)
        exact_matches = {
            parsed.record.record_id
            for raw, parsed in zip(raws, candidates, strict=True)
            if block.refused
            and parsed.record
            and self._pending.contains_exact(parsed.record.record_id, raw)
        }
        for refused in block.refused:
            if refused.record_id is None or refused.record_id not in self._pending:
                continue
            location = self._chain.locate(refused.record_id)
            if location is None and refused.record_id not in exact_matches:
                continue  # only a copy with a different signature or attachment was refused
            refusal = refused.refusal
            self._settle_pending(
                refused.record_id,
                ports.Rejected(refusal.code, refusal.detail)
                if location is None
                else ports.Accepted(*location),
            )

    def _settle_pending(self, record_id: bytes, outcome: ports.Accepted | ports.Rejected) -> None:
        raw = self._pending.settle(record_id)
        if raw is not None:
            self._capacity.release(raw)
            self._verification.evict_refused(raw)
            self._settle(record_id, outcome)

    def _settle(self, record_id: bytes, outcome: ports.Accepted | ports.Rejected) -> None:
        """Report the outcome to the client once all earlier writes are durable."""
        self._effects.emit_when_durable(ports.RecordSettled(record_id, outcome))

    def _forward(self, raws: Sequence[bytes]) -> None:
        """Pass this node's verified records to the leader, which may be this node."""
        if self._raft.role is not Role.LEADER:
            self._to_forward += raws
            return
        for raw in raws:
            self._admit_forwarded(raw, self._node_id)

    def _admit_forwarded(self, raw: bytes, sender: Sender) -> None:
        """Queue a record once it is verified. Beyond the sender's quota, drop it: it is resent."""
        parsed_record = self._verification.get_verified(raw) or parse_candidate(raw)
        if parsed_record.record is None or raw in self._forwarded:
            return
        if not self._forwarded.reserve(raw, raw, sender):
            return
        self._verification.request(raw, parsed_record, sender=sender)
        if self._verification.get_verified(raw) is not None:
            self._process_verified(raw)

    def _enqueue(self, raw: bytes, sender: ports.Sender) -> None:
        """Queue a verified record if this node is the leader and it is not yet in the ledger."""
        verified = self._verification.get_verified(raw)
        record = None if verified is None or _find_corruption(verified) else verified.record
        queued = (
            record is not None
            and self._raft.role is Role.LEADER
            and self._chain.find(record) is None
            and self._queue.add(record.record_id, raw, sender, items=_item_count(record))
        )
        if not queued:
            self._verification.evict_refused(raw)


def _find_corruption(verified: Candidate) -> ports.Rejected | None:
    """Check the parts of a record that its id does not cover, and that anyone could replace."""
    record = verified.record
    if record is None or not verified.signature_valid:
        return ports.Rejected("bad-signature", "the signature does not match the key and header")
    has_attachment = record.header.attached is not None or record.attached is not None
    if has_attachment and not verified.attachment_valid:
        detail = "the attachment is missing, or does not match the header and the lines"
        return ports.Rejected("attachment-mismatch", detail)
    return None


def _item_count(record: Record) -> int:
    """Return the number of attached items that a record declares."""
    attached = record.header.attached
    if attached is None or attached.form == "document":
        return 0
    return min(attached.count, ITEMS_MAX)  # a record with more is refused before hashing


_BUSY = ports.Rejected("busy", "too many records are in flight", retry_after_ms=1_000)
