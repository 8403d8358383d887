"""Checks of the external systems that a configuration names, other than sources.

Each check blocks, returns nothing if its system is not configured, and changes nothing there. To
add one, write a function and list it in `EXTERNAL_CHECKS`.
"""

import asyncio
import re
import socket
from collections.abc import Callable, Iterable
from dataclasses import replace
from functools import partial
from typing import NamedTuple

import httpx2

from common.connection_faults import diagnose
from ledger.checkpoints import Checkpoint, origin
from ledger.notes import Note, NoteSignature
from ledger.timestamps import format_date
from ledger.witnesses import AddCheckpoint
from node.admin.doctor.identity_providers import check_identity_providers
from node.admin.server.tracing import check_collector
from node.config import Config
from node.errors import NodeError
from node.outbound.http import Outgoing
from node.outbound.mail import check_server
from node.outbound.probe import REQUEST_TIMEOUT_S, probe
from node.replication.credentials.identity import is_hosted, load_genesis, load_identity
from node.system.threads import run_in_daemon_thread
from node.system.trusted_time import system_time_ms
from node.web.health.checks import HealthCheck, failed_check
from node.web.health.public_url import check_served_certificate
from node.web.health.runtime_checks import NODE_HEADER

_URL_LOGIN = re.compile(r"://[^/\s]*@")
"""The user name and password in a URL, which are never printed."""


class ExternalCheck(NamedTuple):
    """The check of one kind of external system.

    Attributes:
        name: Name under which an exception or a timeout of `run` is reported.
        per_department: Whether it also runs on the configuration of each hosted department.
        before_start: Whether `concordat-node check` runs it too, and not only `doctor`.
    """

    name: str
    run: Callable[[Config], list[HealthCheck]]
    per_department: bool = False
    before_start: bool = False


def _check_mail(config: Config) -> list[HealthCheck]:
    """Check that the mail server accepts all recipients, without sending email."""
    if not config.mail.server:
        return []
    try:
        check_server(config)
    except NodeError as error:
        return [replace(failed_check("mail", error), state="warning")]
    return [HealthCheck("mail", "ok", f"{config.mail.server} accepts email for all recipients")]


def _check_proxies(config: Config) -> list[HealthCheck]:
    """Connect to each forward proxy. The checks that go through it test its credentials."""
    checks = []
    for proxy in {str(proxy.url): proxy for proxy in Outgoing.from_config(config).proxies}.values():
        host = proxy.url.host
        port = proxy.url.port or (443 if proxy.ssl_context else 80)
        try:
            with socket.create_connection((host, port), REQUEST_TIMEOUT_S) as connection:
                if proxy.ssl_context:
                    proxy.ssl_context.wrap_socket(connection, server_hostname=host).close()
        except (OSError, UnicodeError) as error:
            origin = "It is set in outgoing.proxy, http_proxy or https_proxy."
            remedy = f"{diagnose(error).remedy} {origin}".strip()
            text = f"{host}:{port} cannot be reached: {error}"
            checks.append(HealthCheck("proxy", "warning", text, remedy))
        else:
            checks.append(HealthCheck("proxy", "ok", f"{host}:{port} accepts connections"))
    return checks


def _check_witnesses(config: Config) -> list[HealthCheck]:
    """Send each witness a checkpoint of this ledger with an invalid signature.

    It responds with 404 if it does not know the ledger, and otherwise 403 (c2sp.org/tlog-witness).
    """

    def check(url: str) -> HealthCheck:
        ledger_id = load_genesis(config.path(config.node.genesis)).ledger_id
        signature = NoteSignature(origin(ledger_id), bytes(4), bytes(64))
        note = Note(Checkpoint(ledger_id, 1, 1, bytes(32)).body(), (signature,))
        body = AddCheckpoint(0, (), note).to_bytes()
        status = probe(Outgoing.from_config(config), f"{url}/add-checkpoint", body).status
        if status == 403:
            return HealthCheck("witnesses", "ok", f"{url} responds")
        remedy = (
            "Check its URL in [witnesses], and ask its operator whether it has this node's key."
        )
        problem = "does not know this ledger, or is no witness" if status == 404 else "is failing"
        return HealthCheck("witnesses", "warning", f"{url} {problem} (status {status})", remedy)

    return _check_urls("witnesses", config.witnesses, check)


