"""`service`: what is sent to a service and how often, and how its body is read."""

import gzip
import socket
import threading
import time
import zlib
from collections.abc import Iterator
from contextlib import closing
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

import pytest
from support.json_api import json_api
from support.services import DESCRIPTION, RegistryService, Reply, registry_service

from contracts.catalogue import SourceField, source_fields
from contracts.services import Call, Method
from node.admin.server.source_monitor import find_source_errors
from node.errors import ConfigInvalid
from node.gateway.sources.base import SourceDataError, SourceNotReached, SourceUnavailable
from node.gateway.sources.config import load_sources
from node.gateway.sources.service import PROGRESS_BYTES, ServiceSource


def may_have_arrived(error: SourceUnavailable) -> bool:
    return not isinstance(error, SourceNotReached)


@pytest.fixture
def service() -> Iterator[RegistryService]:
    with registry_service() as server:
        yield server


def load(folder: Path, url: str, **settings: Any) -> closing[ServiceSource]:
    (folder / "secret").touch(0o600)
    (folder / "secret").write_text("s&3")
    table = {"kind": "service", "dataset": "persons", "url": url, "description": "api.json"}
    [(_, source)] = load_sources({"persons": table | settings}, folder)
    assert isinstance(source, ServiceSource)
    return closing(source)


def send(
    source: ServiceSource,
    path: str = "/persons",
    query: str = "",
    *,
    method: Method = "POST",
    body: bytes = b"",
    is_write: bool = False,
) -> tuple[int, list[bytes]]:
    headers = (("concordat-application", "forged"), ("x-tenant", "forged"))
    call = Call("op", method, path, query, headers, "", 0, ())
    with source.call(call, body, context={}, is_write=is_write) as response:
        assert "content-encoding" not in dict(response.headers)
        return response.status, list(response.body)


def test_target_is_sent_byte_for_byte_and_own_headers_win(
    service: RegistryService, tmp_path: Path
) -> None:
    key = {"api_key_file": "secret", "api_key_parameter": "key"}
    with load(tmp_path, service.url + "/", headers={"X-Tenant": "city"}, **key) as source:
        send(source, "/a%7eb;c", "x=%2c,+%20|&y&k%65y=forged")
    with load(tmp_path, service.url + "/soap.php?v=2") as source:
        send(source, "")
    rest, soap = service.received
    assert rest.target == "/api/a%7eb;c?x=%2c,+%20|&y&key=s%263"
    assert rest.headers["x-tenant"] == "city" and "concordat-application" not in rest.headers
    assert soap.target == "/api/soap.php?v=2"


@pytest.mark.parametrize(
    ("method", "is_write", "times"),
    [("GET", False, 2), ("GET", True, 1), ("POST", False, 1), ("PUT", False, 1)],
)
def test_only_a_read_with_a_safe_method_is_ever_sent_again(
    service: RegistryService, tmp_path: Path, method: Method, is_write: bool, times: int
) -> None:
    oauth = {"oauth_client_id": "node", "oauth_client_secret_file": "secret"}
    with (
        json_api() as issuer,
        load(tmp_path, service.url, oauth_token_url=issuer.url, **oauth) as source,
    ):
        issuer.reply_with({"access_token": "1"})
        service.respond = lambda _: Reply(status=503, headers={"Retry-After": "0"})
        assert (
            send(source, method=method, is_write=is_write)[0] == 503 and len(service.received) == 1
        )
        service.respond = lambda _: Reply(status=401)
        assert (
            send(source, method=method, is_write=is_write)[0] == 401
            and len(service.received) == 1 + times
        )
        service.respond = lambda _: None
        with pytest.raises(SourceUnavailable, check=may_have_arrived):
            send(source, method=method, is_write=is_write)
        assert len(service.received) == 1 + 2 * times


