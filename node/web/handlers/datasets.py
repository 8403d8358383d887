"""Drafts, publishes and changes a department's datasets."""

from collections import Counter
from collections.abc import Collection
from contextlib import suppress
from hashlib import sha256

import msgspec

from common.identifiers import NumberFormat
from contracts import catalogue
from contracts.consortium import list_serving_nodes
from contracts.dataset_lifecycle import RESERVED_NAME_MESSAGE
from contracts.grants import Grant, get_grant
from contracts.resident_number import get_patterns
from contracts.services import Operation, Service
from contracts.state import grants_list
from ledger.codec import encode, required_rules_version
from ledger.translations import to_translations
from node.gateway.drafting.datasets import infer_draft
from node.gateway.drafting.interfaces import InvalidDescription
from node.gateway.drafting.published_files import FileWithheld, compute_digest, select_published
from node.gateway.drafting.review import check_expressions
from node.gateway.drafting.source_checks import SourceCheck, examine_source, list_added_candidates
from node.gateway.drafting.subject_checks import describe_unchecked
from node.gateway.sources.base import SourceDataError, SourceUnavailable
from node.replication.storage.ledger_view import LedgerView
from node.system.threads import in_thread
from node.web.handlers.context import DepartmentContext
from node.web.handlers.ledger_reads import open_snapshot
from node.web.handlers.problems import Problem
from node.web.handlers.schemas.sharing import (
    DatasetBody,
    DatasetDraft,
    DryRunResult,
    PublishDryRunResult,
    PublishResult,
    ServiceInterface,
    WriteResult,
)
from node.web.handlers.scope import check_scope
from node.web.handlers.service_files import read_configured_file
from node.web.handlers.submit import WriteOptions, write
from node.web.tokens import Token

GRANTS_LISTED_MAX = 50
"""Number of grants that a refused removal lists. The others are only counted."""

GRANTS_SEARCHED_MAX = 10_000
"""Number of a dataset's latest grants that are searched for them."""

_NO_SOURCE = (
    "this node has no source for the dataset, so nothing could be checked; add it to node.toml and "
    "reload the node"
)


async def draft_dataset(department: DepartmentContext, token: Token, name: str) -> DatasetDraft:
    """Draft a dataset definition from its configured source, without publishing it."""
    check_scope(token, f"{department.name}/{name}")
    sources = await department.sources_after_reload()
    source = sources.for_dataset(name)
    if source is None:
        configured = ", ".join(sources.datasets) or "none"
        raise Problem("source-not-configured", f"{name}; datasets with a source: {configured}")
    tables = department.config.sources.values()
    columns = next(table.get("columns", {}) for table in tables if table["dataset"] == name)
    current = catalogue.get_dataset(department.node.view(), department.name, name)
    removed = current.removed_names if current else ()
    try:
        draft = await sources.run_in_thread(infer_draft, source, name, columns, removed)
    except (SourceUnavailable, SourceDataError) as error:
        raise Problem(
            "source-failed",
            f"{error}. {error.operator_remedy}" if error.operator_remedy else str(error),
        ) from None
    return DatasetDraft(offer=draft.offer, columns=draft.columns, skipped_columns=draft.left_out)


async def publish_dataset(
    department: DepartmentContext,
    token: Token,
    offer: DatasetBody,
    options: WriteOptions,
    *,
    skip_source_check: bool = False,
) -> PublishResult | PublishDryRunResult:
    """Publish a new dataset of this department."""
    if offer.name == catalogue.ACCESS_LOG_DATASET:  # the node publishes it, never a steward
        raise Problem("invalid-request", RESERVED_NAME_MESSAGE)
    return await _write_dataset(
        department, token, options, "dataset.publish", offer, skip_source_check
    )


async def change_dataset(
    department: DepartmentContext,
    token: Token,
    name: str,
    offer: DatasetBody,
    options: WriteOptions,
    *,
    skip_source_check: bool = False,
) -> PublishResult | PublishDryRunResult:
    """Change a dataset of this department. The fields that `offer` lacks are removed."""
    if offer.name != name:
        raise Problem(
            "invalid-request", f"the name is {offer.name} in the body but {name} in the URL"
        )
    return await _write_dataset(
        department, token, options, "dataset.change", offer, skip_source_check
    )


