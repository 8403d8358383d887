"""Stewards renew and approve many grants at once, and nothing but the dates changes."""

import asyncio
import json
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, patch

import pytest
from msgspec.structs import replace
from support import node_pair
from support.api_caller import Caller
from support.grant_variants import DESCRIPTION, OFFER
from support.node_pair import create_grant
from support.renewals import Season, read_outcomes, run, steward_commands
from support.runbook_commands import page_section

from contracts.calendars import DAY_MS
from contracts.catalogue import DatasetOffer
from contracts.emergencies import EmergencyConfirm, EmergencyStart
from contracts.grants import GrantApprove, GrantDecision, GrantReply, PartialApproval
from contracts.limits import Limits
from integration.data_protection.retention_settings import SETTINGS
from ledger.codec import encode
from ledger.timestamps import format_date
from node.admin import dev
from node.admin.dev import _submit
from node.web.handlers import renewals
from node.web.handlers.problems import Problem
from node.web.handlers.schemas.sharing import DryRunResult
from node.web.tokens import Token

pytestmark = pytest.mark.slow

MORE_FIELDS = ("born", "id_number", "name", "registered")


async def post(caller: Caller, action: str, season: Season, versions: Any, **body: Any) -> Any:
    """Return the code or else the outcome of each grant, by its name."""
    grants = [
        {"grant_id": season.ids[name].hex(), "version": version}
        for name, version in versions.items()
    ]
    response = await caller.send(
        "POST", f"/v1/grants/bulk/{action}", json=body | {"grants": grants}
    )
    assert response.status_code == 200, response.text
    outcomes = [each["code"] or each["outcome"] for each in response.json()["items"]]
    return dict(zip(versions, outcomes, strict=True))


def test_only_plain_renewals_are_approved_and_repeating_is_harmless(tmp_path: Path) -> None:
    async def scenario(season: Season) -> None:
        await season.add("plain", "wide", "narrow")
        await season.amend("wide", fields=MORE_FIELDS, onward=True)
        await season.amend("narrow", modes=("lookup",))
        before, wide = await season.get("plain"), await season.get("wide")
        last_day = format_date(season.now_ms + 300 * DAY_MS)
        renew = f"renew --all --until {last_day}"
        async with (
            steward_commands(season.pair.consumer) as consumer,
            steward_commands(season.pair.provider) as provider,
        ):
            summary = await consumer(f"{renew} --dry-run")
            assert summary.exit_code == 0 and last_day in summary.stdout
            assert "1 to request, 1 with nothing to do, 2 skipped" in summary.stdout
            unconfirmed = await consumer(renew)
            assert unconfirmed.exit_code == 3 and "--yes" in unconfirmed.stderr
            assert await season.list_pending() == {"wide", "narrow"}

            requested = read_outcomes(await consumer(f"{renew} --yes --format json"))
            assert (requested["plain"], requested["wide"]) == ("done", "amendment-pending")
            assert (
                read_outcomes(await consumer(f"{renew} --format json"))["plain"]
                == "already-requested"
            )

            await node_pair.catch_up(season.pair)
            lines = (await provider("list --awaiting me")).stdout.splitlines()
            for name, mark in {
                "plain": "renewal only",
                "wide": "wider",
                "narrow": "narrower",
            }.items():
                [line] = [each for each in lines if season.ids[name].hex()[:16] in each]
                assert f" {mark} " in line and f" {name} " in line

            approved = await provider("approve-renewals --yes --format json")
            assert read_outcomes(approved) == {
                "plain": "done",
                "wide": "wider",
                "narrow": "narrower",
            }
            assert approved.exit_code == 0 and last_day in approved.stderr
            named = await provider(f"approve-renewals {season.ids['wide'].hex()[:16]} --yes")
            assert named.exit_code == 1 and "widens" in named.stdout
            again = await consumer(
                f"renew {season.ids['plain'].hex()} --until {last_day} --format json"
            )
            assert (again.exit_code, read_outcomes(again)) == (0, {"plain": "already-renewed"})
        after = await season.get("plain")
        assert (after.version, after.versions) == (2, 2)
        assert format_date(after.request.valid_until_ms - 1) == last_day
        dates = {
            name: getattr(before.request, name) for name in ("valid_from_ms", "valid_until_ms")
        }
        assert replace(after.request, **dates) == before.request
        assert (await season.get("wide")).pending == wide.pending

    run(tmp_path, scenario)


