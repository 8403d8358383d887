"""Intake of records: from a client of some node into the leader's next block.

    submit ── signature checked ──> waiting ── forward ──> queue of the leader ──> entry
                                       ^ resent to the current leader until it is executed

The leader queues a record only after its signature was checked. It then ignores further copies of
that record. So nobody can push a record out with a spoilt copy of it. Records under way are
identified by all their bytes.

The records that wait are limited in number and bytes. Each app and each node that forwards has its
share of that, and of the checks (`node.runtime.signature_pool`). Bytes that are no record, and
records with a false signature, are dropped as soon as that is known.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from heapq import heappop, heapreplace
from itertools import takewhile

import msgspec

from consensus import Raft, Role
from contracts.state_machine import Candidate, candidate
from ledger.attachments import ITEMS_MAX
from ledger.quotas import FairQuota
from ledger.records import RECORD_BYTES_MAX, Record, parse_record
from ledger.types import LeafIndex, NodeId
from node.replica import ports
from node.replica.chain import Appended, Chain
from node.replica.effect_queue import EffectQueue
from node.replica.messages import FORWARD_RECORDS_MAX, Forward, ForwardRefused, PeerMessage
from node.replica.ports import AttachmentJob, Job, Sender, SignatureJob
from node.replica.settings import IntakeLimits, QueueLimits

# Records on their way into the ledger, on the node that submitted them and on the leader.
#
# *Waiting* are the records of this node's clients. Each stays until it is executed here. Until then
# the node sends it to the current leader again and again, so a lost message or a failed leader
# loses nothing. The pause before the next try doubles each time, so that a slow leader does not get
# more work from it. While this node's records are executed in the order in which they were sent,
# none was lost, however long they take. Then only a record that a later one has overtaken is sent
# again. A record that was sent twice is accepted once: the contracts know its key and nonce.
#
# *Queued* are the records that a leader has yet to propose, in order of arrival from each node. The
# nodes share the queue's room and each entry, so a node that floods the leader delays only itself.
# The queue is dropped when the leader loses its role. The nodes that submitted those records still
# have them.
#
# Both are limited in records and in bytes (`Capacity`). Beyond that a submission is refused, never
# dropped.

RESEND_GROWTH_MAX = 8
"""Limit to which the pause between two tries of sending grows, as a multiple of `resend_ticks`."""

LOOK_TICKS = 4
"""Ticks between two checks of records that are due but were not sent again."""


ITEM_BYTES = 400
"""Bytes that an attached item counts in addition, in a leader's queue and in its entries.

Hashing a small item takes as long as hashing so many bytes. Without this, an entry of small items
would keep each voter from answering for several times as long as any other entry.
"""


class Capacity:
    """Room for records, limited in number and in bytes. Senders share it (`FairQuota`)."""

    __slots__ = ("_bytes", "_held", "_records")

    def __init__(self, limits: QueueLimits) -> None:
        self._records: FairQuota[Sender] = FairQuota(limits.records_max)
        self._bytes: FairQuota[Sender] = FairQuota(limits.bytes_max)
        self._held: dict[bytes, tuple[Sender, int]] = {}

    def __len__(self) -> int:
        return len(self._held)

    def __contains__(self, key: bytes) -> bool:
        return key in self._held

    @property
    def bytes_used(self) -> int:
        """Bytes of all records that have room."""
        return self._bytes.used

    def sender(self, key: bytes) -> Sender:
        """Return the sender of a record that has room."""
        return self._held[key][0]

    def size(self, key: bytes) -> int:
        """Return the bytes that a record counts, which has room."""
        return self._held[key][1]

    def take(self, key: bytes, raw: bytes, sender: Sender, *, items: int = 0) -> bool:
        """Reserve room for a record. Returns False if its sender's share is used up.

        items: number of attached items that count `ITEM_BYTES` each.
        """
        assert key not in self._held, "a record takes room once"
        size = len(raw) + ITEM_BYTES * items
        if not self._records.take(sender):
            return False
        if not self._bytes.take(sender, size):
            self._records.give_back(sender)
            return False
        self._held[key] = sender, size
        return True

    def leave(self, key: bytes) -> Sender | None:
        """Free a record's room. Returns its sender, or None if it had no room."""
        sender, size = self._held.pop(key, (None, 0))
        if sender is not None:
            self._records.give_back(sender)
            self._bytes.give_back(sender, size)
        return sender

    def clear(self) -> None:
        """Free the room of all records."""
        self._held.clear()
        self._records.clear()
        self._bytes.clear()


