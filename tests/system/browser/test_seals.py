"""Whatever is edited in a node's store fails a page's seal, or is marked as unverified."""

import asyncio
import json
import re
from collections.abc import Coroutine, Iterator
from concurrent.futures import Future, ThreadPoolExecutor, as_completed
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any
from unittest.mock import AsyncMock

import lxml.html
import msgspec
import pytest
from msgspec.structs import replace
from support import id_tokens
from support.console_client import ConsoleClient, console_session
from support.grant_variants import FIELD_PATHS, build_full_request, build_variants
from support.grants import grant_seen_by
from support.node_pair import PURPOSE, Pair, catch_up, create_grant, exchange_for_case, run
from support.paths import PROJECT
from support.subject_portal import Browsers, enable_portal
from support.usage_indexes import EVERY_SECOND, publish_index

from contracts.governance import Propose
from contracts.grants import GrantAmend, GrantApprove, PartialApproval
from contracts.membership import AddIssuer
from contracts.row_filters import RowCondition
from contracts.state import grant_events_list, grant_key
from ledger import store_keys
from ledger.codec import encode
from node.admin.dev import _submit
from node.gateway.exchange.consumer.client import DataRequest
from node.privacy.oidc import issuer_keys
from node.privacy.usage_index import indexer
from node.replication.storage.leveldb import Snapshot
from system.browser.helpers import expect
from system.browser.portal import STATUS

if TYPE_CHECKING:
    from playwright.sync_api import Browser, Page, Route

pytestmark = pytest.mark.slow

ORIGIN = "http://localhost"
RECORDS = "/console/ledger/records/"

PAGES = {
    "request": ("ledger_record.html", RECORDS + "{grant}", b"fraud checks"),
    "approval": ("ledger_record.html", RECORDS + "{approval}", b"fraud checks"),
    "amendment": ("ledger_record.html", RECORDS + "{amendment3}", b"third version"),
    "partial approval": ("ledger_record.html", RECORDS + "{approval3}", b"third version"),
    "proposal": ("ledger_record.html", RECORDS + "{proposal}", b"as agreed"),
    "grant": ("grant_request.html", "/console/requests/{grant}", b"third version"),
    "history": ("grant_request.html", "/console/requests/{grant}", b"second version"),
    "dataset": ("dataset.html", "/console/catalogue/registry/residents", b"third version"),
    "exchanges": ("exchange_macros.html", "/console/exchanges?grant={grant}", b"Development"),
    "exchange": ("exchange.html", "/console/exchange", b"Development"),
}
"""Each page with a seal: its template, its path, and text in one of its sources."""


@dataclass
class Site:
    """The consumer's console, which runs in another thread.

    Attributes:
        edits: Bytes to replace in every value that pages and proofs read from the store.
    """

    pair: Pair
    visit: ConsoleClient
    loop: asyncio.AbstractEventLoop
    ids: dict[str, bytes]
    edits: dict[bytes, bytes] = field(default_factory=dict)

    def get(self, path: str) -> Any:
        form = {"search": "C-1"} if path == "/console/exchange" else {}
        request = self.visit(path, **form)
        assert isinstance(request, Coroutine)
        return asyncio.run_coroutine_threadsafe(request, self.loop).result()

    def serve(self, route: Route) -> None:
        response = self.get(route.request.url.removeprefix(ORIGIN))
        content_type = response.headers["content-type"]
        route.fulfill(status=response.status_code, content_type=content_type, body=response.content)

    def path(self, name: str) -> str:
        return PAGES[name][1].format(**{key: value.hex() for key, value in self.ids.items()})

    def read(self, key: bytes) -> bytes:
        value = self.pair.consumer.node.store.get(key)
        assert value is not None
        return value


async def build_history(pair: Pair) -> dict[str, bytes]:
    """Create a used grant with two partly approved amendments, and a proposal."""
    grant_id = await create_grant(pair, description="fraud checks")
    await catch_up(pair)
    await exchange_for_case(pair, "SYN-0001", case="C-1", by=grant_id)
    events = pair.consumer.node.view().listed_records(grant_events_list(grant_id))
    [approval] = [each for each in events if each.header.kind == "grant.approve"]
    ids = {"grant": grant_id, "approval": approval.record_id}
    terms = grant_seen_by(pair.consumer, grant_id).request
    limits = replace(terms.limits, size_bytes_max=2**53 + 1)
    terms = replace(
        terms,
        modes=("lookup", "search"),
        limits=limits,
        row_filter=(RowCondition("name", "=", ("Ada",)),),
    )
    part = PartialApproval(("id_number", "name"), terms.valid_until_ms, limits, False)
    for version, text in ((2, "second version"), (3, "third version")):
        amend = GrantAmend(grant_id, replace(terms, description=text))
        approve = GrantApprove(grant_id, version, part)
        ids[f"amendment{version}"] = await _submit(pair.consumer, "grant.amend", amend, None)
        ids[f"approval{version}"] = await _submit(pair.provider, "grant.approve", approve, None)
    propose = Propose(AddIssuer("registry", id_tokens.issuer()), "as agreed")
    ids["proposal"] = await _submit(pair.provider, "consortium.propose", propose, None)
    await catch_up(pair)
    return ids


