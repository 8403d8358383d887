"""Execution of what is committed: entries of the Raft log, or blocks that a certificate proves.

Both lead to the same block. After an entry, the replica reports it to consensus as applied. After
proved blocks, it installs the position of the last one. Changes of membership take effect at once.
"""

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress

from consensus import Configuration, EntryPoint, LogEntry, Logged, Raft
from contracts.consortium import departing_nodes, nodes, step_between
from contracts.consortium import node as state_of
from contracts.state import DEPARTING_NODES, NODES
from contracts.state_machine import Candidate
from ledger.blocks import Entry, VoterSets, parse_entry
from ledger.checkpoints import Certificate
from ledger.errors import Malformed
from ledger.types import Height, NodeId
from node.replica import ports
from node.replica.block_sync import BlockSync, ProvedBlock
from node.replica.chain import Appended, Chain
from node.replica.cosigning import Cosigner
from node.replica.errors import LedgerDiverged
from node.replica.mempool import Mempool
from node.replica.write_buffer import WriteBuffer

# Membership follows the executed blocks. A node that left is still served for a while.
#
# A retired node goes on until the block that removes it from the voters is certified. Then it
# stops, and its key is spent. Its peers serve it until it shows them a certificate of that block or
# a later one. Only that proves that it knows that it has left, whatever messages were lost. A node
# that never shows one is refused after DEPARTING_BLOCKS_MAX blocks.

DEPARTING_BLOCKS_MAX = 1_000
"""Certified blocks after a node's departure beyond which its peers refuse it."""


class Membership:
    """The nodes that take part. members: every node that may connect, this one included; sorted."""

    __slots__ = ("_chain", "_cosigning", "_left", "_node_id", "_refused", "_shown", "members")

    def __init__(self, node_id: NodeId, chain: Chain, cosigning: Cosigner) -> None:
        self._node_id = node_id
        self._chain = chain
        self._cosigning = cosigning
        self._left: dict[NodeId, Height] = {}
        self._refused: set[NodeId] = set()
        self._shown: dict[NodeId, int] = {}
        self.members: tuple[NodeId, ...] = ()
        self._review()

    def executed(self, appended: Appended) -> bool:
        """Update the members after a block. Returns True if they changed."""
        writes = appended.block.writes
        voters = appended.block.header.voters
        if voters == appended.voters_before and not (NODES in writes or DEPARTING_NODES in writes):
            return False
        self._review()
        return True

    def shown(self, node: NodeId, height: int) -> None:
        """Record that a member sent a certificate of that height: it may know that it has left.

        The certificate may be ahead of this node's execution. A leaving node sends it once and is
        gone.
        """
        self._shown[node] = max(height, self._shown.get(node, 0))

    def certified(self) -> bool:
        """Refuse nodes whose departure is complete. Returns True if there are new ones."""
        done = [node for node in sorted(self._left) if self._has_all(node)]
        for node in done:
            del self._left[node]
            self._shown.pop(node, None)
            self._refused.add(node)
        if done:
            self._review()
        return bool(done)

    def is_retired(self, certified_height: int) -> bool:
        """Return True if this node has left, by a block at or below this certified height."""
        left = self._left.get(self._node_id)
        return left is not None and certified_height >= left

    def configuration(self) -> Configuration:
        """Return each node's role in consensus, as of the chain's tip."""
        voters = self._chain.tip.voters
        voting = _all_voters(voters)
        learners = tuple(node for node in self.members if node not in voting)
        return Configuration(voters.voters, voters.incoming, learners)

    def _review(self) -> None:
        view = self._chain.view
        voting = _all_voters(self._chain.tip.voters)
        departing = departing_nodes(view)
        for node in departing:
            if node not in voting and node not in self._left and node not in self._refused:
                self._left[node] = self._left_with(node)
        served = {*nodes(view), *voting, *departing} - self._refused
        self.members = tuple(sorted(served))

    def _left_with(self, node: NodeId) -> Height:
        """Return the block with which a node left: the first after which it has no vote.

        A node that starts long afterwards has to name the same block as the others.
        """
        known = state_of(self._chain.view, node)
        assert known is not None and known.retired_height is not None, "it is departing"
        height = max(known.retired_height, self._chain.begins)
        while node in _all_voters(self._chain.voters_at(Height(height))):
            height += 1
        return Height(height)

    def _has_all(self, node: NodeId) -> bool:
        left, certified = self._left[node], self._cosigning.certified_height
        if certified < left or node == self._node_id:
            return False
        return self._shown.get(node, 0) >= left or certified >= left + DEPARTING_BLOCKS_MAX


