"""Subject tags: per-grant pseudonyms for the data subjects in receipts.

A tag identifies one person under one grant. It is the output of a verifiable random function
(`ledger.vrf`) under a key that the provider generates for the grant. A person therefore has exactly
one tag per key, only the provider can compute it, and anyone who knows the person's identifier can
verify it with a proof.

The provider records the public key before the grant's first receipt. Each key starts a new *epoch*:
there is one per retention period (`contracts.retention`), and another whenever a key is lost. Each
receipt line states the epoch of its tags.

| what          | bytes                                                                      |
|---------------|----------------------------------------------------------------------------|
| message       | "concordat/subject/v1" ‖ 00 ‖ grant id ‖ identifier, in UTF-8              |
| subject tag   | the first 32 bytes of the message's output                                 |
| proof         | the message's proof, 80 bytes                                              |
"""

import msgspec

from contracts.grant_lifecycle import update_grant
from contracts.grants import Grant, TagEpoch, get_grant
from contracts.periods import period_end_ms, period_of
from contracts.refusals import Refusal
from contracts.retention import is_expired
from contracts.state import Context, subjects_key
from ledger.codec import Format
from ledger.errors import BadKey
from ledger.signatures import check_public_key
from ledger.types import Hash, Natural, PublicKey
from ledger.vrf import VrfKey, get_proven_output, output_of

TAG_BYTES = 32

EPOCHS_MAX = 100
"""Maximum number of unexpired keys per grant. Each adds a tag to look up for every person."""

PERIOD_EPOCHS_MAX = 90
"""From this many unexpired keys on, a new period keeps the current key, which then expires later.

The remaining epochs are reserved for lost keys.
"""


class SubjectsKey(Format, frozen=True):
    """Body of `subjects.key`, which sets a grant's subject tag key. The author is the provider.

    Attributes:
        epoch: 1 for the grant's first key, incremented for each further key.
        key: A VRF public key (`ledger.vrf`), used only for this grant and epoch.
        period: The retention period with which the key expires: the current one or, for the
            replacement of a lost key, that key's period.
    """

    grant_id: Hash
    epoch: Natural
    key: PublicKey
    period: Natural = 0


def begin_epoch(context: Context, body: SubjectsKey) -> Refusal | None:
    """Record a new subject tag key for a grant, which starts the next epoch."""
    grant = get_grant(context.state, body.grant_id)
    if grant is None:
        return Refusal("unknown-grant", body.grant_id.hex())
    if grant.request.provider != context.department:
        return Refusal("not-the-provider", f"{grant.request.provider} provides this data")
    if body.epoch != grant.subjects_epoch + 1:
        return Refusal("epoch-mismatch", f"the next epoch is {grant.subjects_epoch + 1}")
    if len(grant.tag_epochs) >= EPOCHS_MAX:
        return Refusal("epochs-exhausted", f"a grant has at most {EPOCHS_MAX} unexpired keys")
    if not _is_valid_period(context, grant, body.period):
        return Refusal("epoch-mismatch", f"period {body.period} is not the current one")
    try:
        check_public_key(body.key)
    except BadKey as error:
        return Refusal("invalid-key", str(error))
    context.state.put(subjects_key(body.grant_id, body.epoch), body.key)
    epochs = (*grant.tag_epochs, TagEpoch(body.period, period_end_ms(context.state, body.period)))
    updated = msgspec.structs.replace(grant, subjects_epoch=body.epoch, tag_epochs=epochs)
    update_grant(context, updated)
    return None


def _is_valid_period(context: Context, grant: Grant, period: int) -> bool:
    """Return True for the previous key's period, or a later one that is current."""
    view, previous = context.state, grant.tag_epochs[-1].period if grant.tag_epochs else 0
    first = period_of(view, max(0, context.time_ms - context.setting("record-window-ms")))
    last = period_of(view, context.time_ms + context.setting("record-skew-ms"))
    is_allowed = period == previous or max(previous, first) <= period <= last
    return is_allowed and not is_expired(grant, period)


def is_key_due(grant: Grant, period: int) -> bool:
    """Return True if a grant needs a new tag key before an exchange in the current `period`."""
    epochs = grant.tag_epochs
    return not epochs or (epochs[-1].period < period and len(epochs) < PERIOD_EPOCHS_MAX)


def subject_tag(key: VrfKey, grant_id: bytes, identifier: str) -> bytes:
    """Compute a person's 32-byte tag under a grant."""
    return key.output(_message(grant_id, identifier))[:TAG_BYTES]


def tag_proof(key: VrfKey, grant_id: bytes, identifier: str) -> bytes:
    """Compute the 80-byte proof of a person's tag under a grant."""
    return key.prove(_message(grant_id, identifier))


def tag_from_proof(proof: bytes) -> bytes:
    """Extract the 32-byte tag from a proof, without verifying the proof."""
    return output_of(proof)[:TAG_BYTES]


def get_proven_tag(
    public_key: bytes, grant_id: bytes, identifier: str, proof: bytes
) -> bytes | None:
    """Verify a proof and return the person's tag under the grant, or None if it is invalid."""
    output = get_proven_output(public_key, _message(grant_id, identifier), proof)
    return None if output is None else output[:TAG_BYTES]


def _message(grant_id: bytes, identifier: str) -> bytes:
    assert len(grant_id) == 32, "the fixed length makes the concatenation unambiguous"
    return b"concordat/subject/v1\x00" + grant_id + identifier.encode()
