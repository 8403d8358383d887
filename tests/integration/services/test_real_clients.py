"""Requests of ordinary clients reach a service as they would without the nodes."""

import gzip
import json
import zlib
from collections.abc import Iterator
from itertools import count
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, urlsplit

import httpx2
import pytest
from support.service_gateway import APPLICATION_TOKEN, PROVIDER, Gateway, run_gateway
from support.services import Received, RegistryService, Reply, registry_service

from contracts.services import OPERATIONS_MAX
from integration.services.sample_servers import operation, parameter, record

pytestmark = pytest.mark.slow

PATHS = {
    "/raw/{file}": {"get": operation("raw", {}, parameter("file", "path"))},
    "/raw/{file}/owner": {"get": operation("owner", {}, parameter("file", "path"))},
    "/check": {"post": operation("check", {}, body=record("a"))},
}
GZIP = {"Content-Type": "application/json", "Content-Encoding": "gzip"}

_service_numbers = count(1)


class Provider:
    """A server whose APIs the registry publishes."""

    def __init__(self, gateway: Gateway, server: RegistryService, directory: Path) -> None:
        self.gateway, self.server, self.directory = gateway, server, directory

    def publish(self, paths: dict[str, Any], *options: str, base_path: str = "/api") -> str:
        """Publish an API that is not about people, and return the service's name."""
        name = f"api-{next(_service_numbers)}"
        file = self.directory / f"{name}.json"
        document = {"openapi": "3.1.0", "servers": [{"url": base_path}], "paths": paths}
        file.write_text(json.dumps(document))
        url = self.server.url.removesuffix("/api") + base_path
        self.gateway.publish(name, file, url, *options, personal=False)
        return name

    def call(self, name: str, method: str, target: str, **options: Any) -> httpx2.Response:
        options.setdefault("auth", ("", APPLICATION_TOKEN))
        url = self.gateway.get_base_url(name) + target
        return httpx2.request(method, url, timeout=60, **options)


@pytest.fixture(scope="module")
def provider(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Provider]:
    with run_gateway(tmp_path_factory.mktemp("gateway")) as gateway, registry_service() as server:
        yield Provider(gateway, server, tmp_path_factory.mktemp("descriptions"))


@pytest.fixture(autouse=True)
def echo_target(provider: Provider) -> None:
    provider.server.respond = lambda request: Reply({"target": request.target})
    provider.server.received.clear()


@pytest.fixture(scope="module")
def files(provider: Provider) -> str:
    name = provider.publish(PATHS, "--omit=owner")
    provider.gateway.grant(name, ["raw", "check"])
    return name


def test_largest_api_has_one_base_url(provider: Provider) -> None:
    names = [f"thing{number}" for number in range(OPERATIONS_MAX)]
    name = provider.publish({f"/{each}": {"get": operation(each, {})} for each in names})
    for each in (names[0], names[-1]):
        provider.gateway.grant(name, [each])
        assert provider.call(name, "GET", f"/{each}").json() == {"target": f"/api/{each}"}
    assert provider.call(name, "GET", f"/{names[1]}").status_code == 403
    with pytest.raises(AssertionError, match=r"several\s+grants"):
        provider.gateway.grant(name, names)


@pytest.mark.parametrize("prefix", ["", "/api"])
def test_client_may_add_the_base_path_and_gets_links_in_its_form(
    provider: Provider, files: str, prefix: str
) -> None:
    provider.server.respond = lambda _: Reply({"url": f"{provider.server.url}/raw/b"})
    response = provider.call(files, "GET", f"{prefix}/raw/a")
    assert [each.target for each in provider.server.received] == ["/api/raw/a"]
    assert response.json() == {"url": f"{provider.gateway.get_base_url(files)}{prefix}/raw/b"}


def test_token_may_have_the_scheme_token(provider: Provider, files: str) -> None:
    headers = {"Authorization": f"token {APPLICATION_TOKEN}"}
    assert provider.call(files, "GET", "/raw/a", auth=None, headers=headers).status_code == 200


