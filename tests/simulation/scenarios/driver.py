"""A test node without a replica: the real consensus core, an in-memory disk and a driver.

Entries are short strings. Three have a meaning: the empty entry that starts a leader's term,
`enter a b c` (enter joint consensus with new voters a, b and c), and `leave` (leave joint
consensus). Applying any other entry only records it.

The driver uses no randomness or clock and can be pickled, so the model checker can restore any
earlier state.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from consensus import (
    Configuration,
    HashedEntry,
    LogEntry,
    LogPosition,
    NodeId,
    ProposalRefused,
    Raft,
    Role,
    Settings,
    SnapshotRequest,
)
from consensus.memory import MemoryStorage
from consensus.ready import EntryVerdict, Evidence, OutgoingMessage, PendingWrite, ReadState


@dataclass(frozen=True, slots=True)
class Write:
    """An in-flight write, with the applied index and configuration from when it started."""

    unwritten: PendingWrite
    applied: int
    configuration: Configuration


EMPTY = b""
ENTER = b"enter "
LEAVE = b"leave"


class Disk(MemoryStorage):
    """The durable state: the core's log and hard state, the applied index and the configuration."""

    def __init__(self, configuration: Configuration) -> None:
        super().__init__()
        self.applied = 0
        self.configuration = configuration

    def finish_write(self, write: Write) -> None:
        """Apply one write atomically."""
        self.write(write.unwritten)
        self.applied = write.applied
        self.configuration = write.configuration


def chained_hash(entry: LogEntry, previous_hash: Any) -> Any:
    """Return the whole history in place of a hash, so that collisions are impossible."""
    return (previous_hash, entry.term, entry.proposer, entry.data)


@dataclass(slots=True)
class PlainProposals:
    """The `ProposalHooks` port without cryptography.

    A signature is the signer's name and the preceding history.

    Attributes:
        clock_ms: This node's clock, set by the test. A time more than LEAD_MS ahead is early.
    """

    LEAD_MS = 2_000

    node_id: NodeId
    entry_hash: Callable[[LogEntry, Any], Any] = chained_hash
    clock_ms: int = 0

    def sign(self, *, term: int, index: int, previous_hash: bytes, data: bytes) -> Any:
        return (self.node_id, previous_hash)

    def evaluate(self, entry: LogEntry, previous_hash: bytes) -> EntryVerdict:
        genuine: Any = (entry.proposer, previous_hash)
        return EntryVerdict.ACCEPT if entry.signature == genuine else EntryVerdict.FORGED

    def sign_term(self, term: int) -> Any:
        return (self.node_id, term)

    def is_valid_term_consent(self, *, voter: NodeId, term: int, signature: bytes) -> bool:
        genuine: Any = (voter, term)
        return signature == genuine

    def mac(self, *, term: int, index: int) -> bytes:
        return b""

    def now_ms(self) -> int:
        return self.clock_ms

    def is_early(self, time_ms: int) -> bool:
        return time_ms > self.clock_ms + self.LEAD_MS

    def is_late(self, time_ms: int) -> bool:
        return time_ms < self.clock_ms - self.LEAD_MS


@dataclass(slots=True)
class Output:
    """Everything that resulted from one input to a node."""

    messages: list[OutgoingMessage] = field(default_factory=list)
    executed: list[HashedEntry] = field(default_factory=list)
    reads: list[ReadState] = field(default_factory=list)
    evidence: list[Evidence] = field(default_factory=list)
    snapshot: SnapshotRequest | None = None


class Driver:
    """One node. Call `process_ready()` after every input.

    Attributes:
        slow_disk: If set, a write stays in flight until `finish_write()`.
    """

    def __init__(
        self,
        node_id: NodeId,
        configuration: Configuration,
        settings: Settings,
        random_ticks: Callable[[int], int],
        *,
        entry_hash: Callable[[LogEntry, Any], Any] = chained_hash,
    ) -> None:
        self.node_id = node_id
        self.settings = settings
        self.random_ticks = random_ticks
        self.proposals = PlainProposals(node_id, entry_hash)
        self.disk = Disk(configuration)
        self.slow_disk = False
        self.start()

    def start(self) -> None:
        """Start, or restart after a crash, from the state on disk."""
        self.pending_write: Write | None = None
        self.opened_term = 0
        self.raft = Raft(
            node_id=self.node_id,
            settings=self.settings,
            storage=self.disk,
            configuration=self.disk.configuration,
            applied=self.disk.applied,
            proposals=self.proposals,
            random_ticks=self.random_ticks,
        )

    def process_ready(self) -> Output:
        """Process the core's output until there is none left."""
        output = Output()
        while self._process_once(output):
            pass
        return output

    def _process_once(self, output: Output) -> bool:
        raft = self.raft
        if raft.role is Role.LEADER and self.opened_term != raft.term:
            self.opened_term = raft.term
            opened = raft.propose(EMPTY)
            assert not isinstance(opened, ProposalRefused), "a new leader may open its term"
        ready = raft.ready()
        output.messages += ready.messages
        output.reads += ready.reads
        output.evidence += ready.evidence
        output.snapshot = ready.snapshot or output.snapshot
        for logged in ready.committed:
            self._execute(logged)
        output.executed += ready.committed
        unwritten = raft.take_unwritten()
        if unwritten is not None:
            self.pending_write = Write(unwritten, raft.applied_index, raft.configuration)
            if not self.slow_disk:
                self.finish_write()
        return bool(unwritten is not None or ready.messages or ready.committed)

    def finish_write(self) -> None:
        """Make the in-flight write durable."""
        assert self.pending_write is not None, "no write is in flight"
        self.disk.finish_write(self.pending_write)
        self.pending_write = None
        self.raft.persisted()

    def propose(self, data: bytes) -> int | ProposalRefused:
        """Propose an entry, marking configuration changes as such."""
        changes = data.startswith(ENTER) or data == LEAVE
        return self.raft.propose(data, changes_configuration=changes)

    def install(self, other: Driver) -> bool:
        """Install another node's state, as block sync would."""
        index = other.raft.applied_index
        if index == other.disk.start.index:
            point = other.disk.start
        else:
            logged = other.raft.entry(index)
            point = LogPosition(index, logged.entry.term, logged.hash)
        return self.raft.install(point, other.raft.configuration)

    def _execute(self, logged: HashedEntry) -> None:
        self.raft.applied_to(logged.entry.index)
        before = self.raft.configuration
        after = apply_change(before, logged.entry.data)
        if after != before:
            self.raft.adopt(after)


def apply_change(configuration: Configuration, data: bytes) -> Configuration:
    """Return the configuration after an entry. A change that is out of sequence has no effect.

    A removed voter becomes a learner, and a promoted learner stops being one.
    """
    if data.startswith(ENTER) and not configuration.incoming:
        incoming = tuple(sorted(data.removeprefix(ENTER).split()))
        learners = tuple(node for node in configuration.learners if node not in incoming)
        return Configuration(configuration.voters, incoming, learners)
    if data == LEAVE and configuration.incoming:
        voters = configuration.incoming
        learners = [node for node in configuration.members if node not in voters]
        return Configuration(voters, (), tuple(learners))
    return configuration
