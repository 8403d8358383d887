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

from contracts.catalogue import FIELDS_MAX, Description
from contracts.refusals import escape_control_characters
from contracts.services import Operation, ResponseField, SubjectLocator, get_operation_name
from node.drafting.interfaces import InvalidDescription, to_title
from node.drafting.patterns import match_operations
from node.drafting.reachability import block_unpublished_paths, is_batch_operation
from node.drafting.services import ServiceProposal, describe_service
from node.protocols.json import InvalidJson, find_values
from node.protocols.xml import InvalidXml, XmlDocument

_NOTATION = (
    "Write path, query, header, json or xml, then a name, JSONPath or XPath, "
    "such as: json $.parents[*].id -> parents"
)
_FIELD = r"(?P<name>[a-z][a-z0-9_]{0,62}) *= *(?P<path>\$.+)"
_EXACT_PATH = re.compile(r"""\$(\.[^.*]|\[['"0-9])""")
_MEDIA_TYPE = re.compile(r"[\w.+*-]+/[\w.+*-]+")
_FILE_COMMENTS = (
    "request, response: where persons appear.",
    f"  {_NOTATION}",
    "closed: whether undeclared parameters and bodies are refused. An open operation can",
    "  embed other resources ($expand, _include), so granting it grants those.",
    "paging_members: returned even if fields are withheld, such as $.next",
    "document_types: responses that are only about the named persons, such as application/pdf",
    "fields: response fields to add, such as address=$.data[*].address",
)


class OperationReview(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """What a steward decides about an operation.

    Attributes:
        request, response: Where persons appear, one locator each.
        closed, paging_members, document_types: As in `Operation`.
        fields: Response fields to add, each as `name=JSONPATH`.
    """

    publish: bool
    effect: Literal["read", "write"]
    idempotent: bool
    request: tuple[str, ...]
    response: tuple[str, ...]
    closed: bool = False
    paging_members: tuple[str, ...] = ()
    document_types: tuple[str, ...] = ()
    fields: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class BulkCorrections:
    """Patterns for the operations to publish, leave out, mark as reads, and close.

    Attributes:
        fields: Response fields to add, each as `PATTERN.name=JSONPATH`.
    """

    publish: Sequence[str] = ()
    omit: Sequence[str] = ()
    read: Sequence[str] = ()
    close: Sequence[str] = ()
    fields: Sequence[str] = ()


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
            paging_members=operation.paging_members,
            document_types=operation.document_types,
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
    for text in bulk.fields:
        match = re.fullmatch(rf"(?P<pattern>.+?)\.(?P<field>{_FIELD})", text)
        if match is None:
            raise InvalidDescription(
                f"{text!r} is not a response field",
                "Write PATTERN.name=JSONPATH with a lowercase name, such as 'get_*.age=$.data.age'",
            )
        for name in select([match["pattern"]]):
            fields = (*corrected[name].fields, match["field"])
            corrected[name] = replace(corrected[name], fields=fields)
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
    for part in proposal.parts:
        if sum(get_operation_name(name) in part for name in names) > FIELDS_MAX:
            raise InvalidDescription(
                f"a service can have at most {FIELDS_MAX} operations and response fields",
                "Add fewer fields, or publish fewer operations.",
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
        paging_members=review.paging_members,
        document_types=tuple(
            _parse_media_type(text, operation.name) for text in review.document_types
        ),
        response_fields=_add_fields(operation, review.fields),
        request_subjects=tuple(_parse_locator(text, operation.name) for text in review.request),
        response_subjects=tuple(_parse_locator(text, operation.name) for text in review.response),
    )
    check_expressions(corrected)
    return corrected


def check_expressions(operation: Operation) -> None:
    """Raise InvalidDescription unless all JSONPath and XPath expressions can be evaluated."""
    locators = (*operation.request_subjects, *operation.response_subjects)
    expressions = [(each.location, each.expression) for each in locators]
    expressions += [("json", field.path) for field in operation.response_fields]
    expressions += [("json", path) for path in operation.paging_members]
    for path in operation.paging_members:
        if not _EXACT_PATH.match(path):
            raise InvalidDescription(
                f"operation {operation.name}: {path!r} is not a paging member",
                "Give its exact path, such as $.next, because it is never withheld.",
            )
    for location, text in expressions:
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
            raise InvalidDescription(message, "Correct the expression.") from None


def _check_xpath(text: str) -> None:
    # Evaluation notices an undefined prefix only if it gets that far in the document.
    has_prefix = re.search("(?<!:):(?!:)", re.sub("'[^']*'|\"[^\"]*\"", "", text))
    if has_prefix or not text.isprintable():
        raise InvalidXml
    XmlDocument(b"<empty/>").find_identifiers(text, strict=False)


def _add_fields(operation: Operation, texts: Sequence[str]) -> tuple[ResponseField, ...]:
    """Return the response fields with further ones, and with `other` for the rest."""
    paths = {field.name: field.path for field in operation.response_fields}
    for text in texts:
        match = re.fullmatch(_FIELD, text.strip())
        if match is None or match["name"] == "other":
            raise InvalidDescription(
                f"{operation.name}: {text!r} is not a response field",
                "Write a lowercase name except `other`, and a JSONPath, such as age=$.data.age",
            )
        paths[f"{operation.name}.{match['name']}"] = match["path"]
    if texts and "$" not in paths.values():
        paths.setdefault(f"{operation.name}.other", "$")
    fields = (ResponseField(name, path) for name, path in paths.items())
    return tuple(sorted(fields, key=lambda field: field.path == "$"))


def _parse_media_type(text: str, operation: str) -> str:
    if not _MEDIA_TYPE.fullmatch(text):
        raise InvalidDescription(
            f"{operation}: {text!r} is not a media type", "Write one such as application/pdf."
        )
    return text.lower()


def format_locator(locator: SubjectLocator) -> str:
    """Write a locator in the notation of reviews."""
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
        for name, table in tomllib.loads(data.decode()).items():
            reviews[name] = msgspec.convert(table, OperationReview)
    except (ValueError, msgspec.ValidationError) as error:
        raise InvalidDescription(f"{name}: {error}", "Correct the review file.") from None
    return reviews
