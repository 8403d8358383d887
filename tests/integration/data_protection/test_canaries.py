"""No personal data reaches a node's disk: canary strings and their digests are never found.

Two real nodes run exchanges with canaries as people, case numbers and queries. Both then stop, and
everything they wrote is searched, except the department's own source database. `test_demo.py` runs
the same search on the demo's disks.
"""

import asyncio
import sqlite3
from contextlib import AsyncExitStack, closing
from pathlib import Path

import pytest
from support import event_loop
from support.canaries import find_canaries, iter_stored_data
from support.ports import free_ports
from support.sample_nodes import create_nodes

from contracts.access_modes import TABLE_MODES
from contracts.grants import get_grant
from ledger.genesis import ResidentNumber
from node.admin.dev import _set_up_sample_grant
from node.admin.server.wiring import run_node
from node.config import load_config
from node.gateway.exchange.consumer.client import DataRequest

pytestmark = pytest.mark.slow

PEOPLE = 65
CANARIES = tuple(
    text.format(number)
    for number in range(PEOPLE)
    for text in ("PLANT-{:05}", "Planted Person {:05}", "planted case {:05}")
) + ("planted clerk one", "planted clerk two", "1987-06-05", "planted address 7", "PLANT-unasked")

SOURCE = "residents.db"


def test_no_canary_or_its_digest_is_on_disk(tmp_path: Path) -> None:
    names = ("registry", "service-desk")

    async def play() -> None:
        async with asyncio.timeout(120), AsyncExitStack() as stack:
            registry, desk = [
                await stack.enter_async_context(
                    run_node(load_config(tmp_path / name / "node.toml"))
                )
                for name in names
            ]
            grant_id = bytes.fromhex(
                await _set_up_sample_grant([registry, desk], modes=TABLE_MODES)
            )

            async def one(number: int) -> None:
                wanted = DataRequest(
                    grant_id,
                    "dpv:ResearchAndDevelopment",
                    f"planted case {number:05}",
                    {"where": {"id_number": f"PLANT-{number:05}"}},
                    None,
                    "app",
                )
                received = await desk.consumer.exchange(wanted, timeout_s=60.0)
                with closing(received):
                    [row] = received.read_chunk().rows
                assert row == (f"PLANT-{number:05}", f"Planted Person {number:05}", True)

            await asyncio.gather(*(one(number) for number in range(PEOPLE)))
            async for _ in desk.node.events.heights(-1, certified=True):
                known = get_grant(desk.node.view(), grant_id)
                if known is not None and known.acknowledged == PEOPLE:
                    return

    port = free_ports(3)[0]
    planted = ResidentNumber("ID number", ("PLANT-[0-9]{5}",))
    create_nodes(tmp_path, names, f"127.0.0.1:{port}", resident_number=planted)
    with closing(sqlite3.connect(tmp_path / "registry" / SOURCE)) as db, db:
        db.executemany(
            "INSERT INTO residents VALUES (?, ?, '1987-06-05', 1)",
            [(f"PLANT-{number:05}", f"Planted Person {number:05}") for number in range(PEOPLE)],
        )
    event_loop.run(play())
    assert len(CANARIES) == 200
    searched = 0
    for name in names:
        size, found = find_canaries(iter_stored_data(tmp_path / name, without=[SOURCE]), CANARIES)
        assert found == []
        searched += size
    assert searched > 100_000
    assert CANARIES[0].encode() in (tmp_path / "registry" / SOURCE).read_bytes()
