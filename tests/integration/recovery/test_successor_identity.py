"""What people and applications did on one ledger remains valid on each of its successors."""

import asyncio
import shutil
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AsyncExitStack
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import httpx2
import pytest
from concordat_client import TrustRoot
from support import consents, event_loop, id_tokens, services, write_cluster
from support.api_caller import Caller
from support.browser_verifier import verify_in_browser
from support.node_pair import (
    PURPOSE,
    Pair,
    catch_up,
    create_grant,
    exchange_for_case,
    pass_proposal,
)
from support.paths import PROJECT
from support.ports import free_ports
from support.residents import ADA, BEN
from support.sample_nodes import create_nodes
from support.subject_portal import enable_portal, fetch_access_log
from support.usage_indexes import EVERY_SECOND, publish_index, wait_for_recount

from audit.proofs.verify import check_proof
from contracts.access_modes import TABLE_MODES
from contracts.membership import AddIssuer, RemoveIssuer
from node.admin import disaster_recovery
from node.admin.dev import _set_up_sample_grant
from node.admin.server.wiring import run_node
from node.config import load_config
from node.gateway.exchange.consumer.client import DataRequest
from node.gateway.exchange.consumer.release_fetcher import ReleaseFetcher
from node.gateway.exchange.errors import ExchangeRefused
from node.privacy.access_logs import portal_grants
from node.privacy.usage_index import indexer

pytestmark = pytest.mark.slow

BROWSER = PROJECT / "client" / "concordat_client" / "browser"

Step = Callable[[Pair], Awaitable[None]]


@dataclass
class RestartablePair:
    """A provider with a service, and a consumer that is also the portal."""

    config_files: list[Path]
    service: services.RegistryService

    def run(self, step: Step) -> None:
        """Start the nodes, run a step, and stop them."""

        async def main() -> None:
            async with asyncio.timeout(60), AsyncExitStack() as stack:
                configs = map(load_config, self.config_files)
                nodes = [await stack.enter_async_context(run_node(each)) for each in configs]
                for each in nodes:
                    while not await each.node.certified_barrier(timeout_s=1):
                        await asyncio.sleep(0.01)
                grant_id = await _set_up_sample_grant(nodes, modes=TABLE_MODES)
                try:
                    await step(Pair(nodes[0], nodes[1], bytes.fromhex(grant_id)))
                finally:  # while pending records can still be certified
                    sides = [side for each in nodes for side in (each.consumer, each.provider)]
                    await asyncio.gather(*(each.stop() for each in sides))

        event_loop.run(main())

    def start_successor(self, *, left_behind: Step | None = None) -> None:
        """Migrate both nodes. `left_behind` runs on the predecessor after the genesis is signed."""
        configs = [load_config(each) for each in self.config_files]
        genesis = disaster_recovery.draft_genesis(configs[0], suspended=())
        for config in configs:
            genesis = disaster_recovery.sign(config, genesis)
        if left_behind is not None:
            self.run(left_behind)
        for config in configs:
            disaster_recovery.migrate(config, genesis)

    def run_on_three_ledgers(self, step: Step) -> None:
        self.run(step)
        for _ in range(2):
            self.start_successor()
            self.run(step)


