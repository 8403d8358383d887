"""A node under a sub-path, behind real nginx and HAProxy with TLS, as the guide sets them up."""

import http.client
import re
import shlex
import socket
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

import httpx2
import lxml.html
import pytest
from concordat_client import Client
from support.cluster import Cluster, build_command, run
from support.crawler import Crawler, User
from support.in_process_cluster import bootstrap_cluster
from support.ports import free_ports
from support.requirements import needs_tool
from support.reverse_proxy import (
    SAME_ORIGIN,
    TLS,
    Proxy,
    run_haproxy,
    run_proxy,
    status_of,
    write_config,
)
from support.runbook_commands import read_guide
from support.write_load import offer, wait_for
from system.browser.helpers import chromium, select_proof
from system.browser.openid_server import CLIENT_ID, SECRET, openid_provider

pytestmark = pytest.mark.slow

ROOT = "/concordat/housing"
GUIDE = read_guide("reverse-proxy.md")


@pytest.fixture(scope="module")
def proxy(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Proxy]:
    needs_tool("nginx")
    folder = tmp_path_factory.mktemp("nginx")
    cluster = Cluster(tmp_path_factory.mktemp("proxied"), {"housing": "Housing Bureau"})
    port, issuer_port = free_ports(2)
    with ExitStack() as stack:
        stack.callback(cluster.close)
        bootstrap_cluster(cluster)
        node = cluster["housing"]
        proxy = Proxy(node, port, folder / "access.log", ROOT)
        (node.folder / "client.secret").touch(mode=0o600)
        (node.folder / "client.secret").write_text(SECRET)
        with (node.folder / "node.toml").open("a", encoding="utf-8") as file:
            file.write(
                f'\n[console]\npublic_url = "{proxy.url}/"\n'
                f'issuer = "http://localhost:{issuer_port}"\nclient_id = "{CLIENT_ID}"\n'
                'client_secret_file = "client.secret"\n[roles]\ndata-stewards = "steward"\n'
            )
        stack.enter_context(openid_provider(issuer_port, f"{proxy.url}/console/sign-in/callback"))
        cluster.start()
        node.client("steward").post("/v1/datasets", offer("homes"))
        config = write_config(folder, proxy)
        [sed] = re.findall(r"sudo (sed .*) /etc/", GUIDE)
        subprocess.run([*shlex.split(sed), folder / "concordat.conf"], check=True)
        stack.enter_context(run_proxy(["nginx", "-e", "stderr", "-c", str(config)], proxy))
        yield proxy


def send_directly(proxy: Proxy, request: str) -> http.client.HTTPResponse:
    """Send raw bytes to the node's own port, and read the headers of the response."""
    with socket.create_connection((proxy.node.host, proxy.node.http_port), 30) as connection:
        connection.sendall(request.encode())
        with http.client.HTTPResponse(connection) as response:
            response.begin()
            return response


def test_links_and_forms_work_under_the_sub_path(proxy: Proxy) -> None:
    crawler = Crawler(lambda url: url.path.removeprefix(ROOT), names=["housing"], tls=TLS)
    crawler.excluded_paths = [f"{ROOT}/console/catalogue/housing/homes/withdraw"]  # others need it
    urls = (f"{proxy.url}/",)
    crawler.visit(User("steward", urls, {"secret": proxy.node.tokens["steward"]}))
    assert crawler.faults == []
    assert {("GET", "/console/catalogue/housing/homes"), ("GET", "/docs")} < crawler.reached
    assert ("POST", "/console/sign-out") in crawler.reached


def test_browser_signs_in_and_loads_everything(proxy: Proxy, tmp_path: Path) -> None:
    proof = tmp_path / "proof.json"
    with proxy.client("steward") as client:
        record_id = client.post("/v1/datasets", json=offer("proven")).json()["record_id"]
        proof.write_bytes(client.get(f"/v1/records/{record_id}/proof").content)
    with chromium() as browser:
        context = browser.new_context(ignore_https_errors=True, locale="en-GB")
        page = context.new_page()
        statuses: dict[str, int] = {}
        page.on("response", lambda response: statuses.update({response.url: response.status}))
        page.goto(f"{proxy.url}/console/catalogue/housing/homes?lang=en")
        page.get_by_role("link", name="Sign in").click()
        page.get_by_role("button", name="I am Lin Gao").click()
        page.get_by_role("button", name="Sign out").wait_for()
        assert page.url == f"{proxy.url}/console/catalogue/housing/homes?lang=en"
        page.get_by_role("link", name="Verify a proof").last.click()
        select_proof(page, proof)
        page.locator("#result").get_by_text("This proof is valid").wait_for()
        own = [each for each in context.cookies() if each["domain"] == "127.0.0.1"]
        assert [(each["path"], each["secure"]) for each in own] == [(ROOT, True)] * 2
        assert {url: status for url, status in statuses.items() if status >= 400} == {}
        page.goto(proxy.url)
        page.get_by_role("button", name="Sign out").click()
        page.get_by_role("link", name="Sign in").wait_for()
        assert page.url == f"{proxy.url}/console"


def test_documents_name_the_public_url(proxy: Proxy) -> None:
    with proxy.client("steward") as client:
        assert f'"{proxy.url}/v1/datasets/housing/homes"' in client.get("/catalogue").text
        assert client.get("/v1/openapi.json").json()["servers"] == [{"url": ROOT}]


