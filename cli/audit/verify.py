"""`concordat audit verify`: verify a whole ledger from its raw bytes."""

from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path
from typing import Any

import click

from audit.sources.directory import DirectorySource
from audit.sources.export_source import ExportSource
from audit.sources.loader import open_ledger
from audit.sources.spill_store import LevelDbScratchStore
from audit.verify.spill import ScratchStore
from audit.verify.successor_ledger import OrphanedRecord, find_orphaned_records, identify_ledger
from audit.verify.trusted_checkpoint import TrustedCheckpointStore
from audit.verify.verifier import STEPS, AuditResult, LedgerSource, Level, Verifier
from audit.verify.workers import DaskCluster, LocalWorkerPool
from cli.client import load_credentials, resolve_target, target_options
from cli.output import (
    ExitCode,
    Output,
    console,
    error_console,
    output_options,
    print_labelled,
    print_wrapped,
    progress_bar,
)
from cli.proof_files import GenesisOption, require_genesis
from ledger.checkpoints import Checkpoint
from ledger.genesis import GenesisFile
from ledger.signatures import self_test

LEVELS = ("structure", "signatures", "full")


@click.command()
@click.argument("target", required=False)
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
@click.option("--no-state", is_flag=True, help="Ignore the saved trust anchor, and save none.")
@click.option(
    "--dask",
    metavar="ADDRESS",
    default=None,
    help=(
        "Verify on the Dask cluster whose scheduler is at tls://HOST:PORT or tcp://HOST:PORT. "
        "Every machine needs this release with the `dask` extra, and must be trusted."
    ),
)
@target_options
@output_options
def verify(
    target: str | None,
    genesis_path: Path | None,
    level: Level,
    no_state: bool,
    dask: str | None,
    token: str | None,
    output: Output,
) -> None:
    """Verify the ledger in TARGET: a node's URL, a stopped node's directory, an export or a mirror.

    The default is the context's node. Exits with 0 if the ledger is valid, 1 if it is invalid, and
    3 if it could not be read.

    The command saves the last verified checkpoint of each ledger and rejects a ledger that
    conflicts with it. A copy that ends before it is reported as older, and is unconfirmed (exit
    code 4) if the voters have changed since. Without `concordat login --voters`, the first audit
    trusts only the genesis, and the keys of former voters can forge a whole ledger. The trust
    anchor is kept in your state directory, or in CONCORDAT_AUDIT_STATE_DIR.

    If GENESIS belongs to a successor of the
    ledger in TARGET, the command lists the records that were certified in TARGET after the
    successor branched off.

    \b
    concordat audit verify https://node.example:8400 --genesis genesis.json \\
        --token @auditor.token
    """
    self_test()
    target, genesis = resolve_target(target), require_genesis(genesis_path)
    token = load_credentials(target, token)
    checkpoint_store = TrustedCheckpointStore()
    trusted = None if no_state else checkpoint_store.load_newest_anchor(genesis)
    with LevelDbScratchStore() as scratch, open_ledger(target, token) as source:
        if isinstance(source, DirectorySource) and source.directory != Path(target):
            target = str(source.directory)
            error_console.print(f"verifying the node's data directory, {target!r}")
        source_genesis = identify_ledger(source, genesis)
        checkpoint = None if trusted is None else trusted.checkpoint
        result = _run_verifier(
            source_genesis, source, checkpoint, level=level, dask=dask, scratch=scratch
        )
        orphaned = find_orphaned_records(source, genesis, result.certified)
    is_confirmed = trusted is None or result.is_confirmed_by(trusted)
    if result.is_valid and result.anchor is not None and level == "full" and not no_state:
        checkpoint_store.save(result.anchor)
    document = _as_json(target, result)
    document["certified_later"] = [asdict(record) for record in orphaned]
    document["confirmed"] = None if trusted is None else is_confirmed

    def print_text() -> None:
        _print_result(target, result, level)
        if not is_confirmed:
            console.print("unconfirmed: former voters signed it. Use a current node or export.")
        if source_genesis is not genesis:
            _print_orphaned(orphaned)

    output.result(document, print_text)
    if not result.is_valid:
        raise SystemExit(ExitCode.FINDING)
    if not is_confirmed:
        raise SystemExit(ExitCode.UNCONFIRMED)


