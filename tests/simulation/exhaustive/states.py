"""Interned states of single nodes, and the memoized transitions between them.

A cluster step is a step of one node, which depends only on that node's state and the input. The
real core therefore runs once per (state, input) pair, and the rest of the search works on integer
ids. Of states that differ only in node names, the core runs for just one.
"""

import pickle
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Any

from consensus import NodeId, Role, SoftState, Term
from consensus import messages as m
from consensus.types import NO_HASH
from simulation.exhaustive.bounds import NODES, Bounds
from simulation.exhaustive.symmetry import (
    HISTORIES,
    Histories,
    Renaming,
    Value,
    renamed,
    symmetries,
    token_of,
    value_of,
)
from simulation.scenarios.driver import ENTER, LEAVE, Driver, Output

TIMEOUT, BEAT, LAPSE, FINISH_WRITE, CRASH, PROPOSE, CHANGE, LEAVING, COMPACT, READ = range(
    -1, -11, -1
)
"""Inputs other than messages. Message ids start at 0."""

TRANSFER = -11
"""A leadership transfer to the node at index i is the input TRANSFER - i."""


INPUT_DESCRIPTIONS = {
    TIMEOUT: "times out",
    BEAT: "sends heartbeats",
    LAPSE: "loses contact",
    FINISH_WRITE: "finishes a write",
    CRASH: "crashes and restarts",
    PROPOSE: "proposes an entry",
    CHANGE: "changes the voters",
    LEAVING: "leaves joint",
    COMPACT: "compacts its log",
    READ: "receives a read request",
}


def describe_input(input_id: int) -> str:
    """Describe an input that is not a message."""
    return INPUT_DESCRIPTIONS.get(input_id, "transfers leadership")


BLANK_SOFT_STATE = SoftState(Role.FOLLOWER, Term(0), None)
"""Replaces the last reported soft state, which these drivers ignore."""


def no_ticks(below: int) -> int:
    """Return 0. Time is abstract: a timer expires only when the exploration chooses."""
    return 0


@dataclass(frozen=True, slots=True)
class Facts:
    """The part of a node's state that the invariants inspect. Hashes are tokens.

    Attributes:
        log: Term and token of each entry from index 1, or None where compacted.
        durable: The same for the log on disk.
        match: For a leader, each peer's match index.
    """

    node: NodeId
    term: int
    role: str
    leader: NodeId | None
    committed: int
    applied: bytes
    log: tuple[tuple[int, bytes] | None, ...]
    durable: tuple[tuple[int, bytes] | None, ...]
    durable_term: int
    durable_commit: int
    match: tuple[tuple[NodeId, int], ...]
    sets: tuple[frozenset[NodeId], ...]
    joint: bool
    writing: bool


@dataclass(frozen=True, slots=True)
class Step:
    """The result of an input.

    Attributes:
        sent: Bitmask of the messages sent.
        executed: Tokens of the applied entries, in order.
        reads: The resulting read indexes, with -1 for a refused read.
    """

    state: int
    sent: int
    executed: tuple[bytes, ...]
    reads: tuple[int, ...]


