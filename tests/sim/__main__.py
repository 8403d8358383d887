"""`python -m sim SEED RUNS`: simulates RUNS clusters per mode, in PROCESSES processes.

Seeds count up from SEED, and each runs in every mode. Prints how often each kind of fault struck,
and how to repeat a failing seed. Fails if a seed failed, or a kind never struck in SEEDS_ENOUGH
seeds.
"""

import sys

from sim.modes import MODES
from sim.seeds import Tally, missing_kinds, run_parallel
from sim.struck import WHAT

PART = 5
"""Number of seeds that a process runs at a time."""

SEEDS_ENOUGH = 3_000
"""Number of seeds after which a kind of fault is missing only once in many thousand runs."""


def main(first: int, runs: int) -> int:
    """Run the command. Returns 1 if something is wrong."""
    tallies = {mode: run_parallel(first, runs, mode=mode, part=PART) for mode in MODES}
    wrong = max(report(mode, tally) for mode, tally in tallies.items())
    for mode, tally in tallies.items():
        for seed, spoken in tally.failures:
            print(f"FAILED seed {seed} in mode {mode}: {spoken}", flush=True)
    return wrong


def report(mode: str, tally: Tally) -> int:
    """Print the results of a mode's seeds. Returns 1 if something is wrong."""
    print(f"\n{mode}: {tally.seeds} seeds, {tally.steps:,} steps, {len(tally.failures)} failures")
    for kind, count in sorted(tally.counts.items()):
        print(f"{count:12,} {kind:28} {WHAT.get(kind, '')}")
    missing = missing_kinds(tally, mode)
    print(f"never struck: {', '.join(missing) or 'none'}", flush=True)
    return int(bool(tally.failures or (missing and tally.seeds >= SEEDS_ENOUGH)))


if __name__ == "__main__":
    sys.exit(main(int(sys.argv[1]), int(sys.argv[2])))
