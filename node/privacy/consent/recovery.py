"""Decides what a node does with the consents that it lacks (`node.privacy.consent.fetcher`).

1. A copy from the node's own department is trusted if it matches the record.
2. The commitment names no person, so the other party could substitute the ID token. Its copy is
   verified again as of the consent's block. That waits while the issuer is unreachable.
3. A consent that cannot be verified is withdrawn as `unverifiable`, which tells both parties. The
   copy is kept only to ask the person whom it names to renew it.
4. The portal withdraws a consent without any copy as `lost`, because the person no longer can.
"""

from collections.abc import Collection, Sequence

from msgspec.structs import replace

from contracts.consents import (
    Consent,
    ConsentWithdraw,
    WithdrawalReason,
    get_consent,
    get_deregistered_ms,
)
from contracts.grants import get_grant
from contracts.retention import get_consent_retention_ms
from contracts.state import View
from ledger.codec import encode_for_peer
from ledger.errors import Malformed
from node.gateway.exchange.batcher import ACTOR, TIMEOUT_S
from node.gateway.exchange.errors import SignInRefused
from node.gateway.exchange.vault import Vault
from node.privacy.consent.lost_consents import LostConsents
from node.privacy.consent.messages import STORED_CONSENT
from node.privacy.consent.store import ConsentStore, find_consent_end_ms, names_other_scope
from node.privacy.oidc.id_token import IDENTIFIERS_MAX, IssuerKeysUnavailable
from node.replication.credentials.record_signer import RecordSigner, UnsignedRecord
from node.replication.runtime.node import Node
from node.replication.storage.scope_schedule import Scope


class RetryLater(Exception):
    """A copy cannot be evaluated, or a loss cannot be recorded, at the moment."""


class ConsentRecovery:
    """Evaluates other nodes' copies of one department's consents."""

    def __init__(
        self,
        node: Node,
        author: RecordSigner,
        vault: Vault,
        store: ConsentStore,
        losses: LostConsents,
    ) -> None:
        self._node = node
        self._author = author
        self._department = author.department
        self._vault = vault
        self._store = store
        self._losses = losses

    def is_missing(self, state: Consent) -> bool:
        """Return whether a consent must be fetched. Blocking."""
        consent_id = state.consent_id
        # A provider keeps a withdrawn consent for as long as those that it replaced.
        is_provider = get_provider(self._node.view(), state) == self._department
        return not (
            self._has_retention_ended(state.expires_ms if is_provider else state.ended_ms)
            or self._vault.scopes.is_destroyed(Scope(consent_id, 0))
            or self._store.get(consent_id) is not None
            or self._losses.contains(consent_id)
            or names_other_scope(self._node.view(), consent_id)
        )

    def load_copy(self, state: Consent) -> bytes | None:
        """Return the encoded `StoredConsent`, unless it is due for destruction. Blocking."""
        if self._has_retention_ended(state.ended_ms):
            end_ms = find_consent_end_ms(self._node.view(), self._vault, state.consent_id)
            if self._has_retention_ended(end_ms):
                return None
        stored = self._store.get(state.consent_id)
        return None if stored is None else encode_for_peer(stored, self._node.rules)

    async def merge_copy(self, state: Consent, copy: bytes, party: str) -> bool:
        """Store a party's copy, or return False if it cannot be verified.

        Raises:
            Malformed: It is not a copy of this consent.
            RetryLater: The issuer is unreachable.
        """
        stored = STORED_CONSENT.decode(copy)
        is_recorded = self._store.matches_record(stored.signed, state)
        if not is_recorded or len(stored.identifiers) > IDENTIFIERS_MAX:
            raise Malformed("consent", "it is not the recorded one")
        if party != self._department:
            if self._has_retention_ended(state.ended_ms):
                return False
            try:
                stored = await self._store.verify_recorded(stored.signed, state)
            except IssuerKeysUnavailable:
                raise RetryLater from None
            except SignInRefused:
                return False
        await self._store.put(stored)
        return True

    async def give_up(
        self, state: Consent, *, awaited: Collection[str], rejected: Sequence[bytes]
    ) -> None:
        """Withdraw a consent that is unverifiable or lost.

        The vault is written last, so that a crash repeats the withdrawal instead of skipping it.

        Args:
            awaited: The parties with a node that has not stated what it has.
            rejected: The copies that could not be verified.

        Raises:
            RetryLater: A valid copy may still arrive, or the withdrawal was not recorded.
        """
        is_retained = not self._has_retention_ended(state.ended_ms)
        is_own_node_awaited = self._department in awaited
        if is_own_node_awaited or (is_retained and awaited and not rejected):
            raise RetryLater
        if is_retained and rejected:
            await self._withdraw(state, "unverifiable")
            claimed = STORED_CONSENT.decode(rejected[0])
            await self._store.put(replace(claimed, issuer_key=b""))
            return
        recorded_ms = None
        if is_retained and state.given.department == self._department:
            await self._withdraw(state, "lost")
            recorded_ms = state.given.time_ms
        await self._losses.add(state.consent_id, recorded_ms=recorded_ms)

    async def _withdraw(self, state: Consent, reason: WithdrawalReason) -> None:
        if state.withdrawn is not None or state.expires_ms <= self._node.tip().time_ms:
            return
        if get_deregistered_ms(self._node.view(), state) is not None:
            return
        body = ConsentWithdraw(state.consent_id, reason)
        record = self._author.build(UnsignedRecord("consent.withdraw", body, ACTOR))
        await self._node.submit(record.to_bytes(), wait="certified", timeout_s=TIMEOUT_S)
        current = get_consent(self._node.executed_view(), state.consent_id)
        if current is None or current.withdrawn is None:
            raise RetryLater

    def _has_retention_ended(self, ended_ms: int | None) -> bool:
        """Return True if a consent with this end in Unix time is due for destruction.

        It goes by block time, like the destruction, so a wrong clock makes a node skip nothing.
        """
        retention_ms = get_consent_retention_ms(self._node.view())
        return ended_ms is not None and ended_ms + retention_ms <= self._node.tip().time_ms


def get_provider(view: View, consent: Consent) -> str:
    """Return the department whose data a consent is for."""
    grant = get_grant(view, consent.grant_id)
    assert grant is not None, "grants are never deleted"
    return grant.request.provider
