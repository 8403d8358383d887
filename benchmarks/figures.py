"""Benchmark results, reported as a table and as JSON."""

import json
import platform
import statistics
import time
from collections.abc import Sequence
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Any

from rich.console import Console
from rich.table import Table

from benchmarks.driver import Run
from benchmarks.machine import Primitives

Figures = dict[str, float]
"""Measured values by label. A label ends with its unit."""


@dataclass(frozen=True, slots=True)
class Result:
    """One table row: a workload with one setting, measured several times.

    Attributes:
        rates: Operations per second of each run.
        p50_ms: Median over the runs of this percentile, as are `p90_ms` and `p99_ms`.
        max_ms: Highest latency in any run.
        cpu_s_per_1000: CPU time of all nodes per 1,000 operations.
        rss_max_mb: Resident memory of the largest process, including mapped files.
        own_max_mb: The same without mapped files.
        limit_rate: Theoretical limit on this machine (`benchmarks.limit`), or None if undefined.
    """

    workload: str
    setting: str
    rates: list[float]
    p50_ms: float
    p90_ms: float
    p99_ms: float
    max_ms: float
    cpu_s_per_1000: float | None = None
    rss_max_mb: float | None = None
    own_max_mb: float | None = None
    syncs_per_s: float | None = None
    disk_bytes_per_operation: float | None = None
    wire_bytes_per_operation: float | None = None
    limit_rate: float | None = None
    notes: str = ""

    @property
    def rate(self) -> float:
        """The median rate."""
        return statistics.median(self.rates)


@dataclass(frozen=True, slots=True)
class Comparison:
    """One figure of a young and an old consortium. `sizes` is such as "3 and 12 quarters"."""

    row: str
    figure: str
    sizes: str
    young: float
    old: float

    @property
    def ratio(self) -> float | None:
        """The old consortium's figure divided by the young one's, or None if that is zero."""
        return self.old / self.young if self.young else None


@dataclass(frozen=True, slots=True)
class Situation:
    """One scenario of workload `availability`.

    Attributes:
        requests: The requests of all kinds that a healthy node and source could have served.
        p50_ms, max_ms: Latencies of the lookups among them, or of the calls if there are none.
        baseline: What `baseline_p50_ms` was measured on, such as the direct query.
        recovery_s: Time from the fault until lookups had their normal latency.
    """

    name: str
    requests: int
    failed: int
    p50_ms: float | None
    max_ms: float | None
    baseline: str
    baseline_p50_ms: float | None
    recovery_s: float | None
    notes: str


@dataclass(frozen=True, slots=True)
class FeatureCost:
    """One line of workload `features`.

    Attributes:
        figure: The feature and the unit, such as "Lookup in CSV, provider's CPU ms".
        size: The input, such as "10,000 rows".
        floor: What `floor_value` was measured on, in the same run and the same unit.
        target: The ratio that is aimed at, such as "≤ 2".
    """

    figure: str
    size: str
    value: float
    floor: str
    floor_value: float
    target: str = "≤ 2"

    def format_cells(self) -> list[str]:
        """Return the attributes as text, with the ratio before the target."""
        value, floor_value = format_figure(self.value), format_figure(self.floor_value)
        ratio = f"{self.value / self.floor_value:.2f}" if self.floor_value else ""
        return [self.figure, self.size, value, self.floor, floor_value, ratio, self.target]


