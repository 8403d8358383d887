"""The consortium of the recovery matrix: node processes, an identity provider and a service.

Once it is founded, it is driven only through public commands and HTTP.
"""

import html
import json
import os
import re
import shutil
import ssl
import subprocess
import time
from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import httpx2
from support import id_tokens
from support.cluster import Cluster, Department, build_command
from support.in_process_cluster import bootstrap_cluster
from support.json_api import Call, JsonApi, json_api
from support.private_ca import issue_certificates
from support.requirements import needs_file

from ledger.genesis import Setting

PROVIDER, CONSUMER, PORTAL = PARTIES = ("registry", "housing", "service-desk")
BYSTANDERS = ("civil-affairs", "health")
"""Departments that only vote and recount."""

VOTERS = (PROVIDER, *BYSTANDERS)
DAY_S = 86_400
WAIT_S = 90
CREDENTIAL_DAYS = 3_650
"""Lifetime of tokens and certificates. They stay valid while the clocks are years ahead."""

LIBFAKETIME = "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1"

SLEEP_PATCH = "import select, time\ntime.sleep = lambda s: select.select([], [], [], s)\n"
"""libfaketime 0.9.10 also shifts the monotonic deadline of `time.sleep`, which then fails."""


def wait_for[T](poll: Callable[[], T | None], description: str) -> T:
    """Return the first true result. It polls less than 30 times, which is a person's rate limit."""
    deadline, pause_s = time.monotonic() + WAIT_S, 0.1
    while not (result := poll()):
        assert time.monotonic() < deadline, f"waited {WAIT_S} s for {description}"
        time.sleep(pause_s)
        pause_s = min(1.3 * pause_s, 10)
    return result


def in_parallel[T](action: Callable[[T], object], items: Iterable[T]) -> None:
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(action, items))


def ok(response: httpx2.Response) -> Any:
    """Return the JSON body of a response that must be successful."""
    assert response.is_success, f"{response.url.path}: {response.status_code} {response.text}"
    return response.json()


def get_error_code(response: httpx2.Response) -> str | None:
    if response.is_success:
        return None
    problem = response.json()
    return str(problem.get("code") or problem["type"].rpartition(":")[2])


