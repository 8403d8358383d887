"""The console and My data sign people in at `oidc-provider`, a certified OpenID provider."""

import json
import os
import signal
import ssl
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, closing
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import httpx2
import pytest
import tomlkit
from city.town.issuer import write_certificate
from support.cluster import Cluster, Department
from support.in_process_cluster import bootstrap_cluster
from support.interop_tools import NODE_MODULES, TOOLS
from support.ports import free_ports
from support.requirements import needs_file

from cli.output import CommandError
from node.admin.doctor import run_checks

pytestmark = pytest.mark.interop

PORTAL_CLIENT, CONSOLE_CLIENT = "urn:city:my data", "console"
SECRET = "a+b %41:c/d=&e"
"""The provider rejects this secret, and the portal's ID, unless they are form-encoded."""


@dataclass
class Site:
    """A consortium of one department, and its provider."""

    node: Department
    issuer: str
    trust: ssl.SSLContext

    def propose(self, **changes: Any) -> Any:
        issuer = {
            "url": self.issuer,
            "person_claim": "id_number",
            "client_id": PORTAL_CLIENT,
            "scope": "openid profile national_id",
            "acr_values": ["substantial", "high"],
        }
        action = {"action": "add-issuer", "portal": "housing", "issuer": issuer | changes}
        body = {"action": action, "reason": "sign-in"}
        return self.node.client("delegate").post("/v1/proposals", body)

    def sign_in(self, path: str, home: str, level: str = "") -> tuple[str, str]:
        """Return the page that the callback shows, and then the home page."""
        with httpx2.Client(
            base_url=self.node.url, verify=self.trust, trust_env=False, timeout=120
        ) as browser:
            at_provider = browser.get(browser.get(path).headers["location"])
            form = at_provider.url.join(at_provider.headers["location"])
            callback = browser.get(form, params={"acr": level}, follow_redirects=True)
            return callback.text, browser.get(home, follow_redirects=True).text


def start_provider(stack: ExitStack, issuer: str, certificate: Path, node_url: str) -> None:
    clients = [
        {
            "client_id": client_id,
            "client_secret": SECRET,
            "redirect_uris": [f"{node_url}{home}/sign-in/callback"],
        }
        for client_id, home in ((PORTAL_CLIENT, "/my-data"), (CONSOLE_CLIENT, "/console"))
    ]
    settings = {
        "modules": str(NODE_MODULES),
        "issuer": issuer,
        "certificate": str(certificate),
        "clients": clients,
    }
    command = [TOOLS / "node", Path(__file__).with_name("oidc_provider.mjs"), json.dumps(settings)]
    provider = stack.enter_context(
        subprocess.Popen(command, stdout=subprocess.PIPE, text=True, start_new_session=True)
    )
    stack.callback(os.killpg, provider.pid, signal.SIGKILL)
    assert provider.stdout is not None and "listening\n" in provider.stdout


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    needs_file(str(NODE_MODULES / "oidc-provider"))
    with ExitStack() as stack:
        cluster = Cluster(tmp_path_factory.mktemp("city"), {"housing": "Housing Bureau"})
        bootstrap_cluster(cluster)
        node, issuer = cluster["housing"], f"https://localhost:{free_ports(1)[0]}"
        certificate = node.folder / "localhost.pem"
        write_certificate(certificate)
        start_provider(stack, issuer, certificate, node.url)
        (node.folder / "client.secret").touch(0o600)
        (node.folder / "client.secret").write_text(SECRET)
        settings = {
            "console": {
                "public_url": node.url,
                "issuer": issuer,
                "client_id": CONSOLE_CLIENT,
                "client_secret_file": "client.secret",
                "my_data_issuer": issuer,
                "my_data_secret_file": "client.secret",
            },
            "roles": {"stewards": "steward"},
            "outgoing": {"ca_file": str(certificate), "proxy": "none"},
        }
        with (node.folder / "node.toml").open("a", encoding="utf-8") as file:
            file.write("\n" + tomlkit.dumps(settings))
        stack.enter_context(closing(cluster)).start()
        site = Site(node, issuer, ssl.create_default_context(cafile=certificate))
        assert not site.propose().get("warnings")
        yield site


@pytest.mark.parametrize("level", ["substantial", "high"])
def test_accepted_level_opens_my_data(site: Site, level: str) -> None:
    _, home = site.sign_in("/my-data/sign-in", "/my-data", level)
    assert "SYN-0001" in home


@pytest.mark.parametrize("level", ["low", ""])
def test_other_level_is_refused_although_the_provider_issues_a_token(
    site: Site, level: str
) -> None:
    callback, home = site.sign_in("/my-data/sign-in", "/my-data", level)
    assert "Sign in with a more secure method" in callback
    assert "SYN-0001" not in home


def test_official_signs_in_to_the_console(site: Site) -> None:
    _, home = site.sign_in("/console/sign-in/department", "/console")
    assert "Ada Example, steward" in home


def test_issue_time_cannot_replace_the_sign_in_time(site: Site) -> None:
    with pytest.raises(CommandError, match="offers refresh tokens"):
        site.propose(iat_is_auth_time=True)


def test_doctor_finds_both_clients_accepted(site: Site) -> None:
    site.sign_in("/my-data/sign-in", "/my-data", "high")  # clears the warning about a missing acr
    texts = [check.text for check in run_checks(site.node.folder / "node.toml")]
    assert sum("does not reject the client" in text for text in texts) == 2
