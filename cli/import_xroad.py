"""`concordat exchange import-xroad`: record exchanges made over X-Road on the ledger."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import click

from cli.client import connect, node_options
from cli.json_files import read_json_file
from cli.output import CommandError, Output, console, output_options
from cli.xroad import REASONS, Grants, ImportResult, Side, convert_records, iter_records
from common.bounded_files import FileLimit
from common.click_types import ExistingFile
from common.file_limits import SETTINGS_FILE
from common.json_structure import estimate_values
from common.text_files import read_text_file

MONITORING_FILE = FileLimit(
    "a file of X-Road monitoring data", 128 * 1024 * 1024, "Export shorter periods."
)
"""A record takes about 1 kB, and a security server returns 10,000 at a time."""

MONITORING_VALUES_MAX = 10_000_000
"""A record has about 30 values. Parsed, each takes far more memory than in the file."""

ROUTES = {"producer": "/v1/reports", "client": "/v1/reports/acknowledgements"}


@click.command("import-xroad")
@click.argument("files", type=ExistingFile, nargs=-1, required=True)
@click.option(
    "--side",
    type=click.Choice(["producer", "client"]),
    required=True,
    help="This department's role. A producer reports exchanges, and a client acknowledges them.",
)
@click.option(
    "--grants",
    "grants_file",
    type=ExistingFile,
    required=True,
    help='JSON: [{"client": "EE/GOV/1/sub", "service": "EE/GOV/2/sub/code", "grant_id": "…"}].',
)
@click.option(
    "--dry-run", is_flag=True, help="Parse and count the records without submitting them."
)
@node_options
@output_options
def import_xroad(
    files: tuple[Path, ...],
    side: Side,
    grants_file: Path,
    dry_run: bool,
    url: str,
    token: str | None,
    output: Output,
) -> None:
    """Import X-Road monitoring records into the ledger.

    FILES contain operational-monitoring records. FILES contain JSON: a list of records, an object
    with `records`, an object with `data` and `columns` (X-Road's open data), or concatenated
    objects. The command pairs the client's and the producer's records by message id, client and
    service, imports this department's side, and reports why it skipped any record. The import is
    idempotent.

    X-Road's records name no data subjects. Add their identifiers to the producer's records as
    `subjects`; otherwise the exchange is recorded only as a count. An entry of the grants
    file may also have the `fields` and the `application` to report. The command needs a token of
    the role `reporter`, and the datasets must be published with external delivery.

    \b
    concordat exchange import-xroad monitoring.json --side producer \\
        --grants grants.json
    """
    client = connect(url, token)
    result = convert_records(_read_records(files), side=side, grants=_read_grants(grants_file))
    response: dict[str, Any] = {}
    if not dry_run:
        response = client.request(
            "POST",
            ROUTES[side],
            content=_encode_ndjson(result.entries),
            headers={"Content-Type": "application/x-ndjson"},
        ).json()
    output.result(
        _summarize(result) | {"node": response or None}, lambda: _print_summary(result, response)
    )


def _read_records(files: tuple[Path, ...]) -> Iterator[object]:
    for file in files:
        data = read_text_file(file, MONITORING_FILE)
        if estimate_values(data) > MONITORING_VALUES_MAX:
            raise CommandError(
                f"{file} has more than {MONITORING_VALUES_MAX:,} values", MONITORING_FILE.remedy
            )
        try:
            yield from iter_records(data.decode())
        except (ValueError, RecursionError) as error:
            raise CommandError(
                f"{file} is not JSON: {error}", "See docs/reference/cli.md."
            ) from None


def _read_grants(file: Path) -> Grants:
    entries = read_json_file(file, SETTINGS_FILE, "See docs/reference/cli.md.")
    try:
        return {
            (entry["client"], entry["service"]): {"grant_id": entry["grant_id"]}
            | {name: entry[name] for name in ("fields", "application") if name in entry}
            for entry in entries
        }
    except KeyError, TypeError:
        raise CommandError(
            f"{file} is not a list of client, service and grant_id", "See docs/reference/cli.md."
        ) from None


def _encode_ndjson(entries: list[dict[str, Any]]) -> Iterator[bytes]:
    for entry in entries:
        yield json.dumps(entry).encode() + b"\n"


def _summarize(result: ImportResult) -> dict[str, Any]:
    return {
        "read": result.read,
        "used": result.used,
        "paired": result.paired,
        "refused": dict(sorted(result.refused.items())),
    }


def _print_summary(result: ImportResult, response: dict[str, Any]) -> None:
    console.print(
        f"{result.read} records read, {result.used} used, {result.paired} paired with the other "
        "side"
    )
    for reason, count in sorted(result.refused.items()):
        console.print(f"  {count} refused: {reason}: {REASONS[reason]}", markup=False)
    if response:
        console.print(
            f"the node accepted {response['accepted']}, skipped {response['duplicates']} "
            f"duplicates, refused {response['refused']}"
        )
    for refusal in response.get("refusals", ()):
        console.print(
            f"  entry {refusal['position']}: {refusal['code']}: {refusal['detail']}", markup=False
        )
