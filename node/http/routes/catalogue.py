"""Catalogue routes: datasets, the calendar and the vocabulary."""

from typing import Annotated, Any

import msgspec
import structlog
from fastapi import APIRouter, Path, Query

from contracts import catalogue
from contracts.calendars import Calendar
from contracts.calendars import get_calendar as calendar_in_force
from contracts.catalogue import get_dataset as dataset
from contracts.catalogue import parse_description
from contracts.shared_documents import DocumentKind, DocumentPublish
from contracts.vocabularies import Term, Vocabulary, get_current_terms
from ledger import store_keys
from ledger.codec import Format, encode
from ledger.store_keys import read_document
from node.credentials.tokens import Token
from node.drafting.datasets import find_spelling_problems, infer_draft
from node.http.authorization import DepartmentDep, Reader, ReaderOrApp, Steward
from node.http.pagination import Consistent, CursorQuery, LimitQuery, open_snapshot, paginate
from node.http.parameters import check_departments
from node.http.problems import Problem
from node.http.routing import StrictRoute
from node.http.schemas.sharing import (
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
from node.http.scope import check_scope
from node.http.serializers import dataset_view, to_jsonable
from node.http.submit import Options, WriteOptions, write
from node.replica.errors import NodeError
from node.sources.base import SourceDataError, SourceUnavailable
from node.tasks.department import DepartmentContext

router = APIRouter(tags=["catalogue"], route_class=StrictRoute)

log = structlog.get_logger("concordat")

NamePath = Annotated[Name, Path()]

_PREFIX = store_keys.STATE_VALUE + b"dataset/"


@router.get("/calendar", dependencies=[Consistent])
def get_calendar(department: DepartmentDep, _: Reader) -> dict[str, Any]:
    """Get the current calendar. Deadlines are counted in its working days."""
    value: dict[str, Any] = to_jsonable(calendar_in_force(department.node.view()))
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
        tuple(Term(term.name, term.broader, term.meaning) for term in terms)
        for terms in (payload.purposes, payload.legal_bases)
    )
    document = Vocabulary(payload.title, purposes, legal_bases)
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
    value: dict[str, Any] = to_jsonable(get_current_terms(department.node.view()))
    return value


@router.get("/datasets", dependencies=[Consistent])
def list_datasets(
    department: DepartmentDep,
    token: ReaderOrApp,
    publisher: Annotated[Name | None, Query()] = None,
    cursor: CursorQuery = None,
    limit: LimitQuery = 100,
) -> DatasetPage:
    """List the datasets in the catalogue, ordered by publisher and name."""
    prefix = _PREFIX if publisher is None else _PREFIX + publisher.encode() + b"/"
    with open_snapshot(department) as view:
        check_departments(view, publisher)

        def parse(key: bytes, _: bytes) -> DatasetView | None:
            owner, name = key.removeprefix(_PREFIX).decode("ascii").split("/")
            entry = dataset(view, owner, name)
            assert entry is not None
            return dataset_view(entry) if token.covers(f"{owner}/{name}") else None

        items, next_cursor = paginate(department, view, prefix, cursor, limit, parse)
    return DatasetPage(items=items, next=next_cursor)


@router.get("/datasets/{publisher}/{name}", dependencies=[Consistent])
def get_dataset(
    department: DepartmentDep, token: ReaderOrApp, publisher: NamePath, name: NamePath
) -> DatasetView:
    """Get one dataset."""
    check_scope(token, f"{publisher}/{name}")
    entry = dataset(department.node.view(), publisher, name)
    if entry is None:
        raise Problem("not-found", f"there is no dataset {publisher}/{name}")
    return dataset_view(entry)


