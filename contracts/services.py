"""Services: existing REST and SOAP interfaces that a department shares like a dataset.

A service is a dataset whose description has a `Service`. Its fields are its operations, such as
`get_person`, and the parts of their JSON responses, such as `get_person.address`. So grants,
partial approvals, policies, audit queries and access logs need nothing specific to services.

This module defines the formats. It parses no HTTP message: that is the job of `node.protocols`.
"""

from collections.abc import Collection
from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from ledger.codec import Format
from ledger.errors import Malformed
from ledger.types import DataText, Hash, Natural

OPERATIONS_MAX = 256
"""Maximum number of operations in a service."""

HEADERS_MAX = 128
"""Maximum number of headers in a call's request or response."""

CALL_MEDIA_TYPE = "application/vnd.concordat.response"
"""Media type of a call's result: an encoded `ResponseHead`, then the body in chunks of 1 MiB."""

OperationName = Annotated[str, Meta(pattern=r"\A[a-z][a-z0-9_]{0,62}\Z")]
"""The name of an operation, which is also the name of its field."""

ResponseFieldName = Annotated[str, Meta(pattern=r"\A[a-z][a-z0-9_]{0,62}\.[a-z][a-z0-9_]{0,62}\Z")]
"""An operation's name, a dot, and a name of the field's own."""

HeaderName = Annotated[str, Meta(pattern=r"\A[a-z0-9!#$%&'*+.^_`|~-]+\Z")]
Expression = Annotated[str, Meta(max_length=500)]
HttpName = Annotated[str, Meta(min_length=1, max_length=200)]
HttpNames = Annotated[tuple[HttpName, ...], Meta(max_length=64)]
Method = Literal["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE"]

SAFE_METHODS = ("GET", "HEAD")
"""The only methods that a node repeats by itself. Marking an operation as a read is not enough."""


class Parameter(Format, frozen=True):
    """A query parameter that an operation accepts.

    Attributes:
        name: `filter[*]` stands for `filter[a]`, `filter[b]` and so on.
        repeatable: Whether it may name persons more than once, as in `id=1&id=2`.
        delimiter: What separates several values in one occurrence, as in `id=1,2`. Otherwise empty.
    """

    name: HttpName
    repeatable: bool = False
    delimiter: Literal["", ",", " ", "|"] = ""


class SubjectLocator(Format, frozen=True):
    """A location in a request or response that contains identifiers of data subjects.

    Attributes:
        expression: The name of a path parameter, query parameter or header; a JSONPath query
            (RFC 9535) on a JSON body; or an XPath 1.0 expression on an XML body or SOAP envelope,
            evaluated without namespaces, such as `//request/personalCode`.
        fields: The operation's response fields that are about these persons. They are
            tagged only if one of these fields is granted. If it is empty, they are always tagged,
            with all granted fields that no other locator lists.
    """

    location: Literal["path", "query", "header", "json", "xml"]
    expression: Expression
    fields: Annotated[tuple[ResponseFieldName, ...], Meta(max_length=256)] = ()


