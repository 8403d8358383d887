"""The alerts page, the list of grants, and what a consumer is told when its access changes."""

import asyncio
import csv
import dataclasses
import html
import re
from pathlib import Path

import httpx2
import msgspec
import pytest
from city.journeys import HOTEL, OPERATORS
from city.town.members import PORTAL, required_grants
from support.console_client import ConsoleClient, console_session
from support.grant_harness import Harness, emergency, run
from support.notifications import configure_email, wait_for_catch_up
from support.smtp_server import mail_server

from contracts.calendars import DAY_MS
from contracts.catalogue import DatasetWithdraw
from contracts.emergencies import EmergencyConfirm, EmergencyReview
from contracts.governance import Ballot, Propose
from contracts.grants import GrantDecision
from contracts.membership import ResumeDepartment, SuspendDepartment
from ledger.codec import Format
from node.admin.server.app import make_app
from node.web.console.grant_cache import RECENT_MS, GrantCache
from node.web.console.notifications import Notifier
from node.web.console.views import grants
from node.web.console.views.access_changes import list_notices
from node.web.handlers import alerts
from node.web.handlers.context import DepartmentContext
from node.web.handlers.ledger_reads import open_snapshot

pytestmark = pytest.mark.slow


async def write(harness: Harness, author: DepartmentContext, kind: str, body: Format) -> bytes:
    """Write a record, and wait until both nodes have it."""
    record_id = await harness.write(author, kind, body)
    for department in (harness.provider, harness.consumer):
        await wait_for_catch_up(department, author)
    return record_id


async def start_emergency(harness: Harness, situation: str) -> bytes:
    body = msgspec.structs.replace(emergency(harness), situation=situation)
    grant_id = await write(harness, harness.consumer, "emergency.start", body)
    await write(harness, harness.provider, "emergency.confirm", EmergencyConfirm(grant_id))
    return grant_id


async def read_page(visit: ConsoleClient, path: str, *, until: str = "") -> str:
    """Return a page's text once it contains `until`. The scenario has a timeout."""
    while True:
        markup = (await visit(path)).text
        text = " ".join(html.unescape(re.sub("<[^>]+>", "", markup)).split())
        if until in text:
            return text
        await asyncio.sleep(0.1)


async def read_csv(visit: ConsoleClient, path: str) -> list[dict[str, str]]:
    return list(csv.DictReader((await visit(path)).content.decode("utf-8-sig").splitlines()))


def connect(department: DepartmentContext) -> httpx2.AsyncClient:
    secret = department.tokens.add(name="bo", role="steward", expires_at_ms=2**50)
    return httpx2.AsyncClient(
        transport=httpx2.ASGITransport(app=make_app(department)),
        base_url="http://node",
        headers={"Authorization": f"Bearer {secret}"},
    )


def test_no_operator_in_the_city_can_read_every_traveller() -> None:
    specs = [spec for spec in required_grants({PORTAL, *OPERATORS}) if spec.consumer in OPERATORS]
    assert specs and HOTEL not in {spec.consumer for spec in specs}
    assert all(spec.where == (("operator", spec.consumer),) for spec in specs)
    assert "export" not in {spec.mode for spec in specs}


