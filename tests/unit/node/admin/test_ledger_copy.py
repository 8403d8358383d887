"""The ledger copy in `backup`, `restore`, `init --join` and `replace-identity`."""

import errno
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import pyrage
import pytest
from click.testing import CliRunner
from support.aged_consortium import build_aged_consortium
from support.aged_history import PROVIDER, RECOUNTER, Plan
from support.in_process_cluster import get_recovery_key
from support.runbook_commands import page_section

from common import leveldb
from ledger import store_keys
from node.admin import archive, ledger_copy, progress
from node.admin.backup_key import AuthenticatedFile, BackupKey
from node.admin.commands import main
from node.admin.recovery_key import RecoveryKey
from node.config import load_config
from node.replication.credentials.identity import mark_keys_disabled
from node.web.health.checks import run_local_checks
from node.web.statistics.database import open_database
from node.web.statistics.updater import DATABASE_FILE

pytestmark = pytest.mark.slow

KEY = get_recovery_key(PROVIDER)
KEY_TEXT = KEY.format_for_paper()
BACKUP, COPY = Path("backups/today.backup"), Path(f"backups/{PROVIDER}.ledger-copy")
OLD, NEW = Path("old"), Path("new")
CONFIG = ("--config", OLD / "node.toml")
BACK_UP = ("backup", BACKUP, *CONFIG)
REFRESH = (*BACK_UP, "--ledger-copy-max-age", 0)
PROMISE = store_keys.promise_key(bytes(32))


def run_ok(*arguments: object, stdin: str = KEY_TEXT) -> str:
    result = CliRunner().invoke(main, list(map(str, arguments)), input=stdin)
    assert result.exit_code == 0, result.output
    return result.output


def run_failing(*arguments: object) -> str:
    result = CliRunner().invoke(main, list(map(str, arguments)), input=KEY_TEXT)
    assert result.exit_code == 1 and "what to do" in result.output, result.output
    return result.output


def edit_store(node: Path, changes: dict[bytes, bytes | None]) -> None:
    with closing(leveldb.DB(str(node / "data"))) as store:
        for key, value in changes.items():
            if value is None:
                store.delete(key)
            else:
                store.put(key, value)


def read_store(path: Path, prefix: bytes = b"") -> dict[bytes, Any]:
    with closing(leveldb.DB(str(path))) as store:
        return {key: value for key, value in store.iterator() if key.startswith(prefix)}


def read_indexes(node: Path) -> dict[str, dict[bytes, Any]]:
    return {path.name: read_store(path) for path in node.glob("spool/uses/*")}


def assert_adopted(data: Path, original: Path) -> None:
    assert read_store(data, store_keys.LEAF) == read_store(original, store_keys.LEAF) != {}
    assert read_store(original, PROMISE) and not read_store(data, PROMISE)
    assert (data / DATABASE_FILE).exists()


