"""Pages, emails and the API select and count from whole lists, and lead to what they omit."""

import asyncio
import html
import re
from collections.abc import Iterable
from itertools import batched
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace
from support.console_client import ConsoleClient, console_session, download_table
from support.grant_harness import Harness, emergency, run
from support.html_forms import read_form
from support.notifications import configure_email
from support.smtp_server import mail_server

from common.statistics.anomalies import Alert
from common.statistics.usage_stats import GrantNames
from contracts.calendars import DAY_MS
from contracts.grants import GrantApprove, GrantDecision
from ledger.codec import Format
from node.web.console import notifications
from node.web.console.grant_cache import GrantCache
from node.web.console.notifications import Notifier
from node.web.console.views import alerts, catalogue, data_protection, grant_request, inbox, ledger
from node.web.handlers import datasets
from node.web.handlers.context import DepartmentContext
from node.web.handlers.policies import simulate_policy
from node.web.handlers.schemas.policies import PolicyBody
from node.web.tokens import Token

GRANT_LINK = 'href="/console/requests/([0-9a-f]{64})"'


async def write_all(
    harness: Harness, author: DepartmentContext, kind: str, bodies: Iterable[Format]
) -> list[bytes]:
    """Write records, wait until both nodes have them, and return their ids."""
    record_ids: list[bytes] = []
    for batch in batched(bodies, 100, strict=False):
        record_ids += await asyncio.gather(*(harness.write(author, kind, body) for body in batch))
    height = author.node.events.certified_height
    for department in (harness.provider, harness.consumer):
        await anext(department.node.events.heights(height - 1, certified=True))
    return record_ids


async def request_grants(harness: Harness, count: int, **terms: Any) -> list[bytes]:
    bodies = [replace(harness.sample_request, **terms)] * count
    return await write_all(harness, harness.consumer, "grant.request", bodies)


async def create_expiring_grants(harness: Harness, count: int) -> list[bytes]:
    until_ms = harness.consumer.node.ledger_clock.now_ms() + 20 * DAY_MS
    # With another purpose, the sample grant does not replace them.
    terms = {"valid_until_ms": until_ms, "purpose": "dpv:ServiceProvision"}
    grant_ids = await request_grants(harness, count, **terms)
    approvals = [GrantApprove(each, 1) for each in grant_ids]
    await write_all(harness, harness.provider, "grant.approve", approvals)
    return grant_ids


async def revoke(harness: Harness, grant_ids: Iterable[bytes]) -> None:
    decisions = [GrantDecision(each, "misuse") for each in grant_ids]
    await write_all(harness, harness.provider, "grant.revoke", decisions)


async def read_section(visit: ConsoleClient, url: str, name: str) -> str:
    page = await visit(url)
    assert page.status_code == 200, url
    return html.unescape(page.text.partition(f' id="{name}"')[2].partition("</section>")[0])


async def read_list(
    visit: ConsoleClient, path: str, name: str, pattern: str = GRANT_LINK
) -> list[str]:
    """Follow a list to its last page, check the total on each, and return the matches."""
    sections = [await read_section(visit, path, name)]
    while link := re.search('href="([^"]+)">Next page', sections[-1]):
        sections.append(await read_section(visit, path + link[1], name))
    found = [match for section in sections for match in re.findall(pattern, section)]
    assert len(sections) > 1, f"{name} has only one page"
    assert all(f" of {len(found):,}<" in section for section in sections), name
    return sorted(found)


def to_hex(*groups: Iterable[bytes]) -> list[str]:
    return sorted(each.hex() for group in groups for each in group)


async def send_digest(department: DepartmentContext) -> str:
    with mail_server() as server:
        notifier = Notifier(configure_email(department, server), GrantCache())
        while not (digests := [each for each in server.mails if "Pending" in each["Subject"]]):
            await notifier.poll()  # it sends nothing while the node is not ready
    return str(digests[0].get_content())


