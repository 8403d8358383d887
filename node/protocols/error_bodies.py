"""Replaces, searches or drops the body of a response that is not a success.

An error can quote any record, in a structure that no description declares. So it cannot be
filtered, and the paths of the locators do not find everybody in it.
"""

import json
import re
from collections.abc import Iterable
from http.client import responses

from contracts.catalogue import Dataset, normalize_identifier
from contracts.services import Operation, ResponseHead
from node.protocols import soap
from node.protocols.bodies import (
    parse_json_response,
    parse_media_type,
)
from node.protocols.headers import remove_body_metadata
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
_LOWERCASE_WORD = re.compile(r"\s[a-z]{2}")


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
    headers = [("content-type", content_type)]
    for name, value in remove_body_metadata(head.headers):
        if name not in ("content-range", "etag", "last-modified"):
            headers.append((name, value))
    return ReleasedResponse(ResponseHead(head.status, tuple(headers)), iter([body]))


def drop_body(head: ResponseHead) -> ReleasedResponse:
    """Return a response with the same status and no body."""
    return ReleasedResponse(ResponseHead(head.status, remove_body_metadata(head.headers)), iter(()))


def find_persons(
    dataset: Dataset, operation: Operation, content_type: str, data: bytes
) -> set[str]:
    """Return the normalized identifiers in an error body.

    Raises:
        CallRefused, InvalidJson, InvalidResponse, InvalidXml: The body cannot be inspected.
    """
    media_type = parse_media_type(content_type)
    if media_type.syntax == "xml" and media_type.name != "application/xhtml+xml":
        return find_persons_in_xml(dataset, operation, XmlDocument(data, content_type))
    document = parse_json_response(data, media_type)  # Errors often have a wrong media type.
    if not isinstance(document, dict | list):
        raise InvalidResponse("the JSON is neither an object nor an array")
    values = _select_by_name(dataset, iter_members(document))
    for locator in operation.response_subjects:
        if locator.location == "json":
            values += find_values(document, locator.expression)
    return _read_identifiers(dataset, values)


def find_persons_in_xml(dataset: Dataset, operation: Operation, xml: XmlDocument) -> set[str]:
    """Like `find_persons`, for a parsed document. Raises InvalidXml."""
    values = _select_by_name(dataset, xml.iter_members())
    for locator in operation.response_subjects:
        if locator.location == "xml":
            values += xml.find_identifiers(locator.expression, strict=False)
    return _read_identifiers(dataset, values)


def _select_by_name(dataset: Dataset, members: Iterable[tuple[str, object]]) -> list[object]:
    """Return the values whose name any operation of the service uses for an identifier."""
    assert dataset.service is not None and dataset.subject_field is not None
    names = {dataset.subject_field}
    for operation in dataset.service.operations:
        for locator in (*operation.request_subjects, *operation.response_subjects):
            if locator.location == "json":
                names.update(list_selected_members(locator.expression))
            elif locator.location == "xml":
                names.update(list_selected_nodes(locator.expression))
            else:
                names.add(locator.expression)
    folded = set(map(fold_name, names))
    return [value for name, value in members if fold_name(name) in folded]


def _read_identifiers(dataset: Dataset, values: Iterable[object]) -> set[str]:
    identifiers = set()
    for value in values:
        text = value.text if isinstance(value, Number) else value
        if isinstance(text, str) and _is_identifier(text.strip()):
            identifiers.add(normalize_identifier(text.strip(), dataset.normalization))
    return identifiers


def _is_identifier(text: str) -> bool:
    """Tell an identifier from a message in its place, such as "This field is required."."""
    return bool(text) and text.isprintable() and not _LOWERCASE_WORD.search(text)
