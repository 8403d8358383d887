"""The Python client looks up lists of numbers, and names its grant, through real nodes."""

import re
import sqlite3
from collections.abc import Awaitable, Callable, Iterable
from contextlib import closing
from datetime import UTC, date, datetime
from decimal import Decimal
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import tomlkit
from concordat_client import (
    AmbiguousGrant,
    AsyncClient,
    ConcordatError,
    LookupResult,
    Problem,
    RowFilterChanged,
)
from support.api_caller import Caller
from support.consents import give
from support.json_api import Call, Reply, json_api
from support.node_pair import PURPOSE, Pair, catch_up, run
from support.service_pair import ServicePair, run_service_pair
from support.subject_portal import Browsers, enable_portal
from support.table_sharing import Departments, describe

from node.admin.server.source_monitor import SourceMonitor

pytestmark = pytest.mark.slow

ADA, BEN, CLEO, NOBODY = "SYN-0001", "SYN-0002", "SYN-0003", "SYN-9999"
CASE = "nightly-7"
CAR = describe("cars", owner="text", plate="text", price="decimal", bought="date", seen="timestamp")
CAR["fields"][1]["about"] = "plate"
CAR["subject_kinds"]["plate"] = "local"
CARS = [
    (ADA, "A-1", "20000.00", "2020-01-31", "2027-01-01T08:00:00+00:00"),
    (ADA, "A\u0308-2", "0.0000001", "2021-06-01", "2027-01-02T08:00:00+00:00"),
    (BEN, "B-1", "19999.99", "2022-03-04", "2027-01-03T08:00:00+00:00"),
    ("11010519491231002X", "C-1", "5", "2023-03-04", "2027-01-04T08:00:00+00:00"),
]
SOURCE = {"kind": "sql", "dataset": "cars", "url": "sqlite:///cars.db", "table": "cars"}
CHEAP = [{"field": "price", "operator": "<", "values": ["20000"]}]


class City(Departments):
    """Has a verifying client of the service desk."""

    def __init__(self, pair: Pair) -> None:
        super().__init__(pair)
        self.desk = Caller(pair.consumer, "steward")
        genesis = (pair.consumer.config.base / "genesis.json").read_bytes()
        self.client = AsyncClient(
            "http://node", self.desk.secret, genesis=genesis, http_factory=self.desk.connect
        )

    def add_cars(self, rows: Iterable[tuple[str, ...]]) -> None:
        with closing(sqlite3.connect(self.pair.provider.config.base / "cars.db")) as cars, cars:
            cars.executemany("INSERT INTO cars VALUES (?, ?, ?, ?, ?)", rows)

    async def look_up(self, grant: str, numbers: list[str], **options: Any) -> list[LookupResult]:
        results = [each async for each in self.client.look_up(grant, numbers, case=CASE, **options)]
        assert [each.number for each in results] == numbers
        return results

    async def statuses(self, grant: str, numbers: list[str], **options: Any) -> str:
        return " ".join(each.status for each in await self.look_up(grant, numbers, **options))

    async def amend(self, grant_id: str, **terms: Any) -> None:
        known: Any = await self.client.get_grant(grant_id)
        names = ("provider", "dataset", "fields", "purpose", "description", "legal_basis")
        body = {name: known[name] for name in names} | terms
        await self.post(self.desk, f"/v1/grants/{grant_id}/amend", body)
        await self.post(self.steward, f"/v1/grants/{grant_id}/approve?version=2", {})
        await catch_up(self.pair)


def run_city(folder: Path, *steps: Callable[[City], Awaitable[None]], **sources: Any) -> None:
    def prepare(base: Path) -> None:
        path = base / "registry" / "node.toml"
        config: Any = tomlkit.parse(path.read_text(encoding="utf-8")).unwrap()
        config["sources"] |= {"cars": SOURCE} | sources
        config.setdefault("limits", {})["result_rows_max"] = 30
        path.write_text(tomlkit.dumps(config), encoding="utf-8")
        with closing(sqlite3.connect(base / "registry" / "cars.db")) as cars:
            cars.execute("CREATE TABLE cars (owner text, plate text, price text, bought, seen)")

    async def scenario(pair: Pair) -> None:
        city = City(pair)
        city.add_cars(CARS)
        await city.post(city.steward, "/v1/datasets", CAR)
        async with city.client:
            for step in steps:
                await step(city)

    run(folder, scenario, prepare=prepare, timeout_s=120)


