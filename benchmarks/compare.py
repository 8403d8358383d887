"""Compares the speed of the working tree with that of a commit: `make bench AGAINST=<commit>`.

A machine's speed drifts, so the two versions run in alternation, and each ratio is the median over
the rounds. Formats differ between versions, so each one runs its own benchmarks in its own
environment. A run is one `python -m benchmarks --quick --workload NAME`. The exceptions are the
`SHARED_WORKLOADS`.
"""

import json
import os
import shutil
import statistics
import subprocess
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path

import click
from rich.console import Console
from rich.table import Table

from benchmarks.__main__ import WORKLOADS
from benchmarks.figures import Figures, format_figure

ROOT = Path(__file__).resolve().parents[1]
CHECKOUTS = ROOT / ".venv" / "bench-commits"
"""Holds each compared commit with its environment, about 700 MB, until `make clean`."""

DEFAULT_WORKLOADS = ("city-traffic", "exchanges", "personal-data", "throughput")

SHARED_WORKLOADS = ("city-traffic", "personal-data", "scale-out")
"""Both versions run the working tree's copy of these, so that they read the same registers."""

_LIST_WORKLOADS = """
import json
from benchmarks.__main__ import WORKLOADS
print(json.dumps({function.__name__: name for name, function in WORKLOADS.items()}))
"""
"""A program that maps each workload's function to its name, which may differ between versions."""


@click.command()
@click.argument("commit")
@click.option(
    "--workload",
    "workloads",
    type=click.Choice(sorted(WORKLOADS)),
    multiple=True,
    default=DEFAULT_WORKLOADS,
)
@click.option("--rounds", type=click.IntRange(1), default=5, help="Runs of each version.")
@click.option("--json", "json_path", type=click.Path(path_type=Path), help="Also write JSON here.")
def main(commit: str, workloads: tuple[str, ...], rounds: int, json_path: Path | None) -> None:
    """Run the working tree and COMMIT in alternation, and print the ratios of their figures."""
    other = check_out(commit)
    other_names = json.loads(_run_python(other, "-c", _LIST_WORKLOADS))
    runs: dict[str, dict[str, list[Figures]]] = {}
    for workload in workloads:
        contenders = {"working tree": (ROOT, workload)}
        if other_name := other_names.get(WORKLOADS[workload].__name__):
            contenders[commit] = (other, other_name)
        else:
            click.echo(f"{commit} has no workload {workload}")
        if workload == "throughput":
            if shutil.which("etcd"):
                contenders["etcd"] = (ROOT, "etcd")
            else:
                click.echo("etcd is not installed: skipped")
        click.echo(f"workload {workload}")
        runs[workload] = _alternate(contenders, rounds)
        if json_path is not None:
            json_path.write_text(json.dumps(runs, indent=2) + "\n", encoding="utf-8")
    Console(width=150).print(tabulate(runs))


def check_out(commit: str) -> Path:
    """Return a directory with the files of a commit and their environment."""
    resolved = subprocess.run(
        ["git", "rev-parse", "--verify", "--quiet", f"{commit}^{{commit}}"],
        cwd=ROOT,
        capture_output=True,
        text=True,
    )
    if resolved.returncode:
        raise click.ClickException(f"{commit} is not a commit; `git log --oneline` lists them")
    commit_id = resolved.stdout.strip()
    directory = CHECKOUTS / commit_id
    if not (directory / ".venv" / ".ready").exists():
        directory.mkdir(parents=True, exist_ok=True)
        archive = subprocess.check_output(["git", "archive", commit_id], cwd=ROOT)
        subprocess.run(["tar", "-x"], input=archive, cwd=directory, check=True)
        if subprocess.run(["make", "--no-print-directory", "setup"], cwd=directory).returncode:
            raise click.ClickException(f"`make setup` failed for {commit} in {directory}")
    return directory


def _run_python(tree: Path, *arguments: str) -> str:
    """Run Python in a tree's environment, and return its output. Raises ClickException."""
    process = subprocess.run(
        [tree / ".venv" / "bin" / "python", *arguments],
        cwd=tree,
        env=os.environ | {"PYTHONPATH": "tests:examples"},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )
    if process.returncode:
        raise click.ClickException(f"the benchmarks failed in {tree}:\n{process.stdout}")
    return process.stdout


def _alternate(contenders: Mapping[str, tuple[Path, str]], rounds: int) -> dict[str, list[Figures]]:
    """Run each contender once per round. Every other round reverses their order."""
    runs: dict[str, list[Figures]] = {name: [] for name in contenders}
    order = list(contenders)
    for number in range(1, rounds + 1):
        for name in order:
            tree, workload = contenders[name]
            click.echo(f"round {number} of {rounds}: {name}")
            runs[name].append(_measure(tree, workload))
        order.reverse()
    return runs


def _measure(tree: Path, workload: str) -> Figures:
    with tempfile.NamedTemporaryFile(suffix=".json") as output:
        if workload in SHARED_WORKLOADS:
            script, name = ROOT / "benchmarks" / "run_shared.py", WORKLOADS[workload].__name__
            messages = _run_python(tree, "-P", str(script), name, output.name)
            click.echo(messages, nl=False)
            return json.load(output)
        options = ("--quick", "--workload", workload, "--json", output.name)
        _run_python(tree, "-m", "benchmarks", *options)
        document = json.load(output)
    figures = document.get("figures", {})
    for result in document["results"]:
        if rate := statistics.median(result["rates"]):
            figures[f"{result['setting']}, op/s"] = rate
    if not figures:
        raise click.ClickException(f"workload {workload} reports nothing that can be compared")
    return figures


def tabulate(runs: Mapping[str, Mapping[str, Sequence[Figures]]]) -> Table:
    """Build the table of ratios, from the runs by workload and contender.

    The first contender is the working tree. Each ratio is its figure divided by the other one.
    """
    table = Table(
        "workload", "figure", title="medians over the rounds, the range of ratios in brackets"
    )
    for name in ("value", "compared with", "its value", "ratio"):
        table.add_column(name, justify="right")
    for workload, by_contender in runs.items():
        (_, own_runs), *others = by_contender.items()
        for setting in own_runs[0]:
            own = [run[setting] for run in own_runs]
            comparisons = [
                (name, *_compare(own, [run[setting] for run in other_runs]))
                for name, other_runs in others
                if setting in other_runs[0]
            ]
            for comparison in comparisons or [()]:
                table.add_row(workload, setting, format_figure(statistics.median(own)), *comparison)
    return table


def _compare(own: Sequence[float], other: Sequence[float]) -> tuple[str, str]:
    """Return the other contender's median, and the ratio, as table cells."""
    ratios = [ours / theirs for ours, theirs in zip(own, other, strict=True)]
    ratio = f"{statistics.median(ratios):.2f} ({min(ratios):.2f}–{max(ratios):.2f})"
    return format_figure(statistics.median(other)), ratio


if __name__ == "__main__":
    main()
