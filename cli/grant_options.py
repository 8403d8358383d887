"""The options for a grant's terms, which requests, emergencies and amendments share."""

import re
from collections.abc import Callable
from datetime import tzinfo
from typing import Any

import click
import msgspec

from cli.grant_text import HOUR_MS
from cli.time_options import BoundType, resolve_end
from common.click_options import add_options
from contracts.access_modes import TABLE_MODES
from contracts.calendars import DAY_MS
from contracts.limits import MINUTES_PER_DAY
from contracts.row_filters import InvalidRowFilter, parse_row_condition

_QUOTAS = {
    "exchanges_max": "exchanges",
    "rows_max": "rows",
    "size_bytes_max": "bytes",
    "subjects_max": "data subjects per retention period (a quarter)",
}


def _parse_where(
    _context: click.Context, _option: click.Parameter, texts: tuple[str, ...]
) -> list[dict[str, Any]]:
    try:
        return [msgspec.structs.asdict(parse_row_condition(text)) for text in texts]
    except InvalidRowFilter as error:
        raise click.BadParameter(str(error)) from None


def where_option(
    summary: str, flag: str = "--where", name: str = "row_filter"
) -> Callable[..., Any]:
    """Return an option that takes conditions of a row filter."""
    return click.option(
        flag,
        name,
        multiple=True,
        metavar="CONDITION",
        callback=_parse_where,
        help=f"{summary}, such as district=Hill, 'age>=18', protected=null or "
        "'district in (Hill, Lake)'; repeatable, and all must match.",
    )


def mode_option(help_text: str) -> Callable[..., Any]:
    """Return the option that takes access modes."""
    modes = click.Choice(TABLE_MODES)
    return click.option("--mode", "modes", multiple=True, type=modes, help=help_text)


def term_options(
    command: Callable[..., None], *, days: int | None = None, unlimited: str = "0 for no limit"
) -> Callable[..., None]:
    """Add an option for each term that an amendment can change.

    Args:
        days: The default validity period of a new grant. None for an amendment, which keeps the
            terms whose options are not given.
        unlimited: Help text that explains an exchange limit of 0.
    """
    is_new = days is not None

    def add_default(text: str, default: str) -> str:
        return f"{text} Default: {default}." if is_new else text

    def limit(name: str, noun: str) -> Callable[..., Any]:
        zero = unlimited if name == "exchanges_max" else "0 for no limit"
        flag, text = f"--{name.replace('_', '-')}", f"Maximum number of {noun}; {zero}."
        return click.option(flag, type=click.IntRange(0), help=text)

    return add_options(
        command,
        click.option(
            "--field",
            "fields",
            multiple=True,
            required=is_new,
            help="Field, or operation of a service; repeatable.",
        ),
        mode_option(
            add_default(
                "Access mode of a table; repeatable. A lookup names its data subjects, a search "
                "has other conditions, and an export has none.",
                "lookup for personal data, otherwise all",
            )
        ),
        where_option("Request only the rows that match a condition"),
        click.option("--description", help="The purpose in free text, which names the grant."),
        click.option("--legal-reference", help="The law and its section."),
        click.option(
            "--application",
            "applications",
            multiple=True,
            help=add_default(
                "An application that may use the grant; repeatable.",
                "none, so that only stewards can",
            ),
        ),
        click.option("--no-applications", is_flag=True, help="Let only stewards use the grant."),
        click.option(
            "--days",
            type=click.IntRange(0, 3650),
            default=days,
            show_default=is_new,
            help="How long the grant is valid, from now.",
        ),
        click.option("--hours", type=click.IntRange(0, 23), help="Added to --days."),
        click.option(
            "--until",
            type=BoundType(),
            help="The last day in the node's time zone, such as 2027-06-30, or a time.",
        ),
        *(limit(name, noun) for name, noun in _QUOTAS.items()),
        limit("per_day", "exchanges per day, as the rate limit"),
        click.option(
            "--permitted-hours",
            help="The time of day with its UTC offset, such as 08:00-17:30+01:00, or `any`.",
        ),
        click.option("--onward/--no-onward", default=None, help="Allow onward sharing, or not."),
    )


def build_period(options: dict[str, Any], zone: tzinfo) -> dict[str, int]:
    """Return the member of a request that --days, --hours or --until gives, if any.

    Raises:
        click.UsageError: They contradict each other.
    """
    days, hours, until = options["days"], options["hours"], options["until"]
    if until is not None:
        source = click.get_current_context().get_parameter_source("days")
        if hours is not None or source is not click.ParameterSource.DEFAULT:
            raise click.UsageError("--until cannot be combined with --days or --hours")
        return {"valid_until_ms": resolve_end(until, zone)}
    if days is None and hours is None:
        return {}
    return {"valid_for_ms": (days or 0) * DAY_MS + (hours or 0) * HOUR_MS}


def build_limits(options: dict[str, Any]) -> dict[str, Any]:
    """Return the limits whose options are given. 0 or None stands for no limit."""
    limits = {name: options[name] for name in _QUOTAS if options[name] is not None}
    if (per_day := options["per_day"]) is not None:
        limits["rate"] = {"exchanges": per_day, "window_ms": DAY_MS} if per_day else None
    if (hours := options["permitted_hours"]) is not None:
        limits["hours"] = None if hours == "any" else _parse_hours(hours)
    return limits


def _parse_hours(text: str) -> dict[str, Any]:
    match = re.fullmatch(r"(\d\d):([0-5]\d)-(\d\d):([0-5]\d)([+-]\d\d:\d\d)", text)
    if match is None:
        raise click.UsageError("--permitted-hours: write them like 08:00-17:30+01:00, or `any`")
    return {
        "from_minute": int(match[1]) * 60 + int(match[2]),
        "until_minute": int(match[3]) * 60 + int(match[4]) or MINUTES_PER_DAY,
        "utc_offset": match[5],
    }
