"""`kv_store`: a full disk fails only the writes made while it is full."""

import resource
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from itertools import count
from pathlib import Path
from queue import SimpleQueue
from threading import Barrier
from typing import Any

import pytest

from node.errors import StoreInUse, Unavailable
from node.replication.replica.errors import StoreCorrupt
from node.replication.storage.kv_store import PAGE_KEYS, VERSION_KEY, KeyValueStore
from node.system.active_alarms import Alarms

REMEDY = "Put a copy in its place."


@contextmanager
def file_size_limit(size_bytes: int) -> Iterator[None]:
    """Limit the size of this process's files, so that writes are cut short as on a full disk."""
    before = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (size_bytes, before[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, before)


def test_writes_fail_on_full_disk_and_resume_afterwards(tmp_path: Path) -> None:
    alarms = Alarms()
    store = KeyValueStore(tmp_path / "side", version=1, corruption_remedy=REMEDY, alarms=alarms)
    store.write({b"a": b"1"})
    prepared = store.prepare({b"late": b"2"})
    with file_size_limit(400):
        for number in range(3):
            with pytest.raises(Unavailable, match=str(tmp_path / "side")):
                store.write({b"b%d" % number: bytes(3_000)})
            assert store.failed and store.get(b"a") == b"1"
        (alarm,) = alarms.messages
        assert alarm.startswith("disk-unavailable: ") and str(store.path) in alarm
    prepared()
    store.write({b"c": b"3"}, [b"a"])
    assert alarms.messages == [] and not store.failed
    store.close()
    store = KeyValueStore(tmp_path / "side", version=1, corruption_remedy=REMEDY)
    assert list(store.scan(b"", after=VERSION_KEY)) == [(b"c", b"3"), (b"late", b"2")]
    store.close()


def test_concurrent_access_continues_while_store_recovers(tmp_path: Path) -> None:
    store = KeyValueStore(tmp_path / "side", version=1, corruption_remedy=REMEDY)
    store.write({b"r": b"read"})

    def write(number: int) -> bool:
        try:
            store.write({number.to_bytes(4, "big"): bytes(200)})
        except Unavailable:
            return False
        return store.get(b"r") == b"read"

    with ThreadPoolExecutor(4) as threads:
        with file_size_limit(2_000):
            first = list(threads.map(write, range(60)))
        second = list(threads.map(write, range(100, 160)))
    assert not all(first) and all(second)
    store.close()
    store = KeyValueStore(tmp_path / "side", version=1, corruption_remedy=REMEDY)
    found = {int.from_bytes(key, "big") for key in store.keys(b"\x00")}
    assert found == {at for at, done in enumerate(first) if done} | set(range(100, 160))
    store.close()


def test_close_waits_for_write_in_progress(tmp_path: Path) -> None:
    store = KeyValueStore(tmp_path / "side", version=1, corruption_remedy=REMEDY)
    written: SimpleQueue[int] = SimpleQueue()

    def write_until_closed() -> None:
        for number in count():
            store.write({number.to_bytes(4, "big"): bytes(1_000_000)})
            written.put(number)

    with ThreadPoolExecutor(1) as threads:
        writing = threads.submit(write_until_closed)
        written.get()
        store.close()
        with pytest.raises(Unavailable, match="was closed"):
            writing.result()


def test_scan_returns_all_keys_across_pages(tmp_path: Path) -> None:
    store = KeyValueStore(tmp_path / "side", version=1, corruption_remedy=REMEDY)
    keys = [b"d" + number.to_bytes(4, "big") for number in range(PAGE_KEYS + 5)]
    store.write(dict.fromkeys([b"c", *keys, b"e"], b"v"))
    assert list(store.keys(b"d")) == keys
    assert sum(1 for _ in store.scan(b"d")) == len(keys)
    store.close()


@pytest.mark.parametrize("damage", ["CURRENT", "MANIFEST"])
def test_corrupt_store_is_reported_with_configured_remedy(tmp_path: Path, damage: str) -> None:
    store = KeyValueStore(tmp_path / "side", version=1, corruption_remedy=REMEDY)
    store.write({b"a": b"1"})
    with pytest.raises(StoreInUse):
        KeyValueStore(tmp_path / "side", version=1, corruption_remedy=REMEDY)
    store.close()
    for path in store.path.glob(f"{damage}*"):
        path.unlink()
    with pytest.raises(StoreCorrupt, match=str(store.path)) as raised:
        KeyValueStore(tmp_path / "side", version=1, corruption_remedy=REMEDY)
    assert raised.value.remedy == REMEDY


def test_closed_store_is_unavailable(tmp_path: Path) -> None:
    store = KeyValueStore(tmp_path / "side", version=1, corruption_remedy=REMEDY)
    write_prepared = store.prepare({b"a": b"1"})
    store.close()
    with pytest.raises(Unavailable, match="was closed"):
        store.get(b"a")
    with pytest.raises(Unavailable, match="was closed"):
        store.write({b"a": b"1"})
    with pytest.raises(Unavailable, match="was closed"):
        write_prepared()


def test_store_closed_after_a_failed_write_is_not_reopened(tmp_path: Path) -> None:
    store = KeyValueStore(tmp_path / "side", version=1, corruption_remedy=REMEDY)
    with file_size_limit(400), pytest.raises(Unavailable):
        store.write({b"a": bytes(3_000)})
    store.close()
    with pytest.raises(Unavailable, match="was closed"):
        store.write({b"b": b"2"})


def test_store_can_be_closed_while_other_threads_drop_its_snapshots(tmp_path: Path) -> None:
    """If LevelDB releases a snapshot while it is being closed, the process crashes."""

    def drop(getters: list[Any], barrier: Barrier) -> None:
        barrier.wait()
        getters.clear()

    for _ in range(40):
        store = KeyValueStore(tmp_path / "side", version=1, corruption_remedy=REMEDY)
        kept, barrier = store.snapshot_getter(), Barrier(5)
        with ThreadPoolExecutor(4) as pool:
            for _ in range(4):
                pool.submit(drop, [store.snapshot_getter() for _ in range(300)], barrier)
            barrier.wait()
            time.sleep(0)  # yields to the other threads
            store.close()
        with pytest.raises(Unavailable):
            kept(b"a")


def test_next_access_releases_a_dropped_snapshot(tmp_path: Path) -> None:
    with closing(KeyValueStore(tmp_path / "side", version=1, corruption_remedy=REMEDY)) as store:
        store.snapshot_getter()
        [snapshot] = store._dropped_snapshots
        store.write({b"a": b"1"})
        assert not store._dropped_snapshots
        with pytest.raises(RuntimeError, match="closed"):
            snapshot.get(b"a")
