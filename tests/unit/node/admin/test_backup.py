"""`concordat-node backup` and `restore`: a file opens with the recovery key, or says why not."""

import errno
import os
import secrets
import shutil
import signal
import subprocess
import sys
import tarfile
import threading
import tracemalloc
from io import BytesIO
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result
from faults.load import wait_for
from support.in_process_cluster import bootstrap_single_node, get_recovery_key
from support.requirements import needs_root, needs_tool

from node.admin import backup
from node.admin.age import HEADER_BYTES_MAX, MAGIC, decrypt_stream, encrypt_stream
from node.admin.commands import main
from node.admin.recovery_key import RecoveryKey, parse_recipient
from node.config import load_config
from node.credentials.identity import Identity, identity_for_vault, load_identity
from node.credentials.tokens import Tokens
from node.errors import BackupDamaged, BackupTruncated
from node.exchange.vault import ProviderEntry, Vault
from node.storage.leveldb import LevelStore

PAPER = get_recovery_key("housing").format_for_paper()
HOUR_MS = 3_600_000


@pytest.fixture
def node(tmp_path: Path) -> Path:
    """A node with a source's password, a token and a vault with one entry."""
    folder = bootstrap_single_node(tmp_path / "city")
    (folder / "residents.password").write_text("a password")
    (folder / "residents.password").chmod(0o600)
    with (folder / "node.toml").open("a") as file:
        file.write('\n[sources.residents]\nkind = "sql"\ndataset = "residents"\ntable = "r"\n')
        file.write('url = "sqlite:///r.db"\npassword_file = "residents.password"\n')
    keep(vault_of(folder), 1)
    return folder


def vault_of(folder: Path) -> Vault:
    (folder / "spool").mkdir(exist_ok=True)
    return Vault(folder / "spool" / "vault", load_identity(folder / "keys"))


def entry(number: int) -> bytes:
    return number.to_bytes(32, "big")


def put(vault: Vault, number: int, size: int = 10, *, turn: int = 0) -> None:
    """Write an entry as `Vault.put_entry` does, without an event loop."""
    tags = (secrets.token_bytes(size),)
    content = ProviderEntry(bytes(32), bytes(32), bytes(32), b"{}", (), tags, bytes(32), turn)
    changes = vault._encrypt_entry(entry(number), content)
    vault._store.write({key: value for key, value in changes.items() if value is not None})


def turns_of(vault: Vault) -> list[int]:
    """Return the turns in which the entries were written, in order."""
    entries = [entry for _, entry in vault.exchanges()]
    return sorted(each.subjects_epoch for each in entries if isinstance(each, ProviderEntry))


def keep(vault: Vault, *numbers: int) -> None:
    for number in numbers:
        put(vault, number)
    vault.close()


def run(*arguments: object, typed: str = PAPER) -> Result:
    return CliRunner().invoke(main, [str(each) for each in arguments], input=typed)


def done(*arguments: object, typed: str = PAPER) -> str:
    result = run(*arguments, typed=typed)
    assert result.exit_code == 0, result.output
    return result.output


def refused(*arguments: object, typed: str = PAPER) -> str:
    result = run(*arguments, typed=typed)
    assert result.exit_code == 1 and "what to do" in result.output, result.output
    return result.output


def backed_up(node: Path) -> Path:
    file = node.parent / "housing.backup"
    done("backup", file, "--config", node / "node.toml")
    return file


def test_a_backup_has_everything_but_signing_keys(node: Path, tmp_path: Path) -> None:
    tokens = Tokens(node / "tokens.json").all()
    file = backed_up(node)
    assert file.stat().st_mode & 0o777 == 0o600
    assert b"a password" not in file.read_bytes()
    shown = done("backup", "--verify", file)
    assert "housing's node" in shown and "residents.password" in shown
    with file.open("rb") as opened:
        held = backup.read_backup(opened, get_recovery_key("housing"))
        names = [name for name, _ in backup._iter_members(opened, get_recovery_key("housing"))]
    keys = [path.read_text().strip() for path in (node / "keys").glob("*.key")]
    everything = b"".join(held.files.values()) + held.secret.hex().encode()
    assert [key for key in keys if key.encode() in everything] == [held.secret.hex()]
    assert not [name for name in names if name.endswith(".key") and name != "secret.key"]

    new = tmp_path / "new"
    shown = done("restore", file, new)
    assert "propose replace-node housing housing.enrolment.json --votes" in shown
    assert "revoked since are valid again" in shown
    before, after = load_identity(node / "keys"), load_identity(new / "keys")
    assert after.node_id != before.node_id and after.record_key != before.record_key
    assert f"{after.record_key.hex()[:16]} is new, so keep it" in shown
    assert Tokens(new / "tokens.json").all() == tokens
    assert (new / "residents.password").read_text() == "a password"
    restored = vault_of(new)
    assert restored.has_entry(entry(1)) and restored.get(entry(1)) is not None
    restored.close()
    assert not (node / "spool" / "backup").exists() or not [*(node / "spool" / "backup").iterdir()]


