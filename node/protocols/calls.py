"""The entry points: read a request, and read the response for data subjects and granted fields."""

import hashlib
import json
import re
import unicodedata
from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Any

from contracts.catalogue import Dataset, normalize_identifier
from contracts.exchanges import QUERY_BYTES_MAX
from contracts.services import Call, Operation, ResponseHead, SubjectLocator, encode_call
from node.protocols import rest, soap
from node.protocols.bodies import MediaType, parse_media_type, read_whole_body
from node.protocols.headers import (
    check_request_headers,
    select_request_headers,
    select_response_headers,
)
from node.protocols.json import InvalidJson, Number, filter_json, find_values, parse_json
from node.protocols.messages import (
    CallRefused,
    HttpRequest,
    InvalidResponse,
    ParsedRequest,
    invalid_call,
)
from node.protocols.xml import InvalidXml, XmlDocument

Subjects = dict[str, frozenset[str]]
"""The accessed fields about each data subject, by normalized identifier."""

_IDENTIFIER = re.compile(r"(?:[^\W\d]|[0-9.:@/+=()-]){1,200}")
_UNUSUAL_NUMBER = re.compile(
    r"(?![0-9]+\Z)(?:\+?[0-9][0-9_]*(?:\.[0-9]*)?(?:e[+-]?[0-9]+)?|0x[0-9a-f]+)", re.IGNORECASE
)
_EXACT_INTEGER_MAX = 2**53 - 1  # JavaScript rounds larger ones (RFC 7493 §2.2).
_PROBLEM_PATHS = ("$.type", "$.title", "$.status", "$.detail", "$.instance")  # RFC 9457 §3.1
_RESPONSE_CHARSETS = ("utf-8", "us-ascii", "iso-8859-1", "windows-1252")


def parse_request(dataset: Dataset, request: HttpRequest) -> ParsedRequest:
    """Match a request to an operation of a service, and find the persons whom it names.

    Parsing the resulting call again gives the same call. The time grows with the body, so parse a
    large one in a thread.

    Raises:
        CallRefused: `unknown-operation`, or `invalid-call` if the request is malformed, has
            something that the operation does not declare, or could be read in more than one way.
    """
    assert dataset.service is not None
    check_request_headers(request)
    is_soap, xroad = dataset.service.protocol == "soap", None
    try:
        if is_soap:
            message = soap.read_request(request)
            operation, xroad = soap.match_operation(dataset.service, message), message.xroad
            values = soap.find_subject_values(operation, message)
        else:
            operation, values = rest.match_request(dataset.service, request)
    except (InvalidJson, InvalidXml) as error:
        raise invalid_call(str(error)) from None
    headers = select_request_headers(operation, request, ["soapaction"] if is_soap else [])
    naming = {
        each.expression.lower() for each in operation.request_subjects if each.location == "header"
    }
    values += [value for name, value in headers if name in naming]
    call = Call(
        operation=operation.name,
        method=operation.method,
        path="" if is_soap else request.path,
        query=request.query,
        headers=headers,
        body_sha256=hashlib.sha256(request.body).hexdigest(),
        body_bytes=len(request.body),
        subjects=tuple(sorted({_read_named_identifier(dataset, value) for value in values})),
    )
    if len(encode_call(call)) > QUERY_BYTES_MAX:
        raise invalid_call(f"the URL, headers and identifiers exceed {QUERY_BYTES_MAX} bytes")
    return ParsedRequest(operation, call, request.body, xroad)


def named_subjects(dataset: Dataset, parsed: ParsedRequest, fields: Sequence[str]) -> Subjects:
    """Return the persons whom a request names. They are tagged whatever the response is."""
    if dataset.subject_field is None:
        return {}
    operation = parsed.operation
    about = [_get_fields_about(operation, each, fields) for each in operation.request_subjects]
    return dict.fromkeys(parsed.call.subjects, frozenset([operation.name]).union(*about))


