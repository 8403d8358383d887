"""Backs up a node and the departments that it hosts, for the systemd timer and the Helm chart.

Run it in the node's directory, as the node's user:

    python -m node.admin.scheduled_backup DESTINATION
"""

import subprocess
import sys
from pathlib import Path

from node.config import load_config
from node.errors import NodeError


def list_backup_commands(destination: Path) -> dict[Path, list[str]]:
    """Map each DEPARTMENT.backup in `destination` to the command that writes it.

    The host comes last, so that no department's vault waits for the copy of the ledger.

    Raises:
        NodeError: The working directory has no valid node.toml.
    """
    config = load_config(Path("node.toml"))
    directories = {**config.hosted_departments, config.node.department: "."}
    commands = {}
    for department, directory in directories.items():
        file = destination / f"{department}.backup"
        commands[file] = ["concordat-node", "backup", f"--config={directory}/node.toml", str(file)]
    return commands


def main(destination: Path) -> None:
    """Write every backup, also after one has failed. Exit with status 1 if any has."""
    try:
        commands = list_backup_commands(destination)
    except NodeError as error:
        sys.exit(f"the backup failed: {error}")
    failed = []
    for file, command in commands.items():
        if subprocess.run(command, check=False).returncode != 0:  # noqa: S603 - our own command
            failed.append(file.stem)
    if failed:
        sys.exit(f"the backup of {', '.join(failed)} failed; see the errors above")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
