"""The options that select grants, for `grant list` and the commands that act on many grants."""

from collections.abc import Callable
from typing import Any, get_args

import click

from cli.client import Client
from cli.time_options import BoundType, resolve_bound, resolve_end
from common.click_options import add_options
from common.terms.grant_changes import Change

_DATE_FILTERS = {
    "ends_before": (resolve_bound, "Only grants that end before this day or time."),
    "ends_after": (resolve_end, "Only grants that end after this day or time."),
    "used_since": (resolve_bound, "Only grants with an exchange since this day or time."),
    "unused_since": (resolve_bound, "Only grants without one, including those never used."),
}

_OPTIONS = {
    "consumer": click.option("--consumer", help="Only grants with this consumer."),
    "provider": click.option("--provider", help="Only grants with this provider."),
    "dataset": click.option("--dataset", help="Only grants on the dataset with this name."),
    "application": click.option("--application", help="Only grants that name this application."),
    "status": click.option(
        "--status", help="requested, approved, suspended, refused, revoked or withdrawn."
    ),
    "ended": click.option(
        "--ended/--not-ended",
        default=None,
        help="Only grants that have ended, also by expiry, or not.",
    ),
    "awaiting": click.option(
        "--awaiting",
        help="Only grants awaiting action by this department; `me` for the node's own.",
    ),
    "change": click.option(
        "--change",
        type=click.Choice(get_args(Change)),
        help="Only grants whose pending version is of this kind.",
    ),
    **{
        name: click.option(f"--{name.replace('_', '-')}", type=BoundType(), help=text)
        for name, (_, text) in _DATE_FILTERS.items()
    },
}


def filter_options(*excluded: str) -> Callable[..., Any]:
    """Return a decorator that adds the filters, except those that the command sets itself."""
    options = [option for name, option in _OPTIONS.items() if name not in excluded]
    return lambda command: add_options(command, *options)


def list_grants(client: Client, filters: dict[str, Any]) -> list[dict[str, Any]]:
    """Return all grants that match the options of `filter_options`, the first to end first."""
    parameters = dict(filters)
    for name, (resolve, _) in _DATE_FILTERS.items():
        if (bound := parameters.pop(name, None)) is not None:
            parameters[f"{name}_ms"] = resolve(bound, client.zone)
    return sorted(client.pages("/v1/grants", **parameters), key=get_end_ms)


def get_end_ms(item: dict[str, Any]) -> int:
    """Return the time at which a grant of the API ends or ended."""
    return int(item.get("end_ms", item["valid_until_ms"]))
