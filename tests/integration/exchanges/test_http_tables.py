"""Registers behind an API on real nodes: what is certified is what the register has."""

import json
import re
import sqlite3
from collections.abc import Awaitable, Callable, Iterator
from contextlib import closing
from functools import partial
from pathlib import Path

import httpx2
import pytest
import yaml
from support import population_register as register
from support.json_api import Call, JsonApi, Reply, json_api
from support.node_pair import run
from support.prism import run_prism
from support.runbook_commands import code_blocks
from support.table_sharing import Departments, describe

from ledger.genesis import ResidentNumber
from node.admin.server import source_monitor
from node.gateway.sources import http_probe

NUMBER = ResidentNumber("ID number", ("[0-9]{9}", "SYN-[0-9]", "SYN-[0-9]{4}"))
UNPROTECTED = [{"field": "protected", "operator": "=", "values": [None]}]


Scenario = Callable[[Departments], Awaitable[None]]
Runner = Callable[[str, Scenario], None]
PEOPLE = '[sources.people]\nkind = "http"\ndataset = "people"\npagination = "none"\n'
[RECIPE, CHILDREN] = code_blocks("A population register", "toml", "json", guide="http-sources.md")
PERSONS = describe(
    "persons", bsn="text", name="text", nationalities="text", died="text", protected="boolean"
)
OCCUPANTS = describe(
    "occupants", bsn="text", postcode="text", house_number="integer", protected="boolean"
)


@pytest.fixture
def api() -> Iterator[JsonApi]:
    with json_api() as server:
        server.respond = register.PopulationRegister()
        yield server


@pytest.fixture
def run_with(tmp_path: Path, api: JsonApi) -> Runner:
    def run_scenario(sources: str, scenario: Scenario) -> None:
        def configure(folder: Path) -> None:
            with (folder / "registry" / "node.toml").open("a") as file:
                file.write("\n" + sources.replace("https://api.example", api.url))

        run(
            tmp_path,
            lambda pair: scenario(Departments(pair)),
            prepare=configure,
            resident_number=NUMBER,
        )

    return run_scenario


def query_sqlite(call: Call) -> object:
    """Compare parameters with the stored values, as Datasette does. It finds 1001 for 01001."""
    with closing(sqlite3.connect(":memory:")) as database:
        database.row_factory = sqlite3.Row
        database.executescript("""
            CREATE TABLE people (code INTEGER, result TEXT, active BOOLEAN, changed DATETIME);
            INSERT INTO people VALUES (1000, 'negative', TRUE, '2024-02-01 08:00:00'),
                (1001, 'positive', TRUE, '2024-03-01 11:00:00'),
                (1002, 'positive', FALSE, '2024-03-02 08:00:00')""")
        tests = ["changed >= ?" if name == "since" else f"{name} = ?" for name in call.query]
        statement = "SELECT * FROM people WHERE " + " AND ".join(["TRUE", *tests])
        rows = database.execute(statement, list(call.query.values()))
        return [dict(row) | {"code": str(row["code"])} for row in rows]


SQLITE_SOURCE = f"""{PEOPLE}url = "https://api.example/people"
filters = {{ code = ["="], result = ["="], active = ["="], changed = [">="] }}
filter_names = {{ "changed >=" = "since" }}
sample = {{ code = "1000" }}"""
RESULTS = describe(code="text", result="text", active="boolean", changed="timestamp")
RESULTS["subject_kinds"] = {"code": "local"}
ACTIVE = [{"field": "active", "operator": "=", "values": ["true"]}]


@pytest.mark.slow
def test_guess_under_another_spelling_reveals_nothing(api: JsonApi, run_with: Runner) -> None:
    async def scenario(city: Departments) -> None:
        await city.publish(RESULTS)
        find = partial(city.where, await city.grant(RESULTS, row_filter=ACTIVE), "code")
        for code in ("01001", "01002"):
            assert await find(code=code, result="positive") == []
            assert await find(code=code, result="negative") == []
        assert await find(code="1001", result="positive") == ["1001"]
        assert await city.count_entries("1001", dataset="registry/people") == 1

    api.respond = query_sqlite
    run_with(SQLITE_SOURCE, scenario)


