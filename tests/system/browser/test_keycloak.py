"""The console and My data with a real Keycloak behind nginx, set up by docs/guides/keycloak.md."""

import asyncio
import html
import json
import os
import re
import shutil
import signal
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

import httpx2
import pytest
from city.town.issuer import write_certificate
from cryptography.hazmat.primitives.hashes import SHA1
from cryptography.hazmat.primitives.twofactor.totp import TOTP
from joserfc import jws
from joserfc.jwk import ECKey, RSAKey
from support import event_loop
from support.cluster import Cluster
from support.console_client import skip_minutes
from support.in_process_cluster import bootstrap_cluster, bootstrap_single_node
from support.interop_tools import KEYCLOAK, QUICK_JVM
from support.json_api import Reply, json_api, read
from support.ports import free_ports
from support.requirements import needs_file, needs_tool
from support.reverse_proxy import Proxy, write_config
from support.runbook_commands import code_blocks, page_section
from support.terminal import Terminal
from support.write_load import wait_for

from node.admin.server.app import make_app
from node.admin.server.wiring import run_node
from node.config import load_config
from node.gateway.sources.base import SourceUnavailable
from system.browser.helpers import LIKE_A_PHONE, chromium, expect
from system.browser.keycloak_portal import run_portal

if TYPE_CHECKING:
    from playwright.sync_api import Browser, Page

pytestmark = [pytest.mark.interop, pytest.mark.timeout(900)]

PASSWORD = "correct horse battery staple"
OTP_SECRET = "made-up-for-the-test"


@dataclass
class Site:
    """A node and Keycloak, each behind nginx and on a site of its own."""

    url: str
    terminal: Terminal
    browser: Browser

    def open(self, path: str) -> Page:
        context = self.browser.new_context(
            base_url=self.url, locale="en-GB", ignore_https_errors=True
        )
        context.set_default_timeout(120_000)
        page = context.new_page()
        page.goto(path)
        return page


def read_block(terminal: Terminal, heading: str, language: str) -> str:
    """Return the guide's only block in a language under a heading, with local names."""
    [block] = code_blocks(heading, language, guide="keycloak.md")
    for example, local in terminal.replacements.items():
        block = block.replace(example, local)
    return block


def start_keycloak(stack: ExitStack, terminal: Terminal, port: int) -> None:
    [command] = page_section("Start Keycloak", guide="keycloak.md")
    for example, local in terminal.replacements.items():
        command = command.replace(example, local)
    keycloak = stack.enter_context(
        subprocess.Popen(["bash", "-c", command], env=terminal.variables, start_new_session=True)
    )
    stack.callback(os.killpg, keycloak.pid, signal.SIGKILL)

    def is_ready() -> bool:
        with suppress(httpx2.HTTPError):
            url = f"http://127.0.0.1:{port}/realms/master"
            return httpx2.get(url, trust_env=False, verify=False).is_success
        return False

    while not is_ready():
        with suppress(subprocess.TimeoutExpired):
            pytest.fail(f"Keycloak exited with status {keycloak.wait(timeout=1)}")


def start_nginx(stack: ExitStack, terminal: Terminal, proxy: Proxy) -> None:
    folder = proxy.access_log.parent
    main = write_config(folder, proxy)
    write_certificate(folder / "fullchain.pem")
    shutil.copy(folder / "fullchain.pem", folder / "key.pem")
    with (folder / "concordat.conf").open("a", encoding="utf-8") as file:
        file.write(read_block(terminal, "Start Keycloak", "nginx"))
    nginx = stack.enter_context(subprocess.Popen(["nginx", "-e", "stderr", "-c", str(main)]))
    stack.callback(nginx.terminate)
    wait_for(proxy.is_listening, "nginx to listen")


