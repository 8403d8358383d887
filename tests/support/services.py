"""A small REST service on 127.0.0.1, its description, and helpers to put it behind a node.

`support.service_pair` runs it behind a pair of nodes.
"""

import json
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from hashlib import sha256
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, NamedTuple

from contracts.catalogue import DatasetOffer, Description, Field, get_dataset
from contracts.grants import GrantApprove, GrantRequest, get_grant
from contracts.limits import Limits
from contracts.resident_number import get_patterns
from contracts.services import (
    Operation,
    Parameter,
    Service,
    SubjectLocator,
)
from ledger.codec import encode
from node.admin.dev import YEAR_MS, _submit
from node.gateway.exchange.consumer.client import CallRequest
from node.gateway.exchange.consumer.data_response import DataResponse
from node.gateway.protocols.calls import parse_request
from node.gateway.protocols.messages import HttpRequest
from node.web.handlers.context import DepartmentContext
from support.identifiers import resident

DATASET, APPLICATION, PURPOSE = "persons", "developer-app", "dpv:ResearchAndDevelopment"
JSON = "application/json"
OPENAPI = b'{"openapi": "3.0.3", "info": {"title": "Persons", "version": "1"}, "paths": {}}'
PERSON = {"id": "SYN-0007", "name": {"family": "Sample"}, "children": [{"id": "SYN-0008"}]}
PDF = b"%PDF-1.7\n" + bytes(range(256)) * 8

_IN_PATH = (SubjectLocator("path", "id"),)
OPERATIONS = (
    Operation(
        "file_notice",
        "write",
        "POST",
        "/persons/{id}/notices",
        request_types=(JSON,),
        request_subjects=_IN_PATH,
    ),
    Operation(
        "find_persons",
        "read",
        "GET",
        "/persons",
        parameters=(Parameter("id"), Parameter("name")),
        request_subjects=(SubjectLocator("query", "id"),),
        response_subjects=(SubjectLocator("json", "$[*].id"),),
    ),
    Operation(
        "get_certificate", "read", "GET", "/persons/{id}/certificate", request_subjects=_IN_PATH
    ),
    Operation(
        "get_person",
        "read",
        "GET",
        "/persons/{id}",
        request_subjects=_IN_PATH,
        response_subjects=(SubjectLocator("json", "$.children[*].id"),),
    ),
    Operation(
        "post_query",
        "read",
        "POST",
        "/queries",
        request_types=(JSON,),
        request_subjects=(SubjectLocator("json", "$.id"),),
    ),
)
OPERATION_NAMES = tuple(operation.name for operation in OPERATIONS)
SERVICE = Service("rest", sha256(OPENAPI).digest(), OPERATIONS)  # type: ignore[arg-type]


def describe_service(service: Service) -> Description:
    """Return the description of a service whose persons are identified by `id_number`."""
    fields = [Field(operation.name, "operation", "") for operation in service.operations]
    return Description(
        "Persons",
        "Synthetic people.",
        tuple(fields),
        "id_number",
        resident("id_number"),
        service=service,
    )


DESCRIPTION = describe_service(SERVICE)


class Received(NamedTuple):
    """A request. `target` is the path and query as sent, and the header names are in lowercase."""

    method: str
    target: str
    headers: dict[str, str]
    body: bytes


class Reply(NamedTuple):
    """A response. A dict or list is sent as JSON. For an iterator, set `Content-Length`."""

    content: dict[str, Any] | list[Any] | bytes | Iterator[bytes] = b""
    status: int = 200
    headers: Mapping[str, str] = {"Content-Type": JSON}


def respond_normally(request: Received) -> Reply:
    """Implement `OPERATIONS` for the one `PERSON`."""
    match request.target.partition("?")[0].split("/")[2:]:
        case ["persons"]:
            return Reply([PERSON])
        case ["persons", "SYN-0007"] | ["queries"]:
            return Reply(PERSON)
        case ["persons", "SYN-0007", "certificate"]:
            return Reply(PDF, headers={"Content-Type": "application/pdf"})
        case ["persons", _, "notices"]:
            return Reply({"filed": True}, 201)
    return Reply({"title": "no such person"}, 404)


