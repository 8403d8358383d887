"""Byzantine nodes: each runs twice with the same key and may tamper with its messages.

The two processes of a node (its *twins*) each talk to one side of the cluster. This produces every
form of equivocation: two leaders in a term, double votes, conflicting proposals and conflicting
checkpoints (Bano et al., "Twins: BFT Systems Made Robust", 2020). Byzantine nodes also alter,
replay and fabricate individual messages. They sign only with their own keys.
"""

from collections.abc import Callable
from hashlib import sha256
from typing import Any

import msgspec

from consensus import LogEntry as RaftEntry
from consensus import messages as m
from ledger.blocks import Entry, block_hash, parse_block_header, parse_entry
from ledger.checkpoints import Certificate, Checkpoint, Cosignature, cosignature_message
from ledger.codec import encode
from ledger.statements import proposal_statement, term_statement
from ledger.tree import leaf_hash
from node.replication.replica.messages import (
    CertificateAnnouncement,
    CertifiedBlocks,
    Cosignatures,
    ServedBlock,
)
from simulation.replicas.keys import NodeKeys
from simulation.replicas.world import World

TWIN_SUFFIX = b"/2"
REPLAY_BUFFER_SIZE = 200

BLOCK_TAMPER_FACTOR = 5
"""Factor that raises the tampering rate for block sync responses, which are rare."""

TAMPERINGS = (
    "byzantine-commit",
    "byzantine-acknowledgement",
    "byzantine-vote",
    "byzantine-equivocation",
    "byzantine-checkpoint",
    "byzantine-certificate",
    "byzantine-term",
    "byzantine-replay",
    "byzantine-drop",
    "twins-split",
)


