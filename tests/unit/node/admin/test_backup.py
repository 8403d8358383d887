"""`concordat-node backup`, `restore` and `restore-vault`."""

import errno
import hmac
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

import pyrage
import pytest
from click.testing import CliRunner, Result
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305
from support.forensics import list_exchanges
from support.in_process_cluster import bootstrap_single_node, get_recovery_key
from support.requirements import needs_tool
from support.write_load import wait_for

from node.admin import backup
from node.admin.age import HEADER_BYTES_MAX, MAGIC, decrypt_stream, encrypt_stream
from node.admin.backup_key import AuthenticatedFile, BackupKey, seal_stream
from node.admin.commands import main
from node.admin.recovery_key import RecoveryKey
from node.config import load_config
from node.errors import BackupDamaged, BackupTruncated
from node.gateway.exchange.vault import Vault
from node.gateway.exchange.vault.entries import ProviderEntry
from node.replication.credentials.backup_key import MAC_BYTES
from node.replication.credentials.identity import Identity, identity_for_vault, load_identity
from node.replication.storage.leveldb import LedgerStore
from node.web.tokens import TokenStore

RECOVERY_KEY_TEXT = get_recovery_key("housing").format_for_paper()
HOUR_MS = 3_600_000


@pytest.fixture
def node_dir(tmp_path: Path) -> Path:
    """The directory of a node with a source password, a token and one vault entry."""
    folder = bootstrap_single_node(tmp_path / "city")
    (folder / "residents.password").write_text("a password")
    (folder / "residents.password").chmod(0o600)
    with (folder / "node.toml").open("a") as file:
        file.write('\n[sources.residents]\nkind = "sql"\ndataset = "residents"\ntable = "r"\n')
        file.write('url = "sqlite:///r.db"\npassword_file = "residents.password"\n')
    put_and_close(open_node_vault(folder), 1)
    return folder


def open_node_vault(folder: Path) -> Vault:
    (folder / "spool").mkdir(exist_ok=True)
    return Vault(folder / "spool" / "vault", load_identity(folder / "keys"))


def entry(number: int) -> bytes:
    return number.to_bytes(32, "big")


def put_entry(vault: Vault, number: int, size: int = 10, *, sequence: int = 0) -> None:
    """Write an entry as `EntryStore.put` does, without an event loop."""
    query = secrets.token_bytes(size)
    content = ProviderEntry(bytes(32), bytes(32), bytes(32), query, (), (), bytes(32), sequence)
    vault._storage.scoped.write(vault.entries.prepare(entry(number), content, 1))


def sequence_numbers(vault: Vault) -> list[int]:
    """Return the sorted sequence numbers of the vault's entries."""
    entries = [entry for _, entry in list_exchanges(vault)]
    return sorted(each.subjects_epoch for each in entries if isinstance(each, ProviderEntry))


def put_and_close(vault: Vault, *numbers: int) -> None:
    for number in numbers:
        put_entry(vault, number)
    vault.close()


def run(*arguments: object, stdin: str = RECOVERY_KEY_TEXT) -> Result:
    return CliRunner().invoke(main, [str(each) for each in arguments], input=stdin)


def run_ok(*arguments: object, stdin: str = RECOVERY_KEY_TEXT) -> str:
    result = run(*arguments, stdin=stdin)
    assert result.exit_code == 0, result.output
    return result.output


def run_failing(*arguments: object, stdin: str = RECOVERY_KEY_TEXT) -> str:
    result = run(*arguments, stdin=stdin)
    assert result.exit_code == 1 and "what to do" in result.output, result.output
    return result.output


def make_backup(node_dir: Path) -> Path:
    file = node_dir.parent / "housing.backup"
    run_ok("backup", file, "--config", node_dir / "node.toml")
    return file