def test_version_that_is_replaced_after_the_summary_stays_pending(tmp_path: Path) -> None:
    async def scenario(season: Season) -> None:
        await season.add("plain", "widened", "prolonged")
        for name in ("plain", "widened", "prolonged"):
            await season.amend(name)
        loop = asyncio.get_running_loop()

        def replace_while_reading(_question: str) -> None:
            for change in (season.amend("widened", onward=True), season.amend("prolonged")):
                asyncio.run_coroutine_threadsafe(change, loop).result()

        async with steward_commands(season.pair.provider) as provider:
            with patch("cli.grant_renewal._confirm", replace_while_reading):
                result = await provider("approve-renewals")
        assert result.exit_code == 1 and "3 to approve" in result.stdout
        assert "1 approved, 2 skipped" in result.stdout and "has been replaced" in result.stdout
        assert await season.list_pending() == {"widened", "prolonged"}
        steward = Caller(season.pair.provider, "steward")
        assert await post(steward, "approve-renewals", season, {"widened": 3, "plain": 2}) == {
            "widened": "wider",
            "plain": "nothing-pending",
        }

    run(tmp_path, scenario)


def test_grants_that_do_not_qualify_are_skipped(tmp_path: Path) -> None:
    async def scenario(season: Season) -> None:
        provider, consumer = season.pair.provider, season.pair.consumer
        await season.add("suspended", "revoked", "changed", "asked", "paused")
        await season.add("future", valid_from_ms=season.now_ms + DAY_MS)
        terms = replace((await season.get("sample")).request, valid_from_ms=season.now_ms)
        season.ids["new"] = await _submit(consumer, "grant.request", terms, None)
        urgent = replace(
            terms,
            valid_until_ms=season.now_ms + 3_600_000,
            modes=("lookup",),
            limits=Limits(exchanges_max=10),
        )
        start = EmergencyStart(urgent, "a flood")
        season.ids["emergency"] = await _submit(consumer, "emergency.start", start, None)
        for name in ("changed", "asked", "paused"):
            await season.amend(name)
        for kind, body in (
            ("emergency.confirm", EmergencyConfirm(season.ids["emergency"])),
            ("grant.suspend", GrantDecision(season.ids["suspended"], "checking")),
            ("grant.suspend", GrantDecision(season.ids["paused"], "checking")),
            ("grant.revoke", GrantDecision(season.ids["revoked"], "finished")),
            ("grant.approve", GrantApprove(season.ids["changed"], 2)),
            ("grant.ask", GrantReply(season.ids["asked"], "why?", 2)),
        ):
            await _submit(provider, kind, body, None)
        season.ids["unknown"] = bytes(32)

        async def check(caller: Caller, action: str, expected: Any, **body: Any) -> None:
            versions = {name: 2 if name in ("asked", "paused") else 1 for name in expected}
            assert await post(caller, action, season, versions, **body) == expected

        end = {"valid_until_ms": season.now_ms + 400 * DAY_MS}
        both = {"revoked": "ended", "emergency": "emergency", "unknown": "not-found"}
        requests = {"suspended": "suspended", "changed": "version-changed", "new": "not-approved"}
        requests |= {"future": "not-started", "asked": "amendment-pending"}
        await check(Caller(consumer, "steward"), "renew", both | requests, **end)
        approvals = {"new": "new", "asked": "question-open", "paused": "suspended"}
        await check(Caller(provider, "steward"), "approve-renewals", both | approvals)
        await check(Caller(provider, "steward"), "renew", {"sample": "not-the-consumer"}, **end)
        await check(Caller(consumer, "steward"), "approve-renewals", {"asked": "not-an-approver"})
        scoped = Caller(consumer, "steward", datasets=("registry/other",))
        await check(scoped, "renew", {"sample": "not-found"}, **end)
        too_late = season.now_ms + 3_000 * DAY_MS
        expected = {"sample": "invalid-validity"}
        await check(Caller(consumer, "steward"), "renew", expected, valid_until_ms=too_late)
        del season.ids["unknown"]
        assert await season.list_pending() == {"new", "asked", "paused"}

    run(tmp_path, scenario)


