"""Contracts that change a grant's status. `contracts.grants` has the state diagram.

Most public functions handle one record kind and return a refusal or None. The *approvers* are the
provider and the dataset's co-approvers. A decision on a pending version specifies the version
number, so that nobody approves terms that they have not read. A record that suspends or ends the
whole grant specifies only the grant.
"""

from collections import Counter

import msgspec

from contracts.access_modes import find_requested_modes_refusal
from contracts.application_grants import index_grant
from contracts.catalogue import ACCESS_LOG_DATASET, Dataset, get_dataset, has_resident_subject
from contracts.consortium import (
    find_retired_department_refusal,
    have_common_signer,
    is_retired,
)
from contracts.grants import (
    DISCLOSURE_FIELDS,
    Deferral,
    Emergency,
    Grant,
    GrantAccept,
    GrantAmend,
    GrantApprove,
    GrantDecision,
    GrantDefer,
    GrantEvent,
    GrantReply,
    GrantRequest,
    PendingVersion,
    Stage,
    Status,
    Suspension,
    derive_coverage,
    find_excess,
    find_legal_basis_refusal,
    find_provider_refusal,
    get_approvers,
    get_grant,
    intersect_approval,
    is_narrowing,
    put_grant,
)
from contracts.limits import Limits
from contracts.periods import get_margin_ms, record_deferral
from contracts.policy_pauses import predates_pause, record_approval, record_status_change
from contracts.refusals import Refusal
from contracts.row_filters import InvalidRowFilter, find_row_filter_error, normalize_row_filter
from contracts.services import USE_HTTP_TABLE
from contracts.state import (
    Context,
    View,
    consumer_grants_list,
    dataset_key,
    grant_events_list,
    grants_list,
    policy_key,
)
from contracts.vocabularies import find_vocabulary_refusal
from ledger.codec import encode
from ledger.timestamps import format_time


def current_event(context: Context) -> GrantEvent:
    """Return the author, height and time of the current record."""
    return GrantEvent(context.height, context.time_ms, context.department, context.actor)


def update_grant(context: Context, grant: Grant) -> None:
    """Store a changed grant and append the current record to its event list."""
    head = context.state.append_embedded(
        grant_events_list(grant.grant_id), grant.events, context.record_id
    )
    _count_fields(context, grant)
    index_grant(context, grant)
    put_grant(context, msgspec.structs.replace(grant, events=head))


def _count_fields(context: Context, grant: Grant) -> None:
    """Update `Dataset.pinned` and `Dataset.in_use` for a grant that is about to be stored."""
    provider, name = grant.request.provider, grant.request.dataset
    dataset = get_dataset(context.state, provider, name)
    assert dataset is not None, "datasets are never deleted"
    stored = get_grant(context.state, grant.grant_id)
    pinned, in_use = Counter(dict(dataset.pinned)), Counter(dict(dataset.in_use))
    for version, step in ((stored, -1), (grant, 1)):
        if version is None:
            continue
        if dataset.service is not None:
            pinned.update(dict.fromkeys(version.fields_in_use, step))
        else:
            filtered = [each.field for terms in version.open_terms for each in terms.row_filter]
            pinned.update(dict.fromkeys(filtered, step))
            in_use.update(dict.fromkeys(version.fields_in_use, step))
    updated = msgspec.structs.replace(
        dataset, pinned=_list_counts(pinned), in_use=_list_counts(in_use)
    )
    if updated != dataset:
        context.state.put(dataset_key(provider, name), encode(updated))


def _list_counts(counts: Counter[str]) -> tuple[tuple[str, int], ...]:
    return tuple(sorted((name, count) for name, count in counts.items() if count))


def request(context: Context, body: GrantRequest) -> Refusal | None:
    """Request a grant. The author becomes its consumer."""
    created = build_grant(context, body, emergency=None)
    if isinstance(created, Refusal):
        return created
    insert_grant(context, created)
    return None


