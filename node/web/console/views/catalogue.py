"""The catalogue pages: dataset search, dataset details, and the grant request form."""

from itertools import islice
from typing import Any

from anyio.to_thread import run_sync
from msgspec.structs import replace

from common.i18n import N_
from common.terms.rows import Row
from contracts.access_modes import default_modes
from contracts.calendars import DAY_MS
from contracts.catalogue import Dataset, Description, get_dataset
from contracts.dataset_lifecycle import is_offered
from contracts.grants import Grant, GrantRequest, find_grant_usability_refusal
from contracts.limits import Limits
from contracts.state import View
from contracts.vocabularies import get_current_terms
from node.errors import LocalizedText
from node.roles import READER_ROLES
from node.web.console.cells import CellBuilder
from node.web.console.confirmation import require_confirmation
from node.web.console.field_labels import load_description
from node.web.console.next_step import list_unpublished_datasets
from node.web.console.page_context import (
    PageContext,
    PageResponse,
    WebPage,
)
from node.web.console.paging import select_page
from node.web.console.tables import Table, is_download, last_day_cell
from node.web.console.views.grant_actions import get_write_options
from node.web.console.views.grant_history import dataset_title
from node.web.console.views.publish_dataset import get_number_title
from node.web.console.views.terms_form import TermsForm
from node.web.handlers.catalogue_search import QUERY_LENGTH_MAX, DatasetSearch, is_internal
from node.web.handlers.grant_warnings import list_choice_warnings
from node.web.handlers.grants import YEAR_MS
from node.web.handlers.ledger_reads import open_snapshot
from node.web.handlers.problems import Problem
from node.web.handlers.schemas.sharing import WriteResult
from node.web.handlers.submit import write

PAGE_SIZE = 50
"""Datasets per page."""

UNPUBLISHED_MAX = 20
"""Unpublished data sources per page."""

CONSUMERS_MAX = 100
"""Grants per page of a dataset's consumers."""

DOWNLOADED_MAX = 5_000
"""Maximum number of datasets in a download, which covers all pages of a search."""

SHARING_LABELS = {
    "open": N_("shared on request"),
    "conditional": N_("shared conditionally"),
    "closed": N_("not shared"),
}


def _show_catalogue(ctx: PageContext) -> PageResponse:
    """List the datasets that match a search, ordered by publisher and name."""
    search = ctx.query.get("q", "").strip()[:QUERY_LENGTH_MAX]
    after = ctx.query.get("after", "")[:200]
    after, limit = ("", DOWNLOADED_MAX) if is_download(ctx) else (after, PAGE_SIZE)
    with_internal = bool(ctx.query.get("internal"))
    with open_snapshot(ctx.department) as view:
        query = DatasetSearch(view, search)
        matches = (
            dataset
            for dataset in view.iter_offered_datasets(after=after)
            if (with_internal or not is_internal(dataset, ctx.department.name))
            and query.matches(dataset)
        )
        found = list(islice(matches, limit + 1))
        table = _build_datasets_table(ctx, CellBuilder(ctx, view), found)
        datasets = [(dataset, query.explain(dataset)) for dataset in found[:PAGE_SIZE]]
    next_cursor = ""
    if len(found) > PAGE_SIZE:
        last, _ = datasets[-1]
        next_cursor = f"{last.publisher}/{last.offer.name}"
    may_publish = ctx.token.role == "steward" and not search and not after
    unpublished = list_unpublished_datasets(ctx) if may_publish else []
    return ctx.render(
        "catalogue.html",
        datasets=datasets,
        table=table,
        sharing_labels=SHARING_LABELS,
        search=search,
        with_internal=with_internal,
        next_cursor=next_cursor,
        unpublished=select_page(ctx, "unpublished", unpublished, UNPUBLISHED_MAX),
    )


def _build_datasets_table(ctx: PageContext, cells: CellBuilder, datasets: list[Dataset]) -> Table:
    _ = ctx.translator
    return Table(
        "datasets",
        _("Datasets"),
        (_("Dataset"), _("Provider"), _("Classification"), _("Sharing"), _("Fields")),
        [
            (
                _.localize(dataset),
                cells.department(dataset.publisher),
                _.format_label(dataset.offer.classification),
                _(SHARING_LABELS[dataset.offer.sharing]),
                len(dataset.fields),
            )
            for dataset in datasets[:DOWNLOADED_MAX]
        ],
        is_incomplete=len(datasets) > DOWNLOADED_MAX,
    )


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
    form = _build_form(ctx, _get_dataset(ctx, ctx.department.node.view()))
    terms = form.parse("description", "purpose", "basis", "until")
    terms = replace(terms, purpose=ctx.form["purpose"], legal_basis=ctx.form["basis"])

    def build_body(first_attempt: GrantRequest | None) -> GrantRequest:
        return replace(terms, valid_from_ms=(first_attempt or terms).valid_from_ms)

    if warnings := await list_choice_warnings(ctx.department, ctx.translator, terms):
        await run_sync(_confirm_request, ctx, terms, warnings)
    options = get_write_options(ctx)
    result = await write(ctx.department, ctx.token, options, kind="grant.request", body=build_body)
    assert isinstance(result, WriteResult), "this is not a dry run"
    return result.record_id


