"""Data subjects' requests (GDPR Art. 15 to 19 and 21): their deadlines and outcomes.

    subject-request.open ──> subject-request.decide ──> subject-request.notify
    (any department)         (the addressee)            (the addressee, if data has changed)

All members can read the ledger, so it records only who was asked for what kind of action, and when.
The person, the dataset and the texts are hidden in commitments, and stay with the author and the
addressee (`node.privacy.subject_requests`). A late decision is accepted, and remains visibly late.
"""

from hashlib import sha256
from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from contracts.consortium import check_department_active, get_member, get_setting
from contracts.grant_lifecycle import current_event
from contracts.grants import GrantEvent
from contracts.periods import get_provider_periods
from contracts.refusals import Refusal
from contracts.state import Context, View, read, subject_request_key, subject_requests_list
from ledger.codec import Decoder, Format
from ledger.types import DataText, Hash, Identifier, Natural

RequestKind = Literal["explanation", "access", "rectification", "erasure", "objection"]
Outcome = Literal["fulfilled", "rejected"]

NOTIFIED_KINDS: tuple[RequestKind, ...] = ("rectification", "erasure", "objection")
"""The kinds that concern a dataset. Its recipients are notified if such a request is fulfilled."""

NOTICES_DUE_MS_MIN = 600_000
"""Minimum time allowed for recording notices, however short the index interval is."""


IDENTIFIERS_MAX = 8
"""Maximum number of a person's current and former identifiers."""

TEXT_LENGTH_MAX = 2_000
"""Maximum length of a request's or a reply's text, in characters."""

Text = Annotated[str, Meta(min_length=1, max_length=TEXT_LENGTH_MAX)]

Origin = Literal["portal", "letter", "department"]
"""Who made a request: a signed-in person, a person by letter, or a department that doubts data."""


class RequestDraft(Format, frozen=True):
    """What is requested, and from whom.

    Attributes:
        addressee: For an explanation, the consumer of the access. Otherwise the data's holder.
        dataset: Name of one of the addressee's datasets, without the publisher. Rectification,
            erasure and objection require it.
        fields: The fields concerned. Empty for the person's whole record.
    """

    kind: RequestKind
    addressee: Identifier
    text: Text
    dataset: str | None = None
    fields: tuple[str, ...] = ()


class RequestContent(Format, frozen=True):
    """The content of a request.

    Attributes:
        sender: Issuer-qualified identifier of the person who signed in, who may be a guardian.
            Empty unless the origin is a portal.
        identifiers: Identifiers of the data subject, the current one first. Empty if a department
            doubts data that is about no person.
        is_represented: Whether the sender acts for the data subject.
        access_commitment: Commitment to a `BlindedAccess`, or None.
        created_ms: Unix time at the author's node.
    """

    draft: RequestDraft
    origin: Origin
    sender: str
    identifiers: Annotated[tuple[DataText, ...], Meta(max_length=IDENTIFIERS_MAX)]
    is_represented: bool
    access_commitment: Hash | None
    created_ms: Natural
    blinding: Hash


class SubjectRequestOpen(Format, frozen=True):
    """Body of `subject-request.open`. The author is the department that received the request.

    Attributes:
        addressee: The department that must decide, which may be the author itself.
        commitment: Commitment to the request's content.
    """

    addressee: Identifier
    kind: RequestKind
    commitment: Hash


class SubjectRequestDecide(Format, frozen=True):
    """Body of `subject-request.decide`. The author is the request's addressee.

    Attributes:
        commitment: Commitment to the reply.
    """

    request_id: Hash
    outcome: Outcome
    commitment: Hash


class SubjectRequestNotify(Format, frozen=True):
    """Body of `subject-request.notify`. The author is the request's addressee.

    Attributes:
        until_ms: Cutoff of the usage index from which the recipients were determined.
        root: Root of the blinded, padded notices (`audit.notices`).
    """

    request_id: Hash
    until_ms: Natural
    root: Hash


class DecisionState(Format, frozen=True):
    """The decision on a request, as stored in the state.

    Attributes:
        record_id: Id of the `subject-request.decide` record.
    """

    record_id: Hash
    outcome: Outcome
    commitment: Hash
    event: GrantEvent


class NoticesState(Format, frozen=True):
    """The notices that followed a decision, as stored in the state.

    Attributes:
        record_id: Id of the `subject-request.notify` record.
    """

    record_id: Hash
    until_ms: Natural
    root: Hash
    event: GrantEvent


