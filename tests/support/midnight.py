"""A pytest plugin that runs each test file that starts nodes within one calendar day.

At midnight, nodes publish usage indexes, daily limits start again, and a month or a retention
period may end. A file's tests share a cluster, so a file that could be running then waits for the
new day. The clock itself stays real, because browsers, databases and file systems read it too.

A file may start nodes if it imports one of `NODE_STARTERS`, directly or through other test code.
"""

import ast
import os
import sys
import time
from collections.abc import Generator
from pathlib import Path

import pytest

from support.paths import PROJECT

DAY_S = 86_400

FILE_DURATION_S_MAX = 360
"""The longest files in CI take three to four minutes."""

LONG_FILE_DURATION_S_MAX = 1_800
"""For a file with `extended` or `interop` tests. The availability suite takes 23 minutes."""

NODE_STARTERS = (
    "node.admin.server.wiring",
    "node.replication.runtime.node.Node",
    "demo.cluster.Cluster",
    "support.cluster",
    "support.dev_consortium",
    "support.machine",
    "support.docker_engine",
)
"""What starts a node in this process, in a child process, or on an isolated machine."""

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
        tests = [each for each in item.session.items if each.path == item.path]
        if remaining_s < _get_duration_s_max(tests) and _may_start_nodes(tests):
            message = f"\nwaiting {remaining_s:.0f} s for midnight UTC to pass"
            print(message, file=sys.stderr)
            time.sleep(remaining_s + 1)
    return (yield)


def _get_duration_s_max(tests: list[pytest.Item]) -> int:
    markers = {marker.name for test in tests for marker in test.iter_markers()}
    return LONG_FILE_DURATION_S_MAX if markers & {"extended", "interop"} else FILE_DURATION_S_MAX


def _may_start_nodes(tests: list[pytest.Item]) -> bool:
    """Return whether a file, or a conftest.py whose fixtures its tests use, imports a starter."""
    fixtures = {name for test in tests for name in getattr(test, "fixturenames", ())}
    pending, seen = [tests[0].path], set()
    for plugin in tests[0].config.pluginmanager.get_plugins():
        file = Path(getattr(plugin, "__file__", ""))
        if file.name == "conftest.py" and fixtures & vars(plugin).keys():
            pending.append(file)
    while pending:
        path = pending.pop()
        if path in seen or not path.is_file():
            continue
        seen.add(path)
        for name in _list_imports(path):
            if name.startswith(NODE_STARTERS):
                return True
            pending += [
                PROJECT / top / f"{name.replace('.', '/')}.py" for top in ("tests", "examples")
            ]
    return False


def _list_imports(path: Path) -> list[str]:
    names = []
    for statement in ast.walk(ast.parse(path.read_bytes())):
        if isinstance(statement, ast.Import):
            names += [alias.name for alias in statement.names]
        elif isinstance(statement, ast.ImportFrom) and statement.module:
            names += [statement.module]
            names += [f"{statement.module}.{alias.name}" for alias in statement.names]
    return names