def test_backup_contains_everything_except_signing_keys(node_dir: Path, tmp_path: Path) -> None:
    tokens = TokenStore(node_dir / "tokens.json").all()
    file = make_backup(node_dir)
    assert file.stat().st_mode & 0o777 == 0o600
    assert b"a password" not in file.read_bytes()
    shown = run_ok("backup", "--verify", file)
    assert "the backup is authentic and readable" in shown
    assert "housing's node" in shown and "residents.password" in shown
    with file.open("rb") as opened:
        contents = backup.read_backup(opened, get_recovery_key("housing"))
        members = backup._iter_members(AuthenticatedFile(opened, get_recovery_key("housing")))
        names = [name for name, _ in members]
    keys = [path.read_text().split()[-1] for path in (node_dir / "keys").glob("*.key")]
    everything = b"".join(contents.files.values()) + contents.secret.hex().encode()
    assert [key for key in keys if key.encode() in everything] == [contents.secret.hex()]
    key_files = [name for name in names if name.endswith(".key")]
    assert key_files == ["secret.key"]
    assert sum(name.startswith("vault/keyring/") for name in names) == 1

    new = tmp_path / "new"
    shown = run_ok("restore", file, new)
    assert "propose replace-node housing housing.enrolment.json --votes" in shown
    assert "those added since are gone" in shown
    assert f"as of {contents.created_at}\nlost:" in shown and "recover-ledger" not in shown
    before, after = load_identity(node_dir / "keys"), load_identity(new / "keys")
    assert after.node_id != before.node_id and after.record_key != before.record_key
    assert f"Keep {after.record_key.hex()[:16]}, which is the new one" in shown
    assert TokenStore(new / "tokens.json").all() == tokens
    run_ok("backup", "--verify", make_backup(new))
    assert (new / "residents.password").read_text() == "a password"
    restored = open_node_vault(new)
    assert restored.entries.is_known(entry(1)) and restored.entries.get(entry(1)) is not None
    restored.close()
    assert not (node_dir / "spool" / "backup").exists() or not [
        *(node_dir / "spool" / "backup").iterdir()
    ]


def test_hosted_department_is_restored_without_address_and_gets_new_record_key(
    node_dir: Path, tmp_path: Path
) -> None:
    own, hosted_dir, file = (
        tmp_path / "own",
        node_dir / "hosted" / "transport",
        tmp_path / "guest.backup",
    )
    named = ("--department", "transport", "--title", "Transport Bureau")
    run_ok("enrol", own, "--join", node_dir / "genesis.json", *named)
    run_ok("host", own / "transport.enrolment.json", hosted_dir, "--config", node_dir / "node.toml")
    run_ok("backup", file, "--config", hosted_dir / "node.toml")
    shutil.rmtree(hosted_dir)
    shown = run_ok("restore", file, hosted_dir)
    assert not (hosted_dir / "keys" / "backup.key").exists(), "the host's key stays with the host"
    run_ok("backup", file, "--config", hosted_dir / "node.toml")
    assert "transport's node" in run_ok("backup", "--verify", file)
    assert "propose" not in shown and "add-key record-key.json" in shown
    assert "record-key use --hosted-department transport" in shown
    with (node_dir / "node.toml").open("a", encoding="utf-8") as config:
        config.write('[hosted_departments]\ntransport = "hosted/transport"\n')
    run_ok(
        "record-key", "new", "--hosted-department", "transport", "--config", node_dir / "node.toml"
    )
    assert (hosted_dir / "record-key.json").exists()


def test_restored_node_listens_on_enrolled_port(node_dir: Path, tmp_path: Path) -> None:
    run_ok("restore", make_backup(node_dir), tmp_path / "new", "--rpc-address", "127.0.0.1:7521")
    assert load_config(tmp_path / "new" / "node.toml").rpc.listen == "127.0.0.1:7521"


