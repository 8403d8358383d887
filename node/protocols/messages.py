"""The requests and responses of service calls, and the errors in reading them."""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import NamedTuple

from contracts.services import Call, Operation, ResponseHead
from node.protocols.xroad import XRoadHeader


class CallRefused(Exception):
    """A request must not reach the service.

    Attributes:
        code: An error code from `node.exchange.error_codes` or `contracts.refusals`.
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
    """A response cannot be searched for data subjects or filtered. The message has no data."""


@dataclass(frozen=True, slots=True)
class HttpRequest:
    """A request as the client sent it.

    Attributes:
        path: Still percent-encoded, and relative to the service's base URL.
        query: The query string, without the question mark.
        headers: In the order received, with lowercase names.
    """

    method: str
    path: str
    query: str
    headers: tuple[tuple[str, str], ...]
    body: bytes


@dataclass(frozen=True, slots=True)
class ParsedRequest:
    """A request that matches exactly one operation.

    Attributes:
        call: What is committed to and forwarded. It has only the allowed headers.
        body: The request body, unchanged.
        xroad: The X-Road headers in a SOAP envelope, if it has any.
        spellings: The identifiers of `call.subjects` as they are written, before normalization.
    """

    operation: Operation
    call: Call
    body: bytes
    xroad: XRoadHeader | None = None
    spellings: frozenset[str] = frozenset()


class ReleasedResponse(NamedTuple):
    """What the consumer receives of a service's response."""

    head: ResponseHead
    body: Iterator[bytes]
