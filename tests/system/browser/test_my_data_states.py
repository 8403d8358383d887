"""In every state, a phone's first screen of My data has the person, one status and the entries.

Real nodes supply the pages and proofs. A state that would need a fault or months of waiting is
made by changing the access log that the portal has fetched.
"""

import re
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple
from unittest.mock import AsyncMock

import httpx2
import lxml.html
import pytest
from support import consents, id_tokens
from support.node_pair import PURPOSE, Pair, catch_up, create_grant, exchange_for_case, run
from support.residents import ADA, BEN, CLEO
from support.subject_portal import Browsers, enable_portal
from support.usage_indexes import EVERY_SECOND, publish_index, wait_for_recount

from contracts.calendars import DAY_MS
from node.gateway.exchange.consumer.client import DataRequest
from node.privacy.oidc import issuer_keys
from node.privacy.usage_index import indexer
from node.web.console.app import MEDIA_TYPES
from node.web.console.static_files import STATIC_FILES
from node.web.console.subject_sessions import StoredPeriod
from node.web.console.views.my_data_consents import ConsentsSection
from node.web.handlers.my_data_failures import explain_failure
from node.web.handlers.schemas.my_data import AccessLogView, InterruptedView, UncoveredDataset
from system.browser.helpers import (
    expect,
    find_accessibility_violations,
    find_phone_problems,
    find_time_problems,
    find_untranslated,
)
from system.browser.portal import STATUS

if TYPE_CHECKING:
    from playwright.sync_api import Browser, Page, Route

pytestmark = pytest.mark.slow

ORIGIN = "http://localhost"
PHONE = {"width": 390, "height": 844}
HEADER_ROW_PX = 54
LANGUAGES = ("en", "zh-Hans")
JARGON = re.compile(r"cover|index|period|proven|ledger|UTC|\d:\d\d:\d\d", re.IGNORECASE)
NIGHTS = 90
COLOURS = {"failed": "stop", "violations": "stop", "complete": "seal", "unchecked": "edge"}
"""The style sheet's colour for each status. All others are warnings, as on /verify."""
USER_CONTENT = (
    "allocation of social housing, date of birth, number in the registry, "
    "whether the residence is current"
)

type Change = Callable[[AccessLogView], None]


def add_nights(log: AccessLogView) -> None:
    """Add a nightly check, which failed once."""
    newest = next(each for each in log.entries if each.kind == "exchange")
    for night in range(NIGHTS + 1):
        changes = {
            "proven": False,
            "description": "nightly check",
            "time_ms": newest.time_ms + 1 - night * DAY_MS,
            "outcome": "failed" if night == 1 else "received",
        }
        log.recent.entries.append(newest.model_copy(update=changes))


def add_recent(log: AccessLogView) -> None:
    newest = next(each for each in log.entries if each.kind == "exchange")
    changes = {"proven": False, "time_ms": newest.time_ms + 60_000}
    log.recent.entries.append(newest.model_copy(update=changes))


def add_form(log: AccessLogView) -> None:
    """Add a form that read two registers twice, and then sent data."""
    newest = next(each for each in log.entries if each.kind == "exchange")
    form = {"proven": False, "description": "", "time_ms": newest.time_ms + 1}
    write = {"mode": "write", "time_ms": newest.time_ms + 2}
    for changes in (*[{}, {"dataset": "access-log", "fields": []}] * 2, write):
        log.recent.entries.append(newest.model_copy(update=form | changes))


def take_down(log: AccessLogView) -> None:
    log.providers[0].missing = explain_failure("provider-unavailable", "")
    log.providers[0].index, log.is_incomplete = None, True


def add_dispute(log: AccessLogView) -> None:
    assert log.providers[0].index is not None
    log.providers[0].index.disputed_by, log.is_incomplete = ["service-desk"], True


def lose_recent(log: AccessLogView) -> None:
    log.recent.missing = ["registry"]


def add_uncovered(log: AccessLogView) -> None:
    titles = {"provider_title": "", "dataset_title": ""}
    log.uncovered = [
        UncoveredDataset(provider="registry", dataset="residents", coverage="none", **titles)
    ]


