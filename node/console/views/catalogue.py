"""The catalogue pages: dataset search, dataset details, and the grant request form."""

import re
from datetime import UTC, datetime, timedelta
from typing import Any

import msgspec
from anyio.to_thread import run_sync
from pydantic import ValidationError

from contracts.access_modes import ALL_MODES, default_modes
from contracts.catalogue import Dataset, get_dataset, parse_description
from contracts.grants import APPLICATIONS_MAX, Applications, check_grant_usable
from contracts.state import View
from contracts.vocabularies import get_current_terms
from ledger.store_keys import read_document
from node.console.i18n import N_
from node.console.page_context import (
    PageContext,
    PageResponse,
    WebPage,
    invalid_form,
    parse_end_date,
    validate_characters,
    validation_problem,
)
from node.console.views.row_filter_field import parse_row_filter_field
from node.errors import LocalizedText
from node.http.pagination import iter_offered_datasets, open_snapshot
from node.http.problems import Problem
from node.http.routes.grants import request_grant
from node.http.schemas.sharing import GrantRequestBody, WriteResult
from node.http.submit import WriteOptions
from node.roles import READER_ROLES

TEXT_MAX = 300
"""Maximum length of the purpose description and the legal reference, in characters."""

PAGE_SIZE = 50
"""Datasets per page."""


def _show_catalogue(ctx: PageContext) -> PageResponse:
    """List the datasets that match a search, ordered by publisher and name."""
    search = ctx.query.get("q", "").strip()[:100]
    after = ctx.query.get("after", "")[:200]
    datasets: list[Dataset] = []
    with open_snapshot(ctx.department) as view:
        search_terms = search.casefold().split()
        for dataset in iter_offered_datasets(view, after=after):
            if _matches(dataset, search_terms):
                datasets.append(dataset)
            if len(datasets) > PAGE_SIZE:
                break
    next_cursor = ""
    if len(datasets) > PAGE_SIZE:
        datasets.pop()
        next_cursor = f"{datasets[-1].publisher}/{datasets[-1].offer.name}"
    is_first_page = not search and not after
    return ctx.render(
        "catalogue.html",
        datasets=datasets,
        search=search,
        after=after,
        next_cursor=next_cursor,
        unpublished=_unpublished_datasets(ctx)
        if is_first_page and ctx.token.role == "steward"
        else [],
    )


def _unpublished_datasets(ctx: PageContext) -> list[str]:
    """Return the datasets that the department has a source for but has not published."""
    own_department, view = ctx.department.name, ctx.department.node.view()
    return [
        name
        for name in ctx.department.sources.datasets
        if get_dataset(view, own_department, name) is None
    ]


def _matches(dataset: Dataset, search_terms: list[str]) -> bool:
    """Return whether every search term occurs in a dataset's title, publisher, name or fields."""
    if not search_terms:
        return True
    fields = " ".join(name for name, _ in dataset.fields)
    text = f"{dataset.title} {dataset.publisher} {dataset.offer.name} {fields}".casefold()
    return all(term in text for term in search_terms)


async def _handle_dataset(ctx: PageContext) -> PageResponse:
    """Show a dataset, or handle a submitted grant request."""
    problem = None
    if ctx.submitted:
        try:
            grant_id = await _submit_request(ctx)
        except Problem as error:
            problem = error
        else:
            return ctx.redirect(f"/console/requests/{grant_id}")
    return await run_sync(_render_dataset, ctx, problem)


