"""Test harness for the Raft core: a single node driven by hand, or an in-memory cluster.

There are no clocks, sockets or threads. A `Node` wraps a core with its storage and state machine.
A `Cluster` delivers messages in FIFO order, except across cut links. Signatures are keyed digests,
so forgeries are detected.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from hashlib import sha256
from typing import Any

from consensus import (
    Configuration,
    EntryVerdict,
    HardState,
    HashedEntry,
    LogEntry,
    LogPosition,
    ProposalRefused,
    Raft,
    Role,
    Settings,
    SnapshotRequest,
)
from consensus import messages as m
from consensus.memory import MemoryStorage
from consensus.ready import Evidence, ReadState
from consensus.types import NO_HASH, Consents

A, B, C, D, E = b"a", b"b", b"c", b"d", b"e"
FIVE = Configuration((A, B, C, D, E))
THREE = Configuration((A, B, C))
ONE = Configuration((A,))

ITERATIONS_MAX = 500
"""Iterations after which a node or cluster that is still busy is considered livelocked."""

START = LogPosition(0, 0, NO_HASH)


def forget_leader(raft: Raft) -> None:
    """Make a follower forget its leader, so that it responds to candidates (thesis §4.2.3)."""
    if raft.role is Role.FOLLOWER:
        raft._leader = None


def set_election_timeout(raft: Raft, ticks: int) -> None:
    """Set the timeout of the running election timer, counted from its last reset."""
    raft._timer.limit = ticks


def digest(*parts: bytes | int) -> bytes:
    return sha256(b"\x00".join(str(part).encode() for part in parts)).digest()


class SignedProposals:
    """Fake signer and verifier for `node_id`.

    Positive timestamps are in the future. An entry whose data starts with "soon" is early, and one
    whose data starts with "years" is far ahead.
    """

    def __init__(self, node_id: bytes) -> None:
        self.node_id = node_id
        self.signed: list[tuple[int, int, bytes]] = []

    def sign(self, *, term: int, index: int, previous_hash: bytes, data: bytes) -> bytes:
        self.signed.append((term, index, data))
        return digest(self.node_id, term, index, previous_hash, data)

    def entry_hash(self, entry: LogEntry, previous_hash: bytes) -> bytes:
        return digest(entry.term, entry.index, previous_hash, entry.data)

    def evaluate(self, entry: LogEntry, previous_hash: bytes) -> EntryVerdict:
        expected = digest(entry.proposer, entry.term, entry.index, previous_hash, entry.data)
        if entry.signature != expected:
            return EntryVerdict.FORGED
        if entry.data.startswith(b"years"):
            return EntryVerdict.FAR_AHEAD
        return EntryVerdict.EARLY if entry.data.startswith(b"soon") else EntryVerdict.ACCEPT

    def sign_term(self, term: int) -> bytes:
        return digest(self.node_id, b"term", term)

    def is_valid_term_consent(self, *, voter: bytes, term: int, signature: bytes) -> bool:
        return signature == digest(voter, b"term", term)

    def mac(self, *, term: int, index: int) -> bytes:
        """Return an empty MAC to keep messages short. Tests of MACs override this method."""
        return b""

    def now_ms(self) -> int:
        return 0

    def is_early(self, time_ms: int) -> bool:
        return time_ms > 0

    def is_late(self, time_ms: int) -> bool:
        return time_ms < 0


def consents(term: int, *voters: bytes) -> Consents:
    """Return these voters' signed consents to a term. Term 0 needs none."""
    if term == 0:
        return ()
    return tuple((voter, SignedProposals(voter).sign_term(term)) for voter in sorted(voters))


def pre_vote_granted(voter: bytes, term: int) -> m.PreVoteReply:
    """Build a pre-vote reply, sent in `term`, that consents to the next term."""
    return m.PreVoteReply(term, True, SignedProposals(voter).sign_term(term + 1))


def make_log(
    *terms: int,
    data: str = "",
    start: LogPosition = START,
    by: Callable[[int], bytes] | None = None,
) -> list[HashedEntry]:
    """Build a log with entries of these terms. `by` maps a term to its leader (default A)."""
    entries: list[HashedEntry] = []
    previous = start.hash
    for index, term in enumerate(terms, start.index + 1):
        leader = A if by is None else by(term)
        proposals = SignedProposals(leader)
        content = f"{data}{index}@{term}".encode()
        signature = proposals.sign(term=term, index=index, previous_hash=previous, data=content)
        entry = LogEntry(term, index, content, leader, signature)
        previous = proposals.entry_hash(entry, previous)
        entries.append(HashedEntry(entry, previous))
    return entries