def build_grant(
    context: Context, body: GrantRequest, *, emergency: Emergency | None
) -> Grant | Refusal:
    """Validate an initial request and build the grant.

    An emergency grant has no pending version, because it bypasses the ordinary approval process.
    """
    dataset = _evaluate_request(context, body, amended=None)
    if isinstance(dataset, Refusal):
        return dataset
    pending = None if emergency is not None else _build_pending(context, None, dataset, version=1)
    if isinstance(pending, Refusal):
        return pending
    event = current_event(context)
    return Grant(
        grant_id=context.record_id,
        consumer=context.department,
        request=body,
        version=1,
        versions=1,
        co_approvers=dataset.offer.co_approvers,
        status="requested",
        reason="",
        requested=event,
        decided=event,
        pending=pending,
        emergency=emergency,
        coverage=derive_coverage(dataset, body.fields),
        margin_ms=get_margin_ms(context.state) if body.disclosure == "deferred" else 0,
    )


def insert_grant(context: Context, grant: Grant) -> None:
    """Store a new grant and add it to the lists of its dataset and its consumer."""
    update_grant(context, grant)
    terms = grant.request
    context.state.append(grants_list(terms.provider, terms.dataset), [grant.grant_id])
    consumer_list = consumer_grants_list(grant.consumer, terms.provider, terms.dataset)
    context.state.append(consumer_list, [grant.grant_id])


def amend(context: Context, body: GrantAmend) -> Refusal | None:
    """Request a new version of a grant. The author must be the consumer.

    The version replaces the current one as soon as it is approved, so it may not start in the
    future.
    """
    grant = _get_consumer_grant(context, body.grant_id)
    if isinstance(grant, Refusal):
        return grant
    amendment = body.request
    refusal = _find_fixed_terms_refusal(grant.request, amendment)
    if refusal is not None:
        return refusal
    if grant.status not in ("approved", "suspended") or grant.emergency is not None:
        status = "an emergency" if grant.emergency is not None else grant.status
        return Refusal("already-decided", f"the grant is {status}")
    if grant.pending is not None:
        return Refusal("already-pending", f"version {grant.pending.version} is awaiting a decision")
    if amendment.valid_from_ms > context.time_ms + context.setting("record-skew-ms"):
        start = format_time(amendment.valid_from_ms)
        return Refusal("invalid-validity", f"it starts at {start}, which is in the future")
    dataset = _evaluate_request(context, amendment, amended=grant)
    if isinstance(dataset, Refusal):
        return dataset
    version = grant.versions + 1
    pending = _build_pending(context, amendment, dataset, version=version)
    if isinstance(pending, Refusal):
        return pending
    update_grant(context, msgspec.structs.replace(grant, versions=version, pending=pending))
    return None


def _find_fixed_terms_refusal(current: GrantRequest, amendment: GrantRequest) -> Refusal | None:
    """Return a refusal if an amendment changes a term that a grant keeps for life."""
    if amendment.dataset_name != current.dataset_name:
        return Refusal("dataset-mismatch", amendment.dataset_name)
    if amendment.purpose != current.purpose:
        return Refusal("purpose-mismatch", f"the grant is for {current.purpose}")
    if amendment.legal_basis != current.legal_basis:
        return Refusal("legal-basis-mismatch", f"the grant's legal basis is {current.legal_basis}")
    if any(getattr(amendment, name) != getattr(current, name) for name in DISCLOSURE_FIELDS):
        detail = f"it is {_describe_disclosure(current)}, not {_describe_disclosure(amendment)}"
        return Refusal("disclosure-mismatch", detail)
    return None


def accept(context: Context, body: GrantAccept) -> Refusal | None:
    """Start reviewing the pending version. The author must be the provider."""
    result = _get_pending(context, body.grant_id, body.version, ("received",))
    if isinstance(result, Refusal):
        return result
    grant, pending = result
    if grant.request.provider != context.department:
        return Refusal("not-the-provider", f"{grant.request.provider} provides this grant's data")
    _set_stage(context, grant, pending, "in-review")
    return None


