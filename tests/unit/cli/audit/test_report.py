"""`concordat audit report`: the page and the workbook, on a ledger with known figures."""

import json
import shutil
import zipfile
from datetime import datetime
from pathlib import Path

import pytest
from click.testing import CliRunner, Result
from lxml import html
from python_calamine import CalamineWorkbook
from support.factories import START_MS
from support.mirrors import mirror_branch
from support.sample_ledger import make_sample_ledger

from audit.monitor import MonitorFinding
from audit.report.sections import SECTIONS
from cli.main import main
from contracts.exchanges import Denial, DenialLine, Denials
from ledger.attachments import items_root
from ledger.codec import encode
from ledger.timestamps import to_datetime

pytestmark = pytest.mark.slow

HOSTILE = "=1+1<script>alert(1)</script>\u200b"
DAY_MS = 86_400_000


@pytest.fixture(scope="module")
def mirror(tmp_path_factory: pytest.TempPathFactory) -> Path:
    ledger = make_sample_ledger()
    for number, code in enumerate(("grant-revoked", "grant-revoked", HOSTILE)):
        items = (encode(Denial(bytes([number]) * 32, "housing", bytes(32), code, 10)),)
        body = Denials((DenialLine(ledger.grants["lines"], 1, items_root(items), 1),))
        ledger.send("transport", "exchange.denials", body, items=items)
    ledger.branch.certify(ledger.branch.consortium.departments)
    return mirror_branch(ledger.branch, tmp_path_factory.mktemp("report"))


def run(mirror: Path, path: Path, *options: str, from_ms: int = START_MS) -> Result:
    period = ["--from", str(from_ms), "--to", str(from_ms + DAY_MS)]
    arguments = ["audit", "report", *period, "--mirror", str(mirror), "-o", str(path), *options]
    return CliRunner().invoke(main, arguments)


def read_page(mirror: Path, path: Path, *options: str, from_ms: int = START_MS) -> html.HtmlElement:
    result = run(mirror, path, *options, from_ms=from_ms)
    assert result.exit_code == 0, result.output
    return html.fromstring(path.read_text(encoding="utf-8"))


def read_rows(page: html.HtmlElement, section: str) -> list[list[str]]:
    rows = page.xpath(f"//section[@id='{section}']//tr[td]")
    return [[" ".join(cell.text_content().split()) for cell in row] for row in rows]


def test_page_has_the_figures_of_the_ledger(mirror: Path, tmp_path: Path) -> None:
    page = read_page(mirror, tmp_path / "report.html")
    assert page.xpath("//div[@class='figures']//b/text()") == ["358", "0", "0", "0"]
    for section, column in (("flows", 2), ("readers", 5)):
        assert sum(int(row[column]) for row in read_rows(page, section)) == 358
    assert read_rows(page, "readers")[0] == [
        "Lookup",
        "Housing Bureau",
        "Lines (Transport Bureau)",
        "Service provision a test",
        "Legal obligation none",
        "300",
        "up to 600 rows",
    ]
    assert [row[0] for row in read_rows(page, "unused")] == ["Transport Bureau"]
    assert [row[-1] for row in read_rows(page, "refused")] == ["20", "10"]
    assert page.xpath("//li[a[@href='#refused']]/b/text()") == ["20", "10", "0"]
    text = page.text_content()
    assert "The period is incomplete" in text
    assert "Serious" not in text
    assert "concordat audit query flows --from" in text


def test_page_and_workbook_have_every_section_in_order(mirror: Path, tmp_path: Path) -> None:
    page = read_page(mirror, tmp_path / "report.html")
    assert page.xpath("//section/@id") == ["key-figures", *SECTIONS]
    titles = [section.title for section in SECTIONS.values()]
    assert CalamineWorkbook.from_path(tmp_path / "report.xlsx").sheet_names == ["Summary", *titles]


def test_each_column_has_a_heading(mirror: Path, tmp_path: Path) -> None:
    for table in read_page(mirror, tmp_path / "report.html").xpath("//table[thead]"):
        assert {len(row) for row in table.iter("tr")} == {len(table.xpath(".//th"))}


