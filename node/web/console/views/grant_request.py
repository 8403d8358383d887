"""The grant request page: what is requested, the effect of approving it, and the decision form."""

from collections.abc import Sequence
from itertools import chain, islice
from typing import Any, NamedTuple

from anyio.to_thread import run_sync

from contracts.application_grants import list_application_grants
from contracts.catalogue import Field, get_dataset
from contracts.grants import (
    Grant,
    find_closure_refusal,
    find_grant_status_refusal,
    find_grant_usability_refusal,
    find_lapse_refusal,
    get_grant,
    get_next_action,
    has_ended,
    needs_consent,
)
from contracts.policies import get_policy
from contracts.policy_pauses import needs_steward
from contracts.services import Operation
from contracts.state import consumer_grants_list, receipts_list
from node.gateway.exchange.batcher import ACTOR as GATEWAY
from node.gateway.policies.auto_approval import ACTOR as POLICY_ENGINE
from node.replication.storage.ledger_view import LedgerView
from node.web.console.example_requests import build_example_requests
from node.web.console.field_labels import load_description
from node.web.console.page_context import (
    PageContext,
    PageResponse,
    WebPage,
)
from node.web.console.paging import select_page
from node.web.console.seals import cite_grant
from node.web.console.views.exchange_list import list_latest_exchanges
from node.web.console.views.grant_actions import UNCONFIRMED_ACTIONS, list_actions, submit_action
from node.web.console.views.grant_history import (
    build_history_table,
    describe_history,
    describe_last_action,
    find_last_message,
)
from node.web.console.views.grants import STATUSES, VERDICTS, get_grant_status
from node.web.console.views.partial_approval import (
    NARROWING_FIELDS,
    limit_fields,
)
from node.web.console.views.signed_terms import list_signed_grant_terms
from node.web.handlers.catch_up import resolve_grant_id
from node.web.handlers.context import DepartmentContext
from node.web.handlers.grant_descriptions import get_grant_dataset
from node.web.handlers.grant_directory import GrantName
from node.web.handlers.grant_overlap import name_grant
from node.web.handlers.ledger_reads import open_snapshot
from node.web.handlers.problems import Problem
from node.web.handlers.serializers import retention_view

SYSTEM_ACTORS = (POLICY_ENGINE, GATEWAY)
"""Actor names that denote a node's automated components instead of users."""

HISTORY_MAX = 20
"""History entries per page."""

OTHER_GRANTS_MAX = 10
"""The consumer's other grants per page."""

SAMPLED_EXCHANGES_MAX = 200
"""Number of an earlier grant's latest exchanges that are scanned for unused fields."""

FIELD_ROWS_MAX = 60
"""Maximum number of dataset fields shown. Granted and requested fields are always shown.

Each requested field needs its checkbox, because an approval excludes unchecked fields.
"""

DECIDED_FIELD_ROWS_MAX = 12
"""Like `FIELD_ROWS_MAX`, for a grant that awaits no decision."""


class FieldRow(NamedTuple):
    """A dataset field, and whether the consumer can read it now and after an approval.

    Attributes:
        about: The field that identifies the further person whom this field is about, if any.
        other_grant: Names another grant under which the consumer reads it, or is empty.
        operation: Set if the field is an operation of a service.
    """

    name: str
    title: str
    meaning: str
    about: str | None
    readable_now: bool
    readable_after: bool
    other_grant: str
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
            await submit_action(ctx, grant_id)
        except Problem as error:
            problem = error
        else:
            return ctx.redirect(f"/console/requests/{grant_id.hex()}")
    return await run_sync(_render_request, ctx, grant_id, problem)


