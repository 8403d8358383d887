"""Publishing stops if it cannot check the source, or if lookups would miss a person."""

import json
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import httpx2
import pytest
import tomlkit
from click.testing import CliRunner, Result
from support.cluster import Cluster
from support.in_process_cluster import bootstrap_cluster
from support.stored_tables import save

from cli.main import main
from node.admin.doctor.sources import check_all_sources
from node.config import load_config

pytestmark = pytest.mark.slow

SCRIPTS = {
    "down": None,
    "forced": None,
    "late": None,
    "no-table": "CREATE TABLE others (code text)",
    "unreadable": "CREATE TABLE people (code); INSERT INTO people VALUES (x'00'), (x'01')",
    "patients": "CREATE TABLE people (code integer); INSERT INTO people VALUES (1001), (1002)",
    "couples": "CREATE TABLE people (code, spouse); INSERT INTO people VALUES ('SYN-1', 'SYN-2')",
    "vanishing": "CREATE TABLE people (code text); INSERT INTO people VALUES ('SYN-1')",
}
"""The SQL that creates each source's database, or None if the database is missing."""

CARS = "plate,owner,colour\n17,SYN-1,red\n18,SYN-2,blue\n"


class Registry:
    """The steward of a node that has the sources of `SCRIPTS`."""

    def __init__(self, cluster: Cluster) -> None:
        self.node = cluster["registry"]

    def execute(self, name: str, script: str) -> None:
        with closing(sqlite3.connect(self.node.folder / f"{name}.db")) as database:
            database.executescript(script)

    def run(self, command: str, body: dict[str, Any], *options: str) -> Result:
        login = {"CONCORDAT_URL": self.node.url, "CONCORDAT_TOKEN": self.node.tokens["steward"]}
        return CliRunner().invoke(
            main, ["dataset", command, "-", *options], json.dumps(body), env=login
        )

    def add(self, name: str, table: str, *options: str, answers: str = "") -> Result:
        """Run `dataset add` on a CSV file. `answers` follow those about settings and fields."""
        file = self.node.folder / f"{name}.csv"
        save(file, table)
        terms = ["--title=Title", "--description=", "--classification=personal", "--sharing=closed"]
        return self.run_on_node("add", str(file), *terms, *options, answers=f"\n\ny\n\n\n{answers}")

    def run_on_node(self, *arguments: str, answers: str = "") -> Result:
        login = {"CONCORDAT_URL": self.node.url, "CONCORDAT_TOKEN": self.node.tokens["steward"]}
        config = f"--config={self.node.folder / 'node.toml'}"
        return CliRunner().invoke(main, ["dataset", *arguments, config], answers, env=login)

    def describe(self, name: str) -> Any:
        return self.node.client("steward").get(f"/v1/datasets/registry/{name}/description")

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
        ("unreadable", "do not fit"),
        ("patients", "declare it as local"),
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


def test_malformed_numbers_cannot_be_skipped_but_only_accepted(registry: Registry) -> None:
    rows = "".join(f"('SYN-{number:06}'), " for number in range(3_000))
    registry.execute(
        "late",
        f"CREATE TABLE people (code text); INSERT INTO people VALUES {rows}(' SYN-1'), ('?')",
    )
    refused = registry.run("publish", offer("late", accepted_malformed=1), "--skip-source-check")
    assert refused.exit_code != 0 and "SYN-1" not in refused.output
    assert "dataset list-malformed late code" in refused.output
    listed = registry.run_on_node("list-malformed", "late", "code", "--format=json")
    assert [cell["value"] for cell in json.loads(listed.stdout)] == [" SYN-1", "?"]
    assert registry.run("publish", offer("late", accepted_malformed=2)).exit_code == 0


def test_api_asks_about_an_undeclared_resident_number(registry: Registry) -> None:
    body = offer("couples")
    body["fields"].append({"name": "spouse", "type": "text", "meaning": ""})
    assert "spouse: does it hold the resident number?" in registry.post(body).json()["detail"]
    for options in ([], ["--dry-run"]):
        skipped = registry.run("publish", body, "--skip-source-check", *options)
        assert skipped.exit_code != 0 and "not_resident_numbers" in skipped.output
    assert registry.run("publish", body | {"not_resident_numbers": ["spouse"]}).exit_code == 0


@pytest.mark.parametrize("cell", ['"[{""id"": ""SYN-2""}]"', "SYN-2;SYN-3", "Ben SYN-2"])
@pytest.mark.parametrize("kind", ["none", "local", "resident"])
def test_add_refuses_a_list_of_persons(registry: Registry, cell: str, kind: str) -> None:
    options = ["--subject-field=person", "--subject-kind=resident", "--accept-malformed=9", "--yes"]
    table = f"person,children\nSYN-1,{cell}\n"
    result = registry.add("families", table, *options, f"--subject-kind=children={kind}")
    assert result.exit_code != 0 and "SYN-2" not in result.stderr
    assert "a table of its own" in result.output and "--field person" in result.output


