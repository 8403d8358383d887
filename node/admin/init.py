"""Setup of a node: its folder, keys, enrolment, genesis and configuration file."""

import time
from collections.abc import Callable
from hashlib import sha256
from ipaddress import ip_address
from pathlib import Path
from typing import Any

import msgspec

from ledger.codec import encode
from ledger.genesis import (
    Address,
    EnrolledDepartment,
    Enrolment,
    EnrolmentFile,
    GenesisFile,
    RecordKey,
    Title,
)
from ledger.signatures import Signer
from ledger.statements import NO_LEDGER, enrolment_statement
from ledger.types import Identifier
from node.admin.recovery_key import RecoveryKey
from node.config import Config, HttpSection, RpcSection
from node.credentials.identity import (
    Identity,
    create_identity,
    enrolment_path,
    load_genesis,
    read_secret,
    signed_record_key,
)
from node.errors import ConfigInvalid
from node.system.files import make_folder, write_whole

CONFIG = """\
# The configuration of one Concordat node. Every setting is in node.example.toml: see the project's
# folder docker, or /usr/share/doc/concordat.

[node]
department = "{department}"
genesis = "genesis.json"
backups_for = "{backups_for}"

[rpc]
listen = "{rpc_listen}"

[http]
listen = "{http_listen}"

# [sources.residents]
# kind = "sql"
# dataset = "residents"
# url = "sqlite:///residents.db"
# table = "residents"
"""

_TAKEN = "Choose another folder. To begin anew in this one, move its files away first."


def init_node(
    folder: Path,
    *,
    department: str,
    title: str,
    rpc_address: str,
    http_listen: str,
    rpc_listen: str | None = None,
    join: GenesisFile | None = None,
    recovery: RecoveryKey | None = None,
) -> EnrolmentFile:
    """Make keys, a configuration and the enrolment file in `folder`.

    rpc_listen: None for the port of rpc_address. join: the ledger that exists already. Its genesis
    is written beside the configuration. recovery: the department's recovery
    key, which also opens the node's backups; only its public half is kept.
    Raises IdentityInvalid or ConfigInvalid if there are such files already, or if a value cannot be
    used. Raises Unavailable if they cannot be written. Nothing is overwritten, and nothing half
    made stays.
    """
    check_names(department=department, title=title)
    check_host_port("--rpc-address", rpc_address)
    rpc_listen = rpc_listen or _listening_for(rpc_address)
    check_host_port("--rpc-listen", rpc_listen)
    check_host_port("--http-listen", http_listen)
    path = folder / "node.toml"
    if path.exists():
        raise ConfigInvalid(f"{path} is there already", remedy=_TAKEN)
    make_folder(folder)
    identity = create_identity(folder / "keys")
    try:
        enrolment = enrol(
            identity,
            ledger_id=NO_LEDGER if join is None else join.ledger_id,
            department=department,
            title=title,
            rpc_address=rpc_address,
            recovery=recovery,
        )
        write_whole(enrolment_path(folder, department), enrolment.to_json())
        if join is not None:
            write_whole(folder / "genesis.json", join.to_json())
        backups_for = "" if recovery is None else recovery.recipient
        settings = {
            "rpc_listen": rpc_listen,
            "http_listen": http_listen,
            "backups_for": backups_for,
        }
        write_whole(path, CONFIG.format(department=department, **settings).encode())
    except BaseException:
        for made in (path, *(folder / "keys").glob("*.key")):
            made.unlink(missing_ok=True)
        raise
    return enrolment


def _listening_for(rpc_address: str) -> str:
    """Return where to listen: on all networks, or only on loopback if peers use that."""
    host, _, port = rpc_address.rpartition(":")
    try:
        address = ip_address(host.strip("[]"))
    except ValueError:
        return f"127.0.0.1:{port}" if host == "localhost" else f"0.0.0.0:{port}"
    if address.is_loopback:
        return rpc_address
    return f"[::]:{port}" if address.version == 6 else f"0.0.0.0:{port}"


def check_names(*, department: str, title: str) -> None:
    """Check that a department's short and full name can be enrolled. Raises ConfigInvalid."""
    if not _fits(department, Identifier):
        raise ConfigInvalid(
            f"{department!r} is no department's short name",
            remedy="Lower-case letters, digits and hyphens between them, at most 64: "
            "--department housing-bureau --title 'Housing Bureau'.",
        )
    if not _fits(title, Title):
        raise ConfigInvalid("the title is not within 1 … 200 characters", remedy="Change --title.")


def check_host_port(option: str, address: str) -> None:
    """Check that an option's value is host:port, as an enrolment needs it. Raises ConfigInvalid."""
    if not _fits(address, Address) or int(address.rpartition(":")[2]) > 65_535:
        raise ConfigInvalid(
            f"{option} = {address!r} is not host:port",
            remedy=f"Give a host and a port: {option} housing.example:7400",
        )


