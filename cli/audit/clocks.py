"""`concordat audit clocks`: compares block times with their signers' clocks."""

from pathlib import Path

import click

from audit.evidence.admissions import collect_signatories
from audit.reports.clock_skew import APART_MS, ClockSample, readings
from cli.audit.prove import GenesisOption, read_genesis
from cli.audit.verify import certified
from cli.client import target_options
from cli.output import JsonOption, console, emit_json, table
from contracts.refusals import format_time


@click.command()
@click.argument("target")
@GenesisOption
@click.option(
    "--seconds",
    default=APART_MS // 1_000,
    show_default=True,
    type=click.IntRange(min=1),
    help="How far a block's time may be from its signers' median.",
)
@target_options
@JsonOption
def clocks(target: str, genesis_path: Path, seconds: int, token: str | None, as_json: bool) -> None:
    """Compare the times of certified blocks in TARGET with their signers' clocks.

    TARGET is a data directory or copy, an export, or a running node's URL. The command verifies it
    in full first. A leader dates a block, each signer dates its signature. If a block is far from
    its signers' median, a clock is wrong, times are backdated, or the block was committed late; it
    accuses nobody. Nodes keep certificates of voter changes, one of each day and the newest. Exit 1
    if a block's time is more than `--seconds` from its signers' median.

    \b
    concordat audit clocks public --genesis genesis.json --seconds 10 --json
    """
    genesis = read_genesis(genesis_path)
    with certified(target, token, genesis) as source:
        found = list(readings(source, collect_signatories(genesis, [source])))
    apart = [each for each in found if abs(each.apart_ms) > 1_000 * seconds]
    if as_json:
        emit_json([_as_json(each, far=each in apart) for each in found])
    else:
        _show(found, apart)
    if apart:
        raise SystemExit(1)


def _show(found: list[ClockSample], apart: list[ClockSample]) -> None:
    table(
        "Certified blocks and their signers' clocks",
        ("height", "block time", "signers' median", "apart (s)", "signers", "furthest (s)"),
        [
            (
                each.height,
                format_time(each.block_ms),
                format_time(1_000 * each.median_s),
                f"{each.apart_ms / 1_000:+.1f}" + (" FAR" if each in apart else ""),
                each.signers,
                f"{each.furthest[0]} {each.furthest[1]:+d}",
            )
            for each in found
        ],
    )
    console.print(f"{len(apart)} of {len(found)} are far apart: ask their leaders and signers")


def _as_json(reading: ClockSample, *, far: bool) -> dict[str, object]:
    return {
        "height": reading.height,
        "block_ms": reading.block_ms,
        "median_ms": 1_000 * reading.median_s,
        "apart_ms": reading.apart_ms,
        "signers": reading.signers,
        "furthest": reading.furthest[0],
        "furthest_s": reading.furthest[1],
        "far": far,
    }
