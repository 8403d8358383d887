"""`concordat audit sync`: create or update the auditor's verified mirror of a ledger."""

from dataclasses import asdict
from pathlib import Path

import click

from audit.mirror import Mirror, MirrorStatus, SyncResult, sync_mirror
from audit.mirror.sync import SourceUnconfirmed
from audit.sources.loader import is_live
from audit.verify.trusted_checkpoint import TrustedCheckpointStore, default_directory
from cli.audit.mirror_options import describe_status, mirror_option, status_json
from cli.client import target_options
from cli.output import CommandError, ExitCode, Output, console, output_options, progress_bar
from cli.proof_files import read_genesis
from common.tokens import InvalidToken, digest_token
from ledger.signatures import self_test


@click.command()
@click.argument("source", required=False)
@click.option(
    "--genesis",
    "genesis_path",
    type=click.Path(path_type=Path, dir_okay=False),
    help="The ledger's genesis file. Required to create the mirror.",
)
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

    SOURCE is a node's URL, a ledger export or a data directory; by default, the previous one. The
    command reads only new blocks, verifies their signatures, contracts and certificates, and adds
    the certified ones to the mirror and its tables. It also asks again for withheld exchanges. The
    token is never stored. The previous source is used only with the same token as before.

    A forked or invalid source is a finding (exit code 1): the mirror is unchanged, and keeps what
    the source served in `evidence/`. A source that is behind the mirror is reported as older. An
    interrupted sync continues where it stopped when you repeat the command; until then, other
    commands see none of its blocks. A successor ledger needs a new mirror.

    The first sync trusts only the genesis and the checkpoint of any earlier audit, so use a node
    that you trust: the keys of former voters can forge a whole ledger.

    \b
    concordat audit sync https://node.example:8400 --genesis genesis.json \\
        --token @auditor.token
    concordat audit sync --token @auditor.token
    """
    self_test()
    if source is None or genesis_path is None:
        with Mirror.open(mirror_path) as mirror:
            source, genesis = source or _get_previous_source(mirror.status, token), mirror.genesis
    if genesis_path is not None:
        genesis = read_genesis(genesis_path)
    checkpoints = TrustedCheckpointStore(default_directory())
    try:
        with progress_bar("Synchronizing") as update:
            result = sync_mirror(
                mirror_path,
                source,
                genesis=genesis,
                token=token,
                progress=lambda step, done, total: update(done, total, step),
                anchor=checkpoints.load_newest_anchor(genesis),
                retry_now=True,
            )
    except SourceUnconfirmed as error:
        raise CommandError(str(error), error.remedy, exit_code=ExitCode.UNCONFIRMED) from None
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


def _get_previous_source(status: MirrorStatus, token: str | None) -> str:
    """Return the last source. `watch` may have chosen it, so it gets no other node's token."""
    try:
        if not is_live(status.source) or digest_token(token) == status.token_digest:
            return status.source
    except InvalidToken as error:
        raise CommandError(str(error), error.remedy) from None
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
