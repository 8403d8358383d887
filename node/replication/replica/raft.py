"""The replica's side of Raft: log storage, signing and validation of entries, and proposing."""

from collections import deque

import msgspec

from consensus import EntryVerdict, HardState, HashedEntry, LogPosition, ProposalRefused, Raft, Role
from consensus import LogEntry as RaftEntry
from consensus.ready import PendingWrite
from consensus.types import Tick
from contracts import consortium
from contracts.consortium import next_config_change
from ledger import store_keys
from ledger.blocks import ConfigChange, Entry, parse_entry
from ledger.checkpoints import signatures_needed
from ledger.codec import encode
from ledger.errors import Malformed
from ledger.statements import entry_hash, proposal_statement, term_statement
from ledger.types import Height, NodeId
from node.replication.replica.chain import Chain
from node.replication.replica.cosigning import UNCERTIFIED_BLOCKS_MAX, Cosigner
from node.replication.replica.errors import StoreCorrupt
from node.replication.replica.mempool import Mempool
from node.replication.replica.ports import Clock, Environment, StoreReader
from node.replication.replica.write_buffer import WriteBuffer

FUTURE_MS_MAX = 2_000
"""How far an entry's timestamp or a candidate's clock may be ahead of this node's clock."""

COMMITTED_FUTURE_MS_MAX = 2 * 24 * 3_600_000
"""How far the timestamp of an entry that the leader reports as committed may be ahead.

Beyond this only a certificate counts, because the leader may be Byzantine
(docs/internals/decisions/0017).
"""

PAST_MS_MAX = 4_000
"""How far a candidate's clock may be behind this node's, including the message's transit time.

Records may be further ahead of ledger time than this (`record-skew-ms`). Otherwise a leader with a
slow clock would make correctly dated records appear to be from the future.
"""


_ENCODER = msgspec.msgpack.Encoder()
_LOGGED = msgspec.msgpack.Decoder(HashedEntry)
_HARD_STATE = msgspec.msgpack.Decoder(HardState)
_START = msgspec.msgpack.Decoder(LogPosition)


COMPACTION_STEP = 100
"""Minimum number of entries removed per compaction, unless fewer are retained."""


class LogRetention:
    """The log compaction policy: retains committed entries for peers that lag slightly.

    At most `entries_max` entries and `bytes_max` bytes are retained. Exceeding the byte limit drops
    entries until half of it is free.
    """

    def __init__(self, *, entries_max: int, bytes_max: int) -> None:
        self._entries_max = entries_max
        self._bytes_max = bytes_max
        self._sizes: deque[tuple[int, int]] = deque()
        self._bytes_total = 0
        self._over_limit_index = 0

    def add_committed(self, index: int, size: int) -> None:
        """Record the size of the committed entry at `index`. Entries must be added in order."""
        self._sizes.append((index, size))
        self._bytes_total += size
        if len(self._sizes) > self._entries_max:
            self._bytes_total -= self._sizes.popleft()[1]
        if self._bytes_total > self._bytes_max:
            while self._bytes_total > self._bytes_max // 2:
                self._over_limit_index, size = self._sizes.popleft()
                self._bytes_total -= size

    def compaction_index(self, *, first: int, safe: int) -> int | None:
        """Return the last index to compact now, or None if too few entries justify a write.

        Args:
            first: Index of the log's first entry.
            safe: Index of the last entry that is no longer needed.
        """
        by_bytes = min(self._over_limit_index, safe)
        last = max(safe - self._entries_max, by_bytes)
        step = min(COMPACTION_STEP, max(self._entries_max, 1))
        return last if last >= first + step - 1 or by_bytes >= first else None


