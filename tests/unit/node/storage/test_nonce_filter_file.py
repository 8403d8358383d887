"""The nonce filter that a stopped node keeps: good for its own store, or not used."""

import resource
from pathlib import Path

import pytest
from support.leveldb_ledger import LedgerBuilder, dataset

from ledger import store_keys
from node.replica.nonce_filter import NonceFilter
from node.replica.ports import Batch, Watermark
from node.storage import nonce_filter_file
from node.storage.nonce_filter_file import load, save

SIZE_BYTES = 1 << 12


def nonce_of(recorder: LedgerBuilder, name: str) -> bytes:
    """Puts a record in; its nonce's key in the store."""
    record = dataset(recorder.consortium, "health", name)
    recorder.put(record)
    return store_keys.nonce_key(record.header.key, record.header.nonce)


def filter_of(recorder: LedgerBuilder) -> NonceFilter:
    nonces = NonceFilter(recorder.store, size_bytes=SIZE_BYTES)
    nonces.load()
    return nonces


@pytest.fixture
def recorder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> LedgerBuilder:
    monkeypatch.setattr(nonce_filter_file, "LEAVES_MIN", 3)
    return LedgerBuilder(tmp_path / "data")


def test_a_kept_filter_knows_what_the_store_holds_without_reading_it(
    recorder: LedgerBuilder,
) -> None:
    used = [nonce_of(recorder, f"set-{number}") for number in range(5)]
    save(recorder.store, filter_of(recorder))
    found = load(recorder.store)
    again = NonceFilter(recorder.store, size_bytes=SIZE_BYTES, saved=found)
    assert not any(map(again.is_new, used))
    assert again.is_new(store_keys.nonce_key(bytes(32), b"another nonce..."))
    other_size = NonceFilter(recorder.store, size_bytes=2 * SIZE_BYTES, saved=found)
    assert other_size.snapshot is None, "it reads the store"


def test_one_of_other_blocks_or_a_torn_file_is_not_used(recorder: LedgerBuilder) -> None:
    assert load(recorder.store) is None
    nonce_of(recorder, "first")
    save(recorder.store, filter_of(recorder))
    assert load(recorder.store) is not None
    path = recorder.folder.with_name("data.nonces")
    whole = path.read_bytes()
    for torn in (b"", whole[:3], whole[:-1], whole[:-1] + bytes([whole[-1] ^ 1])):
        path.write_bytes(torn)
        assert load(recorder.store) is None
    path.write_bytes(whole)
    nonce_of(recorder, "second")
    assert load(recorder.store) is None, "the store has another block"
    recorder.close()
    other = LedgerBuilder(recorder.folder.with_name("other"), recorder.consortium)
    nonce_of(other, "another")
    path.rename(other.folder.with_name("other.nonces"))
    assert other.replica.chain.tip.height >= 1 and load(other.store) is None


def test_on_a_full_disk_nothing_of_it_is_left(recorder: LedgerBuilder) -> None:
    nonce_of(recorder, "first")
    nonces = filter_of(recorder)
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (SIZE_BYTES, limits[1]))
    try:
        save(recorder.store, nonces)
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    assert not recorder.folder.with_name("data.nonces").exists()
    save(recorder.store, nonces)
    assert load(recorder.store) is not None


def test_a_filter_that_still_reads_or_of_a_short_ledger_is_not_kept(
    recorder: LedgerBuilder,
) -> None:
    nonces = NonceFilter(recorder.store, size_bytes=SIZE_BYTES)
    save(recorder.store, nonces)
    nonces.load()
    assert recorder.replica.chain.tip.tree_size < 3
    save(recorder.store, nonces)
    assert not recorder.folder.with_name("data.nonces").exists()


def test_no_filter_is_used_that_older_blocks_may_have_outdated(recorder: LedgerBuilder) -> None:
    """They add nonces, and the last block stays the same."""
    nonce_of(recorder, "first")
    nonces, store = filter_of(recorder), recorder.store
    path = recorder.folder.with_name("data.nonces")
    save(store, nonces)
    tip = store.get(store_keys.TIP_MARK)
    assert tip is not None and path.exists()
    mark(recorder, {store_keys.BACKFILL_MARK: tip})
    assert load(store) is None
    save(store, nonces)
    mark(recorder, {}, store_keys.BACKFILL_MARK)
    assert load(store) is None, "the older blocks have come since"


def mark(recorder: LedgerBuilder, puts: dict[bytes, bytes], *deletes: bytes) -> None:
    """Write marks to the store."""
    number = recorder.store.batch_number + 1
    watermark = Watermark(batch_number=number, term=0, vote=None, signed_height=0)
    recorder.store.write(Batch(number=number, puts=puts, deletes=deletes, watermark=watermark))
