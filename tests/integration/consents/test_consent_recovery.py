"""A restored portal or provider recovers consents, or says that it cannot."""

import asyncio
import time
from pathlib import Path
from typing import Any

import httpx2
import pytest
from msgspec.structs import replace
from support import id_tokens
from support.consents import give, withdraw
from support.residents import ADA, BEN, CLEO

from contracts.consents import get_consent
from contracts.grants import GrantAmend, GrantApprove, get_grant
from contracts.membership import AddIssuer
from integration.consents.portal_browser import PORTAL, open_my_data
from integration.consents.restorable_cluster import (
    DESK,
    REGISTRY,
    SIBLING,
    VOTER,
    RestorableCluster,
    run,
)
from ledger.codec import encode
from node.admin.dev import _submit
from node.privacy.consent import fetcher, recovery
from node.privacy.consent.recovery import ConsentRecovery
from node.privacy.oidc import issuer_keys
from node.privacy.oidc.issuer_client import IssuerUnavailable
from node.replication.peers.rpc import RpcError
from node.replication.runtime.department_rpc import call_department
from node.web.console.app import Console
from node.web.handlers.problems import Problem
from node.web.health.missing_consents import check_missing_consents

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("disable_polling", "fake_issuer")]


async def read_page(cluster: RestorableCluster, number: str) -> str:
    transport = httpx2.ASGITransport(Console(cluster[DESK]))
    async with httpx2.AsyncClient(transport=transport, base_url=PORTAL) as browser:
        await open_my_data(browser, number)
        return (await browser.get("/my-data")).text


async def get_withdrawal_reason(cluster: RestorableCluster, consent_id: bytes) -> str | None:
    await cluster[VOTER].node.certified_barrier(timeout_s=10)
    state = get_consent(cluster[VOTER].node.view(), consent_id)
    assert state is not None
    return state.withdrawal_reason


def test_restored_portal_waits_for_the_provider_and_then_has_everything(tmp_path: Path) -> None:
    async def scenario(cluster: RestorableCluster) -> None:
        await cluster.back_up(DESK)
        consent_id = await give(cluster[DESK], cluster.grant_id, ADA)
        await cluster.stop(REGISTRY)
        await cluster.restore(DESK)

        assert (await cluster.list_consents(ADA)).incomplete
        assert "This list may be incomplete" in await read_page(cluster, ADA)
        with pytest.raises(Problem, match="has not recovered this consent"):
            await withdraw(cluster[DESK], consent_id, ADA)
        assert await get_withdrawal_reason(cluster, consent_id) is None
        [consents] = check_missing_consents([cluster[DESK].consent.fetcher])
        assert "lacks 1 of its consents" in consents.text

        await cluster.start(REGISTRY)
        assert await cluster.list_statuses(ADA) == ["active"]
        listed = await cluster.list_consents(ADA)
        assert not listed.incomplete and listed.lost is None
        assert not list(check_missing_consents([cluster[DESK].consent.fetcher]))
        await withdraw(cluster[DESK], consent_id, ADA)
        assert not await cluster.would_release(ADA)

    run(tmp_path, scenario)


def test_what_both_parties_lost_is_withdrawn_and_stated(tmp_path: Path) -> None:
    async def scenario(cluster: RestorableCluster) -> None:
        for number in (ADA, BEN):
            await give(cluster[DESK], cluster.grant_id, number)
        await asyncio.gather(cluster.back_up(DESK), cluster.back_up(REGISTRY))
        lost_id = await give(cluster[DESK], cluster.grant_id, ADA)
        given_ms = (await cluster.list_consents(ADA)).consents[0].given_ms
        await cluster.restore(DESK, REGISTRY)

        while (listed := await cluster.list_consents(ADA)).incomplete:
            await asyncio.sleep(0.05)
        assert (listed.lost.from_ms, listed.lost.until_ms) == (given_ms, given_ms)
        assert [each.status for each in listed.consents] == ["replaced"]
        assert await get_withdrawal_reason(cluster, lost_id) == "lost"
        assert not await cluster.would_release(ADA) and await cluster.would_release(BEN)
        with pytest.raises(Problem, match="was lost"):
            await withdraw(cluster[DESK], lost_id, ADA)
        assert "have been withdrawn" in await read_page(cluster, ADA)

    run(tmp_path, scenario)


@pytest.mark.extended
def test_provider_that_is_its_own_portal_has_no_second_copy(tmp_path: Path) -> None:
    async def scenario(cluster: RestorableCluster) -> None:
        await cluster.pass_proposal(AddIssuer(REGISTRY, id_tokens.issuer()))
        consent_id = await give(cluster[REGISTRY], cluster.grant_id, ADA)
        await cluster.restore(REGISTRY)
        missing = await cluster[REGISTRY].consent.fetcher.summarize_missing()
        assert missing.lost is not None and not missing.is_recovering
        assert await get_withdrawal_reason(cluster, consent_id) == "lost"

    run(tmp_path, scenario)


@pytest.mark.parametrize("restored", [REGISTRY, pytest.param(DESK, marks=pytest.mark.extended)])
def test_consent_under_a_rotated_key_needs_renewal(
    tmp_path: Path, published_keys: list[Any], restored: str
) -> None:
    async def refuse(*_: Any) -> Any:
        raise IssuerUnavailable("it is down")

    async def scenario(cluster: RestorableCluster) -> None:
        ids = {
            number: await give(cluster[DESK], cluster.grant_id, number, algorithm=algorithm)
            for number, algorithm in ((ADA, "RS256"), (BEN, "RS256"), (CLEO, "ES256"))
        }
        published_keys.remove(id_tokens.KEYS["RS256"])
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(issuer_keys, "fetch_keys", refuse)
            await cluster.restore(restored)
            await cluster[restored].consent.fetcher.poll()
            assert len(cluster[restored].consent.fetcher.list_missing()) == 3
            assert await get_withdrawal_reason(cluster, ids[CLEO]) is None

        await cluster[restored].consent.fetcher.poll()
        assert await cluster.would_release(CLEO) and not await cluster.would_release(ADA)
        assert await cluster.list_statuses(ADA) == ["needs-renewal"]
        page = await read_page(cluster, ADA)
        assert all(text in page for text in ("Needs renewal", "Renew consent", "Withdraw consent"))
        await give(cluster[DESK], cluster.grant_id, ADA)
        assert await cluster.would_release(ADA)
        await withdraw(cluster[DESK], ids[BEN], BEN)

    run(tmp_path, scenario)