def _confirm_request(ctx: PageContext, terms: GrantRequest, warnings: list[Row]) -> None:
    what = dataset_title(ctx.department.node.view(), terms.dataset_name, ctx.translator)
    require_confirmation(ctx, "confirm_grant_request.html", what=what, warnings=warnings)


def _build_form(ctx: PageContext, dataset: Dataset) -> TermsForm:
    now_ms = ctx.department.node.ledger_clock.now_ms()
    blank = GrantRequest(
        provider=dataset.publisher,
        dataset=dataset.offer.name,
        fields=(),
        purpose="",
        description="",
        legal_basis="",
        legal_reference="",
        valid_from_ms=now_ms,
        valid_until_ms=now_ms + YEAR_MS - DAY_MS,  # the form rounds it up to the end of the day
        limits=Limits(),
        onward=False,
        modes=default_modes(dataset, limits_subjects=False),
    )
    return TermsForm(ctx, dataset, blank)


def _get_dataset(ctx: PageContext, view: View) -> Dataset:
    """Return the dataset in the page's path. Raises Problem."""
    publisher, name = ctx.path_name("publisher"), ctx.path_name("name")
    dataset = get_dataset(view, publisher, name)
    if dataset is None:
        dataset_id = f"{publisher}/{name}"
        raise Problem(
            "not-found", LocalizedText("dataset %(name)s does not exist", name=dataset_id)
        )
    return dataset


def _render_dataset(ctx: PageContext, problem: Problem | None) -> PageResponse:
    publisher, name = ctx.path_name("publisher"), ctx.path_name("name")
    now_ms = ctx.department.node.ledger_clock.now_ms()
    with open_snapshot(ctx.department) as view:
        dataset = _get_dataset(ctx, view)
        description = load_description(view, publisher, name, ctx.translator)
        approved = ctx.open_grants.for_dataset(view, publisher, name, now_ms=now_ms)
        grants = [
            each
            for each in approved
            if find_grant_usability_refusal(view, each, time_ms=now_ms) is None
        ]
        grants.sort(key=lambda grant: (grant.consumer, grant.grant_id))
        consumers = _build_consumers_table(ctx, CellBuilder(ctx, view), grants)
        terms = get_current_terms(view)
        is_on_offer = is_offered(view, dataset)
    own_department = ctx.department.name
    terms_form = _build_form(ctx, dataset)
    context: dict[str, Any] = {
        "dataset": dataset,
        "is_offered": is_on_offer,
        "description": description,
        "grants": select_page(
            ctx, "consumers", grants, CONSUMERS_MAX, owner_of=lambda grant: grant.consumer
        ),
        "consumers": consumers,
        "number_title": get_number_title(ctx),
        "fields_table": _build_fields_table(ctx, description),
        "terms": terms,
        "terms_form": terms_form,
        "form": ctx.form or terms_form.initial,
        "may_request": ctx.token.role == "steward"
        and own_department != publisher
        and is_on_offer
        and dataset.offer.sharing != "closed",
        "problem": problem,
        "idempotency_key": ctx.idempotency_key(problem),
    }
    status = 200 if problem is None else 422
    return ctx.render("dataset.html", status=status, sharing_labels=SHARING_LABELS, **context)


def _build_consumers_table(ctx: PageContext, cells: CellBuilder, grants: list[Grant]) -> Table:
    _ = ctx.translator
    return Table(
        "consumers",
        _("Consumers"),
        (_("Department"), _("Fields"), _("Purpose"), _("Valid until"), _("Exchanges")),
        [
            (
                cells.department(grant.consumer),
                cells.fields(grant.request.dataset_name, grant.request.fields),
                cells.purpose(grant),
                last_day_cell(ctx, grant.request.valid_until_ms),
                grant.exchanges,
            )
            for grant in grants
        ],
    )


def _build_fields_table(ctx: PageContext, description: Description) -> Table:
    _ = ctx.translator
    return Table(
        "fields",
        _("Fields"),
        (_("Field"), _("Title"), _("Meaning"), _("Type")),
        [
            (field.name, _.localize(field), field.meaning, _.format_label(field.type))
            for field in description.fields
        ],
    )


PAGES = (
    WebPage("/console/catalogue", _show_catalogue, roles=READER_ROLES),
    WebPage("/console/catalogue/{publisher}/{name}", _handle_dataset, roles=READER_ROLES),
)
