"""The records that change a grant's status. `contracts.grants` has the statuses.

Most functions judge one kind of record each, and return a refusal or None. A decision on a waiting
version names that version, so that nobody approves a text that they have not read. A record that
stops or ends a whole grant names only the grant.
"""

import msgspec

from contracts.catalogue import PEOPLES_USES, Dataset, dataset
from contracts.consortium import member, out_of_force, share_a_signer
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
    beyond_request,
    grant,
    narrowed,
    put_grant,
)
from contracts.limits import Limits
from contracts.refusals import Refusal, moment
from contracts.state import Context, View, acts_list, grants_list, held_list
from contracts.vocabularies import unknown_terms


def act_of(context: Context) -> GrantEvent:
    """Return the act of this record: its author, place and time."""
    return GrantEvent(context.height, context.time_ms, context.department, context.actor)


def move(context: Context, value: Grant) -> None:
    """Store a grant that this record has changed, and add the record to the grant's acts."""
    done = context.record_id
    acts = context.state.append_within(acts_list(value.grant_id), value.acts, done)
    put_grant(context, msgspec.structs.replace(value, acts=acts))


def request(context: Context, body: GrantRequest) -> Refusal | None:
    """Request a grant, as its consumer."""
    asked = new_grant(context, body, emergency=None)
    if isinstance(asked, Refusal):
        return asked
    enter(context, asked)
    return None


def new_grant(
    context: Context, body: GrantRequest, *, emergency: Emergency | None
) -> Grant | Refusal:
    """Make the grant of a first request, or refuse it.

    An emergency waits for no ordinary decision.
    """
    offered = _requestable(context, body)
    if isinstance(offered, Refusal):
        return offered
    if offered.offer.sharing == "closed":
        return Refusal("not-shared", f"{body.provider}/{body.dataset}")
    refusal = _invalid_disclosure(context, body, offered)
    if refusal is not None:
        return refusal
    pending = None if emergency is not None else _pending(context, None, offered, version=1)
    if isinstance(pending, Refusal):
        return pending
    act = act_of(context)
    return Grant(
        grant_id=context.record_id,
        consumer=context.department,
        request=body,
        version=1,
        versions=1,
        co_approvers=offered.offer.co_approvers,
        status="requested",
        reason="",
        requested=act,
        decided=act,
        pending=pending,
        emergency=emergency,
    )


def enter(context: Context, value: Grant) -> None:
    """Store a new grant, and add it to the lists of its dataset and its consumer."""
    move(context, value)
    asked = value.request
    context.state.append(grants_list(asked.provider, asked.dataset), [value.grant_id])
    held = held_list(value.consumer, asked.provider, asked.dataset)
    context.state.append(held, [value.grant_id])


def amend(context: Context, body: GrantAmend) -> Refusal | None:
    """Request another version of a grant, as its consumer.

    It replaces the version in force as soon as it is approved, so it may not start later than now.
    """
    known = _held(context, body.grant_id)
    if isinstance(known, Refusal):
        return known
    asked = body.request
    if (asked.provider, asked.dataset) != (known.request.provider, known.request.dataset):
        return Refusal("other-dataset", f"{asked.provider}/{asked.dataset}")
    if any(getattr(asked, name) != getattr(known.request, name) for name in DISCLOSURE_FIELDS):
        kept = _disclosed(known.request)
        return Refusal("other-disclosure", f"it is {kept}, not {_disclosed(asked)}")
    if known.status not in ("approved", "suspended") or known.emergency is not None:
        what = "an emergency" if known.emergency is not None else known.status
        return Refusal("already-decided", f"the grant is {what}")
    if known.pending is not None:
        return Refusal("already-pending", f"version {known.pending.version} waits for a decision")
    if asked.valid_from_ms > context.time_ms + context.setting("record-skew-ms"):
        start = moment(asked.valid_from_ms)
        return Refusal("invalid-validity", f"it starts at {start}, later than now")
    offered = _requestable(context, asked)
    if isinstance(offered, Refusal):
        return offered
    if context.time_ms < known.disclosed_from_ms:
        from_ms = max(context.time_ms, asked.valid_from_ms)
        refusal = _too_late(context, from_ms, known.disclosed_from_ms)
        if refusal is not None:
            return refusal
    version = known.versions + 1
    pending = _pending(context, asked, offered, version=version)
    if isinstance(pending, Refusal):
        return pending
    move(context, msgspec.structs.replace(known, versions=version, pending=pending))
    return None