def ask(context: Context, body: GrantReply) -> Refusal | None:
    """Ask the consumer for more information, which pauses the approvers' deadline."""
    result = _get_pending_for_approver(
        context, body.grant_id, body.version, ("received", "in-review")
    )
    if isinstance(result, Refusal):
        return result
    grant, pending = result
    _set_stage(context, grant, pending, "information-asked")
    return None


def answer(context: Context, body: GrantReply) -> Refusal | None:
    """Answer an approver's question as the consumer, which restarts the approvers' deadline."""
    result = _get_pending_for_consumer(context, body, ("information-asked",))
    if isinstance(result, Refusal):
        return result
    grant, pending = result
    restarted = msgspec.structs.replace(pending, clock_from_ms=context.time_ms)
    _set_stage(context, grant, restarted, "in-review")
    return None


def approve(context: Context, body: GrantApprove) -> Refusal | None:
    """Record an approver's full or partial approval of the pending version.

    The last approval makes the version current. The grant then allows the intersection of all
    approvals.
    """
    result = _get_pending_for_approver(
        context, body.grant_id, body.version, ("received", "in-review")
    )
    if isinstance(result, Refusal):
        return result
    grant, pending = result
    approvers = get_approvers(context.state, grant)
    undecided = set(approvers) - set(pending.approved_by)
    if undecided and context.department not in undecided:
        return Refusal("already-decided", f"{context.department} has already approved")
    refusal = find_self_approval_refusal(context, grant) or find_sharing_refusal(
        context.state, grant.latest_request
    )
    if refusal is not None:
        return refusal
    if grant.status == "suspended":
        return Refusal("grant-suspended", "resume it before approving another version")
    allowed = _intersect_approvals(context, grant, pending, body)
    if isinstance(allowed, Refusal):
        return allowed
    if allowed.valid_until_ms <= context.time_ms:
        return _expired_refusal(allowed, context.time_ms)
    partial = None if allowed == grant.latest_request else allowed
    undecided.discard(context.department)
    if not undecided and _must_provider_approve_again(context, grant):
        undecided.add(grant.request.provider)
    if undecided:
        approved_by = tuple(name for name in approvers if name not in undecided)
        updated = msgspec.structs.replace(pending, approved_by=approved_by, allowed=partial)
        _set_stage(context, grant, updated, "in-review")
        return None
    approved = msgspec.structs.replace(
        grant,
        request=allowed,
        earlier_terms=None if grant.status == "requested" else grant.lifetime_terms,
        original_request=None if partial is None else grant.latest_request,
        version=pending.version,
        co_approvers=tuple(name for name in approvers if name != grant.request.provider),
        status="approved",
        reason="",
        decided=current_event(context),
        pending=None,
        before=grant.total,
        window=0,
        in_window=0,
    )
    record_approval(context, grant)
    update_grant(context, _with_coverage(context.state, approved))
    return None


def _with_coverage(view: View, grant: Grant) -> Grant:
    """Derive the coverage from all approved versions, so that no amendment hides an access."""
    dataset = get_dataset(view, grant.request.provider, grant.request.dataset)
    assert dataset is not None, "datasets are never deleted"
    coverage = derive_coverage(dataset, grant.lifetime_terms.fields)
    return msgspec.structs.replace(grant, coverage=coverage)


def _must_provider_approve_again(context: Context, grant: Grant) -> bool:
    """Return True if the provider's approval may be a policy's, from before a pause."""
    provider = grant.request.provider
    return (
        context.department != provider
        and context.state.get(policy_key(provider, grant.request.dataset)) is not None
        and predates_pause(context.state, grant)
    )


