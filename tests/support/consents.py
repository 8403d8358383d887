"""Gives and withdraws consents at a portal."""

from typing import Any

from node.web.handlers.context import DepartmentContext
from node.web.handlers.schemas.consents import ConsentBody, ConsentTermsRequest, IdTokenBody
from node.web.http.routes import consents as routes
from support import id_tokens

BY_CONSENT: dict[str, Any] = {"legal_basis": "dpv:Consent", "modes": ("lookup",)}
TOKEN: Any = None


async def give(portal: DepartmentContext, grant_id: bytes, number: Any, **claims: Any) -> bytes:
    """Give a consent through the portal's routes, twice, and return its id."""
    await portal.node.read_barrier(timeout_s=10)
    asked = ConsentTermsRequest(grant_id=grant_id.hex())
    offer = await routes.create_consent_terms(portal, TOKEN, asked)
    id_token = id_tokens.token(number, nonce=offer.nonce, **claims)
    body = ConsentBody(terms=offer.terms, id_token=id_token)
    given = await routes.give_consent(portal, TOKEN, body)
    assert given.status == "active" and await routes.give_consent(portal, TOKEN, body) == given
    return bytes.fromhex(offer.terms.consent_id)


async def withdraw(portal: DepartmentContext, consent_id: bytes, number: Any) -> None:
    body = IdTokenBody(id_token=id_tokens.token(number))
    withdrawn = await routes.withdraw_consent(portal, TOKEN, consent_id.hex(), body)
    assert withdrawn.status == "withdrawn" and withdrawn.withdrawal_record
    assert await routes.withdraw_consent(portal, TOKEN, consent_id.hex(), body) == withdrawn
