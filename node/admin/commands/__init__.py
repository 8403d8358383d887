"""`concordat-node`: the operator's command-line tool, with one module per command group.

The server, its databases and its web framework take most of a second to import, so commands import
them only when they need them.

Exit codes: 0 for success, 1 for a failure (the message says what to do), 2 for a usage error.
"""

import os
import resource
import sys

import click

from common.click_options import CONTEXT_SETTINGS
from node.admin.commands import (
    backup,
    clock,
    diagnostics,
    enrolment,
    found,
    keys,
    pseudonyms,
    recovery,
    server,
    tokens,
)
from node.admin.commands.options import JsonGroup

COMMANDS = (
    found.found,
    enrolment.init,
    enrolment.enrol,
    enrolment.host,
    diagnostics.doctor,
    diagnostics.check,
    server.run,
    server.maintenance,
    server.dev,
    clock.confirm_time,
    tokens.token,
    pseudonyms.resolve_pseudonym,
    keys.public_keys,
    keys.record_key,
    recovery.replace_identity,
    recovery.recover_ledger,
    backup.backup,
    backup.backup_key,
    backup.restore,
    backup.restore_vault,
)


@click.group(
    cls=JsonGroup,
    context_settings=CONTEXT_SETTINGS,
    commands=COMMANDS,
    sections={
        "For application developers": ("dev",),
        "For operators: set up": ("found", "init", "enrol", "host", "check", "public-keys"),
        "For operators: run": ("run", "doctor", "maintenance", "confirm-time"),
        "For operators: manage access": ("token", "record-key", "resolve-pseudonym"),
        "For operators: back up and recover": (
            "backup",
            "backup-key",
            "restore",
            "restore-vault",
            "replace-identity",
            "recover-ledger",
        ),
    },
)
@click.version_option(package_name="concordat-ledger")
def main() -> None:
    """Set up and run this department's Concordat node."""
    if not __debug__:
        click.echo("error: python -O disables assertions that the node relies on", err=True)
        sys.exit(1)
    os.umask(0o077)  # also covers files that libraries create
    # a core dump would leak keys and personal data
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    # Baggage is never read, and a propagator that is not installed would break importing FastAPI.
    os.environ["OTEL_PROPAGATORS"] = "tracecontext"
