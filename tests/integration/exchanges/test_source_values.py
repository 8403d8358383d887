"""A steward publishes a source with the real commands, and another department reads its values."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import suppress
from datetime import date, timedelta
from functools import partial
from pathlib import Path
from typing import Any

import httpx2
import pytest
import sqlalchemy
from concordat_client import Client, Problem
from support.databases import mariadb, mysql
from support.dev_consortium import PURPOSE
from support.ports import free_ports
from support.source_values import ODD_TEXTS, Row, make_fields, parse_export, trim
from support.write_load import wait_for

from common.identifiers import find_local_number_error

pytestmark = pytest.mark.interop

BIN = Path(sys.executable).parent
PERSONAL = ("--classification", "personal", "--subject-field", "person", "--subject-kind", "local")
PUBLIC = ("--classification", "public")


class PublishingConsortium:
    """`concordat-node dev`, in which the registry publishes and the service desk reads."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.home = folder / "dev" / "registry"
        self._port = free_ports(7)[0]
        self._log = folder / "log"
        (folder / "tmp").mkdir()

    def start(self) -> None:
        address = f"127.0.0.1:{self._port}"
        with self._log.open("w") as log:
            self.process = subprocess.Popen(
                [BIN / "concordat-node", "dev", self.folder / "dev", "--http-listen", address],
                stdout=log,
                stderr=log,
                env=os.environ | {"TMPDIR": str(self.folder / "tmp")},
            )
        wait_for(lambda: b"kill -HUP" in self._log.read_bytes(), "the consortium to be up")

    def get_login(self, department: str) -> tuple[str, str]:
        port = self._port + {"service-desk": 0, "registry": 4}[department]
        return f"http://127.0.0.1:{port}", f"cct_dev-{department}-steward"

    def call(self, department: str, method: str, path: str, body: object = None) -> Any:
        url, token = self.get_login(department)
        headers = {"Authorization": f"Bearer {token}"}
        response = httpx2.request(
            method, url + path, json=body, headers=headers, timeout=60, trust_env=False
        )
        assert response.is_success, response.text
        return response.json()

    def connect(self, department: str) -> Client:
        """Return a client that verifies each result against its receipt."""
        return Client(*self.get_login(department), genesis=self.home / "genesis.json")

    def run(self, department: str, *arguments: str | Path) -> subprocess.CompletedProcess[str]:
        url, token = self.get_login(department)
        return subprocess.run(
            [BIN / "concordat", *arguments],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
            env=os.environ | {"CONCORDAT_URL": url, "CONCORDAT_TOKEN": token},
        )

    def write(self, name: str, text: str, encoding: str = "utf-8") -> Path:
        (self.home / "new").write_bytes(text.encode(encoding))
        return (self.home / "new").replace(self.home / name)

    def try_add(self, file: Path, *options: str) -> subprocess.CompletedProcess[str]:
        usual = ("--config", str(self.home / "node.toml"), "--sharing", "conditional", "--yes")
        return self.run("registry", "dataset", "add", file, *usual, *options)

    def add(self, file: Path, *options: str) -> Grant:
        done = self.try_add(file, *options)
        assert done.returncode == 0, done.stderr
        return Grant(self, file.stem)

    def add_when_asked(self, file: Path, *options: str, reason: str, remedy: str) -> Grant:
        """Require that `--yes` stops for this reason, then add the option that it prints."""
        refused = self.try_add(file, *options)
        assert refused.returncode != 0, refused.stdout
        assert reason in refused.stderr
        assert remedy in refused.stderr
        assert file.name not in (self.home / "node.toml").read_text(encoding="utf-8")
        return self.add(file, *options, *remedy.split())

    def publish(self, name: str, settings: Mapping[str, str], /, **types: str) -> Grant:
        """Declare a source in `node.toml`, and publish it with the subject field `person`."""
        with (self.home / "node.toml").open("a", encoding="utf-8") as file:
            file.write(f'\n[sources.{name}]\ndataset = "{name}"\n')
            file.writelines(f'{key} = "{value}"\n' for key, value in settings.items())
        offer = {
            "name": name,
            "title": name,
            "subject_field": "person",
            "subject_kinds": {"person": "local"},
            "sharing": "conditional",
            "classification": "personal",
            "fields": [{"name": key, "type": kind, "meaning": key} for key, kind in types.items()],
        }
        self.call("registry", "POST", "/v1/sources/reload")
        self.call("registry", "POST", "/v1/datasets?skip_source_check=true", offer)
        return Grant(self, name)


