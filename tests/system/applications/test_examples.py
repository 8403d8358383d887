"""The examples in build-an-application.md work, and read the register for every decision."""

import json
import os
import re
import subprocess
import sys
import textwrap
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

import pytest
from support.dev_consortium import DevConsortium
from support.requirements import needs_tool
from support.runbook_commands import code_blocks, page_line

pytestmark = pytest.mark.slow

GUIDE = "build-an-application.md"
DECISIONS = [
    "SYN-0001 gets a pass",
    "SYN-0002 is not registered here: no pass",
    "SYN-9999 is unknown to the registry: no pass",
]
APPLICANTS = [each.partition(" ")[0] for each in DECISIONS]


def run(
    node: DevConsortium, project: Path, command: Sequence[str | Path]
) -> subprocess.CompletedProcess[str]:
    """Run an example with the settings that `concordat-node dev` prints."""
    given = {"URL": node.url, "TOKEN": node.token}
    given |= {"GENESIS": str(node.genesis), "PYTHONPATH": str(project / "client")}
    return subprocess.run(
        command, env=os.environ | given, capture_output=True, text=True, check=False
    )


def check(done: subprocess.CompletedProcess[str]) -> list[str]:
    """Assert that every applicant got the right decision, and return the receipts."""
    assert done.returncode == 0, done.stderr
    found = re.findall(r"^(.*) \(receipt ([0-9a-f]{16})…\)$", done.stdout, re.MULTILINE)
    assert [decision for decision, _ in found] == DECISIONS, done.stdout
    return [receipt for _, receipt in found]


def test_python_example_decides_applications(node: DevConsortium, project: Path) -> None:
    program = (sys.executable, project / "examples" / "bus_pass.py")
    first = check(run(node, project, (*program, *APPLICANTS)))
    assert check(run(node, project, (*program, *APPLICANTS))) != first, "no response is replayed"


def get_guide_snippet(heading: str, node: DevConsortium) -> str:
    """Return the Python code under a heading of the guide, adapted to the test node's ports."""
    [code] = code_blocks(heading, "python", guide=GUIDE)
    port = int(node.url.rpartition(":")[2])
    return re.sub(r"127\.0\.0\.1:84(\d\d)", lambda match: f"127.0.0.1:{port + int(match[1])}", code)


def test_guide_snippets_request_data_and_check_proof(node: DevConsortium, project: Path) -> None:
    token = page_line("export TOKEN=", guide="build-an-application.md").partition("=")[2]
    program = get_guide_snippet("Request data from Python", node)
    program += textwrap.indent(get_guide_snippet("Save and check proofs", node), "    ")
    done = run(replace(node, token=token), project, (sys.executable, "-c", program))
    assert (done.returncode, done.stdout) == (0, "Ada Example\n"), done.stderr


def test_guide_snippet_requests_and_approves_grant(node: DevConsortium, project: Path) -> None:
    program = get_guide_snippet("Request and approve a grant", node)
    done = run(node, project, (sys.executable, "-c", program))
    assert done.stdout == "approved\n", done.stderr


def test_guide_requests_one_field_with_curl(node: DevConsortium, project: Path) -> None:
    needs_tool("curl")
    command = page_line("curl -s $URL/v1/exchanges", guide="build-an-application.md")
    result = json.loads(run(node, project, ("sh", "-c", command)).stdout)
    assert (result["fields"], result["rows"]) == (["registered"], [[True]])


def test_typescript_example_decides_applications(
    node: DevConsortium, project: Path, tmp_path: Path
) -> None:
    needs_tool("node", "tsc")
    source = project / "examples" / "bus-pass.ts"
    options = re.search(r"tsc (.*) --outDir", source.read_text(encoding="utf-8"))
    assert options
    compiled = subprocess.run(
        ["tsc", *options[1].split(), "--outDir", tmp_path, source],
        capture_output=True,
        text=True,
        check=False,
    )
    assert compiled.returncode == 0, compiled.stdout
    (tmp_path / "package.json").write_text('{"type": "module"}')
    program = ("node", tmp_path / "bus-pass.js")
    first = check(run(node, project, (*program, *APPLICANTS)))
    assert check(run(node, project, (*program, *APPLICANTS))) != first, "no response is replayed"
    unauthorized = DevConsortium(node.url, "cct_no", node.grant_id, node.genesis)
    wrong = run(unauthorized, project, (*program, *APPLICANTS))
    assert wrong.returncode == 1 and "Ask the node's operator for a token." in wrong.stderr
