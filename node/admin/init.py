"""Creates a node's directory: keys, enrolment, genesis and configuration file."""

import json
import os
from collections.abc import Callable
from ipaddress import ip_address
from pathlib import Path
from typing import Any

import msgspec

from common.bounded_files import read_file
from common.file_limits import GENESIS_FILE, PEM_FILE
from common.paths import path_exists
from ledger.codec import encode, text_error
from ledger.errors import InvalidText
from ledger.genesis import (
    Address,
    EnrolledDepartment,
    Enrolment,
    EnrolmentFile,
    GenesisFile,
    RecordKey,
    Title,
    parse_enrolment_file,
)
from ledger.statements import NO_LEDGER, enrolment_statement
from ledger.translations import Translations
from ledger.types import Identifier
from node.admin.backup_key import BackupKey
from node.admin.recovery_key import RecoveryKey
from node.config import Config, HttpSection, RpcSection, load_config
from node.errors import ConfigInvalid
from node.replication.credentials.backup_key import BACKUP_KEY_FILE
from node.replication.credentials.identity import (
    OFFLINE_KEY_HOLDER,
    Identity,
    build_record_key_fields,
    create_identity,
    enrolment_path,
    find_pkcs11_token,
    load_genesis,
    load_identity,
    load_signer,
)
from node.replication.credentials.pkcs11 import Pkcs11Uri
from node.system.files import make_directory, write_atomically
from node.system.trusted_time import TrustedTimeFile, system_time_ms
from node.web.tls_certificate import tls_files

CONFIG_TEMPLATE = """\
# Configuration of a Concordat node. The documentation describes all settings, in
# docs/reference/settings.md and docs/reference/sources.md.

[node]
department = "{department}"
genesis = "genesis.json"
{node_settings}
[rpc]
listen = "{rpc_listen}"

[http]
listen = "{http_listen}"
{http_settings}
# [sources.residents]
# kind = "sql"
# dataset = "residents"
# url = "sqlite:///residents.db"
# table = "residents"
"""

_TLS_SETTINGS = 'tls_certificate = "https.crt"\ntls_key = "https.key"\n'

_EXISTS_REMEDY = "Choose another directory, or move the existing files away first."


def init_node(
    directory: Path,
    *,
    department: str,
    title: str,
    rpc_address: str,
    http_listen: str | None = None,
    rpc_listen: str | None = None,
    tls: tuple[bytes, bytes] | None = None,
    join: GenesisFile | None = None,
    voters: bytes | None = None,
    recovery: RecoveryKey | None = None,
    show_recovery_key: Callable[[], None] = lambda: None,
    translations: Translations = (),
    token: Pkcs11Uri | None = None,
    trust_clock: bool = False,
    resume: bool = False,
) -> EnrolmentFile:
    """Create a node's keys, configuration and enrolment file in `directory`.

    The configuration is written last. An error removes the new keys again.

    Args:
        tls: The HTTP API's certificate and key, in PEM.
        join: The genesis of an existing ledger, which is saved next to the configuration.
        voters: The trust anchor of that ledger, likewise.
        recovery: The department's recovery key, which also decrypts the node's backups. Only its
            public keys and the backup key that derives from it are stored.
        show_recovery_key: Called before the node is complete, so that a crash cannot lose the key.
        token: The token in which to generate the checkpoint and record keys, if any.
        resume: Use the keys of a founder that was killed before it wrote the configuration.

    Raises:
        IdentityInvalid: Keys already exist.
        ConfigInvalid: A configuration already exists, or an argument is invalid.
        Unavailable: A file cannot be written.
    """
    check_names(department=department, title=title)
    files = _build_config_files(department, rpc_address, rpc_listen, http_listen, tls, trust_clock)
    if path_exists(directory / "node.toml"):
        raise ConfigInvalid(f"{directory / 'node.toml'} already exists", remedy=_EXISTS_REMEDY)
    keys = directory / "keys"
    has_keys = resume and _recover_founder_keys(directory)
    identity = load_identity(keys) if has_keys else create_identity(keys, token=token)
    try:
        enrolment = enrol(
            identity,
            ledger_id=NO_LEDGER if join is None else join.ledger_id,
            department=department,
            title=title,
            translations=translations,
            rpc_address=rpc_address,
            recovery=recovery,
        )
        write_atomically(enrolment_path(directory, department), enrolment.to_json())
        if join is not None:
            write_atomically(directory / "genesis.json", join.to_json())
        if voters is not None:
            write_atomically(directory / "voters.json", voters)
        if recovery is not None:
            BackupKey.derive(recovery).save(keys)
        TrustedTimeFile(keys).write(system_time_ms())
        show_recovery_key()
        for name, content in files.items():
            write_atomically(directory / name, content, mode=0o600)
    except BaseException:
        for created in (directory / "node.toml", *(() if has_keys else keys.glob("*.key"))):
            created.unlink(missing_ok=True)
        raise
    return enrolment


