"""Checks the identity providers of the console and of My data, and this node's logins there."""

import asyncio
import contextlib
import secrets
from typing import NamedTuple
from urllib.parse import urlencode

from contracts.issuers import get_issuers
from contracts.state import View
from node.admin.offline_state import read_stored_state
from node.config import Config
from node.errors import ConfigInvalid
from node.health.checks import HealthCheck, check_issuers
from node.outbound.http import Outgoing
from node.privacy.issuer_client import IssuerRefusal, IssuerUnavailable, discover, request_token
from node.privacy.issuer_keys import IssuerKeys, list_issuer_urls
from node.replica.errors import NodeError


class _Client(NamedTuple):
    issuer: str
    client_id: str
    secret_setting: str
    home: str


def check_identity_providers(config: Config) -> list[HealthCheck]:
    """Fetch the signing keys of every provider that the node relies on, and test its logins."""

    def read(view: View | None) -> tuple[list[str], list[_Client]]:
        return list_issuer_urls(config, view), _list_clients(config, view)

    stored = None
    with contextlib.suppress(NodeError):
        stored = read_stored_state(config, read)
    return asyncio.run(_check(config, *(stored or read(None))))


def _list_clients(config: Config, view: View | None) -> list[_Client]:
    console = config.console
    clients = [
        _Client(issuer.url, portal.client_id, "console.my_data_secret_file", "/my-data")
        for issuer in (() if view is None else get_issuers(view))
        for portal in issuer.portals
        if portal.department == config.node.department
    ]
    if console.issuer:
        setting = "console.client_secret_file"
        clients.append(_Client(console.issuer, console.client_id, setting, "/console"))
    return clients if console.enabled and console.public_url else []


async def _check(config: Config, urls: list[str], clients: list[_Client]) -> list[HealthCheck]:
    outgoing = Outgoing.from_config(config)
    keys = IssuerKeys(outgoing, config.jwks_mirrors)
    await asyncio.gather(*map(keys.refresh, urls))
    logins = await asyncio.gather(
        *(
            _check_login(config, outgoing, client)
            for client in clients
            if not keys.get_status(client.issuer).error
        )
    )
    return [*check_issuers([keys.get_status(url) for url in urls]), *logins]


async def _check_login(config: Config, outgoing: Outgoing, client: _Client) -> HealthCheck:
    """Redeem a made-up code. The error shows whether the client is accepted (RFC 6749 §5.2)."""
    subject = f"the client {client.client_id} of {client.home}"
    form = {
        "grant_type": "authorization_code",
        "code": "concordat-doctor",
        "redirect_uri": f"{config.console.base_url}{client.home}/sign-in/callback",
        "code_verifier": secrets.token_urlsafe(48),
    }
    try:
        secret = config.read_secret(client.secret_setting)
        metadata = await discover(outgoing, client.issuer)
        await request_token(outgoing, metadata, client.client_id, secret, form=urlencode(form))
    except ConfigInvalid as error:
        return HealthCheck("sign-in", "failed", str(error), error.remedy)
    except IssuerUnavailable as error:
        reason = str(error)
        if isinstance(error, IssuerRefusal):  # its description may repeat the secret
            reason = f"its token endpoint returned status {error.status}"
            if error.status == 401 or error.code in ("invalid_client", "unauthorized_client"):
                remedy = f"Compare the client ID and {client.secret_setting} with the provider's."
                text = f"{client.issuer} rejects {subject}"
                return HealthCheck("sign-in", "failed", text, remedy)
        if not (isinstance(error, IssuerRefusal) and error.code == "invalid_grant"):
            text = f"{subject} cannot be tested at {client.issuer}: {reason}"
            remedy = "Try to sign in. If that fails, check [outgoing] and the provider's log."
            return HealthCheck("sign-in", "warning", text, remedy)
    return HealthCheck("sign-in", "ok", f"{client.issuer} does not reject {subject}")
