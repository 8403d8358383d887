"""A consent ends for good when its portal or its identity provider is deregistered."""

from pathlib import Path

import httpx2
import pytest
from support import id_tokens
from support.consents import give, withdraw
from support.console_client import console_session
from support.residents import ADA, BEN

from audit.proofs.verify import check_proof
from contracts.consents import ConsentGive
from contracts.governance import Propose
from contracts.membership import AddIssuer, RemoveIssuer
from integration.consents.portal_browser import PORTAL, find, open_my_data
from integration.consents.restorable_cluster import DESK, REGISTRY, VOTER, RestorableCluster, run
from ledger.codec import encode
from node.admin.dev import _submit
from node.gateway.exchange.errors import ExchangeRefused
from node.privacy.consent.messages import CONSENT_STORE_METHOD, SignedConsent
from node.replication.runtime.department_rpc import call_department
from node.web.console.app import Console

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("disable_polling", "fake_issuer")]

REGISTER = AddIssuer(DESK, id_tokens.issuer())
MOVE = AddIssuer(VOTER, id_tokens.issuer())
REMOVE = RemoveIssuer(id_tokens.URL)


async def sign_consent(cluster: RestorableCluster) -> SignedConsent:
    portal = cluster[DESK]
    await portal.node.read_barrier(timeout_s=10)
    terms = portal.consent.portal.build_terms(cluster.grant_id)
    id_token = id_tokens.token(ADA, nonce=portal.consent.portal.compute_nonce(terms))
    return SignedConsent(DESK, id_token, terms)


def open_browser(cluster: RestorableCluster) -> httpx2.AsyncClient:
    transport = httpx2.ASGITransport(Console(cluster[DESK]))
    return httpx2.AsyncClient(transport=transport, base_url=PORTAL)


def test_consent_ends_when_the_portal_moves(tmp_path: Path) -> None:
    async def scenario(cluster: RestorableCluster) -> None:
        await give(cluster[DESK], cluster.grant_id, ADA)
        assert await cluster.would_release(ADA)
        await cluster.pass_proposal(MOVE)
        assert not await cluster.would_release(ADA)

        renewed_id = await give(cluster[VOTER], cluster.grant_id, ADA)
        assert await cluster.would_release(ADA)
        await withdraw(cluster[VOTER], renewed_id, ADA)
        assert not await cluster.would_release(ADA)

    run(tmp_path, scenario)


def test_consent_ends_for_good_when_its_issuer_is_removed(tmp_path: Path) -> None:
    async def scenario(cluster: RestorableCluster) -> None:
        await give(cluster[DESK], cluster.grant_id, ADA)
        await cluster.pass_proposal(REMOVE)
        assert not await cluster.would_release(ADA)
        await cluster.pass_proposal(REGISTER)
        assert not await cluster.would_release(ADA)

        await give(cluster[DESK], cluster.grant_id, ADA)
        assert await cluster.would_release(ADA)
        assert await cluster.list_statuses(ADA) == ["active", "ended"]

    run(tmp_path, scenario)


def test_retry_does_not_revive_a_consent(tmp_path: Path) -> None:
    async def scenario(cluster: RestorableCluster) -> None:
        signed = await sign_consent(cluster)
        await cluster[DESK].consent.portal.give(signed.terms, signed.id_token)
        await cluster.pass_proposal(REMOVE)
        await cluster.pass_proposal(REGISTER)
        with pytest.raises(ExchangeRefused, match="consent-exists"):
            await cluster[DESK].consent.portal.give(signed.terms, signed.id_token)
        assert not await cluster.would_release(ADA)

    run(tmp_path, scenario)


def test_portal_cannot_record_a_consent_under_another_registration(tmp_path: Path) -> None:
    async def scenario(cluster: RestorableCluster) -> None:
        signed, node = await sign_consent(cluster), cluster[DESK].node
        assert await call_department(node, REGISTRY, CONSENT_STORE_METHOD, encode(signed))
        await cluster.pass_proposal(REMOVE)
        await cluster.pass_proposal(REGISTER)
        digest = signed.terms.commit(node.first_ledger_id)
        body = ConsentGive(signed.terms.consent_id, cluster.grant_id, digest, registration=2)
        await _submit(cluster[DESK], "consent.give", body, None)
        assert not await cluster.would_release(ADA)

    run(tmp_path, scenario)