def _intersect_approvals(
    context: Context, grant: Grant, pending: PendingVersion, body: GrantApprove
) -> GrantRequest | Refusal:
    """Return the intersection of this approval and all earlier ones, or a refusal."""
    approved_so_far = pending.allowed or grant.latest_request
    if body.part is None:
        return approved_so_far
    dataset = get_dataset(context.state, grant.request.provider, grant.request.dataset)
    assert dataset is not None, "datasets are never deleted"
    problem = _find_invalid_limit(body.part.limits, dataset)
    if problem is not None:
        return Refusal("invalid-limits", problem)
    problem = find_row_filter_error(body.part.row_filter, dataset)
    if problem is not None:
        return Refusal("invalid-row-filter", problem)
    excess = find_excess(grant.latest_request, body.part)
    if excess is not None:
        return Refusal("exceeds-request", excess)
    intersection = intersect_approval(approved_so_far, body.part)
    if isinstance(intersection, str):
        return Refusal("approvals-disjoint", intersection)
    try:
        row_filter = normalize_row_filter(intersection.row_filter, dataset)
    except InvalidRowFilter as error:
        return Refusal("approvals-disjoint", f"row filter: {error}")
    intersection = msgspec.structs.replace(intersection, row_filter=row_filter)
    if intersection.valid_until_ms <= intersection.valid_from_ms:
        return Refusal(
            "approvals-disjoint",
            f"it would end before its start at {format_time(intersection.valid_from_ms)}",
        )
    return (
        find_requested_modes_refusal(intersection, dataset)
        or _find_hidden_persons_refusal(intersection, dataset)
        or intersection
    )


def refuse(context: Context, body: GrantReply) -> Refusal | None:
    """Refuse the pending version as an approver. The current version is unaffected.

    The provider can also refuse an emergency that it has not confirmed. Otherwise only the consumer
    could close it, and its fields could not be removed.
    """
    grant = get_grant(context.state, body.grant_id)
    if grant is not None and _may_refuse_emergency(context, grant, body.version):
        set_status(context, grant, "refused", body.reason)
        return None
    any_stage: tuple[Stage, ...] = ("received", "in-review", "information-asked")
    result = _get_pending_for_approver(context, body.grant_id, body.version, any_stage)
    if isinstance(result, Refusal):
        return result
    _discard_pending(context, result[0], "refused", body.reason)
    return None


def _may_refuse_emergency(context: Context, grant: Grant, version: int) -> bool:
    is_unconfirmed = grant.emergency is not None and grant.status == "requested"
    return is_unconfirmed and (context.department, version) == (grant.request.provider, 1)


def retract(context: Context, body: GrantReply) -> Refusal | None:
    """Retract the pending version as the consumer. The current version is unaffected."""
    any_stage: tuple[Stage, ...] = ("received", "in-review", "information-asked")
    result = _get_pending_for_consumer(context, body, any_stage)
    if isinstance(result, Refusal):
        return result
    _discard_pending(context, result[0], "withdrawn", body.reason)
    return None


def suspend(context: Context, body: GrantDecision) -> Refusal | None:
    """Suspend a grant. Each approver may add its own suspension, independently of the others."""
    grant = get_grant(context.state, body.grant_id)
    suspenders = () if grant is None else grant.suspended_by
    if grant is None or not suspenders or context.department in suspenders:
        return _transition(context, body, ("approved",), "suspended")
    refusal = find_approver_refusal(context.state, grant, context.department)
    if refusal is not None:
        return refusal
    suspension = Suspension(body.reason, current_event(context))
    _put_suspensions(context, grant, [*_get_binding_suspensions(context.state, grant), suspension])
    return None


def resume(context: Context, body: GrantDecision) -> Refusal | None:
    """Lift the author's suspension of a grant. Lifting the last one reactivates the grant.

    Suspensions by retired departments and by former co-approvers are lifted at the same time.
    """
    grant = get_grant(context.state, body.grant_id)
    if grant is None or grant.status != "suspended":
        return _transition(context, body, ("suspended",), "approved")
    suspensions = _get_binding_suspensions(context.state, grant)
    suspenders = [suspension.event.department for suspension in suspensions]
    if suspenders and context.department not in suspenders:
        return Refusal("not-the-suspender", f"{', '.join(suspenders)} suspended the grant")
    refusal = find_self_approval_refusal(context, grant)
    if refusal is not None:
        return refusal
    remaining = [each for each in suspensions if each.event.department != context.department]
    if not remaining:
        return _transition(context, body, ("suspended",), "approved")
    _put_suspensions(context, grant, remaining)
    return None


