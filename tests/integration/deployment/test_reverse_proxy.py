"""`docker/nginx.conf` with real nginx in front of a real node."""

import ssl
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from unittest.mock import Mock

import httpx2
import pytest
from support.cluster import Cluster
from support.in_process_cluster import bootstrap_cluster
from support.ports import free_ports
from support.requirements import needs_tool
from support.reverse_proxy import (
    SAME_ORIGIN,
    Proxy,
    run_proxy,
    status_of,
    write_config,
)
from support.services import Reply, registry_service
from support.write_load import offer, wait_for

from node.web.handlers.problems import CLASS_HEADER, Problem

pytestmark = pytest.mark.slow


CONNECTIONS_PER_ADDRESS = 256


@pytest.fixture(scope="module")
def proxy(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Proxy]:
    needs_tool("nginx")
    folder = tmp_path_factory.mktemp("nginx")
    cluster = Cluster(tmp_path_factory.mktemp("proxied"), {"housing": "Housing Bureau"})
    with ExitStack() as stack:
        stack.callback(cluster.close)
        bootstrap_cluster(cluster)
        cluster.start()
        proxy = Proxy(cluster["housing"], free_ports(1)[0], folder / "access.log")
        command = ["nginx", "-e", "stderr", "-c", str(write_config(folder, proxy))]
        stack.enter_context(run_proxy(command, proxy))
        yield proxy


def test_events_arrive_while_the_stream_is_open(proxy: Proxy) -> None:
    with proxy.client("steward") as client:
        height = client.get("/v1/status").json()["certified_height"]
        path = f"/v1/events?after_height={height}"
        with client.stream("GET", path) as stream:
            created = client.post("/v1/datasets", json=offer("streamed")).json()
            assert any(created["record_id"] in line for line in stream.iter_lines())
        # nginx consumes this header. Proxies with default settings depend on it.
        with httpx2.stream(
            "GET", proxy.node.url + path, headers=client.headers, trust_env=False, timeout=60
        ) as direct:
            assert direct.headers["X-Accel-Buffering"] == "no"


def test_node_sees_the_public_url_and_clients_cannot_forge_it(proxy: Proxy) -> None:
    forged = {"X-Forwarded-Proto": "http", "X-Forwarded-Host": "forged.example"}
    with proxy.client() as client:
        assert f"{proxy.url}/v1/openapi.json" in client.get("/catalogue", headers=forged).text
        form = {"secret": proxy.node.tokens["steward"]}
        response = client.post("/console/inbox?lang=en", data=form, headers=SAME_ORIGIN | forged)
        assert response.headers["Location"].startswith("/console/inbox")
        cookies = response.headers.get_list("Set-Cookie")
        assert len(cookies) == 2 and all("; Secure" in cookie for cookie in cookies)
        assert client.get("/console/inbox").status_code == 200


def test_access_log_omits_query_strings(proxy: Proxy) -> None:
    with proxy.client("steward") as client:
        request_id = client.get("/v1/exchanges?case=private-case").headers["X-Request-ID"]
    wait_for(lambda: request_id in proxy.access_log.read_text(), "the log entry")
    assert "private-case" not in proxy.access_log.read_text()


@pytest.mark.parametrize("prefix", ["/v1/services/a/b", "/r1/a/b/c/d/e"])
def test_access_log_omits_the_paths_of_service_calls(proxy: Proxy, prefix: str) -> None:
    with proxy.client("app") as client:
        request_id = client.get(f"{prefix}/private-person").headers["X-Request-ID"]
    wait_for(lambda: request_id in proxy.access_log.read_text(), "the log entry")
    assert "private-person" not in proxy.access_log.read_text()


def test_oversized_requests_are_rejected(proxy: Proxy) -> None:
    for request, status in (
        ("POST /v1/grants HTTP/1.1\r\nHost: x\r\nContent-Length: 9000000\r\n\r\n", 413),
        (f"GET /healthz HTTP/1.1\r\nHost: x\r\nX: {'x' * 20_000}\r\n\r\n", 400),
    ):
        with proxy.send(request) as connection:
            assert status_of(connection) == status


