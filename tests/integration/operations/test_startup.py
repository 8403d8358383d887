"""Node startup: readiness, configuration errors and health checks."""

import json
import os
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path

import httpx2
import pytest
from support.cluster import Cluster, Department, build_command
from support.in_process_cluster import bootstrap_cluster
from support.write_load import offer, wait_for

from ledger.genesis import Setting
from node.admin.backup import create_backup

pytestmark = pytest.mark.slow

TITLES = {"health": "Health Commission", "housing": "Housing Bureau", "tourism": "Tourism Bureau"}


def get_readiness(node: Department) -> httpx2.Response | None:
    """Return the response of `/readyz`, or None if the node is not listening yet."""
    try:
        return httpx2.get(node.url + "/readyz", trust_env=False, verify=False, timeout=30)
    except httpx2.HTTPError:
        return None


def doctor(node: Department) -> dict[str, list[dict[str, str]]]:
    """Return the checks of `concordat-node doctor` by name, and check its exit code."""
    command = build_command("concordat-node", "doctor", "--config", str(node.folder / "node.toml"))
    done = subprocess.run([*command, "--format=json"], capture_output=True, text=True, check=False)
    assert done.stdout, f"exit code {done.returncode}: {done.stderr}"
    result = json.loads(done.stdout)
    failed = [check for check in result["checks"] if check["state"] == "failed"]
    assert done.returncode == (1 if failed else 0) and result["healthy"] == (not failed)
    checks_by_name: dict[str, list[dict[str, str]]] = {}
    for check in result["checks"]:
        checks_by_name.setdefault(check["name"], []).append(check)
    return checks_by_name


def source_errors(node: Department) -> str:
    """Return the text of the failed source checks."""
    checks = doctor(node)["sources"]
    assert all(check["state"] == "failed" and check["remedy"] for check in checks)
    return " ".join(check["text"] for check in checks)


def start_and_fail(folder: Path) -> str:
    done = subprocess.run(
        build_command("concordat-node", "run", "--config", str(folder / "node.toml")),
        capture_output=True,
        text=True,
        check=False,
        timeout=60,
    )
    assert done.returncode == 1 and "what to do:" in done.stderr
    return done.stderr


def test_startup_failure_reports_reason(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, TITLES)
    try:
        bootstrap_cluster(cluster)
        cluster["housing"].start()
        wait_for(
            lambda: get_readiness(cluster["housing"]) is not None, "the node to take its ports"
        )
        check_startup_errors(cluster["housing"], tmp_path / "copy")
    finally:
        cluster.close()


def check_startup_errors(running: Department, folder: Path) -> None:
    """Copy a running node's directory, and check one startup error after another."""
    folder.mkdir()
    for name in ("keys", "genesis.json", "node.toml"):
        subprocess.run(["cp", "-a", str(running.folder / name), str(folder / name)], check=True)
    for marker in ("watermark", "vault.made"):  # or the node would report its data as lost
        (folder / "keys" / marker).unlink(missing_ok=True)
    assert "cannot listen for applications" in start_and_fail(folder)
    config = (folder / "node.toml").read_text()
    free = config.replace(f":{running.http_port}", ":0")
    (folder / "node.toml").write_text(free)
    assert "cannot listen for peers" in start_and_fail(folder)
    (folder / "node.toml").write_text(config.replace("listen", "listne"))
    assert "did you mean listen?" in start_and_fail(folder)
    (folder / "node.toml").write_text(free)
    (folder / "tokens.json").write_text("[]")
    (folder / "tokens.json").chmod(0o644)
    assert "tokens.json can be read by others" in start_and_fail(folder)
    (folder / "tokens.json").unlink()
    genesis = json.loads((folder / "genesis.json").read_text())
    whole = list(genesis["signatures"])
    genesis["signatures"] = whole[1:]
    (folder / "genesis.json").write_text(json.dumps(genesis))
    assert "not signed by health" in start_and_fail(folder)


