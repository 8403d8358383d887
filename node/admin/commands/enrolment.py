"""`init`, `enrol` and `host`: create a department's keys and directory."""

import json
import os
from collections.abc import Callable
from contextlib import closing
from io import BufferedReader
from pathlib import Path
from typing import Any, BinaryIO

import click

from audit.proofs.invitation import Invitation, parse_invitation
from common.bidi import escape_for_terminal
from common.bounded_files import read_file
from common.click_options import add_options
from common.click_types import ExistingFile, translation_option
from common.file_limits import GENESIS_FILE, PEM_FILE
from contracts.consortium import genesis_state
from ledger.errors import WrongFileKind
from ledger.genesis import GenesisFile, parse_enrolment_file
from ledger.translations import Translations
from node.admin.age import MAGIC
from node.admin.backup_key import BackupKey
from node.admin.commands.keys import write_record_key
from node.admin.commands.options import (
    config_option,
    handle_errors,
    ledger_copy_option,
    pkcs11_option,
)
from node.admin.commands.prompts import (
    print_admission_steps,
    print_ledger_copy,
    print_recovery_key,
    read_recovery_key,
)
from node.admin.init import enrol_without_node, init_hosted_department, init_node
from node.admin.output import report
from node.admin.recovery_key import RecoveryKey
from node.config import Config
from node.errors import ConfigInvalid
from node.ownership import become_owner, load_config_as_owner
from node.replication.credentials.identity import (
    OFFLINE_KEY_HOLDER,
    build_record_key_fields,
    enrolment_path,
    load_genesis,
    load_signer,
)
from node.replication.credentials.pkcs11 import select_token
from node.web.tls_certificate import create_tls_context


def _department_options(command: Callable[..., Any]) -> Callable[..., Any]:
    return add_options(
        command,
        click.argument("directory", type=click.Path(path_type=Path, file_okay=False)),
        click.option(
            "--department", required=True, help="Short name: lower-case letters, digits, hyphens."
        ),
        click.option("--title", required=True, help="Full name of the department."),
        translation_option,
        pkcs11_option("none"),
    )


def _read_tls_files(
    _ctx: click.Context, _param: click.Parameter, paths: tuple[Path, Path] | None
) -> tuple[bytes, bytes] | None:
    if paths is None:
        return None
    try:
        create_tls_context(*paths)
    except ConfigInvalid as error:
        raise click.BadParameter(f"{error}. {error.remedy}") from None
    return read_file(paths[0], PEM_FILE), read_file(paths[1], PEM_FILE)


