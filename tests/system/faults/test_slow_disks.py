"""When slow storage stops the ledger, the log and `doctor` name it, and their remedy works."""

import json
import re
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import pytest
from support.cluster import Cluster, Department
from support.in_process_cluster import bootstrap_cluster
from support.requirements import needs_tool
from support.write_load import WriteLoad, offer, wait_for

from node.admin.doctor import run_checks
from node.admin.doctor.output import format_checks
from system.faults.injection import inject_fault

pytestmark = pytest.mark.faults

TITLES = {"housing": "Housing Bureau", "tourism": "Tourism Bureau", "transport": "Transport Bureau"}


def is_traced(node: Department) -> bool:
    assert node.process is not None
    return "TracerPid:\t0\n" not in Path(f"/proc/{node.process.pid}/status").read_text()


@contextmanager
def slow_fsyncs(cluster: Cluster) -> Iterator[None]:
    """Delay every fsync of every node by 700 ms, which exceeds the default election timeout."""
    with ExitStack() as stack:
        for node in cluster.departments.values():
            stack.enter_context(inject_fault(node, "inject=fdatasync,fsync:delay_enter=700000"))
        wait_for(lambda: all(map(is_traced, cluster.departments.values())), "strace to attach")
        yield


def get_check(node: Department, name: str) -> dict[str, str]:
    checks = node.client("operator").get("/v1/status")["checks"]
    return next((check for check in checks if check["name"] == name), {"state": "ok"})


def read_events(node: Department, event: str) -> list[dict[str, Any]]:
    lines = (node.folder / "node.log").read_text(encoding="utf-8").splitlines()
    return [json.loads(line) for line in lines if f'"event": "{event}"' in line]


@pytest.mark.timeout(300)
def test_slow_disks_are_named_and_the_suggested_timeout_helps(tmp_path: Path) -> None:
    """etcd-io/etcd#7617, #11828: the storage that all nodes share becomes slow."""
    needs_tool("strace")
    cluster = Cluster(tmp_path, TITLES)
    load = WriteLoad(cluster, clients=3)
    try:
        bootstrap_cluster(cluster)
        cluster.start()
        node = cluster.leader()
        with slow_fsyncs(cluster):
            load.start()
            wait_for(lambda: get_check(node, "elections")["state"] != "ok", "frequent elections")
            wait_for(lambda: get_check(node, "peer-disks")["state"] != "ok", "the peers' reports")
            wait_for(lambda: get_check(node, "disk-latency")["state"] == "failed", "the slow disk")
            output = format_checks(run_checks(node.folder / "node.toml"))
        load.stop()
        verdict, _, cause, remedy, peers, *_ = output.splitlines()
        assert verdict.startswith("NOT HEALTHY"), output
        assert f"{node.folder / 'data'} is slow" in cause and "election timeout of 500" in cause
        assert "other voters report slow disk syncs" in peers
        assert "probably because of a slow disk" in output
        assert read_events(node, "slow disk sync")[-1]["store"] == "ledger"
        assert node.folder.name in [line["leader"] for line in read_events(node, "leader lost")]
        assert read_events(node, "election campaign started")
        wait_for(lambda: get_check(node, "disk-latency")["state"] != "failed", "a fast sync")

        [setting] = re.findall(r"rpc\.(election_ticks = \d+)", remedy)
        for department in cluster.departments.values():
            path = department.folder / "node.toml"
            path.write_text(path.read_text().replace("[rpc]", f"[rpc]\n{setting}"))
            department.kill()
        cluster.start()
        with slow_fsyncs(cluster):
            assert node.client("steward").post("/v1/datasets", offer("after"))["certified"]
            assert node.client("operator").get("/v1/status")["healthy"]
    finally:
        load.close()
        cluster.close()
