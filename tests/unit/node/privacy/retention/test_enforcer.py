"""`enforcer` on real contracts and a real vault: never late, and never a scan."""

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock, patch

import pytest
from support.forensics import list_scopes

from contracts.consents import ConsentGive, ConsentTerms, ConsentWithdraw
from contracts.consortium import get_member
from contracts.membership import ChangeSetting
from contracts.periods import CLOCK_JUMP_MS_MAX
from contracts.retention import get_due_ms, list_unconfirmed_custodians
from contracts.state import WITHDRAWALS_LIST
from ledger.codec import encode
from ledger.records import Record
from ledger.store_keys import hash_key, list_item_key
from node.errors import Unavailable
from node.gateway.exchange.vault import Vault
from node.privacy.consent.messages import SignedConsent, StoredConsent
from node.privacy.consent.store import index_by_grant
from node.privacy.retention.enforcer import RetentionEnforcer
from node.privacy.retention.vault_sweeper import UNRECORDED_MS
from node.replication.credentials.identity import identity_for_vault
from node.replication.storage.scope_schedule import Scope
from unit.contracts.governance_harness import GovernanceScenario
from unit.contracts.harness import CONSUMER, DAY_MS, PROVIDER, PURPOSE, fake_id
from unit.contracts.refused_by_consents import CONSENT, PORTAL, add_consent_grant
from unit.contracts.refused_by_retention import (
    current_period,
    expiry_record,
    hold_record,
    wait_until_due,
)


class Provider:
    """The provider's vault and enforcer, on a ledger whose latest block is also the clock."""

    def __init__(self, vault: Vault) -> None:
        self.vault = vault
        self.ledger = ledger = GovernanceScenario()
        add_consent_grant(ledger)  # approves the portal
        until_ms = ledger.time_ms + 100 * DAY_MS
        self.consent_grant_id = ledger.add_grant(legal_basis=CONSENT, valid_until_ms=until_ms)
        self.batch_sizes: list[int] = []
        self.view = Mock(get=Mock(side_effect=lambda key: ledger.state.get(key)))
        self.indexer = Mock(
            settled_ms=lambda: ledger.time_ms,
            remove_expired_stores=lambda: True,
        )
        member = get_member(ledger.state, PROVIDER)
        assert member is not None
        node: Any = SimpleNamespace(
            view=lambda: self.view,
            ledger_id=ledger.city.ledger_id,
            first_ledger_id=ledger.city.ledger_id,
            identity=SimpleNamespace(node_id=member.nodes[0]),
            store=SimpleNamespace(get=self._get_withdrawal),
            clock=SimpleNamespace(now_ms=lambda: ledger.time_ms),
            submit_all=self._submit_all,
        )
        author = Mock(department=PROVIDER, build=lambda x: ledger.sign(PROVIDER, x.kind, x.body))
        self.enforcer = RetentionEnforcer(
            node=node, author=author, vault=vault, indexer=self.indexer, clear_caches=()
        )

    def _get_withdrawal(self, key: bytes) -> bytes | None:
        items = enumerate(self.ledger.lists.get(WITHDRAWALS_LIST, ()))
        return {list_item_key(hash_key(WITHDRAWALS_LIST), number=n): x for n, x in items}.get(key)

    async def _submit_all(self, records: Sequence[Record], **_: object) -> list[object]:
        self.ledger.accept(*records)
        self.batch_sizes.append(len(records))
        return []

    def store(self, scope: Scope, kind: str = "note", content: bytes = b"", *index: str) -> Scope:
        async def put() -> None:
            await self.vault.documents.put(kind, scope.owner, content, scope=scope, index=index)

        asyncio.run(put())
        return scope

    def use_grant(self) -> Scope:
        return self.store(Scope(self.ledger.grant_id, current_period(self.ledger)))

    def give(self, person: str) -> Scope:
        grant_id, consent_id = self.consent_grant_id, fake_id(person, self.ledger.time_ms)
        body = ConsentGive(consent_id, grant_id, bytes(32), registration=1)
        self.ledger.accept(self.ledger.sign(PORTAL, "consent.give", body))
        terms = ConsentTerms(consent_id, grant_id, 1, ("name",), PURPOSE, "why", 0, bytes(32))
        stored = StoredConsent(SignedConsent(PORTAL, "", terms), b"", (person,), False, 0, 0, 1)
        index = index_by_grant(self.ledger.grant(grant_id), person)
        return self.store(Scope(consent_id, 0), "consent", encode(stored), index)

    def withdraw(self, scope: Scope) -> None:
        self.ledger.accept(
            self.ledger.sign(PORTAL, "consent.withdraw", ConsentWithdraw(scope.owner))
        )

    def keep_consents_for_a_day(self) -> None:
        self.ledger.pass_proposal(ChangeSetting("consent-retention-ms", DAY_MS))

    def sweep(self, *, after_ms: int = 1) -> set[Scope]:
        """Let time pass, sweep once, and return the remaining scopes."""
        self.ledger.execute(time_ms=self.ledger.time_ms + after_ms)
        asyncio.run(self.enforcer.poll())
        return set(list_scopes(self.vault))


