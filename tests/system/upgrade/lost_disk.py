"""A consortium whose consumer runs My data, and whose provider loses its disks."""

import itertools
import re
import shutil
import ssl
import threading
from collections import defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import httpx2
from support import id_tokens
from support.issuer_server import describe_issuer
from support.json_api import json_api
from support.private_ca import issue_certificates
from support.proposals import pass_proposal
from support.write_load import wait_for

from system.upgrade.consortium import (
    BYSTANDER,
    CONSUMER,
    FOUNDERS,
    PERSON,
    PROVIDER,
    PURPOSE,
    SECOND_NODES,
    UpgradeConsortium,
)
from system.upgrade.installations import Installation

PERSONS = [PERSON["id_number"], *(f"SYN-{number:06}" for number in range(101, 106))]


class PortalConsortium(UpgradeConsortium):
    """Nobody makes a backup."""

    settings = (*UpgradeConsortium.settings, "index-interval-ms=5000")

    def __init__(self, folder: Path, version: Installation, *, has_second_nodes: bool) -> None:
        super().__init__(folder, version)
        for name in () if has_second_nodes else SECOND_NODES:
            del self.departments[name]
        self._nodes_by_folder = {node.folder: node for node in self.departments.values()}
        self._strangers = (f"SYN-{number:06}" for number in itertools.count(900_000))
        self._issuer_url = self.grant_id = ""

    @contextmanager
    def running(self, issuer: dict[str, Any]) -> Iterator[None]:
        """Found the ledger, grant its table, and open the portal with these issuer settings."""
        issue_certificates(self.folder)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self.folder / "apps.pem", self.folder / "apps.key")
        with json_api(context) as server, closing(self):
            server.reply_with(describe_issuer(server.url))
            self._issuer_url = server.url
            self.found()
            self.grant_id = self.grant(PURPOSE)
            self.vote(action="add-issuer", portal=CONSUMER, issuer=issuer | {"url": server.url})
            portal = self[CONSUMER].operate("token", "add", "portal", "--role", "portal")
            self[CONSUMER].tokens["portal"] = portal.strip()
            yield

    def replace_provider(self, recovery_key: str) -> None:
        """Follow "Lost machine without a backup" in recovery.md, once its processes have ended."""
        node, members = self[PROVIDER], self[BYSTANDER].client("operator").get("/v1/consortium")
        [nodes] = (
            each["nodes"] for each in members["departments"] if each["department"] == PROVIDER
        )
        [voter] = (each["node_id"] for each in nodes if each["node_id"] in members["voters"])
        shutil.rmtree(node.folder)
        self._run(
            *("concordat-node", "init", node.folder, "--join", self.genesis, "--recover"),
            *("--department", PROVIDER, "--title", FOUNDERS[PROVIDER]),
            *("--rpc-address", f"{node.host}:{node.rpc_port}"),
            *("--http-listen", f"{node.host}:{node.http_port}"),
            typed=f"{recovery_key}\n",
        )
        self._add_register(PROVIDER)
        node.start()
        vote = partial(pass_proposal, self, by=(BYSTANDER, CONSUMER))
        for each in nodes:
            if each["node_id"] != voter:
                vote(action="retire-node", node_id=each["node_id"])
        vote(action="replace-node", node_id=voter, enrolment=node.enrolment, votes=True)
        self.wait_ready(node)

    def fetch_log(self, person: str = "", **options: int) -> dict[str, Any]:
        """Return a person's access log, by default that of somebody whom nobody has looked up."""
        token = id_tokens.token(person or next(self._strangers), iss=self._issuer_url)
        body = {"id_token": token, **options}
        return self[CONSUMER].client("portal").post("/v1/my-data/access-log", body)

    def assert_all_proven(self, served: dict[str, set[str]], *, since_ms: int) -> None:
        """Assert that the first whole index after a time proves these exchanges, by person."""

        def is_whole() -> bool:
            threading.Event().wait(1)  # each request is an exchange
            log = self.fetch_log()
            return not log["is_incomplete"] and log["cutoff_ms"] > since_ms

        wait_for(is_whole, "a complete access log", timeout_s=120)
        for person, exchange_ids in served.items():
            proven, options = set(), {}
            while True:
                log = self.fetch_log(person, **options)
                [provider] = log["providers"]
                assert provider["missing"] is None and log["recent"]["missing"] == []
                proven |= {x["exchange_id"] for entry in log["entries"] for x in entry["receipts"]}
                if not log["has_more"]:
                    break
                options = {"until_ms": log["entries"][-1]["time_ms"] + 1}
            assert exchange_ids and exchange_ids <= proven

    def _run(self, name: str, *arguments: str | Path, typed: str = "") -> str:
        """Run a command. After `init`, note the recovery key and trust the issuer's authority."""
        output = self[PROVIDER].version.check_output(name, *arguments, typed=typed)
        if arguments[0] == "init":
            node = self._nodes_by_folder[Path(arguments[1])]
            if printed := re.search(r"recovery key: (.*)", output):
                node.recovery_key = printed[1]
            with (node.folder / "node.toml").open("a", encoding="utf-8") as file:
                file.write(f'\n[outgoing]\nca_file = "{self.folder}/city.pem"\nproxy = "none"\n')
        return output


class PersonLoad:
    """One application per person, each of which looks her up again and again.

    Attributes:
        served: By person, the ids of the exchanges whose response has reached the application.
        failures: The other responses.
    """

    def __init__(self, city: PortalConsortium) -> None:
        self.served: dict[str, set[str]] = defaultdict(set)
        self.failures: list[str] = []
        self._city = city
        self._done = threading.Event()

    @contextmanager
    def running(self) -> Iterator[None]:
        with ThreadPoolExecutor(len(PERSONS)) as pool, ExitStack() as stack:
            for person in PERSONS:
                stack.callback(pool.submit(self._run, person).result)
            stack.callback(self._done.set)
            yield

    def wait_for_more(self, count: int) -> None:
        """Wait for further lookups of each person. Asserts that none has failed so far."""
        targets = {person: len(self.served[person]) + count for person in PERSONS}

        def has_more() -> bool:
            return all(len(self.served[person]) >= each for person, each in targets.items())

        wait_for(lambda: self.failures or has_more(), "more lookups")
        assert self.failures == []

    def _run(self, person: str) -> None:
        node = self._city[CONSUMER]
        body = {"grant_id": self._city.grant_id, "purpose": PURPOSE, "case": "A-17"}
        body |= {"query": {"where": {"id_number": person}}}
        headers = {"Authorization": f"Bearer {node.tokens['app']}"}
        with httpx2.Client(base_url=node.url, headers=headers, trust_env=False, timeout=60) as http:
            while not (self._done.is_set() or self.failures):
                response = http.post("/v1/exchanges", json=body)
                if response.is_success:
                    self.served[person].add(response.json()["exchange_id"])
                else:
                    self.failures.append(response.text)