def _get_binding_suspensions(view: View, grant: Grant) -> list[Suspension]:
    approvers = [name for name in get_approvers(view, grant) if not is_retired(view, name)]
    return [each for each in grant.suspensions if each.event.department in approvers]


def _put_suspensions(context: Context, grant: Grant, suspensions: list[Suspension]) -> None:
    first, *additional = suspensions
    suspended = msgspec.structs.replace(
        grant, reason=first.reason, decided=first.event, also_suspended=tuple(additional)
    )
    update_grant(context, suspended)


def revoke(context: Context, body: GrantDecision) -> Refusal | None:
    """Revoke a grant as an approver. Later receipts are refused."""
    return _transition(context, body, ("approved", "suspended"), "revoked")


def withdraw(context: Context, body: GrantDecision) -> Refusal | None:
    """Withdraw a grant that the consumer no longer needs."""
    grant = _get_consumer_grant(context, body.grant_id)
    if isinstance(grant, Refusal):
        return grant
    if grant.status not in ("requested", "approved", "suspended"):
        return Refusal("already-decided", f"the grant is {grant.status}")
    set_status(context, grant, "withdrawn", body.reason)
    return None


def defer(context: Context, body: GrantDefer) -> Refusal | None:
    """Change the end of a grant's deferral, as an approver, before its exchanges are disclosed.

    The maximum deferral counts from the initial request or from the start of the current version,
    whichever is later. Extending it further therefore takes a renewal, which needs all approvers.
    """
    grant = get_grant(context.state, body.grant_id)
    if grant is None:
        return Refusal("unknown-grant", body.grant_id.hex())
    refusal = find_approver_refusal(
        context.state, grant, context.department
    ) or find_self_approval_refusal(context, grant)
    if refusal is not None:
        return refusal
    if grant.status in ("requested", "refused"):
        return Refusal("already-decided", f"the grant is {grant.status}")
    ends_ms = grant.deferred_until_ms
    if not ends_ms:
        return Refusal("not-deferred", "its exchanges are disclosed to data subjects immediately")
    if context.time_ms >= grant.disclosed_from_ms:
        since = format_time(grant.disclosed_from_ms)
        return Refusal(
            "not-deferred", f"its exchanges have been disclosed to data subjects since {since}"
        )
    if body.until_ms == ends_ms:
        return Refusal("nothing-to-change", f"it is deferred until {format_time(ends_ms)}")
    from_ms = max(grant.requested.time_ms, grant.request.valid_from_ms)
    refusal = _find_deferral_refusal(context, from_ms, body.until_ms, before_ms=ends_ms)
    if refusal is not None:
        return refusal
    record_deferral(context, grant, body.until_ms + grant.margin_ms)
    deferral = Deferral(body.until_ms, body.reason, current_event(context))
    update_grant(context, msgspec.structs.replace(grant, deferral=deferral))
    return None


def find_approver_refusal(view: View, grant: Grant, department: str) -> Refusal | None:
    """Return a refusal unless the department is the provider or a current co-approver."""
    if department not in get_approvers(view, grant):
        return Refusal("not-the-provider", f"{grant.request.provider} provides this grant's data")
    return None


def find_self_approval_refusal(context: Context, grant: Grant) -> Refusal | None:
    """Refuse a co-approver's decision if one department can sign for both it and the consumer.

    The provider is exempt, because its host already has the data.
    """
    name, consumer = context.department, grant.consumer
    if name == grant.request.provider or not have_common_signer(context.state, name, consumer):
        return None
    return Refusal("self-approval", f"one department can sign for {name} and for {consumer}")


def _transition(
    context: Context, body: GrantDecision, from_statuses: tuple[Status, ...], to_status: Status
) -> Refusal | None:
    grant = get_grant(context.state, body.grant_id)
    if grant is None:
        return Refusal("unknown-grant", body.grant_id.hex())
    refusal = find_approver_refusal(context.state, grant, context.department)
    if refusal is not None:
        return refusal
    if grant.status not in from_statuses:
        return Refusal("already-decided", f"the grant is {grant.status}")
    set_status(context, grant, to_status, body.reason)
    return None


