"""`torn_write`: a torn tail is truncated and saved; corruption is rejected."""

import multiprocessing
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from node.errors import StoreInUse
from node.replication.replica.errors import StoreCorrupt
from node.replication.replica.ports import Batch, Watermark
from node.replication.storage import leveldb
from node.replication.storage.leveldb import LedgerStore
from node.replication.storage.torn_write import truncate_torn_writes

PAGE = 4_096
LARGE = 100_000
"""Size in bytes of a value whose record spans several 32 KiB log blocks."""


def batch(number: int, size: int) -> Batch:
    value = bytes((number + at) % 251 for at in range(size))
    return Batch(number, {b"key": value}, (), Watermark(number, 1, None, 0))


def closed_store(folder: Path, *sizes: int) -> tuple[Path, list[int]]:
    """Write one batch per size, and return the log file and the end offset of each batch."""
    store = LedgerStore(folder)
    log = next(folder.glob("*.log"))
    ends = [0]
    for number, size in enumerate(sizes, 1):
        store.write(batch(number, size))
        ends.append(log.stat().st_size)
    store.close()
    return log, ends


def count_surviving_batches(folder: Path) -> int:
    """Reopen the store and return the number of surviving batches."""
    store = LedgerStore(folder)
    number = store.batch_number
    value = store.get(b"key")
    store.close()
    assert value == (batch(number, len(value)).puts[b"key"] if value is not None else None)
    return number


def test_intact_store_is_not_modified(tmp_path: Path) -> None:
    log, _ = closed_store(tmp_path / "data", 1_000, LARGE)
    before = {path.name: path.read_bytes() for path in (tmp_path / "data").iterdir()}
    assert truncate_torn_writes(tmp_path / "data") == []
    assert before == {path.name: path.read_bytes() for path in (tmp_path / "data").iterdir()}
    assert truncate_torn_writes(tmp_path) == [], "there is no store yet"
    assert log.name in before


@pytest.mark.parametrize("present", [0b00, 0b01, 0b10, 0b0110, 0b1010_1010, -1 << 1, -1 << 9])
def test_missing_pages_of_last_batch_lose_only_that_batch(tmp_path: Path, present: int) -> None:
    """`present` has one bit per page of the last batch, set if the page reached the disk."""
    log, ends = closed_store(tmp_path / "data", 1_000, 2_000, LARGE)
    content = bytearray(log.read_bytes())
    torn = bytes(content[ends[2] :])
    for number, start in enumerate(range(ends[2], ends[3], PAGE)):
        if not present >> number & 1:
            stop = min(start + PAGE, ends[3])
            content[start:stop] = bytes(stop - start)
    log.write_bytes(content)
    assert count_surviving_batches(tmp_path / "data") == 2
    kept = tmp_path / "data" / f"{log.name}.torn-{ends[2]}"
    assert kept.read_bytes() == bytes(content[ends[2] :]) != torn
    assert kept.stat().st_mode & 0o777 == 0o600
    assert count_surviving_batches(tmp_path / "data") == 2, "recovery is idempotent"


@pytest.mark.parametrize("left", [1, 6, 7, 8, PAGE, 40_000, LARGE])
def test_log_truncated_within_last_batch_loses_only_that_batch(tmp_path: Path, left: int) -> None:
    log, ends = closed_store(tmp_path / "data", 1_000, LARGE)
    with log.open("r+b") as file:
        file.truncate(ends[1] + left)
    [cut] = truncate_torn_writes(tmp_path / "data")
    assert (cut.file, cut.offset, cut.size) == (log.name, ends[1], left)
    assert count_surviving_batches(tmp_path / "data") == 1


@pytest.mark.parametrize(
    "spoil",
    [
        lambda content, ends: content.__setitem__(ends[1] + 50, content[ends[1] + 50] ^ 1),
        lambda content, ends: content.__setitem__(ends[1] + 4, content[ends[1] + 4] ^ 0xFF),
        lambda content, ends: content.__setitem__(slice(0, 2_000), bytes(2_000)),
        lambda content, ends: content.__setitem__(slice(ends[2], ends[2] + PAGE), bytes(PAGE)),
    ],
    ids=["a bit of a batch", "a batch's length", "two batches zero", "a page of a large batch"],
)
def test_corruption_before_intact_batches_is_rejected_and_left_unchanged(
    tmp_path: Path, spoil: Callable[[bytearray, list[int]], None]
) -> None:
    """R43. A node truncates corrupt entries that it may have acknowledged.

    LevelDB itself would silently skip some of this corruption, and everything after it.
    """
    log, ends = closed_store(tmp_path / "data", 1_000, 1_000, LARGE, 3_000)
    content = bytearray(log.read_bytes())
    spoil(content, ends)
    log.write_bytes(content)
    with pytest.raises(StoreCorrupt, match="followed by intact records"):
        LedgerStore(tmp_path / "data")
    assert log.read_bytes() == content
    assert not list((tmp_path / "data").glob("*.torn-*"))