def enrol_authenticator(terminal: Terminal) -> None:
    """Give Ada an authenticator app, whose code the tests may use more than once."""
    credential = {
        "type": "otp",
        "secretData": json.dumps({"value": OTP_SECRET}),
        "credentialData": json.dumps(
            {"subType": "totp", "digits": 6, "period": 30, "algorithm": "HmacSHA1"}
        ),
    }
    find = "kcadm.sh get users -r citizens -q username=ada --fields id --format csv --noquotes"
    terminal.run(
        [
            f"kcadm.sh update users/$({find}) -r citizens "
            f"-s 'credentials={json.dumps([credential])}'",
            "kcadm.sh update realms/citizens -s otpPolicyCodeReusable=true -s otpPolicyType=totp "
            "-s otpPolicyAlgorithm=HmacSHA1 -s otpPolicyDigits=6 -s otpPolicyPeriod=30 "
            "-s otpPolicyLookAheadWindow=4",
        ]
    )


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    needs_tool("java", "nginx")
    needs_file(str(KEYCLOAK))
    folder = tmp_path_factory.mktemp("keycloak")
    with ExitStack() as stack:
        browser = stack.enter_context(chromium(**LIKE_A_PHONE))
        cluster = Cluster(tmp_path_factory.mktemp("node"), {"housing": "Housing Bureau"})
        stack.callback(cluster.close)
        bootstrap_cluster(cluster)
        node = cluster["housing"]
        data_port, login_port, keycloak_port, portal_port = free_ports(4)
        proxy = Proxy(node, data_port, folder / "access.log")
        replacements = {
            "8080": str(keycloak_port),
            "https://data.example": proxy.url,
            "https://login.example": f"https://localhost:{login_port}",
            "https://apps.example": f"http://localhost:{portal_port}",
            "listen 443": f"listen 127.0.0.1:{login_port}",
            "/etc/keycloak/tls": str(folder),
            "/etc/concordat/city-ca.pem": str(folder / "fullchain.pem"),
            "/var/lib/concordat": str(node.folder),
        }
        terminal = Terminal(
            node.folder,
            replacements,
            ADMIN_PASSWORD=PASSWORD,
            USER_PASSWORD=PASSWORD,
            JAVA_OPTS_APPEND=QUICK_JVM,
            KC_OPTS=f"{QUICK_JVM} -Duser.home={folder}",
        )
        home = shutil.copytree(KEYCLOAK, folder / "keycloak")
        terminal.variables["PATH"] += f"{os.pathsep}{home / 'bin'}"
        start_nginx(stack, terminal, proxy)
        start_keycloak(stack, terminal, keycloak_port)
        terminal.run(page_section("Create the realm for officials", guide="keycloak.md"))
        terminal.run(page_section("Create the realm for citizens", guide="keycloak.md"))
        terminal.run(page_section("Require a second factor", guide="keycloak.md"))
        enrol_authenticator(terminal)
        terminal.run(page_section("Connect a portal", guide="keycloak.md"))
        with (node.folder / "node.toml").open("a", encoding="utf-8") as file:
            file.write("\n" + read_block(terminal, "Configure the node", "toml"))
        cluster.start()
        (node.folder / "issuer.json").write_text(read_block(terminal, "Approve the issuer", "json"))
        terminal.variables |= {
            "CONCORDAT_URL": node.url,
            "CONCORDAT_TOKEN": node.tokens["delegate"],
        }
        terminal.run(page_section("Approve the issuer", guide="keycloak.md"))
        yield Site(proxy.url, terminal, browser)


def enter_code(page: Page) -> None:
    code = TOTP(OTP_SECRET.encode(), 6, SHA1(), 30).generate(time.time())
    page.locator("#otp").fill(code.decode())
    page.locator("#kc-login").click()


def sign_in(page: Page, username: str) -> None:
    page.get_by_role("link", name="Sign in").click()
    page.locator("#username").fill(username)
    page.locator("#password").fill(PASSWORD)
    page.locator("#kc-login").click()
    if username == "ada":
        enter_code(page)
    page.get_by_role("button", name="Sign out").wait_for()


def sign_out(page: Page) -> str:
    """Sign out, check that Keycloak's session has ended, and return the ID token's key id."""
    assert "KEYCLOAK_IDENTITY" in {cookie["name"] for cookie in page.context.cookies()}
    with page.expect_request(lambda request: "/logout?" in request.url) as logout:
        page.get_by_role("button", name="Sign out").click()
    page.get_by_role("link", name="Sign in").wait_for()
    assert "KEYCLOAK_IDENTITY" not in {cookie["name"] for cookie in page.context.cookies()}
    id_token = httpx2.URL(logout.value.url).params["id_token_hint"]
    return str(jws.extract_compact(id_token.encode()).headers()["kid"])