def test_unreadable_backup_is_rejected_with_reason(node_dir: Path, tmp_path: Path) -> None:
    file = make_backup(node_dir)
    whole = file.read_bytes()
    payload = whole.index(b"\n--- ") + 60
    bad = tmp_path / "bad"

    def error_for(content: bytes, stdin: str = RECOVERY_KEY_TEXT) -> str:
        bad.write_bytes(content)
        for command in (("backup", "--verify", bad), ("restore", bad, tmp_path / "new")):
            shown = run_failing(*command, stdin=stdin)
        assert not (tmp_path / "new").exists()
        return shown

    for size in (0, 10, payload - 20, payload + 100, len(whole) - 1, payload + 16 + 65_552):
        if size < len(whole):
            assert "the backup is truncated" in error_for(whole[:size]), size
    for offset in (0, 30, 60, 120, payload - 20, payload - 10, payload + 30, len(whole) - 1):
        flipped = bytearray(whole)
        flipped[offset] ^= 1
        assert "damaged" in error_for(bytes(flipped)), offset
    assert "damaged" in error_for(whole + b"more")
    assert "from a newer version: its format is" in error_for(whole.replace(b"/v1", b"/v2", 1))
    other = RecoveryKey.generate()
    shown = error_for(whole, other.format_for_paper())
    assert f"for another key: it is not encrypted for {other.recipient}" in shown
    assert "checksum" in error_for(
        whole, RECOVERY_KEY_TEXT[:-1] + ("P" if RECOVERY_KEY_TEXT[-1] == "Q" else "Q")
    )
    assert "header is too long" in error_for(MAGIC + b"v1\n-> " + b"a" * HEADER_BYTES_MAX)


