"""`token`: add, list and revoke bearer tokens."""

import json
import time
from pathlib import Path
from typing import Any

import click

from node.admin.commands.options import ConfigOption, explained
from node.config import load_config
from node.credentials.tokens import Tokens
from node.errors import ConfigInvalid
from node.roles import ROLES

DAY_MS = 86_400_000


@click.group()
def token() -> None:
    """Bearer tokens of this node's apps, stewards, auditors and operators."""


@token.command("add")
@ConfigOption
@click.argument("name")
@click.option(
    "--role",
    type=click.Choice(ROLES),
    required=True,
    help="The role of the token: it decides which requests are allowed.",
)
@click.option(
    "--days",
    type=click.IntRange(1, 3650),
    default=90,
    show_default=True,
    help="How long it is valid.",
)
@click.option("--dataset", "datasets", multiple=True, help="publisher/name; limits exchanges.")
@explained
def token_add(
    config_path: Path, name: str, role: Any, days: int, datasets: tuple[str, ...]
) -> None:
    """Make a token NAME and show it once.

    \b
    concordat-node token add housing-app --role app --days 30 \\
        --dataset civil-affairs/residents
    """
    config = load_config(config_path)
    expires_at_ms = time.time_ns() // 1_000_000 + days * DAY_MS
    tokens = Tokens(config.path(config.node.tokens))
    click.echo(tokens.add(name=name, role=role, expires_at_ms=expires_at_ms, datasets=datasets))


@token.command("list")
@ConfigOption
@click.option("--json", "as_json", is_flag=True, help="One JSON value a line instead.")
@explained
def token_list(config_path: Path, as_json: bool) -> None:
    """List tokens; their secrets are not known here."""
    config = load_config(config_path)
    for entry in Tokens(config.path(config.node.tokens)).all():
        expires = time.strftime("%Y-%m-%d %H:%M", time.gmtime(entry.expires_at_ms / 1000))
        row = {
            "name": entry.name,
            "role": entry.role,
            "expires": expires,
            "datasets": list(entry.datasets),
        }
        if as_json:
            click.echo(json.dumps(row))
        else:
            scope = ", ".join(entry.datasets) or "all"
            click.echo(f"{entry.name:24} {entry.role:9} until {expires} UTC  datasets: {scope}")


@token.command("revoke")
@ConfigOption
@click.argument("name")
@explained
def token_revoke(config_path: Path, name: str) -> None:
    """Remove the token NAME; a running node refuses it at once."""
    config = load_config(config_path)
    if not Tokens(config.path(config.node.tokens)).revoke(name):
        raise ConfigInvalid(
            f"there is no token named {name}", remedy="`concordat-node token list` has all names."
        )
