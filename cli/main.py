"""Entry point of the `concordat` command."""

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
            "inquiry": "cli.inquiry:inquiry",
            "node": "cli.node:node",
            "policy": "cli.policy:policy",
        }
    ),
)
@click.version_option(package_name="concordat-ledger")
def main() -> None:
    """Share data between departments, with a ledger that anyone can verify.

    Shell completion: `eval "$(_CONCORDAT_COMPLETE=bash_source concordat)"`.
    """
    if not __debug__:
        click.echo("error: python -O strips the checks that this tool relies on", err=True)
        sys.exit(1)
    for signal_number in (signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(signal_number) == signal.SIG_DFL:  # `nohup` ignores SIGHUP
            signal.signal(signal_number, _exit_on_signal)


def _exit_on_signal(signal_number: int, _: FrameType | None) -> None:
    """Exit by raising `SystemExit`, so that temporary files are cleaned up."""
    sys.exit(128 + signal_number)


@main.group(
    commands=LazyCommands(
        {
            "ask": "cli.audit.query:ask",
            "blame": "cli.audit.compare:blame_command",
            "check": "cli.audit.prove:check",
            "clocks": "cli.audit.clocks:clocks",
            "compare": "cli.audit.compare:compare_command",
            "consistency": "cli.audit.export:consistency",
            "emergencies": "cli.audit.emergencies:emergencies_command",
            "export": "cli.audit.export:export",
            "graph": "cli.audit.graph:graph",
            "openings": "cli.audit.subjects:openings",
            "policies": "cli.audit.policies:policies_command",
            "prove": "cli.audit.prove:prove",
            "reconcile": "cli.audit.reconcile:reconcile_command",
            "sql": "cli.audit.query:sql",
            "subjects": "cli.audit.subjects:subjects",
            "tables": "cli.audit.query:tables_command",
            "verify": "cli.audit.verify:verify",
        }
    )
)
def audit() -> None:
    """Verify and query ledgers and proofs without trusting any node."""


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
    """Found and govern a consortium."""