def set_status(context: Context, grant: Grant, status: Status, reason: str) -> None:
    """Set a grant's status.

    A final status also discards the pending version, and starts the time for an emergency's review.
    """
    record_status_change(context, grant, status)
    is_final = status not in ("approved", "suspended")
    emergency = grant.emergency
    if is_final and emergency is not None and emergency.confirmed is not None:
        due_ms = context.time_ms + context.setting("emergency-review-ms")
        due_ms = min(due_ms, emergency.review_due_ms)
        emergency = msgspec.structs.replace(emergency, review_due_ms=due_ms)
    updated = msgspec.structs.replace(
        grant,
        status=status,
        reason=reason,
        decided=current_event(context),
        pending=None if is_final else grant.pending,
        emergency=emergency,
        also_suspended=(),
    )
    update_grant(context, updated)


def _discard_pending(context: Context, grant: Grant, after: Status, reason: str) -> None:
    """Discard the pending version. A never-approved grant gets the final status `after`."""
    if grant.status == "requested":
        set_status(context, grant, after, reason)
    else:
        update_grant(context, msgspec.structs.replace(grant, pending=None))


def _set_stage(context: Context, grant: Grant, pending: PendingVersion, stage: Stage) -> None:
    updated = msgspec.structs.replace(pending, stage=stage)
    update_grant(context, msgspec.structs.replace(grant, pending=updated))


def _get_consumer_grant(context: Context, grant_id: bytes) -> Grant | Refusal:
    """Return the grant, or a refusal unless the author is its consumer."""
    grant = get_grant(context.state, grant_id)
    if grant is None:
        return Refusal("unknown-grant", grant_id.hex())
    if grant.consumer != context.department:
        return Refusal("not-the-consumer", f"{grant.consumer} requested this grant")
    return grant


def _get_pending(
    context: Context, grant_id: bytes, version: int, stages: tuple[Stage, ...]
) -> tuple[Grant, PendingVersion] | Refusal:
    """Return a grant and its pending version, or a refusal if the number or stage differs."""
    grant = get_grant(context.state, grant_id)
    if grant is None:
        return Refusal("unknown-grant", grant_id.hex())
    pending = grant.pending
    if pending is None:
        return Refusal("already-decided", f"the grant is {grant.status} and has no pending version")
    if pending.version != version:
        return Refusal(
            "version-mismatch", f"the pending version is {pending.version}, not {version}"
        )
    if pending.stage not in stages:
        return Refusal("already-decided", f"version {version} is {pending.stage}")
    return grant, pending


def _get_pending_for_approver(
    context: Context, grant_id: bytes, version: int, stages: tuple[Stage, ...]
) -> tuple[Grant, PendingVersion] | Refusal:
    """Return a grant and its pending version, or a refusal unless the author is an approver."""
    grant = get_grant(context.state, grant_id)
    refusal = (
        None if grant is None else find_approver_refusal(context.state, grant, context.department)
    )
    return refusal or _get_pending(context, grant_id, version, stages)


def _get_pending_for_consumer(
    context: Context, body: GrantReply, stages: tuple[Stage, ...]
) -> tuple[Grant, PendingVersion] | Refusal:
    """Return a grant and its pending version, or a refusal unless the author is the consumer."""
    grant = _get_consumer_grant(context, body.grant_id)
    if isinstance(grant, Refusal):
        return grant
    return _get_pending(context, body.grant_id, body.version, stages)


def _build_pending(
    context: Context, amendment: GrantRequest | None, dataset: Dataset, *, version: int
) -> PendingVersion | Refusal:
    """Create a pending version, or refuse it if a co-approver has retired and can never decide."""
    for name in dataset.offer.co_approvers:
        if is_retired(context.state, name):
            detail = f"{name} is a co-approver of {dataset.publisher}/{dataset.offer.name}"
            return Refusal("department-retired", detail)
    return PendingVersion(
        version=version,
        request=amendment,
        sharing=dataset.offer.sharing,
        stage="received",
        approved_by=(),
        requested=current_event(context),
        clock_from_ms=context.time_ms,
    )