def test_oversized_body_is_reported_as_problem(proxy: Proxy) -> None:
    with proxy.client("app") as client:
        response = client.post("/v1/grants", content=bytes(5_000_000))
    assert response.status_code == 413
    assert response.headers["Content-Type"] == "application/problem+json"
    assert response.json()["type"] == "urn:concordat:problem:body-too-large"


def test_bulk_upload_is_authenticated_before_its_body_is_sent(proxy: Proxy) -> None:
    request = "POST /v1/reports HTTP/1.1\r\nHost: x\r\nContent-Length: 9000000000\r\n\r\n{"
    with proxy.send(request) as connection:
        assert status_of(connection) == 401


@pytest.mark.parametrize("parent", ["..", "%2e%2e"])
def test_dot_segments_do_not_select_the_unbuffered_location(proxy: Proxy, parent: str) -> None:
    request = f"POST /console/{parent}/v1/reports HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\n\r\n"
    with proxy.send(request) as connection:
        assert status_of(connection) == 400


def test_request_flood_is_rate_limited_per_address(proxy: Proxy) -> None:
    with proxy.client(source="127.0.0.2") as flooder, proxy.client() as other:
        responses = (flooder.get("/healthz") for _ in range(3_000))
        rejected = next(response for response in responses if response.status_code != 200)
        assert (rejected.status_code, rejected.headers["Retry-After"]) == (429, "1")
        assert rejected.headers["Content-Type"] == "application/problem+json"
        assert rejected.json()["type"] == "urn:concordat:problem:too-many-requests"
        own_headers = Problem("too-many-requests", "").response().headers
        assert rejected.headers[CLASS_HEADER] == own_headers[CLASS_HEADER]
        assert other.get("/healthz").status_code == 200


def test_slow_uploads_are_limited_per_address_and_never_reach_the_node(proxy: Proxy) -> None:
    # The node would answer this request with 401 at once, because it has no token.
    request = "POST /v1/grants HTTP/1.1\r\nHost: x\r\nContent-Length: 100\r\n\r\n{"
    with ExitStack() as stack:
        held = [
            stack.enter_context(proxy.send(request, source="127.0.0.3"))
            for _ in range(CONNECTIONS_PER_ADDRESS)
        ]
        with proxy.client("app", source="127.0.0.3") as same, proxy.client("app") as other:

            def is_limited() -> bool:
                # A probe can take the last slot while nginx is still reading the uploads' headers.
                stack.enter_context(proxy.send(request, source="127.0.0.3"))
                return same.get("/v1/status").status_code == 429

            wait_for(is_limited, "the connection limit")
            assert other.get("/v1/status").status_code == 200
        held[0].setblocking(False)
        with pytest.raises(ssl.SSLWantReadError):
            held[0].recv(1)


def test_slow_headers_time_out(proxy: Proxy) -> None:
    with proxy.send("GET /healthz HTTP/1.1\r\nHost") as connection, suppress(ConnectionResetError):
        assert connection.recv(1) == b""


def test_service_call_is_not_repeated_after_a_lost_connection(tmp_path: Path) -> None:
    needs_tool("nginx")
    with registry_service() as upstream:
        upstream.respond = lambda request: Reply() if request.method == "GET" else None
        node = Mock(host="127.0.0.1", http_port=upstream.server_port)
        proxy = Proxy(node, free_ports(1)[0], tmp_path / "access.log")
        command = ["nginx", "-e", "stderr", "-c", str(write_config(tmp_path, proxy))]
        with run_proxy(command, proxy), proxy.client() as client:
            client.get("/v1/services/a/b/c")  # leaves a connection in nginx's pool
            assert client.delete("/v1/services/a/b/c").status_code == 502
    assert [request.method for request in upstream.received] == ["GET", "DELETE"]