def _all_voters(voters: VoterSets) -> set[NodeId]:
    return {*voters.voters, *voters.incoming}


SIGN_BACKLOG_MAX = 64
"""Committed entries to execute beyond which this node, while catching up, signs no checkpoint."""

AHEAD_RECORDS_MAX = 2_000
"""Limit of records that are parsed and checked ahead of execution; the last entry may exceed it.

So many keep the threads busy, and memory holds no more.
"""

NEAR_ENTRIES = 8
"""Entries above the tip whose records are parsed and checked as soon as they arrive."""

TURN_RECORDS_MAX = 500
"""Limit of records that one turn executes; it finishes the block under way.

The next turn executes the rest while this turn's batch is written. With thousands of records, a
turn would take longer than peers wait for a heartbeat.
"""

ITEMS_PER_RECORD = 20
"""Attached items that count like one record, because their hashes take as long."""


class Execution:
    """The execution of committed entries and proved blocks, while the next batch has room.

    backlog: committed entries to execute, in order. The first of them are being checked: `_ahead`
    has the number of records of each, `_ahead_records` the sum. announce(effect): hands out an
    effect once the next batch is durable.
    certified(certificate): reports the newest certificate that came with blocks, once it is
    durable.
    """

    def __init__(
        self,
        *,
        chain: Chain,
        raft: Raft,
        intake: Mempool,
        cosigning: Cosigner,
        membership: Membership,
        catching_up: BlockSync,
        buffer: WriteBuffer,
        gathered_bytes_max: int,
        announce: Callable[[ports.Effect], None],
        certified: Callable[[Certificate], None],
    ) -> None:
        self._chain = chain
        self._raft = raft
        self._intake = intake
        self._cosigning = cosigning
        self._membership = membership
        self._catching_up = catching_up
        self._buffer = buffer
        self._gathered_bytes_max = gathered_bytes_max
        self._announce = announce
        self._certified = certified
        self._turn_work = 0
        self._stopped_short = False
        self._may_give_way = True
        self.backlog: deque[Logged] = deque()
        self._ahead: deque[int] = deque()
        self._ahead_records = 0
        self._to_install: EntryPoint | None = None

    @property
    def has_room(self) -> bool:
        """True if this turn may execute more and the next batch has room."""
        return (
            self._turn_work < TURN_RECORDS_MAX
            and self._buffer.gathered_bytes < self._gathered_bytes_max
        )

    @property
    def is_idle(self) -> bool:
        """True if nothing waits to be executed and no blocks are wanted."""
        return not self.backlog and self._catching_up.is_idle

    @property
    def has_more(self) -> bool:
        """True if this turn left work that another turn can do at once."""
        return self._stopped_short and self._buffer.gathered_bytes < self._gathered_bytes_max

    def begin_turn(self) -> None:
        """Begin a turn."""
        self._turn_work = 0
        self._may_give_way = not self._stopped_short
        self._stopped_short = False

    def give_way(self) -> bool:
        """Postpone execution by one turn, never twice running. Returns True if postponed.

        So this node's messages leave first. Peers learn from a leader what is committed, and
        execute it at the same time as this node.
        """
        self._stopped_short = self._may_give_way
        return self._stopped_short

    @property
    def wants_entries(self) -> bool:
        """True if the core may hand out more committed entries."""
        return len(self.backlog) < SIGN_BACKLOG_MAX and self.has_room

    def arrived(self, appended: Iterable[LogEntry]) -> None:
        """Have the records of new entries checked if the entries are soon to be executed.

        Entries that are executed already are skipped, because nothing would free their parsed
        records.
        """
        tip = self._chain.tip.height
        for entry in appended:
            if tip < entry.index <= tip + NEAR_ENTRIES:
                # One that is no entry is refused by consensus, with the same parser.
                with suppress(Malformed):
                    self._intake.prepare(parse_entry(entry.data).records)

    def take(self, committed: Iterable[Logged]) -> None:
        """Add committed entries to the backlog. Have the signatures of the first ones checked."""
        self.backlog.extend(committed)
        self._prepare()

    def _prepare(self) -> None:
        while len(self._ahead) < len(self.backlog) and self._ahead_records < AHEAD_RECORDS_MAX:
            records = content(self.backlog[len(self._ahead)]).records
            self._intake.prepare(records)
            self._ahead.append(len(records))
            self._ahead_records += len(records)

    def _next_in_backlog(self) -> Logged:
        """Remove and return the first entry of the backlog."""
        if self._ahead:
            self._ahead_records -= self._ahead.popleft()
        logged = self.backlog.popleft()
        self._prepare()
        return logged

    def execute(self, *, sign: bool) -> bool:
        """Execute what is ready. Returns True if there was any. sign: as `Cosigner.executed`.

        Raises RulesUnknown at a block that needs later rules; it is not executed.
        """
        if self.is_idle:
            return False
        worked = False
        try:
            while self.has_room and (self._execute_entry(sign=sign) or self._execute_proved()):
                worked = True
        finally:
            self._install()
        self._stopped_short = self._turn_work >= TURN_RECORDS_MAX
        return worked

    def _execute_entry(self, *, sign: bool) -> bool:
        while self.backlog and self.backlog[0].entry.index <= self._chain.tip.height:
            self._next_in_backlog()
        if not self.backlog or self.backlog[0].entry.index != self._chain.tip.height + 1:
            return False
        entry = content(self.backlog[0])
        candidates = self._intake.candidates(entry.records)
        if candidates is None:
            return False
        self._install()
        logged = self._next_in_backlog()
        appended = self._chain.execute(
            term=logged.entry.term, entry_hash=logged.hash, entry=entry, candidates=candidates
        )
        self._turn_work += _work(candidates)
        self._raft.applied_to(logged.entry.index)
        self._intake.executed(appended, entry.records, candidates)
        gather = len(self.backlog) < SIGN_BACKLOG_MAX
        self._cosigning.executed(appended, gather=gather, sign=sign)
        if self._membership.executed(appended):
            self._raft.adopt(self._membership.configuration())
            self._announce(ports.MembersChanged())
        if not self._catching_up.is_idle:
            self._catching_up.executed()
        return True

    def _execute_proved(self) -> bool:
        if self._catching_up.is_idle:
            return False
        self._catching_up.executed()
        if not self._catching_up.waiting:
            return False
        block = self._catching_up.waiting[0]
        if block.header.previous_hash != self._chain.tip.block_hash or self._is_other(block):
            self._catching_up.start_over()
            return False
        candidates = self._intake.candidates(block.records)
        if candidates is None or not self._catching_up.accepts(candidates):
            return False
        appended = execute_proved(self._chain, block, candidates)
        self._turn_work += _work(candidates)
        self._intake.executed(appended, block.records, candidates)
        self._proved(block, appended)
        return True

    def _is_other(self, block: ProvedBlock) -> bool:
        """Return True if another entry is known as committed at this block's height.

        Some leader lied. The entry is executed, and then a certificate contradicts this ledger.
        """
        height = block.header.height
        if not self._raft.compacted_index < height <= self._raft.commit_index:
            return False
        return self._raft.entry(height).hash != block.header.entry_hash

    def _proved(self, block: ProvedBlock, appended: Appended) -> None:
        header = block.header
        self._cosigning.executed(appended, gather=False, sign=False)
        if block.certificate is not None and self._cosigning.adopt(block.certificate):
            self._certified(block.certificate)
        if self._membership.executed(appended):
            self._announce(ports.MembersChanged())
        self._to_install = EntryPoint(header.height, header.term, header.entry_hash)
        self._catching_up.executed()

    def _install(self) -> None:
        """Tell the core where the executed blocks end. The same batch holds both (R40)."""
        point, self._to_install = self._to_install, None
        if point is not None:
            self._raft.install(point, self._membership.configuration())


def execute_proved(chain: Chain, block: ProvedBlock, candidates: Sequence[Candidate]) -> Appended:
    """Execute a proved block after the chain's tip. Raises LedgerDiverged if another one results.

    candidates: its records, with the results of their checks.
    """
    header = block.header
    appended = chain.execute(
        term=header.term,
        entry_hash=header.entry_hash,
        entry=Entry(header.time_ms, step_between(chain.tip.voters, header.voters), block.records),
        candidates=candidates,
    )
    if appended.block.header_bytes != block.header_bytes:
        raise LedgerDiverged(f"block {header.height} executes to another one here")
    return appended


def _work(candidates: Sequence[Candidate]) -> int:
    """Return the number of records, with their items in proportion."""
    headers = [each.record.header for each in candidates if each.record is not None]
    items = sum(header.attached.count for header in headers if header.attached is not None)
    return len(candidates) + items // ITEMS_PER_RECORD


def content(logged: Logged) -> Entry:
    """Return an entry's content. Consensus has accepted it with the same parser."""
    return parse_entry(logged.entry.data)
