"""`upstream`: credentials, TLS, the proxy and `Retry-After`."""

import socket
import ssl
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from email.utils import formatdate
from pathlib import Path
from typing import Any

import httpcore2
import pytest
from support.forward_proxy import forward_proxy
from support.json_api import JsonApi, Reply, as_rows, json_api, make_people, read
from support.private_ca import issue_certificates

from node.config import OutgoingSection
from node.errors import ConfigInvalid
from node.gateway.sources.base import SourceDataError, SourceNotReached, SourceUnavailable
from node.gateway.sources.http import HttpDeclaration, HttpSource
from node.outbound import deadline_client
from node.outbound.http import Outgoing


@pytest.fixture
def api() -> Iterator[JsonApi]:
    with json_api() as server:
        yield server


def write_secret(folder: Path, text: str) -> None:
    (folder / "secret").touch(0o600)
    (folder / "secret").write_text(text)


@pytest.mark.parametrize(
    ("settings", "headers", "query"),
    [
        ({"token_file": "secret"}, {"Authorization": "Bearer s3"}, {}),
        ({"username": "u", "password_file": "secret"}, {"Authorization": "Basic dTpzMw=="}, {}),
        ({"api_key_file": "secret"}, {"X-API-Key": "s3"}, {}),
        ({"api_key_file": "secret", "api_key_parameter": "key"}, {}, {"key": "s3"}),
    ],
)
def test_credentials_are_sent_with_every_page_and_cookies_are_not(
    api: JsonApi,
    tmp_path: Path,
    settings: dict[str, Any],
    headers: dict[str, str],
    query: dict[str, str],
) -> None:
    write_secret(tmp_path, "s3")
    api.reply_with(Reply([], headers={"Link": '</more>; rel="next"', "Set-Cookie": "a=b"}), [])
    read(api.create_source(base=tmp_path, pagination="link", **settings))
    assert [call.query for call in api.calls] == [query] * 2
    assert all(
        headers.items() <= c.headers.items() and "Cookie" not in c.headers for c in api.calls
    )


def test_token_file_is_private_and_can_be_rotated(api: JsonApi, tmp_path: Path) -> None:
    write_secret(tmp_path, "old")
    source = api.create_source(base=tmp_path, token_file="secret")
    write_secret(tmp_path, "new")
    read(source)
    (tmp_path / "secret").chmod(0o644)
    read(source)
    assert [call.headers["Authorization"] for call in api.calls] == ["Bearer new"] * 2
    with pytest.raises(ConfigInvalid, match="read by others"):
        api.create_source(base=tmp_path, token_file="secret")


def test_access_token_is_reused_until_it_expires_or_is_rejected(
    api: JsonApi, tmp_path: Path
) -> None:
    write_secret(tmp_path, "a+b")
    with json_api() as issuer:
        issuer.reply_with(
            {"access_token": "1", "expires_in": 1},
            {"access_token": "2", "expires_in": 3_600},
            {"access_token": "3"},
            Reply({"error": "invalid_client"}, 401),
        )
        source = api.create_source(
            base=tmp_path,
            oauth_token_url=issuer.url,
            oauth_client_id="node",
            oauth_client_secret_file="secret",
            oauth_scope="read",
        )
        api.reply_with([], [], Reply(status=401), [], Reply(status=401))
        for _ in range(3):
            assert read(source) == []
        with pytest.raises(SourceUnavailable, match="token endpoint sent status 401") as caught:
            read(source)
        assert not isinstance(caught.value, SourceNotReached), "the API has seen the query"
    assert [call.headers["Authorization"][-1] for call in api.calls] == list("12233")
    assert issuer.calls[0].body == b"grant_type=client_credentials&scope=read"
    assert issuer.calls[0].headers["Authorization"] == "Basic bm9kZTphJTJCYg=="  # node:a%2Bb


@pytest.mark.parametrize(("status", "value"), [(429, "7"), (503, "date")])
def test_one_later_page_is_retried_within_the_deadline(
    api: JsonApi, monkeypatch: pytest.MonkeyPatch, status: int, value: str
) -> None:
    waits: list[float] = []
    monkeypatch.setattr("node.outbound.upstream.time.sleep", waits.append)
    monkeypatch.setattr("node.outbound.upstream.time.time", lambda: 1_000.0)
    value = formatdate(1_007, usegmt=True) if value == "date" else value
    busy = Reply(status=status, headers={"Retry-After": value})
    first = Reply(make_people(1), headers={"Link": '</more>; rel="next"'})
    api.reply_with(first, busy, make_people(2)[1:], busy)
    source = api.create_source(pagination="link")
    assert read(source) == as_rows(make_people(2))
    second = Reply(make_people(2)[1:], headers={"Link": '</last>; rel="next"'})
    for replies, timeout_s, expected_waits in (
        ([busy], 30, []),
        ([first, busy], 6, []),
        ([first, busy, busy], 30, [7]),
        ([first, busy, second, busy], 30, [7]),
    ):
        waits.clear()
        api.reply_with(*replies, [])
        with pytest.raises(SourceUnavailable, match=f"status {status}"):
            read(source, timeout_s=timeout_s)
        assert waits == expected_waits


