"""Bootstraps the city's nodes, members, datasets and grants through the CLI and the HTTP API."""

import json
import os
import secrets
import socket
import sys
import threading
import time
from collections.abc import Callable, Iterable
from datetime import UTC, datetime, timedelta
from pathlib import Path
from subprocess import Popen
from typing import Any

from click.testing import CliRunner
from concordat_client import AsyncClient, Client, GrantRequest
from demo.cluster import Cluster, DemoFailed, Department, free_ports, is_port_free
from demo.sources import Postgres, is_postgres_available

import cli.main
import node.admin.commands
from city.i18n import LANGUAGES, Translator, translate_into_all
from city.journeys import HOTEL, HOTEL_SERVICE
from city.store import Store
from city.town import hotel
from city.town.issuer import build_add_issuer_action, generate_key, write_certificate
from city.town.members import (
    BOOKING_SYSTEMS,
    NODES,
    OFFERS,
    OPERATORS,
    PORTAL,
    PORTAL_APPLICATIONS,
    PUBLIC_POLICY,
    QUESTIONABLE_REQUEST,
    REGISTERS,
    SOCIAL_HOUSING,
    VEHICLE_TAX,
    GrantSpec,
    build_vocabulary,
    get_purpose,
    get_title,
    required_grants,
    select_hosted_departments,
)
from city.town.registers import (
    Person,
    days_ago,
    get_plate,
    infection_tests_script,
    write_csv,
    write_sqlite,
)

PROGRAMS = {"concordat": cli.main.main, "concordat-node": node.admin.commands.main}

SETTINGS = (
    *("department-threshold-percent=50", "setting-threshold-percent=50"),
    "emergency-exchanges-max=1000000",
)
"""Consortium settings: votes need half of the members, and an emergency grant can serve all."""

ROLES = {
    "steward": "Data steward",
    "auditor": "Auditor",
    "dpo": "Data protection officer",
    "operator": "Node operator",
    "delegate": "Management delegate",
}
"""The roles that sign in to a console. Hosted departments vote with their keys: no delegate."""

DESK_PASSWORD = "desk"  # noqa: S105
"""The password with which officials sign in to the portal. It protects only synthetic data."""

VISITOR = "SYN-000009"
"""A resident who is eligible for the rent allowance and the bus pass.

The simulation never acts as this resident, so that a visitor can still apply for both.
"""

START_TIMEOUT_S = 120.0
"""Start-up timeout. It is generous because the city starts all its processes at once."""

_command_lock = threading.Lock()


def run_command(program: str, *arguments: str) -> str:
    """Run a Concordat command in this process, and return its output. Raises `DemoFailed`.

    Bootstrapping takes about a hundred commands, and a subprocess needs half a second to start.
    """
    with _command_lock:  # CliRunner replaces the process-wide standard output
        result = CliRunner().invoke(PROGRAMS[program], list(arguments))
    if result.exit_code != 0:
        raise DemoFailed(
            f"{program} {' '.join(arguments[:3])}: {result.output} {result.exception!r}"
        )
    return result.stdout