def test_node_restarts_on_a_volume_with_fsgroup(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Kubernetes opens a volume to the pod's group at each mount, and sets service variables."""
    monkeypatch.setenv("CONCORDAT_PORT", "tcp://10.0.0.1:8400")
    monkeypatch.setenv("CONCORDAT_SERVICE_HOST", "10.0.0.1")
    cluster = Cluster(tmp_path, {"housing": "Housing Bureau"})
    try:
        bootstrap_cluster(cluster)
        node = cluster["housing"]
        cluster.start()
        node.stop()
        (node.folder / "lost+found").mkdir(0o700)
        (node.folder / "client.secret").write_text("a secret")
        (node.folder / "client.secret").chmod(0o440)
        with (node.folder / "node.toml").open("a") as file:
            file.write('\n[console]\nclient_secret_file = "client.secret"\n')
        for path in (node.folder, *node.folder.rglob("*")):
            path.chmod(path.stat().st_mode | (0o2770 if path.is_dir() else 0o660))
        cluster.start()
        checks = doctor(node)
        assert {check["state"] for check in checks["keys"] + checks["configuration"]} == {"ok"}
        node.client("operator").get("/v1/status")
        create_backup(node.folder / "node.toml", tmp_path / "housing.backup")
        node.stop()
        (node.folder / "keys" / "record.key").chmod(0o664)
        assert "record.key can be read by others" in start_and_fail(node.folder)
    finally:
        cluster.close()


def test_data_directory_of_another_ledger_is_refused(tmp_path: Path) -> None:
    other = Cluster(tmp_path, {"housing": "Another Housing Bureau"})
    try:
        bootstrap_cluster(other)
        other.start()
        other["housing"].stop()
        said = (other["housing"].folder / "node.log").read_text().splitlines()
        assert sum(line.startswith("ready ") for line in said) == 1
        events = [json.loads(line)["event"] for line in said if not line.startswith("ready ")]
        if events[1] == "election campaign started":  # a sole voter often wins before it is logged
            del events[1]
        assert events == [
            *("node started", "leader elected", "caught up with the ledger"),
            *("leader lost", "node stopped"),
        ]
        third = Cluster(tmp_path / "third", {"housing": "A third Housing Bureau"})
        third.folder.mkdir()
        bootstrap_cluster(third)
        data = third["housing"].folder / "data"
        subprocess.run(["cp", "-a", str(other["housing"].folder / "data"), str(data)], check=True)
        assert "different ledger" in start_and_fail(third["housing"].folder)
    finally:
        other.close()


def test_sources_are_reloaded_at_runtime_and_failures_reported(
    tmp_path: Path,
) -> None:
    cluster = Cluster(tmp_path, {"housing": "Housing Bureau"})
    node = cluster["housing"]

    def shown(word: str) -> str:
        return str(node.client("operator").get("/v1/status")[word])

    def reload() -> None:
        assert node.process is not None
        node.process.send_signal(signal.SIGHUP)

    try:
        bootstrap_cluster(cluster)
        cluster.add_source("housing", {"dataset": "flats", "kind": "csv", "path": "flats.csv"})
        assert "sources.flats" in source_errors(node)
        cluster.start()
        wait_for(
            lambda: "source-incompatible: sources.flats" in shown("alarms"), "the missing file"
        )
        (node.folder / "flats.csv").write_text("rooms\n1\n")
        wait_for(lambda: shown("alarms") == "[]", "the file to be seen")
        right = (node.folder / "node.toml").read_text()
        (node.folder / "node.toml").write_text(right.replace("path", "paht"))
        reload()
        wait_for(lambda: "did you mean path" in shown("alarms"), "the mistyped key to be named")
        assert shown("datasets_with_source") == "['flats']"
        (node.folder / "node.toml").write_text(right)
        cluster.add_source("housing", {"dataset": "rents", "kind": "csv", "path": "flats.csv"})
        wanted = (node.folder / "node.toml").read_text()
        (node.folder / "node.toml").unlink()
        os.mkfifo(node.folder / "node.toml")
        reload()
        with ThreadPoolExecutor() as aside:
            with (node.folder / "node.toml").open("w") as file:  # the node is now reading the file
                asked = aside.submit(node.client("steward").get, "/v1/sources/rents")
                assert not wait([asked], timeout=1).done  # the request waits for the reload
                file.write(wanted)
            proposed = asked.result()["offer"]
        (node.folder / "node.toml").unlink()
        (node.folder / "node.toml").write_text(wanted)
        wait_for(lambda: shown("alarms") == "[]", "the alarm to be over")
        assert [(each["name"], each["type"]) for each in proposed["fields"]] == [
            ("rooms", "integer")
        ]
        proposed["fields"][0]["type"] = "date"
        decided = {"classification": "public", "sharing": "open"}
        node.client("steward").post("/v1/datasets?skip_source_check=true", proposed | decided)
        wait_for(lambda: "rooms is published as date" in shown("alarms"), "the misfit")
        assert "rents fails the requests that need an invalid cell" in source_errors(node)
        (node.folder / "tokens.json").chmod(0o644)
        reload()
        wait_for(lambda: "can be read by others" in shown("alarms"), "the open token file")
    finally:
        cluster.close()


def test_node_started_alone_reports_why_it_is_not_ready_then_joins(tmp_path: Path) -> None:
    """Two nodes can elect a leader, but with one Byzantine voter allowed, all three must sign."""
    cluster = Cluster(tmp_path, TITLES)
    try:
        bootstrap_cluster(cluster, (Setting("byzantine-voters", 1),))
        alone = cluster["housing"]
        alone.start()

        def waits(words: str) -> bool:
            answer = get_readiness(alone)
            return answer is not None and answer.status_code == 503 and words in answer.text

        wait_for(
            lambda: waits("voters must sign; unreachable: ") and waits("health at"),
            "the node to say what it waits for",
        )
        cluster["health"].start()
        missing = f"3 of 3 voters must sign; unreachable: tourism at {cluster['tourism'].host}"
        wait_for(lambda: waits(missing), "the node to say whose signature is missing")
        cluster["tourism"].start()
        cluster.wait_ready(alone)
        alone.stop()
        config = alone.folder / "node.toml"
        right = config.read_text()
        config.write_text(right.replace(f":{alone.rpc_port}", f":{cluster.spare_ports[0]}"))
        assert "unless that port is forwarded" in doctor(alone)["address"][0]["remedy"]
        alone.start()
        wait_for(lambda: waits("but none reaches it"), "the node to say that its port is wrong")
        alone.stop()
        config.write_text(right)
        assert "address" not in doctor(alone)
        alone.start()
        cluster.wait_ready(alone)
        alone.client("steward").post("/v1/datasets", offer("joined"))
    finally:
        cluster.close()


def test_doctor_readiness_and_status_agree_on_health(tmp_path: Path) -> None:
    """A failure shows in `doctor`, `/readyz` and the status. `doctor` also detects a hung node."""
    cluster = Cluster(tmp_path, TITLES)
    node = cluster["housing"]

    def verdicts() -> set[bool]:
        answer = get_readiness(node)
        assert answer is not None
        status = node.client("operator").get("/v1/status")
        failed = {check["state"] == "failed" for check in status["checks"]}
        found = [check for checks in doctor(node).values() for check in checks]
        assert status["healthy"] == (True not in failed)
        said = all(check["state"] != "failed" for check in found)
        return {answer.json()["healthy"], status["healthy"], said}

    try:
        bootstrap_cluster(cluster)
        cluster.start()
        wait_for(lambda: verdicts() == {True}, "the node to be healthy")
        with (node.folder / "node.toml").open("a", encoding="utf-8") as file:
            file.write(f'\n[console]\npublic_url = "{node.url}"\n')
        assert doctor(node)["public-url"][0]["text"] == f"{node.url} leads to a node of housing"
        cluster["tourism"].kill()
        wait_for(lambda: doctor(node)["peers"][0]["state"] == "warning", "the peer to be missed")
        assert "tourism at" in doctor(node)["peers"][0]["text"] and verdicts() == {True}
        tokens = json.loads((node.folder / "tokens.json").read_text())["tokens"]
        tokens.append({**tokens[0], "name": "old", "sha256": "0" * 64, "expires_at_ms": 1})
        (node.folder / "tokens.json").write_text(json.dumps({"version": 1, "tokens": tokens}))
        wait_for(lambda: verdicts() == {False}, "the expired token to be seen")
        assert "rotate old" in doctor(node)["tokens"][0]["remedy"]
        assert node.process is not None
        node.process.send_signal(signal.SIGSTOP)
        assert "does not respond" in doctor(node)["node"][0]["text"]
        node.process.send_signal(signal.SIGCONT)
        node.stop()
        checks = doctor(node)
        assert "is not running" in checks["node"][0]["text"]
        assert "tourism at" in checks["peers"][0]["text"]
    finally:
        cluster.close()