def test_add_answers_only_what_its_options_say(registry: Registry) -> None:
    options = ["--subject-field=person", "--subject-kind=resident", "--yes"]
    assert registry.add("later", "person,other,fax\nSYN-1,,1\n", *options).exit_code == 0
    table = "person,other\nSYN-1,SYN-2\n"
    assert "other: does it hold" in registry.add("later", table, "--yes").output
    login = {"CONCORDAT_URL": registry.node.url, "CONCORDAT_TOKEN": registry.node.tokens["steward"]}
    removed = CliRunner().invoke(main, ["dataset", "remove-field", "later", "fax"], env=login)
    assert removed.exit_code == 0 and "other: does it hold" in removed.output
    answered = registry.add("later", table, "--yes", "--subject-kind=other=none")
    assert answered.exit_code == 0 and "does it hold" not in answered.output


@pytest.mark.parametrize(
    ("kinds", "question"),
    [
        ([], "Does plate hold the ID number?"),
        (["local"], "Does owner hold the ID number?"),
        (["local", "owner=resident"], "Does plate belong to the person in owner?"),
        (["resident", "owner=none"], "do not fit the resident number"),
        (["citizen"], "there is no kind"),
    ],
)
def test_add_guesses_no_kind(registry: Registry, kinds: list[str], question: str) -> None:
    options = [f"--subject-kind={kind}" for kind in kinds]
    result = registry.add("unanswered", CARS, "--subject-field=plate", "--yes", *options)
    assert result.exit_code != 0 and question in result.output


@pytest.mark.parametrize(
    ("answers", "primary", "kinds"),
    [
        ("nyy", "owner", {"owner": "resident", "plate": "local"}),
        ("nyn", "plate", {"owner": "resident", "plate": "local"}),
        ("nn", "plate", {"plate": "local"}),
    ],
)
def test_resident_number_of_the_same_person_becomes_primary(
    registry: Registry, answers: str, primary: str, kinds: dict[str, str]
) -> None:
    result = registry.add(answers, CARS, answers="\n".join(["plate", *answers, "y", ""]))
    assert result.exit_code == 0 and "warning" not in result.output, result.output
    described = registry.describe(answers)
    assert (described["subject_field"], described["subject_kinds"]) == (primary, kinds)


def test_add_counts_only_the_late_cells_that_lookups_miss(registry: Registry) -> None:
    cells = [*(f"SYN-{n:06}" for n in range(3_000)), "syn-900001", "SYN-900002 ", "SYN 900003"]
    table = "person,fine\n" + "".join(f"{cell},1\n" for cell in cells)
    options = ("--subject-field=person", "--subject-kind=resident", "--yes")
    assert "--accept-malformed 1;" in registry.add("fines", table, *options).output
    assert registry.add("fines", table, *options, "--accept-malformed=5").exit_code == 0
    assert registry.describe("fines")["accepted_malformed"] == 1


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
    public = registry.run(
        "publish", offer("trees", subject_field=None, subject_kinds={}, classification="public")
    )
    assert (personal.exit_code != 0, public.exit_code) == (True, 0)
    assert all("no source" in each.output for each in (personal, public))


def test_external_delivery_needs_no_source(registry: Registry) -> None:
    assert registry.post(offer("external", delivery="external")).json()["warnings"] == []


def test_malformed_local_number_stops_publication(registry: Registry) -> None:
    table = "code,note\nP-1,a\nP-2,b\n'P-3,c\n"
    result = registry.add(
        "marks", table, "--subject-field=code", "--subject-kind=local", answers="n\n"
    )
    assert result.exit_code != 0
    assert '''code: 1 malformed, such as "'P-3"''' in result.output


def test_layout_of_a_source_without_it_is_recorded_on_the_advice_of_doctor(
    registry: Registry,
) -> None:
    table = "code,district\nSYN-1,01\nSYN-2,12\n"
    added = registry.add(
        "districts", table, "--subject-field=code", "--subject-kind=resident", answers="y\n"
    )
    assert added.exit_code == 0, added.output
    file = registry.node.folder / "node.toml"
    document: Any = tomlkit.parse(file.read_text())
    recorded = document["sources"]["districts"].unwrap()
    assert (recorded["code_widths"], recorded["final_line_break"]) == ({"district": 2}, True)
    del document["sources"]["districts"]["code_widths"]
    file.write_text(tomlkit.dumps(document))

    def list_advice() -> list[str]:
        checks = check_all_sources(load_config(file), [])
        return [each.remedy for each in checks if "districts" in each.text and each.remedy]

    [advice] = list_advice()
    assert "`concordat dataset record-layout districts`" in advice
    assert registry.run_on_node("record-layout", "districts").exit_code == 0
    assert load_config(file).sources["districts"] == recorded
    assert list_advice() == []
