"""After retention has ended, no file of any node links a receipt to a person."""

import asyncio
import shutil
from functools import partial
from pathlib import Path

import pytest
from msgspec import msgpack
from support import event_loop, id_tokens
from support.consents import BY_CONSENT, give, withdraw
from support.forensics import list_scopes, recover
from support.grants import grant_seen_by
from support.node_pair import PURPOSE, Pair, create_grant, exchange_for_case, run
from support.residents import ADA, BEN, EVE
from support.restorable_pair import REGISTRY, RestorablePair
from support.subject_portal import enable_portal, fetch_access_log
from support.usage_indexes import publish_index
from support.write_load import verify

from contracts.catalogue import DatasetOffer
from contracts.grants import GrantDecision
from contracts.periods import get_provider_periods, period_of
from contracts.retention import list_unconfirmed_custodians
from integration.data_protection.retention_settings import SETTINGS
from ledger.genesis import Setting
from node.admin import backup, dev
from node.admin.backup_key import BackupKey
from node.admin.recovery_key import RecoveryKey
from node.admin.server.wiring import run_node
from node.config import load_config
from node.errors import Unavailable, describe_unavailable
from node.gateway.exchange.consumer.client import DataRequest
from node.gateway.exchange.vault.entries import ConsumerEntry, ProviderEntry
from node.privacy.access_logs import portal_grants
from node.privacy.usage_index import indexer
from node.web.handlers.context import DepartmentContext
from node.web.handlers.exchange_history import get_exchange
from node.web.handlers.problems import Problem
from node.web.tokens import Token

CASE, HELD_CASE = "CASE-EXPIRES-17", "CASE-HELD-18"


def search(department: DepartmentContext, secrets: set[bytes]) -> set[bytes]:
    """Return the secrets that a node's files reveal. The registry's own database is exempt."""
    base, identity = department.config.base, department.node.identity
    guesses = (CASE.encode(), HELD_CASE.encode())
    content = recover(base, identity, guesses=guesses)
    for source in base.glob("residents.db"):
        content = content.replace(source.read_bytes(), b"")
    return {secret for secret in secrets if secret in content}


async def exchange_secrets(pair: Pair, grant_id: bytes, person: str, case: str) -> set[bytes]:
    """Run an exchange, and return what links its receipt to the person."""
    request = DataRequest(grant_id, PURPOSE, case, {"where": {"id_number": person}}, None, "tester")
    response = await pair.consumer.consumer.exchange(request, timeout_s=10.0)
    response.close()
    served, received = (each.vault.entries.get(response.exchange_id) for each in parties(pair))
    assert isinstance(served, ProviderEntry) and isinstance(received, ConsumerEntry)
    key = pair.provider.provider.tag_keys._cache[grant_id]
    seed = pair.provider.vault.subjects.get_tag_key(key.prover.public_key)
    assert seed is not None
    blindings = served.request_blinding, served.response_blinding, served.subjects_blinding
    texts = person.encode(), case.encode(), b"guessed " + case.encode()
    tag = key.compute_tag(person, proof=True)
    [access] = (await pair.provider.access_logs.history.find([person])).accesses
    node = pair.provider.node
    period = period_of(node.view(), access.time_ms)
    [row] = pair.provider.vault.get_access_table(node.ledger_id, period).find(key.scope, tag.tag)
    [receipt] = (each for each in pair.receipts() if each.exchange_id == response.exchange_id)
    [copy] = pair.consumer.vault.sealed_copies.get_parts(key.scope, receipt.subjects_root)
    [sealed_key] = pair.consumer.vault.sealed_copies.list_keys(key.scope, key.prover.public_key)
    assert not search(pair.consumer, {seed}), "the consumer cannot open its copy"
    sealed = copy, sealed_key.sealed
    return {*texts, *blindings, received.case_blinding, seed, *tag, msgpack.encode(row), *sealed}


def parties(pair: Pair) -> tuple[DepartmentContext, DepartmentContext]:
    return pair.provider, pair.consumer


async def advance(pair: Pair, held_id: bytes) -> None:
    """Add blocks, and let both nodes index and recount."""
    await exchange_for_case(pair, EVE, case="other", by=held_id)
    for department in parties(pair):
        await department.usage_indexer.poll()
    await asyncio.sleep(0.1)


