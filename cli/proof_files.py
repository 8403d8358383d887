"""The options and file handling that the commands for proofs share."""

import os
from pathlib import Path

import click

from cli import contexts
from cli.files import choose_mode
from cli.output import CommandError, Output, console
from common.bounded_files import read_file
from common.click_types import ExistingFile
from common.file_limits import GENESIS_FILE
from common.paths import path_exists
from ledger.errors import LedgerError, NewerVersion
from ledger.genesis import GenesisFile, parse_genesis_file

GenesisOption = click.option(
    "--genesis",
    "genesis_path",
    type=ExistingFile,
    help="The genesis file, from which all trust derives. Default: the context's.",
)

VotersOption = click.option(
    "--voters",
    "voters_path",
    type=ExistingFile,
    help="A recent voter chain from a source that you trust. It ends at the trust anchor.",
)


def write_new_file(path: Path, data: bytes, *, is_public: bool = False) -> None:
    """Create a file with the permissions of `choose_mode`, and remove it if the write fails.

    Raises:
        CommandError: The file exists or cannot be written.
    """
    is_created = False
    try:
        mode = choose_mode(path, is_public=is_public)
        with open(path, "xb", opener=lambda name, flags: os.open(name, flags, mode)) as file:
            is_created = True
            file.write(data)
    except OSError as error:
        if is_created:
            path.unlink()
        raise CommandError(
            f"cannot write {path}: {error.strerror}", "Check the path and the free disk space."
        ) from None


def save_proof(path: Path, data: bytes, output: Output) -> None:
    """Write a proof with `write_new_file`, and print the file's name and size."""
    write_new_file(path, data)
    output.result(
        {"file": path, "size_bytes": len(data)}, lambda: console.print(f"{path}: {len(data)} bytes")
    )


def check_path_is_free(path: Path) -> None:
    """Raise `CommandError` if an output path already exists."""
    if path_exists(path):
        raise CommandError(f"{path} already exists", "Choose another name; nothing is overwritten.")


def find_genesis(path: Path | None) -> GenesisFile | None:
    """Return the genesis in `path`, or else the selected context's, if it has one."""
    if path is not None:
        return read_genesis(path)
    context = contexts.load_selected()
    if context is None or context.genesis is None:
        return None
    return parse_genesis_file(context.genesis.encode())


def require_genesis(path: Path | None) -> GenesisFile:
    """Like `find_genesis`, but raise `click.UsageError` if there is none."""
    if (genesis := find_genesis(path)) is None:
        raise click.UsageError("--genesis is required: pass it here, or once to `concordat login`")
    return genesis


def read_genesis(path: Path) -> GenesisFile:
    """Read a genesis file, raising `CommandError` if it is invalid."""
    try:
        return parse_genesis_file(read_file(path, GENESIS_FILE))
    except NewerVersion:
        raise
    except LedgerError as error:
        raise CommandError(f"{path}: {error}", error.remedy) from None
