"""`concordat audit policies`: re-evaluate automatic decisions against their policies."""

from pathlib import Path
from typing import Any

import click

from audit.reports.policy_replay import ReplayedDecision, replay_decisions
from cli.audit.prove import GenesisOption, read_genesis
from cli.audit.verify import open_certified
from cli.client import target_options
from cli.output import JsonOption, console, emit_json


@click.command("policies")
@click.argument("target")
@GenesisOption
@target_options
@JsonOption
def policies_command(target: str, genesis_path: Path, token: str | None, as_json: bool) -> None:
    """Re-evaluate every automatic decision in TARGET against the policy that it cites.

    TARGET is a data directory or a copy of one, an export, or a running node's URL. It is verified
    in full first and read up to its newest certificate. The installed policy engine is used, even
    if another version made the decision.

    Exits with 1 if a policy does not support a decision.
    """
    genesis = read_genesis(genesis_path)
    with open_certified(target, token, genesis) as source:
        decisions = replay_decisions(source, genesis)
    unsupported = [decision for decision in decisions if not decision.supported]
    if as_json:
        emit_json([_as_json(decision) for decision in decisions])
    else:
        console.print(f"{len(decisions)} automatic decisions, {len(unsupported)} unsupported")
        for decision in unsupported:
            facts = _as_json(decision)
            console.print(
                f"  height {facts['height']}, {facts['department']}: {facts['recorded']} of grant "
                f"{facts['grant_id']}; its policy evaluates to {facts['evaluated']}",
                markup=False,
            )
    if unsupported:
        raise SystemExit(1)


def _as_json(decision: ReplayedDecision) -> dict[str, Any]:
    return {
        "record_id": decision.record_id.hex(),
        "height": decision.height,
        "grant_id": decision.grant_id.hex(),
        "department": decision.department,
        "engine": decision.engine,
        "recorded": decision.recorded.verdict,
        "recorded_policies": list(decision.recorded.policies),
        "evaluated": decision.evaluated.verdict,
        "evaluated_policies": list(decision.evaluated.policies),
        "supported": decision.supported,
    }
