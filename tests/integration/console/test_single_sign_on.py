"""A console session follows its account at the identity provider, and loses no form over that."""

import asyncio
import html
import re
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl

import httpx2
import pytest
from support import id_tokens
from support.console_client import skip_minutes
from support.id_tokens import FixedKeys
from support.node_pair import Pair, catch_up, create_grant, run

from contracts.governance import Propose
from contracts.grants import get_grant
from contracts.membership import ChangeSetting
from node.admin.dev import _submit
from node.admin.server.app import make_app
from node.privacy.oidc.issuer_client import IssuerRefusal, IssuerUnavailable
from node.web.console import oidc

pytestmark = pytest.mark.slow

NODE = "https://data.example"


@dataclass
class Provider:
    """An identity provider that accepts each refresh token once."""

    subject: str = "u-17"
    groups: list[str] = field(default_factory=lambda: ["stewards"])
    issues_refresh_tokens: bool = True
    error: Exception | None = None
    issued: int = 0
    claims: dict[str, Any] = field(default_factory=dict)

    async def discover(self, *_: Any) -> dict[str, str]:
        names = ("authorization_endpoint", "token_endpoint", "end_session_endpoint")
        return {name: f"{id_tokens.URL}/{name}" for name in names}

    async def request_token(self, *_: Any, form: str) -> dict[str, str]:
        await asyncio.sleep(0)
        request = dict(parse_qsl(form))
        if self.error:
            raise self.error
        if request.get("refresh_token") not in (None, f"refresh-{self.issued}"):
            raise IssuerRefusal("reused", status=400, code="invalid_grant")
        self.issued += 1
        claims = {"sub": self.subject, "groups": self.groups, "nonce": request.get("code")}
        refresh = {"refresh_token": f"refresh-{self.issued}"} if self.issues_refresh_tokens else {}
        return {"id_token": id_tokens.token("", **claims | self.claims)} | refresh


@dataclass
class Office:
    """An official's browser, and a grant of her department."""

    pair: Pair
    browser: httpx2.AsyncClient
    grant_id: bytes
    wait_15_minutes: Callable[[], None]

    @property
    def grant_url(self) -> str:
        return f"/console/requests/{self.grant_id.hex()}"

    @property
    def is_suspended(self) -> bool:
        grant = get_grant(self.pair.provider.node.view(), self.grant_id)
        return grant is not None and grant.status == "suspended"

    async def sign_in(self, url: str = "/console/sign-in/department") -> httpx2.Response:
        started = await self.browser.get(url, follow_redirects=False)
        request = httpx2.URL(started.headers["Location"]).params
        params = {"state": request["state"], "code": request["nonce"]}
        return await self.browser.get(request["redirect_uri"], params=params)

    async def is_steward(self) -> bool:
        return "Revoke the grant" in (await self.browser.get(self.grant_url)).text

    async def fill_in_form(self) -> dict[str, str]:
        fields = read_hidden_fields(await self.browser.get(self.grant_url))
        return fields | {"decision": "suspend", "suspend": "An incident.", "confirmed": "yes"}

    async def submit(self, form: dict[str, str]) -> httpx2.Response:
        return await self.browser.post(self.grant_url, data=form)


Scenario = Callable[[Office], Awaitable[None]]


def read_hidden_fields(page: httpx2.Response) -> dict[str, str]:
    fields = re.findall('<input type="hidden" name="([^"]*)" value="([^"]*)"', page.text)
    return {name: html.unescape(value) for name, value in fields}


def next_url(page: httpx2.Response) -> str:
    return html.unescape(re.findall('url=([^"]+)"', page.text)[0])


def configure(folder: Path) -> None:
    secret = folder / "registry" / "console.secret"
    secret.touch(0o600)
    secret.write_text("made-up")
    with (folder / "registry" / "node.toml").open("a", encoding="utf-8") as file:
        file.write(
            f'\n[console]\npublic_url = "{NODE}"\nissuer = "{id_tokens.URL}"\n'
            f'client_id = "{id_tokens.CLIENT_ID}"\nclient_secret_file = "console.secret"\n'
            '[roles]\nstewards = "steward"\nauditors = "auditor"\ndelegates = "delegate"\n'
        )


@pytest.fixture
def provider(monkeypatch: pytest.MonkeyPatch) -> Provider:
    provider, validate = Provider(), oidc.validate_id_token
    monkeypatch.setattr(oidc, "discover", provider.discover)
    monkeypatch.setattr(oidc, "request_token", provider.request_token)
    monkeypatch.setattr(
        oidc, "validate_id_token", lambda token, _, **rest: validate(token, FixedKeys(), **rest)
    )
    return provider


