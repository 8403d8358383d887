"""Simulates RUNS clusters per mode in PROCESSES worker processes.

    python -m simulation.replicas SEED RUNS

Seeds count up from SEED. Prints how often each kind of fault was injected, and how to reproduce a
failure. Exits with 1 if a seed fails, or if a kind of fault never occurs in COVERAGE_SEEDS_MIN
seeds.
"""

import sys

from simulation.replicas.fault_descriptions import DESCRIPTIONS
from simulation.replicas.modes import MODES
from simulation.replicas.seeds import Stats, missing_kinds, run_parallel

BATCH_SIZE = 5
"""Number of seeds per worker task."""

COVERAGE_SEEDS_MIN = 3_000
"""Number of seeds at which a kind of fault is absent by chance only once in many thousand runs."""


def main(first: int, runs: int) -> int:
    """Run all modes and return the exit status."""
    stats_by_mode = {
        mode: run_parallel(first, runs, mode=mode, batch_size=BATCH_SIZE) for mode in MODES
    }
    exit_status = max(print_results(mode, stats) for mode, stats in stats_by_mode.items())
    for mode, stats in stats_by_mode.items():
        for seed, message in stats.failures:
            print(f"FAILED seed {seed} in mode {mode}: {message}", flush=True)
    return exit_status


def print_results(mode: str, stats: Stats) -> int:
    """Print the statistics of one mode and return its exit status."""
    print(f"\n{mode}: {stats.seeds} seeds, {stats.steps:,} steps, {len(stats.failures)} failures")
    for kind, count in sorted(stats.counts.items()):
        print(f"{count:12,} {kind:28} {DESCRIPTIONS.get(kind, '')}")
    missing = missing_kinds(stats, mode)
    print(f"never occurred: {', '.join(missing) or 'none'}", flush=True)
    return int(bool(stats.failures or (missing and stats.seeds >= COVERAGE_SEEDS_MIN)))


if __name__ == "__main__":
    sys.exit(main(int(sys.argv[1]), int(sys.argv[2])))
