"""`init`, `enrol` and `host`: create a department's keys and directory."""

import json
import os
from pathlib import Path

import click

from common.click_types import ExistingFile, translation_option
from contracts.consortium import genesis_state
from ledger.genesis import parse_enrolment_file
from ledger.translations import Translations
from node.admin.commands.keys import write_record_key
from node.admin.commands.options import config_option, handle_errors, pkcs11_option
from node.admin.commands.prompts import print_admission_steps, print_recovery_key, read_recovery_key
from node.admin.init import enrol_without_node, init_hosted_department, init_node
from node.admin.output import report
from node.admin.recovery_key import RecoveryKey
from node.config import load_config
from node.replication.credentials.identity import (
    build_record_key_fields,
    enrolment_path,
    load_genesis,
    load_signer,
)
from node.replication.credentials.pkcs11 import select_token


@click.command()
@click.argument("directory", type=click.Path(path_type=Path, file_okay=False))
@click.option(
    "--department", required=True, help="Short name: lower-case letters, digits, hyphens."
)
@click.option("--title", required=True, help="Full name of the department.")
@translation_option
@click.option("--rpc-address", required=True, help="host:port that peers connect to.")
@click.option(
    "--rpc-listen",
    help=(
        "host:port to listen on for peers. Default: the port of --rpc-address on all interfaces, "
        "or only on loopback if --rpc-address is a loopback address."
    ),
)
@click.option(
    "--http-listen", default="127.0.0.1:8400", show_default=True, help="host:port of the HTTP API."
)
@click.option(
    "--join",
    "genesis_path",
    type=ExistingFile,
    help="Genesis file of the ledger to join. Omit it for a founding member.",
)
@pkcs11_option("none")
@handle_errors
def init(
    directory: Path,
    department: str,
    title: str,
    translations: Translations,
    rpc_address: str,
    rpc_listen: str | None,
    http_listen: str,
    genesis_path: Path | None,
    pkcs11: str | None,
) -> None:
    """Create a node's keys, configuration and enrolment file.

    They are written to DIRECTORY.

    \b
    concordat-node init /var/lib/concordat --department housing \\
        --title "Housing Bureau" --rpc-address housing.example:7400
    concordat-node init /var/lib/concordat --join genesis.json \\
        --department fisheries --title "Fisheries" \\
        --rpc-address fisheries.example:7400
    """
    genesis = None if genesis_path is None else load_genesis(genesis_path)
    recovery = RecoveryKey.generate()
    enrolment = init_node(
        directory,
        department=department,
        title=title,
        translations=translations,
        rpc_address=rpc_address,
        rpc_listen=rpc_listen,
        http_listen=http_listen,
        join=genesis,
        recovery=recovery,
        token=select_token(pkcs11),
    )
    path = enrolment_path(directory, department)
    report(
        f"keys:        {directory / 'keys'}  (never copy them, never back them up)",
        keys=directory / "keys",
    )
    report(f"enrolment:   {path}", enrolment=path)
    report(f"fingerprint: {enrolment.fingerprint}", fingerprint=enrolment.fingerprint)
    print_recovery_key(recovery, is_first=genesis is None)
    if genesis is None:
        click.echo(f"next:        send {path.name} to the person who assembles the genesis")
    elif any(entry.department == department for entry in genesis.genesis.departments):
        from node.admin.replace_identity import admission_proposal

        config, view = load_config(directory / "node.toml"), genesis_state(genesis.genesis)
        proposal = admission_proposal(config, view, None)
        print_admission_steps(proposal, path)
        if proposal.startswith("replace-node"):
            click.echo(
                f"             or, to keep the existing node: propose admit-node {path.name}"
            )
    else:
        print_admission_steps(f"admit-department {path.name}", path)


@click.command()
@click.argument("directory", type=click.Path(path_type=Path, file_okay=False))
@click.option(
    "--department", required=True, help="Short name: lower-case letters, digits, hyphens."
)
@click.option("--title", required=True, help="Full name of the department.")
@translation_option
@click.option(
    "--join",
    "genesis_path",
    type=ExistingFile,
    required=True,
    help="Genesis file of the ledger to join.",
)
@click.option("--recover", is_flag=True, help="Replace an existing member's lost or stolen key.")
@pkcs11_option("none")
@handle_errors
def enrol(
    directory: Path,
    department: str,
    title: str,
    translations: Translations,
    genesis_path: Path,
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
    concordat-node enrol transport-keys --join genesis.json \\
        --department transport --title "Transport Bureau"
    """
    genesis = load_genesis(genesis_path)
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
    if recover:
        content = build_record_key_fields(
            load_signer(directory / "keys" / "record.key"),
            ledger_id=genesis.ledger_id,
            department=department,
            holder="the department",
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
@click.argument("enrolment", type=ExistingFile)
@click.argument("directory", type=click.Path(path_type=Path, file_okay=False))
@config_option
@handle_errors
def host(enrolment: Path, directory: Path, config_path: Path) -> None:
    """Set up a department that this node will host.

    Its files are created in DIRECTORY. ENROLMENT is the file that the department created with
    `concordat-node enrol`. The directory gets keys, a `node.toml` for the department's sources, and
    the file with which the department authorizes this node to sign on its behalf.

    \b
    concordat-node host transport.enrolment.json \\
        /var/lib/concordat/hosted/transport
    """
    config = load_config(config_path)
    hosted = parse_enrolment_file(enrolment.read_bytes())
    key_file = init_hosted_department(directory, hosted, host=config)
    name = hosted.enrolment.department.department
    report(f"directory:   {directory}", directory=directory, record_key_file=key_file)
    report(
        f"fingerprint: {hosted.fingerprint}  (compare it by telephone)",
        fingerprint=hosted.fingerprint,
    )
    click.echo(f"next:        send {key_file} to {name}, which submits it:")
    click.echo(
        f"             concordat consortium add-key {key_file.name} --host "
        f"{config.node.department} --keys …"
    )
    click.echo(f"             add this to {config.file.name}, then restart this node:")
    relative = os.path.relpath(directory.resolve(), config.base.resolve())  # both may be moved
    path = str(directory.resolve()) if relative.startswith("..") else relative
    click.echo(f"             [hosted_departments]\n             {name} = {json.dumps(path)}")
