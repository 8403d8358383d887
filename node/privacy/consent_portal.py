"""The portal's side of consents: a person gives, lists and withdraws them."""

import secrets

from contracts.consents import ConsentGive, ConsentTerms, ConsentWithdraw
from contracts.grants import Grant, get_grant
from ledger.codec import Format, encode
from node.credentials.record_signer import RecordSigner, UnsignedRecord
from node.exchange.batcher import ACTOR, TIMEOUT_S
from node.exchange.errors import ExchangeRefused
from node.exchange.provider.authorizer import CATCH_UP_S
from node.peers.rpc import RpcError
from node.privacy.consent_store import ConsentStore, index_by_person
from node.privacy.consent_terms import compute_nonce, derive_terms, require_consent_grant
from node.privacy.consents import CONSENT_STORE_METHOD, ConsentEntry, SignedConsent, StoredConsent
from node.privacy.department_rpc import call_department
from node.privacy.id_token import VerifiedSubject
from node.replica import ports
from node.runtime.node import Node
from node.system.threads import in_thread


class ConsentPortal:
    """Collects and withdraws the consents that people give at one department's portal.

    Its operations raise `ExchangeRefused` with a code from `contracts.refusals` or
    `node.exchange.error_codes`.
    """

    def __init__(self, *, node: Node, author: RecordSigner, store: ConsentStore) -> None:
        self._node = node
        self._author = author
        self._store = store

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

        Idempotent, unless the consent has been withdrawn in the meantime.

        Args:
            id_token: The person's ID token, with the nonce from `compute_nonce`.
        """
        signed = SignedConsent(self._author.department, id_token, terms)
        stored, grant = await self._store.verify(signed)
        for department in dict.fromkeys((grant.request.provider, signed.portal)):
            try:
                responses = await call_department(
                    self._node, department, CONSENT_STORE_METHOD, encode(signed)
                )
            except RpcError as error:
                raise ExchangeRefused(error.code, error.detail) from None
            if not responses:
                raise ExchangeRefused("provider-unavailable", f"{department} is not responding")
        digest = terms.commit(self._node.first_ledger_id)
        body = ConsentGive(terms.consent_id, terms.grant_id, digest)
        await self._certify("consent.give", body, unless="consent-exists")
        entries = self._store.evaluate([stored], grant)
        if not entries or entries[0].state.withdrawn is not None:
            raise ExchangeRefused("consent-exists", "these terms cannot be used again")
        return entries[0]

    async def list_for(self, person: VerifiedSubject) -> list[ConsentEntry]:
        """Return the consents about a data subject that this portal recorded, newest first."""
        values = [index_by_person(identifier) for identifier in person.identifiers]
        await self._store.fetch_from_peers(values)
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
        await self._node.read_barrier(timeout_s=CATCH_UP_S)
        entries = {entry.terms.consent_id: entry for entry in await self.list_for(person)}
        entry = entries.pop(consent_id, None)
        if entry is None:
            raise ExchangeRefused("unknown-consent", "this person gave no such consent here")
        ids_to_withdraw = []
        if entry.state.withdrawn is None:
            for other_id, other in entries.items():
                is_same_grant = other.terms.grant_id == entry.terms.grant_id
                if is_same_grant and other.status in ("active", "replaced", "outdated"):
                    ids_to_withdraw.append(other_id)
        ids_to_withdraw.append(consent_id)
        for each in ids_to_withdraw:
            body = ConsentWithdraw(each)
            await self._certify("consent.withdraw", body, unless="consent-withdrawn")
        return self._store.evaluate([entry.stored], entry.grant)[0]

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
