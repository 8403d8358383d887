"""/verify shows an access log like My data, under a verdict that is green only if it is complete.

The browser gets the recorded responses of nodes that run in this process.
"""

import json
import re
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from html import unescape
from pathlib import Path
from typing import TYPE_CHECKING
from unittest.mock import AsyncMock

import httpx2
import pytest
from support import consents, id_tokens
from support.access_logs import UNTIL_MS, PatientRegister
from support.node_pair import PURPOSE, Pair, catch_up, create_grant, exchange_for_case, run
from support.residents import ADA
from support.subject_portal import Browsers, enable_portal
from support.usage_indexes import EVERY_SECOND, publish_index, wait_for_recount

from audit.proofs.build import Prover
from contracts.calendars import DAY_MS
from contracts.row_filters import RowCondition
from node.gateway.exchange.consumer.client import DataRequest
from node.privacy.oidc import issuer_keys
from node.privacy.usage_index import indexer
from node.web.console.app import MEDIA_TYPES
from node.web.console.static_files import STATIC_FILES
from system.browser.helpers import (
    expect,
    find_accessibility_violations,
    find_phone_problems,
    find_time_problems,
    find_untranslated,
    select_proof,
)

if TYPE_CHECKING:
    from playwright.sync_api import Browser, Page, Route

pytestmark = pytest.mark.slow

LANGUAGES = ("en", "zh-Hans")
PHONE = {"width": 390, "height": 844}
LOG, LABELS, CONSENT = "/my-data/list.json", "/verify/labels.json", "proof.json"
GENESIS, VOTERS = "/verify/genesis.json", "/verify/voters.json"
MARKUP = "<b>a</b> {times} “check”"
USER_CONTENT = "date of birth, number in the registry, whether the residence is current"

type Responses = dict[str, bytes]


async def record_visit(client: httpx2.AsyncClient, language: str) -> Responses:
    client.headers["Accept-Language"] = language
    page = await client.get("/my-data")
    log = await client.get(unescape(re.findall('data-list="([^"]+)"', page.text)[0]))
    grants = ",".join(each["grant_id"] for each in log.json()["statement"]["grants"])
    urls = (f"{LABELS}?grants={grants}", "/verify", "/verify/offline", GENESIS, VOTERS)
    responses = [page, log, *[await client.get(url) for url in urls]]
    consent = await client.get(
        unescape(re.findall(r'href="([^"]+/proof\.json[^"]+)', page.text)[0])
    )
    recorded = {each.url.path: each.raise_for_status().content for each in responses}
    return recorded | {CONSENT: consent.raise_for_status().content}


@pytest.fixture(scope="module")
def visits(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Responses]:
    """In each language, a log with repeated, folded and single lookups, a search and a copy."""
    recorded = {}

    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        nightly = await create_grant(pair, description="nightly check", fields=("name",))
        folded = await create_grant(pair, description=MARKUP, disclosure="folded")
        consented = await create_grant(pair, legal_basis="dpv:Consent", modes=("lookup",))
        await consents.give(pair.consumer, consented, ADA)
        await catch_up(pair)
        for query in ({"all": True}, {"where": {"name": "Ada Example"}}):
            request = DataRequest(nightly, PURPOSE, "C-0", query, None, "tester")
            (await pair.consumer.consumer.exchange(request, timeout_s=10.0)).close()
        for grant_id in (nightly, folded, folded, nightly, b"", nightly):
            await exchange_for_case(pair, ADA, case="C-1", by=grant_id)
        await publish_index(pair)
        await wait_for_recount(pair)
        async with Browsers(pair, patch).sign_in(ADA) as client:
            for language in LANGUAGES:
                recorded[language] = await record_visit(client, language)

    with pytest.MonkeyPatch.context() as patch, ThreadPoolExecutor() as pool:
        patch.setattr(indexer, "POLL_INTERVAL_S", 3_600.0)
        keys = id_tokens.public_keys(*id_tokens.KEYS.values())
        patch.setattr(issuer_keys, "fetch_keys", AsyncMock(return_value=keys))
        folder = tmp_path_factory.mktemp("verify")
        pool.submit(run, folder, scenario, settings=EVERY_SECOND, timeout_s=300).result()
    return recorded


@contextmanager
def open_phone(browser: Browser, responses: Responses) -> Iterator[Page]:
    def replay(route: Route) -> None:
        path = httpx2.URL(route.request.url).path
        if path.startswith("/console/static/"):
            body = STATIC_FILES[Path(path).name].read_bytes()
            route.fulfill(body=body, content_type=MEDIA_TYPES[Path(path).suffix])
        else:  # a request that was not recorded asks whether the session is still open
            route.fulfill(body=responses.get(path, b"true"), content_type="text/html")

    with browser.new_context(base_url="http://localhost", viewport=PHONE) as context:
        context.route("http://localhost/**", replay)
        yield context.new_page()


