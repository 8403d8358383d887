"""`concordat audit ask`, `sql` and `tables`: run named queries and SQL against a ledger."""

import csv
import math
import re
import signal
import sys
import tempfile
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import click

from audit.export import ExportError, export_ledger
from audit.proofs.build import Prover, Unprovable
from audit.proofs.completeness import build_completeness_proofs
from audit.reports.queries import (
    ALL_TIME,
    NAMED_QUERIES,
    Database,
    NamedQuery,
    QueryError,
    QueryResult,
)
from audit.reports.tables import SCHEMA, Tables, build_tables
from audit.sources.replayed_source import ReplayedSource
from audit.sources.spill_store import LevelDbScratchStore
from audit.verify.verifier import LedgerSource
from cli.audit.prove import GenesisOption, check_path_is_free, read_genesis, write_new_file
from cli.audit.target import open_target
from cli.audit.verify import verify_fully
from cli.client import target_options
from cli.output import (
    CommandError,
    TimestampType,
    console,
    emit_json,
    error_console,
    print_rounding_note,
    print_table,
)
from contracts.refusals import format_count, format_time
from ledger.genesis import GenesisFile

FORMATS = ("table", "json", "csv", "parquet")

FormatOption = click.option(
    "--as",
    "output_format",
    type=click.Choice(("table", "json", "csv")),
    default="table",
    show_default=True,
    help="Output format.",
)

FileFormatOption = click.option(
    "--as",
    "output_format",
    type=click.Choice(FORMATS),
    default="table",
    show_default=True,
    help="Output format; parquet requires --output.",
)

OutputOption = click.option(
    "-o",
    "--output",
    type=click.Path(path_type=Path, dir_okay=False),
    help="Parquet file to create; it must not exist.",
)

DUCKDB_LIMITS = {"memory_limit": "1GB"}
"""DuckDB resource limits. Beyond them, it spills to disk."""

DAYS_MAX = 36_500
"""Maximum number of days that the `expiring` query looks ahead."""

PARAMETER_DEFAULTS = {"days": 30, "from_ms": ALL_TIME[0], "to_ms": ALL_TIME[1]}
"""Default parameter values of named queries."""

_QUERY_REMEDY = "Check the query and its parameters; `audit sql --help` lists tables and columns."

REEXECUTED = "every leaf up to this height was re-executed; signatures were not verified"
"""Completeness statement for a result that has no proof."""


def read_tables(target: str, genesis_path: Path, token: str | None) -> Tables:
    """Load a ledger into tables, omitting the rows for individual exchanges."""
    genesis = read_genesis(genesis_path)
    with open_target(target, token, genesis) as source, LevelDbScratchStore() as scratch:
        return build_tables(source, genesis, exchanges=False, scratch=scratch)


@contextmanager
def _load_ledger(
    source: LedgerSource, genesis: GenesisFile, **options: Any
) -> Iterator["LoadedLedger"]:
    """Load all tables of a ledger into a temporary database."""
    with (
        tempfile.TemporaryDirectory(prefix="concordat-audit-") as directory,
        Database(path=Path(directory) / "tables.duckdb", limits=DUCKDB_LIMITS) as database,
        LevelDbScratchStore() as scratch,
        _interruptible(database),
    ):
        tables = build_tables(source, genesis, scratch=scratch, sink=database.insert, **options)
        database.set_time(tables.time_ms)
        yield LoadedLedger(tables, database)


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


def _format_epilog(title: str, entries: Mapping[str, str]) -> str:
    """Format a help epilog that lists names and their descriptions, one per line."""
    width = max(map(len, entries))
    return f"\b\n{title}:\n" + "\n".join(f"  {key:{width}}  {entries[key]}" for key in entries)


