"""`doctor` and `check`: run a node's health checks."""

import sys
from pathlib import Path

import click

from node.admin.commands.options import config_option, handle_errors
from node.admin.output import report
from node.ownership import become_owner


@click.command()
@config_option
def doctor(config_path: Path) -> None:
    """Diagnose this node, and suggest remedies.

    Works even if the node is stopped or hung. It does everything that `check` does, and also
    contacts every configured external system. Exits with 1 if a check failed, and otherwise with
    0, even if there are warnings. Run it as root or as the node's user.

    \b
    concordat-node doctor
    """
    _run_checks_and_exit(config_path, probe_all=True)


@click.command()
@config_option
def check(config_path: Path) -> None:
    """Validate the configuration, files and sources.

    Run it before a start or a reload, which apply the same validation. As root, it first becomes
    the owner of the node's directory. It also reads a sample from each source and, if the node is
    running, reports the node's own checks. Exits with 1 if a check failed.
    """
    _run_checks_and_exit(config_path, probe_all=False)


@handle_errors
def _run_checks_and_exit(config_path: Path, *, probe_all: bool) -> None:
    from common.terminal import get_width
    from node.admin.doctor import run_checks
    from node.admin.doctor.output import format_checks
    from node.web.health.checks import is_healthy

    [config_path] = become_owner(config_path)
    checks = run_checks(config_path.absolute(), probe_all=probe_all)
    healthy = is_healthy(checks)
    text = format_checks(checks, width=get_width())
    report(text, healthy=healthy, checks=[check.to_json() for check in checks])
    sys.exit(not healthy)
