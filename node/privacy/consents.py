"""Collects people's consents at a portal, and looks them up for the provider's exchanges.

    person ── signs in with a nonce that commits to the terms ──> issuer
    portal ── terms, ID token ──> provider's nodes, then its own    `consent-store` RPC
       └───── consent.give ─────> ledger                            random id, commitment

The provider verifies the ID token itself, so a portal can neither invent a consent nor change its
terms. A consent counts only while the ledger has it with the same commitment and no withdrawal
(`contracts.consents`). The portal keeps its own copy, so a withdrawal does not need the provider.

A person's latest consent to a grant replaces her earlier ones, and a withdrawal ends all that she
gave before it. A node that missed a consent gets it from its department's other nodes
(`consent-find` RPC).
"""

import asyncio
import secrets
from collections.abc import AsyncIterator, Collection, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import chain, islice
from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from contracts.calendars import DAY_MS
from contracts.catalogue import normalize_identifier
from contracts.consents import (
    Consent,
    ConsentGive,
    ConsentSet,
    ConsentTerms,
    ConsentWithdraw,
    get_consent,
    get_consent_grant,
)
from contracts.consortium import may_act_for
from contracts.exchanges import ID_TOKEN_LENGTH_MAX
from contracts.grants import Grant, get_grant
from contracts.refusals import Refusal, format_time
from contracts.state import View
from contracts.subject_requests import get_subject_request
from ledger.codec import Decoder, Format, encode
from ledger.errors import Malformed
from ledger.types import Identifier, Natural, NodeId
from node.credentials.record_signer import RecordSigner, UnsignedRecord
from node.errors import Unavailable, describe_unavailable
from node.exchange.batcher import ACTOR, TIMEOUT_S
from node.exchange.errors import ExchangeRefused, SignInRefused
from node.exchange.provider.authorizer import CATCH_UP_S
from node.exchange.vault import Scope, Vault
from node.peers.rpc import ResponsePart, RpcError
from node.privacy.department_rpc import call_department
from node.privacy.id_token import VerifiedSubject, find_signing_key, verify_id_token
from node.privacy.issuer_keys import IssuerKeys
from node.privacy.lookup_rate_limiter import LookupRateLimiter
from node.replica import ports
from node.runtime.node import Node
from node.system.threads import in_thread

CONSENT_STORE_METHOD = "consent-store"
"""Name of the RPC that takes a `SignedConsent` and responds once it is verified and on disk."""

CONSENT_FIND_METHOD = "consent-find"
"""Name of the RPC, within a department, that returns the `StoredConsent`s for index values."""

DOCUMENT_KIND = "consent"

FETCHED_MAX = 256
"""Maximum number of index values in one `consent-find` request, and of consents in its response."""

Status = Literal["active", "withdrawing", "withdrawn", "expired", "replaced", "outdated"]
"""A withdrawal is `withdrawing` until it is certified. A consent is `outdated` while its grant has
further fields or another purpose, and `replaced` after a later consent or withdrawal."""


class SignedConsent(Format, frozen=True):
    """Body of the `consent-store` RPC.

    Attributes:
        id_token: An ID token for the portal, whose nonce commits to the terms.
    """

    portal: Identifier
    id_token: Annotated[str, Meta(max_length=ID_TOKEN_LENGTH_MAX)]
    terms: ConsentTerms


class StoredConsent(Format, frozen=True):
    """A verified consent in the vault: the evidence that GDPR Art. 7(1) requires.

    Attributes:
        issuer_key: The JWK that verified the token, which the issuer may since have replaced.
        identifiers: The data subject's identifiers, the current one first.
        by_representative: Whether somebody else, such as a guardian, consented for her.
        valid_until_ms: The end of the terms or of the representation, whichever comes first.
        verified_ms: When a node of the department verified the token.
    """

    signed: SignedConsent
    issuer_key: bytes
    identifiers: tuple[str, ...]
    by_representative: bool
    valid_until_ms: Natural
    verified_ms: Natural


@dataclass(frozen=True, slots=True)
class ConsentEntry:
    """A person's consent, with its current state on the ledger."""

    stored: StoredConsent
    state: Consent
    grant: Grant
    status: Status

    @property
    def terms(self) -> ConsentTerms:
        """What she consented to."""
        return self.stored.signed.terms


TERMS: Decoder[ConsentTerms] = Decoder(ConsentTerms, what="consent terms", bytes_max=64 * 1024)
_SIGNED: Decoder[SignedConsent] = Decoder(SignedConsent, what="consent", bytes_max=128 * 1024)
_STORED: Decoder[StoredConsent] = Decoder(StoredConsent, what="consent", bytes_max=128 * 1024)
_FOUND: Decoder[tuple[StoredConsent, ...]] = Decoder(
    tuple[StoredConsent, ...], what="consents", bytes_max=1024 * 1024
)
_INDEX_VALUES: Decoder[tuple[str, ...]] = Decoder(
    tuple[str, ...], what="request", bytes_max=256 * 1024
)


