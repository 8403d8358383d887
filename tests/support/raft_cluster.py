"""Raft cores alone, for tests: one node with manual input, or a cluster with messages in memory.

Nothing here has a clock, a socket or a thread. A `Node` is a core with its disk and its state. A
`Cluster` delivers messages in the order in which they were sent, unless a link is cut. Signatures
are keyed digests, so forged ones are detected.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from hashlib import sha256
from typing import Any

from consensus import (
    Configuration,
    EntryPoint,
    EntryVerdict,
    HardState,
    LogEntry,
    Logged,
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

TURNS_MAX = 500
"""Turns without rest after which a node or a cluster counts as caught in a loop."""

START = EntryPoint(0, 0, NO_HASH)


def forget_leader(raft: Raft) -> None:
    """Let a follower forget its leader at once, so that it answers candidates (thesis §4.2.3)."""
    if raft.role is Role.FOLLOWER:
        raft._leader = None


def set_election_timeout(raft: Raft, ticks: int) -> None:
    """Let the present wait for a leader end `ticks` after it began."""
    raft._timer.limit = ticks


def digest(*parts: bytes | int) -> bytes:
    return sha256(b"\x00".join(str(part).encode() for part in parts)).digest()


class SignedProposals:
    """Signer as `node_id`. Time 1 is from the future, and so is data that starts with "soon".

    Data that starts with "years" is from far ahead.
    """

    def __init__(self, node_id: bytes) -> None:
        self.node_id = node_id
        self.signed: list[tuple[int, int, bytes]] = []

    def sign(self, *, term: int, index: int, previous_hash: bytes, data: bytes) -> bytes:
        self.signed.append((term, index, data))
        return digest(self.node_id, term, index, previous_hash, data)

    def entry_hash(self, entry: LogEntry, previous_hash: bytes) -> bytes:
        return digest(entry.term, entry.index, previous_hash, entry.data)

    def check(self, entry: LogEntry, previous_hash: bytes) -> EntryVerdict:
        good = digest(entry.proposer, entry.term, entry.index, previous_hash, entry.data)
        if entry.signature != good:
            return EntryVerdict.FORGED
        if entry.data.startswith(b"years"):
            return EntryVerdict.FAR_AHEAD
        return EntryVerdict.EARLY if entry.data.startswith(b"soon") else EntryVerdict.ACCEPT

    def sign_term(self, term: int) -> bytes:
        return digest(self.node_id, b"term", term)

    def check_term(self, *, voter: bytes, term: int, signature: bytes) -> bool:
        return signature == digest(voter, b"term", term)

    def mac(self, *, term: int, index: int) -> bytes:
        """Return no seal, to keep messages short. test_core_terms.py checks seals."""
        return b""

    def now_ms(self) -> int:
        return 0

    def is_early(self, time_ms: int) -> bool:
        return time_ms > 0

    def is_late(self, time_ms: int) -> bool:
        return time_ms < 0


def consents(term: int, *voters: bytes) -> Consents:
    """Sign a term's beginning as these voters. Term 0 needs no signature."""
    if term == 0:
        return ()
    return tuple((voter, SignedProposals(voter).sign_term(term)) for voter in sorted(voters))


def agreed(voter: bytes, term: int) -> m.PreVoteReply:
    """Make a voter's consent, in `term`, to the next term."""
    return m.PreVoteReply(term, True, SignedProposals(voter).sign_term(term + 1))


def made(
    *terms: int, data: str = "", start: EntryPoint = START, by: Callable[[int], bytes] | None = None
) -> list[Logged]:
    """Make a log with an entry of each of these terms. by(term): its leader, A by default."""
    entries: list[Logged] = []
    previous = start.hash
    for index, term in enumerate(terms, start.index + 1):
        leader = A if by is None else by(term)
        proposals = SignedProposals(leader)
        content = f"{data}{index}@{term}".encode()
        signature = proposals.sign(term=term, index=index, previous_hash=previous, data=content)
        entry = LogEntry(term, index, content, leader, signature)
        previous = proposals.entry_hash(entry, previous)
        entries.append(Logged(entry, previous))
    return entries


def point(log: Sequence[Logged], index: int) -> EntryPoint:
    """Return the point at `index` in a log that begins at 1."""
    logged = log[index - 1]
    return EntryPoint(index, logged.entry.term, logged.hash)


def appended(
    log: Sequence[Logged], *, term: int, previous: int, last: int | None = None, commit: int = 0
) -> m.Append:
    """Make the append of a leader of `term` with this log, from after `previous` to `last`."""
    entries = tuple(logged.entry for logged in log[previous:last])
    before = log[previous - 1].entry.term if previous else 0
    return m.Append(term, previous, before, entries, commit)


@dataclass
class Executed:
    """A state: the executed entries, and the configuration after each."""

    entries: list[Logged] = field(default_factory=list)
    configurations: list[Configuration] = field(default_factory=list)


