"""Backups: what a node alone has, in one encrypted file.

| part           | content                                                                        |
|----------------|--------------------------------------------------------------------------------|
| `backup.json`  | version, department, node, time, and the name of the configuration file        |
| `secret.key`   | the node's secret, which opens the vault                                       |
| `files/PATH`   | configuration, genesis, enrolment, tokens, the secrets that sources need, and  |
|                | the files of people and of members in the spool                                |
| `outside/PATH` | those of them that are not in the folder of the configuration                  |
| `vault/NAME`   | the vault's LevelDB, as of one moment                                          |

It is a tar archive in the `age` format (`node.admin.age`). It never has signing keys: a restored
node is a new one. The ledger is at every member, and a source's data is its owner's to back up.

The node may run meanwhile. LevelDB never changes a table, so the copy of the vault links the tables
and copies only the logs. The copy is then opened, which proves it. If files went away meanwhile, it
is made again.
"""

import fcntl
import json
import os
import shutil
import tarfile
import time
from collections.abc import Generator, Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass, replace
from io import BytesIO
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import IO, Annotated, BinaryIO

import msgspec
from msgspec import Meta
from pyrage import x25519

from audit.sources.leveldb_files import drop_foreign_tables, read_live
from contracts.consortium import genesis_state
from ledger.genesis import EnrolmentFile, GenesisFile
from node.admin.age import MAGIC, decrypt_stream, encrypt_stream
from node.admin.init import check_host_port, check_names, enrol
from node.admin.recovery_key import RecoveryKey, parse_recipient
from node.admin.replace_identity import described, moved, proposal_for
from node.config import Config, load_config
from node.console.pseudonyms import PEOPLE_FILE
from node.credentials.identity import (
    Identity,
    create_identity,
    enrolment_path,
    identity_for_vault,
    is_hosted,
    load_genesis,
    load_identity,
    read_secret,
    write_secret,
)
from node.errors import (
    BackupDamaged,
    BackupNewer,
    ConfigInvalid,
    IdentityInvalid,
    StoreInUse,
    Unavailable,
)
from node.exchange.vault import Vault, check_vault_there
from node.replica.errors import StoreCorrupt
from node.runtime.peer_monitor import LATEST_S
from node.storage.leveldb import LevelStore
from node.storage.torn_write import cut_torn_end
from node.system.files import (
    give_owner,
    make_folder,
    private_folder,
    remove_unfinished,
    replaced,
    unavailable,
    write_whole,
)
from node.tasks.block_sync import MEMBERS_FILE
from node.tasks.health_checks import BACKUP_FILE

VERSION = 1
"""Version of a backup's content. A reader refuses later ones."""

FILES_BYTES_MAX = 16 * 1024 * 1024
"""Limit of the configuration's files together, in bytes. The vault has no limit."""

NAME_BYTES_MAX = 16 * 1024
"""Limit of a long name in the archive, in bytes."""

TRIES = 10
"""Tries to read files that change meanwhile."""

_VAULT = "vault/"
_SINGLE = ("backup.json", "secret.key")
_OTHER_BYTES_MAX = 1024 * 1024
_NONE = "it opens, and is no backup of a node"


@dataclass(frozen=True, slots=True)
class Backup:
    """The content of a backup. made_ms: Unix time. config: path of the configuration file.

    files: by path, which is absolute for those outside the configuration's folder.
    """

    department: str
    node_id: str
    made_ms: int
    config: str
    files: dict[str, bytes]
    secret: bytes
    vault_bytes: int = 0

    @property
    def made(self) -> str:
        """The time at which it was made, for people."""
        return time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(self.made_ms / 1000))


# Making.