class Grant:
    """An approved grant of all fields of a dataset, in all modes."""

    def __init__(self, consortium: PublishingConsortium, name: str, **terms: Any) -> None:
        self._consortium = consortium
        desk = partial(consortium.call, "service-desk")
        registry = partial(consortium.call, "registry")
        fields = desk("GET", f"/v1/datasets/registry/{name}?consistent=true")["fields"]
        self._types = {field["name"]: field["type"] for field in fields}
        request = {
            "provider": "registry",
            "dataset": name,
            "fields": list(self._types),
            "modes": ["lookup", "search", "export"],
            "purpose": PURPOSE,
            "legal_basis": "dpv:PublicInterest",
            "legal_reference": "Sample Act 1",
        }
        self.id = desk("POST", "/v1/grants", request | terms)["record_id"]
        registry("GET", f"/v1/grants/{self.id}?consistent=true")
        registry("POST", f"/v1/grants/{self.id}/approve?version=1")
        desk("GET", f"/v1/grants/{self.id}?consistent=true")

    def query(self, **where: Any) -> list[Row]:
        query = {"where": where} if where else {"all": True}
        with self._consortium.connect("service-desk") as desk:
            result = desk.exchange(
                self.id, purpose=PURPOSE, case="A-1", query=query, fields=list(self._types)
            )
        return sorted(map(tuple, result.rows))

    def export(self) -> list[Row]:
        """Return the sorted rows, which must be the same in both formats."""
        copies = []
        with self._consortium.connect("service-desk") as desk:
            for file_format in ("csv", "parquet"):
                path = self._consortium.folder / f"export.{file_format}"
                desk.export(self.id, path, purpose=PURPOSE, case="A-1", fields=list(self._types))
                rows = parse_export(path.read_bytes(), make_fields(**self._types), file_format)
                copies.append(sorted(rows, key=lambda row: row[0]))
        assert copies[0] == copies[1]
        return copies[0]

    def print_rows(self, output_format: str) -> str:
        options = ("--purpose", PURPOSE, "--case", "A-1", "--all", "--format", output_format)
        done = self._consortium.run("service-desk", "exchange", "get", self.id, *options)
        assert done.returncode == 0, done.stderr
        return done.stdout


@pytest.fixture(scope="module")
def consortium(tmp_path_factory: pytest.TempPathFactory) -> Iterator[PublishingConsortium]:
    running = PublishingConsortium(tmp_path_factory.mktemp("values"))
    try:
        running.start()
        yield running
    finally:
        running.process.terminate()
        running.process.wait()


def test_an_edition_with_fewer_notes_does_not_lose_its_last_row(
    consortium: PublishingConsortium,
) -> None:
    table = "person,debt\nSYN-1,10\nSYN-2,20\nSYN-3,30\n"
    file = consortium.write("debts.csv", f"{table}Note: provisional\nSource: the registry\n")
    grant = consortium.add(file, *PERSONAL)
    assert grant.export() == [("SYN-1", 10), ("SYN-2", 20), ("SYN-3", 30)]

    consortium.write("debts.csv", f"{table}Source: the registry\n")
    with pytest.raises(Problem, match="source-invalid-data"):
        grant.query(person="SYN-3")
    with pytest.raises(Problem, match="source-invalid-data"):
        grant.export()


def test_a_last_row_with_only_a_name_is_not_taken_for_a_note(
    consortium: PublishingConsortium,
) -> None:
    table = "stall,area,fee\nMill,4,20\nRed Barn,6,30\nSea View,2,10\nThe Forge,,\n"
    grant = consortium.add_when_asked(
        consortium.write("stalls.csv", table),
        *PUBLIC,
        reason="line 5 (The Forge) may be a note, or a row",
        remedy="--footer-lines 0",
    )
    assert grant.export()[2:] == [("Sea View", 2, 10), ("The Forge", None, None)]


def test_shorter_first_rows_are_not_taken_for_titles(consortium: PublishingConsortium) -> None:
    wider = "".join(f"W{number},6,dry\n" for number in range(3, 21))
    file = consortium.write("wells.csv", f"well,depth\nW1,4\nW2,5\n{wider}")
    refused = consortium.try_add(file, *PUBLIC)
    assert refused.returncode != 0
    assert "the first lines may be titles, or part of the table" in refused.stderr
    assert "--header-lines 0" in refused.stderr

    # The third column has no name, so only a corrected file can be served.
    refused = consortium.try_add(file, *PUBLIC, "--header-lines", "0")
    assert refused.returncode != 0
    assert "line 4" in refused.stderr


def test_a_late_code_keeps_its_leading_zero(consortium: PublishingConsortium) -> None:
    rows = [(f"T{number}", str(11 + number % 80)) for number in range(1_100)] + [("Isle", "01")]
    table = "town,region\n" + "".join(f"{town},{region}\n" for town, region in rows)
    grant = consortium.add(consortium.write("towns.csv", table), *PUBLIC)
    assert grant.query(town="Isle") == [("Isle", "01")]
    assert grant.export() == sorted(rows)


