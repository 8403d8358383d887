"""Progress of an audit, sealed by the auditor, from which a later audit continues.

It is in a scratch store (`audit.verify.spill`), which is written in one step after a block:

    "!"                     the seal (HMAC-SHA-256, 32 bytes) and the sealed `Progress`
    "v" state key           the state's values           checked by the state root of the tip
    "p" page path           pages of the state tree      made again from the values
    "n" run, chunk          nonces seen so far           checked by a digest for each run
    "b" height              each block's tree            checked by one digest over all

The seal's key is the auditor's own (`audit.verify.trusted_checkpoint`), so progress that is foreign
or was changed is refused. Progress in another ledger or branch is refused too: the ledger that is
read must contain its last block.
"""

import hmac
from hashlib import sha256
from typing import Literal

import msgspec

from audit.verify.spill import Scratch
from contracts.state_machine import Tip
from ledger.blocks import ConfigChange, VoterSets

MARK = b"!"

_SEAL_BYTES = 32


class ProgressRefused(Exception):
    """The stored progress cannot be used here."""

    remedy = "Name another folder, or remove this one, and the audit starts at genesis."


class ReplayState(msgspec.Struct, frozen=True, array_like=True):
    """State of a replay, beside its tables. edge: unfinished tiles, one for each level."""

    tip: Tip
    runs: tuple[bytes, ...]
    edge: tuple[bytes, ...]
    documents: tuple[bytes, ...]
    counts: tuple[tuple[bytes, int], ...]


class Progress(msgspec.Struct, frozen=True, array_like=True):
    """State of an audit after some block, with no finding so far.

    whole: True if the source is a node's store, of which every key is compared. ends_digest: over
    each block's tree. voter_heights, voter_sets: the voters from each height on. unheld: records
    whose attachments are missing. newest_unheld: leaf index of the last of them.
    """

    version: Literal[1]
    ledger_id: bytes
    whole: bool
    replayed: ReplayState
    records: int
    attachments: int
    ends_digest: bytes
    voter_heights: tuple[int, ...]
    voter_sets: tuple[VoterSets, ...]
    due_steps: tuple[tuple[int, ConfigChange], ...]
    unheld: int = 0
    newest_unheld: int | None = None


_ENCODER = msgspec.msgpack.Encoder()
_DECODER = msgspec.msgpack.Decoder(Progress)


def seal(progress: Progress, secret: bytes) -> bytes:
    """Encode progress with its seal. secret: the auditor's, 32 bytes."""
    content = _ENCODER.encode(progress)
    return hmac.digest(secret, content, "sha256") + content


def unseal(data: bytes, secret: bytes) -> Progress:
    """Check the seal and decode the progress. Raises ProgressRefused."""
    content = data[_SEAL_BYTES:]
    if not hmac.compare_digest(data[:_SEAL_BYTES], hmac.digest(secret, content, "sha256")):
        raise ProgressRefused("this auditor has not sealed the progress: it was changed or foreign")
    try:
        return _DECODER.decode(content)
    except msgspec.MsgspecError as error:
        raise ProgressRefused(f"another version wrote the progress: {error}") from None


def chained(digest: bytes, value: bytes) -> bytes:
    """Extend a digest over a series of values by one value. Returns 32 bytes."""
    return sha256(digest + value).digest()


def leaves_done(scratch: Scratch, secret: bytes) -> int:
    """Return how many leaves are done. The last is read again. Raises ProgressRefused."""
    kept = scratch.get(MARK)
    return unseal(kept, secret).replayed.tip.tree_size if kept else 0
