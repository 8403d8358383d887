"""`doctor` and `check`: run a node's health checks."""

import json
import sys
from dataclasses import asdict
from pathlib import Path

import click

from node.admin.commands.options import config_option, format_option


@click.command()
@config_option
@format_option
def doctor(config_path: Path, output_format: str) -> None:
    """Diagnose this node, and suggest remedies.

    Works even if the node is stopped or hung. Run it as root or as the node's user, because it
    reads the node's files and a sample from each source. Exits with 0 if the node is healthy, and 1
    if a check failed. It also contacts every configured external system. Apart from that,
    `concordat node status` and the `healthy` field of GET /readyz report the same result.

    \b
    concordat-node doctor
    """
    _report_and_exit(config_path, output_format, live=True)


@click.command()
@config_option
@format_option
def check(config_path: Path, output_format: str) -> None:
    """Validate the configuration, files and sources.

    Run it before a start or a reload. Reads a sample from each source, and reports each published
    field that the source cannot serve. Exits with 1 if a check failed. Use `doctor` to also check
    the running node.
    """
    _report_and_exit(config_path, output_format, live=False)


def _report_and_exit(config_path: Path, output_format: str, *, live: bool) -> None:
    from common.terminal import get_width
    from node.admin.doctor import run_checks
    from node.admin.doctor.report import format_report
    from node.health.checks import is_healthy

    checks = run_checks(config_path, live=live)
    healthy = is_healthy(checks)
    if output_format == "json":
        report = {"healthy": healthy, "checks": [asdict(check) for check in checks]}
        click.echo(json.dumps(report, indent=2, ensure_ascii=False))
    else:
        click.echo(format_report(checks, width=get_width()))
    sys.exit(not healthy)
