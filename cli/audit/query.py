"""`concordat audit query` and `sql`: run named queries and SQL on the mirror."""

import signal
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta, tzinfo
from pathlib import Path
from typing import Any

import click

from audit.attribution import RECEIPTS_NOTE
from audit.mirror import Mirror
from audit.sql.database import Database, QueryError, QueryResult
from audit.sql.queries import NAMED_QUERIES, NamedQuery
from audit.sql.tables import SCHEMA
from cli.audit.mirror_options import describe_status, mirror_option, open_mirror, status_json
from cli.output import CommandError, Output, output_options
from cli.time_options import BoundType, resolve_bound, time_zone_option
from common.click_help import CommandWithLists
from common.id_prefix import normalize_id
from common.statistics.usage_stats import ALL_TIME
from common.time_zones import get_day_start_ms
from ledger.timestamps import format_rfc3339

PARAMETER_DEFAULTS = {"from_ms": ALL_TIME[0], "to_ms": ALL_TIME[1]}
"""Default parameter values of named queries."""

_QUERY_REMEDY = "Check the query and its parameters; `audit sql --help` lists tables and columns."


@contextmanager
def _interruptible(database: Database) -> Iterator[None]:
    """Cancel the running query on Ctrl-C and other signals.

    By default, DuckDB waits for its threads to finish.
    """
    interruptions: list[BaseException] = []

    def interrupt(number: int, _: object) -> None:
        interruptions.append(
            KeyboardInterrupt() if number == signal.SIGINT else SystemExit(128 + number)
        )
        database.interrupt()
        raise interruptions[0]

    signals = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
    handled_signals = [
        signal_number
        for signal_number in signals
        if signal.getsignal(signal_number) != signal.SIG_IGN
    ]
    previous_handlers = [
        (signal_number, signal.signal(signal_number, interrupt))
        for signal_number in handled_signals
    ]
    try:
        yield
    except RuntimeError:
        if interruptions:
            raise interruptions[0] from None
        raise
    finally:
        for signal_number, handler in previous_handlers:
            signal.signal(signal_number, handler)


@click.command(
    cls=CommandWithLists,
    lists={"Named queries": {name: query.description for name, query in NAMED_QUERIES.items()}},
)
@click.argument("name", type=click.Choice(tuple(NAMED_QUERIES)), metavar="NAME")
@click.option(
    "--dataset",
    help="Dataset as publisher/name, for field-readers. Optional for readers.",
)
@click.option("--field", help="Field or operation, for field-readers.")
@click.option("--grant", help="Grant id, for approvals, timeline and exchanges.")
@click.option("--department", help="Department short name, for activity.")
@click.option("--actor", help="Actor pseudonym, for official.")
@click.option(
    "--from",
    "from_ms",
    type=BoundType(),
    help="Start of the period: 2026-11-01, 2026-11-01T09:00, or Unix milliseconds.",
)
@click.option("--to", "to_ms", type=BoundType(), help="End of the period, exclusive.")
@click.option("--last-month", is_flag=True, help="Use the previous calendar month.")
@time_zone_option
@mirror_option
@output_options
def query(
    name: str,
    last_month: bool,
    zone: tzinfo | None,
    mirror_path: Path,
    output: Output,
    **options: Any,
) -> None:
    """Run the named query NAME on the mirror, offline.

    A name that does not exist in the ledger is an error, not an empty result. The ledger shows
    which fields were granted. To learn which were requested, run `audit openings` first.

    \b
    concordat audit query readers --dataset health/vaccinations --last-month
    concordat audit query approvals --grant $GRANT
    concordat audit query refused --from 2026-11-01 --to 2026-12-01 --format csv
    """
    named_query = NAMED_QUERIES[name]
    provided = {key: value for key, value in options.items() if value is not None}
    if last_month and (not named_query.has_period or provided.keys() & PARAMETER_DEFAULTS):
        raise click.UsageError("--last-month needs a query with a period, and no --from or --to")
    _check_options(name, named_query, provided)
    with open_mirror(mirror_path) as mirror:
        zone = zone or mirror.database.get_calendar_zone()
        if last_month:
            provided["from_ms"], provided["to_ms"] = previous_month(datetime.now(zone))
        period = {
            key: resolve_bound(provided[key], zone) for key in PARAMETER_DEFAULTS if key in provided
        }
        defaults = PARAMETER_DEFAULTS if named_query.has_period else {}
        parameters = resolve_names(mirror, defaults | provided | period)
        if named_query.has_period and parameters["from_ms"] >= parameters["to_ms"]:
            raise click.UsageError("this period is empty: --from has to be before --to")
        with _running_query(mirror):
            result = mirror.database.run_named_query(named_query, parameters, zone)
        notes = [
            _describe_period(period, zone, mirror.status.time_ms),
            mirror.database.describe_openings(parameters) if named_query.needs_openings else "",
            named_query.caveat,
            RECEIPTS_NOTE if named_query.reads_exchanges else "",
        ]
    print_result(output, mirror, named_query.description, result, notes, zone=zone)


