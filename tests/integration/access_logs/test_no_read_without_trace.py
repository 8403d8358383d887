"""People can see who accessed their data, with every kind of table source, on real nodes.

Two registers differ only in Anna's values other than her identifier. Whatever the consumer asks,
it gets the same status and rows from both, or she has an entry or a count in both runs.
"""

import csv
import json
import time
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from itertools import product
from pathlib import Path
from random import Random
from typing import Any, NamedTuple, get_args, get_type_hints

import duckdb
import pytest
import sqlalchemy
from hypothesis import settings
from support import databases
from support.json_api import Call, Reply, json_api
from support.node_pair import Pair, run
from support.table_sharing import Departments, describe
from support.workbooks import open_workbook

from contracts.access_modes import TABLE_MODES
from contracts.grants import get_grant
from ledger.genesis import ResidentNumber
from node.gateway.exchange.provider.query_adapter import QueryAdapter
from node.gateway.sources.config import SourceSettings, load_sources

ANNA, FAILING = "2001", "9999"
"""The APIs are slow and then fail when they are asked for `FAILING`."""

NUMBER = ResidentNumber("ID number", ("[1-9][0-9]{3}",))

SPELLINGS = ["02001", "002001", "+2001", "2001.0", "2001 ", "\uff12001"]
TYPES = {"code": "text", "result": "text", "income": "integer", "district": "text"}
VALUES: dict[str, list[Any]] = {
    "result": ["positive", "negative", None],
    "income": [1, 2, 3],
    "district": ["hill", "lake"],
}
ROW_FILTERS = [[], [{"field": "district", "operator": "in", "values": ["hill", "sea"]}]]
DEADLINE_MIN_MS = 100
TIMING_ERRORS = ("deadline-exceeded", "source-overloaded")

TIMEOUT_S = 900
"""In `make test-all`, each kind of source gets over 2,000 requests, which takes minutes."""

Rows = list[dict[str, Any]]
Settings = dict[str, Any]


def write_file(kind: str, rows: Rows, folder: Path, _: ExitStack) -> Settings:
    path, cells = folder / f"t.{kind}", [list(TYPES), *(list(row.values()) for row in rows)]
    (folder / "t.json").write_text(json.dumps(rows))
    if kind == "csv":
        with path.open("w", newline="") as file:
            csv.writer(file).writerows(cells)
    elif kind == "parquet":
        with duckdb.connect() as database:
            database.read_json(str(folder / "t.json")).write_parquet(str(path))
    elif kind != "json":
        open_workbook(folder, cells, kind).close()
    return {"kind": kind, "path": str(path)}


def write_table(server: Any, rows: Rows, folder: Path, stack: ExitStack) -> Settings:
    """The identifiers are integers, so the database itself would accept other spellings."""
    url = stack.enter_context(server()) if server else f"sqlite:///{folder}/t.db"
    with_driver = url.replace("postgresql:", "postgresql+psycopg:")
    engine = sqlalchemy.create_engine(with_driver.replace("mariadb:", "mariadb+pymysql:"))
    with engine.begin() as database:
        database.exec_driver_sql(
            "CREATE TABLE t (code int, result text, income int, district text)"
        )
        insert = sqlalchemy.text("INSERT INTO t VALUES (:code, :result, :income, :district)")
        database.execute(insert, rows)
    engine.dispose()
    return {"kind": "sql", "url": url, "table": "t"}


def serve_api(shape: str, rows: Rows, _: Path, stack: ExitStack) -> Settings:
    """The API accepts any spelling of a number, and omits nulls."""

    def matches(value: object, text: str) -> bool:
        try:
            return float(text) == value
        except ValueError:
            return text == value

    def respond(call: Call) -> object:
        filters = dict(call.query)
        page = int(filters.pop("page", 1))
        if filters.get("code") == FAILING:
            time.sleep(DEADLINE_MIN_MS / 1000)
            return Reply(status=504)
        found = [row for row in rows if all(matches(row[k], v) for k, v in filters.items())]
        found = [{k: v for k, v in row.items() if v is not None} for row in found]
        if shape == "nested":
            return [{"number": row.pop("code"), "tests": [row]} for row in found]
        return found[page - 1 : page] if shape == "paged" else found

    api = stack.enter_context(json_api())
    api.respond = respond
    shapes: dict[str, Settings] = {
        "plain": {},
        "paged": {"pagination": "page", "page_parameter": "page"},
        "nested": {"rows": "$[*].tests[*]", "columns": {"code": "../number"}},
    }
    return {
        "kind": "http",
        "url": api.url,
        "pagination": "none",
        "filters": {name: ["="] for name in TYPES},
        "filter_names": {"code": "code"},
        "optional": ["result"],
        "sample": {"code": "2000"},
    } | shapes[shape]


KINDS = get_args(get_type_hints(SourceSettings)["kind"])
SOURCES: dict[str, Callable[[Rows, Path, ExitStack], Settings]] = {
    **{kind: partial(write_file, kind) for kind in KINDS if kind not in ("http", "service", "sql")},
    **{f"http-{shape}": partial(serve_api, shape) for shape in ("plain", "paged", "nested")},
    "sqlite": partial(write_table, None),
    "postgresql": partial(write_table, databases.postgres),
    "mariadb": partial(write_table, databases.mariadb),
}
CI_SOURCES = ("csv", "http-plain", "http-paged", "http-nested", "postgresql")


