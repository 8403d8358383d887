"""HTTPS with a certificate issued by a city's private certificate authority (CA)."""

import asyncio
import contextlib
import json
import os
import socket
import ssl
import subprocess
from collections.abc import Iterator
from pathlib import Path
from threading import Thread

import httpx2
import pytest
from click.testing import CliRunner
from concordat_client import AsyncClient, Client, ConcordatError
from support.cluster import Cluster, Department, build_command
from support.forward_proxy import forward_proxy
from support.in_process_cluster import bootstrap_cluster
from support.private_ca import issue_certificates
from support.write_load import wait_for

from cli.main import main
from common.ca_bundle import get_tls_remedy

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Department]:
    cluster = Cluster(tmp_path_factory.mktemp("city"), {"housing": "Housing Bureau"})
    try:
        bootstrap_cluster(cluster)
        made = cluster["housing"]
        issue_certificates(made.folder)
        path = made.folder / "node.toml"
        files = '[http]\ntls_certificate = "apps.pem"\ntls_key = "apps.key"\n'
        path.write_text(path.read_text().replace("[http]\n", files, 1))
        made.start()
        log = made.folder / "node.log"
        wait_for(lambda: "ready https" in log.read_text(), "the node to listen")
        yield made
    finally:
        cluster.close()


def run_cli(node: Department, *arguments: str, **settings: str) -> tuple[int, str]:
    """Run `concordat` with these environment variables, and return its exit code and output."""
    environment = {name: text for name, text in os.environ.items() if "SSL_CERT" not in name}
    done = subprocess.run(
        build_command("concordat", *arguments, "--token", node.tokens["auditor"]),
        env=environment | settings,
        capture_output=True,
        text=True,
        check=False,
    )
    return done.returncode, done.stdout + done.stderr


@pytest.mark.parametrize("command", ["status", "audit"])
def test_cli_accepts_private_ca_and_explains_how_to_configure_it(
    node: Department, command: str
) -> None:
    url = node.url.replace("http:", "https:")
    genesis = str(node.folder / "genesis.json")
    words = {
        "status": ("node", "status", "--url", url),
        "audit": ("audit", "verify", url, "--genesis", genesis),
    }[command]
    city = str(node.folder / "city.pem")
    code, text = run_cli(node, *words)
    assert code != 0 and "--ca FILE" in text
    code, text = run_cli(node, *words, SSL_CERT_FILE=genesis)
    assert code != 0 and f"{genesis} contains no CA certificate" in text
    for code, text in (
        run_cli(node, *words, "--ca", city),
        run_cli(node, *words, SSL_CERT_FILE=city),
    ):
        assert code == 0, text


@pytest.mark.parametrize("command", ["node status", "audit verify", "exchange export"])
def test_cli_reaches_node_through_proxy(node: Department, command: str, tmp_path: Path) -> None:
    url = "https://127.0.0.1:1"  # only the proxy knows the node's port
    arguments = {
        "node status": ("--url", url),
        "audit verify": (url, "--genesis", str(node.folder / "genesis.json"), "--no-state"),
        "exchange export": ("5b88aa01", "--url", url, "--case=1", f"-o{tmp_path}/rows.csv"),
    }[command]
    words = [*command.split(), *arguments, "--token", node.tokens["auditor"], "--format=json"]
    with forward_proxy(int(node.url.rpartition(":")[2])) as proxy:
        city = str(node.folder / "city.pem")
        environment = {"https_proxy": proxy.url, "no_proxy": "", "SSL_CERT_FILE": city}
        result = json.loads(CliRunner().invoke(main, words, env=environment).stdout)
    assert proxy.requests[0].startswith(b"CONNECT 127.0.0.1:1 ")
    if command == "exchange export":
        assert result["error"]["code"] == "wrong-role", "the node itself refuses an auditor"
    else:
        assert "error" not in result


def test_python_client_accepts_private_ca_and_explains_how_to_configure_it(
    node: Department, monkeypatch: pytest.MonkeyPatch
) -> None:
    url, token = node.url.replace("http:", "https:"), node.tokens["auditor"]

    def list_blocking() -> list[object]:
        with Client(url, token) as client:
            return list(client.list_datasets())

    async def list_async() -> list[object]:
        async with AsyncClient(url, token) as client:
            return [dataset async for dataset in client.list_datasets()]

    for list_datasets in (list_blocking, lambda: asyncio.run(list_async())):
        monkeypatch.delenv("SSL_CERT_FILE", raising=False)
        with pytest.raises(ConcordatError, match=r"certificate was rejected.*SSL_CERT_FILE"):
            list_datasets()
        monkeypatch.setenv("SSL_CERT_FILE", str(node.folder / "genesis.json"))
        with pytest.raises(ConcordatError, match="No CA certificate"):
            list_datasets()
        monkeypatch.setenv("SSL_CERT_FILE", str(node.folder / "city.pem"))
        assert list_datasets() == []


@pytest.mark.parametrize(
    ("host", "days", "remedy"),
    [
        ("localhost", (-1, 30), "host name from the node's certificate"),
        ("127.0.0.1", (-3, -1), "must renew http.tls_certificate"),
        ("127.0.0.1", (1, 3), "contact the node's operator"),
    ],
)
def test_each_certificate_error_has_specific_remedy(
    tmp_path: Path, host: str, days: tuple[int, int], remedy: str
) -> None:
    issue_certificates(tmp_path, days)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(tmp_path / "apps.pem", tmp_path / "apps.key")
    with socket.create_server(("127.0.0.1", 0)) as listening:

        def answer() -> None:
            with contextlib.suppress(OSError), listening.accept()[0] as taken:
                context.wrap_socket(taken, server_side=True)

        answering = Thread(target=answer)
        answering.start()
        url = f"https://{host}:{listening.getsockname()[1]}"
        verify = ssl.create_default_context(cafile=str(tmp_path / "city.pem"))
        with pytest.raises(httpx2.ConnectError) as raised, httpx2.Client(verify=verify) as http:
            http.get(url)
        answering.join()
    assert remedy in (get_tls_remedy(raised.value) or "")
