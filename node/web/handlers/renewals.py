"""Requests and approves the renewals of many grants at once, for the API and the console.

1. The caller names each grant with the version that it has shown to the steward. A grant that has
   another version by now is skipped.
2. Only the dates change. A request copies all other terms from the version in force, and an
   approval needs `classify_change` to find a renewal. The ledger refuses an approval of any other
   version than the one that was classified.
3. Each grant gets its own record and its own result, so one refusal does not affect the others.
4. What is already done is left unchanged, so a run that was interrupted can be repeated.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from functools import partial

import msgspec

from common.i18n import N_
from common.terms.grant_changes import classify_change
from contracts.admission import find_admission_refusal
from contracts.grant_lifecycle import find_sharing_refusal
from contracts.grants import (
    Grant,
    GrantAmend,
    GrantApprove,
    find_closure_refusal,
    find_lapse_refusal,
    find_parties_refusal,
    get_approvers,
    get_next_action,
    is_portal_request,
)
from contracts.refusals import Refusal
from node.errors import Unavailable, describe_unavailable
from node.replication.runtime.node import Wait
from node.replication.storage.ledger_view import LedgerView
from node.web.handlers.context import DepartmentContext
from node.web.handlers.grant_choice import list_held_grants
from node.web.handlers.grant_descriptions import get_grant_dataset
from node.web.handlers.grant_directory import GrantName
from node.web.handlers.grant_versions import list_versions
from node.web.handlers.grants import get_amendment_start_ms
from node.web.handlers.ledger_reads import require_read_barrier
from node.web.handlers.problems import Problem
from node.web.handlers.schemas.sharing import DryRunResult, RenewalOutcome
from node.web.handlers.scope import get_visible_grant
from node.web.handlers.submit import WriteOptions, write
from node.web.tokens import Token

RECORDS_IN_FLIGHT_MAX = 200
"""Records of one run that await their block. The next grant waits until one of them is settled."""

ALREADY_DONE = {
    "already-renewed": N_("It already lasts at least that long."),
    "already-requested": N_("This renewal has already been requested."),
    "already-approved": N_("Your department has already approved this version."),
    "nothing-pending": N_("No version awaits a decision."),
}
"""The reasons for the outcome `unchanged`, by code."""

OBSTACLES = {
    "not-the-consumer": N_("Only its consumer can renew it."),
    "not-an-approver": N_("Your department does not decide on it."),
    "ended": N_("It has ended for good. Further access needs a new grant."),
    "suspended": N_("It is suspended, and has to be resumed first."),
    "emergency": N_("Emergency access cannot be renewed. Further access needs an ordinary grant."),
    "my-data": N_("The nodes renew the grants for My data themselves."),
    "not-approved": N_("It has not been approved yet."),
    "not-started": N_("It has not started yet, and a renewal would start it now."),
    "replaced": N_("It has expired, and another grant with this description has taken its place."),
    "amendment-pending": N_("Another version awaits a decision. Wait for it, or retract it."),
    "version-changed": N_("The version that you were shown has been replaced or discarded."),
    "lapsed": N_("The requested period ended before a decision. Withdraw or refuse that request."),
    "question-open": N_("The consumer has yet to answer a question."),
    "refused-before": N_("An earlier version was refused, so this one needs its own decision."),
    "new": N_("It is a new request, which needs its own decision."),
    "narrower": N_("It narrows the terms, which needs its own decision."),
    "wider": N_("It widens or changes the terms, which needs its own decision."),
}
"""The reasons for the outcome `skipped`, by code."""

REASONS = ALREADY_DONE | OBSTACLES


@dataclass(frozen=True, slots=True, kw_only=True)
class RenewalResult:
    """What happened to one grant, or would happen.

    Attributes:
        version: The version that the caller named.
        grant: The grant before its record. None if the token cannot see it, or it was not tried.
        valid_until_ms: The end that the record asks for or approves, if there is a record.
        reason: A key of `REASONS`, if the grant is unchanged or skipped.
        problem: Why it failed.
    """

    grant_id: str
    version: int
    outcome: RenewalOutcome
    grant: Grant | None = None
    valid_until_ms: int | None = None
    reason: str | None = None
    problem: Problem | None = None
    warnings: tuple[str, ...] = ()


_Evaluate = Callable[[Grant, int], Awaitable[GrantAmend | GrantApprove | str]]
"""Returns the record for a grant at a version, or a key of `REASONS`."""


async def request_renewals(
    department: DepartmentContext,
    token: Token,
    versions: Mapping[str, int],
    *,
    until_ms: int,
    dry_run: bool,
    wait: Wait = "certified",
) -> list[RenewalResult]:
    """Ask to extend grants on their current terms, as their consumer.

    Args:
        versions: The version in force that the steward has seen, by the grant's full ID.
        until_ms: The new end of all of them.
    """

    async def evaluate(grant: Grant, version: int) -> GrantAmend | str:
        view, now_ms = department.node.view(), department.node.ledger_clock.now_ms()
        reason = find_request_obstacle(view, grant, department.name, now_ms=now_ms)
        if reason == "amendment-pending" and grant.latest_request.valid_until_ms == until_ms:
            is_same = classify_change(grant, get_grant_dataset(view, grant)) == "renewal"
            return "already-requested" if is_same else reason
        if reason is not None:
            return reason
        if grant.request.valid_until_ms >= until_ms:
            return "already-renewed"
        if grant.version != version:
            return "version-changed"
        if grant.end_ms <= now_ms and await _is_replaced(department, grant, now_ms):
            return "replaced"
        from_ms = get_amendment_start_ms(department, grant, until_ms)
        dates = {"valid_from_ms": from_ms, "valid_until_ms": until_ms}
        return GrantAmend(grant.grant_id, msgspec.structs.replace(grant.request, **dates))

    options = WriteOptions(wait=wait, dry_run=dry_run, key=None)
    return await _write_all(department, token, options, versions, evaluate)


async def _is_replaced(department: DepartmentContext, grant: Grant, now_ms: int) -> bool:
    """Return whether a renewal would move an application from a newer grant back to this one."""
    terms = grant.request
    for application in terms.applications or (None,):
        name = GrantName(application, terms.purpose, terms.description)
        if any(
            other.status == "approved"
            and other.emergency is None
            and other.requested.height > grant.requested.height
            and other.end_ms > now_ms
            for other, _ in await list_held_grants(department, terms.dataset_name, name)
        ):
            return True
    return False


def find_request_obstacle(
    view: LedgerView, grant: Grant, department: str, *, now_ms: int
) -> str | None:
    """Return the key of `OBSTACLES` that rules out a bulk renewal with any end, or None."""
    obstacles = {
        "not-the-consumer": grant.consumer != department,
        "emergency": grant.emergency is not None,
        "my-data": is_portal_request(view, grant.consumer, grant.request),
        "not-approved": grant.status == "requested",
        "ended": not grant.open_terms or find_closure_refusal(view, grant) is not None,
        "suspended": grant.status == "suspended",
        "lapsed": find_lapse_refusal(grant, time_ms=now_ms) is not None,
        "amendment-pending": grant.pending is not None,
        "not-started": grant.request.valid_from_ms > max(now_ms, grant.decided.time_ms),
    }
    return next((code for code, applies in obstacles.items() if applies), None)


async def approve_renewals(
    department: DepartmentContext,
    token: Token,
    versions: Mapping[str, int],
    *,
    dry_run: bool,
    wait: Wait = "certified",
) -> list[RenewalResult]:
    """Approve pending versions that change nothing but the dates, as provider or co-approver.

    Args:
        versions: The pending version that the steward has seen, by the grant's full ID.
    """

    async def evaluate(grant: Grant, version: int) -> GrantApprove | str:
        view, now_ms = department.node.view(), department.node.ledger_clock.now_ms()
        reason = find_approval_obstacle(view, grant, department.name, version, now_ms=now_ms)
        return reason or GrantApprove(grant.grant_id, version)

    options = WriteOptions(wait=wait, dry_run=dry_run, key=None)
    return await _write_all(department, token, options, versions, evaluate)


def find_approval_obstacle(
    view: LedgerView, grant: Grant, department: str, version: int, *, now_ms: int
) -> str | None:
    """Return the key of `REASONS` that rules out a bulk approval of a version, or None."""
    if department not in get_approvers(view, grant):
        return "not-an-approver"
    if grant.emergency is not None:
        return "emergency"
    if not grant.open_terms or find_closure_refusal(view, grant) is not None:
        return "ended"
    if grant.pending is None:
        return "nothing-pending" if grant.version == version else "version-changed"
    if grant.pending.version != version:
        return "version-changed"
    upcoming = get_next_action(view, grant, time_ms=now_ms)
    if upcoming is None:
        return "lapsed"
    if upcoming.action == "answer":
        return "question-open"
    if department not in upcoming.departments:
        return "already-approved"
    if (change := classify_change(grant, get_grant_dataset(view, grant))) != "renewal":
        return change
    if version > grant.version + 1 and any(
        each.is_refused for each in list_versions(view, grant)[grant.version :]
    ):
        return "refused-before"
    return "suspended" if grant.status == "suspended" else None


def find_renewal_refusal(view: LedgerView, grant: Grant) -> Refusal | None:
    """Return why the dataset or the parties rule out a renewal, whatever its dates."""
    dataset = get_grant_dataset(view, grant)
    return find_parties_refusal(view, grant, dataset) or find_sharing_refusal(view, grant.request)


def find_approval_refusal(
    view: LedgerView, grant: Grant, version: int, *, now_ms: int
) -> Refusal | None:
    """Return why the dataset, its origins or the parties rule out the approval of a version."""
    body = GrantApprove(grant.grant_id, version)
    refusal = find_admission_refusal(view, "grant.approve", body, time_ms=now_ms)
    return refusal or find_sharing_refusal(view, grant.request)


def is_ready_for_request(view: LedgerView, grant: Grant, department: str, *, now_ms: int) -> bool:
    """Return True if a department can include a grant in a bulk renewal."""
    obstacle = find_request_obstacle(view, grant, department, now_ms=now_ms)
    return obstacle is None and find_renewal_refusal(view, grant) is None


def is_ready_for_approval(view: LedgerView, grant: Grant, department: str, *, now_ms: int) -> bool:
    """Return True if a department can include a grant's pending version in a bulk approval."""
    if grant.pending is None:
        return False
    version = grant.pending.version
    obstacle = find_approval_obstacle(view, grant, department, version, now_ms=now_ms)
    return obstacle is None and find_approval_refusal(view, grant, version, now_ms=now_ms) is None