class ConsentService:
    """One department's consents: those given at its portal, and those to the use of its data.

    The portal's operations raise `ExchangeRefused` with a code from `contracts.refusals` or
    `node.exchange.error_codes`.
    """

    def __init__(
        self, *, node: Node, author: RecordSigner, vault: Vault, issuer_keys: IssuerKeys
    ) -> None:
        self._node = node
        self._author = author
        self._vault = vault
        self._issuer_keys = issuer_keys
        self._rate_limiter = LookupRateLimiter()
        self._store_lock = asyncio.Lock()

    # The portal's side.

    def build_terms(self, grant_id: bytes, *, valid_until_ms: int | None = None) -> ConsentTerms:
        """Return new, single-use terms for a grant. They end with the grant at the latest."""
        grant = self._get_consent_grant(grant_id)
        consent_id, blinding = secrets.token_bytes(32), secrets.token_bytes(32)
        return self._derive_terms(grant, consent_id, blinding, valid_until_ms)

    def compute_nonce(self, terms: ConsentTerms) -> str:
        """Return the `nonce` with which a person signs in to consent to the terms."""
        return terms.commit(self._node.genesis.ledger_id).hex()

    async def give(self, terms: ConsentTerms, id_token: str) -> ConsentEntry:
        """Have the provider store a consent, record it, and return once it is certified.

        Idempotent, unless the consent has been withdrawn in the meantime.

        Args:
            id_token: The person's ID token, with the nonce from `compute_nonce`.
        """
        signed = SignedConsent(self._author.department, id_token, terms)
        stored, grant = await self._verify(signed)
        for department in dict.fromkeys((grant.request.provider, signed.portal)):
            try:
                responses = await call_department(
                    self._node, department, CONSENT_STORE_METHOD, encode(signed)
                )
            except RpcError as error:
                raise ExchangeRefused(error.code, error.detail) from None
            if not responses:
                raise ExchangeRefused("provider-unavailable", f"{department} is not responding")
        digest = terms.commit(self._node.genesis.ledger_id)
        body = ConsentGive(terms.consent_id, terms.grant_id, digest)
        await self._certify("consent.give", body, unless="consent-exists")
        entries = self._evaluate([stored], grant)
        if not entries or entries[0].state.withdrawn is not None:
            raise ExchangeRefused("consent-exists", "these terms cannot be used again")
        return entries[0]

    async def list_for(self, person: VerifiedSubject) -> list[ConsentEntry]:
        """Return the consents about a data subject that this portal recorded, newest first."""
        values = [_index_by_person(identifier) for identifier in person.identifiers]
        await self._fetch_from_peers(values)
        by_grant: dict[bytes, list[StoredConsent]] = {}
        for stored in await in_thread(self._find, values):
            by_grant.setdefault(stored.signed.terms.grant_id, []).append(stored)
        entries = (self._evaluate(group, self._get_grant(key)) for key, group in by_grant.items())
        return sorted(chain(*entries), key=lambda entry: -entry.state.given.height)

    async def withdraw(self, person: VerifiedSubject, consent_id: bytes) -> ConsentEntry:
        """Withdraw a consent, and return once that is certified. Idempotent.

        The person's other unexpired consents to the same grant are withdrawn first, because a node
        of the provider may know only one of those.
        """
        await self._node.read_barrier(timeout_s=CATCH_UP_S)
        entries = {entry.terms.consent_id: entry for entry in await self.list_for(person)}
        entry = entries.pop(consent_id, None)
        if entry is None:
            raise ExchangeRefused("unknown-consent", "this person gave no such consent here")
        others = [
            other_id
            for other_id, other in entries.items()
            if other.terms.grant_id == entry.terms.grant_id
            and other.status in ("active", "replaced", "outdated")
        ]
        for each in (*(others if entry.state.withdrawn is None else ()), consent_id):
            body = ConsentWithdraw(each)
            await self._certify("consent.withdraw", body, unless="consent-withdrawn")
        return self._evaluate([entry.stored], entry.grant)[0]

    async def _certify(self, kind: str, body: Format, *, unless: str) -> None:
        """Get a record certified. The refusal `unless` means that an equal one came first."""
        record = self._author.build(UnsignedRecord(kind, body, ACTOR)).to_bytes()
        outcome = await self._node.submit(record, wait="certified", timeout_s=TIMEOUT_S)
        if isinstance(outcome, ports.Rejected) and outcome.code != unless:
            raise ExchangeRefused(outcome.code, outcome.detail)
        is_repeated = isinstance(outcome, ports.Rejected)
        if not (
            isinstance(outcome, ports.Accepted)
            or (is_repeated and await self._node.certified_barrier(timeout_s=TIMEOUT_S))
        ):
            raise ExchangeRefused("unknown-outcome", f"{kind} is not certified yet")

    # The provider's side.

    async def find_active(self, grant: Grant, named: Collection[str]) -> ConsentSet | None:
        """Return an active consent for each named person, or None if any of them has none.

        Args:
            named: Normalized identifiers.

        Raises:
            Unavailable: The vault cannot be read.
        """

        async def read_active() -> dict[str, ConsentEntry]:
            found = await in_thread(lambda: {value: self._find([value]) for value in values})
            return {
                value: entry
                for value, consents in found.items()
                for entry in self._evaluate(consents, grant)
                if entry.status == "active"
            }

        values = {_index_by_grant(grant, identifier) for identifier in named}
        active = await read_active()
        if missing := sorted(values - active.keys()):  # this node may have missed them, or lag
            barrier = self._node.read_barrier(timeout_s=CATCH_UP_S)
            await asyncio.gather(self._fetch_from_peers(missing), barrier)
            active = await read_active()
        if not active or len(active) < len(values):
            return None
        # The consumer gets this time, so it must not give away a child's date of birth.
        ends_ms = [entry.stored.valid_until_ms for entry in active.values()]
        until_ms = min(self._node.ledger_clock.now_ms() + DAY_MS, *ends_ms)
        return ConsentSet(tuple(entry.terms.consent_id for entry in active.values()), until_ms)

    # Both sides.

    async def serve_store(self, sender: bytes, body: bytes) -> AsyncIterator[ResponsePart]:
        """Handle the `consent-store` RPC."""
        try:
            signed = _SIGNED.decode(body)
            if not may_act_for(self._node.executed_view(), NodeId(sender), signed.portal):
                raise RpcError("not-the-portal", f"this node does not serve {signed.portal}")
            await self._node.read_barrier(timeout_s=CATCH_UP_S)
            stored, grant = await self._verify(signed)
            if self._author.department not in (signed.portal, grant.request.provider):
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
        if not may_act_for(self._node.executed_view(), NodeId(sender), self._author.department):
            raise RpcError("not-the-provider", "only nodes of the same department share consents")
        try:
            values = _INDEX_VALUES.decode(body)[:FETCHED_MAX]
        except Malformed as error:
            raise RpcError("malformed-request", str(error)) from None
        is_self = sender == self._node.identity.node_id
        found = () if is_self else await in_thread(self._find, values)
        yield encode(tuple(islice(found, FETCHED_MAX)))

    async def _fetch_from_peers(self, values: Sequence[str]) -> None:
        """Store the consents that the department's other nodes have, as far as they respond."""
        department, body = self._author.department, encode(tuple(values[:FETCHED_MAX]))
        with suppress(Malformed, RpcError):
            for response in await call_department(
                self._node, department, CONSENT_FIND_METHOD, body
            ):
                for stored in _FOUND.decode(response):
                    await self._put(stored)

    async def _verify(self, signed: SignedConsent) -> tuple[StoredConsent, Grant]:
        """Check that a person signed in for these terms, and that they are the grant's."""
        terms, view, now_ms = signed.terms, self._node.executed_view(), self._node.clock.now_ms()
        try:
            person = await verify_id_token(
                view, signed.id_token, self._issuer_keys, portal=signed.portal, now_ms=now_ms
            )
        except SignInRefused as error:
            raise ExchangeRefused(error.code, error.detail) from None
        if person.nonce != self.compute_nonce(terms):
            raise ExchangeRefused("sign-in-refused", "the token's nonce is not that of these terms")
        grant = self._get_consent_grant(terms.grant_id)
        current = self._derive_terms(grant, terms.consent_id, terms.blinding, terms.valid_until_ms)
        if get_grant(view, terms.consent_id) or get_subject_request(view, terms.consent_id):
            raise ExchangeRefused("consent-exists", "the id names another scope of the vault")
        if terms != current:
            raise ExchangeRefused("version-mismatch", "the grant has other terms; request new ones")
        until_ms = min(terms.valid_until_ms, person.represents_until_ms or terms.valid_until_ms)
        key = msgspec.json.encode(find_signing_key(signed.id_token, self._issuer_keys).as_dict())
        is_represented = person.represents_until_ms is not None
        stored = StoredConsent(signed, key, person.identifiers, is_represented, until_ms, now_ms)
        return stored, grant

    def _derive_terms(
        self, grant: Grant, consent_id: bytes, blinding: bytes, until_ms: int | None
    ) -> ConsentTerms:
        request = grant.request
        if until_ms is not None and until_ms <= self._node.ledger_clock.now_ms():
            raise ExchangeRefused("invalid-validity", f"{format_time(until_ms)} is in the past")
        return ConsentTerms(
            consent_id=consent_id,
            grant_id=grant.grant_id,
            grant_version=grant.version,
            fields=request.revealed_fields,
            purpose=request.purpose,
            description=request.description,
            valid_until_ms=min(request.valid_until_ms, until_ms or request.valid_until_ms),
            blinding=blinding,
        )

    def _evaluate(self, consents: Iterable[StoredConsent], grant: Grant) -> list[ConsentEntry]:
        """Determine the status of one person's consents to a grant. Omits the unrecorded ones."""
        view, now_ms = self._node.executed_view(), self._node.ledger_clock.now_ms()
        recorded = [
            (stored, state)
            for stored in consents
            if (state := get_consent(view, stored.signed.terms.consent_id)) is not None
            and state.terms == stored.signed.terms.commit(self._node.genesis.ledger_id)
            and (state.given.department, state.grant_id) == (stored.signed.portal, grant.grant_id)
        ]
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

    def _find(self, values: Iterable[str]) -> Collection[StoredConsent]:
        """Return the consents with any of the index values. Blocking."""
        found = chain(*(self._vault.find_documents(DOCUMENT_KIND, value) for value in values))
        return [_STORED.decode(content) for content in dict.fromkeys(found)]

    async def _put(self, stored: StoredConsent) -> bool:
        """Store a consent. Return False if its id was used for another one, or has expired."""
        terms, department = stored.signed.terms, self._author.department
        grant = get_grant(self._node.executed_view(), terms.grant_id)
        if grant is None:  # this node lags behind the one that it was fetched from
            return False
        index: list[str] = []
        if department == grant.request.provider:
            index += (_index_by_grant(grant, each) for each in stored.identifiers)
        if department == stored.signed.portal:
            index += map(_index_by_person, stored.identifiers)
        async with self._store_lock:
            content = await in_thread(self._vault.get_document, DOCUMENT_KIND, terms.consent_id)
            if content is not None:
                known = _STORED.decode(content)
                return (known.signed.terms, known.identifiers) == (terms, stored.identifiers)
            scope = Scope(terms.consent_id, 0)
            if self._vault.is_destroyed(scope):
                return False
            await self._vault.put_document(
                DOCUMENT_KIND, terms.consent_id, encode(stored), scope=scope, index=index
            )
        return True

    def _get_consent_grant(self, grant_id: bytes) -> Grant:
        now_ms = self._node.ledger_clock.now_ms()
        grant = get_consent_grant(self._node.executed_view(), grant_id, time_ms=now_ms)
        if isinstance(grant, Refusal):
            raise ExchangeRefused(grant.code, grant.detail)
        return grant

    def _get_grant(self, grant_id: bytes) -> Grant:
        grant = get_grant(self._node.executed_view(), grant_id)
        assert grant is not None, "the grant of a stored consent exists"
        return grant


