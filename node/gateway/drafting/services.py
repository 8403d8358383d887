"""Proposes the description of a service from its OpenAPI or WSDL file.

A steward then checks each operation: see `node.gateway.drafting.review`.
"""

import hashlib
import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Literal

from msgspec.structs import replace

from contracts.catalogue import Description, Field, SubjectKind
from contracts.service_rules import find_invalid_operation
from contracts.services import Operation, Service
from ledger.codec import Decoder, encode
from ledger.errors import Malformed
from ledger.records import DOCUMENT_BYTES_MAX
from node.gateway.drafting.identifiers import IdentifierMatcher
from node.gateway.drafting.interfaces import (
    Interface,
    InvalidDescription,
    OperationDraft,
    SkippedOperation,
    is_xml,
    split_words,
    to_title,
)
from node.gateway.drafting.openapi import read_openapi
from node.gateway.drafting.patterns import Labels, abbreviate, list_labels, match_operations
from node.gateway.drafting.reachability import block_unpublished_paths, find_base_path, list_paths
from node.gateway.drafting.redaction import Redactor
from node.gateway.drafting.revisions import merge_operation
from node.gateway.drafting.wsdl import read_wsdl
from node.gateway.sources.service import DESCRIPTION_BYTES_MAX

FILE_OPERATIONS_MAX = 2_000
"""Maximum number of operations in an OpenAPI or WSDL file."""

_OPERATION: Decoder[Operation] = Decoder(Operation, what="operation", bytes_max=DOCUMENT_BYTES_MAX)


@dataclass(frozen=True, slots=True)
class ServiceProposal:
    """What a service's file suggests.

    Attributes:
        url: The base URL or SOAP endpoint that the file names, or empty.
        previous: The published description that this one would replace, if any.
        labels: For all operations of the file, including those that are not proposed.
        paths: All path templates of the file.
    """

    description: Description
    skipped: tuple[SkippedOperation, ...]
    warnings: tuple[str, ...]
    url: str
    previous: Description | None
    labels: Labels
    paths: tuple[str, ...]

    @property
    def service(self) -> Service:
        """The proposed interface."""
        assert self.description.service is not None
        return self.description.service


def propose_service(
    data: bytes,
    *,
    identifiers: Sequence[str] = (),
    subject_kind: SubjectKind | None = None,
    operations: Collection[str] = (),
    xroad_id: str = "",
    spelling: str | None = None,
    previous: Description | None = None,
) -> ServiceProposal:
    """Propose a description. This call blocks, but opens no file and no connection.

    Args:
        data: OpenAPI 3 or Swagger 2.0 in JSON or YAML, or WSDL 1.1.
        identifiers: Names of personal identifiers (`IdentifierMatcher`). Only these get locators.
        subject_kind: Their kind. Without it, the caller must ask before it publishes the service.
        operations: Patterns for the operations to propose, or empty for all.
        spelling: As in `Service`. By default, the published one.
        previous: The published description. Its operations are only extended (`revisions`).

    Raises:
        InvalidDescription: The file cannot be read, has no operation that can be published, or
            lacks one of the `identifiers`.
    """
    interface = _read_interface(data, IdentifierMatcher(identifiers))
    if previous and (previous.service is None or previous.service.protocol != interface.protocol):
        raise InvalidDescription(
            f"the published dataset is not a {interface.protocol.upper()} service",
            "Publish the file under another name.",
        )
    old = previous.service.operations if previous and previous.service else ()
    drafts = _name_operations(interface, previous)
    labels = {d.operation.name: list_labels(d.operation, d.original_name) for d in drafts}
    drafts = _select(interface, drafts, match_operations(labels, operations), old)
    proposed = tuple(draft.operation for draft in drafts)
    redactor = Redactor(is_about_people=True)  # not yet known, and summaries go on the ledger
    redactor.add_host(interface.url)
    summaries = {
        draft.operation.name: to_title(redactor.redact_prose(draft.summary)) for draft in drafts
    }
    base = previous or Description(to_title(interface.title) or "Service", "", (), None)
    xroad_id = xroad_id or (base.service.xroad_id if base.service else "")
    if spelling is None:
        spelling = base.service.spelling if base.service else ""
    service = Service(interface.protocol, hashlib.sha256(data).digest(), proposed, xroad_id)
    paths = list_paths(interface)
    service = block_unpublished_paths(service, paths, base.service)
    service = replace(
        service,
        base_path=find_base_path(interface, paths),
        credential_parameters=interface.credential_parameters,
        spelling=spelling,
    )
    fields = (*_list_fields(proposed, summaries), *base.fields)
    identifier = base.subject_field or next(iter(identifiers), None)
    described = describe_service(replace(base, fields=fields), service, identifier)
    if described.subject_field and subject_kind:
        described = replace(described, subject_kinds=((described.subject_field, subject_kind),))
    return ServiceProposal(
        described,
        tuple(dict.fromkeys(interface.skipped)),
        tuple(dict.fromkeys(interface.warnings)),
        interface.url,
        previous,
        labels,
        paths,
    )