@pytest.mark.parametrize(
    ("value", "expected_s"),
    [("", 1), ("soon", 1), ("0", 1), ("40", 40), ("9" * 5_000, 3_600), (formatdate(0), 1)],
    ids=["empty", "invalid", "zero", "seconds", "huge", "past"],
)
def test_retry_after_of_a_rate_limit_is_bounded(api: JsonApi, value: str, expected_s: int) -> None:
    api.reply_with(Reply(status=429, headers={"Retry-After": value}), [])
    with pytest.raises(SourceUnavailable) as raised:
        read(api.create_source())
    assert (raised.value.cause, raised.value.retry_after_s) == ("rate-limited", expected_s)


def list_oauth_settings(api: JsonApi, folder: Path) -> dict[str, Any]:
    write_secret(folder, "s3")
    return {
        "base": folder,
        "oauth_token_url": f"{api.url}/token",
        "oauth_client_id": "node",
        "oauth_client_secret_file": "secret",
    }


def test_rate_limited_token_endpoint_gets_one_request(api: JsonApi, tmp_path: Path) -> None:
    api.reply_with(Reply(status=429, headers={"Retry-After": "3"}))
    with pytest.raises(SourceNotReached) as raised:
        read(api.create_source(**list_oauth_settings(api, tmp_path)))
    assert (raised.value.cause, raised.value.retry_after_s) == ("rate-limited", 3)
    assert len(api.calls) == 1


@pytest.mark.parametrize(
    "reply",
    [
        Reply(b"<html>", 200),
        Reply(b"[" * 60_000),
        Reply({"error": {}}, 400),
        Reply({"access_token": "a\nb"}),
        Reply({"access_token": "\ud800"}),
        Reply({"access_token": "a", "expires_in": float("inf")}),
        Reply({"access_token": "a", "expires_at": "soon"}),
        Reply(b"x", headers={"Content-Encoding": "gzip"}),
        Reply(status=302, headers={"Location": "http://["}),
    ],
)
def test_broken_token_endpoint_is_a_failure_of_the_source(
    api: JsonApi, tmp_path: Path, reply: Reply
) -> None:
    api.reply_with(reply)
    source = api.create_source(**list_oauth_settings(api, tmp_path))
    for _ in range(2):  # the second read may use a cached token
        with pytest.raises((SourceUnavailable, SourceDataError)):
            read(source)


def test_client_certificate_private_ca_and_proxy(tmp_path: Path) -> None:
    issue_certificates(tmp_path)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=tmp_path / "city.pem")
    context.load_cert_chain(tmp_path / "apps.pem", tmp_path / "apps.key")
    context.verify_mode = ssl.CERT_REQUIRED
    trust: dict[str, Any] = {"ca_file": "city.pem"}
    identity: dict[str, Any] = {"certificate_file": "apps.pem", "key_file": "apps.key"}
    with json_api(context) as api, forward_proxy(api.server_port) as proxy:
        for incomplete in (trust, identity):
            with pytest.raises(SourceUnavailable):
                read(api.create_source(base=tmp_path, **incomplete))
        # Only the proxy knows the real port.
        declaration = HttpDeclaration(
            url="https://127.0.0.1:1/", pagination="none", **trust, **identity
        )
        outgoing = Outgoing(OutgoingSection(proxy.url, "other.example"))
        with closing(HttpSource("people", declaration, base=tmp_path, outgoing=outgoing)) as source:
            assert read(source) == []
        assert len(api.calls) == 1


def create_source(url: str) -> HttpSource:
    return HttpSource("people", HttpDeclaration(url=url, pagination="none"))


def answer_once_on_each_connection(listener: socket.socket) -> None:
    """Close each connection at its second request, as an upstream does that kept it long enough."""
    body = b"[]"
    with suppress(OSError):
        while True:
            connection, _ = listener.accept()
            with connection:
                connection.recv(65_536)
                head = f"HTTP/1.1 200 OK\r\nContent-Length: {len(body)}\r\n\r\n"
                connection.sendall(head.encode() + body)
                connection.recv(65_536)


