"""Builds the proof that comes with an exchange's rows, so that a client needs no further request.

The client must check the proof's checkpoint against the latest one that it has stored. Its other
requests can store a newer one while this one is in flight, so one consistency proof is not enough.
The proof has subtree roots instead, from which the client computes the root at the size that it
has stated, and at each recent size after that.
"""

import base64
from collections.abc import Iterable, Iterator
from functools import cache

from ledger.records import record_bytes
from ledger.tree import inclusion_proof
from ledger.types import LeafIndex, TreeSize
from node.replication.storage.leveldb import tree_node_reader
from node.web.handlers.context import DepartmentContext
from node.web.handlers.ledger_reads import open_snapshot
from node.web.handlers.schemas.exchanges import ReceiptProof, SubtreeRoots
from node.web.handlers.schemas.sharing import InclusionView

RECENT_LEAVES_MAX = 128
"""The most leaves that a proof lists one by one.

A client whose checkpoint has moved to an earlier size fetches a consistency proof.
"""


def build_receipt_proof(
    department: DepartmentContext, record_id: bytes, known_size: int
) -> ReceiptProof | None:
    """Prove a record in the latest certified tree, or return None if that lacks it. Blocks.

    Args:
        record_id: That of the caller's own receipt, which its token may therefore see.
        known_size: The tree size of the client's checkpoint, or 0.
    """
    certificate = department.node.certificate
    with open_snapshot(department) as view:
        record = view.find_record(record_id)
        if certificate is None or record is None or record.leaf_index >= certificate.tree_size:
            return None
        raw = record_bytes(record.signed.leaf_bytes, view.find_attachment(record))
        size = TreeSize(certificate.tree_size)
        nodes = cache(tree_node_reader(view.reader, size, department.node.tile_roots))
        path = inclusion_proof(nodes, leaf_index=LeafIndex(record.leaf_index), tree_size=size)
        subtrees = list_subtrees(min(known_size, size), size)
        hashes = [nodes(level, index) for level, index in subtrees]
    return ReceiptProof(
        raw=_to_base64(raw),
        inclusion=InclusionView(
            leaf_index=record.leaf_index, tree_size=size, hashes=list(map(_to_base64, path))
        ),
        checkpoint=certificate.to_note().to_bytes().decode(),
        subtrees=SubtreeRoots(
            levels=[level for level, _ in subtrees], hashes=list(map(_to_base64, hashes))
        ),
    )


def list_subtrees(known_size: int, size: int) -> list[tuple[int, int]]:
    """Return the (level, index) of complete subtrees that cover a tree from left to right.

    One ends at `known_size`, 0 <= known_size <= size, and one at each recent size after it.
    """
    return list(_cover([known_size, *range(max(known_size, size - RECENT_LEAVES_MAX), size + 1)]))


def _cover(ends: Iterable[int]) -> Iterator[tuple[int, int]]:
    begin = 0
    for end in ends:
        while begin < end:
            alignment = begin & -begin or end  # a subtree begins at a multiple of its width
            level = min(end - begin, alignment).bit_length() - 1
            yield level, begin >> level
            begin += 1 << level


def _to_base64(data: bytes) -> str:
    return base64.b64encode(data).decode("ascii")