async def check_spellings_and_duplicates(city: City) -> None:
    numbers = [ADA, " syn-0001\n", "11010519491231002x", NOBODY, "SYN-001", "SYN 0002", "", ADA]
    results = await city.look_up(await city.grant(CAR), numbers, fields=["plate"])
    statuses = " ".join(each.status for each in results)
    assert statuses == "found found found absent malformed malformed malformed found"
    assert results[0].rows == results[1].rows == [{"plate": "A-1"}, {"plate": "A\u0308-2"}]
    assert results[3].rows == []
    with pytest.raises(ConcordatError, match=r"format SYN-\[0-9\]"):
        _ = results[4].rows
    [_] = {each.exchange_id for each in results if not each.error}
    assert results[0].receipt and results[0].grant_version == 1


async def check_local_numbers(city: City) -> None:
    numbers = ["\u00c4-2", "A\u0308-2", " B-1 ", "Z-9", " "]
    statuses = await city.statuses(await city.grant(CAR), numbers, by="plate")
    assert statuses == "found found found absent malformed"


async def check_invisible_characters(city: City) -> None:
    grant = await city.grant(CAR)
    marks = "\ufeff\u200b\u202e\0\x1a\x1c\x85\xad\u2003\u2028\u3164\ufe0f\ufffd\U000e0041"
    numbers = [text for mark in marks for text in (f"{mark}B-1", f"B-1{mark}")]
    numbers += ["B\u200b-1", "B\t-1"]
    statuses = await city.statuses(grant, [*numbers, "B-1", "京B\u30001"], by="plate")
    assert statuses == "malformed " * len(numbers) + "found absent"
    for number in numbers:
        assert await city.where(grant, "owner", plate=number) == "query-refused", ascii(number)


async def check_plan_chooses_the_grant_of_the_lookup(city: City) -> None:
    await city.grant(CAR, description="Tolls", fields=["price", "bought"], modes=["search"])
    await city.grant(CAR, description="Tolls", fields=["owner", "price"])
    await city.grant(CAR, description="Tolls", fields=["owner", "plate", "price", "bought"])
    requests: list[tuple[str, dict[str, Any]]] = [
        ("B-1", {"by": "plate"}),
        (BEN, {"where": {"price": {"<": "30000"}}}),
        (BEN, {"where": {"bought": "2022-03-04"}}),
    ]
    for number, options in requests:
        [result] = await city.look_up("registry/cars", [number], description="Tolls", **options)
        assert [(row["owner"], row["price"]) for row in result.rows] == [(BEN, "19999.99")]


async def check_missing_time_zone_is_blamed_on_its_author(city: City) -> None:
    for operand, code, advice in (
        ("2027-01-03", "invalid-row-filter", r"row filter.*T00:00:00\+01:00.*grant amend"),
        ("2027-01-03T00:00:00+01:00", "query-refused", r"T00:00:00\+01:00.*narrow the query"),
    ):
        row_filter = [{"field": "seen", "operator": ">=", "values": [operand]}]
        grant = await city.grant(CAR, row_filter=row_filter, modes=["export", "lookup"])
        since = "2027-01-03" if code == "query-refused" else None
        query = {"where": {"owner": BEN} | ({"seen": {">=": since}} if since else {})}
        with pytest.raises(Problem, match=advice) as raised:
            await city.client.exchange(grant, case=CASE, query=query)
        assert raised.value.code == code
        if since is None:
            with pytest.raises(Problem, match=advice):
                await city.look_up(grant, [BEN])
            with pytest.raises(Problem, match=advice):
                await city.client.export(grant, city.pair.consumer.config.base / "a.csv", case=CASE)
    day = {">=": "2027-01-03T00:00:00+01:00", "<": "2027-01-04T00:00:00+01:00"}
    assert await city.where(grant, "plate", owner=BEN, seen=day) == ["B-1"]


async def check_grant_without_the_number(city: City) -> None:
    results = await city.look_up(await city.grant(CAR, fields=["bought"]), [NOBODY, BEN, ADA])
    assert [len(each.rows) for each in results] == [0, 1, 2]
    assert results[1].rows == [{"bought": "2022-03-04"}]


