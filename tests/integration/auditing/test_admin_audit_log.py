"""The admin audit log: local administrative changes are recorded on the ledger by name."""

import asyncio
import json
from pathlib import Path
from typing import Any

import pytest
from support.audit_tables import query_ledger
from support.grant_harness import Harness, run

from integration.auditing.auditor_client import get_as_auditor
from node.admin.server import audit_log
from node.admin.server.audit_log import AuditLog
from node.web.console.sessions import Sessions
from node.web.health.checks import BACKUP_FILE
from node.web.tokens import TokenStore

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def disable_periodic_flush(monkeypatch: pytest.MonkeyPatch) -> None:
    """Disable the node's periodic flush."""
    monkeypatch.setattr(audit_log, "FLUSH_INTERVAL_S", 3_600.0)


async def flush_events(harness: Harness, log: AuditLog) -> list[str]:
    """Flush the admin log, and return what the new admin events are about."""
    node = harness.provider.node
    sql = "SELECT about FROM admin_events WHERE act != 'token-ended' ORDER BY height"

    def rows() -> list[str]:
        return [about for (about,) in query_ledger(node, sql)]

    before = rows()
    await log.flush()
    return ",".join(rows()[len(before) :]).split(",")


def test_token_source_and_backup_changes_are_logged_once(tmp_path: Path) -> None:
    async def scenario(harness: Harness) -> None:
        department = harness.provider
        config = department.node.config
        assert "new source residents" in await flush_events(harness, AuditLog(department))
        log = AuditLog(department)  # as after a restart
        assert await flush_events(harness, log) == [""]
        tokens = TokenStore(config.base / config.node.tokens)  # as the CLI would
        tokens.add(name="curious", role="auditor", expires_at_ms=2**50)
        (config.path(config.node.spool) / BACKUP_FILE).write_text("1")
        assert await flush_events(harness, log) == ["new backup", "new token curious (auditor)"]
        tokens.rotate("curious", expires_at_ms=2**50, overlap_ms=60_000)
        assert await flush_events(harness, log) == ["changed token curious (auditor)"]
        entries = json.loads(tokens.path.read_text())["tokens"]
        hidden = entries[-1] | {"name": "hidden", "sha256": "0" * 64, "is_replaced": True}
        tokens.path.write_text(json.dumps({"version": 1, "tokens": [*entries, hidden]}))
        assert await flush_events(harness, log) == ["new token hidden (auditor)"]
        tokens.revoke("curious")
        assert await flush_events(harness, log) == ["removed token curious (auditor)"]

    run(tmp_path, scenario)


def test_source_with_non_normalized_name_is_logged(tmp_path: Path) -> None:
    async def scenario(harness: Harness) -> None:
        log = AuditLog(harness.provider)
        await flush_events(harness, log)
        harness.provider.node.config.sources["u\u0308ber"] = {"kind": "csv"}  # decomposed ü
        assert await flush_events(harness, log) == ["new source 'u\\u0308ber'"]

    run(tmp_path, scenario)


def test_token_used_and_revoked_between_flushes_is_logged(tmp_path: Path) -> None:
    async def scenario(harness: Harness) -> None:
        log = AuditLog(harness.provider)
        await flush_events(harness, log)
        assert (await get_as_auditor(harness, "/v1/records")).status_code == 200
        name = f"auditor-{harness.sequence}"
        harness.provider.tokens.revoke(name)
        assert await flush_events(harness, log) == [f"new and removed token {name} (auditor)"]

    run(tmp_path, scenario)


def test_console_sign_in_is_logged_with_person_as_actor(tmp_path: Path) -> None:
    async def scenario(harness: Harness) -> None:
        department, sessions = harness.provider, Sessions(harness.provider)
        log = AuditLog(department)
        await flush_events(harness, log)
        assert sessions.start_with_roles("person-1f0c62b79a3d", "Ann", ("steward", "auditor"))
        assert await flush_events(harness, log) == ["steward"]
        assert await flush_events(harness, log) == [""]
        sql = "SELECT actor FROM admin_events WHERE act = 'signed-in'"
        found = query_ledger(department.node, sql)
        assert [actor for (actor,) in found] == ["person-1f0c62b79a3d"]

    run(tmp_path, scenario)


def test_last_sign_ins_are_logged_on_shutdown(tmp_path: Path) -> None:
    async def scenario(harness: Harness) -> None:
        department = harness.provider
        task = asyncio.create_task(AuditLog(department).run())
        await asyncio.sleep(0)
        Sessions(department).start_with_roles("person-1f0c62b79a3d", "Ann", ("steward",))
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
        sql = "SELECT actor FROM admin_events WHERE act = 'signed-in'"
        found = query_ledger(department.node, sql)
        assert [actor for (actor,) in found] == ["person-1f0c62b79a3d"]

    run(tmp_path, scenario)


def test_new_mirror_of_an_identity_providers_keys_is_logged(tmp_path: Path) -> None:
    async def scenario(harness: Harness) -> None:
        log = AuditLog(harness.provider)
        await flush_events(harness, log)
        mirrors: Any = harness.provider.node.config.jwks_mirrors
        mirrors["https://id.example"] = "https://mirror.example/jwks"
        assert await flush_events(harness, log) == ["new setting jwks_mirrors"]

    run(tmp_path, scenario)