def test_slashes_pass_once_declared_but_reach_no_unpublished_path(
    provider: Provider, files: str
) -> None:
    statuses = {"/raw/docs/b.txt": 404, "/raw/2026%2F42": 400, "/raw/Form%20%231.txt": 400}
    for path, status in statuses.items():
        refused = provider.call(files, "GET", path)
        assert refused.status_code == status and "--operation raw --slashes" in refused.text
    provider.gateway.run(PROVIDER, "dataset", "declare", files, "--operation=raw", "--slashes")
    for path in statuses:
        assert provider.call(files, "GET", path).json() == {"target": f"/api{path}"}
    assert provider.call(files, "GET", "/raw/docs/owner").status_code == 404


@pytest.mark.parametrize("length", [1, 3_000_000])
def test_gzip_body_is_forwarded_decompressed(provider: Provider, files: str, length: int) -> None:
    body = json.dumps({"a": "b" * length}).encode()
    headers = GZIP | {"Content-MD5": "of-the-compressed-bytes"}
    response = provider.call(files, "POST", "/check", content=gzip.compress(body), headers=headers)
    [received] = provider.server.received
    assert received.body == body
    assert received.headers.keys().isdisjoint({"content-encoding", "content-md5"})
    assert "content-md5" in response.headers["concordat-dropped-headers"]


@pytest.mark.parametrize(
    ("body", "encoding", "status"),
    [
        pytest.param(gzip.compress(bytes(17 * 2**20)), "gzip", 413, id="too large"),
        pytest.param(gzip.compress(b'{"_method":"DELETE"}'), "gzip", 400, id="override"),
        pytest.param(gzip.compress(b"{}")[:-4], "gzip", 400, id="truncated"),
        pytest.param(gzip.compress(b"{}") + b"x", "gzip", 400, id="trailing data"),
        pytest.param(b"{}", "gzip", 400, id="not compressed"),
        pytest.param(gzip.compress(gzip.compress(b"{}")), "gzip, gzip", 400, id="twice"),
        pytest.param(zlib.compress(b"{}"), "deflate", 400, id="deflate"),
    ],
)
def test_invalid_compressed_body_is_refused(
    provider: Provider, files: str, body: bytes, encoding: str, status: int
) -> None:
    headers = GZIP | {"Content-Encoding": encoding}
    response = provider.call(files, "POST", "/check", content=body, headers=headers)
    assert (response.status_code, provider.server.received) == (status, [])


@pytest.mark.parametrize(
    "headers",
    [
        {"Content-Type": "application/json", "Content-Encoding": "UTF-8"},
        {"Content-Type": "text/xml"},
    ],
)
def test_mislabelled_json_is_forwarded(
    provider: Provider, files: str, headers: dict[str, str]
) -> None:
    provider.call(files, "POST", "/check", content=b"{}", headers=headers).raise_for_status()
    assert [each.body for each in provider.server.received] == [b"{}"]


@pytest.mark.parametrize("adds_base_path", [False, True])
def test_links_between_two_apis_work_in_both_directions(
    provider: Provider, adds_base_path: bool
) -> None:
    catalogue_path, cases_path = f"/catalogue-{adds_base_path}", f"/cases-{adds_base_path}"
    case_type = provider.server.url.removesuffix("/api") + f"{catalogue_path}/types/7"

    def respond(request: Received) -> Reply:
        if request.target.startswith(catalogue_path):
            return Reply({"url": case_type})
        is_match = parse_qs(urlsplit(request.target).query)["type"] == [case_type]
        return Reply([{"type": case_type}] if is_match else [])

    provider.server.respond = respond
    types = {"/types/{id}": {"get": operation("read", {}, parameter("id", "path"))}}
    catalogue = provider.publish(types, base_path=catalogue_path)
    listing = {"/list": {"get": operation("read", {}, parameter("type"))}}
    cases = provider.publish(listing, base_path=cases_path)
    for name in (catalogue, cases):
        provider.gateway.grant(name, ["read"])

    link = provider.call(catalogue, "GET", catalogue_path * adds_base_path + "/types/7").json()
    assert link["url"].startswith(provider.gateway.get_base_url(catalogue))
    target = cases_path * adds_base_path + "/list"
    found = provider.call(cases, "GET", target, params={"type": link["url"]})
    assert found.json() == [{"type": link["url"]}]
