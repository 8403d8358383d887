"""A hostile member with valid keys and modified software, which sends any message at any time.

Its own node runs as usual. Beside it, the member sends messages from `sim.forging` to anybody:
numbers at the ends of their ranges or near the victim's own, old messages, different messages to
each half, floods. Nodes that have just started get the most. It signs with its own keys, also
contradictions. No cut separates it from its victims, because it can always dial.

`sim.runs` says what must hold, for a member without a vote and for a voter.
"""

from collections.abc import Callable, Sequence
from typing import Any

import msgspec

from consensus import LogEntry as RaftEntry
from consensus import messages as m
from consensus.types import Consents
from ledger.blocks import ConfigChange, Entry
from ledger.checkpoints import Certificate, Cosignature, cosignature_message, parse_certificate
from ledger.codec import encode
from ledger.errors import Malformed
from ledger.statements import entry_hash, proposal_statement, term_statement
from node.replica.messages import (
    PEER_MESSAGE,
    CertificateAnnouncement,
    CertifiedBlocks,
    Cosignatures,
)
from node.replica.replica import Replica
from node.replica.rollback_guard import ReplicaStatus
from sim.forging import KINDS, Forger
from sim.keys import NodeKeys
from sim.world import World

FLOODS = (*[20] * 15, 1_200)
"""Messages in one flood. The largest exceeds every limit on the messages of a sender."""

WAYS = ("hostile-message", "hostile-halves", "hostile-replay", "hostile-flood", "hostile-connect")
"""Kinds of attacks of its own. Each is counted."""


