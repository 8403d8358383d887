"""Searches for seeds that catch the seeded bugs.

    PYTHONPATH=tests .venv/bin/python -m simulation.replicas.bug_search [WORD…]
    PYTHONPATH=tests .venv/bin/python -m simulation.replicas.bug_search --stale

The first command selects the bugs whose name or pitfall matches a word. For each, it tries up to
ORDINARY_SEEDS_MAX ordinary seeds, then seeds with the bug's own profile, which `test_bugs.py` uses.
A bug with a scenario (`scenarios`) is tried only in that scenario. The results
are stored in `bugs/found.json`.

After a product change, a stored seed may no longer catch its bug, and `test_bugs.py` spends minutes
trying others. `--stale` replaces such seeds.
"""

import json
import signal
import sys
from collections.abc import Iterable
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from simulation.replicas.bugs import BUGS, UNCAUGHT, Bug, seeded
from simulation.replicas.randomness import RandomSource
from simulation.replicas.runs import run_simulation
from simulation.replicas.scenarios import run_scenario

SEED_S_MAX = 30
SEEDS_MAX = 5_000
SCENARIO_SEEDS_MAX = 100
ORDINARY_SEEDS_MAX = 60
"""Maximum number of seeds to try without the bug's profile."""

STEPS = {"crash": 2_000, "byzantine": 1_000, "hostile": 1_000}

RESULTS_PATH = Path(__file__).parent / "bugs" / "found.json"
"""Results by bug name: ordinary seeds needed, the failure, and a seed for the bug's profile."""


@dataclass(frozen=True, slots=True)
class Caught:
    """A caught bug: the number of seeds tried, the last of them, and its failure message."""

    seeds: int
    seed: int
    message: str


def first_catch(bug: Bug, seeds: Iterable[int], *, profile: str = "") -> Caught | None:
    """Return the first of the seeds that catches the bug, or None."""
    with seeded(bug):
        for count, seed in enumerate(seeds, 1):
            message = failure_of_seed(seed, mode=bug.mode, profile=profile, scenario=bug.scenario)
            if message is not None:
                return Caught(count, seed, message)
    return None


def failure_of_seed(seed: int, *, mode: str, profile: str = "", scenario: str = "") -> str | None:
    """Run a seed and return its failure message, or None. A timeout counts as a failure."""

    def on_timeout(*_: object) -> None:
        raise TimeoutError("the run timed out")

    previous = signal.signal(signal.SIGPROF, on_timeout)
    signal.setitimer(signal.ITIMER_PROF, SEED_S_MAX)
    try:
        if scenario:
            run_scenario(scenario, seed)
        else:
            run_simulation(RandomSource(seed=seed), mode=mode, steps=STEPS[mode], profile=profile)
    except Exception as error:  # noqa: BLE001 - any failure is a result here
        return f"{type(error).__name__}: {error}".splitlines()[0][:100]
    finally:
        signal.setitimer(signal.ITIMER_PROF, 0)
        signal.signal(signal.SIGPROF, previous)
    return None


def load_results() -> dict[str, Any]:
    """Load the results of earlier searches."""
    return dict(json.loads(RESULTS_PATH.read_text())) if RESULTS_PATH.exists() else {}


def search(bug: Bug) -> dict[str, Any] | None:
    """Return the bug's entry for `found.json`, or None if no seed catches it."""
    caught = first_catch(bug, range(SCENARIO_SEEDS_MAX if bug.scenario else ORDINARY_SEEDS_MAX))
    with_profile = (
        first_catch(bug, range(SEEDS_MAX), profile=bug.profile) if bug.profile else caught
    )
    if with_profile is None:
        return None
    seeds, message = (0, with_profile.message) if caught is None else (caught.seeds, caught.message)
    return {"seeds": seeds, "message": message, "seed": with_profile.seed}


def find_catching_seed(bug: Bug) -> int | None:
    """Return the stored seed if it still catches the bug, else the first seed that does."""
    caught = first_catch(
        bug, (load_results()[bug.name]["seed"], *range(SEEDS_MAX)), profile=bug.profile
    )
    return None if caught is None else caught.seed


def refresh_stale_seeds() -> None:
    """Replace each stored seed that no longer catches its bug."""
    results = load_results()
    caught = [bug for bug in BUGS if bug.name in results]
    with ProcessPoolExecutor() as pool:
        for bug, seed in zip(caught, pool.map(find_catching_seed, caught), strict=True):
            if seed is not None and seed != results[bug.name]["seed"]:
                print(f"{bug.name:75} {results[bug.name]['seed']} -> {seed}", flush=True)
                results[bug.name]["seed"] = seed
    RESULTS_PATH.write_text(json.dumps(results, indent=1) + "\n")


def main() -> None:
    words = sys.argv[1:]
    if words == ["--stale"]:
        refresh_stale_seeds()
        return
    results = {
        name: result
        for name, result in load_results().items()
        if name in {bug.name for bug in BUGS}
    }
    for bug in BUGS:
        if words and not any(word in bug.name or word == bug.pitfall for word in words):
            continue
        if not words and bug.name in UNCAUGHT:
            continue
        result = search(bug)
        print(f"{bug.pitfall:7} {bug.name:75} {result or 'NOT CAUGHT'}", flush=True)
        results.pop(bug.name, None)
        if result is not None:
            results[bug.name] = result
        RESULTS_PATH.write_text(json.dumps(dict(sorted(results.items())), indent=1) + "\n")


if __name__ == "__main__":
    main()