def create_registers(rng: Random) -> dict[str, Rows]:
    """Return two registers by dataset name. Anna has two rows, which are equal in the first."""

    def create_row(code: int) -> dict[str, Any]:
        return {"code": code} | {name: rng.choice(values) for name, values in VALUES.items()}

    before = [create_row(2000) | {"result": "negative"}, create_row(2002)]
    after = [create_row(2003)]
    anna = create_row(int(ANNA))
    changes = {name: rng.choice([v for v in VALUES[name] if v != anna[name]]) for name in VALUES}
    changed = [anna | changes, anna | changes | {"income": 4}]
    return {"first": [*before, anna, anna, *after], "second": [*before, *changed, *after]}


class Request(NamedTuple):
    field: str
    query: dict[str, Any]
    timeout_ms: int


def create_request(rng: Random) -> Request:
    where: dict[str, Any] = {}
    if rng.random() < 0.85:
        codes = [rng.choice([ANNA, rng.choice(SPELLINGS)])]
        codes += rng.sample(["2002", "2003", FAILING], rng.choice([0, 0, 1, 2]))
        codes += [str(5000 + number) for number in range(rng.choice([0, 0, 0, 17, 19, 400]))]
        where["code"] = {"in": codes if rng.random() < 0.7 else codes[::-1]}
    for name in rng.sample(sorted(VALUES), rng.choice([0, 1, 1, 2])):
        operator = rng.choice(["=", "<", ">="]) if name == "income" else "="
        where[name] = {operator: rng.choice(VALUES[name])}
    query: dict[str, Any] = {"where": where} if where else {"all": True}
    query |= rng.choice([{}, {"limit": 1}, {"limit": 2}])
    timeout_ms = rng.choice([30_000, 30_000, 30_000, DEADLINE_MIN_MS])
    return Request(rng.choice(sorted(TYPES)), query, timeout_ms)


async def count_traces(city: Departments, grant_id: str) -> int:
    """Return Anna's entries, plus the searches and exports that everybody sees."""
    grant = get_grant(city.pair.provider.node.view(), bytes.fromhex(grant_id))
    assert grant is not None
    scope = {"dataset": grant.request.dataset_name} if grant.coverage == "none" else {}
    return await city.count_entries(ANNA, **scope) + grant.searches + grant.exports


async def find_differences(city: Departments, grants: list[str], rng: Random) -> list[Request]:
    """Return random requests to which the two registers respond differently, timing aside."""
    requests = []
    for _ in range(2 * settings().max_examples):
        request = create_request(rng)
        first, second = [await city.query(grant, *request) for grant in grants]
        if first != second and first not in TIMING_ERRORS and second not in TIMING_ERRORS:
            requests.append(request)
    return requests


@pytest.mark.slow
@pytest.mark.timeout(TIMEOUT_S + 60)
@pytest.mark.parametrize(
    "kind",
    [pytest.param(x, marks=() if x in CI_SOURCES else pytest.mark.extended) for x in SOURCES],
)
def test_consumer_learns_nothing_about_a_person_without_an_entry_or_a_count(
    kind: str, seed: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    rng, tables, reads = Random(f"{seed} {kind}"), {}, []
    fetch = QueryAdapter.fetch

    def count_and_fetch(adapter: QueryAdapter, result: Any) -> int:
        reads.append(adapter)
        return fetch(adapter, result)

    async def scenario(pair: Pair) -> None:
        city, differences = Departments(pair), []
        pair.provider.sources.replace_all(load_sources(tables, tmp_path)).close()
        kinds = {"code": rng.choice(["resident", "local"])}
        offers = [describe(name, **TYPES) | {"subject_kinds": kinds} for name in tables]
        for offer in offers:
            await city.post(city.steward, "/v1/datasets", offer)  # local numbers get a warning
        for row_filter in ROW_FILTERS:
            grants = [await city.grant(o, modes=TABLE_MODES, row_filter=row_filter) for o in offers]
            differences += product(grants, await find_differences(city, grants, rng))
        assert differences, "the requests would test nothing"
        # However short its deadline was, each read gets a receipt.
        async for _ in pair.provider.node.events.heights(-1, certified=True):
            if len(pair.receipts()) == len(reads):
                break
        for grant, request in differences:
            before = await count_traces(city, grant)
            await city.query(grant, request.field, request.query)
            assert await count_traces(city, grant) > before, request

    monkeypatch.setattr(QueryAdapter, "fetch", count_and_fetch)
    with ExitStack() as stack:
        for name, rows in create_registers(rng).items():
            (tmp_path / name).mkdir()
            tables[name] = SOURCES[kind](rows, tmp_path / name, stack) | {"dataset": name}
        run(tmp_path / "nodes", scenario, resident_number=NUMBER, timeout_s=TIMEOUT_S)
