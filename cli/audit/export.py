"""`concordat audit export`: export a mirror as tlog-tiles or as Parquet tables."""

import json
from pathlib import Path
from tempfile import TemporaryDirectory

import click

from audit.export import export_ledger
from audit.mirror import Mirror
from audit.sql.tables import SCHEMA
from cli.audit.mirror_options import describe_status, mirror_option, open_mirror, status_json
from cli.output import Output, console, format_option, progress_bar
from cli.proof_files import check_path_is_free
from ledger.checkpoints import cosigner_name, from_note
from ledger.notes import COSIGNATURE_TYPE, parse_note, verifier_key


@click.command()
@click.option(
    "--layout",
    type=click.Choice(("tiles", "parquet")),
    default="tiles",
    show_default=True,
    help="tiles: the ledger as static files (C2SP tlog-tiles). parquet: a file for each table.",
)
@click.option(
    "-o",
    "--output",
    "directory",
    required=True,
    type=click.Path(path_type=Path, file_okay=False),
    help="Directory to create; it must not exist.",
)
@mirror_option
@format_option
def export(layout: str, directory: Path, mirror_path: Path, output: Output) -> None:
    """Export the mirror's ledger for transparency-log tools, or its tables as Parquet files.

    Any web server can serve the tiles. `audit sync`, `verify` and `compare` accept a local copy.
    The command prints the verifier keys of the nodes that signed `checkpoint`. Parquet files come
    with `verified.json`, which says up to which block they reach.

    \b
    concordat audit export -o public
    concordat audit export --layout parquet -o tables
    """
    check_path_is_free(directory)
    with open_mirror(mirror_path) as mirror:
        verified = status_json(mirror.status)
        directory.absolute().parent.mkdir(parents=True, exist_ok=True)
        with TemporaryDirectory(prefix=".export-", dir=directory.absolute().parent) as temporary:
            partial = Path(temporary) / "export"
            if layout == "tiles":
                count, keys = _write_tiles(mirror, partial), _read_verifier_keys(partial)
            else:
                mirror.database.save_tables(partial)
                (partial / "verified.json").write_text(json.dumps(verified), encoding="utf-8")
                count, keys = len(SCHEMA) + 1, []
            partial.rename(directory)
    hint = " Verify the checkpoint with these keys:" if keys else ""
    lines = (f"Wrote {count} files to {directory}.{hint}", *keys, describe_status(mirror.status))
    output.result(
        {"directory": str(directory), "files": count, "verifier_keys": keys, "verified": verified},
        lambda: console.print("\n".join(lines)),
    )


def _write_tiles(mirror: Mirror, directory: Path) -> int:
    count = 0
    with progress_bar("Writing files") as update:
        for count, (name, pieces) in enumerate(export_ledger(mirror.ledger, mirror.genesis), 1):
            path = directory / name
            path.parent.mkdir(parents=True, exist_ok=True)
            with path.open("wb") as file:
                file.writelines(pieces)
            update(count)
    return count


def _read_verifier_keys(directory: Path) -> list[str]:
    """Return the verifier keys of the nodes that cosigned an export's checkpoint."""
    entry, cosignatures = from_note(parse_note((directory / "checkpoint").read_bytes()))
    return [
        verifier_key(
            cosigner_name(entry.ledger_id, cosignature.node_id),
            COSIGNATURE_TYPE,
            cosignature.node_id,
        )
        for cosignature in cosignatures
    ]
