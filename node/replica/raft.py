"""The Raft log in the node's store, the node's checks of proposals, and its work as leader."""

from collections import deque
from typing import TypeVar

import msgspec

from consensus import EntryPoint, EntryVerdict, HardState, Logged, ProposalRefused, Raft, Role
from consensus import LogEntry as RaftEntry
from consensus.ready import Unwritten
from consensus.types import Tick
from contracts import consortium
from contracts.consortium import next_step
from ledger import store_keys
from ledger.blocks import ConfigChange, Entry, parse_entry
from ledger.checkpoints import signatures_needed
from ledger.codec import encode
from ledger.errors import Malformed
from ledger.statements import entry_hash, proposal_statement, term_statement
from ledger.types import NodeId
from node.replica.chain import Chain
from node.replica.cosigning import UNCERTIFIED_BLOCKS_MAX, Cosigner
from node.replica.errors import StoreCorrupt
from node.replica.mempool import Mempool
from node.replica.ports import Clock, Outside, StoreReader
from node.replica.write_buffer import WriteBuffer

FUTURE_MS_MAX = 2_000
"""Limit by which an entry's or a candidate's clock may be ahead of this node's, in milliseconds."""

COMMITTED_FUTURE_MS_MAX = 2 * 24 * 3_600_000
"""Limit by which the time of an entry that its leader calls committed may be ahead, likewise.

Beyond it, only a certificate counts, because the leader may lie (docs/internals/decisions/0017).
"""

PAST_MS_MAX = 4_000
"""Limit by which a candidate's clock may be behind this node's, in milliseconds.

It includes the message's transit time. Records may be further ahead of the ledger's time
(`record-skew-ms`). Otherwise, after blocks of a leader with a slow clock, records with the right
time would be from the future.
"""

Value = TypeVar("Value")

_ENCODER = msgspec.msgpack.Encoder()
_LOGGED = msgspec.msgpack.Decoder(Logged)
_HARD_STATE = msgspec.msgpack.Decoder(HardState)
_START = msgspec.msgpack.Decoder(EntryPoint)


TRIM_STEP = 100
"""Entries that are removed at a time, at least; fewer if fewer are kept."""


class KeptEntries:
    """Sizes of the committed entries that stay in the log for peers that are a little behind.

    entries_max, bytes_max: limits of these entries. When they have too many bytes, half of them go.
    """

    def __init__(self, *, entries_max: int, bytes_max: int) -> None:
        self._entries_max = entries_max
        self._bytes_max = bytes_max
        self._sizes: deque[tuple[int, int]] = deque()
        self._bytes_total = 0
        self._too_many = 0

    def committed(self, index: int, size: int) -> None:
        """Add the size of the committed entry at `index`. Entries come in order."""
        self._sizes.append((index, size))
        self._bytes_total += size
        if len(self._sizes) > self._entries_max:
            self._bytes_total -= self._sizes.popleft()[1]
        if self._bytes_total > self._bytes_max:
            while self._bytes_total > self._bytes_max // 2:
                self._too_many, size = self._sizes.popleft()
                self._bytes_total -= size

    def last_to_go(self, *, first: int, safe: int) -> int | None:
        """Return the last entry to remove now, or None if there are too few for a write.

        first: the log's first entry. safe: the last entry that nobody needs.
        """
        by_bytes = min(self._too_many, safe)
        last = max(safe - self._entries_max, by_bytes)
        step = min(TRIM_STEP, max(self._entries_max, 1))
        return last if last >= first + step - 1 or by_bytes >= first else None


