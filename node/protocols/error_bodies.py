"""Replaces, searches or drops the body of a response that is not a success.

An error can quote any record, in a structure that no description declares. So it cannot be
filtered, and the paths of the locators do not find everybody in it.
"""

import json
import re
from collections.abc import Iterable
from http.client import responses

from msgspec.structs import replace

from contracts.catalogue import Dataset
from contracts.services import Operation, ResponseHead
from node.protocols import soap
from node.protocols.bodies import (
    get_syntax,
    parse_json_response,
)
from node.protocols.headers import is_digest, withhold_headers
from node.protocols.identifiers import read_found_identifier
from node.protocols.json import (
    Number,
    find_values,
    fold_name,
    iter_members,
    list_selected_members,
)
from node.protocols.messages import InvalidResponse, ParsedRequest, ReleasedResponse
from node.protocols.xml import XmlDocument, list_selected_nodes

_WITHHELD = (
    "The service's own message was withheld, because it could contain data that the grant does "
    "not cover. Ask the provider about the exchange in the header Concordat-Exchange."
)
_KEPT_HEADERS = ("allow", "retry-after")
"""The headers that a replaced error keeps. Any other could repeat what its body said."""

_BODY_HEADERS = ("content-disposition", "content-language", "content-type")
_SENTENCE = re.compile(r"\s[a-z]{2}|\A\D+[.!。]\Z")


def replace_body(dataset: Dataset, parsed: ParsedRequest, head: ResponseHead) -> ReleasedResponse:
    """Return a problem document (RFC 9457) with the same status, or a fault for a SOAP client."""
    assert dataset.service is not None
    if dataset.service.protocol == "soap":
        version = soap.detect_version(dict(parsed.call.headers).get("content-type", ""))
        content_type = f"{soap.MEDIA_TYPES[version]}; charset=utf-8"
        body = soap.encode_fault(version, "withheld", _WITHHELD, is_sender=400 <= head.status < 500)
    else:
        content_type = "application/problem+json"
        problem = {
            "type": "about:blank",
            "title": responses.get(head.status, "Error"),
            "status": head.status,
            "detail": _WITHHELD,
        }
        body = json.dumps(problem).encode()
    kept = (*_KEPT_HEADERS, "location") if head.status < 400 else _KEPT_HEADERS
    head = withhold_headers(head, lambda name: name not in kept)
    headers = (("content-type", content_type), *head.headers)
    head = replace(head, headers=headers, withheld=("body", *head.withheld))
    return ReleasedResponse(head, iter([body]))


def drop_body(head: ResponseHead) -> ReleasedResponse:
    """Return a response with the same status, without its body and the headers that describe it."""
    head = withhold_headers(head, lambda name: name in _BODY_HEADERS or is_digest(name))
    return ReleasedResponse(replace(head, withheld=("body", *head.withheld)), iter(()))


def find_persons(
    dataset: Dataset, operation: Operation, content_type: str, data: bytes
) -> set[str]:
    """Return the normalized identifiers in an error body.

    Raises:
        CallRefused, InvalidJson, InvalidResponse, InvalidXml: The body cannot be inspected.
    """
    if get_syntax(content_type) == "xml":
        return find_persons_in_xml(dataset, operation, XmlDocument(data, content_type))
    document = parse_json_response(data, content_type)  # Errors often have a wrong media type.
    if not isinstance(document, dict | list):
        raise InvalidResponse("the JSON is neither an object nor an array")
    values = _select_by_name(dataset, iter_members(document))
    for locator in operation.response_subjects:
        if locator.location == "json":
            values += find_values(document, locator.expression)
    return _read_identifiers(dataset, values)


def find_persons_in_xml(dataset: Dataset, operation: Operation, xml: XmlDocument) -> set[str]:
    """Like `find_persons`, for a parsed document. Raises InvalidResponse or InvalidXml."""
    values = _select_by_name(dataset, xml.iter_members())
    for locator in operation.response_subjects:
        if locator.location == "xml":
            values += xml.find_identifiers(locator.expression, strict=False)
    return _read_identifiers(dataset, values)


def _select_by_name(dataset: Dataset, members: Iterable[tuple[str, object]]) -> list[object]:
    """Return the values whose name any operation of the service uses for an identifier."""
    assert dataset.service is not None and dataset.subject_field is not None
    names: set[str] = set()
    for operation in dataset.service.operations:
        for locator in (*operation.request_subjects, *operation.response_subjects):
            if locator.location == "json":
                names.update(list_selected_members(locator.expression))
            elif locator.location == "xml":
                names.update(list_selected_nodes(locator.expression))
            else:
                names.add(locator.expression)
    folded = set(map(fold_name, names))
    subject_field = fold_name(dataset.subject_field)
    values = []
    for name, value in members:
        # The subject field may have a name, such as `person`, that the service gives to a record.
        is_subject = fold_name(name) == subject_field and isinstance(value, str | Number)
        if is_subject or fold_name(name) in folded:
            values.append(value)
    return values


def _read_identifiers(dataset: Dataset, values: Iterable[object]) -> set[str]:
    """Normalize identifiers. Raises InvalidResponse if a value could name an unknown person."""
    identifiers = set()
    for value in values:
        if isinstance(value, bool) or _is_message(value):
            continue
        stripped = value.strip() if isinstance(value, str) else value
        if identifier := read_found_identifier(dataset, stripped):
            identifiers.add(identifier)
    return identifiers


def _is_message(value: object) -> bool:
    """Recognize a message in an identifier's place, such as "This field is required."."""
    return isinstance(value, str) and _SENTENCE.search(value.strip()) is not None
