"""Options that take a local date or time, and the option `--time-zone`."""

from contextlib import suppress
from datetime import date, datetime, time, tzinfo
from typing import Any

import click

from cli.output import TimestampType
from common.time_zones import get_day_start_ms, parse_time_zone

Bound = int | datetime | date
"""Unix milliseconds, or a local time or day whose zone is not known yet."""


class BoundType(click.ParamType[Bound]):
    """Like `TimestampType`, but a time without an offset is left for `resolve_bound`."""

    name = "timestamp"

    def convert(self, value: Any, param: Any, ctx: Any) -> Bound:
        """Return Unix milliseconds, a naive time, or a date."""
        time_ms = TimestampType().convert(value, param, ctx)
        if value.isdigit() and len(value) > len("20261101"):
            return time_ms
        with suppress(ValueError):
            return date.fromisoformat(value)
        parsed = datetime.fromisoformat(value)
        return parsed if parsed.tzinfo is None else time_ms


def resolve_bound(bound: Bound, zone: tzinfo) -> int:
    """Return a bound in Unix milliseconds. A date stands for the first instant of that day.

    Raises:
        click.UsageError: The clocks skip or repeat this time of day.
    """
    if isinstance(bound, int):
        return bound
    if not isinstance(bound, datetime):
        return get_day_start_ms(bound, zone)
    local = bound.replace(tzinfo=zone)
    if bound.time() != time() and local.utcoffset() != local.replace(fold=1).utcoffset():
        raise click.UsageError(
            f"the clocks in {zone} skip or repeat {bound.isoformat()}. "
            f"Add an offset, as in {local.isoformat()}."
        )
    return round(local.timestamp() * 1_000)


def resolve_end(bound: Bound, zone: tzinfo) -> int:
    """Return an exclusive end in Unix milliseconds. A date is the last day, as in the console."""
    if isinstance(bound, int | datetime):
        return resolve_bound(bound, zone)
    last_second = datetime.combine(bound, time(23, 59, 59, fold=1), zone)
    return (int(last_second.timestamp()) + 1) * 1_000


def _parse_option(_ctx: click.Context, _param: click.Parameter, name: str | None) -> tzinfo | None:
    try:
        return None if name is None else parse_time_zone(name)
    except ValueError as error:
        raise click.BadParameter(str(error)) from None


time_zone_option = click.option(
    "--time-zone",
    "zone",
    metavar="ZONE",
    callback=_parse_option,
    help="Time zone of the period and of the times shown, such as Europe/Berlin or UTC+08:00. "
    "By default, that of the consortium's calendar, or UTC if it has none.",
)
