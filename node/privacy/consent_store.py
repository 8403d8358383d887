"""Verifies consents, keeps them in the vault, and shares them among a department's nodes."""

import asyncio
from collections.abc import AsyncIterator, Collection, Iterable, Sequence
from contextlib import suppress
from itertools import islice

import msgspec

from contracts.catalogue import normalize_identifier
from contracts.consents import Consent, get_consent
from contracts.consortium import may_act_for
from contracts.grants import Grant, get_grant
from contracts.state import View
from contracts.subject_requests import get_subject_request
from ledger.codec import encode
from ledger.errors import Malformed
from ledger.types import NodeId
from node.errors import Unavailable, describe_unavailable
from node.exchange.errors import ExchangeRefused, SignInRefused
from node.exchange.provider.authorizer import CATCH_UP_S
from node.exchange.vault import Scope, Vault
from node.peers.rpc import ResponsePart, RpcError
from node.privacy.consent_terms import compute_nonce, derive_terms, require_consent_grant
from node.privacy.consents import (
    CONSENT_FIND_METHOD,
    FETCHED_MAX,
    FOUND_CONSENTS,
    INDEX_VALUES,
    SIGNED_CONSENT,
    STORED_CONSENT,
    ConsentEntry,
    SignedConsent,
    Status,
    StoredConsent,
)
from node.privacy.department_rpc import call_department
from node.privacy.id_token import find_signing_key, verify_id_token
from node.privacy.issuer_keys import IssuerKeys
from node.privacy.lookup_rate_limiter import LookupRateLimiter
from node.runtime.node import Node
from node.system.threads import in_thread

DOCUMENT_KIND = "consent"


class ConsentStore:
    """One department's consents: those given at its portal, and those to the use of its data."""

    def __init__(self, node: Node, department: str, vault: Vault, issuer_keys: IssuerKeys) -> None:
        self._node = node
        self._department = department
        self._vault = vault
        self._issuer_keys = issuer_keys
        self._rate_limiter = LookupRateLimiter()
        self._store_lock = asyncio.Lock()

    async def serve_store(self, sender: bytes, body: bytes) -> AsyncIterator[ResponsePart]:
        """Handle the `consent-store` RPC."""
        try:
            signed = SIGNED_CONSENT.decode(body)
            if not may_act_for(self._node.executed_view(), NodeId(sender), signed.portal):
                raise RpcError("not-the-portal", f"this node does not serve {signed.portal}")
            await self._node.read_barrier(timeout_s=CATCH_UP_S)
            stored, grant = await self.verify(signed)
            if self._department not in (signed.portal, grant.request.provider):
                raise RpcError("not-the-provider", f"{grant.request.provider} provides this data")
            if self._rate_limiter.acquire(stored.identifiers[0], self._node.clock.now_ms()):
                raise RpcError("lookup-rate-limited", "too many consents for this person")
            if not await self._put(stored):
                raise RpcError("consent-exists", "the id belongs to another consent")
        except Malformed as error:
            raise RpcError("malformed-request", str(error)) from None
        except ExchangeRefused as error:
            raise RpcError(error.code, error.detail) from None
        except Unavailable as error:
            raise RpcError(*describe_unavailable(error)) from None
        yield b"stored"

    async def serve_find(self, sender: bytes, body: bytes) -> AsyncIterator[ResponsePart]:
        """Handle the `consent-find` RPC."""
        if not may_act_for(self._node.executed_view(), NodeId(sender), self._department):
            raise RpcError("not-the-provider", "only nodes of the same department share consents")
        try:
            values = INDEX_VALUES.decode(body)[:FETCHED_MAX]
        except Malformed as error:
            raise RpcError("malformed-request", str(error)) from None
        is_self = sender == self._node.identity.node_id
        found = () if is_self else await in_thread(self.find, values)
        yield encode(tuple(islice(found, FETCHED_MAX)))

    async def fetch_from_peers(self, values: Sequence[str]) -> None:
        """Store the consents that the department's other nodes have, as far as they respond."""
        department = self._department
        body = encode(tuple(values[:FETCHED_MAX]))
        with suppress(Malformed, RpcError):
            responses = await call_department(self._node, department, CONSENT_FIND_METHOD, body)
            for response in responses:
                for stored in FOUND_CONSENTS.decode(response):
                    await self._put(stored)

    async def verify(self, signed: SignedConsent) -> tuple[StoredConsent, Grant]:
        """Check that a person signed in for these terms, and that they are the grant's."""
        terms = signed.terms
        view = self._node.executed_view()
        now_ms = self._node.clock.now_ms()
        try:
            person = await verify_id_token(
                view, signed.id_token, self._issuer_keys, portal=signed.portal, now_ms=now_ms
            )
        except SignInRefused as error:
            raise ExchangeRefused(error.code, error.detail) from None
        if person.nonce != compute_nonce(self._node, terms):
            raise ExchangeRefused("sign-in-refused", "the token's nonce is not that of these terms")
        grant = require_consent_grant(self._node, terms.grant_id)
        current = derive_terms(
            self._node, grant, terms.consent_id, terms.blinding, terms.valid_until_ms
        )
        if get_grant(view, terms.consent_id) or get_subject_request(view, terms.consent_id):
            raise ExchangeRefused("consent-exists", "the id names another scope of the vault")
        if terms != current:
            raise ExchangeRefused("version-mismatch", "the grant has other terms; request new ones")
        until_ms = terms.valid_until_ms
        if person.represents_until_ms:
            until_ms = min(until_ms, person.represents_until_ms)
        key = msgspec.json.encode(find_signing_key(signed.id_token, self._issuer_keys).as_dict())
        is_represented = person.represents_until_ms is not None
        stored = StoredConsent(signed, key, person.identifiers, is_represented, until_ms, now_ms)
        return stored, grant

    def evaluate(self, consents: Iterable[StoredConsent], grant: Grant) -> list[ConsentEntry]:
        """Determine the status of one person's consents to a grant. Omits the unrecorded ones."""
        view = self._node.executed_view()
        now_ms = self._node.ledger_clock.now_ms()
        recorded = []
        for stored in consents:
            signed = stored.signed
            state = get_consent(view, signed.terms.consent_id)
            if state is None or state.terms != signed.terms.commit(self._node.first_ledger_id):
                continue
            if state.given.department == signed.portal and state.grant_id == grant.grant_id:
                recorded.append((stored, state))
        latest = max((_rank(state) for _, state in recorded), default=None)
        entries = []
        for stored, state in recorded:
            status: Status = "active" if stored.signed.terms.covers(grant) else "outdated"
            if state.withdrawn is not None:
                is_certified = state.withdrawn.height <= self._node.events.certified_height
                status = "withdrawn" if is_certified else "withdrawing"
            elif now_ms >= stored.valid_until_ms:
                status = "expired"
            elif _rank(state) != latest:
                status = "replaced"
            entries.append(ConsentEntry(stored, state, grant, status))
        return entries

    def find(self, values: Iterable[str]) -> Collection[StoredConsent]:
        """Return the consents with any of the index values. Blocking."""
        found: list[bytes] = []
        for value in values:
            found.extend(self._vault.find_documents(DOCUMENT_KIND, value))
        return [STORED_CONSENT.decode(content) for content in dict.fromkeys(found)]

    async def _put(self, stored: StoredConsent) -> bool:
        """Store a consent. Return False if its id was used for another one, or has expired."""
        terms = stored.signed.terms
        department = self._department
        grant = get_grant(self._node.executed_view(), terms.grant_id)
        if grant is None:  # this node lags behind the one that it was fetched from
            return False
        index: list[str] = []
        if department == grant.request.provider:
            index += (index_by_grant(grant, each) for each in stored.identifiers)
        if department == stored.signed.portal:
            index += map(index_by_person, stored.identifiers)
        async with self._store_lock:
            content = await in_thread(self._vault.get_document, DOCUMENT_KIND, terms.consent_id)
            if content is not None:
                known = STORED_CONSENT.decode(content)
                return (known.signed.terms, known.identifiers) == (terms, stored.identifiers)
            scope = Scope(terms.consent_id, 0)
            if self._vault.is_destroyed(scope):
                return False
            await self._vault.put_document(
                DOCUMENT_KIND, terms.consent_id, encode(stored), scope=scope, index=index
            )
        return True