def two_logs(folder: Path) -> tuple[Path, Path]:
    """Build a store as a crash leaves it while a full log is being flushed to a table."""
    (old, _), (new, _) = (closed_store(folder.parent / name, 1_000, 2_000) for name in "ab")
    (folder.parent / "a").rename(folder)
    later = folder / f"{int(old.stem) + 1:06d}.log"
    later.write_bytes(new.read_bytes())
    return folder / old.name, later


def test_only_newest_log_may_be_torn(tmp_path: Path) -> None:
    old, new = two_logs(tmp_path / "data")
    content = old.read_bytes()
    with old.open("r+b") as file:
        file.truncate(len(content) - 1)
    with pytest.raises(StoreCorrupt, match="ends in the middle of a record"):
        LedgerStore(tmp_path / "data")
    old.write_bytes(content)
    with new.open("r+b") as file:
        file.truncate(len(content) - 1)
    assert [cut.file for cut in truncate_torn_writes(tmp_path / "data")] == [new.name]


def test_torn_manifest_falls_back_to_previous_log(tmp_path: Path) -> None:
    folder = tmp_path / "data"
    closed_store(folder, 1_000)
    manifest = next(folder.glob("MANIFEST-*"))
    whole = manifest.read_bytes()
    manifest.write_bytes(whole + b"\x07" * 40)
    [cut] = truncate_torn_writes(folder)
    assert (cut.file, cut.offset, cut.size) == (manifest.name, len(whole), 40)
    assert count_surviving_batches(folder) == 1


def test_corrupt_acknowledged_manifest_tail_is_rejected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The edit that replaced the first log with a table is corrupt, and that log is deleted."""
    monkeypatch.setitem(leveldb.LARGE_STORE_OPTIONS, "write_buffer_size", 64 * 1024)
    store = LedgerStore(tmp_path / "data")
    for number in range(1, 7):  # the third log waits until the first is flushed
        store.write(batch(number, 40_000))
    store.close()
    assert list((tmp_path / "data").glob("*.ldb")), "a log was flushed to a table"
    manifest = next((tmp_path / "data").glob("MANIFEST-*"))
    content = bytearray(manifest.read_bytes())
    content[-1] ^= 1
    manifest.write_bytes(content)
    with pytest.raises(StoreCorrupt, match="is missing"):
        LedgerStore(tmp_path / "data")


def in_another_process(call: Callable[[Path], object], path: Path) -> None:
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as others:
        others.submit(call, path).result()


def test_store_open_in_another_process_is_not_modified(tmp_path: Path) -> None:
    store = LedgerStore(tmp_path / "data")
    with pytest.raises(StoreInUse):
        in_another_process(truncate_torn_writes, tmp_path / "data")
    store.close()


@pytest.mark.parametrize("current", [b"", b"\xff\n", b"MANIFEST-999999\n", b"../x\n"])
def test_store_without_manifest_is_rejected(tmp_path: Path, current: bytes) -> None:
    closed_store(tmp_path / "data", 1_000)
    (tmp_path / "data" / "CURRENT").write_bytes(current)
    with pytest.raises(StoreCorrupt):
        LedgerStore(tmp_path / "data")


@pytest.fixture(scope="module")
def written(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, bytes, list[int]]:
    folder = tmp_path_factory.mktemp("store") / "data"
    log, ends = closed_store(folder, 1_000, 40_000)
    return log, log.read_bytes(), ends


@settings(suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(tail=st.binary(max_size=300), zeros=st.integers(0, 40_000))
def test_acknowledged_batches_survive_arbitrary_trailing_bytes(
    written: tuple[Path, bytes, list[int]], tail: bytes, zeros: int
) -> None:
    log, content, ends = written
    log.write_bytes(content + bytes(zeros) + tail)
    truncate_torn_writes(log.parent)
    assert log.read_bytes()[: ends[2]] == content
    assert not truncate_torn_writes(log.parent)