def test_forged_backup_is_rejected_before_it_is_parsed(
    node_dir: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The forger knows the recipient, and even the plaintext of two backups, but no secret key."""
    key = get_recovery_key("housing")
    old = pyrage.decrypt(make_backup(node_dir).read_bytes(), [key.identity])
    (node_dir / "residents.password").write_text("b password")
    new = pyrage.decrypt(make_backup(node_dir).read_bytes(), [key.identity])
    other_key = BackupKey.derive(RecoveryKey.generate()).mac_key
    forgeries = {
        "no MAC": new[:-MAC_BYTES],
        "another key": new[:-MAC_BYTES] + hmac.digest(other_key, new[:-MAC_BYTES], "sha256"),
        "changed": new.replace(b"b password", b"c password"),
        "truncated": new[:1024] + new[-MAC_BYTES:],
        "extended": new + bytes(512),
        "spliced": old[:1024] + new[1024:],
        "empty": b"",
    }
    shutil.rmtree(node_dir / "spool" / "vault")
    monkeypatch.delattr(tarfile, "open")
    file = tmp_path / "forged"
    file.touch()
    before = set(tmp_path.rglob("*"))
    for name, plaintext in forgeries.items():
        file.write_bytes(pyrage.encrypt(plaintext, [key.identity.to_public()]))
        for command in (
            ("backup", "--verify", file),
            ("restore", file, tmp_path / "new"),
            ("restore-vault", file, "--config", node_dir / "node.toml"),
        ):
            assert "the backup is not authentic" in run_failing(*command), name
    assert set(tmp_path.rglob("*")) == before


def test_backup_replaced_during_restore_is_rejected(
    node_dir: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file, key = make_backup(node_dir), get_recovery_key("housing")
    plaintext = pyrage.decrypt(file.read_bytes(), [key.identity])
    forged = plaintext.replace(b"a password", b"b password")
    extract = backup._extract_vault

    def replace_and_extract(authenticated: AuthenticatedFile, spool: Path) -> None:
        file.write_bytes(pyrage.encrypt(forged, [key.identity.to_public()]))
        extract(authenticated, spool)

    monkeypatch.setattr(backup, "_extract_vault", replace_and_extract)
    assert "changed while it was being read" in run_failing("restore", file, tmp_path / "new")
    assert not (tmp_path / "new").exists()


def test_backup_format_is_compatible_with_age_cli(node_dir: Path, tmp_path: Path) -> None:
    needs_tool("age", "tar")
    identity = tmp_path / "key.txt"
    identity.write_text(RECOVERY_KEY_TEXT.replace(" ", ""))
    archive = subprocess.check_output(["age", "-d", "-i", identity, make_backup(node_dir)])
    names = subprocess.check_output(["tar", "tf", "-"], input=archive).decode().splitlines()
    assert {"backup.json", "secret.key", "files/node.toml", "vault/CURRENT"} <= set(names)

    file, recipient = tmp_path / "encrypted-by-age", get_recovery_key("housing").recipient
    subprocess.run(["age", "-r", recipient, "-o", file], input=archive, check=True)
    run_ok("restore", file, tmp_path / "new")


def test_large_files_are_streamed_and_authenticated_to_the_end(tmp_path: Path) -> None:
    key, block = get_recovery_key("housing"), bytes(2**20)
    with (tmp_path / "large").open("w+b") as file:
        tracemalloc.start()
        try:
            with encrypt_stream(file, key.identity.to_public()) as stream:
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
def test_failed_write_is_reported_with_errno(size: int, capacity: int) -> None:
    """pyrage ignores an error in its final write, which would leave a truncated backup."""

    class FullDisk(BytesIO):
        def write(self, data: Any) -> int:
            if self.tell() + len(data) > capacity:
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
            return super().write(data)

    recipient = get_recovery_key("housing").identity.to_public()
    with pytest.raises(OSError) as raised, encrypt_stream(FullDisk(), recipient) as stream:
        stream.write(bytes(size))
    assert raised.value.errno == errno.ENOSPC


def sparse_member(name: str, size: int) -> tuple[tarfile.TarInfo, bytes]:
    """Return a 512-byte tar member that expands to `size` zero bytes."""
    member = tarfile.TarInfo(name)
    member.pax_headers = {
        "GNU.sparse.major": "1",
        "GNU.sparse.minor": "0",
        "GNU.sparse.name": name,
        "GNU.sparse.realsize": str(size),
    }
    return member, f"1\n{size}\n0\n".encode().ljust(512, b"\0")


def oversized_header_member(name: str) -> tuple[tarfile.TarInfo, bytes]:
    """Return a tar member with an oversized header that could exhaust a reader's memory."""
    member = tarfile.TarInfo(name)
    member.pax_headers = {"comment": "a" * 1_000_000}
    return member, b""


def symlink_member(name: str) -> tuple[tarfile.TarInfo, bytes]:
    member = tarfile.TarInfo(name)
    member.type, member.linkname = tarfile.SYMTYPE, "/etc/passwd"
    return member, b""


@pytest.mark.slow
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
        sparse_member("files/large", 1024),
        oversized_header_member("files/a"),
        sparse_member("vault/000005.ldb", 1024),
        symlink_member("files/link"),
    ],
    ids=lambda each: each.name if isinstance(each, tarfile.TarInfo) else "",
)
def test_backup_with_malicious_tar_member_is_rejected(
    node_dir: Path, tmp_path: Path, member: tarfile.TarInfo, content: bytes
) -> None:
    """An intruder who has stolen the node's backup key can create an authentic backup."""
    file = forge_backup(node_dir, {}, (member, content))
    assert "the backup is damaged" in run_failing("restore", file, tmp_path / "new")
    assert not (tmp_path / "new").exists()


def forge_backup(
    node_dir: Path, changed: dict[str, bytes], *more: tuple[tarfile.TarInfo, bytes]
) -> Path:
    """Return a backup with the `changed` members replaced and `more` members appended."""
    key, file = get_recovery_key("housing"), node_dir.parent / "forged"
    with (
        make_backup(node_dir).open("rb") as genuine,
        file.open("wb") as target,
        seal_stream(target, BackupKey.derive(key)) as stream,
        tarfile.open(fileobj=stream, mode="w|") as archive,
    ):
        parts = [
            (tarfile.TarInfo(name), changed.get(name, part.read()))
            for name, part in backup._iter_members(AuthenticatedFile(genuine, key))
        ]
        for member, content in [*parts, *more]:
            member.size = len(content)
            archive.addfile(member, BytesIO(content))
    return file