@click.command(
    epilog=_format_epilog(
        "Named queries", {name: query.description for name, query in NAMED_QUERIES.items()}
    )
)
@click.argument("query_name", type=click.Choice(tuple(NAMED_QUERIES)), metavar="QUERY_NAME")
@click.argument("target")
@click.option("--dataset", help="Dataset as publisher/name, for readers and field-readers.")
@click.option("--field", help="Field name, for field-readers.")
@click.option("--grant", help="Grant id, for timeline and exchanges.")
@click.option("--department", help="Department short name, for activity.")
@click.option("--actor", help="Actor pseudonym, for official.")
@click.option(
    "--days",
    type=click.IntRange(min=0, max=DAYS_MAX),
    help="Days to look ahead, for expiring. Default: 30.",
)
@click.option(
    "--from",
    "from_ms",
    type=TimestampType(),
    help="Start of the period in UTC: 2026-11-01, 2026-11-01T09:00, or Unix milliseconds.",
)
@click.option("--to", "to_ms", type=TimestampType(), help="End of the period in UTC, exclusive.")
@click.option(
    "--proof",
    type=click.Path(path_type=Path, file_okay=False),
    help="Write proofs that the result is complete to this directory.",
)
@GenesisOption
@FileFormatOption
@OutputOption
@target_options
def ask(
    query_name: str,
    target: str,
    proof: Path | None,
    genesis_path: Path,
    output_format: str,
    output: Path | None,
    token: str | None,
    **options: Any,
) -> None:
    """Run the named query QUERY_NAME against the ledger in TARGET.

    TARGET is a data directory or a copy of one, an export, or a running node's URL. Verify it
    first. Every result states its ledger, height and checkpoint, and how it was checked. A name
    that does not exist in the ledger is an error, not an empty result.

    Without --proof, the command replays the ledger and checks no signatures. With --proof, it first
    verifies the ledger in full, then writes files for `audit check` that prove that the result is
    complete. If the query has no shorter proof, it writes the whole ledger: run
    `audit verify DIRECTORY` and repeat the query there.

    In CSV output, values that a spreadsheet would run as a formula are prefixed with `'`.

    \b
    concordat audit ask readers node-a/data --genesis genesis.json \\
        --dataset health/vaccinations
    concordat audit ask expiring public --genesis genesis.json --days 14 \\
        --as csv
    concordat audit ask activity public --genesis genesis.json \\
        --department health --from 2026-11-01 --to 2026-12-01
    concordat audit ask readers public --genesis genesis.json \\
        --dataset health/vaccinations --as parquet -o readers.parquet
    concordat audit ask readers node-a/data --genesis genesis.json \\
        --dataset health/vaccinations --proof readers-proof
    """
    named_query = NAMED_QUERIES[query_name]
    parameters = _resolve_parameters(query_name, named_query, options)
    _check_output(output_format, output)
    genesis = read_genesis(genesis_path)
    with open_target(target, token, genesis) as source:
        height = None if proof is None else _verify_for_proof(genesis, source, proof, target)
        with _load_ledger(source, genesis, height_max=height) as ledger:
            _check_names_exist(ledger, parameters)
            completeness, warning = REEXECUTED, named_query.missing_items_warning(ledger.tables)
            if proof is not None:
                completeness = f"complete by full verification up to height {height}"
                if named_query.is_provable:
                    count = _write_proofs(query_name, parameters, genesis, source, ledger, proof)
                    proof_note = f"complete by list proofs, {count} files in {proof}"
                    completeness = f"{proof_note}; {completeness}"
                else:
                    _write_export(genesis, source, proof)
                    completeness += (
                        f", which is enclosed in {proof}: there is no shorter proof of it"
                    )
            completeness = "\n".join(filter(None, (completeness, warning, named_query.caveat)))
            _run_query(
                named_query.description,
                named_query.sql,
                parameters,
                ledger,
                output_format,
                output,
                completeness,
            )


@dataclass(frozen=True, slots=True)
class LoadedLedger:
    """A ledger's tables and the database that holds their rows."""

    tables: Tables
    database: Database


def _resolve_parameters(
    name: str, named_query: NamedQuery, options: Mapping[str, Any]
) -> dict[str, Any]:
    """Validate a named query's parameters and apply the defaults. Omitted options are None."""
    accepted = (*named_query.parameters, *(("from_ms", "to_ms") if named_query.has_period else ()))
    provided = {key: value for key, value in options.items() if value is not None}
    if unexpected := [key for key in provided if key not in accepted]:
        raise click.UsageError(
            f"{name} takes {_format_options(accepted)}, not {_format_options(unexpected)}"
        )
    parameters = {
        key: value for key, value in (PARAMETER_DEFAULTS | provided).items() if key in accepted
    }
    if missing := [key for key in accepted if key not in parameters]:
        raise click.UsageError(f"{name} needs {_format_options(missing)}")
    if named_query.has_period and parameters["from_ms"] >= parameters["to_ms"]:
        raise click.UsageError("this period is empty: --from has to be before --to")
    return parameters


