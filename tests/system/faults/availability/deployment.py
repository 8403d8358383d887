"""Node processes on separate hosts, with PostgreSQL, a service and an identity provider.

    desk ───┬─┬── registry ───┬── PostgreSQL, the service and its HTTP table
    desk-2 ─┘ └── registry-2 ─┘

`registry`, `tax` and `health` vote. `desk` is the consumer and the portal of My data. The sources
and the applications run on the test's own switch port, which only a host's firewall can block.
Applications use `desk-2` only through the load balancer.
"""

import json
import shutil
import signal
import ssl
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import httpx2
import psycopg
from support import id_tokens
from support.cluster import Cluster, Department, build_command, run
from support.databases import postgres
from support.in_process_cluster import DAY_MS, bootstrap_cluster
from support.json_api import Call, JsonApi, Reply, json_api
from support.private_ca import issue_certificates
from support.proposals import admit_department, pass_proposal
from support.requirements import needs_file, needs_tool
from support.write_load import wait_for

from ledger.genesis import Setting, parse_genesis_file
from node.admin.init import init_node
from node.web.tokens import TokenStore
from system.faults.network import Network, assign_hosts, temporary_network

PROVIDER_NODES = FIRST_NODE, SECOND_NODE = ("registry", "registry-2")
PROVIDER, CONSUMER = "registry", "desk"
CONSUMER_NODES = (CONSUMER, "desk-2")
BYSTANDERS = ("tax", "health")
VOTERS = (FIRST_NODE, *BYSTANDERS)
NODES = (*PROVIDER_NODES, *CONSUMER_NODES, *BYSTANDERS)
SPARE_HOST = "branch"

PEOPLE, VEHICLES, BOATS = REGISTERS = ("people", "vehicles", "boats")
"""Personal datasets. Each is a view of the same table, so that one can be slowed down alone."""

API_TABLE, FILE_TABLE = "permits", "pupils"
"""The same rows from the service's API, and from a file of which each node has a copy."""

LOOKUP_TABLES = (*REGISTERS, API_TABLE, FILE_TABLE)
FILE_NAME = f"{FILE_TABLE}.csv"
DATABASE_NAME = "db.city.test"
LIBFAKETIME = "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1"

ARCHIVE, SERVICE = "archive", "persons"
START_TIMEOUT_S = 120.0
PERSON_COUNT = 50_000
ARCHIVE_BYTES = 10_000_000
PURPOSE = "dpv:RequestedServiceProvision"

SCHEMA = f"""
CREATE TABLE residents AS
    SELECT 'SYN-' || lpad(n::text, 6, '0') AS id, 'Made Up'::text AS name
    FROM generate_series(0, {PERSON_COUNT}) n;
ALTER TABLE residents ADD PRIMARY KEY (id);
CREATE TABLE {ARCHIVE} AS
    SELECT n::text AS id, repeat(md5(n::text), 31) AS name
    FROM generate_series(1, {ARCHIVE_BYTES // 1000}) n;
CREATE TABLE delays (register text PRIMARY KEY, delay_s float, is_serial bool);
CREATE FUNCTION delay(name text) RETURNS bool LANGUAGE sql AS $$
    SELECT pg_advisory_xact_lock(1) FROM delays WHERE register = name AND is_serial;
    SELECT pg_sleep(delay_s) FROM delays WHERE register = name;
    SELECT true
$$;
"""


