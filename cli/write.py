"""`concordat write`: get the outcome of a write to a service, and prove that it was filed."""

from pathlib import Path
from urllib.parse import quote

import click

from cli.client import connect, node_options
from cli.output import (
    Output,
    format_option,
    output_options,
    print_fields,
)
from cli.proof_files import save_proof
from common.click_help import SectionedGroup


@click.group(cls=SectionedGroup)
def write() -> None:
    """Look up writes to services, and prove their filing."""


@write.command("status")
@node_options
@click.argument("key")
@output_options
def write_status(url: str, token: str | None, key: str, output: Output) -> None:
    """Show the state of the write that had the Idempotency-Key KEY."""
    status = connect(url, token).get(f"/v1/writes/{quote(key, safe='')}")
    output.result(status, lambda: print_fields("write", status))


@write.command("prove")
@node_options
@click.argument("key")
@click.option(
    "-o",
    "--output",
    "path",
    required=True,
    type=click.Path(dir_okay=False, path_type=Path),
    help="The file to create.",
)
@format_option
def write_prove(url: str, token: str | None, key: str, path: Path, output: Output) -> None:
    """Save the proof of filing of a completed write.

    KEY is the write's Idempotency-Key. It is an evidence bundle, which `concordat audit check`
    verifies.
    """
    data = b"".join(connect(url, token).stream(f"/v1/filings/{quote(key, safe='')}"))
    save_proof(path, data, output)
