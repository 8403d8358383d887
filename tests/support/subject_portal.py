"""Enables the data subjects' portal on a pair of nodes, and uses it as a person would."""

import asyncio

from contracts.grants import Grant
from contracts.membership import AddIssuer
from node.access_logs import portal_grants
from node.credentials.tokens import Token
from node.handlers import my_data
from node.handlers.schemas.my_data import AccessLogRequest, AccessLogView
from support import id_tokens
from support.node_pair import Pair, pass_proposal

TOKEN = Token("my-data", "portal", "", 2**62)


async def enable_portal(pair: Pair, *providers: str) -> None:
    """Add the issuer, and wait until the providers have approved the portal's grants."""
    await pass_proposal(pair, AddIssuer(id_tokens.PORTAL, id_tokens.issuer()))
    for provider in providers or ("registry",):
        while True:
            for each in (pair.provider, pair.consumer, *pair.others):
                await each.access_logs.portal_grants.reconcile()
            known = portal_grants.latest_portal_grant(pair.consumer.node, "service-desk", provider)
            if known is not None and known.status == "approved":
                break
            # yield to the nodes, because `reconcile` may return without awaiting
            await asyncio.sleep(0)


async def fetch_access_log(pair: Pair, id_token: str, **period: int) -> AccessLogView:
    """Return the access log that the portal shows for an ID token."""
    return await my_data.get_access_log(
        pair.consumer, TOKEN, AccessLogRequest(id_token=id_token, **period)
    )


def get_portal_grant(pair: Pair) -> Grant:
    found = portal_grants.latest_portal_grant(pair.consumer.node, "service-desk", "registry")
    assert found is not None
    return found
