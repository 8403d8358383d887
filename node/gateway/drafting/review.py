"""A steward's review of proposed operations, in the same notation in files, prompts and forms.

A subject locator is written as its location and its expression:

    query bsn
    json $.persons[*].parents[*].bsn
"""

import re
import tomllib
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Literal

import msgspec
import tomlkit
from msgspec.structs import replace

from contracts.catalogue import PERSONAL_CLASSIFICATIONS, Description
from contracts.services import OPERATIONS_MAX, Operation, SubjectLocator
from contracts.text_formatting import escape_control_characters
from ledger.codec import encode
from ledger.records import DOCUMENT_BYTES_MAX
from ledger.text_files import decode_text
from node.gateway.drafting.interfaces import InvalidDescription, to_title
from node.gateway.drafting.patterns import match_operations
from node.gateway.drafting.reachability import block_unpublished_paths, is_batch_operation
from node.gateway.drafting.services import ServiceProposal, describe_service
from node.gateway.protocols.json import InvalidJson, find_values
from node.gateway.protocols.xml import InvalidXml, XmlDocument

_NOTATION = (
    "Write path, query, header, json or xml, then a name, JSONPath or XPath, "
    "such as: json $.parents[*].id"
)
_FILE_COMMENTS = (
    "request, response: where persons appear. They get an entry in their access log.",
    "  The response of a write is not searched for persons.",
    f"  {_NOTATION}",
    "closed: whether undeclared parameters and bodies are refused.",
)