@pytest.mark.slow
def test_no_file_links_an_expired_receipt_to_a_person(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The service desk is consumer, portal and recounter at once."""
    monkeypatch.setattr(indexer, "POLL_INTERVAL_S", 3_600.0)
    monkeypatch.setattr(portal_grants, "POLL_INTERVAL_S", 3_600.0)
    for module in (dev, portal_grants):
        monkeypatch.setattr(module, "DatasetOffer", partial(DatasetOffer, retention_ms=3_000))
    recovery_key, archive = RecoveryKey.generate(), tmp_path / "registry.backup"
    expiring: set[bytes] = set()
    held: set[bytes] = set()
    exchange_ids: list[bytes] = []

    async def scenario(pair: Pair) -> None:
        provider, consumer = parties(pair)
        await enable_portal(pair)
        held_id = await create_grant(pair)
        lookups = portal_grants.latest_portal_grant(consumer.node, "service-desk", "registry")
        assert lookups is not None
        released = (pair.grant_id, lookups.grant_id)
        for grant_id in (held_id, *released):
            await dev._submit(provider, "retention.hold", GrantDecision(grant_id, "a suit"), None)
        await consumer.node.certified_barrier(timeout_s=10.0)
        held.update(await exchange_secrets(pair, held_id, BEN, HELD_CASE))
        expiring.update(await exchange_secrets(pair, pair.grant_id, ADA, CASE))
        exchange_ids.extend(each.exchange_id for each in pair.receipts())
        period = max(get_provider_periods(provider.node.view(), "registry").retained)
        await publish_index(pair)
        assert (await fetch_access_log(pair, id_tokens.token(ADA), period=period)).entries
        await advance(pair, held_id)
        tag_keys = provider.provider.tag_keys
        public_key = tag_keys._cache[pair.grant_id].prover.public_key
        assert tag_keys.load_stored(public_key) is not None
        assert search(provider, expiring) | search(consumer, expiring) == expiring
        await asyncio.to_thread(backup.create_backup, provider.config.file, archive)

        for grant_id in released:
            await dev._submit(provider, "retention.release", GrantDecision(grant_id, "over"), None)
        while not all(
            grant.expiry is not None
            and not list_unconfirmed_custodians(provider.node.view(), grant)
            for grant in (grant_seen_by(provider, each) for each in released)
        ) or any(
            scope.owner in released for each in parties(pair) for scope in list_scopes(each.vault)
        ):
            await advance(pair, held_id)
        assert search(provider, expiring) | search(consumer, expiring) == set()
        assert search(provider, held) | search(consumer, held) == held
        assert tag_keys.load_stored(public_key) is None, "it is not in memory either"
        with pytest.raises(Problem) as raised:
            await get_exchange(consumer, Token("a", "auditor", "", 2**62), exchange_ids[1].hex())
        assert raised.value.kind == "retention-ended"

    async def restart_from_backup() -> None:
        async with asyncio.timeout(60), run_node(config) as provider:
            assert search(provider, expiring), "the backup has brought the secrets back"
            with pytest.raises(Unavailable, match="restored") as locked:  # it cannot catch up
                provider.vault.entries.get(exchange_ids[1])
            assert describe_unavailable(locked.value)[0] == "busy"
            async with run_node(load_config(tmp_path / "service-desk" / "node.toml")):
                await provider.vault.restore_state._unlocked.wait()
                assert [provider.vault.entries.has_expired(each) for each in exchange_ids] == [
                    False,
                    True,
                ]
                assert provider.vault.entries.get(exchange_ids[0]) and not search(
                    provider, expiring
                )

    def set_backup_key(folder: Path) -> None:
        BackupKey.derive(recovery_key).save(folder / "registry" / "keys")

    run(tmp_path, scenario, prepare=set_backup_key, settings=SETTINGS, timeout_s=90)
    config = load_config(tmp_path / "registry" / "node.toml")
    verify(config.base / "genesis.json", config.path(config.node.data))
    shutil.rmtree(config.path(config.node.spool) / "vault")
    with archive.open("rb") as file:
        backup.restore_vault(file, recovery_key, config)
    event_loop.run(restart_from_backup())


@pytest.mark.slow
def test_tags_from_sealed_copies_expire_at_both_parties(tmp_path, monkeypatch):
    monkeypatch.setattr(indexer, "POLL_INTERVAL_S", 3_600.0)
    monkeypatch.setattr(dev, "DatasetOffer", partial(DatasetOffer, retention_ms=3_000))

    async def scenario(city):
        other_id, decision = await create_grant(city.pair), GrantDecision(city.grant_id, "a suit")
        await dev._submit(city.pair.provider, "retention.hold", decision, None)
        secrets = await exchange_secrets(city.pair, city.grant_id, ADA, CASE)
        provider = await city.lose_vault(REGISTRY)
        while (found := await provider.access_logs.history.find([ADA])).unsearched:
            await advance(city.pair, other_id)  # it had asked the holder before it was connected
        assert len(found.accesses) == 1 and found.is_exhaustive
        assert search(provider, secrets - {ADA.encode()}), "the tags are back"

        await dev._submit(provider, "retention.release", decision, None)
        while (
            (grant := grant_seen_by(provider, city.grant_id)).expiry is None
            or list_unconfirmed_custodians(provider.node.view(), grant)
            or any(
                scope.owner == city.grant_id
                for each in parties(city.pair)
                for scope in list_scopes(each.vault)
            )
        ):
            await advance(city.pair, other_id)
        assert search(provider, secrets) | search(city.pair.consumer, secrets) == set()

    RestorablePair(tmp_path, settings=SETTINGS).run(scenario)


@pytest.mark.slow
def test_consents_are_destroyed_only_after_they_have_ended(tmp_path: Path) -> None:
    withdrawn = {b"SYN-900002"}
    standing = {b"SYN-900001"}

    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        grant_id = await create_grant(pair, **BY_CONSENT)
        await give(pair.consumer, grant_id, "SYN-900001")
        consent_id = await give(pair.consumer, grant_id, "SYN-900002")
        for department in parties(pair):
            assert search(department, withdrawn) == withdrawn

        await withdraw(pair.consumer, consent_id, "SYN-900002")
        while any(
            scope.owner == consent_id for each in parties(pair) for scope in list_scopes(each.vault)
        ):
            await advance(pair, pair.grant_id)
        for department in parties(pair):
            assert search(department, withdrawn | standing) == standing

    run(tmp_path, scenario, settings=(*SETTINGS, Setting("consent-retention-ms", 1_000)))