class ResponseField(Format, frozen=True):
    """A part of a JSON response that can be granted separately.

    Attributes:
        path: A JSONPath query (RFC 9535) that selects the part. `$` stands for everything that the
            operation's other response fields do not select.
    """

    name: ResponseFieldName
    path: Expression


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
        parameters: The declared query parameters.
        headers: The request headers that are forwarded in addition to the standard ones, in
            lowercase.
        request_types: The declared media types of the request body.
        response_headers: The declared response headers, in lowercase. They are returned even under
            a grant that withholds fields.
        request_subjects: Where a request names persons. A call that names anybody is a lookup.
        response_subjects: Where a response has identifiers of persons.
        response_fields: If there are any, a response keeps only the granted ones.
        soap_action: The operation's SOAP action, which may be empty.
        idempotent: Whether a write may be sent again if its outcome is unknown.
        closed: Whether undeclared parameters and bodies are refused under every grant.
        paging_members: JSONPath queries for the members of a response that link its pages or count
            its items, such as `$.next`. They are kept when response fields are withheld.
        document_types: The media types of responses that no locator can read, such as PDF, and that
            are only about the persons whom the request names. Any other response that cannot be
            searched makes the call a search.
    """

    name: OperationName
    effect: Literal["read", "write"]
    method: Method
    path: Expression
    parameters: Annotated[tuple[Parameter, ...], Meta(max_length=256)] = ()
    headers: HttpNames = ()
    request_types: HttpNames = ()
    response_headers: HttpNames = ()
    request_subjects: Annotated[tuple[SubjectLocator, ...], Meta(max_length=64)] = ()
    response_subjects: Annotated[tuple[SubjectLocator, ...], Meta(max_length=64)] = ()
    response_fields: Annotated[tuple[ResponseField, ...], Meta(max_length=256)] = ()
    discriminator: Discriminator | None = None
    soap_action: Expression = ""
    idempotent: bool = False
    closed: bool = False
    paging_members: Annotated[tuple[Expression, ...], Meta(max_length=64)] = ()
    document_types: HttpNames = ()

    @property
    def may_resend(self) -> bool:
        """Whether a call whose response was lost may be sent to the provider's node again.

        The ledger recognizes a repeated write, but nothing recognizes a repeated read.
        """
        return self.effect == "write" or self.method in SAFE_METHODS

    def select_fields(self, granted: Collection[str]) -> tuple[str, ...]:
        """Return the fields of a call: the operation's name, then its granted response fields."""
        return (self.name, *(field.name for field in self.response_fields if field.name in granted))


class Service(Format, frozen=True):
    """The interface of a service.

    Attributes:
        description_digest: SHA-256 of the OpenAPI or WSDL file, which the provider's node serves.
        xroad_id: The identifier by which X-Road clients address the service, or empty. It is
            `instance/class/member/subsystem`, followed by `/service` for REST.
        unpublished_paths: Path templates that the service has, but that are not published. Requests
            for them are refused, so that `/persons/{id}` does not reach `/persons/export`.
    """

    protocol: Literal["rest", "soap"]
    description_digest: Hash
    operations: Annotated[tuple[Operation, ...], Meta(min_length=1, max_length=OPERATIONS_MAX)]
    xroad_id: Expression = ""
    unpublished_paths: Annotated[tuple[Expression, ...], Meta(max_length=1024)] = ()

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
        subjects: The normalized identifiers that the request names, sorted. With them, auditors can
            check the access mode and the tags without the body.
        may_name_others: Whether the request could name further persons, as an undeclared parameter
            can. In a service about people, such a call is a search.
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
    may_name_others: bool = False
    base_url: str = ""


class ResponseHead(Format, frozen=True):
    """The first chunk of a call's result.

    Attributes:
        status: The service's HTTP status code.
        headers: The returned headers, including `content-type`, with lowercase names.
        withheld: What was removed from the response: `fields`, `body`, and the names of headers.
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


def get_operation_name(field: str) -> str:
    """Return the name of the operation that a field of a service belongs to."""
    return field.partition(".")[0]


def expand_fields(service: Service, names: Collection[str]) -> tuple[str, ...]:
    """Complete the fields that somebody listed for a grant, and sort them.

    An operation without any of its response fields stands for all of them. A response field implies
    its operation. Unknown names are kept, for the contract to refuse.
    """
    fields = set(names)
    for operation in service.operations:
        parts = {field.name for field in operation.response_fields}
        if parts & fields:
            fields.add(operation.name)
        elif operation.name in fields:
            fields |= parts
    return tuple(sorted(fields))


def encode_call(call: Call) -> bytes:
    """Encode a call as the query of an exchange request."""
    return msgspec.json.encode(call)


def encode_write(call: Call) -> bytes:
    """Encode a call without what may differ when it is retried later, or at another node."""
    return encode_call(msgspec.structs.replace(call, may_name_others=False, base_url=""))


def parse_call(query: bytes) -> Call:
    """Decode the query of a service call. Raises Malformed unless `encode_call` produced it."""
    try:
        call = msgspec.json.decode(query, type=Call)
    except (msgspec.MsgspecError, UnicodeError, RecursionError) as error:
        raise Malformed("service call", str(error)) from None
    if encode_call(call) != query:
        raise Malformed("service call", "the encoding is not canonical")
    return call
