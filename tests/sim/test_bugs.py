"""Each seeded bug is caught by an invariant of the simulator, and only because of the bug.

A bug runs with its known seed. If the product has changed since, the test also tries some others.
"""

import pytest

from sim.bugs import BUGS, HOLES, Bug, seeded
from sim.catching import caught_in, known, what_speaks
from sim.runs import run_seed

SEEDS_MAX = 100
BROKEN_PATCH = ("AttributeError", "NameError", "TypeError")
KNOWN = known()
CAUGHT = [bug for bug in BUGS if bug.name not in HOLES]
RUNS = sorted({(bug.mode, bug.temper, bug.situation, KNOWN[bug.name]["seed"]) for bug in CAUGHT})


@pytest.mark.slow
@pytest.mark.parametrize("bug", CAUGHT, ids=lambda bug: bug.name)
def test_a_seeded_bug_is_caught(bug: Bug) -> None:
    """R44. A file is lost because its folder was not synced."""
    seeds = (KNOWN[bug.name]["seed"], *range(SEEDS_MAX))
    caught = caught_in(bug, seeds, temper=bug.temper)
    assert caught is not None, bug.name
    assert not caught.spoken.startswith(BROKEN_PATCH), "the patch does not fit the product"


@pytest.mark.slow
@pytest.mark.parametrize(("mode", "temper", "situation", "seed"), RUNS)
def test_the_same_seed_holds_without_the_bug(
    mode: str, temper: str, situation: str, seed: int
) -> None:
    assert what_speaks(seed, mode=mode, temper=temper, situation=situation) is None


def test_each_bug_fits_the_product_which_is_whole_again_afterwards() -> None:
    for bug in BUGS:
        with seeded(bug):  # it asserts that the source has each text to replace
            pass
    run_seed(1, steps=500)


def test_holes_are_bugs_that_exist() -> None:
    assert {bug.name for bug in BUGS} >= HOLES