@pytest.fixture(scope="module")
def site(browser: Browser, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    ready: Future[Any] = Future()
    finished: Future[None] = Future()

    async def scenario(pair: Pair) -> None:
        ids = await build_history(pair)
        async with console_session(pair.consumer, "steward") as visit:
            ready.set_result(Site(pair, visit, asyncio.get_running_loop(), ids))
            await asyncio.wrap_future(finished)

    with ThreadPoolExecutor() as pool:
        folder = tmp_path_factory.mktemp("seals")
        nodes = pool.submit(run, folder, scenario, timeout_s=600)
        yield next(as_completed([ready, nodes])).result()
        finished.set_result(None)


@pytest.fixture(autouse=True)
def edited_store(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    site.edits = {}

    def edit(value: bytes | None) -> bytes | None:
        for old, new in site.edits.items():
            value = value and value.replace(old, new)
        return value

    get = Snapshot.get
    monkeypatch.setattr(Snapshot, "get", lambda self, key: edit(get(self, key)))


@pytest.fixture
def page(browser: Browser, site: Site) -> Iterator[Page]:
    """A window in which every seal is in view."""
    with browser.new_context(base_url=ORIGIN, viewport={"width": 1100, "height": 4000}) as context:
        context.route("**/*", site.serve)
        yield context.new_page()


def read_states(page: Page) -> list[str]:
    page.locator("details:has(.seal)").evaluate_all("all => all.forEach(each => each.open = true)")
    page.wait_for_function("!document.querySelector('button[data-proof]:not([data-state])')")
    return list(
        page.locator("button[data-proof]").evaluate_all("all => all.map(e => e.dataset.state)")
    )


def expect_failure(page: Page) -> None:
    expect(page.get_by_text("Verification failed").first).to_be_visible()
    read_states(page)
    assert not re.search("JavaScript|Verifying", page.locator("main").inner_text())


def test_every_template_with_a_seal_is_covered() -> None:
    sealed = {
        path.name
        for path in (PROJECT / "node/web/console/templates").iterdir()
        if re.search("proof_seal|sealed_frame|data-proof", path.read_text(encoding="utf-8"))
    }
    assert sealed == {"seal.html", *(template for template, _, _ in PAGES.values())}


@pytest.mark.parametrize("name", PAGES)
def test_page_is_verified_until_its_source_is_edited(site: Site, page: Page, name: str) -> None:
    page.goto(site.path(name))
    assert set(read_states(page)) == {"valid"}
    text = PAGES[name][2]
    site.edits = {text: text.upper()}
    page.reload()
    expect_failure(page)
    expect(page.get_by_role("alert")).to_contain_text("Do not rely on this page")


def edit_each_term(site: Site, name: str) -> Iterator[dict[bytes, bytes]]:
    """Yield the edit of each term: in the grant's state, or else in its last amendment."""
    grant = grant_seen_by(site.pair.consumer, site.ids["grant"])
    record = site.pair.consumer.node.view().find_record(site.ids["amendment3"])
    assert record is not None
    terms = grant.request if name == "grant" else record.body.request
    variants = build_variants(build_full_request(terms.valid_from_ms))
    for path in FIELD_PATHS:
        term = path.partition(".")[0]
        value = not terms.onward if term == "onward" else getattr(variants[path], term)
        old, new = encode(terms), encode(replace(terms, **{term: value}))
        if old == new:
            new = encode(replace(terms, modes=("export",)))
        if name == "grant":
            state = site.read(store_keys.state_key(grant_key(grant.grant_id)))
            yield {state: state.replace(old, new)}
        else:
            tag, header, signature = msgspec.msgpack.decode(record.signed.leaf_bytes)
            leaf = msgspec.msgpack.encode([tag, header.replace(old, new), signature])
            yield {record.signed.leaf_bytes: leaf}


@pytest.mark.parametrize("name", ["grant", "partial approval"])
def test_each_edited_term_fails_even_with_genuine_proofs(site: Site, page: Page, name: str) -> None:
    frames = []
    for edits in [*edit_each_term(site, name), {}]:
        site.edits = edits
        document = lxml.html.fromstring(site.get(site.path(name)).text)
        frames += document.find_class("sealed")
    # A grant whose provider, dataset or fields are not in the catalogue gives an error page.
    edited_count = len(FIELD_PATHS) - (3 if name == "grant" else 0)
    # Loading all frames in one page is much faster.
    for section in document.xpath("//main/section | //main/div[@data-verification]"):
        section.drop_tree()
    document.get_element_by_id("content").extend(frames)
    body = lxml.html.tostring(document)
    page.route("**/all", lambda route: route.fulfill(body=body, content_type="text/html"))
    page.goto("/all")
    assert read_states(page) == [*["invalid"] * edited_count, "valid"]


@pytest.mark.parametrize("name", ["request", "approval", "grant"])
def test_another_genuine_grant_cannot_be_substituted(site: Site, page: Page, name: str) -> None:
    keys = [
        store_keys.state_key(grant_key(each)) if name == "grant" else store_keys.record_key(each)
        for each in (site.ids["grant"], site.pair.grant_id)
    ]
    site.edits = {site.read(keys[0]): site.read(keys[1])}
    page.goto(site.path(name))
    expect(page.locator(".sealed .seal")).to_have_attribute("data-state", "invalid")


def test_earlier_amendment_cannot_pose_as_the_approved_one(site: Site) -> None:
    second, third = (site.read(store_keys.record_key(site.ids[f"amendment{n}"])) for n in (2, 3))
    site.edits = {third: second}
    text = site.get(site.path("partial approval")).text
    assert "second version" not in text and "cannot show the request" in text


@pytest.mark.parametrize("name", PAGES)
def test_edited_titles_are_marked_as_unverified(site: Site, name: str) -> None:
    members = site.pair.consumer.node.view().read_members().values()
    titles = [b"Residents", *(member.title.encode() for member in members)]
    site.edits = {title: b"FALSE".ljust(len(title), b"!") for title in titles}
    document = lxml.html.fromstring(site.get(site.path(name)).text)
    assert "FALSE" in document.text_content()
    sealed = "(//tr | //li | //*[@data-verification])[.//@data-proof]"
    unmarked = document.xpath(f"{sealed}//text()[not(ancestor::*[contains(@class, 'unverified')])]")
    assert unmarked and "FALSE" not in "".join(unmarked)


@pytest.mark.parametrize(
    ("url", "status"), [("**/proof", None), ("**/proof", 500), ("**/voters.json", 502)]
)
def test_missing_proof_is_a_failure(site: Site, page: Page, url: str, status: int | None) -> None:
    page.route(
        url, lambda route: route.fulfill(status=status, body="{}") if status else route.abort()
    )
    page.goto(site.path("approval"))
    expect_failure(page)


def test_my_data_verifies_folded_accesses_and_the_terms_of_a_notice(
    page: Page, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    files: dict[str, str] = {}

    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        row_filter = (RowCondition("born", ">=", ("1900-01-01",)),)
        grant_id = await create_grant(pair, disclosure="folded", row_filter=row_filter)
        await catch_up(pair)
        export = DataRequest(grant_id, PURPOSE, "copy", {"all": True}, None, "tester")
        (await pair.consumer.consumer.exchange(export, timeout_s=10.0)).close()
        for case in ("C-1", "C-2"):
            await exchange_for_case(pair, "SYN-0001", case=case, by=grant_id)
        await publish_index(pair)
        async with Browsers(pair, monkeypatch).sign_in("SYN-0001") as client:
            files["/my-data"] = (await client.get("/my-data")).text
            [proof] = lxml.html.fromstring(files["/my-data"]).xpath("//@data-list")
            for path in (proof, "/verify/genesis.json", "/verify/voters.json"):
                files[path] = (await client.get(path)).text

    def replay(route: Route) -> None:
        route.fulfill(body=files[route.request.url.removeprefix(ORIGIN)], content_type="text/html")

    monkeypatch.setattr(indexer, "POLL_INTERVAL_S", 3_600.0)
    keys = id_tokens.public_keys(*id_tokens.KEYS.values())
    monkeypatch.setattr(issuer_keys, "fetch_keys", AsyncMock(return_value=keys))
    with ThreadPoolExecutor() as pool:
        pool.submit(run, tmp_path, scenario, settings=EVERY_SECOND).result()
    page.route(lambda url: url.removeprefix(ORIGIN) in files, replay)
    page.goto("/my-data")
    expect(page.locator(STATUS)).to_contain_text("Checked up to")
    genuine = files["/my-data"]
    [claims] = re.findall("data-notice='([^']+)'", genuine)
    for term in ("consumer", "purpose", "description", "fields", "row_filter"):
        assert term in json.loads(claims)
        files["/my-data"] = genuine.replace(claims, json.dumps(json.loads(claims) | {term: []}))
        page.reload()
        expect(page.locator("#check[data-result=invalid] #failed")).to_be_visible()
