"""Creates and restores backups: one encrypted file with the data that only this node has.

| member         | content                                                                      |
|----------------|------------------------------------------------------------------------------|
| `backup.json`  | manifest: version, department, node, time, name of the configuration file    |
| `secret.key`   | the node's secret, which decrypts the vault                                  |
| `files/PATH`   | configuration, genesis, trust anchor, enrolment, tokens, source credentials, |
|                | and the pseudonym and member files in the spool                              |
| `outside/PATH` | those of the above that are outside the configuration's directory            |
| `vault/NAME`   | a point-in-time snapshot of the vault's LevelDB                              |
| `vault/keyring/…` | the keys of the vault's scopes, and their index                           |

A backup is an authenticated archive (`node.admin.archive`). It never contains signing keys, so a
restored node has a new identity. It also omits the ledger, which has a file of its own
(`node.admin.ledger_copy`), and the data in sources, which their owners back up.

The node may keep running during a backup, which begins with a snapshot of the vault. The scopes'
keys are read afterwards and never staged, so that an interrupted backup leaves no copy of them. A
key that has disappeared by then belongs to an expired scope, which a restored node destroys again
(`node.privacy.retention.enforcer`).
"""

import json
import os
import tarfile
from collections.abc import Generator, Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass, replace
from itertools import chain
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import IO, Annotated, BinaryIO

import msgspec
from msgspec import Meta

from common.paths import is_directory, is_regular_file, path_exists
from contracts.consortium import genesis_state
from ledger.errors import check_version
from ledger.genesis import EnrolmentFile, GenesisFile, parse_genesis_file
from ledger.timestamps import LATEST_MS, format_time
from node.admin.age import MAGIC
from node.admin.archive import Versioned, extract_member, iter_members, sum_sizes, write_archive
from node.admin.backup_key import AuthenticatedFile, BackupKey, load_backup_key
from node.admin.init import (
    check_host_port,
    check_names,
    enrol,
    enrol_hosted_member,
    write_hosted_files,
)
from node.admin.ledger_copy import NOT_REQUESTED, SUFFIX, CopyDirectory, CopyOutcome, install_copy
from node.admin.recovery_key import RecoveryKey
from node.admin.replace_identity import (
    admission_proposal,
    find_department_and_address,
    update_rpc_address,
)
from node.admin.store_snapshot import (
    ATTEMPTS_MAX,
    is_leveldb_file,
    locked_staging_directory,
    remove_path,
    take_snapshot,
)
from node.config import Config, NodeSection, load_config
from node.errors import (
    BackupDamaged,
    ConfigInvalid,
    IdentityInvalid,
    SigningUnavailable,
    Unavailable,
    UnsupportedVersion,
)
from node.gateway.exchange.vault import Vault, check_vault_exists
from node.replication.credentials.backup_key import BACKUP_KEY_FILE
from node.replication.credentials.identity import (
    Identity,
    create_identity,
    enrolment_path,
    find_pkcs11_token,
    identity_for_vault,
    is_hosted,
    load_genesis,
    load_identity,
    read_key_file,
    write_key_file,
)
from node.replication.credentials.pkcs11 import Pkcs11Uri, require_token_choice, select_token
from node.replication.replica.errors import StoreCorrupt
from node.replication.runtime.clock_guard import read_guarded_time_ms
from node.replication.storage.erasable_table import copy_buckets, is_bucket
from node.replication.storage.leveldb import LedgerStore
from node.replication.storage.scoped_store import KEYRING_DIRECTORY
from node.replication.sync.block_fetcher import MEMBERS_FILE
from node.system.files import (
    ENVIRONMENT_PREFIX,
    atomic_writer,
    make_directory,
    make_private_directory,
    remove_temporary_files,
    unavailable,
    write_atomically,
)
from node.system.trusted_time import TrustedTimeFile, system_time_ms
from node.web.console.pseudonyms import PEOPLE_FILE
from node.web.health.checks import BACKUP_FILE
from node.web.token_endings import endings_path

