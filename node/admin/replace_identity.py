"""Replacement of a node whose key is spent or lost: new keys, an empty store, an enrolment file.

The old keys, marked as spent, and the old store are set aside and never deleted. The store is
evidence. Only the node's secret stays, because it opens the vault. If the secret is lost, too, the
vault is set aside. The new record key comes with the enrolment. The old one counts until the
department revokes it.
"""

import json
import re
import tomllib
from contextlib import closing, suppress
from dataclasses import dataclass
from pathlib import Path

from contracts.consortium import genesis_state, member, target_voters
from contracts.state import View
from ledger import store_keys
from ledger.genesis import EnrolmentFile, Genesis, GenesisFile, parse_enrolment_file
from node.admin.init import check_host_port, enrol
from node.admin.recovery_key import RecoveryKey
from node.config import Config
from node.credentials.identity import (
    Identity,
    create_identity,
    enrolment_path,
    is_hosted,
    load_genesis,
    load_identity,
    mark_spent,
    read_secret,
    read_spent,
    write_secret,
)
from node.errors import (
    ConfigInvalid,
    IdentityInvalid,
    KeysLost,
    StillGood,
    StoreBehind,
    StoreMissing,
    Unavailable,
)
from node.exchange.vault import MADE
from node.replica.errors import StoreCorrupt
from node.storage.leveldb import LevelStore, StateView, check_store, check_store_there
from node.storage.watermark import WatermarkFile
from node.system.files import sync_folder, write_whole


@dataclass(frozen=True, slots=True)
class Renewed:
    """The new node's enrolment, and the folders in which the old node's files now are.

    proposal: how another member admits the new node (`proposal_for`).
    """

    proposal: str
    enrolment: EnrolmentFile
    enrolment_path: Path
    set_aside: tuple[Path, ...]


def replace_identity(
    config: Config,
    *,
    rpc_address: str | None,
    force: bool = False,
    recovery: RecoveryKey | None = None,
) -> Renewed:
    """Replace the node in this folder by a new one. The old one never takes part again.

    rpc_address: under which peers reach the new node; None for the old node's. `moved` says what
    changes in node.toml. force: also if the old node's key is not known to be spent, or its keys
    are lost. recovery: the department's new recovery key, None to keep the present one. Later
    backups are for the new one, if node.toml is written so that this can be set.

    Without force, raises KeysLost if the keys are lost and StillGood if the key is not spent.
    Raises IdentityInvalid, StoreInUse while the old node runs, ConfigInvalid if nothing names the
    department or an address. Raises Unavailable if a folder cannot be set aside or written. The
    next try continues from there.
    """
    keys = config.path(config.node.keys)
    data = config.path(config.node.data)
    genesis = load_genesis(config.path(config.node.genesis))
    old = _old_identity(keys, data, force=force)
    node_id = None if old is None else old.node_id
    path = enrolment_path(config.base, config.node.department)
    title, address = described(config, genesis.genesis, node_id)
    before = config.rpc.address or address
    address = rpc_address or before
    if address is None:
        raise ConfigInvalid("nothing names this node's address", remedy="Give --rpc-address.")
    check_host_port("--rpc-address", address)
    text = config.file.read_bytes()
    changed = moved(config, text, before=before, address=address)
    if recovery is not None:
        with suppress(ConfigInvalid):
            there = changed.decode("utf-8")
            changed = _with(there, "node", "backups_for", recovery.recipient).encode("utf-8")
    proposal = _proposal_by_store(config, genesis, node_id)
    vault = config.path(config.node.spool) / "vault"
    identity = _fresh_identity(keys, vault)
    name = f"before-{identity.node_id.hex()[:16]}" if node_id is None else _spent_name(node_id)
    set_aside = put_aside(data, name)
    if not (_drawn(keys) / MADE).exists():
        set_aside += put_aside(vault, name)
    if keys.exists():
        mark_spent(keys, standing="behind", detail="this identity was replaced")
    enrolment = enrol(
        identity,
        ledger_id=genesis.ledger_id,
        department=config.node.department,
        title=title,
        rpc_address=address,
        recovery=recovery,
    )
    if changed != text:
        file = config.file.resolve()  # a link stays
        write_whole(file, changed, mode=file.stat().st_mode & 0o777)
    write_whole(path, enrolment.to_json())
    set_aside += put_aside(keys, name)
    _drawn(keys).rename(keys)
    return Renewed(proposal, enrolment, path, set_aside)


def _proposal_by_store(config: Config, genesis: GenesisFile, node_id: bytes | None) -> str:
    """Make the proposal from this node's ledger, or from the genesis if that is lost or another."""
    data = config.path(config.node.data)
    if data.exists():
        with suppress(StoreCorrupt), closing(LevelStore(data)) as store:
            if store.get(store_keys.GENESIS_MARK) == genesis.genesis_bytes:
                return proposal_for(config, StateView(store), node_id)
    return proposal_for(config, genesis_state(genesis.genesis), node_id)


def proposal_for(config: Config, view: View, node_id: bytes | None) -> str:
    """Return what to propose for the new node, as arguments of `concordat consortium propose`.

    view: the newest state that is known here. node_id: of the old node. It is named only if its
    department has several, because the ledger may have replaced it since.
    """
    department = config.node.department
    file = enrolment_path(config.base, department).name
    known = member(view, department)
    if is_hosted(config) or (known is not None and not known.nodes):
        return f"admit-node {file}"
    nodes = () if known is None else known.nodes
    old = department
    if node_id is not None and node_id in nodes and len(nodes) > 1:
        old, nodes = node_id.hex(), (node_id,)
    votes = not set(nodes).isdisjoint(target_voters(view))
    return f"replace-node {old} {file}{' --votes' * votes}"


