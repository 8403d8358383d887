"""Derives the terms of a consent from its grant, in the same way at the portal and the provider."""

from contracts.consents import ConsentTerms, get_consent_grant
from contracts.grants import Grant, find_closure_refusal
from contracts.refusals import Refusal
from ledger.codec import restrict_to_rules
from ledger.timestamps import format_time
from node.gateway.exchange.errors import ExchangeRefused, raise_if_refused
from node.replication.runtime.node import Node


def require_consent_grant(node: Node, grant_id: bytes) -> Grant:
    """Return a grant to which people can consent now, or raise ExchangeRefused."""
    view = node.executed_view()
    grant = get_consent_grant(view, grant_id, time_ms=node.ledger_clock.now_ms())
    if isinstance(grant, Refusal):
        raise ExchangeRefused(grant.code, grant.detail)
    raise_if_refused(find_closure_refusal(view, grant))
    return grant


def derive_terms(
    node: Node, grant: Grant, consent_id: bytes, blinding: bytes, until_ms: int | None
) -> ConsentTerms:
    """Return the terms for a grant's current version. They end with the grant at the latest.

    Raises:
        ExchangeRefused: `until_ms` is in the past.
    """
    request = grant.request
    if until_ms is not None and until_ms <= node.ledger_clock.now_ms():
        raise ExchangeRefused("invalid-validity", f"{format_time(until_ms)} is in the past")
    valid_until_ms = request.valid_until_ms
    if until_ms is not None:
        valid_until_ms = min(valid_until_ms, until_ms)
    terms = ConsentTerms(
        consent_id=consent_id,
        grant_id=grant.grant_id,
        grant_version=grant.version,
        fields=request.revealed_fields,
        purpose=request.purpose,
        description=request.description,
        valid_until_ms=valid_until_ms,
        blinding=blinding,
    )
    return restrict_to_rules(terms, node.rules)  # other nodes recompute their commitment


def compute_nonce(node: Node, terms: ConsentTerms) -> str:
    """Return the `nonce` with which a person signs in to consent to the terms."""
    return terms.commit(node.first_ledger_id).hex()
