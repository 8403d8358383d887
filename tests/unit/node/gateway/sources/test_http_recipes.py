"""Runs the TOML blocks of the guide to HTTP sources against simulated APIs and a real Datasette."""

import json
import re
import sqlite3
import subprocess
import sys
import tomllib
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest
from support.json_api import (
    CODE,
    ID,
    Call,
    JsonApi,
    Reply,
    as_rows,
    json_api,
    make_people,
    read,
    serve,
)
from support.requirements import needs_file
from support.runbook_commands import code_blocks

from contracts.catalogue import SourceField
from node.admin.server.source_monitor import find_source_errors
from node.gateway.sources.base import Source
from node.gateway.sources.config import load_sources


@pytest.fixture
def api() -> Iterator[JsonApi]:
    with json_api() as server:
        yield server


PEOPLE = [*make_people(2_436), {"id": 2_437, "code": 'O\'Neil, "A" & B'}]


def load_recipe(heading: str, origin: str, **settings: Any) -> Source:
    [block] = code_blocks(heading, "toml", guide="http-sources.md")
    tables = tomllib.loads(block.replace("https://api.example", origin))["sources"]
    [(_, source)] = load_sources({"people": tables["people"] | settings}, Path())
    return source


def select(where: str, people: list[dict[str, Any]] = PEOPLE) -> list[dict[str, Any]]:
    """Evaluate an SQL condition, as the APIs that take one do."""
    columns = "value ->> 'id' AS id, value ->> 'code' AS code"
    with closing(sqlite3.connect(":memory:")) as database:
        statement = f"SELECT * FROM (SELECT {columns} FROM json_each(?)) WHERE {where}"
        rows = database.execute(statement, [json.dumps(people)])
        return [{"id": number, "code": code} for number, code in rows]


def find(codes: str | list[str] | None) -> list[dict[str, Any]]:
    listed = [codes] if isinstance(codes, str) else codes
    return [person for person in PEOPLE if listed is None or person["code"] in listed]


def ckan(call: Call) -> object:
    if call.query.keys() - {"resource_id", "sort", "limit", "offset", "filters"}:
        return Reply({"success": False}, 409)
    rows = find(json.loads(call.query.get("filters", "{}")).get("code"))
    page = rows[int(call.query.get("offset", 0)) :][: int(call.query["limit"])]
    return {"success": True, "result": {"records": page, "total": len(rows)}}


def odata(call: Call) -> object:
    where = call.query.get("$filter", "1")
    rows = select(where.replace(" eq ", " = ").replace(" ge ", " >= ").replace(" le ", " <= "))
    start = int(call.query.get("$skiptoken", 0))
    page: dict[str, Any] = {"value": rows[start : start + 1_000]}
    if call.query.get("$count") == "true":
        page["@odata.count"] = len(rows)
    if start + 1_000 < len(rows):
        page["@odata.nextLink"] = f"People?$skiptoken={start + 1_000}"
    return page


def arcgis(call: Call) -> object:
    rows = select(call.query["where"])[int(call.query.get("resultOffset", 0)) :]
    page = {"features": [{"attributes": row} for row in rows[:2_000]]}
    return page | ({"exceededTransferLimit": True} if len(rows) > 2_000 else {})


def socrata(call: Call) -> object:
    rows = select(call.query.get("$where", "1"))[int(call.query.get("$offset", 0)) :]
    return [row | {"id": str(row["id"])} for row in rows[: int(call.query["$limit"])]]


def postgrest(call: Call) -> object:
    operator, _, value = call.query.get("code", "").partition(".")
    rows = find(json.loads(f"[{value[1:-1]}]") if operator == "in" else value or None)
    start = int(call.query.get("offset", 0))
    page = rows[start : start + 500]  # the server's maximum is lower than the requested limit
    total = len(rows) if call.headers.get("Prefer") == "count=exact" else "*"
    span = f"{start}-{start + len(page) - 1}" if page else "*"
    return Reply(page, 206 if page != rows else 200, {"Content-Range": f"{span}/{total}"})


