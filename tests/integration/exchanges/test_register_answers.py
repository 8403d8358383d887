"""Through two nodes, a register gives its own answer or an error, never a wrong one."""

import sqlite3
from collections.abc import Awaitable, Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
import tomlkit
from support.api_caller import Caller
from support.node_pair import Pair, run
from support.table_sharing import Departments, describe

from node.admin.server.source_monitor import SourceMonitor
from node.gateway.sources.config import load_sources
from node.gateway.sources.sql import SqlSource

pytestmark = pytest.mark.slow

ADA, BEN, CLEO, DORA = "SYN-0001", "SYN-0002", "SYN-0003", "SYN-0004"
FAILED = "source-invalid-data"
SOURCES = {
    "debts": {"kind": "sql", "dataset": "debts", "url": "sqlite:///debts.db", "table": "debts"},
    "bans": {"kind": "csv", "dataset": "bans", "path": "bans.csv"},
}
DEBTS = describe("debts", person="text", spouse="text", amount="integer", district="text")
DEBTS["fields"][1]["about"] = "spouse"
DEBTS["subject_kinds"]["spouse"] = "resident"
BANS = describe("bans", person="text", status="text")


def execute(folder: Path, script: str) -> None:
    with closing(sqlite3.connect(folder / "debts.db")) as database:
        database.executescript(script)


def run_with_registers(folder: Path, scenario: Callable[[Departments], Awaitable[None]]) -> None:
    def prepare(city: Path) -> None:
        with (city / "registry" / "node.toml").open("a", encoding="utf-8") as file:
            file.write(tomlkit.dumps({"sources": SOURCES}))
        (city / "registry" / "bans.csv").write_text(f"person,status\n{ADA},banned\n{BEN},banned\n")
        rows = ", ".join(f"('{each}', 'SYN-0009', 5, 'Hill')" for each in (ADA, BEN, "SYN-0008"))
        execute(
            city / "registry",
            "CREATE TABLE debts (person text, spouse text, amount integer, district text); "
            f"INSERT INTO debts VALUES {rows}",
        )

    run(folder, lambda pair: scenario(Departments(pair)), prepare=prepare, timeout_s=180)


async def check_sources(pair: Pair) -> str:
    """Run the node's periodic checks now, and return what the Inbox then shows."""
    monitor = SourceMonitor(pair.provider)
    await monitor.check_due_sources()
    await monitor.scan_due_sources()
    alarms = pair.provider.node.alarms
    return str([alarms.group_by_department(code) for code in alarms.codes])


async def spoil_two_cells(city: Departments) -> None:
    await city.publish(DEBTS)
    rows = f"(' {BEN}', NULL, 70, 'Hill'), ('SYN 0003', NULL, 80, 'Lake')"
    execute(city.pair.provider.config.base, f"INSERT INTO debts VALUES {rows}")
    assert "malformed numbers" in await check_sources(city.pair)


@pytest.mark.parametrize("field", ["amount", "spouse"], ids=["one person", "several persons"])
def test_row_filter_alone_decides_whether_a_badly_stored_number_fails(
    tmp_path: Path, field: str
) -> None:
    async def scenario(city: Departments) -> None:
        await spoil_two_cells(city)
        grant = await city.grant(DEBTS)
        assert sorted(await city.where(grant, "amount", person=BEN)) == [5, 70]
        assert await city.where(grant, field, person=DORA) == []
        entries = await city.count_entries(CLEO)
        for conditions in ({}, {"amount": {"<": 50}}, {"amount": {">": 50}}):
            assert await city.where(grant, field, person=CLEO, **conditions) == FAILED
        assert await city.count_entries(CLEO) == entries + 3
        for district, expected in (("Hill", []), ("Lake", FAILED)):
            row_filter = [{"field": "district", "operator": "=", "values": [district]}]
            filtered = await city.grant(DEBTS, row_filter=row_filter, description=district)
            assert await city.where(filtered, field, person=CLEO) == expected

    run_with_registers(tmp_path, scenario)


def test_badly_stored_numbers_are_remembered_without_a_scan_and_never_in_plaintext(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(city: Departments) -> None:
        await spoil_two_cells(city)
        grant, provider = await city.grant(DEBTS), city.pair.provider
        monkeypatch.setattr(SqlSource, "scan_identifiers", None)
        provider.sources.replace_all(
            load_sources(provider.config.sources, provider.config.base)
        ).close()
        assert await city.where(grant, "amount", person=CLEO) == FAILED
        assert sorted(await city.where(grant, "amount", person=BEN)) == [5, 70]

    run_with_registers(tmp_path, scenario)
    files = [each for each in tmp_path.rglob("*") if each.is_file()]
    assert [each.name for each in files if b"SYN 0003" in each.read_bytes()] == ["debts.db"]


def test_register_in_the_middle_of_a_reload_is_not_served_as_complete(tmp_path: Path) -> None:
    async def scenario(city: Departments) -> None:
        folder = city.pair.provider.config.base
        for offer in (DEBTS, BANS):
            await city.publish(offer)
        debts, bans = [await city.grant(each, modes=["export", "lookup"]) for each in (DEBTS, BANS)]
        (folder / "bans.csv").write_text(f"person,status\n{ADA},banned\n")
        assert await city.where(bans, "status", person=BEN) == ["banned"]
        execute(folder, "DELETE FROM debts")
        assert await city.where(debts, "amount", person=BEN) == FAILED
        assert await city.query(debts, "amount", {"all": True}) == FAILED
        assert "may_be_empty" in await check_sources(city.pair)

    run_with_registers(tmp_path, scenario)


def test_consumer_learns_the_kind_of_fault_and_the_steward_its_cause(tmp_path: Path) -> None:
    async def scenario(city: Departments) -> None:
        await city.publish(BANS)
        grant, folder = await city.grant(BANS), city.pair.provider.config.base
        (folder / "new").write_text(f'person,status\n{ADA},"\n{BEN},"\n')
        (folder / "new").replace(folder / "bans.csv")
        body: dict[str, Any] = {"grant_id": grant, "case": "A", "query": {"where": {"person": BEN}}}
        response = await Caller(city.pair.consumer, "steward").send(
            "POST", "/v1/exchanges", json=body
        )
        assert "stray quotation marks" in response.json()["detail"]
        inbox = await check_sources(city.pair)
        assert "line 2: quotation marks enclose whole rows" in inbox
        assert "SYN" not in inbox + response.json()["detail"]

    run_with_registers(tmp_path, scenario)


@pytest.mark.parametrize("field", ["amount", "spouse"], ids=["one person", "several persons"])
def test_invalid_cell_does_not_reveal_a_hidden_row(tmp_path: Path, field: str) -> None:
    async def scenario(city: Departments) -> None:
        await city.publish(DEBTS)
        row = f"('{CLEO}', NULL, 'a lot', 'Lake')"
        execute(city.pair.provider.config.base, f"INSERT INTO debts VALUES {row}")
        for district, expected in (("Hill", []), ("Lake", FAILED)):
            row_filter = [{"field": "district", "operator": "=", "values": [district]}]
            grant = await city.grant(DEBTS, row_filter=row_filter, description=district)
            assert await city.where(grant, field, person=CLEO, amount={">": 1}) == expected

    run_with_registers(tmp_path, scenario)
