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
        found = reconcile(source, grace_ms=60_000 * grace_minutes)
    if as_json:
        emit_json(_as_json(target, found))
    else:
        _print_reconciliation(found)
    if found.discrepancies:
        raise SystemExit(1)


def _print_reconciliation(found: Reconciliation) -> None:
    console.print(
        f"as of height {found.height}, {format_time(found.time_ms)}: {found.receipts} receipts, "
        f"{found.acknowledgements} acknowledgements, {found.voids} voids, {found.open} open",
        markup=False,
    )
    if found.incomplete_records:
        console.print(
            f"{found.incomplete_records} records cannot be compared: their items are missing"
        )
    for gap in found.discrepancies:
        detail = f" ({gap.detail})" if gap.detail else ""
        what = f"exchange {gap.exchange_id.hex()}" if gap.exchange_id else "a record's line"
        for line in (
            f"\n{gap.code}: {what}{detail}",
            f"  {DISCREPANCIES[gap.code].meaning}",
            f"  what to do: {DISCREPANCIES[gap.code].remedy}",
            f"  {gap.provider} to {gap.consumer}, grant {gap.grant_id.hex()}",
            f"  record {gap.record_id.hex()}, height {gap.height}",
        ):
            console.print(line, markup=False)
    beside = " among the available items" if found.incomplete_records else ""
    console.print(f"\n{len(found.discrepancies) or 'no'} discrepancies{beside}")


def _as_json(target: str, found: Reconciliation) -> dict[str, Any]:
    return {
        "target": target,
        "height": found.height,
        "tree_size": found.tree_size,
        "time_ms": found.time_ms,
        "receipts": found.receipts,
        "acknowledgements": found.acknowledgements,
        "voids": found.voids,
        "open": found.open,
        "incomplete_records": found.incomplete_records,
        "discrepancies": [_discrepancy_as_json(gap) for gap in found.discrepancies],
    }


def _discrepancy_as_json(gap: Discrepancy) -> dict[str, Any]:
    return {
        "code": gap.code,
        "meaning": DISCREPANCIES[gap.code].meaning,
        "remedy": DISCREPANCIES[gap.code].remedy,
        "exchange_id": gap.exchange_id.hex() or None,
        "grant_id": gap.grant_id.hex(),
        "record_id": gap.record_id.hex(),
        "height": gap.height,
        "provider": gap.provider,
        "consumer": gap.consumer,
        "detail": gap.detail,
    }
