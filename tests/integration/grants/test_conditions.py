"""A condition means what its author meant, or is refused, wherever it is written."""

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner
from support.api_caller import Caller
from support.console_client import console_session
from support.grants import grant_seen_by
from support.html_forms import read_form
from support.json_api import json_api
from support.node_pair import PURPOSE, Pair, catch_up, run
from support.pair_servers import serve
from support.table_sharing import Departments, describe

from cli.exchange import exchange_get
from cli.grant_request import grant_amend
from contracts.catalogue import SourceField, parse_query

pytestmark = pytest.mark.slow

BIRTHS = describe("births", code="text", district="text", registered="timestamp") | {
    "subject_kinds": {"code": "local"},
    "change_field": "registered",
}
ROWS = [
    {"code": "A", "district": "Hill", "registered": "2025-06-03T00:00:00"},
    {"code": "B", "district": "Hill and Dale", "registered": "2025-06-03T15:30:00"},
    {"code": "C", "district": "Lake", "registered": "2025-06-04T09:00:00"},
    {"code": "D", "district": "<Lake, East>", "registered": "2025-06-01T07:45:00"},
]
MODES = ["export", "lookup", "search"]
REQUEST = {
    "provider": "registry",
    "dataset": "births",
    "fields": ["code"],
    "purpose": PURPOSE,
    "legal_basis": "dpv:PublicInterest",
}
MISTAKES = (
    *("district==Lake", "district!=Lake", "district = Lake", "district= Lake", "district="),
    *("district=Hill,Lake", "district=Hill, Lake", "district=Hill|Lake", "district=东区、西区"),
    *("registered<=2025-06-03", "registered>2025-06-03", "district=>Hill", "district=[Hill]"),
)
DAY, RANGE = "2025-06-03", "registered >= 2025-06-03 and registered < 2025-06-04"


def run_with_births(folder: Path, scenario: Callable[[Departments], Awaitable[None]]) -> None:
    def configure(folder: Path) -> None:
        with (folder / "registry" / "node.toml").open("a") as file:
            file.write(
                f'\n[sources.births]\nkind = "http"\ndataset = "births"\nurl = "{api.url}"\n'
                'pagination = "none"\nfilters = { code = ["="] }\nsample = { code = "A" }\n'
            )

    async def play(pair: Pair) -> None:
        city = Departments(pair)
        await city.publish(BIRTHS)
        await scenario(city)

    with json_api() as api:
        api.respond = lambda call: [r for r in ROWS if call.query.get("code") in (None, r["code"])]
        run(folder, play, prepare=configure, timeout_s=120)


def where(operator: str, value: str) -> dict[str, Any]:
    return {"row_filter": [{"field": "registered", "operator": operator, "values": [value]}]}


def test_query_takes_a_date_only_where_midnight_is_meant(tmp_path: Path) -> None:
    async def scenario(city: Departments) -> None:
        grant = await city.grant(BIRTHS, modes=MODES)
        for test in (
            *(DAY, "20250603", "2025-W23-2", "9999-12-31", {"in": [None, DAY]}),
            *({"<=": DAY}, {">": DAY}, {">=": f"{DAY}+08:00"}, {"<": f"{DAY}-05:00"}),
        ):
            assert await city.where(grant, "code", registered=test) == "query-refused", test
        whole_day = {">=": DAY, "<": "2025-06-04"}
        assert await city.where(grant, "code", registered=whole_day) == ["A", "B"]
        assert await city.where(grant, "code", registered=f"{DAY}T00:00:00") == ["A"]
        assert await city.query(grant, "code", {"all": True, "since": "2025-06-04"}) == ["C"]

    run_with_births(tmp_path, scenario)


def test_auditors_still_read_a_date_in_a_past_query_as_midnight() -> None:
    query = parse_query(b'{"where": {"seen": "2025-06-03"}}', [SourceField("seen", "timestamp")])
    assert query.conditions[0].value == f"{DAY}T00:00:00"