@pytest.mark.parametrize(
    ("part", "content"),
    [
        ("backup.json", b"[" * 100_000),
        ("backup.json", b'{"version": 5, "more": ' + b"[" * 100_000),
        ("backup.json", b'{"version": 1e999}'),
        ("secret.key", b"00"),
        ("files/node.toml", b"a = " + b"[" * 100_000),
        ("files/genesis.json", b"{}"),
    ],
    ids=lambda each: each[:20],
)
def test_backup_with_forged_member_is_rejected_and_leaves_no_files(
    node_dir: Path, tmp_path: Path, part: str, content: bytes
) -> None:
    run_failing("restore", forge_backup(node_dir, {part: content}), tmp_path / "new")
    assert not (tmp_path / "new").exists()


def test_backup_fails_if_config_references_file_in_key_directory(node_dir: Path) -> None:
    config = node_dir / "node.toml"
    config.write_text(config.read_text().replace("residents.password", "keys/record.key"))
    shown = run_failing("backup", node_dir.parent / "housing.backup", "--config", config)
    assert "Move that file to another directory" in shown


def test_example_backup_is_readable(project: Path, tmp_path: Path) -> None:
    with (project / "tests/conformance/vectors" / "housing.backup").open("rb") as file:
        key = RecoveryKey.parse(
            (project / "tests/conformance/vectors" / "housing.identity").read_text()
        )
        contents = backup.read_backup(file, key)
        spool = tmp_path / "spool"
        backup._extract_vault(AuthenticatedFile(file, key), spool)
    assert (contents.department, contents.config) == ("housing", "node.toml")
    vault = Vault(spool / "vault", identity_for_vault(contents.secret))
    name = b"x" + bytes(32)
    stored = vault._storage.store.get(name) or b""
    cipher = ChaCha20Poly1305(identity_for_vault(contents.secret).derive("vault"))
    assert b"A-17" in cipher.decrypt(stored[:12], stored[12:], name)
    vault.close()


