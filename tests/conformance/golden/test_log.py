"""Every entry that a release executed still has the same result. See `log.py`."""

from itertools import islice

import pytest
from support.golden_data import GOLDEN, RELEASES, read_golden

from conformance.golden.advice import EXECUTION_ADVICE
from conformance.golden.log import find_differences, list_missing_cases, read_log
from contracts.refusals import REFUSALS

DIFFERENCES_MAX = 5


@pytest.mark.parametrize("release", RELEASES)
def test_recorded_entries_have_same_outcomes_and_block_hashes(release: str) -> None:
    trees = read_log(GOLDEN / release / "log.xz")
    found = (each for tree in trees for each in find_differences(tree))
    differences = list(islice(found, DIFFERENCES_MAX))
    if differences:
        raise AssertionError("\n".join([*differences, EXECUTION_ADVICE]))


def test_latest_log_has_every_released_kind_action_and_refusal() -> None:
    snapshot = read_golden(RELEASES[-1], "interfaces.json")
    missing = list_missing_cases(
        read_log(GOLDEN / RELEASES[-1] / "log.xz"),
        rules=int(snapshot["rules"]["supported"][0]),
        released_codes=snapshot["error codes of refusals"]["offers"],
    )
    assert not missing, f"No released rules version has {missing}. {EXECUTION_ADVICE}"


def test_log_without_a_case_is_incomplete() -> None:
    missing = list_missing_cases([], rules=1, released_codes=REFUSALS)
    assert {"record kind grant.approve", "action ChangeVoters", "refusal replayed"} < {*missing}
    assert "refusal query-refused" not in missing
