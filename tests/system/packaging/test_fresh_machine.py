"""What a fresh machine runs: Python's installation, the README's two commands and the workflow."""

import os
import shlex
import subprocess
from pathlib import Path

import pytest
import yaml
from support.interop_tools import ACTIONLINT
from support.node_user import public_directory
from support.paths import PROJECT
from support.requirements import needs_file, needs_tool
from support.runbook_commands import page_section

pytestmark = pytest.mark.interop

WORKFLOW = PROJECT / ".github" / "workflows" / "ci.yml"


def run(*command: str | Path, cwd: Path = PROJECT) -> None:
    """Run a command without the settings of this test run, and assert that it succeeds."""
    excluded = ("CONCORDAT_", "DEMO_", "MAKE", "PYTEST_")
    settings = {
        name: value
        for name, value in os.environ.items()
        if name != "CI" and not name.startswith(excluded)
    }
    done = subprocess.run(
        command, cwd=cwd, env=settings, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout[-6000:] + done.stderr[-3000:]


@pytest.mark.timeout(1800)
def test_demo_and_tests_pass_in_a_clone_of_the_last_commit() -> None:
    needs_tool("git", "make")
    with public_directory() as clone:
        run("git", "clone", "--quiet", PROJECT, clone)
        for line in page_section("Try it", guide="README.md"):
            run(*shlex.split(line, comments=True), cwd=clone)


def test_documented_python_trusts_the_certificate_authorities_of_the_system(tmp_path: Path) -> None:
    needs_tool("micromamba")
    for line in page_section("Prerequisites"):
        line = line.replace("/opt/python", str(tmp_path)).replace("/usr/local/bin", str(tmp_path))
        run(*shlex.split(line))
    python = tmp_path / "python3.14"
    run("env", f"PYTHON={python}", "bash", "scripts/find_python.sh")
    script = "import ssl; print(ssl.get_default_verify_paths().cafile, end='')"
    ca_file = subprocess.check_output([python, "-c", script], env={}, text=True)
    assert Path(ca_file).samefile("/etc/ssl/certs/ca-certificates.crt")


def test_workflow_is_valid_and_runs_every_stage() -> None:
    needs_file(str(ACTIONLINT))
    run(ACTIONLINT, WORKFLOW)
    refused = subprocess.run(
        ["bash", PROJECT / ".ci" / "run", "unknown"], capture_output=True, text=True, check=False
    )
    stages = yaml.safe_load(WORKFLOW.read_bytes())["jobs"]["stage"]["strategy"]["matrix"]["stage"]
    assert refused.returncode == 2
    assert refused.stderr.partition("Choose from:")[2].split() == stages
