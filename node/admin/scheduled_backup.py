"""Backs up a node and the departments that it hosts, for the systemd timer and the Helm chart.

Run it in the node's directory, as the node's user:

    python -m node.admin.scheduled_backup backups DESTINATION
    python -m node.admin.scheduled_backup ledger-copies DESTINATION

These are two systemd services, so that a long copy never delays the next backup.
"""

import sys
from pathlib import Path

from contracts.calendars import DAY_MS
from ledger.errors import LedgerError
from node.admin.backup import create_backup
from node.admin.commands.backup import COPY_MAX_AGE_DAYS
from node.admin.ledger_copy import refresh_copy
from node.config import load_config
from node.errors import NodeError
from node.system.files import unavailable


def list_backups(destination: Path) -> dict[Path, Path]:
    """Map each DEPARTMENT.backup in `destination` to that department's configuration file.

    The host comes last, so that no department waits for the copy of the ledger.

    Raises:
        NodeError: The working directory has no valid node.toml.
    """
    config = load_config(Path("node.toml"))
    directories = {**config.hosted_departments, config.node.department: "."}
    return {
        destination / f"{department}.backup": Path(directory, "node.toml")
        for department, directory in directories.items()
    }


def _back_up(config_path: Path, file: Path) -> str:
    return f"{file}  {create_backup(config_path, file).created_at}"


def _refresh_copy(config_path: Path, file: Path) -> str:
    config, max_age_ms = load_config(config_path), COPY_MAX_AGE_DAYS * DAY_MS
    return refresh_copy(config, file.parent, backup=file, max_age_ms=max_age_ms).text


STEPS = {"backups": _back_up, "ledger-copies": _refresh_copy}


def main(step: str, destination: Path) -> None:
    """Run a step for every department, also after one has failed. Exit with 1 if any has."""
    try:
        backups = list_backups(destination)
    except NodeError as error:
        sys.exit(f"the backup failed: {error}")
    errors = []
    for file, config_path in backups.items():
        try:
            sys.stdout.write(f"{file.stem}: {STEPS[step](config_path, file)}\n")
        except (NodeError, LedgerError, OSError) as error:
            cause = unavailable(error) if isinstance(error, OSError) else error
            errors.append(f"the backup of {file.stem} failed: {cause}. {cause.remedy}")
    if errors:
        sys.exit("\n".join(errors))


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]))
