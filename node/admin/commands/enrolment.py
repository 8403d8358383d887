"""`init`, `enrol` and `host`: create a department's keys and folder."""

import json
import os
from pathlib import Path

import click

from audit.sources.paths import ExistingFile
from contracts.consortium import genesis_state
from ledger.genesis import parse_enrolment_file
from ledger.signatures import Signer
from node.admin.commands.keys import write_record_key
from node.admin.commands.options import ConfigOption, explained
from node.admin.commands.prompts import print_admission_steps, print_recovery_key, read_recovery_key
from node.admin.init import enrol_without_node, init_node, make_guest
from node.admin.recovery_key import RecoveryKey
from node.config import load_config
from node.credentials.identity import enrolment_path, load_genesis, read_secret, signed_record_key


@click.command()
@click.argument("folder", type=click.Path(path_type=Path, file_okay=False))
@click.option(
    "--department", required=True, help="Short name: lower-case letters, digits, hyphens."
)
@click.option("--title", required=True, help="Full name of the department.")
@click.option("--rpc-address", required=True, help="host:port under which peers reach this node.")
@click.option(
    "--rpc-listen",
    help="host:port where this node listens for peers; default: the port of --rpc-address, on "
    "all networks, or on loopback alone if that is its host.",
)
@click.option("--http-listen", default="127.0.0.1:8400", show_default=True, help="For apps.")
@click.option(
    "--join",
    "genesis_path",
    type=ExistingFile,
    help="Genesis file of the ledger to join; without it the node is a founder's.",
)
@explained
def init(
    folder: Path,
    department: str,
    title: str,
    rpc_address: str,
    rpc_listen: str | None,
    http_listen: str,
    genesis_path: Path | None,
) -> None:
    """Make keys, a configuration and the enrolment file in FOLDER.

    \b
    concordat-node init /var/lib/concordat --department housing \\
        --title "Housing Bureau" --rpc-address housing.example:7400
    concordat-node init /var/lib/concordat --join genesis.json \\
        --department fisheries --title "Fisheries" \\
        --rpc-address fisheries.example:7400
    """
    genesis = None if genesis_path is None else load_genesis(genesis_path)
    recovery = RecoveryKey.draw()
    enrolment = init_node(
        folder,
        department=department,
        title=title,
        rpc_address=rpc_address,
        rpc_listen=rpc_listen,
        http_listen=http_listen,
        join=genesis,
        recovery=recovery,
    )
    path = enrolment_path(folder, department)
    click.echo(f"keys:        {folder / 'keys'}  (never copy them, never back them up)")
    click.echo(f"enrolment:   {path}")
    click.echo(f"fingerprint: {enrolment.fingerprint}")
    print_recovery_key(recovery, is_first=genesis is None)
    if genesis is None:
        click.echo(f"next:        send {path.name} to the person who assembles the genesis")
    elif any(entry.department == department for entry in genesis.genesis.departments):
        from node.admin.replace_identity import proposal_for

        config, view = load_config(folder / "node.toml"), genesis_state(genesis.genesis)
        proposal = proposal_for(config, view, None)
        print_admission_steps(proposal, path)
        if proposal.startswith("replace-node"):
            click.echo(f"             or, beside the present one: propose admit-node {path.name}")
    else:
        print_admission_steps(f"admit-department {path.name}", path)


@click.command()
@click.argument("folder", type=click.Path(path_type=Path, file_okay=False))
@click.option(
    "--department", required=True, help="Short name: lower-case letters, digits, hyphens."
)
@click.option("--title", required=True, help="Full name of the department.")
@click.option(
    "--join",
    "genesis_path",
    type=ExistingFile,
    required=True,
    help="Genesis file of the ledger to join.",
)
@click.option("--recover", is_flag=True, help="It is a member, and its key is lost or stolen.")
@explained
def enrol(folder: Path, department: str, title: str, genesis_path: Path, recover: bool) -> None:
    """Enrol a department that runs no node, because another one will host it.

    FOLDER gets the record key with which the department votes. Its host never has that key. With
    --recover the command asks for the recovery key, and also writes record-key.json. Another member
    hands that in with `concordat consortium recover-key`. The new key replaces all others of the
    department, also its host's.

    \b
    concordat-node enrol transport-keys --join genesis.json \\
        --department transport --title "Transport Bureau"
    """
    genesis = load_genesis(genesis_path)
    recovery = read_recovery_key() if recover else RecoveryKey.draw()
    enrolment = enrol_without_node(
        folder, department=department, title=title, join=genesis, recovery=recovery
    )
    path = enrolment_path(folder, department)
    click.echo(f"keys:        {folder / 'keys'}  (for the option --keys of `concordat consortium`)")
    click.echo(f"enrolment:   {path}")
    click.echo(f"fingerprint: {enrolment.fingerprint}")
    if recover:
        content = signed_record_key(
            Signer(read_secret(folder / "keys" / "record.key")),
            ledger_id=genesis.ledger_id,
            department=department,
            holder="the department",
            recovery=recovery.signer,
        )
        write_record_key(folder / "record-key.json", content)
        click.echo(f"then:        its host runs `record-key new --guest {department}`, and")
        click.echo("             the department adds that key")
        return
    print_recovery_key(recovery, is_first=False)
    print_admission_steps(f"admit-department {path.name}", path)
    click.echo("             and to the host, for `concordat-node host`")


@click.command()
@click.argument("enrolment", type=ExistingFile)
@click.argument("folder", type=click.Path(path_type=Path, file_okay=False))
@ConfigOption
@explained
def host(enrolment: Path, folder: Path, config_path: Path) -> None:
    """Make the FOLDER of a department that this node will host.

    ENROLMENT is the file that the department made with `concordat-node enrol`. The folder gets
    keys, a `node.toml` for the department's sources, and the file with which the department lets
    this node sign for it.

    \b
    concordat-node host transport.enrolment.json \\
        /var/lib/concordat/guests/transport
    """
    config = load_config(config_path)
    guest = parse_enrolment_file(enrolment.read_bytes())
    made = make_guest(folder, guest, host=config)
    name = guest.enrolment.department.department
    click.echo(f"folder:      {folder}")
    click.echo(f"fingerprint: {guest.fingerprint}  (compare it by telephone)")
    click.echo(f"next:        send {made} to {name}, which hands it in:")
    click.echo(
        f"             concordat consortium add-key {made.name} --host {config.node.department} "
        "--keys …"
    )
    click.echo(f"             add to {config.file.name}, then start this node again:")
    within = os.path.relpath(folder.resolve(), config.base.resolve())  # both may move together
    path = str(folder.resolve()) if within.startswith("..") else within
    click.echo(f"             [guests]\n             {name} = {json.dumps(path)}")
