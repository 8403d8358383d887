"""Every outgoing connection treats a private CA alike, and presents its client certificate."""

import asyncio
import re
import ssl
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import httpx2
import pytest
from concordat_client import AsyncClient, Client, ConcordatError
from cryptography import x509
from support.json_api import JsonApi, json_api, read
from support.private_ca import issue_certificates
from support.smtp_server import mail_server

from audit.monitor.watcher import Watcher
from audit.sources.live_source import _transport_error, create_client
from cli.audit.watch import _create_webhook_client
from cli.client import _network_error
from common.ca_bundle import load_ca_bundle
from node.admin.doctor.external_systems import _check_proxies, _check_urls
from node.admin.doctor.sources import _check_service
from node.config import MailSection, OutgoingSection
from node.errors import Unavailable
from node.gateway.drafting.bundles import InvalidDescription, load_bundle
from node.gateway.sources.base import SourceUnavailable
from node.gateway.sources.service import ServiceDeclaration, ServiceSource
from node.outbound import mail
from node.outbound.http import Outgoing
from node.outbound.probe import probe
from node.privacy.oidc.issuer_keys import IssuerKeys
from node.web.health.checks import HealthCheck, check_issuers

ROOT = Path(__file__).parents[3]


@dataclass
class Server:
    """An HTTPS server, and the directory with the certificate of its CA."""

    api: JsonApi
    context: ssl.SSLContext
    folder: Path

    @property
    def url(self) -> str:
        return self.api.url


def create_server_context(folder: Path) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(folder / "apps.pem", folder / "apps.key")
    return context


@contextmanager
def serve(folder: Path, monkeypatch: pytest.MonkeyPatch, **options: Any) -> Iterator[Server]:
    issue_certificates(folder, **options)
    monkeypatch.setenv("SSL_CERT_FILE", str(folder / "city.pem"))
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    context = create_server_context(folder)
    with json_api(context) as api:
        yield Server(api, context, folder)


# Each of these connects to the server, and returns what the user is told about a failure.


def connect_table(server: Server, **settings: str) -> str:
    try:
        read(server.api.create_source(base=server.folder, **settings))
    except SourceUnavailable as error:
        return f"{error} {error.operator_remedy}"
    return ""


def connect_table_with_own_ca(server: Server) -> str:
    return connect_table(server, ca_file="city.pem")


def connect_service(server: Server) -> str:
    settings = ServiceDeclaration(url=server.url, description="")
    return str(_check_service(ServiceSource("people", settings, base=Path(), outgoing=None)))


def connect_issuer(server: Server) -> str:
    keys = IssuerKeys(Outgoing(OutgoingSection(ca_file="city.pem"), base=server.folder), {})
    asyncio.run(keys.refresh(server.url))
    return str(check_issuers([keys.get_status(server.url)]))


def connect_witness(server: Server) -> str:
    def check(url: str) -> HealthCheck:
        return HealthCheck("witnesses", "ok", f"status {probe(Outgoing(), url).status}")

    return str(_check_urls("witnesses", [server.url], check))


def connect_proxy(server: Server) -> str:
    return str(_check_proxies(Mock(outgoing=OutgoingSection(proxy=server.url), base=Path())))


def connect_mail(server: Server) -> str:
    with mail_server(server.context) as smtp:
        section = MailSection(server=f"127.0.0.1:{smtp.port}", sender="node@city.example")
        try:
            mail.check_server(Mock(mail=section, outgoing=OutgoingSection(), base=Path()))
        except Unavailable as error:
            return f"{error} {error.remedy}"
    return ""


def connect_command(server: Server) -> str:
    try:
        httpx2.get(server.url, verify=load_ca_bundle(server.url))
    except httpx2.HTTPError as error:
        failure = _network_error(server.url, error)
        return f"{failure} {failure.remedy}"
    return ""


def connect_auditor(server: Server) -> str:
    with create_client(server.url, "token") as http:
        try:
            http.get("/")
        except httpx2.TransportError as error:
            failure = _transport_error(http, error)
            return f"{failure} {failure.remedy}"
    return ""


def connect_webhook(server: Server) -> str:
    watcher = Mock(**{"store.list_delivered.return_value": []})
    with pytest.MonkeyPatch.context() as patch, _create_webhook_client(server.url) as http:
        patch.setattr("msgspec.to_builtins", lambda _: {})
        return Watcher.deliver(watcher, http, server.url, [Mock(id="1")])