def test_post_never_uses_a_connection_that_may_be_stale(
    service: RegistryService, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    connections = []
    monkeypatch.setattr(service, "verify_request", lambda *given: not connections.append(given))
    with load(tmp_path, service.url) as source:
        methods: list[Method] = ["GET", "GET", "POST", "POST"]
        for method in methods:
            send(source, method=method)
    assert len(connections) == 3


@pytest.mark.parametrize("method", ["GET", "DELETE"])
def test_unread_body_is_not_taken_for_a_request(tmp_path: Path, method: Method) -> None:
    paths = []

    class IgnoresBodies(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_GET(self) -> None:
            paths.append(self.path)
            self.send_response_only(204)
            self.end_headers()

        do_DELETE = do_GET  # noqa: N815

    with HTTPServer(("127.0.0.1", 0), IgnoresBodies) as server:
        thread = threading.Thread(target=server.handle_request, daemon=True)
        thread.start()
        url = f"http://127.0.0.1:{server.server_port}"
        with load(tmp_path, url, headers={"Connection": "keep-alive"}) as source:
            status, _ = send(source, method=method, body=b"GET /admin HTTP/1.1\r\n\r\n")
        thread.join()
    assert (status, paths) == (204, ["/persons"])


def test_failure_says_whether_the_request_may_have_arrived(tmp_path: Path) -> None:
    oauth = {"oauth_client_id": "node", "oauth_client_secret_file": "secret"}
    with registry_service() as issuer:
        issuer.respond = lambda _: None
        for settings in ({}, oauth | {"oauth_token_url": issuer.url}):
            with (
                load(tmp_path, "http://127.0.0.1:1", **settings) as source,
                pytest.raises(SourceUnavailable) as failed,
            ):
                send(source, is_write=True)
            assert isinstance(failed.value, SourceNotReached)


def test_read_has_arrived_although_its_retry_finds_the_service_down(tmp_path: Path) -> None:
    def crash_after_request() -> None:
        with listener.accept()[0] as connection, listener:
            connection.recv(4096)

    listener = socket.create_server(("127.0.0.1", 0))
    thread = threading.Thread(target=crash_after_request)
    thread.start()
    with (
        load(tmp_path, f"http://127.0.0.1:{listener.getsockname()[1]}") as source,
        pytest.raises(SourceUnavailable, check=may_have_arrived),
    ):
        send(source, method="GET")
    thread.join()


def test_compressed_body_is_expanded_in_bounded_pieces_or_refused(
    service: RegistryService, tmp_path: Path
) -> None:
    def receive(content: bytes, encoding: str) -> list[bytes]:
        service.respond = lambda _: Reply(content, headers={"Content-Encoding": encoding})
        return send(source)[1]

    zeros, small = bytes(3 * PROGRESS_BYTES + 1), gzip.compress(b"a")
    with load(tmp_path, service.url) as source:
        pieces = receive(gzip.compress(zeros), "gzip")
        assert b"".join(pieces) == zeros and max(map(len, pieces)) == PROGRESS_BYTES
        assert b"".join(receive(zlib.compress(b"a"), "deflate")) == b"a"
        assert not any(receive(b"", "gzip"))
        for content, encoding in [
            (small[:-1], "gzip"),
            (small + small, "gzip"),
            (gzip.compress(small), "gzip, gzip"),
            (b"unknown", "br"),
        ]:
            with pytest.raises(SourceDataError):
                receive(content, encoding)


def test_timeout_restarts_only_after_real_progress(
    service: RegistryService, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monotonic, skipped_s = time.monotonic, 0.0
    monkeypatch.setattr(time, "monotonic", lambda: monotonic() + skipped_s)
    service.respond = lambda _: Reply(bytes(4 * PROGRESS_BYTES))

    def read(seconds_per_mib: float) -> None:
        nonlocal skipped_s
        call = Call("op", "GET", "/", "", (), "", 0, ())
        with source.call(call, b"", context={}, is_write=False) as response:
            for data in response.body:
                skipped_s += seconds_per_mib * len(data) / PROGRESS_BYTES

    with load(tmp_path, service.url, timeout_ms=100_000) as source:
        read(50)
        with pytest.raises(SourceUnavailable, check=may_have_arrived):
            read(200)


def test_replaced_source_stays_open_for_its_calls(service: RegistryService, tmp_path: Path) -> None:
    with load(tmp_path, service.url) as source:
        with source.lease():
            source.close()
            assert send(source)[0] == 200
        with pytest.raises(SourceUnavailable, match="closed"):
            send(source)


def test_checks_send_no_request(service: RegistryService, tmp_path: Path) -> None:
    fields = source_fields(DESCRIPTION)
    with load(tmp_path, service.url) as source:
        assert "cannot read" in str(*find_source_errors("persons", source, fields))
        source.description_path.touch()
        assert find_source_errors("persons", source, fields) == []
        assert "not a table" in str(
            *find_source_errors("persons", source, (SourceField("a", "text"),))
        )
    assert not service.received
    with pytest.raises(ConfigInvalid, match="columns"):
        load(tmp_path, service.url, columns={})


@pytest.mark.parametrize(
    "setting", [{"token_file": "key"}, {"api_key_file": "key", "api_key_parameter": "key"}]
)
def test_response_that_repeats_the_credentials_is_not_released(
    service: RegistryService, tmp_path: Path, setting: dict[str, str]
) -> None:
    (tmp_path / "key").touch(0o600)
    (tmp_path / "key").write_text("0123456789abcdef/+=")
    call = Call("op", "GET", "/persons", "", (), "", 0, ())
    with (
        load(tmp_path, service.url, **setting) as source,
        source.call(call, b"", context={}, is_write=False) as response,
    ):
        assert list(response.check_released([b"0123", b"4"])) == [b"0123", b"4"]
        with pytest.raises(SourceDataError, match="credentials"):
            list(response.check_released([b"?key=0123", b"4567", b"89abcdef%2f%2b%3d"]))
