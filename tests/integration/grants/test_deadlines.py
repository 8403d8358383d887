"""Pages, emails and commands agree on deadlines and last days, in any time zone."""

import asyncio
import re
from collections.abc import Awaitable, Callable
from dataclasses import replace
from datetime import date, datetime, timedelta
from functools import partial
from pathlib import Path
from unittest.mock import Mock
from zoneinfo import ZoneInfo

import lxml.html
import msgspec
import pytest
from click.testing import CliRunner
from support import node_pair
from support.console_client import ConsoleClient, console_session
from support.grants import grant_seen_by
from support.notifications import configure_email, wait_for_catch_up
from support.pair_servers import serve
from support.shown_times import find_incomplete_times
from support.smtp_server import mail_server

from cli.main import main
from contracts.governance import Propose
from contracts.grants import get_next_action
from contracts.membership import ChangeSetting
from node.admin.dev import _submit
from node.web.console.grant_cache import GrantCache
from node.web.console.notifications import Notifier

pytestmark = pytest.mark.slow

Command = Callable[[str], Awaitable[str]]


async def invoke(access: str, command: str) -> str:
    result = await asyncio.to_thread(CliRunner().invoke, main, f"{command} {access}")
    assert result.exit_code == 0, result.output
    assert find_incomplete_times(result.stdout) == []
    return " ".join(result.stdout.split())


async def read_page(visit: ConsoleClient, path: str) -> str:
    page = lxml.html.document_fromstring((await visit(path)).raise_for_status().text)
    text = " ".join(" ".join(map(str, page.itertext())).split())
    assert find_incomplete_times(text) == []
    return text


def spell(time: datetime) -> tuple[str, str]:
    """Return a time as a page shows it, and as a command does."""
    rest = f"{time:%H:%M:%S} UTC{time.isoformat()[-6:]}"
    day = f"{time.day} {time:%b %Y}".replace("Sep", "Sept")
    return f"{day}, {rest}", f"{time:%Y-%m-%d} {rest}"


async def check_deadline(
    pair: node_pair.Pair, visit: ConsoleClient, run: Command, grant_id: bytes, zone: ZoneInfo
) -> None:
    node = pair.provider.node
    grant = grant_seen_by(pair.provider, grant_id)
    awaited = get_next_action(node.view(), grant, time_ms=node.ledger_clock.now_ms())
    assert awaited is not None and awaited.due_ms is not None
    on_page, in_command = spell(datetime.fromtimestamp(awaited.due_ms // 1000 - 1, zone))
    assert f"Decide by {on_page}." in await read_page(visit, f"/console/requests/{grant_id.hex()}")
    assert f"must decide by {in_command}" in await run(f"grant show {grant_id.hex()}")
    with mail_server() as server:
        await wait_for_catch_up(pair.provider, pair.consumer)
        await Notifier(configure_email(pair.provider, server), GrantCache()).poll()
        assert f"Deadline: {on_page}" in server.mails[0].get_content()


async def check_last_day(visit: ConsoleClient, run: Command, grant_id: str, zone: ZoneInfo) -> None:
    day: date = datetime.now(zone).date() + timedelta(days=200)
    await run(f"grant approve {grant_id} --version 1 --until {day}")
    on_page, in_command = spell(datetime(day.year, day.month, day.day, 23, 59, 59, tzinfo=zone))
    assert f"Valid until {on_page}" in await read_page(visit, f"/console/requests/{grant_id}")
    assert f"Valid until (changed): {in_command}" in await run(f"grant show {grant_id}")
    log = await run("ledger log -n 1")
    [record_id] = re.findall("record ([0-9a-f]{64})", log)
    assert on_page in await read_page(visit, f"/console/ledger/records/{record_id}")
    assert f"valid_until: {in_command}" in await run(f"ledger show {record_id}")
    await read_page(visit, "/console/ledger")
    await run(f"grant history {grant_id}")


async def check_proposal(pair: node_pair.Pair, visit: ConsoleClient, run: Command) -> None:
    proposal = Propose(ChangeSetting("decide-days-conditional", 5), "sooner")
    proposal_id = await _submit(pair.provider, "consortium.propose", proposal, None)
    [day] = re.findall(r"Expires: (\S+)", await run(f"consortium status {proposal_id.hex()}"))
    on_page, _ = spell(datetime.fromisoformat(day))
    assert on_page.partition(",")[0] in await read_page(visit, "/console/consortium")


@pytest.mark.parametrize("name", ["Pacific/Kiritimati", "America/Los_Angeles"])
def test_page_email_and_command_show_the_same_last_second(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    monkeypatch.setattr("cli.main.signal", Mock())  # the commands run outside the main thread

    async def scenario(pair: node_pair.Pair) -> None:
        node, zone = pair.provider.node, ZoneInfo(name)
        node.config = replace(node.config, console=replace(node.config.console, time_zone=name))
        terms = grant_seen_by(pair.consumer, pair.grant_id).request
        terms = msgspec.structs.replace(terms, description="another task")
        grant_id = await _submit(pair.consumer, "grant.request", terms, None)
        await node_pair.catch_up(pair)
        token = pair.provider.tokens.add(name="bo", role="steward", expires_at_ms=2**50)
        providers_side = node_pair.Pair(pair.consumer, pair.provider, grant_id)
        async with (
            serve(providers_side, token) as http,
            console_session(pair.provider, "steward") as visit,
        ):
            run = partial(invoke, f"--url {http.base_url} --token {token}")
            await check_deadline(pair, visit, run, grant_id, zone)
            await check_last_day(visit, run, grant_id.hex(), zone)
            await check_proposal(pair, visit, run)

    node_pair.run(tmp_path, scenario)