def make_backup(config_path: Path, target: Path) -> Backup:
    """Write a backup of a node, which may be running, to the file `target`.

    An older backup stays until the new one is whole, and any other file for good. Raises
    ConfigInvalid, IdentityInvalid, StoreInUse while another backup is made, StoreMissing,
    StoreCorrupt or Unavailable.
    """
    _check_target(target)
    config = load_config(config_path)
    recipient = parse_recipient(config.node.backups_for)
    keys = config.path(config.node.keys)
    identity = load_identity(keys)
    spool = config.path(config.node.spool)
    check_vault_there(spool / "vault", keys=keys)
    with _alone(spool) as folder:
        files = _files(config_path)
        for _ in range(TRIES):
            vault = _copy_of_vault(spool / "vault", folder, identity)
            before, files = files, _files(config_path)
            if files == before:
                break
        else:
            raise Unavailable(
                "the files of the configuration change all the time",
                remedy="Try again once nobody changes them.",
            )
        made = Backup(
            department=config.node.department,
            node_id=identity.node_id.hex(),
            made_ms=time.time_ns() // 1_000_000,
            config=config.file.resolve().name,
            files=files,
            secret=read_secret(keys / "secret.key"),
            vault_bytes=sum(path.stat().st_size for path in vault),
        )
        remove_unfinished(target)
        with replaced(target, mode=0o600) as file:
            _write(file, made, vault, recipient)
    with suppress(Unavailable):  # the backup is good all the same
        write_whole(spool / BACKUP_FILE, str(made.made_ms).encode(), mode=0o600)
    return made


def _check_target(target: Path) -> None:
    """Check that a file that is to be replaced is a backup. Raises ConfigInvalid, Unavailable."""
    try:
        with target.open("rb") as file:
            begins = file.read(len(MAGIC))
    except FileNotFoundError:
        return
    except OSError as error:
        raise unavailable(error, target) from None
    if begins != MAGIC:
        raise ConfigInvalid(f"{target} is no backup", remedy="Name another file for the backup.")


def _write(
    file: BinaryIO, made: Backup, vault: Iterable[Path], recipient: x25519.Recipient
) -> None:
    about = {
        "version": VERSION,
        "department": made.department,
        "node_id": made.node_id,
        "made_ms": made.made_ms,
        "config": made.config,
    }
    small = {"backup.json": json.dumps(about).encode(), "secret.key": made.secret.hex().encode()}
    for name, content in made.files.items():
        small[f"outside{name}" if name.startswith("/") else f"files/{name}"] = content
    with (
        encrypt_stream(file, recipient) as stream,
        tarfile.open(fileobj=stream, mode="w|") as archive,
    ):
        for name, content in small.items():
            archive.addfile(_member(name, len(content), made), BytesIO(content))
        for path in vault:
            with path.open("rb") as table:
                size = os.fstat(table.fileno()).st_size
                archive.addfile(_member(_VAULT + path.name, size, made), table)


def _member(name: str, size: int, made: Backup) -> tarfile.TarInfo:
    member = tarfile.TarInfo(name)
    member.size, member.mode, member.mtime = size, 0o600, made.made_ms // 1000
    return member


def _files(config_path: Path) -> dict[str, bytes]:
    """Read the configuration and the files that it names. Raises ConfigInvalid, Unavailable."""
    config = load_config(config_path)
    named = [config.node.genesis, config.http.tls_certificate, config.http.tls_key]
    named += [config.console.client_secret_file, config.console.my_data_secret_file]
    named += [config.mail.password_file]
    for table in config.sources.values():
        named += [value for key, value in table.items() if key.endswith("_file")]
    optional = [
        config.node.tokens,
        enrolment_path(config.base, config.node.department).name,
        f"{config.node.spool}/{PEOPLE_FILE}",
        f"{config.node.spool}/{MEMBERS_FILE}",
    ]
    found = {config.file.resolve().name: _content(config.file)}
    for name in filter(None, [*named, *optional]):
        path = Path(os.path.normpath(config.base / name))
        if _is_key(path, config):
            raise ConfigInvalid(
                f"the configuration names {path}, and no backup has files of the folder of keys",
                remedy="Move that file to another folder, and correct the configuration.",
            )
        if path.exists() or name not in optional:
            inside = path.is_relative_to(config.base)
            stored = path.relative_to(config.base) if inside else path
            found[stored.as_posix()] = _content(path)
    if sum(map(len, found.values())) > FILES_BYTES_MAX:
        raise ConfigInvalid(
            f"the files that the configuration names have more than {FILES_BYTES_MAX} bytes: "
            f"{', '.join(found)}",
            remedy="Does it name the right files? A source's data is no part of a backup.",
        )
    return found