async def _submit_request(ctx: PageContext) -> str:
    """Validate the form, request the grant and return its id. Raises Problem."""
    if ctx.token.role != "steward":
        raise Problem("wrong-role", "", roles=("steward",))
    form = ctx.form
    validate_characters(form.values())
    field_errors = {
        name: ctx._(N_("This field is required."))
        for name in ("description", "purpose", "basis")
        if not str(form.get(name, "")).strip()
    }
    field_errors |= ctx.length_errors(description=TEXT_MAX, reference=TEXT_MAX)
    if "field" not in form:
        field_errors["field"] = ctx._(N_("Select at least one field."))
    rows_max = str(form.get("rows", "")).strip() or "0"
    if not re.fullmatch("[0-9]{1,15}", rows_max):
        field_errors["rows"] = ctx._(N_("Enter a whole number, %(least)s or more."), least=1)
    until_ms = parse_end_date(ctx, field_errors)
    modes = [mode for mode in ALL_MODES if mode in form.getlist("mode")]
    if not modes:
        field_errors["mode"] = ctx._(N_("Select at least one kind of access."))
    dataset = _get_dataset(ctx, ctx.department.node.view())
    row_filter = parse_row_filter_field(form, dataset, ctx.translator, field_errors)
    applications = _parse_applications(ctx, field_errors)
    if field_errors:
        raise invalid_form(field_errors)
    try:
        body = GrantRequestBody.model_validate(
            {
                "provider": ctx.path_params["publisher"],
                "dataset": ctx.path_params["name"],
                "fields": [str(field) for field in form.getlist("field")],
                "purpose": str(form.get("purpose", "")),
                "description": str(form.get("description", "")).strip(),
                "legal_basis": str(form.get("basis", "")),
                "legal_reference": str(form.get("reference", "")).strip(),
                "applications": applications,
                "valid_until_ms": until_ms,
                "limits": {"rows_max": int(rows_max)},
                "modes": modes,
                "row_filter": row_filter,
            }
        )
    except ValidationError as error:
        raise validation_problem(error) from None
    options = WriteOptions(
        wait="certified", dry_run=False, key=str(form.get("idempotency_key", "")) or None
    )
    result = await request_grant(ctx.department, ctx.token, body, options)
    assert isinstance(result, WriteResult), "this is not a dry run"
    return result.record_id


def _parse_applications(ctx: PageContext, field_errors: dict[str, str]) -> list[str]:
    """Return the form's application names. If they are invalid, add an error to `field_errors`."""
    names = [name.strip() for name in re.split("[,，、]", str(ctx.form.get("applications", "")))]
    try:
        return list(msgspec.convert([name for name in names if name], Applications))
    except msgspec.ValidationError:
        field_errors["applications"] = ctx._(
            N_("Enter up to %(most)s names of lower-case letters, digits and hyphens."),
            most=APPLICATIONS_MAX,
        )
        return []


def _get_dataset(ctx: PageContext, view: View) -> Dataset:
    """Return the dataset in the page's path. Raises Problem."""
    publisher, name = ctx.path_params["publisher"], ctx.path_params["name"]
    dataset = get_dataset(view, publisher, name)
    if dataset is None:
        dataset_id = f"{publisher}/{name}"
        raise Problem(
            "not-found", LocalizedText("dataset %(name)s does not exist", name=dataset_id)
        )
    return dataset


def _render_dataset(ctx: PageContext, problem: Problem | None) -> PageResponse:
    publisher, name = ctx.path_params["publisher"], ctx.path_params["name"]
    now_ms = ctx.department.node.ledger_clock.now_ms()
    with open_snapshot(ctx.department) as view:
        dataset = _get_dataset(ctx, view)
        description = parse_description(read_document(view.reader.get, dataset.document))
        grants = [
            grant
            for grant in ctx.open_grants.for_dataset(view, publisher, name, now_ms=now_ms)
            if check_grant_usable(view, grant, time_ms=now_ms) is None
        ]
        terms = get_current_terms(view)
    own_department = ctx.department.name
    context: dict[str, Any] = {
        "dataset": dataset,
        "description": description,
        "grants": sorted(grants, key=lambda grant: (grant.consumer, grant.grant_id)),
        "terms": terms,
        "selected_modes": ctx.form.getlist("mode")
        if ctx.submitted
        else default_modes(dataset, limits_subjects=False),
        "may_request": ctx.token.role == "steward"
        and own_department != publisher
        and dataset.status != "withdrawn"
        and dataset.offer.sharing != "closed",
        "problem": problem,
        "idempotency_key": ctx.idempotency_key(problem),
        "next_year": (datetime.now(UTC) + timedelta(days=364)).date().isoformat(),
        "tomorrow": (datetime.now(UTC) + timedelta(days=1)).date().isoformat(),
    }
    return ctx.render("dataset.html", status=200 if problem is None else 422, **context)


PAGES = (
    WebPage("/console/catalogue", _show_catalogue, roles=READER_ROLES, menu_label=N_("Catalogue")),
    WebPage("/console/catalogue/{publisher}/{name}", _handle_dataset, roles=READER_ROLES),
)
