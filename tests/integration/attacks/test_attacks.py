"""Runs every attack in the catalogue and checks that it is detected as documented."""

from collections import Counter

import pytest

from integration.attacks.catalogue import list_attacks
from integration.attacks.registry import KEY_HOLDERS, Attack
from integration.attacks.target_ledger import TargetLedger, finding_codes, make_target_ledger


@pytest.fixture(scope="module")
def target() -> TargetLedger:
    return make_target_ledger()


def test_ledger_is_valid_before_attacks(target: TargetLedger) -> None:
    assert finding_codes(target.branch) == set()


@pytest.mark.parametrize("attack", list_attacks(), ids=lambda attack: attack.run.__name__)
def test_attack_is_detected_as_documented(attack: Attack, target: TargetLedger) -> None:
    seen = attack.run(target.copy())
    assert attack.expected in seen
    named = {each for each in seen if each.startswith(("accuses ", "nobody"))}
    assert named <= {attack.expected}, "nobody else is accused"


def test_attacks_do_not_modify_shared_ledger(target: TargetLedger) -> None:
    assert finding_codes(target.branch) == set()


def test_catalogue_has_at_least_40_diverse_attacks() -> None:
    assert len(list_attacks()) >= 40
    assert len({attack.name for attack in list_attacks()}) == len(list_attacks())
    assert max(Counter(attack.mechanism for attack in list_attacks()).values()) <= 3
    assert sum(attack.attacker in KEY_HOLDERS for attack in list_attacks()) >= 10