class States:
    """Interns node states and messages, and computes transitions by running the core.

    Each state is interned with all its renamings: `state_images[s][r]` is state s under renaming r.
    The same applies to messages.
    """

    def __init__(self, bounds: Bounds, *, symmetric: bool = True) -> None:
        """With `symmetric`, the core runs once for all states that differ only in node names."""
        self.bounds = bounds
        self.images = symmetries(bounds) if symmetric else [NODES]
        self.inverse = [self._inverse(each) for each in self.images]
        self.histories = Histories(NODES, self.images)
        HISTORIES[:] = [self.histories]
        self.facts: list[Facts] = []
        self.state_images: list[tuple[int, ...]] = []
        self.messages: list[tuple[NodeId, NodeId, m.AnyMessage]] = []
        self.receiver: list[int] = []
        self.messages_to = [0 for _ in NODES]
        self.node_index: list[int] = []
        self.message_images: list[tuple[int, ...]] = []
        self._state_of: dict[Value, int] = {}
        self._message_of: dict[Value, int] = {}
        self._source: list[tuple[int, int]] = []
        self._pickled: dict[int, bytes] = {}
        self._live: tuple[int, Driver | None] = (-1, None)
        self._steps: dict[tuple[int, int, int, bool], Step] = {}
        self.runs = 0

    def _inverse(self, images: tuple[NodeId, ...]) -> int:
        back = tuple(NODES[images.index(node)] for node in NODES)
        return self.images.index(back)

    def compose(self, first: int, second: int) -> int:
        """Return the renaming that applies `first`, then `second`."""
        images = tuple(self.images[second][NODES.index(node)] for node in self.images[first])
        return self.images.index(images)

    def initial_states(self) -> tuple[int, ...]:
        """Return the initial node states."""
        return tuple(
            self._intern_state(
                Driver(
                    node,
                    self.bounds.founding,
                    self.bounds.settings,
                    no_ticks,
                    entry_hash=token_of,
                )
            )
            for node in NODES
        )

    def step(self, state: int, input_id: int, *, number: int = 0, late: bool = False) -> Step:
        """Apply an input to a node.

        `number` identifies a proposed entry. With `late`, the node's writes stay in flight.
        """
        key = (state, input_id, number, late)
        step = self._steps.get(key)
        if step is None:
            step = self._steps[key] = self._step(*key)
        return step

    def edges(self) -> Iterator[tuple[int, int]]:
        """Return every node transition encountered, as (source, target)."""
        return ((key[0], step.state) for key, step in self._steps.items())

    def _step(self, state: int, input_id: int, number: int, late: bool) -> Step:
        source, renaming = self._source[state]
        if source == state:
            return self._run(state, input_id, number, late)
        back = self.inverse[renaming]
        source_input = self._renamed_input(input_id, back)
        step = self.step(source, source_input, number=number, late=late)
        mapping = self.histories.renamings[renaming]
        return Step(
            self.state_images[step.state][renaming],
            as_bits(self.message_images[each][renaming] for each in bits(step.sent)),
            tuple(mapping[token] for token in step.executed),
            step.reads,
        )

    def _renamed_input(self, input_id: int, renaming: int) -> int:
        if input_id >= 0:
            return self.message_images[input_id][renaming]
        if input_id <= TRANSFER:
            return TRANSFER - NODES.index(self.images[renaming][TRANSFER - input_id])
        return input_id

    def _run(self, state: int, input_id: int, number: int, late: bool) -> Step:
        self.runs += 1
        driver = self._driver(state)
        output = Output()
        self._feed(driver, input_id, number)
        self._process_ready(driver, output)
        while driver.pending_write is not None and not late:
            driver.finish_write()
            self._process_ready(driver, output)
        messages = [
            self._intern_message(driver.node_id, each.to, each.message)
            for each in output.messages
            if each.to in NODES
        ]
        executed = tuple(logged.hash for logged in output.executed)
        reads = tuple(-1 if read.index is None else int(read.index) for read in output.reads)
        after = self._intern_state(driver)
        self._live = (after, driver)
        return Step(after, as_bits(messages), executed, reads)

    def _driver(self, state: int) -> Driver:
        """Return a driver in the given state.

        Most inputs change nothing, so the last driver can often be reused. Otherwise it is
        unpickled.
        """
        now, driver = self._live
        if now != state or driver is None:
            driver = pickle.loads(self._pickled[state])
            driver.slow_disk = True
        self._live = (-1, None)
        return driver

    def _process_ready(self, driver: Driver, output: Output) -> None:
        """Process what is ready. A requested snapshot is installed immediately."""
        more = driver.process_ready()
        output.messages += more.messages
        output.executed += more.executed
        output.reads += more.reads
        while more.snapshot is not None:
            driver.raft.install(more.snapshot.point, self.bounds.founding)
            more = driver.process_ready()
            output.messages += more.messages
            output.executed += more.executed

    def _feed(self, driver: Driver, input_id: int, number: int) -> None:
        raft = driver.raft
        if input_id >= 0:
            sender, _, message = self.messages[input_id]
            raft.step(sender, message)
        elif input_id == TIMEOUT:
            raft._timer.elapsed = raft._timer.limit
            raft.tick()
        elif input_id == BEAT:
            raft._leading._heartbeat_elapsed = driver.settings.heartbeat_ticks
            raft.tick()
        elif input_id == LAPSE:
            raft._timer.elapsed = driver.settings.election_ticks
            raft.step_down()
        elif input_id == FINISH_WRITE:
            driver.finish_write()
        elif input_id == CRASH:
            driver.start()
        elif input_id == READ:
            raft.read_index(0)
        elif input_id == COMPACT:
            raft.compact(raft.applied_index)
        elif input_id <= TRANSFER:
            raft.transfer(NODES[TRANSFER - input_id])
        else:
            data = {CHANGE: ENTER + b" ".join(self.bounds.target), LEAVING: LEAVE}
            driver.propose(data.get(input_id, b"%d" % number))

    def _intern_state(self, driver: Driver) -> int:
        normalize_timers(driver, self.bounds)
        value = value_of(driver)
        state = self._state_of.get(value)
        if state is None:
            self._add_state(value, driver)
            state = self._state_of[value]
        return state

    def _add_state(self, value: Value, driver: Driver) -> None:
        """Intern a new state together with all its renamings."""
        facts = facts_of(driver)
        source = len(self._source)
        numbers = []
        for renaming, mapping in enumerate(self.histories.renamings):
            image = renamed(value, mapping)
            if image not in self._state_of:
                self._state_of[image] = len(self._source)
                self._source.append((source, renaming))
                self.facts.append(renamed_facts(facts, mapping))
                self.node_index.append(NODES.index(self.facts[-1].node))
            numbers.append(self._state_of[image])
        assert self._state_of[value] == source, "the first renaming is the identity"
        self._pickled[source] = pickle.dumps(driver, pickle.HIGHEST_PROTOCOL)
        for state in range(source, len(self._source)):
            _, renaming = self._source[state]
            self.state_images.append(
                tuple(numbers[self.compose(renaming, each)] for each in range(len(self.images)))
            )

    def _intern_message(self, sender: NodeId, to: NodeId, message: m.AnyMessage) -> int:
        value = value_of((sender, to, message))
        message_id = self._message_of.get(value)
        if message_id is None:
            self._add_message(sender, to, message)
            message_id = self._message_of[value]
        return message_id

    def _add_message(self, sender: NodeId, to: NodeId, message: m.AnyMessage) -> None:
        first = len(self.messages)
        numbers, added = [], []
        for renaming, mapping in enumerate(self.histories.renamings):
            image = (mapping[sender], mapping[to], renamed_message(message, mapping))
            value = value_of(image)
            if value not in self._message_of:
                self._message_of[value] = len(self.messages)
                self.messages.append(image)
                self.receiver.append(NODES.index(image[1]))
                self.messages_to[NODES.index(image[1])] |= 1 << (len(self.messages) - 1)
                added.append(renaming)
            numbers.append(self._message_of[value])
        for renaming in added:
            self.message_images.append(
                tuple(numbers[self.compose(renaming, each)] for each in range(len(self.images)))
            )
        assert first + len(added) == len(self.message_images)


