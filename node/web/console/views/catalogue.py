"""The catalogue pages: dataset search, dataset details, and the grant request form."""

from itertools import islice
from typing import Any

from anyio.to_thread import run_sync
from msgspec.structs import replace

from common.i18n import N_
from common.terms.dataset_grants import describe_closing
from common.terms.rows import Row
from contracts.access_modes import default_modes
from contracts.calendars import DAY_MS
from contracts.catalogue import Dataset, Description
from contracts.consortium import find_inactive_department_refusal
from contracts.dataset_lifecycle import is_offered
from contracts.grants import Grant, GrantRequest, find_grant_usability_refusal
from contracts.limits import Limits
from contracts.policies import get_policy
from contracts.vocabularies import get_current_terms
from node.replication.storage.ledger_view import LedgerView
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
from node.web.console.views.dataset_path import get_path_dataset
from node.web.console.views.dataset_withdrawal import find_withdrawal_refusal, list_open_grants
from node.web.console.views.grant_actions import check_record, get_write_options, is_retry
from node.web.console.views.grant_history import dataset_title
from node.web.console.views.publish_dataset import get_number_title
from node.web.console.views.terms_form import TermsForm
from node.web.handlers.catalogue_search import QUERY_LENGTH_MAX, DatasetSearch, is_internal
from node.web.handlers.grant_actions import find_request_refusals
from node.web.handlers.grant_warnings import list_choice_warnings
from node.web.handlers.grants import YEAR_MS
from node.web.handlers.ledger_reads import open_snapshot
from node.web.handlers.problems import Problem
from node.web.handlers.schemas.sharing import WriteResult
from node.web.handlers.submit import refusal_problem, write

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
    form = _build_form(ctx, get_path_dataset(ctx, ctx.department.node.view()))
    terms = form.parse("description", "purpose", "basis", "until")
    terms = replace(terms, purpose=ctx.form["purpose"], legal_basis=ctx.form["basis"])

    def build_body(first_attempt: GrantRequest | None) -> GrantRequest:
        return replace(terms, valid_from_ms=(first_attempt or terms).valid_from_ms)

    if not is_retry(ctx):
        await check_record(ctx, "grant.request", terms)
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


def _render_dataset(ctx: PageContext, problem: Problem | None) -> PageResponse:
    publisher, name = ctx.path_name("publisher"), ctx.path_name("name")
    now_ms = ctx.department.node.ledger_clock.now_ms()
    with open_snapshot(ctx.department) as view:
        dataset = get_path_dataset(ctx, view)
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
        actions = _describe_actions(ctx, view, dataset, now_ms)
        policy = _read_policy(ctx, view, dataset) if is_on_offer else None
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
        "policy": policy,
        **actions,
        "problem": problem,
        "idempotency_key": ctx.idempotency_key(problem),
    }
    status = 200 if problem is None else 422
    return ctx.render("dataset.html", status=status, sharing_labels=SHARING_LABELS, **context)


def _describe_actions(
    ctx: PageContext, view: LedgerView, dataset: Dataset, now_ms: int
) -> dict[str, Any]:
    """Return what the user can do with a dataset, and why she cannot request it."""
    publisher, name = dataset.publisher, dataset.offer.name
    is_open_to_user = ctx.token.role == "steward" and is_offered(view, dataset)
    is_publisher = is_open_to_user and publisher == ctx.department.name
    refusals = refusal = None
    if is_open_to_user and not is_publisher:
        refusals = find_request_refusals(ctx.department, view, dataset, now_ms=now_ms)
        refusal = refusals.request
    is_closed = is_publisher and dataset.offer.sharing == "closed"
    return {
        "may_request": refusals is not None and refusals.request is None,
        "may_declare": refusals is not None and refusals.emergency is None,
        "request_refusal": refusal and refusal_problem(refusal),
        "may_edit": is_publisher
        and find_inactive_department_refusal(view, publisher) is None
        and (dataset.service is not None or name in ctx.department.sources.datasets),
        "may_withdraw": is_publisher and find_withdrawal_refusal(ctx, view, name) is None,
        "closing_rows": is_closed
        and describe_closing(ctx.translator, list_open_grants(ctx, view, dataset)),
    }


def _read_policy(ctx: PageContext, view: LedgerView, dataset: Dataset) -> str:
    """Return the text of a dataset's policy, or "" if it has none."""
    policy = get_policy(view, dataset.publisher, dataset.offer.name)
    if policy is None or policy.document is None:
        return ""
    return ctx.department.approver.read_policy(policy.document)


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
