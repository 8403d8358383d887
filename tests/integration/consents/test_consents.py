"""People give and withdraw consent at a portal, and providers enforce it, with real nodes."""

import asyncio
import time
from dataclasses import replace
from pathlib import Path
from typing import Any

import msgspec
import pytest
from support import event_loop, id_tokens
from support.cluster import Cluster
from support.consents import BY_CONSENT, give, withdraw
from support.in_process_cluster import bootstrap_cluster
from support.node_pair import Pair, create_grant, pass_proposal, run
from support.residents import ADA, BEN, CLEO

from contracts.consents import ConsentGive, ConsentTerms, ConsentWithdraw
from contracts.grants import GrantAmend, GrantApprove, get_grant
from contracts.membership import AddIssuer, RemoveIssuer
from contracts.periods import CLOCK_JUMP_MS_MAX
from integration.consents.lookups import build_lookup, is_released, list_statuses
from ledger.codec import encode
from node.admin.dev import _set_up_sample_grant, _submit
from node.admin.server.wiring import run_node
from node.config import load_config
from node.gateway.exchange.errors import ExchangeRefused
from node.gateway.exchange.provider.query_adapter import QueryAdapter
from node.gateway.exchange.vault.entries import ProviderEntry
from node.privacy.consent.lookup import ConsentLookup
from node.privacy.consent.messages import CONSENT_STORE_METHOD, SignedConsent
from node.privacy.consent.store import find_consent_end_ms
from node.privacy.retention.vault_sweeper import UNRECORDED_MS
from node.replication.peers.rpc import RpcError
from node.replication.runtime.department_rpc import call_department
from node.replication.storage.scope_schedule import Scope
from node.web.handlers.consent_url import exchange_problem
from node.web.handlers.context import DepartmentContext
from node.web.handlers.my_data import authenticate_person

pytestmark = pytest.mark.slow


async def check_nobody_is_released_without_consent(pair: Pair, grant_id: bytes) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(QueryAdapter, "fetch", lambda *_: pytest.fail("the source was queried"))
        assert not await is_released(pair, grant_id, ADA, BEN)
    void = await pair.wait_for_void()
    entry = pair.provider.vault.entries.get(void.exchange_id)
    assert isinstance(entry, ProviderEntry) and void.reason == "consent-required"
    assert [(group.fields, len(group.tags)) for group in entry.subjects] == [((), 2)]
    with pytest.raises(ExchangeRefused, match="mode-not-granted"):
        everybody = replace(build_lookup(grant_id), query={"all": True})
        await pair.consumer.consumer.exchange(everybody, timeout_s=10.0)
    problem = exchange_problem(pair.consumer, grant_id, ExchangeRefused("consent-required", ""))
    assert problem.content()["consent_url"] == (
        f"https://desk.example/my-data/consents/new?grant={grant_id.hex()}"
    )


async def check_portal_cannot_forge_consent(pair: Pair, grant_id: bytes) -> None:
    portal = pair.consumer

    async def store(terms: ConsentTerms, number: str, nonce: str) -> None:
        signed = SignedConsent(portal.name, id_tokens.token(number, nonce=nonce), terms)
        await call_department(portal.node, "registry", CONSENT_STORE_METHOD, encode(signed))

    seen = portal.consent.portal.build_terms(
        grant_id, valid_until_ms=int(time.time() + 600) * 1_000
    )
    nonce = portal.consent.portal.compute_nonce(seen)
    longer = msgspec.structs.replace(seen, valid_until_ms=seen.valid_until_ms + 1)
    fewer = msgspec.structs.replace(seen, fields=("name",))
    for terms, signed_nonce, code in (
        (seen, "of an ordinary sign-in", "sign-in-refused"),
        (longer, nonce, "sign-in-refused"),
        (msgspec.structs.replace(seen, consent_id=bytes(32)), nonce, "sign-in-refused"),
        (fewer, portal.consent.portal.compute_nonce(fewer), "version-mismatch"),
    ):
        with pytest.raises(RpcError, match=code):
            await store(terms, CLEO, signed_nonce)
    with pytest.raises(RpcError, match="does not contain a resident number"):
        await store(seen, "pupil:1001", nonce)
    await store(seen, CLEO.lower(), nonce)
    await store(seen, CLEO, nonce)  # the same person
    with pytest.raises(RpcError, match="consent-exists"):
        await store(seen, BEN, nonce)
    assert not await is_released(pair, grant_id, CLEO), "it is not on the ledger"
    view, vault = pair.provider.node.view(), pair.provider.vault
    sweeper, scope = pair.provider.retention._sweeper, Scope(seen.consent_id, 0)
    now_ms = pair.provider.node.clock.now_ms()
    _, due_ms = sweeper._find_dates(view, scope, may_write=False)
    assert due_ms is not None and now_ms < due_ms <= now_ms + UNRECORDED_MS + CLOCK_JUMP_MS_MAX
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(vault._storage.scoped, "is_locked", True)
        vault._storage.scoped._ciphers.pop(scope)
        await sweeper.sweep_consents(now_ms)
        assert vault.scopes.is_used(scope), (
            "the sweep that unlocks a restored vault must not fail on it"
        )
    swapped = ConsentGive(
        seen.consent_id, grant_id, longer.commit(portal.node.genesis.ledger_id), registration=1
    )
    await _submit(portal, "consent.give", swapped, None)
    assert not await is_released(pair, grant_id, CLEO), "the ledger has other terms"


