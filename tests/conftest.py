"""Fixtures and settings for all tests."""

import gc
import os
import sys
import threading
from collections.abc import Generator
from pathlib import Path

import pytest
from demo import cluster
from hypothesis import HealthCheck, settings

PROJECT = Path(__file__).resolve().parent.parent

settings.register_profile(
    "quick",
    deadline=None,
    derandomize=True,
    max_examples=15,
    suppress_health_check=[HealthCheck.too_slow],
)
settings.register_profile(
    "thorough", settings.get_profile("quick"), derandomize=False, database=None, max_examples=250
)
settings.load_profile("quick")


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add `--rewrite`, which updates golden files. Read the difference before committing it."""
    parser.addoption("--rewrite", action="store_true", help="rewrite tests/scenarios/*.txt")


def pytest_configure() -> None:
    """Give each process of a parallel run ports of its own.

    Otherwise one could take a port that another has found free for a node that is still to start.
    """
    place = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
    share = len(cluster.PORTS) // int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))
    cluster.PORTS = cluster.PORTS[place * share :][:share]


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Start with the demonstration. It takes the longest, and would otherwise delay one worker."""
    items.sort(key=lambda item: item.path.name != "test_demo.py")


def pytest_collection_finish() -> None:
    """Exclude the thousands of collected tests from garbage collection, to save time."""
    gc.collect()
    gc.freeze()


def pytest_unconfigure() -> None:
    """Include everything in garbage collection again, for libraries that report leaks."""
    gc.unfreeze()


def pytest_runtest_setup() -> None:
    """Let new files be readable by other users, as usual. `concordat-node` ends that, also here."""
    os.umask(0o022)


UNCOUNTED = ("attacks", "exhaustive", "integration", "sim")
"""Folders whose tests run without coverage, which would slow the longest ones down four times.

The tests of each rule have to cover the lines of the cores.
"""


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None, object, object]:
    """Run the tests of these folders without coverage.

    pytest-cov's own marker stops one measurement, but a worker of xdist has two.
    """
    if item.path.relative_to(PROJECT / "tests").parts[0] not in UNCOUNTED:
        return (yield)
    here, elsewhere = sys.gettrace(), threading.gettrace()
    sys.settrace(None)
    threading.settrace(None)  # type: ignore[arg-type]
    try:
        return (yield)
    finally:
        sys.settrace(here)
        threading.settrace(elsewhere)  # type: ignore[arg-type]


@pytest.fixture(scope="session")
def seed(pytestconfig: pytest.Config) -> int:
    """Provide the value of `--hypothesis-seed` (default 0), so one number repeats a whole run."""
    return int(pytestconfig.getoption("hypothesis_seed") or 0)


@pytest.fixture(scope="session")
def shared() -> Path:
    """Provide the shared folder of vectors and data beside this checkout. Skips if it is absent."""
    folder = PROJECT.parent / "shared"
    if not folder.is_dir():
        pytest.skip("the folder of shared vectors is not beside this checkout")
    return folder


@pytest.fixture(scope="session")
def project() -> Path:
    """Provide the root of this checkout."""
    return PROJECT
