"""A node whose sibling has a newer edition of a file leaves the dataset to that sibling."""

import asyncio
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
from support.node_pair import PURPOSE, create_grant
from support.sibling_cluster import DESK, FIRST, SECOND, SOURCE, Siblings, run

from contracts.access_modes import TABLE_MODES
from node.gateway.exchange.consumer.balancer import LoadBalancer
from node.gateway.exchange.consumer.client import DataRequest
from node.gateway.sources.config import load_sources
from node.web.health import runtime_checks, siblings

pytestmark = pytest.mark.slow

ERASED = {"id_number": "SYN-0002"}

NEW_CSV = "id_number,name,born,registered\nSYN-0001,Ada Example,1990-01-31,true\n"
OLD_CSV = NEW_CSV + "SYN-0002,Ben Example,1985-07-12,false\n"

CSV_SOURCE = """
[sources.residents]
kind = "csv"
dataset = "residents"
path = "residents.csv"
"""


@pytest.fixture(autouse=True)
def fast_comparisons(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(runtime_checks, "PEER_POLL_INTERVAL_S", 0.05)


def replace_csv(nodes: Siblings, name: str, content: str) -> None:
    temporary = nodes.cluster[name].folder / "new.csv"
    temporary.write_text(content)
    temporary.rename(temporary.with_name("residents.csv"))


def erase(nodes: Siblings, name: str, kind: str) -> None:
    if kind == "csv":
        replace_csv(nodes, name, NEW_CSV)
        return
    with (
        closing(sqlite3.connect(nodes.cluster[name].folder / "residents.db")) as database,
        database,
    ):
        database.execute("DELETE FROM residents WHERE id_number = :id_number", ERASED)


async def start_both(nodes: Siblings, kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Start both nodes with equal files, and make the consumer try the second one first."""
    nodes.grant_id = await create_grant(nodes.pair(FIRST), modes=TABLE_MODES)
    if kind == "csv":
        await nodes.stop(FIRST)
        for name in (FIRST, SECOND):
            replace_csv(nodes, name, OLD_CSV)
            file = nodes.cluster[name].folder / "node.toml"
            file.write_text(file.read_text().replace(SOURCE, CSV_SOURCE))
            (file.with_name("spool") / siblings.HISTORIES_FILE).unlink(missing_ok=True)
        await nodes.start(FIRST)
    await nodes.start(SECOND)
    await wait_for_check(nodes, "is known to differ")
    order = [nodes[name].node.identity.node_id for name in (SECOND, FIRST)]
    monkeypatch.setattr(LoadBalancer, "rank", lambda *_: list(order))
    assert await count_erased(nodes) == 1


async def wait_for_check(nodes: Siblings, text: str) -> None:
    while not any(text in check.text for check in nodes[SECOND].health.checks):
        await asyncio.sleep(0.02)


async def count_erased(nodes: Siblings) -> int:
    with closing(await nodes.pair(DESK).exchange(ERASED)) as response:
        return len(response.read_chunk().rows)


async def search_and_export(nodes: Siblings) -> None:
    (await nodes.pair(DESK).exchange({"registered": False})).close()
    query = {"format": "csv", "all": True}
    request = DataRequest(nodes.grant_id, PURPOSE, "case", query, None, "tester")
    (await nodes[DESK].consumer.export(request)).close()


@pytest.mark.parametrize("kind", ["csv", "sqlite"])
def test_erased_person_is_not_released_from_a_stale_edition(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    monkeypatch.setattr(siblings, "GRACE_S", 0.2)

    async def scenario(nodes: Siblings) -> None:
        await start_both(nodes, kind, monkeypatch)
        erase(nodes, FIRST, kind)
        await wait_for_check(nodes, "does not serve registry/residents")
        receipts = len(nodes.pair(DESK).receipts())
        assert await count_erased(nodes) == 0
        await search_and_export(nodes)
        assert len(nodes.pair(DESK).receipts()) == receipts + 3

        second = nodes[SECOND]
        second.sources.replace_all(load_sources(second.config.sources, second.config.base)).close()
        assert await count_erased(nodes) == 0
        await nodes.stop(FIRST)
        await nodes.stop(SECOND)
        await nodes.start(SECOND)
        assert await nodes.pair(DESK).refused(ERASED) == "source-unavailable"

        erase(nodes, SECOND, kind)
        while any("does not serve" in check.text for check in nodes[SECOND].health.checks):
            await asyncio.sleep(0.02)
        assert await count_erased(nodes) == 0

    run(tmp_path, scenario)


def test_node_that_recovers_does_not_serve_the_edition_that_it_had_loaded(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(siblings, "GRACE_S", 0.2)

    async def scenario(nodes: Siblings) -> None:
        await start_both(nodes, "csv", monkeypatch)
        erase(nodes, FIRST, "csv")
        await wait_for_check(nodes, "does not serve")
        (nodes.cluster[SECOND].folder / "residents.csv").write_text(NEW_CSV)  # in place, like `cp`
        await wait_for_check(nodes, "is known to differ")
        assert await count_erased(nodes) == 0

    run(tmp_path, scenario)


def test_node_that_was_down_during_the_change_never_serves_its_old_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(nodes: Siblings) -> None:
        await start_both(nodes, "sqlite", monkeypatch)
        await nodes.stop(SECOND)
        erase(nodes, FIRST, "sqlite")
        await nodes.start(SECOND)
        assert await count_erased(nodes) == 0
        await wait_for_check(nodes, "does not serve")

    run(tmp_path, scenario)