class Node:
    """A core, its disk and its state. `disk` and `kept` are durable together."""

    def __init__(
        self,
        node_id: bytes = A,
        configuration: Configuration = THREE,
        *,
        settings: Settings | None = None,
        log: Sequence[Logged] = (),
        start: EntryPoint = START,
        term: int = 0,
        vote: bytes | None = None,
        commit: int = 0,
        applied: int | None = None,
        draw: int = 0,
    ) -> None:
        self.node_id = node_id
        self.genesis = configuration
        self.settings = settings or Settings()
        self.draw = draw
        last = log[-1].entry.index if log else start.index
        entries = {logged.entry.index: logged for logged in log}
        self.disk = MemoryStorage(self.hard(term, vote, commit), start, entries, last)
        self.steps: dict[bytes, Configuration] = {}
        done = commit if applied is None else applied
        self.kept: tuple[int, Executed] = (
            start.index,
            Executed(list(log[: done - start.index]), [configuration] * (done - start.index)),
        )
        self.boot()

    def hard(self, term: int, vote: bytes | None = None, commit: int = 0) -> HardState:
        """Make a hard state in a term to which every voter of genesis consented."""
        return HardState(term, vote, commit, consents(term, *self.genesis.voters))

    def boot(self) -> None:
        """Start from the durable state."""
        self.first, state = self.kept
        self.state = Executed(list(state.entries), list(state.configurations))
        self.proposals = SignedProposals(self.node_id)
        self.messages: list[tuple[bytes, m.AnyMessage]] = []
        self.reads: list[ReadState] = []
        self.evidence: list[Evidence] = []
        self.wanted: SnapshotRequest | None = None
        self.flying: tuple[Any, Any] | None = None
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
            random_ticks=lambda n: min(self.draw, n - 1),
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

    def write_begins(self) -> bool:
        """Take data to write. Returns False if there is none."""
        unwritten = self.raft.take_unwritten()
        if unwritten is None:
            return False
        state = Executed(list(self.state.entries), list(self.state.configurations))
        self.flying = (unwritten, (self.first, state))
        return True

    def write_lands(self, *, heard: bool = True) -> None:
        """Finish the write. heard: whether the core is told."""
        assert self.flying is not None
        unwritten, self.kept = self.flying
        self.flying = None
        self.disk.write(unwritten)
        if heard:
            self.raft.persisted()

    def turn(self) -> bool:
        """Do all pending work once. Returns False if there was none."""
        ready = self.raft.ready(hand_out=self.executes)
        self.messages += [(outgoing.to, outgoing.message) for outgoing in ready.messages]
        self.reads += ready.reads
        self.evidence += ready.evidence
        self.wanted = ready.snapshot or self.wanted
        for logged in ready.committed:
            self.execute(logged)
        soft = ready.soft_state
        if soft is not None and soft.role is Role.LEADER and self.proposes:
            self.raft.propose(b"")
        busy = bool(ready.messages or ready.committed)
        if self.disk_works and self.flying is None and self.write_begins():
            self.write_lands()
            busy = True
        return busy

    def execute(self, logged: Logged) -> None:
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
        """Do all work that needs no other node. Returns the sent messages."""
        for _ in range(TURNS_MAX):
            if not self.turn():
                break
        else:
            raise AssertionError("a node alone finds no rest")
        sent, self.messages = self.messages, []
        return sent

    def hear(self, sender: bytes, *messages: m.AnyMessage) -> list[tuple[bytes, m.AnyMessage]]:
        """Receive messages of a sender, which first proves new terms. Returns the answers."""
        sent = []
        for message in messages:
            if message.term > self.raft.term and self.settings.pre_vote:
                self.show_term(sender, message.term)
            self.raft.step(sender, message)
            sent += self.settle()
        return sent

    def show_term(self, sender: bytes, term: int) -> None:
        """Let the sender show that every voter consented to `term`."""
        signed = consents(term, *self.raft.configuration.voters)
        self.raft.step(sender, m.NewTerm(term, signed))

    def ticks(self, count: int) -> list[tuple[bytes, m.AnyMessage]]:
        """Let time pass. Returns the sent messages."""
        sent = []
        for _ in range(count):
            self.raft.tick()
            sent += self.settle()
        return sent

    def lead(self, *, prepared: bool = True) -> list[tuple[bytes, m.AnyMessage]]:
        """Win an election with every vote. Returns the messages sent as leader.

        prepared: the voters also consent to the next term.
        """
        self.raft.campaign()
        self.settle()
        sent = []
        for voter in self.raft.configuration.voting:
            if voter != self.node_id and self.raft.role is Role.PRE_CANDIDATE:
                sent += self.hear(voter, agreed(voter, self.raft.term))
        for voter in self.raft.configuration.voting:
            if voter != self.node_id and self.raft.role is Role.CANDIDATE:
                sent += self.hear(voter, m.VoteReply(self.raft.term, True))
        sent += self.settle()
        assert self.raft.role is Role.LEADER
        for voter in self.raft.configuration.voting if prepared else ():
            if voter != self.node_id:
                sent += self.hear(voter, agreed(voter, self.raft.term))
        return sent

    def acknowledge(self, peer: bytes, index: int) -> list[tuple[bytes, m.AnyMessage]]:
        """Let the peer acknowledge the log up to `index`. Returns the sent messages."""
        reply = m.AppendReply(self.raft.term, index, self.raft.entry(index).hash)
        return self.hear(peer, reply)

    def acknowledge_at(self, peer: bytes, index: int) -> list[tuple[bytes, m.AnyMessage]]:
        """Let the peer acknowledge the log's trimmed start. Returns the sent messages."""
        assert index == self.disk.start.index
        return self.hear(peer, m.AppendReply(self.raft.term, index, self.disk.start.hash))

    def propose(self, data: bytes, **step: bool) -> int:
        index = self.raft.propose(data, **step)
        assert not isinstance(index, ProposalRefused), index
        return index

    def load(self, other: "Node", index: int) -> bool:
        """Take another node's state as of `index`, like a driver that fetched and checked it."""
        count = index - other.first
        wanted = EntryPoint(index, *_place(other.state.entries[count - 1]))
        configuration = other.state.configurations[count - 1]
        if not self.raft.install(wanted, configuration):
            return False
        entries, configurations = other.state.entries[:count], other.state.configurations[:count]
        self.first, self.state = other.first, Executed(list(entries), list(configurations))
        return True


