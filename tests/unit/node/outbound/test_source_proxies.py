"""A source's plain HTTP passes through no proxy but its own."""

import base64
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from support.json_api import read
from support.services import RegistryService, Reply, registry_service

from contracts.services import Call
from node.config import OutgoingSection
from node.errors import ConfigInvalid
from node.gateway.sources.http import HttpDeclaration, HttpSource
from node.gateway.sources.service import ServiceDeclaration, ServiceSource
from node.outbound.http import Outgoing

CALL = Call("get_person", "GET", "/persons/SYN-0007", "a=%7e|b", (), "", 0, ())


@pytest.fixture
def api() -> Iterator[RegistryService]:
    with registry_service() as server:
        server.respond = answer
        yield server


@pytest.fixture
def proxy() -> Iterator[RegistryService]:
    """Answers in place of the API, and so records what a proxy would see."""
    with registry_service() as server:
        server.respond = answer
        yield server


def answer(request):
    is_token = request.target.endswith("/token")
    return Reply({"access_token": "issued", "token_type": "Bearer"} if is_token else [])


def use_both_kinds(url: str, folder: Path, outgoing: Outgoing, **settings: str) -> None:
    """Read a table, call a service, and check the service as `doctor` does."""
    (folder / "secret").touch(0o600)
    (folder / "secret").write_text("made-up")
    settings |= {"url": url, "oauth_token_url": f"{url}/token", "oauth_client_id": "node"}
    settings["oauth_client_secret_file"] = "secret"
    table = HttpDeclaration(pagination="none", **settings)
    with closing(HttpSource("people", table, base=folder, outgoing=outgoing)) as source:
        assert read(source) == []
    service = ServiceDeclaration(description="", **settings)
    with closing(ServiceSource("persons", service, base=folder, outgoing=outgoing)) as source:
        source.check_connection()
        with source.call(CALL, b"", context={}, is_write=False) as response:
            assert response.status == 200


@pytest.mark.parametrize("origin", ["setting", "http_proxy", "HTTP_PROXY"])
def test_general_proxy_sees_no_plain_http(api, proxy, tmp_path, origin):
    address = proxy.url.removesuffix("/api")
    settings = OutgoingSection(address if origin == "setting" else "", "other.example")
    use_both_kinds(api.url, tmp_path, Outgoing(settings, environment={origin: address}))
    assert (len(api.received), proxy.received) == (4, [])


def test_own_proxy_gets_whole_urls_and_only_its_own_password(api, proxy, tmp_path):
    (tmp_path / "general").touch(0o600)
    (tmp_path / "general").write_text("other")
    general = OutgoingSection("http://127.0.0.1:1", "*", "node", "general")
    own = {"proxy": proxy.url.removesuffix("/api"), "proxy_user": "registry"}
    outgoing = Outgoing(general, base=tmp_path)
    use_both_kinds(api.url, tmp_path, outgoing, **own, proxy_password_file="secret")
    paths = ("/token", "", "/token", f"{CALL.path}?{CALL.query}")
    assert [each.target for each in proxy.received] == [api.url + path for path in paths]
    login = f"Basic {base64.b64encode(b'registry:made-up').decode()}"
    assert {each.headers["proxy-authorization"] for each in proxy.received} == {login}
    assert not api.received


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"proxy": "socks5://proxy"}, "sources.people.proxy is not the URL of an HTTP proxy"),
        ({"proxy": "http://me:hunter2@proxy"}, "use proxy_user and proxy_password_file"),
        ({"proxy": "http://proxy", "proxy_user": "me"}, "set all of proxy_user, proxy_password"),
        ({"proxy_user": "me", "proxy_password_file": "secret"}, "set proxy"),
    ],
)
def test_invalid_settings_are_refused(settings, message):
    declaration = HttpDeclaration(url="http://127.0.0.1:1", pagination="none", **settings)
    with pytest.raises((ValueError, ConfigInvalid), match=message) as refused:
        HttpSource("people", declaration)
    assert "hunter2" not in str(refused.value)
