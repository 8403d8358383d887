"""A consortium of three departments that is years old, and on which real nodes start.

    aged = build_aged_consortium(tmp_path, Plan(quarters=6, retention_days=(200, 400)))
    with aged.run():
        assert aged.fetch_accesses(ADA) == aged.history.list_visible_accesses(ADA)

`registry` provides personal data to `service-desk`, which also runs the portal, and `taxes`
recounts. `support.aged_history` writes their ledger, vaults and usage indexes. Tests that need the
nodes in their own process pass `aged.config(name)` to `run_node`.
"""

import sqlite3
import ssl
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import tomlkit

from ledger.genesis import Setting
from node.config import Config, load_config
from node.web.tokens import TokenStore
from support import id_tokens
from support.aged_history import (
    APPLICATION,
    CONSUMER,
    DEPARTMENTS,
    PROVIDER,
    PURPOSE,
    VALIDITY_MS,
    Access,
    History,
    Plan,
    format_resident,
    open_history,
)
from support.cluster import Cluster
from support.in_process_cluster import bootstrap_cluster
from support.json_api import json_api
from support.private_ca import issue_certificates

SOURCE_RESIDENTS = 10_000
"""Number of residents in the provider's source, besides the persons of the plan."""


@dataclass(frozen=True, slots=True)
class AgedConsortium:
    """The nodes of an aged consortium, and the ground truth about its past."""

    cluster: Cluster
    history: History

    def config(self, name: str) -> Config:
        """Load the configuration of a department's node."""
        return load_config(self.cluster[name].folder / "node.toml")

    @contextmanager
    def run(self) -> Iterator[None]:
        """Run the nodes as processes, with a server for the keys of `support.id_tokens`."""
        folder = self.cluster.folder
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(folder / "apps.pem", folder / "apps.key")
        with json_api(context) as issuer:
            issuer.reply_with({"keys": [key.as_dict() for key in id_tokens.public_keys()]})
            for node in self.cluster.departments.values():
                path = node.folder / "node.toml"
                config = tomlkit.parse(path.read_text(encoding="utf-8"))
                config["jwks_mirrors"] = {id_tokens.URL: issuer.url}
                config["outgoing"] = {"proxy": "none", "ca_file": str(folder / "city.pem")}
                path.write_text(tomlkit.dumps(config), encoding="utf-8")
                node.clients.clear()  # an earlier run has closed them
            with closing(self.cluster):
                self.cluster.start()
                yield

    def look_up(self, grant_id: bytes, person: str) -> Any:
        """Look up a person through the running nodes, and return the JSON response."""
        query = {"where": {"id_number": person}}
        body = {"grant_id": grant_id.hex(), "purpose": PURPOSE, "case": "A-1", "query": query}
        return self.cluster[CONSUMER].client("app").post("/v1/exchanges", body)

    def fetch_access_log(self, person: str, **options: Any) -> Any:
        """Return the portal's JSON response to one request for a person's access log."""
        body = {"id_token": id_tokens.token(person), **options}
        return self.cluster[CONSUMER].client("portal").post("/v1/my-data/access-log", body)

    def fetch_accesses(self, person: str) -> list[Access]:
        """Return all exchanges in a person's verified and recounted access log, oldest first."""
        entries = []
        for period in self.fetch_access_log(person)["periods"]:
            if period["number"] not in self.history.plan.periods:
                continue  # it began today, and has no index yet
            log = self.fetch_access_log(person, period=period["number"])
            [provider] = log["providers"]
            assert provider["missing"] is None and not log["has_more"], provider
            assert provider["index"]["confirmed_by"] and not provider["index"]["unopened"], provider
            entries += log["entries"]
        accesses = []
        for entry in entries:
            if entry["kind"] == "exchange":
                [receipt] = entry["receipts"]
                ids = map(bytes.fromhex, (entry["grant_id"], receipt["exchange_id"]))
                accesses.append(Access(entry["time_ms"], *ids, entry["case"]))
        return sorted(accesses)


def build_aged_consortium(directory: Path, plan: Plan, *further: Setting) -> AgedConsortium:
    """Create the node directories in `directory`. Cannot be called from a running event loop."""
    directory.mkdir(parents=True, exist_ok=True)
    cluster = Cluster(directory, {name: name.title() for name in DEPARTMENTS})
    settings = [Setting(name, VALIDITY_MS) for name in ("deferral-max-ms", "grant-validity-max-ms")]
    bootstrap_cluster(cluster, [*settings, *further], created_ms=plan.start_ms)
    issue_certificates(directory)
    _add_sources(cluster, plan)
    tokens = TokenStore(cluster[CONSUMER].folder / "tokens.json")
    for name, role in (("my-data", "portal"), (APPLICATION, "app")):
        cluster[CONSUMER].tokens[role] = tokens.add(name=name, role=role, expires_at_ms=2**42)
    history = History(plan)
    with open_history(directory, history) as writer:
        writer.write_plan()
    return AgedConsortium(cluster, history)


def _add_sources(cluster: Cluster, plan: Plan) -> None:
    persons = [*plan.persons, *map(format_resident, range(SOURCE_RESIDENTS))]
    with closing(sqlite3.connect(cluster[PROVIDER].folder / "residents.db")) as database, database:
        database.execute("CREATE TABLE residents (id_number TEXT PRIMARY KEY, name TEXT)")
        database.executemany("INSERT INTO residents VALUES (?, 'A Resident')", zip(persons))
    source = {"kind": "sql", "url": "sqlite:///residents.db", "table": "residents"}
    for dataset in plan.retentions_ms:
        cluster.add_source(PROVIDER, source | {"dataset": dataset})