def test_an_upstream_may_close_a_kept_connection_when_the_next_request_comes() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        thread = threading.Thread(target=answer_once_on_each_connection, args=(listener,))
        thread.start()
        found = create_source(f"http://127.0.0.1:{listener.getsockname()[1]}/p")
        try:
            for _ in range(3):
                assert read(found) == []
        finally:
            found.close()
            listener.shutdown(socket.SHUT_RDWR)
            thread.join()


def test_a_source_that_sends_a_little_now_and_then_is_unavailable_in_time(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Each byte would else extend the time, and keep the thread that reads."""
    monkeypatch.setattr("node.gateway.sources.http.PROBE_TIMEOUT_S", 0.2)

    def answer(listener: socket.socket) -> None:
        connection, _ = listener.accept()
        with closing(connection), suppress(OSError):
            connection.sendall(b"HTTP/1.1 200 OK\r\n")
            for _ in range(200):
                connection.sendall(b"X-Wait: more\r\n")
                time.sleep(0.02)
            connection.sendall(b"Content-Length: 2\r\n\r\n[]")

    with socket.create_server(("127.0.0.1", 0)) as listener:
        found = create_source(f"http://127.0.0.1:{listener.getsockname()[1]}/")
        for ask in (found.check_access, lambda: read(found, timeout_s=0.2)):
            answering = threading.Thread(target=answer, args=(listener,))
            answering.start()
            with pytest.raises(SourceUnavailable):
                ask()
            answering.join()
        found.close()


@pytest.mark.parametrize("is_heard", [False, True])
def test_an_address_at_which_nobody_answers_is_not_the_first_for_long(
    api: JsonApi, monkeypatch: pytest.MonkeyPatch, is_heard: bool
) -> None:
    """It takes no connection, or takes one and says nothing."""
    connect = httpcore2.SyncBackend.connect_tcp
    tried = []

    def connect_tcp(self: Any, host: str, port: int, timeout: float, *others: Any) -> Any:
        tried.append(host)
        if host == "192.0.2.1":
            if is_heard:
                return connect(self, "127.0.0.1", silent.getsockname()[1], timeout, *others)
            assert timeout <= 15
            raise httpcore2.ConnectTimeout
        return connect(self, host, port, timeout, *others)

    def getaddrinfo(host: str, port: int, *others: Any, **options: Any) -> Any:
        hosts = ("192.0.2.1", "127.0.0.1") if host == "registry.test" else (host,)
        return [each for host in hosts for each in lookup(host, port, *others, **options)]

    lookup = socket.getaddrinfo
    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    monkeypatch.setattr(httpcore2.SyncBackend, "connect_tcp", connect_tcp)
    url = f"http://registry.test:{api.server_port}/"
    with (
        socket.create_server(("127.0.0.1", 0)) as silent,
        closing(create_source(url)) as source,
    ):
        if is_heard:
            with pytest.raises(SourceUnavailable):
                read(source, timeout_s=0.2)
        for _ in range(1 if is_heard else 2):
            assert read(source, timeout_s=30) == []
    assert tried[:2] == ["192.0.2.1", "127.0.0.1"] and tried.count("192.0.2.1") == 1


def test_a_source_that_is_down_is_unavailable() -> None:
    with closing(socket.socket()) as unheard:
        unheard.bind(("127.0.0.1", 0))
        found = create_source(f"http://127.0.0.1:{unheard.getsockname()[1]}/")
        with pytest.raises(SourceUnavailable):
            read(found)
        found.close()


def test_idle_connection_is_closed_without_a_further_request(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(deadline_client, "KEEPALIVE_S", 0.05)
    with socket.create_server(("127.0.0.1", 0)) as server:
        url = f"http://127.0.0.1:{server.getsockname()[1]}/"
        with closing(HttpSource("people", HttpDeclaration(url=url, pagination="none"))) as source:
            threading.Thread(target=read, args=(source,), daemon=True).start()
            with server.accept()[0] as connection:
                connection.settimeout(30)
                connection.recv(65536)
                connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n[]")
                assert connection.recv(1) == b""


def test_host_that_drops_packets_is_unreachable_long_before_the_timeout(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(deadline_client, "CONNECT_TIMEOUT_S", 0.1)
    with socket.create_server(("127.0.0.1", 0), backlog=0) as server, ExitStack() as stack:
        with suppress(TimeoutError):  # the kernel drops what exceeds the backlog
            for _ in range(200):
                stack.enter_context(socket.create_connection(server.getsockname(), 0.1))
        url = f"http://127.0.0.1:{server.getsockname()[1]}/"
        declaration = HttpDeclaration(url=url, pagination="none")
        source = stack.enter_context(closing(HttpSource("people", declaration)))
        with pytest.raises(SourceUnavailable) as raised:
            read(source, timeout_s=3600)
    assert raised.value.cause == "unreachable"
