"""Starts the city's nodes, members and grants, by the product's commands and HTTP routes."""

import json
import os
import secrets
import socket
import sys
import threading
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from subprocess import Popen
from typing import Any

from click.testing import CliRunner
from concordat_client import AsyncClient, Client, GrantRequest
from demo.cluster import Cluster, DemoFailed, Department, free_ports
from demo.sources import Postgres, postgres_fits

import cli.main
import node.admin.commands
from city.store import Store
from city.town.issuer import make_certificate, named, new_key
from city.town.members import (
    NODES,
    ODD,
    OFFERS,
    OPERATORS,
    PORTAL,
    PUBLIC,
    REGISTERS,
    Wish,
    guests,
    wishes,
)
from city.town.registers import Person, ago, lines, table, tests_script

PROGRAMS = {"concordat": cli.main.main, "concordat-node": node.admin.commands.main}

SETTINGS = (
    *("department-threshold-percent=50", "setting-threshold-percent=50"),
    *("emergency-exchanges-max=1000000", "index-interval-ms=300000"),
)
"""Half of the members decide, a whole city may show its health code, and people see who used their
data after five minutes."""

ROLES = ("app", "steward", "auditor", "operator", "delegate")

DESK = "desk"
"""The word with which officials sign in to the app. Everybody here is made up."""

VISITOR = "SYN-000009"
"""A person who gets the rent allowance and the bus pass."""

START_S = 120.0
"""Longest wait for a program that starts: a city starts them all at once."""

_one_command = threading.Lock()


def command(program: str, *arguments: str) -> str:
    """Run a command of the product in this process. Returns its output. Raises DemoFailed.

    Founding a city takes a hundred commands, and each process would need half a second to start.
    """
    with _one_command:  # it takes the process's standard output
        done = CliRunner().invoke(PROGRAMS[program], list(arguments))
    if done.exit_code != 0:
        raise DemoFailed(f"{program} {' '.join(arguments[:3])}: {done.output} {done.exception!r}")
    return done.stdout


