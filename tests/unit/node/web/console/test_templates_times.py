"""Every template and script shows times with year, seconds and zone, and ends as their last day."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from jinja2 import Environment, nodes

from ledger.timestamps import END_NAMES
from node.web.console.app import PACKAGE_DIR

TEMPLATES = sorted((PACKAGE_DIR / "templates").glob("*.html"))

END_FILTERS = ("end", "last_day")
PARTIAL_FILTERS = ("ago", "day", "first_day", "iso_day", "minute", "month", "time", "weekday")
"""The filters that leave out a part of a time."""

NOT_EVIDENCE = {
    "base.html": {"ago"},  # the footer, whose seal opens the exact time
    "exchange_list.html": {"iso_day"},  # the values of a form
    "grant_overview.html": {"ago"},  # beside the exact time
    "macros.html": {"ago", "day", "month", "time", "weekday"},  # a deadline as a calendar leaf
    "my_data.html": {"first_day"},  # the name of a period
    "my_data_list.html": {"first_day"},  # above the exact times
    "my_data_macros.html": {"iso_day", "minute"},  # for residents, with the zone named once
    "renewal_macros.html": {"iso_day"},  # the values of filters
}


def iter_filters(path: Path) -> Iterator[tuple[str, str]]:
    """Yield the name of each filter, and that of the variable or attribute to which it applies."""
    environment = Environment(extensions=["jinja2.ext.i18n"], autoescape=True)
    for each in environment.parse(path.read_text(encoding="utf-8")).find_all(nodes.Filter):
        yield each.name, getattr(each.node, "attr", None) or getattr(each.node, "name", "")


@pytest.mark.slow
@pytest.mark.parametrize("path", TEMPLATES, ids=lambda path: path.name)
def test_template_shows_complete_times_and_inclusive_ends(path: Path) -> None:
    filters = list(iter_filters(path))
    partial = {name for name, _ in filters if name in PARTIAL_FILTERS}
    assert partial == NOT_EVIDENCE.get(path.name, set())
    for name, value in filters:
        # Records carry the time at which a standstill ends, so it is shown exactly.
        if name in ("datetime", *END_FILTERS) and value != "standstill_end_ms":
            is_end = value.endswith((*END_NAMES, "represented_until_ms"))
            assert (name in END_FILTERS) == is_end, f"{value} | {name}"
    assert not re.search(r"translator\.format_(short|date|time)", path.read_text(encoding="utf-8"))


def test_only_one_script_formats_times() -> None:
    scripts = (PACKAGE_DIR / "static").glob("*.js")
    pattern = "TimeFormat|toLocale(Date|Time)|toISOString"
    found = [each.name for each in scripts if re.search(pattern, each.read_text(encoding="utf-8"))]
    assert found == ["times.js"]
