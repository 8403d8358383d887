"""Applies committed Raft entries and certified blocks to the chain, and tracks membership.

Both inputs produce the same block. An executed entry is reported to Raft as applied. After blocks
from block sync, the position of the last one is installed in Raft. Membership changes take effect
immediately.
"""

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress

from consensus import Configuration, HashedEntry, LogEntry, LogPosition, Raft
from contracts.consortium import (
    config_change_between,
    get_active_nodes,
    get_departing_nodes,
    get_node,
)
from contracts.state import DEPARTING_NODES, NODES
from contracts.state_machine import Candidate
from ledger.blocks import Entry, VoterSets, parse_entry
from ledger.checkpoints import Certificate
from ledger.errors import Malformed
from ledger.types import Height, NodeId
from node.replication.replica import ports
from node.replication.replica.block_sync import BlockSync, VerifiedBlock
from node.replication.replica.chain import AppendedBlock, Chain
from node.replication.replica.cosigning import Cosigner
from node.replication.replica.errors import LedgerDiverged
from node.replication.replica.mempool import Mempool
from node.replication.replica.write_buffer import WriteBuffer

DEPARTING_BLOCKS_MAX = 1_000
"""Certified blocks after a node's removal at which its peers refuse it in any case."""


class Membership:
    """The nodes that participate, as of the executed blocks.

    A retired node keeps running until the block that removes it from the voters is certified. Then
    it stops, and its key is disabled. Its peers serve it until it sends them a certificate of that
    block or a later one, which is the only proof that it knows of its removal even if messages were
    lost. A node that never sends one is refused after DEPARTING_BLOCKS_MAX blocks.

    Attributes:
        members: Every node that may connect, including this one, sorted.
    """

    __slots__ = (
        "_announced_heights",
        "_chain",
        "_cosigner",
        "_node_id",
        "_refused",
        "_removal_heights",
        "members",
    )

    def __init__(self, node_id: NodeId, chain: Chain, cosigner: Cosigner) -> None:
        self._node_id = node_id
        self._chain = chain
        self._cosigner = cosigner
        self._removal_heights: dict[NodeId, Height] = {}
        self._refused: set[NodeId] = set()
        self._announced_heights: dict[NodeId, int] = {}
        self.members: tuple[NodeId, ...] = ()
        self._update_members()

    def on_executed(self, appended: AppendedBlock) -> bool:
        """Update the members after a block. Returns True if they changed."""
        writes = appended.block.writes
        voters = appended.block.header.voters
        if voters == appended.voters_before and not (NODES in writes or DEPARTING_NODES in writes):
            return False
        self._update_members()
        return True

    def on_certificate_announced(self, node: NodeId, height: int) -> None:
        """Record that a member sent a certificate at `height`, so it may know of its removal.

        The certificate may be ahead of local execution. A departing node sends it only once.
        """
        self._announced_heights[node] = max(height, self._announced_heights.get(node, 0))

    def on_certified(self) -> bool:
        """Refuse nodes whose departure is now complete. Returns True if there were any."""
        departed = [node for node in sorted(self._removal_heights) if self._has_departed(node)]
        for node in departed:
            del self._removal_heights[node]
            self._announced_heights.pop(node, None)
            self._refused.add(node)
        if departed:
            self._update_members()
        return bool(departed)

    def is_retired(self, certified_height: int) -> bool:
        """Return True if this node was removed by a block at or below `certified_height`."""
        removal_height = self._removal_heights.get(self._node_id)
        return removal_height is not None and certified_height >= removal_height

    def configuration(self) -> Configuration:
        """Return each node's role in consensus, as of the chain's tip."""
        voters = self._chain.tip.voters
        voting = _all_voters(voters)
        learners = tuple(node for node in self.members if node not in voting)
        return Configuration(voters.voters, voters.incoming, learners)

    def _update_members(self) -> None:
        view = self._chain.view
        voting = _all_voters(self._chain.tip.voters)
        departing = get_departing_nodes(view)
        for node in departing:
            if (
                node not in voting
                and node not in self._removal_heights
                and node not in self._refused
            ):
                self._removal_heights[node] = self._find_removal_height(node)
        served = {*get_active_nodes(view), *voting, *departing} - self._refused
        self.members = tuple(sorted(served))

    def _find_removal_height(self, node: NodeId) -> Height:
        """Return the height of the block that removed a node: the first without its vote.

        A node that starts much later must compute the same height as the others.
        """
        node_state = get_node(self._chain.view, node)
        assert node_state is not None and node_state.retired_height is not None, "it is departing"
        height = node_state.retired_height
        while node in _all_voters(self._chain.voters_at(Height(height))):
            height += 1
        return Height(height)

    def _has_departed(self, node: NodeId) -> bool:
        removal_height, certified = self._removal_heights[node], self._cosigner.certified_height
        if certified < removal_height or node == self._node_id:
            return False
        return (
            self._announced_heights.get(node, 0) >= removal_height
            or certified >= removal_height + DEPARTING_BLOCKS_MAX
        )