def interrupt(log: AccessLogView) -> None:
    time_ms = log.period.start_ms
    log.providers[0].interrupted = InterruptedView(
        count=1, from_ms=time_ms, until_ms=time_ms, consumers=["service-desk"]
    )


def expire(log: AccessLogView) -> None:
    log.period.is_partly_expired = True


def truncate(log: AccessLogView) -> None:
    log.has_more = True


def hide_entries(log: AccessLogView) -> None:
    log.entries = []


class State(NamedTuple):
    """A state of the page.

    Attributes:
        status: The ID of the one status that must be visible.
        source: The sign-in whose log is shown.
        reason: Text that one tap must reveal.
        may_deny: Whether the page may say that there was no access.
    """

    status: str
    source: str = "ada"
    changes: tuple[Change, ...] = ()
    reason: str = "Your browser has compared"
    may_deny: bool = False
    has_script: bool = True
    is_violated: bool = False


STATES = {
    "too new": State("too-new", "new", reason="accesses may be missing"),
    "not cross-checked": State("valid", "unconfirmed", reason="has yet to confirm"),
    "complete": State("complete"),
    "recent entries": State("complete", changes=(add_recent,), reason="are not checked"),
    "nightly check": State("complete", changes=(add_nights,)),
    "form": State("complete", changes=(add_form,)),
    "representative": State("complete", "parent"),
    "consents": State("complete", "ben"),
    "copies": State("complete", "copied", reason="at the end of the list"),
    "no entries": State("complete", "cleo", may_deny=True),
    "uncovered": State("limited", changes=(add_uncovered,), reason="Not in this log"),
    "no entries, uncovered": State("limited", "cleo", (add_uncovered,)),
    "no entries, interrupted": State("limited", "cleo", (interrupt,), "cannot tell whom"),
    "no entries, expired": State("limited", "cleo", (expire,), "may have been deleted"),
    "truncated": State("truncated", changes=(truncate, add_uncovered), reason="latest 1,000"),
    "no entries, truncated": State("truncated", "cleo", (truncate,), "latest 1,000"),
    "disputed": State("incomplete", changes=(add_dispute, truncate), reason="different result"),
    "department down": State("incomplete", changes=(take_down,), reason="did not respond"),
    "no entries, department down": State("incomplete", "cleo", (take_down,)),
    "no entries, recent gap": State("recent-gaps", "cleo", (lose_recent,), "Recent accesses"),
    "no script": State("unchecked", reason="needs JavaScript", has_script=False),
    "no script, gap": State("incomplete", "cleo", (take_down,), "JavaScript", has_script=False),
    "violation": State("violations", "ben", (take_down,), "violation", is_violated=True),
    "failed": State("failed", changes=(hide_entries,), reason="have been altered"),
    "failed, gap": State("failed", changes=(hide_entries, take_down), reason="did not respond"),
}

type Files = dict[str, str]
"""The responses of one visit, by path."""


async def record_visit(client: httpx2.AsyncClient, state: State, language: str) -> Files:
    to_view = StoredPeriod.to_view

    def change(stored: StoredPeriod) -> AccessLogView:
        log = to_view(stored)
        for each in state.changes:
            each(log)
        return log

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(StoredPeriod, "to_view", change)
        if state.is_violated:
            patch.setattr(ConsentsSection, "find_violations", lambda *_: {0: 1})
        page = await client.get("/my-data", headers={"Accept-Language": language})
        files = {"/my-data": page.text}
        if add_form in state.changes:
            link = lxml.html.fromstring(page.text).xpath("//*[@class='who']//@href")[0]
            files[link] = (await client.get(link, headers={"Accept-Language": language})).text
    [proof] = lxml.html.fromstring(page.text).xpath("//@data-list")
    paths = (proof, "/verify/genesis.json", "/verify/voters.json")
    return files | {path: (await client.get(path)).text for path in paths}


