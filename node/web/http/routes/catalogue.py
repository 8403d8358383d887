"""Catalogue routes: datasets, the calendar and the vocabulary."""

from typing import Annotated, Any

import structlog
from fastapi import APIRouter, Path, Query, Response

from contracts import calendars, catalogue
from contracts.calendars import Calendar
from contracts.shared_documents import DocumentKind, DocumentPublish
from contracts.vocabularies import ApplicationTitle, Term, Vocabulary, get_current_terms
from ledger.codec import Format, encode
from ledger.translations import to_translations
from node.errors import NodeError
from node.web.handlers import datasets, service_files
from node.web.handlers.catalogue_search import QUERY_LENGTH_MAX, DatasetSearch, is_internal
from node.web.handlers.context import DepartmentContext
from node.web.handlers.id_resolution import check_departments
from node.web.handlers.ledger_reads import open_snapshot
from node.web.handlers.pagination import paginate
from node.web.handlers.problems import Problem
from node.web.handlers.schemas.sharing import (
    CalendarBody,
    ConfiguredSources,
    DatasetBody,
    DatasetDraft,
    DatasetPage,
    DatasetView,
    Decision,
    DryRunResult,
    Name,
    PublishDryRunResult,
    PublishResult,
    VocabularyBody,
    WriteResult,
)
from node.web.handlers.scope import check_scope
from node.web.handlers.serializers import dataset_view, to_jsonable
from node.web.handlers.submit import WriteOptions, write
from node.web.http.authorization import DepartmentDep, Reader, ReaderOrApp, Steward
from node.web.http.downloads import attachment_response
from node.web.http.openapi_bodies import BYTES_TYPE, produces
from node.web.http.parameters import Consistent, CursorQuery, LimitQuery, Options
from node.web.http.routing import StrictRoute
from node.web.tokens import Token

router = APIRouter(tags=["catalogue"], route_class=StrictRoute)

log = structlog.get_logger("concordat")

NamePath = Annotated[Name, Path()]


@router.get("/calendar", dependencies=[Consistent])
def get_calendar(department: DepartmentDep, _: Reader) -> dict[str, Any]:
    """Get the current calendar. Deadlines are counted in its working days."""
    value: dict[str, Any] = to_jsonable(calendars.get_calendar(department.node.view()))
    return value


@router.post("/documents/calendar", status_code=201)
async def publish_calendar(
    department: DepartmentDep,
    token: Steward,
    payload: CalendarBody,
    options: Options,
) -> WriteResult | DryRunResult:
    """Publish a calendar, which the consortium can then adopt by a proposal."""
    document = Calendar(
        title=payload.title,
        utc_offset=payload.utc_offset,
        weekend=tuple(payload.weekend),
        holidays=tuple(payload.holidays),
        working_days=tuple(payload.working_days),
    )
    return await _publish_document(department, token, options, "calendar", document)


@router.post("/documents/vocabulary", status_code=201)
async def publish_vocabulary(
    department: DepartmentDep,
    token: Steward,
    payload: VocabularyBody,
    options: Options,
) -> WriteResult | DryRunResult:
    """Publish a vocabulary, which the consortium can then adopt by a proposal."""
    purposes, legal_bases = (
        tuple(
            Term(term.name, term.broader, term.meaning, to_translations(term.translations))
            for term in terms
        )
        for terms in (payload.purposes, payload.legal_bases)
    )
    applications = tuple(
        ApplicationTitle(each.department, each.name, to_translations(each.translations))
        for each in payload.applications
    )
    document = Vocabulary(payload.title, purposes, legal_bases, applications)
    return await _publish_document(department, token, options, "vocabulary", document)


async def _publish_document(
    department: DepartmentContext,
    token: Token,
    options: WriteOptions,
    kind: DocumentKind,
    document: Format,
) -> WriteResult | DryRunResult:
    body = DocumentPublish(kind)
    return await write(
        department, token, options, kind="document.publish", body=body, document=encode(document)
    )


@router.get("/vocabulary", dependencies=[Consistent])
def get_vocabulary(department: DepartmentDep, _: Reader) -> dict[str, Any]:
    """Get the purposes and legal bases that a grant request may currently use."""
    terms = get_current_terms(department.node.view())
    value: dict[str, Any] = to_jsonable(terms)
    value["translations"] = {name: dict(titles) for name, titles in terms.translations}
    value["applications"] = [
        {"department": each.department, "name": each.name, "translations": dict(each.translations)}
        for each in terms.applications
    ]
    return value


@router.get("/datasets", dependencies=[Consistent])
def list_datasets(
    department: DepartmentDep,
    token: ReaderOrApp,
    publisher: Annotated[Name | None, Query()] = None,
    search: Annotated[str, Query(max_length=QUERY_LENGTH_MAX)] = "",
    internal: bool = False,
    cursor: CursorQuery = None,
    limit: LimitQuery = 100,
) -> DatasetPage:
    """List the datasets in the catalogue, ordered by publisher and name.

    Every word of `search` must occur in a name, title or description of the dataset, its fields or
    its publisher, in any language. `internal` adds the access logs for My data, and other
    departments' closed datasets.
    """
    with open_snapshot(department) as view:
        check_departments(view, publisher)
        query = DatasetSearch(view, search)

        def convert(entry: catalogue.Dataset) -> DatasetView | None:
            is_listed = internal or not is_internal(entry, department.name)
            if not is_listed or not token.covers(f"{entry.publisher}/{entry.offer.name}"):
                return None
            return dataset_view(view, entry) if query.matches(entry) else None

        items, next_cursor = paginate(department, view.datasets(publisher), cursor, limit, convert)
    return DatasetPage(items=items, next=next_cursor)