def _format_options(names: Iterable[str]) -> str:
    return ", ".join(f"--{name.removesuffix('_ms')}" for name in names) or "nothing"


def _verify_for_proof(
    genesis: GenesisFile, source: LedgerSource, directory: Path, target: str
) -> int:
    """Verify a ledger in full and return the height of its newest certificate."""
    check_path_is_free(directory)
    return verify_fully(genesis, source, target).height


def _write_proofs(
    query_name: str,
    parameters: Mapping[str, str | int],
    genesis: GenesisFile,
    source: LedgerSource,
    ledger: LoadedLedger,
    directory: Path,
) -> int:
    """Write the completeness proofs for a query result and return the number of files."""
    store = source if source.is_full_store else ReplayedSource(genesis, source)

    def run_query(query: str, values: Mapping[str, str | int]) -> list[tuple[Any, ...]]:
        return ledger.database.query(query, values).rows

    try:
        prover = Prover(genesis, store)
        files = dict(build_completeness_proofs(query_name, prover, genesis, run_query, parameters))
    except Unprovable as error:
        raise CommandError(str(error), error.remedy) from None
    directory.mkdir(parents=True)
    for name, data in files.items():
        write_new_file(directory / name, data)
    return len(files)


def _write_export(genesis: GenesisFile, source: LedgerSource, directory: Path) -> None:
    """Write the whole ledger as an export, so that others can repeat the query."""
    try:
        for name, data in export_ledger(source, genesis):
            path = directory / name
            path.parent.mkdir(parents=True, exist_ok=True)
            write_new_file(path, data)
    except ExportError as error:
        raise CommandError(str(error), error.remedy) from None


@click.command(
    epilog="\n\n".join(
        _format_epilog(f"Table {name}", {column: meaning for column, _, meaning in columns})
        for name, columns in SCHEMA.items()
    )
)
@click.argument("query")
@click.argument("target")
@GenesisOption
@FileFormatOption
@OutputOption
@target_options
def sql(
    query: str,
    target: str,
    genesis_path: Path,
    output_format: str,
    output: Path | None,
    token: str | None,
) -> None:
    """Run the SQL QUERY (DuckDB dialect) against the tables of the ledger in TARGET.

    See `audit ask` for TARGET. QUERY is a single statement. It can read the tables below, but no
    files. To join them with other data, export them with `audit tables`.

    \b
    concordat audit sql "SELECT consumer, sum(exchanges) FROM grants GROUP BY ALL" \\
        node-a/data --genesis genesis.json
    concordat audit sql "SELECT * FROM receipts" node-a/data \\
        --genesis genesis.json --as parquet -o receipts.parquet
    """
    _check_output(output_format, output)
    genesis = read_genesis(genesis_path)
    with open_target(target, token, genesis) as source, _load_ledger(source, genesis) as ledger:
        completeness = "\n".join(filter(None, (REEXECUTED, ledger.tables.missing_items_warning())))
        _run_query(query, query, {}, ledger, output_format, output, completeness)


@click.command(name="tables")
@click.argument("target")
@GenesisOption
@click.option(
    "-o",
    "--output",
    required=True,
    type=click.Path(path_type=Path, file_okay=False),
    help="Directory to create; it must not exist.",
)
@target_options
def tables_command(
    target: str,
    genesis_path: Path,
    output: Path,
    token: str | None,
) -> None:
    """Export each table of the ledger in TARGET as a Parquet file.

    See `audit ask` for TARGET.

    \b
    concordat audit tables node-a/data --genesis genesis.json -o tables
    """
    check_path_is_free(output)
    genesis = read_genesis(genesis_path)
    with open_target(target, token, genesis) as source, _load_ledger(source, genesis) as ledger:
        ledger.database.save_tables(output)
        counts = ", ".join(
            f"{ledger.database.query(f'FROM {name} SELECT count(*)').rows[0][0]} {name}"
            for name in SCHEMA
        )
        summary = f"{output}: {counts}, as of height {ledger.tables.height}"
        console.print(
            "\n".join(filter(None, (summary, ledger.tables.missing_items_warning()))), markup=False
        )