def _evaluate_request(
    context: Context, body: GrantRequest, *, amended: Grant | None
) -> Dataset | Refusal:
    """Validate a request, an emergency, an amendment or a renewal, and return its dataset.

    Args:
        amended: The grant of which `body` is a new version, or None for a new grant.
    """
    dataset_name = f"{body.provider}/{body.dataset}"
    dataset = get_dataset(context.state, body.provider, body.dataset)
    if dataset is None:
        return Refusal("unknown-dataset", dataset_name)
    if dataset.status == "withdrawn":
        retired = find_retired_department_refusal(context.state, body.provider)
        return retired or Refusal("dataset-withdrawn", dataset_name)
    if body.provider == context.department and body.dataset != ACCESS_LOG_DATASET:
        return Refusal("own-dataset", dataset_name)
    inactive = find_provider_refusal(context.state, context.department, body)
    if inactive is not None:
        return inactive
    for name in dataset.offer.co_approvers:
        if have_common_signer(context.state, name, context.department):
            return Refusal("self-approval", f"{name} approves grants on {dataset_name}")
    if len(set(body.fields)) < len(body.fields):
        return Refusal("unknown-field", "a field is listed twice")
    if list(body.fields) != sorted(body.fields):
        return Refusal("unknown-field", "the fields are not sorted")
    if list(body.applications) != sorted(set(body.applications)):
        return Refusal("invalid-applications", ", ".join(body.applications))
    unknown = sorted(set(body.fields) - {name for name, _ in dataset.fields})
    if unknown:
        verb = "no longer has" if set(unknown).issubset(dataset.removed_names) else "has no"
        return Refusal("unknown-field", f"{dataset_name} {verb} {', '.join(unknown)}")
    problem = find_row_filter_error(body.row_filter, dataset)
    if problem is not None:
        return Refusal("invalid-row-filter", problem)
    refusal = _find_new_terms_refusal(context.state, body, amended)
    if refusal is not None:
        return refusal
    problem = _find_invalid_limit(body.limits, dataset)
    if problem is not None:
        return Refusal("invalid-limits", problem)
    deferred_until_ms = None if amended is None else amended.deferred_until_ms
    return (
        find_requested_modes_refusal(body, dataset)
        or _find_hidden_persons_refusal(body, dataset)
        or _find_validity_period_refusal(context, body)
        or find_sharing_refusal(context.state, body)
        or _find_disclosure_refusal(context, body, dataset, deferred_until_ms)
        or dataset
    )


def _find_new_terms_refusal(
    view: View, body: GrantRequest, amended: Grant | None
) -> Refusal | None:
    """Refuse terms that are not in the vocabulary, except to narrow a grant that has them."""
    refusal = find_vocabulary_refusal(view, purpose=body.purpose, legal_basis=body.legal_basis)
    if refusal is None or amended is None:
        return refusal
    if is_narrowing(amended.request, body):
        return None
    remedy = "so this grant can only be narrowed; to extend or widen it, request a new grant"
    return Refusal(refusal.code, f"{refusal.detail}, {remedy}")


def find_sharing_refusal(view: View, body: GrantRequest) -> Refusal | None:
    """Return a refusal if the dataset's sharing class or classification rules out the request.

    The publisher can change both at any time, so each approval repeats this check.
    """
    dataset = get_dataset(view, body.provider, body.dataset)
    assert dataset is not None, "datasets are never deleted"
    if dataset.offer.sharing == "closed":
        code = "dataset-withdrawn" if dataset.status == "withdrawn" else "not-shared"
        return Refusal(code, f"{body.provider}/{body.dataset}")
    return find_legal_basis_refusal(view, body, dataset)


def _find_invalid_limit(limits: Limits, dataset: Dataset) -> str | None:
    """Describe why the limits are invalid for the dataset, or return None."""
    if limits.subjects_max and dataset.service is not None:
        return f"the node cannot count the persons in a service's responses. {USE_HTTP_TABLE}"
    if limits.subjects_max and dataset.subject_field is None:
        return f"{dataset.publisher}/{dataset.offer.name} has no subject field"
    return limits.find_error()


