"""The entry points: read a request, and read the response for data subjects and granted fields."""

import hashlib
import json
import re
import unicodedata
from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Any

import msgspec

from contracts.catalogue import Dataset, normalize_identifier, normalize_text
from contracts.exchanges import QUERY_BYTES_MAX
from contracts.services import Call, Operation, ResponseHead, SubjectLocator, encode_call
from node.protocols import error_bodies, rest, soap
from node.protocols.bodies import (
    get_media_type,
    parse_json_response,
    parse_media_type,
    read_found_identifier,
    read_whole_body,
)
from node.protocols.headers import (
    check_request_headers,
    is_precondition,
    select_request_headers,
    select_response_headers,
)
from node.protocols.json import InvalidJson, Number, filter_json, find_values
from node.protocols.messages import (
    CallRefused,
    HttpRequest,
    InvalidResponse,
    ParsedRequest,
    ReleasedResponse,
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
    spellings = frozenset(each.text if isinstance(each, Number) else str(each) for each in values)
    return ParsedRequest(operation, call, request.body, xroad, spellings)


def named_subjects(dataset: Dataset, parsed: ParsedRequest, fields: Sequence[str]) -> Subjects:
    """Return the persons whom a request names. They are tagged whatever the response is."""
    if dataset.subject_field is None:
        return {}
    operation = parsed.operation
    about = [_get_fields_about(operation, each, fields) for each in operation.request_subjects]
    return dict.fromkeys(parsed.call.subjects, frozenset([operation.name]).union(*about))


def build_forwarded_call(parsed: ParsedRequest, fields: Sequence[str], *, by_consent: bool) -> Call:
    """Return the call to send to the service.

    A read loses its preconditions if fields are withheld or the grant relies on consent, because a
    condition on an ETag tests a guess of data that may not be released. A write always keeps them.
    """
    operation, call = parsed.operation, parsed.call
    is_restricted = by_consent or _is_filtered(operation, fields)
    if operation.effect == "write" or not is_restricted:
        return call
    headers = tuple((name, value) for name, value in call.headers if not is_precondition(name))
    return msgspec.structs.replace(call, headers=headers)


def grant_withholds_errors(
    dataset: Dataset, operation: Operation, granted: Collection[str], *, by_consent: bool
) -> bool:
    """Return whether a grant replaces an operation's errors, even if its response is not filtered.

    Nothing can be withheld from an operation without response fields, such as one that returns 204.
    Its errors are therefore replaced if the grant withholds a field of any other operation.

    Args:
        granted: The grant's fields, of all operations.
    """
    assert dataset.service is not None
    if by_consent:
        return True
    if operation.response_fields:
        return False
    operations = [each for each in dataset.service.operations if each.name in granted]
    return any(_is_filtered(each, granted) for each in operations)


def may_tag_others(
    operation: Operation, fields: Sequence[str], status: int, *, withhold_errors: bool
) -> bool:
    """Return whether the receipts of a response may have persons whom the request does not name."""
    is_restricted = withhold_errors or _is_filtered(operation, fields)
    releases_error_body = status >= 300 and status != 304 and not is_restricted
    return bool(operation.response_subjects) or releases_error_body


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
    withhold_errors: bool = False,
) -> ReleasedResponse:
    """Return the response to release, and add the persons in it to `subjects`.

    A REST response that has nothing to search or filter streams in constant memory. So do SOAP
    attachments, but an envelope is always parsed and searched, even a fault.
    Persons are found before filtering, so removing an identifier does not hide its person.

    The body of an error or a redirect is replaced if fields are withheld or `withhold_errors` is
    set. Otherwise it is searched for persons, or dropped if that is not possible.

    Args:
        fields: The result of `Operation.select_fields`.
        body: The service's body, without any content coding.
        parse_bytes_max: Maximum size of a body that must be parsed.
        withhold_errors: The result of `grant_withholds_errors`.

    Raises:
        InvalidResponse: A successful response must be searched or filtered, but cannot be.
    """
    operation = parsed.operation
    is_restricted = withhold_errors or _is_filtered(operation, fields)
    if head.status == 304:  # It has no body, and its headers describe the client's copy.
        return ReleasedResponse(head, iter(()))
    if head.status >= 300 and is_restricted:
        return error_bodies.replace_body(dataset, parsed, head)
    if head.status >= 300:
        return _read_error(dataset, operation, fields, head, body, subjects, parse_bytes_max)
    locators = [
        each for each in operation.response_subjects if _get_fields_about(operation, each, fields)
    ]
    assert dataset.service is not None
    found: Sequence[Sequence[object]] = [()] * len(locators)
    try:
        if dataset.service.protocol == "soap":
            content_type = dict(head.headers).get("content-type", "")
            envelope, body = soap.read_response(content_type, body, parse_bytes_max=parse_bytes_max)
            if envelope and soap.is_fault(envelope) and dataset.subject_field is not None:
                if is_restricted or not _tag_fault(dataset, operation, fields, envelope, subjects):
                    return error_bodies.replace_body(dataset, parsed, head)
            elif envelope:
                found = _search_xml(envelope, locators)
        elif locators or _is_filtered(operation, fields):
            data = read_whole_body(body, parse_bytes_max)
            if data:
                released, found = _inspect(operation, locators, fields, head, data)
                body = iter([released])
    except CallRefused as error:
        raise InvalidResponse(error.detail) from None
    except (InvalidJson, InvalidXml) as error:
        raise InvalidResponse(str(error)) from None
    for locator, values in zip(locators, found, strict=True):
        about = _get_fields_about(operation, locator, fields)
        for identifier in filter(None, (read_found_identifier(dataset, each) for each in values)):
            subjects[identifier] = subjects.get(identifier, about) | about
    return ReleasedResponse(head, body)


