"""`token`: add, list and revoke bearer tokens."""

import time
from contextlib import suppress
from pathlib import Path
from typing import Any

import click

from common.click_help import SectionedGroup
from contracts.calendars import DAY_MS
from contracts.consortium import list_serving_nodes
from ledger.timestamps import format_rfc3339, format_time
from node.admin.commands.options import config_option, handle_errors
from node.admin.output import flush_result, is_json, report
from node.config import Config
from node.errors import ConfigInvalid, Unavailable
from node.ownership import load_config_as_owner
from node.replication.credentials.identity import is_hosted
from node.replication.runtime.clock_guard import describe_hold, read_saved_clock
from node.roles import ROLES
from node.web.tokens import TokenStore

TOKEN_DAYS = 90
"""The default validity period of a token."""


@click.group(cls=SectionedGroup)
def token() -> None:
    """Manage the bearer tokens of applications and users."""


@token.command("add")
@config_option
@click.argument("name")
@click.option(
    "--role",
    type=click.Choice(ROLES),
    required=True,
    help="The token's role, which determines the requests that it may make.",
)
@click.option(
    "--days",
    type=click.IntRange(1, 3650),
    default=TOKEN_DAYS,
    show_default=True,
    help="Validity period, in days.",
)
@click.option(
    "--dataset",
    "datasets",
    multiple=True,
    help="Limit what the token can read and write to this publisher/name; repeatable.",
)
@click.option(
    "--application",
    help="For the role app: the application's name, as grants list it. Default: NAME.",
)
@handle_errors
def token_add(
    config_path: Path,
    name: str,
    role: Any,
    days: int,
    datasets: tuple[str, ...],
    application: str | None,
) -> None:
    """Create a token named NAME and print it. It cannot be shown again.

    \b
    concordat-node token add housing-app --role app --days 30 \\
        --dataset civil-affairs/residents
    """
    config = load_config_as_owner(config_path)
    expires_at_ms = time.time_ns() // 1_000_000 + days * DAY_MS
    reading = read_saved_clock(config)
    if reading is not None and reading.is_on_hold:
        click.echo(
            f"warning: {describe_hold(reading)}. If the clock is wrong, so is this token's expiry: "
            "revoke the token once the clock is corrected.",
            err=True,
        )
    tokens = TokenStore(config.path(config.node.tokens))
    secret = tokens.add(
        name=name,
        role=role,
        expires_at_ms=expires_at_ms,
        datasets=datasets,
        application=application,
    )
    report(secret, token=secret, name=name, role=role, expires=format_rfc3339(expires_at_ms))
    _warn_about_other_nodes(config, "do not accept this token yet")


@token.command("list")
@config_option
@handle_errors
def token_list(config_path: Path) -> None:
    """List the tokens. Their secrets are not stored and cannot be shown."""
    from common.terminal import print_table

    config = load_config_as_owner(config_path)
    entries = TokenStore(config.path(config.node.tokens)).all()
    if is_json():
        items = [
            {
                "name": entry.name,
                "role": entry.role,
                "expires": format_rfc3339(entry.expires_at_ms),
                "datasets": list(entry.datasets),
                "application": entry.application,
            }
            for entry in entries
        ]
        flush_result(items)
        return
    rows = [
        (
            entry.name,
            entry.role,
            format_time(entry.expires_at_ms),
            ", ".join(entry.datasets) or "all",
            entry.application or "",
        )
        for entry in entries
    ]
    print_table("tokens", ("name", "role", "expires", "datasets", "application"), rows)


@token.command("revoke")
@config_option
@click.argument("name")
@handle_errors
def token_revoke(config_path: Path, name: str) -> None:
    """Revoke the token NAME immediately, but only at this node."""
    config = load_config_as_owner(config_path)
    was_found = TokenStore(config.path(config.node.tokens)).revoke(name)
    _warn_about_other_nodes(config, "still accept this token if they have it")
    if not was_found:
        raise ConfigInvalid(
            f"there is no token named {name}",
            remedy="List the tokens with `concordat-node token list`.",
        )
    report(revoked=name)


def _warn_about_other_nodes(config: Config, consequence: str) -> None:
    from node.admin.offline_state import read_stored_state

    department = config.node.department
    others = f"any other nodes that serve {department}"
    if not is_hosted(config):  # only its host has the ledger
        with suppress(Unavailable):
            nodes = read_stored_state(config, lambda view: list_serving_nodes(view, department))
            if nodes is None or len(nodes) <= 1:
                return
            others = f"the other nodes of {department}"
    click.echo(
        f"warning: {others} {consequence}. Copy {config.path(config.node.tokens)} to each node, "
        "with the same owner and mode.",
        err=True,
    )