def is_obsolete(facts: Facts, message: m.AnyMessage) -> bool:
    """Return whether a message to this node can never have an effect again.

    A response matters only to the node that sent the request in that term, and the durable term
    never decreases.
    """
    term = facts.durable_term
    match message:
        case m.VoteReply():
            is_waiting = facts.role == "candidate" and facts.term == message.term
            return message.term < term or (message.term == term and not is_waiting)
        case m.PreVoteReply():
            return message.term < term
        case m.AppendReply() | m.AppendRefused() | m.HeartbeatReply():
            is_waiting = facts.role in ("candidate", "leader") and facts.term == message.term
            return message.term < term or (message.term == term and not is_waiting)
    return False


REDUNDANT, STALE_TERM = "redundant", "stale term"


def equivalence_key(
    facts: Facts, message: m.AnyMessage, sender: NodeId, histories: Histories
) -> Any:
    """Return a key shared by messages that have the same effect from now on, or None.

    A message from before the durable term gets the newer term in response, whatever its content. An
    append or heartbeat whose entries and commit index are already durable shows only that its
    sender leads, and its response has already been sent. Responses stay the same only without late
    writes and compaction, which `MessageClassifier` takes into account.
    """
    match message:
        case m.Append() | m.Heartbeat() | m.VoteRequest() if message.term < facts.durable_term:
            return (STALE_TERM, sender, isinstance(message, m.VoteRequest))
        case m.Append() | m.Heartbeat() if facts.leader not in (None, sender):
            return None
        case m.Append() | m.Heartbeat() if facts.leader is None and not is_voter(facts, sender):
            return None
        case m.Append() if message.term == facts.durable_term:
            if message.commit <= facts.durable_commit and is_durable(facts, message, histories):
                return (REDUNDANT, sender, message.term)
        case m.Heartbeat() if message.term == facts.durable_term:
            if message.commit <= facts.durable_commit:
                return (REDUNDANT, sender, message.term)
    return None


def is_voter(facts: Facts, sender: NodeId) -> bool:
    """Return whether this node knows the sender as a voter. Only a voter can become its leader."""
    return sender in frozenset().union(*facts.sets)