async def _examine_source(
    department: DepartmentContext,
    name: str,
    description: catalogue.Description,
    unanswered: Collection[str],
) -> SourceCheck:
    sources = await department.sources_after_reload()
    source = sources.for_dataset(name)
    if description.service is not None:
        if source is None:
            return SourceCheck(suggestions=[_NO_SOURCE])
        return SourceCheck(warnings=await _service_warnings(department, name, description))
    current = catalogue.get_dataset(department.node.view(), department.name, name)
    patterns = get_patterns(department.node.view())
    if source is not None:
        check = await sources.run_in_thread(
            examine_source, source, name, description, current, patterns, unanswered
        )
    elif description.subject_field:
        check = SourceCheck(warnings=[_NO_SOURCE])
    else:
        check = SourceCheck(suggestions=[_NO_SOURCE])
    # Only this node would know that it must withhold an unchecked field.
    has_siblings = len(list_serving_nodes(department.node.view(), department.name)) > 1
    added = list_added_candidates(description, current) - dict(description.subject_kinds).keys()
    names = added.intersection(unanswered).difference(check.checked)
    if names and patterns and has_siblings and not check.refusals:
        return check._replace(refusals=[*check.refusals, describe_unchecked(sorted(names))])
    return check


def _list_unanswered(
    department: DepartmentContext,
    offer: DatasetBody,
    description: catalogue.Description,
    unchecked: frozenset[str],
) -> frozenset[str]:
    """Return the fields of which the steward has not said whether they hold the resident number.

    Args:
        unchecked: The published fields that the node could not examine so far.
    """
    for name in offer.not_resident_numbers:
        if name not in description.fields_by_name or offer.subject_kinds.get(name) == "resident":
            detail = f"not_resident_numbers: {name} is not a field, or is declared as resident"
            raise Problem("invalid-request", detail)
    if offer.delivery != "nodes":
        return frozenset()
    current = catalogue.get_dataset(department.node.view(), department.name, offer.name)
    names = unchecked.intersection(description.fields_by_name)
    return names.union(list_added_candidates(description, current)) - {*offer.not_resident_numbers}


def _declare_nested_fields(
    department: DepartmentContext,
    offer: DatasetBody,
    description: catalogue.Description,
    check: SourceCheck,
) -> catalogue.Description:
    """Add the nested fields that the steward, the sample or the published version names."""
    names = {*offer.nested_fields, *check.nested_fields}
    if current := catalogue.get_dataset(department.node.view(), department.name, offer.name):
        names.update(current.nested_fields)
        names -= dict(current.fields).keys() - description.fields_by_name.keys()
    return msgspec.structs.replace(description, nested_fields=tuple(sorted(names)))


async def _service_warnings(
    department: DepartmentContext, name: str, description: catalogue.Description
) -> list[str]:
    try:
        data = await read_configured_file(department, name)
    except OSError as error:
        return [f"the node cannot read the description file: {error.strerror}"]
    if data is None:
        return ["the source in node.toml is a table, not a service"]
    try:
        patterns = get_patterns(department.node.view())
        if await in_thread(select_published, data, description, patterns) is None:
            return ["the description file that node.toml names is another one; replace it"]
    except FileWithheld as error:
        return [str(error)]
    return []


async def _bind_derived_file(
    department: DepartmentContext, name: str, description: catalogue.Description
) -> catalogue.Description:
    """If a service's digest stands for the configured file, use that of the derived file."""
    service = description.service
    current = catalogue.get_dataset(department.node.view(), department.name, name)

    def bind(data: bytes, service: Service) -> catalogue.Description:
        digests = {sha256(data).digest()}
        if current and current.service:  # a change may add operations and keep the digest
            digests.add(compute_digest(data, current.service.operations, current.subject_field))
        if service.description_digest not in digests:
            return description
        digest = compute_digest(data, service.operations, description.subject_field)
        service = msgspec.structs.replace(service, description_digest=digest)
        return msgspec.structs.replace(description, service=service)

    with suppress(OSError, InvalidDescription):  # `_service_warnings` reports these
        if service is not None and (data := await read_configured_file(department, name)):
            return await in_thread(bind, data, service)
    return description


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
        interface.spelling,
    )


def find_spelling_error(department: DepartmentContext, service: Service) -> str | None:
    """Describe a spelling that the rules in force do not allow, or that fits no resident number."""
    if not service.spelling:
        return None
    rules, required = department.node.rules, required_rules_version(service)
    if rules < required:
        return (
            f"a service's spelling needs rules {required}, but the ledger runs rules {rules}. "
            "Once the nodes are upgraded, a delegate proposes them with `concordat consortium "
            f"propose upgrade-rules {required}`. Until then, publish the service without a "
            "spelling, or as an HTTP table"
        )
    # Without patterns, the contract says that the resident number must be declared first.
    patterns = get_patterns(department.node.view())
    return NumberFormat(patterns, service.spelling).find_spelling_error() if patterns else None


