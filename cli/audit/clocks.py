"""`concordat audit clocks`: detect clock skew between blocks and their signers."""

from pathlib import Path

import click

from audit.evidence.admissions import collect_signatories
from audit.reports.clock_skew import SKEW_TOLERANCE_MS, ClockSample, iter_clock_samples
from cli.audit.prove import GenesisOption, read_genesis
from cli.audit.verify import open_certified
from cli.client import target_options
from cli.output import JsonOption, console, emit_json, print_table
from contracts.refusals import format_time


@click.command()
@click.argument("target")
@GenesisOption
@click.option(
    "--seconds",
    default=SKEW_TOLERANCE_MS // 1_000,
    show_default=True,
    type=click.IntRange(min=1),
    help="Maximum difference between a block's time and its signers' median.",
)
@target_options
@JsonOption
def clocks(target: str, genesis_path: Path, seconds: int, token: str | None, as_json: bool) -> None:
    """Compare the times of certified blocks in TARGET with their signers' clocks.

    TARGET is a data directory or a copy of one, an export, or a running node's URL. It is verified
    in full first. The leader timestamps each block, and each signer timestamps its signature. A
    large difference means that a clock is wrong, times were backdated, or the block was committed
    late; it does not prove misbehaviour. Nodes retain the certificates of voter changes, one
    certificate per day, and the newest one.

    Exits with 1 if a block's time differs from its signers' median by more than `--seconds`.

    \b
    concordat audit clocks public --genesis genesis.json --seconds 10 --json
    """
    genesis = read_genesis(genesis_path)
    with open_certified(target, token, genesis) as source:
        found = list(iter_clock_samples(source, collect_signatories(genesis, [source])))
    apart = [each for each in found if abs(each.skew_ms) > 1_000 * seconds]
    if as_json:
        emit_json([_as_json(each, far=each in apart) for each in found])
    else:
        _print_samples(found, apart)
    if apart:
        raise SystemExit(1)


def _print_samples(found: list[ClockSample], apart: list[ClockSample]) -> None:
    print_table(
        "Certified blocks and their signers' clocks",
        ("height", "block time", "signers' median", "skew (s)", "signers", "furthest (s)"),
        [
            (
                each.height,
                format_time(each.block_ms),
                format_time(1_000 * each.median_s),
                f"{each.skew_ms / 1_000:+.1f}" + (" SKEW" if each in apart else ""),
                each.signers,
                f"{each.furthest[0]} {each.furthest[1]:+d}",
            )
            for each in found
        ],
    )
    console.print(
        f"{len(apart)} of {len(found)} blocks exceed the limit: contact their signers and leaders"
    )


def _as_json(reading: ClockSample, *, far: bool) -> dict[str, object]:
    return {
        "height": reading.height,
        "block_ms": reading.block_ms,
        "median_ms": 1_000 * reading.median_s,
        "skew_ms": reading.skew_ms,
        "signers": reading.signers,
        "furthest": reading.furthest[0],
        "furthest_s": reading.furthest[1],
        "skewed": far,
    }