class SubjectRequestState(Format, frozen=True):
    """A request as stored in the state.

    Attributes:
        record_id: Id of the `subject-request.open` record.
        body: The body of that record.
        event: Its author, height and time.
        deadline_ms: The last block time at which a decision is on time.
    """

    request_id: Hash
    record_id: Hash
    body: SubjectRequestOpen
    event: GrantEvent
    deadline_ms: Natural
    decision: DecisionState | None
    notices: NoticesState | None

    @property
    def parties(self) -> frozenset[str]:
        """The author and the addressee."""
        return frozenset((self.event.department, self.body.addressee))

    @property
    def ended_ms(self) -> int | None:
        """The block time of the decision, or None while the request is open."""
        return None if self.decision is None else self.decision.event.time_ms

    @property
    def requires_notices(self) -> bool:
        """True if the decision changed data, so that its recipients must be notified."""
        is_fulfilled = self.decision is not None and self.decision.outcome == "fulfilled"
        return is_fulfilled and self.body.kind in NOTIFIED_KINDS

    def is_overdue(self, now_ms: int) -> bool:
        """Return True if the request is still open after its deadline."""
        return self.decision is None and now_ms > self.deadline_ms


_REQUEST: Decoder[SubjectRequestState] = Decoder(
    SubjectRequestState, what="subject request", bytes_max=8 * 1024
)


def derive_request_id(author: str, commitment: bytes) -> bytes:
    """Return a request's 32-byte id.

    It does not depend on the record, so a request that is recorded twice is still one request. It
    includes the author, so another member cannot take the id by copying a pending commitment.
    """
    return sha256(b"concordat/subject-request/v1\x00" + commitment + author.encode()).digest()


def parse_subject_request(value: bytes) -> SubjectRequestState:
    """Decode a request's state value. Raises Malformed if it is invalid."""
    return _REQUEST.decode(value)


def get_subject_request(view: View, request_id: bytes) -> SubjectRequestState | None:
    """Return a request, or None if it does not exist."""
    return read(view, subject_request_key(request_id), _REQUEST)


def get_notices_due_ms(view: View, request: SubjectRequestState) -> int:
    """Return the Unix time by which the notices of a fulfilled request must be recorded.

    That allows one index interval for the next index, one for its recount, and one for outages.
    """
    assert request.ended_ms is not None, "the request is decided"
    return request.ended_ms + max(3 * get_setting(view, "index-interval-ms"), NOTICES_DUE_MS_MIN)


def find_addressee_refusal(view: View, addressee: str) -> Refusal | None:
    """Return a refusal unless a department can decide requests. A suspended one can."""
    member = get_member(view, addressee)
    if member is None:
        return Refusal("unknown-department", addressee)
    if member.status == "retired":
        return Refusal("addressee-retired", f"{addressee} has left the consortium")
    return None


def open_request(context: Context, body: SubjectRequestOpen) -> Refusal | None:
    """Open a request and start its deadline. A suspended author may address only itself."""
    refusal = find_addressee_refusal(context.state, body.addressee)
    if refusal is None and body.addressee != context.department:
        refusal = check_department_active(context.state, context.department)
    if refusal is not None:
        return refusal
    request_id = derive_request_id(context.department, body.commitment)
    if get_subject_request(context.state, request_id) is not None:
        return Refusal("duplicate-subject-request", request_id.hex())
    deadline_ms = context.time_ms + context.setting("request-deadline-ms")
    request = SubjectRequestState(
        request_id, context.record_id, body, current_event(context), deadline_ms, None, None
    )
    context.state.put_value(subject_request_key(request_id), request)
    for party in sorted(request.parties):
        context.state.append(subject_requests_list(party), [request_id])
    return None


def decide_request(context: Context, body: SubjectRequestDecide) -> Refusal | None:
    """Decide a request, once."""
    request = _get_own_request(context, body.request_id)
    if isinstance(request, Refusal):
        return request
    if request.decision is not None:
        return Refusal("subject-request-decided", f"at height {request.decision.event.height}")
    decision = DecisionState(
        context.record_id, body.outcome, body.commitment, current_event(context)
    )
    updated = msgspec.structs.replace(request, decision=decision)
    context.state.put_value(subject_request_key(body.request_id), updated)
    return None


def record_notices(context: Context, body: SubjectRequestNotify) -> Refusal | None:
    """Record the notices of a fulfilled request, once, from indexes that follow the decision."""
    request = _get_own_request(context, body.request_id)
    if isinstance(request, Refusal):
        return request
    if request.decision is None or not request.requires_notices or request.notices is not None:
        return Refusal("notices-not-due", "the request requires no notices, or already has them")
    if not request.decision.event.time_ms <= body.until_ms <= context.time_ms:
        return Refusal("notices-not-due", "the cutoff is not between the decision and now")
    periods = get_provider_periods(context.state, context.department).retained.values()
    if any(period.is_index_due(body.until_ms) for period in periods):
        return Refusal("notices-not-due", "a usage index is still due at this cutoff")
    notices = NoticesState(context.record_id, body.until_ms, body.root, current_event(context))
    updated = msgspec.structs.replace(request, notices=notices)
    context.state.put_value(subject_request_key(body.request_id), updated)
    return None


def _get_own_request(context: Context, request_id: bytes) -> SubjectRequestState | Refusal:
    request = get_subject_request(context.state, request_id)
    if request is None:
        return Refusal("unknown-subject-request", request_id.hex())
    if request.body.addressee != context.department:
        return Refusal("not-the-addressee", f"the request is addressed to {request.body.addressee}")
    return request
