"""`key` and `record-key`: show public keys and rotate the record key."""

import json
from functools import partial
from pathlib import Path

import click

from ledger.checkpoints import origin
from ledger.notes import ED25519_TYPE, verifier_key
from node.admin.commands.options import ConfigOption, explained
from node.admin.commands.prompts import read_recovery_key
from node.admin.init import key_fingerprints
from node.config import Config, load_config, load_guest
from node.credentials.identity import (
    draw_record_key,
    is_hosted,
    load_genesis,
    load_identity,
    use_record_key,
)
from node.errors import ConfigInvalid, StoreInUse
from node.system.files import write_whole


@click.command()
@ConfigOption
@explained
def key(config_path: Path) -> None:
    """Show this node's public keys, also those by which witnesses know it."""
    config = load_config(config_path)
    identity = load_identity(config.path(config.node.keys))
    for name, value in key_fingerprints(identity).items():
        click.echo(f"{name:22} {value}")
    if config.path(config.node.genesis).is_file():
        genesis = load_genesis(config.path(config.node.genesis))
        log_key = verifier_key(origin(genesis.ledger_id), ED25519_TYPE, identity.publication_key)
        click.echo(f"{'log':22} {log_key}")


@click.group("record-key")
def record_key() -> None:
    """Rotate the key with which this node signs its department's records.

    Run `record-key new` and `concordat consortium add-key`. Stop the node, run `record-key use`,
    start it, and revoke the old key with `concordat consortium revoke-key`. Until then both count.
    """


@record_key.command("new")
@ConfigOption
@click.option(
    "--holder",
    default="the node",
    show_default=True,
    help="The office that has it, no person's name.",
)
@click.option("--recover", is_flag=True, help="Sign it with the recovery key, which it asks for.")
@click.option("--guest", help="Draw it for this department, which the node hosts.")
@explained
def record_key_new(config_path: Path, holder: str, recover: bool, guest: str | None) -> None:
    """Draw the next key, and write record-key.json for `concordat consortium add-key`.

    If the department's keys are lost or stolen, add --recover. Another member then hands the file
    in with `concordat consortium recover-key`. The new key replaces all others of the department.

    \b
    concordat-node record-key new --holder "the registry"
    """
    config = load_config(config_path)
    signs = config if guest is None else load_guest(config, guest)
    name = signs.node.department
    if is_hosted(config) or (guest is not None and recover):
        raise ConfigInvalid(
            f"the keys in {signs.base} are those of {name}'s host, which never votes for {name}",
            remedy="To rotate them, run this in the folder of the host's own node.toml, with "
            f"--guest {name} and without --recover. If {name}'s own key is lost or stolen, {name} "
            "runs `concordat-node enrol` with --recover.",
        )
    genesis = load_genesis(signs.path(signs.node.genesis))
    content = draw_record_key(
        signs.path(signs.node.keys),
        ledger_id=genesis.ledger_id,
        department=name,
        holder=holder,
        recovery=read_recovery_key().signer if recover else None,
        host=None if guest is None else config.node.department,
    )
    write_record_key(signs.path("record-key.json"), content)


def write_record_key(path: Path, content: dict[str, str | int]) -> None:
    """Write a record key for the command that hands it in, and name that command."""
    write_whole(path, (json.dumps(content, indent=2) + "\n").encode())
    command = "recover-key" if "recovery_signature" in content else "add-key"
    click.echo(f"key:         {content['key']}")
    click.echo(f"file:        {path}  (for `concordat consortium {command}`)")


@record_key.command("use")
@ConfigOption
@click.option("--guest", help="The next key for this department, which the node hosts.")
@explained
def record_key_use(config_path: Path, guest: str | None) -> None:
    """Let the next start sign with the next key, once it is added; the old one is destroyed.

    Stop the node first, because the command reads its store. It changes nothing until the ledger in
    this store names the next key.
    """
    config = load_config(config_path)
    signs = config if guest is None else load_guest(config, guest)
    counts = partial(_counts, config, signs.node.department)
    old, new = use_record_key(signs.path(signs.node.keys), counts=counts)
    click.echo(f"from the next start on: {new}")
    if counts(bytes.fromhex(old)):  # unless a recovery has revoked it
        click.echo(f"then revoke:            {old}")


def _counts(config: Config, department: str, key: bytes) -> bool:
    """Return True if the ledger in this node's store accepts a department's records by this key."""
    from contracts.consortium import department_of_key
    from node.storage.leveldb import LevelStore, StateView

    data = config.path(config.node.data)
    if not (data / "CURRENT").exists():
        return False
    try:
        store = LevelStore(data)
    except StoreInUse as error:
        raise StoreInUse(str(error), remedy="Stop the node first, and start it after.") from None
    try:
        if not store.batch_number:
            return False
        return department_of_key(StateView(store), key) == department
    finally:
        store.close()
