"""Replaces a node whose key is disabled or lost: new keys, a new store and an enrolment.

The old keys are marked as disabled and moved aside together with the old store, which is evidence.
The new store is a copy of the old one if that is sound (`node.admin.ledger_copy`). Of the keys,
only the backup key and the node's secret, which decrypts the vault, are carried over; if the secret
is lost, the vault is moved aside too. The enrolment contains a new record key. The old one remains
valid until the department revokes it.
"""

import json
import re
import tomllib
from contextlib import closing, suppress
from dataclasses import dataclass
from pathlib import Path

from common.bounded_files import read_file
from common.file_limits import GENESIS_FILE, SECRET_FILE, SETTINGS_FILE
from common.files import fsync_directory
from common.paths import is_directory, path_exists
from contracts.consortium import genesis_state, get_member, get_target_voters
from contracts.state import View
from ledger import store_keys
from ledger.genesis import (
    EnrolledDepartment,
    EnrolmentFile,
    Genesis,
    GenesisFile,
    parse_enrolment_file,
)
from ledger.text_files import decode_text
from node.admin.backup_key import BackupKey
from node.admin.init import check_host_port, enrol
from node.admin.ledger_copy import (
    NOT_REQUESTED,
    CopyOutcome,
    get_indexes_path,
    get_staging_path,
    install_staged,
    stage_own_store,
)
from node.admin.recovery_key import RecoveryKey
from node.admin.store_snapshot import remove_path
from node.config import Config, load_hosted_config
from node.errors import (
    ConfigInvalid,
    IdentityInvalid,
    IdentityStillUsable,
    KeysLost,
    StoreBehind,
    StoreMissing,
    Unavailable,
)
from node.gateway.exchange.vault import MARKER_FILE
from node.replication.credentials.backup_key import BACKUP_KEY_FILE
from node.replication.credentials.identity import (
    Identity,
    create_identity,
    enrolment_path,
    find_pkcs11_token,
    is_hosted,
    load_genesis,
    load_identity,
    mark_keys_disabled,
    read_disabled_marker,
    read_key_file,
    write_key_file,
)
from node.replication.credentials.pkcs11 import Pkcs11Uri, require_token_choice
from node.replication.replica.errors import StoreCorrupt
from node.replication.storage.ledger_view import LedgerView
from node.replication.storage.leveldb import LedgerStore, check_store, check_store_exists
from node.replication.storage.watermark import WatermarkFile
from node.system.files import write_atomically
from node.system.trusted_time import TrustedTimeFile, system_time_ms


@dataclass(frozen=True, slots=True)
class Replacement:
    """The result of replacing a node's identity.

    Attributes:
        proposal: What another member has to propose to admit the node (see `admission_proposal`).
        set_aside: The directories that now contain the old node's files.
        ledger_copy: The copy of the old store that was installed, or why there is none.
    """

    proposal: str
    enrolment: EnrolmentFile
    enrolment_path: Path
    set_aside: tuple[Path, ...]
    ledger_copy: CopyOutcome


def replace_identity(
    config: Config,
    *,
    rpc_address: str | None,
    force: bool = False,
    recovery: RecoveryKey | None = None,
    pkcs11: str | None = None,
    replay: bool = False,
) -> Replacement:
    """Give the node a new identity, and permanently disable the old one.

    After a failure, calling this again resumes where it stopped.

    Args:
        rpc_address: The new node's address for peers, or None to keep the old one. See
            `update_rpc_address` for the effect on node.toml.
        force: Proceed even if the old key is not known to be disabled, or the keys are lost.
        recovery: The department's new recovery key, or None to keep the current one. It also
            replaces the backup key.
        pkcs11: Where to generate the new keys, as for `require_token_choice`.
        replay: Trust neither the old store nor the usage indexes, as after a break-in.

    Raises:
        KeysLost: The keys are lost, and `force` is not set.
        IdentityStillUsable: The key is not disabled, and `force` is not set.
        IdentityInvalid: The keys are unusable, or a target path already exists.
        StoreInUse: The old node is running.
        ConfigInvalid: The department's title or address cannot be determined.
        Unavailable: A directory cannot be moved or written.
    """
    keys = config.path(config.node.keys)
    data = config.path(config.node.data)
    genesis = load_genesis(config.path(config.node.genesis))
    old = _load_old_identity(keys, data, force=force)
    node_id = None if old is None else old.node_id
    path = enrolment_path(config.base, config.node.department)
    enrolled, address = find_department_and_address(config, genesis.genesis, node_id)
    old_address = config.rpc.address or address
    address = rpc_address or old_address
    if address is None:
        raise ConfigInvalid("this node's address is unknown", remedy="Pass --rpc-address.")
    check_host_port("--rpc-address", address)
    old_toml = read_file(config.file, SETTINGS_FILE)
    new_toml = update_rpc_address(config, old_toml, old_address=old_address, address=address)
    proposal = _proposal_from_store(config, genesis, node_id)
    vault = config.path(config.node.spool) / "vault"
    identity = _generate_identity(
        keys, vault, require_token_choice(pkcs11, find_pkcs11_token(keys))
    )
    if recovery is not None:
        BackupKey.derive(recovery).save(_new_keys_path(keys))
    suffix = _get_suffix(node_id, identity)
    outcome = _stage_store(config, suffix, replay=replay)
    set_aside = _disable_old_node(keys, data, vault, suffix)
    enrolment = enrol(
        identity,
        ledger_id=genesis.ledger_id,
        department=config.node.department,
        title=enrolled.title,
        translations=enrolled.translations,
        rpc_address=address,
        recovery=recovery,
    )
    if new_toml != old_toml:
        file = config.file.resolve()  # preserves a symlink
        write_atomically(file, new_toml, mode=file.stat().st_mode & 0o777)
    write_atomically(path, enrolment.to_json())
    set_aside += move_aside(keys, suffix)
    _new_keys_path(keys).rename(keys)
    install_staged(data)
    return Replacement(proposal, enrolment, path, set_aside, outcome)