class RecoveryConsortium:
    """Five departments. With `second_nodes`, each of the `PARTIES` also has a node "NAME-2".

    Attributes:
        folder: All files: the nodes' directories, the backups, and what users have saved.
        nodes: The nodes that have not been lost. A department's name gives the one that it uses.
        days_passed: How far the true time is ahead of this process's clock.
    """

    departments: Sequence[str] = (*BYSTANDERS, *PARTIES)
    voters: Sequence[str] = VOTERS
    settings: Sequence[Setting] = (Setting("index-interval-ms", 10_000),)
    token_days = CREDENTIAL_DAYS

    def __init__(self, root: Path, issuer: JsonApi, service: JsonApi, second_nodes: bool) -> None:
        self.folder, self._snapshot = root / "live", root / "snapshot"
        self.issuer, self.service = issuer, service
        issuer.respond = self._respond_as_issuer
        service.respond = lambda _: {"number": "1"}
        owners = {f"{name}-2": name for name in PARTIES if second_nodes}
        titles = {name: name.title() for name in (*self.departments, *owners)}
        self.cluster = Cluster(self.folder, titles)
        bootstrap_cluster(
            self.cluster,
            self.settings,
            voters=self.voters,
            second_nodes=owners,
            token_days=self.token_days,
        )
        self.nodes = dict(self.cluster.departments)
        self.days_passed = 0
        self._launcher: tuple[str, ...] = ()
        self._saved_calls: list[Call] = []
        self._http = httpx2.Client(trust_env=False, timeout=WAIT_S, headers={"Connection": "close"})
        for node in self.nodes.values():
            config = node.folder / "node.toml"  # a busy machine must not cause elections
            config.write_text(config.read_text().replace("[rpc]", "[rpc]\nelection_ticks = 30"))
            self.configure(node, f'[outgoing]\nproxy = "none"\nca_file = "{root / "city.pem"}"')

    def configure(self, node: Department, section: str) -> None:
        with (node.folder / "node.toml").open("a", encoding="utf-8") as file:
            file.write(f"\n{section}\n")

    def list_nodes(self, department: str) -> list[Department]:
        return [node for name, node in self.nodes.items() if name.startswith(department)]

    # Processes, disks and clocks.

    def launch(self) -> None:
        """Start the nodes that are not running."""
        for node in self.nodes.values():
            if node.process is None:
                node.launcher = self._launcher
                node.start()

    def start(self) -> None:
        """Start the nodes, and wait until all are ready."""
        self.launch()
        for node in self.nodes.values():
            self.cluster.wait_ready(node, WAIT_S)

    def stop(self) -> None:
        in_parallel(Department.stop, self.nodes.values())

    def close(self) -> None:
        self.stop()
        self._http.close()

    def save(self) -> None:
        """Stop the nodes, and take the snapshot to which `reset` returns."""
        # Without a quorum no block follows, so that the other nodes stop with the same ledger.
        in_parallel(Department.stop, [self.nodes[name] for name in BYSTANDERS])
        self.stop()
        shutil.copytree(self.folder, self._snapshot)
        self._saved_calls = list(self.service.calls)

    def reset(self) -> None:
        """Return to the snapshot, with all nodes stopped and all clocks correct."""
        self.stop()
        shutil.rmtree(self.folder)
        shutil.copytree(self._snapshot, self.folder)
        self.service.calls = list(self._saved_calls)
        self.nodes = dict(self.cluster.departments)
        self.days_passed, self._launcher = 0, ()

    def set_clocks(self, *, days_ahead: int) -> None:
        """Set the wall clocks of all nodes and commands that were started after the first call."""
        needs_file(LIBFAKETIME)
        (self.folder / "sitecustomize.py").write_text(SLEEP_PATCH)
        draft = self.folder / "clock.new"
        draft.write_text(f"+{days_ahead}d\n")
        self._launcher = (
            "env",
            f"PYTHONPATH={self.folder}",
            f"LD_PRELOAD={LIBFAKETIME}",
            f"FAKETIME_TIMESTAMP_FILE={draft.replace(self.folder / 'clock')}",
            "FAKETIME_CACHE_DURATION=1",
            "FAKETIME_DONT_FAKE_MONOTONIC=1",
            "FAKETIME_FORCE_MONOTONIC_FIX=0",
            "NO_FAKE_STAT=1",
        )

    def now_ms(self) -> int:
        """Return the true Unix time."""
        return int(1000 * (time.time() + self.days_passed * DAY_S))

    # Commands and the HTTP API.

    def run(
        self,
        command: Sequence[str],
        *,
        cwd: Path | None = None,
        typed: str = "",
        exit_codes: Container[int] = (0,),
    ) -> str:
        """Run a command, by default in `folder`, and return its output and then its messages."""
        done = subprocess.run(
            [*self._launcher, *command],
            cwd=cwd or self.folder,
            env=os.environ | {"XDG_STATE_HOME": str(self.folder / "state")},
            input=typed,
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode in exit_codes, f"{command[1:4]}: {done.stdout}{done.stderr}"
        return done.stdout + done.stderr

    def run_as(self, name: str, role: str, command: Sequence[str]) -> str:
        """Run a `concordat` command against a node."""
        node = self.nodes[name]
        return self.run([*command, f"--url={node.url}", f"--token={node.tokens[role]}"])

    def add_token(self, node: Department, name: str, *, role: str) -> None:
        command = build_command("concordat-node", "token", "add", name, f"--role={role}")
        node.tokens[name] = self.run(command, cwd=node.folder).split()[0]

    def get(self, name: str, role: str, path: str) -> httpx2.Response:
        node = self.nodes[name]
        headers = {"Authorization": f"Bearer {node.tokens[role]}"}
        return self._http.get(node.url + path, headers=headers)

    def post(
        self, name: str, role: str, path: str, body: Any = None, *, key: str | None = None
    ) -> httpx2.Response:
        node = self.nodes[name]
        headers = {"Authorization": f"Bearer {node.tokens[role]}"}
        if key is not None:
            headers["Idempotency-Key"] = key
        return self._http.post(node.url + path, json=body, headers=headers)

    def get_status(self, name: str) -> Any:
        return ok(self.get(name, "operator", "/v1/status"))

    def get_ledger_time_ms(self) -> int:
        height = self.get_status(PROVIDER)["certified_height"]
        return int(ok(self.get(PROVIDER, "auditor", f"/v1/blocks/{height}"))["time_ms"])

    def catch_up(self) -> None:
        """Wait until every running node has every record that is certified now."""
        running = [name for name, node in self.nodes.items() if node.process]
        path = "/v1/datasets?consistent=true"
        wait_for(lambda: all(self.get(x, "steward", path).is_success for x in running), "a leader")

    def pass_proposal(self, command: Sequence[str]) -> str:
        """Run a `propose` command, have the others approve, and return the command's output."""
        running = [name for name in self.departments if self.nodes[name].process]
        output = self.run_as(running[0], "delegate", [*command, "--format=json"])
        proposal, _ = json.JSONDecoder().raw_decode(output)
        path = f"/v1/proposals/{proposal['record_id']}"
        for name in running[1:]:
            self.catch_up()
            if ok(self.get(name, "delegate", path))["status"] == "open":
                ok(self.post(name, "delegate", f"{path}/ballot", {"approves": True}))
        return output

    def sync_mirror(self, *options: str, exit_codes: Container[int] = (0,)) -> str:
        """Create or update the auditor's mirror from the provider's node."""
        node = self.nodes[PROVIDER]
        command = build_command("concordat", "audit", "sync", node.url)
        command += ["--token", node.tokens["auditor"], "--genesis", "genesis.json"]
        return self.run([*command, *options], exit_codes=exit_codes)

    # Data subjects.

    def post_as_person(
        self, person: str, path: str, *, nonce: str = "", **body: Any
    ) -> httpx2.Response:
        """Call a route under /v1/my-data for a person who has just signed in at the portal."""
        body["id_token"] = self._issue_id_token(person, nonce)
        return self.post(PORTAL, "portal", f"/v1/my-data/{path}", body)

    @contextmanager
    def sign_in_to_my_data(self, person: str) -> Iterator[httpx2.Client]:
        """Sign in as a browser does, and yield a client with the session."""
        url = self.nodes[PORTAL].url
        with httpx2.Client(base_url=url, trust_env=False, timeout=WAIT_S) as browser:
            link = re.findall(r'"(/my-data/sign-in[^"]*)"', browser.get("/my-data").text)[0]
            request = httpx2.URL(browser.get(html.unescape(link)).headers["location"]).params
            code = f"{person} {request['nonce']}"
            browser.get(request["redirect_uri"], params={"code": code, "state": request["state"]})
            yield browser

    def open_my_data(self, person: str) -> str:
        """Return the HTML of a person's page."""
        with self.sign_in_to_my_data(person) as browser:
            page = browser.get("/my-data", follow_redirects=True)
        assert page.is_success and "sign-out" in page.text, page.text
        return page.text

    def _issue_id_token(self, person: str, nonce: str) -> str:
        now = self.now_ms() // 1000
        times: dict[str, Any] = {"iat": now, "auth_time": now, "exp": now + 300}
        return id_tokens.token(
            person, algorithm="RS256", iss=self.issuer.url, sub=person, nonce=nonce, **times
        )

    def _respond_as_issuer(self, call: Call) -> dict[str, Any]:
        if call.path == "/keys":
            return {"keys": [key.as_dict() for key in id_tokens.public_keys()]}
        if call.path == "/token":
            person, nonce = httpx2.QueryParams(call.body)["code"].split()
            id_token = self._issue_id_token(person, nonce)
            return {"access_token": "unused", "token_type": "Bearer", "id_token": id_token}
        return {
            "issuer": self.issuer.url,
            "jwks_uri": f"{self.issuer.url}/keys",
            "authorization_endpoint": f"{self.issuer.url}/authorize",
            "token_endpoint": f"{self.issuer.url}/token",
        }


@contextmanager
def found_consortium(
    root: Path, *, second_nodes: bool, kind: type[RecoveryConsortium] = RecoveryConsortium
) -> Iterator[RecoveryConsortium]:
    """Found a consortium in an empty directory, without starting its nodes."""
    issue_certificates(root, days=(-1, CREDENTIAL_DAYS))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(root / "apps.pem", root / "apps.key")
    with (
        json_api(context) as issuer,
        json_api() as service,
        closing(kind(root, issuer, service, second_nodes)) as consortium,
    ):
        yield consortium
