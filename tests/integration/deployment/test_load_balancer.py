"""`docker/haproxy.cfg` with real HAProxy in front of two scripted nodes.

The availability suite runs it in front of real ones (`system.faults.availability.own_nodes`).
"""

import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from unittest.mock import Mock

import httpx2
import pytest
from support.ports import free_ports
from support.reverse_proxy import Proxy, run_haproxy, status_of
from support.services import Received, RegistryService, Reply, registry_service
from support.write_load import wait_for

from node.web.handlers.problems import CLASS_HEADER, Problem

pytestmark = pytest.mark.slow

LOOKUP, CALL = "/v1/exchanges", "/v1/services/a/b/c"
CLIENT_TIMEOUT_S = 30
FASTER_CHECKS = {"inter 500ms": "inter 50ms"}
SUB_PATH = "/concordat/housing"


class ScriptedNode:
    """Answers health checks, and passes other requests to `respond`."""

    def __init__(self, server: RegistryService) -> None:
        self.server = server
        self.is_ready = True
        self.requests: list[Received] = []
        self.respond: Callable[[], Reply | None] = Reply
        self._check_count = 0
        server.respond = self._handle

    def set_ready(self, is_ready: bool) -> None:
        """Change the readiness, and wait until HAProxy has checked it often enough."""
        self.is_ready, self._check_count = is_ready, 0
        wait_for(lambda: self._check_count > 12, "the health checks")

    def _handle(self, request: Received) -> Reply | None:
        if request.target == "/healthz":
            return Reply()
        if request.target == "/readyz":
            self._check_count += 1
            return Reply(status=200 if self.is_ready else 503)
        self.requests.append(request)
        return self.respond()


@dataclass
class Balancer:
    """HAProxy, an application, the node that was chosen for it, and the other node."""

    proxy: Proxy
    client: httpx2.Client
    own: ScriptedNode
    other: ScriptedNode

    def count_requests(self) -> tuple[int, int]:
        return len(self.own.requests), len(self.other.requests)


@pytest.fixture
def root_path() -> str:
    return ""


@pytest.fixture
def balancer(tmp_path: Path, root_path: str) -> Iterator[Balancer]:
    with ExitStack() as stack:
        nodes = [ScriptedNode(stack.enter_context(registry_service())) for _ in range(2)]
        first, second = (
            Mock(host="127.0.0.1", http_port=node.server.server_port, tokens={"app": "secret"})
            for node in nodes
        )
        proxy = Proxy(first, free_ports(1)[0], tmp_path / "access.log", root_path)
        stack.enter_context(run_haproxy(proxy, second, FASTER_CHECKS))
        client = stack.enter_context(proxy.client("app"))
        client.get("/v1/status")
        own, other = nodes if nodes[0].requests else reversed(nodes)
        own.requests.clear()
        yield Balancer(proxy, client, own, other)


def build_error(status: int, code: str) -> Reply:
    return Reply({"code": code}, status, {"Concordat-Error": code})


def test_token_stays_with_its_node_from_any_address(balancer: Balancer) -> None:
    for number in range(1, 7):
        with balancer.proxy.client("app", source=f"127.0.0.{number}") as client:
            client.post(LOOKUP, json={})
            client.get(f"{LOOKUP}/1/rows")
    assert balancer.count_requests() == (12, 0)


def test_browser_stays_with_its_node_without_a_cookie(balancer: Balancer) -> None:
    for _ in range(6):
        with balancer.proxy.client() as client:
            assert not client.get("/console").cookies
    assert sorted(balancer.count_requests()) == [0, 6]


def test_tokens_are_spread_over_both_nodes(balancer: Balancer) -> None:
    for number in range(20):
        balancer.client.get("/v1/status", headers={"Authorization": f"Bearer {number}"})
    assert all(balancer.count_requests())


