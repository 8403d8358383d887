"""The forms on a grant's page: which actions they offer, and their submission.

The contracts decide what is offered (`node.web.handlers.grant_actions`). A form stays valid
whatever else happens to the grant, so that no party can block another's action by editing it
repeatedly. Only the action's own target must be unchanged: the pending version, which the record
names, or the suspension, hold or question.
"""

import re
from collections.abc import Sequence
from functools import partial
from typing import Any, NamedTuple

from anyio.to_thread import run_sync
from msgspec.structs import replace

from common.i18n import N_
from common.terms.rows import Row
from common.typed_numbers import mask_numbers
from contracts.grants import (
    Grant,
    GrantApprove,
    GrantRequest,
    find_grant_usability_refusal,
    get_next_action,
    intersect_approval,
)
from contracts.refusals import Refusal
from contracts.resident_number import get_patterns
from contracts.state import View
from ledger.codec import Format
from node.replication.credentials.public_text import MASKED_KINDS, MASKED_WARNING
from node.replication.credentials.record_signer import UnsignedRecord
from node.web.console.confirmation import require_confirmation
from node.web.console.field_labels import load_description
from node.web.console.page_context import PageContext, invalid_form
from node.web.console.views.grant_history import grant_title
from node.web.console.views.partial_approval import parse_partial_approval
from node.web.handlers.grant_actions import (
    build_action_records,
    find_action_refusals,
    find_dry_run_refusal,
)
from node.web.handlers.grant_descriptions import get_grant_dataset
from node.web.handlers.grant_overlap import warn_of_readable_fields
from node.web.handlers.grants import approve_grant, build_partial_approval, get_requested_terms
from node.web.handlers.ledger_reads import open_snapshot
from node.web.handlers.problems import Problem
from node.web.handlers.public_text import check_public_text
from node.web.handlers.scope import get_visible_grant
from node.web.handlers.submit import WriteOptions, refusal_problem, write

COMMENT_MAX = 500
"""Maximum length of a reason, question or answer, in characters."""

UNCONFIRMED_ACTIONS = ("accept", "ask", "answer")
"""The actions that have no confirmation page, because they leave the request open."""

_RESPONSES = {
    "decide": ("approve", "ask", "refuse", "accept"),
    "answer": ("answer", "retract"),
    "confirm": ("confirm",),
    "review": ("unjustified", "justified"),
}
"""The actions that respond to each step that a grant can await. The first one completes it."""


class OfferedActions(NamedTuple):
    """The actions that the contracts allow the user's department.

    Attributes:
        decisions: Those that respond to the step that the grant awaits from the department.
        others: All the rest.
        targets: By action, identifies the suspension, hold or question that it applies to.
        blocking_refusal: Why the department cannot complete the step that is awaited from it.
        verdict_refusal: Why it can review an emergency, but not yet rule it justified.
    """

    decisions: list[str]
    others: list[str]
    targets: dict[str, str]
    blocking_refusal: Problem | None
    verdict_refusal: Problem | None


def list_actions(ctx: PageContext, view: View, grant: Grant, now_ms: int) -> OfferedActions:
    """Return the actions to offer on a grant's page."""
    refusals = find_action_refusals(ctx.department, view, grant, now_ms=now_ms)
    allowed = [action for action, refusal in refusals.items() if refusal is None]
    decisions: list[str] = []
    blocking_refusal = None
    if awaited := get_next_action(view, grant, time_ms=now_ms):
        responses = _RESPONSES[awaited.action]
        refusal = refusals[responses[0]]
        if refusal is None or ctx.department.name in awaited.departments:
            decisions = [action for action in allowed if action in responses]
            if refusal is not None:
                blocking_refusal = refusal_problem(refusal)
    others = [action for action in allowed if action not in decisions]
    too_early = refusals["justified"] if "unjustified" in decisions else None
    return OfferedActions(
        decisions,
        others,
        _get_targets(grant, ctx.department.name),
        blocking_refusal,
        refusal_problem(too_early) if too_early else None,
    )