VERSION = 5
"""Version of the backup format. Other versions are rejected."""

FILES_BYTES_MAX = 16 * 1024 * 1024
"""Maximum total size of the configuration files. The vault's size is not limited."""

_VAULT_PREFIX = "vault/"
_FIXED_MEMBERS = ("backup.json", "secret.key")
_OVERHEAD_BYTES_MAX = 1024 * 1024
_NOT_A_BACKUP = "it decrypts, but is not a node backup"


@dataclass(frozen=True, slots=True)
class Backup:
    """The contents of a backup, apart from the vault's files.

    Attributes:
        created_ms: Unix time of the backup.
        config: Name of the configuration file.
        files: Contents by path. Paths outside the configuration's directory are absolute.
        token: The PKCS#11 token that held the node's record key, if any.
    """

    department: str
    node_id: str
    created_ms: int
    config: str
    files: dict[str, bytes]
    secret: bytes
    vault_bytes: int = 0
    token: Pkcs11Uri | None = None

    @property
    def created_at(self) -> str:
        """The creation time, formatted for display."""
        return format_time(self.created_ms)


# Creating.


def create_backup(config_path: Path, target: Path) -> Backup:
    """Write a backup of a node, which may be running, to `target`.

    An existing backup is replaced atomically. Any other kind of file is never overwritten.

    Raises:
        ConfigInvalid: The configuration is invalid, or `target` exists and is not a backup.
        IdentityInvalid: The node's keys cannot be loaded.
        LedgerError: The genesis file is invalid, or from another version.
        StoreInUse: Another backup is in progress.
        StoreMissing: The vault is missing.
        StoreCorrupt: The vault is corrupt.
        Unavailable: A file cannot be read or written.
    """
    _check_target(target)
    config = load_config(config_path)
    keys = config.path(config.node.keys)
    identity, key = load_identity(keys), load_backup_key(config)
    # A node that this version cannot run must not replace its backup.
    load_genesis(config.path(config.node.genesis))
    spool = config.path(config.node.spool)
    check_vault_exists(spool / "vault", keys=keys)
    with locked_staging_directory(spool / "backup") as directory:
        files = _read_config_files(config_path)
        for _ in range(ATTEMPTS_MAX):
            vault = _snapshot_vault(
                spool / "vault", directory, identity, read_guarded_time_ms(config)
            )
            previous, files = files, _read_config_files(config_path)
            if files == previous:
                break
        else:
            raise Unavailable(
                "the configuration files kept changing during the backup",
                remedy="Try again when they are not being edited.",
            )
        backup = Backup(
            department=config.node.department,
            node_id=identity.node_id.hex(),
            created_ms=read_guarded_time_ms(config),
            config=config.file.resolve().name,
            files=files,
            secret=read_key_file(keys / "secret.key"),
            vault_bytes=sum_sizes(vault),
            token=find_pkcs11_token(keys),
        )
        remove_temporary_files(target)
        with atomic_writer(target, mode=0o600) as file:
            _write_archive(file, backup, vault, _iter_keyring_files(spool / "vault"), key)
    with suppress(Unavailable):  # the backup itself has succeeded
        write_atomically(spool / BACKUP_FILE, str(backup.created_ms).encode(), mode=0o600)
    return backup


def _check_target(target: Path) -> None:
    """Refuse to overwrite a file that is not a backup."""
    if target.suffix == SUFFIX:
        raise ConfigInvalid(f"{SUFFIX} is for ledger copies", remedy="Choose another file name.")
    try:
        with target.open("rb") as file:
            magic = file.read(len(MAGIC))
    except FileNotFoundError:
        return
    except OSError as error:
        raise unavailable(error, target) from None
    if magic != MAGIC:
        raise ConfigInvalid(f"{target} is not a backup", remedy="Choose another file name.")


