"""`public-keys` and `record-key`: show public keys and rotate the record key."""

import json
from functools import partial
from pathlib import Path

import click

from common.click_help import SectionedGroup
from common.paths import is_regular_file, path_exists
from ledger.checkpoints import origin
from ledger.notes import ED25519_TYPE, verifier_key
from node.admin.commands.options import config_option, handle_errors, pkcs11_option
from node.admin.commands.prompts import read_recovery_key
from node.admin.init import key_fingerprints
from node.admin.output import report
from node.config import Config, load_hosted_config
from node.errors import ConfigInvalid, StoreInUse
from node.ownership import load_config_as_owner
from node.replication.credentials.identity import (
    activate_record_key,
    find_pkcs11_token,
    generate_record_key,
    is_hosted,
    load_genesis,
    load_identity,
)
from node.replication.credentials.pkcs11 import select_token
from node.system.files import write_atomically


@click.command()
@config_option
@handle_errors
def public_keys(config_path: Path) -> None:
    """Show this node's public keys.

    They include the log key that witnesses need.
    """
    from common.terminal import format_labelled, get_width

    config = load_config_as_owner(config_path)
    identity = load_identity(config.path(config.node.keys))
    keys = list(key_fingerprints(identity).items())
    keys += [("in a token", str(signer.uri)) for signer in identity.token_signers]
    if is_regular_file(config.path(config.node.genesis)):
        genesis = load_genesis(config.path(config.node.genesis))
        log_key = verifier_key(origin(genesis.ledger_id), ED25519_TYPE, identity.publication_key)
        keys.append(("log", log_key))
    report(keys=[{"name": name, "value": value} for name, value in keys])
    for name, value in keys:
        report(format_labelled(f"{name:22} ", value, get_width()))


@click.group("record-key", cls=SectionedGroup)
def record_key() -> None:
    """Rotate the key that signs this department's records.

    Run `record-key new` and `concordat consortium add-key`. Stop the node, run `record-key use` and
    start it again. Then revoke the old key with `concordat consortium revoke-key`. Until then, both
    keys are valid.
    """


@record_key.command("new")
@config_option
@click.option(
    "--holder",
    default="the node",
    show_default=True,
    help="The office that holds the key. Do not use a person's name.",
)
@click.option("--recover", is_flag=True, help="Prompt for the recovery key, and sign with it.")
@click.option("--hosted-department", help="Generate the key for this hosted department.")
@pkcs11_option("where the current record key is")
@handle_errors
def record_key_new(
    config_path: Path, holder: str, recover: bool, hosted_department: str | None, pkcs11: str | None
) -> None:
    """Generate the next key.

    It writes record-key.json for `concordat consortium add-key`. If the department's keys are lost
    or stolen, add --recover. Another member then submits the file with `concordat consortium
    recover-key`, and the new key replaces all of the department's other keys.

    \b
    concordat-node record-key new --holder "the registry"
    """
    config = load_config_as_owner(config_path)
    key_config = _select_config(config, hosted_department)
    name = key_config.node.department
    if is_hosted(config) or (hosted_department is not None and recover):
        raise ConfigInvalid(
            f"the keys in {key_config.base} belong to {name}'s host, which never votes for {name}",
            remedy=(
                "To rotate them, run this command in the host's own directory, with "
                f"--hosted-department {name} and without --recover. If {name}'s own key is lost "
                f"or stolen, {name} must run `concordat-node enrol` with --recover."
            ),
        )
    # A hosted department's own copy may come from a backup that predates a successor ledger.
    genesis = load_genesis(config.path(config.node.genesis))
    keys = key_config.path(key_config.node.keys)
    content = generate_record_key(
        keys,
        ledger_id=genesis.ledger_id,
        department=name,
        holder=holder,
        recovery=read_recovery_key().signer if recover else None,
        host=None if hosted_department is None else config.node.department,
        token=select_token(pkcs11, find_pkcs11_token(keys)),
    )
    write_record_key(key_config.path("record-key.json"), content)


def write_record_key(path: Path, content: dict[str, str | int]) -> None:
    """Write a record key file, and print the command that submits it."""
    write_atomically(path, (json.dumps(content, indent=2) + "\n").encode())
    command = "recover-key" if "recovery_signature" in content else "add-key"
    report(f"key:         {content['key']}", key=content["key"])
    report(f"file:        {path}  (for `concordat consortium {command}`)", record_key_file=path)


@record_key.command("use")
@config_option
@click.option("--hosted-department", help="Switch the key of this hosted department.")
@handle_errors
def record_key_use(config_path: Path, hosted_department: str | None) -> None:
    """Switch to the next key from the next start, and destroy the old one.

    Stop the node first, because the command reads its store. Nothing changes unless the next key
    has already been added to the ledger in that store.
    """
    config = load_config_as_owner(config_path)
    key_config = _select_config(config, hosted_department)
    is_valid = partial(_is_valid_record_key, config, key_config.node.department)
    old_key, new_key = activate_record_key(
        key_config.path(key_config.node.keys), is_accepted=is_valid
    )
    report(f"active after restart:   {new_key}", key=new_key)
    if is_valid(bytes.fromhex(old_key)):  # a recovery may have revoked it already
        report(f"then revoke:            {old_key}", key_to_revoke=old_key)


def _select_config(config: Config, hosted_department: str | None) -> Config:
    return config if hosted_department is None else load_hosted_config(config, hosted_department)


def _is_valid_record_key(config: Config, department: str, key: bytes) -> bool:
    """Return whether `key` is a valid record key of `department` in this node's store."""
    from contracts.consortium import department_of_key
    from node.replication.storage.ledger_view import LedgerView
    from node.replication.storage.leveldb import LedgerStore

    data = config.path(config.node.data)
    if not path_exists(data / "CURRENT"):
        return False
    try:
        store = LedgerStore(data)
    except StoreInUse as error:
        raise StoreInUse(
            str(error), remedy="Stop the node first, and restart it afterwards."
        ) from None
    try:
        if not store.batch_number:
            return False
        return department_of_key(LedgerView(store), key) == department
    finally:
        store.close()
