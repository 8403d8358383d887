"""Publishing stops if it cannot check the source, or if lookups would miss a person."""

import json
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import httpx2
import pytest
from click.testing import CliRunner, Result
from support.cluster import Cluster
from support.in_process_cluster import bootstrap_cluster

from cli.dataset import dataset

pytestmark = pytest.mark.slow

SCRIPTS = {
    "down": None,
    "forced": None,
    "late": None,
    "no-table": "CREATE TABLE others (code text)",
    "unreadable": "CREATE TABLE people (code); INSERT INTO people VALUES (x'00')",
    "nocase": "CREATE TABLE people (code text COLLATE NOCASE); INSERT INTO people VALUES ('1X')",
    "vanishing": "CREATE TABLE people (code text)",
}
"""The SQL that creates each source's database, or None if the database is missing."""


class Registry:
    """The steward of a node that has the sources of `SCRIPTS`."""

    def __init__(self, cluster: Cluster) -> None:
        self.node = cluster["registry"]

    def execute(self, name: str, script: str) -> None:
        with closing(sqlite3.connect(self.node.folder / f"{name}.db")) as database:
            database.executescript(script)

    def run(self, command: str, body: dict[str, Any], *options: str) -> Result:
        login = {"CONCORDAT_URL": self.node.url, "CONCORDAT_TOKEN": self.node.tokens["steward"]}
        return CliRunner().invoke(dataset, [command, "-", *options], json.dumps(body), env=login)

    def post(self, body: dict[str, Any]) -> httpx2.Response:
        token = self.node.tokens["steward"]
        headers = {"Authorization": f"Bearer {token}", "Idempotency-Key": body["name"]}
        return httpx2.post(
            f"{self.node.url}/v1/datasets", json=body, headers=headers, trust_env=False, timeout=60
        )

    def list_published(self) -> list[str]:
        return [each["name"] for each in self.node.client("steward").pages("/v1/datasets")]


@pytest.fixture(scope="module")
def registry(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Registry]:
    with closing(Cluster(tmp_path_factory.mktemp("node"), {"registry": "Registry"})) as cluster:
        bootstrap_cluster(cluster)
        registry = Registry(cluster)
        with (registry.node.folder / "node.toml").open("a") as file:
            for name, script in SCRIPTS.items():
                file.write(f'\n[sources.{name}]\nkind = "sql"\ndataset = "{name}"\n')
                file.write(f'url = "sqlite:///{name}.db"\ntable = "people"\n')
                if script:
                    registry.execute(name, script)
        cluster.start()
        yield registry


def offer(name: str, **changes: Any) -> dict[str, Any]:
    return {
        "name": name,
        "title": name,
        "fields": [{"name": "code", "type": "text", "meaning": "code"}],
        "subject_field": "code",
        "subject_kinds": {"code": "resident"},
        "classification": "personal",
        "sharing": "conditional",
    } | changes


@pytest.mark.parametrize(
    ("name", "reason"),
    [
        ("down", "could not be checked"),
        ("no-table", "no table people"),
        ("unreadable", "type bytes"),
        ("nocase", "ignores case"),
    ],
)
def test_command_and_api_write_nothing(registry: Registry, name: str, reason: str) -> None:
    result = registry.run("publish", offer(name))
    assert result.exit_code != 0
    assert reason in result.output
    assert "--skip-source-check" in result.output
    response = registry.post(offer(name))
    assert response.status_code == 409
    assert reason in response.json()["detail"]
    assert name not in registry.list_published()


def test_normalization_can_still_be_declared_when_the_source_is_back(registry: Registry) -> None:
    assert registry.run("publish", offer("late")).exit_code != 0
    registry.execute(
        "late", "CREATE TABLE people (code text); INSERT INTO people VALUES ('1x'), ('2X')"
    )
    assert "normalization uppercase" in registry.run("publish", offer("late")).output
    assert registry.run("publish", offer("late", normalization=["uppercase"])).exit_code == 0


def test_override_publishes_and_changes_with_a_warning(registry: Registry) -> None:
    for command in ("publish", "change"):
        body = offer("forced", title=command)
        assert registry.run(command, body).exit_code != 0
        result = registry.run(command, body, "--skip-source-check")
        assert result.exit_code == 0
        assert "could not be checked" in result.output


def test_retry_gets_the_first_result_although_the_source_has_failed(registry: Registry) -> None:
    first = registry.post(offer("vanishing")).json()
    registry.execute("vanishing", "DROP TABLE people")
    assert registry.post(offer("vanishing")).json()["record_id"] == first["record_id"]


def test_missing_source_stops_the_command_only_if_there_are_identifiers(registry: Registry) -> None:
    personal = registry.run("publish", offer("people"))
    public = registry.run("publish", offer("trees", subject_field=None, classification="public"))
    assert (personal.exit_code != 0, public.exit_code) == (True, 0)
    assert all("no source" in each.output for each in (personal, public))


def test_external_delivery_needs_no_source(registry: Registry) -> None:
    assert registry.post(offer("external", delivery="external")).json()["warnings"] == []
