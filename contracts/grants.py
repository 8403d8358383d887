"""Grants: the right to read fields of a dataset, for a purpose and on a legal basis.

    requested ── approve ──> approved ── suspend ──> suspended ── revoke ──> revoked
        │ └───── refuse ───> refused │ <── resume ──────┘  └─ withdraw ─> withdrawn
        └─────── withdraw ─> withdrawn└─ revoke ─> revoked, withdraw ─> withdrawn

    a version under decision:   received ── accept ──> in-review
                                    └── ask ──> information-asked ── answer ──> in-review

A grant's id is the record id of its request. An amendment or renewal that its consumer asks for
later is a new version of the same grant. The version in force stays until the new one is approved.
The provider and each co-approver of the dataset decide. All of them have to approve; one refusal
is enough to refuse.

The state holds the decisions. `standing` computes from it and a time whether a grant allows an
exchange *now*, and `overdue` whether a decision is late. So a grant expires without any record.
`contracts.grant_lifecycle` judges the records that change a grant's status.
"""

from typing import Annotated, Literal, NamedTuple

import msgspec
from msgspec import Meta

from contracts.calendars import working_days
from contracts.catalogue import (
    CO_APPROVERS_MAX,
    DERIVATIONS_MAX,
    FIELDS_MAX,
    Dataset,
    FieldName,
    Sharing,
    dataset,
)
from contracts.consortium import out_of_force
from contracts.limits import Counts, Limits
from contracts.refusals import Refusal, moment
from contracts.state import Context, View, grant_key, read, setting_key, subjects_key
from contracts.vocabularies import TermName
from ledger.codec import Decoder, Format
from ledger.tree import EMPTY_LIST, ListHead, checked_head
from ledger.types import Hash, Identifier, Natural

Explanation = Annotated[str, Meta(max_length=300)]
Reason = Annotated[str, Meta(min_length=1, max_length=500)]
FieldNames = Annotated[tuple[FieldName, ...], Meta(min_length=1, max_length=FIELDS_MAX)]
Departments = Annotated[tuple[Identifier, ...], Meta(max_length=CO_APPROVERS_MAX + 1)]
Disclosure = Literal["open", "folded", "deferred"]
DISCLOSURE_FIELDS = ("disclosure", "deferred_until_ms")
"""The fields of a request that every version of a grant has alike."""


class GrantRequest(Format, frozen=True):
    """Body of `grant.request`. The author is the consumer. The record's id is the grant's.

    provider: the dataset's publisher, not the author. fields: sorted, no repeats. purpose: each
    exchange states it again. description: the purpose in words. legal_basis: each receipt states it
    again. legal_reference: the law and its section. valid_from_ms: Unix time, the first moment of
    the grant. valid_until_ms: Unix time, the first moment after it. onward: whether the consumer
    may share further what it derives from the data. disclosure: what the persons see whom the data
    is about: `open` each exchange, `folded` one line a day, `deferred` nothing before
    deferred_until_ms, and then each exchange. deferred_until_ms: Unix time; 0 if not `deferred`.
    """

    provider: Identifier
    dataset: Identifier
    fields: FieldNames
    purpose: TermName
    description: Explanation
    legal_basis: TermName
    legal_reference: Explanation
    valid_from_ms: Natural
    valid_until_ms: Natural
    limits: Limits
    onward: bool
    disclosure: Disclosure = "open"
    deferred_until_ms: Natural = 0


class GrantAmend(Format, frozen=True):
    """Body of `grant.amend`. The author is the consumer.

    request: the new version, for the same dataset and with the same disclosure; a renewal changes
    validity and limits alone.
    """

    grant_id: Hash
    request: GrantRequest


class GrantAccept(Format, frozen=True):
    """Body of `grant.accept`. The author is the provider.

    version: the version that is meant; another one may wait by the time the record is executed.
    """

    grant_id: Hash
    version: Natural = 1


class PartialApproval(Format, frozen=True):
    """A part of a request, which a decider approves in place of the whole.

    fields: some or all of the requested ones, sorted. valid_until_ms: not after the requested end.
    limits: none is wider than the requested one; a rate has the requested window, and hours the
    requested offset. onward: only if it was requested.
    """

    fields: FieldNames
    valid_until_ms: Natural
    limits: Limits
    onward: bool


