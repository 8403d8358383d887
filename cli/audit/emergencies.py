"""`concordat audit emergencies`: list a ledger's emergency grants and their reviews."""

from pathlib import Path
from typing import Any

import click

from audit.reports.emergencies import ALARMING, OUTCOMES, EmergencyReport, find_emergencies
from cli.audit.prove import GenesisOption, read_genesis
from cli.audit.verify import open_certified
from cli.client import target_options
from cli.output import JsonOption, collapse_whitespace, console, emit_json
from contracts.grants import Grant, GrantEvent
from contracts.refusals import format_time


@click.command("emergencies")
@click.argument("target")
@GenesisOption
@target_options
@JsonOption
def emergencies_command(target: str, genesis_path: Path, token: str | None, as_json: bool) -> None:
    """List the emergency grants in TARGET with their initiators, usage and review outcomes.

    TARGET is a data directory or a copy of one, an export, or a running node's URL. It is verified
    in full first and read up to its newest certificate.

    Exits with 1 if a review is missing or found an emergency unjustified.
    """
    genesis = read_genesis(genesis_path)
    with open_certified(target, token, genesis) as source:
        report = find_emergencies(source, genesis)
    if as_json:
        emit_json([_as_json(report, grant) for grant in report.grants])
    else:
        _print_emergencies(report)
    if any(report.outcome(grant) in ALARMING for grant in report.grants):
        raise SystemExit(1)


def _print_emergencies(report: EmergencyReport) -> None:
    count = len(report.grants)
    console.print(
        f"{count} emergencies as of height {report.height}, {format_time(report.time_ms)}"
    )
    for grant in report.grants:
        facts = {
            name: collapse_whitespace(fact) if isinstance(fact, str) else fact
            for name, fact in _as_json(report, grant).items()
        }
        for line in (
            f"\n{facts['outcome']}: grant {facts['grant_id']}",
            f"  {OUTCOMES[facts['outcome']]}",
            f"  {facts['situation']}",
            f"  started by {facts['started_by']}, confirmed by {facts['confirmed_by'] or 'nobody'}",
            f"  {facts['consumer']} read {facts['dataset']}: {facts['exchanges']} exchanges "
            f"of at most {facts['rows_at_most']} rows",
            f"  review: {facts['findings'] or 'none'}",
        ):
            console.print(line, markup=False)


def _as_json(report: EmergencyReport, grant: Grant) -> dict[str, Any]:
    emergency = grant.emergency
    assert emergency is not None, "the report lists only emergency grants"
    review = emergency.review
    return {
        "grant_id": grant.grant_id.hex(),
        "outcome": report.outcome(grant),
        "situation": emergency.situation,
        "consumer": grant.consumer,
        "dataset": f"{grant.request.provider}/{grant.request.dataset}",
        "fields": list(grant.request.fields),
        "started_by": _format_actor(grant.requested),
        "confirmed_by": None if emergency.confirmed is None else _format_actor(emergency.confirmed),
        "review_due_ms": emergency.review_due_ms or None,
        "findings": None if review is None else review.findings,
        "reviewed_by": None if review is None else _format_actor(review.event),
        "exchanges": grant.exchanges,
        "rows_at_most": grant.rows,
        "height": grant.requested.height,
    }


def _format_actor(event: GrantEvent) -> str:
    return f"{event.department} ({event.actor})"