def test_a_late_identifier_with_a_trailing_space_is_found(consortium: PublishingConsortium) -> None:
    lines = "".join(f"SYN-{number:04},1\n" for number in range(1_100))
    file = consortium.write("fines.csv", f"person,fine\n{lines}SYN-9999 ,500\n")
    grant = consortium.add(file, *PERSONAL[:-1], "resident")
    assert grant.query(person="SYN-9999") == grant.export()[-1:] == [("SYN-9999", 500)]


def test_a_placeholder_applies_only_to_its_own_field(consortium: PublishingConsortium) -> None:
    table = "person,rhesus,weight\nSYN-1,+,70\nSYN-2,+,-\nSYN-3,+,81\nSYN-4,-,64\n"
    grant = consortium.add_when_asked(
        consortium.write("donors.csv", table),
        *PERSONAL,
        reason="weight has '-' among its values, which may stand for null",
        remedy="--null-values weight=-",
    )
    assert grant.query(person="SYN-4") == grant.query(rhesus="-") == [("SYN-4", "-", 64)]
    assert grant.export()[1:] == [("SYN-2", "+", None), ("SYN-3", "+", 81), ("SYN-4", "-", 64)]


def test_a_late_country_code_is_not_taken_for_a_placeholder(
    consortium: PublishingConsortium,
) -> None:
    grant = consortium.add_when_asked(
        consortium.write("trade.csv", "country,tonnes\nDE,NA\n" + "DE,5\n" * 1_100 + "NA,7\n"),
        *PUBLIC,
        reason="tonnes has 'NA' among its values, which may stand for null",
        remedy="--null-values tonnes=NA",
    )
    assert grant.query(country="NA") == [("NA", 7)]


def test_a_total_is_not_served_as_a_row(consortium: PublishingConsortium) -> None:
    rows = [(date(2020, 1, 1) + timedelta(days), 2) for days in range(1_100)]
    lines = "".join(f"{day},{visits}\n" for day, visits in rows)
    grant = consortium.add_when_asked(
        consortium.write("visits.csv", f"day,visits\n{lines}Total,2200\n"),
        *PUBLIC,
        reason="line 1102 (Total, 2200) is labelled as a total",
        remedy="--footer-lines 1",
    )
    assert grant.export() == rows
    assert grant.query(day={">=": "2030-01-01"}) == []


def test_numbers_that_were_published_as_text_take_no_range(
    consortium: PublishingConsortium,
) -> None:
    text = "household,income\nPoor,9000\nOther,[c]\nRich,150000\n"
    grant = consortium.add(consortium.write("means.csv", text), *PUBLIC, "--footer-lines", "0")
    for bound in (20_000, "20000"):
        with pytest.raises(Problem, match=r"income is text.*--type, --null-values"):
            grant.query(income={"<": bound})
    request = ("grant", "request", "registry/means", "--field", "household", "--mode", "search")
    terms = (
        "--purpose",
        PURPOSE,
        "--legal-basis",
        "dpv:PublicInterest",
        "--legal-reference",
        "Act",
    )
    refused = consortium.run("service-desk", *request, *terms, "--where", "income<20000")
    assert refused.returncode != 0
    assert "income is text, which has no order" in refused.stderr

    options = ("--type", "income=integer", "--null-values", "income=[c]")
    typed = consortium.add(consortium.write("incomes.csv", text), *PUBLIC, *options)
    assert typed.query(income={"<": 20_000}) == [("Poor", 9_000)]


def test_any_text_arrives_and_is_printed_safely(consortium: PublishingConsortium) -> None:
    texts = [text for text in ODD_TEXTS if text == trim(text)]
    rows = [(f"SYN-{number:02}", text) for number, text in enumerate(texts)]
    records = [{"person": person, "text": text} for person, text in rows]
    grant = consortium.add(consortium.write("homes.json", json.dumps(records)), *PERSONAL)

    assert grant.export() == rows
    assert grant.query(person={"in": [person for person, _ in rows]}) == rows
    assert grant.query(text={"in": texts}) == rows
    as_json, as_table = grant.print_rows("json"), grant.print_rows("table")
    assert sorted(map(tuple, json.loads(as_json)["rows"])) == rows
    assert set(as_json + as_table).isdisjoint("\0\x1b\x7f\x85\u202e")


def test_odd_identifiers_and_long_values_arrive_across_pages(
    consortium: PublishingConsortium,
) -> None:
    long_text = trim("".join(ODD_TEXTS) * 300)
    rows = sorted(
        (f"SYN-{text}", long_text) for text in ODD_TEXTS if find_local_number_error(text) is None
    )
    records = [{"person": person, "text": text} for person, text in rows]
    consortium.write("letters.json", json.dumps(records))
    settings = {"kind": "json", "path": "letters.json"}
    grant = consortium.publish("letters", settings, person="text", text="text")
    assert grant.query(person={"in": [person for person, _ in rows]}) == rows