def _build_config_files(
    department: str,
    rpc_address: str,
    rpc_listen: str | None,
    http_listen: str | None,
    tls: tuple[bytes, bytes] | None,
    trust_clock: bool,
) -> dict[str, bytes]:
    """Validate the options, and return the content of any TLS files and then of node.toml."""
    check_host_port("--rpc-address", rpc_address)
    rpc_listen = rpc_listen or _default_rpc_listen(rpc_address)
    check_host_port("--rpc-listen", rpc_listen)
    http_listen = http_listen or ("[::]:8400" if tls else HttpSection().listen)
    check_host_port("--http-listen", http_listen)
    files = {"https.crt": tls[0], "https.key": tls[1]} if tls else {}
    config = CONFIG_TEMPLATE.format(
        department=department,
        rpc_listen=rpc_listen,
        http_listen=http_listen,
        http_settings=_TLS_SETTINGS if tls else "",
        node_settings="trust_clock = true\n" if trust_clock else "",
    )
    return files | {"node.toml": config.encode()}


def _recover_founder_keys(directory: Path) -> bool:
    """Return True if a directory has keys, and no sign that they belong to a ledger.

    An incomplete set that was never enrolled is deleted.
    """
    files = [
        parse_enrolment_file(read_file(path, GENESIS_FILE))
        for path in directory.glob("*.enrolment.json")
    ]
    if any(file.enrolment.ledger_id != NO_LEDGER for file in files):
        return False
    if any(directory.glob("*genesis.json")) or path_exists(directory / "keys/watermark"):
        return False
    is_complete = path_exists(directory / "keys/secret.key")  # it is created last
    if not is_complete and not files:
        for path in directory.glob("keys/*.key"):
            path.unlink()
    return is_complete


def load_founder_enrolment(directory: Path, **options: Any) -> EnrolmentFile:
    """Return the enrolment of a founder's existing node.

    Raises:
        ConfigInvalid: The node is not a founder's, or differs from these options of `init_node`.
    """
    config = load_config(directory / "node.toml")
    path = enrolment_path(directory, config.node.department)
    file = parse_enrolment_file(read_file(path, GENESIS_FILE))
    if file.enrolment.ledger_id != NO_LEDGER:
        raise ConfigInvalid(f"{directory} has joined another ledger", remedy=_EXISTS_REMEDY)
    own = file.enrolment.department
    comparisons = {
        "--department": (options["department"], own.department),
        "--title": (options["title"], own.title),
        "--translation": (options["translations"], own.translations),
        "--rpc-address": (options["rpc_address"], own.nodes[0].rpc_address),
        "--rpc-listen": (options["rpc_listen"], config.rpc.listen),
        "--http-listen": (options["http_listen"], config.http.listen),
        "--tls": (options["tls"], tuple(read_file(path, PEM_FILE) for path in tls_files(config))),
        "--pkcs11": (options["token"], find_pkcs11_token(config.path(config.node.keys))),
    }
    for option, (given, existing) in comparisons.items():
        if given and given != existing:
            raise ConfigInvalid(
                f"{directory} is already set up with another {option}",
                remedy=(
                    "Repeat the earlier options; listen addresses and TLS can be changed in "
                    "node.toml. To start afresh, if you have not signed yet, move the directory's "
                    "content away and ask the coordinator to restart its command."
                ),
            )
    return file


