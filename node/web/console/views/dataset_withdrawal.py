"""The page on which a publisher withdraws a dataset, and the grants that this affects."""

from anyio.to_thread import run_sync

from common.terms.dataset_grants import OpenGrants, describe_withdrawal
from contracts.catalogue import Dataset, DatasetWithdraw
from contracts.grants import get_next_action, has_ended
from contracts.refusals import Refusal
from node.replication.storage.ledger_view import LedgerView
from node.web.console.confirmation import require_confirmation
from node.web.console.page_context import PageContext, PageResponse, WebPage, invalid_form
from node.web.console.views.dataset_path import get_path_dataset
from node.web.console.views.grant_actions import (
    COMMENT_MAX,
    check_record,
    get_write_options,
    is_retry,
    preview_text,
)
from node.web.handlers.grant_actions import find_dry_run_refusal
from node.web.handlers.grant_descriptions import get_department_title
from node.web.handlers.ledger_reads import open_snapshot
from node.web.handlers.problems import Problem
from node.web.handlers.submit import refusal_problem, write


def list_open_grants(ctx: PageContext, view: LedgerView, dataset: Dataset) -> OpenGrants:
    """Return the consumers of a dataset's grants that have not ended. Blocks."""
    now_ms = ctx.department.node.ledger_clock.now_ms()
    granted, undecided = [], []
    for grant in ctx.open_grants.involving(view, dataset.publisher, now_ms=now_ms):
        terms = grant.request
        if (terms.provider, terms.dataset) != (dataset.publisher, dataset.offer.name):
            continue
        if has_ended(view, grant, time_ms=now_ms):
            continue
        title = get_department_title(view, grant.consumer, language=ctx.translator)
        if grant.status != "requested" and now_ms < grant.end_ms:
            granted.append(title)
        awaited = get_next_action(view, grant, time_ms=now_ms)
        if awaited is not None and awaited.action != "review":
            undecided.append(title)
    return OpenGrants(sorted(granted), sorted(undecided))


def find_withdrawal_refusal(ctx: PageContext, view: LedgerView, name: str) -> Refusal | None:
    """Return why the user's department cannot withdraw its dataset, or None. Blocks."""
    body, now_ms = DatasetWithdraw(name, "dry run"), ctx.department.node.ledger_clock.now_ms()
    return find_dry_run_refusal(ctx.department, view, "dataset.withdraw", body, now_ms=now_ms)


async def _handle_withdrawal(ctx: PageContext) -> PageResponse:
    dataset = get_path_dataset(ctx, ctx.department.node.view())
    dataset_id = f"{dataset.publisher}/{dataset.offer.name}"
    if dataset.publisher != ctx.department.name:
        raise Problem("refused", f"{dataset.publisher} publishes it", code="not-the-provider")
    if dataset.status == "withdrawn" and not ctx.submitted:
        return ctx.redirect(f"/console/catalogue/{dataset_id}")
    problem = None
    if ctx.submitted:
        try:
            await _submit(ctx, dataset)
        except Problem as error:
            problem = error
        else:
            return ctx.redirect(f"/console/catalogue/{dataset_id}")
    return await run_sync(_render, ctx, dataset, problem)


async def _submit(ctx: PageContext, dataset: Dataset) -> None:
    if errors := ctx.text_errors("reason", reason=COMMENT_MAX):
        raise invalid_form(errors)
    body = DatasetWithdraw(dataset.offer.name, str(ctx.form["reason"]).strip())
    if not is_retry(ctx):
        await check_record(ctx, "dataset.withdraw", body)
        await run_sync(_confirm, ctx, dataset, body.reason)
    options = get_write_options(ctx)
    await write(ctx.department, ctx.token, options, kind="dataset.withdraw", body=body)


def _confirm(ctx: PageContext, dataset: Dataset, reason: str) -> None:
    with open_snapshot(ctx.department) as view:
        grants = list_open_grants(ctx, view, dataset)
        require_confirmation(
            ctx,
            "confirm_dataset_withdrawal.html",
            affects=grants,
            dataset=dataset,
            rows=describe_withdrawal(ctx.translator, grants),
            **preview_text(view, reason),
        )


def _render(ctx: PageContext, dataset: Dataset, problem: Problem | None) -> PageResponse:
    with open_snapshot(ctx.department) as view:
        refusal = find_withdrawal_refusal(ctx, view, dataset.offer.name)
    if refusal is not None:
        problem = refusal_problem(refusal)
    return ctx.render(
        "dataset_withdrawal.html",
        status=200 if problem is None else 422,
        dataset=dataset,
        is_possible=refusal is None,
        problem=problem,
        idempotency_key=ctx.idempotency_key(problem),
    )


PAGES = (
    WebPage(
        "/console/catalogue/{publisher}/{name}/withdraw", _handle_withdrawal, roles=("steward",)
    ),
)