class OperationReview(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """What a steward decides about an operation.

    Attributes:
        request, response: Where persons appear, one locator each.
        closed: As in `Operation`.
    """

    publish: bool
    effect: Literal["read", "write"]
    idempotent: bool
    request: tuple[str, ...]
    response: tuple[str, ...]
    closed: bool = False


@dataclass(frozen=True, slots=True)
class BulkCorrections:
    """Patterns for the operations to publish, leave out, mark as reads, and close."""

    publish: Sequence[str] = ()
    omit: Sequence[str] = ()
    read: Sequence[str] = ()
    close: Sequence[str] = ()


def start_review(proposal: ServiceProposal) -> dict[str, OperationReview]:
    """Return the proposed decisions by operation.

    For a published service, further operations are left out: the steward may have declined them.
    """
    published = proposal.previous and {field.name for field in proposal.previous.fields}
    return {
        operation.name: OperationReview(
            publish=not published or operation.name in published,
            effect=operation.effect,
            idempotent=operation.idempotent,
            request=tuple(map(format_locator, operation.request_subjects)),
            response=tuple(map(format_locator, operation.response_subjects)),
            closed=operation.closed,
        )
        for operation in proposal.service.operations
    }


def correct_in_bulk(
    proposal: ServiceProposal, reviews: Mapping[str, OperationReview], bulk: BulkCorrections
) -> dict[str, OperationReview]:
    """Return the corrected reviews. Raises InvalidDescription if a pattern matches nothing."""

    def select(patterns: Sequence[str]) -> set[str]:
        return match_operations(proposal.labels, patterns).intersection(reviews)

    corrected = dict(reviews)
    for name in select(bulk.publish):
        corrected[name] = replace(corrected[name], publish=True)
    for name in select(bulk.omit):
        corrected[name] = replace(corrected[name], publish=False)
    for name in select(bulk.read):
        corrected[name] = replace(corrected[name], effect="read")
    for name in select(bulk.close):
        corrected[name] = replace(corrected[name], closed=True)
    return corrected


def apply_review(proposal: ServiceProposal, reviews: Mapping[str, OperationReview]) -> Description:
    """Return the description to publish. An operation without a review is left out.

    Raises:
        InvalidDescription: A review is invalid, or the result cannot be published.
    """
    check_names(proposal, reviews)
    operations = tuple(
        correct_operation(operation, reviews[operation.name])
        for operation in proposal.service.operations
        if operation.name in reviews and reviews[operation.name].publish
    )
    if not operations:
        raise InvalidDescription("every operation is left out", "Publish at least one.")
    service = replace(proposal.service, operations=operations)
    previous = proposal.previous
    service = block_unpublished_paths(
        service, proposal.paths, previous.service if previous else None
    )
    described = describe_service(proposal.description, service, proposal.description.subject_field)
    _check_publishable(proposal, described)
    return described


def add_subject_field(offer: dict[str, Any]) -> None:
    """Give a personal service without locators a subject field, so that its calls are counted.

    Args:
        offer: The JSON form of a `Description`, with its `classification`.
    """
    if offer["classification"] in PERSONAL_CLASSIFICATIONS and offer["subject_field"] is None:
        offer["subject_field"] = "person_id"


def _check_publishable(proposal: ServiceProposal, described: Description) -> None:
    """Explain the corrections that the ledger would refuse."""
    previous, names = proposal.previous, {field.name for field in described.fields}
    if previous and (removed := [f.name for f in previous.fields if f.name not in names]):
        raise InvalidDescription(
            f"{removed[0]} is published, so it cannot be left out",
            "Keep it. Nobody can call it without a grant.",
        )
    if previous and described.subject_field and not previous.subject_field:
        raise InvalidDescription(
            "the published service is not about people, so it cannot get subject locators",
            "Publish the file under another name, and withdraw this service.",
        )
    size_bytes = len(encode(described))
    if len(names) > OPERATIONS_MAX or size_bytes > DOCUMENT_BYTES_MAX:
        raise InvalidDescription(
            f"a service has at most {OPERATIONS_MAX} operations in {DOCUMENT_BYTES_MAX} bytes, "
            f"but this one would have {len(names)} in {size_bytes} bytes",
            "Select the operations that consumers need, with --operation or --omit.",
        )


def check_names(proposal: ServiceProposal, names: Iterable[str]) -> None:
    """Raise InvalidDescription unless the proposal has operations with these names."""
    if unknown := set(names) - {operation.name for operation in proposal.service.operations}:
        raise InvalidDescription(
            f"there is no operation {min(unknown)}", "Use the names that the proposal lists."
        )


def correct_operation(operation: Operation, review: OperationReview) -> Operation:
    """Apply a review to one operation. Raises InvalidDescription if an entry is invalid."""
    corrected = replace(
        operation,
        effect=review.effect,
        idempotent=review.idempotent,
        closed=review.closed,
        request_subjects=tuple(_parse_locator(text, operation.name) for text in review.request),
        response_subjects=tuple(_parse_locator(text, operation.name) for text in review.response),
    )
    check_expressions(corrected)
    return corrected


def check_expressions(operation: Operation) -> None:
    """Raise InvalidDescription unless all JSONPath and XPath expressions can be evaluated."""
    locators = (*operation.request_subjects, *operation.response_subjects)
    for locator in locators:
        location, text = locator.location, locator.expression
        try:
            if location == "json":
                find_values({}, text)
            elif location == "xml":
                _check_xpath(text)
        except InvalidJson, InvalidXml:
            kind = (
                "JSONPath (RFC 9535)" if location == "json" else "XPath to nodes, without prefixes"
            )
            message = f"operation {operation.name}: {text!r} is not a valid {kind}"
            raise InvalidDescription(message, "Correct the expression.") from None


def _check_xpath(text: str) -> None:
    # Evaluation notices an undefined prefix only if it gets that far in the document.
    has_prefix = re.search("(?<!:):(?!:)", re.sub("'[^']*'|\"[^\"]*\"", "", text))
    if has_prefix or not text.isprintable():
        raise InvalidXml
    XmlDocument(b"<empty/>").find_values(text)


def format_locator(locator: SubjectLocator) -> str:
    """Write a locator in the notation of reviews."""
    return f"{locator.location} {locator.expression}"


def _parse_locator(text: str, operation: str) -> SubjectLocator:
    location, _, expression = text.strip().partition(" ")
    expression = expression.strip().lower() if location == "header" else expression.strip()
    try:
        return msgspec.convert([location, expression or None], SubjectLocator)
    except msgspec.ValidationError:
        raise InvalidDescription(f"{operation}: {text} is not a locator", _NOTATION) from None


def format_review(proposal: ServiceProposal, reviews: Mapping[str, OperationReview]) -> str:
    """Return the reviews as a TOML file for editing, with a table for each operation."""
    document = tomlkit.document()
    for line in _FILE_COMMENTS:
        document.add(tomlkit.comment(line))
    skipped = (f"skipped operation {label}: {reason}" for label, reason in proposal.skipped)
    for line in (*proposal.warnings, *skipped):
        document.add(tomlkit.comment(f"Warning: {escape_control_characters(line)}"))
    for operation in proposal.service.operations:
        table = document[operation.name] = tomlkit.table()
        table.comment(to_title(f"{operation.method} {operation.path}"))
        if is_batch_operation(operation):
            table.add(tomlkit.comment("Warning: it may reach the data of other operations."))
        for key, value in msgspec.structs.asdict(reviews[operation.name]).items():
            table[key] = value
            if isinstance(value, tuple):
                table[key].multiline(len(value) > 1)
    return tomlkit.dumps(document)


def parse_review(data: bytes) -> dict[str, OperationReview]:
    """Read a file that `format_review` wrote. Raises InvalidDescription."""
    reviews, name = {}, "the review"
    try:
        for name, table in tomllib.loads(decode_text(data)).items():
            reviews[name] = msgspec.convert(table, OperationReview)
    except (ValueError, RecursionError, msgspec.ValidationError) as error:
        raise InvalidDescription(f"{name}: {error}", "Correct the review file.") from None
    return reviews