class GrantApprove(Format, frozen=True):
    """Body of `grant.approve`. The provider or a co-approver is the author.

    version: the version that is meant. part: all that is approved; None for the whole request. The
    grant then allows what every decider has approved.
    """

    grant_id: Hash
    version: Natural = 1
    part: PartialApproval | None = None


class GrantReply(Format, frozen=True):
    """Body of `grant.refuse`, `grant.ask`, `grant.answer` and `grant.retract`.

    The provider or a co-approver refuses and asks. The consumer answers and retracts.
    reason: the reason, the question, or the answer; every member can read it. version: the waiting
    version that is meant.
    """

    grant_id: Hash
    reason: Reason
    version: Natural = 1


class GrantDecision(Format, frozen=True):
    """Body of `grant.suspend`, `grant.resume`, `grant.revoke` and `grant.withdraw`.

    The provider or a co-approver suspends and revokes. Each department that suspended a grant has
    to resume it. The consumer withdraws.
    """

    grant_id: Hash
    reason: Reason


class GrantDefer(Format, frozen=True):
    """Body of `grant.defer`. The provider or a co-approver is the author.

    until_ms: Unix time, still to come, from which the persons see the exchanges of a deferred
    grant, in place of the time that was in force. reason: every member can read it.
    """

    grant_id: Hash
    until_ms: Natural
    reason: Reason


Status = Literal["requested", "approved", "suspended", "refused", "revoked", "withdrawn"]
Stage = Literal["received", "in-review", "information-asked"]


class GrantEvent(Format, frozen=True):
    """An action on a grant: its author, place and time.

    time_ms: the block's. actor: pseudonymous, as the record says.
    """

    height: Natural
    time_ms: Natural
    department: Identifier
    actor: str


class PendingVersion(Format, frozen=True):
    """A version that waits for its decision.

    request: None for the first version, which is the grant's own. sharing: the dataset's class when
    it was asked for, which sets the time limits. approved_by: sorted. clock_from_ms: start of the
    deciders' time limit; an answer starts it anew, and it does not run while the consumer is asked
    for information. allowed: the request as far as all approvals so far allow it; None if that is
    the whole.
    """

    version: Natural
    request: GrantRequest | None
    sharing: Sharing
    co_approvers: Departments
    stage: Stage
    approved_by: Departments
    asked: GrantEvent
    clock_from_ms: Natural
    allowed: GrantRequest | None = None

    def deciders(self, provider: str) -> tuple[str, ...]:
        """Return every department that has to approve, sorted."""
        return tuple(sorted((provider, *self.co_approvers)))


class Review(Format, frozen=True):
    """The result of an emergency's review."""

    verdict: Literal["justified", "unjustified"]
    findings: Reason
    act: GrantEvent


class Emergency(Format, frozen=True):
    """The part of a grant that only emergencies have.

    confirmed: by the second person. review_due_ms: Unix time; from then on the grant lets nothing
    through without a review; 0 before it is confirmed.
    """

    situation: Reason
    confirmed: GrantEvent | None
    review_due_ms: Natural
    review: Review | None


class Deferral(Format, frozen=True):
    """The newest decision that moved the end of a grant's deferral. until_ms: Unix time."""

    until_ms: Natural
    reason: Reason
    act: GrantEvent


class Suspension(Format, frozen=True):
    """A department's suspension of a grant."""

    reason: Reason
    act: GrantEvent