@pytest.fixture
def provider(tmp_path: Path) -> Iterator[Provider]:
    with closing(Vault(tmp_path, identity_for_vault(bytes(32)))) as vault:
        yield Provider(vault)


def test_sweep_reads_no_more_with_more_consents_and_periods(provider: Provider) -> None:
    def count_reads() -> tuple[int, int]:
        provider.sweep()
        provider.view.get.reset_mock()
        store = provider.vault._storage.store
        with patch.object(store, "_shared_access", wraps=store._shared_access) as access:
            provider.sweep()
        return provider.view.get.call_count, access.call_count

    owner, period = provider.use_grant()
    young = count_reads()
    for number in range(20):
        provider.give(f"standing-{number}")
        provider.withdraw(provider.give(f"withdrawn-{number}"))
        provider.store(Scope(owner, period + number))
    assert count_reads() == young


def test_consent_that_a_portal_withdrew_is_destroyed_exactly_when_due(provider: Provider) -> None:
    provider.keep_consents_for_a_day()
    standing, withdrawn = provider.give("ada"), provider.give("ben")
    provider.sweep()
    provider.withdraw(withdrawn)
    assert provider.sweep(after_ms=DAY_MS + CLOCK_JUMP_MS_MAX - 1) == {standing, withdrawn}
    assert provider.sweep() == {standing}
    assert provider.sweep(after_ms=9_000 * DAY_MS) == set()
    assert not list(provider.vault.scopes.schedule.iter_queue(until_ms=2**63))


def test_withdrawn_consent_is_kept_just_as_long_as_the_one_it_replaced(provider: Provider) -> None:
    provider.keep_consents_for_a_day()
    earlier, later = provider.give("ada"), provider.give("ada")
    provider.withdraw(later)
    assert provider.sweep(after_ms=3 * DAY_MS) == {earlier, later}
    assert provider.enforcer.find_overdue_since_ms() is None
    provider.withdraw(earlier)
    assert provider.sweep() == {earlier}


def test_lowered_retention_applies_to_what_is_already_queued(provider: Provider) -> None:
    provider.withdraw(provider.give("ada"))
    assert len(provider.sweep(after_ms=3 * DAY_MS)) == 1
    provider.keep_consents_for_a_day()
    assert provider.sweep() == set()


def test_held_period_is_not_overdue_and_expires_once_released(provider: Provider) -> None:
    ledger, scope = provider.ledger, provider.use_grant()
    ledger.accept(hold_record(ledger, CONSUMER))
    assert provider.sweep(after_ms=2_000 * DAY_MS) == {scope}
    assert provider.enforcer.find_overdue_since_ms() is None
    held_ms = ledger.time_ms
    ledger.accept(hold_record(ledger, CONSUMER, "release"))
    assert provider.enforcer.find_overdue_since_ms() == held_ms
    assert [provider.sweep(), provider.sweep()] == [{scope}, set()]
    assert provider.enforcer.find_overdue_since_ms() is None


