"""Fixtures and settings shared by all tests."""

import gc
import os
import ssl
import sys
import threading
import uuid
from collections.abc import Generator
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
import structlog
from hypothesis import HealthCheck, settings
from jinja2 import FileSystemBytecodeCache

from node.replication.storage.fsync_monitor import FsyncMonitor

PROJECT = Path(__file__).resolve().parent.parent

# Failed assertions in shared harnesses show their values, like those in test modules.
pytest.register_assert_rewrite("support", "conformance.differential.comparison")

pytest_plugins = ["support.external_data", "support.golden_data", "support.midnight"]

# Tables fit COLUMNS, which the shell may export, and which readline sets for child processes.
os.environ.pop("COLUMNS", None)
os.unsetenv("COLUMNS")

# Fixtures that outlive a test must not use the developer's contexts either.
_CONFIG_DIRECTORY = TemporaryDirectory(prefix="concordat-config-")
os.environ["CONCORDAT_CONFIG_DIR"] = _CONFIG_DIRECTORY.name

# With the default threshold, collecting garbage dominates test collection and AST-based checks.
gc.set_threshold(50_000, 20, 20)

# The default traceback, with highlighted source and locals, blocks an in-process node's event loop
# for long enough to cause an election.
structlog.dev.ConsoleRenderer.get_active().exception_formatter = structlog.dev.plain_traceback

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
    """Add `--rewrite`, which updates the scenarios' output. Review the diff afterwards."""
    parser.addoption(
        "--rewrite", action="store_true", help="rewrite tests/simulation/scenarios/*.txt"
    )


def pytest_configure() -> None:
    """Give each xdist worker its own port range.

    Otherwise one worker could take a port that another has picked for a node it has yet to start.
    """
    from support.ports import partition_ports  # only after `register_assert_rewrite`

    worker_index = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
    partition_ports(worker_index, int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1")))


def pytest_collection_finish() -> None:
    """Exclude the thousands of collected tests from garbage collection, to save time."""
    gc.collect()
    gc.freeze()


@pytest.fixture(scope="module", autouse=True)
def _freeze_survivors() -> None:
    """Also exclude what earlier files imported and cached, because many tests collect garbage."""
    gc.collect()
    gc.freeze()


def pytest_unconfigure() -> None:
    """Undo `gc.freeze`, for libraries that report leaks at exit, and delete the contexts."""
    gc.unfreeze()
    _CONFIG_DIRECTORY.cleanup()


def pytest_runtest_setup() -> None:
    """Reset the umask, which `concordat-node` tightens when a test calls it in this process."""
    os.umask(0o022)


COVERAGE_DIRS = (
    "conformance/golden/",
    "conformance/independent/",
    "conformance/paper/",
    "conformance/vectors/",
    "simulation/scenarios/",
    "unit/audit/",
    "unit/consensus/",
    "unit/contracts/",
    "unit/ledger/",
    "unit/node/privacy/",
    "unit/node/replication/",
)
"""The tests of the cores and of their closest callers, which must cover the cores on their own.

All other tests run without tracing, which would make them up to 4 times slower.
"""


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    """Disable tracing for tests outside `COVERAGE_DIRS`, and for their fixtures.

    pytest-cov's `no_cover` marker stops only one tracer, but an xdist worker has two.
    """
    if item.path.relative_to(PROJECT / "tests").as_posix().startswith(COVERAGE_DIRS):
        return (yield)
    tracer, thread_tracer = sys.gettrace(), threading.gettrace()
    sys.settrace(None)
    threading.settrace(None)  # type: ignore[arg-type]
    try:
        return (yield)
    finally:
        sys.settrace(tracer)
        threading.settrace(thread_tracer)  # type: ignore[arg-type]


@pytest.fixture(scope="session")
def seed(pytestconfig: pytest.Config) -> int:
    """Provide `--hypothesis-seed` (default 0), so that one number reproduces a whole run."""
    return int(pytestconfig.getoption("hypothesis_seed") or 0)


@pytest.fixture(scope="session")
def project() -> Path:
    """Provide the root of this checkout."""
    return PROJECT


@pytest.fixture(scope="session", autouse=True)
def _share_compiled_templates(tmp_path_factory: pytest.TempPathFactory) -> Generator[None]:
    """Compile the console's templates once per language, instead of again for every node."""
    with pytest.MonkeyPatch.context() as patch:
        # Importing the console takes seconds, so it is patched only if a test has imported it.
        if module := sys.modules.get("node.web.console.app"):
            build, directory = module.Console._build_environment, tmp_path_factory.mktemp("jinja")

            def build_with_cache(console, translator):
                environment = build(console, translator)
                pattern = f"{translator.tag}-%s"  # filters on constants run at compile time
                environment.bytecode_cache = FileSystemBytecodeCache(str(directory), pattern)
                return environment

            patch.setattr(module.Console, "_build_environment", build_with_cache)
        yield


@pytest.fixture(autouse=True)
def _isolate_audit_state(
    monkeypatch: pytest.MonkeyPatch, tmp_path_factory: pytest.TempPathFactory
) -> None:
    """Keep trusted checkpoints apart: many tests build different ledgers from one genesis."""
    directory = tmp_path_factory.getbasetemp() / "audit-state" / uuid.uuid4().hex
    monkeypatch.setenv("XDG_STATE_HOME", str(directory))


@pytest.fixture(autouse=True)
def _isolate_contexts(monkeypatch: pytest.MonkeyPatch) -> None:
    """Start each test logged out."""
    monkeypatch.setenv("CONCORDAT_CONFIG_DIR", f"{_CONFIG_DIRECTORY.name}/{uuid.uuid4().hex}")


@pytest.fixture(scope="session", autouse=True)
def _ignore_slow_disk() -> Generator[None]:
    """Make every fsync of a node in this process appear instantaneous.

    Other tests can stall the machine's disk. A node would then warn, get no more requests and give
    up its leadership. The fault tests check that behaviour, with nodes in their own processes.
    """
    monitor = partial(FsyncMonitor, clock=lambda: 0.0)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("node.replication.runtime.node.FsyncMonitor", monitor)
        yield


@pytest.fixture(scope="session", autouse=True)
def _skip_system_ca_certificates() -> Generator[None]:
    """Load the system's CA certificates only if a test has replaced them by `SSL_CERT_FILE`.

    No test contacts a public server from this process, and each load takes about 25 ms.
    """
    inherited, load = os.environ.get("SSL_CERT_FILE"), ssl.SSLContext.load_default_certs

    def load_if_replaced(context: ssl.SSLContext, *purpose: ssl.Purpose) -> None:
        if os.environ.get("SSL_CERT_FILE") != inherited:
            load(context, *purpose)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(ssl.SSLContext, "load_default_certs", load_if_replaced)
        yield


@pytest.fixture(scope="session", autouse=True)
def _stay_root() -> Generator[None]:
    """Fail a test whose command would turn this process, and all later tests, into another user."""
    pid, set_groups = os.getpid(), os.setgroups

    def set_groups_in_child(groups: list[int]) -> None:
        if os.getpid() == pid:
            pytest.fail("this command becomes the node's user: run it with `invoke_in_child`")
        set_groups(groups)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, "setgroups", set_groups_in_child)
        yield
