"""Emergency (break-glass) grants: approved quickly, narrow, short-lived and reviewed afterwards.

    emergency.start ── emergency.confirm ──> approved ──> ended ── emergency.review ──> justified
     (consumer)         (provider)              └───────────┴───── emergency.review ──> unjustified

Only the provider confirms an emergency. The co-approvals and deadlines of ordinary requests do not
apply. Consortium settings limit the request, and queries on personal data must specify their data
subjects. Emergencies are kept in a separate list so that they are easy to find.

An emergency bypasses the dataset's co-approvers, so one of them reviews it, or the provider if
there is none. The verdict `unjustified` is possible at any time after the confirmation, and revokes
the grant. The verdict `justified` covers all use, so it is possible only after the grant has
expired or was revoked or withdrawn. The review's deadline counts from that end.

A department cannot start another emergency while the review of an earlier one is overdue. An
overdue review may be done by any other department, because the reviewers may have left.
"""

from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from contracts.catalogue import get_dataset
from contracts.grant_lifecycle import (
    build_grant,
    current_event,
    find_self_approval_refusal,
    find_sharing_refusal,
    insert_grant,
    set_status,
    update_grant,
)
from contracts.grants import (
    Emergency,
    GrantRequest,
    Reason,
    Review,
    get_emergency_reviewers,
    get_grant,
    needs_consent,
)
from contracts.policy_pauses import record_status_change
from contracts.refusals import Refusal
from contracts.services import USE_HTTP_TABLE
from contracts.state import Context, View, emergencies_key, emergencies_list
from ledger.codec import Decoder, Format, encode
from ledger.timestamps import format_time
from ledger.types import Hash

UNREVIEWED_MAX = 16
"""Maximum number of confirmed emergencies per department that await review."""


class EmergencyStart(Format, frozen=True):
    """Body of `emergency.start`. The author is the consumer. The record id becomes the grant id.

    Attributes:
        situation: A description of the emergency.
    """

    request: GrantRequest
    situation: Reason


class EmergencyConfirm(Format, frozen=True):
    """Body of `emergency.confirm`. The author is the provider."""

    grant_id: Hash


class EmergencyReview(Format, frozen=True):
    """Body of `emergency.review`. The author is a co-approver, or the provider if there is none.

    Once the review is overdue, the author may be any department that cannot sign for the consumer.
    """

    grant_id: Hash
    verdict: Literal["justified", "unjustified"]
    findings: Reason


class UnreviewedEmergencies(Format, frozen=True):
    """A department's confirmed emergencies that await review.

    Attributes:
        grants: Their grant ids, sorted.
    """

    grants: Annotated[tuple[Hash, ...], Meta(max_length=UNREVIEWED_MAX)]


_UNREVIEWED: Decoder[UnreviewedEmergencies] = Decoder(
    UnreviewedEmergencies, what="unreviewed", bytes_max=4096
)


def get_unreviewed(view: View, consumer: str) -> UnreviewedEmergencies:
    """Return a department's emergencies that await review."""
    value = view.get(emergencies_key(consumer))
    return UnreviewedEmergencies(()) if value is None else _UNREVIEWED.decode(value)


def start(context: Context, body: EmergencyStart) -> Refusal | None:
    """Declare an emergency. The grant allows no exchange until the provider confirms it."""
    for grant_id in get_unreviewed(context.state, context.department).grants:
        earlier = get_grant(context.state, grant_id)
        assert earlier is not None and earlier.emergency is not None, "only emergencies are listed"
        if context.time_ms >= earlier.emergency.review_due_ms:
            return Refusal("review-missing", f"emergency {grant_id.hex()[:16]}…")
    violation = _find_exceeded_limit(context, body.request)
    if violation is not None:
        return Refusal("emergency-too-broad", violation)
    emergency = Emergency(body.situation, None, 0, None)
    requested = build_grant(context, body.request, emergency=emergency)
    if isinstance(requested, Refusal):
        return requested
    dataset = get_dataset(context.state, body.request.provider, body.request.dataset)
    if dataset is not None and needs_consent(context.state, body.request, dataset):
        return Refusal("consent-not-applicable", "consent cannot cover an emergency")
    insert_grant(context, requested)
    context.state.append(emergencies_list(), [requested.grant_id])
    return None


