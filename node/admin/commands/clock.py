"""`confirm-time`: end a hold by confirming that the machine's clock is right."""

from pathlib import Path

import click

from contracts.calendars import DAY_MS
from ledger.timestamps import format_time
from node.admin.commands.options import config_option, handle_errors
from node.admin.output import report
from node.errors import ConfigInvalid
from node.ownership import load_config_as_owner
from node.replication.credentials.identity import is_hosted
from node.replication.runtime.clock_guard import read_saved_clock
from node.system.trusted_time import TrustedTimeFile, system_time_ms

_CONSEQUENCE = """
Compare the date and the year with a source other than this machine's time server.
Ledger time never goes back. If enough voters confirm a time in the future, grants and
consents expire early, and retained data is destroyed. This cannot be undone.
"""


@click.command("confirm-time")
@config_option
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@handle_errors
def confirm_time(config_path: Path, yes: bool) -> None:
    """Confirm that the clock is right, to resume from a hold.

    A node goes on hold if its clock is more than 36 hours ahead of the last time that it trusts,
    as after a long shutdown. The node may be running or stopped, and needs no quorum. If the clock
    is wrong, correct it instead. Never run this command automatically at startup.

    \b
    concordat-node confirm-time
    """
    config = load_config_as_owner(config_path)
    if is_hosted(config):
        raise ConfigInvalid(
            f"{config.node.department} is a hosted department and uses its host's clock",
            remedy="Run this command with the host's node.toml.",
        )
    file = TrustedTimeFile(config.path(config.node.keys))
    reading = read_saved_clock(config)
    shown_ms = system_time_ms()
    click.echo(f"this machine's clock: {format_time(shown_ms)}")
    if reading is None:
        click.echo(f"last trusted time:    unknown, because {file.path} cannot be read")
    else:
        days = (shown_ms - reading.trusted_ms) / DAY_MS
        difference = f"{abs(days):,.1f} days {'earlier' if days >= 0 else 'later'}"
        click.echo(f"last trusted time:    {format_time(reading.trusted_ms)} ({difference})")
    click.echo(_CONSEQUENCE)
    if not yes:
        click.confirm("Is this machine's clock right?", abort=True)
    file.write(shown_ms)  # the clock may have jumped since it was shown
    report(confirmed_ms=shown_ms)
    click.echo("confirmed: a running node resumes within seconds. Start a stopped one within a day")