def _is_key(path: Path, config: Config) -> bool:
    """Return whether a file is in the folder of the signing keys."""
    return path.resolve().is_relative_to(config.path(config.node.keys).resolve())


def _content(path: Path) -> bytes:
    try:
        with path.open("rb") as file:
            return file.read(FILES_BYTES_MAX + 1)  # more than all of them may have
    except OSError as error:
        raise unavailable(error, path) from None


@contextmanager
def _alone(spool: Path) -> Iterator[Path]:
    """Give an empty folder for the copy of the vault, to one backup at a time.

    It is in the spool, because links do not lead to other disks. Raises StoreInUse, Unavailable.
    """
    folder = spool / "backup"
    try:
        private_folder(folder)
        lock = os.open(folder, os.O_RDONLY)
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            for left in folder.iterdir():  # by a backup that was killed
                _remove(left)
            with TemporaryDirectory(dir=folder) as copy:
                yield Path(copy)
        finally:
            os.close(lock)
    except BlockingIOError:
        raise StoreInUse(
            "another backup of this node is being made", remedy="Wait until it is done."
        ) from None
    except OSError as error:
        raise unavailable(error, folder) from None


def _copy_of_vault(vault: Path, folder: Path, identity: Identity) -> list[Path]:
    """Copy the vault as of one moment, and open the copy. Returns its files.

    Raises StoreCorrupt or Unavailable.
    """
    if not vault.is_dir():
        return []
    copy = folder / "vault"
    for remaining in reversed(range(TRIES)):
        shutil.rmtree(copy, ignore_errors=True)
        copy.mkdir()
        try:
            _copy_files(vault, copy)
            cut_torn_end(copy)  # of a write that was under way
            _prove(copy, identity, is_copy=True)
        except (FileNotFoundError, StoreCorrupt):
            if not remaining:
                raise
            continue
        break
    return [path for path in sorted(copy.iterdir()) if _counts(path)]


def _counts(path: Path) -> bool:
    return path.suffix in (".ldb", ".sst", ".log") or path.name.startswith(("CURRENT", "MANIFEST-"))


def _copy_files(vault: Path, copy: Path) -> None:
    """Copy the files of a LevelDB that may be open.

    The tables of the manifest's moment are linked before and after the manifest is copied. The logs
    come after it. Raises FileNotFoundError if some of them went away meanwhile.
    """
    current = (vault / "CURRENT").read_bytes()
    _link_tables(vault, copy)
    manifest = current.decode("ascii").strip()
    shutil.copyfile(vault / manifest, copy / manifest)
    (copy / "CURRENT").write_bytes(current)
    for log in sorted(vault.glob("*.log")):
        shutil.copyfile(log, copy / log.name)
    _link_tables(vault, copy)
    drop_foreign_tables(copy)
    oldest = read_live(copy).log_number
    if oldest and not (copy / f"{oldest:06d}.log").exists():
        raise FileNotFoundError(f"{vault}: a log went away")


def _link_tables(vault: Path, copy: Path) -> None:
    for path in vault.iterdir():
        linked = copy / path.name
        if path.suffix in (".ldb", ".sst") and not linked.exists():
            try:
                linked.hardlink_to(path)
            except FileNotFoundError:
                continue  # LevelDB misses it when it opens the copy, if it counts
            except OSError:  # a file system without links
                shutil.copyfile(path, linked)


