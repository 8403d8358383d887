"""`scoped_store`: keys are durable, and a destroyed scope cannot be recovered."""

import shutil
from collections.abc import Iterator
from contextlib import closing, contextmanager
from itertools import count
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from support.forensics import recover

from node.errors import Unavailable
from node.replication.credentials.identity import identity_for_vault
from node.replication.replica.errors import StoreCorrupt
from node.replication.storage import scoped_store
from node.replication.storage.erasable_table import ErasableTable
from node.replication.storage.kv_store import KeyValueStore
from node.replication.storage.scoped_store import Scope, ScopedStore

IDENTITY = identity_for_vault(bytes(32))
OLD, NEW = Scope(b"g" * 32, 1), Scope(b"g" * 32, 2)


@contextmanager
def open_store(path: Path) -> Iterator[ScopedStore]:
    with closing(KeyValueStore(path, version=1, corruption_remedy="")) as store:
        yield ScopedStore(store, IDENTITY.derive("vault"), corruption_remedy="")


def list_scheduled(store: ScopedStore) -> list[Scope]:
    [oldest] = store.schedule.iter_oldest_periods()
    return [oldest, *filter(None, [store.schedule.get_next_period(oldest)])]


def list_keyring_scopes(path: Path) -> set[Scope]:
    return {Scope.from_bytes(row[16:]) for row in ErasableTable(path / "keyring").scan()}


def crash_at_row(patch: pytest.MonkeyPatch, number: int) -> None:
    write, numbers = ErasableTable._write, count()

    def write_or_crash(table: ErasableTable, name: str, offset: int, row: bytes) -> None:
        if next(numbers) == number:
            raise Unavailable("power loss")
        write(table, name, offset, row)

    patch.setattr(ErasableTable, "_write", write_or_crash)


@pytest.fixture
def path(tmp_path: Path) -> Path:
    """A closed store with one value in each of two scopes."""
    with open_store(tmp_path / "store") as store:
        for scope, name in ((OLD, b"A-17"), (NEW, b"B-18")):
            values = {name: b"about " + name}
            store.write(store.prepare(scope, "case", values, terms=[name, b"shared"]))
    return tmp_path / "store"


def test_destroyed_scope_leaves_nothing_to_test_a_guess_against(path: Path) -> None:
    with open_store(path) as store:  # reopening has moved the values from the log to a table
        traces = (b"about A-17", b"guessed A-17", store.cipher.hash(b"A-17"))
        before = recover(path, IDENTITY, guesses=(b"A-17",))
        assert all(trace in before for trace in traces)
        assert store.locate(b"shared") == [OLD, NEW]
        store.destroy(OLD)
        after = recover(path, IDENTITY, guesses=(b"A-17",))
        assert not any(trace in after for trace in traces) and b"about B-18" in after
        assert store.locate(b"shared") == list_scheduled(store) == store.scopes("case") == [NEW]


def test_late_write_does_not_recreate_a_destroyed_scope(path: Path) -> None:
    unused = Scope(b"h" * 32, 1)
    with open_store(path) as store:
        queued = store.prepare(unused, "case", {b"C-19": b"late value"}, terms=[b"C-19"])
        for scope in (OLD, OLD, unused):
            store.destroy(scope)
        store.write(queued | store.prepare(OLD, "case", {b"A-17": b"late value"}))
        assert store.get(OLD, "case", b"A-17") is store.get(unused, "case", b"C-19") is None
        assert store.is_destroyed(OLD) and store.locate(b"C-19") == []
    assert b"late value" not in recover(path, IDENTITY) and list_keyring_scopes(path) == {NEW}


@pytest.mark.parametrize("row", range(5))
def test_interrupted_destruction_reads_as_expired_and_is_repeated(
    path: Path, monkeypatch: pytest.MonkeyPatch, row: int
) -> None:
    with open_store(path) as store, monkeypatch.context() as patched, pytest.raises(Unavailable):
        crash_at_row(patched, row)
        store.destroy(OLD)
    with open_store(path) as store:
        assert store.get(OLD, "case", b"A-17") is None and list_scheduled(store) == [OLD, NEW]
        store.destroy(OLD)
        assert list_scheduled(store) == [NEW] and store.locate(b"A-17") == []
    assert list_keyring_scopes(path) == {NEW}


