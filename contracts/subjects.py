"""Data subjects in receipts: each grant's key for their tags, and the tags.

A *tag* stands for one person under one grant. It is the output of a verifiable random function
(`ledger.vrf`) under a key that the provider draws for the grant. So a person has exactly one tag,
nobody else can compute it, and a proof shows it to those who know the person's identifier.

The provider records the public key before the grant's first receipt. A key that is lost is replaced
by the next one, which begins a new *epoch*. Each line of receipts names the epoch of its tags.

| what          | bytes                                                                      |
|---------------|----------------------------------------------------------------------------|
| message       | "concordat/subject/v1" ‖ 00 ‖ grant id ‖ identifier, in UTF-8              |
| subject tag   | the first 32 bytes of the message's output                                 |
| proof         | the message's proof, 80 bytes                                              |
"""

import msgspec

from contracts.grant_lifecycle import move
from contracts.grants import grant
from contracts.refusals import Refusal
from contracts.state import Context, subjects_key
from ledger.codec import Format
from ledger.errors import BadKey
from ledger.signatures import check_public_key
from ledger.types import Hash, Natural, PublicKey
from ledger.vrf import VrfKey, output_of, verified

TAG_BYTES = 32

EPOCHS_MAX = 100
"""Limit of the keys of one grant. Each gives everybody another tag, under which to look."""


class SubjectsKey(Format, frozen=True):
    """Body of `subjects.key`: the key of a grant's subject tags. The author is the provider.

    epoch: 1 for the grant's first key, one more for each key that replaces a lost one, up to 100.
    key: for `ledger.vrf`, drawn for this grant and epoch alone.
    """

    grant_id: Hash
    epoch: Natural
    key: PublicKey


def begin_epoch(context: Context, body: SubjectsKey) -> Refusal | None:
    """Record the key for a grant's tags. Receipts name its epoch from now on."""
    known = grant(context.state, body.grant_id)
    if known is None:
        return Refusal("unknown-grant", body.grant_id.hex())
    if known.request.provider != context.department:
        return Refusal("not-the-provider", f"{known.request.provider} provides this data")
    if body.epoch != known.subjects_epoch + 1:
        return Refusal("other-epoch", f"epoch {known.subjects_epoch + 1} is next")
    if body.epoch > EPOCHS_MAX:
        return Refusal("epochs-exhausted", f"a grant has at most {EPOCHS_MAX} keys")
    try:
        check_public_key(body.key)
    except BadKey as error:
        return Refusal("invalid-key", str(error))
    context.state.put(subjects_key(body.grant_id, body.epoch), body.key)
    move(context, msgspec.structs.replace(known, subjects_epoch=body.epoch))
    return None


def subject_tag(key: VrfKey, grant_id: bytes, identifier: str) -> bytes:
    """Return a person's tag under a grant, 32 bytes."""
    return key.output(_message(grant_id, identifier))[:TAG_BYTES]


def tag_proof(key: VrfKey, grant_id: bytes, identifier: str) -> bytes:
    """Return the proof of a person's tag under a grant, 80 bytes."""
    return key.prove(_message(grant_id, identifier))


def tag_of(proof: bytes) -> bytes:
    """Return the tag that a valid proof shows, 32 bytes. It checks nothing."""
    return output_of(proof)[:TAG_BYTES]


def proved_tag(public_key: bytes, grant_id: bytes, identifier: str, proof: bytes) -> bytes | None:
    """Return a person's tag under a grant, or None if the proof does not show it."""
    output = verified(public_key, _message(grant_id, identifier), proof)
    return None if output is None else output[:TAG_BYTES]


def _message(grant_id: bytes, identifier: str) -> bytes:
    assert len(grant_id) == 32, "a fixed length keeps grant and identifier apart"
    return b"concordat/subject/v1\x00" + grant_id + identifier.encode()
