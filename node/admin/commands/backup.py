"""`backup`, `backup-key`, `restore` and `restore-vault`: create and restore backups."""

from contextlib import closing, nullcontext
from pathlib import Path
from typing import TYPE_CHECKING

import click

from common.click_types import ExistingFile
from common.paths import path_exists
from contracts.calendars import DAY_MS
from node.admin.backup_key import BackupKey
from node.admin.commands.options import (
    config_option,
    handle_errors,
    ledger_copy_option,
    pkcs11_option,
)
from node.admin.commands.prompts import (
    print_admission_steps,
    print_key_storage,
    print_ledger_copy,
    print_revocation_steps,
    read_recovery_key,
)
from node.admin.output import report
from node.config import Config
from node.ownership import become_owner, check_can_create, load_config_as_owner
from node.replication.credentials.identity import enrolment_path, load_genesis

if TYPE_CHECKING:
    from node.admin.backup import Backup

COPY_MAX_AGE_DAYS = 7
"""The default age at which a backup refreshes the ledger copy."""

_copy_directory_option = ledger_copy_option(
    "Where the ledger copy is kept. Default: FILE's directory.", envvar="CONCORDAT_LEDGER_COPY"
)


@click.command()
@config_option
@click.argument("file", type=click.Path(path_type=Path, dir_okay=False))
@click.option("--verify", is_flag=True, help="Verify an existing FILE with the recovery key.")
@_copy_directory_option
@click.option("--no-ledger-copy", is_flag=True, help="Write or verify only FILE.")
@click.option(
    "--ledger-copy-max-age",
    "max_age_days",
    type=click.FloatRange(min=0),
    default=COPY_MAX_AGE_DAYS,
    show_default=True,
    metavar="DAYS",
    help="The age at which the ledger copy is refreshed. 0 refreshes it now.",
)
@handle_errors
def backup(
    config_path: Path,
    file: Path,
    verify: bool,
    copy_directory: Path | None,
    no_ledger_copy: bool,
    max_age_days: float,
) -> None:
    """Write an encrypted backup to FILE, and copy the ledger.

    FILE contains the configuration, tokens, source credentials, the vault and the vault's secret,
    but no signing keys. DEPARTMENT.ledger-copy, beside it, contains the ledger and the department's
    usage indexes, which make a restore fast. If only the copy fails, the exit status is 1, but FILE
    is complete.

    Both are encrypted for the recovery key, authenticated, and replaced atomically. The node may
    keep running. The node's user must be able to write to their directories, even if root runs
    this.

    \b
    concordat-node backup /var/backups/concordat/housing.backup
    concordat-node backup --verify /var/backups/concordat/housing.backup
    """
    from node.admin.backup import create_backup, read_backup, read_ledger_id
    from node.admin.ledger_copy import refresh_copy, verify_copy

    copy_directory = copy_directory or file.parent
    if verify:
        key = read_recovery_key()
        with file.open("rb") as stream:
            contents = read_backup(stream, key)
        _print_backup(file, contents)
        click.echo("verified:    the backup is authentic and readable")
        if not no_ledger_copy:
            ledger_id = read_ledger_id(contents)
            print_ledger_copy(verify_copy(copy_directory, key, contents.department, ledger_id))
        return
    config_path, file, copy_directory = become_owner(config_path, file, copy_directory)
    check_can_create(file)
    _print_backup(file, create_backup(config_path, file))
    if not no_ledger_copy:
        config, max_age_ms = load_config_as_owner(config_path), max_age_days * DAY_MS
        print_ledger_copy(refresh_copy(config, copy_directory, backup=file, max_age_ms=max_age_ms))


def _print_backup(file: Path, contents: Backup) -> None:
    report(backup=file, department=contents.department, created_ms=contents.created_ms)
    click.echo(f"backup:      {file}  of {contents.department}'s node, {contents.created_at}")
    report(f"files:       {', '.join(contents.files)}", files=list(contents.files))
    report(f"vault:       {contents.vault_bytes} bytes", vault_bytes=contents.vault_bytes)
    if contents.token is not None:
        click.echo(f"not in it:   the PIN and the keys of the token {contents.token.token}")


@click.command("backup-key")
@config_option
@handle_errors
def backup_key(config_path: Path) -> None:
    """Set the key that protects backups and sealed copies.

    Prompts for the recovery key, or another key from `age-keygen`, which is then needed to verify
    and restore the backups. It also opens the sealed copies of the access logs, which the running
    node seals again. That key is not stored. `init` has already done this for the recovery key
    that it showed.
    """
    config = load_config_as_owner(config_path)
    key = BackupKey.derive(read_recovery_key())
    key.save(config.path(config.node.keys))
    report(
        f"backup key:  future backups are encrypted for {key.recipient}",
        recipient=str(key.recipient),
    )
    click.echo(
        "             The node seals the copies of its access logs under this key, and tries"
    )
    click.echo("             it on any that it lacks. Run `concordat-node doctor` in two minutes")