def test_alerts_list_first_export_and_emergencies(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A consumer without any history downloads everybody, which no statistical rule detects."""
    monkeypatch.setattr(grants, "PAGE_SIZE", 2)

    async def scenario(harness: Harness) -> None:
        await start_emergency(harness, "an epidemic")
        rumour = await start_emergency(harness, "a rumour")
        review = EmergencyReview(rumour, "unjustified", "nobody was in danger")
        await write(harness, harness.provider, "emergency.review", review)
        async with connect(harness.consumer) as api:
            export = {"grant_id": harness.sample_grant_id.hex(), "case": "X-1", "format": "csv"}
            export["purpose"] = harness.sample_request.purpose
            assert (await api.post("/v1/exports", json=export)).status_code == 202
            for query, count in (("ended=true", 1), ("ended=false", 2), ("dataset=flats", 0)):
                assert len((await api.get(f"/v1/grants?{query}")).json()["items"]) == count
        async with console_session(harness.provider, "delegate") as visit:
            page = await read_page(visit, "/console/alerts", until="1 export")
            assert "Alerts 1 emergency in force 1 unjustified emergency 1 export" in page
            assert page.index("an epidemic") < page.index("Registry: “nobody was in danger”")
            assert "Requests served: 0 of 5 allowed" in page
            [row] = await read_csv(visit, "/console/alerts?download=exports")
            assert (row["Consumer"], row["Exports"]) == ("Service Desk", "1")
            [row] = await read_csv(visit, "/console/alerts?kind=verdicts&download=emergencies")
            assert (row["Situation"], row["Verdict"]) == ("a rumour", "Ruled unjustified")
            page = await read_page(visit, "/console/alerts?period=last-week")
            assert "an epidemic" not in page and "1 export" not in page
            assert (await visit("/console/alerts?kind=anomalies")).status_code == 200

            first = (await visit("/console/grants")).text
            assert first.count("Emergency: ") == 2
            [older] = re.findall('rel="next" href="([^"]+)"', first)
            second = (await visit(f"/console/grants{html.unescape(older)}")).text
            assert "Residents" in second and "Emergency: " not in second
            revoked = "Revoked; Ruled unjustified"
            for query, statuses in {
                "status=ended": [revoked],
                "q=service+DANGER": [revoked],
                "dataset=resid&consumer=service-desk": [revoked, "In force", "In force"],
                "provider=service-desk": [],
                "application=unknown": [],
            }.items():
                rows = await read_csv(visit, f"/console/grants?{query}&download=grants")
                assert [row["Status"] for row in rows] == statuses, query

    run(tmp_path, scenario)


def test_consumer_is_told_who_changed_its_access_and_why(tmp_path: Path) -> None:
    async def scenario(harness: Harness) -> None:
        provider, consumer, grant_id = harness.provider, harness.consumer, harness.sample_grant_id

        def list_sentences(after_ms: int) -> list[str]:
            now_ms = consumer.node.clock.now_ms() + after_ms
            with open_snapshot(consumer) as view:
                changes = list_notices(view, GrantCache(), consumer.name, now_ms=now_ms)
            return [change.wording.to_consumer for _, change in changes]

        for kind, reason in (("suspend", "a leak"), ("resume", "it was fixed")):
            await write(harness, provider, f"grant.{kind}", GrantDecision(grant_id, reason))
        suspension = Propose(SuspendDepartment("registry"), "a stolen key")
        proposal_id = await write(harness, consumer, "consortium.propose", suspension)
        await write(harness, provider, "consortium.ballot", Ballot(proposal_id, True))
        async with console_session(consumer, "steward") as visit:
            page = await read_page(visit, "/console/inbox", until="a stolen key")
            assert "Your grant was suspended: Residents Registry: “a leak”" in page
            assert "was lifted: Residents Registry: “it was fixed”" in page
            assert "suspended the provider: Residents Service Desk: “a stolen key”" in page

            resumption = Propose(ResumeDepartment("registry"), "a new key")
            await write(harness, consumer, "consortium.propose", resumption)
            await start_emergency(harness, "a flood")
            expired = "Your emergency access has expired"
            assert expired in list_sentences(3 * DAY_MS)
            withdrawal = DatasetWithdraw("residents", "replaced")
            await write(harness, provider, "dataset.withdraw", withdrawal)
            page = await read_page(visit, "/console/inbox", until="“replaced”")
            assert "reinstated the provider: Residents Service Desk: “a new key”" in page
            assert page.count("The dataset was withdrawn: Residents Registry: “replaced”") == 2
        await write(harness, provider, "grant.revoke", GrantDecision(grant_id, "no longer lawful"))
        with mail_server() as server:
            notifier = Notifier(configure_email(consumer, server), GrantCache())
            while not server.mails:  # it sends nothing while the node is not ready
                await notifier.poll()
                await asyncio.sleep(0.01)
            text = server.mails[0].get_content()
            assert "Your grant was revoked: Residents\nRegistry: no longer lawful\n" in text
        assert expired not in list_sentences(3 * DAY_MS)  # it has ended with its dataset
        assert list_sentences(3 * DAY_MS + RECENT_MS) == []

    run(tmp_path, scenario)


def test_departments_on_one_node_do_not_share_cached_alerts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(alerts, "_compute_alerts", lambda department, _: [department.name])

    async def scenario(harness: Harness) -> None:
        host = harness.provider
        monkeypatch.setattr(f"{type(host.alerts).__module__}.IDLE_RATIO", 10**9)
        hosted = dataclasses.replace(harness.consumer, shared=host.shared)
        with open_snapshot(host) as view:
            assert alerts.find_alerts(host, view) != alerts.find_alerts(hosted, view)

    run(tmp_path, scenario)
