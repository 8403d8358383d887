"""`concordat audit findings`: list and acknowledge what needs an explanation."""

import time
from collections.abc import Sequence
from pathlib import Path

import click

from audit.analysis.clock_skew import SKEW_TOLERANCE_MS
from audit.analysis.reconciliation import GRACE_MS
from audit.mirror import MirrorStatus
from audit.monitor.checks import LedgerChecker
from audit.monitor.store import FindingStore, MonitorFinding
from cli.audit.mirror_options import describe_status, mirror_option, open_mirror, status_json
from cli.output import CommandError, ExitCode, Output, output_options, print_summary
from common.id_prefix import normalize_id
from ledger.timestamps import format_time


@click.command("findings")
@click.option("--all", "show_all", is_flag=True, help="Also list acknowledged findings.")
@click.option(
    "--acknowledge", "ids", metavar="ID", multiple=True, help="Close this finding. Repeatable."
)
@click.option("--note", help="Why the finding is closed. Required with --acknowledge.")
@click.option(
    "--grace-minutes",
    default=GRACE_MS // 60_000,
    show_default=True,
    type=click.IntRange(0, 10**8),
    help="How long a receipt may remain unacknowledged. An export gets 24 times as long.",
)
@click.option(
    "--skew-seconds",
    default=SKEW_TOLERANCE_MS // 1_000,
    show_default=True,
    type=click.IntRange(1, 10**8),
    help="Maximum difference between a block's time and its signers' clocks.",
)
@mirror_option
@output_options
def findings_command(
    show_all: bool,
    ids: tuple[str, ...],
    note: str | None,
    grace_minutes: int,
    skew_seconds: int,
    mirror_path: Path,
    output: Output,
) -> None:
    """List what needs an explanation, or acknowledge it.

    Reconciles receipts with acknowledgements, evaluates the alert rules, re-evaluates automatic
    decisions against their policies, and compares block times with their signers' clocks. It also
    lists what `audit watch` has found about nodes. docs/reference/errors.md explains the kinds.

    An acknowledged finding stays closed, also for a running `audit watch`. Another occurrence is a
    new finding; alerts and clock skew recur once a day. Listing exits with 1 if a finding is open.

    \b
    concordat audit findings --acknowledge 3f9c0a1b5d7e2c48 \\
        --note "A planned test."
    """
    if bool(ids) != bool(note and note.strip()):
        raise click.UsageError("--acknowledge and a --note that is not empty need each other")
    with open_mirror(mirror_path) as mirror, FindingStore.open(mirror.path) as store:
        checker, status = LedgerChecker(store), mirror.status
        limits = {"grace_ms": 60_000 * grace_minutes, "skew_ms": 1_000 * skew_seconds}
        findings = checker.audit(mirror, **limits)
        if note:
            chosen = {_resolve_id(prefix, findings) for prefix in ids}
            for finding_id in chosen:
                store.acknowledge(finding_id, note, time.time_ns() // 1_000_000)
            closed = [each for each in checker.audit(mirror, **limits) if each.id in chosen]
    if note:
        print_findings(output, closed, status)
        return
    print_findings(output, [each for each in findings if show_all or each.note is None], status)
    if any(finding.note is None for finding in findings):
        raise SystemExit(ExitCode.FINDING)


def _resolve_id(prefix: str, findings: Sequence[MonitorFinding]) -> str:
    prefix = normalize_id(prefix)
    matches = [each.id for each in findings if prefix and each.id.startswith(prefix)]
    if len(matches) != 1:
        raise CommandError(
            f"{len(matches) or 'no'} findings have an id that starts with {prefix!r}",
            "Copy the id from `concordat audit findings`.",
        )
    return matches[0]


def print_findings(
    output: Output, findings: Sequence[MonitorFinding], status: MirrorStatus
) -> None:
    """Print findings, and up to where the mirror is verified."""
    notes = [describe_status(status)]

    def print_text() -> None:
        for finding in findings:
            print_finding(finding)

    if output.is_table:
        output.result({}, print_text)
        closed = sum(finding.note is not None for finding in findings)
        output.note(f"Findings listed: {len(findings) - closed} open, {closed} acknowledged")
        output.note(notes[0])
        return
    columns = MonitorFinding.__struct_fields__
    rows = [[getattr(finding, name) for name in columns] for finding in findings]
    output.rows("Findings", columns, rows, notes=notes, extra={"verified": status_json(status)})


def print_finding(finding: MonitorFinding) -> None:
    """Print a finding for people."""
    print_summary(
        f"{finding.id}  {finding.kind}  {format_time(finding.time_ms)}",
        {
            "finding": finding.summary,
            "departments": ", ".join(finding.departments),
            **{name.replace("_", " "): str(value) for name, value in finding.details.items()},
            "what to do": finding.remedy if finding.note is None else None,
            "acknowledged": finding.note,
        },
    )