def is_durable(facts: Facts, append: m.Append, histories: Histories) -> bool:
    """Return whether the node has an append's previous entry and all its entries on disk."""
    first = append.previous_index
    before = facts.durable[first - 1] if 0 < first <= len(facts.durable) else None
    if first and (before is None or before[0] != append.previous_term):
        return False
    token = before[1] if before is not None else NO_HASH
    for index, entry in enumerate(append.entries, first):
        stored = facts.durable[index] if index < len(facts.durable) else None
        if entry.signature != (entry.proposer, token):
            return False
        token = histories.token(entry, token)
        if stored != (entry.term, token):
            return False
    return True


def sort_key(message: m.AnyMessage) -> tuple[Any, ...]:
    """Return a sort key for messages that does not depend on node names."""
    numbers = [getattr(message, name) for name in message.__struct_fields__]
    entries = getattr(message, "entries", ())
    return (
        type(message).__name__,
        tuple(number for number in numbers if isinstance(number, int)),
        tuple((entry.term, entry.data) for entry in entries),
    )


def as_bits(messages: Iterable[int]) -> int:
    """Encode a set of message ids as a bitmask."""
    return sum(1 << message_id for message_id in set(messages))


def bits(messages: int) -> list[int]:
    """Return the positions of the set bits in ascending order."""
    positions = []
    while messages:
        lowest = messages & -messages
        positions.append(lowest.bit_length() - 1)
        messages ^= lowest
    return positions


def normalize_timers(driver: Driver, bounds: Bounds) -> None:
    """Reset timers and other fields that no explored input depends on, so that states compare
    equal.
    """
    raft = driver.raft
    lapsed = bounds.lapses and raft._timer.elapsed >= driver.settings.election_ticks
    raft._timer.elapsed = driver.settings.election_ticks if lapsed else 0
    raft._timer.limit = 2 * driver.settings.election_ticks
    raft._timer.timeouts = 0
    raft._last_soft_state = BLANK_SOFT_STATE
    leading = raft._leading
    if leading is not None:
        leading._heartbeat_elapsed = leading._election_elapsed = leading._transfer_ticks = 0
        for progress in leading.peers.values():
            progress.quiet_heartbeats = progress.silent_ticks = progress.resent_bytes = 0
            progress.highest_sent = progress.next - 1


def facts_of(driver: Driver) -> Facts:
    raft, disk = driver.raft, driver.disk
    start = raft.compacted_index
    log: list[tuple[int, bytes] | None] = [None] * start
    for index in range(start + 1, raft.last_index + 1):
        logged = raft.entry(index)
        log.append((logged.entry.term, logged.hash))
    if start:
        point = raft._log.compacted
        log[start - 1] = (point.term, point.hash)
    durable: list[tuple[int, bytes] | None] = [None] * disk.start.index
    for index in range(disk.start.index + 1, disk.last + 1):
        durable.append((disk.entries[index].entry.term, disk.entries[index].hash))
    applied = log[raft.applied_index - 1] if raft.applied_index else (0, b"")
    assert applied is not None, "the last applied entry is in the log"
    configuration = raft.configuration
    progress = [(peer, raft.progress(peer)) for peer in NODES]
    return Facts(
        node=driver.node_id,
        term=raft.term,
        role=raft.role.value,
        leader=raft.leader,
        committed=raft.commit_index,
        applied=applied[1],
        log=tuple(log),
        durable=tuple(durable),
        durable_term=disk.hard.term,
        durable_commit=disk.hard.commit,
        match=tuple((peer, known.match) for peer, known in progress if known is not None),
        sets=tuple(map(frozenset, filter(None, (configuration.voters, configuration.incoming)))),
        joint=bool(configuration.incoming),
        writing=driver.pending_write is not None,
    )


def renamed_facts(facts: Facts, mapping: Renaming) -> Facts:
    fields: list[Any] = [renamed(getattr(facts, name), mapping) for name in Facts.__slots__]
    return Facts(*fields)


def renamed_message(message: m.AnyMessage, mapping: Renaming) -> m.AnyMessage:
    """Apply a renaming to a message."""
    fields = {
        name: _renamed_field(getattr(message, name), mapping) for name in message.__struct_fields__
    }
    return type(message)(**fields)


def _renamed_field(stored: Any, mapping: Renaming) -> Any:
    if isinstance(stored, tuple):
        return tuple(_renamed_field(each, mapping) for each in stored)
    if hasattr(stored, "__struct_fields__"):
        return renamed_message(stored, mapping)
    return renamed(stored, mapping)
