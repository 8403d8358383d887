"""How a real node starts: what it waits for, and what it refuses to start with."""

import json
import os
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path

import httpx2
import pytest
from demo.cluster import Cluster, Department, program
from faults.load import offer, wait_for
from support.in_process_cluster import found_here

from ledger.genesis import Setting

pytestmark = pytest.mark.slow

TITLES = {"health": "Health Commission", "housing": "Housing Bureau", "tourism": "Tourism Bureau"}


def ready(node: Department) -> httpx2.Response | None:
    """What the node says of itself; None while it does not listen."""
    try:
        return httpx2.get(node.url + "/readyz", trust_env=False, verify=False, timeout=30)
    except httpx2.HTTPError:
        return None


def doctor(node: Department) -> dict[str, list[dict[str, str]]]:
    """Return the checks of `concordat-node doctor` by name. Its exit code is their verdict."""
    command = program("concordat-node", "doctor", "--config", str(node.folder / "node.toml"))
    done = subprocess.run([*command, "--json"], capture_output=True, text=True, check=False)
    assert done.stdout, f"exit code {done.returncode}: {done.stderr}"
    said = json.loads(done.stdout)
    failed = [check for check in said["checks"] if check["state"] == "failed"]
    assert done.returncode == (1 if failed else 0) and said["healthy"] == (not failed)
    found: dict[str, list[dict[str, str]]] = {}
    for check in said["checks"]:
        found.setdefault(check["name"], []).append(check)
    return found


def unfit(node: Department) -> str:
    """Return what is wrong with the node's sources."""
    checks = doctor(node)["sources"]
    assert all(check["state"] == "failed" and check["remedy"] for check in checks)
    return " ".join(check["text"] for check in checks)


def refused_start(folder: Path) -> str:
    done = subprocess.run(
        program("concordat-node", "run", "--config", str(folder / "node.toml")),
        capture_output=True,
        text=True,
        check=False,
        timeout=60,
    )
    assert done.returncode == 1 and "what to do:" in done.stderr
    return done.stderr


def test_a_node_that_cannot_start_says_why(tmp_path: Path) -> None:
    made = Cluster(tmp_path, TITLES)
    try:
        found_here(made)
        made["housing"].start()
        wait_for(lambda: ready(made["housing"]) is not None, "the node to take its ports")
        refuse_to_start_beside(made["housing"], tmp_path / "copy")
    finally:
        made.close()


def refuse_to_start_beside(running: Department, folder: Path) -> None:
    """A copy of a running node's folder, with one thing wrong after the other."""
    folder.mkdir()
    for name in ("keys", "genesis.json", "node.toml"):
        subprocess.run(["cp", "-a", str(running.folder / name), str(folder / name)], check=True)
    for remembers in ("watermark", "vault.made"):  # else the node misses its own data
        (folder / "keys" / remembers).unlink(missing_ok=True)
    assert "cannot listen for apps" in refused_start(folder)
    config = (folder / "node.toml").read_text()
    free = config.replace(f":{running.http_port}", ":0")
    (folder / "node.toml").write_text(free)
    assert "cannot listen for peers" in refused_start(folder)
    (folder / "node.toml").write_text(config.replace("listen", "listne"))
    assert "did you mean listen?" in refused_start(folder)
    (folder / "node.toml").write_text(free)
    (folder / "tokens.json").write_text("[]")
    (folder / "tokens.json").chmod(0o644)
    assert "tokens.json can be read by others" in refused_start(folder)
    (folder / "tokens.json").unlink()
    genesis = json.loads((folder / "genesis.json").read_text())
    whole = list(genesis["signatures"])
    genesis["signatures"] = whole[1:]
    (folder / "genesis.json").write_text(json.dumps(genesis))
    assert "not signed by health" in refused_start(folder)


def test_a_data_directory_of_another_ledger_is_refused(tmp_path: Path) -> None:
    other = Cluster(tmp_path, {"housing": "Another Housing Bureau"})
    try:
        found_here(other)
        other.start()
        other["housing"].stop()
        said = (other["housing"].folder / "node.log").read_text().splitlines()
        assert [line[:1] for line in said] == ["{", "r", "{"], "started, ready, stopped"
        third = Cluster(tmp_path / "third", {"housing": "A third Housing Bureau"})
        third.folder.mkdir()
        found_here(third)
        data = third["housing"].folder / "data"
        subprocess.run(["cp", "-a", str(other["housing"].folder / "data"), str(data)], check=True)
        assert "different ledger" in refused_start(third["housing"].folder)
    finally:
        other.close()


