"""Batched acknowledgements on real nodes: none is lost, repeated or missing from a bundle."""

import asyncio
import json
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from support.cluster import Cluster
from support.in_process_cluster import bootstrap_cluster
from support.node_pair import Pair, catch_up, create_grant, exchange_for_case, run
from support.residents import ADA
from support.write_load import wait_for

from benchmarks import city_traffic, registers
from contracts.exchanges import LINES_MAX
from node.gateway.exchange.consumer import acknowledger
from node.gateway.exchange.consumer.acknowledger import Acknowledger
from node.replication.replica.ports import Rejected

pytestmark = pytest.mark.slow

KIND = "exchange.acknowledgements"


@pytest.fixture(autouse=True)
def _wait_without_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    """In this process, only a flush or a stop submits acknowledgements."""
    for name in ("ACKNOWLEDGEMENT_DELAY_S", "FLUSH_TIMEOUT_S", "STOP_TIMEOUT_S"):
        monkeypatch.setattr(acknowledger, name, 3_600.0)


def test_one_flush_records_the_acknowledgements_of_many_grants(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        for number in range(LINES_MAX + 2):
            grant_id = await create_grant(pair, description=f"task {number}")
            await catch_up(pair)
            await exchange_for_case(pair, ADA, case="A-1", by=grant_id)
        assert pair.items(KIND) == []
        exchange_ids = sorted(each.exchange_id for each in pair.receipts())
        await asyncio.gather(*map(pair.consumer.consumer.acknowledger.flush, exchange_ids))
        await catch_up(pair)
        assert sorted(each.exchange_id for each in pair.items(KIND)) == exchange_ids

    run(tmp_path, scenario)


def test_acknowledgement_is_resubmitted_after_backpressure(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(acknowledger, "ACKNOWLEDGEMENT_DELAY_S", 0.01)

    async def scenario(pair: Pair) -> None:
        submit, rejections = pair.consumer.node.submit, 5 * [Rejected("busy", "")]

        async def reject_first(record: bytes, **options: Any) -> object:
            return rejections.pop() if rejections else await submit(record, **options)

        monkeypatch.setattr(pair.consumer.node, "submit", reject_first)
        await exchange_for_case(pair, ADA, case="A-1")
        await pair.consumer.consumer.acknowledger.flush(pair.receipts()[0].exchange_id)
        await catch_up(pair)
        assert len(pair.items(KIND)) == 1

    run(tmp_path, scenario)


@pytest.mark.parametrize("was_recorded", [False, True])
def test_saved_acknowledgement_is_recorded_exactly_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, was_recorded: bool
) -> None:
    async def scenario(pair: Pair) -> None:
        desk = pair.consumer
        await exchange_for_case(pair, ADA, case="A-1")
        submit, submitted = desk.node.submit, asyncio.Event()

        async def never_confirm(record: bytes, **_: object) -> None:
            if was_recorded:
                await submit(record, wait="certified", timeout_s=None)
            submitted.set()
            await asyncio.Future()

        with monkeypatch.context() as patch:
            patch.setattr(desk.node, "submit", never_confirm)
            patch.setattr(acknowledger, "STOP_TIMEOUT_S", 0)
            desk.consumer.acknowledger._batcher.flush()
            await submitted.wait()
            await desk.consumer.stop()
        assert desk.vault.progress.get(b"acknowledgements").unfinished
        await Acknowledger(
            node=desk.node, author=desk.signer, progress=desk.vault.progress
        ).recover()
        await catch_up(pair)
        assert len(pair.items(KIND)) == 1
        assert not desk.vault.progress.get(b"acknowledgements").unfinished

    run(tmp_path, scenario)


def test_acknowledgement_in_flight_at_sigterm_is_saved(tmp_path: Path) -> None:
    """The server stops waiting for records, drains its requests, and only then stops the rest."""

    async def scenario(pair: Pair) -> None:
        desk = pair.consumer
        await exchange_for_case(pair, ADA, case="A-1")
        desk.node.events.stop()
        await desk.consumer.acknowledger._batcher.stop()
        await desk.consumer.stop()
        assert len(desk.vault.progress.get(b"acknowledgements").unfinished) == 1

    run(tmp_path, scenario)


def test_bundle_and_stop_do_not_wait_for_the_batch(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, {"police": "Police", "housing": "Housing"})
    provider, consumer = cluster.departments.values()
    bootstrap_cluster(cluster)
    cluster.add_source("police", registers.create_sqlite_register(tmp_path, residents=1).source)
    with closing(cluster):
        cluster.start()
        [(grant_id, _)] = city_traffic.share_registers(cluster, ["police"], ["housing"], grants=1)
        app, query = consumer.client("app"), {"where": {"id_number": registers.build_row(0)[1]}}
        body = {"grant_id": grant_id, "purpose": city_traffic.PURPOSE, "case": "A", "query": query}

        def count_acknowledged() -> int:
            return provider.client("steward").get(f"/v1/grants/{grant_id}")["acknowledged"]

        exchange_id = app.post("/v1/exchanges", body)["exchange_id"]
        bundle = json.loads(app.request("GET", f"/v1/exchanges/{exchange_id}/bundle").text)
        assert bundle["statement"]["acknowledgement"]

        app.post("/v1/exchanges", body)
        provider.stop()  # the consumer then stops without a quorum
        consumer.stop()
        cluster.start()
        wait_for(lambda: count_acknowledged() == 2, "the saved acknowledgement")