def test_a_guests_folder_is_restored_without_an_address_and_gets_a_key_that_can_count(
    node: Path, tmp_path: Path
) -> None:
    own, guest, file = tmp_path / "own", node / "hosted" / "transport", tmp_path / "guest.backup"
    named = ("--department", "transport", "--title", "Transport Bureau")
    done("enrol", own, "--join", node / "genesis.json", *named)
    done("host", own / "transport.enrolment.json", guest, "--config", node / "node.toml")
    done("backup", file, "--config", guest / "node.toml")
    shutil.rmtree(guest)
    shown = done("restore", file, guest)
    assert "propose" not in shown and "add-key record-key.json" in shown
    assert "record-key use --hosted-department transport" in shown
    with (node / "node.toml").open("a", encoding="utf-8") as config:
        config.write('[hosted_departments]\ntransport = "hosted/transport"\n')
    done("record-key", "new", "--hosted-department", "transport", "--config", node / "node.toml")
    assert (guest / "record-key.json").exists()


def test_a_restored_node_listens_on_the_port_that_it_enrols(node: Path, tmp_path: Path) -> None:
    done("restore", backed_up(node), tmp_path / "new", "--rpc-address", "127.0.0.1:7521")
    assert load_config(tmp_path / "new" / "node.toml").rpc.listen == "127.0.0.1:7521"


def test_a_file_that_does_not_open_says_why(node: Path, tmp_path: Path) -> None:
    file = backed_up(node)
    whole = file.read_bytes()
    payload = whole.index(b"\n--- ") + 60
    bad = tmp_path / "bad"

    def fault(content: bytes, typed: str = PAPER) -> str:
        bad.write_bytes(content)
        for command in (("backup", "--verify", bad), ("restore", bad, tmp_path / "new")):
            shown = refused(*command, typed=typed)
        assert not (tmp_path / "new").exists()
        return shown

    for size in (0, 10, payload - 20, payload + 100, len(whole) - 1, payload + 16 + 65_552):
        if size < len(whole):
            assert "the backup is truncated" in fault(whole[:size]), size
    for place in (0, 30, 60, 120, payload - 20, payload - 10, payload + 30, len(whole) - 1):
        flipped = bytearray(whole)
        flipped[place] ^= 1
        assert "damaged" in fault(bytes(flipped)), place
    assert "damaged" in fault(whole + b"more")
    assert "from a newer version: its format is" in fault(whole.replace(b"/v1", b"/v2", 1))
    other = RecoveryKey.generate()
    shown = fault(whole, other.format_for_paper())
    assert f"for another key: it is not encrypted for {other.recipient}" in shown
    assert "checksum" in fault(whole, PAPER[:-1] + ("P" if PAPER[-1] == "Q" else "Q"))
    assert "header is too long" in fault(MAGIC + b"v1\n-> " + b"a" * HEADER_BYTES_MAX)


def test_backups_are_interchangeable_with_the_age_program(node: Path, tmp_path: Path) -> None:
    needs_tool("age", "tar")
    identity = tmp_path / "key.txt"
    identity.write_text(PAPER.replace(" ", ""))
    archive = subprocess.check_output(["age", "-d", "-i", identity, backed_up(node)])
    names = subprocess.check_output(["tar", "tf", "-"], input=archive).decode().splitlines()
    assert {"backup.json", "secret.key", "files/node.toml", "vault/CURRENT"} <= set(names)

    file, recipient = tmp_path / "encrypted-by-age", get_recovery_key("housing").recipient
    subprocess.run(["age", "-r", recipient, "-o", file], input=archive, check=True)
    done("restore", file, tmp_path / "new")


