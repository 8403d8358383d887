"""`concordat exchange export`: copy a dataset into a Parquet or CSV file."""

import csv
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from dataclasses import asdict, replace
from itertools import islice
from pathlib import Path
from tempfile import TemporaryDirectory

import click
from rich.filesize import decimal
from rich.progress import (
    BarColumn,
    DownloadColumn,
    Progress,
    TextColumn,
    TimeElapsedColumn,
    TransferSpeedColumn,
)

from cli.client import connect, node_options
from cli.grant_selection import describe_terms, grant_options
from cli.output import (
    CommandError,
    Output,
    collapse_whitespace,
    console,
    error_console,
    format_option,
)
from cli.python_client import connect_python_client
from cli.terms import parse_dataset_or_id, resolve_exchange_purpose
from common.click_types import ExistingFile
from common.client import concordat_client
from common.csv_text import has_formula, may_have_formula
from contracts.catalogue import INTEGER, FileFormat
from contracts.text_formatting import format_count

FORMATS: dict[str, FileFormat] = {"parquet": "parquet", "csv": "csv"}

CHECKED_ROWS, CHECKED_CHARACTERS = 1_000, 1_000_000
"""How much of a file is searched for formulas at once."""

STAGE_LABELS = {
    "preparing": "Provider reads its source",
    "transferring": "Transferring to your node",
    "downloading": "Downloading",
}


@click.command("export")
@node_options
@click.argument("dataset", type=parse_dataset_or_id)
@click.option(
    "-o",
    "--output",
    "path",
    required=True,
    type=click.Path(dir_okay=False, readable=False, path_type=Path),
    help="The file to create or replace, such as residents.parquet or residents.csv.",
)
@grant_options
@click.option(
    "--case", required=True, help="Case number. The ledger stores only a commitment to it."
)
@click.option("--actor", help="Pseudonym of the acting official. Only with an app token.")
@click.option("--field", "names", multiple=True, help="Export only this field of the grant.")
@click.option(
    "--file-format",
    type=click.Choice(list(FORMATS)),
    help="The file format. Defaults to the extension of the output file.",
)
@click.option(
    "--allow-formulas",
    is_flag=True,
    help="Save a CSV file even if a spreadsheet would run one of its cells as a formula.",
)
@click.option("--since", help="Export only rows whose change column is at least this value.")
@click.option(
    "--genesis",
    type=ExistingFile,
    help="The genesis file. With it, this command verifies the receipt itself.",
)
@format_option
def export(
    url: str,
    token: str | None,
    dataset: str,
    path: Path,
    purpose: str | None,
    description: str | None,
    row_filter_digest: str | None,
    case: str,
    actor: str | None,
    names: tuple[str, ...],
    file_format: FileFormat | None,
    allow_formulas: bool,
    since: str | None,
    genesis: Path | None,
    output: Output,
) -> None:
    """Copy all rows that a grant covers into a file.

    DATASET is PUBLISHER/NAME, for which the node chooses your grant, or the ID of a grant.

    One certified receipt covers the whole export. The file is one consistent snapshot of the
    source. It appears only once it is complete and verified; after an error, an existing file is
    unchanged. A broken download is resumed. A CSV file with a cell that a spreadsheet would run as
    a formula is saved only if you confirm it.

    \b
    concordat exchange export registry/residents -o residents.parquet \\
        --case N-1 --genesis genesis.json
    concordat exchange export registry/residents -o changes.csv --case N-2 \\
        --since 2027-01-31
    """
    chosen_format = file_format or FORMATS.get(path.suffix.lower().removeprefix("."))
    if chosen_format is None:
        raise click.UsageError(f"{path} does not end in .parquet or .csv: specify --file-format")
    if purpose:
        purpose = resolve_exchange_purpose(connect(url, token), dataset, purpose)
    is_checked = chosen_format == "csv" and not allow_formulas
    with (
        connect_python_client(url, token, genesis) as client,
        _save_unless_formulas(path) if is_checked else nullcontext(path) as download_path,
        _progress_bar() as progress,
    ):
        result = client.export(
            dataset,
            download_path,
            purpose=purpose or None,
            description=description,
            row_filter_digest=row_filter_digest,
            case=case,
            fields=list(names) or None,
            format=chosen_format,
            since=int(since) if since and INTEGER.fullmatch(since) else since,
            actor=actor,
            progress=progress,
        )
    result = replace(result, path=path)
    output.result(asdict(result), lambda: _print_result(result))
    for warning in result.warnings:
        error_console.print(f"warning: {collapse_whitespace(warning)}")


