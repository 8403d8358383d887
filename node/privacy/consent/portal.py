"""The portal's side of consents: a person gives, lists and withdraws them."""

import secrets
from collections.abc import Sequence

from contracts.consents import (
    REPLACED_MAX,
    ConsentGive,
    ConsentTerms,
    ConsentWithdraw,
    get_consent,
)
from contracts.consortium import find_id_token_refusal
from contracts.grants import Grant, get_grant
from ledger.codec import Format, encode_for_peer
from node.gateway.exchange.batcher import ACTOR, TIMEOUT_S
from node.gateway.exchange.errors import ExchangeRefused, raise_if_refused
from node.privacy.consent.fetcher import ConsentFetcher, MissingConsents
from node.privacy.consent.messages import (
    CONSENT_STORE_METHOD,
    REVOCABLE,
    ConsentEntry,
    SignedConsent,
    StoredConsent,
)
from node.privacy.consent.store import ConsentStore, index_by_person
from node.privacy.consent.terms import compute_nonce, derive_terms, require_consent_grant
from node.privacy.oidc.id_token import VerifiedSubject
from node.replication.credentials.record_signer import VALID_MS, RecordSigner, UnsignedRecord
from node.replication.peers.rpc import RpcError
from node.replication.replica import ports
from node.replication.runtime.department_rpc import call_department
from node.replication.runtime.node import Node
from node.system.threads import in_thread

RECORDING_MS_MAX = 2 * VALID_MS
"""How long after its verification a consent may still reach the ledger, with a margin."""


