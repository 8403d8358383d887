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
from audit.sources.replayed import ReplayedSource
from audit.sources.spill_store import LevelDbScratchStore
from audit.verify.verifier import LedgerSource
from cli.audit.prove import GenesisOption, read_genesis, write_new_file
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
from contracts.refusals import format_time
from ledger.genesis import GenesisFile

FORMATS = ("table", "json", "csv", "parquet")

FormatOption = click.option(
    "--as",
    "form",
    type=click.Choice(("table", "json", "csv")),
    default="table",
    show_default=True,
    help="Output format.",
)

FileFormatOption = click.option(
    "--as",
    "form",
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

LIMITS = {"memory_limit": "1GB"}
"""DuckDB resource limits. Beyond them, it spills to disk."""

DAYS_MAX = 36_500
"""Maximum number of days that the `expiring` query looks ahead."""

DEFAULTS = {"days": 30, "from_ms": ALL_TIME[0], "to_ms": ALL_TIME[1]}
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
        tempfile.TemporaryDirectory(prefix="concordat-audit-") as folder,
        Database(path=Path(folder) / "tables.duckdb", limits=LIMITS) as database,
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
    ends: list[BaseException] = []

    def interrupt(number: int, _: object) -> None:
        ends.append(KeyboardInterrupt() if number == signal.SIGINT else SystemExit(128 + number))
        database.interrupt()
        raise ends[0]

    numbers = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
    heard = [each for each in numbers if signal.getsignal(each) != signal.SIG_IGN]
    previous = [(each, signal.signal(each, interrupt)) for each in heard]
    try:
        yield
    except RuntimeError:
        if ends:
            raise ends[0] from None
        raise
    finally:
        for each, handler in previous:
            signal.signal(each, handler)


def _format_epilog(title: str, entries: Mapping[str, str]) -> str:
    """Format a help epilog that lists names and their descriptions, one per line."""
    width = max(map(len, entries))
    return f"\b\n{title}:\n" + "\n".join(f"  {key:{width}}  {entries[key]}" for key in entries)


@click.command(
    epilog=_format_epilog(
        "Named queries", {name: each.description for name, each in NAMED_QUERIES.items()}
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
    form: str,
    output: Path | None,
    token: str | None,
    **given: Any,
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
    asked = NAMED_QUERIES[query_name]
    parameters = _resolve_parameters(query_name, asked, given)
    _check_output(form, output)
    genesis = read_genesis(genesis_path)
    with open_target(target, token, genesis) as source:
        height = None if proof is None else _verify_for_proof(genesis, source, proof, target)
        with _load_ledger(source, genesis, height_max=height) as found:
            _check_names_exist(found, parameters)
            complete, lack = REEXECUTED, asked.missing_items_warning(found.tables)
            if proof is not None:
                complete = f"complete by full verification up to height {height}"
                if asked.is_provable:
                    count = _write_proofs(query_name, parameters, genesis, source, found, proof)
                    words = f"complete by list proofs, {count} files in {proof}"
                    complete = f"{words}; {complete}"
                else:
                    _write_export(genesis, source, proof)
                    complete += f", which is enclosed in {proof}: there is no shorter proof of it"
            complete = "\n".join(filter(None, (complete, lack, asked.caveat)))
            _run_query(asked.description, asked.sql, parameters, found, form, output, complete)


@dataclass(frozen=True, slots=True)
class LoadedLedger:
    """A ledger's tables and the database that holds their rows."""

    tables: Tables
    database: Database


def _resolve_parameters(name: str, asked: NamedQuery, given: Mapping[str, Any]) -> dict[str, Any]:
    """Validate a named query's parameters and apply the defaults. Omitted options are None."""
    takes = (*asked.parameters, *(("from_ms", "to_ms") if asked.has_period else ()))
    chosen = {each: value for each, value in given.items() if value is not None}
    if others := [each for each in chosen if each not in takes]:
        raise click.UsageError(
            f"{name} takes {_format_options(takes)}, not {_format_options(others)}"
        )
    parameters = {each: value for each, value in (DEFAULTS | chosen).items() if each in takes}
    if missing := [each for each in takes if each not in parameters]:
        raise click.UsageError(f"{name} needs {_format_options(missing)}")
    if asked.has_period and parameters["from_ms"] >= parameters["to_ms"]:
        raise click.UsageError("this period is empty: --from has to be before --to")
    return parameters


def _format_options(names: Iterable[str]) -> str:
    return ", ".join(f"--{name.removesuffix('_ms')}" for name in names) or "nothing"


def _verify_for_proof(genesis: GenesisFile, source: LedgerSource, folder: Path, target: str) -> int:
    """Verify a ledger in full and return the height of its newest certificate."""
    if folder.exists():
        raise CommandError(
            f"{folder} already exists", "Choose another name; nothing is overwritten."
        )
    return verify_fully(genesis, source, target).height


def _write_proofs(
    query_name: str,
    parameters: Mapping[str, str | int],
    genesis: GenesisFile,
    source: LedgerSource,
    found: LoadedLedger,
    folder: Path,
) -> int:
    """Write the completeness proofs for a query result and return the number of files."""
    ready = source if source.is_full_store else ReplayedSource(genesis, source)

    def told(query: str, given: Mapping[str, str | int]) -> list[tuple[Any, ...]]:
        return found.database.query(query, given).rows

    try:
        prover = Prover(genesis, ready)
        files = dict(build_completeness_proofs(query_name, prover, genesis, told, parameters))
    except Unprovable as error:
        raise CommandError(str(error), error.remedy) from None
    folder.mkdir(parents=True)
    for name, data in files.items():
        write_new_file(folder / name, data)
    return len(files)


def _write_export(genesis: GenesisFile, source: LedgerSource, folder: Path) -> None:
    """Write the whole ledger as an export, so that others can repeat the query."""
    try:
        for name, data in export_ledger(source, genesis):
            path = folder / name
            path.parent.mkdir(parents=True, exist_ok=True)
            write_new_file(path, data)
    except ExportError as error:
        raise CommandError(str(error), error.remedy) from None


@click.command(
    epilog="\n\n".join(
        _format_epilog(f"Table {name}", {column: what for column, _, what in columns})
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
    form: str,
    output: Path | None,
    token: str | None,
) -> None:
    """Run the SQL QUERY (DuckDB dialect) against the tables of the ledger in TARGET.

    See `audit ask` for TARGET. QUERY is a single statement. It can read the tables below, but no
    files. To join them with other data, export them with `audit tables`.

    \b
    concordat audit sql "SELECT consumer, sum(rows) FROM grants GROUP BY ALL" \\
        node-a/data --genesis genesis.json
    concordat audit sql "SELECT * FROM receipts" node-a/data \\
        --genesis genesis.json --as parquet -o receipts.parquet
    """
    _check_output(form, output)
    genesis = read_genesis(genesis_path)
    with open_target(target, token, genesis) as source, _load_ledger(source, genesis) as found:
        complete = "\n".join(filter(None, (REEXECUTED, found.tables.missing_items_warning())))
        _run_query(query, query, {}, found, form, output, complete)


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
    if output.exists():
        raise CommandError(
            f"{output} already exists", "Choose another name; nothing is overwritten."
        )
    genesis = read_genesis(genesis_path)
    with open_target(target, token, genesis) as source, _load_ledger(source, genesis) as found:
        found.database.save_tables(output)
        counts = ", ".join(
            f"{found.database.query(f'FROM {name} SELECT count(*)').rows[0][0]} {name}"
            for name in SCHEMA
        )
        words = f"{output}: {counts}, as of height {found.tables.height}"
        console.print(
            "\n".join(filter(None, (words, found.tables.missing_items_warning()))), markup=False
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


def _check_output(form: str, output: Path | None) -> None:
    if (form == "parquet") != (output is not None):
        raise click.UsageError("--as parquet and --output must be used together")
    if output is not None and output.exists():
        raise CommandError(
            f"{output} already exists", "Choose another name; nothing is overwritten."
        )


def _check_names_exist(found: LoadedLedger, parameters: dict[str, str | int]) -> None:
    try:
        found.database.resolve_parameters(parameters)
    except QueryError as error:
        raise CommandError(str(error), _QUERY_REMEDY) from None


def _run_query(
    title: str,
    query: str,
    parameters: Mapping[str, str | int],
    found: LoadedLedger,
    form: str,
    output: Path | None,
    complete: str,
) -> None:
    tables, database = found.tables, found.database
    database.restrict_file_access(output)
    try:
        if output is None:
            print_result(title, tables, database.query(query, parameters), form, complete)
            return
        said = {"query": title, "complete": complete, **result_metadata(tables)}
        database.save_result(
            query,
            output,
            parameters=parameters,
            metadata={name: str(value) for name, value in said.items()},
        )
    except QueryError as error:
        raise CommandError(str(error), _QUERY_REMEDY) from None
    console.print(f"{output}: as of height {tables.height}; {complete}", markup=False)


def print_result(
    title: str, tables: Tables, answer: QueryResult, form: str, complete: str = REEXECUTED
) -> None:
    """Print a query result with its ledger, height and checkpoint.

    Args:
        form: Output format, one of the choices of `FormatOption`.
        complete: Why the result is complete. For CSV, it is printed to standard error.
    """
    of = result_metadata(tables)
    if form == "json":
        rows = [
            {
                column: _to_json_value(value)
                for column, value in zip(answer.columns, row, strict=True)
            }
            for row in answer.rows
        ]
        emit_json({"query": title, **of, "complete": complete, "rows": rows})
        return
    words = (
        f"{len(answer.rows)} rows; ledger {of['ledger_id']}, height {tables.height}, "
        f"{format_time(tables.time_ms)}, {tables.tree_size} leaves, root {of['root']}\n{complete}"
    )
    if form == "csv":
        writer = csv.writer(sys.stdout)
        for row in (answer.columns, *answer.rows):
            writer.writerow([_escape_formula(value) for value in row])
        error_console.print(words, markup=False)
        return
    print_table(
        title,
        [column.removesuffix("_ms") for column in answer.columns],
        [
            [_format_cell(*cell) for cell in zip(answer.columns, row, strict=True)]
            for row in answer.rows
        ],
    )
    print_rounding_note(answer.columns)
    console.print(words, markup=False)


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
