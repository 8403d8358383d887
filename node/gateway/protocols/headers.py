"""Selects the headers that pass between a client and a service.

A request keeps its standard and declared headers. The others are dropped, because a service may
trust them to say who is calling. A response keeps all its headers.
Reserved headers never pass.
"""

import re
from collections.abc import Callable, Iterable, Sequence

from msgspec.structs import replace

from contracts.services import HEADERS_MAX, Call, Operation, ResponseHead
from node.gateway.protocols.bodies import JSON_CHARSETS
from node.gateway.protocols.messages import HttpRequest, InvalidResponse, invalid_call

Headers = tuple[tuple[str, str], ...]

_STANDARD_REQUEST = re.compile(
    r"accept(-.*)?|if(-.*)?|prefer|range|(content-|repr-)?digest"
    r"|content-(crs|disposition|language|md5|range|type)"
    r"|odata-(max)?version|(max)?dataserviceversion"
)
_DIGEST = re.compile(r"content-md5|.*(digest|signature).*")
# The lines of a list can be joined without changing its meaning (RFC 9110 §5.3).
_LISTS = ("accept", "accept-language", "if-match", "if-none-match", "prefer")
_METHOD_OVERRIDE = re.compile(r"x[-_](http[-_])?method([-_]override)?")
# These belong to one connection or to a node. Every proxy replaces them, so that is not reported.
_PER_HOP = re.compile(
    r"connection|keep-alive|te|trailer|transfer-encoding|upgrade|http2-settings|expect|host|date"
    r"|server|content-length|(accept|content)-encoding|authorization|forwarded|traceparent"
    r"|(concordat|proxy|x-forwarded)-.*"
)
# These carry credentials, or instruct browsers, caches and proxies about the node's own origin.
_RESERVED = re.compile(
    _PER_HOP.pattern + r"|www-authenticate|(set-)?cookie2?|x-(original|rewrite)-url"
    r"|x-road-(client|error)|(.*-)?cache-control|surrogate-control|refresh|tracestate|baggage"
    r"|x-content-type-options|strict-transport-security|clear-site-data|alt-svc|referrer-policy"
    r"|nel|report-to|reporting-endpoints|service-worker-allowed|x-.*send-?file.*"
    r"|(x-accel|access-control|content-security|cross-origin)-.*"
)
# A service may receive these, but the response has the node's.
_SET_BY_NODE = re.compile(r"x-request-id|idempotency-key|x-road-.*")
# Some clients name their charset in Content-Encoding. The header is never forwarded.
_UNCOMPRESSED = ("", "identity", "utf8", *JSON_CHARSETS)
_VALUE = re.compile(r"[\t -~]{0,8192}")
_RESPONSE_VALUE = re.compile(r"(?![ \t])[\t -~\x80-\xff]{0,8192}(?<![ \t])")


def is_precondition(name: str) -> bool:
    """Return whether a header makes a request conditional (RFC 9110 §13.1, RFC 4918 §10.4)."""
    return name == "if" or name.startswith("if-")


def is_digest(name: str) -> bool:
    """Return whether a header is a digest or signature, which a change of the body invalidates."""
    return _DIGEST.fullmatch(name) is not None


def check_request_headers(request: HttpRequest) -> None:
    """Raise CallRefused if a header changes the meaning of the method or the body."""
    names = [name for name, _ in request.headers]
    if len(names) > HEADERS_MAX:
        raise invalid_call(f"send at most {HEADERS_MAX} headers")
    for name in filter(_METHOD_OVERRIDE.fullmatch, names):
        raise invalid_call(f"the header {name} overrides the method; use the method itself")
    if names.count("content-type") > 1:
        raise invalid_call("the header content-type is repeated; give it once")
    for name, value in request.headers:
        if name == "content-encoding" and value.lower() not in _UNCOMPRESSED:
            raise invalid_call("send the body uncompressed, or through a node with gzip only")


def is_gzip(content_encodings: Sequence[str]) -> bool:
    """Return whether the Content-Encoding lines of a request say that gzip was applied once."""
    return [value.lower() for value in content_encodings] in (["gzip"], ["x-gzip"])


def select_request_headers(
    operation: Operation, request: HttpRequest, protocol_headers: Iterable[str] = ()
) -> Headers:
    """Return the headers to forward, sorted. Raises CallRefused if one of them is ambiguous."""
    allowed = {*protocol_headers, *operation.headers}
    allowed.update(name for name, _ in request.headers if _STANDARD_REQUEST.fullmatch(name))
    if not request.body and not operation.request_types:
        # Some services demand the header of every POST. But a charset could change how they decode
        # the URL.
        has_parameters = any(name == "content-type" and ";" in v for name, v in request.headers)
        if has_parameters or request.method in ("GET", "HEAD"):
            allowed.discard("content-type")
    selected: dict[str, str] = {}
    for name, value in request.headers:
        if name in allowed and not _RESERVED.fullmatch(name):
            if name in selected and name in _LISTS:
                value = f"{selected.pop(name)}, {value}"
            if name in selected or not _VALUE.fullmatch(value):
                raise invalid_call(f"give the header {name} once, in at most 8 kB of plain ASCII")
            selected[name] = value.strip()
    return tuple(sorted(selected.items()))


def list_unforwarded_headers(sent: Iterable[str], call: Call) -> set[str]:
    """Return the names of a client's headers that were meant for the service, but are left out."""
    return {name for name in sent if not _PER_HOP.fullmatch(name)} - dict(call.headers).keys()


def build_response_head(
    method: str, status: int, headers: Iterable[tuple[str, str]]
) -> ResponseHead:
    """Return the head of a response, without reserved and malformed headers.

    Raises:
        InvalidResponse: The status is not from 200 to 599, or the headers are ambiguous.
    """
    if not 200 <= status <= 599:
        raise InvalidResponse(f"the response has the status {status}")
    kept, withheld = [], []
    for name, value in headers:
        is_reserved = _RESERVED.fullmatch(name) or _SET_BY_NODE.fullmatch(name)
        is_file_size = method == "HEAD" and name == "content-length" and value.isdecimal()
        if is_file_size or (not is_reserved and _RESPONSE_VALUE.fullmatch(value)):
            kept.append((name, value))
        elif not _PER_HOP.fullmatch(name):
            withheld.append(name)
    media_types = {value for name, value in kept if name == "content-type"}
    if len(kept) + len(withheld) > HEADERS_MAX or len(media_types) > 1:
        raise InvalidResponse("the response has too many headers, or several media types")
    return ResponseHead(status, tuple(kept), tuple(withheld))


def withhold_headers(head: ResponseHead, is_withheld: Callable[[str], bool]) -> ResponseHead:
    """Remove the headers whose names satisfy a condition, and list them as withheld."""
    names = [name for name, _ in head.headers if is_withheld(name)]
    headers = tuple((name, value) for name, value in head.headers if name not in names)
    return replace(head, headers=headers, withheld=tuple(dict.fromkeys([*head.withheld, *names])))