class ConsentPortal:
    """Collects and withdraws the consents that people give at the portal.

    Its operations raise `ExchangeRefused` with a code from `contracts.refusals` or
    `common.error_codes`.
    """

    def __init__(
        self, *, node: Node, author: RecordSigner, store: ConsentStore, fetcher: ConsentFetcher
    ) -> None:
        self._node = node
        self._author = author
        self._store = store
        self._fetcher = fetcher

    def build_terms(self, grant_id: bytes, *, valid_until_ms: int | None = None) -> ConsentTerms:
        """Return new, single-use terms for a grant. They end with the grant at the latest."""
        grant = require_consent_grant(self._node, grant_id)
        consent_id = secrets.token_bytes(32)
        blinding = secrets.token_bytes(32)
        return derive_terms(self._node, grant, consent_id, blinding, valid_until_ms)

    def compute_nonce(self, terms: ConsentTerms) -> str:
        """Return the `nonce` with which a person signs in to consent to the terms."""
        return compute_nonce(self._node, terms)

    async def give(self, terms: ConsentTerms, id_token: str) -> ConsentEntry:
        """Have the provider store a consent, record it, and return once it is certified.

        Idempotent, unless the consent has been withdrawn or has ended in the meantime.

        Args:
            id_token: The person's ID token, with the nonce from `compute_nonce`.
        """
        await self._fetcher.fetch_now()  # to know which consents this one replaces
        signed = SignedConsent(self._author.department, id_token, terms)
        stored, grant = await self._store.verify(signed)
        raise_if_refused(find_id_token_refusal(self._node.view(), grant.request.provider))
        for department in dict.fromkeys((grant.request.provider, signed.portal)):
            try:
                responses = await call_department(
                    self._node,
                    department,
                    CONSENT_STORE_METHOD,
                    encode_for_peer(signed, self._node.rules),
                )
            except RpcError as error:
                raise ExchangeRefused(error.code, error.detail) from None
            if not responses:
                raise ExchangeRefused("provider-unavailable", f"{department} is not responding")
        digest = terms.commit(self._node.first_ledger_id)
        replaced_ids = [
            entry.state.consent_id
            for entry in await self._list_stored(stored.identifiers)
            if entry.state.grant_id == terms.grant_id
            and entry.state.withdrawn is None
            and not entry.state.is_replaced
            and entry.deregistered_ms is None
        ]
        replaces = tuple(replaced_ids[:REPLACED_MAX])
        body = ConsentGive(terms.consent_id, terms.grant_id, digest, stored.registration, replaces)
        await self._certify("consent.give", body, unless="consent-exists")
        entries = self._store.evaluate([stored], grant)
        if not entries or entries[0].state.withdrawn is not None or entries[0].status == "ended":
            raise ExchangeRefused("consent-exists", "these terms cannot be used again")
        return entries[0]

    async def list_for(self, person: VerifiedSubject) -> tuple[list[ConsentEntry], MissingConsents]:
        """Return a data subject's consents, newest first, and what they may lack."""
        missing = await self._fetcher.summarize_missing()
        return await self._list_stored(person.identifiers), missing

    async def _list_stored(self, identifiers: Sequence[str]) -> list[ConsentEntry]:
        values = [index_by_person(identifier) for identifier in identifiers]
        by_grant: dict[bytes, list[StoredConsent]] = {}
        for stored in await in_thread(self._store.find, values):
            by_grant.setdefault(stored.signed.terms.grant_id, []).append(stored)
        entries: list[ConsentEntry] = []
        for grant_id, consents in by_grant.items():
            entries.extend(self._store.evaluate(consents, self._get_grant(grant_id)))
        return sorted(entries, key=lambda entry: -entry.state.given.height)

    async def withdraw(self, person: VerifiedSubject, consent_id: bytes) -> ConsentEntry:
        """Withdraw a consent, and return once that is certified. Idempotent.

        The person's other unexpired consents to the same grant are withdrawn first, because a node
        of the provider may know only one of those.
        """
        is_exhaustive = await self._fetcher.fetch_now()
        await self._require_copy(consent_id)
        listed = await self._list_stored(person.identifiers)
        entries = {entry.terms.consent_id: entry for entry in listed}
        entry = entries.pop(consent_id, None)
        if entry is None and not is_exhaustive:
            raise ExchangeRefused("busy", "the portal is still recovering consents; try again")
        if entry is None:
            raise ExchangeRefused("unknown-consent", "this person gave no such consent here")
        ids_to_withdraw = []
        if entry.state.withdrawal_reason != "requested":
            for other_id, other in entries.items():
                is_same_grant = other.terms.grant_id == entry.terms.grant_id
                if is_same_grant and other.status in REVOCABLE:
                    ids_to_withdraw.append(other_id)
        ids_to_withdraw.append(consent_id)
        for each in ids_to_withdraw:
            body = ConsentWithdraw(each)
            await self._certify("consent.withdraw", body, unless="consent-withdrawn")
        return self._store.evaluate([entry.stored], entry.grant)[0]

    async def withdraw_all(self, person: VerifiedSubject, grant_id: bytes) -> None:
        """Withdraw a person's consents to a grant, if any, and return once that is certified.

        Raises:
            ExchangeRefused: One of them may still be in force.
        """
        missing = await self._fetcher.summarize_missing()
        found = await in_thread(self._store.find, map(index_by_person, person.identifiers))
        consents = [each for each in found if each.signed.terms.grant_id == grant_id]
        entries = self._store.evaluate(consents, self._get_grant(grant_id)) if consents else []
        entries.sort(key=lambda entry: -entry.state.given.height)
        remaining = [
            entry for entry in entries if entry.status not in ("withdrawn", "expired", "ended")
        ]
        for entry in remaining:
            body = ConsentWithdraw(entry.terms.consent_id)
            await self._certify("consent.withdraw", body, unless="consent-withdrawn")
        if missing.is_recovering:
            raise ExchangeRefused("busy", "the portal is still recovering consents; try again")
        recorded = [entry.stored for entry in entries]
        since_ms = self._node.clock.now_ms() - RECORDING_MS_MAX
        if any(each not in recorded and each.verified_ms > since_ms for each in consents):
            raise ExchangeRefused("unknown-outcome", "a consent may be about to be recorded")

    async def _require_copy(self, consent_id: bytes) -> None:
        """Fetch a consent of this portal if necessary. Only a copy shows who may withdraw it."""
        state = get_consent(self._node.view(), consent_id)
        if state is None or state.given.department != self._author.department:
            return
        if await in_thread(self._store.get, consent_id) is not None:
            return
        if not await in_thread(self._fetcher.losses.contains, consent_id):
            await self._fetcher.fetch(consent_id)
        if await in_thread(self._fetcher.losses.contains, consent_id):
            detail = "every copy of this consent was lost, and it is no longer in force"
            raise ExchangeRefused("consent-withdrawn", detail)
        if any(each.consent_id == consent_id for each in self._fetcher.list_missing()):
            detail = "the portal has not recovered this consent from its provider yet; try again"
            raise ExchangeRefused("provider-unavailable", detail)

    async def _certify(self, kind: str, body: Format, *, unless: str) -> None:
        """Get a record certified. The refusal `unless` means that an equal one came first."""
        record = self._author.build(UnsignedRecord(kind, body, ACTOR)).to_bytes()
        outcome = await self._node.submit(record, wait="certified", timeout_s=TIMEOUT_S)
        if isinstance(outcome, ports.Accepted):
            return
        if isinstance(outcome, ports.Rejected):
            if outcome.code != unless:
                raise ExchangeRefused(outcome.code, outcome.detail)
            if await self._node.certified_barrier(timeout_s=TIMEOUT_S):
                return
        raise ExchangeRefused("unknown-outcome", f"{kind} is not certified yet")

    def _get_grant(self, grant_id: bytes) -> Grant:
        grant = get_grant(self._node.executed_view(), grant_id)
        assert grant is not None, "the grant of a stored consent exists"
        return grant
