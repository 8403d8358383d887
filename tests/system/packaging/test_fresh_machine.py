"""The README's two commands, in a clone of the last commit on a fresh Debian 13 without root."""

import subprocess

import pytest
from support.paths import PROJECT
from support.requirements import needs_root, needs_tool


@pytest.mark.interop
@pytest.mark.timeout(1800)
def test_demo_and_tests_pass_on_debian_13() -> None:
    needs_root()
    needs_tool("git", "mmdebstrap")
    done = subprocess.run(
        ["bash", PROJECT / ".ci" / "debian13"], capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout[-6000:] + done.stderr[-3000:]