async def check_invalid_arguments_fail_at_once(city: City) -> None:
    grant = await city.grant(CAR, fields=["owner", "price"])
    mistakes: list[dict[str, Any]] = [
        {"by": "price"},
        {"by": "plate"},
        {"where": {"owner": BEN}},
        {"where": {"price": "much"}},
        {"fields": ["bought"]},
        {"timeout_ms": 1},
    ]
    for mistake in mistakes:
        with pytest.raises(Problem):
            await anext(city.client.look_up(grant, [ADA, BEN], case=CASE, **mistake))


async def check_typed_values(city: City) -> None:
    grant = await city.grant(CAR)
    for where, plates in [
        ({"price": {">=": Decimal("2E+4")}}, ["A-1"]),
        ({"price": {"in": [Decimal("1E-7"), Decimal("19999.990")]}}, ["A\u0308-2", "B-1"]),
        ({"bought": date(2022, 3, 4)}, ["B-1"]),
        ({"seen": {"<": datetime(2027, 1, 1, 8, 0, 1, tzinfo=UTC)}}, ["A-1"]),
    ]:
        query = {"where": where | {"owner": {"in": (ADA, BEN)}}}
        result = await city.client.exchange(grant, case=CASE, query=query, fields=["plate"])
        assert result.receipt and [plate for [plate] in result.rows] == plates
        results = await city.look_up(grant, [ADA, BEN], where=where)
        assert [row["plate"] for each in results for row in each.rows] == plates


async def check_limits_of_the_grant(city: City) -> None:
    grant = await city.grant(CAR, limits={"rate": {"exchanges": 1, "window_ms": 1000}})
    assert await city.statuses(grant, [ADA, NOBODY, BEN], batch_size_max=1) == "found absent found"
    grant = await city.grant(CAR, fields=["owner"], limits={"subjects_max": 2})
    with pytest.raises(Problem, match="subjects-exhausted"):
        await city.look_up(grant, [ADA, BEN, CLEO])


async def check_row_filter_is_kept_for_the_whole_run(city: City) -> None:
    grant = await city.grant(CAR, fields=["owner"], row_filter=CHEAP)
    results = city.client.look_up(grant, [BEN, ADA], case=CASE, batch_size_max=1)
    assert (await anext(results)).status == "found"
    await city.amend(grant, row_filter=[CHEAP[0] | {"values": ["0"]}])
    with pytest.raises(RowFilterChanged):
        await anext(results)
    assert await city.statuses(grant, [BEN, ADA]) == "absent absent"


async def check_large_results_and_bad_cells(city: City) -> None:
    owners = [f"SYN-{number}" for number in range(1000, 1024)]
    _, _, *rest = CARS[0]
    city.add_cars((each, f"{each}-{n}", *rest) for each in owners for n in range(3))
    city.add_cars([(CLEO, "C-3", "cheap", *rest[1:]), ("SYN 0004", "D-4", *rest)])
    monitor = SourceMonitor(city.pair.provider)
    await monitor.check_due_sources()
    await monitor.scan_due_sources()
    results = await city.look_up(await city.grant(CAR), [*owners, CLEO, NOBODY, "SYN-0004"])
    assert [len(each.rows) for each in results[:-3]] == [3] * len(owners)
    assert [each.status for each in results[-3:]] == ["failed", "absent", "failed"]


def test_every_number_gets_its_own_answer(tmp_path: Path) -> None:
    run_city(
        tmp_path,
        check_spellings_and_duplicates,
        check_local_numbers,
        check_grant_without_the_number,
        check_invalid_arguments_fail_at_once,
        check_typed_values,
        check_limits_of_the_grant,
        check_row_filter_is_kept_for_the_whole_run,
        check_large_results_and_bad_cells,
    )


@pytest.mark.parametrize(
    "check",
    [
        check_invisible_characters,
        check_plan_chooses_the_grant_of_the_lookup,
        check_missing_time_zone_is_blamed_on_its_author,
    ],
)
def test_single_and_many_lookups_agree(
    tmp_path: Path, check: Callable[[City], Awaitable[None]]
) -> None:
    run_city(tmp_path, check)


