"""No column releases resident numbers past their owners' logs, however it came to be published."""

import asyncio
import json
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import pytest
import tomlkit
from support.api_caller import Caller
from support.console_client import console_session, tick_waiver
from support.databases import mariadb, postgres
from support.json_api import json_api
from support.node_pair import Pair, catch_up, run
from support.stored_tables import KINDS, TableStore
from support.table_sharing import Departments, describe

from node.web.handlers import datasets

pytestmark = pytest.mark.slow

ADA, BEN, CLEO = "SYN-0001", "SYN-0002", "SYN-0003"
SKIP = "/v1/datasets?skip_source_check=true"
PEOPLE = {"people": {"kind": "csv", "dataset": "people", "path": "people.csv"}}
PUBLIC = describe(code="text", street="text") | {
    "subject_field": None,
    "subject_kinds": {},
    "classification": "public",
}
RESIDENTS = f"code,street\n{ADA},Hill\n{BEN},Lake\n"
QUESTION = "code: does it hold the resident number?"


def add_sources(sources: Mapping[str, Any]) -> Callable[[Path], None]:
    def prepare(folder: Path) -> None:
        with (folder / "registry" / "node.toml").open("a", encoding="utf-8") as file:
            file.write(tomlkit.dumps({"sources": sources}))

    return prepare


def save(pair: Pair, table: str) -> None:
    draft = pair.provider.config.base / "people.tmp"
    draft.write_text(table, encoding="utf-8")
    draft.replace(draft.with_suffix(".csv"))


async def export(pair: Pair, grant: str) -> str:
    body = {"grant_id": grant, "case": "A-1", "format": "csv"}
    desk = Caller(pair.consumer, "steward")
    job = (await desk.send("POST", "/v1/exports", json=body)).json()
    while job["error"] is None and job["file"] is None:
        await asyncio.sleep(0.02)
        job = await desk.get(f"/v1/exports/{job['export_id']}")
    return str(job["error"])


def test_list_is_refused_in_every_kind_of_source(tmp_path: Path) -> None:
    rows = [{"person": ADA, "children": json.dumps([{"id": BEN}, {"id": CLEO}])}]
    types = {"person": "varchar(30)", "children": "varchar(99)"}

    async def scenario(pair: Pair) -> None:
        departments = Departments(pair)
        for kind in KINDS:
            offer = describe(kind, person="text", children="text")
            offer |= {"not_resident_numbers": ["children"], "nested_fields": ["children"]}
            offer["accepted_warnings"] = await departments.check(offer)
            response = await departments.steward.send("POST", SKIP, json=offer)
            assert response.status_code == 409, kind
            assert "a table of its own" in response.text and BEN not in response.text

    with json_api() as api, postgres() as postgresql_url, mariadb() as mariadb_url:
        store = TableStore(tmp_path, api, {"postgresql": postgresql_url, "mysql": mariadb_url})
        sources = {k: store.store(k, "families", types, rows) | {"dataset": k} for k in KINDS}
        (tmp_path / "city").mkdir()
        run(tmp_path / "city", scenario, prepare=add_sources(sources), timeout_s=180)


def test_published_column_is_withheld_once_it_lists_persons(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        departments = Departments(pair)
        offer = describe(person="text", children="text", street="text")
        save(pair, f"person,children,street\n{ADA},two,Hill\n")
        await departments.publish(offer)
        grant = await departments.grant(offer, modes=["export", "lookup"])
        save(pair, f"person,children,street\n{ADA},{BEN};{CLEO},Hill\n{BEN},{CLEO},Lake\n")
        for person in (ADA, BEN):
            found = await departments.where(grant, "children", person=person)
            assert found == "source-invalid-data"
        assert await departments.where(grant, "street", person=ADA) == ["Hill"]
        assert "children lists persons" in await export(pair, grant)
        remarks = f"{ADA},see {BEN},Hill\n{BEN},two,Lake\n{CLEO},one,Lake\n"
        save(pair, f"person,children,street\n{remarks}")
        assert await departments.where(grant, "children", person=ADA) == [f"see {BEN}"]

    run(tmp_path, scenario, prepare=add_sources(PEOPLE), timeout_s=180)


@pytest.mark.parametrize("table", [None, "code,street\n,Hill\n"], ids=["missing", "blank"])
def test_unchecked_lookalike_is_withheld_until_answered(tmp_path: Path, table: str | None) -> None:
    async def scenario(pair: Pair) -> None:
        departments = Departments(pair)
        if table:
            save(pair, table)
        await departments.post(departments.steward, SKIP, PUBLIC)
        grant = await departments.grant(PUBLIC, modes=["export", "lookup"])
        save(pair, RESIDENTS)
        assert "code looks like the resident number" in await export(pair, grant)
        for answer, found in (([], "source-invalid-data"), (["code"], [ADA]), ([], [ADA])):
            path, body = "/v1/datasets/people", PUBLIC | {"not_resident_numbers": answer}
            changed = await departments.steward.send("PUT", path, json=body)
            assert changed.is_success, changed.text
            assert (QUESTION in changed.text) == (found != [ADA])
            await catch_up(pair)
            assert await departments.where(grant, "code", street="Hill") == found

    run(tmp_path, scenario, prepare=add_sources(PEOPLE), timeout_s=180)


def test_department_with_several_nodes_answers_before_it_waives_an_outage(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(datasets, "list_serving_nodes", lambda *_: (b"first", b"second"))

    async def scenario(pair: Pair) -> None:
        departments = Departments(pair)
        refused = await departments.steward.send("POST", SKIP, json=PUBLIC)
        assert "code, street: does one of them hold the resident number?" in refused.text
        answer = {"not_resident_numbers": ["code", "street"]}
        await departments.post(departments.steward, SKIP, PUBLIC | answer)

    run(tmp_path, scenario, prepare=add_sources(PEOPLE))


def test_publish_anyway_waives_only_what_the_page_showed(tmp_path: Path) -> None:
    form: dict[str, Any] = {"classification": "public", "sharing": "open", "version": "0"}
    form |= {"title": "People", "field": ["code"], "type.code": "text", "type.floor": "text"}
    url = "/console/publish/people"

    async def scenario(pair: Pair) -> None:
        async with console_session(pair.provider, "steward") as visit:
            outage = tick_waiver(await visit(url, **form))
            assert outage
            save(pair, RESIDENTS)
            page = await visit(url, **form | outage)
            assert QUESTION in page.text and "Publish anyway" not in page.text
            answered = form | {"kind.code": "none", "field": ["code", "floor"]}
            page = await visit(url, **answered | outage)
            assert page.status_code == 422 and "no column floor" in page.text
            assert QUESTION not in page.text
            page = await visit(url, **answered | tick_waiver(page))
            assert "The dataset is published" in page.text

    run(tmp_path, scenario, prepare=add_sources(PEOPLE))