async def _write_all(
    department: DepartmentContext,
    token: Token,
    options: WriteOptions,
    versions: Mapping[str, int],
    evaluate: _Evaluate,
) -> list[RenewalResult]:
    """Return a result for each grant, in order. Once the node cannot write, try no further ones."""
    await require_read_barrier(department)
    # A token may hold half of the node's pending records. Leave it some for its other requests.
    quota = department.node.config.limits.pending_records_max // 4
    slots = asyncio.Semaphore(min(RECORDS_IN_FLIGHT_MAX, quota))
    outage: Problem | None = None

    async def run(grant_id: str, version: int) -> RenewalResult:
        nonlocal outage
        try:
            if outage is not None:
                problem = Problem("busy", f"not tried, because {outage.detail}")
                return RenewalResult(
                    grant_id=grant_id, version=version, outcome="failed", problem=problem
                )
            result = await _write_one(department, token, options, grant_id, version, evaluate)
            if result.problem is not None and result.problem.kind not in _PROBLEMS_OF_ONE_GRANT:
                outage = result.problem
            return result
        finally:
            slots.release()

    tasks = []
    async with asyncio.TaskGroup() as group:
        for grant_id, version in versions.items():
            await slots.acquire()
            tasks.append(group.create_task(run(grant_id, version)))
            await asyncio.sleep(0)  # sign one record per loop iteration, so that heartbeats go out
    return [task.result() for task in tasks]