@pytest.mark.slow
def test_more_than_a_thousand_grants_hide_nothing_and_are_all_counted(tmp_path: Path) -> None:
    async def scenario(harness: Harness) -> None:
        revoked, *in_force = await create_expiring_grants(harness, 1_050)
        await revoke(harness, [revoked])
        [held] = in_force[-1:]
        await write_all(
            harness, harness.provider, "retention.hold", [GrantDecision(held, "a suit")]
        )
        [requested] = await request_grants(harness, 1)

        async with console_session(harness.consumer, "steward") as visit:
            assert revoked.hex() in await read_section(visit, "/console/inbox", "changes")
            assert "of 1,049<" in await read_section(visit, "/console/inbox", "expiring")
        digest = await send_digest(harness.consumer)
        assert revoked.hex() in digest and "no renewal has been requested (1,025)" in digest
        assert requested.hex() in await send_digest(harness.provider)

        async with console_session(harness.provider, "steward") as visit:
            assert requested.hex() in await read_section(visit, "/console/inbox", "incoming")
            page = await visit("/console/data-protection/processing")
            assert "1,050 grants in force" in page.text  # with the sample grant
            for path, name, count in (
                ("/console/data-protection/retention", "retention", 1_051),  # with the request
                ("/console/catalogue/registry/residents", "consumers", 1_050),
                ("/console/overview/datasets/registry/residents", "dependents", 1_050),
                ("/console/overview/departments/registry", "source-outage", 1_050),
            ):
                assert len(await download_table(visit, path, name)) == count, name

        token = Token("tester", "steward", "", 0)
        policy = PolicyBody(policy="permit(principal, action, resource);")
        results = await asyncio.to_thread(
            simulate_policy, harness.provider, token, "residents", policy
        )
        assert len(results) == 1_052

    run(tmp_path, scenario)