def _get_targets(grant: Grant, department: str) -> dict[str, str]:
    targets = {} if grant.pending is None else {"answer": str(grant.pending.clock_from_ms)}
    for action, entries in (("resume", grant.suspensions), ("release", grant.holds)):
        for entry in entries:
            if entry.event.department == department:
                targets[action] = str(entry.event.height)
    return targets


def get_write_options(ctx: PageContext) -> WriteOptions:
    """Return the options with which to write a submitted form's record."""
    key = str(ctx.form.get("idempotency_key", "")) or None
    return WriteOptions(wait="certified", dry_run=False, key=key)


def is_retry(ctx: PageContext) -> bool:
    """Return whether an earlier submission of this form has already signed a record."""
    key = get_write_options(ctx).key
    return bool(key and ctx.department.signer.find_first_attempt(ctx.token.name, key))


async def submit_action(ctx: PageContext, grant_id: bytes) -> None:
    """Validate the submitted action, have it confirmed and write its record.

    Raises:
        Problem: The form is invalid or outdated, or the write failed.
    """
    try:
        await _submit(ctx, get_visible_grant(ctx.department, ctx.token, grant_id.hex()))
    except Problem as problem:
        if problem.code in ("already-decided", "version-mismatch"):
            raise Problem("edit-conflict", "") from None
        raise


async def _submit(ctx: PageContext, grant: Grant) -> None:
    form = {name: str(value).strip() for name, value in ctx.form.items()}
    action = form.get("decision", "")
    version_match = re.fullmatch("[0-9]{1,9}", form.get("version", ""))
    version = int(version_match[0]) if version_match else 0  # no grant has a version 0
    until_ms = _parse_deferral(ctx) if action == "defer" else 0
    records = build_action_records(
        grant.grant_id, version=version, comment=form.get(action, ""), deferred_until_ms=until_ms
    )
    if action not in records:
        raise invalid_form({"decision": ctx._(N_("Select an option."))})
    kind, body = records[action]
    has_comment = action not in ("approve", "accept", "confirm")
    if has_comment and (errors := ctx.text_errors(action, **{action: COMMENT_MAX})):
        raise invalid_form(errors)
    if not is_retry(ctx):
        target = _get_targets(grant, ctx.department.name).get(action)
        if form.get(f"{action}_target", target) != target:
            raise Problem("edit-conflict", "")
        await check_record(ctx, kind, body)
    if action == "approve":
        await _approve(ctx, grant, version)
        return
    if action not in UNCONFIRMED_ACTIONS:
        terms = grant.allowed_terms if action in ("refuse", "retract") else grant.request
        if action == "defer":
            terms = replace(terms, deferred_until_ms=until_ms)
        confirm = partial(confirm_action, is_masked=kind in MASKED_KINDS)
        await run_sync(confirm, ctx, grant, action, terms)
    await write(ctx.department, ctx.token, get_write_options(ctx), kind=kind, body=body)


def _parse_deferral(ctx: PageContext) -> int:
    try:
        until_ms = ctx.translator.midnight_ms(str(ctx.form.get("deferred_until", "")))
    except ValueError, OverflowError, OSError:
        error = N_("Enter a date as year, month and day, such as 2030-12-31.")
    else:
        if until_ms > ctx.department.node.ledger_clock.now_ms():
            return until_ms
        error = N_("Enter a date after today.")
    raise invalid_form({"deferred_until": ctx._(error)})