def build_head(
    operation: Operation,
    status: int,
    headers: Iterable[tuple[str, str]],
    fields: Collection[str],
) -> ResponseHead:
    """Return the head to release, with the standard and declared headers only.

    Args:
        fields: The call's fields. Unless they include all response fields, the headers that
            describe the complete body are dropped too, such as ETag and Location.

    Raises:
        InvalidResponse: The status is not from 200 to 599, or the headers are ambiguous.
    """
    if not 200 <= status <= 599:
        raise InvalidResponse(f"the response has the status {status}")
    is_filtered = _is_filtered(operation, fields)
    selected = select_response_headers(operation, headers, is_filtered=is_filtered)
    return ResponseHead(status=status, headers=selected)


def read_response(
    dataset: Dataset,
    parsed: ParsedRequest,
    fields: Sequence[str],
    head: ResponseHead,
    body: Iterator[bytes],
    subjects: Subjects,
    *,
    parse_bytes_max: int,
) -> Iterator[bytes]:
    """Yield the body to release, and add the persons in it to `subjects`.

    A REST response that has nothing to search or filter streams in constant memory. So do SOAP
    attachments, but an envelope is always parsed and searched, even a fault.
    Persons are found before filtering, so removing an identifier does not hide its person.

    Args:
        fields: The result of `Operation.select_fields`.
        body: The service's body, without any content coding.
        parse_bytes_max: Maximum size of a body that must be parsed.

    Raises:
        InvalidResponse: The body must be searched or filtered, but that is not possible.
    """
    operation = parsed.operation
    locators = [
        each for each in operation.response_subjects if _get_fields_about(operation, each, fields)
    ]
    assert dataset.service is not None
    found: Sequence[Sequence[object]] = [()] * len(locators)
    try:
        if dataset.service.protocol == "soap":
            content_type = dict(head.headers).get("content-type", "")
            envelope, body = soap.read_response(content_type, body, parse_bytes_max=parse_bytes_max)
            found = _search_xml(envelope, locators) if envelope else found
        elif locators or _is_filtered(operation, fields):
            data = read_whole_body(body, parse_bytes_max)
            if data:
                inspect = _inspect if head.status < 400 else _inspect_error
                released, found = inspect(operation, locators, fields, head, data)
                body = iter([released])
    except CallRefused as error:
        raise InvalidResponse(error.detail) from None
    except (InvalidJson, InvalidXml) as error:
        raise InvalidResponse(str(error)) from None
    for locator, values in zip(locators, found, strict=True):
        about = _get_fields_about(operation, locator, fields)
        for identifier in filter(None, (_read_found_identifier(dataset, each) for each in values)):
            subjects[identifier] = subjects.get(identifier, about) | about
    yield from body


def _inspect(
    operation: Operation,
    locators: Sequence[SubjectLocator],
    fields: Sequence[str],
    head: ResponseHead,
    data: bytes,
) -> tuple[bytes, list[Sequence[object]]]:
    """Return the body to release, and the values that each locator selects."""
    content_type = dict(head.headers).get("content-type", "")
    media_type = parse_media_type(content_type)
    syntax, is_filtered = media_type.syntax, _is_filtered(operation, fields)
    is_searchable = not locators or any(each.location == syntax for each in locators)
    if head.status == 206 or not is_searchable or (is_filtered and syntax != "json"):
        raise InvalidResponse("the response is partial, or its media type cannot be inspected")
    if syntax == "xml":
        return data, _search_xml(XmlDocument(data, content_type), locators)
    document = _parse_json_response(data, media_type)
    if is_filtered:
        parts = operation.response_fields
        keep = [each.path for each in parts if each.name in fields]
        remove = [each.path for each in parts if each.name not in fields and each.path != "$"]
        text = filter_json(document, keep=keep, remove=remove)
        data = _encode_json(text, media_type.charset)
    return data, _search_json(document, locators)