def accept(context: Context, body: GrantAccept) -> Refusal | None:
    """Accept the waiting version for review, as the provider."""
    found = _waiting(context, body.grant_id, body.version, ("received",))
    if isinstance(found, Refusal):
        return found
    known, pending = found
    if known.request.provider != context.department:
        return Refusal("not-the-provider", f"{known.request.provider} provides this grant's data")
    _stage(context, known, pending, "in-review")
    return None


def ask(context: Context, body: GrantReply) -> Refusal | None:
    """Ask the consumer for information, as a decider. The deciders' time limit stops."""
    found = _decidable(context, body.grant_id, body.version, ("received", "in-review"))
    if isinstance(found, Refusal):
        return found
    known, pending = found
    _stage(context, known, pending, "information-asked")
    return None


def answer(context: Context, body: GrantReply) -> Refusal | None:
    """Answer the deciders' question, as the consumer. Their time limit starts anew."""
    found = _own_waiting(context, body, ("information-asked",))
    if isinstance(found, Refusal):
        return found
    known, pending = found
    restarted = msgspec.structs.replace(pending, clock_from_ms=context.time_ms)
    _stage(context, known, restarted, "in-review")
    return None


def approve(context: Context, body: GrantApprove) -> Refusal | None:
    """Approve the waiting version, or a part of it, as a decider.

    The last approval puts it in force. The grant then allows what all of them have approved.
    """
    found = _decidable(context, body.grant_id, body.version, ("received", "in-review"))
    if isinstance(found, Refusal):
        return found
    known, pending = found
    if context.department in pending.approved_by:
        return Refusal("already-decided", f"{context.department} has approved")
    refusal = own_approval(context, known)
    if refusal is not None:
        return refusal
    if known.status == "suspended":
        return Refusal("grant-suspended", "resume it before another version comes into force")
    allowed = _allowed(context, known, pending, body)
    if isinstance(allowed, Refusal):
        return allowed
    if allowed.valid_until_ms <= context.time_ms:
        return _over(allowed, context.time_ms)
    less = None if allowed == known.asked else allowed
    approved_by = tuple(sorted((*pending.approved_by, context.department)))
    if approved_by != pending.deciders(known.request.provider):
        waiting = msgspec.structs.replace(pending, approved_by=approved_by, allowed=less)
        _stage(context, known, waiting, "in-review")
        return None
    in_force = msgspec.structs.replace(
        known,
        request=allowed,
        wanted=None if less is None else known.asked,
        version=pending.version,
        co_approvers=pending.co_approvers,
        status="approved",
        reason="",
        decided=act_of(context),
        pending=None,
        before=known.total,
        window=0,
        in_window=0,
    )
    move(context, in_force)
    return None


def _allowed(
    context: Context, known: Grant, pending: PendingVersion, body: GrantApprove
) -> GrantRequest | Refusal:
    """Return what this approval and all earlier ones allow, or refuse a part that is none."""
    so_far = pending.allowed or known.asked
    if body.part is None:
        return so_far
    offered = dataset(context.state, known.request.provider, known.request.dataset)
    assert offered is not None, "datasets stay in the state"
    fault = _limits_fault(body.part.limits, offered)
    if fault is not None:
        return Refusal("invalid-limits", fault)
    beyond = beyond_request(known.asked, body.part)
    if beyond is not None:
        return Refusal("beyond-request", beyond)
    left = narrowed(so_far, body.part)
    if isinstance(left, str):
        return Refusal("nothing-left", left)
    if left.valid_until_ms <= left.valid_from_ms:
        return Refusal(
            "nothing-left", f"it starts at {moment(left.valid_from_ms)}, and ends before"
        )
    return left


def refuse(context: Context, body: GrantReply) -> Refusal | None:
    """Refuse the waiting version, as a decider. A version in force stays in force."""
    anywhere: tuple[Stage, ...] = ("received", "in-review", "information-asked")
    found = _decidable(context, body.grant_id, body.version, anywhere)
    if isinstance(found, Refusal):
        return found
    _drop(context, found[0], "refused", body.reason)
    return None


def retract(context: Context, body: GrantReply) -> Refusal | None:
    """Withdraw the waiting version, as the consumer. A version in force stays in force."""
    anywhere: tuple[Stage, ...] = ("received", "in-review", "information-asked")
    found = _own_waiting(context, body, anywhere)
    if isinstance(found, Refusal):
        return found
    _drop(context, found[0], "withdrawn", body.reason)
    return None


