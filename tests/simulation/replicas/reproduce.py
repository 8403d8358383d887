"""Reproduces a run byte for byte.

    PYTHONPATH=tests .venv/bin/python -m simulation.replicas.reproduce SOURCE

SOURCE is a trace file or a seed. `--mode` and `--steps` apply to a seed. `--shrink` minimizes a
failing trace and writes the result next to the original.
"""

import argparse
from pathlib import Path

from simulation.replicas.bugs import seeded_by_name
from simulation.replicas.modes import MODES
from simulation.replicas.runs import STEPS, Result, read_trace, run_seed, run_trace
from simulation.replicas.shrink import shrink


def main() -> None:
    parser = argparse.ArgumentParser(prog="simulation.replicas.reproduce", description=__doc__)
    parser.add_argument("source")
    parser.add_argument("--mode", default=MODES[0], choices=MODES)
    parser.add_argument("--steps", type=int, default=STEPS)
    parser.add_argument("--shrink", action="store_true")
    args = parser.parse_args()
    if args.source.isdigit():
        show(run_seed(int(args.source), mode=args.mode, steps=args.steps))
        return
    path = Path(args.source)
    trace = read_trace(path)
    with seeded_by_name(trace.bug):
        if args.shrink:
            smaller = shrink(trace)
            target = path.with_suffix(".small.trace")
            target.write_text(smaller.to_text(), encoding="ascii")
            print(f"{len(trace.frames)} frames became {len(smaller.frames)}: {target}")
            trace = smaller
        show(run_trace(trace))


def show(result: Result) -> None:
    """Print the result of a successful run."""
    world = result.world
    print(
        f"passed: {len(world.history.acknowledged)} records, {len(world.invariants.leaders)} terms"
    )
    print(f"digest {result.digest().hex()}")


if __name__ == "__main__":
    main()
