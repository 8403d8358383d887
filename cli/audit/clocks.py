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
        samples = list(iter_clock_samples(source, collect_signatories(genesis, [source])))
    skewed = [sample for sample in samples if abs(sample.skew_ms) > 1_000 * seconds]
    if as_json:
        emit_json([_as_json(sample, is_skewed=sample in skewed) for sample in samples])
    else:
        _print_samples(samples, skewed)
    if skewed:
        raise SystemExit(1)


def _print_samples(samples: list[ClockSample], skewed: list[ClockSample]) -> None:
    print_table(
        "Certified blocks and their signers' clocks",
        ("height", "block time", "signers' median", "skew (s)", "signers", "furthest (s)"),
        [
            (
                sample.height,
                format_time(sample.block_ms),
                format_time(1_000 * sample.median_s),
                f"{sample.skew_ms / 1_000:+.1f}" + (" SKEW" if sample in skewed else ""),
                sample.signers,
                "{} {:+d}".format(*sample.furthest),
            )
            for sample in samples
        ],
    )
    console.print(
        f"{len(skewed)} of {len(samples)} blocks exceed the limit: contact their signers and "
        "leaders"
    )


def _as_json(sample: ClockSample, *, is_skewed: bool) -> dict[str, object]:
    furthest_signer, furthest_skew_s = sample.furthest
    return {
        "height": sample.height,
        "block_ms": sample.block_ms,
        "median_ms": 1_000 * sample.median_s,
        "skew_ms": sample.skew_ms,
        "signers": sample.signers,
        "furthest": furthest_signer,
        "furthest_s": furthest_skew_s,
        "skewed": is_skewed,
    }
