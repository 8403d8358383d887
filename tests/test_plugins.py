"""The suite's own pytest plugins make no test depend on its surroundings without need."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from support.paths import PROJECT

pytestmark = pytest.mark.slow

LATE_EVENING = """
import time, pytest

real_time, real_sleep = time.time, time.sleep
offset = 86_400 - 330 - real_time() % 86_400
time.time = lambda: real_time() + offset
time.sleep = lambda seconds: real_sleep(seconds) if seconds < 300 else pytest.exit("waits", 9)
"""


def run_pytest(*arguments: str, **settings: str) -> subprocess.CompletedProcess[str]:
    inherited = {name: value for name, value in os.environ.items() if "PYTEST" not in name}
    return subprocess.run(
        [sys.executable, "-m", "pytest", *arguments],
        cwd=PROJECT,
        env=inherited | settings,
        capture_output=True,
        text=True,
        check=False,
    )


@pytest.mark.parametrize(
    ("file", "is_waiting"),
    [
        ("tests/conformance/paper/test_raft_paper.py", False),
        ("tests/integration/api/test_submit_retries.py", True),
        ("tests/system/applications/test_client.py", True),
    ],
)
def test_only_files_that_start_nodes_wait_for_midnight(
    file: str, is_waiting: bool, tmp_path: Path
) -> None:
    (tmp_path / "late_evening.py").write_text(LATE_EVENING)
    done = run_pytest("-p", "late_evening", file, PYTHONPATH=str(tmp_path))
    assert done.returncode == (9 if is_waiting else 0), done.stdout


def test_external_data_is_skipped_if_unnamed_and_refused_if_misnamed(tmp_path: Path) -> None:
    file = "tests/conformance/paper/test_rfc9162_vectors.py"
    unnamed = run_pytest(file, CONCORDAT_TEST_DATA="", CI="true")
    assert unnamed.returncode == 0 and "set CONCORDAT_TEST_DATA" in unnamed.stdout
    misnamed = run_pytest(file, CONCORDAT_TEST_DATA=str(tmp_path))
    assert misnamed.returncode == 1 and "must name a directory with data/" in misnamed.stdout