def test_large_files_are_streamed_and_authenticated_to_the_end(tmp_path: Path) -> None:
    key, block = get_recovery_key("housing"), bytes(2**20)
    with (tmp_path / "large").open("w+b") as file:
        tracemalloc.start()
        try:
            with encrypt_stream(file, parse_recipient(key.recipient)) as stream:
                for _ in range(32):
                    stream.write(block)
            with decrypt_stream(file, key.identity) as stream:
                assert sum(map(len, iter(lambda: stream.read(len(block)), b""))) == 32 * len(block)
            assert tracemalloc.get_traced_memory()[1] < 8 * len(block)
        finally:
            tracemalloc.stop()
        file.truncate(file.seek(0, os.SEEK_END) - 65_552)  # exactly one chunk
        with pytest.raises(BackupTruncated), decrypt_stream(file, key.identity):
            pass
        file.seek(len(block))
        file.write(bytes(16))
        with pytest.raises(BackupDamaged), decrypt_stream(file, key.identity):
            pass


@pytest.mark.parametrize(("size", "capacity"), [(10, 0), (2**20, 100_000), (2**20 + 10, 2**20 + 9)])
def test_a_failed_write_is_reported_with_its_errno(size: int, capacity: int) -> None:
    """pyrage ignores an error in its final write, which would leave a truncated backup."""

    class FullDisk(BytesIO):
        def write(self, data: Any) -> int:
            if self.tell() + len(data) > capacity:
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
            return super().write(data)

    recipient = parse_recipient(get_recovery_key("housing").recipient)
    with pytest.raises(OSError) as raised, encrypt_stream(FullDisk(), recipient) as stream:
        stream.write(bytes(size))
    assert raised.value.errno == errno.ENOSPC


def sparse(name: str, size: int) -> tuple[tarfile.TarInfo, bytes]:
    """Return a member of 512 bytes that unpacks to `size` zeros."""
    member = tarfile.TarInfo(name)
    member.pax_headers = {
        "GNU.sparse.major": "1",
        "GNU.sparse.minor": "0",
        "GNU.sparse.name": name,
        "GNU.sparse.realsize": str(size),
    }
    return member, f"1\n{size}\n0\n".encode().ljust(512, b"\0")


def long_named(name: str) -> tuple[tarfile.TarInfo, bytes]:
    """Return a member whose header would fill the memory of a reader that takes it whole."""
    member = tarfile.TarInfo(name)
    member.pax_headers = {"comment": "a" * 1_000_000}
    return member, b""


def linked(name: str) -> tuple[tarfile.TarInfo, bytes]:
    member = tarfile.TarInfo(name)
    member.type, member.linkname = tarfile.SYMTYPE, "/etc/passwd"
    return member, b""


@pytest.mark.parametrize(
    ("member", "content"),
    [
        (tarfile.TarInfo("files/keys/record.next.key"), b"00" * 32),
        (tarfile.TarInfo("files/sub/../keys/record.next.key"), b"00" * 32),
        (tarfile.TarInfo("elsewhere/file"), b""),
        (tarfile.TarInfo("files/.."), b""),
        (tarfile.TarInfo("files//etc/file"), b""),
        (tarfile.TarInfo("vault/../../file.log"), b""),
        (tarfile.TarInfo("files/large"), bytes(backup.FILES_BYTES_MAX + 2**20)),
        sparse("files/large", 1024),
        long_named("files/a"),
        sparse("vault/000005.ldb", 1024),
        linked("files/link"),
    ],
    ids=lambda each: each.name if isinstance(each, tarfile.TarInfo) else "",
)
def test_a_forged_backup_is_refused(
    node: Path, tmp_path: Path, member: tarfile.TarInfo, content: bytes
) -> None:
    """A forger needs only the recipient, which is a public key."""
    file = forged(node, {}, (member, content))
    assert "the backup is damaged" in refused("restore", file, tmp_path / "new")
    assert not (tmp_path / "new").exists()


def forged(node: Path, changed: dict[str, bytes], *more: tuple[tarfile.TarInfo, bytes]) -> Path:
    """Return a backup with other contents of some parts, and with more members."""
    key, file = get_recovery_key("housing"), node.parent / "forged"
    with (
        backed_up(node).open("rb") as genuine,
        file.open("wb") as target,
        encrypt_stream(target, parse_recipient(key.recipient)) as stream,
        tarfile.open(fileobj=stream, mode="w|") as archive,
    ):
        parts = [
            (tarfile.TarInfo(name), changed.get(name, part.read()))
            for name, part in backup._iter_members(genuine, key)
        ]
        for member, content in [*parts, *more]:
            member.size = len(content)
            archive.addfile(member, BytesIO(content))
    return file