def _render_request(ctx: PageContext, grant_id: bytes, problem: Problem | None) -> PageResponse:
    """Render the grant's current state. `problem` is why a submitted decision failed."""
    department, own_department = ctx.department, ctx.department.name
    now_ms = department.node.ledger_clock.now_ms()
    with open_snapshot(department) as view:
        grant = get_grant(view, grant_id)
        if grant is None:
            raise Problem("not-found", f"there is no grant {grant_id.hex()}")
        awaited = get_next_action(view, grant, time_ms=now_ms)
        actions = list_actions(ctx, view, grant, now_ms)
        active_grants = _list_active_grants(ctx, view, grant, now_ms)
        other_grants = sorted(
            (other for other in active_grants if other.grant_id != grant.grant_id),
            key=lambda other: (other.request.dataset != grant.request.dataset, other.grant_id),
        )
        is_provider = grant.request.provider == own_department
        published = get_dataset(view, grant.latest_request.provider, grant.latest_request.dataset)
        service = None if published is None else published.service
        has_subjects = published is not None and published.subject_field is not None
        is_valid = find_grant_status_refusal(grant, time_ms=now_ms) is None
        policy = get_policy(view, grant.request.provider, grant.request.dataset)
        rows = _field_rows(ctx, view, grant, active_grants)
        row_count = _count_shown_rows(rows, FIELD_ROWS_MAX if awaited else DECIDED_FIELD_ROWS_MAX)
        allowed_terms = grant.allowed_terms
        context: dict[str, Any] = {
            "grant": grant,
            "request": grant.latest_request,
            "allowed_terms": allowed_terms,
            "signed_terms": list_signed_grant_terms(ctx.translator, grant),
            "terms_source": cite_grant(grant_id.hex(), grant),
            "grant_status": get_grant_status(view, grant, now_ms),
            "statuses": STATUSES,
            "verdicts": VERDICTS,
            "awaited": awaited,
            "limit_fields": limit_fields(
                grant.latest_request,
                allowed_terms,
                ctx.translator,
                has_subjects=has_subjects and service is None,
            ),
            "has_subjects": has_subjects,
            "needs_consent": published and needs_consent(view, grant.latest_request, published),
            "service": service,
            "unconfirmed_actions": UNCONFIRMED_ACTIONS,
            "closure": find_closure_refusal(view, grant)
            or find_lapse_refusal(grant, time_ms=now_ms),
            "retention": retention_view(view, grant),
            "has_narrowing_input": any(ctx.form.get(name) for name in NARROWING_FIELDS),
            "actions": actions,
            "must_act": bool(actions.decisions),
            "examples": _build_examples(ctx, view, grant, now_ms),
            "follows_pause": grant.pending is not None and needs_steward(view, grant),
            "has_policy": policy is not None and policy.document is not None,
            "now_ms": now_ms,
            "rows": rows[:row_count],
            "field_count": len(rows),
            "hidden_row_count": len(rows[row_count:]),
            "other_grants": select_page(ctx, "existing", other_grants, OTHER_GRANTS_MAX),
            "prior_usage": _prior_usage(department, view, grant) if is_provider else None,
            "history": describe_history(ctx, view, grant, HISTORY_MAX),
            "last_action": describe_last_action(ctx, view, grant),
            "last_message": find_last_message(view, grant),
            "exchanges": list_latest_exchanges(ctx, view, grant),
            "history_table": build_history_table(ctx, view, grant),
            "display_name": ctx.display_name,
            "system_actors": SYSTEM_ACTORS,
            "problem": problem,
            "idempotency_key": ctx.idempotency_key(problem),
            "is_valid": is_valid,
            "is_readable": find_grant_usability_refusal(view, grant, time_ms=now_ms) is None,
        }
    return ctx.render("grant_request.html", status=200 if problem is None else 409, **context)


def _list_active_grants(
    ctx: PageContext, view: LedgerView, grant: Grant, now_ms: int
) -> list[Grant]:
    """Return the usable grants between the two parties of a grant."""
    grants = ctx.open_grants.between(view, grant.consumer, grant.request.provider, now_ms=now_ms)
    return [g for g in grants if find_grant_usability_refusal(view, g, time_ms=now_ms) is None]