def _read_error(
    dataset: Dataset,
    operation: Operation,
    fields: Sequence[str],
    head: ResponseHead,
    body: Iterator[bytes],
    subjects: Subjects,
    parse_bytes_max: int,
) -> ReleasedResponse:
    """Like `read_response`, for an error of an operation that is granted whole."""
    if dataset.subject_field is None:
        return ReleasedResponse(head, body)
    content_type = dict(head.headers).get("content-type", "")
    quoted: set[str] = set()
    try:
        if get_media_type(content_type) == "multipart/related":
            envelope, body = soap.read_response(content_type, body, parse_bytes_max=parse_bytes_max)
            assert envelope is not None, "a multipart message has a root part"
            quoted = error_bodies.find_persons_in_xml(dataset, operation, envelope)
        elif data := read_whole_body(body, parse_bytes_max):
            quoted = error_bodies.find_persons(dataset, operation, content_type, data)
            body = iter([data])
    except (CallRefused, InvalidJson, InvalidResponse, InvalidXml):
        return error_bodies.drop_body(head)
    for identifier in quoted:
        subjects.setdefault(identifier, frozenset(fields))
    return ReleasedResponse(head, body)


def _tag_fault(
    dataset: Dataset,
    operation: Operation,
    fields: Sequence[str],
    envelope: XmlDocument,
    subjects: Subjects,
) -> bool:
    """Add the persons in a fault with a success status. Return False if they cannot be tagged."""
    others = error_bodies.find_persons_in_xml(dataset, operation, envelope) - subjects.keys()
    if others and not operation.response_subjects:
        return False
    subjects.update(dict.fromkeys(others, frozenset(fields)))
    return True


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
    document = parse_json_response(data, media_type)
    if is_filtered:
        parts = operation.response_fields
        keep = [each.path for each in parts if each.name in fields]
        remove = [each.path for each in parts if each.name not in fields and each.path != "$"]
        text = filter_json(document, keep=keep, remove=remove)
        data = _encode_json(text, media_type.charset)
    return data, _search_json(document, locators)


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
            and normalize_text(value) == value
            and unicodedata.is_normalized("NFKC", identifier)
            and not _UNUSUAL_NUMBER.fullmatch(identifier)
        ):
            return identifier
    raise invalid_call(
        "write each identifier of a person as one string without spaces, commas or wildcards, and "
        "a numeric one in plain digits; omit it instead of sending null or an empty value"
    )
