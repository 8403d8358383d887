"""Emergency grants: given fast, and therefore narrow, short, and reviewed afterwards.

    emergency.start ── emergency.confirm ──> approved ── emergency.review ──> justified
     (consumer)         (another department's            │                └─> unjustified: revoked
                         official: provider or           └─ no review in time: nothing goes
                         co-approver)                       through, until it is reviewed

Two people of two departments start one. Co-approvals and time limits of ordinary requests do not
apply. Consortium settings limit the request, and queries on data about persons must name them. A
department cannot start another emergency while the review of an earlier one is overdue. Then any
other department may review it, because provider and co-approvers may have left. Such a review ends
the grant. Emergencies have a list of their own, so that they are easy to find.
"""

from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from contracts.catalogue import dataset
from contracts.grant_lifecycle import act_of, enter, may_stop, move, new_grant, own_approval, settle
from contracts.grants import Emergency, GrantRequest, Reason, Review, grant
from contracts.refusals import Refusal, moment
from contracts.state import Context, View, emergencies_key, emergencies_list
from ledger.codec import Decoder, Format, encode
from ledger.types import Hash, Natural

UNREVIEWED_MAX = 16
"""Limit of a department's emergencies that wait for their confirmation or review."""


class EmergencyStart(Format, frozen=True):
    """Body of `emergency.start`. The author is the consumer. The record's id is the grant's.

    situation: what has happened.
    """

    request: GrantRequest
    situation: Reason


class EmergencyConfirm(Format, frozen=True):
    """Body of `emergency.confirm`. The author is the provider or a co-approver of the dataset."""

    grant_id: Hash


class EmergencyReview(Format, frozen=True):
    """Body of `emergency.review`. The author is the provider or a co-approver of the dataset.

    Once the review is overdue, the author may be any department that cannot sign for the consumer.
    """

    grant_id: Hash
    verdict: Literal["justified", "unjustified"]
    findings: Reason


class Unreviewed(Format, frozen=True):
    """A department's confirmed emergencies without a review.

    grants: grant id, and when its review is due; sorted.
    """

    grants: Annotated[tuple[tuple[Hash, Natural], ...], Meta(max_length=UNREVIEWED_MAX)]


_UNREVIEWED: Decoder[Unreviewed] = Decoder(Unreviewed, what="unreviewed", bytes_max=4096)


def unreviewed(view: View, consumer: str) -> Unreviewed:
    """Return the department's emergencies that wait for their review."""
    value = view.get(emergencies_key(consumer))
    return Unreviewed(()) if value is None else _UNREVIEWED.decode(value)


def start(context: Context, body: EmergencyStart) -> Refusal | None:
    """Declare an emergency.

    The grant lets nothing through before another department confirms it.
    """
    waiting = unreviewed(context.state, context.department).grants
    late = [grant_id for grant_id, due_ms in waiting if context.time_ms >= due_ms]
    if late:
        return Refusal("review-missing", f"emergency {late[0].hex()[:16]}…")
    fault = _too_wide(context, body.request)
    if fault is not None:
        return Refusal("emergency-too-wide", fault)
    emergency = Emergency(body.situation, None, 0, None)
    asked = new_grant(context, body.request, emergency=emergency)
    if isinstance(asked, Refusal):
        return asked
    enter(context, asked)
    context.state.append(emergencies_list(), [asked.grant_id])
    return None


def confirm(context: Context, body: EmergencyConfirm) -> Refusal | None:
    """Confirm an emergency, as a second official of another department.

    This activates the grant.
    """
    known = grant(context.state, body.grant_id)
    if known is None:
        return Refusal("unknown-grant", body.grant_id.hex())
    if known.emergency is None:
        return Refusal("no-emergency", "the grant is an ordinary one")
    refusal = may_stop(known, context.department) or own_approval(context, known)
    if refusal is not None:
        return refusal
    if known.status != "requested":
        return Refusal("already-decided", f"the grant is {known.status}")
    if context.time_ms >= known.requested.time_ms + context.setting("emergency-confirm-ms"):
        return Refusal("emergency-lapsed", f"it was declared at {moment(known.requested.time_ms)}")
    waiting = unreviewed(context.state, known.consumer).grants
    if len(waiting) >= UNREVIEWED_MAX:
        return Refusal("review-missing", f"{known.consumer} has {len(waiting)} without a review")
    act = act_of(context)
    due_ms = context.time_ms + context.setting("emergency-review-ms")
    emergency = msgspec.structs.replace(known.emergency, confirmed=act, review_due_ms=due_ms)
    confirmed = msgspec.structs.replace(known, status="approved", decided=act, emergency=emergency)
    move(context, confirmed)
    waits = Unreviewed(tuple(sorted((*waiting, (known.grant_id, due_ms)))))
    context.state.put(emergencies_key(known.consumer), encode(waits))
    return None


def review(context: Context, body: EmergencyReview) -> Refusal | None:
    """Review an emergency, as another department than the consumer.

    An unjustified grant ends. So does one that neither the provider nor a co-approver reviewed.
    """
    known = grant(context.state, body.grant_id)
    if known is None:
        return Refusal("unknown-grant", body.grant_id.hex())
    emergency = known.emergency
    if emergency is None:
        return Refusal("no-emergency", "the grant is an ordinary one")
    late = emergency.confirmed is not None and context.time_ms >= emergency.review_due_ms
    stranger = may_stop(known, context.department)
    refusal = (None if late else stranger) or own_approval(context, known)
    if refusal is not None:
        return refusal
    if emergency.confirmed is None or emergency.review is not None:
        what = "not confirmed" if emergency.confirmed is None else "reviewed"
        return Refusal("already-decided", f"the emergency is {what}")
    act = act_of(context)
    reviewed = msgspec.structs.replace(emergency, review=Review(body.verdict, body.findings, act))
    moved = msgspec.structs.replace(known, emergency=reviewed)
    ends = body.verdict == "unjustified" or stranger is not None
    if ends and known.status in ("approved", "suspended"):
        settle(context, moved, "revoked", body.findings)
    else:
        move(context, moved)
    waiting = unreviewed(context.state, known.consumer).grants
    left = Unreviewed(tuple(each for each in waiting if each[0] != known.grant_id))
    context.state.put(emergencies_key(known.consumer), encode(left))
    return None


def _too_wide(context: Context, body: GrantRequest) -> str | None:
    """Explain which limit of emergencies the request exceeds. Returns None if it exceeds none."""
    fields_max = context.setting("emergency-fields-max")
    exchanges_max = context.setting("emergency-exchanges-max")
    longest_ms = context.setting("emergency-validity-max-ms")
    limits = body.limits
    if len(body.fields) > fields_max:
        return f"{len(body.fields)} fields of at most {fields_max}"
    if not 0 < limits.exchanges_max <= exchanges_max:
        return f"it has to allow 1 to {exchanges_max} exchanges"
    if body.valid_until_ms > context.time_ms + longest_ms:
        return f"it has to end by {moment(context.time_ms + longest_ms)}"
    offered = dataset(context.state, body.provider, body.dataset)
    if offered is not None and offered.subject_field is not None and not limits.subjects_named:
        return "its queries have to name their subjects"
    if body.onward:
        return "it cannot be shared onward"
    if body.disclosure == "deferred":
        return "the persons see its exchanges at once"
    return None
