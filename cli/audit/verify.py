"""`concordat audit verify`: verify a whole ledger from its raw bytes."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict
from pathlib import Path
from typing import Any

import click
from rich.progress import Progress, SpinnerColumn, TextColumn, TimeElapsedColumn

from audit.evidence.forks import KeyValueReader, TruncatedLedger, compare_checkpoint
from audit.proofs.trust import describe_anchor
from audit.sources.loader import open_ledger
from audit.sources.spill_store import LevelDbScratchStore
from audit.verify.resume import ProgressRefused, count_verified_leaves
from audit.verify.spill import ScratchStore
from audit.verify.successor_ledger import find_orphaned_records, identify_ledger
from audit.verify.trusted_checkpoint import (
    CheckpointStoreCorrupt,
    TrustedCheckpointStore,
    default_directory,
)
from audit.verify.verifier import STEPS, LedgerSource, Level, Report, Verifier
from audit.verify.workers import DaskCluster, LocalWorkerPool
from cli.audit.prove import GenesisOption, load_saved_anchors, read_genesis
from cli.audit.target import open_target
from cli.client import target_options
from cli.output import EXIT_UNCONFIRMED, CommandError, JsonOption, console, emit_json
from ledger.anchors import Anchor
from ledger.checkpoints import Checkpoint
from ledger.genesis import GenesisFile
from ledger.signatures import self_test

LEVELS = ("structure", "signatures", "full")


@click.command()
@click.argument("target")
@GenesisOption
@click.option(
    "--level",
    type=click.Choice(LEVELS),
    default="full",
    show_default=True,
    help=(
        "structure: links, tree and certificates. signatures: also authors and attachments. "
        "full: also contracts, every derived key and the Raft log. Only full saves a trusted "
        "checkpoint."
    ),
)
@click.option(
    "--state-dir",
    type=click.Path(path_type=Path, file_okay=False),
    default=None,
    help=(
        "Directory of trusted checkpoints. Default: the user's state directory. [env: "
        "CONCORDAT_AUDIT_STATE_DIR]"
    ),
)
@click.option("--no-state", is_flag=True, help="Neither load nor save a trusted checkpoint.")
@click.option(
    "--dask",
    metavar="ADDRESS",
    default=None,
    help=(
        "Verify on the Dask cluster whose scheduler is at tcp://HOST:PORT. Requires "
        "`concordat-ledger[dask]` locally and this release on the workers, which must be trusted."
    ),
)
@click.option(
    "--resume",
    type=click.Path(path_type=Path, file_okay=False),
    default=None,
    help=(
        "Save progress in this directory every 50,000 records, so that the same command resumes. "
        "Progress without this auditor's MAC is rejected. Once an audit of a data directory has "
        "finished, the next one starts over, because the directory may have changed."
    ),
)
@target_options
@JsonOption
def verify(
    target: str,
    genesis_path: Path,
    level: Level,
    state_dir: Path | None,
    no_state: bool,
    dask: str | None,
    resume: Path | None,
    token: str | None,
    as_json: bool,
) -> None:
    """Verify the ledger in TARGET: a stopped or copied data directory, or a running node's URL.

    Exits with 0 only if the ledger is valid. The command saves the last verified checkpoint of each
    ledger and rejects a ledger that does not extend it. The first audit trusts only the genesis,
    so run it on a node that you trust: the keys of former voters can forge a whole ledger.

    If GENESIS belongs to a successor of the
    ledger in TARGET, the command lists the records that were certified in TARGET after the
    successor branched off.

    \b
    concordat audit verify https://node.example:8400 --genesis genesis.json \\
        --token @auditor.token
    """
    self_test()
    if resume is not None and level != "full":
        raise CommandError("only a full verification can be resumed", "Omit --level or --resume.")
    genesis = read_genesis(genesis_path)
    checkpoint_store = TrustedCheckpointStore(state_dir or default_directory())
    try:
        secret = None if resume is None else checkpoint_store.get_secret()
        with LevelDbScratchStore(resume) as scratch:
            first_leaf = 0 if secret is None else max(0, count_verified_leaves(scratch, secret) - 1)
            with open_ledger(target, token, first=first_leaf) as source:
                source_genesis = identify_ledger(source, genesis)
                report = _run_verifier(
                    source_genesis,
                    source,
                    None if no_state else checkpoint_store.load_newest(genesis),
                    level=level,
                    dask=dask,
                    scratch=scratch,
                    secret=secret,
                    quiet=as_json,
                )
                orphaned = find_orphaned_records(source, genesis, report.certified)
    except (CheckpointStoreCorrupt, ProgressRefused) as error:
        raise CommandError(str(error), error.remedy) from None
    if report.is_valid and report.anchor is not None and level == "full" and not no_state:
        checkpoint_store.save(report.anchor)
    if as_json:
        emit_json(
            _as_json(target, report) | {"certified_later": [asdict(record) for record in orphaned]}
        )
    else:
        _print_report(target, report, level)
        if source_genesis is not genesis:
            console.print(
                f"\nThis ledger has a successor. {len(orphaned)} records were certified here after "
                "it branched off and are not in the successor:",
                markup=False,
            )
        for record in orphaned:
            console.print(
                f"  block {record.height}  {record.department}  {record.kind}  {record.record_id}",
                markup=False,
            )
    if not report.is_valid:
        raise SystemExit(1)


@contextmanager
def open_certified(
    target: str, token: str | None, genesis: GenesisFile
) -> Iterator[KeyValueReader]:
    """Open a ledger, verify it in full, and yield it truncated to its newest certificate.

    Commands that accuse a department must use this, because a node can forge any later block.
    """
    with open_target(target, token, genesis) as source:
        source_genesis = identify_ledger(source, genesis)
        yield TruncatedLedger(source, verify_fully(genesis, source, target, source_genesis))


def verify_fully(
    genesis: GenesisFile,
    source: LedgerSource,
    target: str,
    source_genesis: GenesisFile | None = None,
) -> Checkpoint:
    """Verify a ledger in full and return its newest certified checkpoint.

    Args:
        source_genesis: The genesis of the source's ledger, if that may be a predecessor of
            `genesis`. The trusted checkpoint then shows whether the successor has been seen. Older
            copies of the same ledger are accepted if they end with the same voters.

    Raises:
        CommandError: The ledger is invalid, has no certificate or is unconfirmed.
    """
    self_test()
    source_genesis, trusted = source_genesis or genesis, None
    if source_genesis is not genesis:
        try:
            trusted = TrustedCheckpointStore(default_directory()).load_newest(genesis)
        except CheckpointStoreCorrupt as error:
            raise CommandError(str(error), error.remedy) from None
    lineage_ids = {ancestor.ledger_id for ancestor in source_genesis.lineage}
    if trusted is not None and trusted.ledger_id in lineage_ids:
        trusted = None
    with LevelDbScratchStore() as scratch:
        report = _run_verifier(
            source_genesis, source, trusted, level="full", scratch=scratch, quiet=True
        )
    if not report.is_valid or report.certified is None:
        raise CommandError(
            f"{target} is invalid or has no certificate, so a result would prove nothing",
            "Run `concordat audit verify` on it for details.",
        )
    for saved in load_saved_anchors(report.ledger_id):
        _confirm_ledger(target, source, report, saved)
    return report.certified


def _confirm_ledger(target: str, source: LedgerSource, report: Report, saved: Anchor) -> None:
    """Raise `CommandError` unless a valid ledger contains `saved` or ends with its voters."""
    assert saved.checkpoint is not None and report.anchor is not None, "both are certified"
    relation = compare_checkpoint(saved.checkpoint, source)
    if relation == "fork":
        raise CommandError(
            f"{target} conflicts with the trusted checkpoint ({describe_anchor(saved)})",
            "Run `concordat audit verify` on it for details.",
        )
    if relation == "unknown" and report.anchor.voters != saved.voters:
        raise CommandError(
            f"{target} is unconfirmed: it ends before the trusted checkpoint "
            f"({describe_anchor(saved)}), and former voters signed it",
            "Use a current node or ledger export.",
            exit_code=EXIT_UNCONFIRMED,
        )


def _run_verifier(
    genesis: GenesisFile,
    source: LedgerSource,
    trusted_checkpoint: Any,
    *,
    level: Level,
    dask: str | None = None,
    scratch: ScratchStore,
    secret: bytes | None = None,
    quiet: bool,
) -> Report:
    with (
        LocalWorkerPool() if dask is None else DaskCluster(dask) as workers,
        Progress(
            SpinnerColumn(),
            TextColumn("{task.description}"),
            TimeElapsedColumn(),
            console=console,
            transient=True,
            disable=quiet or not console.is_terminal,
        ) as progress,
    ):
        task = progress.add_task("reading", total=None)

        def advance(step: str, done: int) -> None:
            progress.update(task, description=f"{step}: {done} leaves")

        return Verifier(
            genesis,
            source,
            submit=workers,
            level=level,
            trusted_checkpoint=trusted_checkpoint,
            scratch=scratch,
            secret=secret,
            progress=advance,
        ).run()


def _print_report(target: str, report: Report, level: Level) -> None:
    console.print(f"ledger      {report.ledger_id.hex()}", markup=False)
    console.print(f"fingerprint {report.fingerprint}  (compare it by telephone)", markup=False)
    if report.resumed_height:
        console.print(
            f"resumed     after block {report.resumed_height}; earlier ones were not read again",
            markup=False,
        )
    skip_reason = "not available from this source; requires a data directory"
    if not report.is_valid:
        skip_reason = "not reached"
    elif level != "full":
        skip_reason = "not checked at this level"
    for number, name in enumerate(STEPS, start=1):
        summary = report.steps.get(name)
        state = "ok  " if summary is not None and report.is_valid else "    "
        console.print(f"{number}  {name:13} {state}{summary or skip_reason}", markup=False)
    for finding in report.findings:
        explanation = finding.explanation
        console.print(f"\nFOUND {finding.code} at {finding.location}", markup=False)
        console.print(f"  {finding.detail}\n  {explanation.meaning}", markup=False)
        console.print(f"  what to do: {explanation.remedy}", markup=False)
    if report.is_valid and report.certified is not None:
        since = f" from block {report.resumed_height + 1} on" if report.resumed_height else ""
        console.print(
            f"\nvalid{since}: height {report.height}, {report.records} records, certified to "
            f"height {report.certified.height} by {', '.join(report.signers)}",
            markup=False,
        )
    else:
        count = len(report.findings)
        summary = f"{count} finding{'s' * (count != 1)}: {target} is invalid"
        if [finding.code for finding in report.findings] == ["ledger-mismatch"]:
            summary = f"nothing was verified: {target} needs the genesis of its own ledger"
        console.print(f"\n{summary}", markup=False)


def _as_json(target: str, report: Report) -> dict[str, Any]:
    certified = report.certified
    return {
        "target": target,
        "valid": report.is_valid,
        "ledger_id": report.ledger_id.hex(),
        "fingerprint": report.fingerprint,
        "height": report.height,
        "tree_size": report.tree_size,
        "root": report.root.hex(),
        "records": report.records,
        "time_ms": report.time_ms,
        "resumed_height": report.resumed_height,
        "certified_height": None if certified is None else certified.height,
        "signed_by": list(report.signers),
        "steps": report.steps,
        "findings": [
            {
                "code": finding.code,
                "location": finding.location,
                "detail": finding.detail,
                "meaning": finding.explanation.meaning,
                "remedy": finding.explanation.remedy,
            }
            for finding in report.findings
        ],
    }