def choose(page: Page, content: bytes, name: str = "log.json") -> None:
    select_proof(page, {"name": name, "mimeType": "application/json", "buffer": content})


def expect_verdict(page: Page, tone: str, name: str = "log.json") -> None:
    expect(page.locator("#result .file")).to_contain_text(name)
    expect(page.locator("#result .verdict")).to_contain_class(tone)
    expect(page.locator("#result h2")).to_be_focused()
    expect(page.locator("#result h2")).to_be_in_viewport(ratio=1)


def open_details(page: Page) -> None:
    page.evaluate("document.querySelectorAll('details').forEach((each) => { each.open = true; })")


def read_lines(page: Page) -> list[str]:
    open_details(page)
    lines = page.locator("#searched b, .accesses > li").all_inner_texts()
    return [re.sub(r"\s|[\u2066-\u2069]", "", each) for each in lines]


@pytest.mark.parametrize("language", LANGUAGES)
def test_both_pages_show_the_same_lines(
    browser: Browser, visits: dict[str, Responses], language: str
) -> None:
    with open_phone(browser, visits[language]) as page:
        page.goto("/my-data")
        lines = read_lines(page)
        assert len(lines) == 6
        page.goto("/verify")
        choose(page, visits[language][LOG])
        expect_verdict(page, "good")
        for part in ("#searched", ".accesses > li:nth-child(2)"):
            expect(page.locator(part)).to_be_in_viewport(ratio=1)
        assert read_lines(page) == lines
        fields = page.locator(".accesses .fields span").first.inner_text().lstrip(":： ")
        assert fields in page.locator("#notices").inner_text()
        assert not re.search(r"共\d+ 次", page.locator(".accesses").inner_text())
        assert find_accessibility_violations(page) == []
        assert find_phone_problems(page) + find_time_problems(page) == []
        assert language == "en" or find_untranslated(page, USER_CONTENT) == []


def test_offline_page_lists_the_log_under_the_names_in_the_file(
    browser: Browser, visits: dict[str, Responses], tmp_path: Path
) -> None:
    copy = tmp_path / "verify.html"
    copy.write_bytes(visits["en"]["/verify/offline"])
    with open_phone(browser, {}) as page:
        page.goto(copy.as_uri())
        choose(page, visits["en"][LOG])
        expect_verdict(page, "good")
        expect(page.locator(".accesses .fields").first).to_have_text("Residents: id number, name")
        expect(page.locator(".period")).to_contain_text("may not be in this file")


def test_verdict_comes_into_view_after_every_file(
    browser: Browser, visits: dict[str, Responses]
) -> None:
    log = visits["en"][LOG]
    with open_phone(browser, visits["en"] | {LABELS: b"an error page"}) as page:
        page.goto("/verify")
        for name, content, tone in (
            ("log.json", log, "good"),
            ("photo.jpg", b"\xff\xd8\xff", "bad"),
            ("empty.json", b"", "bad"),
            ("again.json", log, "good"),
            ("cut.json", log[:-100], "bad"),
        ):
            page.locator("footer").scroll_into_view_if_needed()
            choose(page, content, name)
            expect_verdict(page, tone, name)
        dropped = page.evaluate_handle(
            """(text) => {
                const transfer = new DataTransfer();
                transfer.items.add(new File([text], "dropped.json"));
                return transfer;
            }""",
            log.decode(),
        )
        page.locator("footer").dispatch_event("drop", {"dataTransfer": dropped})
        expect_verdict(page, "good", "dropped.json")


@pytest.mark.parametrize("language", LANGUAGES)
def test_consent_is_in_plain_words_and_stays_in_the_browser(
    browser: Browser, visits: dict[str, Responses], language: str
) -> None:
    with open_phone(browser, visits[language]) as page:
        page.goto("/verify")
        requests: list[str] = []
        page.on("request", lambda request: requests.append(request.url))
        choose(page, visits[language][CONSENT])
        expect_verdict(page, "good")
        text = page.locator("#result").inner_text()
        assert "Residents" in text and not re.search("_|ledger|grant|账本", text)
        assert not [url for url in requests if LABELS in url]
        assert find_phone_problems(page) + find_time_problems(page) == []


def test_reformatted_and_large_files_get_true_reasons(
    browser: Browser, visits: dict[str, Responses], tmp_path: Path
) -> None:
    with (large := tmp_path / "large.json").open("wb") as file:
        file.truncate(64 * 1024 * 1024 + 1)
    with open_phone(browser, visits["en"]) as page:
        page.goto("/verify")
        choose(page, json.dumps(json.loads(visits["en"][LOG])).encode())
        expect_verdict(page, "bad")
        texts = [page.locator("#result").inner_text()]
        page.locator("#file").set_input_files(large)
        expect(page.locator("#result .file")).to_contain_text(large.name)
        texts.append(page.locator("#result").inner_text())
        assert ["in an editor" in texts[0], "larger than 64 MB" in texts[1]] == [True, True]
        expect_verdict(page, "warning", large.name)


