"""`leveldb`: atomic batches, exclusive access and corruption."""

import subprocess
import sys
from pathlib import Path
from shutil import rmtree

import pytest

from ledger import store_keys
from node.errors import StoreInUse, Unavailable
from node.replication.replica.errors import StoreCorrupt
from node.replication.replica.ports import Batch, Watermark
from node.replication.storage.leveldb import LedgerStore


def batch(number: int, puts: dict[bytes, bytes], deletes: tuple[bytes, ...] = ()) -> Batch:
    return Batch(number, puts, deletes, Watermark(number, 1, None, 0))


def test_batches_are_atomic_and_durable(tmp_path: Path) -> None:
    store = LedgerStore(tmp_path / "data")
    store.write(batch(1, {b"a": b"1", b"b": b"2"}))
    snapshot = store.snapshot()
    store.write(batch(2, {b"c": b"3"}, (b"a",)))
    assert snapshot.get(b"a") == b"1" and snapshot.get(b"c") is None
    assert list(snapshot.scan(b"a", b"d")) == [(b"a", b"1"), (b"b", b"2")]
    snapshot.close()
    store.close()
    store = LedgerStore(tmp_path / "data")
    assert store.batch_number == 2 and store.get(b"a") is None
    assert next(iter(store.scan(b"a", b"z", reverse=True)))[0] == store_keys.BATCH_MARK
    assert list(store.scan(b"a", b"d")) == [(b"b", b"2"), (b"c", b"3")]
    assert list(store.scan(b"b", b"d", reverse=True)) == [(b"c", b"3"), (b"b", b"2")]
    with pytest.raises(AssertionError, match="without gaps"):
        store.write(batch(4, {}))
    store.close()


def test_store_cannot_be_opened_twice(tmp_path: Path) -> None:
    store = LedgerStore(tmp_path / "data")
    with pytest.raises(StoreInUse, match="another process"):
        LedgerStore(tmp_path / "data")
    store.close()


def test_store_closes_after_its_directory_is_removed(tmp_path: Path) -> None:
    store = LedgerStore(tmp_path / "data")
    rmtree(tmp_path / "data")
    store.close()


def test_unusable_path_raises_unavailable(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    with pytest.raises(Unavailable):
        LedgerStore(tmp_path / "file")


def test_corrupt_log_is_rejected_not_repaired(tmp_path: Path) -> None:
    store = LedgerStore(tmp_path / "data")
    for number in range(1, 4):
        store.write(batch(number, {b"key": bytes(1_000)}))
    store.close()
    log = next((tmp_path / "data").glob("*.log"))
    content = bytearray(log.read_bytes())
    content[1_200] ^= 1
    log.write_bytes(content)
    with pytest.raises(StoreCorrupt):
        LedgerStore(tmp_path / "data")


READERS_SCRIPT = """
import sys
from pathlib import Path
from threading import Barrier, Thread

from node.errors import Unavailable
from node.replication.replica.ports import Batch, Watermark
from node.replication.storage.leveldb import LedgerStore

store = LedgerStore(Path(sys.argv[1]))
rows = {b"%d" % number: bytes(100) for number in range(10_000)}
store.write(Batch(1, rows, (), Watermark(1, 1, None, 0)))
all_read = Barrier(4)


def read():
    snapshot = store.snapshot()
    all_read.wait()
    try:
        while True:
            for _ in snapshot.scan(b"0", b"a"):
                pass
    except Unavailable:
        snapshot.close()
        sys.stdout.write("refused ")


threads = [Thread(target=read) for _ in range(3)]
for thread in threads:
    thread.start()
all_read.wait()
store.close()
"""


def test_closing_store_fails_concurrent_readers_without_crash(tmp_path: Path) -> None:
    command = [sys.executable, "-c", READERS_SCRIPT, str(tmp_path / "data")]
    ended = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (ended.returncode, ended.stdout.split()) == (0, ["refused"] * 3), ended.stderr
