"""The page on which a consumer declares an emergency."""

import re

from anyio.to_thread import run_sync
from msgspec.structs import replace
from starlette.datastructures import FormData

from common.i18n import N_
from common.terms.rows import Row
from contracts.catalogue import Dataset
from contracts.consortium import get_setting
from contracts.emergencies import EmergencyStart
from contracts.grants import GrantRequest
from contracts.limits import Limits
from contracts.vocabularies import get_current_terms
from node.web.console.confirmation import require_confirmation
from node.web.console.field_labels import load_description
from node.web.console.page_context import PageContext, PageResponse, WebPage, invalid_form
from node.web.console.views.dataset_path import get_path_dataset
from node.web.console.views.grant_actions import (
    COMMENT_MAX,
    check_record,
    get_write_options,
    is_retry,
    preview_text,
)
from node.web.console.views.terms_form import TEXT_MAX, TermsForm
from node.web.handlers.grant_actions import build_least_terms, find_request_refusals
from node.web.handlers.grant_warnings import list_choice_warnings
from node.web.handlers.ledger_reads import open_snapshot
from node.web.handlers.problems import Problem
from node.web.handlers.schemas.sharing import WriteResult
from node.web.handlers.submit import refusal_problem, write

HOUR_MS = 3_600_000

HOURS_DEFAULT = 24
"""The duration that the form proposes, like `concordat emergency declare`."""


async def _handle_emergency(ctx: PageContext) -> PageResponse:
    dataset = get_path_dataset(ctx, ctx.department.node.view())
    problem = None
    if ctx.submitted:
        try:
            grant_id = await _submit(ctx, dataset)
        except Problem as error:
            problem = error
        else:
            return ctx.redirect(f"/console/requests/{grant_id}")
    return await run_sync(_render, ctx, dataset, problem)


def _get_maxima(ctx: PageContext) -> dict[str, int]:
    """Return the most that the consortium's settings allow, by the name of the form's input."""
    view = ctx.department.node.view()
    return {
        "field": get_setting(view, "emergency-fields-max"),
        "duration": -(-get_setting(view, "emergency-validity-max-ms") // HOUR_MS),
        "exchanges_max": get_setting(view, "emergency-exchanges-max"),
    }


def _parse(ctx: PageContext, dataset: Dataset) -> EmergencyStart:
    view, maxima = ctx.department.node.view(), _get_maxima(ctx)
    now_ms = ctx.department.node.ledger_clock.now_ms()
    least = build_least_terms(view, dataset, now_ms=now_ms)
    texts = {name: str(value).strip() for name, value in ctx.form.items()}
    errors = ctx.text_errors(
        "situation", "purpose", "basis", situation=COMMENT_MAX, reference=TEXT_MAX
    )
    lists = TermsForm(ctx, dataset, least).parse_lists(errors, fields_max=maxima["field"])
    for name in ("duration", "exchanges_max"):
        if not re.fullmatch("[1-9][0-9]{0,14}", texts.get(name, "")):
            errors[name] = ctx._(N_("Enter a whole number, %(least)s or more."), least=1)
        elif int(texts[name]) > maxima[name]:
            most = ctx.translator.format_number(maxima[name])
            errors[name] = ctx._(N_("Enter at most %(most)s."), most=most)
    if errors:
        raise invalid_form(errors)
    length_ms = min(
        int(texts["duration"]) * HOUR_MS, get_setting(view, "emergency-validity-max-ms")
    )
    terms = replace(
        least,
        purpose=texts["purpose"],
        legal_basis=texts["basis"],
        legal_reference=texts.get("reference", ""),
        valid_until_ms=now_ms + length_ms,
        limits=Limits(exchanges_max=int(texts["exchanges_max"])),
        **lists,
    )
    return EmergencyStart(terms, texts["situation"])


async def _submit(ctx: PageContext, dataset: Dataset) -> str:
    """Validate the form, have it confirmed, declare the emergency and return its ID."""
    start = _parse(ctx, dataset)
    terms = start.request

    def build_body(first_attempt: EmergencyStart | None) -> EmergencyStart:
        from_ms = (first_attempt or start).request.valid_from_ms
        until_ms = from_ms + terms.valid_until_ms - terms.valid_from_ms
        dated = replace(terms, valid_from_ms=from_ms, valid_until_ms=until_ms)
        return replace(start, request=dated)

    if not is_retry(ctx):
        await check_record(ctx, "emergency.start", start)
    warnings = await list_choice_warnings(ctx.department, ctx.translator, terms, is_emergency=True)
    await run_sync(_confirm, ctx, dataset, terms, start.situation, warnings)
    options = get_write_options(ctx)
    result = await write(
        ctx.department, ctx.token, options, kind="emergency.start", body=build_body
    )
    assert isinstance(result, WriteResult), "this is not a dry run"
    return result.record_id


def _confirm(
    ctx: PageContext, dataset: Dataset, terms: GrantRequest, situation: str, warnings: list[Row]
) -> None:
    view = ctx.department.node.view()
    length_ms = terms.valid_until_ms - terms.valid_from_ms
    confirm_ms = min(get_setting(view, "emergency-confirm-ms"), length_ms)
    require_confirmation(
        ctx,
        "confirm_emergency.html",
        dataset=dataset,
        terms=terms,
        warnings=warnings,
        confirm_within=ctx.translator.format_exact_duration(confirm_ms),
        **preview_text(view, situation),
    )


def _render(ctx: PageContext, dataset: Dataset, problem: Problem | None) -> PageResponse:
    now_ms, maxima = ctx.department.node.ledger_clock.now_ms(), _get_maxima(ctx)
    with open_snapshot(ctx.department) as view:
        refusal = find_request_refusals(ctx.department, view, dataset, now_ms=now_ms).emergency
        description = load_description(view, dataset.publisher, dataset.offer.name, ctx.translator)
        terms_form = TermsForm(ctx, dataset, build_least_terms(view, dataset, now_ms=now_ms))
        vocabulary = get_current_terms(view)
    if refusal is not None:
        problem = refusal_problem(refusal)
    initial = FormData(
        duration=str(min(HOURS_DEFAULT, maxima["duration"])),
        exchanges_max=str(maxima["exchanges_max"]),
    )
    return ctx.render(
        "emergency.html",
        status=200 if problem is None else 422,
        dataset=dataset,
        description=description,
        is_possible=refusal is None,
        terms=vocabulary,
        terms_form=terms_form,
        maxima=maxima,
        form=ctx.form or initial,
        problem=problem,
        idempotency_key=ctx.idempotency_key(problem),
    )


PAGES = (
    WebPage(
        "/console/catalogue/{publisher}/{name}/emergency", _handle_emergency, roles=("steward",)
    ),
)
