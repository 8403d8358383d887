"""The registry of attacks."""

from collections.abc import Callable
from dataclasses import dataclass

from integration.attacks.target_ledger import TargetLedger

AttackFunction = Callable[[TargetLedger], set[str]]


@dataclass(frozen=True)
class Attack:
    """An entry in the attack catalogue.

    Attributes:
        name: Description of the attack.
        expected: The code, error or accusation that the auditor observes.
        evidence: What the auditor can show to third parties.
    """

    name: str
    attacker: str
    mechanism: str
    expected: str
    evidence: str
    run: AttackFunction


ATTACKS: list[Attack] = []

KEY_HOLDERS = ("department", "leader", "majority")
"""Attackers that have valid ledger keys."""

LEDGER_COPY = "the ledger copy, which anyone can verify"
EVIDENCE_FILE = "an evidence file with both signatures"
SIGNED_RECORDS = "both signed records, each with a proof file"
FILE_REJECTED = "none needed: the file is rejected"


def attack(
    attacker: str, mechanism: str, expected: str, evidence: str
) -> Callable[[AttackFunction], AttackFunction]:
    """Register a function as an attack. Its docstring becomes the description."""

    def register(function: AttackFunction) -> AttackFunction:
        name = (function.__doc__ or "").strip().rstrip(".")
        ATTACKS.append(Attack(name, attacker, mechanism, expected, evidence, function))
        return function

    return register


def flip_bit(value: bytes, offset: int) -> bytes:
    changed = bytearray(value)
    changed[offset] ^= 1
    return bytes(changed)