def _prove(vault: Path, identity: Identity, *, is_copy: bool = False) -> None:
    """Open a vault that nobody uses, and one of its entries. Raises StoreCorrupt, Unavailable."""
    opened = Vault(vault, identity)
    try:
        opened.open_one()
        if is_copy:
            opened.forget_unfinished()
    finally:
        opened.close()
        if not is_copy:  # a copy has links to the node's own tables, which keep their owner
            for path in vault.iterdir():
                give_owner(path, like=vault)


# Reading.


def read_backup(file: BinaryIO, key: RecoveryKey) -> Backup:
    """Read a backup to its end, which proves that all of it opens.

    Raises BackupTruncated, BackupDamaged, BackupNewer, WrongBackupKey.
    """
    parts: dict[str, bytes] = {}
    vault_bytes = 0
    with closing(_parts(file, key)) as members:
        for name, part in members:
            if name.startswith(_VAULT):
                while block := part.read(FILES_BYTES_MAX):
                    vault_bytes += len(block)
                continue
            parts[name] = part.read(FILES_BYTES_MAX)
            if name == "backup.json":
                about = _about(parts[name])
    files = {
        name.removeprefix("files/").removeprefix("outside"): content
        for name, content in parts.items()
        if name.startswith(("files/", "outside/"))
    }
    try:
        secret = bytes.fromhex(parts["secret.key"].decode("ascii"))
        if about.config not in files or "/" in about.config or len(secret) != 32:
            raise ValueError
    except (KeyError, ValueError, UnboundLocalError):
        raise BackupDamaged(_NONE) from None
    return Backup(
        department=about.department,
        node_id=about.node_id,
        made_ms=about.made_ms,
        config=about.config,
        files=files,
        secret=secret,
        vault_bytes=vault_bytes,
    )


class _Versioned(msgspec.Struct):
    version: int


class _About(_Versioned):
    department: str
    node_id: Annotated[str, Meta(pattern="^[0-9a-f]{64}$")]
    made_ms: Annotated[int, Meta(ge=0, le=LATEST_S * 1000)]
    config: str


def _about(content: bytes) -> _About:
    try:
        version = msgspec.json.decode(content, type=_Versioned).version
        if version > VERSION:
            raise BackupNewer(f"its version is {version}, and this program knows {VERSION}")
        return msgspec.json.decode(content, type=_About)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        raise BackupDamaged(_NONE) from None


class _PartHeader(tarfile.TarInfo):
    """The header of a part. The library reads long names whole, before it returns the part.

    It lets subclasses replace `_proc_member`, which every header passes on all versions of Python.
    """

    def _proc_member(self, archive: tarfile.TarFile) -> tarfile.TarInfo:
        if not self.isreg() and self.size > NAME_BYTES_MAX:
            raise BackupDamaged(_NONE)
        member: tarfile.TarInfo = super()._proc_member(archive)  # type: ignore[misc]
        return member


def _parts(file: BinaryIO, key: RecoveryKey) -> Generator[tuple[str, IO[bytes]], None, None]:
    """Yield the files in a backup by name, and then read to its end."""
    files_bytes = 0
    try:
        with (
            decrypt_stream(file, key.identity) as stream,
            tarfile.open(fileobj=stream, mode="r|", tarinfo=_PartHeader) as archive,
        ):
            for member in archive:
                part = archive.extractfile(member) if _is_part(member) else None
                if part is None:
                    raise BackupDamaged(f"no backup has a part like {member.name[:100]!a}")
                if not member.name.startswith(_VAULT):
                    files_bytes += member.size + tarfile.BLOCKSIZE
                    if files_bytes > FILES_BYTES_MAX + _OTHER_BYTES_MAX:
                        raise BackupDamaged("its files are larger than those of any backup")
                yield member.name, part
    except tarfile.TarError:
        raise BackupDamaged(_NONE) from None