def _run_verifier(
    genesis: GenesisFile,
    source: LedgerSource,
    trusted_checkpoint: Checkpoint | None,
    *,
    level: Level,
    dask: str | None,
    scratch: ScratchStore,
) -> AuditResult:
    with (
        LocalWorkerPool() if dask is None else DaskCluster(dask) as workers,
        progress_bar("reading") as update,
    ):
        return Verifier(
            genesis,
            source,
            submit=workers,
            level=level,
            trusted_checkpoint=trusted_checkpoint,
            scratch=scratch,
            is_export=isinstance(source, ExportSource),
            progress=lambda step, done: update(done, description=step),
        ).run()


def _print_result(target: str, result: AuditResult, level: Level) -> None:
    print_labelled("ledger      ", result.ledger_id.hex())
    print_labelled("fingerprint ", f"{result.fingerprint}  (compare it by telephone)")
    skip_reason = "not available from this source; requires a data directory"
    if not result.is_finished:
        skip_reason = "not completed"
    elif level != "full":
        skip_reason = "not checked at this level"
    for number, name in enumerate(STEPS, start=1):
        if name in result.failed_steps:
            first = result.failed_steps[name]
            state, summary = "FAILED", f"{first.code} at {first.location}"
        elif name in result.steps:
            state, summary = "ok", result.steps[name]
        else:
            state, summary = "", skip_reason
        print_labelled(f"{number}  {name:13} {state:3} ", summary)
    for finding in result.findings:
        explanation = finding.explanation
        console.print(f"\nFOUND {finding.code} at {finding.location}", markup=False)
        console.print(f"  {finding.detail}\n  {explanation.meaning}", markup=False)
        console.print(f"  what to do: {explanation.remedy}", markup=False)
    if result.is_valid and result.certified is not None:
        older = ", but older than the trusted checkpoint" if result.is_older else ""
        print_wrapped(
            f"\nvalid{older}: height {result.height}, {result.records} records, certified to "
            f"height {result.certified.height} by {', '.join(result.signers)}"
        )
    else:
        count = len(result.findings)
        summary = f"{count} finding{'s' * (count != 1)}: {target} is invalid"
        if [finding.code for finding in result.findings] == ["ledger-mismatch"]:
            summary = f"nothing was verified: {target} needs the genesis of its own ledger"
        console.print(f"\n{summary}", markup=False)


def _print_orphaned(records: Sequence[OrphanedRecord]) -> None:
    console.print(
        f"\nThis ledger has a successor. {len(records)} records were certified here after "
        "it branched off and are not in the successor:"
    )
    for record in records:
        console.print(
            f"  block {record.height}  {record.department}  {record.kind}  {record.record_id}"
        )


def _as_json(target: str, result: AuditResult) -> dict[str, Any]:
    certified = result.certified
    return {
        "target": target,
        "valid": result.is_valid,
        "ledger_id": result.ledger_id.hex(),
        "fingerprint": result.fingerprint,
        "height": result.height,
        "tree_size": result.tree_size,
        "root": result.root.hex(),
        "records": result.records,
        "time_ms": result.time_ms,
        "older": result.is_older,
        "certified_height": None if certified is None else certified.height,
        "signed_by": list(result.signers),
        "steps": result.steps,
        "failed_steps": [name for name in STEPS if name in result.failed_steps],
        "findings": [
            {
                "code": finding.code,
                "location": finding.location,
                "detail": finding.detail,
                "meaning": finding.explanation.meaning,
                "remedy": finding.explanation.remedy,
            }
            for finding in result.findings
        ],
    }
