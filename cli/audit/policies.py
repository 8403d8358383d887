"""`concordat audit policies`: repeats automatic decisions."""

from pathlib import Path
from typing import Any

import click

from audit.reports.policy_replay import Automatic, automatic_decisions
from cli.audit.prove import GenesisOption, read_genesis
from cli.audit.verify import certified
from cli.client import target_options
from cli.output import JsonOption, console, emit_json


@click.command("policies")
@click.argument("target")
@GenesisOption
@target_options
@JsonOption
def policies_command(target: str, genesis_path: Path, token: str | None, as_json: bool) -> None:
    """Repeat every automatic decision in TARGET by the policy that it cites.

    TARGET is a data directory or copy, an export, or a running node's URL. The command verifies it
    in full first, and reads it up to its newest certificate. Exit 1 if a policy does not support a
    decision. This uses the installed engine, even if another version made the decision.
    """
    genesis = read_genesis(genesis_path)
    with certified(target, token, genesis) as source:
        found = automatic_decisions(source, genesis)
    wrong = [each for each in found if not each.supported]
    if as_json:
        emit_json([_as_json(each) for each in found])
    else:
        console.print(f"{len(found)} automatic decisions, {len(wrong)} without support")
        for each in wrong:
            facts = _as_json(each)
            console.print(
                f"  height {facts['height']}, {facts['department']}: {facts['said']} of grant "
                f"{facts['grant_id']}; its policy says {facts['found']}",
                markup=False,
            )
    if wrong:
        raise SystemExit(1)


def _as_json(each: Automatic) -> dict[str, Any]:
    return {
        "record_id": each.record_id.hex(),
        "height": each.height,
        "grant_id": each.grant_id.hex(),
        "department": each.department,
        "engine": each.engine,
        "said": each.said.verdict,
        "said_by": list(each.said.policies),
        "found": each.found.verdict,
        "found_by": list(each.found.policies),
        "supported": each.supported,
    }
