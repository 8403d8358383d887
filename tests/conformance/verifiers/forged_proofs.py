"""Proofs forged by Byzantine voters, who certify arbitrary state and records.

Honest voters only certify what the contracts accept, so their proofs never contain out-of-range
values. These proofs put such values behind valid signatures.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

import msgpack
from support.factories import START_MS, InMemoryConsortium
from support.forged_ledgers import cosign

from audit.proofs import format as files
from ledger.blocks import BlockHeader, VoterSets
from ledger.checkpoints import Checkpoint
from ledger.codec import encode
from ledger.state_tree import StateTree
from ledger.tree import inclusion_proof, leaf_hash, root_of
from ledger.types import LeafIndex, TreeSize


class ForgedBlock:
    """A certified block with arbitrary state and record leaves."""

    def __init__(
        self,
        consortium: InMemoryConsortium,
        *,
        state: Mapping[bytes, bytes] | None = None,
        leaves: Sequence[bytes] = (),
        time_ms: int = START_MS,
        change_header: Callable[[bytes], bytes] = bytes,
    ) -> None:
        self._state = dict(state or {b"x": b""})
        no_pages: dict[bytes, bytes] = {}
        update = StateTree(no_pages.get).update(self._state)
        self._tree = StateTree(update.pages.get)
        header = BlockHeader(
            version=1,
            ledger_id=consortium.ledger_id,
            height=1,
            previous_hash=consortium.ledger_id,
            term=1,
            entry_hash=bytes(32),
            time_ms=time_ms,
            tree_size=0,
            tree_root=root_of([]),
            state_root=update.root,
            voters=VoterSets(consortium.genesis_file.genesis.voters),
            record_count=len(leaves),
        )
        self._leaves = [*leaves, change_header(encode(header))]
        self._hashes = [leaf_hash(leaf) for leaf in self._leaves]
        size, root = len(self._leaves), root_of(self._hashes)
        cosignatures = [
            cosign(consortium, name, Checkpoint(consortium.ledger_id, 1, size, root))
            for name in consortium.departments[: consortium.voter_count]
        ]
        self._proof = files.Proof(
            format="concordat/proof/1",
            ledger_id=consortium.ledger_id.hex(),
            certificate=files.CertificatePart(
                height=1,
                tree_size=size,
                root=root,
                signers=tuple(
                    files.ProofSigner(each.node_id.hex(), each.timestamp_s, each.signature)
                    for each in sorted(cosignatures, key=lambda each: each.node_id)
                ),
            ),
            block=files.BlockPart(self._leaves[-1], self._path(size - 1)),
            statement=files.RecordStatement(self.record(0)),
        )

    def _path(self, index: int) -> bytes:
        proof = inclusion_proof(
            lambda level, at: root_of(self._hashes[at << level : (at + 1) << level]),
            leaf_index=LeafIndex(index),
            tree_size=TreeSize(len(self._hashes)),
        )
        return b"".join(proof)

    def record(self, index: int) -> files.RecordPart:
        """Return the record at `index` with its inclusion proof."""
        return files.RecordPart(self._leaves[index], index, self._path(index))

    def state(self, key: bytes) -> files.StatePart:
        """Return a membership or non-membership proof for `key`."""
        proof = self._tree.prove(key)
        other = proof.other and files.NeighbourLeafPart(
            proof.other.key_hash, proof.other.value_hash
        )
        return files.StatePart(key, self._state.get(key), b"".join(proof.siblings), other)

    def proof(self, statement: files.Statement) -> bytes:
        """Return a proof file that contains `statement`."""
        header = self._proof
        return files.Proof(
            header.format, header.ledger_id, header.certificate, header.block, statement
        ).to_json()


def mutate_msgpack(data: bytes) -> Iterator[bytes]:
    """Yield mutations of a MessagePack value, each changing one range, type or length."""
    content = msgpack.unpackb(data)
    yield from map(msgpack.packb, _mutate(content))
    yield data + b"\xc0"
    yield data[:-1]


def _mutate(value: Any) -> Iterator[Any]:
    match value:
        case bool():
            yield from (not value, int(value), None)
        case None:
            yield from (0, "", b"", [], False)
        case int():
            yield from (0, 1, value + 1, 2**63 - 1, 2**63, -1, float(value), str(value), None)
        case str():
            yield from ("", value + "x", value.upper(), value + "\n", "\u0000", "e\u0301")
            yield from (value * 40, "x" * 5000, value.encode(), None, 7)
        case bytes():
            yield from (b"", value[:-1], value + b"\x00", value.hex(), None)
        case list():
            yield from ([], value[1:], value[:-1], value[::-1], [*value, None], None, {})
            yield from (value * 2, value * 300)
            for index, item in enumerate(value):
                for changed in _mutate(item):
                    yield [*value[:index], changed, *value[index + 1 :]]
