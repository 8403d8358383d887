"""An auditor lists all accesses to one person's data, with real nodes."""

import asyncio
import base64
import json
from pathlib import Path
from typing import Any
from unittest.mock import patch

import httpx2
import pytest
from click.testing import CliRunner
from support.forensics import list_exchanges
from support.node_pair import PURPOSE, Pair, create_grant, exchange_for_case, run
from support.pair_servers import serve_node
from support.usage_indexes import EVERY_SECOND, publish_index, wait_for_recount

from audit.mirror import Mirror, sync_mirror
from cli.audit.subject import subject
from cli.output import ExitCode
from common.click_options import CONTEXT_SETTINGS
from node.admin.dev import YEAR_MS
from node.gateway.exchange.consumer.client import DataRequest
from node.gateway.exchange.vault.entries import ProviderEntry
from node.privacy.usage_index import indexer
from node.web.handlers import access_logging
from node.web.handlers.problems import Problem

pytestmark = pytest.mark.slow

ADA, BEN = "SYN-0001", "SYN-0104"


async def prepare_accesses(pair: Pair) -> list[str]:
    """Read Ada's data before the index, under a deferred grant, after the index, and by export."""
    until_ms = pair.provider.node.ledger_clock.now_ms() + YEAR_MS // 2
    deferred = await create_grant(pair, disclosure="deferred", deferred_until_ms=until_ms)
    await exchange_for_case(pair, ADA, case="indexed")
    await exchange_for_case(pair, ADA, case="deferred", by=deferred)
    hers = [receipt.exchange_id.hex() for receipt in pair.receipts()]
    await pair.consumer.consumer.acknowledger.flush(bytes.fromhex(hers[0]))
    await exchange_for_case(pair, BEN, case="another person")
    early = await pair.provider.access_logs.history.audit_subject(ADA)
    assert len(early.unindexed) == 2 and early.is_unindexed_whole
    await publish_index(pair)
    await wait_for_recount(pair)
    for query in ({"where": {"id_number": {"in": [ADA, BEN]}}}, {"all": True}):
        request = DataRequest(pair.grant_id, PURPOSE, "later", query, ("name",), "tester")
        (await pair.consumer.consumer.exchange(request, timeout_s=10.0)).close()
    return hers + [receipt.exchange_id.hex() for receipt in pair.receipts()[-2:]]


async def check_route(pair: Pair, url: str, auditor: str, hers: list[str]) -> None:
    """Check who may ask, and that the response reveals nobody else."""
    department = pair.provider
    scoped = department.tokens.add(
        name="scoped", role="auditor", expires_at_ms=2**42, datasets=("registry/residents",)
    )
    async with httpx2.AsyncClient(base_url=url, trust_env=False, timeout=30) as client:

        async def ask(token: str, **body: Any) -> httpx2.Response:
            headers = {"Authorization": f"Bearer {token}"}
            return await client.post("/v1/subject-accesses", json=body, headers=headers)

        assert (await ask(scoped, identifier=ADA, reason="why")).status_code == 403
        for reason in ({}, {"reason": " "}, {"reason": f"about {ADA}"}):
            assert (await ask(auditor, identifier=ADA, **reason)).status_code == 422
        with patch.object(access_logging, "write", side_effect=Problem("no-leader", "halted")):
            assert "access-not-logged" in (await ask(auditor, identifier=ADA, reason="why")).text
        response = await ask(auditor, identifier=ADA, reason="complaint 6")
    shown = response.content + base64.b64decode(response.json()["log"])
    tags = {
        exchange_id.hex(): {tag for group in entry.subjects for tag in group.tags}
        for exchange_id, entry in list_exchanges(department.vault)
        if isinstance(entry, ProviderEntry)
    }
    others = set().union(*tags.values()) - tags[hers[0]] - tags[hers[1]]
    assert others and all(tag in shown for tag in tags[hers[0]])
    for secret in (*others, *(tag.hex().encode() for tag in others), b"where"):
        assert secret not in shown
    assert shown.count(b"SYN-") == shown.count(ADA.encode())


def test_auditor_lists_accesses_to_one_person_and_learns_of_nobody_else(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(indexer, "POLL_INTERVAL_S", 3_600.0)
    mirror = tmp_path / "mirror"

    async def audit(auditor: str, *providers: str) -> tuple[int, Any]:
        words = ["--reason", "complaint 7", "--mirror", str(mirror), "--format", "json"]
        words += [f"--provider={each}={auditor}" for each in providers]
        result = await asyncio.to_thread(
            CliRunner().invoke,
            subject,
            words,
            input=f"{ADA}\r\n",
            catch_exceptions=False,
            **CONTEXT_SETTINGS,
        )
        return result.exit_code, json.loads(result.stdout)

    async def check(pair: Pair, url: str) -> None:
        genesis = pair.provider.node.genesis
        auditor = pair.provider.tokens.add(name="office", role="auditor", expires_at_ms=2**42)
        hers = await prepare_accesses(pair)
        await check_route(pair, url, auditor, hers)
        await asyncio.to_thread(sync_mirror, mirror, url, genesis=genesis, token=auditor)
        with Mirror.open(mirror) as opened:
            sql = "SELECT act, about, reason FROM admin_events WHERE act != 'node-changed'"
            assert opened.database.query(sql).rows == [("subject-shown", "", "complaint 6")]

        code, result = await audit(auditor, url)
        assert code == ExitCode.VALID and result["providers"][0]["proven_until_ms"]
        assert [(row["exchange_id"], row["evidence"]) for row in result["rows"]] == [
            *zip(hers, ("proven", "stated", "stated", "everybody"), strict=True)
        ]
        assert [row["exchange_id"] for row in result["rows"] if "deferred" in row["remark"]] == [
            hers[1]
        ]
        assert "no acknowledgement" not in result["rows"][0]["remark"]
        code, result = await audit(auditor, url, "http://127.0.0.1:1")
        assert code == ExitCode.UNCONFIRMED and "127.0.0.1:1 did not" in result["failures"][0]

    async def scenario(pair: Pair) -> None:
        async with serve_node(pair) as port:
            await check(pair, f"http://127.0.0.1:{port}")

    run(tmp_path, scenario, settings=EVERY_SECOND)