def suspend(context: Context, body: GrantDecision) -> Refusal | None:
    """Suspend a grant, as the provider or a co-approver. Each of them may, beside the others."""
    known = grant(context.state, body.grant_id)
    others = () if known is None else known.suspended_by
    if known is None or not others or context.department in others:
        return _end(context, body, ("approved",), "suspended")
    refusal = may_stop(known, context.department)
    if refusal is not None:
        return refusal
    more = Suspension(body.reason, act_of(context))
    also = (*known.also_suspended, more)
    move(context, msgspec.structs.replace(known, also_suspended=also))
    return None


def resume(context: Context, body: GrantDecision) -> Refusal | None:
    """End a department's own suspension of a grant. The last one that ends puts it in force.

    Suspensions by departments that have retired end with it.
    """
    known = grant(context.state, body.grant_id)
    if known is None or known.status != "suspended":
        return _end(context, body, ("suspended",), "approved")
    able = [name for name in known.suspended_by if not _is_retired(context.state, name)]
    if able and context.department not in able:
        return Refusal("not-the-suspender", f"{', '.join(able)} suspended the grant")
    refusal = own_approval(context, known)
    if refusal is not None:
        return refusal
    left = [
        each
        for each in known.suspensions
        if each.act.department in able and each.act.department != context.department
    ]
    if not left:
        return _end(context, body, ("suspended",), "approved")
    first, *also = left
    still = msgspec.structs.replace(
        known, reason=first.reason, decided=first.act, also_suspended=tuple(also)
    )
    move(context, still)
    return None


def _is_retired(view: View, department: str) -> bool:
    known = member(view, department)
    return known is not None and known.status == "retired"


def revoke(context: Context, body: GrantDecision) -> Refusal | None:
    """Revoke a grant, as the provider or a co-approver. Later receipts are refused."""
    return _end(context, body, ("approved", "suspended"), "revoked")


def withdraw(context: Context, body: GrantDecision) -> Refusal | None:
    """End a grant, as the consumer that no longer needs it."""
    known = _held(context, body.grant_id)
    if isinstance(known, Refusal):
        return known
    if known.status not in ("requested", "approved", "suspended"):
        return Refusal("already-decided", f"the grant is {known.status}")
    settle(context, known, "withdrawn", body.reason)
    return None


def defer(context: Context, body: GrantDefer) -> Refusal | None:
    """Move the end of a grant's deferral, as a decider. It cannot be moved once it has passed.

    The longest deferral counts from the grant's first request, or from the later start of the
    version in force. So only a renewal, which all deciders approve, allows more.
    """
    known = grant(context.state, body.grant_id)
    if known is None:
        return Refusal("unknown-grant", body.grant_id.hex())
    refusal = may_stop(known, context.department) or own_approval(context, known)
    if refusal is not None:
        return refusal
    if known.status in ("requested", "refused"):
        return Refusal("already-decided", f"the grant is {known.status}")
    ends_ms = known.disclosed_from_ms
    if not ends_ms:
        return Refusal("not-deferred", "the persons see its exchanges at once")
    if context.time_ms >= ends_ms:
        return Refusal("not-deferred", f"the persons see its exchanges since {moment(ends_ms)}")
    if body.until_ms == ends_ms:
        return Refusal("nothing-to-change", f"it is deferred until {moment(ends_ms)}")
    from_ms = max(known.requested.time_ms, known.request.valid_from_ms)
    refusal = _too_late(context, from_ms, body.until_ms, before_ms=ends_ms)
    if refusal is not None:
        return refusal
    decided = Deferral(body.until_ms, body.reason, act_of(context))
    move(context, msgspec.structs.replace(known, deferral=decided))
    return None


def may_stop(known: Grant, department: str) -> Refusal | None:
    """Explain why a department may not suspend, revoke or review a grant.

    Returns None for the provider and the co-approvers.
    """
    provider = known.request.provider
    if department != provider and department not in known.co_approvers:
        return Refusal("not-the-provider", f"{provider} provides this grant's data")
    return None


