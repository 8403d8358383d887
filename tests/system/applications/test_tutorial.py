"""Follows build-an-application.md and nightly-checks.md, and compares the output that they show."""

import re
import subprocess
import sys
from pathlib import Path

import pytest
from support.dev_consortium import run_dev_consortium
from support.paths import PROJECT
from support.requirements import needs_tool
from support.runbook_commands import code_blocks, page_section
from support.shown_output import assert_shows
from support.terminal import Terminal

GUIDE = "build-an-application.md"
SETUP, ACTIVATE, _ = page_section("Start a development consortium", guide="build-an-application.md")


def assert_section_shows(heading: str, *outputs: str) -> None:
    for shown, output in zip(code_blocks(heading, "text", guide=GUIDE), outputs, strict=True):
        assert_shows(shown, output)


def save_program(heading: str, path: Path) -> None:
    [program] = code_blocks(heading, "python", guide=GUIDE)
    path.write_text(program, encoding="utf-8")


def follow_tutorial(directory: Path) -> None:
    """Run every step after the installation, in a directory that has a `.venv`."""
    needs_tool("curl")
    with run_dev_consortium(directory) as dev:
        port = int(dev.url.rpartition(":")[2])
        log = (directory / "log").read_text(encoding="utf-8")
        assert_section_shows("Start a development consortium", log.replace(f":{port}", ":8400"))
        play = str(dev.genesis.parents[1])
        replacements = {"/tmp/play": play, ":8400": f":{port}", ":8405": f":{port + 5}"}
        terminal = Terminal(directory, replacements, PYTHONPATH="")

        activate, *commands = page_section("Send a request", guide="build-an-application.md")
        assert activate == ACTIVATE
        terminal.variables["PATH"] = terminal.run(f"{activate} && printenv PATH").strip()
        assert_section_shows("Send a request", terminal.run(commands))

        save_program("Request data from Python", directory / "bus_pass.py")
        commands = page_section("Request data from Python", guide="build-an-application.md")
        assert_section_shows("Request data from Python", terminal.run(commands))

        save_program("Handle a denial", directory / "company.py")
        commands = page_section("Handle a denial", guide="build-an-application.md")
        assert_section_shows("Handle a denial", terminal.run(commands))

        commands = page_section("Request and approve a grant", guide="build-an-application.md")
        requested = terminal.run(commands[:2])
        [terminal.replacements["GRANT_ID"]] = re.findall(r"grant (\w{64}): ", requested)
        terminal.run(commands[2:-1])
        # The terminal waits until this node has the approval.
        terminal.variables |= {"CONCORDAT_URL": dev.url, "CONCORDAT_TOKEN": dev.token}
        assert_section_shows("Request and approve a grant", requested, terminal.run(commands[-1]))

        follow_yes_or_no(terminal)
        follow_nightly_check(terminal)


def follow_yes_or_no(terminal: Terminal) -> None:
    heading = "Ask a yes-or-no question"
    save_program(heading, terminal.directory / "fee.py")
    *amend, login, get, ask = page_section(
        "Ask a yes-or-no question", guide="build-an-application.md"
    )
    del terminal.variables["CONCORDAT_URL"], terminal.variables["CONCORDAT_TOKEN"]
    terminal.run([*amend, login])
    stated = terminal.run(get)
    assert_section_shows(heading, stated, terminal.run(ask))
    [digest] = re.findall(r"digest\s+(\w{64})", stated)
    assert digest in code_blocks(heading, "text", guide=GUIDE)[0]

    export = "concordat exchange export tax-office/companies -o a.csv --case A-22"
    assert "C-007" in terminal.run(f"{get} --row-filter-digest {digest} --timeout-ms 90000")
    terminal.run([each.replace("<50", "<40").replace("version 2", "version 3") for each in amend])
    terminal.run(login)
    assert "RowFilterChanged" in terminal.run(ask, status=1)
    for command in (get, export):
        assert "version 3" in terminal.run(f"{command} --row-filter-digest {digest}", status=3)
        assert '"Business permits"' in terminal.run(f"{command} --description Other", status=3)


def follow_nightly_check(terminal: Terminal) -> None:
    [program] = code_blocks("Write the check", "python", guide="nightly-checks.md")
    (terminal.directory / "nightly.py").write_text(program, encoding="utf-8")
    [shown] = code_blocks("Write the check", "text", guide="nightly-checks.md")
    output = terminal.run(page_section("Write the check", guide="nightly-checks.md"))
    assert_shows(shown, output)
    assert "SYN-0001" not in output


@pytest.mark.slow
def test_tutorial_works_in_this_environment(tmp_path: Path) -> None:
    (tmp_path / ".venv").symlink_to(sys.prefix)
    follow_tutorial(tmp_path)


@pytest.mark.interop
@pytest.mark.timeout(1200)
def test_tutorial_works_in_a_fresh_clone(tmp_path: Path) -> None:
    needs_tool("git", "make")
    clone = tmp_path / "clone"
    subprocess.run(["git", "clone", "--quiet", PROJECT, clone], check=True)
    subprocess.run(SETUP.split(), cwd=clone, check=True)
    follow_tutorial(clone)