def _build_examples(
    ctx: PageContext, view: LedgerView, grant: Grant, now_ms: int
) -> dict[str, str]:
    """Return example requests by access mode, if the user's department holds the grant."""
    is_held = grant.consumer == ctx.department.name and grant.status != "requested"
    if not is_held or has_ended(view, grant, time_ms=now_ms):
        return {}
    dataset = get_grant_dataset(view, grant)
    url = ctx.request.url
    public_url = ctx.department.node.config.console.public_url.rstrip("/")
    node_url = public_url or f"{url.scheme}://{url.netloc}"
    grants = list_application_grants(view, grant.consumer, grant.request.dataset_name, None)
    name = GrantName(None, grant.request.purpose, grant.request.description or None)
    similar = [each.grant_id for each, _ in grants if name.matches(each.request)]
    return build_example_requests(grant, dataset, node_url, needs_id=similar != [grant.grant_id])


def _field_rows(
    ctx: PageContext, view: LedgerView, grant: Grant, active_grants: Sequence[Grant]
) -> list[FieldRow]:
    """Return the dataset's fields, starting with those that are granted or requested."""
    request = grant.allowed_terms
    description = load_description(view, request.provider, request.dataset, ctx.translator)
    readable = {
        name
        for other in active_grants
        if other.request.dataset == request.dataset
        for name in other.request.fields
    }
    # An approved amendment replaces the fields of its own grant.
    readable_elsewhere = {
        name: other
        for other in active_grants
        if other.request.dataset == request.dataset and other.grant_id != grant.grant_id
        for name in other.request.fields
    }

    def build_row(field: Field, operation: Operation | None) -> FieldRow:
        other = readable_elsewhere.get(field.name)
        return FieldRow(
            field.name,
            field.title,
            field.meaning,
            None if field.about == description.subject_field else field.about,
            field.name in readable,
            field.name in request.fields or other is not None,
            "" if other is None else name_grant(ctx.translator, other),
            operation,
        )

    operations = description.service.operations if description.service else ()
    by_name = {operation.name: operation for operation in operations}
    rows = (build_row(field, by_name.get(field.name)) for field in description.fields)
    return sorted(rows, key=lambda row: row.is_withheld)


def _count_shown_rows(rows: Sequence[FieldRow], rows_max: int) -> int:
    """Return how many rows to show. Withheld operations are only counted."""
    if any(row.operation for row in rows):
        return sum(not row.is_withheld for row in rows)
    return max(rows_max, sum(not row.is_withheld for row in rows))


def _prior_usage(
    department: DepartmentContext, view: LedgerView, grant: Grant
) -> PriorUsage | None:
    """Return the usage of the consumer's latest used grant on the same dataset, if any."""
    used = grant if grant.exchanges else _latest_used_grant(view, grant)
    if used is None:
        return None
    requested, sample_size = _requested_fields(department, view, used)
    unused_fields = (
        tuple(name for name in used.request.fields if name not in requested) if sample_size else ()
    )
    return PriorUsage(used, unused_fields, sample_size)


def _latest_used_grant(view: LedgerView, grant: Grant) -> Grant | None:
    name = consumer_grants_list(grant.consumer, grant.request.provider, grant.request.dataset)
    for grant_id in reversed(view.list_items(name)):
        earlier = get_grant(view, grant_id)
        if earlier is not None and earlier.exchanges:
            return earlier
    return None


def _requested_fields(
    department: DepartmentContext, view: LedgerView, grant: Grant
) -> tuple[set[str], int]:
    """Return the fields requested in a grant's latest exchanges, and the number of exchanges.

    The fields come from the provider's vault, because the ledger has only commitments.
    """
    requested: set[str] = set()
    sample_size = 0
    records = view.listed_records(receipts_list(grant.grant_id)).latest(SAMPLED_EXCHANGES_MAX)
    lines = chain.from_iterable(map(view.iter_lines, records))
    items = chain.from_iterable(by_index.values() for _, by_index in lines)
    for item in islice(items, SAMPLED_EXCHANGES_MAX):
        entry = None if item is None else department.vault.entries.get(item.exchange_id)
        if entry is not None and entry.grant_id == grant.grant_id:
            requested.update(entry.fields)
            sample_size += 1
    return requested, sample_size


PAGES = (WebPage("/console/requests/{grant_id}", _handle_request, roles=("steward",)),)