def _default_rpc_listen(rpc_address: str) -> str:
    """Return the default listen address: all interfaces, or loopback if peers connect to that."""
    host, _, port = rpc_address.rpartition(":")
    try:
        address = ip_address(host.strip("[]"))
    except ValueError:
        return f"127.0.0.1:{port}" if host == "localhost" else f"[::]:{port}"
    if address.is_loopback:
        return rpc_address
    return f"[::]:{port}" if address.version == 6 else f"0.0.0.0:{port}"


def check_names(*, department: str, title: str) -> None:
    """Validate a department's short name and title. Raises ConfigInvalid."""
    if not _is_valid(department, Identifier):
        raise ConfigInvalid(
            f"{department!r} is not a valid department name",
            remedy=(
                "Use at most 64 lower-case letters, digits and inner hyphens: --department "
                "housing-bureau --title 'Housing Bureau'."
            ),
        )
    if not _is_valid(title, Title):
        raise ConfigInvalid(
            f"the title must have 1 to 200 characters, not {len(title)}", remedy="Change the title."
        )
    if (error := text_error(title)) is not None:
        raise ConfigInvalid(f"the title {title!r}: {error}", remedy=InvalidText.remedy)


def check_host_port(option: str, address: str) -> None:
    """Validate an option's value as the host:port of an enrolment. Raises ConfigInvalid."""
    if not _is_valid(address, Address) or int(address.rpartition(":")[2]) > 65_535:
        raise ConfigInvalid(
            f"{option} = {address!r} is not host:port",
            remedy=f"Specify a host and a port: {option} housing.example:7400",
        )


def _is_valid(value: str, annotation: Any) -> bool:
    try:
        msgspec.convert(value, annotation)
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
    translations: Translations = (),
) -> EnrolmentFile:
    """Create the department's enrolment, signed by every key that it lists.

    Args:
        ledger_id: The ledger to join, or `NO_LEDGER` for a founding member.
        recovery: The department's new recovery key, or None to keep the current one.
    """
    enrolled = EnrolledDepartment(
        department=department,
        title=title,
        translations=translations,
        record_keys=(RecordKey(identity.record_key, "the node"),),
        nodes=(identity.description(rpc_address=rpc_address),),
        recovery_key=None if recovery is None else recovery.signer.public_key,
    )

    def sign(statement: bytes) -> tuple[bytes, ...]:
        recovery_signatures = () if recovery is None else (recovery.signer.sign(statement),)
        return identity.sign_all(statement) + recovery_signatures

    return _sign_enrolment(enrolled, ledger_id, sign)


def _sign_enrolment(
    enrolled: EnrolledDepartment, ledger_id: bytes, sign: Callable[[bytes], tuple[bytes, ...]]
) -> EnrolmentFile:
    """Build an enrolment file. `sign` returns one signature per key of the department, in order."""
    enrolment = Enrolment(1, ledger_id, enrolled)
    data = encode(enrolment)
    file = EnrolmentFile(enrolment, data, sign(enrolment_statement(ledger_id, data)))
    file.check()
    return file


def enrol_hosted_member(identity: Identity, *, ledger_id: bytes, department: str) -> EnrolmentFile:
    """Create the enrolment that marks a member's directory as hosted. Nobody has to propose it."""
    enrolled = EnrolledDepartment(
        department=department,
        title=department,  # the ledger keeps a member's title
        record_keys=(RecordKey(identity.record_key, "the host"),),
        nodes=(),
    )
    return _sign_enrolment(enrolled, ledger_id, lambda text: (identity.sign_record(text),))


