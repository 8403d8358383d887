"""Verifies consents, keeps them in the vault, and determines their status."""

import asyncio
from collections.abc import AsyncIterator, Collection, Iterable
from dataclasses import replace
from weakref import WeakValueDictionary

import msgspec

from contracts.consents import Consent, get_consent, get_deregistered_ms
from contracts.consortium import may_act_for
from contracts.grants import (
    Grant,
    find_grant_refusal,
    find_grant_usability_refusal,
    get_grant,
    has_ended,
)
from contracts.state import View
from ledger.codec import encode
from ledger.errors import Malformed
from ledger.types import NodeId
from node.errors import Unavailable, describe_unavailable
from node.gateway.exchange.errors import ExchangeRefused, SignInRefused
from node.gateway.exchange.provider.authorizer import CATCH_UP_S
from node.gateway.exchange.vault import Vault
from node.privacy.consent.messages import (
    SIGNED_CONSENT,
    STORED_CONSENT,
    ConsentEntry,
    SignedConsent,
    Status,
    StoredConsent,
)
from node.privacy.consent.terms import compute_nonce, derive_terms, require_consent_grant
from node.privacy.oidc.id_token import (
    VerifiedSubject,
    find_signing_key,
    verify_id_token,
    verify_recorded_id_token,
)
from node.privacy.oidc.issuer_keys import IssuerKeys
from node.replication.peers.rpc import ResponsePart, RpcError
from node.replication.runtime.node import Node
from node.replication.storage.scope_schedule import Scope
from node.system.lookup_rate_limiter import LookupRateLimiter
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
        self._store_locks: WeakValueDictionary[bytes, asyncio.Lock] = WeakValueDictionary()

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
            await self._vault.ready()
            state = get_consent(self._node.executed_view(), signed.terms.consent_id)
            if state is not None and await in_thread(self.get, state.consent_id) is None:
                stored = await self.verify_recorded(signed, state)  # not with a later sign-in
            if not await self.put(stored):
                raise RpcError("consent-exists", "the id belongs to another consent")
        except Malformed as error:
            raise RpcError("malformed-request", str(error)) from None
        except (ExchangeRefused, SignInRefused) as error:
            raise RpcError(error.code, error.detail) from None
        except Unavailable as error:
            raise RpcError(*describe_unavailable(error)) from None
        yield b"stored"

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
        if names_other_scope(view, terms.consent_id):
            raise ExchangeRefused("consent-exists", "the id names another scope of the vault")
        if terms != current:
            raise ExchangeRefused("version-mismatch", "the grant has other terms; request new ones")
        return self._build_stored(signed, person), grant

    async def verify_recorded(self, signed: SignedConsent, state: Consent) -> StoredConsent:
        """Verify a consent as of its block. The grant may have been amended or have ended since.

        Raises:
            IssuerKeysUnavailable: It cannot be verified at the moment.
            SignInRefused: It is not the recorded consent, or the issuer's current keys do not show
                that the person signed in for it at that time.
        """
        if not self.matches_record(signed, state):
            raise SignInRefused("consent-exists", "the id belongs to another consent")
        person = await verify_recorded_id_token(
            self._node, signed.id_token, self._issuer_keys, event=state.given
        )
        if person.nonce != compute_nonce(self._node, signed.terms):
            raise SignInRefused("sign-in-refused", "the token's nonce is not that of these terms")
        if person.registration != state.registration:
            raise SignInRefused("sign-in-refused", "the record names another registration")
        stored = self._build_stored(signed, person)
        return msgspec.structs.replace(
            stored, valid_until_ms=min(stored.valid_until_ms, state.expires_ms)
        )

    def matches_record(self, signed: SignedConsent, state: Consent) -> bool:
        """Return True if a consent has the portal and the terms that the ledger recorded."""
        terms = signed.terms
        return (
            signed.portal == state.given.department
            and (terms.consent_id, terms.grant_id) == (state.consent_id, state.grant_id)
            and terms.commit(self._node.first_ledger_id) == state.terms
        )

    def _build_stored(self, signed: SignedConsent, person: VerifiedSubject) -> StoredConsent:
        now_ms = self._node.clock.now_ms()
        until_ms = signed.terms.valid_until_ms
        if person.represents_until_ms:
            until_ms = min(until_ms, person.represents_until_ms)
        key = msgspec.json.encode(find_signing_key(signed.id_token, self._issuer_keys).as_dict())
        is_represented = person.represents_until_ms is not None
        return StoredConsent(
            signed, key, person.identifiers, is_represented, until_ms, now_ms, person.registration
        )

    def evaluate(self, consents: Iterable[StoredConsent], grant: Grant) -> list[ConsentEntry]:
        """Determine the status of one person's consents to a grant. Omits the unrecorded ones."""
        view, now_ms = self._node.executed_view(), self._node.ledger_clock.now_ms()
        entries = self.evaluate_decisions(consents, grant)
        return [_apply_grant_state(view, entry, now_ms) for entry in entries]

    def evaluate_decisions(
        self, consents: Iterable[StoredConsent], grant: Grant
    ) -> list[ConsentEntry]:
        """Like `evaluate`, as if the grant were valid. An exchange checks the grant by itself."""
        view = self._node.executed_view()
        now_ms = self._node.ledger_clock.now_ms()
        recorded = []
        for stored in consents:
            state = get_consent(view, stored.signed.terms.consent_id)
            if state is None or not self.matches_record(stored.signed, state):
                continue
            # Under another issuer's registration, the consent would outlive its own issuer.
            if stored.registration == state.registration:
                recorded.append((stored, state))
        entries = []
        for stored, state in recorded:
            deregistered_ms = get_deregistered_ms(view, state)
            is_deregistered = (
                deregistered_ms is not None and deregistered_ms < stored.valid_until_ms
            )
            status: Status = "active" if stored.signed.terms.covers(grant) else "outdated"
            if state.withdrawn is not None and state.withdrawal_reason == "requested":
                is_certified = state.withdrawn.height <= self._node.events.certified_height
                status = "withdrawn" if is_certified else "withdrawing"
            elif is_deregistered and not state.is_replaced:
                status = "ended"
            elif now_ms >= stored.valid_until_ms:
                status = "expired"
            elif state.is_replaced or any(_replaces(*other, state) for other in recorded):
                status = "replaced"
            elif state.withdrawn is not None or not stored.is_verified:
                status = "needs-renewal"
            entries.append(ConsentEntry(stored, state, grant, status, deregistered_ms))
        return entries

    def find(self, values: Iterable[str]) -> Collection[StoredConsent]:
        """Return the consents with any of the index values. Blocking."""
        found: list[bytes] = []
        for value in values:
            found.extend(self._vault.documents.find(DOCUMENT_KIND, value))
        return [STORED_CONSENT.decode(content) for content in dict.fromkeys(found)]

    def get(self, consent_id: bytes) -> StoredConsent | None:
        """Return a stored consent, or None. Blocking."""
        content = self._vault.documents.get(DOCUMENT_KIND, consent_id)
        return None if content is None else STORED_CONSENT.decode(content)

    async def put(self, stored: StoredConsent) -> bool:
        """Store a consent. Return False if its id was used for another one, or has expired."""
        terms = stored.signed.terms
        department = self._department
        view = self._node.executed_view()
        grant = get_grant(view, terms.grant_id)
        assert grant is not None, "the consent was compared with its grant or its record"
        index: list[str] = []
        if department == grant.request.provider:
            index += (index_by_grant(grant, each) for each in stored.identifiers)
        if department == stored.signed.portal:
            index += map(index_by_person, stored.identifiers)
        # One lock per consent, so that a batch shares its fsyncs.
        async with self._store_locks.setdefault(terms.consent_id, asyncio.Lock()):
            if (known := await in_thread(self.get, terms.consent_id)) is not None:
                return (
                    known.signed.terms == terms
                    and known.identifiers == stored.identifiers
                    and known.registration == stored.registration
                )
            scope = Scope(terms.consent_id, 0)
            if self._vault.scopes.is_destroyed(scope):
                return False
            await self._vault.documents.put(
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
    content = vault.documents.get(DOCUMENT_KIND, state.consent_id)
    if content is None:
        return []
    grant = get_grant(view, state.grant_id)
    assert grant is not None, "grants are never deleted"
    related = []
    for identifier in STORED_CONSENT.decode(content).identifiers:
        value = index_by_grant(grant, identifier)
        for document in vault.documents.find(DOCUMENT_KIND, value):
            other = get_consent(view, STORED_CONSENT.decode(document).signed.terms.consent_id)
            if other is not None:
                related.append(other)
    return related


def find_verified_ms(vault: Vault, consent_id: bytes) -> int | None:
    """Return the Unix time at which a stored consent was verified, or None. Blocking."""
    content = vault.documents.get(DOCUMENT_KIND, consent_id)
    return None if content is None else STORED_CONSENT.decode(content).verified_ms


def names_other_scope(view: View, consent_id: bytes) -> bool:
    """Return True if a consent's id is also that of a grant."""
    return get_grant(view, consent_id) is not None


def _apply_grant_state(view: View, entry: ConsentEntry, now_ms: int) -> ConsentEntry:
    """Return the entry with the status that it has, given its grant, dataset and departments."""
    grant = entry.grant
    # An expired grant can be renewed, so only the other ways to end count here.
    is_final = has_ended(view, grant, time_ms=grant.request.valid_from_ms)
    if is_final and entry.status in ("active", "outdated", "needs-renewal"):
        return replace(entry, status="ended", has_grant_ended=True)
    if entry.status != "active":
        return entry
    refusal = find_grant_refusal(view, grant, time_ms=now_ms)
    if refusal is None or refusal.code == "outside-hours":
        refusal = find_grant_usability_refusal(view, grant, time_ms=now_ms)
    return entry if refusal is None else replace(entry, status="suspended")


def _replaces(stored: StoredConsent, state: Consent, earlier: Consent) -> bool:
    return stored.is_verified and _rank(state) > _rank(earlier)


def _rank(state: Consent) -> tuple[int, bool, bytes]:
    """Order consents by the person's latest decision. Within a block, withdrawals come last."""
    if state.withdrawn is not None and state.withdrawal_reason == "requested":
        return state.withdrawn.height, True, state.consent_id
    return state.given.height, False, state.consent_id


def index_by_grant(grant: Grant, identifier: str) -> str:
    """Return the index value under which a provider finds a person's consents to a grant."""
    return f"{grant.grant_id.hex()} {identifier}"


def index_by_person(identifier: str) -> str:
    """Return the index value under which the portal finds all of a person's consents."""
    return f"person {identifier}"
