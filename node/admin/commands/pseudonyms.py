"""`person`: resolve a console user's pseudonym."""

import sys
from pathlib import Path

import click

from node.admin.commands.options import ConfigOption, explained
from node.config import load_config
from node.credentials.identity import load_identity


@click.command()
@click.argument("pseudonym")
@ConfigOption
@explained
def person(pseudonym: str, config_path: Path) -> None:
    """Say who decided something under a PSEUDONYM, as person-1f0c62b79a3d.

    `concordat grant history` shows the pseudonyms of people who signed in to the pages in the
    browser. Only the department can say who they are.
    """
    from node.console.pseudonyms import Pseudonyms

    config = load_config(config_path)
    people = Pseudonyms(
        config.path(config.node.spool), load_identity(config.path(config.node.keys))
    )
    name = people.name(pseudonym)
    if name == pseudonym:
        click.echo(f"error: nobody signed in here as {pseudonym}", err=True)
        sys.exit(1)
    click.echo(name)
