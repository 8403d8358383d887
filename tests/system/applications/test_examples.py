"""The examples for developers work, and read the register for every decision."""

import os
import re
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

import pytest
from concordat_client import Client, GrantRequest
from support.dev_consortium import ADA, DevConsortium
from support.interop_tools import PYTHONS
from support.requirements import needs_file, needs_tool
from support.runbook_commands import code_blocks

pytestmark = pytest.mark.slow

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


@pytest.mark.interop
def test_client_works_on_a_later_python_than_the_node(
    node: DevConsortium, project: Path, tmp_path: Path
) -> None:
    needs_file(str(PYTHONS["3.15"]))
    subprocess.run([PYTHONS["3.15"], "-m", "venv", tmp_path], check=True)
    python = tmp_path / "bin" / "python"
    subprocess.run([python, "-m", "pip", "install", project / "client"], check=True)
    check(run(node, project, (python, project / "examples" / "bus_pass.py", *APPLICANTS)))


def test_guide_snippets_save_bundle_and_check_proof(
    node: DevConsortium, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("GENESIS", str(node.genesis))
    with Client(node.url, "cct_dev-service-desk-app", genesis=node.genesis) as client:
        result = client.exchange("registry/residents", case="A-17", query=ADA)
        for heading in ("Save an evidence bundle", "Save and check proofs"):
            [code] = code_blocks(heading, "python", guide="deploying-an-application.md")
            exec(code, {"client": client, "result": result})
    assert (tmp_path / "A-17.bundle.json").exists()


def test_stewards_request_and_approve_grant_from_python(node: DevConsortium) -> None:
    request = GrantRequest(
        provider="tax-office",
        dataset="companies",
        applications=["developer-app"],
        fields=["name", "district"],
        purpose="dpv:ResearchAndDevelopment",
        legal_basis="dpv:PublicInterest",
    )
    with Client(node.url, node.token) as desk:
        grant_id = desk.request_grant(request).record_id

    port = int(node.url.rpartition(":")[2]) + 5
    with Client(f"http://127.0.0.1:{port}", "cct_dev-tax-office-steward") as office:
        for pending in office.list_grants(awaiting="me"):
            assert pending["pending"] is not None
            office.decide(pending["grant_id"], "approve", version=pending["pending"]["version"])
        assert office.get_grant(grant_id)["status"] == "approved"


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