def enrol_without_node(
    directory: Path,
    *,
    department: str,
    title: str,
    join: GenesisFile,
    recovery: RecoveryKey,
    translations: Translations = (),
    token: Pkcs11Uri | None = None,
) -> EnrolmentFile:
    """Create the record key and enrolment of a department that another one will host.

    The key stays with the department. Its host never has it.

    Raises:
        IdentityInvalid: Keys already exist in `directory`.
        ConfigInvalid: The name or title is invalid.
        Unavailable: A file cannot be written.
    """
    check_names(department=department, title=title)
    make_directory(directory)
    identity = create_identity(directory / "keys", token=token)
    enrolled = EnrolledDepartment(
        department=department,
        title=title,
        translations=translations,
        record_keys=(RecordKey(identity.record_key, OFFLINE_KEY_HOLDER),),
        nodes=(),
        recovery_key=recovery.signer.public_key,
    )
    file = _sign_enrolment(
        enrolled,
        join.ledger_id,
        lambda statement: (identity.sign_record(statement), recovery.signer.sign(statement)),
    )
    write_atomically(enrolment_path(directory, department), file.to_json())
    return file


def init_hosted_department(directory: Path, enrolment: EnrolmentFile, *, host: Config) -> Path:
    """Create the directory of a department that this node will host.

    It has the layout of a node's directory, so the department can later move it to its own node.
    If the host's record key is in a token, the department's is generated there too.

    Returns:
        The path of the file that the department submits with `add-key`.

    Raises:
        LedgerError: The enrolment is invalid.
        ConfigInvalid: The enrolment lists a node or is for another ledger, or a configuration
            already exists.
        IdentityInvalid: Keys already exist.
        Unavailable: A file cannot be written.
    """
    enrolment.check()
    department = enrolment.enrolment.department.department
    if enrolment.enrolment.department.nodes:
        raise ConfigInvalid(
            f"{department} has enrolled with a node of its own",
            remedy=(
                "A new department must enrol without a node: `concordat-node enrol`. For a "
                "member, pass its backup and --from-backup."
            ),
        )
    genesis = load_genesis(host.path(host.node.genesis))
    if enrolment.enrolment.ledger_id not in genesis.ledger_ids:
        raise ConfigInvalid(
            f"{department} has enrolled for another ledger",
            remedy="Send it this ledger's genesis file, for `concordat-node enrol --join`.",
        )
    path = directory / "node.toml"
    if path_exists(path):
        raise ConfigInvalid(f"{path} already exists", remedy=_EXISTS_REMEDY)
    make_directory(directory)
    create_identity(directory / "keys", token=find_pkcs11_token(host.path(host.node.keys)))
    return write_hosted_files(directory, enrolment, genesis, host=host)


def write_hosted_files(
    directory: Path, enrolment: EnrolmentFile, genesis: GenesisFile, *, host: Config
) -> Path:
    """Complete a hosted department's directory, which has keys. Returns the file for `add-key`."""
    department = enrolment.enrolment.department.department
    key = build_record_key_fields(
        load_signer(directory / "keys" / "record.key"),
        ledger_id=genesis.ledger_id,
        department=department,
        holder=f"the node of {host.node.department}",
    ) | {"host": host.node.department}
    write_atomically(enrolment_path(directory, department), enrolment.to_json())
    write_atomically(directory / "genesis.json", genesis.to_json())
    write_atomically(
        directory / "record-key.json", msgspec.json.format(msgspec.json.encode(key)) + b"\n"
    )
    # A reference, not a copy: the department takes this directory along if it leaves its host.
    host_key = (host.path(host.node.keys) / BACKUP_KEY_FILE).resolve()
    host_backup_key = json.dumps(os.path.relpath(host_key, directory.resolve()), ensure_ascii=False)
    settings = {
        "rpc_listen": RpcSection().listen,
        "http_listen": HttpSection().listen,
        "http_settings": "",
        "node_settings": f"host_backup_key = {host_backup_key}\n",
    }
    config = CONFIG_TEMPLATE.format(department=department, **settings)
    write_atomically(directory / "node.toml", config.encode())
    return directory / "record-key.json"


def key_fingerprints(identity: Identity) -> dict[str, str]:
    """Return the node's public keys by purpose, in hexadecimal."""
    description = identity.description(rpc_address="unused:1")
    return {
        "node id (checkpoint)": description.node_id.hex(),
        "record": identity.record_key.hex(),
        "proposal": description.proposal_key.hex(),
        "tls": description.tls_key.hex(),
        "publication": description.publication_key.hex(),
    }
