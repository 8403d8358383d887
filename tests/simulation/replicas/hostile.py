"""A hostile member that has valid keys and sends arbitrary messages at any time.

Its node runs normally. In addition, it sends messages from `forging` to any
peer: boundary values, values close to the victim's own, replays, equivocations and floods. It
prefers nodes that have just started, and signs anything with its own keys. Partitions do not stop
it, because it can always reconnect.

`runs.run_hostile` states what must still hold for a hostile learner and for a
hostile voter.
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
from node.replication.replica.messages import (
    PEER_MESSAGE,
    CertificateAnnouncement,
    CertifiedBlocks,
    Cosignatures,
)
from node.replication.replica.replica import Replica
from node.replication.replica.rollback_guard import ReplicaStatus
from simulation.replicas.forging import KINDS, Forger
from simulation.replicas.keys import NodeKeys
from simulation.replicas.world import World

FLOODS = (*[20] * 15, 1_200)
"""Flood sizes, in messages. The largest exceeds every per-sender limit."""

ATTACKS = ("hostile-message", "hostile-split", "hostile-replay", "hostile-flood", "hostile-connect")
"""Kinds of attack. Each is counted."""


class HostileMember:
    """The attacker that controls `world.hostile`."""

    def __init__(self, world: World) -> None:
        assert world.hostile is not None
        self._world = world
        self.node = node = world.hostile
        self._ledger_id = world.consortium.ledger_id
        self._keys = NodeKeys(world.department_of[node], real=world.options.real_keys, on_sign=None)
        self._forger = Forger(world.rng)
        self._consents: dict[int, dict[bytes, bytes]] = {}
        self._kinds: Sequence[type[msgspec.Struct]] = KINDS
        self._gap_ms = world.rng.choice((10, 4, 40))
        self._response_rate = world.rng.choice((0.0, 0.05, 0.3))
        self._mutation_rate = world.rng.choice((0.0, 0.1, 0.5))
        self._attacks: dict[str, Callable[[list[bytes]], None]] = {
            "hostile-message": self._send_one,
            "hostile-split": self._send_split,
            "hostile-replay": self._replay,
            "hostile-flood": self._flood,
            "hostile-connect": self._connect,
        }
        self._is_active = True
        world.schedule(1, self._act)

    def end(self) -> None:
        """Disconnect the member permanently."""
        self._is_active = False
        if self.node in self._world.processes:
            self._world.crash(self.node)
        self._world.dead[self.node] = "cut off"

    # Hooks that `network` calls for the member's own node.

    def on_send(self, _: bytes, message: Any) -> Any:
        """Return an outgoing message, sometimes mutated."""
        self._forger.learn(message)
        if not self._is_active or not self._world.rng.chance(self._mutation_rate):
            return message
        self._world.count("hostile-altered", step=False)
        return self._round_trip(self._forger.altered(message))

    def on_receive(self, sender: bytes, message: Any) -> None:
        """Observe an incoming message, and sometimes send a forged response."""
        self._forger.learn(message)
        if isinstance(message, m.PreVoteReply) and message.granted:
            self._consents.setdefault(message.term + 1, {})[sender] = message.consent
        if isinstance(message, m.PreVoteRequest | m.VoteRequest | m.NewTerm):
            self._consents.setdefault(message.term, {}).update(message.consents)
        if self._is_active and self._world.rng.chance(self._response_rate):
            self._world.schedule(self._world.rng.below(4), self._respond, sender)

    def addresses_of(self, peer: bytes) -> tuple[bytes, ...]:
        """Return the node's only address: there are no twins in this mode."""
        return (peer,)

    def can_reach(self, address: bytes, other: bytes) -> bool:
        """Return True: there are no sides in this mode."""
        return True

    # Attacks.

    def _act(self) -> None:
        if not self._is_active:
            return
        rng = self._world.rng
        self._world.schedule(1 + rng.below(2 * self._gap_ms), self._act)
        victims = self._victims()
        if not victims:
            return
        if rng.below(30) == 29:
            few = tuple(rng.choice(KINDS) for _ in range(3))
            self._kinds = rng.choice((KINDS, few, few[:1]))
        attack = rng.choice(ATTACKS)
        self._world.count(attack, step=False)
        self._attacks[attack](victims)

    def _victims(self) -> list[bytes]:
        """Return all processes that accept its connections."""
        world = self._world
        return [
            address
            for address, process in world.processes.items()
            if address != self.node and self.node in process.peers
        ]

    def _choose_victim(self, victims: list[bytes]) -> bytes:
        """Choose a victim. Half of the time, prefer one that has just started."""
        rng, processes = self._world.rng, self._world.processes
        starting = [
            address
            for address in victims
            if processes[address].replica.status is ReplicaStatus.CHECKING
        ]
        return rng.choice(starting if starting and rng.below(2) else victims)

    def _respond(self, victim: bytes) -> None:
        if victim in self._victims():
            self._send_forged(victim, self._world.rng.choice(self._kinds))

    def _send_one(self, victims: list[bytes]) -> None:
        self._send_forged(self._choose_victim(victims), self._world.rng.choice(self._kinds))

    def _send_split(self, victims: list[bytes]) -> None:
        """Send each victim its own forgery, of one of two types."""
        rng = self._world.rng
        kinds = (rng.choice(self._kinds), rng.choice(self._kinds))
        for victim in victims:
            self._send_forged(victim, kinds[rng.below(2)])

    def _replay(self, victims: list[bytes]) -> None:
        """Replay a message that the member's node sent or received."""
        real = self._forger.known(self._world.rng.choice(self._kinds))
        if real is not None:
            self._send(self._choose_victim(victims), real)

    def _flood(self, victims: list[bytes]) -> None:
        """Send many messages of one type at once, with constant or increasing numbers."""
        victim, kind = self._choose_victim(victims), self._world.rng.choice(self._kinds)
        drifts = self._world.rng.below(2)
        for number in range(self._world.rng.choice(FLOODS)):
            self._forger.drift = drifts * number
            self._send_forged(victim, kind)
        self._forger.drift = 0

    def _connect(self, victims: list[bytes]) -> None:
        """Reconnect to a victim."""
        victim = self._choose_victim(victims)
        process = self._world.processes[victim]
        self._world.apply_input(victim, process.replica.on_connected, self.node)

    def _send_forged(self, victim: bytes, kind: type[msgspec.Struct]) -> None:
        """Forge and send a message. Half of them carry valid signatures."""
        if victim not in self._world.processes:
            return
        replica = self._world.processes[victim].replica
        self._observe(victim, replica)
        message = self._forger.message(kind)
        if self._world.rng.below(2):
            message = self._sign(replica, message)
        self._send(victim, message)

    def _send(self, victim: bytes, message: Any) -> None:
        message = self._round_trip(message)
        if message is not None:
            self._world.counts[f"hostile {type(message).__name__}"] += 1
            self._world.network.force_deliver(self.node, victim, message)

    def _round_trip(self, message: Any) -> Any | None:
        """Return the message as the victim would decode it, or None if it is malformed."""
        try:
            return PEER_MESSAGE.decode(encode(message))
        except Malformed:
            return None

    def _observe(self, victim: bytes, replica: Replica) -> None:
        """Collect the victim's numbers and hashes, most of which any member can observe."""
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
        self._forger.unchanged_quarters = self._world.rng.choice((2, 3, 0))

    # Signing with the member's own keys.

    def _sign(self, replica: Replica, message: Any) -> Any:
        """Add the member's valid signatures to a message whose type carries any."""
        replace = msgspec.structs.replace
        match message:
            case m.Append():
                return self._forge_append(replica, message)
            case m.PreVoteReply():
                return replace(message, consent=self._consent(message.term + 1))
            case m.TimeoutNow():
                return replace(message, consents=self._collect_consents(message.term + 1))
            case m.PreVoteRequest() | m.VoteRequest() | m.NewTerm():
                return replace(message, consents=self._collect_consents(message.term))
            case Cosignatures():
                signed = tuple(
                    replace(
                        item,
                        signature=self._keys.sign_checkpoint(
                            cosignature_message(item.checkpoint(self._ledger_id), item.timestamp_s)
                        ),
                    )
                    for item in message.checkpoints
                )
                return Cosignatures(signed)
            case CertificateAnnouncement() | CertifiedBlocks():
                return self._forge_certificate(message)
        return message

    def _consent(self, term: int) -> bytes:
        return self._keys.sign_proposal(term_statement(self._ledger_id, term))

    def _collect_consents(self, term: int) -> Consents:
        """Return all observed consents to a term, plus the member's own."""
        own = self._consent(term) if term < 2**63 else b""
        return tuple(sorted({**self._consents.get(term, {}), self.node: own}.items()))

    def _forge_append(self, replica: Replica, append: m.Append) -> m.Append:
        """Build signed entries that extend the victim's log or overwrite its end."""
        rng, log = self._world.rng, replica.raft._log
        previous = max(log.last - rng.below(3), log.compacted.index)
        term = max(append.term, log.term_at(previous) or 0)
        before, entries = log.hash_at(previous), []
        for index in range(previous + 1, previous + 2 + rng.below(3)):
            time_ms = self._world.clock_ms(self.node) + rng.choice((0, 1, -60_000, 60_000))
            step = ConfigChange("enter-joint", self._world.voters, (self.node,))
            data = encode(Entry(time_ms, rng.choice((None, None, step)), ()))
            fields = {"term": term, "index": index, "previous_hash": before, "data": data}
            signature = self._keys.sign_proposal(proposal_statement(self._ledger_id, **fields))
            entries.append(RaftEntry(term, index, data, self.node, signature))
            before = entry_hash(self._ledger_id, **fields)
        return m.Append(term, previous, log.term_at(previous) or 0, tuple(entries), append.commit)

    def _forge_certificate(self, message: CertificateAnnouncement | CertifiedBlocks) -> Any:
        """Forge a certificate for another tree, in which only the member's signature is valid."""
        rng = self._world.rng
        real = self._forger.known(CertificateAnnouncement)
        if real is None:
            return message
        try:
            certificate = parse_certificate(real.certificate)
        except Malformed:
            return message
        height = certificate.height + rng.choice((0, 1, 1_000, 2**62)) + self._forger.drift
        root = rng.choice((certificate.root, bytes(32)))
        checkpoint = msgspec.structs.replace(certificate, root=root, height=height).checkpoint
        own = self._keys.sign_checkpoint(cosignature_message(checkpoint, 1))
        signers = [
            Cosignature(node, 1, own if node == self.node else bytes(64))
            for node in self._world.nodes
        ]
        forged = Certificate.of(checkpoint, signers).to_bytes()
        return msgspec.structs.replace(message, certificate=forged)