def _old_identity(keys: Path, data: Path, *, force: bool) -> Identity | None:
    """Load the old node's keys. Returns None if they are lost. Raises if the node has to stay."""
    try:
        old = load_identity(keys)
    except KeysLost:
        if not force:
            raise
        if data.exists():
            with suppress(StoreCorrupt):
                LevelStore(data).close()  # nobody else has it open
        return None
    _check_spent(keys, data, force=force)
    return old


def _fresh_identity(keys: Path, vault: Path) -> Identity:
    """Draw new keys beside the old ones, and return them.

    Keys that an earlier try has drawn stay. They get the old secret if it is there now, and the
    file MADE if it opens a vault. Raises IdentityInvalid or Unavailable.
    """
    drawn = _drawn(keys)
    if not (drawn / "checkpoint.key").exists():
        create_identity(drawn)
    with suppress(KeysLost):
        write_secret(drawn / "secret.key", read_secret(keys / "secret.key"))
        if vault.is_dir() or (keys / MADE).exists():
            write_whole(drawn / MADE, b"", mode=0o600)
    return load_identity(drawn)


def _drawn(keys: Path) -> Path:
    return keys.with_name(keys.name + ".new")


def _spent_name(node_id: bytes) -> str:
    return f"spent-{node_id.hex()[:16]}"


def described(config: Config, genesis: Genesis, node_id: bytes | None) -> tuple[str, str | None]:
    """Return the department's title and this node's address, None if nothing names it.

    The node's last enrolment has both, even if the department joined later. Without that file, the
    genesis may have them. node_id: None if it is lost; then the department's only node is meant.
    Raises ConfigInvalid if neither names the department, or Malformed.
    """
    name = config.node.department
    path = enrolment_path(config.base, name)
    if path.exists():
        enrolled = parse_enrolment_file(path.read_bytes()).enrolment.department
        if enrolled.department == name:
            return enrolled.title, next((node.rpc_address for node in enrolled.nodes), None)
    for entry in genesis.departments:
        if entry.department == name:
            only = node_id is None and len(entry.nodes) == 1
            addresses = (
                node.rpc_address for node in entry.nodes if only or node.node_id == node_id
            )
            return entry.title, next(addresses, None)
    raise ConfigInvalid(
        f"neither the genesis nor {path} names the department {name}",
        remedy="Put the enrolment with which it joined there, then try again. If nobody has it: "
        "`concordat-node init` with `--join` in a new folder makes another one.",
    )


def moved(config: Config, text: bytes, *, before: str | None, address: str) -> bytes:
    """Return the text of node.toml for a node that peers reach under another address.

    The node listens on the new port, unless the old one was forwarded to another port. If
    `rpc.address` is set, it becomes the new address. text: of the present node.toml. before: the
    old address, None if there was none. Raises ConfigInvalid if the text cannot be changed.
    """
    host, _, port = config.rpc.listen.rpartition(":")
    if before is None or before.rpartition(":")[2] == port:
        port = address.rpartition(":")[2]
    wanted = {"listen": f"{host}:{port}", "address": config.rpc.address and address}
    changed = text.decode("utf-8")
    for name, value in wanted.items():
        if value != getattr(config.rpc, name):
            changed = _with(changed, "rpc", name, value)
    return changed.encode("utf-8")


def _with(text: str, part: str, name: str, value: str) -> str:
    """Set a text in a section of a configuration. Raises ConfigInvalid."""
    line = f"{name} = {json.dumps(value)}"
    header = re.search(rf"^[ \t]*\[[ \t]*{part}[ \t]*\].*$", text, re.M)
    if header is None:
        changed = f"{text.rstrip()}\n\n[{part}]\n{line}\n"
    else:
        section, *others = re.split(r"^(?=[ \t]*\[)", text[header.end() :], maxsplit=1, flags=re.M)
        section = re.sub(rf"^[ \t]*{name}[ \t]*=.*\n?", "", section, flags=re.M)
        changed = "".join((text[: header.end()], f"\n{line}", section, *others))
    with suppress(tomllib.TOMLDecodeError):
        if tomllib.loads(changed)[part][name] == value:
            return changed
    raise ConfigInvalid(
        f"{part}.{name} cannot be changed to {value!r}, as node.toml is written",
        remedy="Leave --rpc-address out. Then set rpc.listen and rpc.address there.",
    )


def put_aside(folder: Path, name: str) -> tuple[Path, ...]:
    """Rename a folder, if it exists. Returns its new path. Raises IdentityInvalid, Unavailable."""
    if not folder.exists():
        return ()
    aside = folder.with_name(f"{folder.name}.{name}")
    if aside.exists():
        raise IdentityInvalid(f"{aside} is there already", remedy="Move it elsewhere.")
    try:
        folder.rename(aside)
        sync_folder(folder.parent)
    except OSError as error:
        raise Unavailable(
            f"{folder} cannot be set aside: {error.strerror}",
            remedy="If it is a mount point, mount the folder above it instead; then try again.",
        ) from None
    return (aside,)


def _check_spent(keys: Path, data: Path, *, force: bool) -> None:
    """Check that the old node neither runs nor can run again.

    force: it need not be known that it cannot. Raises StoreInUse, StoreMissing, StillGood.
    """
    with closing(WatermarkFile(keys / "watermark")) as watermark:
        mark = watermark.read()
    willing = force or read_spent(keys) is not None
    try:
        check_store_there(data, keys=keys)
        if data.exists():
            with closing(LevelStore(data)) as store:
                check_store(mark, store)
    except (StoreCorrupt, StoreBehind):
        return
    except StoreMissing:
        if not willing:
            raise
    if not willing:
        raise StillGood(f"the keys in {keys} are in use and not spent: nothing was changed")
