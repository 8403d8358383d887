"""The source of a service: an existing REST or SOAP interface that the node calls for consumers."""

import time
import zlib
from collections.abc import Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Annotated, Any, get_args

import httpx2
from msgspec import Meta

from contracts.catalogue import Query, ServiceFieldType, SourceField
from contracts.services import SAFE_METHODS, Call
from node.gateway.sources.base import (
    HTTP_CONCURRENCY,
    Column,
    FieldMismatch,
    Row,
    Source,
    SourceDataError,
    translate_upstream_error,
)
from node.outbound.failures import UpstreamUnavailable
from node.outbound.http import Outgoing
from node.outbound.upstream import UpstreamClient, UpstreamSettings, parse_url

DESCRIPTION_BYTES_MAX = 8 * 1024 * 1024
"""Maximum size of an OpenAPI or WSDL file."""


CONNECTION_TIMEOUT_S = 10.0
"""Timeout of `ServiceSource.check_connection`."""

PROGRESS_BYTES = 1024 * 1024
"""The timeout restarts after this much of a response, so that it does not limit the size."""


@dataclass(frozen=True, kw_only=True)
class ServiceDeclaration(UpstreamSettings):
    """The settings of a service.

    Attributes:
        url: The base URL of a REST service, or the endpoint of a SOAP service.
        description: Path of the OpenAPI or WSDL file.
        headers: Added to every request. They replace a consumer's headers of the same name.
        timeout_ms: Time allowed for the response's first MiB, and for each further one.
        xroad_clients: For each consuming department, the identifiers that it may give in the
            `client` header of an X-Road SOAP request, as `instance/class/member[/subsystem]`.
        rewrite_urls: Whether links to the service are rewritten to lead through the nodes. Turn it
            off if the service signs its bodies.
        public_url: The base URL in the service's own links, if it differs from `url`.
    """

    url: str
    description: str
    headers: dict[str, str] | None = None
    timeout_ms: Annotated[int, Meta(ge=100)] = 30_000
    xroad_clients: dict[str, list[str]] | None = None
    rewrite_urls: bool = True
    public_url: str | None = None


@dataclass(frozen=True, slots=True)
class ServiceResponse:
    """A service's response.

    Attributes:
        headers: With lowercase names, and without `content-encoding`.
        body: Decompressed, in pieces of at most 1 MiB.
        secrets: The provider's credentials, which must not be released.
    """

    status: int
    headers: tuple[tuple[str, str], ...]
    body: Iterator[bytes]
    secrets: frozenset[bytes] = field(repr=False)

    def check_released(self, pieces: Iterable[bytes]) -> Iterator[bytes]:
        """Yield the pieces. Raises SourceDataError if they repeat a credential, as links can."""
        overlap, window = max(map(len, self.secrets), default=0), b""
        for data in pieces:
            if overlap:
                window = window[-overlap:] + data
                if any(secret in window for secret in self.secrets):
                    raise SourceDataError(
                        "the response repeats the node's credentials; send an API key in a header "
                        "instead of api_key_parameter, and turn off the service's debug pages",
                        public_detail="the service's response cannot be released",
                    )
            yield data