@pytest.mark.parametrize(
    ("part", "content"),
    [
        ("backup.json", b"[" * 100_000),
        ("backup.json", b'{"version": 1, "more": ' + b"[" * 100_000),
        ("backup.json", b'{"version": 1e999}'),
        ("secret.key", b"00"),
        ("files/node.toml", b"a = " + b"[" * 100_000),
        ("files/genesis.json", b"{}"),
    ],
    ids=lambda each: each[:20],
)
def test_a_backup_with_a_forged_part_is_refused_and_leaves_nothing(
    node: Path, tmp_path: Path, part: str, content: bytes
) -> None:
    refused("restore", forged(node, {part: content}), tmp_path / "new")
    assert not (tmp_path / "new").exists()


def test_a_configuration_that_names_a_file_among_the_keys_gets_no_backup(node: Path) -> None:
    config = node / "node.toml"
    config.write_text(config.read_text().replace("residents.password", "keys/record.key"))
    shown = refused("backup", node.parent / "housing.backup", "--config", config)
    assert "Move that file to another directory" in shown


def test_a_backup_of_the_first_version_opens(project: Path, tmp_path: Path) -> None:
    with (project / "tests" / "vectors" / "housing.backup").open("rb") as file:
        key = RecoveryKey.parse((project / "tests" / "vectors" / "housing.identity").read_text())
        held = backup.read_backup(file, key)
        spool = tmp_path / "spool"
        backup._extract_vault(file, key, spool)
    assert (held.department, held.config) == ("housing", "node.toml")
    vault = Vault(spool / "vault", identity_for_vault(held.secret))
    name = b"x" + bytes(32)
    assert b"A-17" in vault._decrypt(name, vault._store.get(name) or b"")
    vault.close()