def connect_description(server: Server) -> str:
    try:
        load_bundle(server.url)
    except InvalidDescription as error:
        return str(error)
    return ""


def connect_client(server: Server) -> str:
    with pytest.raises(ConcordatError) as raised, Client(server.url, "token") as client:
        list(client.list_datasets())  # the server is no node
    return str(raised.value)


def connect_async_client(server: Server) -> str:
    async def list_datasets() -> None:
        async with AsyncClient(server.url, "token") as client:
            await anext(client.list_datasets())

    with pytest.raises(ConcordatError) as raised:
        asyncio.run(list_datasets())
    return str(raised.value)


CONNECTIONS: list[Callable[[Server], str]] = [
    function for name, function in list(globals().items()) if name.startswith("connect_")
]


def test_every_connection_accepts_a_conforming_ca(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with serve(tmp_path, monkeypatch) as server:
        for connect in CONNECTIONS:
            calls = len(server.api.calls)
            assert "certificate" not in connect(server).lower(), connect.__name__
            assert len(server.api.calls) > calls or connect in (
                connect_mail,
                connect_proxy,
                connect_service,
            ), connect.__name__


@pytest.mark.parametrize(
    ("options", "advice"),
    [
        ({"without": x509.KeyUsage}, "keyUsage"),  # as made by a plain `openssl req -x509`
        ({"without": x509.BasicConstraints}, "basicConstraints"),
        ({"without": x509.SubjectKeyIdentifier}, "subjectKeyIdentifier"),
        ({"without": x509.AuthorityKeyIdentifier}, "authorityKeyIdentifier"),
        ({"address": "127.0.0.2"}, "host name from"),
    ],
)
def test_every_connection_says_what_a_certificate_lacks(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, options: dict[str, Any], advice: str
) -> None:
    with serve(tmp_path, monkeypatch, **options) as server:
        for connect in CONNECTIONS:
            assert advice in connect(server), connect.__name__
        assert server.api.calls == []


def test_every_connection_rejects_another_ca(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with serve(tmp_path, monkeypatch) as server:
        issue_certificates(tmp_path)
        for connect in CONNECTIONS:
            assert re.search("CA certificate|SSL_CERT_FILE", connect(server)), connect.__name__
        assert server.api.calls == []


def test_contexts_are_created_in_one_place() -> None:
    creators = {
        path.relative_to(ROOT).as_posix()
        for package in ("audit", "cli", "common", "node")
        for path in (ROOT / package).rglob("*.py")
        if re.search(r"create_default_context\(|SSLContext\(", path.read_text())
    }
    assert creators == {
        "common/tls.py",
        "node/admin/doctor/running_node.py",  # asks its own port for /healthz
        "node/outbound/http.py",  # only to validate a file
        "node/replication/peers/tls.py",  # peers are identified by their keys on the ledger
        "node/web/tls_certificate.py",  # a server
    }


@pytest.mark.parametrize("is_trusted", [True, False])
def test_client_certificate_is_presented_after_the_handshake(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_trusted: bool
) -> None:
    (tmp_path / "client").mkdir()
    issue_certificates(tmp_path / "client")
    subjects = []
    with serve(tmp_path, monkeypatch) as server:
        context = server.context
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        context.verify_mode, context.post_handshake_auth = ssl.CERT_REQUIRED, True
        if is_trusted:
            context.load_verify_locations(tmp_path / "client" / "city.pem")

        def respond(connection: ssl.SSLSocket, _: object) -> None:
            """Ask for the certificate after the request, as Apache does for one <Location>."""
            connection.recv(65_536)
            assert connection.getpeercert() is None
            connection.verify_client_post_handshake()
            connection.do_handshake()
            connection.settimeout(0.01)
            while not connection.getpeercert():
                with suppress(TimeoutError):
                    assert connection.recv(1), "the client has left"
            subjects.append(connection.getpeercert()["subject"])
            connection.sendall(b"HTTP/1.0 200 OK\r\nContent-Length: 2\r\n\r\n[]")

        monkeypatch.setattr(server.api, "finish_request", respond)
        told = connect_table(server, certificate_file="client/apps.pem", key_file="client/apps.key")
    if is_trusted:
        assert (told, subjects) == ("", [((("commonName", "Node"),),)])
    else:
        assert "client certificate" in told and subjects == []