def test_bulk_decisions_neither_start_a_grant_early_nor_override_a_refusal(tmp_path: Path) -> None:
    async def scenario(season: Season) -> None:
        await season.add("future", valid_from_ms=season.now_ms + DAY_MS)
        await season.add("refused", "retracted")
        await season.amend("future", valid_from_ms=season.now_ms)
        for name in ("refused", "retracted"):
            await season.amend(name)
        refusal = GrantReply(season.ids["refused"], "no longer needed", 2)
        await _submit(season.pair.provider, "grant.refuse", refusal, None)
        for name in ("refused", "retracted"):
            await season.amend(name)
        versions = {"future": 2, "refused": 3, "retracted": 3}
        provider = Caller(season.pair.provider, "steward")
        outcomes = await post(provider, "approve-renewals", season, versions)
        assert outcomes == {"future": "wider", "refused": "refused-before", "retracted": "done"}

    run(tmp_path, scenario)


def test_replaced_grant_is_not_revived(tmp_path: Path) -> None:
    async def scenario(season: Season) -> None:
        await season.add("replaced", "lapsed")
        await create_grant(season.pair, description="replaced", fields=("id_number",))
        clock, later_ms = season.pair.consumer.node.ledger_clock, season.now_ms + 30 * DAY_MS
        with (
            patch.object(type(clock), "now_ms", return_value=later_ms),
            patch.object(renewals, "write", AsyncMock(return_value=DryRunResult(allowed=True))),
        ):
            versions = {season.ids[name].hex(): 1 for name in ("replaced", "lapsed")}
            token = Token("steward", "steward", "", later_ms + 1)
            results = await renewals.request_renewals(
                season.pair.consumer, token, versions, until_ms=later_ms + DAY_MS, dry_run=True
            )
        assert [each.reason or each.outcome for each in results] == ["replaced", "ready"]

    run(tmp_path, scenario)


def test_co_approver_decides_in_bulk_but_its_restriction_needs_a_decision(tmp_path: Path) -> None:
    async def scenario(season: Season) -> None:
        provider, consumer, [office] = (
            season.pair.provider,
            season.pair.consumer,
            season.pair.others,
        )
        offer = replace(OFFER, name="people", co_approvers=("office",))
        await _submit(provider, "dataset.publish", offer, None, document=encode(DESCRIPTION))
        await season.add("whole", "part", dataset="people", fields=("age", "id_number"))
        for name in ("whole", "part"):
            await _submit(office, "grant.approve", GrantApprove(season.ids[name], 1), None)
        until_ms = season.now_ms + 100 * DAY_MS
        versions = {"whole": 1, "part": 1}
        await post(Caller(consumer, "steward"), "renew", season, versions, valid_until_ms=until_ms)
        part = PartialApproval(("age",), until_ms, Limits(), onward=False)
        await _submit(office, "grant.approve", GrantApprove(season.ids["part"], 2, part), None)

        async def approve(department: Any) -> Any:
            steward = Caller(department, "steward")
            return await post(steward, "approve-renewals", season, {"whole": 2, "part": 2})

        assert await approve(provider) == {"whole": "done", "part": "narrower"}
        assert await approve(provider) == {"whole": "already-approved", "part": "narrower"}
        assert await approve(office) == {"whole": "done", "part": "already-approved"}
        assert await season.list_pending() == {"part"}

    run(tmp_path, scenario, others=("office",))


def test_run_stops_at_an_outage_and_its_repetition_does_the_rest(tmp_path: Path) -> None:
    async def scenario(season: Season) -> None:
        await season.add(*"abcd")
        write, signed = renewals.write, []

        async def write_once(*arguments: Any, **record: Any) -> Any:
            if not arguments[2].dry_run:
                signed.append(record)
                if len(signed) > 1:
                    raise Problem("busy", "the queue is full")
            return await write(*arguments, **record)

        async with steward_commands(season.pair.consumer) as consumer:
            with (
                patch.object(renewals, "write", write_once),
                patch("cli.grant_renewal.BATCH_SIZE", 3),
            ):
                first = await consumer("renew --all --days 100 --yes")
            assert first.exit_code == 1 and "1 requested, 3 failed" in first.stdout
            assert "not tried" in first.stdout
            second = await consumer("renew --all --days 100 --yes")
            assert second.exit_code == 0 and "3 requested" in second.stdout
        assert [(await season.get(name)).versions for name in "abcd"] == [2] * 4

    run(tmp_path, scenario)


