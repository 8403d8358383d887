"""`replace-identity` and `recover-ledger`: recover from lost keys or a lost quorum."""

import os
from collections import Counter
from pathlib import Path

import click

from common.click_types import ExistingFile
from common.founding import matches_fingerprint, print_members
from common.paths import path_exists
from common.text_files import read_pem_file
from ledger.genesis import GenesisFile
from node.admin.commands.options import config_option, handle_errors, pkcs11_option
from node.admin.commands.prompts import (
    print_admission_steps,
    print_key_storage,
    print_ledger_copy,
    print_recovery_key,
    print_revocation_steps,
    read_recovery_key,
)
from node.admin.output import report
from node.admin.recovery_key import RecoveryKey
from node.config import Config
from node.errors import ConfigInvalid
from node.ownership import become_owner, load_config_as_owner
from node.replication.credentials.backup_key import BACKUP_KEY_FILE
from node.replication.credentials.identity import enrolment_path


@click.command("replace-identity")
@config_option
@click.option("--rpc-address", help="host:port for peers; default: the old node's.")
@click.option(
    "--force", is_flag=True, help="Proceed even if the keys are still usable, or are lost."
)
@click.option(
    "--new-recovery-key", is_flag=True, help="Also replace a lost or stolen recovery key."
)
@click.option(
    "--no-ledger-copy",
    is_flag=True,
    help="Replay the ledger and rebuild the usage indexes. Use this after a break-in.",
)
@pkcs11_option("none; required if the old node used a token")
@handle_errors
def replace_identity(
    config_path: Path,
    rpc_address: str | None,
    force: bool,
    new_recovery_key: bool,
    no_ledger_copy: bool,
    pkcs11: str | None,
) -> None:
    """Replace a node whose disk is lost or whose key is unsafe.

    Stop the node first. The command moves the old keys and store aside, creates new keys and an
    enrolment, and prints the proposal that another member has to submit. The vault's secret is
    kept, and so is a copy of the store if it is sound. See docs/guides/recovery.md for the full
    procedure.
    """
    from node.admin import replace_identity

    config = load_config_as_owner(config_path)
    recovery = RecoveryKey.generate() if new_recovery_key else None
    result = replace_identity.replace_identity(
        config,
        rpc_address=rpc_address,
        force=force,
        recovery=recovery,
        pkcs11=pkcs11,
        replay=no_ledger_copy,
    )
    report(set_aside=result.set_aside)
    for path in result.set_aside:
        click.echo(f"set aside:   {path}  (keep it: it may be evidence)")
    print_ledger_copy(result.ledger_copy)
    print_key_storage(config)
    report(f"enrolment:   {result.enrolment_path}", enrolment=result.enrolment_path)
    report(f"fingerprint: {result.enrolment.fingerprint}", fingerprint=result.enrolment.fingerprint)
    if recovery is not None:
        print_recovery_key(recovery, is_first=False)
        click.echo("             Future backups use it. Create one now.")
    elif not path_exists(config.path(config.node.keys) / BACKUP_KEY_FILE):
        click.echo("backups:     the node has no key for them: run `concordat-node backup-key`")
    print_admission_steps(result.proposal, result.enrolment_path)
    print_revocation_steps(result.enrolment)