@pytest.mark.slow
def test_booleans_and_times_are_found_in_any_spelling(api: JsonApi, run_with: Runner) -> None:
    async def scenario(city: Departments) -> None:
        await city.publish(RESULTS | {"change_field": "changed"})
        grant = await city.grant(RESULTS, modes=["export", "search"])
        assert await city.where(grant, "code", active=True) == ["1000", "1001"]
        changes = {"all": True, "since": "2024-03-01T09:00:00"}
        assert await city.query(grant, "code", changes) == ["1001", "1002"]

    api.respond = query_sqlite
    run_with(SQLITE_SOURCE, scenario)


@pytest.mark.slow
@pytest.mark.parametrize("reports_error", [True, False])
def test_deleted_register_is_not_nobody(
    api: JsonApi, run_with: Runner, monkeypatch: pytest.MonkeyPatch, reports_error: bool
) -> None:
    async def scenario(city: Departments) -> None:
        offer = describe(code="text", id="integer")
        await city.publish(offer)
        find = partial(city.where, await city.grant(offer), "id")
        assert (await find(code="SYN-1"), await find(code="SYN-2")) == ([1], [])
        api.reply_with(Reply({"error": "no such index"}, 404) if reports_error else unknown)
        assert await find(code="SYN-1") == "source-invalid-data"

    if not reports_error:
        monkeypatch.setattr(http_probe, "PROBE_VALID_S", 0)
    unknown = Reply({"found": False}, 404)
    records = {"/people/SYN-1": {"code": "SYN-1", "id": 1}}
    api.respond = lambda call: records.get(call.path, unknown)
    [recipe] = code_blocks("One record per request", "toml", guide="http-sources.md")
    run_with(recipe + 'error = "$.error"\nspelling = "#########"', scenario)


