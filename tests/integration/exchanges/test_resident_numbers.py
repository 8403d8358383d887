"""However a register stores her number, a resident is found, sees the lookup, and can consent.

A consortium has one resident number, so each country has one pair of nodes for all its registers.
In every register, Ben's patient number is Ada's resident number.
"""

import asyncio
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import product
from pathlib import Path
from typing import Any, NamedTuple, get_args

import pytest
import tomlkit
from support import id_tokens
from support.api_caller import Caller
from support.consents import BY_CONSENT, give
from support.databases import mariadb, postgres
from support.json_api import json_api
from support.node_pair import Pair, catch_up, run
from support.source_values import read_rows
from support.stored_tables import KINDS, TableStore
from support.subject_portal import enable_portal, fetch_access_log
from support.table_sharing import Departments, describe

from contracts.catalogue import SourceField
from ledger.genesis import ResidentNumber
from node.gateway.sources.file_tables import FileKind

pytestmark = pytest.mark.slow

CONCURRENT_REGISTERS = 6


class Country(NamedTuple):
    """`numbers` are those of Ada, Ben, Cleo, and somebody who is in no register."""

    name: str
    patterns: tuple[str, ...]
    spelling: str
    numbers: tuple[str, str, str, str]


COUNTRIES = CHINA, NETHERLANDS, *_ = (
    Country(
        "china",
        ("[1-9][0-9]{16}[0-9X]", "[1-9][0-9]{14}"),
        "###### ######## ####",
        ("990000198009000017", "99000019800900001X", "990000800900002", "990000198009000016"),
    ),
    Country(
        "netherlands",
        ("[0-9]{9}",),
        "####.##.###",
        ("099990027", "999990019", "999900270", "009999002"),
    ),
    Country(
        "estonia",
        ("[1-6][0-9]{10}",),
        "EE###########",
        ("49913990017", "39913990018", "69913990019", "49913990016"),
    ),
    Country(
        "brazil",
        ("[0-9]{11}",),
        "###.###.###-##",
        ("00999000100", "99900010000", "99900010001", "09990001000"),
    ),
)
NAMES = ("Ada", "Ben", "Cleo")


class Storage(NamedTuple):
    """A column type, and the cell that it has for a number. With `is_spelled`, that is declared."""

    name: str
    sql_type: str
    write: Callable[[str], Any]
    is_spelled: bool = False

    @property
    def is_numeric(self) -> bool:
        return self.write in (int, float)


STORAGES = TEXT, *_ = (
    Storage("text", "varchar(30)", str),
    Storage("integer", "bigint", int),
    Storage("decimal", "numeric(20, 2)", int),
    Storage("float", "double precision", float),
    Storage("untidy", "varchar(30)", lambda number: number.lower().lstrip("0") + " "),
    Storage("spelled", "char(30)", str, is_spelled=True),
    Storage("indented", "varchar(30)", lambda number: " " * (number[-1] in "7X0") + number),
)


