"""`record_kinds`: every kind is deliberately either a decision or routine."""

from common.record_kinds import DECISION_KINDS, ROUTINE_KINDS
from contracts.registry import CONTRACTS

DECISION_GROUPS = (
    "consortium.",
    "dataset.",
    "document.",
    "emergency.",
    "grant.",
    "key.",
    "policy.",
)
OTHER_DECISIONS = ("node.move", "retention.hold", "retention.release")


def test_every_kind_is_either_a_known_decision_or_routine() -> None:
    assert sorted([*DECISION_KINDS, *ROUTINE_KINDS]) == sorted(CONTRACTS)
    for kind in CONTRACTS:
        is_decision = kind.startswith(DECISION_GROUPS) or kind in OTHER_DECISIONS
        assert (kind in DECISION_KINDS) == is_decision, kind


def test_no_routine_kind_starts_like_a_decision() -> None:
    """`LedgerView.iter_records` selects kinds by prefix."""
    assert not [kind for kind in ROUTINE_KINDS if kind.startswith(DECISION_KINDS)]