async def _approve(ctx: PageContext, grant: Grant, version: int) -> None:
    request, terms = get_requested_terms(grant), grant.allowed_terms
    now_ms = ctx.department.node.ledger_clock.now_ms()
    dataset = get_grant_dataset(ctx.department.node.view(), grant)
    partial = parse_partial_approval(
        ctx.form, request, terms, ctx.translator, dataset=dataset, now_ms=now_ms
    )
    if partial is not None:
        part = build_partial_approval(ctx.department, request, partial)
        narrowed = intersect_approval(terms, part)
        if isinstance(narrowed, str):
            raise Problem("invalid-request", narrowed)
        terms = narrowed
        if not is_retry(ctx):
            await check_record(ctx, "grant.approve", GrantApprove(grant.grant_id, version, part))
    await run_sync(confirm_action, ctx, grant, "approve", terms)
    options = get_write_options(ctx)
    await approve_grant(ctx.department, ctx.token, grant.grant_id.hex(), options, version, partial)


async def check_record(ctx: PageContext, kind: str, body: Format) -> None:
    """Raise Problem if a record would be refused, so that nobody confirms it."""
    masked = ctx.department.signer.mask(UnsignedRecord(kind, body, ctx.token.name))
    await check_public_text(ctx.department, masked.body)
    await run_sync(_check_rules, ctx, kind, body)


def _check_rules(ctx: PageContext, kind: str, body: Format) -> None:
    now_ms = ctx.department.node.ledger_clock.now_ms()
    with open_snapshot(ctx.department) as view:
        refusal = find_dry_run_refusal(ctx.department, view, kind, body, now_ms=now_ms)
    if refusal is not None:
        raise refusal_problem(refusal)


def confirm_action(
    ctx: PageContext,
    grant: Grant,
    decision: str,
    terms: GrantRequest,
    *,
    is_masked: bool = False,
    warnings: Sequence[Row] = (),
) -> None:
    """Require confirmation of a decision about `terms`, with its comment as signed. Blocks."""
    with open_snapshot(ctx.department) as view:
        now_ms = ctx.department.node.ledger_clock.now_ms()
        description = load_description(view, terms.provider, terms.dataset, ctx.translator)
        awaited = get_next_action(view, grant, time_ms=now_ms)
        deciders = () if awaited is None else awaited.departments
        readable = warn_of_readable_fields(
            ctx.translator,
            view,
            grant,
            _list_withheld_fields(grant, decision, terms),
            titles={field.name: field.title for field in description.fields},
            now_ms=now_ms,
        )
        obstacle = _find_obstacle(view, grant, now_ms)
        require_confirmation(
            ctx,
            "confirm_grant.html",
            grant=replace(grant, original_request=None),  # this decision did not narrow it
            decision=decision,
            obstacle=obstacle and refusal_problem(obstacle),
            terms=terms,
            warnings=[*readable, *warnings],
            what=grant_title(view, grant, ctx.translator),
            has_subjects=description.subject_field is not None,
            others=[name for name in deciders if name != ctx.department.name],
            **preview_text(view, str(ctx.form.get(decision, "")), is_masked=is_masked),
        )


def preview_text(view: View, text: str, *, is_masked: bool = True) -> dict[str, Any]:
    """Return the template variables `comment`, as it will be signed, and its `warning`."""
    masked = mask_numbers(get_patterns(view), text) if is_masked else text
    return {"comment": masked, "warning": MASKED_WARNING if masked != text else None}


def _list_withheld_fields(grant: Grant, decision: str, terms: GrantRequest) -> set[str]:
    """Return the granted or requested fields that the grant will not allow after a decision."""
    if decision in ("approve", "amend"):
        return {*grant.request.fields, *grant.latest_request.fields} - {*terms.fields}
    if decision == "refuse":
        kept = () if grant.status == "requested" else grant.request.fields
        return {*grant.latest_request.fields} - {*kept}
    is_ending = decision in ("suspend", "revoke", "withdraw", "unjustified")
    return set(grant.request.fields) if is_ending else set()


def _find_obstacle(view: View, grant: Grant, now_ms: int) -> Refusal | None:
    """Return what keeps an approved grant from giving access, apart from suspensions."""
    if grant.status not in ("approved", "suspended"):
        return None
    return find_grant_usability_refusal(view, replace(grant, status="approved"), time_ms=now_ms)
