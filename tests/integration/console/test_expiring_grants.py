"""A consumer is told to renew a grant before it expires, and afterwards if it was in use."""

import html
import re
from pathlib import Path
from unittest.mock import patch

from support.console_client import console_session
from support.node_pair import Pair, catch_up, create_grant, exchange_for_case, run
from support.notifications import configure_email, wait_for_catch_up
from support.smtp_server import mail_server

from contracts.calendars import DAY_MS
from contracts.catalogue import DatasetWithdraw
from contracts.grants import GrantDecision
from node.admin.dev import _submit
from node.web.console.grant_cache import GrantCache
from node.web.console.notifications import Notifier
from node.web.console.views.renewals import list_grants_to_renew


async def create_short_grants(pair: Pair) -> tuple[bytes, bytes]:
    """Leave the consumer with two grants for 20 days, and return the used and the unused one."""
    await _submit(pair.consumer, "grant.withdraw", GrantDecision(pair.grant_id, "too long"), None)
    until_ms = pair.consumer.node.ledger_clock.now_ms() + 20 * DAY_MS
    used, unused = [await create_grant(pair, valid_until_ms=until_ms) for _ in range(2)]
    await catch_up(pair)
    await exchange_for_case(pair, "SYN-0001", case="A-17", by=used)
    await wait_for_catch_up(pair.consumer, pair.provider)
    return used, unused


async def list_after(pair: Pair, days: int) -> set[bytes]:
    await catch_up(pair)
    node = pair.consumer.node
    now_ms = node.ledger_clock.now_ms() + days * DAY_MS
    grants = list_grants_to_renew(node.view(), GrantCache(), "service-desk", now_ms=now_ms)
    return {grant.grant_id for grant in grants}


def test_grant_that_expired_in_use_stays_in_the_inbox_and_is_emailed(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        used, unused = await create_short_grants(pair)
        clock = pair.consumer.node.ledger_clock
        async with console_session(pair.consumer, "steward") as visit:
            with mail_server() as server:
                notifier = Notifier(configure_email(pair.consumer, server), GrantCache())
                with patch.object(type(clock), "now_ms", return_value=clock.now_ms() + 60 * DAY_MS):
                    page = html.unescape((await visit("/console/inbox")).text)
                    await notifier.poll()
        [email] = [each.get_content() for each in server.mails if "Pending" in each["Subject"]]
        assert "Expired while in use" in page and "expired while it was in use" in email
        for text in (page, email):
            assert re.findall(r"concordat grant amend (\w+) --days 20", text) == [used.hex()[:16]]
            assert unused.hex() not in text

    run(tmp_path, scenario)


def test_reminder_ends_once_there_is_nothing_to_renew(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        used, unused = await create_short_grants(pair)
        assert await list_after(pair, 0) == {used, unused}
        assert await list_after(pair, 100) == {used}
        await create_grant(pair, fields=("born",))  # these two cover less
        await create_grant(pair, modes=("lookup",))
        await create_grant(pair, description="another service")  # the node would not choose it
        assert await list_after(pair, 100) == {used}
        successor = await create_grant(pair)
        assert await list_after(pair, 0) == await list_after(pair, 100) == set()

        await _submit(pair.provider, "grant.revoke", GrantDecision(successor, "a mistake"), None)
        await _submit(pair.consumer, "grant.withdraw", GrantDecision(used, "finished"), None)
        assert await list_after(pair, 0) == {unused}
        await _submit(pair.provider, "dataset.withdraw", DatasetWithdraw("residents", "old"), None)
        assert await list_after(pair, 0) == set()

    run(tmp_path, scenario)
