"""Entry point of `make city`: starts the city and simulates one day after another until Ctrl-C."""

import asyncio
import os
import shutil
import signal
import tempfile
import time
from pathlib import Path

import click
from demo.cluster import DemoFailed

from city.town.bootstrap import DESK_PASSWORD, ROLES, VISITOR, Town
from city.town.incident import stage_incident
from city.town.members import DEPARTMENTS_MIN, PORTAL, REGISTERS, get_title
from city.town.registers import generate_people
from city.town.simulation import SimulatedDay
from cli.output import CommandError

LOCALES = {"en": "en", "zh": "zh-Hans"}


@click.command()
@click.option("--people", "count", type=click.IntRange(100, 999_999), default=3_000)
@click.option("--departments", type=click.IntRange(DEPARTMENTS_MIN, 64), default=12)
@click.option(
    "--minutes", type=click.FloatRange(1), default=10, help="Duration of a simulated day."
)
@click.option("--locale", type=click.Choice(list(LOCALES)), default="en")
@click.option("--host", default="", help="This machine's address, to let phones reach the portal.")
def main(count: int, departments: int, minutes: float, locale: str, host: str) -> None:
    """Run a simulated city on this machine."""
    start_s = time.monotonic()
    folder = Path(tempfile.mkdtemp(prefix="concordat-city-"))
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    town = Town(folder, departments, language=LOCALES[locale])
    _ = town.translator
    has_failed = True  # only Ctrl-C ends a city that works
    try:
        residents = generate_people(count, _.tag)
        town.launch(residents, click.echo, host)
        stage_incident(town)
        seconds = round(time.monotonic() - start_s)
        click.echo(
            "\n" + _("the city started in {seconds} s; press Ctrl-C to stop it", seconds=seconds)
        )
        click.echo(format_instructions(town))
        while True:
            day = SimulatedDay(town.app, DESK_PASSWORD, residents, town.steward, _.tag)
            asyncio.run(day.run(minutes * 60, click.echo))
    except KeyboardInterrupt:
        has_failed = False
        click.echo("\n" + _("stopping the city"))
    except (DemoFailed, CommandError) as error:
        raise click.ClickException(str(error)) from None
    finally:
        for number in (signal.SIGINT, signal.SIGTERM):  # a second Ctrl-C would orphan processes
            signal.signal(number, signal.SIG_IGN)
        town.close()
        if has_failed:
            click.echo(town.describe_failure(), err=True)
        else:
            shutil.rmtree(folder, ignore_errors=True)


def format_instructions(town: Town) -> str:
    """List a URL and a credential for every role."""
    _, script = town.translator, town.prepare_audit()
    lines = [
        "",
        _(
            "Resident: {url}  sign in as {card}; the simulation plays all others",
            url=town.app,
            card=VISITOR,
        ),
        _(
            "Review desk official: {url}  sign in as {password}",
            url=town.app,
            password=DESK_PASSWORD,
        ),
        _("Entrance staff, who verify health codes: {url}", url=f"{town.app}/entrance"),
        _("Tax Office staff, who correct incomes: {url}", url=town.tax_register),
        "",
        _("Consoles: open the URL and sign in with the token."),
    ]
    co_approvers = {name for register in REGISTERS.values() for name in register.co_approvers}
    departments = {"steward": tuple(town.departments), "dpo": (PORTAL, "tax-office")}
    for role, title in ROLES.items():
        lines += ["", _(title)]
        for name in departments.get(role, (PORTAL,)):
            label = get_title(name, _)
            if role == "steward" and name in co_approvers:
                label = _("{department}, also a co-approver", department=label)
            url = f"{town[name].url}/console?lang={_.tag}"
            lines.append(f"  {url}  {town[name].tokens[role]}  {label}")
    command = f"cd {script.parent} && source {script.name}"
    lines += [
        "",
        _("Audit from the command line: {command}", command=command),
        _("Files: {folder} (process {pid})", folder=town.folder, pid=os.getpid()),
        "",
    ]
    return "\n".join(lines)


if __name__ == "__main__":
    main()
