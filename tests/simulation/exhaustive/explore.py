"""State-space search over everything that a cluster can do within its bounds.

A cluster state consists of the node states, all messages ever sent, the history of decisions, and
the budget used so far. A message may be delivered never, once or many times, at any point, so loss,
duplication and reordering are unbounded.

These reductions shrink the state space without losing behaviour:

* Symmetry: of states that differ only in node names, one is explored.
* Subsumption: a state is skipped if another covers it, with the same nodes and history, a
  superset of its messages and no more budget used. States with the least budget used, and
  then the most messages, are explored first, so that few are covered only afterwards.
* A stopped node behaves like one that receives nothing, so crash and restart are one step.
* Obsolete messages, which can never have an effect again, are dropped. `check_obsolete`
  verifies this for every step encountered.
"""

from array import array
from collections.abc import Iterator
from dataclasses import dataclass, replace
from heapq import heappop, heappush

from consensus import NodeId
from consensus.types import LogCorrupt
from simulation.exhaustive import states as s
from simulation.exhaustive.bounds import NODES, Bounds
from simulation.exhaustive.interning import Interner
from simulation.exhaustive.message_sets import MessageClassifier
from simulation.exhaustive.states import bits
from simulation.exhaustive.symmetry import Renaming, renamed
from simulation.scenarios import words

(
    ENTRIES,
    CRASHES,
    LATE,
    BEATS,
    LAPSES,
    TIMEOUTS,
    CHANGES,
    LEAVINGS,
    COMPACTIONS,
    TRANSFERS,
    READS,
) = range(11)
"""Indexes into a `Used` tuple, which counts how much of each bound has been consumed."""

COUNTERS = 11

Used = tuple[int, ...]
Nodes = tuple[int, int, int]


class InvariantViolation(AssertionError):
    """An invariant was violated. The message contains the counterexample trace."""


class StateLimitExceeded(Exception):
    """The exploration exceeded its state limit."""


@dataclass(frozen=True, slots=True)
class History:
    """Everything decided so far.

    Attributes:
        leaders: The leader of each term, from 0.
        decided: Token of the longest applied log.
        terms: For each of its entries, the term in which it was first applied.
        read_floor: Entries decided when the pending read was requested, or -1 if none is pending.
    """

    leaders: tuple[NodeId | None, ...]
    decided: bytes
    terms: tuple[int, ...]
    read_floor: int = -1


@dataclass(frozen=True, slots=True)
class Move:
    """One step: an input to a node, and whether the resulting write stays in flight."""

    actor: int
    input_id: int
    late: bool


@dataclass(frozen=True, slots=True)
class ExplorationStats:
    """Statistics of an exploration that found no violation.

    Attributes:
        states: Cluster states explored, none of them covered by another at that time.
        leaders: The most leaders elected on one path.
        decided: The most entries applied on one path.
    """

    states: int
    moves: int
    node_states: int
    core_runs: int
    messages: int
    leaders: int
    decided: int


