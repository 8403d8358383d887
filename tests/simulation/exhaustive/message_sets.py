"""Sets of messages as bitmasks, and the effect of each message on a node in a input_id state."""

from collections import defaultdict
from typing import Any

from simulation.exhaustive.states import (
    REDUNDANT,
    STALE_TERM,
    States,
    Step,
    bits,
    equivalence_key,
    is_obsolete,
    sort_key,
)


class MessageClassifier:
    """Classifies the messages encountered so far, for each node state.

    A message is *obsolete* if it can never have an effect again, *state-changing* if it changes the
    node's state, and *response-only* if it triggers a response but changes nothing.
    """

    def __init__(self, states: States) -> None:
        self._states = states
        bounds = states.bounds
        self._fixed_responses = not (bounds.late_writes or bounds.compactions)
        self._obsolete: defaultdict[int, int] = defaultdict(int)
        self._state_changing: defaultdict[int, int] = defaultdict(int)
        self._response_only: defaultdict[int, int] = defaultdict(int)
        self._sorted_up_to: defaultdict[int, int] = defaultdict(int)
        self._seen: defaultdict[int, int] = defaultdict(int)
        self._responses: dict[tuple[int, int], int] = {}
        self._classes: defaultdict[int, dict[Any, int]] = defaultdict(dict)
        self._classed_up_to: defaultdict[int, int] = defaultdict(int)
        self._deduplicated: dict[tuple[int, int], int] = {}
        self._images: list[dict[int, int]] = [{} for _ in states.images]

    def obsolete(self, state: int) -> int:
        """Return the messages to this node that can no longer have any effect."""
        first, last = self._sorted_up_to[state], len(self._states.messages)
        if first < last:
            facts, to = self._states.facts[state], self._states.node_index[state]
            for message_id in range(first, last):
                if self._states.receiver[message_id] == to and is_obsolete(
                    facts, self._states.messages[message_id][2]
                ):
                    self._obsolete[state] |= 1 << message_id
            self._sorted_up_to[state] = last
        return self._obsolete[state]

    def state_changing(self, state: int, in_flight: int) -> int:
        """Return the subset of `in_flight` that changes this node's state."""
        self._sort(state, in_flight)
        return self._state_changing[state] & in_flight

    def responses(self, state: int, in_flight: int) -> int:
        """Return this node's responses to the messages that do not change its state."""
        self._sort(state, in_flight)
        received = self._response_only[state] & in_flight
        if not received:
            return 0
        cached = self._responses.get((state, received))
        if cached is None:
            cached = 0
            for message_id in bits(received):
                cached |= self.deliver(state, message_id).sent
            self._responses[(state, received)] = cached
        return cached

    def deliver(self, state: int, message_id: int) -> Step:
        """Deliver a message to a node. A write that is in flight stays in flight."""
        late = self._states.facts[state].writing
        return self._states.step(state, message_id, late=late)

    def deduplicate(self, nodes: tuple[int, int, int], in_flight: int) -> int:
        """Keep one representative of each class of equivalent messages."""
        messages_to = self._states.messages_to
        kept = 0
        for index, state in enumerate(nodes):
            inbox = in_flight & messages_to[index]
            cached = self._deduplicated.get((state, inbox))
            if cached is None:
                cached = self._deduplicated[(state, inbox)] = self._deduplicate_inbox(state, inbox)
            kept |= cached
        return kept

    def _deduplicate_inbox(self, state: int, inbox: int) -> int:
        self._classify(state)
        leader = self._states.facts[state].leader
        for (kind, sender, _), messages in self._classes[state].items():
            equivalent = inbox & messages
            if kind == REDUNDANT and sender != leader:
                continue
            if equivalent & (equivalent - 1):
                least = min(
                    bits(equivalent), key=lambda each: sort_key(self._states.messages[each][2])
                )
                inbox &= ~equivalent | 1 << least
        return inbox

    def _classify(self, state: int) -> None:
        first, last = self._classed_up_to[state], len(self._states.messages)
        self._classed_up_to[state] = last
        facts, to = self._states.facts[state], self._states.node_index[state]
        for message_id in range(first, last):
            if self._states.receiver[message_id] == to:
                sender, _, message = self._states.messages[message_id]
                same = equivalence_key(facts, message, sender, self._states.histories)
                if same is not None and (same[0] == STALE_TERM or self._fixed_responses):
                    classes = self._classes[state]
                    classes[same] = classes.get(same, 0) | 1 << message_id

    def classes(self, state: int) -> dict[Any, list[int]]:
        """Return the classes of messages that are equivalent from this state on."""
        self._classify(state)
        return {same: bits(messages) for same, messages in self._classes[state].items()}

    def _sort(self, state: int, in_flight: int) -> None:
        new = (
            in_flight
            & self._states.messages_to[self._states.node_index[state]]
            & ~self._seen[state]
        )
        if not new:
            return
        for message_id in bits(new):
            step = self.deliver(state, message_id)
            if step.state != state:
                self._state_changing[state] |= 1 << message_id
            elif step.sent:
                self._response_only[state] |= 1 << message_id
        self._seen[state] |= new

    def image(self, in_flight: int, renaming: int) -> int:
        """Apply a renaming to a set of messages."""
        if not renaming:
            return in_flight
        cached = self._images[renaming].get(in_flight)
        if cached is None:
            images = self._states.message_images
            cached = 0
            for message_id in bits(in_flight):
                cached |= 1 << images[message_id][renaming]
            self._images[renaming][in_flight] = cached
        return cached