def find_consent_end_ms(view: View, vault: Vault, consent_id: bytes) -> int | None:
    """Return when a consent ends, or None if it is not on the ledger. Blocking.

    At the provider, that is no earlier than the end of the consents that it replaced. They would
    otherwise count again once it is destroyed.
    """
    state = get_consent(view, consent_id)
    if state is None:
        return None
    related = list_related_consents(view, vault, state)
    replaced = [other for other in related if _rank(other) < _rank(state)]
    return max(each.ended_ms for each in (state, *replaced))


def list_related_consents(view: View, vault: Vault, state: Consent) -> list[Consent]:
    """List the recorded consents that a provider has of the same person and grant. Blocking."""
    content = vault.get_document(DOCUMENT_KIND, state.consent_id)
    if content is None:
        return []
    grant = get_grant(view, state.grant_id)
    assert grant is not None, "grants are never deleted"
    related = []
    for identifier in STORED_CONSENT.decode(content).identifiers:
        for document in vault.find_documents(DOCUMENT_KIND, index_by_grant(grant, identifier)):
            other = get_consent(view, STORED_CONSENT.decode(document).signed.terms.consent_id)
            if other is not None:
                related.append(other)
    return related


def find_verified_ms(vault: Vault, consent_id: bytes) -> int | None:
    """Return the Unix time at which a stored consent was verified, or None. Blocking."""
    content = vault.get_document(DOCUMENT_KIND, consent_id)
    return None if content is None else STORED_CONSENT.decode(content).verified_ms


def _rank(state: Consent) -> tuple[int, bool, bytes]:
    """Order consents by their latest event. Within a block, withdrawals come last."""
    latest_event = state.given if state.withdrawn is None else state.withdrawn
    return latest_event.height, state.withdrawn is not None, state.consent_id


def index_by_grant(grant: Grant, identifier: str) -> str:
    """Return the index value under which a provider finds a person's consents to a grant."""
    return f"{grant.grant_id.hex()} {normalize_identifier(identifier, grant.normalization)}"


def index_by_person(identifier: str) -> str:
    """Return the index value under which a portal finds all of a person's consents."""
    return f"person {identifier}"
