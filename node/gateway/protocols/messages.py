"""The requests and responses of service calls, and the errors in reading them."""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Literal, NamedTuple

from contracts.services import Call, Operation, ResponseHead
from node.gateway.protocols.xroad import XRoadHeader


class CallRefused(Exception):
    """A request must not reach the service.

    Attributes:
        code: An error code from `common.error_codes` or `contracts.refusals`.
        detail: What is wrong and what to do. It quotes no value from the request.
    """

    def __init__(self, code: str, detail: str) -> None:
        super().__init__(f"{code}: {detail}")
        self.code = code
        self.detail = detail


def invalid_call(detail: str) -> CallRefused:
    """Return the refusal of a request that is malformed, ambiguous or not as declared."""
    return CallRefused("invalid-call", detail)


class InvalidResponse(Exception):
    """A response's status or headers are invalid. The message has no data."""

    public_detail = "the service's response is not valid HTTP"


@dataclass(frozen=True, slots=True)
class HttpRequest:
    """A request as the client sent it.

    Attributes:
        path: Still percent-encoded, and relative to the service's base URL.
        query: The query string, without the question mark.
        headers: In the order received, with lowercase names.
        base_url: The service's base URL as the client sees it, or "" if links are not rewritten.
    """

    method: str
    path: str
    query: str
    headers: tuple[tuple[str, str], ...]
    body: bytes
    base_url: str = ""


class Undeclared(NamedTuple):
    """A part of a request that its operation does not declare."""

    kind: Literal["parameter", "request-type"]
    name: str


class OperationMatch(NamedTuple):
    """What a protocol reads from a request.

    Attributes:
        values: Each value that a subject locator selects, not yet validated, after the locator's
            expression.
    """

    operation: Operation
    values: list[tuple[str, object]]
    undeclared: tuple[Undeclared, ...] = ()
    xroad: XRoadHeader | None = None


@dataclass(frozen=True, slots=True)
class ParsedRequest:
    """A request that matches exactly one operation.

    Attributes:
        call: What is committed to and forwarded. It has only the allowed headers.
        body: The request body, unchanged.
        xroad: The X-Road headers in a SOAP envelope, if it has any.
    """

    operation: Operation
    call: Call
    body: bytes
    xroad: XRoadHeader | None = None


class ReleasedResponse(NamedTuple):
    """What the consumer receives of a service's response."""

    head: ResponseHead
    body: Iterator[bytes]