def test_official_gets_the_role_of_her_group_and_signs_out(site: Site) -> None:
    page = site.open("/console")
    sign_in(page, "lin")
    expect(page.locator("header")).to_contain_text("Lin Gao, steward")
    sign_out(page)
    page.get_by_role("link", name="Sign in").click()
    page.locator("#password").wait_for()


def test_citizen_signs_in_before_and_after_a_key_rotation(site: Site) -> None:
    page = site.open("/my-data")
    sign_in(page, "ada")
    expect(page.locator("header")).to_contain_text("Ada Example")
    old_key = sign_out(page)
    site.terminal.run(page_section("Rotate a signing key", guide="keycloak.md"))
    sign_in(page, "ada")
    assert sign_out(page) != old_key


def test_citizen_who_lowers_the_requested_level_is_told_to_sign_in_again(site: Site) -> None:
    page = site.open("/my-data")
    started = page.request.get("/my-data/sign-in", max_redirects=0)
    request = httpx2.URL(started.headers["location"])
    assert request.params["acr_values"] == "substantial"
    page.goto(str(request.copy_set_param("acr_values", "low")))
    page.locator("#username").fill("ada")
    page.locator("#password").fill(PASSWORD)
    page.locator("#kc-login").click()
    expect(page.get_by_role("heading", level=1)).to_have_text("Sign in with a more secure method")
    page.get_by_role("link", name="Sign in again").click()
    page.get_by_role("link", name="Sign in").click()
    page.locator("#password").fill(PASSWORD)
    page.locator("#kc-login").click()
    enter_code(page)
    expect(page.locator("header")).to_contain_text("Ada Example")


def test_signing_out_of_a_portal_on_another_site_ends_my_data(site: Site) -> None:
    local = site.terminal.replacements
    portal, issuer = (
        local["https://apps.example"],
        f"{local['https://login.example']}/realms/citizens",
    )
    assert httpx2.URL(portal).host != httpx2.URL(site.url).host
    secret = (site.terminal.directory / "portal.secret").read_text().strip()

    def enter_password(page: Page) -> None:
        page.locator("#password").fill(PASSWORD)
        page.locator("#kc-login").click()

    def open_my_data(page: Page) -> None:
        page.get_by_role("link", name="My data").click()
        page.get_by_role("link", name="Sign in").click()
        enter_password(page)
        enter_code(page)
        expect(page.locator("header")).to_contain_text("Ada Example")

    with run_portal(portal, issuer, secret, my_data=f"{site.url}/my-data"):
        page = site.open(f"{portal}/sign-in")
        page.locator("#username").fill("ada")
        enter_password(page)
        enter_code(page)
        open_my_data(page)
        copy = page.context.cookies(f"{site.url}/my-data")
        page.get_by_role("link", name="Back to the portal").first.click()
        page.get_by_role("link", name="Sign out").click()
        page.get_by_role("link", name="Sign in").wait_for()
        while not page.url.startswith(site.url):
            page.go_back(wait_until="commit")
            page.wait_for_load_state()  # Chromium cannot go back while it swaps pages
        expect(page.get_by_role("link", name="Sign in")).to_be_visible()
        page.context.add_cookies(copy)
        page.goto("/my-data")

        # She signs in to My data alone, and leaves. Then somebody else signs in to the portal.
        sign_in(page, "ada")
        site.terminal.run(
            [
                "kcadm.sh create users -r citizens -s username=bob -s enabled=true "
                "-s email=bob@mail.example -s firstName=Bob -s lastName=Example "
                f"""-s 'credentials=[{{"type": "password", "value": "{PASSWORD}"}}]'"""
            ]
        )
        page.goto(f"{portal}/sign-in")
        page.locator("#reset-login").click()
        page.locator("#username").fill("bob")
        enter_password(page)
        page.get_by_role("link", name="Sign out").wait_for()
        page.goto("/my-data")
        expect(page.get_by_role("link", name="Sign in")).to_be_visible()


