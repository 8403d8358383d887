"""Routes of the catalogue."""

from typing import Annotated, Any

from fastapi import APIRouter, Path, Query

from contracts import catalogue
from contracts.calendars import Calendar, calendar_in_force
from contracts.catalogue import SourceField, dataset, parse_description
from contracts.shared_documents import DocumentKind, DocumentPublish
from contracts.vocabularies import Term, Vocabulary, terms_in_force
from ledger import store_keys
from ledger.codec import Format, encode
from ledger.store_keys import read_document
from node.credentials.tokens import Token
from node.http.authorization import Reader, ServiceDep, Steward
from node.http.pagination import (
    Consistent,
    CursorQuery,
    LimitQuery,
    dataset_view,
    page,
    plain,
    snapshot_of,
)
from node.http.parameters import check_departments
from node.http.problems import Problem
from node.http.routing import StrictRoute
from node.http.schemas.sharing import (
    CalendarBody,
    DatasetBody,
    DatasetPage,
    DatasetView,
    Decision,
    DryRunResult,
    Name,
    OfferVerdict,
    PublishResult,
    SourceProposal,
    VocabularyBody,
    WriteResult,
)
from node.http.submit import Options, WriteOptions, write
from node.sources.base import SourceMisbehaved, SourceUnavailable
from node.sources.schema_inference import proposed
from node.tasks.department import Department

router = APIRouter(tags=["catalogue"], route_class=StrictRoute)

NamePath = Annotated[Name, Path()]

_PREFIX = store_keys.STATE_VALUE + b"dataset/"


@router.get("/calendar", dependencies=[Consistent])
def calendar(service: ServiceDep, _: Reader) -> dict[str, Any]:
    """Get the calendar in force. Time limits count its working days."""
    value: dict[str, Any] = plain(calendar_in_force(service.node.view()))
    return value


@router.post("/documents/calendar", status_code=201)
async def publish_calendar(
    service: ServiceDep,
    token: Steward,
    wanted: CalendarBody,
    options: Options,
) -> WriteResult | DryRunResult:
    """Publish a calendar that the consortium may adopt by a proposal."""
    document = Calendar(
        title=wanted.title,
        utc_offset=wanted.utc_offset,
        weekend=tuple(wanted.weekend),
        holidays=tuple(wanted.holidays),
        working_days=tuple(wanted.working_days),
    )
    return await _put_forward(service, token, options, "calendar", document)


@router.post("/documents/vocabulary", status_code=201)
async def publish_vocabulary(
    service: ServiceDep,
    token: Steward,
    wanted: VocabularyBody,
    options: Options,
) -> WriteResult | DryRunResult:
    """Publish a vocabulary that the consortium may adopt by a proposal."""
    purposes, legal_bases = (
        tuple(Term(term.name, term.broader, term.meaning) for term in terms)
        for terms in (wanted.purposes, wanted.legal_bases)
    )
    document = Vocabulary(wanted.title, purposes, legal_bases)
    return await _put_forward(service, token, options, "vocabulary", document)


async def _put_forward(
    service: ServiceDep, token: Token, options: WriteOptions, kind: DocumentKind, document: Format
) -> WriteResult | DryRunResult:
    body = DocumentPublish(kind)
    return await write(
        service, token, options, kind="document.publish", body=body, document=encode(document)
    )


@router.get("/vocabulary", dependencies=[Consistent])
def vocabulary(service: ServiceDep, _: Reader) -> dict[str, Any]:
    """Get the purposes and legal bases that a request for a grant may name now."""
    value: dict[str, Any] = plain(terms_in_force(service.node.view()))
    return value


@router.get("/datasets", dependencies=[Consistent])
def list_datasets(
    service: ServiceDep,
    _: Reader,
    publisher: Annotated[Name | None, Query()] = None,
    cursor: CursorQuery = None,
    limit: LimitQuery = 100,
) -> DatasetPage:
    """List the datasets of the catalogue, by publisher and name."""
    prefix = _PREFIX if publisher is None else _PREFIX + publisher.encode() + b"/"
    with snapshot_of(service) as view:
        check_departments(view, publisher)

        def parse(key: bytes, _: bytes) -> DatasetView:
            department, name = key.removeprefix(_PREFIX).decode("ascii").split("/")
            known = dataset(view, department, name)
            assert known is not None
            return dataset_view(known)

        items, following = page(service, view, prefix, cursor, limit, parse)
    return DatasetPage(items=items, next=following)


