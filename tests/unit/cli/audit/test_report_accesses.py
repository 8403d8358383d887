"""The report and the queries say how data was accessed, why, and on which local day."""

import json
import re
import shlex
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result
from lxml import html
from python_calamine import CalamineWorkbook
from support.council_ledger import (
    ACCESS_LOG,
    GUESTS,
    PATIENTS,
    RESIDENTS,
    USED_MS,
    CouncilLedger,
    make_council_ledger,
)
from support.mirrors import mirror_branch

from cli.main import main
from contracts.calendars import DAY_MS

pytestmark = pytest.mark.slow

AUTUMN = ("--from", "2026-09-01", "--to", "2026-11-01")
OCTOBER = ("--from", "2026-10-01", "--to", "2026-11-01")


@pytest.fixture(scope="module")
def mirror(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return mirror_branch(make_council_ledger().branch, tmp_path_factory.mktemp("council"))


def audit(mirror: Path, *words: str) -> Result:
    return CliRunner().invoke(main, ["audit", *words, "--mirror", str(mirror)])


def query(mirror: Path, *words: str) -> list[dict[str, Any]]:
    result = audit(mirror, "query", *words, "--format=json")
    assert result.exit_code == 0, result.output
    return list(json.loads(result.stdout)["rows"])


def write_report(mirror: Path, directory: Path, *options: str) -> html.HtmlElement:
    result = audit(mirror, "report", *options, "-o", str(directory / "report.html"))
    assert result.exit_code == 0, result.output
    return html.fromstring((directory / "report.html").read_text(encoding="utf-8"))


@pytest.fixture(scope="module")
def page(mirror: Path, tmp_path_factory: pytest.TempPathFactory) -> html.HtmlElement:
    return write_report(mirror, tmp_path_factory.mktemp("page"), *AUTUMN)


def read_rows(page: html.HtmlElement, section: str) -> list[list[str]]:
    rows = page.xpath(f"//*[@id='{section}']//tr[td]")
    return [[" ".join(cell.text_content().split()) for cell in row] for row in rows]


def read_figures(page: html.HtmlElement) -> list[str]:
    return list(page.xpath("//div[@class='figures']//b/text()"))


def read_sheet(directory: Path, title: str) -> list[list[Any]]:
    workbook = CalamineWorkbook.from_path(directory / "report.xlsx")
    return workbook.get_sheet_by_name(title, load_merged_cells=False).to_python()


def test_readers_have_a_row_for_each_access_mode(mirror: Path) -> None:
    columns = ("consumer", "mode", "emergency", "exchanges", "voided", "rows_at_most")
    rows = query(mirror, "readers", "--dataset", RESIDENTS)
    assert {tuple(row[column] for column in columns) for row in rows} == {
        ("housing", "export", False, 1, 0, 500),
        ("housing", "lookup", False, 1, 0, 10),
        ("health", "search", False, 3, 1, 70),
        ("tourism", "lookup", False, 1, 0, 200),
        ("transport", "lookup", True, 2, 0, 20),
    }


def test_readers_state_no_bound_that_the_ledger_lacks(mirror: Path) -> None:
    reported = query(mirror, "readers", "--dataset", PATIENTS)
    assert {row["consumer"]: (row["rows_at_most"], row["people_at_most"]) for row in reported} == {
        "housing": (5_000, 5_000),
        "tourism": (None, None),
    }
    [call] = query(mirror, "readers", "--dataset", GUESTS)
    assert (call["mode"], call["rows_at_most"], call["people_at_most"]) == ("read", None, 1_000)


def test_other_queries_count_exports_and_omit_my_data(mirror: Path) -> None:
    expected = {"exchanges": 12, "lookups": 4, "searches": 3, "exports": 4, "calls": 1}
    for name in ("flows", "volumes"):
        rows = query(mirror, name)
        assert {column: sum(row[column] for row in rows) for column in expected} == expected
    [housing] = [row for row in query(mirror, "departments") if row["department"] == "housing"]
    assert (housing["received"], housing["exports_received"]) == (4, 2)
    rows = query(mirror, "field-readers", "--dataset", RESIDENTS, "--field", "id_number")
    [housing] = [row for row in rows if row["consumer"] == "housing"]
    assert (housing["granted"], housing["exports"]) == (2, 1)
    rows = query(mirror, "exchanges", "--grant", housing["grant_id"])
    assert [row["mode"] for row in rows] == ["lookup", "export"]
    assert sum(row["exchanges"] for row in query(mirror, "readers")) == 12
    assert query(mirror, "readers", "--dataset", "health/access-log")[0]["exchanges"] == 5


def test_export_states_no_number_of_people(tmp_path: Path) -> None:
    """Its receipt identifies nobody, so it has the smallest bucket whatever the rows contain."""
    ledger = CouncilLedger()
    ledger.publish(RESIDENTS, "id_number name")
    ledger.serve("civil-affairs", ledger.allow("health", RESIDENTS, "export"), "export", [200], 1)
    ledger.branch.certify(ledger.branch.consortium.departments)
    [row] = query(mirror_branch(ledger.branch, tmp_path), "readers")
    assert (row["rows_at_most"], row["people_at_most"]) == (200, None)


def test_first_page_lists_exports_searches_and_emergencies(page: html.HtmlElement) -> None:
    assert read_figures(page) == ["11", "3", "4", "1"]
    rows = [(row[0], row[1], row[2].split()[0], *row[4:]) for row in read_rows(page, "highlights")]
    assert rows == [
        ("Export", "Housing Bureau", "Patients", "1", "up to 5,000 rows"),
        ("Export", "Culture and Tourism Bureau", "Patients", "2", "Not counted"),
        ("Export", "Housing Bureau", "Residents", "1", "up to 500 rows"),
        (
            "Emergency Not justified",
            "Transport Bureau",
            "Residents",
            "2",
            "Too few per request to be counted",
        ),
        ("Search by conditions", "Health Commission", "Residents", "3 1 voided", "up to 70 rows"),
        (
            "Service call that reads Some with over 100 results",
            "Housing Bureau",
            "Guests",
            "1",
            "up to 1,000 identified people",
        ),
        (
            "Lookup Some with over 100 results",
            "Culture and Tourism Bureau",
            "Residents",
            "1",
            "up to 200 rows",
        ),
    ]


def test_flows_have_a_column_for_service_calls(page: html.HtmlElement) -> None:
    [table] = page.xpath("//table[thead//th[5][text()='Exports']]")
    assert table.xpath(".//th[6]/text()") == ["Service calls"]
    rows = [[cell.text_content() for cell in row] for row in table.xpath(".//tr[td]")]
    assert ["Culture and Tourism Bureau", "Housing Bureau", "0", "0", "0", "1"] in rows


def test_first_page_adds_up_exports_under_several_grants(tmp_path: Path) -> None:
    ledger = CouncilLedger()
    ledger.publish(RESIDENTS, "id_number name")
    for rows in ([203, 3], [203]):
        ledger.serve("civil-affairs", ledger.allow("health", RESIDENTS, "export"), "export", rows)
    ledger.branch.certify(ledger.branch.consortium.departments)
    page = write_report(mirror_branch(ledger.branch, tmp_path), tmp_path, *AUTUMN)
    assert [row[4:] for row in read_rows(page, "highlights")] == [["3", "up to 1,010 rows"]]


def test_export_is_not_hidden_under_the_name_of_an_access_log(tmp_path: Path) -> None:
    ledger = CouncilLedger()
    ledger.publish(ACCESS_LOG, "person part")
    ledger.serve("health", ledger.allow("tourism", ACCESS_LOG, "export"), "export", [500_000])
    ledger.branch.certify(ledger.branch.consortium.departments)
    page = write_report(mirror_branch(ledger.branch, tmp_path), tmp_path, *AUTUMN)
    assert [row[4:] for row in read_rows(page, "highlights")] == [["1", "up to 500,000 rows"]]


def test_first_page_is_bounded_and_keeps_each_kind(
    mirror: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("audit.report.highlights.HIGHLIGHTS_MAX", 3)
    page = write_report(mirror, tmp_path, *AUTUMN)
    kinds = [row[0].split()[0] for row in read_rows(page, "highlights")]
    assert kinds == ["Export", "Emergency", "Search"]
    assert "3 of 7 are shown" in page.get_element_by_id("highlights").text_content()


@pytest.mark.parametrize("section", ["highlights", "readers", "emergencies", "unused", "refused"])
def test_purpose_and_legal_basis_are_printed(page: html.HtmlElement, section: str) -> None:
    rows = read_rows(page, section)
    assert rows
    for row in rows:
        assert "Service provision" in str(row) and "Legal obligation" in str(row)


def test_overdue_decisions_and_over_broad_grants_have_their_purpose(tmp_path: Path) -> None:
    ledger = CouncilLedger()
    ledger.publish(RESIDENTS, "id_number name")
    ledger.serve(
        "civil-affairs", ledger.allow("health", RESIDENTS, "export", "lookup"), "lookup", [1]
    )
    ledger.send("housing", "grant.request", ledger.build_request(RESIDENTS))
    ledger.branch.block(time_ms=USED_MS + 40 * DAY_MS)
    ledger.branch.certify(ledger.branch.consortium.departments)
    page = write_report(mirror_branch(ledger.branch, tmp_path), tmp_path, *AUTUMN)
    for section in ("overdue", "over-broad"):
        [row] = read_rows(page, section)
        assert {"Service provision", "Legal obligation"} <= set(row)


def test_figures_agree_or_say_why_not(page: html.HtmlElement) -> None:
    assert "Access-log" not in page.text_content()
    assert read_rows(page, "key-figures")[0][1].startswith("11")
    explanation = page.get_element_by_id("key-figures").text_content()
    assert "Of the 12 exchanges, 11 count as requests served" in explanation
    assert page.xpath("//li[a[@href='#refused']]/b/text()") == ["1", "1", "1"]


def test_chart_has_a_description_and_its_data_is_in_the_workbook(
    mirror: Path, tmp_path: Path
) -> None:
    chart = write_report(mirror, tmp_path, *AUTUMN).get_element_by_id("volumes")
    assert not chart.xpath(".//table")
    assert "The highest bar is 12 (30 Sept)" in chart.find(".//figcaption").text_content()
    assert [12, 4, 3, 4, 1] in [row[1:] for row in read_sheet(tmp_path, "Exchanges over time")]


def test_emergency_is_listed_in_the_period_of_its_use(mirror: Path) -> None:
    [row] = query(mirror, "emergencies", "--from", "2026-09-30T22:00")
    assert (row["exchanges"], row["outcome"]) == (2, "unjustified")
    [row] = query(mirror, "emergencies", "--to", "2026-09-30T22:00")
    assert row["exchanges"] == 0
    assert query(mirror, "emergencies", "--from", "2026-10-01") == []


def test_time_zone_governs_the_period_and_all_times(mirror: Path, tmp_path: Path) -> None:
    assert read_figures(write_report(mirror, tmp_path, *OCTOBER))[0] == "0"
    page = write_report(mirror, tmp_path, *OCTOBER, "--time-zone", "Asia/Shanghai")
    assert read_figures(page)[0] == "11"
    assert "1 Oct 2026 to 31 Oct 2026 (time zone: Asia/Shanghai)" in page.text_content()
    assert not re.search(r"UTC(?!\+08:00)", page.find(".//header").text_content())
    assert read_rows(page, "emergencies")[0][0] == "1 Oct 2026 05:30:00 UTC+08:00"
    volumes = read_sheet(tmp_path, "Exchanges over time")
    assert ("2026-10-01 06:00:00", 12) in [(str(row[0]), row[1]) for row in volumes]
    assert "Asia/Shanghai" in str(volumes)
    table = audit(mirror, "query", "readers", "--time-zone=Asia/Shanghai", "--format=csv").stdout
    assert "2026-10-01T06:30:00.000+08:00" in table


@pytest.mark.parametrize("start", ["2026-10-01", "2026-10-01T00:29:59.5"])
def test_printed_commands_reproduce_the_report(mirror: Path, tmp_path: Path, start: str) -> None:
    period = ("--from", start, "--to", "2026-10-25T02:30+01:00", "--time-zone=Europe/Berlin")
    page = write_report(mirror, tmp_path, *period)
    original = (tmp_path / "report.html").read_bytes()
    for name in ("volumes", "flows", "readers"):
        [command] = page.xpath(f"//section[@id='{name}']//code/text()")
        assert sum(row["exchanges"] for row in query(mirror, *shlex.split(command)[3:])) == 12
    write_report(mirror, tmp_path, *shlex.split(page.xpath("//footer//code/text()")[1])[3:])
    assert (tmp_path / "report.html").read_bytes() == original


def test_default_time_zone_is_that_of_the_calendar(tmp_path: Path) -> None:
    mirror = mirror_branch(make_council_ledger("+05:30").branch, tmp_path)
    page = write_report(mirror, tmp_path, *OCTOBER)
    assert read_figures(page)[0] == "11"
    assert "--time-zone UTC+05:30" in page.find(".//footer").text_content()
    assert query(mirror, "flows", *OCTOBER) == query(mirror, "flows", "--time-zone=UTC+05:30")


@pytest.mark.parametrize(
    ("options", "message"),
    [
        (["--time-zone=Europe/Berln"], "Did you mean Europe/Berlin?"),
        (["--time-zone=../etc/passwd"], "is not a known time zone"),
        (["--time-zone=localtime"], "is not a known time zone"),
        (["--time-zone=+25:00"], "is not a known time zone"),
        (["--time-zone=Europe/Berlin", "--to=2026-10-25T02:30"], "Add an offset"),
        (["--time-zone=Europe/Berlin", "--from=2026-03-29T02:30"], "Add an offset"),
    ],
)
def test_unknown_zones_and_ambiguous_times_are_refused(
    mirror: Path, options: list[str], message: str
) -> None:
    for command in (["report"], ["query", "flows"]):
        result = audit(mirror, *command, *AUTUMN, *options)
        assert result.exit_code == 2 and message in " ".join(result.output.split())