class RaftLog:
    """The Raft log: entries and hard state over the write buffer (`consensus.log.LogStorage`)."""

    def __init__(self, buffer: WriteBuffer, store: StoreReader, *, ledger_id: bytes) -> None:
        self._buffer = buffer
        start = buffer.get(store_keys.FIRST_ENTRY_MARK)
        self._start = (
            EntryPoint(0, 0, ledger_id) if start is None else _decode(_START, start, "log start")
        )
        last = next(
            iter(store.scan(store_keys.ENTRY, bytes([store_keys.ENTRY[0] + 1]), reverse=True)),
            None,
        )
        self._first = self._start.index + 1
        self._last = self._start.index if last is None else store_keys.read_number(last[0][1:])

    def hard_state(self) -> HardState:
        """Return the stored hard state."""
        return read_hard_state(self._buffer.get(store_keys.HARD_STATE_MARK))

    def compacted(self) -> EntryPoint:
        """Return the position before the first stored entry. A whole log's has the ledger id."""
        return self._start

    def last_index(self) -> int:
        """Return the index of the last stored entry, or of `compacted()` if there is none."""
        return self._last

    def entry(self, index: int) -> Logged | None:
        """Return the stored entry at `index`, or None."""
        value = self._buffer.get(store_keys.entry_key(index))
        return None if value is None else _decode(_LOGGED, value, f"Raft entry {index}")

    def write(self, unwritten: Unwritten) -> None:
        """Add the data that consensus wants durable to the buffer's next batch."""
        if unwritten.hard_state is not None:
            self._buffer.put(store_keys.HARD_STATE_MARK, _ENCODER.encode(unwritten.hard_state))
        for logged in unwritten.entries:
            self._buffer.put(store_keys.entry_key(logged.entry.index), _ENCODER.encode(logged))
        for index in range(unwritten.last_index + 1, self._last + 1):
            self._buffer.delete(store_keys.entry_key(index))
        if unwritten.log_start is not None:
            self._start = unwritten.log_start
            self._buffer.put(store_keys.FIRST_ENTRY_MARK, _ENCODER.encode(self._start))
            for index in range(self._first, min(self._start.index, self._last) + 1):
                self._buffer.delete(store_keys.entry_key(index))
            self._first = self._start.index + 1
        self._last = unwritten.last_index


def read_hard_state(value: bytes | None) -> HardState:
    """Decode the hard state of a store. Raises StoreCorrupt."""
    return HardState() if value is None else _decode(_HARD_STATE, value, "hard state")


def _decode(decoder: msgspec.msgpack.Decoder[Value], value: bytes, what: str) -> Value:
    try:
        return decoder.decode(value)
    except msgspec.MsgspecError as error:
        raise StoreCorrupt(f"{what} is unreadable: {error}") from None


class NodeProposals:
    """This node's signatures and checks of proposals (`consensus.ready.Proposals`)."""

    def __init__(self, ledger_id: bytes, chain: Chain, log: RaftLog, outside: Outside) -> None:
        self._ledger_id = ledger_id
        self._log = log
        self._chain = chain
        self._outside = outside

    def sign(self, *, term: int, index: int, previous_hash: bytes, data: bytes) -> bytes:
        """Sign a proposal with the proposal key."""
        return self._outside.signer.sign_proposal(
            proposal_statement(
                self._ledger_id, term=term, index=index, previous_hash=previous_hash, data=data
            )
        )

    def entry_hash(self, entry: RaftEntry, previous_hash: bytes) -> bytes:
        """Return the entry's hash (`ledger.statements.entry_hash`)."""
        return entry_hash(
            self._ledger_id,
            term=entry.term,
            index=entry.index,
            previous_hash=previous_hash,
            data=entry.data,
        )

    def check(self, entry: RaftEntry, previous_hash: bytes) -> EntryVerdict:
        """Check that an entry is well formed, signed by its proposer and not from the future."""
        proposer = consortium.node(self._chain.view, entry.proposer)
        if proposer is None:
            return EntryVerdict.FORGED
        statement = proposal_statement(
            self._ledger_id,
            term=entry.term,
            index=entry.index,
            previous_hash=previous_hash,
            data=entry.data,
        )
        if not self._outside.check(proposer.description.proposal_key, statement, entry.signature):
            return EntryVerdict.FORGED
        try:
            content: Entry = parse_entry(entry.data)
        except Malformed:
            return EntryVerdict.FORGED
        time_ms = content.time_ms
        if not self.is_early(time_ms) or time_ms <= self._time_before(entry, previous_hash):
            return EntryVerdict.ACCEPT
        far = time_ms > self.now_ms() + COMMITTED_FUTURE_MS_MAX
        return EntryVerdict.FAR_AHEAD if far else EntryVerdict.EARLY

    def _time_before(self, entry: RaftEntry, previous_hash: bytes) -> int:
        """Return the time of the entry before, or 0 if this log does not hold it.

        An entry that is not later does not advance the ledger's time.
        """
        before = self._log.entry(entry.index - 1)
        if before is None or before.hash != previous_hash:
            return 0
        return parse_entry(before.entry.data).time_ms

    def sign_term(self, term: int) -> bytes:
        """Sign the start of a term with the proposal key."""
        return self._outside.signer.sign_proposal(term_statement(self._ledger_id, term))

    def check_term(self, *, voter: bytes, term: int, signature: bytes) -> bool:
        """Return True if the voter signed that the term may begin."""
        known = consortium.node(self._chain.view, voter)
        return known is not None and self._outside.check(
            known.description.proposal_key, term_statement(self._ledger_id, term), signature
        )

    def seal(self, *, term: int, index: int) -> bytes:
        """Return a digest of term and index, keyed with this node's secret."""
        place = term.to_bytes(8, "big") + index.to_bytes(8, "big")
        return self._outside.signer.seal(self._ledger_id + place)

    def now_ms(self) -> int:
        """Return this node's time."""
        return self._outside.clock.now_ms()

    def is_early(self, time_ms: int) -> bool:
        """Return True if a time is too far ahead of this node's clock.

        Returns False for every time up to that of the newest executed block.
        """
        return time_ms > max(self.now_ms() + FUTURE_MS_MAX, self._chain.tip.time_ms)

    def is_late(self, time_ms: int) -> bool:
        """Return True if a candidate's clock is too far behind this node's."""
        return time_ms < self.now_ms() - PAST_MS_MAX


