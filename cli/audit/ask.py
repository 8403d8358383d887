"""`concordat audit ask`, `sql` and `tables`: questions about a ledger."""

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

from audit.export import Unexportable, exported
from audit.proofs.build import Prover, Unprovable
from audit.proofs.completeness import build_completeness_proofs
from audit.reports.queries import ALWAYS, QUESTIONS, AnswerTable, Database, NamedQuery, QueryError
from audit.reports.tables import SCHEMA, Tables, make_tables
from audit.sources.replayed import ReplayedSource
from audit.sources.spill_store import LevelDbScratchStore
from audit.verify.verifier import LedgerSource
from cli.audit.open_ledger import opened
from cli.audit.prove import GenesisOption, read_genesis, write_new
from cli.audit.verify import newest_certified
from cli.client import target_options
from cli.output import Failure, MomentType, console, emit_json, errors, explain_counts, table
from contracts.refusals import format_time
from ledger.genesis import GenesisFile

FORMS = ("table", "json", "csv", "parquet")

FormOption = click.option(
    "--as",
    "form",
    type=click.Choice(("table", "json", "csv")),
    default="table",
    show_default=True,
    help="How the answer is shown.",
)

FileFormOption = click.option(
    "--as",
    "form",
    type=click.Choice(FORMS),
    default="table",
    show_default=True,
    help="How the answer is shown; parquet needs --output.",
)

OutputOption = click.option(
    "-o",
    "--output",
    type=click.Path(path_type=Path, dir_okay=False),
    help="File to write a Parquet answer to; nothing is overwritten.",
)

LIMITS = {"memory_limit": "1GB"}
"""Limits of the database. Beyond them DuckDB uses the disk."""

DAYS_MAX = 36_500
"""Limit of days that `expiring` looks ahead."""

DEFAULTS = {"days": 30, "from_ms": ALWAYS[0], "to_ms": ALWAYS[1]}
"""Defaults of a question's parameters."""

_CHECK_GIVEN = "Check what was given; `audit sql --help` lists tables and columns."

REEXECUTED = "every leaf up to this height was executed again; signatures were not judged"
"""The basis of an answer without proof."""


def read_tables(target: str, genesis_path: Path, token: str | None) -> Tables:
    """Read a ledger into tables, without rows for single exchanges. Raises Failure."""
    genesis = read_genesis(genesis_path)
    with opened(target, token, genesis) as source, LevelDbScratchStore() as scratch:
        return make_tables(source, genesis, exchanges=False, scratch=scratch)


@contextmanager
def _opened(source: LedgerSource, genesis: GenesisFile, **options: Any) -> Iterator["Found"]:
    """Provide all tables of a ledger in a temporary database."""
    with (
        tempfile.TemporaryDirectory(prefix="concordat-audit-") as folder,
        Database(path=Path(folder) / "tables.duckdb", limits=LIMITS) as database,
        LevelDbScratchStore() as scratch,
        _interruptible(database),
    ):
        tables = make_tables(source, genesis, scratch=scratch, keep=database.add, **options)
        database.set_time(tables.time_ms)
        yield Found(tables, database)


@contextmanager
def _interruptible(database: Database) -> Iterator[None]:
    """Let Ctrl-C and other signals end a query at once. By itself DuckDB waits for its threads."""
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


def _listed(title: str, entries: Mapping[str, str]) -> str:
    """Format the end of a command's help: names with their meanings, one a line."""
    width = max(map(len, entries))
    return f"\b\n{title}:\n" + "\n".join(f"  {key:{width}}  {entries[key]}" for key in entries)


