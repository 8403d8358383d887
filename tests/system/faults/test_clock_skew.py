"""A node with a skewed clock neither stalls the cluster nor affects block timestamps."""

import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.cluster import Cluster, Department
from support.in_process_cluster import bootstrap_cluster
from support.requirements import needs_file
from support.write_load import WriteLoad, assert_consistent, offer, wait_for

from cli.output import CommandError

pytestmark = pytest.mark.faults

TITLES = {"housing": "Housing Bureau", "tourism": "Tourism Bureau", "transport": "Transport Bureau"}
HOUR_S = 3_600
DAY_S = 24 * HOUR_S

LIBFAKETIME = "/usr/lib/x86_64-linux-gnu/faketime/libfaketime.so.1"
"""From the Debian package faketime, which offsets a process's clock."""


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    made = Cluster(tmp_path, TITLES)
    try:
        bootstrap_cluster(made)
        yield made
    finally:
        made.close()


def reports_skew(department: Department, odd: Department) -> bool:
    """Return whether the department reports clock skew for `odd` and no other node."""
    odd_id = odd.client("operator").get("/v1/status")["node_id"]
    alarms = get_alarms(department, "clock-skew")
    return len(alarms) == 1 and f"node {odd_id}" in alarms[0]


def get_alarms(department: Department, code: str) -> list[str]:
    """Return a node's alarms with the given code."""
    found = department.client("operator").get("/v1/status")["alarms"]
    return [alarm for alarm in found if alarm.startswith(f"{code}: ")]


@pytest.mark.timeout(300)
def test_ledger_continues_after_all_clocks_were_one_day_ahead(cluster: Cluster) -> None:
    needs_file(LIBFAKETIME)
    nodes = list(cluster.departments.values())
    for each in nodes:
        settings = ("FAKETIME_DONT_FAKE_MONOTONIC=1", f"FAKETIME=+{DAY_S - HOUR_S}s")
        each.launcher = ("env", f"LD_PRELOAD={LIBFAKETIME}", *settings)
    cluster.start()
    nodes[0].client("steward").post("/v1/datasets", offer("from-tomorrow"))
    for each in nodes:
        each.stop()
        each.launcher = ()
    cluster.start()
    written = [
        each.client("steward").post("/v1/datasets", offer(f"from-today-{each.name}"))["record_id"]
        for each in nodes
    ]
    for each in nodes:
        wait_for(
            lambda each=each: get_alarms(each, "ledger-ahead"), "the alarm about the ledger's time"
        )
        (alarm,) = get_alarms(each, "ledger-ahead")
        assert "Records are still accepted" in alarm and "h ahead of this node's clock" in alarm
    assert_consistent(cluster, written)


@pytest.mark.timeout(300)
@pytest.mark.parametrize("apart_s", [HOUR_S, -HOUR_S], ids=["ahead", "behind"])
def test_one_hour_skew_affects_neither_block_times_nor_availability(
    cluster: Cluster, apart_s: int
) -> None:
    needs_file(LIBFAKETIME)
    odd = cluster["tourism"]
    settings = ("FAKETIME_DONT_FAKE_MONOTONIC=1", f"FAKETIME={apart_s:+d}s")
    odd.launcher = ("env", f"LD_PRELOAD={LIBFAKETIME}", *settings)
    cluster.start()
    right = [each for each in cluster.departments.values() if each is not odd]
    load = WriteLoad(cluster, clients=2, at=[each.name for each in right])
    try:
        load.start()
        load.wait_for_more(50)
        load.stop()
        status = right[0].client("operator").get("/v1/status")
        height = status["certified_height"]
        wait_for(
            lambda: odd.client("operator").get("/v1/status")["height"] >= height,
            "the node with the odd clock to follow",
        )
        head = right[0].client("auditor").get(f"/v1/blocks/{height}")
        assert abs(head["time_ms"] / 1000 - time.time()) < 60, "a block has the odd clock's time"
        for each in right:
            wait_for(lambda each=each: reports_skew(each, odd), "an alarm that names the odd clock")
        if apart_s > 0:
            assert cluster.leader() is not odd
        wait_for(lambda: get_alarms(odd, "clock-wrong"), "the odd node to name its own clock")
        if apart_s > 0:
            with pytest.raises(CommandError, match="not-yet-valid") as refused:
                odd.client("steward").post("/v1/datasets", offer("from-another-hour"))
            assert "correct the signer's clock" in refused.value.remedy.lower()
        else:  # it timestamps its records with the ledger time, which is ahead of its clock
            odd.client("steward").post("/v1/datasets", offer("from-another-hour"))
        assert_consistent(cluster, load.acknowledged)
    finally:
        load.close()
