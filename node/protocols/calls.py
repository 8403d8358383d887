"""Parses a request: its operation, the persons whom it names, and what is undeclared in it."""

import hashlib
from collections.abc import Sequence

from contracts.catalogue import Dataset, normalize_identifier
from contracts.exchanges import QUERY_BYTES_MAX
from contracts.services import Call, Operation, SubjectLocator, encode_call
from node.protocols import rest, soap
from node.protocols.headers import check_request_headers, select_request_headers
from node.protocols.identifiers import (
    get_exact_identifier,
    may_match_others,
    read_named_identifiers,
)
from node.protocols.json import InvalidJson
from node.protocols.messages import HttpRequest, ParsedRequest, invalid_call
from node.protocols.urls import check_base_url
from node.protocols.xml import InvalidXml

Subjects = dict[str, frozenset[str]]
"""The accessed fields about each data subject, by normalized identifier."""


def parse_request(dataset: Dataset, request: HttpRequest) -> ParsedRequest:
    """Match a request to an operation of a service, and find the persons whom it names.

    Parsing the resulting call again gives the same call. The time grows with the body, so parse a
    large one in a thread.

    Raises:
        CallRefused: `unknown-operation`, or `invalid-call` if the service could read another
            operation or other persons from the request.
    """
    assert dataset.service is not None
    check_request_headers(request)
    check_base_url(request.base_url)
    is_soap = dataset.service.protocol == "soap"
    try:
        match = (soap if is_soap else rest).match_request(dataset.service, request)
    except (InvalidJson, InvalidXml) as error:
        raise invalid_call(str(error)) from None
    operation = match.operation
    headers = select_request_headers(operation, request, ["soapaction"] if is_soap else [])
    subject_headers = {
        each.expression.lower() for each in operation.request_subjects if each.location == "header"
    }
    values = [*match.values, *((name, value) for name, value in headers if name in subject_headers)]
    spellings = {
        spelling
        for source, value in values
        for spelling in read_named_identifiers(dataset, source, value)
    }
    may_name_others = bool(match.undeclared) or any(map(may_match_others, spellings))
    spellings.discard("")
    subjects = {normalize_identifier(each, dataset.normalization) for each in spellings}
    call = Call(
        operation=operation.name,
        method="HEAD" if request.method == "HEAD" else operation.method,
        path="" if is_soap else request.path,
        query=request.query,
        headers=headers,
        body_sha256=hashlib.sha256(request.body).hexdigest(),
        body_bytes=len(request.body),
        subjects=tuple(sorted(subjects)),
        may_name_others=may_name_others,
        base_url="" if is_soap else request.base_url,
    )
    if len(encode_call(call)) > QUERY_BYTES_MAX:
        raise invalid_call(f"the URL, headers and identifiers exceed {QUERY_BYTES_MAX} bytes")
    exact = frozenset(get_exact_identifier(value) for _, value in values) - {""}
    return ParsedRequest(operation, call, request.body, match.xroad, exact, match.undeclared)


def named_subjects(dataset: Dataset, parsed: ParsedRequest, fields: Sequence[str]) -> Subjects:
    """Return the persons whom a request names. They are tagged whatever the response is."""
    if dataset.subject_field is None:
        return {}
    operation = parsed.operation
    about = [get_fields_about(operation, each, fields) for each in operation.request_subjects]
    return dict.fromkeys(parsed.call.subjects, frozenset([operation.name]).union(*about))


def get_fields_about(
    operation: Operation, locator: SubjectLocator, fields: Sequence[str]
) -> frozenset[str]:
    """Return those of a call's fields that are about the persons whom a locator finds."""
    if locator.fields:
        return frozenset(fields).intersection(locator.fields)
    locators = (*operation.request_subjects, *operation.response_subjects)
    return frozenset(fields).difference(*(each.fields for each in locators))
