"""`concordat-node dev`: a single-process consortium for application developers."""

import os
import re
import signal
import subprocess
import time
from pathlib import Path
from typing import Any

import httpx2
import pytest
from support import bulk_pair
from support.cluster import build_command
from support.dev_consortium import run_dev_consortium
from support.ports import free_ports
from support.write_load import wait_for

from ledger import store_keys

ROLES = ("app", "steward", "delegate", "auditor", "dpo", "operator")


@pytest.mark.slow
def test_dev_consortium_keeps_tokens_across_restarts(tmp_path: Path) -> None:
    """A policy approves a request automatically, and the grant survives a restart."""
    port = free_ports(7)[0]
    ports = {"registry": port + 4, "service-desk": port, "tax-office": port + 5}

    def ask(department: str, role: str, method: str, path: str, **more: Any) -> httpx2.Response:
        headers = {"Authorization": f"Bearer cct_dev-{department}-{role}"}
        url = f"http://127.0.0.1:{ports[department]}/v1/{path}"
        return httpx2.request(
            method, url, headers=headers, trust_env=False, verify=False, timeout=30, **more
        )

    def grants() -> dict[str, str]:
        items = ask("tax-office", "steward", "GET", "grants").json()["items"]
        return {item["grant_id"]: item["status"] for item in items}

    for start in range(2):
        with (tmp_path / "log").open("wb") as log:
            where = ("--http-listen", f"127.0.0.1:{port}")
            dev = subprocess.Popen(
                build_command("concordat-node", "dev", str(tmp_path / "dev"), *where),
                stdout=log,
                stderr=log,
            )
        try:
            wait_for(lambda: "Ctrl-C" in (tmp_path / "log").read_text(), "the last printed hint")
            for department in ports:
                for role in ROLES:
                    answer = ask(department, role, "GET", "status")
                    assert answer.json()["department"] == department, answer.text
            if not start:
                other = tmp_path / "other"
                again = subprocess.run(
                    build_command("concordat-node", "dev", str(other), *where),
                    capture_output=True,
                    text=True,
                    check=False,
                )
                assert again.returncode == 1 and "--http-listen" in again.stderr, again.stderr
                assert not other.exists()
                items = ask("tax-office", "steward", "GET", "grants").json()["items"]
                [known] = (item for item in items if item["dataset"] == "residents")
                names = ("provider", "dataset", "fields", "purpose", "legal_basis")
                wanted = {name: known[name] for name in (*names, "valid_from_ms", "valid_until_ms")}
                wanted["limits"] = {"rows_max": 10}
                assert ask("tax-office", "steward", "POST", "grants", json=wanted).is_success
                wait_for(lambda: list(grants().values()) == ["approved"] * 3, "the policy")
            assert list(grants().values()) == ["approved"] * 3
        finally:
            dev.send_signal(signal.SIGINT)
            assert dev.wait() == 0
        assert "Traceback" not in (tmp_path / "log").read_text()


@pytest.mark.slow
def test_printed_commands_work_and_custom_source_can_be_added(tmp_path: Path) -> None:
    """They also work after a restart that follows the revocation of the grant."""

    def paste(line: str) -> str:
        bare = {name: value for name, value in os.environ.items() if name != "PATH"}
        done = subprocess.run(
            ["/bin/bash", "-c", f"PATH=/usr/bin:/bin; {line}"],
            cwd=tmp_path,
            env=bare,
            capture_output=True,
            text=True,
            check=False,
        )
        assert not done.returncode, done.stderr
        return done.stdout

    def read_block() -> str:
        paragraphs = (tmp_path / "log").read_text().split("\n\n")
        [block] = (each for each in paragraphs if "export " in each)
        return block

    with run_dev_consortium(tmp_path) as first:
        log = (tmp_path / "log").read_text()
        exports = "; ".join(re.findall(r"^ +(export .*)$", log, re.MULTILINE))
        assert (
            paste(f"{exports}; cat $GENESIS; echo $URL")
            == f"{first.genesis.read_text()}{first.url}\n"
        )
        assert not Path(os.environ["CONCORDAT_CONFIG_DIR"]).exists()
        assert len(log[log.index("ready ") :].splitlines()) < 24
        assert "Ada Example" in paste(read_block())
        assert "tax-office-steward" in paste(f"{exports}; concordat context --json")
        folder = tmp_path / "dev" / "tax-office"
        (folder / "trees.csv").write_text("number,species\n1,lime\n")
        with (folder / "node.toml").open("a") as file:
            file.write('\n[sources.trees]\nkind = "csv"\ndataset = "trees"\npath = "trees.csv"\n')
        [reload] = re.findall(r"kill -HUP \d+", log)
        paste(reload)
        propose = f"{exports}; concordat dataset propose trees"
        wait_for(lambda: "species" in paste(f"{propose} || true"), "the source to be there")
        assert "registry/residents" in paste(f"{exports}; concordat grant list")
        [(url, token)] = re.findall(r"registry +(\S+)/console +(\S+)", log)
        paste(f"{exports}; concordat grant revoke $GRANT --reason done --url {url} --token {token}")
    with run_dev_consortium(tmp_path) as second:
        assert second.grant_id != first.grant_id and "Ada Example" in paste(read_block())


@pytest.mark.slow
def test_restart_reuses_sample_grant_whose_id_starts_with_ff(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An id starts with a time bucket, whose first byte is 0xFF for 17 minutes in 3.1 days."""
    now_ms = time.time_ns() // 1_000_000
    monkeypatch.setattr(store_keys, "_BUCKET_MS", now_ms // 0xFF80)
    grant_ids = []

    async def collect_grant_id(pair: bulk_pair.BulkPair) -> None:
        grant_ids.append(pair.grant_id)

    bulk_pair.run(tmp_path, collect_grant_id)
    bulk_pair.run(tmp_path, collect_grant_id)

    first, second = grant_ids
    assert first.startswith("ff")
    assert second == first
