"""The council's report, as a browser shows and prints it."""

import subprocess
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from click.testing import CliRunner
from support.council_ledger import make_council_ledger
from support.mirrors import mirror_branch
from support.requirements import needs_tool

from cli.main import main
from system.browser.helpers import find_accessibility_violations, find_untranslated

pytestmark = pytest.mark.slow

if TYPE_CHECKING:
    from playwright.sync_api import Browser

FIRST_PAGE = {
    "en": (
        *("Export", "up to 500 rows", "Search", "Emergency", "Not justified"),
        *("Service provision", "Legal obligation", "Europe/Berlin", "Open findings"),
    ),
    "zh-Hans": ("导出", "至多500行", "检索", "紧急", "法定义务", "Europe/Berlin"),
}

LEDGER_TEXTS = "A city's test consortium, Bureau of Civil Affairs, there was no flood"


@pytest.fixture(scope="module")
def mirror(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return mirror_branch(make_council_ledger().branch, tmp_path_factory.mktemp("council"))


@pytest.mark.parametrize("language", FIRST_PAGE)
def test_first_printed_page_has_exports_searches_and_emergencies(
    browser: Browser, mirror: Path, tmp_path: Path, language: str
) -> None:
    needs_tool("pdftotext")
    path = tmp_path / "report.html"
    period = ["--from=2026-09-01", "--to=2026-11-01", "--time-zone=Europe/Berlin"]
    options = [f"--language={language}", f"--mirror={mirror}", f"--output={path}"]
    result = CliRunner().invoke(main, ["audit", "report", *period, *options])
    assert result.exit_code == 0, result.output
    page = browser.new_page()
    page.goto(path.as_uri())
    command = ["pdftotext", "-raw", "-l", "1", "-", "-"]
    pdf = page.pdf(prefer_css_page_size=True)
    text = subprocess.run(command, input=pdf, capture_output=True, check=True).stdout.decode()
    for phrase in FIRST_PAGE[language]:
        assert "".join(phrase.split()) in "".join(text.split()), phrase
    for width in (1440, 390):
        page.set_viewport_size({"width": width, "height": 900})
        assert find_accessibility_violations(page) == []
    if language != "en":
        assert find_untranslated(page, LEDGER_TEXTS) == []
