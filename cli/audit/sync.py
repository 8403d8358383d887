"""`concordat audit sync`: create or update the auditor's verified mirror of a ledger."""

from dataclasses import asdict
from pathlib import Path

import click
from click.core import ParameterSource

from audit.mirror import Mirror, MirrorStatus, SyncResult, sync_mirror
from audit.sources.loader import is_live
from audit.sources.mirror_source import STATUS_FILE
from audit.verify.trusted_checkpoint import TrustedCheckpointStore
from cli import contexts
from cli.audit.mirror_options import describe_status, mirror_option, status_json
from cli.client import load_credentials, resolve_target, target_options
from cli.output import CommandError, ExitCode, Output, console, output_options, progress_bar
from cli.proof_files import GenesisOption, find_genesis
from common.paths import path_exists
from common.tokens import digest_token
from ledger.genesis import GenesisFile
from ledger.signatures import self_test


@click.command()
@click.argument("source", required=False)
@GenesisOption
@mirror_option
@target_options
@output_options
def sync(
    source: str | None,
    genesis_path: Path | None,
    mirror_path: Path,
    token: str | None,
    output: Output,
) -> None:
    """Create or update a verified local copy of the ledger, on which queries run offline.

    SOURCE is a node's URL, a ledger export or a data directory; by default, the previous one, or
    else the context's node. The command reads only new blocks, verifies their signatures, contracts
    and certificates, and adds the certified ones to the mirror and its tables. It also asks again
    for withheld exchanges. The previous source gets only its saved token, or the same as before.

    A forked or invalid source is a finding (exit code 1): the mirror is unchanged, and keeps what
    the source served in `evidence/`. A source that is behind the mirror is reported as older. An
    interrupted sync continues where it stopped when you repeat the command; until then, other
    commands see none of its blocks. A successor ledger needs a new mirror.

    The saved trust anchor must confirm the source and the mirror (exit code 4). Without one from
    `concordat login --voters` or an earlier audit, the keys of former voters can forge a ledger.

    \b
    concordat audit sync https://node.example:8400 --genesis genesis.json \\
        --token @auditor.token
    concordat audit sync --token @auditor.token
    """
    self_test()
    source, genesis = _choose_source(source, genesis_path, mirror_path, token)
    checkpoints = TrustedCheckpointStore()
    with progress_bar("Synchronizing") as update:
        result = sync_mirror(
            mirror_path,
            source,
            genesis=genesis,
            token=load_credentials(source, token),
            progress=lambda step, done, total: update(done, total, step),
            anchor=checkpoints.load_newest_anchor(genesis),
            retry_now=True,
        )
    if result.anchor is not None:
        checkpoints.save(result.anchor)
    value = {
        "source": source,
        "new_blocks": result.new_blocks,
        "older": result.is_older,
        "findings": [asdict(finding) | asdict(finding.explanation) for finding in result.findings],
        "evidence": result.evidence and str(result.evidence),
        "verified": result.status and status_json(result.status),
    }
    output.result(value, lambda: _print_result(source, result))
    if result.findings:
        raise SystemExit(ExitCode.FINDING)


def _choose_source(
    source: str | None, genesis_path: Path | None, mirror_path: Path, token: str | None
) -> tuple[str, GenesisFile]:
    """Return the source and the genesis. The mirror's own come before the current context's."""
    if click.get_current_context().get_parameter_source("url") is ParameterSource.COMMANDLINE:
        source = resolve_target(source)
    prefers_context = contexts.get_requested_name() or not path_exists(mirror_path / STATUS_FILE)
    genesis = find_genesis(genesis_path) if genesis_path or prefers_context else None
    if genesis is None or (source is None and not prefers_context):
        with Mirror.open(mirror_path) as mirror:
            genesis = genesis or mirror.genesis
            if source is None and not prefers_context:
                source = _get_previous_source(mirror.status, token)
    return resolve_target(source), genesis


def _get_previous_source(status: MirrorStatus, token: str | None) -> str:
    """Return the last source. `watch` may have chosen it, so it gets no other node's token."""
    if token is None or not is_live(status.source) or digest_token(token) == status.token_digest:
        return status.source
    raise CommandError(
        f"the previous source, {status.source}, was read with another token",
        "Specify the URL of the node that issued this token.",
    )


def _print_result(source: str, result: SyncResult) -> None:
    for finding in result.findings:
        console.print(f"FOUND {finding.code} at {finding.location}: {finding.detail}")
        console.print(
            f"  {finding.explanation.meaning}\n  what to do: {finding.explanation.remedy}"
        )
    if result.findings:
        console.print(f"Nothing was added from {source}. The evidence is in {result.evidence}.")
    elif result.is_older:
        console.print(f"{source} is older than the mirror, and its checkpoint agrees with it.")
    else:
        console.print(f"New blocks from {source}: {result.new_blocks}")
    if result.status is not None:
        console.print(describe_status(result.status))
