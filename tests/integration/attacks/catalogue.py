"""The attack catalogue: manipulations of real ledger data, and how an auditor detects them.

Each attack is a function that manipulates a copy of a certified ledger and returns what an auditor
observes: finding, refusal and discrepancy codes, or accused departments. Attacks are grouped by
attacker in `operators`, `departments`, `voters` and `outsiders`. `make docs` generates
docs/internals/attacks.md from them.
"""

from integration.attacks import departments, operators, outsiders, voters
from integration.attacks.registry import ATTACKS, Attack

MODULES_BY_ATTACKER = {
    "operator": operators,
    "department": departments,
    "leader": voters,
    "majority": voters,
    "outsider": outsiders,
}
"""The module of each attacker's attacks, in the order of the generated page."""

UNDETECTABLE = (
    (
        "A provider serves false data",
        "The ledger records what was served, not whether it was true.",
    ),
    (
        "Provider and consumer exchange data without a receipt",
        "Colluding parties can bypass the ledger. One honest party prevents this.",
    ),
    (
        "A leader or a majority censors a department's records",
        "Censorship leaves no trace in the ledger. The department sees that its signed record is "
        "never certified.",
    ),
    (
        "An application passes on data that it received",
        "Delivered rows cannot be tracked. The receipts show who may have seen a field.",
    ),
    (
        "An old proof is presented as current",
        "The proof is valid for the height and time that it states. Request one under a newer "
        "checkpoint.",
    ),
    (
        "A majority forks the ledger and nobody sees both branches",
        "Each branch is valid on its own. Auditors detect the fork by comparing checkpoints.",
    ),
)
"""Attacks that no auditor of the ledger can detect, and why."""


def list_attacks() -> list[Attack]:
    """Return all attacks, ordered by attacker."""
    return sorted(ATTACKS, key=lambda each: list(MODULES_BY_ATTACKER).index(each.attacker))