def _write_archive(
    file: BinaryIO,
    backup: Backup,
    vault: Iterable[Path],
    keyring_files: Iterable[tuple[str, bytes]],
    key: BackupKey,
) -> None:
    manifest = {
        "version": VERSION,
        "department": backup.department,
        "node_id": backup.node_id,
        "made_ms": backup.created_ms,
        "config": backup.config,
    } | ({} if backup.token is None else {"pkcs11": str(backup.token)})
    members = {
        "backup.json": json.dumps(manifest).encode(),
        "secret.key": backup.secret.hex().encode(),
    }
    for name, content in backup.files.items():
        members[f"outside{name}" if name.startswith("/") else f"files/{name}"] = content
    contents = chain(members.items(), keyring_files)
    paths = {_VAULT_PREFIX + path.name: path for path in vault}
    write_archive(file, key, contents, paths, created_ms=backup.created_ms)


def _iter_keyring_files(vault: Path) -> Iterator[tuple[str, bytes]]:
    """Yield the archive name and the content of each file of the vault's keyring."""
    for name, content in copy_buckets(vault / KEYRING_DIRECTORY):
        yield f"{_VAULT_PREFIX}{KEYRING_DIRECTORY}/{name}", content


def _read_config_files(config_path: Path) -> dict[str, bytes]:
    """Read the configuration file and the files that it references."""
    config = load_config(config_path)
    required = [config.node.genesis, config.http.tls_certificate, config.http.tls_key]
    required += [config.console.client_secret_file, config.console.my_data_secret_file]
    required += [config.mail.password_file, config.outgoing.proxy_password_file]
    required += [config.outgoing.ca_file]
    for table in config.sources.values():
        required += [value for key, value in table.items() if key.endswith("_file")]
    required = [name for name in required if not name.startswith(ENVIRONMENT_PREFIX)]
    optional = [
        config.node.tokens,
        str(endings_path(config.node.tokens)),
        config.node.voters,
        enrolment_path(config.base, config.node.department).name,
        f"{config.node.spool}/{PEOPLE_FILE}",
        f"{config.node.spool}/{MEMBERS_FILE}",
    ]
    contents = {config.file.resolve().name: _read_file(config.file)}
    for name in filter(None, [*required, *optional]):
        path = Path(os.path.normpath(config.base / name))
        if _is_in_keys_directory(path, config):
            raise ConfigInvalid(
                f"the configuration references {path}, but files in the keys directory are never "
                "backed up",
                remedy="Move that file to another directory, and update the configuration.",
            )
        if path_exists(path) or name not in optional:
            is_inside = path.is_relative_to(config.base)
            stored_path = path.relative_to(config.base) if is_inside else path
            contents[stored_path.as_posix()] = _read_file(path)
    if sum(map(len, contents.values())) > FILES_BYTES_MAX:
        raise ConfigInvalid(
            f"the files that the configuration references exceed {FILES_BYTES_MAX} bytes: "
            f"{', '.join(contents)}",
            remedy="Check the file paths in the configuration. Source data is not backed up.",
        )
    return contents


def _is_in_keys_directory(path: Path, config: Config) -> bool:
    return path.resolve().is_relative_to(config.path(config.node.keys).resolve())


def _read_file(path: Path) -> bytes:
    try:
        with path.open("rb") as file:
            return file.read(FILES_BYTES_MAX + 1)  # enough to detect that the limit is exceeded
    except OSError as error:
        raise unavailable(error, path) from None


def _snapshot_vault(vault: Path, directory: Path, identity: Identity, now_ms: int) -> list[Path]:
    """Take a snapshot of the vault, verify it, and return its files.

    Raises:
        StoreCorrupt: No attempt produced a valid snapshot.
    """
    if not is_directory(vault) or not any(vault.iterdir()):
        return []
    copy = directory / "vault"
    take_snapshot(vault, copy, lambda path: _verify_vault(path, identity, now_ms, is_copy=True))
    return [path for path in sorted(copy.iterdir()) if is_leveldb_file(path)]