def test_sources_come_and_go_while_a_node_runs_and_those_that_do_not_open_are_named(
    tmp_path: Path,
) -> None:
    made = Cluster(tmp_path, {"housing": "Housing Bureau"})
    node = made["housing"]

    def shown(word: str) -> str:
        return str(node.client("operator").get("/v1/status")[word])

    def reload() -> None:
        assert node.process is not None
        node.process.send_signal(signal.SIGHUP)

    try:
        found_here(made)
        made.configure("housing", {"dataset": "flats", "kind": "csv", "path": "flats.csv"})
        assert "sources.flats" in unfit(node)
        made.start()
        wait_for(
            lambda: "source-incompatible: sources.flats" in shown("alarms"), "the missing file"
        )
        (node.folder / "flats.csv").write_text("number\n1\n")
        wait_for(lambda: shown("alarms") == "[]", "the file to be seen")
        right = (node.folder / "node.toml").read_text()
        (node.folder / "node.toml").write_text(right.replace("path", "paht"))
        reload()
        wait_for(lambda: "did you mean path" in shown("alarms"), "the mistyped key to be named")
        assert shown("datasets_with_source") == "['flats']"
        (node.folder / "node.toml").write_text(right)
        made.configure("housing", {"dataset": "rents", "kind": "csv", "path": "flats.csv"})
        wanted = (node.folder / "node.toml").read_text()
        (node.folder / "node.toml").unlink()
        os.mkfifo(node.folder / "node.toml")
        reload()
        with ThreadPoolExecutor() as aside:
            with (node.folder / "node.toml").open("w") as file:  # the node reads it from now on
                asked = aside.submit(node.client("steward").get, "/v1/sources/rents")
                assert not wait([asked], timeout=1).done  # it waits for the new configuration
                file.write(wanted)
            proposed = asked.result()["offer"]
        (node.folder / "node.toml").unlink()
        (node.folder / "node.toml").write_text(wanted)
        wait_for(lambda: shown("alarms") == "[]", "the alarm to be over")
        assert [(each["name"], each["type"]) for each in proposed["fields"]] == [
            ("number", "integer")
        ]
        proposed["fields"][0]["type"] = "date"
        decided = {"classification": "public", "sharing": "open"}
        node.client("steward").post("/v1/datasets", proposed | decided)
        wait_for(lambda: "number is published as date" in shown("alarms"), "the misfit")
        assert "rents cannot serve the field number" in unfit(node)
        (node.folder / "tokens.json").chmod(0o644)
        reload()
        wait_for(lambda: "can be read by others" in shown("alarms"), "the open token file")
    finally:
        made.close()


def test_a_node_that_starts_alone_says_what_it_waits_for_and_joins(tmp_path: Path) -> None:
    """Two nodes elect a leader. Genesis lets one voter lie, so all three have to sign."""
    made = Cluster(tmp_path, TITLES)
    try:
        found_here(made, (Setting("byzantine-voters", 1),))
        alone = made["housing"]
        alone.start()

        def waits(words: str) -> bool:
            answer = ready(alone)
            return answer is not None and answer.status_code == 503 and words in answer.text

        wait_for(
            lambda: waits("has to reach 1 of the other nodes, and reaches 0"),
            "the node to say what it waits for",
        )
        made["health"].start()
        missing = f"3 of 3 voters have to sign; not reached: tourism at {made['tourism'].host}"
        wait_for(lambda: waits(missing), "the node to say whose signature is missing")
        made["tourism"].start()
        made.wait_ready(alone)
        alone.stop()
        config = alone.folder / "node.toml"
        right = config.read_text()
        config.write_text(right.replace(f":{alone.rpc_port}", f":{made.spare_ports[0]}"))
        assert "unless that port is forwarded" in doctor(alone)["address"][0]["remedy"]
        alone.start()
        wait_for(lambda: waits("and none reaches it"), "the node to say that its port is wrong")
        alone.stop()
        config.write_text(right)
        assert "address" not in doctor(alone)
        alone.start()
        made.wait_ready(alone)
        alone.client("steward").post("/v1/datasets", offer("joined"))
    finally:
        made.close()


def test_the_doctor_and_the_node_give_one_verdict(tmp_path: Path) -> None:
    """A fault shows in the command, `/readyz` and the status. The command also finds a node that
    hangs."""
    made = Cluster(tmp_path, TITLES)
    node = made["housing"]

    def verdicts() -> set[bool]:
        answer = ready(node)
        assert answer is not None
        status = node.client("operator").get("/v1/status")
        failed = {check["state"] == "failed" for check in status["checks"]}
        found = [check for checks in doctor(node).values() for check in checks]
        assert status["healthy"] == (True not in failed)
        said = all(check["state"] != "failed" for check in found)
        return {answer.json()["healthy"], status["healthy"], said}

    try:
        found_here(made)
        made.start()
        wait_for(lambda: verdicts() == {True}, "the node to be healthy")
        made["tourism"].kill()
        wait_for(lambda: doctor(node)["peers"][0]["state"] == "warning", "the peer to be missed")
        assert "tourism at" in doctor(node)["peers"][0]["text"] and verdicts() == {True}
        tokens = json.loads((node.folder / "tokens.json").read_text())
        tokens.append({**tokens[0], "name": "old", "sha256": "0" * 64, "expires_at_ms": 1})
        (node.folder / "tokens.json").write_text(json.dumps(tokens))
        wait_for(lambda: verdicts() == {False}, "the expired token to be seen")
        assert "revoke old" in doctor(node)["tokens"][0]["remedy"]
        assert node.process is not None
        node.process.send_signal(signal.SIGSTOP)
        assert "does not respond" in doctor(node)["node"][0]["text"]
        node.process.send_signal(signal.SIGCONT)
        node.stop()
        checks = doctor(node)
        assert "is not running" in checks["node"][0]["text"]
        assert "tourism at" in checks["peers"][0]["text"]
    finally:
        made.close()