def test_new_row_filters_refuse_a_date_and_existing_ones_are_renewed(tmp_path: Path) -> None:
    async def scenario(city: Departments) -> None:
        desk = Caller(city.pair.consumer, "steward")
        grant = await city.grant(BIRTHS, modes=MODES, **where("<=", f"{DAY}T00:00:00"))
        assert await city.query(grant, "code", {"all": True}) == ["A", "D"]
        pending = (await city.post(desk, "/v1/grants", REQUEST | where("<", DAY)))["record_id"]
        await catch_up(city.pair)
        for caller, path, body in (
            (desk, "/v1/grants", REQUEST),
            (desk, "/v1/emergencies", REQUEST | {"situation": "a flood"}),
            (desk, f"/v1/grants/{grant}/amend", REQUEST),
            (city.steward, f"/v1/grants/{pending}/approve?version=1", {}),
        ):
            response = await caller.send("POST", path, json=body | where("<=", DAY))
            assert response.is_client_error and RANGE in response.json()["detail"], path
        stored = (await desk.get(f"/v1/grants/{grant}"))["row_filter"]
        await city.post(desk, f"/v1/grants/{grant}/amend", REQUEST | {"row_filter": stored})

    run_with_births(tmp_path, scenario)


def test_policy_must_write_a_timestamp_as_row_filters_have_it(tmp_path: Path) -> None:
    async def scenario(city: Departments) -> None:
        for value, is_accepted in ((DAY, False), (f"{DAY}T00:00:00", True), ("null", True)):
            condition = f'{{field: "registered", operator: "=", values: ["{value}"]}}'
            test = f"context.row_filter.contains({condition})"
            body = {"policy": f"forbid(principal, action, resource) when {{ {test} }};"}
            response = await city.steward.send("POST", "/v1/policies/births", json=body)
            assert response.is_success == is_accepted, response.text
            assert is_accepted or f"{DAY}T00:00:00" in response.json()["detail"]

    run_with_births(tmp_path, scenario)


def test_form_refuses_what_it_would_misread(tmp_path: Path) -> None:
    async def scenario(city: Departments) -> None:
        grant_id = await city.grant(BIRTHS, modes=MODES)
        path = f"/console/requests/{grant_id}/amend"
        async with console_session(city.pair.consumer, "steward") as visit:
            form = read_form(await visit(path))
            for text, advice in (
                (f"district = Hill and registered >= {DAY}", "each condition separately"),
                (f"registered = {DAY}", "write the day as a range"),
            ):
                assert advice in (await visit(path, **form | {"where": text})).text
            await visit(path, **form | {"where": 'district = "Hill and Dale"'})
        grant = grant_seen_by(city.pair.consumer, bytes.fromhex(grant_id))
        assert [each.values for each in grant.latest_request.row_filter] == [("Hill and Dale",)]

    run_with_births(tmp_path, scenario)


def test_commands_refuse_what_they_would_misread(tmp_path: Path) -> None:
    async def scenario(city: Departments) -> None:
        grant = await city.grant(BIRTHS, modes=MODES)
        token = city.pair.consumer.tokens.add(name="bo", role="steward", expires_at_ms=2**50)
        async with serve(city.pair, token) as http:
            for command, condition, expected in (
                (grant_amend, "district=Hill and code=A", "each condition separately"),
                (grant_amend, f"registered={DAY}", "as a range"),
                (exchange_get, "district=Hill and code=A", "repeat --where"),
                (exchange_get, "district=东区且code=A", "repeat --where"),
                (exchange_get, "district=Hill or Lake", "repeat --where"),
                (exchange_get, "district='Hill'", "without quotes"),
                (exchange_get, f"registered={DAY}", "as a range"),
                (exchange_get, "district=Hill and Dale", "15:30"),
                (exchange_get, "district=<Lake, East>", "07:45"),
                (exchange_get, "district=Dale", "0 rows"),
                *((exchange_get, each, "se --query") for each in MISTAKES),
            ):
                words = [grant, "--where", condition, "--url", str(http.base_url), "--token", token]
                words += ["--case", "A-1"] if command is exchange_get else []
                result = await asyncio.to_thread(CliRunner().invoke, command, words)
                assert expected in " ".join(f"{result.output} {result.exception}".split())

    run_with_births(tmp_path, scenario)