def test_the_command_does_not_take_a_field_for_a_timestamp(
    consortium: PublishingConsortium,
) -> None:
    table = "person,wait_ms\nSYN-1,0\nSYN-2,1700000000000\n"
    consortium.write("waits.csv", table)
    settings = {"kind": "csv", "path": "waits.csv"}
    grant = consortium.publish("waits", settings, person="text", wait_ms="integer")
    assert grant.print_rows("csv") == "\N{BYTE ORDER MARK}" + table


@pytest.mark.parametrize("server", [mariadb, mysql])
def test_common_chinese_names_are_found_in_three_byte_utf8(
    consortium: PublishingConsortium, server: Any
) -> None:
    rows = [("SYN-1", "张三"), ("SYN-2", "王五"), ("SYN-3", "周八"), ("SYN-4", "李丽")]
    name = f"{server.__name__}-names"
    with server() as url:
        driver_url = sqlalchemy.make_url(url).set(drivername="mysql+pymysql")
        engine = sqlalchemy.create_engine(driver_url, poolclass=sqlalchemy.NullPool)
        with engine.begin() as database:
            database.exec_driver_sql("CREATE TABLE t (person text, name varchar(20)) CHARSET=utf8")
            database.exec_driver_sql("INSERT INTO t VALUES (%s, %s)", rows)
        settings = {"kind": "sql", "url": url, "table": "t"}
        grant = consortium.publish(name, settings, person="text", name="text")
        for row in rows:
            assert grant.query(name=row[1]) == [row]
        row_filter = [{"field": "name", "operator": "=", "values": ["王五"]}]
        assert Grant(consortium, name, row_filter=row_filter).export() == [rows[1]]


def find_files_with(folder: Path, content: bytes) -> list[Path]:
    found = []
    for directory, _, names in os.walk(folder):
        for name in names:
            path = Path(directory, name)
            with suppress(OSError), path.open("rb") as file:  # it may have been deleted
                if content in file.read(4096):
                    found.append(path)
    return found


def test_no_plaintext_copy_survives_a_crash(consortium: PublishingConsortium) -> None:
    lines = "".join(f"SYN-{number},张三,未公开\n" for number in range(200_000))
    consortium.write("people.csv", "person,name,remark\n" + lines, "gbk")
    settings = {"kind": "csv", "path": "people.csv", "encoding": "gbk"}
    grant = consortium.publish("people", settings, person="text", name="text")
    assert grant.query(person="SYN-7") == [("SYN-7", "张三")]

    # Kill the node as soon as it has a copy of the next edition, or else after the lookup.
    consortium.write("people.csv", "person,name,remark\n" + lines, "gbk")
    unpublished = "未公开".encode()
    with ThreadPoolExecutor(1) as threads:
        lookup = threads.submit(grant.query, person="SYN-7")
        while not lookup.done() and not find_files_with(consortium.folder / "tmp", unpublished):
            wait([lookup], timeout=0.002)
        consortium.process.kill()
        consortium.process.wait()
        left = find_files_with(consortium.folder, unpublished)
        consortium.start()
    assert left == []


@pytest.mark.parametrize(("name", "heading"), [("cards", "ID Number"), ("holders", "身份证号")])
def test_options_accept_column_headings(
    consortium: PublishingConsortium, name: str, heading: str
) -> None:
    file = consortium.write(f"{name}.csv", f"{heading},Monthly Rent,Note\nP1,300,x\n")
    fields = ("--field", heading, "--field", "Monthly Rent", "--type", "Monthly Rent=text")
    consortium.add(
        file,
        "--classification",
        "personal",
        "--subject-field",
        heading,
        "--subject-kind",
        "local",
        *fields,
    )
    dataset = consortium.call("registry", "GET", f"/v1/datasets/registry/{name}")
    subject, rent = dataset["fields"]
    assert (dataset["subject_field"], rent["type"]) == (subject["name"], "text")


def test_row_filter_leaves_out_persons_whose_flag_is_set(consortium: PublishingConsortium) -> None:
    consortium.write("flags.csv", "person,protected\nSYN-1,\nSYN-2,true\nSYN-3,false\n")
    settings = {"kind": "csv", "path": "flags.csv"}
    consortium.publish("flags", settings, person="text", protected="boolean")
    row_filter = [{"field": "protected", "operator": "in", "values": [None, "false"]}]
    grant = Grant(consortium, "flags", row_filter=row_filter)
    assert grant.query(person="SYN-1") == grant.query(protected=None) == [("SYN-1", None)]
    assert grant.query(person="SYN-2") == []
    assert [person for person, _ in grant.export()] == ["SYN-1", "SYN-3"]
