"""`nonce_filter_file`: a saved filter is used only if it matches the store."""

import resource
from pathlib import Path

import pytest
from support.leveldb_ledger import LedgerBuilder, dataset

from ledger import store_keys
from node.replication.replica.nonce_filter import NonceFilter
from node.replication.storage import nonce_filter_file
from node.replication.storage.nonce_filter_file import load, save

SIZE_BYTES = 1 << 12


def commit_record(builder: LedgerBuilder, name: str) -> bytes:
    """Commit a record and return the store key of its nonce."""
    record = dataset(builder.consortium, "health", name)
    builder.put(record)
    return store_keys.nonce_key(record.header.key, record.header.nonce)


def load_filter(builder: LedgerBuilder) -> NonceFilter:
    nonces = NonceFilter(builder.store, size_bytes=SIZE_BYTES)
    nonces.load()
    return nonces


@pytest.fixture
def builder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> LedgerBuilder:
    monkeypatch.setattr(nonce_filter_file, "LEAVES_MIN", 3)
    return LedgerBuilder(tmp_path / "data")


def test_saved_filter_is_usable_without_scanning_store(
    builder: LedgerBuilder,
) -> None:
    used = [commit_record(builder, f"set-{number}") for number in range(5)]
    save(builder.store, load_filter(builder))
    found = load(builder.store)
    again = NonceFilter(builder.store, size_bytes=SIZE_BYTES, saved=found)
    assert not any(map(again.is_new, used))
    assert again.is_new(store_keys.nonce_key(bytes(32), b"another nonce..."))
    other_size = NonceFilter(builder.store, size_bytes=2 * SIZE_BYTES, saved=found)
    assert other_size.snapshot is None, "it must scan the store"


def test_stale_foreign_or_torn_file_is_ignored(builder: LedgerBuilder) -> None:
    assert load(builder.store) is None
    commit_record(builder, "first")
    save(builder.store, load_filter(builder))
    assert load(builder.store) is not None
    path = builder.folder.with_name("data.nonces")
    whole = path.read_bytes()
    for torn in (b"", whole[:3], whole[:-1], whole[:-1] + bytes([whole[-1] ^ 1])):
        path.write_bytes(torn)
        assert load(builder.store) is None
    path.write_bytes(whole)
    commit_record(builder, "second")
    assert load(builder.store) is None, "the store has another block"
    builder.close()
    other = LedgerBuilder(builder.folder.with_name("other"), builder.consortium)
    commit_record(other, "another")
    path.rename(other.folder.with_name("other.nonces"))
    assert other.replica.chain.tip.height >= 1 and load(other.store) is None


def test_full_disk_leaves_no_partial_file(builder: LedgerBuilder) -> None:
    commit_record(builder, "first")
    nonces = load_filter(builder)
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (SIZE_BYTES, limits[1]))
    try:
        save(builder.store, nonces)
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    assert not builder.folder.with_name("data.nonces").exists()
    save(builder.store, nonces)
    assert load(builder.store) is not None


def test_filter_is_not_saved_while_loading_or_for_short_ledger(
    builder: LedgerBuilder,
) -> None:
    nonces = NonceFilter(builder.store, size_bytes=SIZE_BYTES)
    save(builder.store, nonces)
    nonces.load()
    assert builder.replica.chain.tip.tree_size < 3
    save(builder.store, nonces)
    assert not builder.folder.with_name("data.nonces").exists()
