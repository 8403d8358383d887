"""Drafts, publishes and changes a department's datasets."""

import hashlib

import msgspec

from contracts import catalogue
from contracts.dataset_lifecycle import RESERVED_NAME_MESSAGE
from contracts.services import Operation, Service
from ledger.codec import encode
from ledger.translations import to_translations
from node.credentials.tokens import Token
from node.drafting.datasets import find_spelling_problems, infer_draft
from node.drafting.interfaces import InvalidDescription
from node.drafting.review import check_expressions
from node.handlers.context import DepartmentContext
from node.handlers.problems import Problem
from node.handlers.schemas.sharing import (
    DatasetBody,
    DatasetDraft,
    DryRunResult,
    PublishDryRunResult,
    PublishResult,
    ServiceInterface,
)
from node.handlers.scope import check_scope
from node.handlers.service_files import read_configured_file
from node.handlers.submit import WriteOptions, write
from node.sources.base import SourceDataError, SourceUnavailable, find_missing_indexes
from node.system.threads import in_thread


async def draft_dataset(department: DepartmentContext, token: Token, name: str) -> DatasetDraft:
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


async def publish_dataset(
    department: DepartmentContext, token: Token, offer: DatasetBody, options: WriteOptions
) -> PublishResult | PublishDryRunResult:
    """Publish a new dataset of this department."""
    if offer.name == catalogue.ACCESS_LOG_DATASET:  # the node publishes it, never a steward
        raise Problem("invalid-request", RESERVED_NAME_MESSAGE)
    return await _write_dataset(department, token, options, "dataset.publish", offer)


async def change_dataset(
    department: DepartmentContext,
    token: Token,
    name: str,
    offer: DatasetBody,
    options: WriteOptions,
) -> PublishResult | PublishDryRunResult:
    """Change a dataset of this department. Fields and co-approvers may be added, not removed."""
    if offer.name != name:
        raise Problem(
            "invalid-request", f"the name is {offer.name} in the body but {name} in the URL"
        )
    current = catalogue.get_dataset(department.node.view(), department.name, name)
    has_text_subject = any((f.name, f.type) == (offer.subject_field, "text") for f in offer.fields)
    if current is not None and has_text_subject and "unpad" in current.tag_normalization:
        offer = offer.model_copy(update={"normalization": [*offer.normalization, "unpad"]})
    return await _write_dataset(department, token, options, "dataset.change", offer)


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
    if description.service is not None:
        return await _service_warnings(department, name, description.service)
    fields = catalogue.source_fields(description)
    try:
        errors = await sources.run_in_thread(source.sample, fields)
        warnings = [f"{field_name}: {error.message}" for field_name, error in errors.items()]
        for field in fields:
            if field.is_subject:
                problems = await sources.run_in_thread(find_spelling_problems, source, field)
                warnings += [f"{field.name}: {problem}" for problem in problems]
    except SourceUnavailable:
        return []
    return warnings


async def _index_warnings(
    department: DepartmentContext, name: str, description: catalogue.Description
) -> list[str]:
    source = department.sources.for_dataset(name)
    if source is None:
        return []
    fields = catalogue.source_fields(description)
    remedies = await department.sources.run_in_thread(find_missing_indexes, source, fields)
    return [f"{field}: lookups use no index. {remedy}" for field, remedy in remedies.items()]


async def _service_warnings(
    department: DepartmentContext, name: str, service: Service
) -> list[str]:
    try:
        data = await read_configured_file(department, name)
    except OSError as error:
        return [f"the node cannot read the description file: {error.strerror}"]
    if data is None:
        return ["the source in node.toml is a table, not a service"]
    if (await in_thread(hashlib.sha256, data)).digest() != service.description_digest:
        return ["the description file that node.toml names is another one; replace it"]
    return []


def _convert_service(interface: ServiceInterface) -> Service:
    try:
        operations = msgspec.convert(
            interface.operations, tuple[Operation, ...], from_attributes=True
        )
        for operation in operations:
            check_expressions(operation)
    except (msgspec.ValidationError, InvalidDescription) as error:
        raise Problem("invalid-request", f"service.operations: {error}") from None
    digest = bytes.fromhex(interface.description_digest)
    return Service(
        interface.protocol,
        digest,
        operations,
        interface.xroad_id,
        tuple(interface.unpublished_paths),
        interface.base_path,
        tuple(interface.credential_parameters),
    )


async def _write_dataset(
    department: DepartmentContext,
    token: Token,
    options: WriteOptions,
    kind: str,
    offer: DatasetBody,
) -> PublishResult | PublishDryRunResult:
    service = await in_thread(_convert_service, offer.service) if offer.service else None
    description = catalogue.Description(
        title=offer.title,
        description=offer.description,
        fields=tuple(
            catalogue.Field(
                field.name,
                field.type,
                field.meaning,
                field.about,
                field.title,
                to_translations(field.translations),
                to_translations(field.meaning_translations),
            )
            for field in offer.fields
        ),
        subject_field=offer.subject_field,
        normalization=tuple(sorted(set(offer.normalization))),
        change_field=offer.change_field,
        service=service,
        translations=to_translations(offer.translations),
        description_translations=to_translations(offer.description_translations),
    )
    body = catalogue.DatasetOffer(
        name=offer.name,
        classification=offer.classification,
        sharing=offer.sharing,
        authoritative=offer.authoritative,
        co_approvers=tuple(sorted(offer.co_approvers)),
        derived_from=tuple(sorted(bytes.fromhex(grant_id) for grant_id in offer.derived_from)),
        delivery=offer.delivery,
        retention_ms=offer.retention_ms,
    )
    result = await write(
        department, token, options, kind=kind, body=body, document=encode(description)
    )
    result_type = PublishDryRunResult if isinstance(result, DryRunResult) else PublishResult
    warnings = await _source_warnings(department, offer.name, description)
    if not options.dry_run:  # the commands refuse to publish if a dry run has warnings
        warnings += await _index_warnings(department, offer.name, description)
    return result_type(**result.model_dump(), warnings=warnings)
