"""The page on which a consumer changes or renews a grant, starting from its current terms."""

from functools import partial

from anyio.to_thread import run_sync
from msgspec.structs import replace

from contracts.catalogue import Dataset
from contracts.grants import Grant, GrantAmend
from contracts.limits import Limits
from node.errors import LocalizedText
from node.web.console.field_labels import load_description
from node.web.console.page_context import PageContext, PageResponse, WebPage
from node.web.console.views.grant_actions import (
    check_record,
    confirm_action,
    get_write_options,
    is_retry,
)
from node.web.console.views.terms_form import TermsForm
from node.web.handlers.catch_up import resolve_grant_id
from node.web.handlers.grant_actions import find_action_refusals
from node.web.handlers.grant_descriptions import get_grant_dataset
from node.web.handlers.grant_warnings import list_choice_warnings
from node.web.handlers.grants import get_amendment_start_ms
from node.web.handlers.ledger_reads import open_snapshot
from node.web.handlers.problems import Problem
from node.web.handlers.scope import get_visible_grant
from node.web.handlers.submit import write


async def _handle_amendment(ctx: PageContext) -> PageResponse:
    prefix, is_read = ctx.path_params["grant_id"], not ctx.submitted
    grant_id = await resolve_grant_id(ctx.department, ctx.token, prefix, is_read=is_read)
    grant = get_visible_grant(ctx.department, ctx.token, grant_id)
    dataset = get_grant_dataset(ctx.department.node.view(), grant)
    problem = None
    if ctx.submitted:
        try:
            await _submit_amendment(ctx, grant, dataset)
        except Problem as error:
            problem = error
        else:
            return ctx.redirect(f"/console/requests/{grant_id}")
    return await run_sync(_render_amendment, ctx, grant, dataset, problem)


def _is_current(ctx: PageContext, grant: Grant) -> bool:
    """Return whether the form started from the current version. An older one would undo it."""
    return ctx.form.get("version") == str(grant.version)


async def _submit_amendment(ctx: PageContext, grant: Grant, dataset: Dataset) -> None:
    is_first_attempt = not is_retry(ctx)
    if is_first_attempt and not _is_current(ctx, grant):
        raise Problem("edit-conflict", "")
    terms = TermsForm(ctx, dataset, grant.request).parse()
    # With limits, even the same terms have an effect: each version has its own quotas.
    if is_first_attempt and terms == grant.request and terms.limits == Limits():
        raise Problem("invalid-request", LocalizedText("change at least one term"))
    start_ms = get_amendment_start_ms(ctx.department, grant, terms.valid_until_ms)

    def build_body(first_attempt: GrantAmend | None) -> GrantAmend:
        from_ms = start_ms if first_attempt is None else first_attempt.request.valid_from_ms
        return GrantAmend(grant.grant_id, replace(terms, valid_from_ms=from_ms))

    amendment = build_body(None)
    if is_first_attempt:
        await check_record(ctx, "grant.amend", amendment)
    warnings = await list_choice_warnings(
        ctx.department, ctx.translator, terms, grant_id=grant.grant_id, current=grant.request
    )
    confirm = partial(confirm_action, warnings=warnings)
    await run_sync(confirm, ctx, grant, "amend", amendment.request)
    options = get_write_options(ctx)
    await write(ctx.department, ctx.token, options, kind="grant.amend", body=build_body)


def _render_amendment(
    ctx: PageContext, grant: Grant, dataset: Dataset, problem: Problem | None
) -> PageResponse:
    now_ms = ctx.department.node.ledger_clock.now_ms()
    with open_snapshot(ctx.department) as view:
        refusal = find_action_refusals(ctx.department, view, grant, now_ms=now_ms)["amend"]
        description = load_description(view, dataset.publisher, dataset.offer.name, ctx.translator)
    if refusal is not None and not ctx.form:
        return ctx.redirect(f"/console/requests/{grant.grant_id.hex()}")
    terms_form = TermsForm(ctx, dataset, grant.request)
    return ctx.render(
        "grant_amendment.html",
        status=200 if problem is None else 422,
        grant=grant,
        dataset=dataset,
        description=description,
        terms_form=terms_form,
        form=ctx.form if _is_current(ctx, grant) else terms_form.initial,
        problem=problem,
        idempotency_key=ctx.idempotency_key(problem),
    )


PAGES = (WebPage("/console/requests/{grant_id}/amend", _handle_amendment, roles=("steward",)),)
