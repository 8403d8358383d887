"""`resolve-pseudonym`: resolve a console user's pseudonym."""

from pathlib import Path

import click

from node.admin.commands.options import config_option, handle_errors
from node.admin.output import report
from node.errors import NodeError
from node.ownership import load_config_as_owner
from node.replication.credentials.identity import load_identity


@click.command()
@click.argument("pseudonym")
@config_option
@handle_errors
def resolve_pseudonym(pseudonym: str, config_path: Path) -> None:
    """Show the user behind a pseudonym.

    A PSEUDONYM looks like person-1f0c62b79a3d. `concordat grant history` identifies console users
    by pseudonym. Only their own department can resolve it.
    """
    from node.web.console.pseudonyms import Pseudonyms

    config = load_config_as_owner(config_path)
    pseudonyms = Pseudonyms(
        config.path(config.node.spool), load_identity(config.path(config.node.keys))
    )
    name = pseudonyms.name(pseudonym)
    if name == pseudonym:
        remedy = "Run the command at the node of the user's own department."
        raise NodeError(f"no user of this node has the pseudonym {pseudonym}", remedy=remedy)
    report(name, name=name)
