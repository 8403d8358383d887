"""Durations, sizes and repetitions of the benchmarks."""

import os
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple


class AgeingSizes(NamedTuple):
    """Sizes of the consortia in workload `ageing` (`benchmarks.ageing.fixtures`).

    Attributes:
        grants: Grants of the wide consortium.
        lookups, consents: Their numbers per quarter in the deep consortium.
        daily_lookups: Lookups on the day that the nodes index and recount.
        backlog: Unindexed receipts per quarter of age.
    """

    grants: int = 1_500
    lookups: int = 1_500
    consents: int = 300
    daily_lookups: int = 2_000
    backlog: int = 400


@dataclass(frozen=True, slots=True)
class Settings:
    """Benchmark settings.

    Attributes:
        runs: Measured runs per setting.
        seconds: Duration of each run.
        warm_up_s: Duration of the warm-up.
        nodes: Cluster size.
        ledger_records: Signed records in workloads `verification` and `restarts`, which use ten
            times as many bulk receipts.
        sizes: Ledger sizes in workload `growth`, in signed records.
        receipts: Totals of acknowledged receipts that workload `growth` adds afterwards.
        compared_runs: Runs on each of the two ledgers in workload `growth`. Must be even because
            the order alternates. LevelDB compacts at four 16 MB tables (about 40,000 records),
            using a quarter of the CPU for several seconds; the runs must add more than that to each
            ledger to include this cost.
        members: Cluster sizes in workload `members`, each with five voters.
        export_rows: Rows of the table in workload `exports`.
        audited_exchanges: Ledger sizes in workload `audit`, in exchanges.
        stored_lookups: The two sizes in workload `large-stores`.
        restored_lookups: Lookups on the ledger in workload `restore`.
        mixed_load_s: Duration of workload `memory`.
        rows: The rows that workload `ageing` or `features` measures. Empty means all.
        feature_divisor: Divides the sizes of the inputs in workload `features`.
        is_other_shape: Workload `features` uses its second set of inputs.
        scenarios: The scenarios that workload `availability` plays. Empty means its usual ones.
        profile: Directory for node profiles. Profiling makes nodes several times slower.
        flames: Directory for flame graphs, with a subdirectory per workload (`benchmarks.flames`).
    """

    runs: int = 5
    seconds: float = 10.0
    warm_up_s: float = 3.0
    nodes: int = 3
    ledger_records: int = 100_000
    sizes: tuple[int, ...] = (10_000, 1_000_000, 10_000_000)
    receipts: tuple[int, ...] = (10_000_000,)
    compared_runs: int = 6
    members: tuple[int, ...] = (5, 15, 30, 50)
    export_rows: int = 10_000_000
    audited_exchanges: tuple[int, ...] = (10_000, 1_000_000)
    stored_lookups: tuple[int, int] = (20_000, 2_000_000)
    restored_lookups: int = 50_000
    mixed_load_s: float = 1_800.0
    ageing: AgeingSizes = field(default_factory=AgeingSizes)
    rows: tuple[str, ...] = ()
    feature_divisor: int = 1
    is_other_shape: bool = False
    scenarios: tuple[str, ...] = ()
    profile: Path | None = None
    flames: Path | None = None

    @property
    def cores(self) -> int:
        """Number of CPU cores available to this process."""
        return len(os.sched_getaffinity(0))


QUICK = Settings(
    runs=3,
    seconds=4.0,
    warm_up_s=1.5,
    ledger_records=5_000,
    sizes=(10_000, 50_000),
    receipts=(500_000,),
    compared_runs=2,
    members=(5, 15),
    export_rows=1_000_000,
    audited_exchanges=(10_000, 50_000),
    stored_lookups=(20_000, 100_000),
    restored_lookups=2_000,
    mixed_load_s=180.0,
    feature_divisor=10,
    ageing=AgeingSizes(grants=40, lookups=60, consents=20, daily_lookups=200, backlog=30),
)