class RaftLog:
    """Stores Raft's entries and hard state in the write buffer (`consensus.log.LogStorage`)."""

    def __init__(self, buffer: WriteBuffer, store: StoreReader, *, ledger_id: bytes) -> None:
        self._buffer = buffer
        start = buffer.get(store_keys.FIRST_ENTRY_MARK)
        self._start = (
            LogPosition(0, 0, ledger_id) if start is None else _decode(_START, start, "log start")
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

    def compacted(self) -> LogPosition:
        """Return the position before the first entry. At index 0, its hash is the ledger id."""
        return self._start

    def last_index(self) -> int:
        """Return the index of the last stored entry, or of `compacted()` if there is none."""
        return self._last

    def entry(self, index: int) -> HashedEntry | None:
        """Return the stored entry at `index`, or None."""
        value = self._buffer.get(store_keys.entry_key(index))
        return None if value is None else _decode(_LOGGED, value, f"Raft entry {index}")

    def write(self, unwritten: PendingWrite) -> None:
        """Add Raft's unwritten state and entries to the next batch."""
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
    """Decode a stored hard state. Raises StoreCorrupt if it is unreadable."""
    return HardState() if value is None else _decode(_HARD_STATE, value, "hard state")


def _decode[Value](decoder: msgspec.msgpack.Decoder[Value], value: bytes, what: str) -> Value:
    try:
        return decoder.decode(value)
    except msgspec.MsgspecError as error:
        raise StoreCorrupt(f"{what} is unreadable: {error}") from None


class NodeProposals:
    """Signs and validates proposals with this node's keys (`consensus.ready.ProposalHooks`)."""

    def __init__(
        self, ledger_id: bytes, chain: Chain, log: RaftLog, environment: Environment
    ) -> None:
        self._ledger_id = ledger_id
        self._log = log
        self._chain = chain
        self._environment = environment

    def sign(self, *, term: int, index: int, previous_hash: bytes, data: bytes) -> bytes:
        """Sign a proposal with the proposal key."""
        return self._environment.signer.sign_proposal(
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

    def evaluate(self, entry: RaftEntry, previous_hash: bytes) -> EntryVerdict:
        """Check that an entry is well formed, signed by its proposer and not from the future."""
        proposer = consortium.get_node(self._chain.view, entry.proposer)
        if proposer is None:
            return EntryVerdict.FORGED
        statement = proposal_statement(
            self._ledger_id,
            term=entry.term,
            index=entry.index,
            previous_hash=previous_hash,
            data=entry.data,
        )
        if not self._environment.is_valid_signature(
            proposer.description.proposal_key, statement, entry.signature
        ):
            return EntryVerdict.FORGED
        try:
            content: Entry = parse_entry(entry.data)
        except Malformed:
            return EntryVerdict.FORGED
        time_ms = content.time_ms
        if not self.is_early(time_ms) or time_ms <= self._previous_time_ms(entry, previous_hash):
            return EntryVerdict.ACCEPT
        is_far_ahead = time_ms > self.now_ms() + COMMITTED_FUTURE_MS_MAX
        return EntryVerdict.FAR_AHEAD if is_far_ahead else EntryVerdict.EARLY

    def _previous_time_ms(self, entry: RaftEntry, previous_hash: bytes) -> int:
        """Return the timestamp of the preceding entry, or 0 if it is not in this log.

        An entry that is no later than its predecessor does not advance ledger time.
        """
        previous = self._log.entry(entry.index - 1)
        if previous is None or previous.hash != previous_hash:
            return 0
        return parse_entry(previous.entry.data).time_ms

    def sign_term(self, term: int) -> bytes:
        """Sign the start of a term with the proposal key."""
        return self._environment.signer.sign_proposal(term_statement(self._ledger_id, term))

    def is_valid_term_consent(self, *, voter: bytes, term: int, signature: bytes) -> bool:
        """Return True if `signature` is the voter's consent to start the term."""
        node = consortium.get_node(self._chain.view, voter)
        return node is not None and self._environment.is_valid_signature(
            node.description.proposal_key, term_statement(self._ledger_id, term), signature
        )

    def mac(self, *, term: int, index: int) -> bytes:
        """Return this node's MAC of term and index."""
        position = term.to_bytes(8, "big") + index.to_bytes(8, "big")
        return self._environment.signer.compute_mac(self._ledger_id + position)

    def now_ms(self) -> int:
        """Return this node's Unix time in milliseconds."""
        return self._environment.clock.now_ms()

    def is_early(self, time_ms: int) -> bool:
        """Return True if a timestamp is too far ahead of this node's clock.

        A timestamp up to that of the latest executed block is never too far ahead.
        """
        return time_ms > max(self.now_ms() + FUTURE_MS_MAX, self._chain.tip.time_ms)

    def is_late(self, time_ms: int) -> bool:
        """Return True if a candidate's clock is too far behind this node's."""
        return time_ms < self.now_ms() - PAST_MS_MAX


RECENT_BLOCKS = 1_000
"""Blocks by which a node may lag the tip to count as ready for a voter change."""

CAUGHT_UP_LAG_MS_MAX = 10_000
"""Ledger time by which a learner may lag the tip when it is promoted."""


class Proposer:
    """Proposes entries while this node is the leader.

    It proposes the empty entry of its term, then the queued records. After an entry without records
    (`_empty_entry_index`), records wait until that entry has executed, because it may change the
    voters (`consensus.leader`, rule 8).

    A block's time is the leader's clock and never decreases: a new leader starts at the time of the
    last entry in its log. Voters never elect a candidate whose clock is ahead of theirs, and elect
    one whose clock is behind only as a last resort. A majority thus agrees with the leader's clock
    when its term begins.

    If the clock jumps later, the leader steps down before proposing with it
    (docs/internals/decisions/0008). After a forward jump, all others would refuse its entry until
    time has caught up, and a node with such an entry can neither drop it nor be outvoted by fewer
    than a majority. After a backward jump, ledger time would stop, and correctly dated records
    would appear to be from the future.

    Args:
        records_max: Maximum number of records per entry.
        bytes_max: Maximum size of an entry.
        in_flight_max: Uncommitted entries at which records accumulate instead.
        transfer_timeout_ticks: Time allowed for a leadership transfer.
    """

    def __init__(
        self,
        *,
        raft: Raft,
        chain: Chain,
        mempool: Mempool,
        cosigner: Cosigner,
        clock: Clock,
        records_max: int,
        bytes_max: int,
        in_flight_max: int,
        transfer_timeout_ticks: Tick,
    ) -> None:
        self._raft = raft
        self._chain = chain
        self._mempool = mempool
        self._cosigner = cosigner
        self._clock = clock
        self._records_max = records_max
        self._bytes_max = bytes_max
        self._in_flight_max = in_flight_max
        self._transfer_timeout_ticks = transfer_timeout_ticks
        self._transfer_ticks = 0
        self._started_term = 0
        self._empty_entry_index = 0
        self._last_time_ms = chain.tip.time_ms
        self._last_clock_ms = clock.now_ms()
        self._clock_jump_term = -1
        self._next_change: ConfigChange | None = None
        self._next_change_height = -1

    def propose(self) -> bool:
        """Propose the next entry, if one is due. Returns True if one was proposed."""
        raft = self._raft
        if raft.role is not Role.LEADER:
            return False
        if self._started_term != raft.term:
            if self._has_clock_jumped():
                return False
            self._last_time_ms = max(self._last_time_ms, self._last_entry_time_ms())
            if not self._propose(None, ()):
                return False
            self._started_term = raft.term
            return True
        step = self._due_config_change()
        if (step is None and not self._mempool.queued_count) or self._has_clock_jumped():
            return False
        if step is not None and self._propose(step, ()):
            return True
        if not self._mempool.queued_count:
            return False
        if self._chain.tip.height - self._cosigner.certified_height >= UNCERTIFIED_BLOCKS_MAX:
            return False
        if raft.last_index - raft.commit_index >= self._in_flight_max:
            return False
        if raft.applied_index < self._empty_entry_index:
            return False
        taken = self._mempool.take(records_max=self._records_max, bytes_max=self._bytes_max)
        if self._propose(None, tuple(raw for _, raw in taken)):
            return True
        self._mempool.requeue(taken)
        return False

    def tick(self) -> None:
        """Advance one tick, and step down if this node's clock has jumped."""
        if self._has_clock_jumped():
            self._raft.step_down()
        if self._transfer_ticks:
            self._transfer_ticks += 1
        if self._raft.role is not Role.LEADER:
            self._transfer_ticks = 0

    def _has_clock_jumped(self) -> bool:
        """Return True if the clock has jumped during this term.

        A jump is a change of more than peers tolerate since the last reading, at most a tick ago. A
        process that was paused for that long counts too.
        """
        now_ms = self._clock.now_ms()
        if abs(now_ms - self._last_clock_ms) > FUTURE_MS_MAX:
            self._clock_jump_term = self._raft.term
        self._last_clock_ms = now_ms
        return self._clock_jump_term == self._raft.term

    def step_down(self) -> None:
        """Step down immediately. A successor with the complete log campaigns at once."""
        successor = self._choose_successor()
        if successor is not None:
            self._raft.transfer(successor)
        self._raft.step_down()

    def transfer_leadership(self) -> None:
        """Transfer leadership once the successor has the complete log, or step down on timeout."""
        if not self._transfer_ticks:
            successor = self._choose_successor()
            if successor is not None and self._raft.transfer(successor) is None:
                self._transfer_ticks = 1
        if not 0 < self._transfer_ticks <= self._transfer_timeout_ticks:
            self._raft.step_down()

    def _choose_successor(self) -> NodeId | None:
        """Return the recently active voter with the longest matching log, or None."""
        raft = self._raft
        best: tuple[int, NodeId] | None = None
        for node in raft.configuration.voters:
            progress = raft.progress(node)
            if progress is not None and progress.is_active(self._transfer_timeout_ticks):
                best = max(best or (0, node), (progress.match, node))
        return None if best is None else best[1]

    def _due_config_change(self) -> ConfigChange | None:
        """Return the step into or out of a joint configuration that may be proposed now.

        Entering requires a certificate quorum of the new voters to be responsive and to have signed
        a recent checkpoint, so that the ledger does not wait for nodes that are behind or down.
        Leaving requires the block that entered the joint configuration to be certified.
        """
        step = self._next_config_change()
        if step is None:
            return None
        if self._raft.applied_index < self._raft.last_index:
            return None
        if step.action == "leave-joint":
            return step if self._cosigner.uncertified_change() is None else None
        if self._awaits_learners(step):
            return None
        recent = self._chain.tip.height - RECENT_BLOCKS
        ready = sum(
            self._is_responsive(node) and self._cosigner.has_signed(node, since=recent)
            for node in step.incoming
        )
        needed = signatures_needed(
            len(step.incoming), byzantine_voters=self._chain.byzantine_voters
        )
        return step if ready >= needed else None

    def _awaits_learners(self, step: ConfigChange) -> bool:
        """Return True if the change would promote a learner that has not caught up.

        A change that removes a retired voter never waits. Its key may be lost or stolen, so its
        vote must not outlast a replay of the ledger.
        """
        active = consortium.get_active_nodes(self._chain.view)
        if any(node not in active for node in step.voters):
            return False
        learners = [node for node in step.incoming if node not in step.voters]
        return not all(self._has_caught_up(node) for node in learners)

    def _has_caught_up(self, node: NodeId) -> bool:
        """Return True if a learner is responsive and lacks only the most recent blocks.

        This goes by its acknowledgements, because a lost signature is not repeated while the ledger
        is idle. Block sync acknowledges a block only after executing it.
        """
        tip, progress = self._chain.tip, self._raft.progress(node)
        if progress is None or not self._is_responsive(node):
            return False
        if progress.match < tip.height - RECENT_BLOCKS:
            return False
        first_missing = self._chain.header(Height(min(progress.match + 1, tip.height)))
        return tip.time_ms - first_missing.time_ms <= CAUGHT_UP_LAG_MS_MAX

    def _is_responsive(self, node: NodeId) -> bool:
        """Return True for this node, and for a follower in this term that responded recently.

        A learner is contacted only once per election timeout.
        """
        progress = self._raft.progress(node)
        if progress is None:
            return True
        return progress.match > 0 and progress.is_active(Tick(2 * self._transfer_timeout_ticks))

    def _next_config_change(self) -> ConfigChange | None:
        """Return `next_config_change` as of the tip, cached per block."""
        height = self._chain.tip.height
        if self._next_change_height != height:
            self._next_change = next_config_change(self._chain.view, self._chain.tip.voters)
            self._next_change_height = height
        return self._next_change

    def _propose(self, step: ConfigChange | None, records: tuple[bytes, ...]) -> bool:
        self._last_time_ms = max(self._last_time_ms, self._clock.now_ms())
        data = encode(Entry(self._last_time_ms, step, records))
        outcome = self._raft.propose(data, changes_configuration=step is not None)
        if isinstance(outcome, ProposalRefused):
            return False
        if not records:
            self._empty_entry_index = outcome
        return True

    def _last_entry_time_ms(self) -> int:
        last = self._raft.last_index
        if last <= self._chain.tip.height:
            return self._chain.tip.time_ms
        return parse_entry(self._raft.entry(last).entry.data).time_ms