def test_a_backup_of_a_newer_version_is_refused(
    node: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as later:
        later.setattr(backup, "VERSION", 2)
        file = backed_up(node)
    assert "its format version is 2; this release supports 1" in refused("backup", "--verify", file)


def test_nothing_is_overwritten_and_nothing_is_written_elsewhere(
    node: Path, tmp_path: Path
) -> None:
    file = backed_up(node)
    before = {path: path.stat().st_mtime_ns for path in node.rglob("*")}
    assert "already exists" in refused("restore", file, node)
    assert {path: path.stat().st_mtime_ns for path in node.rglob("*")} == before
    elsewhere = tmp_path / "elsewhere" / "tls.pem"
    elsewhere.parent.mkdir()
    elsewhere.write_text("a certificate")
    config = node / "node.toml"
    tls = f'[http]\ntls_certificate = "{elsewhere}"\ntls_key = "{elsewhere}"\n'
    config.write_text(config.read_text().replace("[http]\n", tls))
    file = backed_up(node)
    elsewhere.unlink()
    assert "--outside" in refused("restore", file, tmp_path / "new")
    assert not elsewhere.exists()
    done("restore", file, tmp_path / "new", "--outside")
    assert elsewhere.read_text() == "a certificate"


def test_a_lost_vault_comes_back_to_a_node_that_kept_its_keys(node: Path, tmp_path: Path) -> None:
    file = backed_up(node)
    config = ("--config", node / "node.toml")
    assert "already exists" in refused("restore-vault", file, *config)
    (node / "spool" / "vault").rename(tmp_path / "lost")
    done("restore-vault", file, *config)
    vault = vault_of(node)
    assert vault.get(entry(1)) is not None
    vault.close()
    (node / "keys" / "secret.key").unlink()
    done("restore-vault", file, *config)
    vault = vault_of(node)
    assert vault.get(entry(1)) is not None
    vault.close()
    other = bootstrap_single_node(tmp_path / "other") / "node.toml"
    assert "cannot be decrypted with" in refused("restore-vault", file, "--config", other)
    other.write_text(other.read_text().replace('department = "housing"', 'department = "health"'))
    (other.parent / "keys" / "secret.key").unlink()
    assert "belongs to housing, not to health" in refused("restore-vault", file, "--config", other)


def test_a_secret_that_was_replaced_too_early_comes_back(node: Path) -> None:
    file, config = backed_up(node), ("--config", node / "node.toml")
    keep(vault_of(node), 2)  # after the backup
    shutil.rmtree(node / "keys")
    assert "`concordat-node restore-vault FILE`" in refused("key", *config)
    done("replace-identity", "--force", *config)
    vault, secret = node / "spool" / "vault", node / "keys" / "secret.key"
    shown = refused("restore-vault", file, *config)
    assert f"`vault.before-…` back to {vault}" in shown
    secret.unlink()
    [before] = vault.parent.glob("vault.before-*")
    before.rename(vault)
    done("restore-vault", file, *config)
    opened = vault_of(node)
    assert opened.get(entry(1)) is not None and opened.get(entry(2)) is not None
    opened.close()


def test_a_running_nodes_vault_is_not_restored(node: Path) -> None:
    file = backed_up(node)
    shutil.rmtree(node / "spool" / "vault")
    store = LevelStore(node / "data")
    assert "stop it first" in refused("restore-vault", file, "--config", node / "node.toml")
    store.close()
    done("restore-vault", file, "--config", node / "node.toml")


def test_a_full_disk_leaves_the_older_backup(node: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    file = backed_up(node)
    before = file.read_bytes()

    def full(*_: object) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    with monkeypatch.context() as patched:
        patched.setattr(os, "fsync", full)
        shown = refused("backup", file, "--config", node / "node.toml")
    assert "Free disk space" in shown
    assert file.read_bytes() == before
    assert [path.name for path in file.parent.iterdir() if "backup" in path.name] == [file.name]


def test_what_root_backs_up_and_restores_stays_the_nodes(node: Path, tmp_path: Path) -> None:
    """The copy of the vault links the tables of the running node, which must keep their owner."""
    needs_root()
    for _ in range(2):  # each start writes the log into a table
        keep(vault_of(node), 2)
    assert [*(node / "spool" / "vault").glob("*.ldb")]
    new = tmp_path / "new"
    new.mkdir()
    for path in (new, node, *node.rglob("*")):
        os.chown(path, 12345, 12345)
    done("restore", backed_up(node), new)
    for folder in (node, new):
        assert {path.stat().st_uid for path in (folder, *folder.rglob("*"))} == {12345}


def test_a_backup_replaces_nothing_but_a_backup(node: Path) -> None:
    config = node / "node.toml"
    before = config.read_bytes()
    assert "is not a backup" in refused("backup", config, "--config", config)
    assert config.read_bytes() == before
    backed_up(node)
    backed_up(node)


def test_one_backup_is_made_at_a_time(node: Path) -> None:
    with backup._locked_staging_directory(node / "spool"):
        shown = refused("backup", node.parent / "second", "--config", node / "node.toml")
    assert "another backup" in shown
    backed_up(node)


def test_a_password_that_changes_meanwhile_is_in_the_backup_as_a_whole(
    node: Path, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """The first copy of the files is from before the change, so they are read again."""
    copy = backup._snapshot_vault
    changes = ["a new pass", "a new password"]

    def changing(vault: Path, folder: Path, identity: Identity) -> Any:
        if changes:
            (node / "residents.password").write_text(changes.pop(0))
        return copy(vault, folder, identity)

    monkeypatch.setattr(backup, "_snapshot_vault", changing)
    done("restore", backed_up(node), tmp_path / "new")
    assert (tmp_path / "new" / "residents.password").read_text() == "a new password"


@pytest.mark.slow
def test_a_backup_during_writes_is_of_one_moment(node: Path, tmp_path: Path) -> None:
    """Large entries replace each other, so that LevelDB changes its logs and tables all the time.

    The entries of one moment are the newest `count` of all that were written.
    """
    vault = vault_of(node)
    count, written, stop = 20, [0], threading.Event()

    def write() -> None:
        while not stop.is_set() or written[0] < count:
            put(vault, written[0] % count, 400_000, turn=written[0])
            written[0] += 1

    writer = threading.Thread(target=write)
    writer.start()
    try:
        wait_for(lambda: written[0] > count, "all entries to be there")
        for turn in range(5):
            least = written[0]
            file = backed_up(node)
            most = written[0]
            done("restore", file, tmp_path / f"{turn}")
            restored = vault_of(tmp_path / f"{turn}")
            turns = turns_of(restored)
            restored.close()
            assert turns == list(range(turns[-1] + 1 - count, turns[-1] + 1))
            assert least <= turns[-1] + 1 <= most + 1
    finally:
        stop.set()
        writer.join()
        vault.close()
    own = vault_of(node)  # the copies have not changed it
    assert turns_of(own)[-1] == written[0] - 1
    own.close()


def test_a_restored_node_voids_no_exchange_of_the_old_one(node: Path, tmp_path: Path) -> None:
    vault = vault_of(node)
    vault._store.write({b"u" + entry(1): bytes(40), b"e" + entry(2): bytes(40)})
    assert vault.unfinished()
    vault.close()
    done("restore", backed_up(node), tmp_path / "new")
    restored = vault_of(tmp_path / "new")
    assert not restored.unfinished() and not restored.pending_revocations()
    restored.close()


def test_a_node_without_a_recipient_says_which_setting_is_missing(node: Path) -> None:
    config = node / "node.toml"
    recipient = load_config(config).node.backup_recipient
    config.write_text(config.read_text().replace(recipient, ""))
    assert "node.backup_recipient" in refused("backup", node.parent / "x", "--config", config)


def test_folders_that_root_makes_are_the_nodes(node: Path, tmp_path: Path) -> None:
    """Root hosts a department and makes a backup before the node's first start."""
    needs_root()
    shutil.rmtree(node / "spool")
    give(node)
    config = ("--config", node / "node.toml")
    named = ("--department", "transport", "--title", "Transport Bureau")
    done("enrol", tmp_path / "own", "--join", node / "genesis.json", *named)
    enrolment = tmp_path / "own" / "transport.enrolment.json"
    done("host", enrolment, node / "hosted" / "transport", *config)
    done("backup", tmp_path / "housing.backup", *config)
    assert (node / "spool" / "backup").is_dir()
    assert owners(node) == {12345}


def test_files_that_root_restores_outside_the_nodes_folder_are_the_nodes(
    node: Path, tmp_path: Path
) -> None:
    needs_root()
    etc, spool = tmp_path / "etc", tmp_path / "disk" / "spool"
    (etc / "concordat").mkdir(parents=True)
    (node / "residents.password").rename(etc / "concordat" / "password")
    spool.parent.mkdir()
    (node / "spool").rename(spool)
    text = (node / "node.toml").read_text()
    text = text.replace('"residents.password"', f'"{etc}/concordat/password"')
    (node / "node.toml").write_text(text.replace("[node]\n", f'[node]\nspool = "{spool}"\n'))
    file, new = backed_up(node), tmp_path / "new"
    new.mkdir()
    give(new)
    shutil.rmtree(etc / "concordat")
    shutil.rmtree(spool.parent)
    done("restore", file, new, "--outside")
    for folder in (new, etc / "concordat", spool.parent):
        assert owners(folder) == {12345}
    assert etc.stat().st_uid == 0

    shutil.rmtree(spool / "vault")
    os.chown(spool, 0, 0)
    (new / "keys" / "secret.key").unlink()
    done("restore-vault", file, "--config", new / "node.toml")
    assert owners(spool / "vault") == owners(new) == {12345}


def give(folder: Path) -> None:
    """Give a folder and all that is in it to the node's user."""
    for path in (folder, *folder.rglob("*")):
        os.chown(path, 12345, 12345)


def owners(folder: Path) -> set[int]:
    return {path.stat().st_uid for path in (folder, *folder.rglob("*"))}


KILLED = """
import os, signal, sys
from pathlib import Path
from node.admin import backup
backup._write_archive = lambda *_: os.kill(os.getpid(), signal.SIGKILL)
backup.create_backup(*map(Path, sys.argv[1:]))
"""


def test_the_next_backup_removes_what_a_killed_one_left(node: Path) -> None:
    """The copy of the vault links its tables, which would keep their disk space."""
    file = node.parent / "housing.backup"
    killed = subprocess.run([sys.executable, "-c", KILLED, node / "node.toml", file], check=False)
    assert killed.returncode == -signal.SIGKILL
    assert [*(node / "spool" / "backup").iterdir()]
    assert len([*file.parent.glob(f".{file.name}.*")]) == 1
    backed_up(node)
    assert not [*(node / "spool" / "backup").iterdir()]
    assert not [*file.parent.glob(f".{file.name}.*")]