class Deployment:
    """A running consortium, and the faults that can be injected into it.

    Each fault is a context manager that repairs it at the end.

    Attributes:
        grants: The consumer's grant ids, by dataset.
        service_delay_s: How long the service takes for a call.
    """

    def __init__(
        self, folder: Path, network: Network, database_url: str, service: JsonApi, issuer: JsonApi
    ) -> None:
        self.network, self.database_url = network, database_url
        self.service, self.issuer = service, issuer
        self.cluster = Cluster(folder, {name: name.title() for name in NODES})
        self.grants: dict[str, str] = {}
        self.service_delay_s = 0.0
        self._service_errors: dict[str, Reply] = {}
        service.respond, issuer.respond = self._respond_as_service, self._respond_as_issuer

    def __getitem__(self, name: str) -> Department:
        return self.cluster[name]

    def close(self) -> None:
        self.cluster.close()
        for name in PROVIDER_NODES:
            shutil.rmtree(self._get_etc(name), ignore_errors=True)

    # Set-up.

    def start(self) -> None:
        """Found the consortium, start its nodes, and publish and grant all datasets."""
        assign_hosts(self.network, self.cluster)
        settings = [Setting("index-interval-ms", 10_000)]
        second_nodes = {SECOND_NODE: PROVIDER, CONSUMER_NODES[1]: CONSUMER}
        bootstrap_cluster(self.cluster, settings, voters=VOTERS, second_nodes=second_nodes)
        self._prepare_hosts()
        self._configure_nodes()
        self.restart(NODES)
        issuer = id_tokens.issuer_json(url=self.issuer.url)
        self._publish_tables()
        pass_proposal(self.cluster, by=VOTERS, action="add-issuer", portal=CONSUMER, issuer=issuer)
        self._publish_service()
        self.catch_up()
        for register in LOOKUP_TABLES:
            self._grant(register, ["id", "name"], "lookup")
        self._grant(ARCHIVE, ["id", "name"], "export")
        self._grant(SERVICE, ["file_notice", "get_person"], "call")
        self.catch_up()

    def _prepare_hosts(self) -> None:
        subnet = f"{self.network.test_address.rpartition('.')[0]}.0/24"
        for name in self.network.names:
            # CUBIC, the usual default, fills the queue of a slow link. BBR would hide that.
            device = json.loads(self.run_on(name, "ip", "-json", "route"))[0]["dev"]
            self.run_on(name, "ip", "route", "replace", subnet, "dev", device, "congctl", "cubic")
        for name in PROVIDER_NODES:
            # `forgetful_firewall` must have seen the start of every connection.
            self._load_rules(name, "tracking", "ct state new accept")
            self._set_tracking(name, "loose", 0)
            etc = self._get_etc(name)
            etc.mkdir(parents=True)
            (etc / "hosts").write_text(f"{self.network.test_address} {DATABASE_NAME}\n")
            (etc / "resolv.conf").write_text(f"nameserver {self.network.silent_address()}\n")

    def _get_etc(self, host: str) -> Path:
        """Return the directory whose files `ip netns exec` mounts over those in /etc."""
        return Path("/etc/netns", self.network.namespaces[host])

    def _configure_nodes(self) -> None:
        _fill_database(self.database_url)
        rows = "".join(f"SYN-{number:06},Made Up\n" for number in range(PERSON_COUNT))
        api = {
            "url": f"{self.service.url}/{API_TABLE}/{{id}}",
            "single": True,
            "sample": {"id": "SYN-000000"},
        }
        for name in PROVIDER_NODES:
            url = f"postgresql://{name}@{DATABASE_NAME}:{urlsplit(self.database_url).port}/postgres"
            for table in (*REGISTERS, ARCHIVE):
                source = {"kind": "sql", "dataset": table, "table": table}
                self.cluster.add_source(name, source | {"url": url})
            self.cluster.add_source(name, {"kind": "http", "dataset": API_TABLE, **api})
            (self[name].folder / FILE_NAME).write_text(f"id,name\n{rows}")
            self.cluster.add_source(name, {"kind": "csv", "dataset": FILE_TABLE, "path": FILE_NAME})
        authority = self.cluster.folder / "city.pem"
        for name in NODES:
            self._append_config(name, f'[outgoing]\nproxy = "none"\nca_file = "{authority}"')
        _add_token(self[CONSUMER], "portal")
        shutil.copy(self[CONSUMER].folder / "tokens.json", self[CONSUMER_NODES[1]].folder)

    def _append_config(self, name: str, text: str) -> None:
        with (self[name].folder / "node.toml").open("a", encoding="utf-8") as file:
            file.write(f"\n{text}\n")

    def _publish_tables(self) -> None:
        fields = [{"name": name, "type": "text", "meaning": name} for name in ("id", "name")]
        personal = {
            "classification": "personal",
            "subject_field": "id",
            "subject_kinds": {"id": "resident"},
        }
        for name in (*LOOKUP_TABLES, ARCHIVE):
            offer = {"name": name, "title": name, "fields": fields, "sharing": "conditional"}
            offer |= personal if name in LOOKUP_TABLES else {"classification": "internal"}
            self[PROVIDER].client("steward").post("/v1/datasets", offer)

    def _publish_service(self) -> None:
        file, node = self.cluster.folder / "persons.json", self[FIRST_NODE]
        file.write_text(json.dumps(_describe_service()))
        config = node.folder / "node.toml"
        previous = config.read_text()
        run(
            build_command(
                *("concordat", "dataset", "add-service", str(file), f"--name={SERVICE}", "--yes"),
                *(f"--config={config}", f"--service-url={self.service.url}", "--identifier=id"),
                *("--classification=personal", "--subject-kind=resident", "--sharing=conditional"),
                *(f"--url={node.url}", f"--token={node.tokens['steward']}"),
            )
        )
        self._append_config(SECOND_NODE, config.read_text().removeprefix(previous))
        self[SECOND_NODE].client("steward").post("/v1/sources/reload")

    def _grant(self, dataset: str, fields: list[str], mode: str, **terms: Any) -> None:
        now_ms = time.time_ns() // 1_000_000
        request = {
            "provider": PROVIDER,
            "dataset": dataset,
            "fields": fields,
            "purpose": PURPOSE,
            "description": "serving applicants",
            "legal_basis": "dpv:PublicInterest",
            "applications": ["demo-app"],
            "modes": [mode],
            "valid_from_ms": now_ms - 60_000,
            "valid_until_ms": now_ms + DAY_MS,
        }
        grant_id = self[CONSUMER].client("steward").post("/v1/grants", request | terms)["record_id"]
        steward = self[PROVIDER].client("steward")
        steward.get(f"/v1/grants/{grant_id}", consistent="true")
        steward.post(f"/v1/grants/{grant_id}/approve?version=1")
        self.grants[dataset] = grant_id

    def _respond_as_service(self, call: Call) -> Reply | dict[str, str]:
        if error := self._service_errors.get(call.client_address):
            return error
        if call.path.startswith(f"/{API_TABLE}/"):
            return {"id": call.path.rpartition("/")[2], "name": "Made Up"}
        time.sleep(self.service_delay_s)
        return {"id": call.path.removeprefix("/persons/").partition("/")[0]}

    def _respond_as_issuer(self, call: Call) -> dict[str, Any]:
        url = self.issuer.url
        if call.path == "/keys":
            return {"keys": [key.as_dict() for key in id_tokens.public_keys()]}
        endpoints = {"authorization_endpoint": f"{url}/authorize", "token_endpoint": f"{url}/token"}
        return {"issuer": url, "jwks_uri": f"{url}/keys"} | endpoints

    # Operations.

    def execute(self, statement: str, *parameters: object) -> None:
        """Run SQL on a new connection to the database."""
        with psycopg.connect(self.database_url, autocommit=True) as connection:
            connection.execute(statement.encode(), parameters or None)

    def count_connections(self, *, only_delayed: bool = False) -> int:
        """Return how many connections to the database the provider's busier node has."""
        query = "SELECT usename FROM pg_stat_activity WHERE usename = ANY(%s)"
        query += " AND wait_event = 'PgSleep'" if only_delayed else ""
        with psycopg.connect(self.database_url) as connection:
            return max(
                Counter(connection.execute(query, [list(PROVIDER_NODES)])).values(), default=0
            )

    def build_host_command(self, host: str, *command: str) -> list[str]:
        return ["ip", "netns", "exec", self.network.namespaces[host], *command]

    def run_on(self, host: str, *command: str, text: str = "") -> str:
        """Run a command in a host's network namespace, and return its output."""
        return run(self.build_host_command(host, *command), text=text)

    def replace_export_grant(self) -> str:
        """Grant the archive again, and return the id of the previous grant, which is now spare."""
        previous = self.grants[ARCHIVE]
        self._grant(ARCHIVE, ["id", "name"], "export")
        return previous

    @contextmanager
    def limited_grant(self, **limits: int) -> Iterator[None]:
        """Look people up under a new grant with limits."""
        unlimited = self.grants[PEOPLE]
        description = f"a limited task, {time.time_ns():x}"
        self._grant(PEOPLE, ["id", "name"], "lookup", limits=limits, description=description)
        self.catch_up()
        try:
            yield
        finally:
            self.grants[PEOPLE] = unlimited

    def get_status(self, name: str) -> Any:
        return self[name].client("operator").get("/v1/status")

    def catch_up(self) -> None:
        """Wait until every node is ready and has every record that is committed now."""

        def has_caught_up(node: Department) -> bool:
            headers = {"Authorization": f"Bearer {node.tokens['steward']}"}
            url = f"{node.url}/v1/consortium?consistent=true"
            return httpx2.get(url, headers=headers, timeout=30, trust_env=False).is_success

        for name in NODES:
            self.cluster.wait_ready(self[name], START_TIMEOUT_S)
        wait_for(lambda: all(has_caught_up(self[name]) for name in NODES), "the nodes to catch up")

    def start_node(self, name: str) -> None:
        self[name].start()
        self.cluster.wait_ready(self[name], START_TIMEOUT_S)

    def restart(self, names: Sequence[str]) -> None:
        with ThreadPoolExecutor(len(names)) as pool:
            list(pool.map(Department.stop, [self[name] for name in names]))
        for name in names:
            self[name].start()
        self.catch_up()

    def drain(self, name: str) -> None:
        """Put a node into maintenance. Raises `DemoFailed` unless it drains within 30 s."""
        self.administer(name, "maintenance", "on", "--timeout-seconds=30")

    def administer(self, name: str, *arguments: str) -> str:
        """Run `concordat-node` on a node's host, and return both of its output streams."""
        config = f"--config={self[name].folder / 'node.toml'}"
        command = build_command("concordat-node", *arguments, config)
        return self.run_on(name, "sh", "-c", 'exec "$@" 2>&1', "sh", *command)

    def count_releases(self, name: str) -> float:
        """Return the number of exchanges that a provider's node has served since its start."""
        lines = self[name].client("operator").request("GET", "/v1/metrics").text.splitlines()
        served = [x for x in lines if x.startswith("concordat_exchanges_served_total")]
        return sum(float(line.split()[-1]) for line in served)

    def elect_bystander(self) -> str:
        """Make sure that a third department leads, and return its node."""
        while (leader := self.cluster.leader().name) not in BYSTANDERS:
            self.drain(leader)
            self.administer(leader, "maintenance", "off")
            self.catch_up()
        return leader

    @contextmanager
    def adjustable_clock(self, name: str) -> Iterator[Path]:
        """Restart a node, and yield the file with its clock's offset in seconds, such as "+10"."""
        needs_file(LIBFAKETIME)
        offset = self.cluster.folder / "clock-offset"
        offset.write_text("+0")
        self[name].launcher += (
            *("env", f"LD_PRELOAD={LIBFAKETIME}", f"FAKETIME_TIMESTAMP_FILE={offset}"),
            *("FAKETIME_CACHE_DURATION=1", "FAKETIME_DONT_FAKE_MONOTONIC=1", "NO_FAKE_STAT=1"),
        )
        try:
            self.restart([name])
            yield offset
        finally:
            assign_hosts(self.network, self.cluster)
            self.restart([name])

    @contextmanager
    def primary_database(self) -> Iterator[str]:
        """Run another server, list it first in the nodes' database URLs, and yield its own URL."""
        with postgres(address=self.network.test_address) as url, ExitStack() as stack:
            _fill_database(url)
            hosts = f"{self.network.test_address}:{urlsplit(url).port},{DATABASE_NAME}"
            for name in PROVIDER_NODES:
                config, steward = self[name].folder / "node.toml", self[name].client("steward")
                stack.callback(steward.post, "/v1/sources/reload")
                stack.enter_context(
                    changed_file(config, config.read_text().replace(DATABASE_NAME, hosts))
                )
                steward.post("/v1/sources/reload")
            yield url

    @contextmanager
    def new_department(self, name: str) -> Iterator[Department]:
        """Admit a department whose node is on the spare host, and is not started yet."""
        host, (http_port, rpc_port) = self.network.addresses[SPARE_HOST], self.cluster.spare_ports
        node = Department(name, self.cluster.folder / name, http_port, rpc_port, host)
        node.launcher = tuple(self.build_host_command(SPARE_HOST))
        init_node(
            node.folder,
            department=name,
            title=name.title(),
            rpc_address=f"{host}:{rpc_port}",
            http_listen=f"{host}:{http_port}",
            join=parse_genesis_file(self.cluster.genesis.read_bytes()),
        )
        _add_token(node, "operator")
        try:
            admit_department(self.cluster, node, by=(*VOTERS, CONSUMER))
            anchor = httpx2.get(f"{self[PROVIDER].url}/verify/voters.json", trust_env=False)
            (node.folder / "voters.json").write_bytes(anchor.raise_for_status().content)
            yield node
        finally:
            node.stop()
            for client in node.clients.values():
                client.close()
            del self.cluster.departments[name]

    # Faults.

    @contextmanager
    def delayed_register(
        self, register: str, delay_s: float, *, is_serial: bool = False
    ) -> Iterator[None]:
        """Delay each query of a register. A serial one runs only one query at a time."""
        self.execute("INSERT INTO delays VALUES (%s, %s, %s)", register, delay_s, is_serial)
        try:
            yield
        finally:
            self.execute("DELETE FROM delays")

    @contextmanager
    def delayed_service(self, delay_s: float) -> Iterator[None]:
        self.service_delay_s = delay_s
        try:
            yield
        finally:
            self.service_delay_s = 0.0

    @contextmanager
    def failing_api(self, names: Sequence[str], reply: Reply) -> Iterator[None]:
        """Let the service and its HTTP table send this reply to some of the provider's nodes."""
        self._service_errors = {self[name].host: reply for name in names}
        try:
            yield
        finally:
            self._service_errors = {}

    def locked_account(self, name: str) -> AbstractContextManager[None]:
        """Refuse a node's logins to the database, and end its sessions."""
        return self._altered_database(
            f'ALTER ROLE "{name}" NOLOGIN; COMMIT; '
            f"SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = '{name}'",
            repair=f'ALTER ROLE "{name}" LOGIN',
        )

    def revoked_privilege(self, name: str) -> AbstractContextManager[None]:
        return self._altered_database(
            f'REVOKE SELECT ON {PEOPLE} FROM "{name}"',
            repair=f'GRANT SELECT ON {PEOPLE} TO "{name}"',
        )

    def full_database(self) -> AbstractContextManager[None]:
        """Admit no new connection of a node. The open ones still work."""
        statement = "ALTER DATABASE postgres CONNECTION LIMIT"
        return self._altered_database(f"{statement} 0", repair=f"{statement} -1")

    @contextmanager
    def silent_dns(self) -> Iterator[None]:
        """Leave the database's name to a name server that never responds."""
        with ExitStack() as stack:
            for name in PROVIDER_NODES:
                stack.enter_context(changed_file(self._get_etc(name) / "hosts", ""))
            yield

    @contextmanager
    def database_off(self, url: str) -> Iterator[None]:
        """Drop both nodes' packets to a database server."""
        rule = f"tcp dport {urlsplit(url).port} drop"
        with self._firewall_rule(FIRST_NODE, rule), self._firewall_rule(SECOND_NODE, rule):
            yield

    @contextmanager
    def stopped(self, name: str, *, is_drained: bool) -> Iterator[None]:
        """Shut a node down in order."""
        if is_drained:
            self.drain(name)
        self[name].stop()
        try:
            yield
        finally:
            self.start_node(name)

    @contextmanager
    def frozen(self, name: str) -> Iterator[None]:
        """Suspend a node. Its kernel still accepts connections and acknowledges data."""
        process = self[name].process
        assert process is not None
        process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            process.send_signal(signal.SIGCONT)

    @contextmanager
    def killed(self, name: str) -> Iterator[None]:
        """Kill a node. Its kernel resets the connections."""
        self[name].kill()
        try:
            yield
        finally:
            self.start_node(name)

    @contextmanager
    def powered_off(self, name: str) -> Iterator[None]:
        """Kill a node without a word to its peers."""
        self.network.isolate(name)
        with self.killed(name), self._healing():
            yield

    @contextmanager
    def cut_off(self, name: str, peers: tuple[str, ...]) -> Iterator[None]:
        """Drop the traffic between a node and some of its peers."""
        links = [link for peer in peers for link in ((name, peer), (peer, name))]
        self.network.on(links, cut=True)
        with self._healing():
            yield

    @contextmanager
    def closed_peer_port(self, name: str) -> Iterator[None]:
        """Silence the connections that peers make to a node. Its own ones still work."""
        with self._firewall_rule(name, f"tcp sport {self[name].rpc_port} drop"):
            yield

    def blocked_dialling(self, name: str, peer: str) -> AbstractContextManager[None]:
        """Silence a node's connections to one peer. Those of the peer still work."""
        rule = f"ip daddr {self[peer].host} tcp dport {self[peer].rpc_port} drop"
        return self._firewall_rule(name, rule)

    @contextmanager
    def modified(self, behaviours: Mapping[str, str]) -> Iterator[None]:
        """Restart nodes with modified software. The values are names from `modified_node`."""
        script = str(Path(__file__).with_name("modified_node.py"))
        for name, behaviour in behaviours.items():
            self[name].launcher += (sys.executable, script, behaviour)
        try:
            self.restart(list(behaviours))
            yield
        finally:
            assign_hosts(self.network, self.cluster)
            self.restart(list(behaviours))

    @contextmanager
    def wide_area(self, round_trip_ms: float, *, loss_percent: int = 0) -> Iterator[None]:
        self.network.between_all(delay_ms=round_trip_ms / 2, loss=loss_percent)
        with self._healing():
            yield

    @contextmanager
    def slow_link(self, host: str, mbit_per_s: float) -> Iterator[None]:
        """Limit a host's bandwidth, on a network whose round trips take 30 ms."""
        self.network.limit_bandwidth(host, bytes_per_s=mbit_per_s * 125_000, delay_ms=15)
        with self._healing():
            yield

    @contextmanager
    def without_database(self, name: str, *, is_silent: bool) -> Iterator[None]:
        """Drop a node's packets to the database, or else reset its connections."""
        with self._database_rule(name, "drop" if is_silent else "reject with tcp reset"):
            yield

    @contextmanager
    def forgetful_firewall(self, idle_s: int) -> Iterator[None]:
        """Silently drop the database connections that have been idle for this long."""
        with ExitStack() as stack:
            for name in PROVIDER_NODES:
                self._set_tracking(name, "timeout_established", idle_s)
                stack.callback(self._set_tracking, name, "timeout_established", 86_400)
                stack.enter_context(self._database_rule(name, "ct state invalid drop"))
            yield

    @contextmanager
    def slow_disks(self, delay_ms: int) -> Iterator[None]:
        """Restart all nodes with a delay before each sync."""
        needs_tool("strace")
        # With -D the node stays our child process. With seccomp, other system calls are not slowed.
        tracer = ("strace", "-D", "-f", "--seccomp-bpf", "-qq", "-o", "/dev/null")
        tracer += ("-e", "trace=fdatasync,fsync")
        tracer += ("-e", f"inject=fdatasync,fsync:delay_enter={delay_ms * 1000}")
        for name in NODES:
            self[name].launcher += tracer
        try:
            self.restart(NODES)
            yield
        finally:
            assign_hosts(self.network, self.cluster)
            self.restart(NODES)

    @contextmanager
    def stalled_disk(self, name: str, delay_ms: int = 600_000) -> Iterator[None]:
        """Block each of a running node's syncs for a time. It still answers pings."""
        needs_tool("strace")
        process = self[name].process
        assert process is not None
        command = ["strace", "-f", "-qq", "-o", "/dev/null", "-e", "trace=fdatasync,fsync"]
        command += ["-e", f"inject=fdatasync,fsync:delay_enter={delay_ms}ms"]
        command += ["-p", str(process.pid)]
        with subprocess.Popen(command) as tracer:
            try:
                yield
                assert tracer.poll() is None, "strace could not attach"
            finally:
                tracer.kill()

    @contextmanager
    def short_raft_logs(self) -> Iterator[None]:
        """Restart the voters so that a short absence needs block sync, as a long one does."""
        files = [self[name].folder / "node.toml" for name in VOTERS]
        originals = {file: file.read_text() for file in files}
        for name in VOTERS:
            self._append_config(name, "[limits]\nlog_entries_retained = 10")
        try:
            self.restart(VOTERS)
            yield
        finally:
            for file, text in originals.items():
                file.write_text(text)
            self.restart(VOTERS)

    @contextmanager
    def _altered_database(self, statement: str, *, repair: str) -> Iterator[None]:
        self.execute(statement)
        try:
            yield
        finally:
            self.execute(repair)

    @contextmanager
    def _healing(self) -> Iterator[None]:
        try:
            yield
        finally:
            self.network.heal()

    def _database_rule(self, host: str, action: str) -> AbstractContextManager[None]:
        return self._firewall_rule(host, f"tcp dport {urlsplit(self.database_url).port} {action}")

    @contextmanager
    def _firewall_rule(self, host: str, rule: str) -> Iterator[None]:
        self._load_rules(host, "fault", rule)
        try:
            yield
        finally:
            self.run_on(host, "nft", "delete", "table", "ip", "fault")

    def _load_rules(self, host: str, table: str, rule: str) -> None:
        chain = f"chain output {{ type filter hook output priority 0; {rule}; }}"
        self.run_on(host, "nft", "-f", "-", text=f"table ip {table} {{\n{chain}\n}}\n")

    def _set_tracking(self, host: str, setting: str, value: int) -> None:
        path = f"/proc/sys/net/netfilter/nf_conntrack_tcp_{setting}"
        self.run_on(host, "tee", path, text=str(value))


