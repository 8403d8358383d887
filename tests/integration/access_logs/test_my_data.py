"""The `/my-data` page on a real node: whose access log it shows, and for how long."""

import asyncio
import re
import threading
import time
from html import unescape
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import httpx2
import pytest
from joserfc.jwk import ECKey
from msgspec.structs import replace
from starlette.requests import Request
from support import id_tokens
from support.node_pair import PURPOSE, Pair, create_grant, exchange_for_case, run
from support.residents import ADA, CLEO
from support.subject_portal import TOKEN, Browsers, enable_portal, fetch_access_log
from support.transfers import wait_for_voids
from support.usage_indexes import EVERY_SECOND, publish_index

from audit.proofs.verify import check_proof
from contracts.catalogue import get_dataset
from contracts.row_filters import RowCondition
from ledger.genesis import Setting
from node.gateway.exchange.consumer.client import DataRequest
from node.gateway.sources.base import SourceUnavailable
from node.privacy.oidc.id_token import SIGN_IN_AGE_MS_MAX
from node.web.console import subject_sessions
from node.web.console.app import ANONYMOUS_THREADS_MAX
from node.web.console.field_labels import load_description
from node.web.console.views import my_data, my_data_contacts
from node.web.handlers import my_data as handlers
from node.web.http.routes import data_tracker

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("disable_polling")]


async def is_signed_in(browser: httpx2.AsyncClient) -> bool:
    """Return whether the browser is still shown an access log."""
    answer = await browser.get("/my-data")
    assert answer.status_code == 200, answer.text
    return "/my-data/sign-out" in answer.text


def test_sign_in_survives_key_rotation_and_sign_out_warns_of_the_provider_session(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, published_keys: list[Any]
) -> None:
    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        await publish_index(pair)
        for department in (pair.provider, pair.consumer):
            await department.shared.issuer_keys.refresh(id_tokens.URL)
        published_keys.append(ECKey.generate_key("P-256", {"kid": "new"}))
        browsers = Browsers(pair, monkeypatch)
        async with browsers.sign_in(ADA, key=published_keys[-1]) as browser:
            assert await is_signed_in(browser)
            [session] = browsers.console.subject_sessions._sessions.values()
            assert session.period is not None
            assert [each.missing for each in session.period.to_view().providers] == [None]
            page = await browser.post(
                "/my-data/sign-out",
                data={"csrf_token": session.csrf_token},
                headers={"Sec-Fetch-Site": "same-origin"},
            )
            assert "may still be signed in at your identity provider" in page.text
            assert not await is_signed_in(browser)
        assert [c.state for c in pair.provider.health.checks if c.name == "issuers"] == ["ok"]

    run(tmp_path, scenario, settings=EVERY_SECOND)