def _stage_store(config: Config, suffix: str, *, replay: bool) -> CopyOutcome:
    data = config.path(config.node.data)
    remove_path(get_staging_path(data))
    if not replay:
        aside = data.with_name(f"{data.name}.{suffix}")  # by an earlier attempt
        return stage_own_store(config, aside if path_exists(aside) else data)
    hosted = [load_hosted_config(config, name) for name in config.hosted_departments]
    for each in (config, *hosted):
        remove_path(get_indexes_path(each))  # if they were set aside, they would never expire
    return NOT_REQUESTED


def _disable_old_node(keys: Path, data: Path, vault: Path, suffix: str) -> tuple[Path, ...]:
    set_aside = move_aside(data, suffix)
    if not path_exists(_new_keys_path(keys) / MARKER_FILE):
        set_aside += move_aside(vault, suffix)
    if path_exists(keys):
        mark_keys_disabled(keys, status="rolled-back", detail="this identity was replaced")
    return set_aside


def _proposal_from_store(config: Config, genesis: GenesisFile, node_id: bytes | None) -> str:
    """Build the proposal from the local ledger, or from the genesis if the store is unusable."""
    data = config.path(config.node.data)
    if path_exists(data):
        with suppress(StoreCorrupt), closing(LedgerStore(data)) as store:
            if store.get(store_keys.GENESIS_MARK) == genesis.genesis_bytes:
                return admission_proposal(config, LedgerView(store), node_id)
    return admission_proposal(config, genesis_state(genesis.genesis), node_id)


def admission_proposal(config: Config, view: View, node_id: bytes | None) -> str:
    """Return the arguments of `concordat consortium propose` that admit the new node.

    Args:
        view: The latest state known locally.
        node_id: The old node. It appears in the proposal only if its department has several nodes,
            because it may since have been replaced on the ledger.
    """
    department = config.node.department
    file = enrolment_path(config.base, department).name
    department_state = get_member(view, department)
    if is_hosted(config) or (department_state is not None and not department_state.nodes):
        return f"admit-node {file}"
    nodes = () if department_state is None else department_state.nodes
    old = department
    if node_id is not None and node_id in nodes and len(nodes) > 1:
        old, nodes = node_id.hex(), (node_id,)
    is_voter = not set(nodes).isdisjoint(get_target_voters(view))
    return f"replace-node {old} {file}{' --votes' * is_voter}"


def _load_old_identity(keys: Path, data: Path, *, force: bool) -> Identity | None:
    """Load the old keys, or return None if they are lost. Raises if they must not be replaced."""
    try:
        old = load_identity(keys)
    except KeysLost:
        if not force:
            raise
        if path_exists(data):
            with suppress(StoreCorrupt):
                LedgerStore(data).close()  # fails if the node is running
        return None
    _check_replaceable(keys, data, force=force)
    return old


def _generate_identity(keys: Path, vault: Path, token: Pkcs11Uri | None) -> Identity:
    """Generate new keys next to the old ones, or reuse those from an earlier attempt.

    The old backup key and secret are copied if they are available, the secret along with the marker
    file that says it has a vault.
    """
    new_keys = _new_keys_path(keys)
    if not path_exists(new_keys / "checkpoint.key"):
        create_identity(new_keys, token=token)
    elif find_pkcs11_token(new_keys) != token:
        raise IdentityInvalid(
            f"an earlier attempt stored the new keys in {new_keys} differently",
            remedy="Pass the same --pkcs11 as in that attempt.",
        )
    with suppress(KeysLost):
        write_key_file(new_keys / "secret.key", read_key_file(keys / "secret.key"))
        if is_directory(vault) or path_exists(keys / MARKER_FILE):
            write_atomically(new_keys / MARKER_FILE, b"", mode=0o600)
    with suppress(FileNotFoundError):
        backup_key = read_file(keys / BACKUP_KEY_FILE, SECRET_FILE)
        write_atomically(new_keys / BACKUP_KEY_FILE, backup_key, mode=0o600)
    TrustedTimeFile(new_keys).write(system_time_ms())
    return load_identity(new_keys)


def _new_keys_path(keys: Path) -> Path:
    return keys.with_name(keys.name + ".new")