def confirm(context: Context, body: EmergencyConfirm) -> Refusal | None:
    """Confirm an emergency as the provider, which activates the grant."""
    grant = get_grant(context.state, body.grant_id)
    if grant is None:
        return Refusal("unknown-grant", body.grant_id.hex())
    if grant.emergency is None:
        return Refusal("not-an-emergency", "this is an ordinary grant")
    if context.department != grant.request.provider:
        return Refusal("not-the-provider", f"only {grant.request.provider} confirms this emergency")
    if grant.status != "requested":
        return Refusal("already-decided", f"the grant is {grant.status}")
    if context.time_ms >= grant.requested.time_ms + context.setting("emergency-confirm-ms"):
        return Refusal(
            "emergency-expired", f"it was declared at {format_time(grant.requested.time_ms)}"
        )
    refusal = find_sharing_refusal(context.state, grant.request)
    if refusal is not None:
        return refusal
    awaiting_review = get_unreviewed(context.state, grant.consumer).grants
    if len(awaiting_review) >= UNREVIEWED_MAX:
        return Refusal(
            "review-missing", f"{grant.consumer} has {len(awaiting_review)} unreviewed emergencies"
        )
    event = current_event(context)
    due_ms = max(grant.end_ms, context.time_ms) + context.setting("emergency-review-ms")
    emergency = msgspec.structs.replace(grant.emergency, confirmed=event, review_due_ms=due_ms)
    confirmed = msgspec.structs.replace(
        grant, status="approved", decided=event, emergency=emergency
    )
    update_grant(context, confirmed)
    updated = UnreviewedEmergencies(tuple(sorted((*awaiting_review, grant.grant_id))))
    context.state.put(emergencies_key(grant.consumer), encode(updated))
    return None


def review(context: Context, body: EmergencyReview) -> Refusal | None:
    """Review an emergency. The verdict `unjustified` revokes the grant."""
    grant = get_grant(context.state, body.grant_id)
    if grant is None:
        return Refusal("unknown-grant", body.grant_id.hex())
    emergency = grant.emergency
    if emergency is None:
        return Refusal("not-an-emergency", "this is an ordinary grant")
    is_overdue = emergency.confirmed is not None and context.time_ms >= emergency.review_due_ms
    reviewers = get_emergency_reviewers(context.state, grant)
    if context.department not in reviewers and not is_overdue:
        return Refusal("not-the-provider", f"{' or '.join(reviewers)} reviews this emergency")
    refusal = find_self_approval_refusal(context, grant)
    if refusal is not None:
        return refusal
    if emergency.confirmed is None or emergency.review is not None:
        status = "not confirmed" if emergency.confirmed is None else "reviewed"
        return Refusal("already-decided", f"the emergency is {status}")
    if body.verdict == "justified" and context.time_ms < grant.end_ms:
        return Refusal("emergency-not-ended", f"it lasts until {format_time(grant.end_ms)}")
    event = current_event(context)
    reviewed = msgspec.structs.replace(emergency, review=Review(body.verdict, body.findings, event))
    updated = msgspec.structs.replace(grant, emergency=reviewed)
    if body.verdict == "justified":
        update_grant(context, updated)
    elif grant.status in ("approved", "suspended"):
        set_status(context, updated, "revoked", body.findings)
    else:
        record_status_change(context, grant, "revoked")  # even if it was withdrawn
        update_grant(context, updated)
    awaiting_review = get_unreviewed(context.state, grant.consumer).grants
    remaining = UnreviewedEmergencies(
        tuple(grant_id for grant_id in awaiting_review if grant_id != grant.grant_id)
    )
    context.state.put(emergencies_key(grant.consumer), encode(remaining))
    return None


def _find_exceeded_limit(context: Context, body: GrantRequest) -> str | None:
    """Describe the emergency limit that a request exceeds, or return None."""
    fields_max = context.setting("emergency-fields-max")
    exchanges_max = context.setting("emergency-exchanges-max")
    validity_max_ms = context.setting("emergency-validity-max-ms")
    limits = body.limits
    if len(body.revealed_fields) > fields_max:
        return f"{len(body.revealed_fields)} fields requested, at most {fields_max} allowed"
    if not 0 < limits.exchanges_max <= exchanges_max:
        return f"it must be limited to between 1 and {exchanges_max} exchanges"
    if body.valid_until_ms > context.time_ms + validity_max_ms:
        return f"it must expire by {format_time(context.time_ms + validity_max_ms)}"
    dataset = get_dataset(context.state, body.provider, body.dataset)
    if dataset is not None and dataset.subject_field is not None and body.modes != ("lookup",):
        detail = "it must allow only lookups, which name their data subjects"
        return f"{detail}, and a service has none. {USE_HTTP_TABLE}" if dataset.service else detail
    if body.onward:
        return "it cannot allow onward sharing"
    if body.disclosure == "deferred":
        return "disclosure to data subjects cannot be deferred"
    return None