def _verify_vault(vault: Path, identity: Identity, now_ms: int, *, is_copy: bool = False) -> None:
    """Verify a vault that no process has open, and the secret that encrypts it.

    Raises:
        StoreCorrupt: The vault is corrupt, or the secret does not decrypt it.
        Unavailable: Its files cannot be accessed.
    """
    opened = Vault(vault, identity)
    try:
        opened.check_secret()
        if is_copy:
            opened.restore_state.mark_as_copy(now_ms)
        else:
            opened.restore_state.erase_orphans()
            opened.restore_state.record_gap(now_ms)
    finally:
        opened.close()


# Reading.


def read_backup(file: BinaryIO, key: RecoveryKey) -> Backup:
    """Authenticate a backup, and then read all of it.

    Raises:
        BackupInvalid: It is forged, truncated, damaged or for another key.
        UnsupportedVersion: It has the format of another version.
    """
    return _parse_backup(AuthenticatedFile(file, key))


def read_ledger_id(backup: Backup) -> bytes | None:
    """Return the id of a backup's ledger, or None if it has no genesis at the configured path."""
    name = os.path.normpath(_load_backup_config(backup, Path()).node.genesis)
    return parse_genesis_file(backup.files[name]).ledger_id if name in backup.files else None


def _parse_backup(file: AuthenticatedFile) -> Backup:
    contents: dict[str, bytes] = {}
    vault_bytes = 0
    with closing(_iter_members(file)) as members:
        for name, stream in members:
            if name.startswith(_VAULT_PREFIX):
                while block := stream.read(FILES_BYTES_MAX):
                    vault_bytes += len(block)
                continue
            contents[name] = stream.read(FILES_BYTES_MAX)
            if name == "backup.json":
                manifest = _parse_manifest(contents[name])
    files = {
        name.removeprefix("files/").removeprefix("outside"): content
        for name, content in contents.items()
        if name.startswith(("files/", "outside/"))
    }
    try:
        secret = bytes.fromhex(contents["secret.key"].decode("ascii"))
        if manifest.config not in files or "/" in manifest.config or len(secret) != 32:
            raise ValueError
    except KeyError, ValueError, UnboundLocalError:
        raise BackupDamaged(_NOT_A_BACKUP) from None
    return Backup(
        department=manifest.department,
        node_id=manifest.node_id,
        created_ms=manifest.made_ms,
        config=manifest.config,
        files=files,
        secret=secret,
        vault_bytes=vault_bytes,
        token=select_token(manifest.pkcs11),
    )


class _Manifest(Versioned):
    department: str
    node_id: Annotated[str, Meta(pattern="^[0-9a-f]{64}$")]
    made_ms: Annotated[int, Meta(ge=0, le=LATEST_MS)]
    config: str
    pkcs11: str | None = None


def _parse_manifest(content: bytes) -> _Manifest:
    try:
        version = msgspec.json.decode(content, type=Versioned).version
        check_version("the backup", version, VERSION, UnsupportedVersion)
        return msgspec.json.decode(content, type=_Manifest)
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        raise BackupDamaged(_NOT_A_BACKUP) from None


def _iter_members(file: AuthenticatedFile) -> Generator[tuple[str, IO[bytes]]]:
    """Yield the name and content of each archive member."""
    files_bytes = 0
    with closing(iter_members(file, _is_expected_member)) as members:
        for member, content in members:
            if not member.name.startswith(_VAULT_PREFIX):
                files_bytes += member.size + tarfile.BLOCKSIZE
                if files_bytes > FILES_BYTES_MAX + _OVERHEAD_BYTES_MAX:
                    raise BackupDamaged("its files exceed the size limit")
            yield member.name, content


