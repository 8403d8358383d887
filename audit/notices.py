"""Notices of a correction: their formats, and the rule that decides who gets one (GDPR Art. 19).

A *correction* is a fulfilled request for rectification, erasure or objection. The holder of the
dataset and the person's verifier both find its recipients with `list_recipients`. This module
performs no I/O.

| what      | bytes                                                                         |
|-----------|-------------------------------------------------------------------------------|
| notice id | SHA-256("concordat/notice/v1" ‖ 00 ‖ the encoded `Notice`)                    |
| leaves    | the notice ids and random padding, sorted: one leaf per grant on the dataset  |
| root      | SHA-256("concordat/notices/v1" ‖ 00 ‖ the leaves)                             |

The number of grants is public, so the leaves do not reveal how many notices there are.
"""

from collections.abc import Iterable, Iterator, Sequence
from hashlib import sha256
from typing import Annotated, Literal, NamedTuple

from msgspec import Meta
from msgspec.structs import replace

from audit.usage_index import VerifiableAccessLog
from contracts.catalogue import FIELDS_MAX, FieldName
from contracts.consortium import get_member, get_record_key
from contracts.grants import Grant
from contracts.state import View
from contracts.subject_requests import RequestContent, RequestDraft, RequestKind
from ledger.codec import Decoder, Format, encode
from ledger.errors import BadSignature
from ledger.signatures import verify
from ledger.statements import notice_confirmation_statement
from ledger.types import DataText, Hash, Natural, PublicKey, Signature

NoticeState = Literal["pending", "confirmed", "key-revoked", "retired"]
"""What the ledger and a confirmation prove about a notice (`get_notice_state`)."""


class NoticeSubject(Format, frozen=True):
    """What a notice tells a recipient that already knows whose data it received.

    Attributes:
        identifiers: Only those under which it received the data.
        fields: Only those of the corrected fields that it received.
    """

    kind: RequestKind
    identifiers: Annotated[tuple[DataText, ...], Meta(min_length=1)]
    fields: Annotated[tuple[FieldName, ...], Meta(max_length=FIELDS_MAX)]


class Notice(Format, frozen=True):
    """Tells the consumer of a grant that data which it received has been corrected.

    Attributes:
        blinding: Prevents guessing the notice from its id. Not derivable by the person.
        subject: None for a recipient of exports, or of rows without identifiers, and for a
            consumer with receipts that the holder cannot open.
    """

    request_id: Hash
    grant_id: Hash
    blinding: Hash
    subject: NoticeSubject | None

    @property
    def notice_id(self) -> bytes:
        """The 32-byte hash that the root commits to and that the recipient signs."""
        return sha256(b"concordat/notice/v1\x00" + encode(self)).digest()


class Confirmation(Format, frozen=True):
    """A recipient's signature over the `notice-confirmation` statement, with its record key."""

    confirmed_ms: Natural
    key: PublicKey
    signature: Signature


class NoticeOpening(Format, frozen=True):
    """A notice with its confirmation, or None if there is none yet."""

    notice: Notice
    confirmation: Confirmation | None


class NoticeReport(Format, frozen=True):
    """What a holder discloses to the person. It omits notices under grants that are still deferred.

    Attributes:
        content: Opens the request's commitment.
        leaves: The concatenated leaves of the root, or empty until it is recorded.
        delivered: The ids of the notices that a node of their recipient has stored.
        is_incomplete: The holder cannot tell exactly who received the data, or has lost the list
            that it recorded.
    """

    content: RequestContent
    leaves: bytes
    openings: tuple[NoticeOpening, ...]
    delivered: tuple[Hash, ...]
    is_incomplete: bool = False


NOTICE = Decoder[Notice](Notice, what="notice", bytes_max=128 * 1024)
CONFIRMATION = Decoder[Confirmation](Confirmation, what="confirmation", bytes_max=256)


class Access(NamedTuple):
    """An access to the fields about a person. `access_id` is as in `contracts.usage_index`."""

    grant_id: bytes
    access_id: bytes
    identifier: DataText
    time_ms: int
    fields: tuple[str, ...]


def iter_accesses(log: VerifiableAccessLog) -> Iterator[Access]:
    """Yield the accesses in a verified log, under each of the person's identifiers."""
    for identifier, proofs in zip(log.identifiers, log.accesses, strict=True):
        for grant_id, accesses in replace(log, accesses=(proofs,)).list_accesses():
            for access_id, time_ms, terms in accesses:
                yield Access(grant_id, access_id, identifier, time_ms, terms.fields)


def get_corrected_fields(draft: RequestDraft) -> tuple[str, ...]:
    """Return the fields that a request concerns. Empty means all, as for erasure and objection."""
    return draft.fields if draft.kind == "rectification" else ()


def list_recipients(
    grants: Iterable[Grant], accesses: Iterable[Access], draft: RequestDraft, until_ms: int
) -> dict[bytes, list[Access]]:
    """Return the ids of the grants whose consumers must get a notice, with the accesses concerned.

    A grant qualifies if it was used before `until_ms` to access a corrected field about the person,
    or for any export. Exports count whatever their fields, because no index lists those. A lookup
    that was refused for lack of consent has no fields, so it never counts.

    Args:
        grants: The grants on the corrected dataset. Accesses under other grants are ignored.
    """
    fields = get_corrected_fields(draft)
    by_id = {grant.grant_id: grant for grant in grants}
    recipients: dict[bytes, list[Access]] = {
        grant_id: [] for grant_id, grant in by_id.items() if 0 < grant.first_exported_ms < until_ms
    }
    for access in accesses:
        concerned = tuple(name for name in access.fields if not fields or name in fields)
        if access.grant_id in by_id and access.time_ms < until_ms and concerned:
            recipients.setdefault(access.grant_id, []).append(access._replace(fields=concerned))
    return recipients


def compute_notices_root(leaves: bytes) -> bytes:
    """Return the 32-byte root of the concatenated leaves."""
    return sha256(b"concordat/notices/v1\x00" + leaves).digest()


def get_notice_state(
    view: View, ledger_ids: Sequence[bytes], consumer: str, opening: NoticeOpening
) -> NoticeState:
    """Verify a notice's confirmation, if there is one, and return the notice's state.

    A confirmation is not on the ledger, so nothing proves that it precedes the revocation of its
    key. Its state then is `key-revoked`. An unconfirmed notice to a former member is `retired`.

    Args:
        view: The state, of which only the consumer and the confirmation's key are read.
        ledger_ids: The ids of the ledger and its predecessors.

    Raises:
        BadSignature: No record key of the consumer has signed the confirmation.
    """
    confirmation = opening.confirmation
    if confirmation is None:
        member = get_member(view, consumer)
        return "retired" if member is not None and member.status == "retired" else "pending"
    key = get_record_key(view, confirmation.key)
    statements = (
        notice_confirmation_statement(each, opening.notice.notice_id, confirmation.confirmed_ms)
        for each in ledger_ids
    )
    is_signed = any(verify(confirmation.key, each, confirmation.signature) for each in statements)
    if key is None or key.department != consumer or not is_signed:
        raise BadSignature("notices", f"{consumer} did not sign its confirmation")
    return "confirmed" if key.revoked_height is None else "key-revoked"