def test_api_that_takes_one_number_per_request(tmp_path: Path) -> None:
    numbers = [f"SYN-{number}" for number in range(1000, 1050)]

    def respond(call: Call) -> object:
        number = call.path.rpartition("/")[2]
        return {"person": number} if number in (ADA, *numbers[1::2]) else Reply(status=404)

    async def check(city: City) -> None:
        people = describe("people", person="text")
        await city.post(city.steward, "/v1/datasets?skip_source_check=true", people)
        assert await city.statuses(await city.grant(people), numbers) == " ".join(
            ["absent found"] * 25
        )

    with json_api() as api:
        api.respond = respond
        source = {"kind": "http", "dataset": "people", "url": api.url + "/people/{person}"}
        lookup = {"single": True, "no_rows_statuses": [404], "sample": {"person": ADA}}
        run_city(tmp_path, check, people=source | lookup)


def test_what_residents_see(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def check(city: City) -> None:
        await enable_portal(city.pair)
        grant = await city.grant(CAR, fields=["owner", "price"], description="Nightly check")
        for _ in range(2):
            await city.look_up(grant, [ADA, NOBODY, ADA])
        city.add_cars([(CLEO, "C-3", "cheap", *CARS[0][3:])])
        assert await city.statuses(grant, [BEN, CLEO]) == "found failed"
        for number in (ADA, NOBODY, BEN):  # Ben was in the failed batch, and in one of its halves
            async with Browsers(city.pair, monkeypatch).sign_in(number) as browser:
                page = (await browser.get("/my-data")).text
                first, _ = re.findall(r'href="(/my-data/access-log/[^"]+)"', page)
                details = (await browser.get(first)).text
            assert "Service Desk" in page and "“Nightly check”" in page
            assert "price" in details and CASE in details
            assert set(re.findall(r"SYN-\d+", page + details)) == {number}

    run_city(tmp_path, check)


def test_missing_consent_fails_only_that_person(tmp_path: Path) -> None:
    async def check(city: City) -> None:
        await enable_portal(city.pair)
        by_consent = await city.grant(CAR, fields=["owner"], legal_basis="dpv:Consent")
        await give(city.pair.consumer, bytes.fromhex(by_consent), ADA)
        assert await city.statuses(by_consent, [BEN, ADA, NOBODY]) == "failed found failed"

    run_city(tmp_path, check)


def test_requests_name_their_grant_and_its_row_filter(tmp_path: Path) -> None:
    async def check(city: City) -> None:
        terms = {"fields": ["owner"], "modes": ["export", "lookup"]}
        await city.grant(CAR, description="Parking", **terms)
        grant = await city.grant(CAR, description="购车补贴", row_filter=CHEAP, **terms)
        calls: list[Callable[..., Awaitable[Any]]] = [
            partial(city.client.exchange, "registry/cars", query={"where": {"owner": BEN}}),
            partial(city.client.export, "registry/cars", tmp_path / "cars.csv"),
        ]
        digests = set()
        for call in calls:
            with pytest.raises(AmbiguousGrant) as ambiguous:
                await call(case=CASE)
            assert ambiguous.value.candidates[1] == {
                "grant_id": grant,
                "purpose": PURPOSE,
                "description": "购车补贴",
            }
            result = await call(case=CASE, description="购车补贴")
            assert result.grant_version == 1
            await call(
                case=CASE, description="购车补贴", row_filter_digest=result.row_filter_digest
            )
            digests.add(result.row_filter_digest)
        assert await city.statuses("registry/cars", [BEN], description="购车补贴") == "found"
        [digest] = digests
        await city.amend(grant, row_filter=[CHEAP[0] | {"values": ["15000"]}])
        for call in calls:
            with pytest.raises(RowFilterChanged) as changed:
                await call(case=CASE, description="购车补贴", row_filter_digest=digest)
            current = changed.value.row_filter_digest
            result = await call(case=CASE, description="购车补贴", row_filter_digest=current)
            assert (result.grant_version, result.row_filter_digest) == (2, current)

    run_city(tmp_path, check)


def test_service_call_names_its_grant(tmp_path: Path) -> None:
    async def check(pair: ServicePair) -> None:
        description = "供暖 100% / a%20b"
        await pair.grant(description=description)
        call = partial(AsyncClient.call, service="registry/persons", path=f"/persons/{ADA}")
        async with AsyncClient(str(pair.http.base_url), pair.token) as client:
            with pytest.raises(AmbiguousGrant):
                await call(client)
            response = await call(client, description=description)
        assert response.headers["Concordat-Grant"] == pair.grant_id.hex()

    run_service_pair(tmp_path, check)