def result_metadata(tables: Tables) -> dict[str, Any]:
    """Return the metadata of every result: ledger, height, checkpoint and missing items."""
    return {
        "ledger_id": tables.ledger_id.hex(),
        "height": tables.height,
        "tree_size": tables.tree_size,
        "root": tables.root.hex(),
        "time_ms": tables.time_ms,
        "incomplete_records": tables.incomplete_records,
    }


def _check_output(output_format: str, output: Path | None) -> None:
    if (output_format == "parquet") != (output is not None):
        raise click.UsageError("--as parquet and --output must be used together")
    if output is not None:
        check_path_is_free(output)


def _check_names_exist(ledger: LoadedLedger, parameters: dict[str, str | int]) -> None:
    try:
        ledger.database.resolve_parameters(parameters)
    except QueryError as error:
        raise CommandError(str(error), _QUERY_REMEDY) from None


def _run_query(
    title: str,
    query: str,
    parameters: Mapping[str, str | int],
    ledger: LoadedLedger,
    output_format: str,
    output: Path | None,
    completeness: str,
) -> None:
    tables, database = ledger.tables, ledger.database
    database.restrict_file_access(output)
    try:
        if output is None:
            print_result(
                title, tables, database.query(query, parameters), output_format, completeness
            )
            return
        metadata = {"query": title, "complete": completeness, **result_metadata(tables)}
        database.save_result(
            query,
            output,
            parameters=parameters,
            metadata={name: str(value) for name, value in metadata.items()},
        )
    except QueryError as error:
        raise CommandError(str(error), _QUERY_REMEDY) from None
    console.print(f"{output}: as of height {tables.height}; {completeness}", markup=False)


def print_result(
    title: str,
    tables: Tables,
    result: QueryResult,
    output_format: str,
    completeness: str = REEXECUTED,
) -> None:
    """Print a query result with its ledger, height and checkpoint.

    Args:
        output_format: Output format, one of the choices of `FormatOption`.
        completeness: Why the result is complete. For CSV, it is printed to standard error.
    """
    metadata = result_metadata(tables)
    if output_format == "json":
        rows = [
            {
                column: _to_json_value(value)
                for column, value in zip(result.columns, row, strict=True)
            }
            for row in result.rows
        ]
        emit_json({"query": title, **metadata, "complete": completeness, "rows": rows})
        return
    summary = (
        f"{format_count(len(result.rows), 'row')}; ledger {metadata['ledger_id']}, "
        f"height {tables.height}, {format_time(tables.time_ms)}, {tables.tree_size} leaves, "
        f"root {metadata['root']}\n{completeness}"
    )
    if output_format == "csv":
        writer = csv.writer(sys.stdout)
        for row in (result.columns, *result.rows):
            writer.writerow([_escape_formula(value) for value in row])
        error_console.print(summary, markup=False)
        return
    print_table(
        title,
        [column.removesuffix("_ms") for column in result.columns],
        [
            [_format_cell(*cell) for cell in zip(result.columns, row, strict=True)]
            for row in result.rows
        ],
    )
    print_rounding_note(result.columns)
    console.print(summary, markup=False)


def _to_json_value(value: Any) -> Any:
    """Convert an SQL value to JSON. Non-finite floats become strings."""
    if isinstance(value, dict):
        return {str(key): _to_json_value(part) for key, part in value.items()}
    if isinstance(value, list | tuple):
        return [_to_json_value(part) for part in value]
    if isinstance(value, float):
        return value if math.isfinite(value) else str(value)
    return value


def _escape_formula(value: Any) -> Any:
    """Prevent CSV injection by prefixing formula-like strings with an apostrophe."""
    if isinstance(value, str) and value.startswith(("=", "+", "-", "@", "\t", "\r")):
        return f"'{value}"
    return value


def _format_cell(column: str, value: Any) -> Any:
    """Format timestamps in UTC and abbreviate ids. JSON, CSV and Parquet keep the raw values."""
    if column.endswith("_ms") and isinstance(value, int):
        return format_time(value).removesuffix(" UTC")
    if isinstance(value, str) and re.fullmatch(r"[0-9a-f]{64}", value):
        return f"{value[:16]}…"
    return value