class ByzantineNodes:
    """Controls all Byzantine nodes. `sides` maps each honest node to the twin that it talks to."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._sent: list[Any] = []
        self._tamper_rate = world.rng.choice((0.02, 0.0, 0.15))
        self._keys = {
            node: NodeKeys(world.department_of[node], real=False, on_sign=None)
            for node in world.nodes
            if node in world.byzantine
        }
        self.sides = dict.fromkeys(world.nodes, 0)
        self.split = False
        self._tamperings: tuple[tuple[str, Callable[[bytes, Any], Any]], ...] = (
            ("byzantine-drop", lambda _, message: None),
            ("byzantine-commit", self._commit),
            ("byzantine-acknowledgement", self._acknowledge),
            ("byzantine-vote", self._vote),
            ("byzantine-equivocation", self._equivocate),
            ("byzantine-checkpoint", self._sign_other_root),
            ("byzantine-certificate", self._certify),
            ("byzantine-term", self._announce_term),
            ("byzantine-replay", self._replay),
        )

    def choose_sides(self) -> None:
        """Reassign the honest nodes to the twins at random, or end the split."""
        rng = self._world.rng
        self.split = bool(rng.below(4))
        if self.split:
            self._world.count("twins-split")
        for node in self._world.nodes:
            self.sides[node] = rng.below(2) if self.split else 0
        for address in list(self._world.processes):
            for other in list(self._world.processes):
                if (
                    address < other
                    and address[:32] != other[:32]
                    and self.can_reach(address, other)
                ):
                    self._world.network.connect(address, other)

    def on_receive(self, sender: bytes, message: Any) -> None:
        """Ignore an incoming message: these nodes only tamper with outgoing ones."""

    def can_reach(self, address: bytes, other: bytes) -> bool:
        """Return True if messages from one address reach the other."""
        return self._side(address) == self._side(other) or not self.split

    def _side(self, address: bytes) -> int:
        if address[:32] in self._world.byzantine:
            return 1 if address.endswith(TWIN_SUFFIX) else 0
        return self.sides.get(address, 0)

    def addresses_of(self, peer: bytes) -> tuple[bytes, ...]:
        """Return the addresses of a node's processes."""
        return (peer, peer + TWIN_SUFFIX) if peer in self._world.byzantine else (peer,)

    def on_send(self, address: bytes, message: Any) -> Any:
        """Return the message that a Byzantine node actually sends, or None to drop it."""
        rng = self._world.rng
        if len(self._sent) < REPLAY_BUFFER_SIZE:
            self._sent.append(message)
        elif rng.below(4) == 0:
            self._sent[rng.below(REPLAY_BUFFER_SIZE)] = message
        if not rng.chance(
            self._tamper_rate * (BLOCK_TAMPER_FACTOR if type(message) is CertifiedBlocks else 1)
        ):
            return message
        if type(message) is CertifiedBlocks:
            name, tamper = "byzantine-blocks", self._serve
        else:
            name, tamper = rng.choice(self._tamperings)
        tampered = tamper(address[:32], message)
        if tampered is not message:
            self._world.count(name)
        return tampered

    # Attacks. Each returns the message unchanged if it does not apply.

    def _commit(self, _: bytes, message: Any) -> Any:
        """Inflate the commit index."""
        if not isinstance(message, m.Append | m.Heartbeat):
            return message
        excess = 1 + self._world.rng.below(3)
        return msgspec.structs.replace(message, commit=message.commit + excess)

    def _acknowledge(self, _: bytes, message: Any) -> Any:
        """Acknowledge entries that are missing or not durable."""
        if not isinstance(message, m.AppendReply | m.AppendRefused | m.HeartbeatReply):
            return message
        leader = self._world.rng.choice(self._world.nodes)
        process = self._world.processes.get(leader)
        if process is None or not process.replica.raft.last_index:
            return message
        raft = process.replica.raft
        return m.AppendReply(message.term, raft.last_index, raft.entry(raft.last_index).hash)

    def _vote(self, _: bytes, message: Any) -> Any:
        """Vote for every candidate."""
        if not isinstance(message, m.VoteReply | m.PreVoteReply):
            return message
        return m.VoteReply(message.term, True)

    def _equivocate(self, node: bytes, message: Any) -> Any:
        """Propose a different entry for the same term and index."""
        if not isinstance(message, m.Append) or not message.entries:
            return message
        entry = message.entries[0]
        process = self._world.processes.get(node)
        if entry.proposer != node or process is None:
            return message
        raft = process.replica.raft
        if not raft.compacted_index < entry.index - 1 <= raft.last_index:
            return message
        content = parse_entry(entry.data)
        data = encode(Entry(content.time_ms + 1, None, ()))
        statement = proposal_statement(
            self._world.consortium.ledger_id,
            term=entry.term,
            index=entry.index,
            previous_hash=raft.entry(entry.index - 1).hash,
            data=data,
        )
        signature = self._keys[node].sign_proposal(statement)
        other = RaftEntry(entry.term, entry.index, data, node, signature)
        return msgspec.structs.replace(message, entries=(other,))

    def _sign_other_root(self, node: bytes, message: Any) -> Any:
        """Sign a different root for an already signed height."""
        if not isinstance(message, Cosignatures):
            return message
        signed = msgspec.structs.replace(message.checkpoints[-1], root=b"\x07" * 32)
        checkpoint = signed.checkpoint(self._world.consortium.ledger_id)
        signature = self._keys[node].sign_checkpoint(
            cosignature_message(checkpoint, signed.timestamp_s)
        )
        return Cosignatures((msgspec.structs.replace(signed, signature=signature),))

    def _certify(self, node: bytes, message: Any) -> Any:
        """Announce a certificate with forged signatures."""
        if not isinstance(message, Cosignatures):
            return message
        signed = message.checkpoints[-1]
        checkpoint = signed.checkpoint(self._world.consortium.ledger_id)
        voters = [voter for voter in self._world.voters if voter != node]
        forged = [Cosignature(voter, signed.timestamp_s, bytes(64)) for voter in voters]
        return CertificateAnnouncement(Certificate.of(checkpoint, forged).to_bytes())

    def _announce_term(self, node: bytes, message: Any) -> Any:
        """Announce a later term, passing off the node's own consent as every voter's."""
        term = getattr(message, "term", 0) + self._world.rng.choice((1, 1_000_000, 2**62))
        own = self._keys[node].sign_proposal(term_statement(self._world.consortium.ledger_id, term))
        signed = tuple((voter, own) for voter in self._world.voters)
        return m.NewTerm(term, signed)

    def _serve(self, node: bytes, message: Any) -> Any:
        """Serve a fabricated extra block under a forged certificate."""
        process = self._world.processes.get(node)
        if not isinstance(message, CertifiedBlocks) or not message.blocks or process is None:
            return message
        ledger_id = self._world.consortium.ledger_id
        tip, server = process.replica.chain.tip, process.replica._block_server
        blocks = tuple(server._read_blocks(message.height + 1, tip.height))
        if not blocks or block_hash(blocks[-1].header) != tip.block_hash:
            return message
        last = blocks[-1].header
        header = msgspec.structs.replace(
            parse_block_header(last),
            height=tip.height + 1,
            previous_hash=tip.block_hash,
            entry_hash=sha256(last).digest(),
            tree_size=tip.tree_size,
            tree_root=tip.tree().root(),
            record_count=0,
        ).to_bytes()
        tree = tip.tree().extend((leaf_hash(header),))
        forged = Checkpoint(ledger_id, tip.height + 1, tree.size, tree.root())
        signers = [Cosignature(voter, 1_800_000_000, bytes(64)) for voter in self._world.voters]
        return CertifiedBlocks(
            message.height,
            (*blocks, ServedBlock((), header)),
            Certificate.of(forged, signers).to_bytes(),
            (),
            (),
        )

    def _replay(self, _: bytes, message: Any) -> Any:
        """Replay an earlier message."""
        return self._world.rng.choice(self._sent)