def _all_voters(voters: VoterSets) -> set[NodeId]:
    return {*voters.voters, *voters.incoming}


SIGN_BACKLOG_MAX = 64
"""Backlog of committed entries at which a node that is catching up stops signing checkpoints."""

PREFETCH_RECORDS_MAX = 2_000
"""Maximum records parsed and verified ahead of execution. The last entry may exceed it.

This is enough to keep the verification threads busy, and bounds memory use.
"""

PREFETCH_ENTRIES = 8
"""Entries above the tip whose records are parsed and verified as soon as they arrive."""

ITERATION_RECORDS_MAX = 500
"""Maximum number of records that one iteration executes. The current block is always finished.

The next iteration executes the rest while this one's batch is written. With thousands of records,
an iteration would take longer than peers wait for a heartbeat.
"""

ITEMS_PER_RECORD = 20
"""Attached items that count as one record, because hashing them takes as long."""


class Executor:
    """Executes committed entries and certified blocks while the next batch has capacity.

    Args:
        announce: Emits an effect once the next batch is durable.
        report_certificate: Reports the latest certificate from block sync once it is durable.

    Attributes:
        backlog: Committed entries to execute, in order. The first few are being verified:
            `_prefetched_counts` has their record counts and `_prefetched_records` the total.
    """

    def __init__(
        self,
        *,
        chain: Chain,
        raft: Raft,
        mempool: Mempool,
        cosigner: Cosigner,
        membership: Membership,
        block_sync: BlockSync,
        buffer: WriteBuffer,
        pending_write_bytes_max: int,
        announce: Callable[[ports.Effect], None],
        report_certificate: Callable[[Certificate], None],
    ) -> None:
        self._chain = chain
        self._raft = raft
        self._mempool = mempool
        self._cosigner = cosigner
        self._membership = membership
        self._block_sync = block_sync
        self._buffer = buffer
        self._pending_write_bytes_max = pending_write_bytes_max
        self._announce = announce
        self._report_certificate = report_certificate
        self._iteration_cost = 0
        self._stopped_early = False
        self._may_postpone = True
        self.backlog: deque[HashedEntry] = deque()
        self._prefetched_counts: deque[int] = deque()
        self._prefetched_records = 0
        self._to_install: LogPosition | None = None

    @property
    def has_capacity(self) -> bool:
        """True if neither this iteration nor the next batch has reached its limit."""
        return (
            self._iteration_cost < ITERATION_RECORDS_MAX
            and self._buffer.pending_bytes < self._pending_write_bytes_max
        )

    @property
    def is_idle(self) -> bool:
        """True if nothing awaits execution and block sync is idle."""
        return not self.backlog and self._block_sync.is_idle

    @property
    def has_more(self) -> bool:
        """True if this iteration left work that another one can do immediately."""
        return self._stopped_early and self._buffer.pending_bytes < self._pending_write_bytes_max

    def begin_iteration(self) -> None:
        """Reset the per-iteration limits."""
        self._iteration_cost = 0
        self._may_postpone = not self._stopped_early
        self._stopped_early = False

    def postpone(self) -> bool:
        """Postpone execution by one iteration, but never twice in a row. Returns True if it did.

        This lets outgoing messages leave first, so that followers learn the commit index and
        execute in parallel with the leader.
        """
        self._stopped_early = self._may_postpone
        return self._stopped_early

    @property
    def accepts_entries(self) -> bool:
        """True if Raft may deliver more committed entries."""
        return len(self.backlog) < SIGN_BACKLOG_MAX and self.has_capacity

    def on_appended(self, appended: Iterable[LogEntry]) -> None:
        """Start verifying the records of newly appended entries that will be executed soon.

        Entries that are already executed are skipped, because nothing would free their parsed
        records.
        """
        tip = self._chain.tip.height
        for entry in appended:
            if tip < entry.index <= tip + PREFETCH_ENTRIES:
                # Raft rejects a malformed entry, using the same parser.
                with suppress(Malformed):
                    self._mempool.prefetch(parse_entry(entry.data).records)

    def add_committed(self, committed: Iterable[HashedEntry]) -> None:
        """Add committed entries to the backlog, and start verifying the first ones."""
        self.backlog.extend(committed)
        self._prefetch()

    def _prefetch(self) -> None:
        while (
            len(self._prefetched_counts) < len(self.backlog)
            and self._prefetched_records < PREFETCH_RECORDS_MAX
        ):
            records = parse_logged(self.backlog[len(self._prefetched_counts)]).records
            self._mempool.prefetch(records)
            self._prefetched_counts.append(len(records))
            self._prefetched_records += len(records)

    def _pop_backlog(self) -> HashedEntry:
        if self._prefetched_counts:
            self._prefetched_records -= self._prefetched_counts.popleft()
        logged = self.backlog.popleft()
        self._prefetch()
        return logged

    def execute(self, *, sign: bool) -> bool:
        """Execute everything that is ready. Returns True if anything was executed.

        Args:
            sign: See `Cosigner.on_executed`.

        Raises:
            UnsupportedRules: A block needs a later rules version. That block is not executed.
        """
        if self.is_idle:
            return False
        progressed = False
        try:
            while self.has_capacity and (
                self._execute_entry(sign=sign) or self._execute_synced_block()
            ):
                progressed = True
        finally:
            self._install()
        self._stopped_early = self._iteration_cost >= ITERATION_RECORDS_MAX
        return progressed

    def _execute_entry(self, *, sign: bool) -> bool:
        while self.backlog and self.backlog[0].entry.index <= self._chain.tip.height:
            self._pop_backlog()
        if not self.backlog or self.backlog[0].entry.index != self._chain.tip.height + 1:
            return False
        entry = parse_logged(self.backlog[0])
        candidates = self._mempool.candidates(entry.records)
        if candidates is None:
            return False
        self._install()
        logged = self._pop_backlog()
        appended = self._chain.execute(
            term=logged.entry.term, entry_hash=logged.hash, entry=entry, candidates=candidates
        )
        self._iteration_cost += _execution_cost(candidates)
        self._raft.applied_to(logged.entry.index)
        self._mempool.on_executed(appended, entry.records, candidates)
        collect = len(self.backlog) < SIGN_BACKLOG_MAX
        self._cosigner.on_executed(appended, collect=collect, sign=sign)
        if self._membership.on_executed(appended):
            self._raft.adopt(self._membership.configuration())
            self._announce(ports.MembersChanged())
        if not self._block_sync.is_idle:
            self._block_sync.drop_executed()
        return True

    def _execute_synced_block(self) -> bool:
        if self._block_sync.is_idle:
            return False
        self._block_sync.drop_executed()
        if not self._block_sync.pending:
            return False
        block = self._block_sync.pending[0]
        if block.header.previous_hash != self._chain.tip.block_hash or self._conflicts_with_log(
            block
        ):
            self._block_sync.reset()
            return False
        candidates = self._mempool.candidates(block.records)
        if candidates is None or not self._block_sync.accept_attachments(candidates):
            return False
        appended = _execute_verified(self._chain, block, candidates)
        self._iteration_cost += _execution_cost(candidates)
        self._mempool.on_executed(appended, block.records, candidates)
        self._finish_synced_block(block, appended)
        return True

    def _conflicts_with_log(self, block: VerifiedBlock) -> bool:
        """Return True if a different entry is committed locally at this block's height.

        Then some leader was Byzantine. The local entry is executed, after which a certificate
        contradicts this ledger.
        """
        height = block.header.height
        if not self._raft.compacted_index < height <= self._raft.commit_index:
            return False
        return self._raft.entry(height).hash != block.header.entry_hash

    def _finish_synced_block(self, block: VerifiedBlock, appended: AppendedBlock) -> None:
        header = block.header
        self._cosigner.on_executed(appended, collect=False, sign=False)
        if block.certificate is not None and self._cosigner.adopt(block.certificate):
            self._report_certificate(block.certificate)
        if self._membership.on_executed(appended):
            self._announce(ports.MembersChanged())
        self._to_install = LogPosition(header.height, header.term, header.entry_hash)
        self._block_sync.drop_executed()

    def _install(self) -> None:
        """Install the last synced block in Raft, in the same batch as the block.

        A crash then cannot leave the ledger and the log inconsistent.
        """
        point, self._to_install = self._to_install, None
        if point is not None:
            self._raft.install(point, self._membership.configuration())


def _execute_verified(
    chain: Chain, block: VerifiedBlock, candidates: Sequence[Candidate]
) -> AppendedBlock:
    """Execute a verified block after the chain's tip.

    Args:
        candidates: The block's records with their verification results.

    Raises:
        LedgerDiverged: Execution produced a different block.
    """
    header = block.header
    appended = chain.execute(
        term=header.term,
        entry_hash=header.entry_hash,
        entry=Entry(
            header.time_ms, config_change_between(chain.tip.voters, header.voters), block.records
        ),
        candidates=candidates,
    )
    if appended.block.header_bytes != block.header_bytes:
        raise LedgerDiverged(f"block {header.height} has a different result on this node")
    return appended


def _execution_cost(candidates: Sequence[Candidate]) -> int:
    """Return the cost of a block, in records. Attached items count as fractions of a record."""
    headers = [candidate.record.header for candidate in candidates if candidate.record is not None]
    items = sum(header.attached.count for header in headers if header.attached is not None)
    return len(candidates) + items // ITEMS_PER_RECORD


def parse_logged(logged: HashedEntry) -> Entry:
    """Parse a log entry, which Raft has already accepted with the same parser."""
    return parse_entry(logged.entry.data)