@dataclass(slots=True)
class _Waiting:
    raw: bytes
    valid_until_ms: int
    sent_at_tick: int
    patience_ticks: int


class PendingRecords:
    """This node's own submissions that are not executed yet, by record id.

    Invariants: nothing is overdue before `_look_tick`, and no record's validity ends before
    `_look_ms`. Of the settled records, the newest was sent at tick `_came_out`.
    """

    __slots__ = (
        "_came_out",
        "_look_ms",
        "_look_tick",
        "_moved",
        "_moved_tick",
        "_records",
        "_resend_ticks",
    )

    def __init__(self, *, resend_ticks: int) -> None:
        self._resend_ticks = resend_ticks
        self._records: dict[bytes, _Waiting] = {}
        self._look_tick = self._look_ms = 0
        self._came_out = self._moved_tick = -1
        self._moved = False

    def __len__(self) -> int:
        return len(self._records)

    def __contains__(self, record_id: bytes) -> bool:
        return record_id in self._records

    def holds(self, record_id: bytes, raw: bytes) -> bool:
        """Return True if a record waits here and came in exactly these bytes."""
        waiting = self._records.get(record_id)
        return waiting is not None and waiting.raw == raw

    def add(self, record: Record, raw: bytes, *, tick: int) -> bool:
        """Keep a record until it settles. Returns False if it waits already."""
        if record.record_id in self._records:
            return False
        until_ms, patience = record.header.valid_until_ms, self._resend_ticks
        self._records[record.record_id] = _Waiting(raw, until_ms, tick, patience)
        self._look_tick = min(self._look_tick, tick + patience)
        self._look_ms = min(self._look_ms, until_ms)
        return True

    def settle(self, record_id: bytes) -> bytes | None:
        """Remove a record that is executed or given up. Returns its bytes, or None if unknown."""
        waiting = self._records.pop(record_id, None)
        if waiting is None:
            return None
        self._moved = True
        self._came_out = max(self._came_out, waiting.sent_at_tick)
        return waiting.raw

    def overdue(self, *, tick: int) -> list[bytes]:
        """Return the bytes of records to send again now. Call it once a tick.

        A record is due after `resend_ticks`, then after twice as many each time, up to
        RESEND_GROWTH_MAX times as many. The time runs from the last try. It starts anew when
        another record of this node settles, unless a record that was sent later has settled.
        """
        if self._moved:
            self._moved, self._moved_tick = False, tick
        due: list[bytes] = []
        if tick < self._look_tick:
            return due
        longest = self._resend_ticks * RESEND_GROWTH_MAX
        look = tick + longest
        for waiting in self._records.values():
            patience, since = waiting.patience_ticks, waiting.sent_at_tick
            if since >= self._came_out:
                since = max(since, self._moved_tick)
            if tick - since >= patience:
                waiting.sent_at_tick = tick
                waiting.patience_ticks = min(2 * patience, longest)
                due.append(waiting.raw)
            then = waiting.sent_at_tick + waiting.patience_ticks
            look = min(look, then if then > tick else tick + LOOK_TICKS)
        self._look_tick = look
        return due

    def resend_all(self, *, tick: int) -> list[bytes]:
        """Return the bytes of every record, to send them to a new leader."""
        for waiting in self._records.values():
            waiting.sent_at_tick = tick
            waiting.patience_ticks = self._resend_ticks
        self._look_tick = min(self._look_tick, tick + self._resend_ticks)
        return [waiting.raw for waiting in self._records.values()]

    def expired(self, *, time_ms: int) -> list[bytes]:
        """Return the ids of records that no block at or after `time_ms` can accept."""
        if time_ms < self._look_ms or not self._records:
            return []
        found = [
            record_id
            for record_id, waiting in self._records.items()
            if waiting.valid_until_ms <= time_ms
        ]
        left = (each.valid_until_ms for each in self._records.values())
        self._look_ms = min((until_ms for until_ms in left if until_ms > time_ms), default=0)
        return found


