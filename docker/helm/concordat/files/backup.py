"""The `backup` container: backs up the node and each department that it hosts, once a day.

It does not exit after a failure, which would make the node's pod unready. It writes the errors to
a file instead, which its probe reports as events of the pod.

Arguments: the directory for the backups, the hour in UTC, and the file for errors.
"""

import signal
import subprocess
import sys
import time
from pathlib import Path

if __name__ == "__main__":  # before the slow imports: process 1 ignores SIGTERM by default
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))

from node.config import load_config
from node.errors import NodeError

HOUR_S = 3600
POLL_S = 30
RETRY_S = 600
TIMEOUT_S = 6 * HOUR_S


def find_due_time_s(now_s: float, *, hour: int) -> float:
    """Return the Unix time at which `hour` last began."""
    return now_s - (now_s - hour * HOUR_S) % (24 * HOUR_S)


def back_up(backups: Path, *, due_s: float) -> list[str]:
    """Write each DEPARTMENT.backup that is missing or older than `due_s`. Return the errors."""
    try:
        config = load_config(Path("node.toml"))
    except NodeError as error:
        return [f"the backup failed: {error}\n"]
    errors = []
    for department, directory in {config.node.department: ".", **config.hosted_departments}.items():
        target = backups / f"{department}.backup"
        command = ["concordat-node", "backup", "--config", f"{directory}/node.toml", str(target)]
        try:
            if not target.exists() or target.stat().st_mtime < due_s:
                subprocess.run(command, stderr=subprocess.PIPE, timeout=TIMEOUT_S, check=True)  # noqa: S603
        except subprocess.CalledProcessError as error:
            errors.append(f"the backup of {department} failed: {error.stderr.decode() or error}\n")
        except (OSError, subprocess.TimeoutExpired) as error:
            errors.append(f"the backup of {department} failed: {error}\n")
    return errors


if __name__ == "__main__":
    _, backups, hour, error_file = sys.argv
    report = ""
    while True:
        time.sleep(RETRY_S if report else POLL_S)  # first, so that a new node can create its vault
        report = "".join(back_up(Path(backups), due_s=find_due_time_s(time.time(), hour=int(hour))))
        sys.stderr.write(report)
        Path(error_file).write_text(report, "utf-8")