@router.get("/datasets/{publisher}/{name}", dependencies=[Consistent])
def get_dataset(
    department: DepartmentDep, token: ReaderOrApp, publisher: NamePath, name: NamePath
) -> DatasetView:
    """Get one dataset."""
    dataset = _get_dataset_in_scope(department, token, publisher, name)
    return dataset_view(department.node.view(), dataset)


@router.get("/datasets/{publisher}/{name}/description", dependencies=[Consistent])
def get_dataset_description(
    department: DepartmentDep, token: ReaderOrApp, publisher: NamePath, name: NamePath
) -> dict[str, Any]:
    """Get a dataset's description: its title, and each field's type, title and meaning."""
    entry = _get_dataset_in_scope(department, token, publisher, name)
    description = department.node.view().read_description(entry)
    value: dict[str, Any] = to_jsonable(description)
    return value


def _get_dataset_in_scope(
    department: DepartmentContext, token: Token, publisher: str, name: str
) -> catalogue.Dataset:
    check_scope(token, f"{publisher}/{name}")
    entry = catalogue.get_dataset(department.node.view(), publisher, name)
    if entry is None:
        raise Problem("not-found", f"there is no dataset {publisher}/{name}")
    return entry


@router.get(
    "/datasets/{publisher}/{name}/description/file",
    dependencies=[Consistent],
    **produces(BYTES_TYPE),
)
async def get_description_file(
    department: DepartmentDep, token: ReaderOrApp, publisher: NamePath, name: NamePath
) -> Response:
    """Download a service's OpenAPI or WSDL file from its provider, verified against the ledger."""
    download = await service_files.get_description_file(department, token, publisher, name)
    return attachment_response(download)


@router.post("/sources/reload")
async def reload_sources(department: DepartmentDep, token: Steward) -> ConfiguredSources:
    """Apply the `[sources]` that the operator has written to this department's node.toml.

    No other setting is reloaded.
    """
    reload = department.shared.reload_sources
    try:
        if reload is not None:
            await reload(department)
    except NodeError as error:
        # The message may quote the configuration, which a steward need not be allowed to read.
        log.warning("cannot reload the sources", why=str(error))
        detail = "node.toml is invalid; `concordat-node check` gives the reason"
        raise Problem("source-failed", detail) from None
    names = [n for n in department.sources.datasets if token.covers(f"{department.name}/{n}")]
    return ConfiguredSources(datasets=names)


@router.get("/sources/{name}")
async def draft_dataset(department: DepartmentDep, token: Steward, name: NamePath) -> DatasetDraft:
    """Draft a dataset definition from its configured source, without publishing it."""
    return await datasets.draft_dataset(department, token, name)


@router.post("/datasets", status_code=201)
async def publish_dataset(
    department: DepartmentDep,
    token: Steward,
    offer: DatasetBody,
    options: Options,
    skip_source_check: bool = False,
) -> PublishResult | PublishDryRunResult:
    """Publish a new dataset of this department.

    Unless `skip_source_check` is true, nothing is written if the source is down, if its identifiers
    cannot be read, or if an API's test records do not confirm its settings. `accepted_warnings`
    waives single findings instead. Neither waives a field that lists persons, an undeclared one
    that looks like the resident number and is not in `not_resident_numbers`, or more malformed
    resident numbers than `accepted_malformed`.

    `warnings` lists these findings, and the fields that the source cannot supply. Except in a dry
    run, it also has advice, such as the SQL that creates an index that lookups lack.
    """
    return await datasets.publish_dataset(
        department, token, offer, options, skip_source_check=skip_source_check
    )


@router.put("/datasets/{name}")
async def change_dataset(
    department: DepartmentDep,
    token: Steward,
    name: NamePath,
    offer: DatasetBody,
    options: Options,
    skip_source_check: bool = False,
) -> PublishResult | PublishDryRunResult:
    """Change a dataset of this department. Co-approvers may be added, not removed.

    A table's field is removed by leaving it out, once no requested, approved or suspended grant
    names it or filters on it. Its name cannot be used again. Subject fields, the change column and
    operations stay.

    A field's type may be corrected, unless that would alter a row filter or an access log. A
    service may get further operations, corrected subject locators and a newer description file, but
    no grant may become wider. The source is checked as for a new dataset.
    """
    return await datasets.change_dataset(
        department, token, name, offer, options, skip_source_check=skip_source_check
    )


@router.post("/datasets/{name}/withdraw")
async def withdraw_dataset(
    department: DepartmentDep,
    token: Steward,
    name: NamePath,
    decision: Decision,
    options: Options,
) -> WriteResult | DryRunResult:
    """Permanently withdraw a dataset of this department."""
    body = catalogue.DatasetWithdraw(name, decision.reason)
    return await write(department, token, options, kind="dataset.withdraw", body=body)