def test_run_stays_within_the_quota_of_pending_records(tmp_path: Path) -> None:
    async def scenario(season: Season) -> None:
        for batch in range(5):
            await season.add(*(f"{batch}-{number}" for number in range(3)))
        steward, end_ms = Caller(season.pair.consumer, "steward"), season.now_ms + 400 * DAY_MS
        versions = dict.fromkeys(season.ids, 1)
        outcomes = await post(steward, "renew", season, versions, valid_until_ms=end_ms)
        assert outcomes == dict.fromkeys(season.ids, "done")

    def lower_quota(folder: Path) -> None:
        with (folder / "service-desk" / "node.toml").open("a") as file:
            file.write("\n[limits]\npending_records_max = 10\n")

    run(tmp_path, scenario, prepare=lower_quota)


def test_lists_filter_by_end_and_last_use(tmp_path: Path) -> None:
    async def scenario(season: Season) -> None:
        pair = season.pair
        await season.add("used", "idle")
        await season.add("denied", modes=("search",))
        await node_pair.exchange_for_case(pair, "SYN-0001", case="A-1", by=season.ids["used"])
        with pytest.raises(Exception, match="mode"):
            await node_pair.exchange_for_case(pair, "SYN-0001", case="A-2", by=season.ids["denied"])
        await node_pair.catch_up(pair)
        start_ms = season.now_ms
        yesterday, later = (format_date(start_ms + days * DAY_MS) for days in (-1, 2))
        last_day = format_date((await season.get("used")).request.valid_until_ms - 1)
        next_month = format_date(start_ms + 31 * DAY_MS)

        async with steward_commands(pair.consumer) as consumer:

            async def select(options: str) -> set[str]:
                items = json.loads((await consumer(f"{options} --format json")).stdout)
                return {each["description"] for each in items}

            short = f"--ends-before {next_month}"
            assert await select(f"list {short}") == {"used", "idle", "denied"}
            assert await select(f"list --ends-before {last_day}") == set()
            assert await select(f"list --ends-after {last_day}") == {"trying out Concordat"}
            assert await select(f"list --used-since {yesterday}") == {"used"}
            assert await select(f"list --used-since {later}") == set()
            assert await select(f"list {short} --unused-since {yesterday}") == {"idle", "denied"}
            assert await select(f"list {short} --unused-since {later}") == {
                "used",
                "idle",
                "denied",
            }
            assert await select(f"renew --used-since {yesterday} --days 90 --yes") == {"used"}
            assert await select("list --change renewal") == {"used"}

            clock = type(pair.consumer.node.ledger_clock)
            with patch.object(clock, "now_ms", return_value=start_ms + 25 * DAY_MS):
                assert await select(f"renew {short} --days 90 --dry-run") == {"used"}
                assert await select("renew --ended --days 90 --dry-run") == {"idle", "denied"}

    run(tmp_path, scenario)


def test_commands_of_the_guide_renew_a_grant(tmp_path: Path) -> None:
    async def scenario(season: Season) -> None:
        async with (
            steward_commands(season.pair.consumer) as consumer,
            steward_commands(season.pair.provider) as provider,
        ):
            for line in page_section("Renew many grants", guide="grants.md"):
                if line.startswith("concordat login"):
                    steward = provider if "registry" in line else consumer
                else:
                    assert (await steward(line.removeprefix("concordat grant"))).exit_code == 0
        assert (await season.get("sample")).version == 2

    run(tmp_path, scenario)


def test_last_use_outlasts_the_retention(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dev, "DatasetOffer", partial(DatasetOffer, retention_ms=3_000))

    async def scenario(season: Season) -> None:
        pair, start_ms = season.pair, season.now_ms
        await season.add("busy")
        await node_pair.exchange_for_case(pair, "SYN-0001", case="A")
        steward, path = Caller(pair.provider, "steward"), f"/v1/grants/{pair.grant_id.hex()}"
        last_used_ms = (await steward.get(path))["last_used_ms"]
        assert start_ms <= last_used_ms <= season.now_ms
        while (await season.get("sample")).expiry is None:
            await node_pair.exchange_for_case(pair, "SYN-0001", case="B", by=season.ids["busy"])
            await pair.provider.usage_indexer.poll()
            await pair.provider.retention.poll()
        assert (await steward.get(path))["last_used_ms"] == last_used_ms
        busy = await steward.get(f"/v1/grants/{season.ids['busy'].hex()}")
        assert busy["last_used_ms"] > last_used_ms + 1_000

    run(tmp_path, scenario, settings=SETTINGS)