class RegistryService(ThreadingHTTPServer):
    """Records each request, and sends what `respond` returns. None closes the connection."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"http://127.0.0.1:{self.server_port}/api"
        self.received: list[Received] = []
        self.respond: Callable[[Received], Reply | None] = respond_normally

    def configure(self, node_directory: Path, dataset: str = DATASET, settings: str = "") -> None:
        """Add the service to a node's `node.toml`. `settings` are further lines of its table."""
        (node_directory / f"{dataset}.json").write_bytes(OPENAPI)
        with (node_directory / "node.toml").open("a", encoding="utf-8") as file:
            file.write(
                f'\n[sources.{dataset}]\nkind = "service"\ndataset = "{dataset}"\n'
                f'url = "{self.url}"\ndescription = "{dataset}.json"\n{settings}\n'
            )


class _Handler(BaseHTTPRequestHandler):
    server: RegistryService
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self) -> None:
        with suppress(ConnectionResetError):  # HAProxy ends its health checks with a reset
            super().handle()

    def do_GET(self) -> None:
        headers = {name.lower(): value for name, value in self.headers.items()}
        body = self.rfile.read(int(headers.get("content-length", 0)))
        request = Received(self.command, self.path, headers, body)
        self.server.received.append(request)
        reply = self.server.respond(request)
        self.close_connection = True
        if reply is not None:
            with suppress(OSError):
                self._send(reply)

    def _send(self, reply: Reply) -> None:
        content, headers = reply.content, dict(reply.headers)
        if isinstance(content, dict | list):
            content = json.dumps(content).encode()
        if isinstance(content, bytes):
            headers.setdefault("Content-Length", str(len(content)))
        self.send_response(reply.status)
        for name, value in headers.items():
            self.send_header(name, value)
        self.end_headers()
        pieces: Iterable[bytes] = [content] if isinstance(content, bytes) else content
        sent_bytes = sum(map(self.wfile.write, pieces))
        self.close_connection = str(sent_bytes) != headers.get("Content-Length")

    do_POST = do_PUT = do_PATCH = do_DELETE = do_OPTIONS = do_HEAD = do_GET  # noqa: N815

    def log_message(self, *_: Any) -> None:
        pass


@contextmanager
def registry_service() -> Iterator[RegistryService]:
    """Run the service in threads."""
    with RegistryService() as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.005,))
        thread.start()
        try:
            yield server
        finally:
            server.shutdown()
            thread.join()


async def publish_service(
    provider: DepartmentContext, description: Description = DESCRIPTION, dataset: str = DATASET
) -> None:
    """Publish a service as personal data."""
    offer = DatasetOffer(dataset, "personal", "conditional", True)
    await _submit(provider, "dataset.publish", offer, None, document=encode(description))


async def grant_service(
    provider: DepartmentContext,
    consumer: DepartmentContext,
    fields: Sequence[str] = OPERATION_NAMES,
    *,
    dataset: str = DATASET,
    **terms: Any,
) -> bytes:
    """Grant operations, and return the grant's id once both nodes have it."""
    now_ms = time.time_ns() // 1_000_000
    defaults: dict[str, Any] = {
        "purpose": PURPOSE,
        "description": "testing a service",
        "legal_basis": "dpv:PublicInterest",
        "legal_reference": "",
        "valid_from_ms": now_ms,
        "valid_until_ms": now_ms + YEAR_MS,
        "limits": Limits(),
        "onward": False,
        "applications": (APPLICATION,),
        "modes": ("call",),
    }
    request = GrantRequest(
        provider=provider.name, dataset=dataset, fields=tuple(sorted(fields)), **defaults | terms
    )
    grant_id = await _submit(consumer, "grant.request", request, None)
    await _submit(provider, "grant.approve", GrantApprove(grant_id, 1), None)
    await consumer.node.read_barrier(timeout_s=30)
    return grant_id


def build_call(
    consumer: DepartmentContext, grant_id: bytes, target: str, body: bytes = b"", **options: Any
) -> CallRequest:
    """Build a GET, or a POST if there is a JSON body. `options` are further attributes."""
    view = consumer.node.executed_view()
    grant = get_grant(view, grant_id)
    assert grant is not None
    dataset = get_dataset(view, grant.request.provider, grant.request.dataset)
    assert dataset is not None
    path, _, query = target.partition("?")
    method, headers = ("POST", (("content-type", JSON),)) if body else ("GET", ())
    parsed = parse_request(
        dataset, HttpRequest(method, path, query, headers, body), get_patterns(view)
    )
    return CallRequest(grant_id, PURPOSE, "case", "tester", "", APPLICATION, parsed, **options)


def read_body(response: DataResponse) -> bytes:
    """Return the body of a service's response, and close the response."""
    try:
        return b"".join(response.result.chunk(number) for number in range(1, response.chunks))
    finally:
        response.close()
