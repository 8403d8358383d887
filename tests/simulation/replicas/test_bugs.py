"""The simulator catches each seeded bug, and the same seed passes without the bug.

Each bug runs with its stored seed first. Other seeds are tried in case the product has changed.
"""

import pytest

from simulation.replicas.bug_search import failure_of_seed, first_catch, load_results
from simulation.replicas.bugs import BUGS, UNCAUGHT, Bug, seeded
from simulation.replicas.runs import run_seed

SEEDS_MAX = 100
BROKEN_PATCH = ("AttributeError", "ImportError", "ModuleNotFoundError", "NameError", "TypeError")
KNOWN = load_results()
CAUGHT = [bug for bug in BUGS if bug.name not in UNCAUGHT]
RUNS = sorted({(bug.mode, bug.profile, bug.scenario, KNOWN[bug.name]["seed"]) for bug in CAUGHT})


@pytest.mark.slow
@pytest.mark.parametrize("bug", CAUGHT, ids=lambda bug: bug.name)
def test_seeded_bug_is_caught(bug: Bug) -> None:
    """R44. A file is lost because its directory was not synced."""
    seeds = (KNOWN[bug.name]["seed"], *range(SEEDS_MAX))
    caught = first_catch(bug, seeds, profile=bug.profile)
    assert caught is not None, bug.name
    assert not caught.message.startswith(BROKEN_PATCH), "the patch does not match the product"


@pytest.mark.slow
@pytest.mark.parametrize(("mode", "profile", "scenario", "seed"), RUNS)
def test_same_seed_passes_without_bug(mode: str, profile: str, scenario: str, seed: int) -> None:
    assert failure_of_seed(seed, mode=mode, profile=profile, scenario=scenario) is None


@pytest.mark.slow
def test_every_patch_applies_and_is_reverted() -> None:
    for bug in BUGS:
        with seeded(bug):  # asserts that each patch matches the source
            pass
    run_seed(1, steps=500)


def test_uncaught_list_names_only_existing_bugs() -> None:
    assert {bug.name for bug in BUGS} >= UNCAUGHT
