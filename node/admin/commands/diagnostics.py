"""`doctor` and `check`: run a node's health checks."""

import json
import shutil
import sys
from dataclasses import asdict
from pathlib import Path

import click

from node.admin.commands.options import ConfigOption


@click.command()
@ConfigOption
@click.option("--json", "as_json", is_flag=True, help="One JSON value instead.")
def doctor(config_path: Path, as_json: bool) -> None:
    """Say whether this node is healthy, and what to do if it is not.

    Exit 0 if it is healthy, 1 if a check has failed. It also works while the node hangs or does not
    run. Run it as root or as the node's user: it reads the node's files, and a sample from each
    source. `concordat node status` gives the same verdict, and so does `healthy` in the answer to
    GET /readyz.

    \b
    concordat-node doctor
    """
    _examined(config_path, as_json=as_json, live=True)


@click.command()
@ConfigOption
@click.option("--json", "as_json", is_flag=True, help="One JSON value instead.")
def check(config_path: Path, as_json: bool) -> None:
    """Look at configuration, files and sources before the node starts or loads them.

    It reads a sample from each source, and names each published field that the source cannot hand
    over. Exit 1 if a check has failed. `doctor` also examines the running node.
    """
    _examined(config_path, as_json=as_json, live=False)


def _examined(config_path: Path, *, as_json: bool, live: bool) -> None:
    """Print the checks, and end the command with the verdict."""
    from node.admin.doctor import examine, report
    from node.tasks.health_checks import is_healthy

    checks = examine(config_path, live=live)
    healthy = is_healthy(checks)
    if as_json:
        value = {"healthy": healthy, "checks": [asdict(check) for check in checks]}
        click.echo(json.dumps(value, indent=2, ensure_ascii=False))
    else:
        width = shutil.get_terminal_size().columns if sys.stdout.isatty() else 0
        click.echo(report(checks, width=width))
    sys.exit(not healthy)
