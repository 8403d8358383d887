"""Services: existing REST and SOAP interfaces that a department shares like a dataset.

A service is a dataset whose description has a `Service`. Its fields are its operations, such as
`get_person`. So grants, partial approvals, policies and audit queries treat it like a table. An
operation is granted whole: the node cannot know what a response reveals (decision record 0056).

This module defines the formats. It parses no HTTP message: that is the job of
`node.gateway.protocols`.
"""

from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from ledger.codec import Format
from ledger.errors import Malformed
from ledger.types import DataText, Hash, Natural

OPERATIONS_MAX = 1024
"""Maximum number of operations in a service. One grant can name `FIELDS_MAX` of them."""

HEADERS_MAX = 128
"""Maximum number of headers in a call's request or response."""

BASE_PATH_PATTERN = r"(?:/[A-Za-z0-9_~-][A-Za-z0-9_.~-]*)*"
"""A base path, such as `/api/v1`. It may be empty, and needs no escaping in a URL."""

CALL_MEDIA_TYPE = "application/vnd.concordat.response"
"""Media type of a call's result: an encoded `ResponseHead`, then the body in chunks of 1 MiB."""

USE_HTTP_TABLE = "Its provider can publish the API as an HTTP table instead."
"""The remedy for terms that the node can enforce only where it builds the response itself."""

OperationName = Annotated[str, Meta(pattern=r"\A[a-z][a-z0-9_]{0,62}\Z")]
"""The name of an operation, which is also the name of its field."""

HeaderName = Annotated[str, Meta(pattern=r"\A[a-z0-9!#$%&'*+.^_`|~-]+\Z")]
Expression = Annotated[str, Meta(max_length=500)]
HttpName = Annotated[str, Meta(min_length=1, max_length=200)]
HttpNames = Annotated[tuple[HttpName, ...], Meta(max_length=64)]
BasePath = Annotated[str, Meta(max_length=200, pattern=rf"\A{BASE_PATH_PATTERN}\Z")]
Spelling = Annotated[str, Meta(max_length=100)]
Method = Literal["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE"]

SAFE_METHODS = ("GET", "HEAD")
"""The only methods that a node repeats by itself. Marking an operation as a read is not enough."""


class Parameter(Format, frozen=True):
    """A query parameter that an operation accepts.

    Attributes:
        name: `filter[*]` stands for `filter[a]`, `filter[b]` and so on.
        delimiter: What separates several values in one occurrence, as in `id=1,2`. Otherwise empty.
    """

    name: HttpName
    delimiter: Literal["", ",", " ", "|"] = ""


class SubjectLocator(Format, frozen=True):
    """A location in a request or response that contains identifiers of data subjects.

    Attributes:
        expression: The name of a path parameter, query parameter or header; a JSONPath query
            (RFC 9535) on a JSON body; or an XPath 1.0 expression on an XML body or SOAP envelope,
            evaluated without namespaces, such as `/Envelope/Body/getPerson/personalCode`.
    """

    location: Literal["path", "query", "header", "json", "xml"]
    expression: Expression


class Discriminator(Format, frozen=True):
    """Tells apart operations that have the same method and path.

    Attributes:
        member: A top-level member of the request's JSON body.
        values: Its values that select this operation.
    """

    member: Expression
    values: Annotated[tuple[Expression, ...], Meta(min_length=1, max_length=64)]


class Operation(Format, frozen=True):
    """An operation of a service.

    Attributes:
        effect: A `write` changes something at the provider, so it is executed at most once.
        method: `POST` for SOAP.
        path: For REST, the path template relative to the base URL, such as `/persons/{id}`. For
            SOAP, the name of the element in the body, as `{namespace}name`.
        allows_slashes: Whether the parameter that ends the path may span several segments.
        parameters: The declared query parameters.
        headers: The request headers that are forwarded in addition to the standard ones, in
            lowercase.
        request_types: The declared media types of the request body.
        request_subjects: Where a request names persons.
        response_subjects: Where a response has identifiers of persons. They apply only to a read,
            because the receipt of a write precedes its response.
        soap_action: The operation's SOAP action, which may be empty.
        idempotent: Whether a write may be sent again if its outcome is unknown.
        closed: Whether undeclared parameters and bodies are refused under every grant.
    """

    name: OperationName
    effect: Literal["read", "write"]
    method: Method
    path: Expression
    parameters: Annotated[tuple[Parameter, ...], Meta(max_length=256)] = ()
    headers: HttpNames = ()
    request_types: HttpNames = ()
    request_subjects: Annotated[tuple[SubjectLocator, ...], Meta(max_length=64)] = ()
    response_subjects: Annotated[tuple[SubjectLocator, ...], Meta(max_length=64)] = ()
    discriminator: Discriminator | None = None
    soap_action: Expression = ""
    idempotent: bool = False
    closed: bool = False
    allows_slashes: bool = False

    @property
    def may_find_others(self) -> bool:
        """Whether the receipt also tags the persons whom `response_subjects` find."""
        return self.effect == "read" and bool(self.response_subjects)

    @property
    def may_resend(self) -> bool:
        """Whether a call whose response was lost may be sent to the provider's node again.

        The ledger recognizes a repeated write, but nothing recognizes a repeated read.
        """
        return self.effect == "write" or self.method in SAFE_METHODS


