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

from node.admin.scheduled_backup import list_backups
from node.errors import NodeError

HOUR_S = 3600
POLL_S = 30
RETRY_S = 600
TIMEOUT_S = 6 * HOUR_S
ERROR_CHARACTERS_MAX = 800  # an event is short, and the error follows any lines of progress


def find_due_time_s(now_s: float, *, hour: int) -> float:
    """Return the Unix time at which `hour` last began."""
    return now_s - (now_s - hour * HOUR_S) % (24 * HOUR_S)


def back_up(backups: Path, errors: dict[str, str], *, due_s: float) -> dict[str, str]:
    """Write each DEPARTMENT.backup that is missing or older than `due_s`.

    Args:
        errors: The previous result. If only the copy of the ledger failed, the backup is not due
            again until the next day, and its error is kept until then.

    Returns:
        The error of each department whose last backup failed.
    """
    try:
        configs = list_backups(backups)
    except NodeError as error:
        return errors | {"the node": str(error)}
    current = {}
    for file, config in configs.items():
        department = file.stem
        command = ["concordat-node", "backup", f"--config={config}", str(file)]
        try:
            if not file.exists() or file.stat().st_mtime < due_s:
                subprocess.run(command, stderr=subprocess.PIPE, timeout=TIMEOUT_S, check=True)  # noqa: S603
            elif department in errors:
                current[department] = errors[department]
        except subprocess.CalledProcessError as error:
            current[department] = error.stderr.decode()[-ERROR_CHARACTERS_MAX:] or str(error)
        except (OSError, subprocess.TimeoutExpired) as error:
            current[department] = str(error)
    return current


if __name__ == "__main__":
    _, backups, hour, error_file = sys.argv
    errors: dict[str, str] = {}
    while True:
        time.sleep(RETRY_S if errors else POLL_S)  # first, so that a new node can create its vault
        errors = back_up(Path(backups), errors, due_s=find_due_time_s(time.time(), hour=int(hour)))
        report = "".join(f"the backup of {name} failed: {text}\n" for name, text in errors.items())
        sys.stderr.write(report)
        Path(error_file).write_text(report, "utf-8")
