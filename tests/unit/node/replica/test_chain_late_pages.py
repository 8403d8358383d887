"""Pages of the state tree are written late; a node that starts again has them all the same."""

from pathlib import Path

import pytest
from support.leveldb_ledger import LedgerBuilder, dataset

from audit.sources.directory import DirectorySource
from audit.verify.verifier import Verifier
from ledger import store_keys
from ledger.state_tree import StateTree, open_latest_tree
from ledger.types import Height
from node.replica.errors import StoreCorrupt, StoreTooNew
from node.replica.ports import Batch, Watermark
from node.replica.settings import ReplicaSettings
from node.storage.leveldb import LevelStore

PER_BLOCK = 3
"""Records of each round, each in a block of its own."""


def rows(store: LevelStore, prefix: bytes) -> dict[bytes, bytes]:
    return dict(store.scan(prefix, bytes([prefix[0] + 1])))


def grown(folder: Path, *, late_max: int, rounds: int) -> LedgerBuilder:
    """A ledger whose node was started again after every round."""
    recorder = LedgerBuilder(folder, settings=ReplicaSettings(dirty_pages_max=late_max))
    for number in range(rounds):
        for each in range(PER_BLOCK):
            recorder.put(dataset(recorder.consortium, "health", f"set-{number}-{each}"))
        recorder.reopen()
    return recorder


@pytest.mark.parametrize("late_max", [1, 12, 40, 1_000])
def test_a_ledger_is_the_same_whenever_its_pages_are_written(tmp_path: Path, late_max: int) -> None:
    recorder = grown(tmp_path / "data", late_max=late_max, rounds=12)
    tip = recorder.replica.chain.tip
    state = {key[1:]: value for key, value in rows(recorder.store, store_keys.STATE_VALUE).items()}
    assert StateTree(lambda _: None).update(state).root == tip.state_root
    assert open_latest_tree(recorder.store.get, Height(tip.height)).root() == tip.state_root
    waiting = rows(recorder.store, store_keys.CHANGED)
    assert len(waiting) < late_max
    assert (len(waiting) == tip.height) is (late_max == 1_000)
    genesis = recorder.consortium.genesis_file
    recorder.close()
    with DirectorySource(tmp_path / "data") as source:
        report = Verifier(genesis, source).run()
    assert not report.findings


def damaged(recorder: LedgerBuilder, puts: dict[bytes, bytes], deletes: tuple[bytes, ...]) -> None:
    number = recorder.store.batch_number + 1
    recorder.store.write(Batch(number, puts, deletes, Watermark(number, 0, None, 0)))


def test_a_store_that_lacks_what_a_block_changed_is_not_opened(tmp_path: Path) -> None:
    recorder = grown(tmp_path / "data", late_max=1_000, rounds=2)
    newest = store_keys.changed_key(Height(recorder.replica.chain.tip.height))
    damaged(recorder, {}, (newest,))
    with pytest.raises(StoreCorrupt, match="root of the state tree"):
        recorder.reopen()
    recorder.close()


def test_a_store_that_another_version_wrote_is_not_opened(tmp_path: Path) -> None:
    recorder = grown(tmp_path / "data", late_max=1_000, rounds=1)
    damaged(recorder, {store_keys.FORMAT_MARK: b"concordat-store/1"}, ())
    with pytest.raises(StoreCorrupt, match="has layout 1") as refused:
        recorder.reopen()
    assert "the version that wrote it" in refused.value.remedy
    damaged(recorder, {store_keys.FORMAT_MARK: b"concordat-store/99"}, ())
    with pytest.raises(StoreTooNew, match="layout 99") as later:
        recorder.reopen()
    assert "Reinstall that version" in later.value.remedy
    damaged(recorder, {store_keys.FORMAT_MARK: b"?"}, ())
    with pytest.raises(StoreCorrupt, match="does not record"):
        recorder.reopen()
    recorder.close()


def test_a_store_whose_changes_are_no_list_of_keys_is_not_opened(tmp_path: Path) -> None:
    recorder = grown(tmp_path / "data", late_max=1_000, rounds=2)
    newest = store_keys.changed_key(Height(recorder.replica.chain.tip.height))
    for value, why in ((b"\xc0", "changed state keys"), (b"\x91\xc4\x01x", "has no value")):
        damaged(recorder, {newest: value}, ())
        with pytest.raises(StoreCorrupt, match=why):
            recorder.reopen()
    recorder.close()
