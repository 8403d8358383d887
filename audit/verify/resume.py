"""The progress that an incremental audit saves in its store, so that the next one resumes there.

The store holds the keys that a node derives from the same blocks (`ledger.store_keys`), and:

    key                value
    "!"                `Progress`, or empty after a finding
    "H" height         tree size (8 bytes) and root after that block
    "M" leaf index     empty; the source withheld the attachment of that record

The store is the auditor's own, and is trusted as much as the auditor's machine.
"""

import msgspec

from contracts.state_machine import Tip
from ledger.blocks import VoterSets
from ledger.checkpoints import Checkpoint
from ledger.store_keys import Get

PROGRESS_KEY = b"!"
TREE_HEAD = b"H"
MISSING_ATTACHMENT = b"M"


class ReplayState(msgspec.Struct, frozen=True, array_like=True):
    """The state of a replay, excluding its tables.

    Attributes:
        right_edge: The partial tile at each level of the Merkle tree.
        documents: The digests of the documents seen so far.
    """

    tip: Tip
    right_edge: tuple[bytes, ...]
    documents: tuple[bytes, ...]


class Progress(msgspec.Struct, frozen=True, array_like=True):
    """The state of an audit after a block, up to which it had no finding.

    Certificates are verified last, so this does not show that the block is certified.

    Attributes:
        voter_heights: The height at which each of `voter_sets` took effect.
        predecessors: The voter sets and their heights in each earlier ledger of the lineage.
    """

    replay: ReplayState
    voter_heights: tuple[int, ...]
    voter_sets: tuple[VoterSets, ...]
    predecessors: tuple[tuple[tuple[VoterSets, ...], tuple[int, ...]], ...]


def read_progress(store: Get) -> Progress | None:
    """Return the saved progress, or None if no audit can resume from the store."""
    saved = store(PROGRESS_KEY)
    return msgspec.msgpack.decode(saved, type=Progress) if saved else None


def contains_checkpoint(store: Get, checkpoint: Checkpoint) -> bool:
    """Return whether the verified block at a checkpoint's height has its tree size and root."""
    tree_head = store(TREE_HEAD + checkpoint.height.to_bytes(8, "big"))
    return tree_head == checkpoint.tree_size.to_bytes(8, "big") + checkpoint.root