def assert_lookups(source: Source) -> None:
    assert read(source, code="SYN-2") == [(2, "SYN-2")]
    assert source.sample([ID, CODE]) == source.find_untested_fields([ID, CODE]) == {}
    assert read(source, code="x' or '1'='1") == []
    named = [PEOPLE[4], PEOPLE[-1]]
    assert sorted(read(source, code={"in": [p["code"] for p in named]})) == as_rows(named)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("heading", "respond"),
    [
        ("CKAN", ckan),
        ("OData", odata),
        ("ArcGIS", arcgis),
        ("Socrata", socrata),
        ("PostgREST", postgrest),
    ],
)
def test_collection(api: JsonApi, heading: str, respond: Callable[[Call], object]) -> None:
    api.respond = respond
    with closing(load_recipe(heading, api.url)) as source:
        assert read(source) == as_rows(PEOPLE)
        assert_lookups(source)


@pytest.mark.parametrize("is_personal", [False, True])
@pytest.mark.parametrize(
    "rejection",
    [None, Reply({"error": {"code": 400}}), Reply(status=400), Reply(status=500)],
    ids=["takes-prefix", "error-member", "status-400", "status-500"],
)
def test_arcgis_finds_text_in_any_script(
    api: JsonApi, rejection: Reply | None, is_personal: bool
) -> None:
    codes = ["SYN-1", "幸福路", "和平路", "京A12345", "沪A12345", "Łódź [1]", "O'Neil 路", "N'1"]
    people = [{"id": number, "code": code} for number, code in enumerate(codes)]

    def read_literal(match: re.Match[str]) -> str:
        """Without the prefix, SQL Server replaces the characters that its code page lacks."""
        return match[2] if match[1] else match[2].encode("cp1252", "replace").decode("cp1252")

    def respond(call: Call) -> object:
        literal, where = re.compile(r"(N?)('(?:[^']|'')*')"), call.query["where"]
        if rejection and any(prefix for prefix, _ in literal.findall(where)):
            return rejection
        rows = select(literal.sub(read_literal, where), people)
        rows = rows[int(call.query.get("resultOffset", 0)) :]
        page = [{"attributes": row} for row in rows[:3]]
        return {"features": page, "exceededTransferLimit": len(rows) > 3}

    api.respond = respond
    fields = [ID, CODE if is_personal else SourceField("code", "text")]
    with closing(load_recipe("ArcGIS", api.url, sample={"code": "京A12345"})) as source:
        for row in as_rows(people):
            assert serve(source, fields, code=row[1]) == [row]
        assert serve(source, fields, code={"in": codes[:4]}) == as_rows(people[:4])
        assert serve(source, fields, code="长安街") == []


def test_one_record_per_request(api: JsonApi) -> None:
    records = {f"/people/{quote(person['code'])}": person for person in PEOPLE}
    api.respond = lambda call: records.get(call.path, Reply(status=404))
    with closing(load_recipe("One record per request", api.url)) as source:
        assert_lookups(source)


def test_search_by_post(api: JsonApi) -> None:
    api.respond = lambda call: {"status": 0, "data": find(json.loads(call.body)["codes"])}
    with closing(load_recipe("Search by POST", api.url)) as source:
        assert_lookups(source)
    assert api.calls[0].method == "POST"
    assert json.loads(api.calls[0].body) == {"type": "ByCode", "codes": ["SYN-2"]}


@pytest.mark.interop
def test_real_datasette(tmp_path: Path) -> None:
    command = str(Path(sys.prefix) / "api-tools" / "bin" / "datasette")
    needs_file(command)
    with closing(sqlite3.connect(tmp_path / "city.db")) as database, database:
        database.execute("CREATE TABLE people (id INTEGER PRIMARY KEY, code TEXT, active BOOLEAN)")
        database.executemany("INSERT INTO people VALUES (:id, :code, :id % 2)", PEOPLE)
    options = ("--port", "0", "--setting", "sql_time_limit_ms", "30000")
    with subprocess.Popen(
        [command, tmp_path / "city.db", *options], stderr=subprocess.PIPE, text=True
    ) as server:
        try:
            assert server.stderr is not None
            announcements = (re.search(r"http://127[\d.:]+", line) for line in server.stderr)
            origin = next(filter(None, announcements))[0]
            with closing(load_recipe("Datasette", origin)) as source:
                assert find_source_errors("people", source, (ID, CODE)) == []
                assert read(source) == as_rows(PEOPLE)
                assert read(source, id={">=": 1_000}) == as_rows(PEOPLE[999:])
                assert_lookups(source)
            filters = {"code": ["="], "active": ["="]}
            with closing(load_recipe("Datasette", origin, filters=filters)) as source:
                found = serve(source, [CODE, SourceField("active", "boolean")], active=True)
                assert found == [(person["code"], True) for person in PEOPLE[::2]]
        finally:
            server.terminate()