class Exploration:
    """One search. Raises InvariantViolation at the first state that violates an invariant."""

    def __init__(self, bounds: Bounds, *, deep: bool = False) -> None:
        """With `deep`, search depth-first, which finds violations sooner but repeats work."""
        self.bounds = bounds
        self._deep = deep
        self.states = s.States(bounds)
        self.classifier = MessageClassifier(self.states)
        self.nodes = Interner[Nodes]()
        self.used = Interner[Used]()
        self.histories = Interner[History]()
        self.history_images: list[tuple[int, ...]] = []
        self._canonical_cache: dict[Nodes, tuple[int, list[int]]] = {}
        self._obsolete_cache: dict[Nodes, tuple[int, int]] = {}
        self._visited: set[tuple[Nodes, int, int, int]] = set()
        self._agreed: set[tuple[int, int]] = set()
        self._covers_cache: dict[tuple[int, int], bool] = {}
        self._maxima = (0, 0)
        self._columns = [array("I") for _ in range(3)]
        self._messages: list[int] = []
        self._came_from = array("q")
        self._moves = array("q")
        self._renamings = bytearray()
        self._covered = bytearray()
        self._frontier: list[tuple[int, int, int]] = []
        self._current_move = Move(0, 0, False)
        self._covering: dict[tuple[int, int], list[int]] = {}

    def run(self, *, states_max: int = 10**9) -> ExplorationStats:
        """Explore all states. Raises StateLimitExceeded beyond `states_max`."""
        empty = History((None,) * (self.bounds.terms + 1), b"", ())
        used = self.used.intern((0,) * COUNTERS)
        self._add(self.states.initial_states(), self._history(empty), used, 0, -1, None)
        explored = moves = 0
        while self._frontier:
            *_, state = heappop(self._frontier)
            if self._covered[state]:
                continue
            explored += 1
            if explored > states_max:
                raise StateLimitExceeded(f"more than {states_max} states: {self.bounds}")
            for move, nodes, history, used, in_flight in self._traced_successors(state):
                moves += 1
                self._add(nodes, history, used, in_flight, state, move)
        return ExplorationStats(
            explored,
            moves,
            len(self.states.facts),
            self.states.runs,
            len(self.states.messages),
            *self._maxima,
        )

    def _traced_successors(self, state: int) -> Iterator[tuple[Move, Nodes, int, int, int]]:
        """Yield the successors, adding the trace to any failure of an invariant or of the core."""
        try:
            yield from self.successors(state)
        except (AssertionError, LogCorrupt) as broken:
            raise InvariantViolation(f"{broken}\n{self.trace(state)}") from broken

    def trace(self, state: int) -> str:
        """Describe the path from the initial state to `state`, and the step attempted there."""
        path = []
        while self._came_from[state] >= 0:
            path.append((unpack_move(self._moves[state]), self._renamings[state]))
            state = self._came_from[state]
        lines = []
        names = 0
        for move, renaming in reversed(path):
            lines.append(self._describe_move(move, names))
            names = self.states.compose(self.states.inverse[renaming], names)
        return "\n".join([*lines, self._describe_move(self._current_move, names)])

    def _describe_move(self, move: Move, names: int) -> str:
        actor = self.states.images[names][move.actor].decode()
        late = ", write in flight" if move.late else ""
        if move.input_id < 0:
            return f"{actor} {s.describe_input(move.input_id)}{late}"
        sender, _, message = self.states.messages[self.states.message_images[move.input_id][names]]
        return f"{sender.decode()} > {actor}  {words.message(message)}{late}"

    def _add(
        self,
        nodes: Nodes,
        history: int,
        used: int,
        in_flight: int,
        parent: int,
        move: Move | None,
    ) -> None:
        """Queue a state unless it was already visited or is covered by another."""
        here = (nodes, history, used, in_flight)
        if here in self._visited:
            return
        self._visited.add(here)
        in_flight = self.classifier.deduplicate(nodes, self._saturated(nodes, in_flight))
        order = self._canonical_cache.get(nodes)
        if order is None:
            order = self._canonical_cache[nodes] = self._canonicalize(nodes)
        representative, renamings = order
        images = [
            (self.history_images[history][each], self.classifier.image(in_flight, each), each)
            for each in renamings
        ]
        history, in_flight, renaming = min(images)
        covering = self._covering.setdefault((representative, history), [])
        messages, found_used = self._messages, self._columns[2]
        for other in covering:
            if in_flight & messages[other] == in_flight and self._covers(found_used[other], used):
                return
        new = len(self._came_from)
        uncovered = []
        for other in covering:
            theirs = messages[other]
            if in_flight & theirs == theirs and self._covers(used, found_used[other]):
                self._covered[other] = 1
            else:
                uncovered.append(other)
        covering[:] = [*uncovered, new]
        self._covered.append(0)
        for found, value in zip(self._columns, (representative, history, used), strict=True):
            found.append(value)
        self._messages.append(in_flight)
        self._came_from.append(parent)
        self._moves.append(0 if move is None else pack_move(move))
        self._renamings.append(renaming)
        rank = (0, -new) if self._deep else (sum(self.used.values[used]), -in_flight.bit_count())
        heappush(self._frontier, (*rank, new))

    def _covers(self, one: int, other: int) -> bool:
        """Return whether budget usage `one` is at most `other` in every component."""
        if one == other:
            return True
        known = self._covers_cache.get((one, other))
        if known is None:
            pairs = zip(self.used.values[one], self.used.values[other], strict=True)
            known = self._covers_cache[(one, other)] = all(mine <= theirs for mine, theirs in pairs)
        return known

    # Moves.

    def successors(self, state: int) -> Iterator[tuple[Move, Nodes, int, int, int]]:
        """Yield every state one step away, with the move that leads to it."""
        index, history, used_number = (found[state] for found in self._columns)
        nodes, used = self.nodes.values[index], self.used.values[used_number]
        in_flight = self._messages[state]
        for actor, node in enumerate(nodes):
            for message_id in bits(self.classifier.state_changing(node, in_flight)):
                yield from self._steps(nodes, history, used, in_flight, actor, message_id)
        for actor in range(len(NODES)):
            for input_id, after in self._inputs(used, self.states.facts[nodes[actor]]):
                yield from self._steps(nodes, history, after, in_flight, actor, input_id)

    def _saturated(self, nodes: Nodes, in_flight: int) -> int:
        """Add all messages that deliveries can trigger without changing any node's state."""
        obsolete = self._obsolete_messages(nodes)
        while True:
            sent = 0
            for node in nodes:
                sent |= self.classifier.responses(node, in_flight)
            more = (in_flight | sent) & ~obsolete
            if more == in_flight:
                return in_flight
            in_flight = more
            obsolete = self._obsolete_messages(nodes)

    def _obsolete_messages(self, nodes: Nodes) -> int:
        """Return the known messages that can no longer have any effect."""
        known = self._obsolete_cache.get(nodes)
        if known is None or known[0] != len(self.states.messages):
            one, other, last = nodes
            obsolete = (
                self.classifier.obsolete(one)
                | self.classifier.obsolete(other)
                | self.classifier.obsolete(last)
            )
            known = self._obsolete_cache[nodes] = (len(self.states.messages), obsolete)
        return known[1]

    def _inputs(self, used: Used, facts: s.Facts) -> Iterator[tuple[int, Used]]:
        bounds = self.bounds
        if facts.role == "leader":
            if used[ENTRIES] < bounds.entries:
                yield s.PROPOSE, spend(used, ENTRIES)
            if used[BEATS] < bounds.beats:
                yield s.BEAT, spend(used, BEATS)
            if bounds.target and not facts.joint and not used[CHANGES]:
                yield s.CHANGE, spend(used, CHANGES)
            if facts.joint and not used[LEAVINGS]:
                yield s.LEAVING, spend(used, LEAVINGS)
            if used[READS] < bounds.reads:
                yield s.READ, spend(used, READS)
            if used[TRANSFERS] < bounds.transfers:
                for index in range(len(NODES)):
                    yield s.TRANSFER - index, spend(used, TRANSFERS)
        elif facts.term < bounds.terms and used[TIMEOUTS] < bounds.timeouts:
            yield s.TIMEOUT, spend(used, TIMEOUTS)
        matters = facts.role == "leader" or bounds.settings.check_quorum
        if matters and used[LAPSES] < bounds.lapses:
            yield s.LAPSE, spend(used, LAPSES)
        if used[COMPACTIONS] < bounds.compactions:
            yield s.COMPACT, spend(used, COMPACTIONS)
        if facts.writing:
            yield s.FINISH_WRITE, used
        if used[CRASHES] < bounds.crashes:
            yield s.CRASH, spend(used, CRASHES)

    def _steps(
        self, nodes: Nodes, history: int, used: Used, in_flight: int, actor: int, input_id: int
    ) -> Iterator[tuple[Move, Nodes, int, int, int]]:
        """Yield the step, and its variant in which the resulting write stays in flight."""
        number = used[ENTRIES] if input_id == s.PROPOSE else 0
        before = nodes[actor]
        self._current_move = Move(actor, input_id, False)
        step = self.states.step(before, input_id, number=number)
        yield from self._after(nodes, history, used, in_flight, self._current_move, step)
        if not self.bounds.late_writes:
            return
        was_writing = self.states.facts[before].writing and input_id != s.FINISH_WRITE
        if was_writing or used[LATE] < self.bounds.late_writes:
            self._current_move = Move(actor, input_id, True)
            step = self.states.step(before, input_id, number=number, late=True)
            if self.states.facts[step.state].writing:
                after = used if was_writing else spend(used, LATE)
                yield from self._after(nodes, history, after, in_flight, self._current_move, step)

    def _after(
        self, nodes: Nodes, history: int, used: Used, in_flight: int, move: Move, step: s.Step
    ) -> Iterator[tuple[Move, Nodes, int, int, int]]:
        actor = move.actor
        if self.states.facts[step.state].term > self.bounds.terms:
            return
        if step.state == nodes[actor]:
            after = nodes
        else:
            changed = list(nodes)
            changed[actor] = step.state
            after = (changed[0], changed[1], changed[2])
        in_flight_after = (in_flight | step.sent) & ~self._obsolete_messages(after)
        if after == nodes and in_flight_after == in_flight:
            return
        history_after = self._check_step(nodes, history, after, move, step)
        yield move, after, history_after, self.used.intern(used), in_flight_after

    # Symmetry reduction.

    def _canonicalize(self, nodes: Nodes) -> tuple[int, list[int]]:
        """Return the id of the canonical (least) image of the nodes, and the renamings that give
        it.
        """
        found: dict[Nodes, list[int]] = {}
        for renaming, images in enumerate(self.states.images):
            image = [0, 0, 0]
            for index, state in enumerate(nodes):
                image[NODES.index(images[index])] = self.states.state_images[state][renaming]
            found.setdefault((image[0], image[1], image[2]), []).append(renaming)
        least = min(found)
        return self.nodes.intern(least), found[least]

    def _history(self, history: History) -> int:
        """Intern a history together with its renamed images, and return its id."""
        number = self.histories.intern(history)
        if number == len(self.history_images):
            renamings = self.states.histories.renamings
            orbit = [renamed_history(history, words) for words in renamings]
            for image in orbit:
                self.histories.intern(image)
            for image in self.histories.values[number:]:
                images = [renamed_history(image, words) for words in renamings]
                self.history_images.append(tuple(self.histories.intern(each) for each in images))
        return number

    # Invariants.

    def _check_step(self, nodes: Nodes, number: int, after: Nodes, move: Move, step: s.Step) -> int:
        """Check the invariants after a step, and return the id of the resulting history."""
        all_facts = self.states.facts
        actor = move.actor
        one, other = all_facts[nodes[actor]], all_facts[step.state]
        history = changed = self.histories.values[number]
        if other.role == "leader" and history.leaders[other.term] != other.node:
            if history.leaders[other.term] is not None:
                raise InvariantViolation(f"election safety: two leaders in term {other.term}")
            leaders = list(history.leaders)
            leaders[other.term] = other.node
            changed = replace(history, leaders=tuple(leaders))
        for token in step.executed:
            changed = self._record_applied(changed, token, other.term)
        if move.input_id == s.READ:
            changed = replace(changed, read_floor=len(changed.terms))
        for index in step.reads:
            if 0 <= index < changed.read_floor:
                raise InvariantViolation(
                    f"a read as of {index} misses entries decided before the request"
                )
            changed = replace(changed, read_floor=-1)
        if other.applied != one.applied:
            self._check_applied(changed, other.applied)
        facts = [all_facts[each] for each in after]
        if other.role == "leader" == one.role and other.term == one.term:
            check_match_monotonic(one, other)
        if other.role == "leader" and other.committed > one.committed:
            check_commit_quorum(one, other, facts)
        for position, peer in enumerate(after):
            if position != actor and (step.state, peer) not in self._agreed:
                check_logs_agree(other, all_facts[peer])
                self._agreed.add((step.state, peer))
        if changed is history:
            return number
        for each in facts:
            if each.role == "leader":
                self._check_leader_completeness(changed, each)
        elected = sum(leader is not None for leader in changed.leaders)
        self._maxima = (max(self._maxima[0], elected), max(self._maxima[1], len(changed.terms)))
        return self._history(changed)

    def _record_applied(self, history: History, token: bytes, term: int) -> History:
        extends = self.states.histories.extends
        if history.decided and extends(history.decided, token):
            return history
        if not extends(token, history.decided or NO_TOKEN):
            raise InvariantViolation("state machine safety: two entries are executed at one index")
        return replace(history, decided=token, terms=(*history.terms, term))

    def _check_applied(self, history: History, token: bytes) -> None:
        """Check that the applied state, including an installed snapshot, was decided."""
        if token and not self.states.histories.extends(history.decided, token):
            raise InvariantViolation("state machine safety: an undecided snapshot was installed")

    def _check_leader_completeness(self, history: History, leader: s.Facts) -> None:
        """Check that a leader has every entry decided in an earlier term (Raft §5.4)."""
        token = history.decided
        for index in range(len(history.terms), 0, -1):
            if min(history.terms[index - 1 :]) < leader.term and (
                len(leader.log) < index or (leader.log[index - 1] or (0, token))[1] != token
            ):
                raise InvariantViolation(
                    f"leader completeness: the leader of {leader.term} lacks {index}"
                )
            token = self.states.histories.previous(token)

    def check_obsolete(self) -> int:
        """Verify that dropping obsolete messages was sound, and return the number of pairs checked.

        A message that is obsolete in a state must cause no change and no response there, and must
        remain obsolete after every step encountered from that state.
        """
        pairs = 0
        obsolete: dict[int, int] = {}
        for state, after in list(self.states.edges()):
            if state not in obsolete:
                obsolete[state] = self.classifier.obsolete(state)
                for message_id in bits(obsolete[state]):
                    step = self.classifier.deliver(state, message_id)
                    assert step.state == state and not step.sent, self.states.messages[message_id]
            lost = obsolete[state] & ~self.classifier.obsolete(after)
            assert not lost, (self.states.facts[state], self.states.facts[after])
            pairs += obsolete[state].bit_count()
        return pairs

    def check_equivalence(self) -> int:
        """Verify that merging equivalent messages was sound, and return the number of pairs
        checked.

        Two messages that are equivalent in a state must be equivalent or obsolete after every step
        encountered from it, and lead to the same state. While they are redundant, each gets the
        response that was already sent for it. After that, both get the same response.
        """
        pairs = 0
        for state, after in sorted(set(self.states.edges())):
            for messages in self.classifier.classes(state).values():
                first, *others = messages
                representative = self._effect_after(state, after, first)
                for other in others:
                    pairs += 1
                    assert representative == self._effect_after(state, after, other), (
                        self.states.facts[state]
                    )
        return pairs

    def _effect_after(self, state: int, after: int, message_id: int) -> tuple[object, ...]:
        """Return the state, changed responses and equivalence key of a delivery one step later."""
        sender, _, message = self.states.messages[message_id]
        facts = self.states.facts[after]
        step, before = (
            self.classifier.deliver(after, message_id),
            self.classifier.deliver(state, message_id),
        )
        key = (
            None
            if s.is_obsolete(facts, message)
            else s.equivalence_key(facts, message, sender, self.states.histories)
        )
        known = key is not None and key[0] == s.REDUNDANT
        responses = step.sent ^ before.sent if known else step.sent
        return step.state, responses, key


