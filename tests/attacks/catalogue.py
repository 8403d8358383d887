"""The attack catalogue: what somebody does to real bytes, and what the auditor then says.

Each attack is a function that does it to a copy of a certified ledger and returns everything that
an auditor sees of it: codes of findings and refusals, gaps, names. They stand in `operators`,
`departments`, `powers` and `outsiders`, by who does them. `make docs` writes
docs/internals/attacks.md.
"""

from attacks import departments, operators, outsiders, powers
from attacks.listing import ATTACKS, Attack

BY = {
    "operator": operators,
    "department": departments,
    "leader": powers,
    "majority": powers,
    "outsider": outsiders,
}
"""Where the attacks of each stand, in the order of the page."""

UNSEEN = (
    (
        "A provider hands over false data",
        "The ledger says what was handed over, not whether it was true.",
    ),
    (
        "Provider and consumer exchange without any receipt",
        "Both sides together need no ledger. One honest side prevents it.",
    ),
    (
        "A leader or a majority leaves a department's records out",
        "They leave no trace in the ledger. The department sees that nothing is certified, and "
        "keeps its signed record.",
    ),
    (
        "An app passes on what it received",
        "Nobody can follow rows that an app has. The receipts say who may have seen a field.",
    ),
    (
        "Somebody shows an old proof as if it were of today",
        "The proof is true for the height and time that it names. Ask for one under a newer "
        "checkpoint.",
    ),
    (
        "A majority forks the ledger and nobody ever sees both sides",
        "Each side alone is whole. Auditors who compare checkpoints with each other find it.",
    ),
)
"""What no auditor of this ledger can see, and why."""


def attacks() -> list[Attack]:
    """All attacks, by who does them."""
    return sorted(ATTACKS, key=lambda each: list(BY).index(each.who))