def test_lines_count_by_register_and_name_the_service(
    browser: Browser, visits: dict[str, Responses]
) -> None:
    register = PatientRegister()
    register.publish_pupils()
    pupils = register.add_grant(dataset="pupils", fields=("parent",), description="a form")
    register.exchange(pupils, {"ADA": ("parent",)})
    register.exchange(register.add_grant(description="a form"), {"ADA": ("name",)})
    log, genesis = call_service(register, b""), register.branch.genesis
    trust = {GENESIS: genesis.to_json(), VOTERS: Prover(genesis, register.branch).voters()}
    with open_phone(browser, visits["en"] | trust) as page:
        page.goto("/verify")
        choose(page, log)
        expect_verdict(page, "warning")
        text = page.locator(".accesses").inner_text()
        assert ["2 registers, each once" in text, "Persons: move" in text] == [True, True]


def test_notice_states_the_row_filter_of_its_grant(
    browser: Browser, visits: dict[str, Responses]
) -> None:
    register = PatientRegister()
    condition = RowCondition("name", "in", ("Ada", "Ben"))
    grant_id = register.add_grant(modes=("search",), row_filter=(condition,))
    register.exchange(grant_id, {"ADA": ("name",)}, "search")
    log, genesis = prove(register), register.branch.genesis
    trust = {GENESIS: genesis.to_json(), VOTERS: Prover(genesis, register.branch).voters()}
    with open_phone(browser, visits["en"] | trust) as page:
        page.goto("/verify")
        choose(page, log)
        expect_verdict(page, "good")
        expect(page.locator("#notices")).to_contain_text("name is one of “Ada”, “Ben”")


def prove(register: PatientRegister, *, confirmed: bool = True) -> bytes:
    register.publish_index(confirmed=confirmed)
    return register.prove(register.build_log("ADA"))


def omit_department(register: PatientRegister, _: bytes) -> bytes:
    register.publish_index()
    return register.prove(None)


def lose_receipt(register: PatientRegister, grant_id: bytes) -> bytes:
    register.exchange(grant_id, {"BEN": ("name",)}, opened=False)
    return prove(register)


def use_other_numbers(register: PatientRegister, _: bytes) -> bytes:
    register.publish_pupils()
    pupils = register.add_grant(dataset="pupils", fields=("parent", "pupil"))
    register.exchange(pupils, {"BEN": ("pupil",)})
    return prove(register)


def call_service(register: PatientRegister, _: bytes) -> bytes:
    register.exchange(register.add_service_grant(), {"ADA": ("move",)}, "write")
    return prove(register)


def expire_grant(register: PatientRegister, grant_id: bytes) -> bytes:
    register.exchange(register.add_grant(), {"BEN": ("name",)})
    register.publish_index()
    register.expire(grant_id)
    return register.prove(register.build_log("ADA"))


def await_first_index(register: PatientRegister, _: bytes) -> bytes:
    register.advance(UNTIL_MS)
    return register.prove(None)


def miss_update(register: PatientRegister, _: bytes) -> bytes:
    register.publish_index()
    register.advance(register.end_ms + DAY_MS)
    return register.prove(register.build_log("ADA"))


INCOMPLETE: dict[str, Callable[[PatientRegister, bytes], bytes]] = {
    "are missing": omit_department,
    "cannot attribute to a person: 1": lose_receipt,
    "use other numbers: Pupils": use_other_numbers,
    "Other calls may have concerned you": call_service,
    "may have been deleted": expire_grant,
    "is not up to date": miss_update,
    "has yet to confirm": lambda register, _: prove(register, confirmed=False),
    "is proven yet": await_first_index,
}
"""Ways in which a log can be incomplete, by the reason that the page must give."""


def test_incomplete_log_is_never_green(browser: Browser, visits: dict[str, Responses]) -> None:
    responses = visits["en"] | {LABELS: json.dumps([]).encode()}
    with open_phone(browser, responses) as page:
        page.goto("/verify")
        for reason, build in {"": lambda register, _: prove(register), **INCOMPLETE}.items():
            register = PatientRegister()
            grant_id = register.add_grant()
            register.exchange(grant_id, {"ADA": ("name",)})
            log, genesis = build(register, grant_id), register.branch.genesis
            responses[GENESIS] = genesis.to_json()
            responses[VOTERS] = Prover(genesis, register.branch).voters()
            choose(page, log, f"{reason}.json")
            expect_verdict(page, "warning" if reason else "good", f"{reason}.json")
            expect(page.locator(".verdict details")).to_contain_text(reason)
            expect(page.locator(".verdict details")).to_contain_text("that hold the data recorded")
            assert page.locator("#result svg").count() == (not reason)
            assert "report no access" not in page.locator("#result").inner_text()