@router.get("/datasets/{publisher}/{name}", dependencies=[Consistent])
def show_dataset(
    service: ServiceDep, _: Reader, publisher: NamePath, name: NamePath
) -> DatasetView:
    """Get one dataset."""
    known = dataset(service.node.view(), publisher, name)
    if known is None:
        raise Problem("not-found", f"there is no dataset {publisher}/{name}")
    return dataset_view(known)


@router.get("/datasets/{publisher}/{name}/description", dependencies=[Consistent])
def describe_dataset(
    service: ServiceDep, _: Reader, publisher: NamePath, name: NamePath
) -> dict[str, Any]:
    """Get the description of a dataset: its title and each field with type and meaning."""
    known = dataset(service.node.view(), publisher, name)
    if known is None:
        raise Problem("not-found", f"there is no dataset {publisher}/{name}")
    described = parse_description(read_document(service.node.store.get, known.document))
    return {
        "title": described.title,
        "description": described.description,
        "subject_field": described.subject_field,
        "fields": [
            {"name": field.name, "type": field.type, "meaning": field.meaning}
            for field in described.fields
        ],
    }


@router.get("/sources/{name}")
async def propose_dataset(service: ServiceDep, _: Steward, name: NamePath) -> SourceProposal:
    """Draft a dataset from the source that feeds it. This publishes nothing."""
    sources = await service.reloaded_sources()
    source = sources.for_dataset(name)
    if source is None:
        known = ", ".join(sources.datasets) or "none"
        raise Problem("no-source", f"{name}; datasets with a source: {known}")
    tables = service.config.sources.values()
    columns = next(table.get("columns", {}) for table in tables if table["dataset"] == name)
    try:
        found = await sources.in_thread(proposed, source, name, columns)
    except (SourceUnavailable, SourceMisbehaved) as error:
        raise Problem("source-failed", str(error)) from None
    return SourceProposal(offer=found.offer, columns=found.columns, left_out=found.left_out)


@router.post("/datasets", status_code=201)
async def publish_dataset(
    service: ServiceDep,
    token: Steward,
    offer: DatasetBody,
    options: Options,
) -> PublishResult | OfferVerdict:
    """Publish a new dataset of this department. `warnings` names fields that its source cannot
    feed."""
    return await _offer(service, token, options, "dataset.publish", offer)


@router.put("/datasets/{name}")
async def change_dataset(
    service: ServiceDep,
    token: Steward,
    name: NamePath,
    offer: DatasetBody,
    options: Options,
) -> PublishResult | OfferVerdict:
    """Change a dataset of this department. Fields may be added, but not removed."""
    if offer.name != name:
        raise Problem("invalid-request", f"the body names {offer.name}, the address {name}")
    return await _offer(service, token, options, "dataset.change", offer)


@router.post("/datasets/{name}/withdraw")
async def withdraw_dataset(
    service: ServiceDep,
    token: Steward,
    name: NamePath,
    decision: Decision,
    options: Options,
) -> WriteResult | DryRunResult:
    """Withdraw a dataset of this department for good."""
    body = catalogue.DatasetWithdraw(name, decision.reason)
    return await write(service, token, options, kind="dataset.withdraw", body=body)


async def _warnings(service: Department, offer: DatasetBody) -> list[str]:
    """Return the fields that the source cannot deliver as described, judged by a sample.

    Returns none if this node has no source for the dataset, or if it is down: an alarm says so.
    """
    sources = await service.reloaded_sources()
    source = sources.for_dataset(offer.name)
    if source is None:
        return []
    fields = [SourceField(field.name, field.type) for field in offer.fields]
    try:
        faults = await sources.in_thread(source.sample, fields)
    except SourceUnavailable:
        return []
    return [f"{name}: {why}" for name, why in faults.items()]


async def _offer(
    service: ServiceDep, token: Token, options: WriteOptions, kind: str, offer: DatasetBody
) -> PublishResult | OfferVerdict:
    described = catalogue.Description(
        title=offer.title,
        description=offer.description,
        fields=tuple(
            catalogue.Field(field.name, field.type, field.meaning) for field in offer.fields
        ),
        subject_field=offer.subject_field,
    )
    body = catalogue.DatasetOffer(
        name=offer.name,
        classification=offer.classification,
        sharing=offer.sharing,
        authoritative=offer.authoritative,
        co_approvers=tuple(sorted(offer.co_approvers)),
        derived_from=tuple(sorted(bytes.fromhex(each) for each in offer.derived_from)),
        carried=offer.carried,
    )
    done = await write(service, token, options, kind=kind, body=body, document=encode(described))
    answer = OfferVerdict if isinstance(done, DryRunResult) else PublishResult
    return answer(**done.model_dump(), warnings=await _warnings(service, offer))