def test_application_leaves_an_unready_node_and_does_not_return(balancer: Balancer) -> None:
    for node, counts in ((balancer.own, (0, 2)), (balancer.other, (2, 2))):
        node.set_ready(False)
        balancer.client.post("/v1/exports", json={})
        node.set_ready(True)
        balancer.client.get("/v1/exports/1")
        assert balancer.count_requests() == counts


def test_application_stays_and_sees_the_cause_if_neither_node_is_ready(balancer: Balancer) -> None:
    balancer.other.is_ready = False
    balancer.own.set_ready(False)
    balancer.own.respond = lambda: build_error(503, "no-leader")
    assert balancer.client.post(LOOKUP, json={}).json() == {"code": "no-leader"}
    assert balancer.count_requests() == (1, 0)


def test_call_in_progress_survives_draining(balancer: Balancer) -> None:
    def drain() -> Reply:
        balancer.own.set_ready(False)
        return Reply()

    balancer.own.respond = drain
    assert balancer.client.post(CALL, json={}).status_code == 200


@pytest.mark.parametrize(("code", "counts"), [("no-leader", (1, 1)), ("source-overloaded", (1, 0))])
def test_lookup_moves_from_an_unready_node_unless_the_source_failed(
    balancer: Balancer, code: str, counts: tuple[int, int]
) -> None:
    def fail() -> Reply:
        balancer.own.set_ready(False)
        return build_error(503, code)

    balancer.own.respond = fail
    balancer.client.post(LOOKUP, json={})
    assert balancer.count_requests() == counts


def test_lookup_moves_from_a_node_that_has_just_gone_out_of_service(balancer: Balancer) -> None:
    balancer.own.respond = lambda: build_error(503, "out-of-service")
    assert balancer.client.post(LOOKUP, json={}).status_code == 200


def test_errors_of_a_ready_node_are_not_retried(balancer: Balancer) -> None:
    errors = [
        build_error(503, "source-overloaded"),
        build_error(503, "source-rate-limited"),
        build_error(502, "out-of-service"),  # a provider's
        build_error(503, "busy"),
        build_error(502, "provider-unavailable"),
        build_error(504, "deadline-exceeded"),
    ]
    balancer.own.respond = iter(errors).__next__
    for error in errors:
        assert balancer.client.post(LOOKUP, json={}).json() == error.content
    assert balancer.count_requests() == (len(errors), 0)


@pytest.mark.parametrize("root_path", ["", SUB_PATH])
def test_only_a_lookup_is_repeated_after_a_lost_connection(balancer: Balancer) -> None:
    balancer.own.respond = lambda: None
    requests = [(method, CALL) for method in ("GET", "POST", "PUT", "DELETE")]
    requests += [("POST", path) for path in ("/v1/exports", "/", CALL + LOOKUP)]
    for method, path in requests:
        with balancer.proxy.client("app") as client:
            assert client.request(method, path).status_code == 502
    assert balancer.count_requests() == (len(requests), 0)
    with balancer.proxy.client("app") as client:
        assert client.post(f"{LOOKUP}?timeout_ms=500", json={}).status_code == 502
    assert balancer.count_requests() == (len(requests) + 2, 0)


def test_repeated_lookup_waits_until_a_killed_node_has_closed_its_port(balancer: Balancer) -> None:
    """A killed process may accept connections for a moment after it has lost its first ones."""
    arrivals_s: list[float] = []

    def respond() -> Reply | None:
        arrivals_s.append(time.monotonic())
        return None if arrivals_s[-1] < arrivals_s[0] + 0.1 else Reply()

    balancer.own.respond = respond
    assert balancer.client.post(LOOKUP, json={}).status_code == 200


def test_write_moves_if_its_node_refuses_the_connection(balancer: Balancer) -> None:
    balancer.own.server.shutdown()
    balancer.own.server.server_close()
    with balancer.proxy.client("app") as client:
        assert client.post(CALL, json={}).status_code == 200
    assert balancer.count_requests() == (0, 1)