class ServiceSource(Source):
    """Calls a service with the provider's credentials. It sends no request of its own.

    Attributes:
        link_base: The base URL in the service's links, or "" if they are not rewritten.
        fixed_parameters: The query parameters of every request. The API key's value is None.
    """

    concurrency_max = HTTP_CONCURRENCY

    def __init__(
        self, name: str, settings: ServiceDeclaration, *, base: Path, outgoing: Outgoing | None
    ) -> None:
        """Read the credentials. Raises ValueError or ConfigInvalid if a setting is invalid."""
        self.name = name
        self.description_path = base / settings.description
        self.timeout_s = settings.timeout_ms / 1000
        self.xroad_clients = settings.xroad_clients or {}
        self._url = parse_url("url", settings.url)
        self._headers = {"Accept-Encoding": "identity"} | (settings.headers or {})
        public = parse_url("public_url", settings.public_url or settings.url)
        link_base = str(public.copy_with(query=None, fragment=None, userinfo=b"")).rstrip("/")
        self.link_base = link_base if settings.rewrite_urls else ""
        self.fixed_parameters: dict[str, str | None] = dict(self._url.params)
        if settings.api_key_parameter:
            self.fixed_parameters[settings.api_key_parameter] = None
        self._client = UpstreamClient(
            f"sources.{name}", self._url, settings, base, outgoing or Outgoing()
        )
        self._leases = 0
        self._is_closing = False

    @contextmanager
    def call(
        self, call: Call, body: bytes, *, context: Mapping[str, str], is_write: bool
    ) -> Iterator[ServiceResponse]:
        """Send a call, and yield the response with its body unread. Blocking.

        Args:
            context: Headers that tell the service about the exchange.

        Raises:
            SourceNotReached: The request was not sent.
            SourceUnavailable: The request may have arrived, but no complete response did.
            SourceDataError: The body cannot be decompressed.
        """
        headers = httpx2.Headers(
            [(name, value) for name, value in call.headers if not name.startswith("concordat-")],
            encoding="latin-1",
        )
        headers.update(self._headers)
        headers.update(context)
        try:
            with self._client.forward(
                call.method,
                self._build_target(call),
                headers=headers,
                content=body,
                deadline_s=time.monotonic() + self.timeout_s,
                may_repeat=call.method in SAFE_METHODS and not is_write,
            ) as response:
                raw = response.headers.raw
                received = [(name.decode().lower(), value.decode("latin-1")) for name, value in raw]
                yield ServiceResponse(
                    response.status_code,
                    tuple(header for header in received if header[0] != "content-encoding"),
                    _decompress(self._read(response), response.headers.get("content-encoding", "")),
                    self._client.list_secrets(response.request),
                )
        except UpstreamUnavailable as error:
            raise translate_upstream_error(self.name, error) from None

    def list_replaced_headers(self, call: Call) -> list[str]:
        """Return the names of a call's headers that the source sets to other values."""
        fixed = {name.lower(): value for name, value in self._headers.items()}
        return [name for name, value in call.headers if fixed.get(name, value) != value]

    def _build_target(self, call: Call) -> bytes:
        path, _, query = self._url.raw_path.decode().partition("?")
        if call.path:
            path = path.rstrip("/") + call.path
        # A paging link repeats the fixed parameters.
        fixed = [each for each in query.split("&") if each not in call.query.split("&")]
        query = "&".join(filter(None, (*fixed, call.query)))
        return (f"{path}?{query}" if query else path).encode()

    def _read(self, response: httpx2.Response) -> Iterator[bytes]:
        progress_bytes = 0
        for data in response.iter_raw():
            yield data
            progress_bytes += len(data)
            if progress_bytes >= PROGRESS_BYTES:
                progress_bytes = 0
                self._client.set_deadline(time.monotonic() + self.timeout_s)

    @contextmanager
    def lease(self) -> Iterator[None]:
        """Defer `close` during the context, so that a reload does not interrupt a call."""
        self._leases += 1
        try:
            yield
        finally:
            self._leases -= 1
            if self._is_closing:
                self.close()

    def close(self) -> None:
        """Close all connections once the last lease has ended."""
        self._is_closing = True
        if not self._leases:
            self._client.close()

    def check_access(self) -> None:
        """Check that the description is readable. The service itself is not contacted."""
        try:
            self.description_path.open("rb").close()
        except OSError as error:
            raise SourceDataError(
                f"{self.name}: cannot read {self.description_path}: {error.strerror}"
            ) from None

    def check_connection(self) -> None:
        """Connect and obtain an access token, without a request. Raises SourceUnavailable."""
        try:
            self._client.check_connection(deadline_s=time.monotonic() + CONNECTION_TIMEOUT_S)
        except UpstreamUnavailable as error:
            raise translate_upstream_error(self.name, error) from None

    def sample(self, fields: Sequence[SourceField], **_: Any) -> dict[str, FieldMismatch]:
        """Return a mismatch for each field of a table, without contacting the service."""
        columns = [each.name for each in fields if each.type not in get_args(ServiceFieldType)]
        return dict.fromkeys(columns, FieldMismatch(str(self._not_a_table())))

    def check_query(self, query: Query, *, timeout_s: float) -> None:
        """Raise SourceDataError, because a service takes no queries."""
        raise self._not_a_table()

    def stream(self, **_: Any) -> Generator[Row]:
        """Raise SourceDataError, because a service has no rows."""
        raise self._not_a_table()

    def describe(self) -> tuple[Column, ...]:
        """Raise SourceDataError, because a service has no columns."""
        raise self._not_a_table()

    def _not_a_table(self) -> SourceDataError:
        return SourceDataError(f"{self.name}: the source is a service, not a table")


def _decompress(body: Iterator[bytes], encoding: str) -> Iterator[bytes]:
    """Undo a content coding (RFC 9110 §8.4.1) that a service applied although none was accepted.

    Unlike the HTTP library's decoder, this rejects unknown codings and incomplete streams.
    """
    if encoding.lower() in ("", "identity"):
        yield from body
        return
    invalid = SourceDataError("the response is not one complete gzip or deflate stream")
    if encoding.lower() not in ("gzip", "x-gzip", "deflate"):
        raise invalid
    stream, is_empty = zlib.decompressobj(wbits=32 + zlib.MAX_WBITS), True  # detects the format
    try:
        for data in body:
            is_empty = False
            yield stream.decompress(data, PROGRESS_BYTES)
            while stream.unconsumed_tail and not stream.eof:
                yield stream.decompress(stream.unconsumed_tail, PROGRESS_BYTES)
            if stream.unused_data:
                raise invalid
        yield stream.flush()
    except zlib.error:
        raise invalid from None
    if not (stream.eof or is_empty):
        raise invalid
