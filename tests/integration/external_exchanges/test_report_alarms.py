"""A reported exchange that is missing from somebody's access log raises an alarm."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from support import event_loop
from support.bulk_pair import BulkPair, counts, run, to_ndjson
from support.node_pair import Pair, create_grant

from contracts.grants import GrantDecision
from contracts.limits import Limits
from node.admin.dev import _submit
from node.admin.server.wiring import run_node
from node.config import load_config
from node.gateway.exchange.external import bulk
from node.web.http.routes.external_exchanges import NDJSON

pytestmark = pytest.mark.slow


def list_alarms(sides: BulkPair, code: str) -> list[str]:
    return sides.provider.node.alarms.get_details(code)


def test_number_is_refused_beforehand_and_raises_an_alarm_afterwards(tmp_path: Path) -> None:
    async def scenario(sides: BulkPair) -> None:
        client, [entry] = sides.clients["receipts"], sides.entries([1])
        entry["application"] = sides.get_grant().request.applications[0]
        assert (await client.post("/v1/reports", json=entry)).status_code == 200
        reports = [
            entry | {"id": f"odd-{index}", "subjects": ["SYN-0001", value]}
            for index, value in enumerate(("SYN 0002", " ", "2" * 200))
        ]
        for report in reports:
            refused = await client.post("/v1/reports/check", json=report)
            assert (refused.status_code, refused.json()["code"]) == (403, "invalid-report")
            assert "SYN-[0-9]" in refused.text and "0002" not in refused.text
        assert not list_alarms(sides, "unreadable-number") + list_alarms(sides, "report-refused")

        assert counts(await sides.send("receipts", to_ndjson(reports))) == (3, 3, 0, 0)
        [alarm] = list_alarms(sides, "unreadable-number")
        assert sides.grant_id[:16] in alarm and "SYN" not in alarm
        await sides.provider.provider.stop()  # while the denials can still be certified

    run(tmp_path, scenario)


def test_refused_reports_raise_alarms_that_survive_a_restart(tmp_path: Path) -> None:
    raised: list[str] = []

    async def scenario(sides: BulkPair) -> None:
        pair = Pair(sides.provider, sides.consumer, bytes.fromhex(sides.grant_id))
        limited = (await create_grant(pair, limits=Limits(exchanges_max=1))).hex()
        stream = to_ndjson(each | {"grant_id": limited} for each in sides.entries([1, 2]))
        assert counts(await sides.send("receipts", stream)) == (2, 1, 0, 1)

        client, [early, late] = sides.clients["receipts"], sides.entries([3, 4])
        assert (await client.post("/v1/reports", json=early)).status_code == 200
        await _submit(sides.provider, "grant.revoke", GrantDecision(pair.grant_id, "ended"), None)
        assert (await client.post("/v1/reports", json=early)).json()["duplicates"] == 1
        assert len(list_alarms(sides, "report-refused")) == 1
        assert (await client.post("/v1/reports", json=late)).status_code == 403

        exhausted, revoked = list_alarms(sides, "report-refused")
        assert limited[:16] in exhausted and "exchanges-exhausted" in exhausted
        assert sides.grant_id[:16] in revoked and "grant-revoked" in revoked
        raised.extend([exhausted, revoked])

    async def restart() -> None:
        async with run_node(load_config(tmp_path / "registry" / "node.toml")) as provider:
            assert provider.node.alarms.get_details("report-refused") == raised
            assert any("report-refused" in each.text for each in provider.health_checks)

    run(tmp_path, scenario)
    event_loop.run(restart())


def test_alarm_does_not_wait_for_the_end_of_a_stream(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bulk, "TIME_SLICE_S", 0.05)

    async def scenario(sides: BulkPair) -> None:
        async def stream() -> AsyncIterator[bytes]:
            yield to_ndjson([{"grant_id": sides.grant_id, "subjects": "SYN-0001"}])
            while not list_alarms(sides, "report-refused"):
                await asyncio.sleep(0.01)

        headers = {"Content-Type": NDJSON}
        await sides.clients["receipts"].post("/v1/reports", content=stream(), headers=headers)
        [alarm] = list_alarms(sides, "report-refused")
        assert "malformed-entry" in alarm

    run(tmp_path, scenario)