@pytest.fixture(scope="module")
def visits(tmp_path_factory: pytest.TempPathFactory) -> dict[tuple[str, str], Files]:
    """The responses in each state and language."""
    recorded: dict[tuple[str, str], Files] = {}

    async def record(pair: Pair, source: str, number: str, **claims: Any) -> None:
        async with Browsers(pair, patch).sign_in(number, **claims) as client:
            for name, state in STATES.items():
                for language in LANGUAGES if state.source == source else ():
                    recorded[name, language] = await record_visit(client, state, language)

    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        other = await create_grant(pair, description="allocation of social housing")
        consented = await create_grant(pair, legal_basis="dpv:Consent", modes=("lookup",))
        await consents.give(pair.consumer, consented, BEN)
        await catch_up(pair)
        for person, grant_id in ((ADA, b""), (ADA, other), (ADA, other), (BEN, consented)):
            await exchange_for_case(pair, person, case="C-1", by=grant_id)
        await record(pair, "new", ADA)
        await publish_index(pair)
        await record(pair, "unconfirmed", ADA)
        await wait_for_recount(pair)
        for source, number in (("ada", ADA), ("ben", BEN), ("cleo", CLEO)):
            await record(pair, source, number)
        await record(pair, "parent", BEN, represents={"number": ADA, "until": int(time.time()) * 2})
        export = DataRequest(other, PURPOSE, "copy", {"all": True}, None, "tester")
        (await pair.consumer.consumer.exchange(export, timeout_s=10.0)).close()
        await publish_index(pair)
        await wait_for_recount(pair)
        await record(pair, "copied", ADA)

    with pytest.MonkeyPatch.context() as patch, ThreadPoolExecutor() as pool:
        patch.setattr(indexer, "POLL_INTERVAL_S", 3_600.0)
        keys = id_tokens.public_keys(*id_tokens.KEYS.values())
        patch.setattr(issuer_keys, "fetch_keys", AsyncMock(return_value=keys))
        folder = tmp_path_factory.mktemp("states")
        pool.submit(run, folder, scenario, settings=EVERY_SECOND, timeout_s=300).result()
    return recorded


@contextmanager
def open_page(browser: Browser, files: Files, *, has_script: bool = True) -> Iterator[Page]:
    """Open a recorded visit on a phone, and wait for the browser's check."""

    def replay(route: Route) -> None:
        path = route.request.url.removeprefix(ORIGIN)
        if path.startswith("/console/static/"):
            body = STATIC_FILES[Path(path).name].read_bytes()
            route.fulfill(body=body, content_type=MEDIA_TYPES[Path(path).suffix])
        else:  # a request that was not recorded asks whether the session is still open
            route.fulfill(body=files.get(path, "true"), content_type="text/html")

    options: dict[str, Any] = {"viewport": PHONE, "java_script_enabled": has_script}
    with browser.new_context(base_url=ORIGIN, **options) as context:
        context.route("**/*", replay)
        page = context.new_page()
        page.goto("/my-data")
        if has_script:
            page.locator("#check[data-result]:not([data-result=checking])").wait_for()
        yield page


def has_colour(page: Page, status: str) -> bool:
    return page.locator("#check").evaluate(
        """(box, name) => {
            const sample = document.body.appendChild(document.createElement("i"));
            sample.style.color = `var(--${name})`;
            return getComputedStyle(box).borderLeftColor === getComputedStyle(sample).color;
        }""",
        COLOURS.get(status, "due"),
    )


@pytest.mark.parametrize("language", LANGUAGES)
@pytest.mark.parametrize("name", STATES)
def test_first_screen_has_the_person_one_status_and_the_first_entries(
    browser: Browser, visits: dict[tuple[str, str], Files], name: str, language: str
) -> None:
    state = STATES[name]
    with open_page(browser, visits[name, language], has_script=state.has_script) as page:
        status, lines = page.locator(STATUS), page.locator(".accesses > li")
        assert [each.get_attribute("id") for each in status.all()] == [state.status]
        assert has_colour(page, state.status)
        assert not JARGON.search(status.inner_text())
        answers = lines.all()[:2] or [page.locator(".empty:visible")]
        for part in (page.locator("#searched"), status, *answers):
            box = part.bounding_box()
            assert box is not None and box["y"] + box["height"] <= PHONE["height"]
        header = page.locator("header").bounding_box()
        assert header is not None and header["height"] <= HEADER_ROW_PX
        assert page.locator("main details[open], .unverified").count() == 0

        page.locator("#reasons summary").click()
        if language == "en":
            assert state.reason in page.locator("#reasons").inner_text()
            assert ("report no" in page.locator("main").inner_text()) == state.may_deny
        else:
            assert find_untranslated(page, USER_CONTENT) == []