def _is_part(member: tarfile.TarInfo) -> bool:
    """Return whether `_write` makes such a member.

    It makes no sparse ones, so a backup never takes more room than its file.
    """
    if not member.isreg() or member.issparse():
        return False
    folder, _, name = member.name.partition("/")
    if folder == "vault":
        return "/" not in name and _counts(Path(name))
    if folder in ("files", "outside"):
        is_whole = os.path.normpath(name) == name and "\0" not in name
        return is_whole and name.partition("/")[0] not in ("", ".", "..")
    return member.name in _SINGLE


# Restoring.


@dataclass(frozen=True, slots=True)
class Restored:
    """A node made from a backup, which is still to be admitted.

    config: the new one. enrolment: None for the folder of a department that another one hosts.
    proposal: how another member admits the node (`proposal_for`).
    """

    backup: Backup
    config: Config
    enrolment: EnrolmentFile | None
    proposal: str


def restore(
    file: BinaryIO, key: RecoveryKey, folder: Path, *, rpc_address: str | None, outside: bool
) -> Restored:
    """Make a node from a backup, with new signing keys and an enrolment, in `folder`.

    rpc_address: under which peers reach it; None for the old node's, or if another department goes
    on hosting this one. outside: also write what the configuration keeps elsewhere.
    Nothing is overwritten, and on failure nothing stays. Raises the errors of `read_backup`,
    IdentityInvalid if something is in the way, ConfigInvalid, Unavailable.
    """
    backup = read_backup(file, key)
    folder = folder.resolve()
    config = _config_of(backup, folder)
    keys, spool = config.path(config.node.keys), config.path(config.node.spool)
    files = {Path(os.path.normpath(folder / name)): text for name, text in backup.files.items()}
    for path in files:
        if _is_key(path, config):
            raise BackupDamaged(f"it has {path}, and keys are never in a backup")
    new = [*files, keys, spool / "vault", config.path(config.node.data)]
    _check_free(new, folder, outside=outside)
    with _made_for_node(new, folder):
        _write_vault(file, key, spool)
        for path, content in files.items():
            if path != config.file:
                make_folder(path.parent)
                write_whole(path, content, mode=0o600)
        identity = create_identity(keys, keep={"secret": backup.secret})
        if backup.vault_bytes:
            _prove(spool / "vault", identity)
        genesis = load_genesis(config.path(config.node.genesis))
        old = bytes.fromhex(backup.node_id)
        proposal = proposal_for(config, genesis_state(genesis.genesis), old)
        enrolment, text = None, files[config.file]
        if rpc_address is not None or not is_hosted(config):
            enrolment, text = _enrolled_anew(config, identity, backup, genesis, rpc_address)
        write_whole(config.file, text, mode=0o600)
    return Restored(backup, config, enrolment, proposal)


def _enrolled_anew(
    config: Config,
    identity: Identity,
    backup: Backup,
    genesis: GenesisFile,
    rpc_address: str | None,
) -> tuple[EnrolmentFile, bytes]:
    """Write the enrolment of a restored node. Returns it, and the text of the new node.toml.

    Raises ConfigInvalid or Unavailable.
    """
    department = config.node.department
    title, address = described(config, genesis.genesis, bytes.fromhex(backup.node_id))
    check_names(department=department, title=title)
    before = config.rpc.address or address
    address = rpc_address or before
    if address is None:
        raise ConfigInvalid("the backup names no address for peers", remedy="Give --rpc-address.")
    check_host_port("--rpc-address", address)
    enrolment = enrol(
        identity,
        ledger_id=genesis.ledger_id,
        department=department,
        title=title,
        rpc_address=address,
    )
    write_whole(enrolment_path(config.base, department), enrolment.to_json())
    text = backup.files[backup.config]
    return enrolment, moved(config, text, before=before, address=address)


