"""`token`: add, list, rotate and revoke bearer tokens."""

import time
from contextlib import suppress
from pathlib import Path
from shlex import quote
from typing import Any

import click

from common.click_help import SectionedGroup
from common.paths import path_exists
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
from node.system.trusted_time import system_time_ms
from node.web.tokens import TokenStore

TOKEN_DAYS = 90
"""The default validity period of a token."""

OVERLAP_HOURS, OVERLAP_HOURS_MAX = 24, 7 * 24
"""How long a rotated token keeps working, by default and at most."""

RECORD_WAIT_S, STOPPED_WAIT_S = 20.0, 3.0
"""How long to wait for a running node's certified record, and for a node that may be starting."""

POLL_INTERVAL_S = 0.1

_days_option = click.option(
    "--days",
    type=click.IntRange(1, 3650),
    default=TOKEN_DAYS,
    show_default=True,
    help="Validity period, in days.",
)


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
@_days_option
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
    _check_public_names(config, f"{name}, {application}")
    expires_at_ms = _compute_expiry_ms(config, days)
    tokens = TokenStore(config.path(config.node.tokens))
    secret = tokens.add(
        name=name,
        role=role,
        expires_at_ms=expires_at_ms,
        datasets=datasets,
        application=application,
    )
    report(secret, token=secret, name=name, role=role, expires=format_rfc3339(expires_at_ms))
    _warn_about_other_nodes(config)


@token.command("rotate")
@config_option
@click.argument("name")
@_days_option
@click.option(
    "--overlap-hours",
    type=click.IntRange(0, OVERLAP_HOURS_MAX),
    default=OVERLAP_HOURS,
    show_default=True,
    help="How long the old token keeps working, unless it expires first. Use 0 if it has leaked.",
)
@handle_errors
def token_rotate(config_path: Path, name: str, days: int, overlap_hours: int) -> None:
    """Replace the token NAME, and print the new one.

    It may have expired already. The new token has the same name, role, application and datasets, so
    all grants stay usable. The old one ends at all nodes of the department, as with `revoke`.

    \b
    concordat-node token rotate housing-app
    """
    config = load_config_as_owner(config_path)
    expires_at_ms = _compute_expiry_ms(config, days)
    tokens = TokenStore(config.path(config.node.tokens))
    secret = tokens.rotate(name, expires_at_ms=expires_at_ms, overlap_ms=overlap_hours * 3_600_000)
    if secret is None:
        raise _unknown_token(name)
    report(secret, token=secret, name=name, expires=format_rfc3339(expires_at_ms))
    replaced = [x for x in tokens.all(include_replaced=True) if x.name == name and x.is_replaced]
    until_ms = max((each.expires_at_ms for each in replaced), default=None)
    report(old_token_expires=until_ms and format_rfc3339(until_ms))
    zone = config.console.zone
    overlap = (
        "no longer works" if until_ms is None else f"works until {format_time(until_ms, zone)}"
    )
    click.echo(f"The new token expires on {format_time(expires_at_ms, zone)}.", err=True)
    click.echo(f"The old token {overlap}.", err=True)
    _warn_about_other_nodes(config)
    _wait_until_recorded(config, tokens, name, "rotation")


@token.command("list")
@config_option
@handle_errors
def token_list(config_path: Path) -> None:
    """List the tokens. Their secrets are not stored and cannot be shown."""
    from common.terminal import print_table

    config = load_config_as_owner(config_path)
    entries = TokenStore(config.path(config.node.tokens)).all(include_replaced=True)
    if is_json():
        items = [
            {
                "name": entry.name,
                "role": entry.role,
                "expires": format_rfc3339(entry.expires_at_ms),
                "datasets": list(entry.datasets),
                "application": entry.application,
                "replaced": entry.is_replaced,
            }
            for entry in entries
        ]
        flush_result(items)
        return
    rows = [
        (
            f"{entry.name} (replaced)" if entry.is_replaced else entry.name,
            entry.role,
            format_time(entry.expires_at_ms, config.console.zone),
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
    """Revoke the token NAME at all nodes of the department.

    If it was rotated, this revokes both the old and the new token. The command fails unless the
    revocation is certified on the ledger. It then still applies at this node, which records it as
    soon as it can.
    """
    config = load_config_as_owner(config_path)
    tokens = TokenStore(config.path(config.node.tokens))
    if not tokens.revoke(name) and not tokens.endings.find(name):
        raise _unknown_token(name)
    report(revoked=name)
    _wait_until_recorded(config, tokens, name, "revocation")


def _wait_until_recorded(config: Config, tokens: TokenStore, name: str, action: str) -> None:
    """Wait until the node notes that a name's endings are certified. Raises Unavailable."""
    from node.replication.storage.leveldb import is_locked  # slow to import

    # Unlike the ledger, the vault is in the department's own directory even if it is hosted.
    vault = config.path(config.node.spool) / "vault"
    if not path_exists(vault):
        click.echo(f"The node will record the {action} when it is first started.", err=True)
        return
    endings, started_s = tokens.endings.find(name), time.monotonic()
    while tokens.list_endings() and not endings <= tokens.endings.stored.progress.recorded:
        is_running = is_locked(vault)
        if time.monotonic() - started_s > (RECORD_WAIT_S if is_running else STOPPED_WAIT_S):
            cause = "the ledger has not certified it" if is_running else "the node is not running"
            step = "Run `concordat-node doctor`." if is_running else "Start the node."
            raise Unavailable(
                f"the {action} applies at this node, but {cause}. Other nodes, or a restored one, "
                "may still accept the old token",
                remedy=f"{step} It records the {action} as soon as it can. If the token has leaked "
                f"and you have other nodes, run `concordat-node token revoke {quote(name)}` there.",
            )
        time.sleep(POLL_INTERVAL_S)
    click.echo(f"The {action} is on the ledger, from which any other nodes apply it.", err=True)


def _unknown_token(name: str) -> ConfigInvalid:
    return ConfigInvalid(
        f"there is no token named {name}",
        remedy="List the tokens with `concordat-node token list`. For a hosted department's token, "
        "pass that department's node.toml with --config.",
    )


def _compute_expiry_ms(config: Config, days: int) -> int:
    reading = read_saved_clock(config)
    if reading is not None and reading.is_on_hold:
        click.echo(
            f"warning: {describe_hold(reading)}. If the clock is wrong, so is this token's expiry: "
            "rotate the token with --overlap-hours 0 once the clock is corrected.",
            err=True,
        )
    return system_time_ms() + days * DAY_MS


def _check_public_names(config: Config, names: str) -> None:
    """Raise ConfigInvalid for a resident number. Without a ledger here, the node masks it."""
    from common.typed_numbers import find_numbers
    from contracts.resident_number import get_patterns
    from node.admin.offline_state import read_stored_state

    with suppress(Unavailable):
        if find_numbers(read_stored_state(config, get_patterns) or (), names):
            raise ConfigInvalid(
                "the name of the token or its application looks like a resident number",
                remedy="All members can read these names. Name it after an office or a program.",
            )


def _warn_about_other_nodes(config: Config) -> None:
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
        f"warning: {others} do not accept this token yet. Copy {config.path(config.node.tokens)} "
        "to each node, with the same owner and mode.",
        err=True,
    )