def previous_month(now: datetime) -> tuple[int, int]:
    """Return the start and the exclusive end of the month before `now`, in Unix milliseconds."""
    zone, end = now.tzinfo or UTC, now.date().replace(day=1)
    start = (end - timedelta(days=1)).replace(day=1)
    return get_day_start_ms(start, zone), get_day_start_ms(end, zone)


def _check_options(name: str, named_query: NamedQuery, provided: Mapping[str, Any]) -> None:
    period = PARAMETER_DEFAULTS if named_query.has_period else ()
    accepted = (*named_query.parameters, *named_query.optional_parameters, *period)
    if unexpected := [key for key in provided if key not in accepted]:
        raise click.UsageError(
            f"{name} takes {_format_options(accepted)}, not {_format_options(unexpected)}"
        )
    if missing := [key for key in named_query.parameters if key not in provided]:
        raise click.UsageError(f"{name} needs {_format_options(missing)}")


def _format_options(names: Iterable[str]) -> str:
    return ", ".join(f"--{name.removesuffix('_ms')}" for name in names) or "nothing"


def _describe_period(period: Mapping[str, int], zone: tzinfo, verified_ms: int) -> str:
    if not period:
        return ""
    bounds = {key: format_rfc3339(time_ms, zone=zone) for key, time_ms in period.items()}
    start, end = bounds.get("from_ms", "the first block"), bounds.get("to_ms", "the last block")
    is_partial = max(period.values()) > verified_ms
    warning = " The mirror ends earlier; `concordat audit sync` updates it." if is_partial else ""
    return f"Period: {start} to {end} ({zone}).{warning}"


@click.command(
    cls=CommandWithLists,
    lists={
        f"Table {name}": {column: meaning for column, _, meaning in columns}
        for name, columns in SCHEMA.items()
    },
)
@click.argument("statement", metavar="QUERY")
@mirror_option
@output_options
def sql(statement: str, mirror_path: Path, output: Output) -> None:
    """Run the SQL QUERY (DuckDB dialect) on the mirror's tables, offline.

    QUERY is a single SELECT statement. It can read the tables below, but no files, and it cannot
    change the mirror. Columns whose names end in `_at_most` are rounded up, so their sums are not
    counts. To join the tables with other data, use `audit export`.

    \b
    concordat audit sql "SELECT consumer, sum(exchanges) FROM grants GROUP BY ALL"
    concordat audit sql "SELECT * FROM receipts" --format csv -o receipts.csv
    """
    with open_mirror(mirror_path) as mirror:
        mirror.database.restrict_file_access()
        with _running_query(mirror):
            result = mirror.database.query(statement)
        needs_openings = "requested_fields" in statement.lower()
        notes = [mirror.database.describe_openings({})] if needs_openings else []
    print_result(output, mirror, statement, result, notes)


def resolve_names(mirror: Mirror, parameters: Mapping[str, Any]) -> dict[str, Any]:
    """Return the parameters with a full grant id. Raises CommandError for an unknown name."""
    resolved = dict(parameters)
    if "grant" in resolved:
        resolved["grant"] = normalize_id(resolved["grant"])
    try:
        mirror.database.resolve_parameters(resolved)
    except QueryError as error:
        remedy = "Check the spelling, or update the mirror with `concordat audit sync`."
        raise CommandError(str(error), remedy) from None
    return resolved


@contextmanager
def _running_query(mirror: Mirror) -> Iterator[None]:
    try:
        with _interruptible(mirror.database):
            yield
    except QueryError as error:
        raise CommandError(str(error), _QUERY_REMEDY) from None


def print_result(
    output: Output,
    mirror: Mirror,
    title: str,
    result: QueryResult,
    notes: Sequence[str] = (),
    *,
    zone: tzinfo = UTC,
) -> None:
    """Print a result, its non-empty notes, and up to which block it is verified."""
    output.rows(
        title,
        result.columns,
        result.rows,
        notes=[*filter(None, notes), describe_status(mirror.status)],
        extra={"verified": status_json(mirror.status)},
        zone=zone,
    )
