"""Entry point of the `concordat` command."""

import signal
import sys
from types import FrameType

import click

from cli.context_option import ContextOption
from cli.lazy_group import ErrorHandlingGroup, LazyCommands
from common.click_help import SectionedGroup
from common.click_options import CONTEXT_SETTINGS, JsonOption

EXIT_CODES = {
    "0": "valid: the command succeeded and found nothing wrong",
    "1": "finding: a ledger or proof is invalid, or another check failed",
    "2": "usage error",
    "3": "could not run: an unreachable node, a refused request, an unreadable file",
    "4": "unconfirmed: incomplete, or possibly signed with former voters' keys",
    "5": "newer: only a later version of Concordat can verify the ledger or proof",
}

SUMMARIES = {
    "apply": "Publish datasets and request grants from files.",
    "context": "List the saved contexts, or switch to another.",
    "dataset": "Browse and manage the dataset catalogue.",
    "emergency": "Declare, confirm and review emergencies.",
    "exchange": "Exchange data under grants.",
    "grant": "Request, decide and end access to data.",
    "ledger": "Browse the ledger's records and blocks.",
    "login": "Save a node's URL and a token as the current context.",
    "logout": "Delete a context, by default the current one.",
    "node": "Inspect a node.",
    "policy": "Decide grant requests automatically, with Cedar policies.",
    "save": "Save datasets and grant requests as files for `apply`.",
    "write": "Look up writes to services, and prove their filing.",
}
"""The first line of each command's help, repeated so that `--help` need not import the command."""

AUDIT_SUMMARIES = {
    "check": "Verify a proof or an evidence bundle.",
    "compare": "Compare ledgers, and name who signed a fork.",
    "export": "Export the ledger as tiles, or its tables as Parquet.",
    "findings": "List or acknowledge findings.",
    "graph": "Show who shares data with whom.",
    "openings": "Fetch a provider's openings into the mirror.",
    "prove": "Write a proof or an evidence bundle.",
    "query": "Run a named query, such as who read a dataset.",
    "report": "Write a report as HTML and XLSX.",
    "sql": "Run SQL on the mirror's tables.",
    "subject": "List every access to one person's data.",
    "sync": "Update a verified local copy of the ledger.",
    "verify": "Verify a whole ledger.",
    "watch": "Monitor several nodes and report new findings.",
}


@click.group(
    cls=ErrorHandlingGroup,
    sections={
        "For all staff": ("login", "logout", "context", "ledger"),
        "For stewards": ("dataset", "grant", "policy", "emergency", "apply", "save"),
        "For application developers": ("exchange", "write"),
        "For auditors": ("audit",),
        "For delegates": ("consortium",),
        "For operators (see also concordat-node)": ("node",),
    },
    summaries=SUMMARIES,
    lists={"Exit codes": EXIT_CODES},
    context_settings=CONTEXT_SETTINGS,
    commands=LazyCommands(
        {
            "apply": "cli.apply:apply",
            "context": "cli.login:context",
            "dataset": "cli.dataset:dataset",
            "emergency": "cli.emergency:emergency",
            "exchange": "cli.exchange:exchange",
            "grant": "cli.grant:grant",
            "ledger": "cli.ledger:ledger",
            "login": "cli.login:login",
            "logout": "cli.login:logout",
            "node": "cli.node:node",
            "policy": "cli.policy:policy",
            "save": "cli.apply_save:save",
            "write": "cli.write:write",
        }
    ),
)
@ContextOption
@JsonOption
@click.version_option(package_name="concordat-ledger")
def main() -> None:
    """Share data between departments, with a ledger that anyone can verify.

    Shell completion: `eval "$(_CONCORDAT_COMPLETE=bash_source concordat)"`.
    """
    if not __debug__:
        click.echo("error: python -O strips the checks that this tool relies on", err=True)
        sys.exit(3)
    for signal_number in (signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(signal_number) == signal.SIG_DFL:  # `nohup` ignores SIGHUP
            signal.signal(signal_number, _exit_on_signal)


def _exit_on_signal(signal_number: int, _: FrameType | None) -> None:
    """Exit by raising `SystemExit`, so that temporary files are cleaned up."""
    sys.exit(128 + signal_number)


@main.group(
    cls=SectionedGroup,
    sections={
        "For auditors: keep a mirror of the ledger": ("sync", "openings", "watch", "findings"),
        "For auditors: query the mirror": ("report", "query", "subject", "graph", "sql", "export"),
        "For anyone who needs evidence": ("prove", "check", "verify", "compare"),
    },
    summaries=AUDIT_SUMMARIES,
    lists={"Exit codes": EXIT_CODES},
    commands=LazyCommands(
        {
            "check": "cli.audit.check:check",
            "compare": "cli.audit.compare:compare_command",
            "export": "cli.audit.export:export",
            "findings": "cli.audit.findings:findings_command",
            "graph": "cli.audit.graph:graph",
            "openings": "cli.audit.openings:openings",
            "prove": "cli.audit.prove:prove",
            "query": "cli.audit.query:query",
            "report": "cli.audit.report:report",
            "sql": "cli.audit.query:sql",
            "subject": "cli.audit.subject:subject",
            "sync": "cli.audit.sync:sync",
            "verify": "cli.audit.verify:verify",
            "watch": "cli.audit.watch:watch_command",
        }
    ),
)
def audit() -> None:
    """Verify and query ledgers without trusting any node."""


@main.group(
    cls=SectionedGroup,
    sections={
        "For founders": ("enrolment", "assemble", "show", "sign", "merge"),
        "For delegates": ("status", "invite", "propose", "vote", "withdraw", "publish"),
        "For holders of a department's keys": ("add-key", "revoke-key", "recover-key"),
    },
    commands=LazyCommands(
        {
            "add-key": "cli.consortium.proposals:add_key",
            "recover-key": "cli.consortium.proposals:recover_key",
            "assemble": "cli.consortium.genesis:assemble",
            "enrolment": "cli.consortium.genesis:enrolment",
            "invite": "cli.consortium.genesis:invite",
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
    ),
)
def consortium() -> None:
    """Found and govern a consortium."""
