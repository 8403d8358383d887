"""Records and checks a complete run: five nodes on separate hosts, with clients and faults."""

import json
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random
from typing import Any

from support.cluster import Cluster
from support.write_load import assert_consistent, has_converged, wait_for

from system.faults.network import Network
from system.histories.appends import find_list_violations
from system.histories.clients import HistoryClient, Registers, appended
from system.histories.nemesis import Nemesis
from system.histories.operations import Operation, Recorder, read_history
from system.histories.registers import broken_registers

CLIENTS = 15


def record_run(
    network: Network, cluster: Cluster, directory: Path, *, operations: int, faults: int, seed: int
) -> dict[str, Any]:
    """Run until the given numbers of operations and faults are reached, and return statistics.

    Writes history.jsonl, faults.jsonl and list.json (the appended values in ledger order). Asserts
    that every ledger verifies, contains every acknowledged record once, and equals the others.
    """
    directory.mkdir(parents=True, exist_ok=True)
    recorder = Recorder(directory / "history.jsonl")
    registers = Registers()
    clients = [HistoryClient(number, cluster, registers, recorder) for number in range(CLIENTS)]
    nemesis = Nemesis(network, cluster, seed)
    done = threading.Event()
    started = time.monotonic()
    with ThreadPoolExecutor(CLIENTS) as pool:
        try:
            running = [pool.submit(client.run, done) for client in clients]
            for kind in schedule_faults(list(nemesis.kinds), faults, seed):
                nemesis.inject(kind)
            wait_for_count(recorder, operations)
        finally:
            done.set()
        for future in running:
            future.result()
    recorder.close()
    duration_s = time.monotonic() - started
    lines = "".join(json.dumps(fault) + "\n" for fault in nemesis.log)
    (directory / "faults.jsonl").write_text(lines, encoding="utf-8")
    wait_for(lambda: has_converged(cluster), "all nodes to agree")
    final = final_list(cluster)
    (directory / "list.json").write_text(json.dumps(final), encoding="utf-8")
    assert_consistent(cluster, [])
    return summarize(list(read_history(directory / "history.jsonl")), duration_s) | {
        "faults": len(nemesis.log),
        "kinds of faults": len({fault["fault"] for fault in nemesis.log}),
    }


def schedule_faults(kinds: list[str], count: int, seed: int) -> list[str]:
    """Return `count` fault kinds, cycling through all kinds in a seeded random order."""
    random = Random(seed)
    order: list[str] = []
    while len(order) < count:
        order += random.sample(kinds, len(kinds))
    return order[:count]


def wait_for_count(recorder: Recorder, count: int) -> None:
    """Wait until `count` operations have completed."""
    while recorder.count < count:
        target = min(count, recorder.count + 100)
        wait_for(lambda target=target: recorder.count >= target, "more operations")


def final_list(cluster: Cluster) -> list[str]:
    """Return the appended values in ledger order, asserting that all nodes agree."""
    lists = []
    for node in cluster.departments.values():
        records = node.client("auditor").pages("/v1/records", kind="dataset.publish", limit=500)
        lists.append(appended(item["body"]["name"] for item in records))
    assert all(each == lists[0] for each in lists), "nodes have the list in different orders"
    return lists[0]


def verdict(directory: Path) -> list[str]:
    """Return the violations that the checkers find in a recorded run."""
    history = list(read_history(directory / "history.jsonl"))
    final = json.loads((directory / "list.json").read_text(encoding="utf-8"))
    broken = [f"register {key} is not linearizable" for key in broken_registers(history)]
    return broken + find_list_violations(history, final)


def summarize(history: list[Operation], duration_s: float) -> dict[str, Any]:
    """Return the statistics of a run."""
    count = Counter(each.op for each in history)
    outcomes = Counter(next(iter(each.result)) for each in history)
    return {
        "operations": len(history),
        "by operation": dict(sorted(count.items())),
        "unknown": outcomes["unknown"],
        "unknown percent": round(100 * outcomes["unknown"] / len(history), 2),
        "refused": outcomes["refused"],
        "seconds": round(duration_s),
        "longest seconds": round(max(each.end_ns - each.start_ns for each in history) / 1e9, 1),
    }
