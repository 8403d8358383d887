"""Checks the identity providers of the console and of My data, and this node's logins there."""

import asyncio
import contextlib
import secrets
from typing import NamedTuple
from urllib.parse import urlencode

from contracts.consortium import get_setting
from contracts.issuers import Issuer
from contracts.state import View
from node.admin.offline_state import read_stored_state
from node.config import Config
from node.errors import ConfigInvalid, NodeError
from node.outbound.http import Outgoing
from node.privacy.oidc.issuer_client import (
    IssuerRefusal,
    IssuerUnavailable,
    discover,
    request_token,
)
from node.privacy.oidc.issuer_keys import IssuerKeys, list_issuer_urls, list_portal_issuers
from node.web.health.checks import HealthCheck, check_issuers, check_portal_issuer

_PUBLIC_CLIENT_REMEDY = (
    "No secret was sent. Register the portal there as a public client with this ID, or set "
    "console.my_data_issuer and console.my_data_secret_file for this issuer."
)


class _Client(NamedTuple):
    """An OAuth client of this node. `secret_setting` is None where it has no secret."""

    issuer: str
    client_id: str
    secret_setting: str | None
    home: str


def check_identity_providers(config: Config) -> list[HealthCheck]:
    """Fetch the signing keys of every provider that the node relies on, and test its logins.

    A client secret is sent only to the issuer that the configuration names for it.
    """

    def read(view: View) -> tuple[list[str], tuple[Issuer, ...], int]:
        rules = get_setting(view, "rules")
        return list_issuer_urls(config, view), list_portal_issuers(config, view), rules

    stored = None
    with contextlib.suppress(NodeError):
        stored = read_stored_state(config, read)
    urls, portal_issuers, rules = stored or (list_issuer_urls(config, None), (), 1)
    # Under rules 1, no issuer can state a level.
    unchecked = [
        _warn_of_level(each) for each in portal_issuers if rules >= 2 and not each.states_level
    ]
    console = config.console
    if not (console.enabled and console.public_url):
        return [*asyncio.run(_check(config, urls, [])), *unchecked]
    clients = []
    checks = check_portal_issuer(config, portal_issuers)
    if not checks:
        for issuer in portal_issuers:
            has_secret = console.my_data_secret_file and issuer.url == console.my_data_issuer
            setting = "console.my_data_secret_file" if has_secret else None
            clients.append(_Client(issuer.url, issuer.client_id, setting, "/my-data"))
    if console.issuer:
        setting = "console.client_secret_file"
        clients.append(_Client(console.issuer, console.client_id, setting, "/console"))
    return [*asyncio.run(_check(config, urls, clients)), *checks, *unchecked]


def _warn_of_level(issuer: Issuer) -> HealthCheck:
    text = f"no node checks how strongly a person has signed in at {issuer.url}"
    remedy = (
        "Add `acr_values` or `provider_enforces_level` to its description, and propose it again "
        "with `concordat consortium propose add-issuer`. Consents stay in force."
    )
    return HealthCheck("sign-in", "warning", text, remedy)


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
        secret = config.read_secret(client.secret_setting) if client.secret_setting else ""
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
                if client.secret_setting is None:
                    remedy = _PUBLIC_CLIENT_REMEDY
                text = f"{client.issuer} rejects {subject}"
                return HealthCheck("sign-in", "failed", text, remedy)
        if not (isinstance(error, IssuerRefusal) and error.code == "invalid_grant"):
            text = f"{subject} cannot be tested at {client.issuer}: {reason}"
            remedy = error.remedy or "Try to sign in. If that fails, check the provider's log."
            return HealthCheck("sign-in", "warning", text, remedy)
    return HealthCheck("sign-in", "ok", f"{client.issuer} does not reject {subject}")