def restore_vault(file: BinaryIO, key: RecoveryKey, config: Config) -> Backup:
    """Take a lost vault, or the lost secret that opens it, from a backup of the same node.

    Existing files stay. Raises the errors of `read_backup`, IdentityInvalid if neither is lost or
    if they do not fit each other, StoreInUse while the node runs, Unavailable.
    """
    data = config.path(config.node.data)
    if (data / "CURRENT").exists():
        with suppress(StoreCorrupt):
            LevelStore(data).close()  # a running node has it open, and would not see the vault
    backup = read_backup(file, key)
    keys, spool = config.path(config.node.keys), config.path(config.node.spool)
    secret, vault = keys / "secret.key", spool / "vault"
    identity = identity_for_vault(backup.secret)
    if backup.department != config.node.department:
        raise IdentityInvalid(
            f"this backup is of {backup.department}'s node, not of {config.node.department}'s",
            remedy="Take a backup of this node.",
        )
    if vault.is_dir() and not any(vault.iterdir()):
        vault.rmdir()
    if secret.exists():
        if read_secret(secret) != backup.secret:
            raise IdentityInvalid(
                f"the vault in this backup does not open with {secret}",
                remedy="Take a backup of this node. If `concordat-node replace-identity` has drawn "
                "this secret since then, move it elsewhere. Put the folder `vault.before-…` back "
                f"as {vault}, and try again.",
            )
        _check_free([vault], spool, outside=False)
    made = [path for path in (vault, secret) if not path.exists()]
    with _made_for_node(made, keys if keys.exists() else config.base):
        if not vault.exists():
            _write_vault(file, key, spool)
        _prove(vault, identity)
        if not secret.exists():
            private_folder(keys)
            write_secret(secret, backup.secret)
    return backup


@contextmanager
def _made_for_node(paths: Iterable[Path], folder: Path) -> Iterator[None]:
    """Let the context make these paths. On failure nothing of them stays.

    If root makes them, the owner of the node's folder gets them, also those outside it, with the
    folders that are made for them. Raises Unavailable.
    """
    with ExitStack() as undo:
        new = {_highest_missing(path) for path in paths}
        for path in new:
            undo.callback(_remove, path)
        yield
        try:
            for top in filter(Path.exists, new):
                for path in (top, *top.rglob("*")):
                    give_owner(path, like=folder)
        except OSError as error:
            raise unavailable(error) from None
        undo.pop_all()


def _highest_missing(path: Path) -> Path:
    """Return the path, or the highest folder above it that is missing, too."""
    while not path.parent.exists():
        path = path.parent
    return path


def _config_of(backup: Backup, folder: Path) -> Config:
    """Read the configuration in a backup as if it was in `folder` already."""
    with TemporaryDirectory() as read:
        path = Path(read, Path(backup.config).name)
        path.write_bytes(backup.files.get(backup.config, b""))
        return replace(load_config(path), file=folder / path.name)


def _check_free(paths: Iterable[Path], folder: Path, *, outside: bool) -> None:
    """Check that nothing is where a backup is to be restored. Raises IdentityInvalid."""
    for path in paths:
        if not outside and not path.is_relative_to(folder):
            raise IdentityInvalid(
                f"the configuration in the backup keeps {path}, outside {folder}",
                remedy="Add --outside if that is the right place on this machine.",
            )
        if path.exists():
            raise IdentityInvalid(
                f"{path} is there already",
                remedy="Nothing is overwritten: choose another folder, or move it elsewhere.",
            )


def _write_vault(file: BinaryIO, key: RecoveryKey, spool: Path) -> None:
    """Write the vault of a backup. Raises Unavailable."""
    folder = spool / "vault"
    private_folder(folder)
    try:
        with closing(_parts(file, key)) as members:
            for name, part in members:
                if name.startswith(_VAULT):
                    with replaced(folder / Path(name).name, mode=0o600) as target:
                        shutil.copyfileobj(part, target)
    except OSError as error:
        raise unavailable(error, folder) from None


def _remove(path: Path) -> None:
    if path.is_dir():
        shutil.rmtree(path, ignore_errors=True)
    else:
        with suppress(FileNotFoundError, NotADirectoryError):
            path.unlink()
