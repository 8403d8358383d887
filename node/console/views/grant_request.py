"""The grant request page: what is requested, the effect of approving it, and the decision form."""

import re
from collections.abc import Sequence
from itertools import chain, islice
from typing import Any, NamedTuple

from anyio.to_thread import run_sync
from msgspec.structs import replace

from common.i18n import N_
from contracts.catalogue import Field, get_dataset
from contracts.consortium import have_common_signer
from contracts.emergencies import EmergencyConfirm, EmergencyReview
from contracts.exchanges import parse_item
from contracts.grants import (
    Grant,
    GrantAccept,
    GrantAmend,
    GrantDecision,
    GrantReply,
    GrantRequest,
    find_grant_status_refusal,
    find_grant_usability_refusal,
    get_approvers,
    get_grant,
    get_next_action,
    intersect_approval,
    needs_consent,
)
from contracts.policies import get_policy
from contracts.policy_pauses import needs_steward
from contracts.services import Operation
from contracts.state import consumer_grants_list, receipts_list
from ledger import store_keys
from ledger.attachments import parse_items
from ledger.codec import Format
from ledger.store_keys import find_record, hash_key
from node.console.confirmation import require_confirmation
from node.console.field_labels import list_meanings, load_description
from node.console.i18n import Translator
from node.console.page_context import (
    PageContext,
    PageResponse,
    WebPage,
    invalid_form,
    parse_end_date,
)
from node.console.views.exchange_list import list_latest_exchanges
from node.console.views.grant_history import build_history_table, grant_title, recent_history
from node.console.views.grants import STATUSES, VERDICTS, get_grant_status
from node.console.views.partial_approval import (
    NARROWING_FIELDS,
    limit_fields,
    parse_partial_approval,
)
from node.exchange.batcher import ACTOR as GATEWAY
from node.handlers.catch_up import resolve_grant_id
from node.handlers.context import DepartmentContext
from node.handlers.grants import approve_grant, build_partial_approval, get_requested_terms
from node.handlers.ledger_reads import open_snapshot
from node.handlers.problems import Problem
from node.handlers.serializers import retention_view
from node.handlers.submit import WriteOptions, write
from node.policies.auto_approval import ACTOR as POLICY_ENGINE
from node.storage.leveldb import StateView

SYSTEM_ACTORS = (POLICY_ENGINE, GATEWAY)
"""Actor names that denote a node's automated components instead of users."""

COMMENT_MAX = 500
"""Maximum length of a reason, question or answer, in characters."""

HISTORY_MAX = 20
"""Maximum number of history entries shown."""

SAMPLED_EXCHANGES_MAX = 200
"""Number of an earlier grant's latest exchanges that are scanned for unused fields."""

EARLIER_GRANTS_MAX = 5
"""Number of earlier grants that are scanned for the latest one with exchanges."""


FIELD_ROWS_MAX = 60
"""Maximum number of dataset fields shown. Granted and requested fields are always shown.

Each requested field needs its checkbox, because an approval excludes unchecked fields.
"""


class FieldRow(NamedTuple):
    """A dataset field, and whether the consumer can read it now and after an approval.

    Attributes:
        about: The field that identifies the further person whom this field is about, if any.
        operation: Set if the field is an operation of a service.
    """

    name: str
    title: str
    meaning: str
    about: str | None
    readable_now: bool
    readable_after: bool
    operation: Operation | None = None

    @property
    def is_withheld(self) -> bool:
        """Whether the consumer can read the field neither now nor after an approval."""
        return not (self.readable_now or self.readable_after)


class PriorUsage(NamedTuple):
    """The usage of an earlier grant.

    Attributes:
        unused_fields: Granted fields that none of the latest exchanges requested.
        sample_size: Number of exchanges examined.
    """

    grant: Grant
    unused_fields: tuple[str, ...]
    sample_size: int


