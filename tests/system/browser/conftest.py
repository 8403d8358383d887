"""A consortium, a city and a browser, which the tests of one file share."""

from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest
from city.town.bootstrap import Town
from city.town.members import DEPARTMENTS_MIN
from support.dev_consortium import DevConsortium, run_dev_consortium
from support.town import run_town

from system.browser.helpers import chromium, needs_browser

if TYPE_CHECKING:
    from playwright.sync_api import Browser


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevConsortium]:
    """Module-scoped, because pages show totals, which must not depend on the order of files."""
    needs_browser()
    with run_dev_consortium(tmp_path_factory.mktemp("pages")) as consortium:
        yield consortium


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    """Module-scoped, because Playwright's event loop must not run during other modules' tests."""
    with chromium() as instance:
        yield instance


@pytest.fixture(scope="module")
def town() -> Iterator[Town]:
    """The smallest city with an operator."""
    needs_browser()
    with run_town(DEPARTMENTS_MIN + 1, index_interval_ms=10_000) as running:
        yield running