def _fits(value: str, form: Any) -> bool:
    try:
        msgspec.convert(value, form)
    except msgspec.ValidationError:
        return False
    return True


def enrol(
    identity: Identity,
    *,
    ledger_id: bytes,
    department: str,
    title: str,
    rpc_address: str,
    recovery: RecoveryKey | None = None,
) -> EnrolmentFile:
    """Make the department's enrolment, signed by every key in it.

    ledger_id: the ledger to join, `NO_LEDGER` for founders. recovery: the department's new recovery
    key; None if it keeps the one that it has.
    """
    enrolled = EnrolledDepartment(
        department=department,
        title=title,
        record_keys=(RecordKey(identity.record_key, "the node"),),
        nodes=(identity.description(rpc_address=rpc_address),),
        recovery_key=None if recovery is None else recovery.signer.public_key,
    )

    def sign(statement: bytes) -> tuple[bytes, ...]:
        last = () if recovery is None else (recovery.signer.sign(statement),)
        return identity.sign_all(statement) + last

    return _signed(enrolled, ledger_id, sign)


def _signed(
    enrolled: EnrolledDepartment, ledger_id: bytes, sign: Callable[[bytes], tuple[bytes, ...]]
) -> EnrolmentFile:
    """Make an enrolment. sign: signs a statement with each key of the department, in order."""
    enrolment = Enrolment(1, ledger_id, enrolled, time.time_ns() // 1_000_000)
    data = encode(enrolment)
    file = EnrolmentFile(enrolment, data, sign(enrolment_statement(ledger_id, data)))
    file.check()
    return file


def enrol_without_node(
    folder: Path, *, department: str, title: str, join: GenesisFile, recovery: RecoveryKey
) -> EnrolmentFile:
    """Make a record key in `folder`, and the enrolment of a department that another one will host.

    The key stays with the department: its host never has it. Raises IdentityInvalid if there are
    keys already, ConfigInvalid if a name cannot be used, Unavailable if nothing can be written.
    """
    check_names(department=department, title=title)
    make_folder(folder)
    identity = create_identity(folder / "keys")
    enrolled = EnrolledDepartment(
        department=department,
        title=title,
        record_keys=(RecordKey(identity.record_key, "the department"),),
        nodes=(),
        recovery_key=recovery.signer.public_key,
    )
    file = _signed(
        enrolled,
        join.ledger_id,
        lambda statement: (identity.sign_record(statement), recovery.signer.sign(statement)),
    )
    write_whole(enrolment_path(folder, department), file.to_json())
    return file


def make_guest(folder: Path, enrolment: EnrolmentFile, *, host: Config) -> Path:
    """Make the folder of a department that this node will host. Returns the file for `add-key`.

    It has the form of a node's folder, so that the department can take it to a node of its own.
    enrolment: of the department. Raises ConfigInvalid, IdentityInvalid, LedgerError or Unavailable.
    """
    enrolment.check()
    department = enrolment.enrolment.department.department
    if enrolment.enrolment.department.nodes:
        raise ConfigInvalid(
            f"{department} has enrolled with a node of its own",
            remedy="It enrols without one: `concordat-node enrol`, with --recover if it is a "
            "member already.",
        )
    genesis = load_genesis(host.path(host.node.genesis))
    if enrolment.enrolment.ledger_id not in [file.ledger_id for file in genesis.lineage]:
        raise ConfigInvalid(
            f"{department} has enrolled for another ledger",
            remedy="Give it this ledger's genesis file, for `concordat-node enrol --join`.",
        )
    path = folder / "node.toml"
    if path.exists():
        raise ConfigInvalid(f"{path} is there already", remedy=_TAKEN)
    make_folder(folder)
    create_identity(folder / "keys")
    key = signed_record_key(
        Signer(read_secret(folder / "keys" / "record.key")),
        ledger_id=genesis.ledger_id,
        department=department,
        holder=f"the node of {host.node.department}",
    ) | {"host": host.node.department}
    write_whole(enrolment_path(folder, department), enrolment.to_json())
    write_whole(folder / "genesis.json", genesis.to_json())
    write_whole(folder / "record-key.json", msgspec.json.format(msgspec.json.encode(key)) + b"\n")
    settings = {
        "rpc_listen": RpcSection().listen,
        "http_listen": HttpSection().listen,
        "backups_for": host.node.backups_for,
    }
    write_whole(path, CONFIG.format(department=department, **settings).encode())
    return folder / "record-key.json"


def key_fingerprints(identity: Identity) -> dict[str, str]:
    """Return the node's public keys by purpose, in hexadecimal."""
    described = identity.description(rpc_address="unused:1")
    return {
        "node id (checkpoint)": described.node_id.hex(),
        "record": identity.record_key.hex(),
        "proposal": described.proposal_key.hex(),
        "tls": described.tls_key.hex(),
        "publication": described.publication_key.hex(),
        "short": sha256(described.node_id).hexdigest()[:16],
    }