class Queue:
    """A leader's records to propose, each once, in order of arrival from each sender.

    Invariants: each queued or proposed record has `room` until it is executed. `_proposed` are the
    proposed ones. `_queued` has the senders that have something to propose, the next one first.
    """

    __slots__ = ("_proposed", "_queued", "room")

    def __init__(self, limits: QueueLimits) -> None:
        self.room = Capacity(limits)
        self._proposed: set[bytes] = set()
        self._queued: dict[Sender, deque[tuple[bytes, bytes]]] = {}

    def __len__(self) -> int:
        return len(self.room) - len(self._proposed)

    def add(self, record_id: bytes, raw: bytes, sender: Sender, *, items: int = 0) -> bool:
        """Queue a record, unless it is under way. Returns False if its sender's share is full.

        A record has room once, however many senders bring it. items: as `Capacity.take`.
        """
        if record_id in self.room:
            return True
        if not self.room.take(record_id, raw, sender, items=items):
            return False
        self._queued.setdefault(sender, deque()).append((record_id, raw))
        return True

    def take(self, *, records_max: int, bytes_max: int) -> list[tuple[bytes, bytes]]:
        """Return the next records to propose, as (id, bytes): at least one if any is queued.

        The next record is always from the sender that has the fewest bytes in the entry so far.
        """
        taken: list[tuple[bytes, bytes]] = []
        turns = [(0, place, sender) for place, sender in enumerate(self._queued)]
        size = 0
        while turns and len(taken) < records_max:
            given, place, sender = turns[0]
            queued = self._queued[sender]
            length = self.room.size(queued[0][0])
            if taken and size + length > bytes_max:
                heappop(turns)
                continue
            taken.append(queued.popleft())
            size += length
            if queued:
                heapreplace(turns, (given + length, place, sender))
            else:
                heappop(turns)
                del self._queued[sender]
        self._proposed.update(record_id for record_id, _ in taken)
        if len(self._queued) > 1:
            first = next(iter(self._queued))
            self._queued[first] = self._queued.pop(first)
        return taken

    def give_back(self, taken: Sequence[tuple[bytes, bytes]]) -> None:
        """Put records that could not be proposed back at the front of the queue."""
        for record_id, raw in reversed(taken):
            self._proposed.discard(record_id)
            self._queued.setdefault(self.room.sender(record_id), deque()).appendleft(
                (record_id, raw)
            )

    def executed(self, record_ids: Iterable[bytes]) -> None:
        """Free the room of records that a block accepted or refused. They may come again."""
        for record_id in self._proposed.intersection(record_ids):
            self._proposed.discard(record_id)
            self.room.leave(record_id)

    def clear(self) -> None:
        """Drop all records, because this node leads no more."""
        self._queued.clear()
        self._proposed.clear()
        self.room.clear()


def chunks(
    records: list[bytes], *, records_max: int, bytes_max: int
) -> Iterator[tuple[bytes, ...]]:
    """Split `records`, in order, into messages within `records_max` and about `bytes_max`.

    A record that is larger than `bytes_max` travels alone.
    """
    part: list[bytes] = []
    size = 0
    for record in records:
        if part and (len(part) >= records_max or size + len(record) > bytes_max):
            yield tuple(part)
            part, size = [], 0
        part.append(record)
        size += len(record)
    if part:
        yield tuple(part)