def _check_public_url(config: Config) -> list[HealthCheck]:
    """Check that `console.public_url` leads to this department, and when its certificate ends."""

    def check(url: str) -> HealthCheck:
        department = None if is_hosted(config) else config.node.department
        return _check_console(config, "public-url", url, department, "console.public_url")

    url = config.console.base_url
    return _check_urls("public-url", [url] if url else [], check)


def _check_other_consoles(config: Config) -> list[HealthCheck]:
    """Check that the URLs in `[consoles]` lead to this ledger. A department may be hosted."""
    check = partial(_check_console, config, "consoles", department=None, setting="[consoles]")
    return _check_urls("consoles", config.consoles.values(), check)


def _check_console(
    config: Config, name: str, url: str, department: str | None, setting: str
) -> HealthCheck:
    """Check which node serves a URL. If `department` is None, any node of this ledger will do."""
    ledger_id = load_genesis(config.path(config.node.genesis)).ledger_id.hex()
    response = probe(Outgoing.from_config(config), f"{url}/healthz")
    ledger, _, owner = response.headers.get(NODE_HEADER, "").partition("/")
    if ledger != ledger_id or department not in (None, owner):
        found = "a node of another ledger"
        if ledger == ledger_id:
            found = f"a node of {owner[:64]}, not of {department}"
        elif not ledger:
            found = f"no running node (/healthz returned status {response.status})"
        remedy = f"Check {setting}, its DNS record, and where its reverse proxy forwards requests."
        return HealthCheck(name, "warning", f"{url} leads to {found}", remedy)
    text = f"{url} leads to a node of {owner[:64]}"
    if response.certificate_expires_ms is not None:
        expires_ms = response.certificate_expires_ms
        check = check_served_certificate(
            name, url, expires_ms=expires_ms, now_ms=system_time_ms(), zone=config.console.zone
        )
        if check.state != "ok":
            return check
        text += f"; its certificate expires on {format_date(expires_ms, config.console.zone)}"
    return HealthCheck(name, "ok", text)


def _check_urls(
    name: str, urls: Iterable[str], check: Callable[[str], HealthCheck]
) -> list[HealthCheck]:
    """Check URLs in parallel, and turn a failed request into a warning."""

    async def run(url: str) -> HealthCheck:
        try:
            return await run_in_daemon_thread(check, url)
        except (httpx2.HTTPError, httpx2.InvalidURL, UnicodeError) as error:
            remedy = diagnose(error).remedy
            return HealthCheck(name, "warning", f"{url} cannot be reached: {error}", remedy)

    async def run_all() -> list[HealthCheck]:
        return await asyncio.gather(*map(run, urls))

    return [
        replace(result, text=_URL_LOGIN.sub("://", result.text))
        for result in asyncio.run(run_all())
    ]


def _check_hsm(config: Config) -> list[HealthCheck]:
    """Log in to the PKCS#11 token, at most once, and sign a test message with each key."""
    try:
        signers = load_identity(config.path(config.node.keys)).token_signers
    except NodeError:
        return []  # the `keys` check reports this
    for signer in signers:
        signer.probe()
        if signer.failure is not None:
            return [failed_check("hsm", signer.failure)]
    return [HealthCheck("hsm", "ok", f"the token {signers[0].uri.token} signs")] if signers else []


EXTERNAL_CHECKS = (
    ExternalCheck("hsm", _check_hsm, per_department=True),
    ExternalCheck("mail", _check_mail, per_department=True, before_start=True),
    ExternalCheck("proxy", _check_proxies),
    ExternalCheck("issuers", check_identity_providers),
    ExternalCheck("witnesses", _check_witnesses),
    ExternalCheck("public-url", _check_public_url, per_department=True),
    ExternalCheck("consoles", _check_other_consoles),
    ExternalCheck("tracing", lambda _: check_collector()),
)
