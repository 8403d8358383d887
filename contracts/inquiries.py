"""Inquiries between departments, used to request an explanation for an anomaly.

    inquiry.open ────────────> inquiry.reply
    (any department)           (the addressee)

An auditor opens an inquiry about unusual exchanges (`audit.reports.anomalies`). The inquiry and its
reply stay on the ledger, visible to all members. An inquiry has at most one reply; a follow-up is a
new inquiry.
"""

import msgspec

from contracts.consortium import get_member
from contracts.grant_lifecycle import current_event
from contracts.grants import GrantEvent, Reason, get_grant
from contracts.refusals import Refusal
from contracts.state import Context, View, inquiries_list, inquiry_key, opened_inquiries_list, read
from ledger.codec import Decoder, Format
from ledger.types import Hash, Identifier, Natural


class InquiryOpen(Format, frozen=True):
    """Body of `inquiry.open`. The author is any department. The record id becomes the inquiry id.

    Attributes:
        department: The addressee, which may be the author itself.
        topic: The type of anomaly, as defined in `audit.reports.anomalies`. Later versions may add
            types.
        grant_id: The grant concerned, or None.
        since_ms: Unix time at which the anomaly began.
        reason: The text of the inquiry, without personal data.
    """

    department: Identifier
    topic: Identifier
    grant_id: Hash | None
    since_ms: Natural
    reason: Reason


class InquiryReply(Format, frozen=True):
    """Body of `inquiry.reply`. The author is the inquiry's addressee.

    Attributes:
        reason: The explanation, without personal data.
    """

    inquiry_id: Hash
    reason: Reason


class ReplyState(Format, frozen=True):
    """The reply to an inquiry, as stored in the state.

    Attributes:
        record_id: Id of the `inquiry.reply` record.
    """

    record_id: Hash
    reason: Reason
    event: GrantEvent


class InquiryState(Format, frozen=True):
    """An inquiry as stored in the state.

    Attributes:
        body: The body of the `inquiry.open` record.
        event: The author, height and time of that record.
        reply: None until the addressee replies.
    """

    inquiry_id: Hash
    body: InquiryOpen
    event: GrantEvent
    reply: ReplyState | None


_INQUIRY: Decoder[InquiryState] = Decoder(InquiryState, what="inquiry", bytes_max=8 * 1024)


def parse_inquiry(value: bytes) -> InquiryState:
    """Decode an inquiry's state value. Raises Malformed if it is invalid."""
    return _INQUIRY.decode(value)


def get_inquiry(view: View, inquiry_id: bytes) -> InquiryState | None:
    """Return an inquiry, or None if it does not exist."""
    return read(view, inquiry_key(inquiry_id), _INQUIRY)


def open_inquiry(context: Context, body: InquiryOpen) -> Refusal | None:
    """Open an inquiry. The addressee may be suspended, but not retired."""
    addressee = get_member(context.state, body.department)
    if addressee is None:
        return Refusal("unknown-department", body.department)
    if addressee.status == "retired":
        return Refusal("department-retired", f"{body.department} can no longer reply")
    if body.grant_id is not None and get_grant(context.state, body.grant_id) is None:
        return Refusal("unknown-grant", body.grant_id.hex())
    inquiry_id = context.record_id
    inquiry = InquiryState(inquiry_id, body, current_event(context), None)
    context.state.put_value(inquiry_key(inquiry_id), inquiry)
    for list_key in (inquiries_list(), opened_inquiries_list(context.department)):
        context.state.append(list_key, [inquiry_id])
    return None


def reply_to_inquiry(context: Context, body: InquiryReply) -> Refusal | None:
    """Reply to an inquiry. The author must be its addressee."""
    inquiry = get_inquiry(context.state, body.inquiry_id)
    if inquiry is None:
        return Refusal("unknown-inquiry", body.inquiry_id.hex())
    if inquiry.body.department != context.department:
        return Refusal(
            "not-the-addressee", f"the inquiry is addressed to {inquiry.body.department}"
        )
    if inquiry.reply is not None:
        return Refusal("already-replied", f"at height {inquiry.reply.event.height}")
    stored_reply = ReplyState(context.record_id, body.reason, current_event(context))
    updated = msgspec.structs.replace(inquiry, reply=stored_reply)
    context.state.put_value(inquiry_key(inquiry.inquiry_id), updated)
    return None