@pytest.mark.parametrize("proof", ["blocked", "edited"])
def test_failed_check_is_red_and_marks_every_line(
    browser: Browser, visits: dict[tuple[str, str], Files], proof: str
) -> None:
    files = visits["copies", "en"]
    [log] = (text for path, text in files.items() if "list.json" in path)
    edited = re.sub('(?<="grant_id": ")[0-9a-f]{8}', "0" * 8, log, count=1)
    assert edited != log
    with open_page(browser, files) as page:
        marks = page.locator(".accesses .tag:visible", has_text="Not verified")
        expect(marks).to_have_count(0)
        page.route(
            "**/list.json*",
            lambda route: route.abort() if proof == "blocked" else route.fulfill(body=edited),
        )
        page.reload()
        expect(page.locator("#failed")).to_be_visible()
        assert has_colour(page, "failed")
        expect(marks).to_have_count(page.locator(".accesses > li").count())
        assert find_accessibility_violations(page) == []


@pytest.mark.parametrize("name", ["complete", "copies", "uncovered", "violation", "failed"])
def test_opened_page_is_accessible(
    browser: Browser, visits: dict[tuple[str, str], Files], name: str
) -> None:
    with open_page(browser, visits[name, "en"]) as page:
        page.evaluate("dispatchEvent(new Event('beforeprint'))")
        assert page.locator("details:not([open], #periods)").count() == 0
        assert find_accessibility_violations(page) == []
        assert find_phone_problems(page) + find_time_problems(page) == []


def test_explanations_are_printed_without_a_script(
    browser: Browser, visits: dict[tuple[str, str], Files]
) -> None:
    with open_page(browser, visits["complete", "en"], has_script=False) as page:
        page.emulate_media(media="print")
        text = page.locator("main").inner_text()
        assert "needs JavaScript" in text and "Sources of this log" in text


def test_nightly_check_is_one_line_and_its_exception_another(
    browser: Browser, visits: dict[tuple[str, str], Files]
) -> None:
    with open_page(browser, visits["nightly check", "en"]) as page:
        nightly, failed = page.locator(".accesses > li", has_text="nightly check").all()
        expect(page.locator(".accesses > li").first).to_contain_text(f"{NIGHTS} times since")
        expect(failed.locator(".marks")).to_contain_text("Reported as failed")
        expect(nightly.locator("a:visible")).to_have_count(0)
        nightly.locator("summary").click()
        expect(nightly.locator("a:visible")).to_have_count(NIGHTS)


def test_form_counts_by_register_and_its_write_names_the_service(
    browser: Browser, visits: dict[tuple[str, str], Files]
) -> None:
    with open_page(browser, visits["form", "en"]) as page:
        write, reads = page.locator(".accesses > li").all_inner_texts()[:2]
        page.locator(".who a").first.click()
        details = page.locator("main:has(.crumb + h1:has-text('Access details'))").inner_text()
        assert [
            "2 registers, each up to 2 times" in reads,
            "Residents: " in write,
            "is not recorded here" in details,
        ] == [True, True, True]


def test_only_the_entry_without_a_proof_is_marked(
    browser: Browser, visits: dict[tuple[str, str], Files]
) -> None:
    with open_page(browser, visits["recent entries", "en"]) as page:
        expect(page.locator(".accesses .tag:visible")).to_have_text(["1 not yet proven"])
        page.locator(".accesses summary").click()
        marks = [each.locator(".tag").count() for each in page.locator(".accesses li li").all()]
        assert marks == [1, 0, 0]
        expect(page.locator("#not-in-file")).to_be_visible()
    with open_page(browser, visits["complete", "en"]) as page:
        expect(page.locator(".accesses .tag:visible, #not-in-file")).to_have_count(0)
