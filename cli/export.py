"""`concordat exchange export`: copy a dataset into a Parquet or CSV file."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import asdict
from pathlib import Path
from typing import Literal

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
from cli.output import (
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
from contracts.catalogue import INTEGER
from contracts.text_formatting import format_count

FORMATS = ("parquet", "csv")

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
@click.option("--purpose", help="The purpose, as `grant list` shows it. Selects among grants.")
@click.option(
    "--case", required=True, help="Case number. The ledger stores only a commitment to it."
)
@click.option("--actor", help="Pseudonym of the acting official. Only with an app token.")
@click.option("--field", "names", multiple=True, help="Export only this field of the grant.")
@click.option(
    "--file-format",
    type=click.Choice(FORMATS),
    help="The file format. Defaults to the extension of the output file.",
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
    case: str,
    actor: str | None,
    names: tuple[str, ...],
    file_format: Literal["parquet", "csv"] | None,
    since: str | None,
    genesis: Path | None,
    output: Output,
) -> None:
    """Copy all rows that a grant covers into a file.

    DATASET is PUBLISHER/NAME, for which the node chooses your grant, or the ID of a grant.

    One certified receipt covers the whole export. The file is one consistent snapshot of the
    source. It appears only once it is complete and verified; after an error, an existing file is
    unchanged. A broken download is resumed.

    \b
    concordat exchange export registry/residents -o residents.parquet \\
        --case N-1 --genesis genesis.json
    concordat exchange export registry/residents -o changes.csv --case N-2 \\
        --since 2027-01-31
    """
    if file_format is None and path.suffix.lower().removeprefix(".") not in FORMATS:
        raise click.UsageError(f"{path} does not end in .parquet or .csv: specify --file-format")
    if purpose:
        purpose = resolve_exchange_purpose(connect(url, token), dataset, purpose)
    with connect_python_client(url, token, genesis) as client, _progress_bar() as progress:
        result = client.export(
            dataset,
            path,
            purpose=purpose or None,
            case=case,
            fields=list(names) or None,
            format=file_format,
            since=int(since) if since and INTEGER.fullmatch(since) else since,
            actor=actor,
            progress=progress,
        )
    output.result(asdict(result), lambda: _print_result(result))
    for warning in result.warnings:
        error_console.print(f"warning: {collapse_whitespace(warning)}")


def _print_result(result: concordat_client.ExportResult) -> None:
    console.print(
        f"{result.path}: {format_count(result.rows, 'row')}, {decimal(result.size_bytes)}"
    )
    console.print(f"receipt: record {result.receipt_record}")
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