async def _handle_request(ctx: PageContext) -> PageResponse:
    """Show a grant request, or handle a submitted decision."""
    prefix, is_read = ctx.path_params["grant_id"], not ctx.submitted
    grant_id = bytes.fromhex(
        await resolve_grant_id(ctx.department, ctx.token, prefix, is_read=is_read)
    )
    problem = None
    if ctx.submitted:
        try:
            await _submit_decision(ctx, grant_id)
        except Problem as error:
            problem = error
            if error.code and _has_changed(ctx, grant_id):
                problem = Problem("edit-conflict", "")
        else:
            return ctx.redirect(f"/console/requests/{grant_id.hex()}")
    return await run_sync(_render_request, ctx, grant_id, problem)


def _has_changed(ctx: PageContext, grant_id: bytes) -> bool:
    """Return whether someone else has acted on the grant since the form was rendered."""
    grant = get_grant(ctx.department.node.view(), grant_id)
    return grant is not None and ctx.form.get("seen") != str(grant.events.count)


async def _submit_decision(ctx: PageContext, grant_id: bytes) -> None:
    """Write a decision to the ledger, with optimistic concurrency control.

    The form contains the version and the number of actions that the user saw. If the grant has had
    further actions since, nothing is written and the page shows what changed. A revocation or
    a legal hold is written regardless.

    Raises:
        Problem: The form is invalid or outdated, or the write failed.
    """
    form = {name: str(value).strip() for name, value in ctx.form.items()}
    grant = get_grant(ctx.department.node.view(), grant_id)
    if grant is None:
        raise Problem("not-found", f"there is no grant {grant_id.hex()}")
    options = WriteOptions(wait="certified", dry_run=False, key=form.get("idempotency_key") or None)
    is_retry = options.key and ctx.department.signer.find_first_attempt(ctx.token.name, options.key)
    decision = form.get("decision", "")
    is_urgent = decision in ("revoke", "hold")
    if not is_retry and not is_urgent and form.get("seen") != str(grant.events.count):
        raise Problem("edit-conflict", "")
    version_match = re.fullmatch("[0-9]{1,9}", form.get("version", ""))
    version = int(version_match[0]) if version_match else 0  # no grant has a version 0
    if decision == "approve":
        request = get_requested_terms(grant)
        now_ms = ctx.department.node.ledger_clock.now_ms()
        dataset = get_dataset(ctx.department.node.view(), request.provider, request.dataset)
        assert dataset is not None, "datasets are never deleted"
        partial = parse_partial_approval(
            ctx.form, request, _allowed_terms(grant), ctx.translator, dataset=dataset, now_ms=now_ms
        )
        terms = _allowed_terms(grant)
        if partial is not None:
            part = build_partial_approval(ctx.department, request, partial)
            narrowed = intersect_approval(terms, part)
            if isinstance(narrowed, str):
                raise Problem("invalid-request", narrowed)
            terms = narrowed
        await run_sync(_confirm_decision, ctx, grant, decision, terms)
        await approve_grant(ctx.department, ctx.token, grant_id.hex(), options, version, partial)
        return
    if decision == "renew":
        amendment = _build_renewal(ctx, grant)

        def build_body(previous: GrantAmend | None) -> GrantAmend:
            """Reuse the first attempt's start time, so that a retry builds the same record."""
            if previous is None:
                return amendment
            from_ms = previous.request.valid_from_ms
            return replace(amendment, request=replace(amendment.request, valid_from_ms=from_ms))

        await write(ctx.department, ctx.token, options, kind="grant.amend", body=build_body)
        return
    if errors := ctx.text_errors(**{decision: COMMENT_MAX}):
        raise invalid_form(errors)
    kind, body = _build_record(decision, grant_id, version, form.get(decision, ""), ctx.translator)
    if decision not in ("accept", "ask", "answer"):  # these leave the request open
        terms = _allowed_terms(grant) if decision in ("refuse", "retract") else grant.request
        await run_sync(_confirm_decision, ctx, grant, decision, terms)
    await write(ctx.department, ctx.token, options, kind=kind, body=body)


