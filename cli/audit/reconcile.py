"""`concordat audit reconcile`: match receipts against acknowledgements."""

from pathlib import Path
from typing import Any

import click

from audit.reports.reconciliation import DISCREPANCIES, Discrepancy, Reconciliation, reconcile
from cli.audit.prove import GenesisOption, read_genesis
from cli.audit.verify import open_certified
from cli.client import target_options
from cli.output import JsonOption, console, emit_json
from contracts.refusals import format_time


@click.command("reconcile")
@click.argument("target")
@click.option(
    "--grace-minutes",
    default=60,
    show_default=True,
    type=click.IntRange(min=0),
    help="How long a receipt may remain unacknowledged, in ledger time.",
)
@GenesisOption
@target_options
@JsonOption
def reconcile_command(
    target: str,
    grace_minutes: int,
    genesis_path: Path,
    token: str | None,
    as_json: bool,
) -> None:
    """Match the receipts in TARGET against acknowledgements and list every discrepancy.

    TARGET is a data directory or a copy of one, an export, or a running node's URL. It is verified
    in full first and read up to its newest certificate. A discrepancy warrants an inquiry to both
    parties.

    Exits with 1 if there is a discrepancy. The codes are listed in docs/reference/errors.md.

    \b
    concordat audit reconcile public --genesis genesis.json \\
        --grace-minutes 1440 --json
    """
    genesis = read_genesis(genesis_path)
    with open_certified(target, token, genesis) as source:
        report = reconcile(source, grace_ms=60_000 * grace_minutes)
    if as_json:
        emit_json(_as_json(target, report))
    else:
        _print_reconciliation(report)
    if report.discrepancies:
        raise SystemExit(1)


def _print_reconciliation(report: Reconciliation) -> None:
    console.print(
        f"as of height {report.height}, {format_time(report.time_ms)}: {report.receipts} receipts, "
        f"{report.acknowledgements} acknowledgements, {report.voids} voids, {report.open} open",
        markup=False,
    )
    if report.incomplete_records:
        console.print(
            f"{report.incomplete_records} records cannot be compared: their items are missing"
        )
    for discrepancy in report.discrepancies:
        detail = f" ({discrepancy.detail})" if discrepancy.detail else ""
        location = (
            f"exchange {discrepancy.exchange_id.hex()}"
            if discrepancy.exchange_id
            else "a record's line"
        )
        for line in (
            f"\n{discrepancy.code}: {location}{detail}",
            f"  {DISCREPANCIES[discrepancy.code].meaning}",
            f"  what to do: {DISCREPANCIES[discrepancy.code].remedy}",
            f"  {discrepancy.provider} to {discrepancy.consumer}, grant "
            f"{discrepancy.grant_id.hex()}",
            f"  record {discrepancy.record_id.hex()}, height {discrepancy.height}",
        ):
            console.print(line, markup=False)
    qualifier = " among the available items" if report.incomplete_records else ""
    console.print(f"\n{len(report.discrepancies) or 'no'} discrepancies{qualifier}")


def _as_json(target: str, report: Reconciliation) -> dict[str, Any]:
    return {
        "target": target,
        "height": report.height,
        "tree_size": report.tree_size,
        "time_ms": report.time_ms,
        "receipts": report.receipts,
        "acknowledgements": report.acknowledgements,
        "voids": report.voids,
        "open": report.open,
        "incomplete_records": report.incomplete_records,
        "discrepancies": [
            _discrepancy_as_json(discrepancy) for discrepancy in report.discrepancies
        ],
    }


def _discrepancy_as_json(discrepancy: Discrepancy) -> dict[str, Any]:
    return {
        "code": discrepancy.code,
        "meaning": DISCREPANCIES[discrepancy.code].meaning,
        "remedy": DISCREPANCIES[discrepancy.code].remedy,
        "exchange_id": discrepancy.exchange_id.hex() or None,
        "grant_id": discrepancy.grant_id.hex(),
        "record_id": discrepancy.record_id.hex(),
        "height": discrepancy.height,
        "provider": discrepancy.provider,
        "consumer": discrepancy.consumer,
        "detail": discrepancy.detail,
    }