async def _write_dataset(
    department: DepartmentContext,
    token: Token,
    options: WriteOptions,
    kind: str,
    offer: DatasetBody,
    skip_source_check: bool,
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
        subject_kinds=tuple(sorted(offer.subject_kinds.items())),
        accepted_malformed=offer.accepted_malformed,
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
    check_scope(token, f"{department.name}/{offer.name}")
    if service is not None and (error := find_spelling_error(department, service)) is not None:
        raise Problem("refused", error, code="invalid-dataset")
    description = await _bind_derived_file(department, offer.name, description)
    store = department.vault.unchecked_fields
    stored = await in_thread(store.get, offer.name)
    unanswered = _list_unanswered(department, offer, description, stored)
    check = SourceCheck()
    if offer.delivery == "nodes":
        check = await _examine_source(department, offer.name, description, unanswered)
    is_retry = options.key and department.signer.find_first_attempt(token.name, options.key)
    waived = check.errors if skip_source_check else offer.accepted_warnings
    obstacles = [*check.refusals, *(each for each in check.errors if each not in waived)]
    if obstacles and not (options.dry_run or is_retry):
        raise Problem("source-check-failed", ". ".join(obstacles))
    description = _declare_nested_fields(department, offer, description, check)
    unchecked = unanswered.difference(check.checked, offer.subject_kinds)
    if not options.dry_run and not unchecked <= stored:  # first, as the outcome may stay unknown
        await store.put(offer.name, stored := stored | unchecked)
    result = await _write_offer(department, token, options, kind, body, description)
    warnings = [*check.refusals, *check.errors, *check.warnings]
    if isinstance(result, DryRunResult):  # the commands refuse to publish if it has warnings
        return PublishDryRunResult(
            **result.model_dump(exclude={"warnings"}),
            warnings=warnings,
            refusals=list(check.refusals),
            unchanged=unchecked == stored and _is_published(department, body, description),
            has_source=department.sources.for_dataset(offer.name) is not None,
        )
    if unchecked != stored:
        await store.put(offer.name, unchecked)
    return PublishResult(
        **result.model_dump(exclude={"warnings"}), warnings=[*warnings, *check.suggestions]
    )


def _is_published(
    department: DepartmentContext, body: catalogue.DatasetOffer, description: catalogue.Description
) -> bool:
    current = catalogue.get_dataset(department.node.view(), department.name, body.name)
    if current is None or current.status == "withdrawn":
        return False
    return (current.offer, current.document) == (body, sha256(encode(description)).digest())


async def _write_offer(
    department: DepartmentContext,
    token: Token,
    options: WriteOptions,
    kind: str,
    body: catalogue.DatasetOffer,
    description: catalogue.Description,
) -> WriteResult | DryRunResult:
    """Submit the record. If grants prevent a removal, list them: the contract only counts them."""

    def describe_grants() -> str:
        with open_snapshot(department) as view:
            grants = list_blocking_grants(
                view, department.name, body.name, description.fields_by_name
            )
        texts = [
            f"{each.grant_id.hex()[:16]} of {each.consumer} ({_describe_status(each)})"
            for each in grants
        ]
        return f": {', '.join(texts)}" if texts else ""

    try:
        result = await write(
            department, token, options, kind=kind, body=body, document=encode(description)
        )
    except Problem as problem:
        if problem.code == "field-in-use":
            problem.detail += await in_thread(describe_grants)
        raise
    if isinstance(result, DryRunResult) and result.code == "field-in-use":
        result.detail = f"{result.detail}{await in_thread(describe_grants)}"
    return result


def _describe_status(grant: Grant) -> str:
    has_amendment = grant.pending is not None and grant.pending.request is not None
    return f"{grant.status}, amendment pending" if has_amendment else grant.status


def list_blocking_grants(
    view: LedgerView, publisher: str, name: str, kept: Collection[str]
) -> list[Grant]:
    """Return the grants that use a field of a table other than those `kept`, newest first. Blocks.

    The search ends with the last such grant, or at `GRANTS_LISTED_MAX` or `GRANTS_SEARCHED_MAX`.
    """
    dataset = catalogue.get_dataset(view, publisher, name)
    in_use = () if dataset is None else dataset.in_use
    remaining = Counter({field: count for field, count in in_use if field not in kept})
    found: list[Grant] = []
    for grant_id in view.list_items(grants_list(publisher, name)).latest(GRANTS_SEARCHED_MAX):
        if not remaining or len(found) == GRANTS_LISTED_MAX:
            break
        grant = get_grant(view, grant_id)
        assert grant is not None, "grants are never deleted"
        if not remaining.keys().isdisjoint(grant.fields_in_use):
            found.append(grant)
            remaining -= Counter(grant.fields_in_use)
    return found