class Hostile:
    """The hostile member of one world. node: its id."""

    def __init__(self, world: World) -> None:
        assert world.hostile is not None
        self._world = world
        self.node = node = world.hostile
        self._ledger_id = world.consortium.ledger_id
        self._keys = NodeKeys(world.department_of[node], real=world.options.real_keys, seen=None)
        self._forger = Forger(world.tape)
        self._consents: dict[int, dict[bytes, bytes]] = {}
        self._kinds: Sequence[type[msgspec.Struct]] = KINDS
        self._gap_ms = world.tape.choice((10, 4, 40))
        self._answers = world.tape.choice((0.0, 0.05, 0.3))
        self._alters = world.tape.choice((0.0, 0.1, 0.5))
        self._ways: dict[str, Callable[[list[bytes]], None]] = {
            "hostile-message": self._say_one,
            "hostile-halves": self._say_to_halves,
            "hostile-replay": self._repeat,
            "hostile-flood": self._flood,
            "hostile-connect": self._connect,
        }
        self._is_active = True
        world.at(1, self._act)

    def end(self) -> None:
        """Cut the member off for ever."""
        self._is_active = False
        if self.node in self._world.processes:
            self._world.crash(self.node)
        self._world.dead[self.node] = "cut off"

    # Messages of its own node (`sim.wires`).

    def speak(self, _: bytes, message: Any) -> Any:
        """Send a message of its node, which may be changed on the way out."""
        self._forger.learn(message)
        if not self._is_active or not self._world.tape.chance(self._alters):
            return message
        self._world.count("hostile-altered", step=False)
        return self._decoded(self._forger.altered(message))

    def heard(self, sender: bytes, message: Any) -> None:
        """Take a message for its node. Sometimes the sender gets an additional answer."""
        self._forger.learn(message)
        if isinstance(message, m.PreVoteReply) and message.granted:
            self._consents.setdefault(message.term + 1, {})[sender] = message.consent
        if isinstance(message, m.PreVoteRequest | m.VoteRequest | m.NewTerm):
            self._consents.setdefault(message.term, {}).update(message.consents)
        if self._is_active and self._world.tape.chance(self._answers):
            self._world.at(self._world.tape.below(4), self._answer, sender)

    def places_of(self, peer: bytes) -> tuple[bytes, ...]:
        """Return the places where a node runs. Here each runs once."""
        return (peer,)

    def hears(self, place: bytes, other: bytes) -> bool:
        """Return True, because its node speaks with everybody."""
        return True

    # Attacks.

    def _act(self) -> None:
        if not self._is_active:
            return
        tape = self._world.tape
        self._world.at(1 + tape.below(2 * self._gap_ms), self._act)
        victims = self._victims()
        if not victims:
            return
        if tape.below(30) == 29:
            few = tuple(tape.choice(KINDS) for _ in range(3))
            self._kinds = tape.choice((KINDS, few, few[:1]))
        way = tape.choice(WAYS)
        self._world.count(way, step=False)
        self._ways[way](victims)

    def _victims(self) -> list[bytes]:
        """Return all processes that accept its connections."""
        world = self._world
        return [
            place
            for place, process in world.processes.items()
            if place != self.node and self.node in process.peers
        ]

    def _one(self, victims: list[bytes]) -> bytes:
        """Choose a victim, half of the time one that has just started."""
        tape, processes = self._world.tape, self._world.processes
        asking = [
            place for place in victims if processes[place].replica.status is ReplicaStatus.CHECKING
        ]
        return tape.choice(asking if asking and tape.below(2) else victims)

    def _answer(self, victim: bytes) -> None:
        if victim in self._victims():
            self._tell(victim, self._world.tape.choice(self._kinds))

    def _say_one(self, victims: list[bytes]) -> None:
        self._tell(self._one(victims), self._world.tape.choice(self._kinds))

    def _say_to_halves(self, victims: list[bytes]) -> None:
        """Send different messages to two halves, of one kind or of two."""
        tape = self._world.tape
        kinds = (tape.choice(self._kinds), tape.choice(self._kinds))
        for victim in victims:
            self._tell(victim, kinds[tape.below(2)])

    def _repeat(self, victims: list[bytes]) -> None:
        """Repeat a real message, sent by it or to it, to anybody."""
        real = self._forger.known(self._world.tape.choice(self._kinds))
        if real is not None:
            self._send(self._one(victims), real)

    def _flood(self, victims: list[bytes]) -> None:
        """Send many messages of one kind at once, with the same numbers or new ones each time."""
        victim, kind = self._one(victims), self._world.tape.choice(self._kinds)
        drifts = self._world.tape.below(2)
        for number in range(self._world.tape.choice(FLOODS)):
            self._forger.drift = drifts * number
            self._tell(victim, kind)
        self._forger.drift = 0

    def _connect(self, victims: list[bytes]) -> None:
        """Connect again, with any version that the victim speaks."""
        victim = self._one(victims)
        process = self._world.processes[victim]
        version = 1 + self._world.tape.below(process.version)
        self._world.give(victim, process.replica.on_connected, self.node, version)

    def _tell(self, victim: bytes, kind: type[msgspec.Struct]) -> None:
        """Forge a message for a victim, and sign half of them."""
        if victim not in self._world.processes:
            return
        replica = self._world.processes[victim].replica
        self._study(victim, replica)
        message = self._forger.message(kind)
        if self._world.tape.below(2):
            message = self._signed(replica, message)
        self._send(victim, message)

    def _send(self, victim: bytes, message: Any) -> None:
        message = self._decoded(message)
        if message is not None:
            self._world.counts[f"hostile {type(message).__name__}"] += 1
            self._world.wires.force(self.node, victim, message)

    def _decoded(self, message: Any) -> Any | None:
        """Return the message as the victim's decoder reads it, or None if it refuses it."""
        try:
            return PEER_MESSAGE.decode(encode(message))
        except Malformed:
            return None

    def _study(self, victim: bytes, replica: Replica) -> None:
        """Collect numbers and hashes that a victim uses. Any member can learn most of them."""
        raft, tip = replica.raft, replica.chain.tip
        now_ms = self._world.clock_ms(victim)
        last = raft.last_index
        certified = 0 if replica.certificate is None else replica.certificate.height
        self._forger.numbers = (
            *(raft.term, last, raft.commit_index, tip.height, tip.tree_size, certified),
            *(now_ms, now_ms // 1000),
        )
        self._forger.digests = (
            *(tip.block_hash, raft._log.hash_at(last), self._ledger_id, bytes(32)),
            *self._world.nodes,
        )
        self._forger.calm = self._world.tape.choice((2, 3, 0))

    # Signatures with its own keys.

    def _signed(self, replica: Replica, message: Any) -> Any:
        """Add valid signatures of the sender to a message, if its kind has any."""
        replace = msgspec.structs.replace
        match message:
            case m.Append():
                return self._appended(replica, message)
            case m.PreVoteReply():
                return replace(message, consent=self._consent(message.term + 1))
            case m.TimeoutNow():
                return replace(message, consents=self._gathered(message.term + 1))
            case m.PreVoteRequest() | m.VoteRequest() | m.NewTerm():
                return replace(message, consents=self._gathered(message.term))
            case Cosignatures():
                signed = tuple(
                    replace(
                        each,
                        signature=self._keys.sign_checkpoint(
                            cosignature_message(each.checkpoint(self._ledger_id), each.timestamp_s)
                        ),
                    )
                    for each in message.checkpoints
                )
                return Cosignatures(signed)
            case CertificateAnnouncement() | CertifiedBlocks():
                return self._certified(message)
        return message

    def _consent(self, term: int) -> bytes:
        return self._keys.sign_proposal(term_statement(self._ledger_id, term))

    def _gathered(self, term: int) -> Consents:
        """Return all received consents to a term, with its own."""
        own = self._consent(term) if term < 2**63 else b""
        return tuple(sorted({**self._consents.get(term, {}), self.node: own}.items()))

    def _appended(self, replica: Replica, append: m.Append) -> m.Append:
        """Make entries of its own that follow the victim's log, at its end or before it."""
        tape, log = self._world.tape, replica.raft._log
        previous = max(log.last - tape.below(3), log.compacted.index)
        term = max(append.term, log.term_at(previous) or 0)
        before, entries = log.hash_at(previous), []
        for index in range(previous + 1, previous + 2 + tape.below(3)):
            time_ms = self._world.clock_ms(self.node) + tape.choice((0, 1, -60_000, 60_000))
            step = ConfigChange("enter-joint", self._world.voters, (self.node,))
            data = encode(Entry(time_ms, tape.choice((None, None, step)), ()))
            place = {"term": term, "index": index, "previous_hash": before, "data": data}
            signature = self._keys.sign_proposal(proposal_statement(self._ledger_id, **place))
            entries.append(RaftEntry(term, index, data, self.node, signature))
            before = entry_hash(self._ledger_id, **place)
        return m.Append(term, previous, log.term_at(previous) or 0, tuple(entries), append.commit)

    def _certified(self, message: CertificateAnnouncement | CertifiedBlocks) -> Any:
        """Forge a certificate of another tree, with its own valid signature and invented ones."""
        tape = self._world.tape
        real = self._forger.known(CertificateAnnouncement)
        if real is None:
            return message
        try:
            certificate = parse_certificate(real.certificate)
        except Malformed:
            return message
        height = certificate.height + tape.choice((0, 1, 1_000, 2**62)) + self._forger.drift
        root = tape.choice((certificate.root, bytes(32)))
        text = msgspec.structs.replace(certificate, root=root, height=height).checkpoint
        own = self._keys.sign_checkpoint(cosignature_message(text, 1))
        signers = [
            Cosignature(node, 1, own if node == self.node else bytes(64))
            for node in self._world.nodes
        ]
        forged = Certificate.of(text, signers).to_bytes()
        return msgspec.structs.replace(message, certificate=forged)