# As leader, this node proposes the empty entry of its term, then the queued records.
#
# The block time is the leader's clock and never goes back: a new leader begins at the time of the
# newest entry in its log.
#
# Voters elect nobody whose clock is ahead of theirs. They elect a candidate whose clock is behind
# only if there is no other. So a leader's clock is right by a majority when its term begins. If it
# leaps later, the leader steps down before it proposes with it (docs/internals/decisions/0008). If
# it leapt ahead, all others would refuse its entry until time has caught up with it. A node that
# holds such an entry can neither be outvoted by fewer than a majority nor drop it. If it leapt
# back, the ledger's time would stand still, and records with the right time would be from the
# future.

RECENT_BLOCKS = 1_000
"""Limit of blocks by which a checkpoint may be behind the tip to show that its node keeps up."""


class Proposer:
    """The leader's work: it proposes entries while this node leads.

    records_max, bytes_max: limits of one entry. in_flight_max: uncommitted entries before records
    gather. patience_ticks: time for another voter to take over.

    `_bare`: index of its newest entry without records. Later records wait until that has executed,
    because it may change the voters (`consensus.leader`, rule 8).
    """

    def __init__(
        self,
        *,
        raft: Raft,
        chain: Chain,
        intake: Mempool,
        cosigning: Cosigner,
        clock: Clock,
        records_max: int,
        bytes_max: int,
        in_flight_max: int,
        patience_ticks: Tick,
    ) -> None:
        self._raft = raft
        self._chain = chain
        self._intake = intake
        self._cosigning = cosigning
        self._clock = clock
        self._records_max = records_max
        self._bytes_max = bytes_max
        self._in_flight_max = in_flight_max
        self._patience_ticks = patience_ticks
        self._handing_over_ticks = 0
        self._leads_term = 0
        self._bare = 0
        self._last_time_ms = chain.tip.time_ms
        self._read_ms = clock.now_ms()
        self._leapt_term = -1
        self._next_step: tuple[int, ConfigChange | None] = (-1, None)

    def propose(self) -> bool:
        """Propose what is due. Returns True if there was something."""
        raft = self._raft
        if raft.role is not Role.LEADER:
            return False
        if self._leads_term != raft.term:
            if self._has_leapt():
                return False
            self._last_time_ms = max(self._last_time_ms, self._newest_time_ms())
            if not self._propose(None, ()):
                return False
            self._leads_term = raft.term
            return True
        step = self._due()
        if (step is None and not self._intake.queued) or self._has_leapt():
            return False
        if step is not None and self._propose(step, ()):
            return True
        if not self._intake.queued:
            return False
        if self._chain.tip.height - self._cosigning.certified_height >= UNCERTIFIED_BLOCKS_MAX:
            return False
        if raft.last_index - raft.commit_index >= self._in_flight_max:
            return False
        if raft.applied_index < self._bare:
            return False
        taken = self._intake.take(records_max=self._records_max, bytes_max=self._bytes_max)
        if self._propose(None, tuple(raw for _, raw in taken)):
            return True
        self._intake.give_back(taken)
        return False

    def tick(self) -> None:
        """Count a tick. Step down if this node's clock leapt."""
        if self._has_leapt():
            self._raft.abdicate()
        if self._handing_over_ticks:
            self._handing_over_ticks += 1
        if self._raft.role is not Role.LEADER:
            self._handing_over_ticks = 0

    def _has_leapt(self) -> bool:
        """Return True if the clock leapt within this term.

        A leap is a difference of more than others tolerate since the last reading, a tick ago at
        most. A process that was paused for so long counts too.
        """
        now_ms = self._clock.now_ms()
        if abs(now_ms - self._read_ms) > FUTURE_MS_MAX:
            self._leapt_term = self._raft.term
        self._read_ms = now_ms
        return self._leapt_term == self._raft.term

    def abdicate(self) -> None:
        """Step down at once. An heir that holds the whole log campaigns at once."""
        heir = self._heir()
        if heir is not None:
            self._raft.transfer(heir)
        self._raft.abdicate()

    def hand_over(self) -> None:
        """Hand over to the heir once it holds the whole log. Step down if that takes too long."""
        if not self._handing_over_ticks:
            heir = self._heir()
            if heir is not None and self._raft.transfer(heir) is None:
                self._handing_over_ticks = 1
        if not 0 < self._handing_over_ticks <= self._patience_ticks:
            self._raft.abdicate()

    def _heir(self) -> NodeId | None:
        """Return the voter with most of the log among those that answered lately, or None."""
        raft = self._raft
        best: tuple[int, NodeId] | None = None
        for node in raft.configuration.voters:
            progress = raft.progress(node)
            if progress is not None and progress.is_active(self._patience_ticks):
                best = max(best or (0, node), (progress.match, node))
        return None if best is None else best[1]

    def _due(self) -> ConfigChange | None:
        """Return the step into or out of a joint configuration that may be proposed now.

        Into it: once as many of the new set have signed a recent checkpoint, and answer now, as a
        certificate needs of them. So the ledger does not wait for nodes that lack it or are down.
        Out of it: once the block that entered it is certified.
        """
        step = self._step_after_tip()
        if step is None:
            return None
        if self._raft.applied_index < self._raft.last_index:
            return None
        if step.action == "leave-joint":
            return step if self._cosigning.uncertified_change() is None else None
        recent = self._chain.tip.height - RECENT_BLOCKS
        ready = sum(
            self._answers(node) and self._cosigning.has_signed(node, since=recent)
            for node in step.incoming
        )
        needed = signatures_needed(len(step.incoming), lying_voters=self._chain.lying_voters)
        return step if ready >= needed else None

    def _answers(self, node: NodeId) -> bool:
        """Return True if a node is this one, or has followed it in this term and answered lately.

        One without a vote is asked once in an election timeout.
        """
        progress = self._raft.progress(node)
        if progress is None:
            return True
        return progress.match > 0 and progress.is_active(Tick(2 * self._patience_ticks))

    def _step_after_tip(self) -> ConfigChange | None:
        """Return `next_step` as of the tip. It is computed once a block."""
        height = self._chain.tip.height
        if self._next_step[0] != height:
            self._next_step = (height, next_step(self._chain.view, self._chain.tip.voters))
        return self._next_step[1]

    def _propose(self, step: ConfigChange | None, records: tuple[bytes, ...]) -> bool:
        self._last_time_ms = max(self._last_time_ms, self._clock.now_ms())
        data = encode(Entry(self._last_time_ms, step, records))
        outcome = self._raft.propose(data, changes_configuration=step is not None)
        if isinstance(outcome, ProposalRefused):
            return False
        if not records:
            self._bare = outcome
        return True

    def _newest_time_ms(self) -> int:
        last = self._raft.last_index
        if last <= self._chain.tip.height:
            return self._chain.tip.time_ms
        return parse_entry(self._raft.entry(last).entry.data).time_ms