@pytest.fixture
def signed_in(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[[Scenario], None]:
    """Runs a scenario after a steward has signed in."""

    def run_scenario(scenario: Scenario) -> None:
        async def open_browser(pair: Pair) -> None:
            grant_id = await create_grant(pair)
            async with httpx2.AsyncClient(
                transport=httpx2.ASGITransport(make_app(pair.provider)),
                base_url=NODE,
                headers={"Sec-Fetch-Site": "same-origin"},
                follow_redirects=True,
            ) as browser:
                office = Office(pair, browser, grant_id, partial(skip_minutes, monkeypatch, 15))
                await office.sign_in()
                assert await office.is_steward()
                await scenario(office)

        run(tmp_path, open_browser, prepare=configure)

    return run_scenario


def test_group_overage_is_named(provider, signed_in) -> None:
    async def scenario(office: Office) -> None:
        provider.claims = {"groups": None}
        assert "reported no groups" in (await office.sign_in()).text
        for marker in ({"_claim_names": {"groups": "src1"}}, {"hasgroups": True}):
            provider.claims = {"groups": None} | marker
            page = await office.sign_in()
            assert page.status_code == 403 and "group overage" in page.text

    signed_in(scenario)


def test_open_account_is_confirmed_once_for_concurrent_requests(provider, signed_in) -> None:
    async def scenario(office: Office) -> None:
        form = await office.fill_in_form()
        office.wait_15_minutes()
        assert all(await asyncio.gather(*(office.is_steward() for _ in range(3))))
        assert provider.issued == 2
        office.wait_15_minutes()
        await office.submit(form)
        assert office.is_suspended and provider.issued == 3

    signed_in(scenario)


@pytest.mark.parametrize(
    "change",
    [
        {"error": IssuerRefusal("disabled", status=400, code="invalid_grant")},
        {"groups": []},
        {"subject": "u-18"},
    ],
    ids=["closed account", "no role", "another account"],
)
def test_session_ends_with_the_account(provider, signed_in, change) -> None:
    async def scenario(office: Office) -> None:
        form = await office.fill_in_form()
        proof_url = f"/v1/grants/{office.grant_id.hex()}/proof"
        assert (await office.browser.get(proof_url)).status_code != 401
        vars(provider).update(change)
        office.wait_15_minutes()
        assert (await office.browser.get(proof_url)).status_code == 401
        assert (await office.submit(form)).status_code == 401
        assert not office.is_suspended and not await office.is_steward()

    signed_in(scenario)


def test_changed_roles_apply(provider, signed_in) -> None:
    async def scenario(office: Office) -> None:
        form = await office.fill_in_form()
        provider.groups = ["auditors"]
        office.wait_15_minutes()
        await office.browser.post("/console/role", data=form | {"role": "steward"})
        assert "Ada Example, auditor" in (await office.submit(form)).text
        assert not office.is_suspended

    signed_in(scenario)


def test_delegate_who_starts_in_another_role_is_told_of_a_vote(provider, signed_in) -> None:
    provider.groups = ["stewards", "delegates"]

    async def scenario(office: Office) -> None:
        proposal = Propose(ChangeSetting("emergency-fields-max", 9), "as agreed")
        await _submit(office.pair.consumer, "consortium.propose", proposal, None)
        await catch_up(office.pair)
        page = (await office.browser.get("/console")).text
        notice = page.partition('id="pending-votes"')[2].partition("</p>")[0]
        assert "1 proposal awaits your vote" in notice and "Switch to delegate" in notice

    signed_in(scenario)


def test_unreachable_provider_stops_a_form_and_keeps_it(provider, signed_in) -> None:
    async def scenario(office: Office) -> None:
        form = await office.fill_in_form()
        provider.error = IssuerUnavailable("timed out")
        office.wait_15_minutes()
        page = await office.submit(form)
        assert "identity provider is not responding" in page.text
        assert not office.is_suspended and not await office.is_steward()
        provider.error = None
        await office.submit(read_hidden_fields(page))
        assert office.is_suspended

    signed_in(scenario)


def test_without_refresh_tokens_a_page_signs_in_again_and_other_tabs_go_on(
    provider, signed_in
) -> None:
    async def scenario(office: Office) -> None:
        form = await office.fill_in_form()
        office.wait_15_minutes()
        url = next_url(await office.browser.get("/console/inbox?lang=en"))
        assert (await office.browser.get("/console")).status_code == 401, "only one redirect"
        assert next_url(await office.sign_in(url)) == "/console/inbox?lang=en"
        await office.submit(form)
        assert office.is_suspended

    provider.issues_refresh_tokens = False
    signed_in(scenario)


@pytest.mark.parametrize(("subject", "is_submitted"), [("u-17", True), ("u-18", False)])
def test_without_refresh_tokens_a_form_is_kept_for_its_own_user(
    provider, signed_in, subject, is_submitted
) -> None:
    async def scenario(office: Office) -> None:
        form = await office.fill_in_form()
        office.wait_15_minutes()
        kept = read_hidden_fields(await office.submit(form))
        assert kept == form and not office.is_suspended
        provider.subject = subject
        await office.sign_in()
        await office.submit(kept)
        assert office.is_suspended == is_submitted

    provider.issues_refresh_tokens = False
    signed_in(scenario)


def test_upload_in_a_lapsed_session_is_kept(provider, signed_in) -> None:
    async def scenario(office: Office) -> None:
        office.wait_15_minutes()
        page = await office.browser.post(
            "/console/publish-service", files={"upload": b"a" * 90_000}
        )
        assert len(read_hidden_fields(page)["upload"]) == 120_000

    provider.issues_refresh_tokens = False
    signed_in(scenario)


@pytest.mark.parametrize("has_lapsed", [False, True])
def test_sign_out_in_an_older_tab_ends_the_session(provider, signed_in, has_lapsed) -> None:
    async def scenario(office: Office) -> None:
        browser, form = office.browser, {"csrf_token": "of an earlier session"}
        await browser.post("/console/sign-out", data=form, headers={"Sec-Fetch-Site": "cross-site"})
        assert await office.is_steward()
        copy = dict(browser.cookies)
        if has_lapsed:
            office.wait_15_minutes()
        assert "id_token_hint" in next_url(await browser.post("/console/sign-out", data=form))
        assert "end_session" in next_url(await browser.post("/console/sign-out", data=form))
        browser.cookies.update(copy)
        assert not await office.is_steward()

    signed_in(scenario)