@click.command(
    epilog=_listed("Questions", {name: each.meaning for name, each in QUESTIONS.items()})
)
@click.argument("question", type=click.Choice(tuple(QUESTIONS)))
@click.argument("target")
@click.option("--dataset", help="publisher/name, for readers and field-readers.")
@click.option("--field", help="A field's name, for field-readers.")
@click.option("--grant", help="A grant's id, for timeline and exchanges.")
@click.option("--department", help="A short name, for activity.")
@click.option("--actor", help="A pseudonymous name, for official.")
@click.option(
    "--days",
    type=click.IntRange(min=0, max=DAYS_MAX),
    help="For expiring; 30 unless given.",
)
@click.option(
    "--from",
    "from_ms",
    type=MomentType(),
    help="First day or moment, in UTC: 2026-11-01, 2026-11-01T09:00, or milliseconds since 1970.",
)
@click.option("--to", "to_ms", type=MomentType(), help="First day or moment after it, in UTC.")
@click.option(
    "--proof",
    type=click.Path(path_type=Path, file_okay=False),
    help="Prove that the answer is complete; folder for the files that do.",
)
@GenesisOption
@FileFormOption
@OutputOption
@target_options
def ask(
    question: str,
    target: str,
    proof: Path | None,
    genesis_path: Path,
    form: str,
    output: Path | None,
    token: str | None,
    **given: Any,
) -> None:
    """Answer one of the QUESTIONs that auditors ask about the ledger in TARGET.

    TARGET is a data directory or copy, an export, or a running node's URL; verify it first. Every
    answer names its ledger, height and checkpoint, and how it was checked. A name that the ledger
    does not have is an error, not an empty answer.

    Without --proof the command executes the ledger again and checks no signatures. With it, it
    verifies the ledger in full first, and writes files for `audit check` that prove to others that
    the answer is complete. For questions without a shorter proof that is the whole ledger: run
    `audit verify FOLDER` and ask again there.

    In a CSV a `'` stands before text that a spreadsheet would run as a formula.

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
    asked = QUESTIONS[question]
    parameters = _parameters(question, asked, given)
    _check_output(form, output)
    genesis = read_genesis(genesis_path)
    with opened(target, token, genesis) as source:
        height = None if proof is None else _verified_height(genesis, source, proof, target)
        with _opened(source, genesis, height_max=height) as found:
            _check_named(found, parameters)
            complete, lack = REEXECUTED, asked.lack(found.tables)
            if proof is not None:
                complete = f"complete by full verification up to height {height}"
                if asked.listed:
                    count = _prove(question, parameters, genesis, source, found, proof)
                    words = f"complete by the heads of lists, {count} files in {proof}"
                    complete = f"{words}; {complete}"
                else:
                    _enclose(genesis, source, proof)
                    complete += f", which is enclosed in {proof}: there is no shorter proof of it"
            complete = "\n".join(filter(None, (complete, lack, asked.beyond)))
            _answer(asked.meaning, asked.sql, parameters, found, form, output, complete)


@dataclass(frozen=True, slots=True)
class Found:
    """The tables of a ledger, and the database with their rows."""

    tables: Tables
    database: Database


def _parameters(name: str, asked: NamedQuery, given: Mapping[str, Any]) -> dict[str, Any]:
    """Choose a question's parameters. given: None for options left out. Raises UsageError."""
    takes = (*asked.parameters, *(("from_ms", "to_ms") if asked.period else ()))
    chosen = {each: value for each, value in given.items() if value is not None}
    if others := [each for each in chosen if each not in takes]:
        raise click.UsageError(f"{name} takes {_options(takes)}, not {_options(others)}")
    parameters = {each: value for each, value in (DEFAULTS | chosen).items() if each in takes}
    if missing := [each for each in takes if each not in parameters]:
        raise click.UsageError(f"{name} needs {_options(missing)}")
    if asked.period and parameters["from_ms"] >= parameters["to_ms"]:
        raise click.UsageError("this period is empty: --from has to be before --to")
    return parameters


def _options(names: Iterable[str]) -> str:
    return ", ".join(f"--{name.removesuffix('_ms')}" for name in names) or "nothing"


def _verified_height(genesis: GenesisFile, source: LedgerSource, folder: Path, target: str) -> int:
    """Verify a ledger in full. Returns the height of its newest certificate. Raises Failure."""
    if folder.exists():
        raise Failure(f"{folder} is there already", "Choose another name; nothing is overwritten.")
    return newest_certified(genesis, source, target).height


def _prove(
    question: str,
    parameters: Mapping[str, str | int],
    genesis: GenesisFile,
    source: LedgerSource,
    found: Found,
    folder: Path,
) -> int:
    """Write the proofs of a listed question's answer. Returns their number. Raises Failure."""
    ready = source if source.is_full_store else ReplayedSource(genesis, source)

    def told(query: str, given: Mapping[str, str | int]) -> list[tuple[Any, ...]]:
        return found.database.ask(query, given).rows

    try:
        prover = Prover(genesis, ready)
        files = dict(build_completeness_proofs(question, prover, genesis, told, parameters))
    except Unprovable as error:
        raise Failure(str(error), error.remedy) from None
    folder.mkdir(parents=True)
    for name, data in files.items():
        write_new(folder / name, data)
    return len(files)


def _enclose(genesis: GenesisFile, source: LedgerSource, folder: Path) -> None:
    """Write the whole ledger as an export, so that others can ask again. Raises Failure."""
    try:
        for name, data in exported(source, genesis):
            path = folder / name
            path.parent.mkdir(parents=True, exist_ok=True)
            write_new(path, data)
    except Unexportable as error:
        raise Failure(str(error), error.remedy) from None


@click.command(
    epilog="\n\n".join(
        _listed(f"Table {name}", {column: what for column, _, what in columns})
        for name, columns in SCHEMA.items()
    )
)
@click.argument("query")
@click.argument("target")
@GenesisOption
@FileFormOption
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
    """Answer any QUERY in SQL (DuckDB) over the tables of the ledger in TARGET.

    TARGET as for `audit ask`. QUERY is one statement. It reads these tables and no file. To join
    them with others, write them with `audit tables`.

    \b
    concordat audit sql "SELECT consumer, sum(rows) FROM grants GROUP BY ALL" \\
        node-a/data --genesis genesis.json
    concordat audit sql "SELECT * FROM receipts" node-a/data \\
        --genesis genesis.json --as parquet -o receipts.parquet
    """
    _check_output(form, output)
    genesis = read_genesis(genesis_path)
    with opened(target, token, genesis) as source, _opened(source, genesis) as found:
        complete = "\n".join(filter(None, (REEXECUTED, found.tables.lack())))
        _answer(query, query, {}, found, form, output, complete)