@router.get("/datasets/{publisher}/{name}/description", dependencies=[Consistent])
def get_dataset_description(
    department: DepartmentDep, token: ReaderOrApp, publisher: NamePath, name: NamePath
) -> dict[str, Any]:
    """Get a dataset's description: its title, and each field's type, title and meaning."""
    check_scope(token, f"{publisher}/{name}")
    entry = dataset(department.node.view(), publisher, name)
    if entry is None:
        raise Problem("not-found", f"there is no dataset {publisher}/{name}")
    description = parse_description(read_document(department.node.store.get, entry.document))
    return {
        "title": description.title,
        "description": description.description,
        "subject_field": description.subject_field,
        "normalization": list(description.normalization),
        "change_field": description.change_field,
        "fields": [msgspec.structs.asdict(field) for field in description.fields],
    }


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
    check_scope(token, f"{department.name}/{name}")
    sources = await department.sources_after_reload()
    source = sources.for_dataset(name)
    if source is None:
        configured = ", ".join(sources.datasets) or "none"
        raise Problem("no-source", f"{name}; datasets with a source: {configured}")
    tables = department.config.sources.values()
    columns = next(table.get("columns", {}) for table in tables if table["dataset"] == name)
    try:
        draft = await sources.run_in_thread(infer_draft, source, name, columns)
    except (SourceUnavailable, SourceDataError) as error:
        raise Problem("source-failed", str(error)) from None
    return DatasetDraft(offer=draft.offer, columns=draft.columns, skipped_columns=draft.left_out)


@router.post("/datasets", status_code=201)
async def publish_dataset(
    department: DepartmentDep,
    token: Steward,
    offer: DatasetBody,
    options: Options,
) -> PublishResult | PublishDryRunResult:
    """Publish a new dataset of this department.

    `warnings` lists the fields that its source cannot supply, and identifiers that lookups would
    miss.
    """
    return await _write_dataset(department, token, options, "dataset.publish", offer)


@router.put("/datasets/{name}")
async def change_dataset(
    department: DepartmentDep,
    token: Steward,
    name: NamePath,
    offer: DatasetBody,
    options: Options,
) -> PublishResult | PublishDryRunResult:
    """Change a dataset of this department. Fields and co-approvers may be added, not removed.

    A field's type may be corrected, unless that would alter a row filter or an access log.
    """
    if offer.name != name:
        raise Problem(
            "invalid-request", f"the name is {offer.name} in the body but {name} in the URL"
        )
    current = dataset(department.node.view(), department.name, name)
    has_text_subject = any((f.name, f.type) == (offer.subject_field, "text") for f in offer.fields)
    if current is not None and has_text_subject and "unpad" in current.tag_normalization:
        offer = offer.model_copy(update={"normalization": [*offer.normalization, "unpad"]})
    return await _write_dataset(department, token, options, "dataset.change", offer)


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


async def _source_warnings(
    department: DepartmentContext, name: str, description: catalogue.Description
) -> list[str]:
    """Sample the source, and return a warning for each field that it cannot supply as described.

    Returns nothing if this node has no source for the dataset, or if the source is down (an alarm
    reports that).
    """
    sources = await department.sources_after_reload()
    source = sources.for_dataset(name)
    if source is None:
        return []
    fields = catalogue.source_fields(description)
    try:
        errors = await sources.run_in_thread(source.sample, fields)
        warnings = [f"{field_name}: {error}" for field_name, error in errors.items()]
        for field in fields:
            if field.is_subject:
                problems = await sources.run_in_thread(find_spelling_problems, source, field)
                warnings += [f"{field.name}: {problem}" for problem in problems]
    except SourceUnavailable:
        return []
    return warnings


async def _write_dataset(
    department: DepartmentContext,
    token: Token,
    options: WriteOptions,
    kind: str,
    offer: DatasetBody,
) -> PublishResult | PublishDryRunResult:
    description = catalogue.Description(
        title=offer.title,
        description=offer.description,
        fields=tuple(
            catalogue.Field(field.name, field.type, field.meaning, field.about, field.title)
            for field in offer.fields
        ),
        subject_field=offer.subject_field,
        normalization=tuple(sorted(set(offer.normalization))),
        change_field=offer.change_field,
    )
    body = catalogue.DatasetOffer(
        name=offer.name,
        classification=offer.classification,
        sharing=offer.sharing,
        authoritative=offer.authoritative,
        co_approvers=tuple(sorted(offer.co_approvers)),
        derived_from=tuple(sorted(bytes.fromhex(grant_id) for grant_id in offer.derived_from)),
        delivery=offer.delivery,
    )
    result = await write(
        department, token, options, kind=kind, body=body, document=encode(description)
    )
    result_type = PublishDryRunResult if isinstance(result, DryRunResult) else PublishResult
    warnings = await _source_warnings(department, offer.name, description)
    return result_type(**result.model_dump(), warnings=warnings)