class Grant(Format, frozen=True):
    """A grant in the state.

    request: the version in force, or the first request if none was ever approved. version: the
    number of that version. versions: how many were asked for. co_approvers: those of the version in
    force. reason: of the status. decided: the act that gave it its status. pending: the version
    that waits. total: by all receipts. before: the part of total that earlier versions used.
    window: number of the newest window of the rate, counted since 1970. in_window: exchanges in
    that window. acknowledged: exchanges that the consumer acknowledged. voided: exchanges whose
    data was not sent, as the provider states. denied: requests that were refused under the grant.
    acts: head of the list `list/acts/` grant id, whose items are the ids of the records that
    changed the grant. receipts: head of the list `list/receipts/` grant id, whose items are record
    id (32 bytes) ‖ number of the line in the record's body (2 bytes). wanted: the request as its
    consumer made it, if the deciders approved a part of it; None if the whole is in force.
    subjects_epoch: of the newest key of its subject tags, 0 before there is one. deferral: None
    while the request's own end of the deferral is in force. also_suspended: the suspensions beside
    that of `reason` and `decided`, the oldest first.
    """

    grant_id: Hash
    consumer: Identifier
    request: GrantRequest
    version: Natural
    versions: Natural
    co_approvers: Departments
    status: Status
    reason: str
    requested: GrantEvent
    decided: GrantEvent
    pending: PendingVersion | None
    emergency: Emergency | None
    total: Counts = Counts()
    before: Counts = Counts()
    window: Natural = 0
    in_window: Natural = 0
    acknowledged: Natural = 0
    voided: Natural = 0
    denied: Natural = 0
    acts: ListHead = EMPTY_LIST
    receipts: ListHead = EMPTY_LIST
    wanted: GrantRequest | None = None
    subjects_epoch: Natural = 0
    deferral: Deferral | None = None
    also_suspended: Annotated[tuple[Suspension, ...], Meta(max_length=CO_APPROVERS_MAX)] = ()

    @property
    def suspensions(self) -> tuple[Suspension, ...]:
        """Every suspension that stands, the oldest first."""
        if self.status != "suspended":
            return ()
        return (Suspension(self.reason, self.decided), *self.also_suspended)

    @property
    def suspended_by(self) -> tuple[str, ...]:
        """The departments that have to resume the grant before it lets anything through."""
        return tuple(each.act.department for each in self.suspensions)

    @property
    def disclosed_from_ms(self) -> int:
        """Unix time from which the persons see its exchanges, or 0 if they see them at once.

        No later record changes it once it has passed.
        """
        if self.deferral is None:
            return self.request.deferred_until_ms
        return self.deferral.until_ms

    @property
    def asked(self) -> GrantRequest:
        """The request that waits for a decision, else the request in force."""
        waits = None if self.pending is None else self.pending.request
        return self.request if waits is None else waits

    @property
    def exchanges(self) -> int:
        """The number of exchanges so far, over all versions."""
        return self.total.exchanges

    @property
    def rows(self) -> int:
        """The number of rows so far, over all versions."""
        return self.total.rows

    @property
    def size_bytes(self) -> int:
        """The size of the content so far in bytes, over all versions."""
        return self.total.size_bytes

    def used(self) -> Counts:
        """Return the part of the limits that the version in force has used."""
        return Counts(
            self.total.exchanges - self.before.exchanges,
            self.total.rows - self.before.rows,
            self.total.size_bytes - self.before.size_bytes,
        )

    def counting(self, more: Counts, receipts: ListHead, *, time_ms: int) -> "Grant":
        """Return the grant after receipts for `more`.

        receipts: new head of their list.
        """
        rate = self.request.limits.rate
        window = 0 if rate is None else time_ms // rate.window_ms
        in_window = self.in_window if window == self.window else 0
        return msgspec.structs.replace(
            self,
            total=self.total.plus(more),
            window=window,
            in_window=0 if rate is None else in_window + more.exchanges,
            receipts=receipts,
        )


_GRANT: Decoder[Grant] = Decoder(Grant, what="grant", bytes_max=128 * 1024, remembered=64)


def parse_grant(value: bytes) -> Grant:
    """Read a grant from its state value. Raises Malformed."""
    decoded = _GRANT.decode(value)
    checked_head(decoded.acts)
    checked_head(decoded.receipts)
    return decoded


def grant(view: View, grant_id: bytes) -> Grant | None:
    """Return a grant of any status, or None if there is none."""
    return read(view, grant_key(grant_id), _GRANT)


def tags_key(view: View, grant_id: bytes, epoch: int) -> bytes | None:
    """Return the public key of a grant's tags in an epoch, or None if there was no such epoch."""
    return view.get(subjects_key(grant_id, epoch))


def put_grant(context: Context, value: Grant) -> None:
    """Store a grant in the state."""
    context.state.put_value(grant_key(value.grant_id), value)