def test_destruction_is_stated_only_after_the_index_is_rebuilt(provider: Provider) -> None:
    def is_stated() -> bool:
        unconfirmed = list_unconfirmed_custodians(ledger.state, ledger.grant())
        return PROVIDER not in dict(unconfirmed)

    ledger, scope = provider.ledger, provider.use_grant()
    assert provider.sweep() == {scope}
    ledger.accept(expiry_record(ledger, wait_until_due(ledger)))
    expired_ms = ledger.time_ms
    ledger.execute(time_ms=expired_ms + DAY_MS)
    assert provider.enforcer.find_overdue_since_ms() == expired_ms + 1
    with patch.object(provider.indexer, "remove_expired_stores", return_value=False):
        assert provider.sweep() == set() and not is_stated()
    assert provider.sweep() == set() and is_stated()


def test_expiries_are_recorded_together_and_cover_all_due_periods(provider: Provider) -> None:
    period = current_period(provider.ledger)
    for _ in range(5):
        grant_id = provider.ledger.add_grant()
        for offset in (0, 1, 99):
            provider.store(Scope(grant_id, period + offset))
    provider.sweep(after_ms=2_000 * DAY_MS)
    assert provider.batch_sizes == [5]
    assert [scope.period for scope in provider.sweep()] == [period + 99] * 5


def test_period_is_overdue_even_if_no_sweep_ever_runs(provider: Provider) -> None:
    ledger, scope = provider.ledger, provider.use_grant()
    due_ms = get_due_ms(ledger.state, ledger.grant(), scope.period)
    ledger.execute(time_ms=due_ms + DAY_MS)
    assert provider.enforcer.find_overdue_since_ms() == due_ms


def test_consent_is_overdue_while_sweeps_hang_or_fail(provider: Provider) -> None:
    provider.keep_consents_for_a_day()
    scope = provider.give("ada")
    provider.sweep()
    provider.withdraw(scope)
    due_ms = provider.ledger.time_ms + DAY_MS + CLOCK_JUMP_MS_MAX
    provider.ledger.execute(time_ms=due_ms + DAY_MS)
    assert provider.enforcer.find_overdue_since_ms() == due_ms
    keyring = provider.vault._storage.scoped._keyring
    with (
        patch.object(keyring, "erase", side_effect=Unavailable("disk")),
        pytest.raises(Unavailable),
    ):
        provider.sweep()
    assert provider.enforcer.find_overdue_since_ms() == due_ms
    assert provider.sweep() == set()
    assert provider.enforcer.find_overdue_since_ms() is None


@pytest.mark.parametrize("damaged", ["replaced", "withdrawn"])
def test_damaged_consent_delays_only_related_consents(provider: Provider, damaged: str) -> None:
    provider.keep_consents_for_a_day()
    ledger, scoped = provider.ledger, provider.vault._storage.scoped
    related = {name: provider.give("ada") for name in ("replaced", "withdrawn")}
    provider.withdraw(related["withdrawn"])
    provider.withdraw(provider.give("ben"))
    provider.use_grant()
    store_key = scoped.store_key(related[damaged], "consent", related[damaged].owner)
    assert store_key is not None
    scoped.write({store_key: bytes(64)})
    provider.sweep(after_ms=2_000 * DAY_MS)
    assert provider.sweep() == set(related.values())
    assert PROVIDER in dict(list_unconfirmed_custodians(ledger.state, ledger.grant()))
    assert provider.enforcer.find_overdue_since_ms() is not None


def test_rows_of_a_document_that_was_never_written_are_destroyed(provider: Provider) -> None:
    scope, scoped = Scope(fake_id("consent"), 0), provider.vault._storage.scoped
    scoped.prepare(scope, "consent", {}, terms=[b"ada"])
    scoped.write({})  # saves only the key and the search term, like an interrupted write
    provider.sweep()
    provider.sweep(after_ms=UNRECORDED_MS + CLOCK_JUMP_MS_MAX - 1)
    assert not provider.vault.scopes.is_destroyed(scope)  # the write may still be repeated
    provider.sweep()
    assert not list(scoped._keyring.scan())
    assert not list(provider.vault.scopes.schedule.iter_queue(until_ms=2**63))
