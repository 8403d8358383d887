"""Runs the demo as a new user would, and compares its output with the quick start."""

import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from demo import sources
from support.canaries import find_canaries, iter_stored_data
from support.paths import PROJECT
from support.requirements import needs_tool
from support.runbook_commands import code_blocks, page_section

pytestmark = pytest.mark.slow


FIGURES = re.compile(r"[0-9a-f]{16}…|[0-9]+\.ldb|[0-9]+\.log|[\d.,]+")
NAMES = re.compile(r"(civil-affairs|health|housing|tourism|transport)(, (?=[a-z]))?")


def normalize(line: str) -> str:
    """Remove what varies between runs from a line: numbers and department names."""
    line = FIGURES.sub("#", NAMES.sub("", line))
    return " ".join(re.sub(r"(CURRENT|MANIFEST-#)", "#", line).split())


def processes_of(folder_prefix: str) -> list[str]:
    found = []
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        try:
            command = path.read_bytes().replace(b"\0", b" ").decode()
        except OSError:
            continue
        if folder_prefix in command:
            found.append(command)
    return found


@pytest.fixture
def folder() -> Iterator[Path]:
    """Provide a temporary directory that the PostgreSQL user can also access."""
    directory = Path(tempfile.mkdtemp(prefix="demo-test-"))
    directory.chmod(0o711)
    yield directory
    shutil.rmtree(directory)


def assert_matches_quick_start(done: subprocess.CompletedProcess[str], folder: Path) -> None:
    """Assert that the demo printed what the quick start shows and left no process running."""
    assert done.returncode == 0, done.stdout + done.stderr
    shown = {normalize(line) for line in done.stdout.splitlines()}
    [summary] = code_blocks("1. Run the demo", "text", guide="quick-start.md")
    for line in summary.splitlines():
        assert normalize(line) in shown, line
    deadline = time.monotonic() + 20
    while processes_of(str(folder)):
        assert time.monotonic() < deadline, "processes are left"


def run_demo(folder: Path, *options: str) -> subprocess.CompletedProcess[str]:
    needs_tool("make")
    [command] = page_section("1. Run the demo", guide="quick-start.md")
    return subprocess.run(
        [*command.split(), *options],
        cwd=PROJECT,
        capture_output=True,
        text=True,
        env=os.environ | {"TMPDIR": str(folder), "COLUMNS": "200"},
        check=False,
    )


@pytest.mark.extended
@pytest.mark.timeout(900)
def test_demo_without_keep_removes_its_files(folder: Path) -> None:
    assert_matches_quick_start(run_demo(folder), folder)
    assert [path.name for path in folder.glob("concordat-*")] == []


@pytest.mark.timeout(900)
def test_demo_matches_quick_start_and_stores_no_personal_data(folder: Path) -> None:
    done = run_demo(folder, "KEEP=1")
    kept = re.search(r"stop it with: kill ([\d ]+); sleep 5; rm -r (\S+)", done.stdout)
    assert kept is not None, done.stdout
    for pid in kept[1].split():
        os.kill(int(pid), signal.SIGTERM)
    assert_matches_quick_start(done, folder)
    assert_no_personal_data(Path(kept[2]))
    suggested = re.search(r"^  (\S+) dev /tmp/play$", done.stdout, re.MULTILINE)
    assert suggested is not None and Path(suggested[1]).is_file()
    assert str(Path.cwd()) not in suggested[1]


def assert_no_personal_data(folder: Path) -> None:
    """Assert that no node's disk contains a data subject's details or a digest of them.

    The departments' source databases are excluded. One of them is checked to contain a canary,
    which shows that the search is for the right strings.
    """
    people = sources.generate_people()[:180]
    canaries = ["demo case", *(each.id_number for each in people[:100])]
    canaries += sorted({each.address for each in people if len(each.address) > 16})[:50]
    canaries += sorted({each.born for each in people})[:49]
    assert len(set(canaries)) == 200
    excluded = ("residents.db", "vaccinations.db", "postgres", "tenancies.csv", "tampered")
    assert canaries[1].encode() in (folder / "civil-affairs" / excluded[0]).read_bytes()
    searched, found = find_canaries(iter_stored_data(folder, without=excluded), canaries)
    assert found == [] and searched > 1_000_000


@pytest.mark.timeout(600)
def test_interrupted_demo_cleans_up(folder: Path) -> None:
    demo = subprocess.Popen(
        ["env", f"PYTHONPATH={PROJECT / 'examples'}", sys.executable, "-m", "demo"],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        env=os.environ | {"TMPDIR": str(folder), "PYTHONUNBUFFERED": "1"},
    )
    assert demo.stdout is not None
    for line in demo.stdout:
        if line.startswith(" 4/13"):
            break
    demo.send_signal(signal.SIGINT)
    rest = demo.stdout.read()
    demo.stdout.close()
    assert demo.wait() == 130, rest
    deadline = time.monotonic() + 20
    while processes_of(str(folder)):
        assert time.monotonic() < deadline, "processes are left"
    assert [path.name for path in folder.glob("concordat-*")] == []


PLATFORM_FAULT = """
import sys

if "run" in sys.orig_argv and "--config" in sys.orig_argv:
    from concurrent.futures import ThreadPoolExecutor

    create = ThreadPoolExecutor.__init__

    def fail(self, max_workers=None, *arguments, **options):
        if max_workers is None:
            raise RuntimeError("cannot start a thread pool")
        create(self, max_workers, *arguments, **options)

    ThreadPoolExecutor.__init__ = fail
"""


@pytest.mark.timeout(600)
def test_failed_demo_shows_the_cause_and_keeps_the_logs(folder: Path) -> None:
    (folder / "sitecustomize.py").write_text(PLATFORM_FAULT)
    settings = {"TMPDIR": str(folder), "PYTHONPATH": f"{folder}:{PROJECT / 'examples'}"}
    done = subprocess.run(
        [sys.executable, "-m", "demo"],
        capture_output=True,
        text=True,
        env=os.environ | settings,
        check=False,
    )
    assert done.returncode == 1
    assert "RuntimeError: cannot start a thread pool" in done.stdout
    [kept] = folder.glob("concordat-demo-*")
    assert f"{kept}/*/node.log" in done.stdout and len(list(kept.glob("*/node.log"))) == 5
    assert processes_of(str(folder)) == []