NO_TOKEN = bytes(32)
"""The hash before the first entry."""


def pack_move(move: Move) -> int:
    """Encode a move as an integer."""
    return ((move.input_id + 16) * 2 + move.late) * 4 + move.actor


def unpack_move(number: int) -> Move:
    """Decode a move from an integer."""
    return Move(number % 4, number // 8 - 16, bool(number // 4 % 2))


def spend(used: Used, index: int) -> Used:
    """Increment one budget counter."""
    return (*used[:index], used[index] + 1, *used[index + 1 :])


def renamed_history(history: History, renaming: Renaming) -> History:
    """Apply a renaming to a history."""
    leaders = tuple(None if each is None else renaming[each] for each in history.leaders)
    return replace(history, leaders=leaders, decided=renamed(history.decided, renaming))


def check_logs_agree(one: s.Facts, other: s.Facts) -> None:
    """Check log matching (Raft §5.3), and that leaders count only durable replicas."""
    for mine, theirs in zip(one.log, other.log, strict=False):
        if mine is not None and theirs is not None and mine[0] == theirs[0] and mine != theirs:
            raise InvariantViolation(f"log matching: two entries of term {mine[0]} at one index")
    for leader, peer in ((one, other), (other, one)):
        if leader.role == "leader" and peer.durable_term <= leader.term:
            match = dict(leader.match).get(peer.node, 0)
            if not has_durable_entry(peer, match, leader):
                raise InvariantViolation(
                    f"the leader of {leader.term} counts a copy that is not on disk"
                )


def has_durable_entry(peer: s.Facts, index: int, leader: s.Facts) -> bool:
    """Return whether the peer durably stores the leader's entry at `index`, or has compacted it."""
    if not index:
        return True
    if len(peer.durable) < index:
        return False
    mine, theirs = leader.log[index - 1], peer.durable[index - 1]
    return mine is None or theirs is None or mine == theirs


def check_match_monotonic(before: s.Facts, after: s.Facts) -> None:
    """Check that a leader never lowers a match index within a term."""
    known = dict(after.match)
    for peer, match in before.match:
        if known.get(peer, match) < match:
            raise InvariantViolation(f"the leader of {after.term} lowers a match index")


def check_commit_quorum(before: s.Facts, after: s.Facts, nodes: list[s.Facts]) -> None:
    """Check that a commit is durable on a majority of each voter set and ends in the leader's term.

    See Raft §5.4.2.
    """
    last = after.log[after.committed - 1]
    if last is not None and last[0] != after.term:
        raise InvariantViolation(
            f"the leader of {after.term} commits an entry of {last[0]} by replicas"
        )
    holders = {each.node for each in nodes if has_durable_entry(each, after.committed, after)}
    for sets in (before.sets, after.sets):
        if all(2 * len(voters & holders) > len(voters) for voters in sets):
            return
    raise InvariantViolation("a committed entry is not durable on a majority")
