"""The --context option. It imports only click, because the entry point needs it."""

from typing import Any

import click


def remember_option(ctx: click.Context, option: click.Parameter, value: Any) -> None:
    """Keep an option's value in `ctx.meta`, for code that all commands share."""
    if value is not None:
        ctx.meta[option.name] = value


ContextOption = click.option(
    "--context",
    metavar="NAME",
    is_eager=True,
    expose_value=False,
    callback=remember_option,
    help="Use this context, saved by `concordat login`.",
)
