"""`concordat`: the command line for people."""

import signal
import sys
from types import FrameType

import click

from cli.groups import Commands, Guarded


@click.group(
    cls=Guarded,
    context_settings={"help_option_names": ["-h", "--help"]},
    commands=Commands(
        {
            "dataset": "cli.dataset:dataset",
            "emergency": "cli.grants:emergency",
            "exchange": "cli.sharing:exchange",
            "grant": "cli.grants:grant",
            "node": "cli.node:node",
            "policy": "cli.policies:policy",
            "question": "cli.asking:question",
        }
    ),
)
@click.version_option(package_name="concordat-ledger")
def main() -> None:
    """Data sharing between departments, with a ledger that anyone can check.

    Shell completion: `eval "$(_CONCORDAT_COMPLETE=bash_source concordat)"`.
    """
    if not __debug__:
        click.echo("error: python -O strips the checks that this tool relies on", err=True)
        sys.exit(1)
    for number in (signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) == signal.SIG_DFL:  # `nohup` ignores one
            signal.signal(number, _end)


def _end(number: int, _: FrameType | None) -> None:
    """End the command by an exception, so that it removes its temporary files."""
    sys.exit(128 + number)


@main.group(
    commands=Commands(
        {
            "ask": "cli.questions:ask",
            "blame": "cli.forks:blame_command",
            "check": "cli.proofs:check",
            "clocks": "cli.clocks:clocks",
            "compare": "cli.forks:compare_command",
            "consistency": "cli.exports:consistency",
            "emergencies": "cli.emergencies:emergencies_command",
            "export": "cli.exports:export",
            "gaps": "cli.gaps:gaps",
            "graph": "cli.graph:graph",
            "openings": "cli.subjects:openings",
            "policies": "cli.decisions:policies_command",
            "prove": "cli.proofs:prove",
            "sql": "cli.questions:sql",
            "subjects": "cli.subjects:subjects",
            "tables": "cli.questions:tables_command",
            "verify": "cli.audit:verify",
        }
    )
)
def audit() -> None:
    """Check ledgers and proofs, trusting no node."""


@main.group(
    commands=Commands(
        {
            "add-key": "cli.governance:add_key",
            "recover-key": "cli.governance:recover_key",
            "assemble": "cli.consortium:assemble",
            "enrolment": "cli.consortium:enrolment",
            "merge": "cli.consortium:merge",
            "propose": "cli.governance:propose",
            "publish": "cli.governance:publish_document",
            "revoke-key": "cli.governance:revoke_key",
            "show": "cli.consortium:show",
            "sign": "cli.consortium:sign",
            "status": "cli.governance:status",
            "vote": "cli.governance:vote",
            "withdraw": "cli.governance:withdraw",
        }
    )
)
def consortium() -> None:
    """Found a consortium, and decide together about it."""