def describe_service(base: Description, service: Service, identifier: str | None) -> Description:
    """Return a description whose fields and subject field agree with a service.

    Args:
        base: Supplies the other attributes, and the texts of the fields.
        identifier: The name of its identifiers, if the service is known to be about people.
    """
    known = {field.name: field for field in base.fields}
    fields = {f.name: known.get(f.name, f) for f in _list_fields(service.operations, {})}
    has_persons = identifier is not None or any(
        each.request_subjects or each.response_subjects for each in service.operations
    )
    subject = _choose_name(identifier or "", "person_id", fields) if has_persons else None
    return replace(base, fields=tuple(fields.values()), subject_field=subject, service=service)


def _read_interface(data: bytes, matcher: IdentifierMatcher) -> Interface:
    if len(data) > DESCRIPTION_BYTES_MAX:
        raise InvalidDescription(
            f"the description is larger than {DESCRIPTION_BYTES_MAX // 2**20} MiB",
            "Publish a file with fewer operations.",
        )
    read = read_wsdl if is_xml(data) else read_openapi
    interface = read(data, matcher)
    if len(interface.operations) > FILE_OPERATIONS_MAX:
        raise InvalidDescription(
            f"the description has more than {FILE_OPERATIONS_MAX} operations",
            "Publish a file with fewer operations.",
        )
    if unmatched := matcher.list_unmatched():
        raise InvalidDescription(
            f"the description has no parameter, member or element named {unmatched[0]}",
            f"It has these names: {abbreviate(matcher.list_candidates(), 30) or 'none'}. If it "
            "does not describe the identifier, leave out the name and add locators in the review.",
        )
    return interface


def _name_operations(interface: Interface, previous: Description | None) -> list[OperationDraft]:
    """Name the operations that fit the ledger's format. The published ones come first."""
    old = previous.service.operations if previous and previous.service else ()
    drafts = {operation.name: OperationDraft(operation, "") for operation in old}
    found: dict[tuple[str, str], list[Operation]] = {}
    names: set[str] = set()
    for raw, summary, _ in interface.operations:
        same_route = found.setdefault(_get_route(raw), [])
        published = [each for each in old if _overlaps(each, raw)]
        name = published[0].name if published else _choose_name(raw.name, "operation", drafts)
        operation = replace(raw, name=name)
        reason = _find_skip_reason(operation, same_route, interface.protocol)
        if reason is not None:
            interface.skipped.append(SkippedOperation(raw.name, reason))
            continue
        same_route.append(operation)
        if len(published) > 1:  # Other identifiers must not move values between them.
            operation = replace(operation, discriminator=None)
        merged = [merge_operation(drafts[each.name].operation, operation) for each in published]
        for each in merged or [operation]:
            names.add(each.name)
            drafts[each.name] = OperationDraft(each, summary, raw.name)
    interface.warnings += [
        f"{name} is no longer in the file, but a published operation cannot be removed"
        for name in drafts
        if name not in names
    ]
    return list(drafts.values())


def _get_route(operation: Operation) -> tuple[str, str]:
    is_rest = operation.path.startswith("/")
    path = re.sub(r"\{[^}]*\}", "{}", operation.path) if is_rest else operation.path
    return operation.method, path


def _overlaps(one: Operation, other: Operation) -> bool:
    """Return whether a request could match both operations equally well."""
    first, second = one.discriminator, other.discriminator
    is_distinct = first and second and set(first.values).isdisjoint(second.values)
    return not is_distinct and _get_route(one) == _get_route(other)


def _find_skip_reason(
    operation: Operation, same_route: Sequence[Operation], protocol: Literal["rest", "soap"]
) -> str | None:
    """Return why an operation cannot be published, or None."""
    for other in same_route:
        if _overlaps(operation, other):
            return f"its requests cannot be distinguished from those of {other.name}"
    try:
        _OPERATION.decode(encode(operation))
    except Malformed as error:
        return f"a name or a list in it does not fit the ledger's format: {error.why}"
    return find_invalid_operation(operation, Service(protocol, bytes(32), (operation,)))


def _select(
    interface: Interface,
    drafts: list[OperationDraft],
    names: Collection[str],
    old: Sequence[Operation],
) -> list[OperationDraft]:
    """Keep the published and the requested operations."""
    drafts[len(old) :] = [d for d in drafts[len(old) :] if not names or d.operation.name in names]
    if not drafts:
        reasons = "".join(f"\n  {label}: {reason}" for label, reason in interface.skipped[:20])
        raise InvalidDescription(
            f"the file has no operation that can be published{reasons}",
            "If it refers to other files, put them in its folder, and use `concordat dataset "
            "add-service`.",
        )
    return drafts


def _list_fields(operations: Sequence[Operation], summaries: Mapping[str, str]) -> Iterable[Field]:
    for operation in operations:
        yield Field(operation.name, "operation", summaries.get(operation.name, ""))


def _choose_name(text: str, fallback: str, taken: Collection[str]) -> str:
    """Derive an unused name of lowercase ASCII words."""
    stem = "_".join(re.findall("[a-z0-9]+", " ".join(split_words(text))))
    stem = (stem if stem[:1].isalpha() else f"{fallback}_{stem}")[:56].rstrip("_")
    name, number = stem, 1
    while name in taken:
        number += 1
        name = f"{stem}_{number}"
    return name