def test_ledger_text_is_inert(mirror: Path, tmp_path: Path) -> None:
    page = read_page(mirror, tmp_path / "report.html")
    shown = HOSTILE.replace("\u200b", "\\u200b")
    assert read_rows(page, "refused")[1][4] == f"Failed {shown}"
    assert not page.xpath(
        "//script | //link | //*[@src] | //*[@href][not(starts-with(@href, '#'))]"
    )
    with zipfile.ZipFile(tmp_path / "report.xlsx") as archive:
        sheets = [archive.read(name) for name in archive.namelist() if "/sheet" in name]
    assert len(sheets) == len(SECTIONS) + 1
    assert all(b"<f>" not in sheet and b'state="frozen"' in sheet for sheet in sheets)
    workbook = CalamineWorkbook.from_path(tmp_path / "report.xlsx")
    assert workbook.get_sheet_by_name("Denials", load_merged_cells=False).to_python()[-1][-2:] == [
        shown,
        10,
    ]


def test_workbook_has_the_rows_that_the_page_omits(
    mirror: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("audit.report.render.PRINTED_ROWS_MAX", 2)
    page = read_page(mirror, tmp_path / "report.html")
    assert len(read_rows(page, "readers")) == 2
    assert "The first 2 of 7 rows" in page.text_content()
    workbook = CalamineWorkbook.from_path(tmp_path / "report.xlsx")
    headings, *rows = workbook.get_sheet_by_name(
        SECTIONS["readers"].title, load_merged_cells=False
    ).to_python()[-8:]
    assert [row[headings.index("Exchanges")] for row in rows] == [300, 40, 7, 5, 3, 2, 1]
    first = rows[0][headings.index("First exchange")]
    assert isinstance(first, datetime) and first.date() == to_datetime(START_MS).date()


def test_two_mirrors_give_identical_files(mirror: Path, tmp_path: Path) -> None:
    other = tmp_path / "other"
    shutil.copytree(mirror, other, ignore=shutil.ignore_patterns("findings.*"))
    for source, name in ((mirror, "a.html"), (other, "b.html")):
        result = run(source, tmp_path / name, "--language", "zh-Hans", "--format", "json")
        assert json.loads(result.stdout)["verified"]["height"] > 0
    for suffix in ("html", "xlsx"):
        assert (tmp_path / f"a.{suffix}").read_bytes() == (tmp_path / f"b.{suffix}").read_bytes()
    assert "账本已通过核验" in (tmp_path / "a.html").read_text(encoding="utf-8")


def test_empty_sections_say_what_was_checked(mirror: Path, tmp_path: Path) -> None:
    page = read_page(mirror, tmp_path / "report.html", from_ms=START_MS - 9 * DAY_MS)
    for name in ("volumes", "flows", "readers", "refused", "emergencies", "overdue"):
        assert SECTIONS[name].empty in page.get_element_by_id(name).text_content()
    assert "after the start of the period" in page.text_content()
    assert "The period is incomplete" not in page.text_content()


def test_grants_without_openings_are_reported_as_not_checked(mirror: Path, tmp_path: Path) -> None:
    page = read_page(mirror, tmp_path / "report.html")
    count, unchecked = page.xpath("//li[a[@href='#over-broad']]/b/text()")
    assert count != "0" and int(unchecked) > 0
    sheet = CalamineWorkbook.from_path(tmp_path / "report.xlsx").get_sheet_by_name(
        "Over-broad grants", load_merged_cells=False
    )
    for text in (page.get_element_by_id("over-broad").text_content(), str(sheet.to_python())):
        assert f"Not checked: the fields of {unchecked} of the {unchecked} grants" in text
        assert SECTIONS["over-broad"].empty not in text


def test_open_fork_qualifies_the_verdict(
    mirror: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    fork = MonitorFinding("0" * 16, "fork", START_MS, ("health",), "Two histories.", "Compare.")
    monkeypatch.setattr("audit.report.content.list_findings", lambda _: [fork])
    page = read_page(mirror, tmp_path / "report.html")
    assert "conflicting or invalid ledger" in page.find(".//header").text_content()
    assert read_rows(page, "findings")[0][1:] == ["Health Commission", f"Two histories. {fork.id}"]


def test_invalid_options_write_nothing(mirror: Path, tmp_path: Path) -> None:
    assert run(mirror, tmp_path / "report.xlsx").exit_code == 2
    assert run(mirror, tmp_path / "report.html", "--to", "2001-01-01").exit_code == 2
    assert run(tmp_path / "missing", tmp_path / "report.html").exit_code == 3
    assert not list(tmp_path.glob("report.*"))


def test_report_has_titles_in_its_language(mirror: Path, tmp_path: Path) -> None:
    for language, is_translated in (("zh-Hans", True), ("en", False)):
        path = tmp_path / f"{language}.html"
        assert run(mirror, path, "--language", language).exit_code == 0
        assert ("数据集lines" in path.read_text(encoding="utf-8")) is is_translated
