"""A steward's review of proposed operations, in the same notation in files, prompts and forms.

A subject locator is written as its location and its expression, optionally followed by an arrow
and the response fields that are about those persons:

    query bsn
    json $.persons[*].parents[*].bsn -> parents
"""

import re
import tomllib
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Literal

import msgspec
import tomlkit
from msgspec.structs import replace

from contracts.catalogue import Description
from contracts.services import Operation, Service, SubjectLocator
from node.drafting.interfaces import InvalidDescription, to_title
from node.drafting.patterns import match_operations
from node.drafting.services import ServiceProposal, describe_service
from node.protocols.json import InvalidJson, find_values
from node.protocols.xml import InvalidXml, XmlDocument

_NOTATION = (
    "Write path, query, header, json or xml, then a name, JSONPath or XPath, "
    "such as: json $.parents[*].id -> parents"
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
            request=tuple(map(_format_locator, operation.request_subjects)),
            response=tuple(map(_format_locator, operation.response_subjects)),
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
        InvalidDescription: A review names no operation or has an invalid locator, or none is left.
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
    return describe_service(proposal.description, service, proposal.description.subject_field)


def check_names(proposal: ServiceProposal, names: Iterable[str]) -> None:
    """Raise InvalidDescription unless the proposal has operations with these names."""
    if unknown := set(names) - {operation.name for operation in proposal.service.operations}:
        raise InvalidDescription(
            f"there is no operation {min(unknown)}", "Use the names that the proposal lists."
        )


def correct_operation(operation: Operation, review: OperationReview) -> Operation:
    """Apply a review to one operation. Raises InvalidDescription if a locator is invalid."""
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
    expressions = [(each.location, each.expression) for each in locators]
    for location, text in expressions + [("json", f.path) for f in operation.response_fields]:
        try:
            if location == "json":
                find_values({}, text)
            elif location == "xml":
                _check_xpath(text)
        except (InvalidJson, InvalidXml):
            kind = (
                "JSONPath (RFC 9535)" if location == "json" else "XPath to nodes, without prefixes"
            )
            message = f"operation {operation.name}: {text!r} is not a valid {kind}"
            raise InvalidDescription(message, _NOTATION) from None


def _check_xpath(text: str) -> None:
    # Evaluation notices an undefined prefix only if it gets that far in the document.
    has_prefix = re.search("(?<!:):(?!:)", re.sub("'[^']*'|\"[^\"]*\"", "", text))
    if has_prefix or not text.isprintable():
        raise InvalidXml
    XmlDocument(b"<empty/>").find_identifiers(text, strict=False)


def _format_locator(locator: SubjectLocator) -> str:
    fields = ", ".join(name.partition(".")[2] for name in locator.fields)
    return f"{locator.location} {locator.expression}" + (f" -> {fields}" if fields else "")


def _parse_locator(text: str, operation: str) -> SubjectLocator:
    written, _, fields = text.strip().partition(" -> ")
    location, _, expression = written.partition(" ")
    names = sorted({f"{operation}.{name}" for name in fields.replace(",", " ").split()})
    expression = expression.strip().lower() if location == "header" else expression.strip()
    try:
        return msgspec.convert([location, expression or None, names], SubjectLocator)
    except msgspec.ValidationError:
        raise InvalidDescription(f"{operation}: {text} is not a locator", _NOTATION) from None


def format_review(service: Service, reviews: Mapping[str, OperationReview]) -> str:
    """Return the reviews as a TOML file for editing, with a table for each operation."""
    document = tomlkit.document()
    document.add(tomlkit.comment("`request` and `response` list where persons appear."))
    document.add(tomlkit.comment(_NOTATION))
    for operation in service.operations:
        table = document[operation.name] = tomlkit.table()
        table.comment(to_title(f"{operation.method} {operation.path}"))
        for key, value in msgspec.structs.asdict(reviews[operation.name]).items():
            table[key] = value
            if isinstance(value, tuple):
                table[key].multiline(len(value) > 1)
    return tomlkit.dumps(document)


def parse_review(data: bytes) -> dict[str, OperationReview]:
    """Read a file that `format_review` wrote. Raises InvalidDescription."""
    reviews, name = {}, "the review"
    try:
        for name, table in tomllib.loads(data.decode()).items():
            reviews[name] = msgspec.convert(table, OperationReview)
    except (ValueError, msgspec.ValidationError) as error:
        raise InvalidDescription(f"{name}: {error}", "Correct the review file.") from None
    return reviews