def own_approval(context: Context, known: Grant) -> Refusal | None:
    """Refuse a co-approver's consent if one department can sign for it and for the consumer.

    The provider may consent: its host has the data already.
    """
    name, consumer = context.department, known.consumer
    if name == known.request.provider or not share_a_signer(context.state, name, consumer):
        return None
    return Refusal("own-approval", f"one department can sign for {name} and for {consumer}")


def _end(
    context: Context, body: GrantDecision, before: tuple[Status, ...], after: Status
) -> Refusal | None:
    known = grant(context.state, body.grant_id)
    if known is None:
        return Refusal("unknown-grant", body.grant_id.hex())
    refusal = may_stop(known, context.department)
    if refusal is not None:
        return refusal
    if known.status not in before:
        return Refusal("already-decided", f"the grant is {known.status}")
    settle(context, known, after, body.reason)
    return None


def settle(context: Context, known: Grant, after: Status, reason: str) -> None:
    """Give the grant another status. If that ends the grant, its waiting version ends too."""
    pending = known.pending if after in ("approved", "suspended") else None
    moved = msgspec.structs.replace(
        known,
        status=after,
        reason=reason,
        decided=act_of(context),
        pending=pending,
        also_suspended=(),
    )
    move(context, moved)


def _drop(context: Context, known: Grant, after: Status, reason: str) -> None:
    """End the waiting version. A grant without any approved version ends with it."""
    if known.status == "requested":
        settle(context, known, after, reason)
    else:
        move(context, msgspec.structs.replace(known, pending=None))


def _stage(context: Context, known: Grant, pending: PendingVersion, stage: Stage) -> None:
    moved = msgspec.structs.replace(pending, stage=stage)
    move(context, msgspec.structs.replace(known, pending=moved))


def _held(context: Context, grant_id: bytes) -> Grant | Refusal:
    """Return the grant, if the author is its consumer."""
    known = grant(context.state, grant_id)
    if known is None:
        return Refusal("unknown-grant", grant_id.hex())
    if known.consumer != context.department:
        return Refusal("not-the-consumer", f"{known.consumer} asked for this grant")
    return known


def _waiting(
    context: Context, grant_id: bytes, version: int, stages: tuple[Stage, ...]
) -> tuple[Grant, PendingVersion] | Refusal:
    """Return a grant and its waiting version, if the number and the stage are these."""
    known = grant(context.state, grant_id)
    if known is None:
        return Refusal("unknown-grant", grant_id.hex())
    pending = known.pending
    if pending is None:
        return Refusal("already-decided", f"the grant is {known.status}, and no version waits")
    if pending.version != version:
        return Refusal("other-version", f"version {pending.version} waits, not {version}")
    if pending.stage not in stages:
        return Refusal("already-decided", f"version {version} is {pending.stage}")
    return known, pending


def _decidable(
    context: Context, grant_id: bytes, version: int, stages: tuple[Stage, ...]
) -> tuple[Grant, PendingVersion] | Refusal:
    """Return a grant and its waiting version, if the author is one of its deciders."""
    known = grant(context.state, grant_id)
    if known is not None:
        deciders = (known.request.provider, *known.co_approvers)
        if known.pending is not None:
            deciders = known.pending.deciders(known.request.provider)
        if context.department not in deciders:
            provider = known.request.provider
            return Refusal("not-the-provider", f"{provider} provides this grant's data")
    return _waiting(context, grant_id, version, stages)


def _own_waiting(
    context: Context, body: GrantReply, stages: tuple[Stage, ...]
) -> tuple[Grant, PendingVersion] | Refusal:
    """Return a grant and its waiting version, if the author is the consumer."""
    known = _held(context, body.grant_id)
    if isinstance(known, Refusal):
        return known
    return _waiting(context, body.grant_id, body.version, stages)


def _pending(
    context: Context, asked: GrantRequest | None, offered: Dataset, *, version: int
) -> PendingVersion | Refusal:
    """Let a version wait for its decision, or refuse it if a co-approver can never decide it."""
    for name in offered.offer.co_approvers:
        absent = out_of_force(context.state, name)
        if absent is not None and absent.code == "department-retired":
            detail = f"{name} was to approve grants on {offered.publisher}/{offered.offer.name}"
            return Refusal("department-retired", detail)
    return PendingVersion(
        version=version,
        request=asked,
        sharing=offered.offer.sharing,
        co_approvers=offered.offer.co_approvers,
        stage="received",
        approved_by=(),
        asked=act_of(context),
        clock_from_ms=context.time_ms,
    )


