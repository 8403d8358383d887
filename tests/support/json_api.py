"""A scriptable JSON API on 127.0.0.1, and HTTP sources that read from it."""

import json
import ssl
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import parse_qsl

from contracts.catalogue import SourceField, parse_query
from node.gateway.sources.base import Row, Source
from node.gateway.sources.config import load_sources

ID, CODE = SourceField("id", "integer"), SourceField("code", "text", "local")


class Call(NamedTuple):
    """A received request. `path` is not decoded."""

    method: str
    path: str
    query: dict[str, str]
    headers: dict[str, str]
    body: bytes
    client_address: str


class Reply(NamedTuple):
    """A response. Content other than bytes is sent as JSON."""

    content: Any = b""
    status: int = 200
    headers: dict[str, str] | None = None


class JsonApi(ThreadingHTTPServer):
    """Records each request, and sends what `respond` returns: a `Reply`, or only its content."""

    request_queue_size = 128

    def __init__(self, address: str = "127.0.0.1") -> None:
        super().__init__((address, 0), _Handler)
        self.url = f"http://{address}:{self.server_port}"
        self.calls: list[Call] = []
        self.respond: Callable[[Call], Any] = lambda _: []
        self.sources: list[Source] = []

    def reply_with(self, *replies: Any) -> None:
        """Send these replies in order, and then repeat the last one."""
        queue = list(replies)
        self.respond = lambda _: queue.pop(0) if len(queue) > 1 else queue[0]

    def create_source(self, path: str = "/people", base: Path = Path(), **settings: Any) -> Source:
        """Load a source for this API from its settings. It is closed with the server."""
        defaults = {"kind": "http", "dataset": "people", "url": self.url + path}
        [(_, source)] = load_sources({"people": defaults | {"pagination": "none"} | settings}, base)
        self.sources.append(source)
        return source


class _Handler(BaseHTTPRequestHandler):
    server: JsonApi

    def do_GET(self) -> None:
        path, _, query = self.path.partition("?")
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        parameters = dict(parse_qsl(query, keep_blank_values=True))
        call = Call(
            self.command, path, parameters, dict(self.headers), body, self.client_address[0]
        )
        self.server.calls.append(call)
        reply = self.server.respond(call)
        content, status, headers = reply if isinstance(reply, Reply) else Reply(reply)
        self.send_response(status)
        for name, value in (headers or {}).items():
            self.send_header(name, value)
        self.end_headers()
        with suppress(OSError):
            self.wfile.write(
                content if isinstance(content, bytes) else json.dumps(content).encode()
            )

    do_POST = do_OPTIONS = do_HEAD = do_GET  # noqa: N815

    def log_message(self, *_: Any) -> None:
        pass


@contextmanager
def json_api(
    context: ssl.SSLContext | None = None, *, address: str = "127.0.0.1"
) -> Iterator[JsonApi]:
    """Run an API, over TLS if a context is given."""
    with JsonApi(address) as server:
        if context is not None:
            server.socket = context.wrap_socket(server.socket, server_side=True)
            server.url = server.url.replace("http:", "https:")
        thread = threading.Thread(target=server.serve_forever, args=(0.005,))
        thread.start()
        try:
            yield server
        finally:
            for source in server.sources:
                source.close()
            server.shutdown()
            thread.join()


def make_people(count: int) -> list[dict[str, Any]]:
    """Return the rows with the ids 1 to `count`."""
    return [{"id": number, "code": f"SYN-{number}"} for number in range(1, count + 1)]


def as_rows(people: list[dict[str, Any]]) -> list[Row]:
    """Return what `read` gives for these people."""
    return [(person["id"], person["code"]) for person in people]


def read(source: Source, timeout_s: float = 30, limit: int = 0, **where: Any) -> list[Row]:
    """Return the id and code of the rows that match the conditions."""
    text = json.dumps({"where": where} | ({"limit": limit} if limit else {}))
    query = parse_query(text.encode(), [ID, CODE])
    limits: dict[str, Any] = {"rows_max": 3_000, "bytes_max": 100_000, "timeout_s": timeout_s}
    return list(source.read(fields=[ID, CODE], query=query, **limits).rows)


def serve(source: Source, fields: Sequence[SourceField], **where: Any) -> list[Row]:
    """Check a query and then read it, as the provider of a dataset with these fields does."""
    query = parse_query(json.dumps({"where": where}).encode(), fields, published=fields)
    source.check_query(query, timeout_s=30)
    limits: dict[str, Any] = {"rows_max": 3_000, "bytes_max": 100_000, "timeout_s": 30}
    return list(source.read(fields=fields, query=query, **limits).rows)
