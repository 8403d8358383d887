"""Basic types for the ledger's numbers, keys and names.

Raft indexes, block heights, leaf indexes and tree sizes are all integers and easy to confuse, so
they have distinct types. Leaf indexes start at 0, and so do heights (genesis). The index of the
next leaf equals the tree size.
"""

from typing import Annotated, NewType, TypeAlias

from msgspec import Meta

Height = NewType("Height", int)
"""A block's position in the chain. Genesis is 0, and from 1 on it equals the block's Raft index."""

LeafIndex = NewType("LeafIndex", int)
"""A leaf's index in the Merkle tree, from 0 (RFC 9162 §2.1.1)."""

TreeSize = NewType("TreeSize", int)
"""The number of leaves of a tree (RFC 9162 §2.1.1), which is the next leaf's index."""

HASH_BYTES = 32

Hash: TypeAlias = Annotated[bytes, Meta(min_length=HASH_BYTES, max_length=HASH_BYTES)]
"""A SHA-256 value, or 32 random bytes."""

PublicKey: TypeAlias = Annotated[bytes, Meta(min_length=32, max_length=32)]
"""An Ed25519 public key as in RFC 8032 §5.1.5, 32 bytes."""

Signature: TypeAlias = Annotated[bytes, Meta(min_length=64, max_length=64)]
"""An Ed25519 signature as in RFC 8032 §5.1.6, 64 bytes."""

NodeId: TypeAlias = PublicKey
"""A node's checkpoint key: the identifier *is* the public key."""

Natural: TypeAlias = Annotated[int, Meta(ge=0, le=2**63 - 1)]
"""The range of every counter, size, height and time in a format."""

Positive: TypeAlias = Annotated[int, Meta(ge=1, le=2**63 - 1)]
"""The height and tree size of a checkpoint."""

Identifier: TypeAlias = Annotated[str, Meta(pattern=r"\A[a-z0-9](?:[a-z0-9-]{0,62}[a-z0-9])?\Z")]
"""A machine-readable short name (slug)."""

DataText: TypeAlias = Annotated[str, Meta(extra={"is_data": True})]
"""Any Unicode text from a department's data. The string rules do not apply; no record has it."""
