"""A consortium whose staff do nothing for its upkeep, except what their Inbox tells them to do."""

import asyncio
import html
import os
import re
import shlex
import shutil
import signal
import ssl
import time
from collections import Counter
from dataclasses import fields
from pathlib import Path
from unittest.mock import patch

import httpx2
from click.testing import CliRunner
from integration.recovery.consortium import (
    CONSUMER,
    DAY_S,
    PORTAL,
    PROVIDER,
    WAIT_S,
    RecoveryConsortium,
    ok,
)
from support.cluster import Department, build_command
from support.json_api import JsonApi
from support.private_ca import issue_certificates

from contracts.calendars import DAY_MS
from ledger.genesis import Setting
from node.admin.commands import main as concordat_node
from node.admin.commands.tokens import TOKEN_DAYS
from node.admin.doctor.running_node import check_running_node
from node.config import load_config

SUCCESSOR = PORTAL
"""The department into which the provider is merged."""

CERTIFICATE_DAYS = 365

NOTICE_SECTIONS = re.compile('id="(?:warnings|expiring|expired)".*?</section>', re.DOTALL)

CAUSED_BY_JUMPS = re.compile(">(Leader elections|Voters|Usage indexes|Recounts)</em>")
"""Each jump of the clock causes an election, and makes work seem late. These warnings then end."""


class HttpsDepartment(Department):
    @property
    def url(self) -> str:
        return super().url.replace("http:", "https:")


class City(RecoveryConsortium):
    """Three departments with the default lifetime of tokens. The consumer's node serves HTTPS.

    Attributes:
        upkeep: How often the staff have run each command of a notice, by its first words.
    """

    departments = voters = (CONSUMER, PORTAL, PROVIDER)
    settings = (Setting("grant-validity-max-ms", 300 * DAY_MS),)  # even the portal's grants expire
    token_days = TOKEN_DAYS

    def __init__(self, root: Path, issuer: JsonApi, service: JsonApi, second_nodes: bool) -> None:
        super().__init__(root, issuer, service, second_nodes)
        self.upkeep: Counter[str] = Counter()
        self._set_up_https()
        for node in self.nodes.values():  # a jump of the clock stands for time that has passed
            edit_config(node, "[node]\n", "[node]\ntrust_clock = true\n")
        self.set_clocks(days_ahead=0)

    def _set_up_https(self) -> None:
        plain = self.nodes[CONSUMER]
        node = HttpsDepartment(**{each.name: getattr(plain, each.name) for each in fields(plain)})
        self.nodes[CONSUMER] = node
        files = 'tls_certificate = "apps.pem"\ntls_key = "apps.key"\n'
        edit_config(node, "[http]\n", f"[http]\n{files}")
        issue_certificates(node.folder, days=(-1, CERTIFICATE_DAYS))
        issue_certificates(self.folder, days=(-1, 2 * CERTIFICATE_DAYS))  # its later replacement
        self.ca_file = self.folder / "authorities.pem"
        self.ca_file.write_text(
            "".join((x / "city.pem").read_text() for x in (node.folder, self.folder))
        )
        self._tls = ssl.create_default_context(cafile=self.ca_file)
        self._http.close()
        self._http = self._create_client(headers={"Connection": "close"})

    def _create_client(self, headers: dict[str, str]) -> httpx2.Client:
        return httpx2.Client(trust_env=False, timeout=WAIT_S, verify=self._tls, headers=headers)

    def set_clocks(self, *, days_ahead: int) -> None:
        super().set_clocks(days_ahead=days_ahead)
        self._launcher += ("FAKETIME_NO_CACHE=1",)  # all clocks jump at the same instant
        self.days_passed = days_ahead

    def run_on_server(self, arguments: list[str], typed: str = "") -> str:
        """Run `concordat-node` and return its output. Hundreds of processes would take too long."""
        offset_ns, time_ns = self.days_passed * DAY_S * 10**9, time.time_ns
        with patch("time.time_ns", lambda: time_ns() + offset_ns):
            result = CliRunner().invoke(concordat_node, arguments, input=typed)
        assert result.exit_code == 0, f"{arguments}: {result.output}"
        return result.stdout

    def read_inbox(self, name: str) -> str:
        """Return the HTML of a department's Inbox, once its node has repeated its health checks."""
        node = self.nodes[name]
        asyncio.run(check_running_node(load_config(node.folder / "node.toml"), probe_all=False))
        with self._create_client(headers={"Sec-Fetch-Site": "same-origin"}) as browser:
            form = {"secret": node.tokens["steward"]}
            page = browser.post(f"{node.url}/console/inbox", data=form, follow_redirects=True)
        assert page.is_success and "Sign out" in page.text, page.text
        return page.text.partition("<main")[2]

    def follow_notices(self) -> None:
        """Run each command in the Inboxes, and approve what awaits a decision."""
        for name in self.nodes:
            sections = NOTICE_SECTIONS.findall(self.read_inbox(name))
            for notice in "".join(sections).split("<li>"):
                if not CAUSED_BY_JUMPS.search(notice):
                    for command in re.findall("<code>([^<]+ [^<]+)</code>", notice):
                        self._follow(name, shlex.split(html.unescape(command)), notice)

    def _follow(self, name: str, command: list[str], notice: str) -> None:
        match command:
            case ["concordat-node", "token", "rotate", token, "--config", config]:
                secret = self.run_on_server(command[1:]).strip()
                self.cluster[Path(config).parent.name].tokens[token.removeprefix("demo-")] = secret
            case ["concordat-node", "backup", "FILE", "--config", config]:
                file = self.folder / f"{Path(config).parent.name}.backup"
                self.run_on_server(["backup", str(file), "--config", config])
            case ["cp", new, installed]:
                shutil.copyfile(
                    self.folder / {"NEW.crt": "apps.pem", "NEW.key": "apps.key"}[new], installed
                )
            case ["systemctl", "reload", "concordat"]:
                process = self.nodes[name].process
                assert process is not None
                os.kill(process.pid, signal.SIGHUP)
            case ["concordat", "grant", "amend", *_]:
                self.run_as(name, "steward", build_command(*command))
                self.approve_requests()
            case _:
                raise AssertionError(f"unexpected upkeep on day {self.days_passed}: {notice}")
        self.upkeep[" ".join(command[:2])] += 1

    def approve_requests(self) -> None:
        """Approve what the providers' Inboxes ask their stewards to decide."""
        self.catch_up()
        for name in self.nodes.keys() - {CONSUMER}:
            for grant_id in re.findall(r'go" href="/console/requests/(\w+)', self.read_inbox(name)):
                grant = ok(self.get(name, "steward", f"/v1/grants/{grant_id}"))
                version = grant["pending"]["version"]
                ok(self.post(name, "steward", f"/v1/grants/{grant_id}/approve?version={version}"))
        self.catch_up()


def edit_config(node: Department, old: str, new: str) -> None:
    path = node.folder / "node.toml"
    path.write_text(path.read_text().replace(old, new, 1))
