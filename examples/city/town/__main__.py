"""Starts the city, and lives one day after the other until Ctrl-C: `make city`."""

import asyncio
import os
import shutil
import signal
import tempfile
import time
from pathlib import Path

import click
from demo.cluster import DemoFailed

from city.town.day import Day
from city.town.members import FEWEST, NODES
from city.town.registers import people
from city.town.starting import DESK, VISITOR, Town
from cli.output import Failure


@click.command()
@click.option("--people", "count", type=click.IntRange(100, 999_999), default=3_000)
@click.option("--departments", type=click.IntRange(FEWEST, 64), default=12)
@click.option("--minutes", type=click.FloatRange(1), default=10, help="How long a day takes.")
def main(count: int, departments: int, minutes: float) -> None:
    """Run a city of made-up people on this machine."""
    began = time.monotonic()
    folder = Path(tempfile.mkdtemp(prefix="concordat-city-"))
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    town = Town(folder, departments)
    try:
        residents = people(count)
        town.open(residents, click.echo)
        _explain(town, time.monotonic() - began)
        while True:
            day = Day(town.app, DESK, residents, town.steward)
            asyncio.run(day.live(minutes * 60, click.echo))
    except KeyboardInterrupt:
        click.echo("\nthe city stops")
    except (DemoFailed, Failure) as error:
        raise click.ClickException(str(error)) from None
    finally:
        for number in (signal.SIGINT, signal.SIGTERM):  # a second Ctrl-C would leave processes
            signal.signal(number, signal.SIG_IGN)
        town.close()
        shutil.rmtree(folder, ignore_errors=True)


def _explain(town: Town, seconds: float) -> None:
    """Say where everything is."""
    click.echo(f"\nthe city runs after {seconds:.0f} s; Ctrl-C ends it\n")
    click.echo(f"  app      {town.app}   sign in as {VISITOR}, or another number")
    click.echo(f"  desk     {town.app}   sign in as {DESK}: what no rule decides")
    for name in NODES:
        click.echo(f"  console  {town[name].url}/console   {name}: {town[name].tokens['steward']}")
    click.echo(f"  files    {town.folder} (process {os.getpid()})\n")


if __name__ == "__main__":
    main()