@dataclass(slots=True)
class BenchmarkResults:
    """All results of one benchmark invocation, and the measured primitives.

    Attributes:
        failures: Error message of each failed workload, by name.
    """

    primitives: Primitives
    results: list[Result] = field(default_factory=list)
    comparisons: list[Comparison] = field(default_factory=list)
    situations: list[Situation] = field(default_factory=list)
    features: list[FeatureCost] = field(default_factory=list)
    figures: Figures = field(default_factory=dict)
    failures: dict[str, str] = field(default_factory=dict)

    def add(self, result: Result | Comparison | Situation | FeatureCost | Figures) -> None:
        """Add a row to the table that it belongs to."""
        if isinstance(result, Comparison):
            self.comparisons.append(result)
        elif isinstance(result, Situation):
            self.situations.append(result)
        elif isinstance(result, FeatureCost):
            self.features.append(result)
        elif isinstance(result, dict):
            self.figures |= result
        else:
            self.results.append(result)

    def show(self) -> None:
        """Print the table."""
        table = Table(title="medians over the runs, the spread of rates in brackets")
        for name in ("workload", "setting", "op/s", "p50 ms", "p90 ms", "p99 ms", "max ms"):
            table.add_column(name, justify="left" if name in ("workload", "setting") else "right")
        for name in (
            "CPU s/1000",
            "RSS MB",
            "own MB",
            "syncs/s",
            "B/op disk",
            "B/op wire",
            "of limit",
        ):
            table.add_column(name, justify="right")
        for result in self.results:
            spread = f"{result.rate:,.0f} ({min(result.rates):,.0f}–{max(result.rates):,.0f})"
            limit = None if result.limit_rate is None else result.rate / result.limit_rate
            table.add_row(
                result.workload,
                result.setting,
                spread,
                f"{result.p50_ms:.1f}",
                f"{result.p90_ms:.1f}",
                f"{result.p99_ms:.1f}",
                f"{result.max_ms:.0f}",
                _format_cell(result.cpu_s_per_1000, ".2f"),
                _format_cell(result.rss_max_mb, ".0f"),
                _format_cell(result.own_max_mb, ".0f"),
                _format_cell(result.syncs_per_s, ".0f"),
                _format_cell(result.disk_bytes_per_operation, ",.0f"),
                _format_cell(result.wire_bytes_per_operation, ",.0f"),
                _format_cell(limit, ".0%"),
            )
        console = Console(width=180)
        if self.results:
            console.print(table)
        if self.comparisons:
            console.print(_tabulate_comparisons(self.comparisons))
        if self.situations:
            console.print(_tabulate_situations(self.situations))
        if self.features:
            console.print(_tabulate_features(self.features))
        if self.figures:
            console.print(_tabulate_figures(self.figures))
        for result in self.results:
            if result.notes:
                console.print(f"{result.workload}, {result.setting}: {result.notes}")
        for name, reason in self.failures.items():
            console.print(f"FAILED: workload {name}: {reason}", markup=False)
        basis = self.primitives
        console.print(
            f"signature check {basis.check_us:.0f} µs, signature {basis.sign_us:.0f} µs, "
            f"SHA-256 of 300 bytes {basis.hash_us:.2f} µs, "
            f"synced write of 4 KiB {basis.sync_us:.0f} µs on this machine in this run"
        )

    def write(self, path: Path) -> None:
        """Write everything as JSON."""
        content: dict[str, Any] = {
            "when": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()),
            "machine": {"python": platform.python_version(), "system": platform.platform()},
            "primitives": asdict(self.primitives),
            "results": [asdict(result) for result in self.results],
            "comparisons": [asdict(each) | {"ratio": each.ratio} for each in self.comparisons],
            "situations": [asdict(each) for each in self.situations],
            "features": [asdict(each) for each in self.features],
            "figures": self.figures,
            "failures": self.failures,
        }
        path.write_text(json.dumps(content, indent=2) + "\n", encoding="utf-8")


def summarize(runs: Sequence[Run]) -> dict[str, Any]:
    """Return the rates and latencies of several runs as keyword arguments for `Result`."""

    def median_percentile(quantile: float) -> float:
        return statistics.median(run.percentile_ms(quantile) for run in runs)

    return {
        "rates": [run.rate for run in runs],
        "p50_ms": median_percentile(0.5),
        "p90_ms": median_percentile(0.9),
        "p99_ms": median_percentile(0.99),
        "max_ms": max(run.times_ms[-1] for run in runs),
    }


def merge_results(results: Sequence[Result]) -> Result:
    """Merge separately measured results of the same setting."""
    medians = {
        name: statistics.median(getattr(result, name) for result in results)
        for name, value in asdict(results[0]).items()
        if isinstance(value, float) and name != "max_ms"
    }
    return replace(
        results[0],
        rates=[rate for result in results for rate in result.rates],
        max_ms=max(result.max_ms for result in results),
        **medians,
    )


def _tabulate_comparisons(comparisons: Sequence[Comparison]) -> Table:
    table = Table("row", "figure", title="ageing")
    for name in ("sizes", "young", "old", "ratio"):
        table.add_column(name, justify="right")
    for each in comparisons:
        spec = ",.0f" if each.young >= 100 else ",.3f"
        values = (format(each.young, spec), format(each.old, spec))
        table.add_row(each.row, each.figure, each.sizes, *values, _format_cell(each.ratio, ".2f"))
    return table


def _tabulate_situations(situations: Sequence[Situation]) -> Table:
    table = Table("situation", title="availability")
    for name in ("failed", "p50 ms", "max ms", "baseline", "its p50 ms", "normal after s"):
        table.add_column(name, justify="right")
    table.add_column("notes")
    for each in situations:
        table.add_row(
            each.name,
            f"{each.failed} of {each.requests}",
            _format_cell(each.p50_ms, ",.0f"),
            _format_cell(each.max_ms, ",.0f"),
            each.baseline,
            _format_cell(each.baseline_p50_ms, ",.0f"),
            _format_cell(each.recovery_s, ".1f"),
            each.notes,
        )
    return table


def _tabulate_features(costs: Sequence[FeatureCost]) -> Table:
    table = Table("figure", title="features")
    for name in ("size", "value", "floor", "its value", "ratio", "target"):
        table.add_column(name, justify="right")
    for each in costs:
        table.add_row(*each.format_cells())
    return table


def _tabulate_figures(figures: Figures) -> Table:
    table = Table("figure")
    table.add_column("value", justify="right")
    for label, value in figures.items():
        table.add_row(label, format_figure(value))
    return table


def format_figure(value: float) -> str:
    """Format a value with two decimals if it is small."""
    return format(value, ",.0f" if value >= 100 else ".2f")


def _format_cell(value: float | None, spec: str) -> str:
    return "" if value is None else format(value, spec)
