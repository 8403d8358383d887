"""Changes at a node that only its administrators see are noted on the ledger, by name."""

import asyncio
from pathlib import Path

import pytest
from support.audit_tables import query_ledger

from integration.test_openings import shown
from integration.test_refused_exchanges import Bench, run
from node.console.sessions import Sessions
from node.credentials.tokens import Tokens
from node.server import admin_log
from node.server.admin_log import AdminLog
from node.tasks.health_checks import BACKUP_FILE

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def alone(monkeypatch: pytest.MonkeyPatch) -> None:
    """The node's own minute never comes."""
    monkeypatch.setattr(admin_log, "FLUSH_INTERVAL_S", 3_600.0)


async def noted(bench: Bench, looking: AdminLog) -> list[str]:
    """Let the node note its changes. Returns the things that the new records name."""
    node, sql = bench.provider.node, "SELECT about FROM node_acts ORDER BY height"

    def rows() -> list[str]:
        return [about for (about,) in query_ledger(node, sql)]

    before = rows()
    await looking.flush()
    return ",".join(rows()[len(before) :]).split(",")


def test_tokens_sources_and_backups_are_noted_once_and_by_name(tmp_path: Path) -> None:
    async def scene(bench: Bench) -> None:
        department = bench.provider
        config = department.node.config
        assert "new source residents" in await noted(bench, AdminLog(department))
        looking = AdminLog(department)  # as after a restart
        assert await noted(bench, looking) == [""]
        tokens = Tokens(config.base / config.node.tokens)  # as in the operator's command
        tokens.add(name="curious", role="auditor", expires_at_ms=2**50)
        (config.path(config.node.spool) / BACKUP_FILE).write_text("1")
        assert await noted(bench, looking) == ["new backup", "new token curious (auditor)"]
        tokens.revoke("curious")
        assert await noted(bench, looking) == ["removed token curious (auditor)"]

    run(tmp_path, scene)


def test_a_source_with_an_unusual_name_is_noted_too(tmp_path: Path) -> None:
    async def scene(bench: Bench) -> None:
        looking = AdminLog(bench.provider)
        await noted(bench, looking)
        bench.provider.node.config.sources["u\u0308ber"] = {"kind": "csv"}  # not the usual ü
        assert await noted(bench, looking) == ["new source 'u\\u0308ber'"]

    run(tmp_path, scene)


def test_a_token_that_was_used_between_two_looks_is_noted(tmp_path: Path) -> None:
    async def scene(bench: Bench) -> None:
        looking = AdminLog(bench.provider)
        await noted(bench, looking)
        assert (await shown(bench, "/v1/records")).status_code == 200
        name = f"auditor-{bench.put}"
        bench.provider.tokens.revoke(name)
        assert await noted(bench, looking) == [f"new and removed token {name} (auditor)"]

    run(tmp_path, scene)


def test_a_sign_in_to_the_pages_is_noted_under_the_name_of_the_person(tmp_path: Path) -> None:
    async def scene(bench: Bench) -> None:
        department, sessions = bench.provider, Sessions(bench.provider)
        looking = AdminLog(department)
        await noted(bench, looking)
        assert sessions.start_with_roles("person-1f0c62b79a3d", "Ann", ("steward", "auditor"))
        assert await noted(bench, looking) == ["steward"]
        assert await noted(bench, looking) == [""]
        sql = "SELECT actor FROM node_acts WHERE act = 'signed-in'"
        found = query_ledger(department.node, sql)
        assert [actor for (actor,) in found] == ["person-1f0c62b79a3d"]

    run(tmp_path, scene)


def test_a_stopping_node_notes_the_last_sign_ins(tmp_path: Path) -> None:
    async def scene(bench: Bench) -> None:
        department = bench.provider
        watching = asyncio.create_task(AdminLog(department).run())
        await asyncio.sleep(0)
        Sessions(department).with_roles("person-1f0c62b79a3d", "Ann", ("steward",))
        watching.cancel()
        await asyncio.gather(watching, return_exceptions=True)
        sql = "SELECT actor FROM node_acts WHERE act = 'signed-in'"
        found = query_ledger(department.node, sql)
        assert [actor for (actor,) in found] == ["person-1f0c62b79a3d"]

    run(tmp_path, scene)