def find_consent_end_ms(view: View, vault: Vault, consent_id: bytes) -> int | None:
    """Return when a consent ends, or None if it is not on the ledger. Blocking.

    At the provider, that is no earlier than the end of the consents that it replaced. They would
    otherwise count again once it is destroyed.
    """
    state, content = get_consent(view, consent_id), vault.get_document(DOCUMENT_KIND, consent_id)
    if state is None or content is None:
        return None if state is None else state.ended_ms
    stored = _STORED.decode(content)
    grant = get_grant(view, state.grant_id)
    assert grant is not None, "grants are never deleted"
    others = (
        get_consent(view, _STORED.decode(other).signed.terms.consent_id)
        for identifier in stored.identifiers
        for other in vault.find_documents(DOCUMENT_KIND, _index_by_grant(grant, identifier))
    )
    replaced = (other for other in others if other and _rank(other) < _rank(state))
    return max(each.ended_ms for each in (state, *replaced))


def find_verified_ms(vault: Vault, consent_id: bytes) -> int | None:
    """Return the Unix time at which a stored consent was verified, or None. Blocking."""
    content = vault.get_document(DOCUMENT_KIND, consent_id)
    return None if content is None else _STORED.decode(content).verified_ms


def _rank(state: Consent) -> tuple[int, bool, bytes]:
    """Order consents by their latest event. Within a block, withdrawals come last."""
    return (state.withdrawn or state.given).height, state.withdrawn is not None, state.consent_id


def _index_by_grant(grant: Grant, identifier: str) -> str:
    return f"{grant.grant_id.hex()} {normalize_identifier(identifier, grant.normalization)}"


def _index_by_person(identifier: str) -> str:
    return f"person {identifier}"