def _inspect_error(
    operation: Operation,
    locators: Sequence[SubjectLocator],
    fields: Sequence[str],
    head: ResponseHead,
    data: bytes,
) -> tuple[bytes, list[Sequence[object]]]:
    """Like `_inspect`, for an error that may quote a record, as the reply to a conflict does.

    Errors have a structure of their own, so one stays unchanged unless it has an ungranted part.
    """
    content_type = dict(head.headers).get("content-type", "")
    found: list[Sequence[object]] = [()] * len(locators)
    try:
        media_type = parse_media_type(content_type)
        if media_type.syntax == "xml":
            found = _search_xml(XmlDocument(data, content_type), locators)
        elif media_type.syntax == "json":
            document = _parse_json_response(data, media_type)
            found = _search_json(document, locators)
            own = ("$", *(_PROBLEM_PATHS if media_type.name == "application/problem+json" else ()))
            withheld = (each.path for each in operation.response_fields if each.name not in fields)
            remove = [path for path in withheld if path not in own and find_values(document, path)]
            if remove:
                text = filter_json(document, keep=["$"], remove=remove)
                data = _encode_json(text, media_type.charset)
    except (CallRefused, InvalidResponse, InvalidJson, InvalidXml):
        pass  # Proxies and frameworks send errors that are not what they claim to be.
    return data, [list(filter(_is_identifier, values)) for values in found]


def _is_identifier(value: object) -> bool:
    """Tell an identifier from a message in its place, such as "This field is required."."""
    if isinstance(value, Number):
        return value.text.isdigit()
    return isinstance(value, str) and _IDENTIFIER.fullmatch(value.strip()) is not None


def _search_json(document: Any, locators: Sequence[SubjectLocator]) -> list[Sequence[object]]:
    return [
        find_values(document, each.expression) if each.location == "json" else []
        for each in locators
    ]


def _search_xml(xml: XmlDocument, locators: Sequence[SubjectLocator]) -> list[Sequence[object]]:
    return [
        xml.find_identifiers(each.expression, strict=False) if each.location == "xml" else []
        for each in locators
    ]


def _parse_json_response(data: bytes, media_type: MediaType) -> Any:
    if media_type.charset not in _RESPONSE_CHARSETS:
        raise InvalidResponse("the response's charset is not supported")
    try:
        text = data.decode(media_type.charset)
    except UnicodeDecodeError:
        raise InvalidResponse("the response is not in its declared charset") from None
    return parse_json(text.removeprefix("\ufeff"), is_request=False)


def _encode_json(text: str, charset: str) -> bytes:
    try:
        return text.encode(charset)
    except UnicodeEncodeError:  # The service wrote these characters as escapes.
        return re.sub(r"[^\0-\x7f]+", lambda match: json.dumps(match[0])[1:-1], text).encode()


def _is_filtered(operation: Operation, fields: Collection[str]) -> bool:
    return any(each.name not in fields for each in operation.response_fields)


def _get_fields_about(
    operation: Operation, locator: SubjectLocator, fields: Sequence[str]
) -> frozenset[str]:
    if locator.fields:
        return frozenset(fields).intersection(locator.fields)
    locators = (*operation.request_subjects, *operation.response_subjects)
    return frozenset(fields).difference(*(each.fields for each in locators))


def _read_named_identifier(dataset: Dataset, value: object) -> str:
    """Refuse every value that a service could read as another person's, or as several."""
    if isinstance(value, Number) and value.text.isdigit() and value <= _EXACT_INTEGER_MAX:
        value = value.text
    if isinstance(value, str):
        identifier = normalize_identifier(value, dataset.normalization)
        if (
            _IDENTIFIER.fullmatch(identifier)
            and unicodedata.is_normalized("NFKC", identifier)
            and not _UNUSUAL_NUMBER.fullmatch(identifier)
        ):
            return identifier
    raise invalid_call(
        "write each identifier of a person as one string without spaces, commas or wildcards, and "
        "a numeric one in plain digits; omit it instead of sending null or an empty value"
    )


def _read_found_identifier(dataset: Dataset, value: object) -> str:
    if isinstance(value, Number) and value.text.removeprefix("-").isdigit():
        value = value.text
    if not isinstance(value, str | None) or not (value or "").strip().isprintable():
        raise InvalidResponse("an identifier in the response is neither text nor an integer")
    return normalize_identifier(value, dataset.normalization) if value and value.strip() else ""