def new_node_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the directory, `pkcs11`, and further options that are named as `init_node` expects."""
    return add_options(
        command,
        _department_options,
        click.option("--rpc-address", required=True, help="host:port that peers connect to."),
        click.option(
            "--rpc-listen",
            help="host:port to listen on for peers. Default: the port of --rpc-address on all "
            "interfaces, or only on loopback if --rpc-address is a loopback address.",
        ),
        click.option(
            "--http-listen",
            help="host:port of the HTTP API. Default: 127.0.0.1:8400, or [::]:8400 with --tls.",
        ),
        click.option(
            "--tls",
            type=(ExistingFile, ExistingFile),
            metavar="CERTIFICATE KEY",
            callback=_read_tls_files,
            help="Serve HTTPS with these PEM files. They are copied to https.crt and https.key.",
        ),
    )


def _read_invitation(path: Path) -> tuple[GenesisFile, Invitation | None]:
    """Read an invitation, or a genesis file by itself."""
    try:
        invitation = parse_invitation(read_file(path, GENESIS_FILE))
    except WrongFileKind:
        return load_genesis(path), None
    return invitation.genesis, invitation


def _print_invitation(genesis: GenesisFile, invitation: Invitation | None) -> None:
    click.echo(f"joining:     {escape_for_terminal(genesis.genesis.title)}")
    if invitation is None:
        report(f"genesis:     {genesis.fingerprint}", genesis=genesis.fingerprint)
    else:
        report(f"invitation:  {invitation.fingerprint}", invitation=invitation.fingerprint)
    click.echo("             Compare both numbers with the sender by telephone")


@click.command()
@new_node_options
@click.option(
    "--join",
    "invitation_path",
    type=ExistingFile,
    help="The file from a member's `concordat consortium invite`. Omit it for a founding member.",
)
@ledger_copy_option(
    "With --join: start from the department's own ledger copy in this directory. Prompts for the "
    "recovery key that protects it."
)
@click.option(
    "--recover",
    is_flag=True,
    help="With --join: replace a lost node. Prompts for its recovery key, which stays in use and "
    "brings the access logs back.",
)
@handle_errors
def init(
    directory: Path,
    department: str,
    invitation_path: Path | None,
    copy_directory: Path | None,
    recover: bool,
    pkcs11: str | None,
    **node: Any,
) -> None:
    """Create a node's keys, configuration and enrolment file.

    They are written to DIRECTORY.

    \b
    concordat-node init /var/lib/concordat --department housing \\
        --title "Housing Bureau" --rpc-address housing.example:7400
    concordat-node init /var/lib/concordat --join invitation.json \\
        --department fisheries --title "Fisheries" \\
        --rpc-address fisheries.example:7400
    """
    genesis, invitation = _read_invitation(invitation_path) if invitation_path else (None, None)
    if genesis is None and (recover or copy_directory):
        raise click.UsageError(f"{'--recover' if recover else '--ledger-copy'} requires --join")
    existing = read_recovery_key() if recover or copy_directory else None
    install_copy = (
        _open_ledger_copy(copy_directory, existing) if copy_directory and existing else None
    )
    [directory] = become_owner(directory)
    directory = directory.resolve()
    recovery = None if recover else RecoveryKey.generate()
    enrolment = init_node(
        directory,
        department=department,
        join=genesis,
        voters=invitation.voters if invitation else None,
        recovery=recovery,
        token=select_token(pkcs11),
        **node,
    )
    if recover and existing is not None:
        BackupKey.derive(existing).save(directory / "keys")
    if genesis is not None and invitation is None:
        click.echo(
            "warning: a genesis file has no trust anchor, so this node trusts the founding voters "
            "even if they have left. Save a member's /verify/voters.json next to node.toml.",
            err=True,
        )
    path = enrolment_path(directory, department)
    report(
        f"keys:        {directory / 'keys'}  (never copy them, never back them up)",
        keys=directory / "keys",
    )
    report(f"enrolment:   {path}", enrolment=path)
    report(f"fingerprint: {enrolment.fingerprint}", fingerprint=enrolment.fingerprint)
    if genesis is not None:
        _print_invitation(genesis, invitation)
    if recovery is not None:
        print_recovery_key(recovery, is_first=genesis is None)
    if recovery is not None and genesis is not None:
        click.echo("             To replace a node that was lost without a backup, empty the")
        click.echo("             directory and add --recover, which brings its access logs back")
    if install_copy is not None:
        install_copy(load_config_as_owner(directory / "node.toml"))
    _print_next_steps(directory, department, genesis)


def _open_ledger_copy(directory: Path, key: RecoveryKey) -> Callable[[Config], None]:
    """Return a function that installs a ledger copy in a new node."""
    from node.admin.ledger_copy import CopyDirectory, install_copy

    copies = click.get_current_context().with_resource(closing(CopyDirectory(directory)))
    return lambda config: print_ledger_copy(install_copy(copies, key, config))


def _print_next_steps(directory: Path, department: str, genesis: GenesisFile | None) -> None:
    path = enrolment_path(directory, department)
    if genesis is None:
        click.echo(f"next:        send {path.name} to the person who assembles the genesis")
    elif any(entry.department == department for entry in genesis.genesis.departments):
        from node.admin.replace_identity import admission_proposal

        config, view = load_config_as_owner(directory / "node.toml"), genesis_state(genesis.genesis)
        proposal = admission_proposal(config, view, None)
        print_admission_steps(proposal, path)
        if proposal.startswith("replace-node"):
            click.echo(
                f"             or, to keep the existing node: propose admit-node {path.name}"
            )
    else:
        print_admission_steps(f"admit-department {path.name}", path)


@click.command()
@_department_options
@click.option(
    "--join",
    "invitation_path",
    type=ExistingFile,
    required=True,
    help="The invitation or genesis file of the ledger to join.",
)
@click.option("--recover", is_flag=True, help="Replace an existing member's lost or stolen key.")
@handle_errors
def enrol(
    directory: Path,
    department: str,
    title: str,
    translations: Translations,
    invitation_path: Path,
    recover: bool,
    pkcs11: str | None,
) -> None:
    """Enrol a department that another node will host.

    Creates in DIRECTORY the record key with which the department votes. The host never has this
    key.

    With --recover, the command prompts for the recovery key and also writes record-key.json, which
    another member submits with `concordat consortium recover-key`. The new key replaces all of the
    department's other keys, including its host's.

    \b
    concordat-node enrol transport-keys --join invitation.json \\
        --department transport --title "Transport Bureau"
    """
    genesis, invitation = _read_invitation(invitation_path)
    [directory] = become_owner(directory)
    recovery = read_recovery_key() if recover else RecoveryKey.generate()
    enrolment = enrol_without_node(
        directory,
        department=department,
        title=title,
        translations=translations,
        join=genesis,
        recovery=recovery,
        token=select_token(pkcs11),
    )
    path = enrolment_path(directory, department)
    report(
        f"keys:        {directory / 'keys'}  (for the option --keys of `concordat consortium`)",
        keys=directory / "keys",
    )
    report(f"enrolment:   {path}", enrolment=path)
    report(f"fingerprint: {enrolment.fingerprint}", fingerprint=enrolment.fingerprint)
    _print_invitation(genesis, invitation)
    if recover:
        content = build_record_key_fields(
            load_signer(directory / "keys" / "record.key"),
            ledger_id=genesis.ledger_id,
            department=department,
            holder=OFFLINE_KEY_HOLDER,
            recovery=recovery.signer,
        )
        write_record_key(directory / "record-key.json", content)
        click.echo(
            f"then:        its host runs `record-key new --hosted-department {department}`, and"
        )
        click.echo("             the department adds that key")
        return
    print_recovery_key(recovery, is_first=False)
    print_admission_steps(f"admit-department {path.name}", path)
    click.echo("             and to the host, for `concordat-node host`")


@click.command()
@click.argument("file", type=ExistingFile)
@click.argument("directory", type=click.Path(path_type=Path, file_okay=False))
@click.option(
    "--from-backup",
    is_flag=True,
    help="FILE is a member's backup. Prompts for the recovery key that protects it.",
)
@config_option
@handle_errors
def host(file: Path, directory: Path, from_backup: bool, config_path: Path) -> None:
    """Set up a department that this node will host.

    Its files are created in DIRECTORY. FILE is the enrolment that the department created with
    `concordat-node enrol`. The directory gets keys, a `node.toml` for the department's sources, and
    the file with which the department authorizes this node to sign on its behalf.

    With --from-backup, the directory also gets the vault and the tokens of a department that had
    another node, as in a merger. Stop that node before the backup: whatever it records later is
    lost. The configuration of its sources is not taken over.

    \b
    concordat-node host transport.enrolment.json \\
        /var/lib/concordat/hosted/transport
    """
    with file.open("rb") as stream:  # the node's user may be unable to open it
        config_path, directory = become_owner(config_path, directory)
        config = load_config_as_owner(config_path)
        set_up = _host_from_backup if from_backup else _host_from_enrolment
        name, key_file = set_up(stream, directory, config)
    report(f"directory:   {directory}", directory=directory, record_key_file=key_file)
    click.echo(f"next:        send {key_file} to {name}, which submits it:")
    click.echo(
        f"             concordat consortium add-key {key_file.name} --host "
        f"{config.node.department} --keys …"
    )
    click.echo(f"             add this to {config.file.name}, then restart this node:")
    relative = os.path.relpath(directory.resolve(), config.base.resolve())  # both may be moved
    path = str(directory.resolve()) if relative.startswith("..") else relative
    click.echo(f"             [hosted_departments]\n             {name} = {json.dumps(path)}")


def _host_from_enrolment(
    stream: BufferedReader, directory: Path, config: Config
) -> tuple[str, Path]:
    if stream.peek(len(MAGIC)).startswith(MAGIC):
        raise click.UsageError("FILE is a backup, so add --from-backup")
    hosted = parse_enrolment_file(read_file(stream, GENESIS_FILE))
    key_file = init_hosted_department(directory, hosted, host=config)
    report(
        f"fingerprint: {hosted.fingerprint}  (compare it by telephone)",
        fingerprint=hosted.fingerprint,
    )
    return hosted.enrolment.department.department, key_file


def _host_from_backup(stream: BinaryIO, directory: Path, config: Config) -> tuple[str, Path]:
    from node.admin.backup import host_from_backup

    backup, key_file = host_from_backup(stream, read_recovery_key(), directory, host=config)
    report(
        f"restored:    the vault and tokens of {backup.department}, as of {backup.created_at}",
        department=backup.department,
        created_ms=backup.created_ms,
    )
    return backup.department, key_file