def test_clients_accept_a_url_with_a_path(proxy: Proxy, monkeypatch: pytest.MonkeyPatch) -> None:
    url, token = f"{proxy.url}/", proxy.node.tokens["auditor"]
    monkeypatch.setenv("SSL_CERT_FILE", str(proxy.access_log.with_name("city.pem")))
    with Client(url, token) as client:
        assert list(client.list_datasets("housing"))
    monkeypatch.setenv("CONCORDAT_TOKEN", token)
    monkeypatch.setenv("CONCORDAT_URL", url)
    assert "housing" in run(build_command("concordat", "node", "status"))
    options = ("--genesis", str(proxy.node.folder / "genesis.json"), "--no-state")
    run(build_command("concordat", "audit", "verify", url, *options))  # reads the tiles


def test_proxy_may_remove_the_sub_path(proxy: Proxy) -> None:
    headers = SAME_ORIGIN | {"X-Forwarded-Prefix": ROOT}
    with httpx2.Client(
        base_url=proxy.node.url, headers=headers, trust_env=False, timeout=60
    ) as client:
        form = lxml.html.fromstring(client.get("/console/inbox").text).forms[0]
        assert form.action == f"{ROOT}/console/inbox"
        response = client.post("/console/inbox", data={"secret": proxy.node.tokens["steward"]})
        assert response.headers["Location"] == f"{ROOT}/console/inbox"
        assert client.get("/my-data/?a=%2F").headers["Location"] == f"{ROOT}/my-data?a=%2F"
        assert client.get(f"{ROOT}/healthz").status_code == 404, "the sub-path was repeated"


@pytest.mark.parametrize(
    ("path", "status"),
    [
        (f"{ROOT}/v1/status", 401),
        (f"{ROOT}{ROOT}/healthz", 404),
        (f"{ROOT}{ROOT}/v1/services/a/b", 404),
        ("/concordat/%68ousing/healthz", 404),
        (f"{ROOT}/console/../v1/reports", 400),
        (f"{ROOT}/%721/a", 400),
        ("/healthz", 404),
    ],
)
def test_sub_path_does_not_bypass_path_rules(proxy: Proxy, path: str, status: int) -> None:
    with proxy.send(f"GET {path} HTTP/1.1\r\nHost: x\r\n\r\n") as connection:
        assert status_of(connection) == status


def test_service_calls_keep_their_encoding_and_stay_out_of_the_log(proxy: Proxy) -> None:
    with proxy.client("app") as client:
        unknown = client.get("/v1/services/housing/none/private-person")
        encoded = client.get("/v1/services/housing%2Fnone/private-person")
    assert "must begin with" in encoded.text and "must begin with" not in unknown.text
    wait_for(lambda: encoded.headers["X-Request-ID"] in proxy.access_log.read_text(), "the log")
    assert "private-person" not in proxy.access_log.read_text()


@pytest.mark.parametrize("method", ["GET", "HEAD", "OPTIONS"])
@pytest.mark.parametrize("rest", ["HTTP/1.0", "HTTP/1.1\r\nHost: 10.1.2.3:99", "HTTP/1.1\r\nHost:"])
def test_health_checks_need_no_particular_host(proxy: Proxy, method: str, rest: str) -> None:
    for path in ("/healthz", "/readyz"):
        assert send_directly(proxy, f"{method} {path} {rest}\r\n\r\n").status == 200


def test_head_and_options(proxy: Proxy) -> None:
    headers = {"Authorization": f"Bearer {proxy.node.tokens['auditor']}"}
    with httpx2.Client(
        base_url=proxy.node.url, headers=headers, trust_env=False, timeout=60
    ) as client:
        for path in ("/", "/console", "/verify", "/docs", "/checkpoint", "/v1/datasets", "/v1/x"):
            head, get = client.head(path), client.get(path)
            assert (head.status_code, list(head.headers)) == (get.status_code, list(get.headers))
            assert get.headers["Cache-Control"] == "no-store"
        # More than a token's quota of streams, so each must have ended.
        assert {client.head("/v1/events").status_code for _ in range(60)} == {200}
        for path in ("/v1/grants", "/console"):
            for method, status in (("OPTIONS", 200), ("PATCH", 405)):
                response = client.request(method, path)
                assert response.status_code == status
                assert set(response.headers["Allow"].split(", ")) == {"GET", "HEAD", "POST"}


def test_body_is_requested_only_after_authentication(proxy: Proxy) -> None:
    request = "POST /v1/grants HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\nContent-Length: 9\r\n"
    for token, status in (("unknown", b"401"), (proxy.node.tokens["app"], b"100")):
        with socket.create_connection((proxy.node.host, proxy.node.http_port), 30) as connection:
            connection.sendall(f"{request}Authorization: Bearer {token}\r\n\r\n".encode())
            assert connection.recv(12).endswith(status)


def test_haproxy_passes_on_the_public_url(proxy: Proxy, tmp_path: Path) -> None:
    balancer = replace(proxy, port=free_ports(1)[0], access_log=tmp_path / "access.log")
    forged = {"X-Forwarded-Host": "forged.example"}
    with run_haproxy(balancer, proxy.node), balancer.client() as client:
        assert f"{balancer.url}/v1/openapi.json" in client.get("/catalogue", headers=forged).text


def test_draining_node_is_unready_and_closes_connections(proxy: Proxy) -> None:
    def set_maintenance(state: str) -> None:
        config_file = str(proxy.node.folder / "node.toml")
        run(
            build_command(
                "concordat-node", "maintenance", state, "--force", "--config", config_file
            )
        )

    set_maintenance("on")
    try:
        response = send_directly(proxy, "GET /readyz HTTP/1.1\r\nHost: x\r\n\r\n")
        assert (response.status, response.headers["Retry-After"]) == (503, "1")
        assert response.headers["Connection"] == "close"
    finally:
        set_maintenance("off")