_PROBLEMS_OF_ONE_GRANT = ("not-found", "refused", "invalid-request")


async def _write_one(
    department: DepartmentContext,
    token: Token,
    options: WriteOptions,
    grant_id: str,
    version: int,
    evaluate: _Evaluate,
) -> RenewalResult:
    result = partial(RenewalResult, grant_id=grant_id, version=version)
    try:
        grant = get_visible_grant(department, token, grant_id)
        result = partial(result, grant=grant)
        body = await evaluate(grant, version)
        if isinstance(body, str):
            return result(outcome="unchanged" if body in ALREADY_DONE else "skipped", reason=body)
        if isinstance(body, GrantAmend):
            kind, terms = "grant.amend", body.request
        else:
            kind, terms = "grant.approve", grant.allowed_terms
        written = await write(department, token, options, kind=kind, body=body)
    except Problem as problem:
        return result(outcome="failed", problem=problem)
    except Unavailable as error:
        return result(outcome="failed", problem=Problem(*describe_unavailable(error)))
    if isinstance(written, DryRunResult) and not written.allowed:
        refusal = Problem("refused", written.detail or "", code=written.code)
        return result(outcome="failed", problem=refusal)
    return result(
        outcome="ready" if options.dry_run else "done",
        valid_until_ms=terms.valid_until_ms,
        warnings=tuple(written.warnings),
    )
