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

from city.town.bootstrap import DESK_PASSWORD, VISITOR, Town
from city.town.members import DEPARTMENTS_MIN, NODES
from city.town.registers import generate_people
from city.town.simulation import SimulatedDay
from cli.output import CommandError


@click.command()
@click.option("--people", "count", type=click.IntRange(100, 999_999), default=3_000)
@click.option("--departments", type=click.IntRange(DEPARTMENTS_MIN, 64), default=12)
@click.option(
    "--minutes", type=click.FloatRange(1), default=10, help="Duration of a simulated day."
)
def main(count: int, departments: int, minutes: float) -> None:
    """Run a simulated city on this machine."""
    start_s = time.monotonic()
    folder = Path(tempfile.mkdtemp(prefix="concordat-city-"))
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    town = Town(folder, departments)
    try:
        residents = generate_people(count)
        town.launch(residents, click.echo)
        _print_instructions(town, time.monotonic() - start_s)
        while True:
            day = SimulatedDay(town.app, DESK_PASSWORD, residents, town.steward)
            asyncio.run(day.run(minutes * 60, click.echo))
    except KeyboardInterrupt:
        click.echo("\nstopping the city")
    except (DemoFailed, CommandError) as error:
        raise click.ClickException(str(error)) from None
    finally:
        for number in (signal.SIGINT, signal.SIGTERM):  # a second Ctrl-C would orphan processes
            signal.signal(number, signal.SIG_IGN)
        town.close()
        shutil.rmtree(folder, ignore_errors=True)


def _print_instructions(town: Town, seconds: float) -> None:
    """Print the URLs and credentials."""
    click.echo(f"\nthe city started in {seconds:.0f} s; press Ctrl-C to stop it\n")
    click.echo(f"  portal   {town.app}   sign in as {VISITOR}, or with another card number")
    click.echo(f"  desk     {town.app}   sign in as {DESK_PASSWORD} to review pending applications")
    for name in NODES:
        click.echo(f"  console  {town[name].url}/console   {name}: {town[name].tokens['steward']}")
    click.echo(f"  files    {town.folder} (process {os.getpid()})\n")


if __name__ == "__main__":
    main()