@pytest.fixture
def harness(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[RestartablePair]:
    for module in (indexer, portal_grants):
        monkeypatch.setattr(module, "POLL_INTERVAL_S", 3_600.0)  # the tests trigger the polls
    names = ("registry", "service-desk")
    create_nodes(tmp_path, names, f"127.0.0.1:{free_ports(3)[0]}", settings=EVERY_SECOND)
    with services.registry_service() as service:
        service.respond = lambda _: services.Reply({"id": "SYN-0007"}, 201)
        service.configure(tmp_path / "registry")
        yield RestartablePair([tmp_path / name / "node.toml" for name in names], service)


async def verify(pair: Pair, proof: bytes, module: str) -> dict[str, Any]:
    """Return the facts of a proof, which the browser must accept too."""
    genesis = pair.consumer.node.genesis
    assert TrustRoot(genesis.to_json()).ledger_ids[-1] == genesis.lineage[0].ledger_id
    files = {"proof": proof.decode(), "genesis": genesis.to_json().decode(), "voters": None}
    [shown] = await asyncio.to_thread(verify_in_browser, BROWSER / module, [files])
    assert isinstance(shown, dict)
    return dict(check_proof(proof, genesis).facts)


async def offer_service(pair: Pair) -> None:
    await services.publish_service(pair.provider, write_cluster.DESCRIPTION)
    await services.grant_service(pair.provider, pair.consumer, write_cluster.NAMES)


@lru_cache(maxsize=1)
def get_caller(pair: Pair) -> Caller:
    return Caller(pair.consumer, "app", application=services.APPLICATION)


async def call(pair: Pair, method: str, path: str, **options: Any) -> httpx2.Response:
    """Send a request as the application. Retry it during an election, as the client does."""
    while True:
        response = await get_caller(pair).send(method, path, **options)
        if "problem:no-leader" not in response.text:
            return response
        await asyncio.sleep(0.05)


async def get(pair: Pair, path: str) -> httpx2.Response:
    return await call(pair, "GET", path)


async def write(pair: Pair, key: str) -> httpx2.Response:
    path = f"/v1/services/registry/{services.DATASET}{write_cluster.NOTICES}"
    headers = {"Idempotency-Key": key, "Concordat-Case": "A-1"}
    return await call(pair, "POST", path, json={"key": key}, headers=headers)


async def get_bundle(pair: Pair, response: httpx2.Response) -> httpx2.Response:
    return await get(pair, f"/v1/exchanges/{response.headers['Concordat-Exchange']}/bundle")


def test_writes_run_once_and_keep_their_proofs(harness: RestartablePair) -> None:
    responses: dict[str, httpx2.Response] = {}

    async def step(pair: Pair) -> None:
        if not responses:
            await offer_service(pair)
        new_key = f"key-{len(responses)}"
        responses[new_key] = await write(pair, new_key)
        for key, response in responses.items():
            retry = await write(pair, key)
            assert (response.status_code, retry.status_code) == (201, 201), retry.text
            assert (await get(pair, f"/v1/writes/{key}")).json()["state"] == "completed"
            filing = await get(pair, f"/v1/filings/{key}")
            assert (await verify(pair, filing.content, "bundle.js"))["write"]["status"] == 201
            bundle = await get_bundle(pair, response)
            assert (await verify(pair, bundle.content, "bundle.js"))["case"] == "A-1"
        assert len(harness.service.received) == len(responses)

    harness.run_on_three_ledgers(step)


@pytest.mark.extended
def test_successor_does_not_revive_the_consents_of_a_removed_issuer(
    harness: RestartablePair,
) -> None:
    grant_ids: list[bytes] = []

    async def step(pair: Pair) -> None:
        await pass_proposal(pair, AddIssuer(id_tokens.PORTAL, id_tokens.issuer()))
        if not grant_ids:
            grant_ids.append(await create_grant(pair, **consents.BY_CONSENT))
        await pair.consumer.node.read_barrier(timeout_s=10)
        with pytest.raises(ExchangeRefused, match="consent-required"):
            await exchange_for_case(pair, BEN, case="B-1", by=grant_ids[0])
        await consents.give(pair.consumer, grant_ids[0], BEN)
        await exchange_for_case(pair, BEN, case="B-1", by=grant_ids[0])
        await pass_proposal(pair, RemoveIssuer(id_tokens.URL))

    harness.run_on_three_ledgers(step)


def test_consent_can_be_used_and_withdrawn_on_successors(harness: RestartablePair) -> None:
    given: list[tuple[bytes, bytes]] = []

    async def step(pair: Pair) -> None:
        if given:
            grant_id, consent_id = given[-1]
            await exchange_for_case(pair, BEN, case="B-1", by=grant_id)
            await consents.withdraw(pair.consumer, consent_id, BEN)
        else:
            await enable_portal(pair)
        for grant_id, _ in given:
            with pytest.raises(ExchangeRefused, match="consent"):
                await exchange_for_case(pair, BEN, case="B-1", by=grant_id)
        grant_id = await create_grant(pair, **consents.BY_CONSENT)
        given.append((grant_id, await consents.give(pair.consumer, grant_id, BEN)))

    harness.run_on_three_ledgers(step)


def test_access_logs_continue_on_successors(harness: RestartablePair) -> None:
    lookups = 0

    async def step(pair: Pair) -> None:
        nonlocal lookups
        if not lookups:
            await enable_portal(pair)
        await exchange_for_case(pair, ADA, case="A-17")
        lookups += 1
        await publish_index(pair)
        await wait_for_recount(pair)
        await catch_up(pair)
        log = await fetch_access_log(pair, id_tokens.token(ADA))
        assert sum(entry.kind == "exchange" for entry in log.entries) == lookups
        assert log.proof is not None
        facts = await verify(pair, log.proof.encode(), "access-log.js")
        assert sum(each["dataset"] == "residents" for each in facts["accesses"]) == lookups

    harness.run_on_three_ledgers(step)


async def look_up_ada(pair: Pair) -> None:
    query = {"where": {"id_number": ADA}}
    request = DataRequest(pair.grant_id, PURPOSE, "case", query, None, "tester")
    response = await pair.consumer.consumer.exchange(request, timeout_s=10)
    assert len(response.read_chunk().rows) == 1
    response.close()


async def interrupt_lookup(pair: Pair) -> None:
    lost = ExchangeRefused("release-interrupted", "the connection was lost")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(ReleaseFetcher, "fetch", Mock(side_effect=lost))
        with pytest.raises(ExchangeRefused, match="the connection was lost"):
            await look_up_ada(pair)


def test_interrupted_exchange_can_be_retried_on_successor(harness: RestartablePair) -> None:
    harness.run(interrupt_lookup)
    harness.start_successor()
    harness.run(look_up_ada)


@pytest.mark.extended
def test_bundle_says_that_receipt_was_left_behind(harness: RestartablePair) -> None:
    responses = []

    async def send(pair: Pair) -> None:
        responses.append(await write(pair, "key"))

    async def check(pair: Pair) -> None:
        assert "predecessor" in (await get_bundle(pair, responses[0])).json()["detail"]

    harness.run(offer_service)
    harness.start_successor(left_behind=send)
    harness.run(check)


def test_lost_openings_are_reported_and_retry_recovers_filing(harness: RestartablePair) -> None:
    responses = []

    async def send(pair: Pair) -> None:
        await offer_service(pair)
        responses.append(await write(pair, "key"))

    async def check(pair: Pair) -> None:
        for lost in (await get_bundle(pair, responses[0]), await get(pair, "/v1/filings/key")):
            assert lost.json()["type"].endswith("no-openings") and "lost" in lost.text
        assert (await write(pair, "key")).headers["Concordat-Error"] == "write-completed"
        filing = await get(pair, "/v1/filings/key")
        assert (await verify(pair, filing.content, "bundle.js"))["write"]["status"] == 201

    harness.run(send)
    for config in map(load_config, harness.config_files):
        spool = config.path(config.node.spool)
        shutil.rmtree(spool)
        (spool / "vault").mkdir(parents=True)
    harness.run(check)
    assert len(harness.service.received) == 1