def _is_expected_member(member: str) -> bool:
    """Return whether `_write_archive` could have written a member of this name."""
    directory, _, name = member.partition("/")
    if directory == "vault":
        if name == f"{KEYRING_DIRECTORY}/{Path(name).name}":
            return is_bucket(Path(name))
        return "/" not in name and is_leveldb_file(Path(name))
    if directory in ("files", "outside"):
        is_normalized = os.path.normpath(name) == name and "\0" not in name
        return is_normalized and name.partition("/")[0] not in ("", ".", "..")
    return member in _FIXED_MEMBERS


# Restoring.


@dataclass(frozen=True, slots=True)
class RestoreResult:
    """A node that was restored from a backup and has yet to be admitted.

    Attributes:
        config: The restored node's configuration.
        enrolment: None for a hosted department.
        proposal: What another member has to propose to admit the node (see `admission_proposal`).
        ledger_copy: The copy that was installed, or why there is none.
    """

    backup: Backup
    config: Config
    enrolment: EnrolmentFile | None
    proposal: str
    ledger_copy: CopyOutcome


def restore(
    file: BinaryIO,
    key: RecoveryKey,
    directory: Path,
    *,
    rpc_address: str | None,
    outside: bool,
    pkcs11: str | None = None,
    copies: CopyDirectory | None = None,
) -> RestoreResult:
    """Restore a backup into `directory` as a new node, with new signing keys and an enrolment.

    Nothing is overwritten, and a failure leaves nothing behind.

    Args:
        rpc_address: The address for peers. None keeps the old address, or keeps a hosted department
            hosted.
        outside: Also restore missing files that belong outside `directory`. Those that exist are
            always left as they are.
        pkcs11: Where to generate the new keys, as for `require_token_choice`.
        copies: Where to find the ledger copy. Without a usable one, the node replays the ledger.

    Raises:
        BackupInvalid: See `read_backup`.
        IdentityInvalid: A path already exists, or is outside `directory` without `outside`.
        ConfigInvalid: The configuration or the address is invalid, or `pkcs11` is required.
        Unavailable: A file cannot be written.
    """
    authenticated = AuthenticatedFile(file, key)
    backup = _parse_backup(authenticated)
    token = require_token_choice(pkcs11, backup.token)
    directory = directory.resolve()
    config = _load_backup_config(backup, directory)
    keys, spool = config.path(config.node.keys), config.path(config.node.spool)
    files = {Path(os.path.normpath(directory / name)): text for name, text in backup.files.items()}
    for path in files:
        if _is_in_keys_directory(path, config):
            raise BackupDamaged(f"it contains {path}, but backups never contain keys")
    anchor_path = config.path(config.node.voters)
    for path in list(files):
        # Kubernetes provides its Secrets, and an operator may have saved a newer trust anchor.
        if is_regular_file(path) and (path == anchor_path or not path.is_relative_to(directory)):
            del files[path]
    new_paths = [*files, keys, spool / "vault", config.path(config.node.data)]
    _check_destinations(new_paths, directory, outside=outside)
    with _creating_paths(new_paths):
        _extract_vault(authenticated, spool)
        for path, content in files.items():
            if path != config.file:
                make_directory(path.parent)
                write_atomically(path, content, mode=0o600)
        identity = _create_restored_identity(keys, backup, token)
        if not is_hosted(config):  # otherwise `key` is the host's
            BackupKey.derive(key).save(keys)
        if backup.vault_bytes:
            _verify_vault(spool / "vault", identity, system_time_ms())
        genesis = load_genesis(config.path(config.node.genesis))
        old_node_id = bytes.fromhex(backup.node_id)
        proposal = admission_proposal(config, genesis_state(genesis.genesis), old_node_id)
        enrolment, text = None, files[config.file]
        if rpc_address is not None or not is_hosted(config):
            enrolment, text = _enrol_restored_node(config, identity, backup, genesis, rpc_address)
            TrustedTimeFile(keys).write(system_time_ms())
        outcome = NOT_REQUESTED if copies is None else install_copy(copies, key, config)
        write_atomically(config.file, text, mode=0o600)
    return RestoreResult(backup, config, enrolment, proposal, outcome)


