"""`concordat`: the command line for people."""

import signal
import sys
from types import FrameType

import click

from cli.lazy_group import ErrorHandlingGroup, LazyCommands


@click.group(
    cls=ErrorHandlingGroup,
    context_settings={"help_option_names": ["-h", "--help"]},
    commands=LazyCommands(
        {
            "dataset": "cli.dataset:dataset",
            "emergency": "cli.grant:emergency",
            "exchange": "cli.exchange:exchange",
            "grant": "cli.grant:grant",
            "node": "cli.node:node",
            "policy": "cli.policy:policy",
            "question": "cli.inquiry:question",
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
    commands=LazyCommands(
        {
            "ask": "cli.audit.ask:ask",
            "blame": "cli.audit.compare:blame_command",
            "check": "cli.audit.prove:check",
            "clocks": "cli.audit.clocks:clocks",
            "compare": "cli.audit.compare:compare_command",
            "consistency": "cli.audit.export:consistency",
            "emergencies": "cli.audit.emergencies:emergencies_command",
            "export": "cli.audit.export:export",
            "gaps": "cli.audit.reconcile:gaps",
            "graph": "cli.audit.graph:graph",
            "openings": "cli.audit.subjects:openings",
            "policies": "cli.audit.policies:policies_command",
            "prove": "cli.audit.prove:prove",
            "sql": "cli.audit.ask:sql",
            "subjects": "cli.audit.subjects:subjects",
            "tables": "cli.audit.ask:tables_command",
            "verify": "cli.audit.verify:verify",
        }
    )
)
def audit() -> None:
    """Check ledgers and proofs, trusting no node."""


@main.group(
    commands=LazyCommands(
        {
            "add-key": "cli.consortium.proposals:add_key",
            "recover-key": "cli.consortium.proposals:recover_key",
            "assemble": "cli.consortium.genesis:assemble",
            "enrolment": "cli.consortium.genesis:enrolment",
            "merge": "cli.consortium.genesis:merge",
            "propose": "cli.consortium.proposals:propose",
            "publish": "cli.consortium.proposals:publish_document",
            "revoke-key": "cli.consortium.proposals:revoke_key",
            "show": "cli.consortium.genesis:show",
            "sign": "cli.consortium.genesis:sign",
            "status": "cli.consortium.proposals:status",
            "vote": "cli.consortium.proposals:vote",
            "withdraw": "cli.consortium.proposals:withdraw",
        }
    )
)
def consortium() -> None:
    """Found a consortium, and decide together about it."""