class Town(Cluster):
    """The members' nodes in one folder, the operators' systems, and the city's app.

    app: the app's address.
    """

    def __init__(self, folder: Path, departments: int) -> None:
        super().__init__(folder, NODES)
        self.guests = guests(departments)
        self.app = ""
        self._clients: dict[str, Client] = {}

    def open(self, people: list[Person], say: Callable[[str], None]) -> None:
        """Found the ledger, start all, admit the members, and grant what they need."""
        systems_port, app_port, issuer_port = free_ports(3)
        self.found(*SETTINGS)
        for place, (name, title) in enumerate(self.guests.items()):
            self._enrol_guest(name, title, self[list(NODES)[place % len(NODES)]])
        for name in NODES:
            self._add_token(self[name], "delegate")
        self._connect(people, systems_port)
        portal, key = self[PORTAL], new_key()
        app, issuer = f"http://127.0.0.1:{app_port}", f"https://localhost:{issuer_port}"
        shared = {"SECRET": secrets.token_hex()}
        self._serve(
            "city.identity",
            issuer_port,
            shared | {"ISSUER": issuer, "APP": app, "KEY": json.dumps(key.as_dict(private=True))},
            tls=self._trust_issuer(portal),
        )
        say(f"{len(NODES)} nodes start")
        systems = self._start_systems(systems_port)
        self.start()
        say(f"{len(self.guests)} more departments and operators join; others host them")
        for name in self.guests:
            self._admit(name)
        self._decide(named(issuer, key, PORTAL), "People see who used their data.")
        say("they publish their registers, ask for data, and approve")
        self._publish()
        self._share()
        settings = {
            "URL": portal.url,
            "TOKEN": portal.tokens["app"],
            "DEPARTMENT": PORTAL,
            "DATABASE": str(portal.folder / "app.db"),
            "OPERATORS": systems,
            "DESK": DESK,
            "MY_DATA": f"{portal.url}/my-data",
        }
        self.app = self._serve("city.app", app_port, shared | settings)

    def steward(self, name: str) -> AsyncClient:
        """Make a client for a department's steward, for `async with`."""
        return AsyncClient(self[name].url, self[name].tokens["steward"])

    def start(self) -> None:
        """Start the nodes, and wait until they are ready."""
        for name in NODES:
            self[name].start()
        for name in NODES:
            self.wait_ready(self[name], START_S)

    def _run(self, name: str, *arguments: str) -> str:
        return command(name, *arguments)

    def _start_systems(self, port: int) -> str:
        """Start the operators' systems. Returns their address."""
        present = [self[name] for name in OPERATORS if name in self.guests]
        nodes = self.folder / "operators.json"
        nodes.write_text(
            json.dumps({each.name: (each.url, each.tokens["app"]) for each in present})
        )
        return self._serve("city.town.operators", port, {"NODES": str(nodes)})

    def _trust_issuer(self, portal: Department) -> Path:
        """Make the issuer's certificate, which the portal's node trusts. Returns its file."""
        made = self.folder / "issuer.pem"
        make_certificate(made)
        portal.launcher = ("env", f"SSL_CERT_FILE={made}")
        with (portal.folder / "node.toml").open("a", encoding="utf-8") as file:
            file.write(f'\n[console]\npublic_url = "{portal.url}"\n')
        return made

    def _serve(
        self, module: str, port: int, settings: dict[str, str], *, tls: Path | None = None
    ) -> str:
        """Start a web application. Returns its address, once it answers. tls: its certificate."""
        path = self.folder / f"{module}.log"
        with path.open("wb") as log:
            process = Popen(  # noqa: S603 - our own command
                [
                    *(sys.executable, "-m", "uvicorn", f"{module}:app"),
                    *("--port", str(port), "--no-access-log"),
                    *("--timeout-graceful-shutdown", "2"),  # or it would wait for nodes that ended
                    *(
                        ()
                        if tls is None
                        else ("--ssl-keyfile", str(tls), "--ssl-certfile", str(tls))
                    ),
                ],
                stdout=log,
                stderr=log,
                env=os.environ | settings | {"PYTHONPATH": os.pathsep.join(sys.path)},
                start_new_session=True,  # Ctrl-C reaches only the program that ends all others
            )
        self.helpers.append(process)
        deadline = time.monotonic() + START_S
        while True:
            try:
                socket.create_connection(("127.0.0.1", port)).close()
                return f"http://127.0.0.1:{port}"
            except ConnectionError:
                if process.poll() is not None or time.monotonic() > deadline:
                    said = path.read_text(encoding="utf-8", errors="replace")[-2000:]
                    raise DemoFailed(f"{module} did not start:\n{said}") from None
                time.sleep(0.1)

    def _enrol_guest(self, name: str, title: str, host: Department) -> None:
        """Make a guest's own keys, and its folder at the host."""
        own, folder = self.folder / f"{name}-keys", host.folder / "hosted" / name
        named = ("--department", name, "--title", title, "--join", str(self.genesis))
        command("concordat-node", "enrol", str(own), *named)
        config = ("--config", str(host.folder / "node.toml"))
        enrolment = str(own / f"{name}.enrolment.json")
        command("concordat-node", "host", enrolment, str(folder), *config)
        guest = Department(name, folder, host.http_port, host.rpc_port)
        self.departments[name] = guest
        for role in ROLES[:-1]:
            self._add_token(guest, role)

    def _add_token(self, department: Department, role: str) -> None:
        config = ("--config", str(department.folder / "node.toml"))
        secret = command("concordat-node", "token", "add", f"city-{role}", "--role", role, *config)
        department.tokens[role] = secret.strip()

    def _connect(self, people: list[Person], systems_port: int) -> None:
        """Give each department its data: SQLite, PostgreSQL, files and HTTP interfaces."""
        for host in NODES:
            folder = self[host].folder
            served = [each for each in self.guests if self[each].folder.parent.parent == folder]
            entries = "".join(f'{each} = "hosted/{each}"\n' for each in served)
            with (folder / "node.toml").open("a", encoding="utf-8") as file:
                file.write(f"\n[hosted_departments]\n{entries}")
        self._sqlite(
            "civil-affairs/residents",
            [(p.id_number, p.name, str(p.born), p.address, int(p.registered)) for p in people],
        )
        self._sqlite("tax-office/incomes", [(p.id_number, p.income) for p in people if p.income])
        exposed = [(p.id_number, str(ago(2))) for p in people if p.exposed]
        self._sqlite("transport/exposures", exposed)
        rents = [(p.id_number, p.rent, ago(900)) for p in people if p.rent]
        self._csv("housing/tenancies", rents)
        students = [(p.id_number, p.school, ago(-300)) for p in people if p.school]
        self._csv("education/students", students)
        self._tests(people)
        Store(self[PORTAL].folder / "app.db").close()
        self._source(f"{PORTAL}/journeys", kind="sql", url="sqlite:///app.db", table="journeys")
        for name in OPERATORS:
            if name in self.guests:
                url = f"http://127.0.0.1:{systems_port}/{name}/offers"
                self._source(f"{name}/offers", kind="http", url=url)

    def _source(self, dataset: str, **settings: Any) -> None:
        publisher, _, name = dataset.partition("/")
        self.configure(publisher, {"dataset": name} | settings)

    def _sqlite(self, dataset: str, rows: Iterable[tuple[object, ...]]) -> None:
        publisher, _, name = dataset.partition("/")
        columns = ", ".join(REGISTERS[dataset].fields)
        table(self[publisher].folder / f"{name}.db", name, columns, rows)
        self._source(dataset, kind="sql", url=f"sqlite:///{name}.db", table=name)

    def _csv(self, dataset: str, rows: Iterable[tuple[object, ...]]) -> None:
        publisher, _, name = dataset.partition("/")
        lines(self[publisher].folder / f"{name}.csv", list(REGISTERS[dataset].fields), rows)
        self._source(dataset, kind="csv", path=f"{name}.csv")

    def _tests(self, people: list[Person]) -> None:
        """Keep the infection tests in PostgreSQL if it is installed, else in SQLite."""
        self.folder.chmod(0o711)
        if not postgres_fits(self.folder):
            rows = [(p.id_number, str(ago(1)), int(p.infected)) for p in people]
            self._sqlite("health/tests", rows)
            return
        postgres = Postgres(self.folder / "postgres", self.spare_ports[1], tests_script(people))
        self.closers.append(postgres.stop)
        self._source("health/tests", kind="sql", url=postgres.url, table="tests")

    def _admit(self, name: str) -> None:
        """Let the members admit a guest, which then lets its host sign for it."""
        own = self.folder / f"{name}-keys"
        enrolment = json.loads((own / f"{name}.enrolment.json").read_text(encoding="utf-8"))
        action = {"action": "admit-department", "enrolment": enrolment}
        self._decide(action, "It serves the people of this city.")
        host = next(each for each in NODES if self[each].http_port == self[name].http_port)
        self._signed(name, "add-key", str(self[name].folder / "record-key.json"), "--host", host)

    def _decide(self, action: dict[str, Any], reason: str) -> None:
        """Let as many members vote for an action as have to."""
        first, *others = (self[each].client("delegate") for each in NODES)
        proposal = first.post("/v1/proposals", {"action": action, "reason": reason})["record_id"]
        missing = first.get(f"/v1/proposals/{proposal}")["needed"] - 1
        for other in others[:missing]:
            other.post(f"/v1/proposals/{proposal}/ballot", {"approves": True})
        for guest in list(self.guests)[: max(0, missing - len(others))]:
            self._signed(guest, "vote", proposal, "yes")

    def _signed(self, name: str, *arguments: str) -> None:
        """Run a command of a guest, which it signs with its own key."""
        node = ("--url", self[PORTAL].url, "--token", self[PORTAL].tokens["app"])
        keys = ("--keys", str(self.folder / f"{name}-keys" / "keys"))
        command("concordat", "consortium", *arguments, *keys, *node)

    def _client(self, name: str) -> Client:
        """Return the client with which a department's steward shares data while the city starts."""
        if name not in self._clients:
            self._clients[name] = Client(self[name].url, self[name].tokens["steward"])
            self.closers.append(self._clients[name].close)
        return self._clients[name]

    def _publish(self) -> None:
        """Publish all registers, and the policy that approves requests for public ones."""
        offers = {f"{name}/offers": OFFERS for name in OPERATORS if name in self.guests}
        for dataset, register in (REGISTERS | offers).items():
            publisher, _, name = dataset.partition("/")
            self._client(publisher).publish(register.offer(name))
            if register.classification == "public":
                steward = self[publisher].client("steward")
                steward.post(f"/v1/policies/{name}", {"policy": PUBLIC})

    def _share(self) -> None:
        """Ask for all grants. Policies and stewards approve them, and one odd request waits."""
        asked = {self._ask(wish): wish for wish in wishes(set(self.departments))}
        for grant_id, wish in asked.items():
            provider, _, name = wish.dataset.partition("/")
            if name != "offers":
                self._client(provider).decide(grant_id, "approve")
        portal, deadline = self._client(PORTAL), time.monotonic() + START_S
        while any(portal.grants(status="requested")):
            if time.monotonic() > deadline:
                raise DemoFailed("some grants are not decided")
            time.sleep(0.1)
        if ODD.consumer in self.guests:
            self._ask(ODD)

    def _ask(self, wish: Wish) -> str:
        """Request a grant. Returns its id."""
        provider, _, dataset = wish.dataset.partition("/")
        wanted: GrantRequest = {
            "provider": provider,
            "dataset": dataset,
            "fields": list(wish.fields),
            "purpose": "dpv:RequestedServiceProvision",
            "description": wish.why,
            "legal_basis": "dpv:LegalObligation",
            "legal_reference": wish.law,
        }
        return self._client(wish.consumer).request_grant(wanted).record_id
