"""The Helm chart's templates and scripts, without a cluster."""

import json
import os
import runpy
import subprocess
import sys
import time
import tomllib
from pathlib import Path
from typing import Any

import pytest
import yaml
from support.in_process_cluster import bootstrap_single_node
from support.interop_tools import MACHINE
from support.paths import PROJECT
from support.requirements import needs_file

from ledger.errors import LedgerError
from node.errors import NodeError

pytestmark = pytest.mark.interop

CHART = PROJECT / "docker" / "helm" / "concordat"
PROXIES = {"http": {"trusted_proxies": "10.0.0.0/8"}}
BACKUP = runpy.run_path(str(CHART / "files" / "backup.py"))


def render(values: dict[str, Any]) -> subprocess.CompletedProcess[str]:
    helm = str(MACHINE / "bin" / "helm")
    needs_file(helm)
    command = [helm, "template", "node", str(CHART), "--values", "-"]
    return subprocess.run(
        command, input=json.dumps(values), capture_output=True, text=True, check=False
    )


def render_by_kind(values: dict[str, Any]) -> dict[str, Any]:
    return {each["kind"]: each for each in yaml.safe_load_all(render(values).stdout) if each}


def test_chart_has_the_version_of_the_package() -> None:
    chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
    project = tomllib.loads((PROJECT / "pyproject.toml").read_text())["project"]
    assert chart["appVersion"] == project["version"]
    assert chart["version"] == project["version"].replace(".dev", "-dev.")


@pytest.mark.parametrize(
    ("values", "error"),
    [
        ({"replicas": 2}, "replicas"),
        ({"persistence": {"accessMode": "ReadWriteMany"}}, "accessMode"),
        ({"podSecurityContext": {"runAsUser": 0}}, "runAsUser"),
        ({"config": {"http": {"listen": "8400"}}}, "listen"),
        ({"ingress": {"enabled": True, "host": "a.example"}}, "trusted_proxies"),
        ({"ingress": {"enabled": True}, "config": PROXIES}, "ingress.host"),
        ({"siblings": ["node"]}, "only the other releases"),
        ({"backup": {"hourUtc": 24}}, "maximum"),
    ],
)
def test_unsafe_values_are_refused(values: dict[str, Any], error: str) -> None:
    done = render(values)
    assert done.returncode != 0 and error in done.stderr


def test_default_release_has_no_account_job_or_disruption_budget() -> None:
    kinds = set(render_by_kind({}))
    assert kinds == {"ConfigMap", "PersistentVolumeClaim", "Service", "StatefulSet"}


def test_budget_allows_one_of_three_nodes_to_be_evicted() -> None:
    budget = render_by_kind({"siblings": ["a", "b"]})["PodDisruptionBudget"]["spec"]
    assert budget["minAvailable"] == 2
    assert budget["selector"]["matchExpressions"][0]["values"] == ["a", "b", "node"]


def render_pod(values: dict[str, Any]) -> Any:
    return render_by_kind(values)["StatefulSet"]["spec"]["template"]["spec"]


@pytest.mark.parametrize(("existing", "claim"), [("", "node-ledger-copy"), ("mine", "mine")])
def test_every_container_finds_the_ledger_copy_on_its_own_volume(existing: str, claim: str) -> None:
    values = {
        "backup": {"ledgerCopy": {"existingClaim": existing}},
        "env": [{"name": "OTHER", "value": "kept"}],
    }
    pod = render_pod(values)
    claims = {volume["name"]: volume.get("persistentVolumeClaim") for volume in pod["volumes"]}
    for container in pod["initContainers"] + pod["containers"]:
        variables = {each["name"]: each["value"] for each in container["env"]}
        mounts = {each["mountPath"]: each["name"] for each in container["volumeMounts"]}
        assert claims[mounts[variables["CONCORDAT_LEDGER_COPY"]]] == {"claimName": claim}
        assert variables["OTHER"] == "kept"
    assert ("\n  name: node-ledger-copy\n" in render(values).stdout) == (not existing)


def test_release_without_backups_has_no_ledger_copy() -> None:
    done = render({"backup": {"enabled": False}})
    assert done.returncode == 0 and "ledger-copy" not in done.stdout


def test_node_that_is_unready_for_days_is_neither_restarted_nor_cut_off() -> None:
    node = render_pod({})["containers"][0]
    assert node["livenessProbe"]["httpGet"]["path"] == "/healthz"
    startup = node["startupProbe"]
    assert startup["periodSeconds"] * startup["failureThreshold"] > 30 * 86_400
    manifests = filter(None, yaml.safe_load_all(render({}).stdout))
    services = [each["spec"] for each in manifests if each["kind"] == "Service"]
    assert [service["publishNotReadyAddresses"] for service in services] == [True, True]


@pytest.fixture
def node_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.chdir(bootstrap_single_node(tmp_path))
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)
    return Path.cwd()


def test_backup_covers_hosted_departments_despite_a_broken_one(node_directory: Path) -> None:
    for line in (
        "concordat-node enrol own --join genesis.json --department parks --title Parks",
        "concordat-node host own/parks.enrolment.json hosted/parks",
    ):
        subprocess.run(line.split(), check=True)
    with Path("node.toml").open("a") as file:
        file.write('\n[hosted_departments]\nlost = "hosted/lost"\nparks = "hosted/parks"\n')
    (error,) = BACKUP["back_up"](node_directory, {}, due_s=time.time()).values()
    assert "hosted/lost/node.toml" in error
    assert {path.stem for path in node_directory.glob("*.backup")} == {"housing", "parks"}


def test_backup_is_replaced_only_when_it_is_due(node_directory: Path) -> None:
    target = node_directory / "housing.backup"
    assert BACKUP["back_up"](node_directory, {}, due_s=0) == {}
    first = target.read_bytes()
    assert BACKUP["back_up"](node_directory, {}, due_s=0) == {}
    assert target.read_bytes() == first
    assert BACKUP["back_up"](node_directory, {}, due_s=time.time()) == {}
    assert target.read_bytes() != first


def test_failed_copy_is_reported_until_the_next_backup(
    node_directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    volume = node_directory / "copy-volume"
    monkeypatch.setenv("CONCORDAT_LEDGER_COPY", str(volume))
    errors = BACKUP["back_up"](node_directory, {}, due_s=0)
    assert f"{volume} is missing" in errors["housing"]
    assert (node_directory / "housing.backup").exists()
    volume.mkdir()
    assert BACKUP["back_up"](node_directory, errors, due_s=0) == errors
    assert BACKUP["back_up"](node_directory, errors, due_s=time.time()) == {}


@pytest.mark.parametrize(("now_h", "due_h"), [(25, 2), (26, 26), (49, 26)])
def test_backup_is_due_daily_at_its_hour(now_h: int, due_h: int) -> None:
    assert BACKUP["find_due_time_s"](now_h * 3600, hour=2) == due_h * 3600


def test_invalid_configuration_does_not_end_the_backup_container(node_directory: Path) -> None:
    Path("node.toml").write_text("[")
    (error,) = BACKUP["back_up"](node_directory, {}, due_s=0).values()
    assert "node.toml" in error


def test_setup_refuses_an_unsigned_genesis(node_directory: Path) -> None:
    genesis, settings = Path("genesis.json"), Path("settings.json")
    genesis.write_text(json.dumps(json.loads(genesis.read_text()) | {"signatures": []}))
    settings.write_text("{}")
    prepare = runpy.run_path(str(CHART / "files" / "prepare.py"))["prepare"]
    prepare.__globals__["SETTINGS"] = settings
    with pytest.raises((NodeError, LedgerError), match="not signed by"):
        prepare()