@click.command("recover-ledger")
@config_option
@click.argument("files", nargs=-1, type=ExistingFile)
@click.option(
    "--suspend",
    "suspended",
    multiple=True,
    help="Without FILES: a department whose nodes are lost. A vote can reinstate it later.",
)
@click.option("--fingerprint", help="The fingerprint, confirmed by telephone. Prompted if omitted.")
@click.option("--recover", is_flag=True, help="Only sign, using the recovery key. Needs no node.")
@click.option("--from", "source", help="URL or copy of a member's ledger, if this node lacks it.")
@click.option("--token", help="An auditor's token for that URL, or @file.")
@handle_errors
def recover_ledger(
    config_path: Path,
    files: tuple[Path, ...],
    suspended: tuple[str, ...],
    fingerprint: str | None,
    recover: bool,
    source: str | None,
    token: str | None,
) -> None:
    """Start a successor ledger after losing most voters.

    Use it only if a majority of the voters is permanently lost. Stop the node first. Without FILES,
    the command drafts and signs the successor's genesis. At the other departments it signs FILES
    and merges their signatures. Once more than half of the departments have signed, it migrates the
    node to the new ledger. Each run prints the next step.

    \b
    concordat-node recover-ledger --suspend tourism --suspend transport
    concordat-node recover-ledger health.successor.json
    concordat-node recover-ledger *.successor.json
    """
    from node.admin import disaster_recovery

    file = disaster_recovery.merge_genesis_files(files) if files else None
    if recover and file is not None:
        become_owner(Path.cwd())  # there is no node, and the signed file is written here
    else:
        config_path, source, token = _become_owner_with_source(config_path, source, token)
    if file is None:
        file = disaster_recovery.draft_genesis(
            load_config_as_owner(config_path), suspended=suspended
        )
        fingerprint = file.fingerprint
    predecessor = file.genesis.continues
    assert predecessor is not None, "both branches yield a successor genesis"
    print_members(file.genesis)
    click.echo(f"continues:   the ledger from height {file.genesis.height}")
    click.echo(f"voters:      {', '.join(file.voting)}")
    click.echo(f"suspended:   {', '.join(predecessor.suspended) or 'nobody'}")
    if file.signatures_missing:
        _confirm_fingerprint(file, fingerprint)
        if recover:
            name, file = disaster_recovery.sign_with_recovery_key(file, read_recovery_key())
            path = Path(f"{name}.successor.json")
        else:
            config = load_config_as_owner(config_path)
            name, file = config.node.department, disaster_recovery.sign(config, file)
            path = config.path(f"{name}.successor.json")
        file = disaster_recovery.save_signed(path, file)
        click.echo(f"signed:      {path}  by {', '.join(s.department for s in file.signatures)}")
        report(f"fingerprint: {file.fingerprint}", signed=path)
    report(fingerprint=file.fingerprint, signatures_missing=file.signatures_missing, migrated=False)
    if file.signatures_missing:
        click.echo(f"missing:     {file.signatures_missing} more, from any other departments")
        click.echo("next:        send the file to the next department. It confirms the fingerprint")
        click.echo(
            f"             by telephone, and runs: concordat-node recover-ledger {path.name}"
        )
        return
    if not recover:
        config = load_config_as_owner(config_path)
        _migrate(config, file, source, token)
        enrolled = disaster_recovery.enrol_again(config, file)
        if enrolled is not None:
            proposal, enrolment = enrolled
            path = enrolment_path(config.base, config.node.department)
            report(f"enrolment:   {path}  for the new ledger", enrolment=path)
            report(
                f"fingerprint: {enrolment.fingerprint}", enrolment_fingerprint=enrolment.fingerprint
            )
            print_admission_steps(proposal, path)
            print_revocation_steps(enrolment)
            return
    click.echo("next:        enough have signed. Send the file to all, who run the same command")


def _become_owner_with_source(
    config_path: Path, source: str | None, token: str | None
) -> tuple[Path, str | None, str | None]:
    """Read the token and the CA file for --from, become the owner, and return the arguments."""
    from common.ca_bundle import trust_ca
    from common.tokens import InvalidToken, read_token

    if source is not None and not source.startswith(("http://", "https://")):
        config_path, copy = become_owner(config_path, Path(source))
        return config_path, str(copy), token
    if source is not None:
        try:
            token = token and read_token(token)
        except InvalidToken as error:
            raise ConfigInvalid(f"--token: {error}", remedy=error.remedy) from None
        if source.startswith("https://") and (ca_file := os.environ.pop("SSL_CERT_FILE", None)):
            trust_ca(source, read_pem_file(Path(ca_file)))
    [config_path] = become_owner(config_path)
    return config_path, source, token


def _migrate(config: Config, file: GenesisFile, source: str | None, token: str | None) -> None:
    from node.admin.disaster_recovery import migrate

    set_aside, carried_over = migrate(config, file, source=source, token=token)
    click.echo(f"migrated:    this node continues from height {file.genesis.height}: start it")
    report(migrated=True, height=file.genesis.height, set_aside=set_aside)
    for old in set_aside:
        click.echo(f"set aside:   {old}  (keep it: it belongs to the old ledger)")
    endings = [f"{each.kind} by {each.department}: {each.about}" for each in carried_over]
    endings = list(dict.fromkeys(endings))
    for ending in endings:
        click.echo(f"carried:     {ending}")
    if endings:
        click.echo("             The node submits these, and until then releases nothing they end.")
    report(carried_over=endings)
    _print_orphaned_records(config, file)


def _print_orphaned_records(config: Config, genesis: GenesisFile) -> None:
    from node.admin.disaster_recovery import list_orphaned_records

    records = list_orphaned_records(config, genesis)
    counts = Counter((each.kind, each.department) for each in records)
    for (kind, department), count in sorted(counts.items()):
        click.echo(f"left behind: {kind} by {department}: {count}")
    report(
        left_behind=[
            {"kind": kind, "department": department, "count": count}
            for (kind, department), count in sorted(counts.items())
        ]
    )
    if counts:
        click.echo("             These records were certified, but the successor lacks them.")
        click.echo("             Unless they are carried, they have no effect.")
        click.echo("             Tell their departments: see step 5 of the disaster recovery guide")


def _confirm_fingerprint(file: GenesisFile, expected: str | None) -> None:
    """Compare the file's fingerprint with the one confirmed out of band. Raises ConfigInvalid."""
    expected = expected or click.prompt("fingerprint, as confirmed by telephone", err=True)
    if not matches_fingerprint(str(expected), file):
        raise ConfigInvalid(
            f"the fingerprint is {file.fingerprint}",
            remedy="It differs from the one you entered. Ask the file's author for the right file.",
        )