class Service(Format, frozen=True):
    """The interface of a service.

    Attributes:
        description_digest: SHA-256 of the OpenAPI or WSDL file, which the provider's node serves.
        xroad_id: The identifier by which X-Road clients address the service, or empty. It is
            `instance/class/member/subsystem`, followed by `/service` for REST.
        unpublished_paths: Path templates that the service has, but that are not published. Requests
            for them are refused, so that `/persons/{id}` does not reach `/persons/export`.
        base_path: The path of the base URL in the OpenAPI file, such as `/api/v1`, or empty. A
            client may put it before an operation's path.
        credential_parameters: The query parameters that the OpenAPI file declares as credentials.
            They are refused, because a caller could use them to act as another user.
        spelling: How the service writes a resident number, with a `#` for each of its characters,
            as in `###.###.###-##`. Empty if it uses the official spelling. Calls and reports name
            their subjects in the official spelling, so a change does not affect earlier receipts.
    """

    later = (2,)

    protocol: Literal["rest", "soap"]
    description_digest: Hash
    operations: Annotated[tuple[Operation, ...], Meta(min_length=1, max_length=OPERATIONS_MAX)]
    xroad_id: Expression = ""
    unpublished_paths: Annotated[tuple[Expression, ...], Meta(max_length=1024)] = ()
    base_path: BasePath = ""
    credential_parameters: HttpNames = ()
    spelling: Spelling = ""

    def get_operation(self, name: str) -> Operation | None:
        """Return the operation with this name, or None."""
        return next((each for each in self.operations if each.name == name), None)


class Call(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A service call as JSON: the query of its exchange request, to which the receipt commits.

    Attributes:
        path: Percent-encoded and relative to the service's base URL. Empty for SOAP.
        query: The query string, without the question mark.
        headers: The forwarded headers, with lowercase names, sorted.
        body_sha256: The digest of the request body, in hexadecimal.
        subjects: The identifiers that the request names, as tagged, sorted. With them, auditors
            can check the tags without the body.
        base_url: The URL at which the caller reached the service. It replaces the service's own in
            the response. Empty for SOAP.
    """

    operation: str
    method: Method
    path: str
    query: str
    headers: tuple[tuple[str, str], ...]
    body_sha256: str
    body_bytes: Natural
    subjects: tuple[str, ...]
    base_url: str = ""


class ResponseHead(Format, frozen=True):
    """The first chunk of a call's result.

    Attributes:
        status: The service's HTTP status code.
        headers: The returned headers, including `content-type`, with lowercase names.
        withheld: The names of the response's headers that were removed.
        dropped: The names of the call's headers that did not reach the service.
    """

    status: Annotated[int, Meta(ge=200, le=599)]
    headers: Annotated[tuple[tuple[HeaderName, DataText], ...], Meta(max_length=HEADERS_MAX)]
    withheld: Annotated[tuple[HeaderName, ...], Meta(max_length=2 * HEADERS_MAX)] = ()
    dropped: Annotated[tuple[HeaderName, ...], Meta(max_length=HEADERS_MAX)] = ()

    @property
    def content_type(self) -> str:
        """The Content-Type header, or "" if there is none."""
        return dict(self.headers).get("content-type", "")


def encode_call(call: Call) -> bytes:
    """Encode a call as the query of an exchange request."""
    return msgspec.json.encode(call)


def encode_write(call: Call) -> bytes:
    """Encode a call without what may differ when it is retried later, or at another node."""
    return encode_call(msgspec.structs.replace(call, base_url=""))


def parse_call(query: bytes) -> Call:
    """Decode the query of a service call. Raises Malformed unless `encode_call` produced it."""
    try:
        call = msgspec.json.decode(query, type=Call)
    except (msgspec.MsgspecError, UnicodeError, RecursionError) as error:
        raise Malformed("service call", str(error)) from None
    if encode_call(call) != query:
        raise Malformed("service call", "the encoding is not canonical")
    return call