def _get_suffix(old_node_id: bytes | None, new: Identity) -> str:
    if old_node_id is None:
        return f"before-{new.node_id.hex()[:16]}"
    return f"disabled-{old_node_id.hex()[:16]}"


def find_department_and_address(
    config: Config, genesis: Genesis, node_id: bytes | None
) -> tuple[EnrolledDepartment, str | None]:
    """Look up the enrolled department and this node's address, which is None if unknown.

    The node's last enrolment file is tried first, because it also covers departments that joined
    later. The fallback is the genesis.

    Args:
        node_id: None if the keys are lost, which selects the department's only node.

    Raises:
        ConfigInvalid: Neither file lists the department.
        Malformed: The enrolment file cannot be parsed.
    """
    name = config.node.department
    path = enrolment_path(config.base, name)
    if path_exists(path):
        enrolled = parse_enrolment_file(read_file(path, GENESIS_FILE)).enrolment.department
        if enrolled.department == name:
            return enrolled, next((node.rpc_address for node in enrolled.nodes), None)
    for entry in genesis.departments:
        if entry.department == name:
            is_only_node = node_id is None and len(entry.nodes) == 1
            addresses = (
                node.rpc_address for node in entry.nodes if is_only_node or node.node_id == node_id
            )
            return entry, next(addresses, None)
    raise ConfigInvalid(
        f"neither the genesis nor {path} lists the department {name}",
        remedy=(
            "Put the department's enrolment file at that path and try again. If it is lost, "
            "create a new one with `concordat-node init` and `--join` in a new directory."
        ),
    )


def update_rpc_address(
    config: Config, text: bytes, *, old_address: str | None, address: str
) -> bytes:
    """Return the content of node.toml, updated for a new peer address.

    `rpc.listen` gets the new port, unless the old port was forwarded to a different one.
    `rpc.address` is updated only if it was set.

    Args:
        text: The current content of node.toml.
        old_address: None if there was none.

    Raises:
        ConfigInvalid: The file cannot be edited automatically.
    """
    host, _, port = config.rpc.listen.rpartition(":")
    if old_address is None or old_address.rpartition(":")[2] == port:
        port = address.rpartition(":")[2]
    settings = {"listen": f"{host}:{port}", "address": config.rpc.address and address}
    changed = decode_text(text)
    for name, value in settings.items():
        if value != getattr(config.rpc, name):
            changed = _set_toml_string(changed, "rpc", name, value)
    return changed.encode("utf-8")


def _set_toml_string(text: str, table: str, name: str, value: str) -> str:
    """Set a string in a TOML table, leaving the rest of the text intact. Raises ConfigInvalid."""
    line = f"{name} = {json.dumps(value)}"
    header = re.search(rf"^[ \t]*\[[ \t]*{table}[ \t]*\].*$", text, re.M)
    if header is None:
        changed = f"{text.rstrip()}\n\n[{table}]\n{line}\n"
    else:
        section, *others = re.split(r"^(?=[ \t]*\[)", text[header.end() :], maxsplit=1, flags=re.M)
        section = re.sub(rf"^[ \t]*{name}[ \t]*=.*\n?", "", section, flags=re.M)
        changed = "".join((text[: header.end()], f"\n{line}", section, *others))
    with suppress(tomllib.TOMLDecodeError):
        if tomllib.loads(changed)[table][name] == value:
            return changed
    raise ConfigInvalid(
        f"cannot set {table}.{name} to {value!r} automatically in node.toml",
        remedy="Omit --rpc-address, then set rpc.listen and rpc.address by hand.",
    )


def move_aside(path: Path, suffix: str) -> tuple[Path, ...]:
    """Append `suffix` to a path's name, and return the new path, or nothing if it does not exist.

    Raises:
        IdentityInvalid: The new path already exists.
        Unavailable: The rename failed.
    """
    if not path_exists(path):
        return ()
    aside = path.with_name(f"{path.name}.{suffix}")
    if path_exists(aside):
        raise IdentityInvalid(f"{aside} already exists", remedy="Move it elsewhere.")
    try:
        path.rename(aside)
        fsync_directory(path.parent)
    except OSError as error:
        raise Unavailable(
            f"{path} cannot be set aside: {error.strerror}",
            remedy="If it is a mount point, mount its parent directory instead and try again.",
        ) from None
    return (aside,)


def _check_replaceable(keys: Path, data: Path, *, force: bool) -> None:
    """Check that the old node is not running and, unless `force` is set, cannot run again.

    Raises:
        StoreInUse: The node is running.
        StoreMissing: The store is missing, but the key is not disabled.
        IdentityStillUsable: Both the key and the store are usable.
    """
    with closing(WatermarkFile(keys / "watermark")) as watermark:
        stored_watermark = watermark.read()
    may_replace = force or read_disabled_marker(keys) is not None
    try:
        check_store_exists(data, keys=keys)
        if path_exists(data):
            with closing(LedgerStore(data)) as store:
                check_store(stored_watermark, store)
    except StoreCorrupt, StoreBehind:
        return
    except StoreMissing:
        if not may_replace:
            raise
    if not may_replace:
        raise IdentityStillUsable(f"the keys in {keys} are still usable: nothing was changed")