def _confirm_decision(ctx: PageContext, grant: Grant, decision: str, terms: GrantRequest) -> None:
    """Require confirmation of a decision about `terms`. Blocks."""
    with open_snapshot(ctx.department) as view:
        description = load_description(view, terms.provider, terms.dataset, ctx.translator)
        awaited = get_next_action(view, grant, time_ms=ctx.department.node.ledger_clock.now_ms())
        deciders = () if awaited is None else awaited.departments
        require_confirmation(
            ctx,
            "confirm_grant.html",
            grant=grant,
            decision=decision,
            terms=terms,
            what=grant_title(view, grant, ctx.translator),
            fields=list_meanings(description, terms.fields, ctx.translator),
            has_subjects=description.subject_field is not None,
            others=[name for name in deciders if name != ctx.department.name],
        )


def _build_renewal(ctx: PageContext, grant: Grant) -> GrantAmend:
    """Build an amendment that extends a grant to the submitted date. Raises Problem."""
    field_errors: dict[str, str] = {}
    until_ms = parse_end_date(ctx, field_errors)
    if not field_errors and until_ms <= grant.request.valid_until_ms:
        day = ctx.translator.format_last_day(grant.request.valid_until_ms)
        field_errors["until"] = ctx._(N_("The grant is already valid until %(day)s."), day=day)
    if field_errors:
        raise invalid_form(field_errors)
    now_ms = ctx.department.node.ledger_clock.now_ms()
    request = replace(grant.request, valid_from_ms=now_ms, valid_until_ms=until_ms)
    return GrantAmend(grant.grant_id, request)


def _build_record(
    decision: str, grant_id: bytes, version: int, comment: str, translator: Translator
) -> tuple[str, Format]:
    """Return the kind and body of the record for a decision. Raises Problem."""
    match decision:
        case "accept":
            return "grant.accept", GrantAccept(grant_id, version)
        case "confirm":
            return "emergency.confirm", EmergencyConfirm(grant_id)
        case ("ask" | "answer" | "refuse" | "retract" | "justified" | "unjustified" | "revoke") | (
            "hold" | "release"
        ):
            if not comment:
                raise invalid_form({decision: translator(N_("This field is required."))})
    if decision in ("ask", "answer", "refuse", "retract"):
        return f"grant.{decision}", GrantReply(grant_id, comment, version)
    if decision in ("justified", "unjustified"):
        return "emergency.review", EmergencyReview(grant_id, decision, comment)  # type: ignore[arg-type]
    if decision == "revoke":
        return "grant.revoke", GrantDecision(grant_id, comment)
    if decision in ("hold", "release"):
        return f"retention.{decision}", GrantDecision(grant_id, comment)
    raise invalid_form({"decision": translator(N_("Select an option."))})