def _find_hidden_persons_refusal(terms: GrantRequest, dataset: Dataset) -> Refusal | None:
    """Refuse a limit on persons that would count further persons whom the grant hides.

    At the limit, only lookups of persons who were counted succeed. A consumer could so find the
    child of a parent whom the row filter leaves out, or learn that two vehicles have one owner.
    """
    if not terms.limits.subjects_max:
        return None
    for name, kind in dataset.subject_kinds:
        if kind == "local" and name in terms.fields and has_resident_subject(dataset):
            detail = (
                f"a limit on persons would reveal whether two values of {name} belong to the same "
                "resident; limit the exchanges instead"
            )
            return Refusal("invalid-limits", detail)
    for name, identifier in dataset.about:
        if name in terms.fields and (terms.row_filter or identifier not in terms.fields):
            detail = (
                f"{name} is about a further person, whom a limit on persons would reveal where the "
                f"grant has a row filter or lacks {identifier}; limit the exchanges instead"
            )
            return Refusal("invalid-limits", detail)
    return None


def _find_disclosure_refusal(
    context: Context, body: GrantRequest, dataset: Dataset, deferred_until_ms: int | None
) -> Refusal | None:
    """Return a refusal if the requested disclosure mode is invalid for the dataset."""
    if (body.disclosure == "deferred") != (body.deferred_until_ms > 0):
        return Refusal(
            "invalid-disclosure", "an end time must be given if and only if disclosure is deferred"
        )
    if body.disclosure != "open" and dataset.subject_field is None:
        dataset_name = f"{dataset.publisher}/{dataset.offer.name}"
        return Refusal("invalid-disclosure", f"{dataset_name} has no subject field")
    has_ended = deferred_until_ms is not None and deferred_until_ms <= context.time_ms
    if body.disclosure != "deferred" or has_ended:
        return None
    from_ms = max(context.time_ms, body.valid_from_ms)
    return _find_deferral_refusal(context, from_ms, deferred_until_ms or body.deferred_until_ms)


def _find_deferral_refusal(
    context: Context, from_ms: int, until_ms: int, *, before_ms: int = 0
) -> Refusal | None:
    """Return a refusal unless exchanges starting at `from_ms` may be deferred until `until_ms`.

    Args:
        before_ms: The current end of the deferral. Any future time up to it is allowed, even if the
            setting has since been lowered.
    """
    latest_ms = max(before_ms, from_ms + context.setting("deferral-max-ms"))
    if context.time_ms < until_ms <= latest_ms:
        return None
    now, latest = format_time(context.time_ms), format_time(latest_ms)
    return Refusal(
        "invalid-disclosure", f"it ends at {format_time(until_ms)}, not between {now} and {latest}"
    )


def _describe_disclosure(body: GrantRequest) -> str:
    if body.disclosure != "deferred":
        return body.disclosure
    return f"deferred until {format_time(body.deferred_until_ms)}"


def _find_validity_period_refusal(context: Context, body: GrantRequest) -> Refusal | None:
    """Return a refusal if the requested validity period is empty, too long or already over."""
    latest_ms = body.valid_from_ms + context.setting("grant-validity-max-ms")
    if max(body.valid_from_ms, context.time_ms) < body.valid_until_ms <= latest_ms:
        return None
    start, end = format_time(body.valid_from_ms), format_time(body.valid_until_ms)
    if body.valid_until_ms <= body.valid_from_ms:
        return Refusal("invalid-validity", f"it ends at {end}, not after its start at {start}")
    if body.valid_until_ms > latest_ms:
        latest = format_time(latest_ms)
        detail = f"it ends at {end}; if it starts at {start}, it may last until {latest}"
        return Refusal("invalid-validity", detail)
    return _expired_refusal(body, context.time_ms)


def _expired_refusal(terms: GrantRequest, time_ms: int) -> Refusal:
    detail = (
        f"it expired at {format_time(terms.valid_until_ms)}; the current time is "
        f"{format_time(time_ms)}"
    )
    return Refusal("invalid-validity", detail)