async def check_withdrawal(pair: Pair, grant_id: bytes) -> None:
    portal = pair.consumer
    first = await give(portal, grant_id, ["SYN-9001", ADA])
    terms = portal.consent.portal.build_terms(grant_id)
    id_token = id_tokens.token(ADA, nonce=portal.consent.portal.compute_nonce(terms))
    await portal.consent.portal.give(terms, id_token)
    assert await list_statuses(portal, ADA) == ["active", "replaced"]
    assert await is_released(pair, grant_id, ADA)
    assert not await is_released(pair, grant_id, ADA, BEN)
    with pytest.raises(ExchangeRefused, match="unknown-consent"):
        other_person = await authenticate_person(portal, id_tokens.token(BEN))
        await portal.consent.portal.withdraw(other_person, first)
    await withdraw(portal, first, ADA)
    assert await list_statuses(portal, ADA) == ["withdrawn", "withdrawn"]
    with pytest.raises(ExchangeRefused, match="consent-exists"):
        await portal.consent.portal.give(terms, id_token)
    assert not await is_released(pair, grant_id, ADA)


async def check_withdrawal_outlasts_earlier_consent(pair: Pair, grant_id: bytes) -> None:
    """Only the later consent is withdrawn, as if the portal had no copy of the earlier one."""
    earlier, later = [await give(pair.consumer, grant_id, CLEO) for _ in range(2)]
    await _submit(pair.provider, "consent.withdraw", ConsentWithdraw(later), None)
    assert not await is_released(pair, grant_id, CLEO)
    view, vault = pair.provider.node.view(), pair.provider.vault
    assert find_consent_end_ms(view, vault, later) == find_consent_end_ms(view, vault, earlier)


async def check_withdrawal_during_exchange(pair: Pair, grant_id: bytes) -> None:
    consent_id = await give(pair.consumer, grant_id, ADA)
    loop, fetch, reads = asyncio.get_running_loop(), QueryAdapter.fetch, []

    def withdraw_and_fetch(adapter: QueryAdapter, result: Any) -> int:
        withdrawal = withdraw(pair.consumer, consent_id, ADA)
        reads.append(asyncio.run_coroutine_threadsafe(withdrawal, loop).result())
        return fetch(adapter, result)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(QueryAdapter, "fetch", withdraw_and_fetch)
        assert not await is_released(pair, grant_id, ADA) and len(reads) == 1


async def check_guardian_and_amendment(pair: Pair, grant_id: bytes) -> None:
    until_s = int(time.time()) + 3_600
    await give(pair.consumer, grant_id, ADA, represents={"number": BEN, "until": until_s})
    assert await is_released(pair, grant_id, BEN) and not await is_released(pair, grant_id, ADA)
    grant = get_grant(pair.provider.node.view(), grant_id)
    assert grant is not None
    lookup = ConsentLookup(
        node=pair.provider.node,
        store=pair.provider.consent.store,
        fetcher=pair.provider.consent.fetcher,
    )
    found = await lookup.find_active(grant, [BEN])
    assert found is not None and found.valid_until_ms == until_s * 1_000
    repurposed = msgspec.structs.replace(grant.request, description="find debtors")
    await _submit(pair.consumer, "grant.amend", GrantAmend(grant_id, repurposed), None)
    await _submit(pair.provider, "grant.approve", GrantApprove(grant_id, 2), None)
    await pair.consumer.node.read_barrier(timeout_s=10)
    assert await list_statuses(pair.consumer, BEN) == ["outdated"]
    assert not await is_released(pair, grant_id, BEN)


