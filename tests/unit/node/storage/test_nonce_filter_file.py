"""The nonce filter that a stopped node keeps: good for its own store, or not used."""

import resource
from pathlib import Path

import pytest
from support.leveldb_ledger import Recorder, dataset

from ledger import store_keys
from node.replica.nonce_filter import NonceFilter
from node.replica.ports import Batch, Watermark
from node.storage import nonce_filter_file
from node.storage.nonce_filter_file import keep, kept

SIZE_BYTES = 1 << 12


def nonce_of(recorder: Recorder, name: str) -> bytes:
    """Puts a record in; its nonce's key in the store."""
    record = dataset(recorder.consortium, "health", name)
    recorder.put(record)
    return store_keys.nonce_key(record.header.key, record.header.nonce)


def filter_of(recorder: Recorder) -> NonceFilter:
    nonces = NonceFilter(recorder.store, size_bytes=SIZE_BYTES)
    nonces.load()
    return nonces


@pytest.fixture
def recorder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Recorder:
    monkeypatch.setattr(nonce_filter_file, "LEAVES_MIN", 3)
    return Recorder(tmp_path / "data")


def test_a_kept_filter_knows_what_the_store_holds_without_reading_it(recorder: Recorder) -> None:
    used = [nonce_of(recorder, f"set-{number}") for number in range(5)]
    keep(recorder.store, filter_of(recorder))
    found = kept(recorder.store)
    again = NonceFilter(recorder.store, size_bytes=SIZE_BYTES, saved=found)
    assert not any(map(again.is_new, used))
    assert again.is_new(store_keys.nonce_key(bytes(32), b"another nonce..."))
    other_size = NonceFilter(recorder.store, size_bytes=2 * SIZE_BYTES, saved=found)
    assert other_size.snapshot is None, "it reads the store"


def test_one_of_other_blocks_or_a_torn_file_is_not_used(recorder: Recorder) -> None:
    assert kept(recorder.store) is None
    nonce_of(recorder, "first")
    keep(recorder.store, filter_of(recorder))
    assert kept(recorder.store) is not None
    path = recorder.folder.with_name("data.nonces")
    whole = path.read_bytes()
    for torn in (b"", whole[:3], whole[:-1], whole[:-1] + bytes([whole[-1] ^ 1])):
        path.write_bytes(torn)
        assert kept(recorder.store) is None
    path.write_bytes(whole)
    nonce_of(recorder, "second")
    assert kept(recorder.store) is None, "the store has another block"
    recorder.close()
    other = Recorder(recorder.folder.with_name("other"), recorder.consortium)
    nonce_of(other, "another")
    path.rename(other.folder.with_name("other.nonces"))
    assert other.replica.chain.tip.height >= 1 and kept(other.store) is None


def test_on_a_full_disk_nothing_of_it_is_left(recorder: Recorder) -> None:
    nonce_of(recorder, "first")
    nonces = filter_of(recorder)
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (SIZE_BYTES, limits[1]))
    try:
        keep(recorder.store, nonces)
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    assert not recorder.folder.with_name("data.nonces").exists()
    keep(recorder.store, nonces)
    assert kept(recorder.store) is not None


def test_a_filter_that_still_reads_or_of_a_short_ledger_is_not_kept(recorder: Recorder) -> None:
    nonces = NonceFilter(recorder.store, size_bytes=SIZE_BYTES)
    keep(recorder.store, nonces)
    nonces.load()
    assert recorder.replica.chain.tip.tree_size < 3
    keep(recorder.store, nonces)
    assert not recorder.folder.with_name("data.nonces").exists()


def test_no_filter_is_used_that_older_blocks_may_have_outdated(recorder: Recorder) -> None:
    """They add nonces, and the last block stays the same."""
    nonce_of(recorder, "first")
    nonces, store = filter_of(recorder), recorder.store
    path = recorder.folder.with_name("data.nonces")
    keep(store, nonces)
    tip = store.get(store_keys.TIP_MARK)
    assert tip is not None and path.exists()
    mark(recorder, {store_keys.BACKFILL_MARK: tip})
    assert kept(store) is None
    keep(store, nonces)
    mark(recorder, {}, store_keys.BACKFILL_MARK)
    assert kept(store) is None, "the older blocks have come since"


def mark(recorder: Recorder, puts: dict[bytes, bytes], *deletes: bytes) -> None:
    """Write marks to the store."""
    number = recorder.store.batch_number + 1
    watermark = Watermark(batch_number=number, term=0, vote=None, signed_height=0)
    recorder.store.write(Batch(number=number, puts=puts, deletes=deletes, watermark=watermark))
