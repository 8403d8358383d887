"""Saved progress of an audit, authenticated with a MAC, from which a later audit can resume.

The progress lives in a scratch store (`audit.verify.spill`) and is written atomically between
blocks:

    key                value                               verified by
    "!"                HMAC-SHA-256 (32 bytes), Progress   the MAC
    "v" state key      state value                         the tip's state root
    "p" page path      state tree page                     rebuilding it from the values
    "n" run, chunk     nonces seen so far                  one digest per run
    "b" height         tree size and root of the block     one digest over all blocks

Only the auditor has the MAC key (`audit.verify.trusted_checkpoint`), so progress that was modified
or written by someone else is rejected. Progress for a different ledger or branch is rejected too:
the audited ledger must contain the last block of the saved progress.
"""

import hmac
from hashlib import sha256
from typing import Literal

import msgspec

from audit.verify.spill import ScratchStore
from contracts.state_machine import Tip
from ledger.blocks import ConfigChange, VoterSets

PROGRESS_KEY = b"!"

_MAC_BYTES = 32


class ProgressRefused(Exception):
    """The saved progress cannot be used for this audit."""

    remedy = "Specify a different directory, or delete this one, to restart the audit from genesis."


class ReplayState(msgspec.Struct, frozen=True, array_like=True):
    """The state of a replay, excluding its tables.

    Attributes:
        nonce_runs: The digest of each sorted run of nonces.
        right_edge: The partial tile at each level of the Merkle tree.
        documents: The digests of the documents seen so far.
        key_counts: The number of derived keys by key prefix.
    """

    tip: Tip
    nonce_runs: tuple[bytes, ...]
    right_edge: tuple[bytes, ...]
    documents: tuple[bytes, ...]
    key_counts: tuple[tuple[bytes, int], ...]


class Progress(msgspec.Struct, frozen=True, array_like=True):
    """The state of an audit that has reached some block without a finding.

    Attributes:
        is_full_store: Whether the source is a node's store, in which every key is compared.
        tree_heads_digest: A hash chain over the tree size and root of each block.
        voter_heights: The height at which each of `voter_sets` took effect.
        missing_attachments: The number of records whose attachment is missing.
        last_missing_attachment: The leaf index of the last such record.
    """

    version: Literal[1]
    ledger_id: bytes
    is_full_store: bool
    replay: ReplayState
    records: int
    attachments: int
    tree_heads_digest: bytes
    voter_heights: tuple[int, ...]
    voter_sets: tuple[VoterSets, ...]
    expected_config_changes: tuple[tuple[int, ConfigChange], ...]
    missing_attachments: int = 0
    last_missing_attachment: int | None = None


_ENCODER = msgspec.msgpack.Encoder()
_DECODER = msgspec.msgpack.Decoder(Progress)


def encode_progress(progress: Progress, secret: bytes) -> bytes:
    """Encode progress, prefixed with its MAC under the auditor's 32-byte secret."""
    content = _ENCODER.encode(progress)
    return hmac.digest(secret, content, "sha256") + content


def decode_progress(data: bytes, secret: bytes) -> Progress:
    """Verify the MAC and decode the progress.

    Raises:
        ProgressRefused: The MAC is invalid, or a different version wrote the progress.
    """
    content = data[_MAC_BYTES:]
    if not hmac.compare_digest(data[:_MAC_BYTES], hmac.digest(secret, content, "sha256")):
        raise ProgressRefused("the saved progress was modified, or belongs to a different auditor")
    try:
        return _DECODER.decode(content)
    except msgspec.MsgspecError as error:
        raise ProgressRefused(f"a different version saved the progress: {error}") from None


def extend_hash_chain(digest: bytes, value: bytes) -> bytes:
    """Append a value to a hash chain, and return the new 32-byte digest."""
    return sha256(digest + value).digest()


def count_verified_leaves(scratch: ScratchStore, secret: bytes) -> int:
    """Return the number of leaves verified so far. A resumed audit reads the last one again.

    Raises:
        ProgressRefused: The saved progress is invalid.
    """
    saved = scratch.get(PROGRESS_KEY)
    return decode_progress(saved, secret).replay.tip.tree_size if saved else 0