# Each record's signature is checked once, as soon as its bytes are first seen.
#
# Records arrive many times: from a client, forwarded, in an append, and again after a change of
# leader. They are identified by all their bytes, so a copy with another signature is another
# record. A result is kept until the record is executed or refused, or for KEPT_TICKS, within limits
# in records and bytes. A record whose result was dropped is checked again.

KEPT_TICKS = 600
"""Ticks for which a checked record is kept if no block takes it."""

CHECKED_AT_ONCE = 250
"""Limit of records in one request for checks. Execution continues with those that are answered."""


_Question = tuple[bytes, list[Job]]
"""A record's bytes, and its jobs: the signature first."""


@dataclass(slots=True)
class _KnownRecord:
    """A record that was seen. since_tick: when it came. logged: an entry has it and needs it."""

    candidate: Candidate
    checked: bool
    since_tick: int
    logged: bool


class Verification:
    """Parsed records and the results of their checks, by the records' bytes.

    Questions gather until `questions`.

    Invariants: after `tick`, at most `records_max` checked records with at most `bytes_max` are
    kept. `_known` is in order of arrival. `_bytes` counts all of it.
    """

    __slots__ = ("_bytes", "_bytes_max", "_known", "_records_max", "_tick", "_wanted")

    def __init__(self, *, records_max: int, bytes_max: int) -> None:
        self._known: dict[bytes, _KnownRecord] = {}
        self._wanted: dict[Sender, list[_Question]] = {}
        self._records_max = records_max
        self._bytes_max = bytes_max
        self._bytes = 0
        self._tick = 0

    def want(
        self,
        raw: bytes,
        parsed: Candidate | None = None,
        *,
        sender: Sender = "",
        logged: bool = False,
    ) -> None:
        """Ask for a check of a record's signature and attachment, unless that has happened.

        parsed: the record, if it was parsed already. logged: an entry or block to be executed has
        the record. Its signature is then asked for even if an earlier check still waits, because
        others of its sender may be before it.
        """
        known = self._known.get(raw)
        if known is None:
            parsed = parsed or candidate(raw)
            known = _KnownRecord(parsed, parsed.record is None, self._tick, logged)
            self._known[raw] = known
            self._bytes += len(raw)
        elif known.checked or known.logged or not logged:
            known.logged |= logged
            return
        known.logged = logged
        record = known.candidate.record
        if record is not None:
            jobs: list[Job] = [
                SignatureJob(record.header.key, record.statement(), record.signature)
            ]
            if record.header.attached is not None and record.attached is not None:
                jobs.append(AttachmentJob(record, record.attached))
            self._wanted.setdefault(sender, []).append((raw, jobs))

    def questions(self) -> Iterator[tuple[Sender, list[_Question]]]:
        """Return the records to check since the last call, by sender, with their jobs."""
        wanted, self._wanted = self._wanted, {}
        for sender, asked in wanted.items():
            for at in range(0, len(asked), CHECKED_AT_ONCE):
                yield sender, asked[at : at + CHECKED_AT_ONCE]

    def result(self, raw: bytes, *, valid: bool, fits: bool | None = None) -> None:
        """Record whether a record's signature is valid, and its attachment fits, if it has one."""
        known = self._known.get(raw)
        if known is not None:
            known.candidate = msgspec.structs.replace(
                known.candidate, signature_valid=valid, attached_fits=fits
            )
            known.checked = True

    def checked(self, raw: bytes) -> Candidate | None:
        """Return the candidate of these bytes, or None until its signature is checked."""
        known = self._known.get(raw)
        return known.candidate if known is not None and known.checked else None

    def all_checked(self, raws: Iterable[bytes]) -> list[Candidate] | None:
        """Return the candidates of all these bytes, or None while a check is missing."""
        found: list[Candidate] = []
        for raw in raws:
            known = self._known.get(raw)
            if known is None or not known.checked:
                return None
            found.append(known.candidate)
        return found

    def forget(self, raws: Iterable[bytes]) -> None:
        """Forget executed records. If one comes again, it is checked again."""
        for raw in raws:
            if self._known.pop(raw, None) is not None:
                self._bytes -= len(raw)

    def refuse(self, raw: bytes) -> None:
        """Forget a refused record, unless an entry has it."""
        known = self._known.get(raw)
        if known is not None and not known.logged:
            self.forget([raw])

    def tick(self) -> None:
        """Count a tick. Drop records that are too old, then the oldest beyond the limits.

        Records that are still being checked stay.
        """
        self._tick += 1
        oldest_tick = self._tick - KEPT_TICKS
        aged = takewhile(lambda each: each[1].since_tick <= oldest_tick, self._known.items())
        self.forget([raw for raw, known in aged if known.checked])
        if len(self._known) <= self._records_max and self._bytes <= self._bytes_max:
            return
        records, size = len(self._known), self._bytes
        gone: list[bytes] = []
        for raw, known in self._known.items():
            if records <= self._records_max and size <= self._bytes_max:
                break
            if known.checked:
                gone.append(raw)
                records -= 1
                size -= len(raw)
        self.forget(gone)