def entry_point(log: Sequence[HashedEntry], index: int) -> LogPosition:
    """Return the `LogPosition` at `index` of a log that starts at index 1."""
    logged = log[index - 1]
    return LogPosition(index, logged.entry.term, logged.hash)


def make_append(
    log: Sequence[HashedEntry],
    *,
    term: int,
    previous: int,
    last: int | None = None,
    commit: int = 0,
) -> m.Append:
    """Build a leader's `Append` with the entries after `previous`, up to and including `last`."""
    entries = tuple(logged.entry for logged in log[previous:last])
    previous_term = log[previous - 1].entry.term if previous else 0
    return m.Append(term, previous, previous_term, entries, commit)


@dataclass
class StateMachine:
    """The applied entries, and the configuration after each of them."""

    entries: list[HashedEntry] = field(default_factory=list)
    configurations: list[Configuration] = field(default_factory=list)


class Node:
    """A Raft core with its storage and state machine.

    Attributes:
        durable_state: Base index and state machine, persisted atomically with `disk`.
        pending_write: The write that has started but not finished, if any.
        jitter_ticks: The value that the core gets as its random election delay.
        steps: Maps the data of an entry to the configuration that applying it adopts.
    """

    def __init__(
        self,
        node_id: bytes = A,
        configuration: Configuration = THREE,
        *,
        settings: Settings | None = None,
        log: Sequence[HashedEntry] = (),
        start: LogPosition = START,
        term: int = 0,
        vote: bytes | None = None,
        commit: int = 0,
        applied: int | None = None,
        jitter_ticks: int = 0,
    ) -> None:
        self.node_id = node_id
        self.genesis = configuration
        self.settings = settings or Settings()
        self.jitter_ticks = jitter_ticks
        last = log[-1].entry.index if log else start.index
        entries = {logged.entry.index: logged for logged in log}
        self.disk = MemoryStorage(self.hard_state(term, vote, commit), start, entries, last)
        self.steps: dict[bytes, Configuration] = {}
        applied_count = commit if applied is None else applied
        self.durable_state: tuple[int, StateMachine] = (
            start.index,
            StateMachine(
                list(log[: applied_count - start.index]),
                [configuration] * (applied_count - start.index),
            ),
        )
        self.boot()

    def hard_state(self, term: int, vote: bytes | None = None, commit: int = 0) -> HardState:
        """Build a hard state for a term to which every genesis voter has consented."""
        return HardState(term, vote, commit, consents(term, *self.genesis.voters))

    def boot(self) -> None:
        """Start or restart from the durable state."""
        self.first, state = self.durable_state
        self.state = StateMachine(list(state.entries), list(state.configurations))
        self.proposals = SignedProposals(self.node_id)
        self.messages: list[tuple[bytes, m.AnyMessage]] = []
        self.reads: list[ReadState] = []
        self.evidence: list[Evidence] = []
        self.snapshot_request: SnapshotRequest | None = None
        self.pending_write: tuple[Any, Any] | None = None
        self.disk_works = True
        self.executes = True
        self.proposes = True
        self.raft = Raft(
            node_id=self.node_id,
            settings=self.settings,
            storage=self.disk,
            configuration=self.configuration,
            applied=self.applied,
            proposals=self.proposals,
            random_ticks=lambda n: min(self.jitter_ticks, n - 1),
        )

    @property
    def applied(self) -> int:
        return self.first + len(self.state.entries)

    @property
    def configuration(self) -> Configuration:
        configurations = self.state.configurations
        return configurations[-1] if configurations else self.genesis

    @property
    def executed(self) -> list[bytes]:
        return [logged.entry.data for logged in self.state.entries]

    def start_write(self) -> bool:
        """Start writing the core's unpersisted changes. Returns False if there are none."""
        unwritten = self.raft.take_unwritten()
        if unwritten is None:
            return False
        state = StateMachine(list(self.state.entries), list(self.state.configurations))
        self.pending_write = (unwritten, (self.first, state))
        return True

    def finish_write(self, *, notify: bool = True) -> None:
        """Complete the pending write and, if `notify` is set, report it to the core."""
        assert self.pending_write is not None
        unwritten, self.durable_state = self.pending_write
        self.pending_write = None
        self.disk.write(unwritten)
        if notify:
            self.raft.persisted()

    def run_once(self) -> bool:
        """Process one `Ready` and at most one write. Returns False if the node was idle."""
        ready = self.raft.ready(hand_out=self.executes)
        self.messages += [(outgoing.to, outgoing.message) for outgoing in ready.messages]
        self.reads += ready.reads
        self.evidence += ready.evidence
        self.snapshot_request = ready.snapshot or self.snapshot_request
        for logged in ready.committed:
            self.execute(logged)
        soft = ready.soft_state
        if soft is not None and soft.role is Role.LEADER and self.proposes:
            self.raft.propose(b"")
        busy = bool(ready.messages or ready.committed)
        if self.disk_works and self.pending_write is None and self.start_write():
            self.finish_write()
            busy = True
        return busy

    def execute(self, logged: HashedEntry) -> None:
        assert logged.entry.index == self.applied + 1, "executed in order, once"
        step = self.steps.get(logged.entry.data)
        self.state.entries.append(logged)
        self.state.configurations.append(self.configuration if step is None else step)
        if step is not None:
            self.state.configurations[-1] = step
        self.raft.applied_to(logged.entry.index)
        if step is not None:
            self.raft.adopt(step)

    def settle(self) -> list[tuple[bytes, m.AnyMessage]]:
        """Run until the node is idle, and return the messages it sent."""
        for _ in range(ITERATIONS_MAX):
            if not self.run_once():
                break
        else:
            raise AssertionError("the node never becomes idle")
        sent, self.messages = self.messages, []
        return sent

    def receive(self, sender: bytes, *messages: m.AnyMessage) -> list[tuple[bytes, m.AnyMessage]]:
        """Deliver messages, preceded by the proof of any new term, and return the responses."""
        sent = []
        for message in messages:
            if message.term > self.raft.term and self.settings.pre_vote:
                self.prove_term(sender, message.term)
            self.raft.step(sender, message)
            sent += self.settle()
        return sent

    def prove_term(self, sender: bytes, term: int) -> None:
        """Deliver a `NewTerm` message proving that every voter consented to `term`."""
        signed = consents(term, *self.raft.configuration.voters)
        self.raft.step(sender, m.NewTerm(term, signed))

    def ticks(self, count: int) -> list[tuple[bytes, m.AnyMessage]]:
        """Advance by `count` ticks, and return the messages sent."""
        sent = []
        for _ in range(count):
            self.raft.tick()
            sent += self.settle()
        return sent

    def become_leader(self, *, prepared: bool = True) -> list[tuple[bytes, m.AnyMessage]]:
        """Win an election unanimously, and return the messages sent.

        Args:
            prepared: Whether the voters also consent to the next term.
        """
        self.raft.campaign()
        self.settle()
        sent = []
        for voter in self.raft.configuration.voting:
            if voter != self.node_id and self.raft.role is Role.PRE_CANDIDATE:
                sent += self.receive(voter, pre_vote_granted(voter, self.raft.term))
        for voter in self.raft.configuration.voting:
            if voter != self.node_id and self.raft.role is Role.CANDIDATE:
                sent += self.receive(voter, m.VoteReply(self.raft.term, True))
        sent += self.settle()
        assert self.raft.role is Role.LEADER
        for voter in self.raft.configuration.voting if prepared else ():
            if voter != self.node_id:
                sent += self.receive(voter, pre_vote_granted(voter, self.raft.term))
        return sent

    def acknowledge(self, peer: bytes, index: int) -> list[tuple[bytes, m.AnyMessage]]:
        """Deliver a peer's acknowledgement of the log up to `index`, and return the responses."""
        reply = m.AppendReply(self.raft.term, index, self.raft.entry(index).hash)
        return self.receive(peer, reply)

    def acknowledge_at(self, peer: bytes, index: int) -> list[tuple[bytes, m.AnyMessage]]:
        """Like `acknowledge`, for the index at which the log was compacted."""
        assert index == self.disk.start.index
        return self.receive(peer, m.AppendReply(self.raft.term, index, self.disk.start.hash))

    def propose(self, data: bytes, **step: bool) -> int:
        index = self.raft.propose(data, **step)
        assert not isinstance(index, ProposalRefused), index
        return index

    def load(self, other: Node, index: int) -> bool:
        """Install another node's state at `index` as a snapshot.

        Returns False if the core declines.
        """
        count = index - other.first
        snapshot_point = LogPosition(index, *_term_and_hash(other.state.entries[count - 1]))
        configuration = other.state.configurations[count - 1]
        if not self.raft.install(snapshot_point, configuration):
            return False
        entries, configurations = other.state.entries[:count], other.state.configurations[:count]
        self.first, self.state = other.first, StateMachine(list(entries), list(configurations))
        return True


