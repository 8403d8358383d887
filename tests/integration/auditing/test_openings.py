"""Auditors recount a limited grant's data subjects from a real provider's openings."""

from pathlib import Path

import msgspec
import pytest
from support.audit_tables import query_ledger
from support.grant_harness import ONE, TWO, Harness, Row, run
from support.ledger_checks import recount_all

from audit.analysis.subject_counts import Recount
from audit.openings import Opening, parse_openings
from contracts.grants import GrantAmend, GrantApprove, get_grant
from contracts.limits import Limits
from integration.auditing.auditor_client import get_as_auditor
from node.gateway.exchange.vault.subjects import SubjectStore

pytestmark = pytest.mark.slow

WHY = "reason=yearly+audit"

THREE = {"id_number": {"in": ["SYN-0001", "SYN-0002", "SYN-0003"]}}


async def exchange_about(harness: Harness, grant_id: bytes, where: object) -> str | None:
    """Run an exchange about these people, and return its outcome."""
    assert isinstance(where, dict)
    return await harness.ask(Row("", where=where), grant_id)


async def recount_subjects(harness: Harness, grant_id: bytes) -> tuple[Recount, list[Opening]]:
    """Check the provider's ledger against its openings, including their queries."""
    answer = await get_as_auditor(
        harness, f"/v1/openings?{WHY}&grant_id={grant_id.hex()}&queries=true"
    )
    assert answer.status_code == 200
    openings = list(parse_openings(answer.content.splitlines()))
    return recount_all(harness.provider.node.store, openings), openings


async def wait_until_recorded(harness: Harness, grant_id: bytes) -> None:
    """Wait until every exchange is acknowledged or voided and the denial is recorded.

    A stopping node waits for its pending records, which needs the other node to be running.
    """
    async for _ in harness.provider.node.events.heights(-1, certified=True):
        known = get_grant(harness.provider.node.view(), grant_id)
        assert known is not None
        if known.acknowledged + known.voided == known.exchanges and harness.denials():
            return


def test_openings_match_receipts_and_expose_ignored_subject_limit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A provider that ignores its subject count serves one too many, and its own tags prove it."""

    async def scenario(harness: Harness) -> None:
        grant_id = await harness.create_grant(Row("", limits=Limits(subjects_max=2)))
        for where in (ONE, TWO, ONE):
            assert await exchange_about(harness, grant_id, where) is None
        assert await exchange_about(harness, grant_id, THREE) == "subjects-exhausted"
        found, openings = await recount_subjects(harness, grant_id)
        (group,) = found.grants
        assert (found.violations, len(openings)) == ([], 3)
        assert (group.opened, group.queries, group.subjects, group.subjects_max) == (3, 3, 2, 2)
        plain = await get_as_auditor(harness, f"/v1/openings?{WHY}")
        assert b"SYN-" not in plain.content and plain.content.count(b"\n") == 3
        [(last_ms,)] = query_ledger(harness.provider.node, "SELECT max(time_ms) FROM receipts")
        before = await get_as_auditor(harness, f"/v1/openings?{WHY}&to_ms={last_ms}")
        after = await get_as_auditor(harness, f"/v1/openings?{WHY}&from_ms={last_ms}")
        assert before.content and after.content and before.content + after.content == plain.content
        untagged = await get_as_auditor(harness, f"/v1/openings?{WHY}&tags=false")
        for opening in parse_openings(untagged.content.splitlines()):
            assert (opening.subjects, opening.blinding, opening.request) == ([], None, None)
            assert opening.fields is not None and "id_number" in opening.fields
        assert untagged.content.count(b"\n") == 3
        tag = SubjectStore.tag
        monkeypatch.setattr(
            SubjectStore, "tag", lambda *given, **named: tag(*given, **named | {"subjects_max": 0})
        )
        assert await exchange_about(harness, grant_id, THREE) is None
        found, _ = await recount_subjects(harness, grant_id)
        assert [fault.code for fault in found.violations] == ["subjects-over-limit"]
        assert found.violations[0].detail == "3 by this exchange, 2 allowed by version 1"
        await wait_until_recorded(harness, grant_id)

    run(tmp_path, scenario)


def test_limit_lowered_below_usage_refuses_all_subjects(tmp_path: Path) -> None:
    async def scenario(harness: Harness) -> None:
        grant_id = await harness.create_grant(Row("", limits=Limits(subjects_max=2)))
        assert await exchange_about(harness, grant_id, TWO) is None
        known = get_grant(harness.provider.node.view(), grant_id)
        assert known is not None
        lower = msgspec.structs.replace(known.request, limits=Limits(subjects_max=1))
        await harness.write(harness.consumer, "grant.amend", GrantAmend(grant_id, lower))
        await harness.write(harness.provider, "grant.approve", GrantApprove(grant_id, 2))
        async for _ in harness.consumer.node.events.heights(-1, certified=True):
            known = get_grant(harness.consumer.node.view(), grant_id)
            if known is not None and known.version == 2 and known.acknowledged:
                break
        assert await exchange_about(harness, grant_id, ONE) == "subjects-exhausted"
        assert (await recount_subjects(harness, grant_id))[0].violations == []
        await wait_until_recorded(harness, grant_id)

    run(tmp_path, scenario)


def test_access_to_personal_data_is_logged_before_response(tmp_path: Path) -> None:
    async def scenario(harness: Harness) -> None:
        grant_id = (await harness.create_grant(Row(""))).hex()
        path = f"/v1/openings?{WHY}&grant_id={grant_id}&queries=true"
        assert (await get_as_auditor(harness, path, role="steward")).status_code == 200
        who = f"steward-{harness.sequence}"
        height = harness.provider.node.events.certified_height
        sql = "SELECT height, department, actor, act, about, reason FROM admin_events"
        [act] = query_ledger(harness.provider.node, f"{sql} WHERE act != 'node-changed'")
        assert act[0] <= height
        assert act[1:] == ("registry", who, "queries-shown", grant_id, "yearly audit")

    run(tmp_path, scenario)


def test_openings_require_auditor_role_and_valid_parameters(tmp_path: Path) -> None:
    async def scenario(harness: Harness) -> None:
        assert (await get_as_auditor(harness, f"/v1/openings?{WHY}", role="app")).status_code == 403
        assert (
            await get_as_auditor(harness, f"/v1/openings?{WHY}&grant_id={'0' * 64}")
        ).status_code == 404
        assert (await get_as_auditor(harness, f"/v1/openings?{WHY}&grant_id=x")).status_code == 422

    run(tmp_path, scenario)
