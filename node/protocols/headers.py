"""Selects the headers that pass between a client and a service. All others are dropped."""

import re
from collections.abc import Iterable

from contracts.services import Operation
from node.protocols.messages import HttpRequest, InvalidResponse, invalid_call

Headers = tuple[tuple[str, str], ...]

_STANDARD_REQUEST = ("accept", "accept-language", "content-type")
_STANDARD_RESPONSE = ("content-language", "content-type", "retry-after")
_WHOLE_BODY_HEADERS = (
    "content-disposition",
    "content-range",
    "etag",
    "last-modified",
    "location",
)
# Digests and URLs of the complete body reveal something about the parts that were removed.
_REVEALING = re.compile(r"|".join((*_WHOLE_BODY_HEADERS, "link|content-.*|.*(digest|signature).*")))
_BODY_METADATA = re.compile(r"content-(?!range).*|.*(digest|signature).*")
# The lines of a list can be joined without changing its meaning (RFC 9110 §5.3).
_LISTS = ("accept", "accept-language", "if-match", "if-none-match")
_METHOD_OVERRIDE = re.compile(r"x[-_](http[-_])?method([-_]override)?")
# These belong to one connection or to a node, even if an operation declares them.
_RESERVED = re.compile(
    r"connection|keep-alive|te|trailer|transfer-encoding|upgrade|expect|host|date|server"
    r"|content-length|(accept|content)-encoding|authorization|www-authenticate|(set-)?cookie"
    r"|forwarded|x-(original|rewrite)-url|x-road-(client|error)|cache-control|refresh"
    r"|traceparent|tracestate|baggage"
    r"|x-content-type-options|strict-transport-security|clear-site-data|alt-svc"
    r"|(concordat|proxy|x-forwarded|x-accel|access-control|content-security|cross-origin)-.*"
)
_VALUE = re.compile(r"[\t -~]{0,8192}")
_RESPONSE_VALUE = re.compile(r"(?![ \t])[\t -~\x80-\xff]{0,8192}(?<![ \t])")


def is_precondition(name: str) -> bool:
    """Return whether a header makes a request conditional (RFC 9110 §13.1, RFC 4918 §10.4)."""
    return name == "if" or name.startswith("if-")


def remove_body_metadata(headers: Headers) -> Headers:
    """Return a response's headers without those that describe its body."""
    return tuple((name, value) for name, value in headers if not _BODY_METADATA.fullmatch(name))


def check_request_headers(request: HttpRequest) -> None:
    """Raise CallRefused if a header changes the meaning of the method or the body."""
    names = [name for name, _ in request.headers]
    if any(_METHOD_OVERRIDE.fullmatch(name) for name in names):
        raise invalid_call("a header overrides the method; use the method itself")
    if names.count("content-type") > 1:
        raise invalid_call("the header content-type is repeated; give it once")
    if any(name == "content-encoding" and value != "identity" for name, value in request.headers):
        raise invalid_call("send the body without Content-Encoding")


def select_request_headers(
    operation: Operation, request: HttpRequest, protocol_headers: Iterable[str] = ()
) -> Headers:
    """Return the headers to forward, sorted. Raises CallRefused if one of them is ambiguous."""
    allowed = {*_STANDARD_REQUEST, *protocol_headers, *operation.headers}
    allowed.update(name for name, _ in request.headers if is_precondition(name))
    if not request.body and not operation.request_types:
        # Some services demand the header of every POST. But a charset could change how they decode
        # the URL.
        has_parameters = any(name == "content-type" and ";" in v for name, v in request.headers)
        if has_parameters or request.method in ("GET", "HEAD"):
            allowed.remove("content-type")
    if operation.effect == "read" and (operation.response_subjects or operation.response_fields):
        allowed.discard("range")  # A fragment cannot be parsed.
    selected: dict[str, str] = {}
    for name, value in request.headers:
        if name in allowed and not _RESERVED.fullmatch(name):
            if name in selected and name in _LISTS:
                value = f"{selected.pop(name)}, {value}"
            if name in selected or not _VALUE.fullmatch(value):
                raise invalid_call(f"give the header {name} once, in at most 8 kB of plain ASCII")
            selected[name] = value.strip()
    return tuple(sorted(selected.items()))


def select_response_headers(
    operation: Operation, headers: Iterable[tuple[str, str]], *, is_filtered: bool
) -> Headers:
    """Return the headers to release, in order. Raises InvalidResponse if they are ambiguous."""
    allowed = {*_WHOLE_BODY_HEADERS, *operation.response_headers} - {"x-request-id"}  # The node's.
    if is_filtered:
        allowed = {name for name in allowed if not _REVEALING.fullmatch(name)}
    allowed = {*_STANDARD_RESPONSE, *(name for name in allowed if not _RESERVED.fullmatch(name))}
    selected = tuple((name.lower(), value) for name, value in headers if name.lower() in allowed)
    if len(selected) > 64 or len({value for name, value in selected if name == "content-type"}) > 1:
        raise InvalidResponse("the response has too many headers, or several media types")
    if not all(_RESPONSE_VALUE.fullmatch(value) for _, value in selected):
        raise InvalidResponse("a header of the response is malformed or too long")
    return selected