def test_table_is_released_only_under_standing_consent(tmp_path: Path) -> None:
    def name_portal(folder: Path) -> None:
        with (folder / "service-desk" / "node.toml").open("a", encoding="utf-8") as file:
            file.write('\n[consoles]\nservice-desk = "https://desk.example"\n')

    async def scenario(pair: Pair) -> None:
        await pass_proposal(pair, AddIssuer(id_tokens.PORTAL, id_tokens.issuer()))
        grant_id = await create_grant(pair, **BY_CONSENT)
        await pair.consumer.node.read_barrier(timeout_s=10)
        await check_nobody_is_released_without_consent(pair, grant_id)
        await check_portal_cannot_forge_consent(pair, grant_id)
        await check_withdrawal(pair, grant_id)
        await check_withdrawal_outlasts_earlier_consent(pair, grant_id)
        await check_withdrawal_during_exchange(pair, grant_id)
        await check_guardian_and_amendment(pair, grant_id)

    run(tmp_path, scenario, prepare=name_portal)


def test_deregistration_stops_running_and_retried_exchanges(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(pair: Pair) -> None:
        register = AddIssuer(id_tokens.PORTAL, id_tokens.issuer())
        await pass_proposal(pair, register)
        grant_id = await create_grant(pair, **BY_CONSENT)
        await give(pair.consumer, grant_id, ADA)
        assert await is_released(pair, grant_id, ADA)
        loop, fetch, reads = asyncio.get_running_loop(), QueryAdapter.fetch, []

        def deregister_and_fetch(adapter: QueryAdapter, result: Any) -> int:
            vote = pass_proposal(pair, RemoveIssuer(id_tokens.URL))
            reads.append(asyncio.run_coroutine_threadsafe(vote, loop).result())
            return fetch(adapter, result)

        monkeypatch.setattr(QueryAdapter, "fetch", deregister_and_fetch)
        assert not await is_released(pair, grant_id, ADA) and len(reads) == 1
        await pass_proposal(pair, register)
        assert not await is_released(pair, grant_id, ADA)

    run(tmp_path, scenario)


def test_every_node_learns_of_consents_and_withdrawals(tmp_path: Path) -> None:
    """The second node misses the consent, and both are down during the withdrawal."""
    names = ("service-desk", "registry", "registry-2")
    cluster = Cluster(tmp_path, {name: name for name in names})
    bootstrap_cluster(cluster, voters={"service-desk"}, second_nodes={"registry-2": "registry"})

    def start(name: str) -> Any:
        return run_node(load_config(cluster[name].folder / "node.toml"))

    async def scenario(desk: DepartmentContext) -> None:
        async with start("registry") as one:
            pair = Pair(one, desk, bytes.fromhex(await _set_up_sample_grant([one, desk])))
            await pass_proposal(pair, AddIssuer(id_tokens.PORTAL, id_tokens.issuer()))
            grant_id = await create_grant(pair, **BY_CONSENT)
            consent_id = await give(desk, grant_id, "SYN-0007")
            grant = get_grant(one.node.view(), grant_id)
            async with start("registry-2") as other:
                lookup = ConsentLookup(
                    node=other.node, store=other.consent.store, fetcher=other.consent.fetcher
                )
                while await other.node.read_barrier(timeout_s=1) is None:
                    await asyncio.sleep(0.05)  # until it has connected and caught up
                found = await lookup.find_active(grant, ["SYN-0007"])
                assert found is not None and found.ids == (consent_id,)
        await withdraw(desk, consent_id, "SYN-0007")
        async with start("registry-2") as other:
            lookup = ConsentLookup(
                node=other.node, store=other.consent.store, fetcher=other.consent.fetcher
            )
            while await other.node.read_barrier(timeout_s=1) is None:
                pass
            assert await lookup.find_active(grant, ["SYN-0007"]) is None

    async def play() -> None:
        async with asyncio.timeout(80), start("service-desk") as desk:
            await scenario(desk)

    event_loop.run(play())