def _term_and_hash(logged: HashedEntry) -> tuple[int, bytes]:
    return logged.entry.term, logged.hash


def messages_of(
    kind: Any, sent: Sequence[tuple[bytes, m.AnyMessage]], to: bytes | None = None
) -> list[Any]:
    """Return the messages of one type, optionally only those addressed to `to`."""
    return [message for peer, message in sent if isinstance(message, kind) and to in (None, peer)]


class Cluster:
    """Nodes connected by an in-memory network.

    Attributes:
        queue: Messages in flight.
        cut: Links that drop messages, as (sender, recipient).
        copies: How many times each message is delivered.
    """

    def __init__(self, configuration: Configuration = THREE, **options: Any) -> None:
        self.nodes = {
            node: Node(node, configuration, jitter_ticks=index, **options)
            for index, node in enumerate(configuration.members)
        }
        self.queue: list[tuple[bytes, bytes, m.AnyMessage]] = []
        self.cut: set[tuple[bytes, bytes]] = set()
        self.down: set[bytes] = set()
        self.leaders: dict[int, bytes] = {}
        self.round_trips = 0
        self.copies = 1

    def __getitem__(self, node: bytes) -> Node:
        return self.nodes[node]

    def steps(self, **named: Configuration) -> None:
        """Register entries, by their data, that change the configuration when applied."""
        for node in self.nodes.values():
            node.steps |= {name.encode(): step for name, step in named.items()}

    def isolate(self, *nodes: bytes) -> None:
        """Partition these nodes from all others, in both directions."""
        for sender in self.nodes:
            for recipient in self.nodes:
                if (sender in nodes) != (recipient in nodes):
                    self.cut.add((sender, recipient))

    def heal(self) -> None:
        self.cut.clear()
        for node in self.nodes.values():
            for other in self.nodes:
                if other != node.node_id:
                    node.raft.reconnected(other)
        self.settle()

    def settle(self) -> None:
        """Deliver messages until none are in flight."""
        for _ in range(ITERATIONS_MAX):
            for name, node in self.nodes.items():
                if name not in self.down:
                    self.queue += [(name, to, message) for to, message in node.settle()]
                    self.check_invariants(node)
            if not self.queue:
                return
            in_flight, self.queue = self.queue, []
            self.round_trips += 1
            for sender, to, message in in_flight:
                self.deliver(sender, to, message)
        raise AssertionError("the cluster never becomes idle")

    def deliver(self, sender: bytes, to: bytes, message: m.AnyMessage) -> None:
        if to in self.nodes and to not in self.down and (sender, to) not in self.cut:
            for _ in range(self.copies):
                self.nodes[to].raft.step(sender, message)

    def check_invariants(self, node: Node) -> None:
        """Assert the Raft invariants for a node."""
        raft = node.raft
        if raft.role is Role.LEADER:
            assert self.leaders.setdefault(raft.term, node.node_id) == node.node_id
        assert raft.compacted_index <= raft.applied_index <= raft.commit_index <= raft.last_index

    def tick(self, count: int = 1) -> None:
        for _ in range(count):
            for name, node in self.nodes.items():
                if name not in self.down:
                    node.raft.tick()
            self.settle()

    def elect(self, name: bytes) -> Node:
        """Make a node campaign, and assert that it wins."""
        self.nodes[name].raft.campaign()
        self.settle()
        assert self.nodes[name].raft.role is Role.LEADER
        return self.nodes[name]

    def wait_for_leader(self, ticks: int = 100) -> Node:
        """Tick until a running node is leader, and return that node."""
        for _ in range(ticks):
            for name, node in self.nodes.items():
                if name not in self.down and node.raft.role is Role.LEADER:
                    return node
            self.tick()
        raise AssertionError("no leader was elected")

    def write(self, leader: Node, *data: bytes) -> None:
        for payload in data:
            leader.propose(payload)
            self.settle()

    def change(self, leader: Node, name: str) -> None:
        """Propose a configuration change registered with `steps`, and run until it is applied."""
        leader.propose(name.encode(), changes_configuration=True)
        self.settle()

    def restart(self, name: bytes) -> None:
        """Restart a node from its durable state."""
        self.down.discard(name)
        self.nodes[name].boot()

    def assert_consistent(self, *names: bytes) -> None:
        """Assert that the applied entries of these nodes (default: all) are prefixes of one log."""
        logs = [self.nodes[name].executed for name in names or self.nodes]
        longest = max(logs, key=len)
        for log in logs:
            assert log == longest[: len(log)]
