"""`backup`, `restore` and `restore-vault`: create and restore encrypted backups."""

from pathlib import Path
from typing import TYPE_CHECKING

import click

from audit.sources.paths import ExistingFile
from node.admin.commands.options import ConfigOption, explained
from node.admin.commands.prompts import (
    print_admission_steps,
    print_revocation_steps,
    read_recovery_key,
)
from node.config import Config, load_config
from node.credentials.identity import enrolment_path

if TYPE_CHECKING:
    from node.admin.backup import Backup


@click.command()
@ConfigOption
@click.argument("file", type=click.Path(path_type=Path, dir_okay=False))
@click.option("--verify", is_flag=True, help="Prove with the recovery key that FILE opens.")
@explained
def backup(config_path: Path, file: Path, verify: bool) -> None:
    """Write to FILE what this node alone has, encrypted for `node.backups_for`.

    That is the configuration, tokens, the sources' passwords, the vault and the secret that opens
    it. It has neither signing keys nor the ledger, which every member has. The node may run. An
    older FILE stays until the new one is whole.

    \b
    concordat-node backup /mnt/backups/housing.backup
    concordat-node backup --verify /mnt/backups/housing.backup
    """
    from node.admin.backup import make_backup, read_backup

    if verify:
        key = read_recovery_key()
        with file.open("rb") as opened:
            made = read_backup(opened, key)
    else:
        made = make_backup(config_path, file)
    click.echo(f"backup:      {file}  of {made.department}'s node, {made.made}")
    click.echo(f"files:       {', '.join(made.files)}")
    click.echo(f"vault:       {made.vault_bytes} bytes")


@click.command()
@click.argument("file", type=ExistingFile)
@click.argument("folder", type=click.Path(path_type=Path, file_okay=False))
@click.option("--rpc-address", help="host:port for peers; as before unless given.")
@click.option("--outside", is_flag=True, help="Also write what the node kept outside its folder.")
@explained
def restore(file: Path, folder: Path, rpc_address: str | None, outside: bool) -> None:
    """Make a new node in FOLDER from the backup FILE, in the place of one that is lost.

    It asks for the recovery key. The node gets new signing keys, so the other departments have to
    admit it: the command prints what another member has to propose. If FILE is of a department that
    this one hosts, it prints how the host signs for it again.
    """
    from node.admin.backup import restore as restore_node

    key = read_recovery_key()
    with file.open("rb") as opened:
        done = restore_node(opened, key, folder, rpc_address=rpc_address, outside=outside)
    _say_age_of(done.backup)
    click.echo("tokens:      those revoked since then count again: `concordat-node token list`")
    if done.enrolment is None:
        _say_how_to_host_again(done.config)
        return
    path = enrolment_path(done.config.base, done.config.node.department)
    click.echo(f"enrolment:   {path}")
    click.echo(f"fingerprint: {done.enrolment.fingerprint}")
    print_admission_steps(done.proposal, path)
    print_revocation_steps(done.enrolment)


def _say_how_to_host_again(guest: Config) -> None:
    """Print how a hosted department lets its host sign with the new keys in its folder."""
    name = guest.node.department
    click.echo("next:        start the host's node, and run this in its folder:")
    click.echo(f"             concordat-node record-key new --guest {name}")
    click.echo(f"             send {guest.path('record-key.json')} to {name}, which hands it in:")
    click.echo("             concordat consortium add-key record-key.json --host HOST --keys …")
    click.echo("then:        stop the host's node, run this in its folder, and start it again:")
    click.echo(f"             concordat-node record-key use --guest {name}")


@click.command("restore-vault")
@ConfigOption
@click.argument("file", type=ExistingFile)
@explained
def restore_vault(config_path: Path, file: Path) -> None:
    """Take a lost vault, or the lost secret that opens it, from the backup FILE.

    It asks for the recovery key. Stop the node first. If its keys are lost, run `concordat-node
    replace-identity --force` after this, which keeps the secret.
    """
    from node.admin.backup import restore_vault as restore_only_vault

    key = read_recovery_key()
    with file.open("rb") as opened:
        _say_age_of(restore_only_vault(opened, key, load_config(config_path)))


def _say_age_of(made: "Backup") -> None:
    click.echo(f"restored:    as of {made.made}; receipts of later exchanges do not open")