def _requestable(context: Context, body: GrantRequest) -> Dataset | Refusal:
    """Return the dataset, if this request for it could be granted."""
    where = f"{body.provider}/{body.dataset}"
    offered = dataset(context.state, body.provider, body.dataset)
    if offered is None:
        return Refusal("unknown-dataset", where)
    if offered.status == "withdrawn":
        return Refusal("dataset-withdrawn", where)
    if body.provider == context.department and body.dataset != PEOPLES_USES:
        return Refusal("own-dataset", where)
    absent = out_of_force(context.state, body.provider)
    if absent is not None:
        return absent
    for name in offered.offer.co_approvers:
        if share_a_signer(context.state, name, context.department):
            return Refusal("own-approval", f"{name} approves grants on {where}")
    if len(set(body.fields)) < len(body.fields):
        return Refusal("unknown-field", "a field is named twice")
    if list(body.fields) != sorted(body.fields):
        return Refusal("unknown-field", "the fields are not sorted")
    unknown = sorted(set(body.fields) - {name for name, _ in offered.fields})
    if unknown:
        return Refusal("unknown-field", f"{where} has no {', '.join(unknown)}")
    refusal = unknown_terms(context.state, purpose=body.purpose, legal_basis=body.legal_basis)
    if refusal is not None:
        return refusal
    fault = _limits_fault(body.limits, offered)
    if fault is not None:
        return Refusal("invalid-limits", fault)
    return _invalid_validity(context, body) or offered


def _limits_fault(limits: Limits, offered: Dataset) -> str | None:
    """Explain which limit no grant on the dataset can have. Returns None if all can be."""
    by_subject = limits.subjects_max or limits.subjects_named
    if by_subject and offered.subject_field is None:
        return f"{offered.publisher}/{offered.offer.name} names no subjects"
    return limits.fault()


def _invalid_disclosure(context: Context, body: GrantRequest, offered: Dataset) -> Refusal | None:
    """Explain why no grant can have this disclosure. Returns None if one can."""
    if (body.disclosure == "deferred") != (body.deferred_until_ms > 0):
        return Refusal("invalid-disclosure", "only a deferral ends, and it has to")
    if body.disclosure != "open" and offered.subject_field is None:
        where = f"{offered.publisher}/{offered.offer.name}"
        return Refusal("invalid-disclosure", f"{where} names no persons")
    if body.disclosure != "deferred":
        return None
    return _too_late(context, max(context.time_ms, body.valid_from_ms), body.deferred_until_ms)


def _too_late(
    context: Context, from_ms: int, until_ms: int, *, before_ms: int = 0
) -> Refusal | None:
    """Explain why exchanges from a moment on cannot be deferred until another one.

    Returns None if they can. before_ms: the end so far, which may be later than a setting allows
    now; any earlier end is allowed too.
    """
    latest_ms = max(before_ms, from_ms + context.setting("deferral-max-ms"))
    if context.time_ms < until_ms <= latest_ms:
        return None
    now, latest = moment(context.time_ms), moment(latest_ms)
    return Refusal(
        "invalid-disclosure", f"it ends at {moment(until_ms)}, not between {now} and {latest}"
    )


def _disclosed(body: GrantRequest) -> str:
    if body.disclosure != "deferred":
        return body.disclosure
    return f"deferred until {moment(body.deferred_until_ms)}"


def _invalid_validity(context: Context, body: GrantRequest) -> Refusal | None:
    """Explain why the validity cannot be granted. Returns None if it can."""
    latest_ms = body.valid_from_ms + context.setting("grant-validity-max-ms")
    if max(body.valid_from_ms, context.time_ms) < body.valid_until_ms <= latest_ms:
        return None
    start, end = moment(body.valid_from_ms), moment(body.valid_until_ms)
    if body.valid_until_ms <= body.valid_from_ms:
        return Refusal("invalid-validity", f"it ends at {end}, not after its start at {start}")
    if body.valid_until_ms > latest_ms:
        latest = moment(latest_ms)
        detail = f"it ends at {end}; if it starts at {start}, it may last until {latest}"
        return Refusal("invalid-validity", detail)
    return _over(body, context.time_ms)


def _over(asked: GrantRequest, time_ms: int) -> Refusal:
    detail = f"it ended at {moment(asked.valid_until_ms)}, and now it is {moment(time_ms)}"
    return Refusal("invalid-validity", detail)