@pytest.mark.slow
def test_each_list_of_grants_leads_to_all_of_them(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(inbox, "SHOWN_MAX", 2)
    monkeypatch.setattr(data_protection, "PAGE_SIZE", 2)
    monkeypatch.setattr(catalogue, "CONSUMERS_MAX", 2)
    monkeypatch.setattr(grant_request, "OTHER_GRANTS_MAX", 2)
    monkeypatch.setattr(alerts, "EMERGENCIES_MAX", 2)

    async def scenario(harness: Harness) -> None:
        expiring, revoked = [await create_expiring_grants(harness, 3) for _ in range(2)]
        await revoke(harness, revoked)
        requested = await request_grants(harness, 3)
        in_force = to_hex(expiring, [harness.sample_grant_id])
        async with console_session(harness.consumer, "steward") as visit:
            for name, grants in (
                ("outgoing", requested),
                ("expiring", expiring),
                (
                    "changes",
                    [*expiring, *revoked, harness.sample_grant_id, *revoked],
                ),  # approvals too
            ):
                assert await read_list(visit, "/console/inbox", name) == to_hex(grants)
        declarations = [emergency(harness)] * 3
        declared = await write_all(harness, harness.consumer, "emergency.start", declarations)
        async with console_session(harness.provider, "steward") as visit:
            for path, name, expected in (
                ("/console/inbox", "incoming", to_hex(requested, declared)),
                ("/console/alerts", "emergencies", to_hex(declared)),
                ("/console/catalogue/registry/residents", "consumers", in_force),
                (f"/console/requests/{requested[0].hex()}", "existing", in_force),
            ):
                assert await read_list(visit, path, name) == expected
            path = "/console/data-protection/processing"
            activities = await read_list(visit, path, "activities", 'class="id">([0-9a-f]+)<')
            assert activities == [each[:16] for each in in_force]

    run(tmp_path, scenario)


@pytest.mark.slow
def test_many_items_of_one_kind_do_not_crowd_out_another_kind(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(inbox, "SHOWN_MAX", 2)
    monkeypatch.setattr(notifications, "SHOWN_MAX", 2)

    async def scenario(harness: Harness) -> None:
        *suspended, revoked = sorted(await create_expiring_grants(harness, 4))
        await revoke(harness, [revoked])
        suspensions = [GrantDecision(each, "a leak") for each in suspended]
        await write_all(harness, harness.provider, "grant.suspend", suspensions)
        monkeypatch.setattr(notifications, "list_grants_to_renew", lambda *_, **__: [])
        digest = await send_digest(harness.consumer)
        assert revoked.hex() in digest
        omitted = "7 more:\n  Your grant was suspended (2)\n  Your request was approved (5)\n"
        assert f"{omitted}https://data.example/console/inbox" in digest

        declarations = [emergency(harness)] * 3  # their deadlines are earlier
        await write_all(harness, harness.consumer, "emergency.start", declarations)
        [requested] = await request_grants(harness, 1)
        async with console_session(harness.provider, "steward") as visit:
            assert requested.hex() in await read_section(visit, "/console/inbox", "incoming")

    run(tmp_path, scenario)


def test_alerts_and_unpublished_sources_are_paged(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(alerts, "GROUPS_MAX", 1)
    names = [f"table-{number:02}" for number in range(catalogue.UNPUBLISHED_MAX + 1)]
    monkeypatch.setattr(catalogue, "list_unpublished_datasets", lambda _: names)

    async def scenario(harness: Harness) -> None:
        since_ms = harness.provider.node.ledger_clock.now_ms() - DAY_MS
        grants = [
            GrantNames(f"{number:064x}", consumer, "registry", "registry/residents")
            for number, consumer in enumerate(["service-desk"] * 13 + ["registry"])
        ]
        found = [Alert("rate", grant, since_ms, 500) for grant in grants]
        monkeypatch.setattr(alerts, "find_alerts", lambda *_: found)
        async with console_session(harness.provider, "steward") as visit:
            link = '/console/publish/([^"]+)"'
            assert await read_list(visit, "/console/catalogue", "unpublished", link) == names
            pages = [
                await read_section(visit, f"/console/alerts?{query}", "anomalies")
                for query in ("", "alerts-service-desk-page=2", "anomalies-page=2")
            ]
        assert "alerts-service-desk-page=2" in pages[0] and "anomalies-page=2" in pages[0]
        shown = set(re.findall("grant=([0-9a-f]{64})", "".join(pages)))
        assert shown == {grant.grant_id for grant in grants}

    run(tmp_path, scenario)


def test_later_records_do_not_hide_a_revocation(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(grant_request, "HISTORY_MAX", 6)
    monkeypatch.setattr(ledger, "RECORDS_MAX", 6)

    async def scenario(harness: Harness) -> None:
        [grant_id] = await create_expiring_grants(harness, 1)
        await revoke(harness, [grant_id])
        for _ in range(5):
            for kind in ("hold", "release"):
                bodies = [GrantDecision(grant_id, "a suit")]
                await write_all(harness, harness.provider, f"retention.{kind}", bodies)
        async with console_session(harness.consumer, "steward") as visit:
            assert "misuse" in await read_section(visit, "/console/inbox", "changes")
            path, link = f"/console/requests/{grant_id.hex()}", '/ledger/records/([0-9a-f]{64})">'
            assert "misuse" in (await visit(path)).text.partition('id="history"')[0]
            history = await read_list(visit, path, "history", link)
            assert len(set(history)) == 13
            path = f"/console/ledger/records/{grant_id.hex()}"
            assert "Showing 13–13 of 13" in (await visit(f"{path}?history-page=3")).text

    run(tmp_path, scenario)


@pytest.mark.slow
def test_refused_removal_of_a_field_says_that_more_grants_use_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(harness: Harness) -> None:
        await create_expiring_grants(harness, 1)
        async with console_session(harness.provider, "steward") as visit:
            for listed in (2, 1):
                form = read_form(await visit("/console/publish/residents"))
                form["field"] = [each for each in form["field"] if each != "registered"]
                monkeypatch.setattr(datasets, "GRANTS_LISTED_MAX", listed)
                page = (await visit("/console/publish/residents", **form)).text
                assert len(re.findall(GRANT_LINK, page)) == listed
                assert ("More grants use these fields" in page) == (listed == 1)

    run(tmp_path, scenario)