def flip_byte(path: Path) -> None:
    content = bytearray(path.read_bytes())
    content[len(content) // 2] ^= 1
    path.write_bytes(content)


def restore(*options: object) -> str:
    return run_ok("restore", BACKUP, NEW, *options)


def get_backup_check() -> str:
    checks = run_local_checks(load_config(OLD / "node.toml"), now_ms=int(time.time() * 1000))
    return next(check.text for check in checks if check.name == "backup")


@pytest.fixture(scope="module")
def template(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("aged")
    build_aged_consortium(directory, Plan(quarters=2, grants=1, lookups=1))
    edit_store(directory / PROVIDER, {PROMISE: b"a promise"})
    open_database(directory / PROVIDER / "data" / DATABASE_FILE, bytes(32), 0).close()
    return directory / PROVIDER


@pytest.fixture(autouse=True)
def backed_up_node(template: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    shutil.copytree(template, OLD)
    BACKUP.parent.mkdir()
    assert "up to block" in run_ok(*BACK_UP)


def test_restore_installs_the_ledger_and_only_the_own_indexes() -> None:
    own = read_indexes(OLD)
    shutil.copytree(OLD / "spool/uses" / min(own), OLD / f"spool/uses/{RECOUNTER}@1@1")
    run_ok(*REFRESH)
    assert "verified, up to block" in run_ok("backup", "--verify", BACKUP)
    assert "installed, up to block" in restore()
    assert_adopted(NEW / "data", OLD / "data")
    assert read_indexes(NEW) == own


def test_copy_can_be_kept_elsewhere() -> None:
    COPY.unlink()
    run_ok(*BACK_UP, "--no-ledger-copy")
    assert "the backup is complete" in run_failing(*BACK_UP, "--ledger-copy", "disk")
    assert "copy of the ledger failed" in get_backup_check()
    Path("disk").mkdir()
    run_ok(*BACK_UP, "--ledger-copy", "disk")
    assert "failed" not in get_backup_check() and not COPY.exists()
    assert "installed" in restore("--ledger-copy", "disk")


@pytest.mark.parametrize(("days", "is_kept"), [(6.9, True), (7.1, False)])
def test_copy_is_refreshed_after_a_week(
    days: float, is_kept: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    later_s = time.time() + days * 86_400
    monkeypatch.setattr(time, "time", lambda: later_s)
    assert ("kept from" in run_ok("backup", "backups/another.backup", *CONFIG)) == is_kept


def test_copy_is_refreshed_after_a_new_key() -> None:
    other = RecoveryKey.generate().format_for_paper()
    run_ok("backup-key", *CONFIG, stdin=other)
    run_ok(*BACK_UP)
    assert "verified, up to" in run_ok("backup", "--verify", BACKUP, stdin=other)


def test_copies_in_two_directories_are_both_kept() -> None:
    Path("disk").mkdir()
    assert "up to block" in run_ok(*BACK_UP, "--ledger-copy", "disk")
    assert "kept from" in run_ok(*BACK_UP)


@pytest.mark.parametrize("change", [lambda: os.truncate(COPY, 0), lambda: flip_byte(COPY)])
def test_changed_copy_is_replaced_by_the_next_backup(change: Callable[[], None]) -> None:
    written_s = COPY.stat().st_mtime
    change()
    os.utime(COPY, (0, written_s + 60))
    run_ok(*BACK_UP)
    assert "installed" in restore()


def rewrite_copy(
    old: bytes = b"", new: bytes = b"", *, key: RecoveryKey = KEY, **more: bytes
) -> None:
    """Write an authentic copy with a changed manifest, or with other members."""
    with COPY.open("rb") as file:
        members = archive.iter_members(AuthenticatedFile(file, KEY), lambda _: True)
        contents = {member.name: content.read() for member, content in members} | more
    contents["ledger-copy.json"] = contents["ledger-copy.json"].replace(old, new)
    with COPY.open("wb") as target:
        archive.write_archive(target, BackupKey.derive(key), contents.items(), {}, created_ms=0)


def put_member(name: str) -> None:
    members: dict[str, Any] = {name: b"?"}
    rewrite_copy(**members)


UNUSABLE_COPIES: dict[str, Callable[[], object]] = {
    "is missing": COPY.unlink,
    "symbolic link": lambda: COPY.symlink_to(COPY.rename("elsewhere").absolute()),
    "is truncated": lambda: os.truncate(COPY, 5_000),
    "damaged": lambda: flip_byte(COPY),
    "not authentic": lambda: COPY.write_bytes(pyrage.encrypt(b"", [KEY.identity.to_public()])),
    "for another key": lambda: rewrite_copy(key=RecoveryKey.generate()),
    "belongs to taxes": lambda: rewrite_copy(PROVIDER.encode(), b"taxes"),
    "another ledger": lambda: rewrite_copy(b'"ledger_id":"', b'"ledger_id":"00'),
    "its format is 2": lambda: rewrite_copy(b'"version":1', b'"version":2'),
    "member 'backup.json'": lambda: shutil.copy(BACKUP, COPY),
    "member 'ledger/../keys/1.log'": lambda: put_member("ledger/../keys/1.log"),
    "CURRENT": lambda: put_member("ledger/CURRENT"),
}


@pytest.mark.parametrize("reason", UNUSABLE_COPIES)
def test_restore_replays_instead_of_using_a_bad_copy(reason: str) -> None:
    UNUSABLE_COPIES[reason]()
    shown = restore()
    assert reason in shown and "replays the ledger" in shown and "replace-node" in shown
    assert not [*NEW.glob("data*"), *NEW.glob("spool/uses*")]


def test_restore_does_not_wait_for_a_named_pipe() -> None:
    os.mkfifo(COPY.with_stem("taxes"))
    assert "installed" in restore()


def test_verify_fails_for_a_damaged_copy() -> None:
    flip_byte(COPY)
    assert str(COPY) in run_failing("backup", "--verify", BACKUP)


UNSOUND_STORES: dict[str, Callable[[], object]] = {
    "store is marked": lambda: edit_store(OLD, {store_keys.KEY_DISABLED_MARK: b"contradicted"}),
    "node is marked": lambda: mark_keys_disabled(OLD / "keys", status="contradicted", detail=""),
    "different ledger": lambda: edit_store(OLD, {store_keys.GENESIS_MARK: b"another"}),
    "is damaged": lambda: flip_byte(max(OLD.glob("data/*.ldb"), key=os.path.getsize)),
}


@pytest.mark.parametrize("reason", UNSOUND_STORES)
def test_unsound_store_is_neither_copied_nor_adopted(reason: str) -> None:
    UNSOUND_STORES[reason]()
    before = COPY.read_bytes()
    assert reason in run_failing(*REFRESH)
    assert COPY.read_bytes() == before
    shown = run_ok("replace-identity", "--force", *CONFIG)
    assert reason in shown and "replays the ledger" in shown
    [evidence] = OLD.glob("data*")
    assert evidence.name.startswith("data.disabled-")


def test_copy_waits_for_a_certificate_of_its_last_block(monkeypatch: pytest.MonkeyPatch) -> None:
    key, certificate = max(read_store(OLD / "data", store_keys.CERTIFICATE).items())
    edit_store(OLD, {key: None})
    before = COPY.read_bytes()
    with monkeypatch.context() as patch:
        patch.setattr(ledger_copy, "CERTIFICATE_TIMEOUT_S", 0)
        assert "no certificate" in run_failing(*REFRESH)
    assert COPY.read_bytes() == before
    monkeypatch.setattr(time, "sleep", lambda _: edit_store(OLD, {key: certificate}))
    assert "up to block" in run_ok(*REFRESH)


def test_node_that_is_catching_up_keeps_the_previous_copy() -> None:
    edit_store(OLD, {store_keys.CAUGHT_UP_MARK: None})
    before = COPY.read_bytes()
    assert "has not caught up" in run_ok(*REFRESH)
    assert COPY.read_bytes() == before


PAUSED_COPY_SCRIPT = """
import os, signal
from node.admin import commands, ledger_copy
def write_part(file, *_, **__):
    file.write(bytes(100_000))
    os.kill(os.getpid(), signal.SIGSTOP)
ledger_copy.write_archive = write_part
commands.main()
"""


def test_hanging_or_killed_copy_harms_neither_backups_nor_the_previous_copy() -> None:
    with subprocess.Popen(
        [sys.executable, "-c", PAUSED_COPY_SCRIPT, *map(str, REFRESH)]
    ) as process:
        try:
            assert os.WSTOPSIG(os.waitpid(process.pid, os.WUNTRACED)[1]) == signal.SIGSTOP
            BACKUP.unlink()
            assert "still writing" in run_ok(*REFRESH)
        finally:
            process.kill()
    assert "installed" in restore()
    assert len([*BACKUP.parent.iterdir()]) == 3
    run_ok(*BACK_UP)
    assert set(BACKUP.parent.iterdir()) == {BACKUP, COPY}
    assert not [*OLD.glob("data/backup/*"), *OLD.glob("spool/ledger-copy/*")]


def test_doctor_reports_a_copy_that_is_killed_every_time() -> None:
    script = PAUSED_COPY_SCRIPT.replace("SIGSTOP", "SIGKILL")
    for _ in range(2):
        subprocess.run([sys.executable, "-c", script, *map(str, REFRESH)], check=False)
    assert "copy of the ledger failed" in get_backup_check()


@pytest.mark.parametrize("is_foreseen", [True, False])
def test_full_disk_leaves_the_backup_and_the_previous_copy(
    is_foreseen: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    def write_part(file: Any, *_: object, **__: object) -> None:
        file.write(bytes(100_000))
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    if is_foreseen:  # the copy would fit, but not the next backup
        usage = shutil.disk_usage(".")._replace(free=COPY.stat().st_size)
        monkeypatch.setattr(shutil, "disk_usage", lambda _: usage)
        monkeypatch.setattr(ledger_copy, "FREE_BYTES_MIN", 0)
    else:
        monkeypatch.setattr(ledger_copy, "write_archive", write_part)
    BACKUP.unlink()
    shown = run_failing(*REFRESH)
    assert "the backup is complete" in shown and "Free disk space" in shown
    assert set(BACKUP.parent.iterdir()) == {BACKUP, COPY}
    assert "installed" in restore()


@pytest.mark.parametrize("department", [PROVIDER, RECOUNTER])
def test_joining_node_accepts_only_its_departments_copy(department: str) -> None:
    COPY.rename(COPY.with_stem(department))
    names = ("--department", department, "--title", "A Title", "--rpc-address", "localhost:7400")
    options = ("--join", OLD / "genesis.json", "--ledger-copy", COPY.parent)
    shown = run_ok("init", NEW, *names, *options)
    if department == PROVIDER:
        assert_adopted(NEW / "data", OLD / "data")
        assert read_indexes(NEW) == read_indexes(OLD)
    else:
        assert f"belongs to {PROVIDER}" in shown and not (NEW / "data").exists()


def test_replaced_identity_adopts_its_store_and_keeps_the_original() -> None:
    before = read_store(OLD / "data")
    assert "installed from the old store" in run_ok("replace-identity", "--force", *CONFIG)
    [evidence] = OLD.glob("data.*")
    assert_adopted(OLD / "data", evidence)
    assert read_store(evidence) == before and read_indexes(OLD)


def test_nothing_is_reused_after_a_break_in() -> None:
    [command] = page_section("Break-in")
    run_ok(*command.split()[1:], *CONFIG)
    restore("--no-ledger-copy")
    for node in (OLD, NEW):
        assert not (node / "data").exists() and not read_indexes(node)


def test_hosted_department_has_a_copy_of_its_indexes() -> None:
    names = ("--department", "parks", "--title", "Parks")
    run_ok("enrol", "own", "--join", OLD / "genesis.json", *names)
    run_ok("host", "own/parks.enrolment.json", "hosted", *CONFIG)
    shutil.copytree(next(OLD.glob("spool/uses/*")), "hosted/spool/uses/parks@1@1")
    run_ok("backup", BACKUP, "--config", "hosted/node.toml")
    assert "installed, usage indexes only" in restore()
    assert read_indexes(NEW) == read_indexes(Path("hosted")) and not [*NEW.glob("data*")]


def test_long_copies_show_their_progress(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(progress, "LOG_INTERVAL_S", 0)
    shown = run_ok(*REFRESH) + restore()
    activities = {line.partition(":")[0] for line in shown.splitlines() if "min left" in line}
    assert activities == {"checking", "writing", "verifying", "reading"} and "\r" not in shown
