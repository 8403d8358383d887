"""The Inbox tells a plain renewal from a wider request, and links to the pages for many grants."""

from pathlib import Path

import pytest
from lxml import html
from support.console_client import console_session
from support.renewals import Season, run

from contracts.grants import GrantDecision
from node.admin.dev import _submit

pytestmark = pytest.mark.slow


def test_pending_versions_are_marked(tmp_path: Path) -> None:
    async def scenario(season: Season) -> None:
        await season.add("plain", "wide", "narrow")
        too_long = GrantDecision(season.ids["sample"], "it would replace the others")
        await _submit(season.pair.consumer, "grant.withdraw", too_long, None)
        await season.amend("plain")
        await season.amend("wide", onward=True)
        await season.amend("narrow", modes=("lookup",))
        marks = {"plain": "Renewal only", "wide": "Wider", "narrow": "Narrower"}
        sides = {"approve-renewals": season.pair.provider, "renew": season.pair.consumer}
        for action, department in sides.items():
            async with console_session(department, "steward") as visit:
                page = html.fromstring((await visit("/console/inbox")).text)
            for name, mark in marks.items():
                row = f"//li[.//a[contains(@href, '{season.ids[name].hex()}')]]"
                tags = page.xpath(f"{row}//span[contains(@class, 'tag')]/text()")
                assert set(tags) & set(marks.values()) == {mark}
            assert len(page.xpath(f"//a[starts-with(@href, '/console/grants/{action}')]")) == 1

    run(tmp_path, scenario)