def test_backup_from_newer_version_is_rejected(
    node_dir: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as later:
        later.setattr(backup, "VERSION", 6)
        file = make_backup(node_dir)
    assert "newer version of Concordat: its format is 6" in run_failing("backup", "--verify", file)


def test_restore_never_overwrites_and_needs_flag_to_write_outside_target(
    node_dir: Path, tmp_path: Path
) -> None:
    file = make_backup(node_dir)
    before = {path: path.stat().st_mtime_ns for path in node_dir.rglob("*")}
    assert "already exists" in run_failing("restore", file, node_dir)
    assert {path: path.stat().st_mtime_ns for path in node_dir.rglob("*")} == before
    elsewhere = tmp_path / "elsewhere" / "tls.pem"
    elsewhere.parent.mkdir()
    elsewhere.write_text("a certificate")
    config = node_dir / "node.toml"
    tls = f'[http]\ntls_certificate = "{elsewhere}"\ntls_key = "{elsewhere}"\n'
    config.write_text(config.read_text().replace("[http]\n", tls))
    file = make_backup(node_dir)
    elsewhere.unlink()
    assert "--outside" in run_failing("restore", file, tmp_path / "new")
    assert not elsewhere.exists()
    run_ok("restore", file, tmp_path / "new", "--outside")
    assert elsewhere.read_text() == "a certificate"


def test_secrets_that_the_platform_provides_are_left_to_it(node_dir: Path, tmp_path: Path) -> None:
    mounted = (node_dir / "residents.password").rename(tmp_path / "mounted")
    config = node_dir / "node.toml"
    text = config.read_text().replace("residents.password", str(mounted))
    config.write_text(text + '[console]\nclient_secret_file = "env:CLIENT_SECRET"\n')
    file = make_backup(node_dir)
    mounted.write_text("rotated since")
    run_ok("restore", file, tmp_path / "other", "--outside")
    run_ok("restore", file, tmp_path / "new")
    assert mounted.read_text() == "rotated since"


def test_restore_vault_recovers_lost_vault_with_existing_keys(
    node_dir: Path, tmp_path: Path
) -> None:
    file = make_backup(node_dir)
    config = ("--config", node_dir / "node.toml")
    assert "already exists" in run_failing("restore-vault", file, *config)
    (node_dir / "spool" / "vault").rename(tmp_path / "lost")
    assert "lost:" in run_ok("restore-vault", file, *config)
    vault = open_node_vault(node_dir)
    assert vault.entries.get(entry(1)) is not None
    vault.close()
    (node_dir / "keys" / "secret.key").unlink()
    assert "lost:" not in run_ok("restore-vault", file, *config)
    vault = open_node_vault(node_dir)
    assert vault.entries.get(entry(1)) is not None
    vault.close()
    other = bootstrap_single_node(tmp_path / "other") / "node.toml"
    assert "cannot be decrypted with" in run_failing("restore-vault", file, "--config", other)
    other.write_text(other.read_text().replace('department = "housing"', 'department = "health"'))
    (other.parent / "keys" / "secret.key").unlink()
    assert "belongs to housing, not to health" in run_failing(
        "restore-vault", file, "--config", other
    )


def test_restore_vault_recovers_secret_after_premature_identity_replacement(node_dir: Path) -> None:
    file, config = make_backup(node_dir), ("--config", node_dir / "node.toml")
    put_and_close(open_node_vault(node_dir), 2)  # after the backup
    shutil.rmtree(node_dir / "keys")
    assert "`concordat-node restore-vault FILE`" in run_failing("public-keys", *config)
    assert "`concordat-node backup-key`" in run_ok("replace-identity", "--force", *config)
    vault, secret = node_dir / "spool" / "vault", node_dir / "keys" / "secret.key"
    shown = run_failing("restore-vault", file, *config)
    assert f"`vault.before-…` back to {vault}" in shown
    secret.unlink()
    [before] = vault.parent.glob("vault.before-*")
    before.rename(vault)
    run_ok("restore-vault", file, *config)
    run_ok("backup", "--verify", make_backup(node_dir))
    opened = open_node_vault(node_dir)
    assert opened.entries.get(entry(1)) is not None and opened.entries.get(entry(2)) is not None
    opened.close()


def test_restore_vault_fails_while_node_is_running(node_dir: Path) -> None:
    file = make_backup(node_dir)
    shutil.rmtree(node_dir / "spool" / "vault")
    store = LedgerStore(node_dir / "data")
    assert "stop it first" in run_failing("restore-vault", file, "--config", node_dir / "node.toml")
    store.close()
    run_ok("restore-vault", file, "--config", node_dir / "node.toml")


def test_full_disk_preserves_previous_backup(
    node_dir: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = make_backup(node_dir)
    before = file.read_bytes()

    def full(*_: object) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    with monkeypatch.context() as patched:
        patched.setattr(os, "fsync", full)
        shown = run_failing("backup", file, "--config", node_dir / "node.toml")
    assert "Free disk space" in shown
    assert file.read_bytes() == before
    assert [path.name for path in file.parent.iterdir() if "backup" in path.name] == [file.name]


def test_backup_overwrites_only_other_backups(node_dir: Path) -> None:
    config = node_dir / "node.toml"
    before = config.read_bytes()
    assert "is not a backup" in run_failing("backup", config, "--config", config)
    assert config.read_bytes() == before
    make_backup(node_dir)
    make_backup(node_dir)


def test_concurrent_backup_is_rejected(node_dir: Path) -> None:
    with backup.locked_staging_directory(node_dir / "spool" / "backup"):
        shown = run_failing(
            "backup", node_dir.parent / "second", "--config", node_dir / "node.toml"
        )
    assert "another backup" in shown
    make_backup(node_dir)


def test_password_changed_during_backup_is_stored_consistently(
    node_dir: Path, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """The first copy of the files predates the change, so they are read again."""
    copy = backup._snapshot_vault
    changes = ["a new pass", "a new password"]

    def changing(vault: Path, folder: Path, identity: Identity, now_ms: int) -> Any:
        if changes:
            (node_dir / "residents.password").write_text(changes.pop(0))
        return copy(vault, folder, identity, now_ms)

    monkeypatch.setattr(backup, "_snapshot_vault", changing)
    run_ok("restore", make_backup(node_dir), tmp_path / "new")
    assert (tmp_path / "new" / "residents.password").read_text() == "a new password"


@pytest.mark.slow
def test_backup_during_writes_is_consistent_snapshot(node_dir: Path, tmp_path: Path) -> None:
    """Large entries overwrite each other, so LevelDB constantly rotates its logs and tables.

    A consistent snapshot contains exactly the `count` most recently written entries.
    """
    vault = open_node_vault(node_dir)
    count, written, stop = 20, [0], threading.Event()

    def write() -> None:
        while not stop.is_set() or written[0] < count:
            put_entry(vault, written[0] % count, 400_000, sequence=written[0])
            written[0] += 1

    writer = threading.Thread(target=write)
    writer.start()
    try:
        wait_for(lambda: written[0] > count, "all entries to be there")
        for attempt in range(5):
            least = written[0]
            file = make_backup(node_dir)
            most = written[0]
            run_ok("restore", file, tmp_path / f"{attempt}")
            restored = open_node_vault(tmp_path / f"{attempt}")
            sequences = sequence_numbers(restored)
            restored.close()
            assert sequences == list(range(sequences[-1] + 1 - count, sequences[-1] + 1))
            assert least <= sequences[-1] + 1 <= most + 1
    finally:
        stop.set()
        writer.join()
        vault.close()
    own = open_node_vault(node_dir)  # the snapshots did not modify it
    assert sequence_numbers(own)[-1] == written[0] - 1
    own.close()


def test_restored_node_does_not_void_exchanges_of_old_node(node_dir: Path, tmp_path: Path) -> None:
    vault = open_node_vault(node_dir)
    vault._storage.store.write({b"u" + entry(1): bytes(40), b"e" + entry(2): bytes(40)})
    assert vault.exchange_journal.list_unfinished()
    vault.close()
    run_ok("restore", make_backup(node_dir), tmp_path / "new")
    restored = open_node_vault(tmp_path / "new")
    assert not restored.exchange_journal.list_unfinished()
    assert not restored.revocation_journal.list_unfinished()
    restored.close()


@pytest.mark.parametrize("content", [None, "", "age1 00"])
def test_missing_or_damaged_backup_key_can_be_set(node_dir: Path, content: str | None) -> None:
    path, config = node_dir / "keys" / "backup.key", ("--config", node_dir / "node.toml")
    if content is None:
        path.unlink()
    else:
        path.write_text(content)
    assert "`concordat-node backup-key`" in run_failing("backup", node_dir.parent / "x", *config)
    other = RecoveryKey.generate().format_for_paper()
    run_ok("backup-key", *config, stdin=other)
    file = make_backup(node_dir)
    run_ok("backup", "--verify", file, stdin=other)
    assert "for another key" in run_failing("backup", "--verify", file)


KILLED_BACKUP_SCRIPT = """
import os, signal, sys
from pathlib import Path
from node.admin import backup
backup._write_archive = lambda *_: os.kill(os.getpid(), signal.SIGKILL)
backup.create_backup(*map(Path, sys.argv[1:]))
"""


@pytest.mark.slow
def test_next_backup_removes_leftovers_of_killed_backup(node_dir: Path) -> None:
    """The vault snapshot hard-links its tables, which would keep their disk space allocated."""
    file = node_dir.parent / "housing.backup"
    killed = subprocess.run(
        [sys.executable, "-c", KILLED_BACKUP_SCRIPT, node_dir / "node.toml", file], check=False
    )
    assert killed.returncode == -signal.SIGKILL
    assert [*(node_dir / "spool" / "backup").iterdir()]
    assert len([*file.parent.glob(f".{file.name}.*")]) == 1
    make_backup(node_dir)
    assert not [*(node_dir / "spool" / "backup").iterdir()]
    assert not [*file.parent.glob(f".{file.name}.*")]


def test_json_result_names_the_files_without_their_content(node_dir: Path, tmp_path: Path) -> None:
    BackupKey.derive(RecoveryKey.generate()).save(node_dir / "keys")
    output = run_ok(
        "backup", tmp_path / "node.backup", "--config", node_dir / "node.toml", "--json"
    )
    assert '"residents.password"' in output and "a password" not in output