@pytest.mark.slow
def test_failed_probe_raises_an_alarm_and_leaves_no_receipt(
    api: JsonApi, run_with: Runner, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(city: Departments) -> None:
        await city.publish(PERSONS)
        grant = await city.grant(PERSONS)
        monitor = source_monitor.SourceMonitor(city.pair.provider)
        assert not await has_alarm(city, monitor)
        api.reply_with({"personen": []})
        assert await city.where(grant, "name", bsn=register.MOTHER) == "source-invalid-data"
        assert await has_alarm(city, monitor)
        assert city.pair.receipts() == []

    monkeypatch.setattr(http_probe, "PROBE_VALID_S", 0)
    run_with(RECIPE, scenario)


async def has_alarm(city: Departments, monitor: source_monitor.SourceMonitor) -> bool:
    await monitor.check_due_sources()
    return "source-incompatible" in json.dumps(await city.steward.get("/v1/status"))


def test_recipe_serves_lists_and_leaves_out_protected_persons(run_with: Runner) -> None:
    async def scenario(city: Departments) -> None:
        [warning] = await city.publish(PERSONS)
        assert warning.startswith("nationalities: ") and "nested_fields" in warning
        find = partial(city.where, await city.grant(PERSONS, row_filter=UNPROTECTED))
        both = {"in": [register.MOTHER, register.PROTECTED]}
        assert await find("name", bsn=both) == ["Ada Example"]
        assert await find("died", bsn=register.DECEASED_SAMPLE) == ["2020"]
        [text] = await find("nationalities", bsn=register.MOTHER)
        assert [each["nationaliteit"]["code"] for each in json.loads(text)] == ["0001"]

    run_with(RECIPE, scenario)


@pytest.mark.slow
def test_absent_flag_is_neither_false_nor_believed_after_a_renaming(
    api: JsonApi, run_with: Runner
) -> None:
    async def scenario(city: Departments) -> None:
        await city.publish(PERSONS)
        by_null = await city.grant(PERSONS, row_filter=UNPROTECTED)
        false = [{"field": "protected", "values": ["false"]}]
        by_false = await city.grant(PERSONS, row_filter=false)
        assert await city.where(by_false, "name", bsn=register.MOTHER) == "query-refused"
        assert await city.where(by_null, "name", bsn=register.MOTHER) == ["Ada Example"]
        respond = api.respond
        api.respond = lambda call: json.dumps(respond(call)).replace("geheim", "secret").encode()
        assert await city.where(by_null, "name", bsn=register.PROTECTED) == "source-invalid-data"
        assert await city.count_entries(register.PROTECTED) == 1

    run_with(RECIPE, scenario)


@pytest.mark.slow
def test_recipe_gives_children_entries(run_with: Runner) -> None:
    async def scenario(city: Departments) -> None:
        offer = json.loads(CHILDREN)
        assert await city.publish(offer) == []
        find = partial(city.where, await city.grant(offer, row_filter=UNPROTECTED), "child")
        assert await find(bsn=register.MOTHER) == list(register.CHILDREN)
        for person in (register.MOTHER, *register.CHILDREN):
            assert await city.count_entries(person) == 1
        for person in (register.CHILDLESS, register.PROTECTED, register.UNKNOWN):
            assert await find(bsn=person) == []
        child = register.CHILDREN[0]
        # Under a row filter, the receipt's count could confirm a guess at a protected child.
        assert await find(child=child, bsn=register.MOTHER) == "query-refused"
        unfiltered = await city.grant(offer)
        assert await city.where(unfiltered, "child", child=child, bsn=register.MOTHER) == [child]

    run_with(RECIPE, scenario)


@pytest.mark.slow
def test_recipe_searches_by_address_without_an_alarm(run_with: Runner) -> None:
    async def scenario(city: Departments) -> None:
        assert await city.publish(OCCUPANTS) == []
        grant = await city.grant(OCCUPANTS, modes=["lookup", "search"], row_filter=UNPROTECTED)
        find = partial(city.where, grant, "bsn")
        assert await find(postcode="1000AA", house_number=7) == [register.MOTHER]
        assert await find(bsn=register.MOTHER) == "query-refused"
        assert await city.count_entries(register.MOTHER) == 1
        assert not await has_alarm(city, source_monitor.SourceMonitor(city.pair.provider))

    run_with(RECIPE, scenario)


def test_drafts_have_the_fields_of_the_recipe(run_with: Runner) -> None:
    async def scenario(city: Departments) -> None:
        for offer in (PERSONS, json.loads(CHILDREN), OCCUPANTS):
            draft = await city.steward.get(f"/v1/sources/{offer['name']}")
            drafted = {field["name"]: field["type"] for field in draft["offer"]["fields"]}
            assert drafted == {field["name"]: field["type"] for field in offer["fields"]}

    run_with(RECIPE, scenario)


def test_publishing_stops_at_an_optional_column_that_never_arrives(run_with: Runner) -> None:
    async def scenario(city: Departments) -> None:
        [warning] = await city.check(PERSONS)
        assert warning.startswith("died: it may be null in every row")
        response = await city.steward.send("POST", "/v1/datasets", json=PERSONS)
        assert response.is_error and warning in response.json()["detail"]

    run_with(RECIPE.replace(', "overlijden.datum"]', "]"), scenario)


@pytest.mark.interop
def test_recipe_sends_valid_requests_for_the_published_interface(
    api: JsonApi, run_with: Runner, external_data: Path, tmp_path: Path
) -> None:
    async def scenario(city: Departments) -> None:
        for name in ("persons", "children", "occupants"):
            await city.steward.get(f"/v1/sources/{name}")

    run_with(RECIPE, scenario)
    bodies = [json.loads(body) for body in {call.body for call in api.calls if call.body}]
    # The probe also sends values that nobody has, and the register may reject them.
    bodies = [each for each in bodies if not re.search("concordat0probe|-1", json.dumps(each))]
    assert len(bodies) == 4
    description = external_data / "data/service-interfaces/nl-brp-personen/openapi.yaml"
    document = yaml.safe_load(description.read_bytes())
    # Prism validates nothing if it cannot compile a pattern, as with this unused parameter.
    del document["components"]["schemas"]["GeslachtsnaamFilter"]["pattern"]
    # It also ignores discriminators, so each type of request gets a path of its own.
    for kind in {body["type"] for body in bodies}:
        content = {"application/json": {"schema": {"$ref": f"#/components/schemas/{kind}"}}}
        operation = {
            "requestBody": {"required": True, "content": content},
            "responses": {"204": {"description": ""}},
        }
        document["paths"][f"/{kind}"] = {"post": operation}
    (tmp_path / "mock.json").write_text(json.dumps(document, default=str))
    with run_prism(tmp_path / "mock.json", tmp_path / "prism.log") as url:
        for body in bodies:
            post = partial(httpx2.post, f"{url}/{body['type']}", trust_env=False)
            assert post(json=body).status_code == 204
            assert post(json=body | {"fields": []}).status_code == 422
