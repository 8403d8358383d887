"""`http`: proxy selection, proxy authentication and private CAs."""

import asyncio
import base64
import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import httpx2
import pytest
from city.town.issuer import write_certificate
from support.forward_proxy import forward_proxy
from support.ports import free_ports
from system.browser.openid_server import openid_provider

from node.config import OutgoingSection, load_config, load_hosted_config
from node.errors import ConfigInvalid
from node.outbound.http import Outgoing


def select(url: str, environment: dict[str, str] | None = None, **settings: str) -> str | None:
    outgoing = Outgoing(OutgoingSection(**settings), environment=environment)
    proxy = outgoing.select_proxy(httpx2.URL(url))
    return proxy and proxy.url.host


@pytest.mark.parametrize(
    ("no_proxy", "url", "is_direct"),
    [
        ("", "https://localhost:8443", True),
        ("", "http://[::1]", True),
        ("", "https://id.example", False),
        ("*", "https://id.example", True),
        ("a.test, City.example", "https://id.city.example", True),
        (".city.example", "https://city.example", True),
        ("city.example", "https://velocity.example", False),
        ("id.example:443", "https://id.example", True),
        ("id.example:8443", "https://id.example", False),
        ("10.0.0.0/8", "http://10.1.2.3", True),
        ("10.0.0.0/8", "http://11.1.2.3", False),
    ],
)
def test_no_proxy_list(no_proxy: str, url: str, is_direct: bool) -> None:
    assert (select(url, proxy="http://proxy:3128", no_proxy=no_proxy) is None) == is_direct


def test_environment_fills_empty_settings_only() -> None:
    environment = {"HTTPS_PROXY": "http://u:p@secure:1", "http_proxy": "plain:2", "NO_PROXY": "b"}
    assert select("https://a", environment) == "secure"
    assert select("http://a", environment) == "plain"
    assert select("https://b", environment) is None
    assert select("https://b", environment, no_proxy="c") == "secure"
    assert select("https://a", environment, proxy="http://own:3") == "own"
    assert select("https://a", environment, proxy="none") is None


def test_invalid_proxy_is_reported_without_its_password() -> None:
    with pytest.raises(ConfigInvalid, match="HTTPS_PROXY is not the URL") as refused:
        select("https://a", {"HTTPS_PROXY": "socks5://u:hunter2@proxy"})
    assert "hunter2" not in str(refused.value)


def test_unusable_ca_file_is_reported() -> None:
    with pytest.raises(ConfigInvalid, match=r"outgoing\.ca_file.*no PEM certificate"):
        Outgoing(OutgoingSection(ca_file=__file__))


def test_hosted_department_uses_the_settings_of_its_host(tmp_path: Path) -> None:
    (tmp_path / "bus").mkdir()
    (tmp_path / "bus" / "node.toml").write_text('[node]\ndepartment = "bus"\n')
    (tmp_path / "node.toml").write_text(
        '[node]\ndepartment = "it"\n[outgoing]\nca_file = "ca.pem"\n'
        '[hosted_departments]\nbus = "bus"\n'
    )
    hosted = load_hosted_config(load_config(tmp_path / "node.toml"), "bus")
    assert hosted.base / hosted.outgoing.ca_file == tmp_path / "ca.pem"


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[int, Path]]:
    """Run an HTTPS server, and yield its port and its self-signed certificate."""
    certificate, (port,) = tmp_path_factory.mktemp("tls") / "ca.pem", free_ports(1)
    write_certificate(certificate)
    with openid_provider(port, "", certificate):
        yield port, certificate


def get_blocking(outgoing: Outgoing, url: str) -> int:
    with outgoing.create_client(headers={}) as http:
        http.set_deadline(time.monotonic() + 60)
        return http.get(url).status_code


def get_async(outgoing: Outgoing, url: str) -> int:
    async def get() -> int:
        async with outgoing.create_async_client() as http:
            return (await http.get(url)).status_code

    return asyncio.run(get())


@pytest.mark.parametrize("is_async", [False, True])
def test_clients_use_the_proxy_its_password_and_the_private_ca(
    is_async: bool, server: tuple[int, Path], tmp_path: Path
) -> None:
    get, (port, certificate) = get_async if is_async else get_blocking, server
    (tmp_path / "password").touch(0o600)
    (tmp_path / "password").write_text("p@ss\n")
    url = "https://localhost:1/keys"  # only the proxy knows the real port
    with forward_proxy(port) as proxy:
        settings = OutgoingSection(proxy.url, "other.example", "node", "password", str(certificate))
        assert get(Outgoing(settings, base=tmp_path), url) == 200
        [request] = proxy.requests
        assert request.startswith(b"CONNECT localhost:1 ")
        assert base64.b64encode(b"node:p@ss") in request
        with pytest.raises(httpx2.ConnectError, match="CERTIFICATE_VERIFY_FAILED"):
            get(Outgoing(replace(settings, ca_file=""), base=tmp_path), url)