def test_console_session_ends_when_the_account_is_disabled(
    site: Site, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Runs a second node in this process, whose clock the test can advance."""
    folder = bootstrap_single_node(tmp_path)
    for name in ("console.secret", "my-data.secret"):
        shutil.copy(site.terminal.directory / name, folder)
    with (folder / "node.toml").open("a", encoding="utf-8") as file:
        file.write("\n" + read_block(site.terminal, "Configure the node", "toml"))
    create = (
        "kcadm.sh create users -r staff -i -s username=eve -s enabled=true -s firstName=Eve "
        "-s lastName=Example -s email=eve@housing.example -s 'groups=[\"data-stewards\"]' "
        f"""-s 'credentials=[{{"type": "password", "value": "{PASSWORD}"}}]'"""
    )
    user_id = site.terminal.run([create]).split()[-1]

    async def scenario() -> None:
        async with (
            run_node(load_config(folder / "node.toml")) as department,
            httpx2.AsyncClient(
                base_url=site.url,
                mounts={site.url: httpx2.ASGITransport(make_app(department))},
                follow_redirects=True,
                trust_env=False,
                verify=False,
                timeout=120,
            ) as browser,
        ):
            login = await browser.get("/console/sign-in/department")
            action = html.unescape(re.findall('action="([^"]+)"', login.text)[0])
            await browser.post(action, data={"username": "eve", "password": PASSWORD})
            skip_minutes(monkeypatch, 15)
            assert "Eve Example, steward" in (await browser.get("/console/inbox")).text
            disable = f"kcadm.sh update users/{user_id} -r staff -s enabled=false"
            await asyncio.to_thread(site.terminal.run, [disable])
            skip_minutes(monkeypatch, 15)
            assert "Eve Example" not in (await browser.get("/console/inbox")).text
            assert (await browser.get("/console/inbox")).status_code == 401

    with ThreadPoolExecutor(1) as thread:  # Playwright runs an event loop in this one
        thread.submit(event_loop.run, scenario()).result()


def test_doctor_reports_both_realms(site: Site) -> None:
    output = site.terminal.run(page_section("Check the setup", guide="keycloak.md"))
    for realm in ("staff", "citizens"):
        assert f"/realms/{realm} are available" in output


@pytest.mark.parametrize("algorithm", ["RS256", "PS256", "ES256"])
def test_source_gets_access_tokens_with_a_private_key(
    site: Site, tmp_path: Path, algorithm: str
) -> None:
    key, other_key = (
        ECKey.generate_key() if algorithm == "ES256" else RSAKey.generate_key() for _ in range(2)
    )
    public_key = key.as_dict(private=False, kid="k1", use="sig", alg=algorithm)
    client = {
        "clientId": algorithm,
        "serviceAccountsEnabled": True,
        "clientAuthenticatorType": "client-jwt",
        "attributes": {
            "use.jwks.string": "true",
            "jwks.string": json.dumps({"keys": [public_key]}),
        },
    }
    (tmp_path / "client.json").write_text(json.dumps(client))
    site.terminal.run([f"kcadm.sh create clients -r staff -f {tmp_path}/client.json"])
    key_file = tmp_path / "client.key"
    key_file.touch(0o600)
    key_file.write_bytes(key.as_pem(private=True))
    local = site.terminal.replacements
    issuer = f"{local['https://login.example']}/realms/staff"
    with json_api() as api:
        source = api.create_source(
            ca_file=local["/etc/concordat/city-ca.pem"],
            oauth_token_url=f"{issuer}/protocol/openid-connect/token",
            oauth_client_id=algorithm,
            oauth_private_key_file=str(key_file),
            oauth_key_id="k1",
            oauth_signing_algorithm=algorithm,
            oauth_assertion_audience=issuer if algorithm == "PS256" else None,
        )
        # Each 401 causes a token request, and Keycloak accepts an assertion only once.
        api.reply_with(Reply(status=401), [], Reply(status=401))
        assert read(source) == []
        tokens = {call.headers["Authorization"].split()[1].encode() for call in api.calls}
        clients = [json.loads(jws.extract_compact(each).payload)["azp"] for each in tokens]
        assert clients == [algorithm] * 2
        key_file.write_bytes(other_key.as_pem(private=True))
        with pytest.raises(SourceUnavailable, match="invalid_client"):
            read(source)
