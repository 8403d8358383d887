"""Adoption removes the old identity from a store, and nothing else."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from simulation.replicas.clusters import cluster
from simulation.replicas.writes import write_and_wait

from ledger import store_keys
from node.errors import NodeError
from node.replication.replica.adoption import IDENTITY_PREFIXES, adopt_store
from node.replication.replica.errors import AdoptionRefused
from node.replication.replica.ports import Batch, Watermark
from node.replication.storage.leveldb import LedgerStore, check_store

UNUSED_WATERMARK = Watermark(batch_number=0, term=0, vote=None, signed_height=0)

LEDGER_PREFIXES = (
    store_keys.ATTACHED,
    store_keys.BLOCK,
    store_keys.CERTIFICATE,
    store_keys.CHANGED,
    store_keys.DOCUMENT,
    store_keys.EVIDENCE,
    store_keys.LEAF,
    store_keys.LIST_ITEM,
    store_keys.NONCE,
    store_keys.RECORD,
    store_keys.STATE_PAGE,
    store_keys.STATE_VALUE,
    store_keys.TILE,
    store_keys.FORMAT_MARK,
    store_keys.GENESIS_MARK,
    store_keys.TIP_MARK,
    store_keys.VOTERS_MARK,
)


def put(store: LedgerStore, values: dict[bytes, bytes]) -> None:
    store.write(Batch(store.batch_number + 1, values, (), UNUSED_WATERMARK))


def read(store: LedgerStore, prefixes: tuple[bytes, ...] = (b"",)) -> dict[bytes, bytes]:
    return {key: value for key, value in store.scan(b"\0", b"\xff") if key.startswith(prefixes)}


@pytest.fixture
def store(tmp_path: Path) -> Iterator[LedgerStore]:
    """A voter's store with a value of every kind."""
    world, _ = cluster(1, 3)
    write_and_wait(world, world.nodes[0], 1)
    values = dict.fromkeys((*LEDGER_PREFIXES, *IDENTITY_PREFIXES), b"old")
    values[store_keys.KEY_DISABLED_MARK] = b"retired"
    with closing(LedgerStore(tmp_path / "data")) as opened:
        put(opened, values | world.disks[world.nodes[0]].values)
        yield opened


def test_every_key_belongs_to_either_the_ledger_or_the_identity() -> None:
    declared = {value for value in vars(store_keys).values() if isinstance(value, bytes)}
    declared -= {store_keys.MARK, store_keys.BATCH_MARK}  # the store itself numbers its batches
    assert sorted(declared) == sorted((*LEDGER_PREFIXES, *IDENTITY_PREFIXES))


@pytest.mark.parametrize("status", [b"retired", b"rolled-back"])
def test_adoption_keeps_the_ledger_and_removes_the_identity(
    store: LedgerStore, status: bytes
) -> None:
    put(store, {store_keys.KEY_DISABLED_MARK: status})
    ledger = read(store, LEDGER_PREFIXES)

    adopt_store(store)

    assert read(store, LEDGER_PREFIXES) == ledger
    identity = read(store, IDENTITY_PREFIXES)
    assert set(identity) == {store_keys.FIRST_ENTRY_MARK, store_keys.SIGNED_MARK}
    check_store(UNUSED_WATERMARK, store)


@pytest.mark.parametrize(
    ("key", "value", "message"),
    [
        (store_keys.KEY_DISABLED_MARK, b"contradicted", "marked as contradicted"),
        (store_keys.KEY_DISABLED_MARK, b"superseded", "marked as superseded"),
        (store_keys.FORMAT_MARK, b"concordat-store/1", "an older version"),
        (store_keys.FORMAT_MARK, b"concordat-store/999", "a newer version"),
    ],
)
def test_unusable_store_is_refused_and_left_unchanged(
    store: LedgerStore, key: bytes, value: bytes, message: str
) -> None:
    put(store, {key: value})
    before = read(store)
    with pytest.raises(NodeError, match=message):
        adopt_store(store)
    assert read(store) == before


def test_empty_store_is_refused(tmp_path: Path) -> None:
    with closing(LedgerStore(tmp_path)) as empty, pytest.raises(AdoptionRefused, match="no ledger"):
        adopt_store(empty)
