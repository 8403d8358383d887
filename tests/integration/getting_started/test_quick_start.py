"""Follows the README and the quick start, and starts the example city as its page says."""

import json
import os
import re
import shlex
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import httpx2
import pytest
from support.paths import PROJECT
from support.ports import free_ports
from support.requirements import needs_tool
from support.runbook_commands import code_blocks, page_section, parse
from support.shown_output import assert_shows, assert_shows_all
from support.terminal import Terminal
from support.write_load import wait_for

pytestmark = pytest.mark.slow

WARNING = "proof.json is unconfirmed"


@contextmanager
def run_in_background(command: str, log: Path, *, until: str) -> Iterator[str]:
    """Run a command in the checkout, and yield its output once that contains `until`."""
    with log.open("wb") as file:
        process = subprocess.Popen(
            shlex.split(command), cwd=PROJECT, stdout=file, stderr=file, start_new_session=True
        )
    try:
        wait_for(lambda: until in log.read_text() or process.poll() is not None, command)
        assert process.poll() is None, log.read_text()
        yield log.read_text()
    finally:
        if process.poll() is None:
            os.killpg(process.pid, signal.SIGTERM)
        process.wait()


@contextmanager
def start_departments(command: str, directory: Path) -> Iterator[Terminal]:
    """Run `concordat-node dev`, and yield a terminal into which its commands were pasted."""
    needs_tool("curl")
    port, play = free_ports(7)[0], str(directory / "play")
    command = f"{command.replace('/tmp/play', play)} --http-listen 127.0.0.1:{port}"
    with run_in_background(command, directory / "log", until="Ctrl-C") as output:
        ports = {":8404": f":{port + 4}", ":8405": f":{port + 5}"}
        terminal = Terminal(directory, {"/tmp/play": play, **ports})
        [block] = re.findall(r"^  export PATH=.*?\n(.*?\n)\n", output, re.MULTILINE | re.DOTALL)
        for _, commands in parse(f"```sh\n{block}```"):
            terminal.run(commands)
        yield terminal


def look_up(terminal: Terminal, request: str, shown: str) -> None:
    response = terminal.run(request)
    assert_shows(shown, response)
    terminal.replacements["EXCHANGE_ID"] = json.loads(response)["exchange_id"]


def test_readme_shows_the_whole_proof(tmp_path: Path) -> None:
    start, request, *prove, check = page_section("One exchange and its proof", guide="README.md")
    response, proof = code_blocks("One exchange and its proof", "text", guide="README.md")
    with start_departments(start, tmp_path) as terminal:
        look_up(terminal, request, response)
        terminal.run(prove)

    offline = Terminal(tmp_path, terminal.replacements)
    checked = offline.run(f"{check} 2>&1")
    assert_shows_all(proof, checked)
    assert WARNING not in checked
    without_anchor = offline.run(check.partition(" --voters")[0] + "; echo exit code $?")
    assert WARNING in without_anchor and "exit code 4" in without_anchor
    evidence = checked + (tmp_path / "proof.json").read_text()
    assert "SYN-0001" not in evidence and "Ada Example" not in evidence


def test_quick_start(tmp_path: Path) -> None:
    [start] = page_section("2. Start three departments", guide="quick-start.md")
    [request] = page_section("3. Look up a resident", guide="quick-start.md")
    [response] = code_blocks("3. Look up a resident", "text", guide="quick-start.md")
    *prove, check = page_section("4. Prove the exchange", guide="quick-start.md")
    [proof] = code_blocks("4. Prove the exchange", "text", guide="quick-start.md")
    *revoke, clean_up = page_section("5. Revoke the grant", guide="quick-start.md")
    with start_departments(start, tmp_path) as terminal:
        look_up(terminal, request, response)
        terminal.run(prove)
        assert_shows_all(proof, terminal.run(check))
        terminal.run(revoke)
        assert json.loads(terminal.run(request))["status"] == 403

    Terminal(tmp_path, terminal.replacements).run(clean_up)
    assert [path.name for path in tmp_path.iterdir()] == ["log"]


@pytest.mark.timeout(300)
def test_example_city_serves_its_portal(tmp_path: Path) -> None:
    needs_tool("make")
    [start] = page_section("Start the city", guide="example-city.md")
    command = f"{start} PEOPLE=300 LOCALE=zh"
    with run_in_background(command, tmp_path / "log", until="SYN-000009") as output:
        [url] = re.findall(r"(http://[\w.:]+).*SYN-000009", output)
        with httpx2.Client(base_url=url, trust_env=False, timeout=60) as portal:
            portal.post("/sign-in", data={"card": "SYN-000009"})
            assert "查看谁使用过我的数据" in portal.get("/").text
