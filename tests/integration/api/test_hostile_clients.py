"""A real node keeps serving while anonymous clients and greedy applications attack it."""

import http.client
import json
import os
import re
import signal
import socket
import ssl
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import httpx2
import pytest
from cryptography import x509
from support.cluster import Cluster, Department
from support.in_process_cluster import bootstrap_cluster
from support.mailed_files import MAILINGS
from support.requirements import needs_device, needs_tool
from support.write_load import offer, wait_for

from node.replication.peers.tls import create_certificate
from node.web.http.middleware import SECURITY_HEADERS

pytestmark = pytest.mark.slow

DESCRIPTORS = 256


@contextmanager
def single_node(folder: Path, *, settings: str = "") -> Iterator[Department]:
    """Yield a single node with a low file descriptor limit. `settings` is added to `[http]`."""
    needs_tool("prlimit")
    needs_device("/proc/self/fd")
    cluster = Cluster(folder, {"housing": "Housing Bureau"})
    try:
        bootstrap_cluster(cluster)
        node = cluster["housing"]
        node.launcher = ("prlimit", f"--nofile={DESCRIPTORS}:{DESCRIPTORS}")
        configure(node, settings)
        yield node
    finally:
        cluster.close()


def configure(node: Department, settings: str) -> None:
    path = node.folder / "node.toml"
    path.write_text(path.read_text().replace("[http]\n", f"[http]\n{settings}", 1))


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Department]:
    with single_node(tmp_path_factory.mktemp("hostile"), settings="streams_max = 20\n") as made:
        made.start()
        wait_for(lambda: is_ready(made), "the node to be ready")
        yield made


def is_ready(node: Department) -> bool:
    try:
        return http_get(node, "/readyz").status_code == 200
    except httpx2.HTTPError:
        return False


def http_get(node: Department, path: str, role: str = "") -> httpx2.Response:
    headers = {"Authorization": f"Bearer {node.tokens[role]}"} if role else {}
    return httpx2.get(node.url + path, headers=headers, trust_env=False, verify=False, timeout=20)


def connect(node: Department, port: str = "http_port") -> socket.socket:
    return socket.create_connection((node.host, getattr(node, port)), timeout=20)


def send_raw(request: str, node: Department, role: str = "app") -> http.client.HTTPResponse:
    """Send a raw request and read the response headers. The response keeps the connection open."""
    connection = connect(node)
    connection.sendall(request.replace("{token}", node.tokens[role]).encode())
    response = http.client.HTTPResponse(connection)
    response.begin()
    connection.close()  # the response holds its own reference to the socket
    return response


def count_open_files(node: Department) -> int:
    assert node.process is not None
    return len(os.listdir(f"/proc/{node.process.pid}/fd"))


@pytest.mark.parametrize("port", ["http_port", "rpc_port"])
def test_idle_connections_do_not_exhaust_file_descriptors_or_slots(
    node: Department, port: str
) -> None:
    with ExitStack() as stack:
        for _ in range(2 * DESCRIPTORS):
            stack.enter_context(connect(node, port))
        wait_for(
            lambda: count_open_files(node) < DESCRIPTORS * 3 // 4, "replaced connections to close"
        )
        assert is_ready(node)
        node.client("steward").post("/v1/datasets", offer(f"beside-{port[:-5]}"))


def test_streams_of_one_application_leave_slots_for_others(node: Department) -> None:
    stream = "GET /v1/events HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {token}\r\n\r\n"
    with ExitStack() as stack:
        greedy = [stack.enter_context(send_raw(stream, node)) for _ in range(11)]
        assert [response.status for response in greedy] == [200] * 10 + [429]
        assert greedy[-1].headers["Retry-After"] == "1"
        other = stack.enter_context(send_raw(stream, node, "steward"))
        assert other.status == 200 and is_ready(node)


HOST = "Host: x\r\n"
TOKEN = HOST + "Authorization: Bearer {token}\r\n"
AS_JSON = "Content-Type: application/json\r\n"
MANY_VALUES = "Content-Length: 200001\r\n\r\n[" + "1," * 100_000
"""A JSON body with too many values to parse without stalling the event loop."""


@pytest.mark.parametrize(
    ("status", "request_"),
    [
        (200, f"GET /healthz HTTP/1.1\r\n{HOST}\r\n"),
        (200, f"GET /v1/datasets HTTP/1.0\r\n{TOKEN}\r\n"),
        (401, f"GET /v1/status HTTP/1.1\r\n{HOST}\r\n"),
        (401, f"OPTIONS * HTTP/1.1\r\n{HOST}\r\n"),
        (401, f"POST /v1/grants HTTP/1.1\r\n{HOST}Content-Length: 4000000\r\n\r\n"),
        (404, f"GET /nowhere HTTP/1.1\r\n{TOKEN}\r\n"),
        (413, f"POST /v1/grants HTTP/1.1\r\n{TOKEN}Content-Length: 9000000\r\n\r\n"),
        (413, f"POST /v1/grants HTTP/1.1\r\n{TOKEN}{AS_JSON}{MANY_VALUES}"),
        (413, f"POST /v1/grants HTTP/1.1\r\n{TOKEN}{AS_JSON.upper()}{MANY_VALUES}"),
        (422, f"POST /v1/records HTTP/1.1\r\n{TOKEN}Content-Length: 1\r\n\r\nx"),
    ],
)
def test_every_response_has_security_headers(node: Department, status: int, request_: str) -> None:
    with send_raw(request_, node, "steward") as response:
        assert response.status == status
        for name, value in SECURITY_HEADERS:
            assert response.headers[name.decode()] == value.decode()
        assert response.headers["Cache-Control"] == "no-store"