def _create_restored_identity(keys: Path, backup: Backup, token: Pkcs11Uri | None) -> Identity:
    try:
        return create_identity(keys, keep={"secret": backup.secret}, token=token)
    except SigningUnavailable as error:
        remedy = f"{error.remedy} Or pass --pkcs11 with another token, or `none` for key files."
        raise SigningUnavailable(str(error), remedy=remedy) from None


def _enrol_restored_node(
    config: Config,
    identity: Identity,
    backup: Backup,
    genesis: GenesisFile,
    rpc_address: str | None,
) -> tuple[EnrolmentFile, bytes]:
    """Write a restored node's enrolment, and return it with the content of the new node.toml."""
    department = config.node.department
    enrolled, address = find_department_and_address(
        config, genesis.genesis, bytes.fromhex(backup.node_id)
    )
    check_names(department=department, title=enrolled.title)
    old_address = config.rpc.address or address
    address = rpc_address or old_address
    if address is None:
        raise ConfigInvalid("the backup has no address for peers", remedy="Pass --rpc-address.")
    check_host_port("--rpc-address", address)
    enrolment = enrol(
        identity,
        ledger_id=genesis.ledger_id,
        department=department,
        title=enrolled.title,
        translations=enrolled.translations,
        rpc_address=address,
    )
    write_atomically(enrolment_path(config.base, department), enrolment.to_json())
    text = backup.files[backup.config]
    return enrolment, update_rpc_address(config, text, old_address=old_address, address=address)


def host_from_backup(
    file: BinaryIO, key: RecoveryKey, directory: Path, *, host: Config
) -> tuple[Backup, Path]:
    """Create the directory of a member that `host` will host, from that member's backup.

    It gets the vault, the tokens and the officials' names, but neither the old configuration nor
    the credentials of sources. Nothing is overwritten, and a failure leaves nothing behind.

    Returns:
        The backup, and the path of the file that the department submits with `add-key`.

    Raises:
        BackupInvalid: See `read_backup`.
        ConfigInvalid: The backup is the host's own, or of another ledger.
        IdentityInvalid: `directory` already exists.
        Unavailable: A file cannot be written.
    """
    authenticated = AuthenticatedFile(file, key)
    backup = _parse_backup(authenticated)
    genesis = load_genesis(host.path(host.node.genesis))
    if backup.department == host.node.department:
        raise ConfigInvalid(
            f"this backup belongs to the host, {backup.department}",
            remedy="Pass the backup of the department that it will host.",
        )
    if read_ledger_id(backup) not in (None, *genesis.ledger_ids):
        raise ConfigInvalid(
            f"this backup of {backup.department} belongs to another ledger",
            remedy="Pass the backup of a member of this consortium.",
        )
    _check_destinations([directory], directory, outside=False)
    old = _load_backup_config(backup, directory).node
    new = NodeSection(backup.department)
    kept = {old.tokens: new.tokens, f"{old.spool}/{PEOPLE_FILE}": f"{new.spool}/{PEOPLE_FILE}"}
    kept[str(endings_path(old.tokens))] = str(endings_path(new.tokens))
    with _creating_paths([directory]):
        _extract_vault(authenticated, directory / new.spool)
        for old_name, new_name in kept.items():
            if (content := backup.files.get(os.path.normpath(old_name))) is not None:
                write_atomically(directory / new_name, content, mode=0o600)
        token = find_pkcs11_token(host.path(host.node.keys))
        keep = {"secret": backup.secret}
        identity = create_identity(directory / new.keys, keep=keep, token=token)
        if backup.vault_bytes:
            _verify_vault(directory / new.spool / "vault", identity, system_time_ms())
        enrolment = enrol_hosted_member(
            identity, ledger_id=genesis.ledger_id, department=backup.department
        )
        return backup, write_hosted_files(directory, enrolment, genesis, host=host)