class Town(Cluster):
    """The whole city: the nodes, the operators' systems and the citizen portal.

    Attributes:
        app: The portal's URL.
        tax_register: The URL of the Tax Office's own system.
    """

    def __init__(
        self,
        folder: Path,
        departments: int,
        *,
        language: str = "en",
        index_interval_ms: int = 300_000,
    ) -> None:
        """Plan the city.

        Args:
            language: The language of all free text. Titles are published in every language.
            index_interval_ms: How often access logs are updated.
        """
        super().__init__(folder, NODES, trust_clock=True)
        self.translator = Translator(language)
        self._settings = (*SETTINGS, f"index-interval-ms={index_interval_ms}")
        self.hosted_departments = select_hosted_departments(departments)
        self.app = self.tax_register = ""
        self._clients: dict[str, Client] = {}

    def launch(self, people: list[Person], echo: Callable[[str], None], host: str = "") -> None:
        """Found the ledger, start all processes, admit the members and create their grants.

        Args:
            host: This machine's address on its network. If given, phones can reach the portal.
        """
        _ = self.translator
        systems_port, app_port, issuer_port = free_ports(3)
        self.bootstrap(*self._settings)
        for index, name in enumerate(self.hosted_departments):
            self._enrol_hosted(name, self[list(NODES)[index % len(NODES)]])
        for name in NODES:
            for role in ROLES:
                self._add_token(self[name], role)
        self._add_application_tokens()
        self._create_sources(people, systems_port)
        portal, key = self[PORTAL], generate_key()
        app, issuer = f"http://127.0.0.1:{app_port}", f"https://localhost:{issuer_port}"
        shared = {"SECRET": secrets.token_hex()}
        self._start_server(
            "city.identity",
            issuer_port,
            shared | {"ISSUER": issuer, "APP": app, "KEY": json.dumps(key.as_dict(private=True))},
            tls=self._trust_issuer(issuer, portal, app),
        )
        echo(_("starting {count} nodes", count=len(NODES)))
        systems = self._start_systems(systems_port)
        self.start()
        self._adopt_vocabulary()
        echo(
            _(
                "admitting {count} hosted departments and operators",
                count=len(self.hosted_departments),
            )
        )
        for name in self.hosted_departments:
            self._admit(name)
        self._pass_proposal(
            build_add_issuer_action(issuer, PORTAL),
            _("Residents can see who accessed their data."),
        )
        echo(_("publishing datasets, and requesting and approving grants"))
        self._publish()
        if HOTEL in self.hosted_departments:
            self._publish_hotel_api(f"{systems}/hotel")
        self._create_grants()
        self.check_housing_eligibility(VISITOR)
        self.assess_vehicle_tax(get_plate(VISITOR))
        self.tax_register = f"{systems}/tax-office/"
        self._start_portal(app_port, host, shared | {"OPERATORS": systems})

    def _start_portal(self, port: int, host: str, settings: dict[str, str]) -> None:
        portal = self[PORTAL]
        tokens = {name: portal.tokens[name] for name in PORTAL_APPLICATIONS}
        settings = settings | {
            "URL": portal.url,
            "TOKENS": json.dumps(tokens),
            "JOURNEYS_TOKEN": run_command(
                *("concordat-node", "token", "add", "journey-grants", "--role", "operator"),
                *("--dataset", f"{PORTAL}/journeys", "--config", str(portal.folder / "node.toml")),
            ).strip(),
            "DEPARTMENT": PORTAL,
            "DATABASE": str(portal.folder / "app.db"),
            "DESK": DESK_PASSWORD,
            "MY_DATA": f"{portal.url}/my-data",
        }
        if host:
            settings |= {"UVICORN_HOST": "0.0.0.0", "ENTRANCE": f"http://{host}:{port}/entrance"}  # noqa: S104
        self.app = self._start_server("city.app", port, settings)

    def steward(self, name: str) -> AsyncClient:
        """Create a client with a department's steward token, for use in `async with`."""
        return AsyncClient(self[name].url, self[name].tokens["steward"])

    def check_housing_eligibility(self, id_number: str) -> None:
        """Have the Housing Bureau read a resident's income, for its waiting list."""
        self._look_up(SOCIAL_HOUSING, "W", id_number=id_number)

    def assess_vehicle_tax(self, plate: str) -> None:
        """Have the Tax Office look up a car by its number plate."""
        self._look_up(VEHICLE_TAX, "V", plate=plate)

    def _look_up(self, spec: GrantSpec, case_prefix: str, **where: str) -> None:
        consumer = self[spec.consumer]
        with Client(consumer.url, consumer.tokens[spec.application]) as client:
            case = f"{case_prefix}-{secrets.token_hex(4).upper()}"
            client.exchange(spec.dataset, case=case, query={"where": where})

    def prepare_audit(self) -> Path:
        """Write the files that the auditor's guide uses, and return their shell script."""
        folder = self.folder / "audit"
        folder.mkdir(mode=0o700, exist_ok=True)
        (folder / "genesis.json").write_bytes(self.genesis.read_bytes())
        for name, member in self.departments.items():
            (folder / f"{name}.token").write_text(member.tokens["auditor"])
        providers = (f"--provider {self[name].url}=@{name}.token" for name in self.departments)
        variables = {name.upper().replace("-", "_"): self[name].url for name in self.departments}
        variables |= {"PERSON": VISITOR, "PROVIDERS": " ".join(providers)}
        founded = datetime.fromtimestamp(self.genesis.stat().st_mtime, UTC).date()
        variables |= {"TODAY": str(founded), "NEXT_WEEK": str(founded + timedelta(weeks=1))}
        script = folder / "variables.sh"
        script.write_text("".join(f"{name}='{value}'\n" for name, value in variables.items()))
        return script

    def start(self) -> None:
        """Start the nodes, and wait until they are ready."""
        for name in NODES:
            self[name].start()
        for name in NODES:
            self.wait_ready(self[name], START_TIMEOUT_S)

    def _run(self, name: str, *arguments: str) -> str:
        return run_command(name, *arguments)

    def _get_title_options(self, title: str) -> list[str]:
        return self._to_title_options(translate_into_all(title))

    def _to_title_options(self, titles: dict[str, str]) -> list[str]:
        """Convert titles by language tag to `--title` and `--translation` options."""
        main = self.translator.tag
        others = [f"--translation={tag}={title}" for tag, title in titles.items() if tag != main]
        return ["--title", titles[main], *others]

    def _start_systems(self, port: int) -> str:
        """Start the operators' systems, and return their URL."""
        clients = {
            name: (self[name].url, self[name].tokens[application])
            for name, (application, _) in BOOKING_SYSTEMS.items()
            if name in self.hosted_departments
        }
        nodes = self.folder / "operators.json"
        nodes.write_text(json.dumps(clients))
        settings = {"NODES": str(nodes), "REGISTER": str(self["tax-office"].folder / "incomes.db")}
        return self._start_server("city.town.operators", port, settings)

    def _trust_issuer(self, issuer: str, portal: Department, app: str) -> Path:
        """Create the issuer's certificate, make every node trust it, and return its path."""
        path = self.folder / "issuer.pem"
        write_certificate(path)
        for name in NODES:
            with (self[name].folder / "node.toml").open("a", encoding="utf-8") as file:
                file.write(f"\n[outgoing]\nca_file = {json.dumps(str(path.resolve()))}\n")
        origins = [app.replace("127.0.0.1", name) for name in ("127.0.0.1", "localhost")]
        with (portal.folder / "node.toml").open("a", encoding="utf-8") as file:
            file.write(f'\n[console]\npublic_url = "{portal.url}"\n')
            file.write(f'return_origins = "{" ".join(origins)}"\n')
            file.write(f'my_data_issuer = "{issuer}"\n')
        return path

    def _start_server(
        self, module: str, port: int, settings: dict[str, str], *, tls: Path | None = None
    ) -> str:
        """Start an ASGI application, and return its URL once it accepts connections.

        Args:
            settings: Additional environment variables.
            tls: A PEM file with the private key and the certificate.
        """
        if not is_port_free(port):  # the other program would be mistaken for this server
            raise DemoFailed(f"another program took port {port} of {module}; start the city again")
        if self.translator.tag != "en":
            settings = settings | {"DEFAULT_LANGUAGE": self.translator.tag}
        path = self.folder / f"{module}.log"
        with path.open("wb") as log:
            process = Popen(  # noqa: S603 - our own command
                [
                    *(sys.executable, "-m", "uvicorn", f"{module}:app"),
                    *("--port", str(port), "--no-access-log"),
                    *("--timeout-graceful-shutdown", "2"),  # don't wait for stopped nodes
                    *(
                        ()
                        if tls is None
                        else ("--ssl-keyfile", str(tls), "--ssl-certfile", str(tls))
                    ),
                ],
                stdout=log,
                stderr=log,
                env=os.environ | settings | {"PYTHONPATH": os.pathsep.join(sys.path)},
                start_new_session=True,  # only the parent gets Ctrl-C, and stops its children
            )
        self.helpers.append(process)
        deadline = time.monotonic() + START_TIMEOUT_S
        while True:
            try:
                socket.create_connection(("127.0.0.1", port)).close()
                return f"http://127.0.0.1:{port}"
            except ConnectionError:
                if process.poll() is not None or time.monotonic() > deadline:
                    log_tail = path.read_text(encoding="utf-8", errors="replace")[-2000:]
                    raise DemoFailed(f"{module} did not start:\n{log_tail}") from None
                time.sleep(0.1)

    def _enrol_hosted(self, name: str, host: Department) -> None:
        """Generate a hosted department's keys, and create its directory on the host."""
        keys_dir, folder = self.folder / f"{name}-keys", host.folder / "hosted" / name
        title = self._to_title_options({tag: get_title(name, Translator(tag)) for tag in LANGUAGES})
        options = ("--department", name, *title, "--join", str(self.genesis))
        run_command("concordat-node", "enrol", str(keys_dir), *options)
        config = ("--config", str(host.folder / "node.toml"))
        enrolment = str(keys_dir / f"{name}.enrolment.json")
        run_command("concordat-node", "host", enrolment, str(folder), *config)
        hosted = Department(name, folder, host.http_port, host.rpc_port)
        self.departments[name] = hosted
        for role in ROLES.keys() - {"delegate"}:
            self._add_token(hosted, role)

    def _add_token(self, department: Department, role: str, application: str = "") -> None:
        """Create a token, and store it in `tokens` under its application or else its role."""
        name = application or self.translator(ROLES[role])
        config = ("--config", str(department.folder / "node.toml"))
        secret = run_command("concordat-node", "token", "add", name, "--role", role, *config)
        department.tokens[application or role] = secret.strip()

    def _add_application_tokens(self) -> None:
        specs = required_grants(set(self.departments))
        applications = {(spec.consumer, spec.application) for spec in specs}
        for name, application in applications | {(PORTAL, name) for name in PORTAL_APPLICATIONS}:
            self._add_token(self[name], "app", application)

    def _create_sources(self, people: list[Person], systems_port: int) -> None:
        """Create and configure the data sources: SQLite, PostgreSQL, CSV files and HTTP APIs."""
        for host in NODES:
            folder = self[host].folder
            hosted = [
                member
                for member in self.hosted_departments
                if self[member].folder.parent.parent == folder
            ]
            entries = "".join(f'{member} = "hosted/{member}"\n' for member in hosted)
            with (folder / "node.toml").open("a", encoding="utf-8") as file:
                file.write(f"\n[hosted_departments]\n{entries}")
        self._create_sqlite_source(
            "civil-affairs/residents",
            [(p.id_number, p.name, str(p.born), p.address, int(p.registered)) for p in people],
        )
        self._create_sqlite_source(
            "tax-office/incomes", [(p.id_number, p.income) for p in people if p.income]
        )
        exposed = [(p.id_number, str(days_ago(2))) for p in people if p.exposed]
        self._create_sqlite_source("transport/exposures", exposed)
        cars = [(p.id_number, get_plate(p.id_number), 4 + p.born.year % 3) for p in people]
        self._create_sqlite_source("transport/vehicles", cars)
        rents = [(p.id_number, p.rent, days_ago(900)) for p in people if p.rent]
        self._create_csv_source("housing/tenancies", rents)
        students = [(p.id_number, p.school, days_ago(-300)) for p in people if p.school]
        self._create_csv_source("education/students", students)
        self._create_tests_source(people)
        Store(self[PORTAL].folder / "app.db").close()
        self._add_dataset_source(
            f"{PORTAL}/journeys",
            kind="sql",
            url="sqlite:///app.db",
            table="bookings",
            may_be_empty=True,
        )
        for name in OPERATORS:
            if name in self.hosted_departments:
                url = f"http://127.0.0.1:{systems_port}/{name}/offers"
                self._add_dataset_source(
                    f"{name}/offers",
                    kind="http",
                    url=url,
                    pagination="none",
                    filters={"day": ["="]},
                    sample={},
                )

    def _add_dataset_source(self, dataset: str, **settings: Any) -> None:
        publisher, _, name = dataset.partition("/")
        self.add_source(publisher, {"dataset": name} | settings)

    def _create_sqlite_source(self, dataset: str, rows: Iterable[tuple[object, ...]]) -> None:
        publisher, _, name = dataset.partition("/")
        columns = ", ".join(REGISTERS[dataset].fields)
        keys = ("id_number", *REGISTERS[dataset].local_keys)
        write_sqlite(self[publisher].folder / f"{name}.db", name, columns, rows, keys)
        self._add_dataset_source(dataset, kind="sql", url=f"sqlite:///{name}.db", table=name)

    def _create_csv_source(self, dataset: str, rows: Iterable[tuple[object, ...]]) -> None:
        publisher, _, name = dataset.partition("/")
        write_csv(self[publisher].folder / f"{name}.csv", list(REGISTERS[dataset].fields), rows)
        self._add_dataset_source(dataset, kind="csv", path=f"{name}.csv")

    def _create_tests_source(self, people: list[Person]) -> None:
        """Store the infection tests in PostgreSQL if it is available, and otherwise in SQLite."""
        self.folder.chmod(0o711)
        if not is_postgres_available(self.folder):
            rows = [(p.id_number, str(days_ago(1)), int(p.infected)) for p in people]
            self._create_sqlite_source("health/tests", rows)
            return
        postgres = Postgres(
            self.folder / "postgres", self.spare_ports[1], infection_tests_script(people)
        )
        self.closers.append(postgres.stop)
        self._add_dataset_source("health/tests", kind="sql", url=postgres.url, table="tests")

    def _admit(self, name: str) -> None:
        """Admit a hosted department by vote, and authorize its host to sign on its behalf."""
        keys_dir = self.folder / f"{name}-keys"
        enrolment = json.loads((keys_dir / f"{name}.enrolment.json").read_text(encoding="utf-8"))
        action = {"action": "admit-department", "enrolment": enrolment}
        self._pass_proposal(action, self.translator("It serves the residents of this city."))
        host = next(member for member in NODES if self[member].http_port == self[name].http_port)
        self._run_as_hosted(
            name, "add-key", str(self[name].folder / "record-key.json"), "--host", host
        )

    def _adopt_vocabulary(self) -> None:
        """Publish and adopt the vocabulary that has the titles of the applications."""
        publisher = next(iter(NODES))
        steward = self[publisher].client("steward")
        body = build_vocabulary(
            steward.get("/v1/vocabulary"), set(self.departments), self.translator
        )
        record_id = steward.post("/v1/documents/vocabulary", body)["record_id"]
        digest = steward.get(f"/v1/records/{record_id}")["attached"]["digest"]
        action = {"action": "adopt-document", "kind": "vocabulary", "publisher": publisher}
        self._pass_proposal(action | {"document": digest}, body["title"])

    def _pass_proposal(self, action: dict[str, Any], reason: str) -> None:
        """Propose an action, and cast enough votes to pass it."""
        first, *others = (self[member].client("delegate") for member in NODES)
        proposal = first.post("/v1/proposals", {"action": action, "reason": reason})["record_id"]
        missing = first.get(f"/v1/proposals/{proposal}")["needed"] - 1
        for other in others[:missing]:
            other.post(f"/v1/proposals/{proposal}/ballot", {"approves": True})
        for hosted in self.hosted_departments[: max(0, missing - len(others))]:
            self._run_as_hosted(hosted, "vote", proposal, "yes")

    def _run_as_hosted(self, name: str, *arguments: str) -> None:
        """Run a `concordat consortium` command with a hosted department's own keys."""
        node = ("--url", self[PORTAL].url, "--token", self[PORTAL].tokens["operator"])
        keys = ("--keys", str(self.folder / f"{name}-keys" / "keys"))
        run_command("concordat", "consortium", *arguments, *keys, *node)

    def _get_steward_client(self, name: str) -> Client:
        """Return a cached client with a department's steward token, for use during start-up."""
        if name not in self._clients:
            self._clients[name] = Client(self[name].url, self[name].tokens["steward"])
            self.closers.append(self._clients[name].close)
        return self._clients[name]

    def _publish(self) -> None:
        """Publish all datasets, and an automatic approval policy for each public one."""
        offers = {f"{name}/offers": OFFERS for name in OPERATORS if name in self.hosted_departments}
        for dataset, register in (REGISTERS | offers).items():
            publisher, _, name = dataset.partition("/")
            self._get_steward_client(publisher).publish_dataset(
                register.to_offer(name, self.translator)
            )
            if register.classification == "public":
                steward = self[publisher].client("steward")
                steward.post(f"/v1/policies/{name}", {"policy": PUBLIC_POLICY})

    def _publish_hotel_api(self, url: str) -> None:
        """Publish the hotel's API from its OpenAPI description, as its steward would."""
        member = self[HOTEL]
        steward = ("--url", member.url, "--token", member.tokens["steward"])
        description = member.folder / "reservations.json"
        description.write_text(json.dumps(hotel.describe(self.translator)), encoding="utf-8")
        run_command(
            *("concordat", "dataset", "add-service", str(description), "--yes"),
            *self._get_title_options(hotel.app.title),
            *("--service-url", url, "--identifier", "traveller", "--subject-kind", "resident"),
            *("--classification", "personal", "--sharing", "conditional"),
            *("--config", str(member.folder / "node.toml")),
            *steward,
        )
        # An OpenAPI description has one language, so the other titles are added afterwards.
        _, path = self.translator, member.folder / "offer.json"
        run_command("concordat", "dataset", "show", HOTEL_SERVICE, f"--save-offer={path}", *steward)
        offer = json.loads(path.read_text(encoding="utf-8"))
        offer["description_translations"] = _.get_translations(hotel.app.description)
        for field in offer["fields"]:
            title = hotel.OPERATION_TITLES[field["name"]]
            field |= {"title": _(title), "translations": _.get_translations(title)}
            field |= {"meaning": _(title), "meaning_translations": _.get_translations(title)}
        member.client("steward").write("PUT", f"/v1/datasets/{offer['name']}", offer)

    def _create_grants(self) -> None:
        """Request and approve all grants, and leave one questionable request pending."""
        requested = {
            self._request_grant(spec): spec for spec in required_grants(set(self.departments))
        }
        for grant_id, spec in requested.items():
            provider, _, name = spec.dataset.partition("/")
            if name != "offers":
                register = REGISTERS.get(spec.dataset)
                co_approvers = register.co_approvers if register else ()
                for approver in (provider, *co_approvers):
                    self._get_steward_client(approver).decide(grant_id, "approve", version=1)
        portal, deadline = self._get_steward_client(PORTAL), time.monotonic() + START_TIMEOUT_S
        while any(portal.list_grants(status="requested")):
            if time.monotonic() > deadline:
                raise DemoFailed("some grant requests are still pending")
            time.sleep(0.1)
        if QUESTIONABLE_REQUEST.consumer in self.hosted_departments:
            self._request_grant(QUESTIONABLE_REQUEST)

    def _request_grant(self, spec: GrantSpec) -> str:
        """Request a grant, and return its ID."""
        provider, _, dataset = spec.dataset.partition("/")
        request: GrantRequest = {
            "provider": provider,
            "dataset": dataset,
            "fields": list(spec.fields),
            "purpose": get_purpose(spec.application),
            "legal_basis": spec.legal_basis,
            "legal_reference": self.translator(spec.legal_reference),
            "modes": [spec.mode],
            "row_filter": [
                {"field": field, "operator": "=", "values": [value]} for field, value in spec.where
            ],
            "applications": [spec.application],
        }
        return self._get_steward_client(spec.consumer).request_grant(request).record_id