def test_provider_that_missed_the_votes_or_is_restored_revives_nothing(tmp_path: Path) -> None:
    async def scenario(cluster: RestorableCluster) -> None:
        await give(cluster[DESK], cluster.grant_id, ADA)
        await cluster.back_up(REGISTRY)
        await give(cluster[DESK], cluster.grant_id, BEN)
        await cluster.stop(REGISTRY)
        await cluster.pass_proposal(MOVE)
        await cluster.pass_proposal(REGISTER)
        await cluster.start(REGISTRY)
        assert not await cluster.would_release(ADA)

        await cluster.restore(REGISTRY)
        assert not await cluster.would_release(ADA) and not await cluster.would_release(BEN)
        assert not cluster[REGISTRY].consent.fetcher.list_missing()
        assert await cluster.list_statuses(BEN) == ["ended"]

    run(tmp_path, scenario)


def test_restored_provider_does_not_wait_for_a_former_portal(tmp_path: Path) -> None:
    async def scenario(cluster: RestorableCluster) -> None:
        await give(cluster[DESK], cluster.grant_id, ADA)
        await cluster.pass_proposal(MOVE)
        await cluster.stop(DESK)
        await cluster.restore(REGISTRY)
        assert not await cluster.would_release(ADA)

    run(tmp_path, scenario)


def test_allowing_representatives_ends_a_consent_and_does_not_transfer_it(tmp_path: Path) -> None:
    async def scenario(cluster: RestorableCluster) -> None:
        issuer = id_tokens.issuer(represented_claim="", represented_until_claim="")
        await cluster.pass_proposal(AddIssuer(DESK, issuer))
        await give(cluster[DESK], cluster.grant_id, ADA, represents={"number": BEN, "until": 2**33})
        await cluster.pass_proposal(REGISTER)
        assert not await cluster.would_release(ADA)
        await cluster.restore(REGISTRY)
        await cluster[REGISTRY].consent.fetcher.poll()
        assert not await cluster.would_release(BEN)

    run(tmp_path, scenario)


def test_my_data_and_the_proof_say_when_a_consent_ended(tmp_path: Path) -> None:
    async def scenario(cluster: RestorableCluster) -> None:
        await give(cluster[DESK], cluster.grant_id, ADA)
        await cluster.pass_proposal(MOVE)
        await cluster.pass_proposal(REGISTER)
        async with open_browser(cluster) as browser:
            page = await open_my_data(browser, ADA)
            file = await browser.get(find(r'href="([^"]+/proof\.json[^"]+)"', page))
        assert "Ended on" in page.text and "Withdraw consent" not in page.text
        [listed] = (await cluster.list_consents(ADA)).consents
        facts = check_proof(file.content, cluster[DESK].node.genesis).facts
        assert facts["deregistered_ms"] == listed.deregistered_ms >= listed.given_ms
        assert facts["withdrawn_ms"] is None

    run(tmp_path, scenario)


def test_portal_without_its_issuer_setting_is_unhealthy_and_refuses_sign_in(tmp_path: Path) -> None:
    def list_sign_in_states(cluster: RestorableCluster) -> list[str]:
        checks = cluster[DESK].shared.health.checks
        return [check.state for check in checks if check.name == "sign-in"]

    async def scenario(cluster: RestorableCluster) -> None:
        assert list_sign_in_states(cluster) == []
        await cluster.stop(DESK)
        path = tmp_path / DESK / "node.toml"
        path.write_text(path.read_text().replace(f'my_data_issuer = "{id_tokens.URL}"', ""))
        await cluster.start(DESK)
        async with open_browser(cluster) as browser:
            page = await browser.get("/my-data/sign-in")
        assert page.is_error and "set console.my_data_issuer" in page.text
        assert list_sign_in_states(cluster) == ["failed"]

    run(tmp_path, scenario)


def test_console_warns_voters_that_consents_end(tmp_path: Path) -> None:
    warning = f"permanently ends every consent given by signing in with {id_tokens.URL}"

    async def scenario(cluster: RestorableCluster) -> None:
        proposal_id = await _submit(
            cluster[DESK], "consortium.propose", Propose(MOVE, "merger"), None
        )
        await cluster[VOTER].node.certified_barrier(timeout_s=10)
        path, ballot = (
            "/console/consortium/vote",
            {"proposal": proposal_id.hex(), "approves": "yes"},
        )
        async with console_session(cluster[VOTER], "delegate") as visit:
            listing = await visit("/console/consortium")
            confirmation = await visit(path, stop_at_confirmation=True, **ballot)
            for page in (listing, confirmation):
                assert warning in page.text
                assert f"<dd>{MOVE.issuer.client_id}</dd>" in page.text
                assert f"<dd>{MOVE.issuer.person_claim}</dd>" in page.text
            assert warning not in (await visit(path, **ballot)).text

    run(tmp_path, scenario)