def restore_vault(file: BinaryIO, key: RecoveryKey, config: Config) -> Backup:
    """Restore a lost vault, or its lost secret, from a backup of the same node.

    A lost backup key is derived from `key` again. Existing files are never overwritten.

    Raises:
        BackupInvalid: See `read_backup`.
        IdentityInvalid: Neither is lost, or the vault and the secret do not match.
        StoreInUse: The node is running.
        Unavailable: A file cannot be written.
    """
    authenticated = AuthenticatedFile(file, key)
    backup = _parse_backup(authenticated)
    data = config.path(config.node.data)
    if path_exists(data / "CURRENT"):
        with suppress(StoreCorrupt):
            LedgerStore(data).close()  # fails if the node is running: it would not see the vault
    keys, spool = config.path(config.node.keys), config.path(config.node.spool)
    secret, vault = keys / "secret.key", spool / "vault"
    identity = identity_for_vault(backup.secret)
    if backup.department != config.node.department:
        raise IdentityInvalid(
            f"this backup belongs to {backup.department}, not to {config.node.department}",
            remedy="Use a backup of this node.",
        )
    if is_directory(vault) and not any(vault.iterdir()):
        vault.rmdir()
    if path_exists(secret):
        if read_key_file(secret) != backup.secret:
            raise IdentityInvalid(
                f"the vault in this backup cannot be decrypted with {secret}",
                remedy=(
                    "Use a backup of this node. If `concordat-node replace-identity` generated "
                    "this secret after the backup, move the secret elsewhere, rename "
                    f"`vault.before-…` back to {vault}, and try again."
                ),
            )
        _check_destinations([vault], spool, outside=False)
    missing = [path for path in (vault, secret, keys / BACKUP_KEY_FILE) if not path_exists(path)]
    with _creating_paths(missing):
        if not path_exists(vault):
            _extract_vault(authenticated, spool)
        _verify_vault(vault, identity, system_time_ms())
        if not path_exists(secret):
            make_private_directory(keys)
            write_key_file(secret, backup.secret)
        if not is_hosted(config) and not path_exists(keys / BACKUP_KEY_FILE):
            BackupKey.derive(key).save(keys)
    return backup


@contextmanager
def _creating_paths(paths: Iterable[Path]) -> Iterator[None]:
    """Remove `paths` and their new parent directories if the block that creates them fails."""
    with ExitStack() as undo:
        for path in {_topmost_missing(path) for path in paths}:
            undo.callback(remove_path, path)
        yield
        undo.pop_all()


def _topmost_missing(path: Path) -> Path:
    """Return the topmost missing ancestor of `path`, or `path` itself if its parent exists."""
    while not path_exists(path.parent):
        path = path.parent
    return path


def _load_backup_config(backup: Backup, directory: Path) -> Config:
    """Load the backup's configuration as if it were already in `directory`."""
    with TemporaryDirectory() as temporary:
        path = Path(temporary, Path(backup.config).name)
        path.write_bytes(backup.files.get(backup.config, b""))
        return replace(load_config(path), file=directory / path.name)


def _check_destinations(paths: Iterable[Path], directory: Path, *, outside: bool) -> None:
    """Raise IdentityInvalid if a path already exists or is not allowed to be written."""
    for path in paths:
        if not outside and not path.is_relative_to(directory):
            raise IdentityInvalid(
                f"the configuration in the backup uses {path}, which is outside {directory}",
                remedy="Add --outside if that is the correct location on this machine.",
            )
        if path_exists(path):
            raise IdentityInvalid(
                f"{path} already exists",
                remedy=(
                    "Nothing is overwritten. Choose another directory, or move that path elsewhere."
                ),
            )


def _extract_vault(file: AuthenticatedFile, spool: Path) -> None:
    directory = spool / "vault"
    make_private_directory(directory)
    try:
        with closing(_iter_members(file)) as members:
            for name, stream in members:
                if name.startswith(_VAULT_PREFIX):
                    extract_member(stream, spool / name)
    except OSError as error:
        raise unavailable(error, directory) from None