def _place(logged: Logged) -> tuple[int, bytes]:
    return logged.entry.term, logged.hash


def of(kind: Any, sent: Sequence[tuple[bytes, m.AnyMessage]], to: bytes | None = None) -> list[Any]:
    """Return the messages of a kind, to anyone or to one node."""
    return [each for peer, each in sent if isinstance(each, kind) and to in (None, peer)]


class Cluster:
    """Nodes with the messages between them. `queue` holds those on their way."""

    def __init__(self, configuration: Configuration = THREE, **options: Any) -> None:
        self.nodes = {
            node: Node(node, configuration, draw=place, **options)
            for place, node in enumerate(configuration.members)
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
        """Define entries that change the configuration when they are executed."""
        for node in self.nodes.values():
            node.steps |= {name.encode(): step for name, step in named.items()}

    def isolate(self, *nodes: bytes) -> None:
        """Cut these nodes off from all others, both ways."""
        for one in self.nodes:
            for other in self.nodes:
                if (one in nodes) != (other in nodes):
                    self.cut.add((one, other))

    def heal(self) -> None:
        self.cut.clear()
        for node in self.nodes.values():
            for other in self.nodes:
                if other != node.node_id:
                    node.raft.reconnected(other)
        self.settle()

    def settle(self) -> None:
        """Deliver messages until none are on their way."""
        for _ in range(TURNS_MAX):
            for name, node in self.nodes.items():
                if name not in self.down:
                    self.queue += [(name, to, message) for to, message in node.settle()]
                    self.observe(node)
            if not self.queue:
                return
            under_way, self.queue = self.queue, []
            self.round_trips += 1
            for sender, to, message in under_way:
                self.deliver(sender, to, message)
        raise AssertionError("the cluster finds no rest")

    def deliver(self, sender: bytes, to: bytes, message: m.AnyMessage) -> None:
        if to in self.nodes and to not in self.down and (sender, to) not in self.cut:
            for _ in range(self.copies):
                self.nodes[to].raft.step(sender, message)

    def observe(self, node: Node) -> None:
        """Check the invariants after a step."""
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
        """Let a node campaign now. It must win."""
        self.nodes[name].raft.campaign()
        self.settle()
        assert self.nodes[name].raft.role is Role.LEADER
        return self.nodes[name]

    def until_leader(self, ticks: int = 100) -> Node:
        """Let time pass until a node that is not cut off leads."""
        for _ in range(ticks):
            for name, node in self.nodes.items():
                if name not in self.down and node.raft.role is Role.LEADER:
                    return node
            self.tick()
        raise AssertionError("nobody leads")

    def write(self, leader: Node, *data: bytes) -> None:
        for each in data:
            leader.propose(each)
            self.settle()

    def change(self, leader: Node, name: str) -> None:
        """Propose a step, and let every node execute it."""
        leader.propose(name.encode(), changes_configuration=True)
        self.settle()

    def restart(self, name: bytes) -> None:
        """End the process, and start it again from its disk."""
        self.down.discard(name)
        self.nodes[name].boot()

    def agree(self, *names: bytes) -> None:
        """Check that the states of these nodes, or of all, are prefixes of one."""
        logs = [self.nodes[name].executed for name in names or self.nodes]
        longest = max(logs, key=len)
        for log in logs:
            assert log == longest[: len(log)]