@pytest.mark.parametrize("path", ["/v1/grants", "/v1/reports"])
def test_truncated_body_is_not_logged(node: Department, path: str) -> None:
    log = node.folder / "node.log"
    before = log.read_text()
    headers = f"{TOKEN}Content-Type: application/x-ndjson\r\nContent-Length: 99\r\n\r\n"
    with connect(node) as connection:
        text = f"POST {path} HTTP/1.1\r\n{headers}{{"
        role = "reporter" if "reports" in path else "steward"
        connection.sendall(text.replace("{token}", node.tokens[role]).encode())
    assert is_ready(node) and log.read_text() == before


def test_body_is_read_when_a_client_offers_an_http2_upgrade(node: Department) -> None:
    """Java's HTTP client makes this offer by default."""
    headers = {
        "Authorization": f"Bearer {node.tokens['steward']}",
        "Connection": "Upgrade, HTTP2-Settings",
        "Upgrade": "h2c",
    }
    url = f"{node.url}/v1/datasets"
    response = httpx2.post(url, json=offer("upgrade"), headers=headers, trust_env=False, timeout=20)
    assert response.is_success, response.text


@pytest.mark.parametrize("mailing", ["bom", "powershell"])
def test_json_body_may_have_a_byte_order_mark(node: Department, mailing: str) -> None:
    headers = {
        "Authorization": f"Bearer {node.tokens['steward']}",
        "Content-Type": "application/json",
    }
    body = MAILINGS[mailing](json.dumps(offer(mailing)).encode())
    url = f"{node.url}/v1/datasets"
    response = httpx2.post(url, content=body, headers=headers, trust_env=False, timeout=20)
    assert response.is_success, response.text


def test_endless_header_is_refused(node: Department) -> None:
    """The node closes the connection, instead of buffering 64 MiB for an anonymous client."""
    with connect(node) as connection:
        connection.sendall(f"GET /healthz HTTP/1.1\r\n{HOST}Cookie: ".encode())
        with pytest.raises(ConnectionError):
            for _ in range(64):
                connection.sendall(b"x" * 2**20)


def test_shutdown_rejects_request_whose_body_never_arrives(tmp_path: Path) -> None:
    head = f"POST /v1/grants HTTP/1.1\r\n{TOKEN}Content-Length: 99\r\nExpect: 100-continue"
    with single_node(tmp_path) as node:
        node.start()
        wait_for(lambda: is_ready(node), "the node to be ready")
        with connect(node) as connection:
            connection.sendall(f"{head}\r\n\r\n".replace("{token}", node.tokens["app"]).encode())
            # the node is reading the body
            assert connection.recv(1_000).startswith(b"HTTP/1.1 100")
            node.stop()
            refused = connection.recv(1_000)
            assert refused.startswith(b"HTTP/1.1 503") and b"retry-after" in refused.lower()
        assert "Traceback" not in (node.folder / "node.log").read_text()


def test_node_files_are_accessible_only_to_owner(node: Department) -> None:
    wait_for(lambda: (node.folder / "spool" / "vault").exists(), "the vault")
    made = [node.folder / name for name in ("data", "spool", "keys", "tokens.json", "node.log")]
    inside = [path for folder in made for path in folder.rglob("*")]
    assert len(inside) > 10
    assert [path for path in made + inside if path.stat().st_mode & 0o077] == []


def served_public_key(node: Department) -> str:
    """Return the public key of the certificate that a new connection receives."""
    context = ssl.create_default_context()
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    with connect(node) as connection, context.wrap_socket(connection) as tls:
        shown = tls.getpeercert(binary_form=True)
    assert shown is not None
    return x509.load_der_x509_certificate(shown).public_key().public_bytes_raw().hex()  # type: ignore[union-attr]


def write_certificate(node: Department, number: int) -> None:
    certificate, key = create_certificate(bytes([number]) * 32)
    (node.folder / "apps.pem").write_bytes(certificate)
    (node.folder / "apps.key").write_bytes(key)


def test_unfinished_tls_handshakes_count_towards_the_connection_cap(tmp_path: Path) -> None:
    files = 'tls_certificate = "apps.pem"\ntls_key = "apps.key"\n'
    with single_node(tmp_path, settings=files) as node, ExitStack() as stack:
        write_certificate(node, 1)
        node.start()
        log = node.folder / "node.log"
        wait_for(lambda: "ready https" in log.read_text(), "the node to listen")
        for _ in range(2 * DESCRIPTORS):
            stack.enter_context(connect(node))
        assert served_public_key(node)  # accepted after all the idle connections
        assert count_open_files(node) < DESCRIPTORS * 3 // 4
        assert "Traceback" not in log.read_text()


def test_sighup_reloads_certificate_and_keeps_old_one_on_error(
    tmp_path: Path,
) -> None:
    files = 'tls_certificate = "apps.pem"\ntls_key = "apps.key"\n'
    with single_node(tmp_path, settings=files) as node:
        write_certificate(node, 1)
        node.start()
        log = node.folder / "node.log"
        wait_for(lambda: "ready https" in log.read_text(), "the node to listen")
        first = served_public_key(node)
        write_certificate(node, 2)
        assert node.process is not None
        node.process.send_signal(signal.SIGHUP)
        wait_for(lambda: served_public_key(node) != first, "the renewed certificate")
        second = served_public_key(node)
        (node.folder / "apps.key").write_text("no key")
        node.process.send_signal(signal.SIGHUP)
        wait_for(lambda: "reload-failed" in log.read_text(), "the alarm")
        assert served_public_key(node) == second
        assert re.search(r"apps.pem and .*apps.key are matching PEM files", log.read_text())