def _render_request(ctx: PageContext, grant_id: bytes, problem: Problem | None) -> PageResponse:
    """Render the grant's current state. `problem` is why a submitted decision failed."""
    department, own_department = ctx.department, ctx.department.name
    now_ms = department.node.ledger_clock.now_ms()
    with open_snapshot(department) as view:
        grant = get_grant(view, grant_id)
        if grant is None:
            raise Problem("not-found", f"there is no grant {grant_id.hex()}")
        awaited = get_next_action(view, grant, time_ms=now_ms)
        is_review_overdue = (
            awaited is not None and awaited.action == "review" and now_ms >= (awaited.due_ms or 0)
        )
        must_act = awaited is not None and own_department in awaited.departments
        must_act = must_act or (
            is_review_overdue and not have_common_signer(view, own_department, grant.consumer)
        )
        active_grants = _list_active_grants(ctx, view, grant, now_ms)
        is_provider = grant.request.provider == own_department
        published = get_dataset(view, grant.latest_request.provider, grant.latest_request.dataset)
        service = None if published is None else published.service
        has_subjects = published is not None and published.subject_field is not None
        is_valid = find_grant_status_refusal(grant, time_ms=now_ms) is None
        can_revoke = is_valid and own_department in get_approvers(view, grant)
        policy = get_policy(view, grant.request.provider, grant.request.dataset)
        rows = _field_rows(ctx, view, grant, active_grants)
        row_count = _count_shown_rows(rows)
        allowed_terms = _allowed_terms(grant)
        context: dict[str, Any] = {
            "grant": grant,
            "request": grant.latest_request,
            "allowed_terms": allowed_terms,
            "grant_status": get_grant_status(view, grant, now_ms),
            "statuses": STATUSES,
            "verdicts": VERDICTS,
            "awaited": awaited,
            "narrowed_terms": _narrowed_terms(grant),
            "limit_fields": limit_fields(
                grant.latest_request,
                allowed_terms,
                ctx.translator,
                has_subjects=has_subjects and service is None,
            ),
            "has_subjects": has_subjects,
            "needs_consent": published and needs_consent(view, grant.latest_request, published),
            "service": service,
            "co_approvers": () if published is None else published.offer.co_approvers,
            "retention": retention_view(view, grant),
            "disclosed_from_ms": grant.disclosed_from_ms,
            "has_narrowing_input": any(ctx.form.get(name) for name in NARROWING_FIELDS),
            "unsent": "" if must_act else _unsent_comment(ctx, can_revoke=can_revoke),
            "must_act": must_act,
            "follows_pause": grant.pending is not None and needs_steward(view, grant),
            "has_policy": policy is not None and policy.document is not None,
            "is_provider": is_provider,
            "now_ms": now_ms,
            "rows": rows[:row_count],
            "hidden_row_count": len(rows[row_count:]),
            "other_grants": [other for other in active_grants if other.grant_id != grant.grant_id],
            "prior_usage": _prior_usage(department, view, grant) if is_provider else None,
            "history": recent_history(view, grant, HISTORY_MAX),
            "exchanges": list_latest_exchanges(ctx, view, grant),
            "history_table": build_history_table(ctx, view, grant),
            "display_name": ctx.display_name,
            "system_actors": SYSTEM_ACTORS,
            "problem": problem,
            "idempotency_key": ctx.idempotency_key(problem),
            "is_valid": is_valid,
            "can_revoke": can_revoke,
            "is_readable": find_grant_usability_refusal(view, grant, time_ms=now_ms) is None,
        }
    return ctx.render("grant_request.html", status=200 if problem is None else 409, **context)


def _list_active_grants(
    ctx: PageContext, view: StateView, grant: Grant, now_ms: int
) -> list[Grant]:
    """Return the usable grants between the two parties of a grant."""
    grants = ctx.open_grants.between(view, grant.consumer, grant.request.provider, now_ms=now_ms)
    return [g for g in grants if find_grant_usability_refusal(view, g, time_ms=now_ms) is None]


def _narrowed_terms(grant: Grant) -> tuple[GrantRequest, GrantRequest] | None:
    """Return the requested and the approved terms, or None if no approval has narrowed them."""
    allowed, requested = (
        _allowed_terms(grant),
        grant.original_request if grant.pending is None else grant.latest_request,
    )
    return None if requested in (None, allowed) else (requested, allowed)


def _allowed_terms(grant: Grant) -> GrantRequest:
    """Return the terms that all approvals so far allow, whether or not a decision is pending."""
    if grant.pending is None:
        return grant.request
    return grant.pending.allowed or grant.latest_request


def _unsent_comment(ctx: PageContext, *, can_revoke: bool) -> str:
    """Return the comment submitted with a decision that the page no longer offers."""
    decision = str(ctx.form.get("decision", ""))
    is_offered = decision in ("hold", "release") or (can_revoke and decision == "revoke")
    return "" if is_offered else str(ctx.form.get(decision, "")).strip()