@dataclass
class Register:
    """A table of patients. Unless it `has_residents`, only the patient number is published."""

    country: Country
    storage: Storage
    kind: str
    has_residents: bool = True
    earlier_rows: int = 0

    @property
    def name(self) -> str:
        suffix = f"{self.earlier_rows}" if self.has_residents else "local"
        return f"{self.country.name}-{self.storage.name}-{self.kind}-{suffix}"

    @property
    def residents(self) -> dict[str, str]:
        """The official numbers by name. A numeric column has nobody whose number has a letter."""
        numbers = zip(NAMES, self.country.numbers, strict=False)
        return {k: v for k, v in numbers if v.isdigit() or not self.storage.is_numeric}

    @property
    def must_be_refused(self) -> bool:
        """Whether a lookup could miss somebody."""
        storage, is_workbook = self.storage, self.kind in ("xlsx", "xls", "ods")
        is_float = storage.write is float or (storage.is_numeric and is_workbook)
        if is_float and (self.country == CHINA or self.kind == "csv"):
            return True  # 18 digits are rounded, and a CSV file has text such as 99990027.0
        if storage.name == "indented":
            return self.kind not in get_args(FileKind)  # A file's text is read without blanks.
        return (storage.name, self.kind) == ("untidy", "http")

    def store(self, store: TableStore) -> dict[str, Any]:
        storage, (ada, *_) = self.storage, self.country.numbers
        template = self.country.spelling.replace("#", "{}")
        people = [(f"{ada[:6]}{n:012}", f"1{n:04}", "Made Up") for n in range(self.earlier_rows)]
        patients = {"Ada": "77", "Ben": ada, "Cleo": "78"}
        people += [(number, patients[name], name) for name, number in self.residents.items()]
        local = storage if storage.is_numeric else TEXT
        rows = []
        for number, patient, name in people:
            if storage.is_spelled and len(number) == len(ada):
                number = template.format(*number)
            cell = storage.write(number) if name in NAMES else number
            rows.append({"person": cell, "patient": local.write(patient), "name": name})
        types = {"person": storage.sql_type, "patient": local.sql_type, "name": "varchar(9)"}
        settings = store.store(self.kind, self.name.replace("-", "_"), types, rows)
        spelling = self.country.spelling if storage.is_spelled else ""
        return settings | {"dataset": self.name, "spelling": spelling}

    def describe(self) -> dict[str, Any]:
        if not self.has_residents:
            offer = describe(self.name, patient="text", name="text")
            return offer | {"subject_kinds": {"patient": "local"}}
        offer = describe(self.name, person="text", patient="text", name="text")
        offer["fields"][1]["about"] = "patient"
        return offer | {"subject_kinds": {"person": "resident", "patient": "local"}}


class City:
    """Reads registers, and notes the grant of each entry that each resident's log must have."""

    def __init__(self, pair: Pair, country: Country) -> None:
        self.pair, self.country = pair, country
        self.departments, self.desk = Departments(pair), Caller(pair.consumer, "steward")
        self.logs: dict[str, list[str]] = {number: [] for number in country.numbers}
        self.slots = asyncio.Semaphore(CONCURRENT_REGISTERS)

    async def look_up(self, grant: str, seen_by: list[str], **where: Any) -> Any:
        """Return the names and resident numbers that are found, or the error's text."""
        body = {"grant_id": grant, "case": "A-1", "query": {"where": where}}
        response = await self.desk.send("POST", "/v1/exchanges?timeout_ms=60000", json=body)
        for number in seen_by:
            self.logs[number].append(grant)
        if not response.is_success:
            return response.text
        result = response.json()
        rows = [dict(zip(result["fields"], row, strict=True)) for row in result["rows"]]
        return sorted((row["name"], row.get("person")) for row in rows)

    async def check(self, register: Register) -> None:
        async with self.slots:
            offer = register.describe()
            response = await self.departments.steward.send("POST", "/v1/datasets", json=offer)
            if register.must_be_refused:
                assert "source-check-failed" in response.text
                return
            assert response.is_success, response.text
            grant = await self.departments.grant(offer)
            await self.check_patient_number(register, grant)
            if register.has_residents:
                await self.check_resident_numbers(register, grant)
                await self.check_consent(register)
                await asyncio.to_thread(self.check_export, register)
            else:
                with pytest.raises(AssertionError, match="identified by a local number"):
                    await self.departments.grant(offer, **BY_CONSENT)

    async def check_resident_numbers(self, register: Register, grant: str) -> None:
        ada, *_, absent = self.country.numbers
        numbers = [*register.residents.values(), absent]
        found = await self.look_up(grant, numbers, person={"in": numbers})
        assert found == list(register.residents.items())
        for malformed in (ada[1:], f"{ada} ", int(ada)):
            assert "query-refused" in await self.look_up(grant, [], person=malformed)

    async def check_patient_number(self, register: Register, grant: str) -> None:
        patient, ben, *_ = self.country.numbers
        if register.storage.is_numeric:
            patient = patient.lstrip("0")
            if register.kind != "csv":  # which has only text
                assert "leading zeros" in await self.look_up(grant, [], patient="077")
        if "Ben" not in register.residents:
            assert await self.look_up(grant, [], patient=patient) == []
        elif register.has_residents:
            assert await self.look_up(grant, [ben], patient=patient) == [("Ben", ben)]
        else:
            assert await self.look_up(grant, [], patient=patient) == [("Ben", None)]

    async def check_consent(self, register: Register) -> None:
        ada, _, cleo, _ = self.country.numbers
        terms = BY_CONSENT | {"fields": ["name", "person"]}
        grant = await self.departments.grant(register.describe(), **terms)
        await give(self.pair.consumer, bytes.fromhex(grant), ada)
        await catch_up(self.pair)
        assert await self.look_up(grant, [ada], person=ada) == [("Ada", ada)]
        assert "consent-required" in await self.look_up(grant, [cleo], person=cleo)
        assert "query-refused" in await self.look_up(grant, [], patient=ada)

    def check_export(self, register: Register) -> None:
        source = self.pair.provider.sources.for_dataset(register.name)
        assert source is not None
        person = SourceField("person", "text", "resident", self.country.patterns)
        rows = read_rows(source, [SourceField("name", "text"), person], "csv")
        assert sorted(row for row in rows if row[0] in NAMES) == list(register.residents.items())

    async def check_logs(self) -> None:
        await catch_up(self.pair)
        for number, grants in self.logs.items():
            log = await fetch_access_log(self.pair, id_tokens.token(number))
            assert not log.recent.missing, log
            entries = [*log.recent.entries, *log.entries]
            assert sorted(entry.grant_id for entry in entries) == sorted(grants), number


