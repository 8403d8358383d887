"""Decides what a node does with the consents that it lacks (`node.privacy.document_sync`).

1. A copy from the node's own department is trusted if it matches the record.
2. The commitment names no person, so the other party could substitute the ID token. Its copy is
   verified again as of the consent's block. That waits while the issuer is unreachable.
3. A consent that cannot be verified is withdrawn as `unverifiable`, which tells both parties. The
   copy is kept only to ask the person whom it names to renew it.
4. The portal withdraws a consent without any copy as `lost`, because the person no longer can.
"""

from msgspec.structs import replace

from contracts.consents import Consent, ConsentWithdraw, WithdrawalReason, get_consent
from contracts.grants import get_grant
from contracts.state import consents_list
from contracts.subject_requests import IDENTIFIERS_MAX
from ledger.codec import encode
from ledger.errors import Malformed
from node.credentials.record_signer import RecordSigner, UnsignedRecord
from node.exchange.batcher import ACTOR, TIMEOUT_S
from node.exchange.errors import SignInRefused
from node.exchange.vault import Scope, Vault
from node.privacy.consent_store import ConsentStore, find_consent_end_ms, names_other_scope
from node.privacy.consents import STORED_CONSENT
from node.privacy.document_sync import (
    Attempt,
    Completeness,
    DocumentSync,
    Item,
    RetryLater,
    has_retention_ended,
)
from node.privacy.id_token import IssuerKeysUnavailable
from node.runtime.node import Node


class ConsentRecovery:
    """The `DocumentStore` of one department's consents."""

    def __init__(self, node: Node, author: RecordSigner, vault: Vault, store: ConsentStore) -> None:
        self._node = node
        self._author = author
        self._department = department = author.department
        self._vault = vault
        self._store = store
        self.sync = DocumentSync(
            node, department, vault, self, kind="consent", list_key=consents_list(department)
        )

    def get_item(self, item_id: bytes) -> Item[Consent] | None:
        """Return a consent on the ledger, or None. Blocking."""
        state = get_consent(self._node.view(), item_id)
        if state is None:
            return None
        portal = state.given.department
        return Item(item_id, state, portal, frozenset((portal, self._get_provider(state))))

    def _get_provider(self, state: Consent) -> str:
        grant = get_grant(self._node.view(), state.grant_id)
        assert grant is not None, "grants are never deleted"
        return grant.request.provider

    def get_completeness(self, state: Consent) -> Completeness:
        """Return whether a consent must be fetched. Blocking."""
        consent_id = state.consent_id
        # A provider keeps a withdrawn consent for as long as those that it replaced.
        is_provider = self._get_provider(state) == self._department
        is_final = (
            has_retention_ended(self._node, state.expires_ms if is_provider else state.ended_ms)
            or self._vault.is_destroyed(Scope(consent_id, 0))
            or self._store.get(consent_id) is not None
            or self.sync.losses.contains(consent_id)
            or names_other_scope(self._node.view(), consent_id)
        )
        return "final" if is_final else "missing"

    def load_copy(self, state: Consent) -> bytes | None:
        """Return the encoded `StoredConsent`, unless it is due for destruction. Blocking."""
        if has_retention_ended(self._node, state.ended_ms):
            end_ms = find_consent_end_ms(self._node.view(), self._vault, state.consent_id)
            if has_retention_ended(self._node, end_ms):
                return None
        stored = self._store.get(state.consent_id)
        return None if stored is None else encode(stored)

    async def merge_copy(self, state: Consent, copy: bytes, party: str) -> bool:
        """Store a party's copy, or return False if it cannot be verified."""
        stored = STORED_CONSENT.decode(copy)
        is_recorded = self._store.matches_record(stored.signed, state)
        if not is_recorded or len(stored.identifiers) > IDENTIFIERS_MAX:
            raise Malformed("consent", "it is not the recorded one")
        if party != self._department:
            if has_retention_ended(self._node, state.ended_ms):
                return False
            try:
                stored = await self._store.verify_recorded(stored.signed, state)
            except IssuerKeysUnavailable:
                raise RetryLater from None
            except SignInRefused:
                return False
        await self._store.put(stored)
        return True

    async def give_up(self, attempt: Attempt[Consent]) -> None:
        """Withdraw a consent that is unverifiable or lost.

        The vault is written last, so that a crash repeats the withdrawal instead of skipping it.
        """
        state = attempt.item.state
        is_retained = not has_retention_ended(self._node, state.ended_ms)
        is_own_node_awaited = any(each.party == self._department for each in attempt.awaited)
        if is_own_node_awaited or (is_retained and attempt.awaited and not attempt.rejected):
            raise RetryLater
        if is_retained and attempt.rejected:
            await self._withdraw(state, "unverifiable")
            claimed = STORED_CONSENT.decode(attempt.rejected[0])
            await self._store.put(replace(claimed, issuer_key=b""))
            return
        recorded_ms = None
        if is_retained and state.given.department == self._department:
            await self._withdraw(state, "lost")
            recorded_ms = state.given.time_ms
        scope = Scope(state.consent_id, 0)
        await self.sync.losses.add(state.consent_id, scope=scope, recorded_ms=recorded_ms)

    async def _withdraw(self, state: Consent, reason: WithdrawalReason) -> None:
        if state.withdrawn is not None or state.expires_ms <= self._node.tip().time_ms:
            return
        body = ConsentWithdraw(state.consent_id, reason)
        record = self._author.build(UnsignedRecord("consent.withdraw", body, ACTOR))
        await self._node.submit(record.to_bytes(), wait="certified", timeout_s=TIMEOUT_S)
        current = get_consent(self._node.executed_view(), state.consent_id)
        if current is None or current.withdrawn is None:
            raise RetryLater
