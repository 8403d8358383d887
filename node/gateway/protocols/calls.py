"""Parses a request: its operation and the persons whom it names."""

import hashlib
import shlex
from collections.abc import Sequence
from itertools import groupby
from operator import itemgetter

from contracts.catalogue import Dataset
from contracts.exchanges import QUERY_BYTES_MAX
from contracts.services import Call, encode_call
from node.gateway.protocols import rest, soap
from node.gateway.protocols.headers import check_request_headers, select_request_headers
from node.gateway.protocols.identifiers import (
    get_subject_field,
    iter_distinct,
    iter_named_identifiers,
)
from node.gateway.protocols.json import InvalidJson
from node.gateway.protocols.messages import HttpRequest, OperationMatch, ParsedRequest, invalid_call
from node.gateway.protocols.urls import check_base_url
from node.gateway.protocols.xml import InvalidXml

_NAMES_MAX = 10
"""Maximum number of undeclared parameters that a refusal lists."""


def parse_request(
    dataset: Dataset, request: HttpRequest, patterns: tuple[str, ...]
) -> ParsedRequest:
    """Match a request to an operation of a service, and find the persons whom it names.

    Parsing the resulting call again gives the same call. The time grows with the body, so parse a
    large one in a thread.

    Args:
        patterns: Those of the resident number.

    Raises:
        CallRefused: `unknown-operation`, or `invalid-call` if the service could read another
            operation from the request, if a locator cannot read it or finds a value that is no
            resident number, or if it has undeclared parts that the operation refuses.
    """
    assert dataset.service is not None
    check_request_headers(request)
    check_base_url(request.base_url)
    is_soap = dataset.service.protocol == "soap"
    try:
        if is_soap:
            match = soap.match_request(dataset.service, request)
        else:
            match = rest.match_request(dataset.service, request, patterns)
    except (InvalidJson, InvalidXml) as error:
        raise invalid_call(str(error)) from None
    _check_declared(dataset, match)
    operation = match.operation
    headers = select_request_headers(operation, request, ["soapaction"] if is_soap else [])
    subject_headers = {
        each.expression.lower() for each in operation.request_subjects if each.location == "header"
    }
    values = [*match.values, *((name, value) for name, value in headers if name in subject_headers)]
    call = Call(
        operation=operation.name,
        method="HEAD" if request.method == "HEAD" else operation.method,
        path="" if is_soap else request.path,
        query=request.query,
        headers=headers,
        body_sha256=hashlib.sha256(request.body).hexdigest(),
        body_bytes=len(request.body),
        subjects=_read_subjects(dataset, patterns, values),
        base_url="" if is_soap else request.base_url,
    )
    _check_size(len(encode_call(call)))
    return ParsedRequest(operation, call, request.body, match.xroad)


def _read_subjects(
    dataset: Dataset, patterns: tuple[str, ...], values: Sequence[tuple[str, object]]
) -> tuple[str, ...]:
    """Return the identifiers in located values, sorted. Stop as soon as they are too many."""
    subjects: set[str] = set()
    size_bytes = 0
    for source, pairs in groupby(values, key=itemgetter(0)):
        field = get_subject_field(dataset, patterns)
        for value in iter_distinct(value for _, value in pairs):
            for identifier in iter_named_identifiers(field, source, value):
                size_bytes += 0 if identifier in subjects else len(identifier)
                _check_size(size_bytes)
                subjects.add(identifier)
    return tuple(sorted(subjects))


def _check_size(size_bytes: int) -> None:
    if size_bytes > QUERY_BYTES_MAX:
        raise invalid_call(
            f"the URL, headers and identifiers exceed {QUERY_BYTES_MAX} bytes; shorten them, or "
            "name fewer persons in one request"
        )


def _check_declared(dataset: Dataset, match: OperationMatch) -> None:
    """Refuse undeclared parameters and bodies if the steward or a co-approver relies on that."""
    operation = match.operation
    if not match.undeclared or not (operation.closed or dataset.offer.co_approvers):
        return
    reason = "the operation is closed" if operation.closed else "the service has co-approvers"
    command = ["concordat", "dataset", "declare", dataset.offer.name, "--operation", operation.name]
    labels = []
    for kind, name in match.undeclared[:_NAMES_MAX]:
        printable = "".join(filter(str.isprintable, name[:200]))
        labels.append(f"the {kind.replace('-', ' ')} {printable}")
        command += [f"--{kind}", printable]
    raise invalid_call(
        f"{operation.name} does not declare {' or '.join(labels)}, and {reason}. "
        f"A steward of {dataset.publisher} can allow it with: {shlex.join(command)}"
    )