def narrowed(request: GrantRequest, part: PartialApproval) -> GrantRequest | str:
    """Return what both a request and a part allow, or explain why nothing is left.

    No validity that has ended is refused here.
    """
    fields = tuple(name for name in request.fields if name in part.fields)
    if not fields:
        return f"no field is in both {', '.join(request.fields)} and {', '.join(part.fields)}"
    limits = request.limits.shared(part.limits)
    if isinstance(limits, str):
        return limits
    return msgspec.structs.replace(
        request,
        fields=fields,
        valid_until_ms=min(request.valid_until_ms, part.valid_until_ms),
        limits=limits,
        onward=request.onward and part.onward,
    )


def beyond_request(request: GrantRequest, part: PartialApproval) -> str | None:
    """Explain which of a part's rights was not requested. Returns None if all were."""
    extra = sorted(set(part.fields) - set(request.fields))
    if extra:
        return f"{', '.join(extra)} was not requested"
    if list(part.fields) != sorted(set(part.fields)):
        return "the fields are not sorted, each once"
    if part.valid_until_ms > request.valid_until_ms:
        return f"the request ends at {moment(request.valid_until_ms)}"
    if part.onward and not request.onward:
        return "sharing further was not requested"
    limits = request.limits.shared(part.limits)
    if isinstance(limits, str):
        return limits
    wider = [name for name in Limits.__struct_fields__ if _differ(name, limits, part.limits)]
    return f"{', '.join(wider)}: wider than requested" if wider else None


def _differ(name: str, first: Limits, second: Limits) -> bool:
    return bool(getattr(first, name) != getattr(second, name))


def standing(view: View, value: Grant, *, time_ms: int) -> Refusal | None:
    """Explain why the grant allows no exchange at `time_ms`. Returns None if it allows one.

    The limits on amounts and rate are checked by `exhausted`.
    """
    hours = value.request.limits.hours
    refusal = own_standing(value, time_ms=time_ms)
    if refusal is not None:
        return refusal
    if hours is not None and not hours.contain(time_ms):
        return Refusal(
            "outside-hours",
            f"grant {value.grant_id.hex()[:16]}… allows exchanges {hours}",
        )
    return _offered(view, value, time_ms=time_ms, derivations=DERIVATIONS_MAX)


def own_standing(value: Grant, *, time_ms: int) -> Refusal | None:
    """Explain why the grant by itself allows no exchange at `time_ms`. Returns None if it may.

    Hours, limits, the dataset and the departments are not checked here.
    """
    name = value.grant_id.hex()[:16]
    match value.status:
        case "requested" | "refused":
            return Refusal("grant-not-active", f"grant {name}… is {value.status}")
        case "suspended":
            return Refusal("grant-suspended", f"grant {name}… by {', '.join(value.suspended_by)}")
        case "revoked":
            return Refusal("grant-revoked", f"grant {name}… at height {value.decided.height}")
        case "withdrawn":
            return Refusal("grant-withdrawn", f"grant {name}… at height {value.decided.height}")
    request = value.request
    if time_ms < request.valid_from_ms:
        start = moment(request.valid_from_ms)
        return Refusal("grant-not-started", f"grant {name}… starts at {start}")
    if time_ms >= request.valid_until_ms:
        end = moment(request.valid_until_ms)
        return Refusal("grant-expired", f"grant {name}… ended at {end}")
    emergency = value.emergency
    if emergency is not None and emergency.review is None and time_ms >= emergency.review_due_ms:
        due = moment(emergency.review_due_ms)
        return Refusal("review-missing", f"emergency {name}… was to be reviewed by {due}")
    return None


def ended(view: View, value: Grant, *, time_ms: int) -> Refusal | None:
    """Explain why the grant allows no exchange at `time_ms`, without regard to its hours.

    Returns None if it may allow one. Reads only the dataset and both departments, so that a proof
    needs no more.
    """
    name = value.grant_id.hex()[:16]
    return (
        own_standing(value, time_ms=time_ms)
        or value.request.limits.beyond(value.used(), Counts(1), name=name)
        or _parties(view, value, dataset(view, value.request.provider, value.request.dataset))
    )


def _parties(view: View, value: Grant, offered: Dataset | None) -> Refusal | None:
    """Explain why the dataset or a department allows no exchange, or return None."""
    request = value.request
    if offered is None or offered.status == "withdrawn":
        return Refusal("dataset-withdrawn", f"{request.provider}/{request.dataset}")
    return out_of_force(view, request.provider) or out_of_force(view, value.consumer)