@click.command()
@click.argument("file", type=ExistingFile)
@click.argument("directory", type=click.Path(path_type=Path, file_okay=False))
@click.option("--rpc-address", help="host:port for peers; default: the old node's.")
@click.option("--outside", is_flag=True, help="Also restore missing files outside DIRECTORY.")
@_copy_directory_option
@click.option(
    "--no-ledger-copy", is_flag=True, help="Replay the ledger instead. Use this after a break-in."
)
@pkcs11_option("none; required if the old node used a token")
@handle_errors
def restore(
    file: Path,
    directory: Path,
    rpc_address: str | None,
    outside: bool,
    copy_directory: Path | None,
    no_ledger_copy: bool,
    pkcs11: str | None,
) -> None:
    """Replace a lost node from a backup.

    The backup FILE is restored into DIRECTORY. Prompts for the recovery key. The node gets new
    signing keys, so the other departments have to admit it; the command prints the proposal that
    another member has to submit. For the backup of a hosted department, it prints how to authorize
    the host again.

    The ledger and the usage indexes come from DEPARTMENT.ledger-copy. If that file is missing or
    unusable, the command says why, and the node replays the ledger from the other members.
    """
    from node.admin.backup import restore as restore_node
    from node.admin.ledger_copy import CopyDirectory

    key = read_recovery_key()
    copies = None if no_ledger_copy else CopyDirectory(copy_directory or file.parent)
    with file.open("rb") as stream, closing(copies) if copies else nullcontext():
        [directory] = become_owner(directory)
        result = restore_node(
            stream,
            key,
            directory,
            rpc_address=rpc_address,
            outside=outside,
            pkcs11=pkcs11,
            copies=copies,
        )
    _print_losses(result.backup)
    click.echo("tokens:      those added since are gone. The node learns from the ledger which")
    click.echo("             ones were revoked or rotated")
    click.echo(f"settings:    repeat any later changes to {result.config.file}")
    print_ledger_copy(result.ledger_copy)
    print_key_storage(result.config)
    if result.enrolment is None:
        _print_rehosting_steps(result.config)
        return
    path = enrolment_path(result.config.base, result.config.node.department)
    report(f"enrolment:   {path}", enrolment=path)
    report(f"fingerprint: {result.enrolment.fingerprint}", fingerprint=result.enrolment.fingerprint)
    genesis = load_genesis(result.config.path(result.config.node.genesis))
    if genesis.predecessor is not None and result.ledger_copy.height is None:
        click.echo("first:       this is a successor ledger, so download its predecessor:")
        click.echo("             concordat-node recover-ledger genesis.json --from URL --token …")
    print_admission_steps(result.proposal, path)
    print_revocation_steps(result.enrolment)


def _print_rehosting_steps(hosted: Config) -> None:
    """Print how a hosted department authorizes its host's new keys."""
    name = hosted.node.department
    click.echo("next:        start the host's node, and run this in its directory:")
    click.echo(f"             concordat-node record-key new --hosted-department {name}")
    click.echo(f"             send {hosted.path('record-key.json')} to {name}, which submits it:")
    click.echo("             concordat consortium add-key record-key.json --host HOST --keys …")
    click.echo("then:        stop the host's node, run this in its directory, and restart it:")
    click.echo(f"             concordat-node record-key use --hosted-department {name}")


@click.command("restore-vault")
@config_option
@click.argument("file", type=ExistingFile)
@handle_errors
def restore_vault(config_path: Path, file: Path) -> None:
    """Restore a lost vault or its secret from a backup.

    Stop the node first. Prompts for the recovery key. If the node's keys are lost too, run
    `concordat-node replace-identity --force` afterwards; it keeps the secret.
    """
    from node.admin.backup import restore_vault as restore_only_vault

    key = read_recovery_key()
    with file.open("rb") as stream:
        config = load_config_as_owner(config_path)
        has_vault = path_exists(config.path(config.node.spool) / "vault" / "CURRENT")
        contents = restore_only_vault(stream, key, config)
    report(vault_kept=has_vault)
    if has_vault:
        click.echo("restored:    the vault's secret. The vault was kept, so none of it is lost")
    else:
        _print_losses(contents)


def _print_losses(contents: Backup) -> None:
    """Print what a vault from this backup lacks. Only the ledger can tell how much that is."""
    report(department=contents.department, created_ms=contents.created_ms)
    click.echo(f"restored:    {contents.department}'s node, as of {contents.created_at}")
    click.echo("lost:        what only this node has recorded since then:")
    click.echo("             - the queries and signatures of the requests that it served")
    click.echo("             - what it requested, for which case, and the evidence bundles")
    click.echo("             - the rows, bytes and data subjects that it counted towards limits")
    click.echo("access logs: whose data it released since then is fetched from the consumers,")
    click.echo("             if the ledger has rules 2 or later")
    click.echo("consents:    later consents are fetched from the other party.")
    click.echo("             Those that only this node had are lost, and are withdrawn")
    click.echo("check:       once the node has caught up, `concordat-node doctor` counts any")
    click.echo("             releases whose details are lost. Tell your data protection officer")
