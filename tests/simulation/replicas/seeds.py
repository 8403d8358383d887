"""Runs many seeds, counts the injected faults, and saves a trace for each failure."""

import os
from collections import Counter
from collections.abc import Iterable
from concurrent.futures import ProcessPoolExecutor, as_completed
from dataclasses import dataclass, field

from support.paths import PROJECT

from simulation.replicas.byzantine import TAMPERINGS
from simulation.replicas.governance import PROPOSAL_KINDS
from simulation.replicas.hostile import ATTACKS
from simulation.replicas.keyring import ROTATIONS
from simulation.replicas.options import KINDS, Options
from simulation.replicas.randomness import RandomSource, Trace
from simulation.replicas.restores import RESTORES
from simulation.replicas.runs import STEPS, Result, run_simulation

TRACE_DIR = PROJECT / ".simulator"
"""Directory for the traces of failing seeds."""

PROCESSES = int(os.environ.get("PROCESSES", "0")) or os.cpu_count() or 1
"""Number of worker processes for parallel runs."""

EVENTS = (
    "loss",
    "duplication",
    "reordering",
    "long-delay",
    "late-copy",
    "crash-at-write",
    "write-lost",
    "write-landed",
    "write-torn",
    "watermark-lag",
    "log-compacted",
    "block-sync",
    "fallback-sync",
    "batched-inputs",
    "idle-tick",
    "busy",
)
"""Counters of message, write, input and log events (`world`, `network`)."""

RUN_PROPERTIES = tuple(Options().run_properties)
"""Properties that are counted once per run."""

MEMBERS = (
    *(f"decided-{kind}" for kind in PROPOSAL_KINDS),
    "crash-while-joint",
    "leader-left",
    "node-retired",
    "non-member-started",
    *RESTORES,
)
"""Outcomes of membership changes (`governance`)."""


BYZANTINE_OUTCOMES = (
    "decided-admit",
    "decided-replace",
    "decided-retire",
    "node-retired",
    "key-added",
    "key-revoked",
    "certified-fork",
    "byzantine-accused",
)
"""Outcomes of Byzantine runs, including their membership changes."""


@dataclass(slots=True)
class Stats:
    """Statistics over many seeds. `failures` holds (seed, message) pairs."""

    seeds: int = 0
    steps: int = 0
    counts: Counter[str] = field(default_factory=Counter)
    failures: list[tuple[int, str]] = field(default_factory=list)

    def add(self, result: Result) -> None:
        """Add a successful run."""
        world = result.world
        self.seeds += 1
        self.steps += world.safety_steps
        self.counts.update(world.counts)
        self.counts["acknowledged"] += len(world.history.acknowledged)
        self.counts["linearizable-read"] += world.history.reads
        self.counts["terms-with-leader"] += len(world.invariants.leaders)
        self.counts["accusation"] += len(world.invariants.accusations)
        refusals = (refused.code for refused in world.history.refused.values())
        self.counts["unknown-key-refused"] += sum(code == "unknown-key" for code in refusals)

    def merge(self, other: Stats) -> None:
        """Add the counts of other seeds."""
        self.seeds += other.seeds
        self.steps += other.steps
        self.counts.update(other.counts)
        self.failures += other.failures


def missing_kinds(stats: Stats, mode: str) -> list[str]:
    """Return the kinds of fault that never occurred, which indicates a gap in coverage."""
    return [kind for kind in kinds_of(mode) if not stats.counts[kind]]


def kinds_of(mode: str) -> tuple[str, ...]:
    """Return every kind of fault of a mode."""
    return {
        "crash": (*KINDS, *EVENTS, *RUN_PROPERTIES, *MEMBERS, *ROTATIONS),
        "byzantine": (*TAMPERINGS, *BYZANTINE_OUTCOMES),
        "hostile": (*ATTACKS, "hostile-altered", "honest-diverged", "byzantine-accused"),
    }[mode]


def try_seed(seed: int, *, mode: str, steps: int = STEPS) -> Result | str:
    """Run a seed. On failure, save its trace, print how to reproduce it and return the message."""
    rng = RandomSource(seed=seed)
    try:
        return run_simulation(rng, mode=mode, steps=steps)
    except Exception as error:  # noqa: BLE001 - any failure fails the seed
        message = f"{type(error).__name__}: {error}".splitlines()[0]
        path = save_trace(rng, seed, mode=mode, steps=steps, message=message)
        print(
            f"{message}\nreproduce: PYTHONPATH=tests .venv/bin/python "
            f"-m simulation.replicas.reproduce {path}"
        )
        return message


def save_trace(rng: RandomSource, seed: int, *, mode: str, steps: int, message: str) -> str:
    """Write a failing seed's trace and return its path relative to the repository root."""
    TRACE_DIR.mkdir(exist_ok=True)
    path = TRACE_DIR / f"{mode}-{seed}.trace"
    frames = tuple(map(tuple, rng.frames))
    trace = Trace(mode, "", steps, frames, (f"seed {seed}", message))
    path.write_text(trace.to_text(), encoding="ascii")
    return str(path.relative_to(TRACE_DIR.parent))


def run_range(seeds: Iterable[int], *, mode: str, steps: int = STEPS) -> Stats:
    """Run every seed of a range in this process."""
    stats = Stats()
    for seed in seeds:
        result = try_seed(seed, mode=mode, steps=steps)
        if isinstance(result, str):
            stats.seeds += 1
            stats.failures.append((seed, result))
        else:
            stats.add(result)
    return stats


def run_parallel(first: int, count: int, *, mode: str, batch_size: int = 50) -> Stats:
    """Run `count` seeds, starting at `first`, in worker processes."""
    stats = Stats()
    with ProcessPoolExecutor(PROCESSES) as pool:
        futures = [
            pool.submit(run_range, range(start, min(start + batch_size, first + count)), mode=mode)
            for start in range(first, first + count, batch_size)
        ]
        for future in as_completed(futures):
            stats.merge(future.result())
    return stats