def _field_rows(
    ctx: PageContext, view: StateView, grant: Grant, active_grants: Sequence[Grant]
) -> list[FieldRow]:
    """Return the dataset's fields, starting with those that are granted or requested."""
    request = grant.latest_request
    description = load_description(view, request.provider, request.dataset, ctx.translator)
    readable = {
        name
        for other in active_grants
        if other.request.dataset == request.dataset
        for name in other.request.fields
    }
    # An approved amendment replaces the fields of its own grant.
    readable_elsewhere = {
        name
        for other in active_grants
        if other.request.dataset == request.dataset and other.grant_id != grant.grant_id
        for name in other.request.fields
    }

    def build_row(field: Field, operation: Operation | None) -> FieldRow:
        return FieldRow(
            field.name,
            field.title,
            field.meaning,
            None if field.about == description.subject_field else field.about,
            field.name in readable,
            field.name in request.fields or field.name in readable_elsewhere,
            operation,
        )

    operations = description.service.operations if description.service else ()
    by_name = {operation.name: operation for operation in operations}
    rows = (build_row(field, by_name.get(field.name)) for field in description.fields)
    return sorted(rows, key=lambda row: row.is_withheld)


def _count_shown_rows(rows: Sequence[FieldRow]) -> int:
    """Return how many rows to show. Withheld operations are only counted."""
    if any(row.operation for row in rows):
        return sum(not row.is_withheld for row in rows)
    return max(FIELD_ROWS_MAX, sum(not row.is_withheld for row in rows))


def _prior_usage(department: DepartmentContext, view: StateView, grant: Grant) -> PriorUsage | None:
    """Return the usage of the consumer's latest used grant on the same dataset, if any."""
    used = grant if grant.exchanges else _latest_used_grant(view, grant)
    if used is None:
        return None
    requested, sample_size = _requested_fields(department, view, used)
    unused_fields = (
        tuple(name for name in used.request.fields if name not in requested) if sample_size else ()
    )
    return PriorUsage(used, unused_fields, sample_size)


def _latest_used_grant(view: StateView, grant: Grant) -> Grant | None:
    list_key = hash_key(
        consumer_grants_list(grant.consumer, grant.request.provider, grant.request.dataset)
    )
    prefix = store_keys.LIST_ITEM + list_key
    newest_first = view.reader.scan(prefix, store_keys.prefix_end(prefix), reverse=True)
    for _, grant_id in islice(newest_first, EARLIER_GRANTS_MAX + 1):  # + 1 for this grant
        earlier = get_grant(view, grant_id)
        if earlier is not None and earlier.exchanges:
            return earlier
    return None


def _requested_fields(
    department: DepartmentContext, view: StateView, grant: Grant
) -> tuple[set[str], int]:
    """Return the fields requested in a grant's latest exchanges, and the number of exchanges.

    The fields come from the provider's vault, because the ledger has only commitments.
    """
    requested: set[str] = set()
    sample_size = 0
    prefix = store_keys.LIST_ITEM + hash_key(receipts_list(grant.grant_id))
    newest_first = view.reader.scan(prefix, store_keys.prefix_end(prefix), reverse=True)
    items = chain.from_iterable(_receipt_items(view, list_entry) for _, list_entry in newest_first)
    for item in islice(items, SAMPLED_EXCHANGES_MAX):
        entry = department.vault.get(parse_item(item).exchange_id)
        if entry is not None and entry.grant_id == grant.grant_id:
            requested.update(entry.fields)
            sample_size += 1
    return requested, sample_size


def _receipt_items(view: StateView, list_entry: bytes) -> Sequence[bytes]:
    """Return the items of the record that a receipt list entry refers to.

    The result is empty if this node does not have the record's attachment.
    """
    location = find_record(view.reader.get, list_entry[:32])
    attachment = location and view.reader.get(store_keys.attached_key(location.leaf_index))
    return parse_items(attachment) if attachment else ()


PAGES = (WebPage("/console/requests/{grant_id}", _handle_request, roles=("steward",)),)
