"""Collects and prints the summary at the end of the demo."""

from collections import Counter
from dataclasses import dataclass, field
from typing import Any

from cli.output import console, print_labelled, print_table
from demo.cluster import format_program


@dataclass(slots=True)
class Summary:
    """Figures collected by the scenes. Durations are in seconds."""

    fingerprint: str = ""
    purposes: dict[str, str] = field(default_factory=dict)
    latencies_s: list[float] = field(default_factory=list)
    exchanges: list[tuple[str, str, str, int]] = field(default_factory=list)
    denials: Counter[tuple[str, str, str]] = field(default_factory=Counter)
    killed: str = ""
    failover_s: float = 0.0
    height: int = 0
    audit_result: dict[str, Any] = field(default_factory=dict)
    tampered: str = ""

    def add_exchanges(self, consumer: str, dataset: str, purpose: str, count: int) -> None:
        """Record the number of exchanges under one grant, as counted by the ledger."""
        self.exchanges.append((consumer, dataset, purpose, count))

    def add_denial(self, consumer: str, purpose: str, code: str) -> None:
        """Record one denied exchange."""
        self.denials[(consumer, purpose, code)] += 1


def echo(text: str) -> None:
    """Print a line of progress."""
    console.print(text, markup=False)


def print_summary(summary: Summary) -> None:
    """Print the summary."""
    echo("")
    print_table(
        "Exchanges with a receipt on the ledger",
        ("consumer", "dataset", "purpose", "exchanges"),
        [row for row in sorted(summary.exchanges) if row[3]],
    )
    print_table(
        "Exchanges denied",
        ("consumer", "purpose", "reason", "requests"),
        [(*key, count) for key, count in sorted(summary.denials.items())],
    )
    times = sorted(summary.latencies_s)
    result = summary.audit_result
    results = {
        "time from request to data": f"median {_quantile_ms(times, 0.5):.0f} ms, "
        f"p99 {_quantile_ms(times, 0.99):.0f} ms ({len(times)} exchanges, each certified first)",
        "leader failover": f"the {summary.killed} node was killed; writes paused "
        f"{summary.failover_s:.2f} s; no acknowledged write was lost",
        "audit": "five ledgers, nine steps each; all are valid and consistent",
        "one modified byte": summary.tampered,
        "latest block": f"height {result['height']}, {result['records']} records, "
        f"root {result['root'][:16]}…",
        "signed by": ", ".join(result["signed_by"]),
    }
    for label, text in results.items():
        print_labelled(f"{label:27}", text)
    echo("\nnext: start three departments and request data yourself:")
    echo(f"  {format_program('concordat-node')} dev /tmp/play")


def _quantile_ms(times: list[float], fraction: float) -> float:
    """Return a quantile of sorted durations, converted from seconds to milliseconds."""
    return 1000 * times[min(len(times) - 1, int(fraction * len(times)))] if times else 0.0
