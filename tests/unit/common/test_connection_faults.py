"""Every client names the cause of a failed connection, and gives no advice if it is unknown."""

import asyncio
import socket
import ssl
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple
from unittest.mock import Mock

import httpx2
import pytest
from support.json_api import Reply, json_api, read
from support.private_ca import issue_certificates

from cli.client import _network_error
from node.admin.doctor.external_systems import _check_urls
from node.admin.doctor.sources import _check_service
from node.admin.server.source_monitor import find_source_errors
from node.config import MailSection
from node.errors import Unavailable
from node.gateway.exchange.provider.adapter import Adapter
from node.gateway.sources.base import SourceNotReached, SourceUnavailable
from node.gateway.sources.http import HttpDeclaration, HttpSource
from node.gateway.sources.service import ServiceDeclaration, ServiceSource
from node.outbound import mail
from node.outbound.http import Outgoing
from node.privacy.oidc.issuer_keys import IssuerKeys
from node.replication.peers.dialer import KEY_MISMATCH, explain_dial_error
from node.web.health.checks import UNKNOWN_CAUSE_REMEDY, check_issuers

WORDS = {
    "expired": "renew",
    "untrusted": "ca certificate",
    "wrong name": "host name from",
    "no TLS": "without tls",
    "unknown host": "spelling",
    "failing DNS": "dns servers",
    "refused": "running",
    "unknown": "",
}
"""Words that the advice for each fault has, and that for no other."""


class Fault(NamedTuple):
    name: str
    url: str


@pytest.fixture(params=WORDS)
def fault(request: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Fault]:
    name = request.param
    issue_certificates(tmp_path, (-3, -1) if name == "expired" else (-1, 30))
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(tmp_path / "apps.pem", tmp_path / "apps.key")
    if name == "untrusted":
        issue_certificates(tmp_path)
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "city.pem"))
    errors = {
        "unknown host": socket.gaierror(socket.EAI_NONAME, "not known"),
        "failing DNS": socket.gaierror(socket.EAI_AGAIN, "temporary failure"),
        "unknown": OSError("unheard of"),
    }
    with json_api(None if name == "no TLS" else context) as api:
        if name in errors:
            monkeypatch.setattr(socket, "getaddrinfo", Mock(side_effect=errors[name]))
        if name == "no TLS":
            monkeypatch.setattr(api, "finish_request", greet_without_tls)
        host = "localhost" if name in (*errors, "wrong name", "refused") else "127.0.0.1"
        yield Fault(name, f"https://{host}:{1 if name == 'refused' else api.server_port}")


def greet_without_tls(connection: socket.socket, _: object) -> None:
    connection.recv(65_536)
    connection.sendall(b"HTTP/1.0 400 Bad Request\r\n\r\n")


def create_table(url: str) -> HttpSource:
    return HttpSource("people", HttpDeclaration(url=url, pagination="none"))


def advise_table(url: str) -> str:
    return find_source_errors("people", create_table(url), ())[0].remedy


def advise_service(url: str) -> str:
    settings = ServiceDeclaration(url=url, description="")
    return _check_service(ServiceSource("people", settings, base=Path(), outgoing=None))[0].remedy


def advise_issuer(url: str) -> str:
    keys = IssuerKeys(Outgoing(), {})
    asyncio.run(keys.refresh(url))
    return check_issuers([keys.get_status(url)])[0].remedy


def advise_mail(url: str) -> str:
    config = Mock(mail=MailSection(server=url.removeprefix("https://"), security="tls"))
    with pytest.MonkeyPatch.context() as patch, pytest.raises(Unavailable) as raised:
        patch.setattr(Outgoing, "from_config", lambda _: Outgoing())
        mail.check_server(config)
    return raised.value.remedy


def advise_doctor(url: str) -> str:
    return _check_urls("witnesses", [url], lambda each: httpx2.get(each).json())[0].remedy


def advise_command(url: str) -> str:
    with pytest.raises(httpx2.HTTPError) as raised:
        httpx2.get(url)
    return _network_error(url, raised.value).remedy


def test_advice_fits_the_cause(fault: Fault) -> None:
    for advise in (
        advise_table,
        advise_service,
        advise_issuer,
        advise_mail,
        advise_doctor,
        advise_command,
    ):
        advice = advise(fault.url).replace(UNKNOWN_CAUSE_REMEDY, "").strip().lower()
        found = [name for name, words in WORDS.items() if words and words in advice]
        assert (found if advice else ["unknown"]) == [fault.name], advise.__name__


def test_consumer_learns_the_cause_but_not_the_host(fault: Fault) -> None:
    with pytest.raises(SourceNotReached) as raised:
        read(create_table(fault.url))
    failure = Adapter.describe_failure(Mock(), raised.value, is_reached=False)
    assert failure.code == "source-unavailable" and httpx2.URL(fault.url).host not in failure.detail
    for name in ("refused", "expired"):
        assert (name in failure.detail) == (fault.name == name)


def test_silent_dns_is_named_and_a_known_host_is_still_read(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    finished = threading.Event()

    def stay_silent(host: str, *arguments: Any, **options: Any) -> Any:
        if host == "localhost":
            finished.wait(5)
        return resolve(host, *arguments, **options)

    with json_api() as api:
        url = f"http://localhost:{api.server_port}"
        known, resolve = api.create_source(url=url), socket.getaddrinfo
        assert read(known) == []
        monkeypatch.setattr(socket, "getaddrinfo", stay_silent)
        assert read(known, timeout_s=4) == []
        with pytest.raises(SourceNotReached, match="DNS"):
            read(api.create_source(url=url), timeout_s=0.2)
        finished.set()


@pytest.mark.parametrize(("status", "has_advice"), [(401, True), (403, False), (503, False)])
def test_only_a_rejected_login_is_blamed_on_credentials(status: int, has_advice: bool) -> None:
    with json_api() as api, pytest.raises(SourceUnavailable) as raised:
        api.reply_with(Reply(status=status))
        read(api.create_source())
    assert ("credentials" in raised.value.operator_remedy) == has_advice


@pytest.mark.parametrize("fault", ["no TLS", "unknown host", "failing DNS"], indirect=True)
def test_advice_about_a_peer_fits_the_cause(fault: Fault) -> None:
    url = httpx2.URL(fault.url)
    with pytest.raises(OSError) as raised:
        ssl.get_server_certificate((url.host, url.port or 0))
    failure = explain_dial_error(raised.value)
    assert failure != KEY_MISMATCH and WORDS[fault.name] in " ".join(failure).lower()