def test_guardian_loses_access_when_representation_ends(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        browsers, clock = Browsers(pair, monkeypatch), pair.consumer.node.clock
        ends_ms = clock.now_ms() + 120_000
        represented = {"number": CLEO, "until": ends_ms / 1_000}
        async with browsers.sign_in(ADA, represents=represented) as browser:
            assert await is_signed_in(browser)
            with monkeypatch.context() as later:
                later.setattr(type(clock), "now_ms", lambda _: ends_ms)
                assert not await is_signed_in(browser)

    run(tmp_path, scenario)


def test_access_log_is_dropped_when_session_ends(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        browsers = Browsers(pair, monkeypatch)
        began = pair.consumer.node.clock.now_ms() / 1_000 - SIGN_IN_AGE_MS_MAX / 1_000
        async with browsers.sign_in(ADA, auth_time=began + 2):
            while browsers.console.subject_sessions._sessions:
                await asyncio.sleep(0.01)

    run(tmp_path, scenario)


def test_repeated_sign_ins_do_not_evict_other_sessions(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(subject_sessions, "SESSIONS_MAX", 4)

    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        browsers = Browsers(pair, monkeypatch)
        for _ in range(6):
            async with browsers.sign_in(ADA):
                pass
        async with browsers.sign_in(CLEO) as other:
            assert await is_signed_in(other)

    run(tmp_path, scenario)


def test_pages_do_not_claim_that_a_failed_read_released_data(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        timeout = Mock(side_effect=SourceUnavailable("slow", cause="timeout"))
        with monkeypatch.context() as patch:
            patch.setattr("node.gateway.sources.sql.SqlSource.stream", timeout)
            for where in ({"id_number": ADA}, {}):
                assert await pair.refused(where) == "source-timeout"
        await wait_for_voids(pair, 2)
        await publish_index(pair)
        async with Browsers(pair, monkeypatch).sign_in(ADA) as browser:
            page = (await browser.get("/my-data")).text
            assert "Reported as failed" in page and "requested a copy of the register" in page
            assert "copied" not in page
            [url] = re.findall('href="(/my-data/access-log/[^"]+)"', page)
            assert "no data received" in (await browser.get(url)).text

    run(tmp_path, scenario, settings=EVERY_SECOND)


def test_pages_list_every_field_and_report_searches_and_exports(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        dataset = get_dataset(pair.provider.node.view(), "registry", "residents")
        assert dataset is not None
        fields = tuple(sorted(dict(dataset.fields)))
        grant_id = await create_grant(
            pair,
            fields=fields,
            modes=("export", "lookup", "search"),
            row_filter=(RowCondition("born", ">=", ("1900-01-01",)),),
        )
        for query in ({"where": {"id_number": ADA}}, {"where": {"name": "nobody"}}, {"all": True}):
            request = DataRequest(grant_id, PURPOSE, "", query, fields, "tester")
            (await pair.consumer.consumer.exchange(request, timeout_s=10.0)).close()
        await publish_index(pair)
        # The sample dataset has too few fields for a page to be tempted to abbreviate them.
        monkeypatch.setattr(my_data, "list_meanings", lambda _, names, language: 2 * names)
        browsers = Browsers(pair, monkeypatch)
        async with browsers.sign_in(ADA) as browser:
            page = (await browser.get("/my-data")).text
            [address] = re.findall('href="(/my-data/access-log/[^"]+)"', page)
            assert f"<dd>{', '.join(2 * fields)}</dd>" in (await browser.get(address)).text
        async with browsers.sign_in(CLEO) as browser:
            page = re.sub("<[^>]+>", "", (await browser.get("/my-data")).text)
            assert page.index("No entry names you") < page.index("2 requests by Service Desk")
            assert "all were reported" in page
            assert re.search("searched the register Residents of .* once", page)
            assert "copied the register Residents" in page
            assert "Only records where date of birth is at least “1900-01-01”." in page
        connected = Request({"type": "http"}, asyncio.Queue[Any]().get)
        tracked = await data_tracker.find_usage(
            connected, pair.consumer, TOKEN, id_tokens.token(CLEO), CLEO, ""
        )
        assert [each.action for each in tracked.usages] == [
            "Copied Residents (rows where born >= 1900-01-01): "
            "Research and development (another task)"
        ]

    run(tmp_path, scenario, settings=EVERY_SECOND)


def test_periods_are_read_one_at_a_time_or_downloaded_together(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        for case in ("older", "newer"):
            await exchange_for_case(pair, ADA, case=case)
            await publish_index(pair)
        browsers, genesis = Browsers(pair, monkeypatch), pair.consumer.node.genesis
        async with browsers.sign_in(ADA) as browser:
            links = []
            for period in re.findall(r'data-period="(\d+)', (await browser.get("/my-data")).text):
                page = (await browser.get(f"/my-data?period={period}")).text
                links += re.findall('href="(/my-data/access-log/[^"]+)"', page)
                [url] = re.findall('data-list="([^"]+)"', page)
                proof = (await browser.get(unescape(url))).content
                assert check_proof(proof, genesis).facts["period"] == int(period)
            for link, case in zip(links, ("newer", "older"), strict=True):
                details = (await browser.get(link)).text
                assert case in details
            assert 'href="/my-data/contacts/registry/residents"' in details
            for unknown in ("1", "x"):
                assert (await browser.get(f"/my-data?period={unknown}")).status_code == 404

            [session] = browsers.console.subject_sessions._sessions.values()
            query, form = f"?session={session.url_tag}", {"csrf_token": session.csrf_token}
            origin = {"Origin": "http://node"}
            await browser.post(f"/my-data/history{query}", data=form, headers=origin)
            assert session.history_task is not None
            await session.history_task
            history = (await browser.get(f"/my-data/history.json{query}")).content
            accesses = check_proof(history, genesis).facts["accesses"]
            newer, older = (each["time_ms"] for each in accesses)
            await browser.post(f"/my-data/history{query}", data=form, headers=origin)
            browsers.console.subject_sessions.remove(session.key)
            await asyncio.wait([session.history_task])
            assert session.history_task.cancelled()

        subject = await handlers.authenticate_person(pair.consumer, session.id_token)
        person = handlers.SignedInPerson(TOKEN, session.id_token, subject)
        for until_ms, expected in ((None, [newer, older]), (newer, [older])):
            listed = await handlers.list_accesses(pair.consumer, person, older, until_ms)
            assert [each.time_ms for each in listed.entries] == expected

    run(tmp_path, scenario, settings=(*EVERY_SECOND, Setting("retention-period-ms", 1_000)))


def test_contact_for_an_unread_dataset(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        async with Browsers(pair, monkeypatch).sign_in(ADA) as ada:
            registers = (await ada.get("/my-data/contacts")).text
            [url] = re.findall('href="(/my-data/contacts/[^"]+)"', registers)
            assert "is responsible for the register <b>Residents" in (await ada.get(url)).text
            assert (await ada.get(f"{url}?return_to=https://evil.example/")).status_code == 422
            for unknown in (f"{url}-x", f"{url}\xe9"):
                assert (await ada.get(unknown)).status_code == 404
            ada.cookies.clear()
            assert (await ada.get(url)).status_code == 401

    run(tmp_path, scenario, settings=EVERY_SECOND)


def test_contact_page_shows_only_web_and_email_addresses(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    text = "Suspects: 致信dpo@city.example, https://city.example/dpo. "
    text += 'javascript:alert(1) <a href="data:,">x</a>'
    monkeypatch.setattr(
        my_data_contacts,
        "load_description",
        lambda *arguments: replace(load_description(*arguments), description=text),
    )

    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        async with Browsers(pair, monkeypatch).sign_in(ADA) as ada:
            page = (await ada.get("/my-data/contacts/registry/residents")).text
        [section] = re.findall('(?s)id="addresses".*?</section>', page)
        assert "Suspects" not in page
        links = re.findall('href="([^"]+)"', section)
        assert links == ["mailto:dpo@city.example", "https://city.example/dpo"]

    run(tmp_path, scenario, settings=EVERY_SECOND)


def test_failed_sign_in_is_explained_in_terms_for_citizens(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        browsers = Browsers(pair, monkeypatch)
        browsers.token = id_tokens.token(ADA, aud="shop")
        transport = httpx2.ASGITransport(browsers.console)
        async with httpx2.AsyncClient(transport=transport, base_url="http://node") as browser:
            answer = await browser.get("/my-data/sign-in/callback")
        assert answer.status_code == 401
        assert "Your sign-in failed." in answer.text and "ID token" not in answer.text

    run(tmp_path, scenario)


def test_concurrent_requests_of_one_person_leave_threads_for_others(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        busy, most, lock, listed = 0, 0, threading.Lock(), my_data._render_access_log

        def counting(*asked: Any) -> Any:
            nonlocal busy, most
            with lock:
                busy += 1
                most = max(most, busy)
            time.sleep(0.01)
            with lock:
                busy -= 1
            return listed(*asked)

        monkeypatch.setattr(my_data, "_render_access_log", counting)
        async with Browsers(pair, monkeypatch).sign_in(ADA) as browser:
            await asyncio.gather(*(is_signed_in(browser) for _ in range(20)))
        assert most == ANONYMOUS_THREADS_MAX

    run(tmp_path, scenario)


def test_log_is_not_complete_before_the_first_index(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        unused = await fetch_access_log(pair, id_tokens.token(ADA))
        assert unused.is_incomplete and unused.cutoff_ms is None

        (await pair.exchange({"id_number": ADA})).close()
        log = await fetch_access_log(pair, id_tokens.token(ADA))
        assert log.is_incomplete and log.cutoff_ms is None and not log.entries
        assert [each.missing and each.missing.code for each in log.providers] == ["index-pending"]

    run(tmp_path, scenario)