def _offered(view: View, value: Grant, *, time_ms: int, derivations: int) -> Refusal | None:
    """Explain why the dataset may not be read now, or return None.

    It may not if it is withdrawn, if a party is out of force, or if it was derived under a grant to
    which one of these reasons applies.
    """
    request = value.request
    offered = dataset(view, request.provider, request.dataset)
    refusal = _parties(view, value, offered)
    if refusal is not None:
        return refusal
    assert offered is not None, "its parties were found in order"
    for grant_id in offered.offer.derived_from:
        where = f"{request.provider}/{request.dataset}"
        origin = grant(view, grant_id)
        if origin is None or derivations == 0:
            return Refusal("origin-ended", f"{where} under grant {grant_id.hex()[:16]}…")
        refusal = own_standing(origin, time_ms=time_ms) or _offered(
            view, origin, time_ms=time_ms, derivations=derivations - 1
        )
        if refusal is not None:
            return Refusal("origin-ended", f"{where} under {refusal.detail}")
        if not origin.request.onward:
            return Refusal("origin-ended", f"{where}: an amendment ended onward sharing")
    return None


def exhausted(value: Grant, more: Counts, *, time_ms: int) -> Refusal | None:
    """Explain why `more` exceeds the grant's limits at `time_ms`. Returns None if it does not."""
    limits = value.request.limits
    name = value.grant_id.hex()[:16]
    refusal = limits.beyond(value.used(), more, name=name)
    if refusal is not None or limits.rate is None:
        return refusal
    window = time_ms // limits.rate.window_ms
    in_window = value.in_window if window == value.window else 0
    if in_window + more.exchanges > limits.rate.exchanges:
        following = moment((window + 1) * limits.rate.window_ms)
        return Refusal(
            "rate-exceeded",
            f"grant {name}… allows {limits.rate.exchanges} until {following}",
        )
    return None


def due_ms(view: View, pending: PendingVersion) -> int | None:
    """Return the time by which the deciders have to act, or None while they wait for the consumer.

    A request that is not accepted for review yet has the shorter of two limits.
    """
    if pending.stage == "information-asked":
        return None
    step = "accept" if pending.stage == "received" else "decide"
    value = view.get(setting_key(f"{step}-days-{pending.sharing}"))
    assert value is not None, "genesis sets each time limit"
    days = int.from_bytes(value, "big")
    return working_days(view).deadline_ms(from_ms=pending.clock_from_ms, days=days)


class NextAction(NamedTuple):
    """The next action on a grant, and the departments that have to take it.

    departments: sorted. Each has to act if the action is `decide`, otherwise one of them. due_ms:
    the deadline; None if there is none.
    """

    departments: tuple[str, ...]
    action: Literal["decide", "answer", "confirm", "review"]
    due_ms: int | None


def turn(view: View, value: Grant, *, time_ms: int) -> NextAction | None:
    """Return the action that the grant waits for, or None if it waits for none."""
    pending, emergency = value.pending, value.emergency
    if pending is not None:
        if pending.stage == "information-asked":
            return NextAction((value.consumer,), "answer", None)
        deciders = pending.deciders(value.request.provider)
        left = tuple(each for each in deciders if each not in pending.approved_by)
        return NextAction(left, "decide", due_ms(view, pending))
    if emergency is None:
        return None
    others = tuple(sorted((value.request.provider, *value.co_approvers)))
    if emergency.confirmed is None:
        lapse_ms = view.get(setting_key("emergency-confirm-ms"))
        assert lapse_ms is not None, "genesis sets it"
        due = value.requested.time_ms + int.from_bytes(lapse_ms, "big")
        waits = value.status == "requested" and time_ms < due
        return NextAction(others, "confirm", due) if waits else None
    return (
        NextAction(others, "review", emergency.review_due_ms) if emergency.review is None else None
    )


def overdue(view: View, value: Grant, *, time_ms: int) -> bool:
    """Return True if the deciders are late with a waiting version.

    This is computed, never stored.
    """
    if value.pending is None or value.status not in ("requested", "approved", "suspended"):
        return False
    due = due_ms(view, value.pending)
    return due is not None and time_ms >= due