@contextmanager
def _save_unless_formulas(path: Path) -> Iterator[Path]:
    """Yield a temporary path for a CSV file, and save that file as `path` once it is checked."""
    with (
        concordat_client.downloads.Download(path) as saved,
        TemporaryDirectory(prefix=".concordat-", dir=path.resolve().parent) as directory,
    ):
        yield (unchecked := Path(directory, "export.part"))
        if location := _locate_formula(unchecked):
            _confirm_formulas(path, location)
        with unchecked.open("rb") as file:
            while piece := file.read(concordat_client.downloads.FILE_CHUNK_BYTES):
                saved.write(piece)
        saved.commit()


def _locate_formula(path: Path) -> str | None:
    """Describe where a CSV file's first formula is. The headings are row 1, as in a spreadsheet."""
    csv.field_size_limit(sys.maxsize)
    with path.open(encoding="utf-8-sig", errors="replace", newline="") as file:
        blocks = iter(lambda: file.read(CHECKED_CHARACTERS) + file.readline(), "")
        if not any(map(may_have_formula, blocks)):
            return None
        file.seek(0)
        reader, first_number = csv.reader(file), 1
        while rows := list(islice(reader, CHECKED_ROWS)):
            if has_formula(rows):
                index, row = next(each for each in enumerate(rows) if has_formula([each[1]]))
                column = next(n for n in range(1, len(row) + 1) if has_formula([row[:n]]))
                return f"row {first_number + index}, column {column}"
            first_number += len(rows)
    return None


def _confirm_formulas(path: Path, location: str) -> None:
    """Raise CommandError unless a person wants the file, which spares them a second exchange."""
    problem = f"a spreadsheet would run the cell in {location} as a formula"
    if sys.stdin.isatty() and error_console.is_terminal:
        error_console.print(f"warning: {problem}")
        if click.confirm("Save the file anyway, for programs to read?", err=True):
            return
    raise CommandError(
        f"{path} was not saved: {problem}",
        "Export to a Parquet file. If only programs will read the CSV file, pass --allow-formulas.",
    )


def _print_result(result: concordat_client.ExportResult) -> None:
    console.print(
        f"{result.path}: {format_count(result.rows, 'row')}, {decimal(result.size_bytes)}"
    )
    console.print(f"receipt: record {result.receipt_record}")
    if result.grant_version and result.row_filter_digest:
        console.print(describe_terms(result.grant_version, result.row_filter_digest))
    if result.receipt is None:
        console.print("your node verified the receipt; pass --genesis to verify it here too")
    else:
        console.print("verified: the file matches its receipt on the certified ledger")


@contextmanager
def _progress_bar() -> Iterator[Callable[[concordat_client.ExportProgress], None]]:
    """Yield a callback that draws a progress bar on standard error, if that is a terminal."""
    bar = Progress(
        TextColumn("{task.description}"),
        BarColumn(),
        DownloadColumn(),
        TransferSpeedColumn(),
        TimeElapsedColumn(),
        console=error_console,
        transient=True,
        disable=not error_console.is_terminal,
    )
    stage = "preparing"
    task = bar.add_task(STAGE_LABELS[stage], total=None)

    def update(progress: concordat_client.ExportProgress) -> None:
        nonlocal stage
        if progress.stage != stage:
            stage = progress.stage
            bar.reset(task, description=STAGE_LABELS[stage], total=progress.total_bytes)
        bar.update(task, completed=progress.done_bytes)

    with bar:
        yield update
