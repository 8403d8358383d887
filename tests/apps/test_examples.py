"""The examples in building-an-application.md work and return the same data under one receipt."""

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
from faults.load import wait_for
from support.requirements import needs_tool

from apps.dev_consortium import DevConsortium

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
    given = {"URL": node.url, "TOKEN": node.token, "GRANT": node.grant_id}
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
    assert check(run(node, project, (*program, *APPLICANTS))) == first, "one exchange, one receipt"


def test_python_snippet_in_guide_runs(node: DevConsortium, project: Path) -> None:
    guide = (project / "docs/guides/building-an-application.md").read_text(encoding="utf-8")
    token = re.search(r"TOKEN=(\S+)", guide)
    assert token
    as_app = replace(node, token=token[1])
    done = run(
        as_app, project, (sys.executable, "-c", get_guide_snippet(project, "## In Python", node))
    )
    assert (done.returncode, done.stdout) == (0, "Ada Example\n"), done.stderr


def get_guide_snippet(project: Path, heading: str, node: DevConsortium) -> str:
    """Return the guide's first code block after the given text, adapted to the test node."""
    guide = (
        (project / "docs/guides/building-an-application.md")
        .read_text(encoding="utf-8")
        .partition(heading)[2]
    )
    found = re.search(r"(?:^    .*\n|^\n(?=    ))+", guide, re.MULTILINE)
    assert found, heading
    port = int(node.url.rpartition(":")[2])
    text = textwrap.dedent(found[0]).replace("/tmp/play", str(node.genesis.parents[1]))
    return re.sub(r"127\.0\.0\.1:84(\d\d)", lambda it: f"127.0.0.1:{port + int(it[1])}", text)


def test_guide_commands_request_and_decide_grant(node: DevConsortium, project: Path) -> None:
    program = (
        get_guide_snippet(project, "**Grants.**", node)
        + "    print(office.grant(grant_id)['status'])"
    )
    done = run(node, project, (sys.executable, "-c", program))
    assert done.stdout == "approved\n", done.stderr


def test_guide_commands_publish_own_dataset(
    node: DevConsortium, project: Path, tmp_path: Path
) -> None:
    reload = re.search(r"kill -HUP \d+", (node.genesis.parents[2] / "log").read_text())
    assert reload
    concordat = str(Path(sys.executable).with_name("concordat"))
    lines = get_guide_snippet(project, "## Your own data", node).replace("kill -HUP …", reload[0])
    lines = lines.replace(".venv/bin/concordat", concordat).replace(
        "trees.json", str(tmp_path / "o")
    )
    exported, *given, propose = lines.strip().splitlines()
    run(node, project, ("bash", "-ec", "\n".join(given)))

    def shell(line: str) -> subprocess.CompletedProcess[str]:
        return run(node, project, ("bash", "-ec", f"{exported}\n{line}"))

    wait_for(lambda: shell(propose).returncode == 0, "the source to be there")
    offer = json.loads((tmp_path / "o").read_text()) | {"classification": "public"}
    (tmp_path / "o").write_text(json.dumps(offer | {"sharing": "open"}))
    done = shell(f"{concordat} dataset publish {tmp_path / 'o'}")
    assert "is certified" in done.stdout and "grant request " in done.stdout, done.stderr


@pytest.mark.slow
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
    check(run(node, project, (*program, *APPLICANTS)))
    wrong = run(DevConsortium(node.url, "cct_no", node.grant_id, node.genesis), project, program)
    assert wrong.returncode == 1 and "Ask the node's operator for a token." in wrong.stderr