class Mempool:
    """Records under way at one node.

    out: takes the effects. Signature checks and forwarded records gather until `flush`.
    """

    def __init__(
        self,
        *,
        node_id: NodeId,
        raft: Raft,
        chain: Chain,
        limits: IntakeLimits,
        out: EffectQueue,
        send: Callable[[NodeId, PeerMessage], None],
    ) -> None:
        self._node_id = node_id
        self._raft = raft
        self._chain = chain
        self._out = out
        self._send = send
        self._verification = Verification(
            records_max=limits.verified_records_max, bytes_max=limits.verified_bytes_max
        )
        self._room = Capacity(limits.waiting)  # for what is in `_submitted` or `_waiting`
        self._submitted: dict[bytes, Record] = {}
        self._waiting = PendingRecords(resend_ticks=limits.waiting.resend_ticks)
        self._forwarded = Capacity(limits.queue)
        self._queue = Queue(limits.queue)
        self._to_forward: list[bytes] = []
        self._tick = 0

    @property
    def idle(self) -> bool:
        """True if no record of this node's clients is under way."""
        return not len(self._waiting) and not self._submitted

    @property
    def queued(self) -> int:
        """Number of records that this leader has yet to propose."""
        return len(self._queue)

    def tick(self) -> None:
        """Resend records that have waited too long. Give up those that no block can accept now."""
        self._tick += 1
        if self._raft.leader is not None:
            self._resend(self._waiting.overdue(tick=self._tick))
        for record_id in self._waiting.expired(time_ms=self._chain.tip.time_ms):
            self._settle_waiting(
                record_id, ports.Rejected("expired", "no block took it in its window")
            )
        self._verification.tick()

    def _resend(self, overdue: Sequence[bytes]) -> None:
        """Forward records again, except those whose nonce this node has learnt meanwhile.

        The leader drops these (`_enqueue`).
        """
        left = []
        for raw in overdue:
            record = parse_record(raw)
            if self._chain.repeats_expired(record):
                refusal = ports.Rejected("replayed", record.header.nonce.hex())
                self._settle_waiting(record.record_id, refusal)
            else:
                left.append(raw)
        if left:
            self._forward(left)

    def submit(self, record: Record, sender: ports.Sender = "") -> bytes | ports.Rejected:
        """Take a record from a client of this node. Returns its id, or why it is refused."""
        raw = record.to_bytes()
        if record.record_id in self._waiting or raw in self._submitted:
            return record.record_id
        if not self._room.take(raw, raw, sender):
            return _BUSY
        self._submitted[raw] = record
        parsed = Candidate(record, "", signature_valid=False)
        self._verification.want(raw, parsed, sender=sender)
        if self._verification.checked(raw) is not None:
            self._checked(raw)
        return record.record_id

    def receive(self, sender: NodeId, raws: Sequence[bytes]) -> None:
        """Queue another node's records, if this node leads. Refuse those without room."""
        if self._raft.role is not Role.LEADER:
            return
        left = []
        for raw in raws:
            known = self._verification.checked(raw) or candidate(raw)
            if known.record is not None and not self._check_forwarded(raw, known, sender):
                left.append(known.record.record_id)
        if left:
            self._send(sender, ForwardRefused(tuple(left), retry_after_ms=1_000))

    def prepare(self, raws: Iterable[bytes]) -> None:
        """Have the signatures of these records checked, unless that has happened."""
        for raw in raws:
            self._verification.want(raw, logged=True)

    def adopt(self, raws: Sequence[bytes], parsed: Sequence[Candidate]) -> None:
        """Have the signatures checked of records that were parsed elsewhere."""
        for raw, known in zip(raws, parsed, strict=True):
            self._verification.want(raw, known, logged=True)

    def flush(self) -> None:
        """End a turn: send the checks and the forwarded records that gathered in it."""
        for sender, asked in self._verification.questions():
            jobs = tuple(job for _, jobs in asked for job in jobs)
            self._out.now(ports.Verify(jobs, partial(self._verified, asked), sender))
        if not self._to_forward:
            return
        forwarded, self._to_forward = self._to_forward, []
        leader = self._raft.leader
        if leader is not None and self._raft.role is not Role.LEADER:
            once = list(dict.fromkeys(forwarded))
            for part in chunks(once, records_max=FORWARD_RECORDS_MAX, bytes_max=RECORD_BYTES_MAX):
                self._send(leader, Forward(part))

    def _verified(self, asked: Sequence[_Question], results: Sequence[bool]) -> None:
        answers = iter(results)
        for raw, jobs in asked:
            valid = next(answers)
            fits = next(answers) if len(jobs) > 1 else None
            self._verification.result(raw, valid=valid, fits=fits)
            self._checked(raw)

    def candidates(self, raws: Sequence[bytes]) -> list[Candidate] | None:
        """Return the checked candidates of an entry's records, or None while a check is missing."""
        found = self._verification.all_checked(raws)
        if found is None:
            self.prepare(raws)
        return found

    def forget(self, raws: Iterable[bytes]) -> None:
        """Forget the records of an old block that was executed."""
        self._verification.forget(raws)

    def _checked(self, raw: bytes) -> None:
        """Continue with a record once its signature is checked: for its sender and its client."""
        sender = self._forwarded.leave(raw)
        if sender is not None:
            self._enqueue(raw, sender)
        record = self._submitted.get(raw)
        if record is None:
            return
        found = self._verification.checked(raw)
        place = self._chain.find(record)
        if place is None and found is None:
            self._verification.want(raw, Candidate(record, "", signature_valid=False))
            return
        del self._submitted[raw]
        if place is not None:
            self._settle(record.record_id, ports.Accepted(*place))
        elif found is not None and not found.signature_valid:
            detail = "the signature is not the key's over this header"
            self._settle(record.record_id, ports.Rejected("bad-signature", detail))
        elif self._chain.repeats_expired(record):
            refusal = ports.Rejected("replayed", record.header.nonce.hex())
            self._settle(record.record_id, refusal)
        else:
            if not self._waiting.add(record, raw, tick=self._tick):
                self._room.leave(raw)  # the record waits already, in other bytes
            if self._raft.role is Role.LEADER:
                self._queue.add(record.record_id, raw, self._node_id, items=_items(record))
            else:
                self._to_forward.append(raw)
            return
        self._room.leave(raw)
        self._verification.refuse(raw)

    def leader_changed(self) -> None:
        """Send all waiting records to a new leader, or to the leader over a new connection."""
        if self._raft.role is not Role.LEADER:
            self._queue.clear()
            self._forwarded.clear()
        if self._raft.leader is not None:
            self._forward(self._waiting.resend_all(tick=self._tick))

    def take(self, *, records_max: int, bytes_max: int) -> list[tuple[bytes, bytes]]:
        """Return the next records to propose, as (id, bytes)."""
        return self._queue.take(records_max=records_max, bytes_max=bytes_max)

    def give_back(self, taken: list[tuple[bytes, bytes]]) -> None:
        """Put back records that could not be proposed."""
        self._queue.give_back(taken)

    def executed(
        self, appended: Appended, raws: Sequence[bytes], candidates: Sequence[Candidate]
    ) -> None:
        """Finish the records of an executed block, and tell clients about theirs."""
        self._verification.forget(raws)
        block = appended.block
        self._queue.executed(each.record.record_id for each in candidates if each.record)
        for index, record in enumerate(block.accepted, block.first_leaf_index):
            if record.record_id in self._waiting:
                accepted = ports.Accepted(block.height, LeafIndex(index))
                self._settle_waiting(record.record_id, accepted)
        own = {
            each.record.record_id
            for raw, each in zip(raws, candidates, strict=True)
            if block.refused and each.record and self._waiting.holds(each.record.record_id, raw)
        }
        for refused in block.refused:
            if refused.record_id is None or refused.record_id not in self._waiting:
                continue
            place = self._chain.place_of(refused.record_id)
            if place is None and refused.record_id not in own:
                continue  # somebody's copy with another signature or attachment was refused
            refusal = refused.refusal
            self._settle_waiting(
                refused.record_id,
                ports.Rejected(refusal.code, refusal.detail)
                if place is None
                else ports.Accepted(*place),
            )

    def _settle_waiting(self, record_id: bytes, outcome: ports.Accepted | ports.Rejected) -> None:
        raw = self._waiting.settle(record_id)
        if raw is not None:
            self._room.leave(raw)
            self._verification.refuse(raw)
            self._settle(record_id, outcome)

    def _settle(self, record_id: bytes, outcome: ports.Accepted | ports.Rejected) -> None:
        """Tell the client, once everything before is durable."""
        self._out.later(ports.Settled(record_id, outcome))

    def _forward(self, raws: Sequence[bytes]) -> None:
        """Bring this node's checked records to the leader, which may be this node."""
        if self._raft.role is not Role.LEADER:
            self._to_forward += raws
            return
        for raw in raws:
            known = self._verification.checked(raw) or candidate(raw)
            self._check_forwarded(raw, known, self._node_id)

    def _check_forwarded(self, raw: bytes, known: Candidate, sender: NodeId) -> bool:
        """Queue a record once its signature is checked. Returns False if its sender has no room."""
        if raw in self._forwarded:
            return True
        if not self._forwarded.take(raw, raw, sender):
            return False
        self._verification.want(raw, known, sender=sender)
        if self._verification.checked(raw) is not None:
            self._checked(raw)
        return True

    def _enqueue(self, raw: bytes, sender: ports.Sender) -> None:
        """Queue a checked record if this node leads and the ledger does not have the record yet.

        A record with the nonce of an expired one is dropped: nodes that joined by state might
        accept it. Its client's node refuses it, or lets it expire.
        """
        found = self._verification.checked(raw)
        record = found.record if found is not None and found.signature_valid else None
        queued = (
            record is not None
            and self._raft.role is Role.LEADER
            and self._chain.find(record) is None
            and not self._chain.repeats_expired(record)
            and self._queue.add(record.record_id, raw, sender, items=_items(record))
        )
        if not queued:
            self._verification.refuse(raw)


def _items(record: Record) -> int:
    """Return the number of items that a record says to have."""
    attached = record.header.attached
    if attached is None or attached.form == "document":
        return 0
    return min(attached.count, ITEMS_MAX)  # a record that names more is refused unhashed


_BUSY = ports.Rejected("busy", "too many records are under way", retry_after_ms=1_000)
