"""A pytest plugin that runs each test file within one calendar day.

At midnight, nodes publish usage indexes, daily limits start again, and a month or a retention
period may end. A file's tests share a cluster, so a file that could be running then waits for the
new day. The clock itself stays real, because browsers, databases and file systems read it too.
"""

import os
import sys
import time
from collections.abc import Generator
from pathlib import Path

import pytest

DAY_S = 86_400

FILE_DURATION_S_MAX = 360
"""The longest files in CI take three to four minutes."""

LONG_FILE_DURATION_S_MAX = 1_800
"""For a file with `extended` or `interop` tests. The availability suite takes 23 minutes."""

_CURRENT_FILE = pytest.StashKey[Path]()


def pytest_configure() -> None:
    """Use UTC in this process and its children, so that pages and the ledger share a midnight."""
    os.environ["TZ"] = "UTC"
    time.tzset()


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    """Wait before a file's first test. A fixture's wait would count towards the test's timeout."""
    if item.config.stash.get(_CURRENT_FILE, None) != item.path:
        item.config.stash[_CURRENT_FILE] = item.path
        remaining_s = DAY_S - time.time() % DAY_S
        if remaining_s < _get_file_duration_s_max(item):
            message = f"\nwaiting {remaining_s:.0f} s for midnight UTC to pass"
            print(message, file=sys.stderr)
            time.sleep(remaining_s + 1)
    return (yield)


def _get_file_duration_s_max(first: pytest.Item) -> int:
    selected = (item for item in first.session.items if item.path == first.path)
    markers = {marker.name for item in selected for marker in item.iter_markers()}
    return LONG_FILE_DURATION_S_MAX if markers & {"extended", "interop"} else FILE_DURATION_S_MAX
