"""Workload `restore`: a provider loses its disk, and follows docs/guides/recovery.md.

The clock runs from the start of `concordat-node restore`. It includes the vote that admits the new
node, which is cast at once here. The copy of the ledger is new, and on the same disk.
"""

import json
import shutil
import subprocess
import time
from collections.abc import Iterator
from itertools import count
from pathlib import Path

from support.aged_consortium import AgedConsortium, build_aged_consortium
from support.aged_history import ADA, CONSUMER, PROVIDER, RECOUNTER, Plan, format_resident
from support.cluster import build_command
from support.in_process_cluster import get_recovery_key
from support.proposals import pass_proposal

from benchmarks.ageing.fixtures import DEEP_GRANTS
from benchmarks.ageing.storage import measure_directory_bytes
from benchmarks.figures import Figures
from benchmarks.settings import Settings

QUARTERS = 4
TIMEOUT_S = 1800

POLL_S = 0.5
"""Each request for My data is an exchange, which takes CPU time from the restored node."""

_residents = map(format_resident, count())
"""A new resident for each request, because the portal limits the requests per person."""


def restore(directory: Path, settings: Settings, *_: object) -> Iterator[Figures]:
    """From `restore` to a working My data page, with and without a copy of the ledger."""
    plan = Plan(QUARTERS, grants=DEEP_GRANTS, lookups=settings.restored_lookups // QUARTERS)
    aged = build_aged_consortium(directory / "nodes", plan)
    backup = directory / "backups" / "provider.backup"
    backup.parent.mkdir()
    with aged.run():
        yield _measure_backup(aged, backup)
        copied_s = _measure_restore(aged, backup)
        yield {f"with a copy: {step}, s": time_s for step, time_s in copied_s.items()}
        _measure_backup(aged, backup)  # or the second restore would have more to catch up on
        replayed_s = _measure_restore(aged, backup, "--no-ledger-copy")
        yield {f"without a copy: {step}, s": time_s for step, time_s in replayed_s.items()}
    yield {f"{step}: with a copy ÷ without": copied_s[step] / replayed_s[step] for step in copied_s}


def _measure_backup(aged: AgedConsortium, backup: Path) -> Figures:
    config = aged.cluster[PROVIDER].folder / "node.toml"
    started_s = time.monotonic()
    _run_command("backup", str(backup), "--config", str(config))
    backup_bytes = backup.stat().st_size
    return {
        "(input) lookups": aged.history.lookups,
        "backup and copy, s": time.monotonic() - started_s,
        "backup, MB": backup_bytes / 1e6,
        "copy, MB": (measure_directory_bytes(backup.parent) - backup_bytes) / 1e6,
    }


def _measure_restore(aged: AgedConsortium, backup: Path, *options: str) -> Figures:
    """Replace the provider's node. Return the seconds from the start to the end of each step."""
    cluster, node = aged.cluster, aged.cluster[PROVIDER]
    node_id = node.client("operator").get("/v1/status")["node_id"]
    source = node.folder / "residents.db"
    source_content = source.read_bytes()
    node.kill()
    shutil.rmtree(node.folder)

    started_s = time.monotonic()
    _run_command("restore", str(backup), str(node.folder), "--outside", *options)
    times_s = {"command finished": time.monotonic() - started_s}

    source.write_bytes(source_content)
    enrolment = json.loads((node.folder / f"{PROVIDER}.enrolment.json").read_text())
    replacement = {"node_id": node_id, "enrolment": enrolment, "votes": True}
    pass_proposal(cluster, by=(CONSUMER, RECOUNTER), action="replace-node", **replacement)
    node.start()
    cluster.wait_ready(node, timeout_s=TIMEOUT_S)
    times_s["node ready"] = time.monotonic() - started_s

    newest, *older = reversed(aged.history.plan.periods)
    _wait_for_page(aged, newest)
    times_s["My data, newest quarter"] = time.monotonic() - started_s
    for period in older:
        _wait_for_page(aged, period)
    times_s["My data, all quarters"] = time.monotonic() - started_s

    if aged.fetch_accesses(ADA) != aged.history.list_visible_accesses(ADA):
        raise RuntimeError("the restored node's access log differs from the history")
    return times_s


def _wait_for_page(aged: AgedConsortium, period: int) -> None:
    deadline_s = time.monotonic() + TIMEOUT_S
    while True:
        log = aged.fetch_access_log(next(_residents), period=period)
        [provider] = log["providers"]
        if provider["index"] and provider["missing"] is None:
            return
        is_lost = provider["missing"] and provider["missing"]["code"] == "receipts-unopened"
        if is_lost or time.monotonic() > deadline_s:
            raise RuntimeError(f"the access log is still incomplete: {provider}")
        time.sleep(POLL_S)


def _run_command(*arguments: str) -> None:
    """Run `concordat-node`, and enter the provider's recovery key if it asks."""
    key = get_recovery_key(PROVIDER).format_for_paper()
    command = build_command("concordat-node", *arguments)
    subprocess.run(command, input=f"{key}\n", text=True, stdout=subprocess.DEVNULL, check=True)