def test_missing_key_of_a_live_scope_is_an_error_and_is_not_replaced(path: Path) -> None:
    ErasableTable(path / "keyring").erase([scoped_store._hash_scope(OLD, b"k")])
    with open_store(path) as store:
        with pytest.raises(StoreCorrupt, match="is missing"):
            store.get(OLD, "case", b"A-17")
        with pytest.raises(StoreCorrupt, match="is missing"):
            store.prepare(OLD, "case", {})
        assert store.get(NEW, "case", b"B-18") == b"about B-18"


@pytest.mark.parametrize("row", range(5))
def test_rows_of_an_interrupted_write_are_scheduled_and_destroyed(
    path: Path, monkeypatch: pytest.MonkeyPatch, row: int
) -> None:
    scope = Scope(b"h" * 32, 1)
    with open_store(path) as store, monkeypatch.context() as patched, pytest.raises(Unavailable):
        crash_at_row(patched, row)
        store.write(store.prepare(scope, "case", {}, terms=[b"C-19", b"shared"]))
    with open_store(path) as store:
        assert scope in store.schedule.iter_oldest_periods()
        store.destroy(scope)
    assert list_keyring_scopes(path) == {OLD, NEW}


def test_rows_that_were_added_during_a_backup_do_not_survive_its_restoration(path: Path) -> None:
    copy = shutil.copytree(path, path.with_name("copy"))
    with open_store(path) as store:
        for scope in (OLD, Scope(b"h" * 32, 1)):
            store.write(store.prepare(scope, "case", {}, terms=[b"late"]))
        ErasableTable(copy / "keyring").add(store._keyring.find(store.cipher.hash(b"late")))
    with open_store(copy) as store:
        assert len(store.locate(b"late")) == 2
        store.erase_orphans()
        assert store.locate(b"late") == [] and store.locate(b"shared") == [OLD, NEW]
        assert store.get(OLD, "case", b"A-17") == b"about A-17"


def test_list_is_ordered_across_scopes_and_loses_destroyed_entries(path: Path) -> None:
    with open_store(path) as store:
        for scope, name, time_ms in ((OLD, b"A-17", 256), (NEW, b"B-18", 9)):
            store_key = store.store_key(scope, "case", name)
            assert store_key is not None
            store.write(store.prepare_list_entry("inbox", time_ms, store_key))
        assert list(store.iter_list("inbox")) == [b"about B-18", b"about A-17"]
        store.destroy(OLD)
        assert [key[:1] for key in store._store.keys(b"") if OLD.to_bytes() in key] == [b"z"]


def test_staged_values_are_readable_and_survive_a_failed_write(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with open_store(tmp_path) as store:
        store.stage(store.prepare(OLD, "table", {b"name": b"staged"}))
        with monkeypatch.context() as patch, pytest.raises(Unavailable):
            patch.setattr(KeyValueStore, "write", Mock(side_effect=Unavailable("disk full")))
            store.write({})
        assert store.get(OLD, "table", b"name") == b"staged"
        store.write({})
    with open_store(tmp_path) as store:
        assert store.get(OLD, "table", b"name") == b"staged"


def test_value_that_is_staged_during_a_write_is_kept_for_the_next(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write = KeyValueStore.write

    def stage_and_write(database: KeyValueStore, *changes: Any) -> None:
        store.stage(store.prepare(OLD, "table", {b"count": b"2"}))
        write(database, *changes)

    with open_store(tmp_path) as store:
        store.write(store.prepare(OLD, "table", {b"count": b"0"}))
        store.stage(store.prepare(OLD, "table", {b"count": b"1"}))
        with monkeypatch.context() as patch:
            patch.setattr(KeyValueStore, "write", stage_and_write)
            store.write({})
        store.write({})
    with open_store(tmp_path) as store:
        assert store.get(OLD, "table", b"count") == b"2"


def test_staged_values_beyond_the_limit_are_written_at_once(tmp_path: Path) -> None:
    values = {b"%d" % number: b"value" for number in range(scoped_store.STAGED_PUTS_MAX + 1)}
    with open_store(tmp_path) as store:
        store.stage(store.prepare(OLD, "table", values))
    with open_store(tmp_path) as store:
        assert len(list(store.values(OLD, "table"))) == len(values)


def test_staged_values_do_not_return_after_their_scope_is_destroyed(tmp_path: Path) -> None:
    with open_store(tmp_path) as store:
        store.stage(store.prepare(OLD, "table", {b"name": b"staged"}))
        store.destroy(OLD)
        store.write({})
        assert not store.is_used(OLD)