@click.command(name="tables")
@click.argument("target")
@GenesisOption
@click.option(
    "-o",
    "--output",
    required=True,
    type=click.Path(path_type=Path, file_okay=False),
    help="Folder to write; it must not be there yet.",
)
@target_options
def tables_command(
    target: str,
    genesis_path: Path,
    output: Path,
    token: str | None,
) -> None:
    """Write the tables of the ledger in TARGET as Parquet files, one each.

    TARGET as for `audit ask`.

    \b
    concordat audit tables node-a/data --genesis genesis.json -o tables
    """
    if output.exists():
        raise Failure(f"{output} is there already", "Choose another name; nothing is overwritten.")
    genesis = read_genesis(genesis_path)
    with opened(target, token, genesis) as source, _opened(source, genesis) as found:
        found.database.save(output)
        counts = ", ".join(
            f"{found.database.ask(f'FROM {name} SELECT count(*)').rows[0][0]} {name}"
            for name in SCHEMA
        )
        words = f"{output}: {counts}, as of height {found.tables.height}"
        console.print("\n".join(filter(None, (words, found.tables.lack()))), markup=False)


def stated(tables: Tables) -> dict[str, Any]:
    """Return the facts that every answer names: ledger, height, checkpoint, and missing items."""
    return {
        "ledger_id": tables.ledger_id.hex(),
        "height": tables.height,
        "tree_size": tables.tree_size,
        "root": tables.root.hex(),
        "time_ms": tables.time_ms,
        "unheld_records": tables.unheld,
    }


def _check_output(form: str, output: Path | None) -> None:
    if (form == "parquet") != (output is not None):
        raise click.UsageError("--as parquet and --output belong together")
    if output is not None and output.exists():
        raise Failure(f"{output} is there already", "Choose another name; nothing is overwritten.")


def _check_named(found: Found, parameters: dict[str, str | int]) -> None:
    try:
        found.database.check_named(parameters)
    except QueryError as error:
        raise Failure(str(error), _CHECK_GIVEN) from None


def _answer(
    title: str,
    query: str,
    parameters: Mapping[str, str | int],
    found: Found,
    form: str,
    output: Path | None,
    complete: str,
) -> None:
    tables, database = found.tables, found.database
    database.seal(output)
    try:
        if output is None:
            show_answer(title, tables, database.ask(query, parameters), form, complete)
            return
        said = {"question": title, "complete": complete, **stated(tables)}
        database.save_answer(
            query,
            output,
            parameters=parameters,
            stated={name: str(value) for name, value in said.items()},
        )
    except QueryError as error:
        raise Failure(str(error), _CHECK_GIVEN) from None
    console.print(f"{output}: as of height {tables.height}; {complete}", markup=False)


def show_answer(
    title: str, tables: Tables, answer: AnswerTable, form: str, complete: str = REEXECUTED
) -> None:
    """Show an answer with its ledger, height and checkpoint. form: as in `FormOption`.

    complete: the reason why the answer is complete. For CSV, this goes to standard error.
    """
    of = stated(tables)
    if form == "json":
        rows = [
            {
                column: _for_programs(value)
                for column, value in zip(answer.columns, row, strict=True)
            }
            for row in answer.rows
        ]
        emit_json({"question": title, **of, "complete": complete, "rows": rows})
        return
    words = (
        f"{len(answer.rows)} rows; ledger {of['ledger_id']}, height {tables.height}, "
        f"{format_time(tables.time_ms)}, {tables.tree_size} leaves, root {of['root']}\n{complete}"
    )
    if form == "csv":
        writer = csv.writer(sys.stdout)
        for row in (answer.columns, *answer.rows):
            writer.writerow([_for_spreadsheets(value) for value in row])
        errors.print(words, markup=False)
        return
    table(
        title,
        [column.removesuffix("_ms") for column in answer.columns],
        [
            [_for_people(*cell) for cell in zip(answer.columns, row, strict=True)]
            for row in answer.rows
        ],
    )
    explain_counts(answer.columns)
    console.print(words, markup=False)


def _for_programs(value: Any) -> Any:
    """Convert an SQL value for JSON. Values that JSON lacks become text."""
    if isinstance(value, dict):
        return {str(key): _for_programs(part) for key, part in value.items()}
    if isinstance(value, list | tuple):
        return [_for_programs(part) for part in value]
    if isinstance(value, float):
        return value if math.isfinite(value) else str(value)
    return value


def _for_spreadsheets(value: Any) -> Any:
    """Put ' before text that a spreadsheet would run as a formula. Numbers stay numbers."""
    if isinstance(value, str) and value.startswith(("=", "+", "-", "@", "\t", "\r")):
        return f"'{value}"
    return value


def _for_people(column: str, value: Any) -> Any:
    """Format times in UTC, and shorten ids. Programs get both whole, in JSON, CSV or Parquet."""
    if column.endswith("_ms") and isinstance(value, int):
        return format_time(value).removesuffix(" UTC")
    if isinstance(value, str) and re.fullmatch(r"[0-9a-f]{64}", value):
        return f"{value[:16]}…"
    return value
