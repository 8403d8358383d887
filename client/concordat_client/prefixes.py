"""Computes the roots of a Merkle tree's prefixes from the subtree roots that come with a receipt.

Together, they are a consistency proof for several tree sizes at once. See "Receipt proofs" in
docs/reference/http-api.md.
"""

from typing import Any, TypeAlias

from .encoding import array, base64_bytes, number
from .errors import InvalidProof
from .formats import HASH
from .hashing import node_hash

Tree: TypeAlias = tuple[int, bytes]
"""The size and the root of a Merkle tree."""

SUBTREES_MAX = 1024
"""Maximum subtrees in a proof. A node sends fewer than a third as many."""

_LEVELS = array(number(0, 62), minimum=1, maximum=SUBTREES_MAX)
_HASHES = array(base64_bytes(HASH), minimum=1, maximum=SUBTREES_MAX)


class Prefixes:
    """A tree, and those of its prefixes at which one of the given subtrees ends.

    It takes no trust: whoever has chosen the hashes, they lead to the root of `tree` only if they
    are those of that tree.

    Attributes:
        tree: The tree that all the subtrees form.
    """

    def __init__(self, subtrees: Any) -> None:
        """Parse the `subtrees` of a receipt proof. Raises `InvalidProof`."""
        given = subtrees if isinstance(subtrees, dict) else {}
        levels, hashes = _LEVELS(given.get("levels")), _HASHES(given.get("hashes"))
        if len(levels) != len(hashes):
            raise InvalidProof("the subtrees do not have one level for each hash")
        # The roots of a prefix's largest complete subtrees, one for each set bit of its size.
        self._edges: dict[int, tuple[bytes, ...]] = {}
        edge: list[bytes] = []
        size = 0
        for level, root in zip(levels, hashes, strict=True):
            if size % (1 << level):
                raise InvalidProof("a subtree does not begin at a multiple of its width")
            size += 1 << level
            edge.append(root)
            while len(edge) > size.bit_count():
                edge[-2:] = [node_hash(*edge[-2:])]
            self._edges[size] = tuple(edge)
        self.tree: Tree = size, _fold(self._edges[size])

    def find_root(self, size: int) -> bytes | None:
        """Return the root over the first `size` leaves, or None if no subtree ends there."""
        return _fold(self._edges[size]) if size in self._edges else None


def _fold(edge: tuple[bytes, ...]) -> bytes:
    root = edge[-1]
    for left in reversed(edge[:-1]):
        root = node_hash(left, root)
    return root