@pytest.mark.extended
@pytest.mark.timeout(180)
def test_responses_may_pause_for_longer_than_a_client_may(balancer: Balancer) -> None:
    def send_slowly() -> Iterator[bytes]:
        yield b"a"
        time.sleep(CLIENT_TIMEOUT_S + 2)
        yield b"b"

    def respond_slowly() -> Reply:
        time.sleep(CLIENT_TIMEOUT_S + 2)
        return Reply(send_slowly(), headers={"Content-Length": "2"})

    balancer.own.respond = respond_slowly
    with ThreadPoolExecutor() as pool:
        futures = [
            pool.submit(balancer.client.post, path, json={}, timeout=90) for path in (LOOKUP, CALL)
        ]
    assert [future.result().text for future in futures] == ["ab", "ab"]
    assert balancer.count_requests() == (2, 0)


def test_forwarded_headers_cannot_be_forged(balancer: Balancer) -> None:
    forged = {f"X-Forwarded-{name}": "forged" for name in ("For", "Proto", "Host", "Prefix")}
    for path in (LOOKUP, CALL):
        balancer.client.post(path, headers=forged)
        headers = balancer.own.requests[-1].headers
        forwarded = {name: value for name, value in headers.items() if "forwarded" in name}
        assert forwarded == {"x-forwarded-for": "127.0.0.1", "x-forwarded-proto": "https"}


@pytest.mark.parametrize("root_path", ["", SUB_PATH])
def test_log_has_no_identifiers(balancer: Balancer) -> None:
    log = balancer.proxy.access_log
    balancer.own.respond = lambda: None
    for path in (
        f"{LOOKUP}?case=private",
        f"{CALL}/private",
        "/r1/a/private",
        "/v1/writes/private",
    ):
        with balancer.proxy.client("app") as client:
            client.post(path)
    balancer.own.respond = lambda: Reply(headers={"X-Request-ID": "last-request"})
    balancer.client.get(f"{CALL}/private")
    wait_for(lambda: "last-request" in log.read_text(), "the log entry")
    assert "GET /v1/services 200" in log.read_text()
    assert "private" not in log.read_text()


def test_size_limits_depend_on_the_route(balancer: Balancer) -> None:
    for path, size_bytes in ((LOOKUP, 5_000_000), (CALL, 17_000_000)):
        request = f"POST {path} HTTP/1.1\r\nHost: x\r\nContent-Length: {size_bytes}\r\n\r\n"
        with balancer.proxy.send(request) as connection:
            assert status_of(connection) == 413
    for path, size_bytes in ((LOOKUP, 1_000_000), (CALL, 5_000_000), ("/v1/reports", 17_000_000)):
        assert balancer.client.post(path, content=bytes(size_bytes)).status_code == 200


def test_request_flood_is_rate_limited_per_address(balancer: Balancer) -> None:
    with balancer.proxy.client(source="127.0.0.2") as flooder:
        responses = (flooder.get("/console") for _ in range(1_000))
        rejected = next(response for response in responses if response.status_code != 200)
        assert (rejected.status_code, rejected.headers["Retry-After"]) == (429, "1")
        assert rejected.json()["type"] == "urn:concordat:problem:too-many-requests"
        own_headers = Problem("too-many-requests", "").response().headers
        assert rejected.headers[CLASS_HEADER] == own_headers[CLASS_HEADER]
        assert flooder.get("/v1/status").status_code == 200
    assert balancer.client.get("/console").status_code == 200


@pytest.mark.extended
def test_slow_uploads_are_limited_per_address(balancer: Balancer) -> None:
    request = "POST /v1/grants HTTP/1.1\r\nHost: x\r\nContent-Length: 100\r\n\r\n{"
    with ExitStack() as stack:
        for _ in range(260):
            stack.enter_context(balancer.proxy.send(request, source="127.0.0.3"))
        same = stack.enter_context(balancer.proxy.client("app", source="127.0.0.3"))
        wait_for(lambda: same.get("/v1/status").status_code == 429, "the connection limit")
        assert balancer.client.get("/v1/status").status_code == 200
