"""State tree pages are written lazily, and are rebuilt after a restart."""

from pathlib import Path

import pytest
from support.leveldb_ledger import LedgerBuilder, dataset

from audit.sources.directory import DirectorySource
from audit.verify.verifier import Verifier
from ledger import store_keys
from ledger.state_tree import StateTree, open_latest_tree
from ledger.types import Height
from node.replication.replica.errors import StoreCorrupt
from node.replication.replica.ports import Batch, Watermark
from node.replication.replica.settings import ReplicaSettings
from node.replication.storage.leveldb import LedgerStore

RECORDS_PER_ROUND = 3
"""Number of records per round, each in its own block."""


def rows(store: LedgerStore, prefix: bytes) -> dict[bytes, bytes]:
    return dict(store.scan(prefix, bytes([prefix[0] + 1])))


def build_ledger(folder: Path, *, late_max: int, rounds: int) -> LedgerBuilder:
    """Build a ledger, restarting its node after every round."""
    builder = LedgerBuilder(folder, settings=ReplicaSettings(dirty_pages_max=late_max))
    for number in range(rounds):
        for each in range(RECORDS_PER_ROUND):
            builder.put(dataset(builder.consortium, "health", f"set-{number}-{each}"))
        builder.reopen()
    return builder


@pytest.mark.parametrize("late_max", [1, 12, 40, 1_000])
def test_state_root_is_independent_of_page_flush_timing(tmp_path: Path, late_max: int) -> None:
    builder = build_ledger(tmp_path / "data", late_max=late_max, rounds=12)
    tip = builder.replica.chain.tip
    state = {key[1:]: value for key, value in rows(builder.store, store_keys.STATE_VALUE).items()}
    assert StateTree(lambda _: None).update(state).root == tip.state_root
    assert open_latest_tree(builder.store.get, Height(tip.height)).root() == tip.state_root
    waiting = rows(builder.store, store_keys.CHANGED)
    assert len(waiting) < late_max
    assert (len(waiting) == tip.height) is (late_max == 1_000)
    genesis = builder.consortium.genesis_file
    builder.close()
    with DirectorySource(tmp_path / "data") as source:
        result = Verifier(genesis, source).run()
    assert not result.findings


def corrupt_store(
    builder: LedgerBuilder, puts: dict[bytes, bytes], deletes: tuple[bytes, ...]
) -> None:
    number = builder.store.batch_number + 1
    builder.store.write(Batch(number, puts, deletes, Watermark(number, 0, None, 0)))


def test_store_missing_changed_keys_is_rejected(tmp_path: Path) -> None:
    builder = build_ledger(tmp_path / "data", late_max=1_000, rounds=2)
    newest = store_keys.changed_key(Height(builder.replica.chain.tip.height))
    corrupt_store(builder, {}, (newest,))
    with pytest.raises(StoreCorrupt, match="root of the state tree"):
        builder.reopen()
    builder.close()


def test_store_without_layout_version_is_rejected(tmp_path: Path) -> None:
    builder = build_ledger(tmp_path / "data", late_max=1_000, rounds=1)
    corrupt_store(builder, {store_keys.FORMAT_MARK: b"?"}, ())
    with pytest.raises(StoreCorrupt, match="does not record"):
        builder.reopen()
    builder.close()


def test_store_with_malformed_changed_keys_is_rejected(tmp_path: Path) -> None:
    builder = build_ledger(tmp_path / "data", late_max=1_000, rounds=2)
    newest = store_keys.changed_key(Height(builder.replica.chain.tip.height))
    for value, why in ((b"\xc0", "changed state keys"), (b"\x91\xc4\x01x", "has no value")):
        corrupt_store(builder, {newest: value}, ())
        with pytest.raises(StoreCorrupt, match=why):
            builder.reopen()
    builder.close()