@contextmanager
def changed_file(path: Path, text: str) -> Iterator[None]:
    """Overwrite a file in place, and restore it at the end."""
    original = path.read_text()
    path.write_text(text)
    try:
        yield
    finally:
        path.write_text(original)


def _fill_database(url: str) -> None:
    """Create the tables, and an account for each of the provider's nodes."""
    statements = [SCHEMA]
    for name in REGISTERS:
        statements.append(
            f"CREATE VIEW {name} AS SELECT * FROM residents WHERE (SELECT delay('{name}'))"
        )
    for name in PROVIDER_NODES:
        statements.append(f'CREATE ROLE "{name}" LOGIN')
        statements.append(f'GRANT SELECT ON ALL TABLES IN SCHEMA public TO "{name}"')
    with psycopg.connect(url) as connection:
        connection.execute(";".join(statements).encode())


def _add_token(node: Department, role: str) -> None:
    expires_at_ms = time.time_ns() // 1_000_000 + DAY_MS
    tokens = TokenStore(node.folder / "tokens.json")
    node.tokens[role] = tokens.add(name=role, role=role, expires_at_ms=expires_at_ms)


def _describe_service() -> dict[str, Any]:
    def describe_body(name: str) -> dict[str, Any]:
        schema = {"type": "object", "properties": {name: {"type": "string"}}}
        return {"description": name, "content": {"application/json": {"schema": schema}}}

    parameter = {"name": "id", "in": "path", "required": True, "schema": {"type": "string"}}
    operation = {"parameters": [parameter], "responses": {"200": describe_body("id")}}
    write = operation | {"operationId": "file_notice", "requestBody": describe_body("reference")}
    return {
        "openapi": "3.1.0",
        "info": {"title": "Persons", "version": "1"},
        "paths": {
            "/persons/{id}": {"get": operation | {"operationId": "get_person"}},
            "/persons/{id}/notices": {"post": write},
        },
    }


@contextmanager
def deploy(folder: Path) -> Iterator[Deployment]:
    """Run a deployment in a directory. Skips the test if this machine cannot."""
    needs_tool("nft")
    folder.mkdir(exist_ok=True)
    with contextmanager(temporary_network)((*NODES, SPARE_HOST)) as network:
        address = network.test_address
        issue_certificates(folder, address=address)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(folder / "apps.pem", folder / "apps.key")
        with (
            postgres(address=address) as database_url,
            json_api(address=address) as service,
            json_api(context, address=address) as issuer,
            closing(Deployment(folder, network, database_url, service, issuer)) as deployment,
        ):
            deployment.start()
            yield deployment