@pytest.fixture(scope="module")
def store(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TableStore]:
    with json_api() as api, postgres() as postgresql_url, mariadb() as mariadb_url:
        urls = {"postgresql": postgresql_url, "mysql": mariadb_url}
        yield TableStore(tmp_path_factory.mktemp("tables"), api, urls)


def list_registers(country: Country, *, is_full: bool) -> list[Register]:
    """Return each storage in each kind of source. Unless `is_full`, the countries divide them."""
    registers = [Register(country, *each) for each in product(STORAGES, KINDS)]
    registers += [Register(country, TEXT, kind, has_residents=False) for kind in KINDS]
    if not is_full:
        registers = registers[COUNTRIES.index(country) :: len(COUNTRIES)]
    storages = {each.name: each for each in STORAGES}
    if country == CHINA:  # a lowercase x and a trailing blank that no sample includes
        registers.append(Register(country, storages["untidy"], "postgresql", earlier_rows=3_000))
    bigint = Register(NETHERLANDS, storages["integer"], "postgresql")  # as in the real register
    if country == NETHERLANDS and bigint not in registers:
        registers.append(bigint)
    return registers


@pytest.mark.parametrize(
    "is_full", [False, pytest.param(True, marks=pytest.mark.extended)], ids=["quick", "full"]
)
@pytest.mark.parametrize("country", COUNTRIES, ids=lambda country: country.name)
def test_every_register_finds_her_or_is_refused(
    tmp_path: Path,
    store: TableStore,
    country: Country,
    is_full: bool,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    # Ada consents to every register within seconds.
    monkeypatch.setattr("node.privacy.consent.store.LookupRateLimiter.acquire", lambda *_: 0)
    # Her first visit reads all receipts, which takes long on a busy machine.
    monkeypatch.setattr("node.privacy.access_logs.recent_accesses.UPDATE_TIMEOUT_S", 60)
    monkeypatch.setattr("node.web.handlers.my_data.PROVIDER_TIMEOUT_S", 60)
    registers = list_registers(country, is_full=is_full)

    def add_sources(folder: Path) -> None:
        sources = {register.name: register.store(store) for register in registers}
        with (folder / "registry" / "node.toml").open("a", encoding="utf-8") as file:
            file.write(tomlkit.dumps({"sources": sources}))

    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        city = City(pair, country)
        outcomes = await asyncio.gather(*map(city.check, registers), return_exceptions=True)
        by_register = zip(registers, outcomes, strict=True)
        failures = [f"{register.name}: {error!r}" for register, error in by_register if error]
        assert not failures, "\n".join(failures)
        await city.check_logs()

    # The pair's own dataset has the tests' usual numbers.
    number = ResidentNumber("ID number", (*country.patterns, "SYN-[0-9]{4}"))
    run(tmp_path, scenario, prepare=add_sources, resident_number=number, timeout_s=280)