@pytest.mark.parametrize(
    ("restored", "liar"),
    [(REGISTRY, DESK), pytest.param(DESK, REGISTRY, marks=pytest.mark.extended)],
)
def test_other_party_cannot_substitute_the_person(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, restored: str, liar: str
) -> None:
    async def scenario(cluster: RestorableCluster) -> None:
        store, later_s = cluster[liar].consent.store, int(time.time()) + 3_600
        forged = {}
        relabelled, ordinary_sign_in, later_sign_in = "SYN-9001", "SYN-9002", "SYN-9003"
        for number in (relabelled, ordinary_sign_in, later_sign_in):
            stored = store.get(await give(cluster[DESK], cluster.grant_id, number))
            assert stored is not None
            nonce = cluster[DESK].consent.portal.compute_nonce(stored.signed.terms)
            times: Any = {"iat": later_s, "auth_time": later_s, "exp": later_s + 300}
            tokens = {
                relabelled: stored.signed.id_token,
                ordinary_sign_in: id_tokens.token(BEN),
                later_sign_in: id_tokens.token(BEN, nonce=nonce, **times),
            }
            signed = replace(stored.signed, id_token=tokens[number])
            forged[signed.terms.consent_id] = replace(stored, signed=signed, identifiers=(BEN,))
        monkeypatch.setattr(store, "get", forged.get)
        await cluster.restore(restored)
        await cluster[restored].consent.fetcher.poll()

        reasons = [await get_withdrawal_reason(cluster, each) for each in forged]
        assert reasons == [None, "unverifiable", "unverifiable"]
        assert await cluster.would_release(relabelled) and not await cluster.would_release(BEN)
        assert "active" not in await cluster.list_statuses(BEN)
        body = encode(fetcher.FetchRequest(1, tuple(forged)))
        responses = await call_department(cluster[VOTER].node, liar, "consent-fetch", body)
        assert responses == [encode(())], "a third department gets no copy"

    run(tmp_path, scenario)


def test_provider_does_not_deny_a_consent_that_it_has_yet_to_fetch(tmp_path: Path) -> None:
    async def scenario(cluster: RestorableCluster) -> None:
        await give(cluster[DESK], cluster.grant_id, BEN)
        await cluster.back_up(REGISTRY)
        await give(cluster[DESK], cluster.grant_id, ADA)
        await cluster.stop(DESK)
        await cluster.restore(REGISTRY)
        assert list(check_missing_consents([cluster[REGISTRY].consent.fetcher]))
        with pytest.raises(RpcError, match="still recovering"):
            await cluster.would_release(ADA)
        assert await cluster.would_release(BEN)
        await cluster.start(DESK)
        assert await cluster.would_release(ADA) and not await cluster.would_release(CLEO)

    run(tmp_path, scenario)


def test_empty_vault_is_filled_in_pages_and_a_restart_reads_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The node's sibling is down, and the grant has been amended since the consents."""
    monkeypatch.setattr(fetcher, "PAGE_ITEMS", 3)
    monkeypatch.setattr(fetcher, "BATCH_ITEMS", 2)
    numbers = [f"SYN-{number}" for number in range(5)]

    async def scenario(cluster: RestorableCluster) -> None:
        grant_id = cluster.grant_id
        await asyncio.gather(*(give(cluster[DESK], grant_id, each) for each in numbers))
        grant = get_grant(cluster[DESK].node.view(), grant_id)
        assert grant is not None
        narrower = replace(grant.request, fields=("id_number", "name"))
        await _submit(cluster[DESK], "grant.amend", GrantAmend(grant_id, narrower), None)
        await _submit(cluster[REGISTRY], "grant.approve", GrantApprove(grant_id, 2), None)
        await cluster.stop(REGISTRY)
        await cluster.restore(SIBLING)
        while await cluster[SIBLING].consent.fetcher.poll() != fetcher.POLL_INTERVAL_S:
            await asyncio.sleep(0.05)

        await cluster.stop(DESK)
        await cluster.stop(SIBLING)
        checked: list[Any] = []
        monkeypatch.setattr(ConsentRecovery, "is_missing", checked.append)
        await cluster.start(SIBLING)
        for number in numbers:
            assert await cluster.would_release(number, at=SIBLING)
        assert not checked

    run(tmp_path, scenario, has_sibling=True)


def test_consent_past_its_retention_is_not_fetched_back(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(cluster: RestorableCluster) -> None:
        ended_id = await give(cluster[DESK], cluster.grant_id, ADA)
        await withdraw(cluster[DESK], ended_id, ADA)
        active_id = await give(cluster[DESK], cluster.grant_id, BEN)
        monkeypatch.setattr(recovery, "get_consent_retention_ms", lambda _: 0)
        for name in (REGISTRY, DESK):
            await cluster.restore(name)
            assert await cluster[name].consent.fetcher.summarize_missing() == (False, None)
            store = cluster[name].consent.store
            assert store.get(ended_id) is None and store.get(active_id) is not None

    run(tmp_path, scenario)
