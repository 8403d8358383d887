"""The console marks pending versions, and renews and approves many grants after one summary."""

from pathlib import Path
from typing import Any
from unittest.mock import patch

import httpx2
import pytest
from lxml import html
from support import node_pair
from support.console_client import (
    console_session,
    download_table,
    is_confirmation,
    wait_for_statistics,
)
from support.html_forms import read_form
from support.renewals import Season, run

from contracts.calendars import DAY_MS
from contracts.grants import GrantDecision
from ledger.timestamps import format_date
from node.admin.dev import _submit

pytestmark = pytest.mark.slow

RENEW, APPROVE = "/console/grants/renew", "/console/grants/approve-renewals"


def read_text(page: httpx2.Response, xpath: str = "//main") -> str:
    parts = html.fromstring(page.text).xpath(xpath)
    return " ".join(" ".join(part.text_content() for part in parts).split())


def read_entries(page: httpx2.Response) -> dict[str, Any]:
    return {name: value for name, value in read_form(page).items() if name != "csrf_token"}


def list_ticked(season: Season, page: httpx2.Response) -> set[str]:
    ticked = {key[:64] for key in read_form(page).get("grant", ())}
    return {name for name, grant_id in season.ids.items() if grant_id.hex() in ticked}


def test_consumer_renews_what_the_summary_shows(tmp_path: Path) -> None:
    async def scenario(season: Season) -> None:
        await season.add("first", "unticked", "paused", "<b>amended</b>")
        await season.amend("<b>amended</b>", onward=True)
        paused = GrantDecision(season.ids["paused"], "checking")
        url = f"{RENEW}?ends_before={format_date(season.now_ms + 30 * DAY_MS)}"
        last_day = format_date(season.now_ms + 300 * DAY_MS)
        async with console_session(season.pair.consumer, "steward") as visit:
            page = await visit(url)
            assert list_ticked(season, page) == {"first", "unticked", "paused"}
            assert "<b>amended</b>" in read_text(page, "//*[@id='left-out']")
            unticked = season.ids["unticked"].hex()
            keys = [key for key in read_form(page)["grant"] if unticked not in key]

            invalid = await visit(url, grant=keys, until="2001-01-01")
            assert invalid.status_code == 422 and "in the past" in invalid.text
            assert list_ticked(season, invalid) == {"first", "paused"}
            assert "Tick at least one" in (await visit(url, until=last_day)).text
            assert (await visit(url, grant="x", until=last_day)).status_code == 422

            await _submit(season.pair.provider, "grant.suspend", paused, None)
            summary = await visit(url, stop_at_confirmation=True, grant=keys, until=last_day)
            assert "renewal of 1 grant?" in read_text(summary) and "suspended" in summary.text
            assert await season.list_pending() == {"<b>amended</b>"}
            await _submit(season.pair.provider, "grant.resume", paused, None)
            confirmed = read_entries(summary) | {"confirmed": "yes"}
            assert "Renewals requested: 1" in (await visit(url, **confirmed)).text
            assert "already been requested" in (await visit(url, **confirmed)).text
        assert await season.list_pending() == {"first", "<b>amended</b>"}
        assert (
            format_date((await season.get("first")).latest_request.valid_until_ms - 1) == last_day
        )

    run(tmp_path, scenario)


def test_provider_approves_only_the_renewals_that_it_was_shown(tmp_path: Path) -> None:
    async def scenario(season: Season) -> None:
        await season.add("plain", "replaced", "wide")
        await season.amend("plain")
        await season.amend("replaced")
        await season.amend("wide", onward=True)
        async with console_session(season.pair.provider, "steward") as visit:
            with patch("node.web.console.views.bulk_renewals.RENEWALS_MAX", 1):
                assert "1 more, which end later" in (await visit(APPROVE)).text
            page = await visit(APPROVE)
            assert list_ticked(season, page) == {"plain", "replaced"}
            assert "widens" in read_text(page, "//*[@id='left-out']")
            summary = await visit(APPROVE, stop_at_confirmation=True, **read_entries(page))
            assert is_confirmation(summary) and "Approve 2 renewals?" in read_text(summary)
            await season.amend("replaced", onward=True)
            result = await visit(APPROVE, **read_entries(summary), confirmed="yes")
            assert "Renewals approved: 1" in result.text and "has been replaced" in result.text
        assert await season.list_pending() == {"replaced", "wide"}
        async with console_session(season.pair.provider, "auditor", "bob") as visit:
            assert (await visit(APPROVE)).status_code == 403

    run(tmp_path, scenario)


def test_list_has_marks_ends_and_last_use(tmp_path: Path) -> None:
    async def scenario(season: Season) -> None:
        await season.add("used", "idle")
        await node_pair.exchange_for_case(season.pair, "SYN-0001", case="A", by=season.ids["used"])
        await season.amend("used")
        await season.amend("idle", onward=True)
        await wait_for_statistics(season.pair.consumer, season.pair.provider)
        yesterday, next_month = (format_date(season.now_ms + days * DAY_MS) for days in (-1, 30))
        async with console_session(season.pair.provider, "steward") as visit:
            url = f"/console/grants?ends_before={next_month}"
            [used] = await download_table(visit, f"{url}&used_since={yesterday}", "grants")
            [idle] = await download_table(visit, f"{url}&unused_since={yesterday}", "grants")
            assert used["Last use"] and used["Status"].endswith("Renewal only")
            assert not idle["Last use"] and idle["Status"].endswith("Wider")
            end_ms = (await season.get("idle")).request.valid_until_ms
            assert idle["Last day"].startswith(format_date(end_ms - 1))
            assert await download_table(visit, "/console/grants?change=wider", "grants") == [idle]
            assert (await visit("/console/grants?used_since=soon")).status_code in (400, 422)

    run(tmp_path, scenario)
