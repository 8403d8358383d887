"""A read of the vault does no work for a large value or a destroyed scope beside its key.

LevelDB verifies each block that it reads. So these tests damage the blocks that must not be read.
"""

import secrets
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from node.gateway.exchange.vault import Vault
from node.replication.credentials.identity import identity_for_vault
from node.replication.replica.errors import StoreCorrupt
from node.replication.storage.kv_store import KeyValueStore
from node.replication.storage.scoped_store import Scope, ScopedStore

EARLIER, SCOPE, LATER = (Scope(bytes([number]) * 32, 1) for number in range(3))
LARGE = secrets.token_bytes(240_000)  # the tags of 7,500 persons
NAMES = [b"%d" % number for number in range(300)]


@contextmanager
def open_store(path: Path) -> Iterator[tuple[ScopedStore, KeyValueStore]]:
    with closing(KeyValueStore(path, version=1, corruption_remedy="", is_large=True)) as store:
        yield ScopedStore(store, bytes(32), corruption_remedy=""), store


def damage(path: Path, stored: bytes | None) -> None:
    """Move the log into a table file, and flip a bit in the middle of a value there."""
    assert stored is not None
    with open_store(path):
        pass
    middle = stored[len(stored) // 2 :][:16]
    (file,) = (each for each in path.glob("*.ldb") if middle in each.read_bytes())
    file.write_bytes(file.read_bytes().replace(middle, bytes([middle[0] ^ 1]) + middle[1:]))


def write_and_damage(path: Path, values: dict[bytes, bytes], name: bytes) -> None:
    with open_store(path) as (scoped, store):
        scoped.write(scoped.prepare(EARLIER, "exchange", {}) | scoped.prepare(LATER, "case", {}))
        scoped.write(scoped.prepare(SCOPE, "exchange", values))
        stored = store.get(scoped.store_key(SCOPE, "exchange", name) or b"")
    damage(path, stored)


@pytest.mark.parametrize("neighbours", [0, 100])
def test_only_its_own_read_touches_a_large_value(tmp_path: Path, neighbours: int) -> None:
    small = {name: name for name in NAMES[:neighbours]}
    write_and_damage(tmp_path, small | {b"large": LARGE}, b"large")
    with open_store(tmp_path) as (scoped, _):
        for name in NAMES:
            assert scoped.get(SCOPE, "exchange", name) == small.get(name)
            for scope in (EARLIER, SCOPE, LATER):
                assert scoped.get(scope, "tagged-access", name) is None
        assert scoped.get(SCOPE, "exchange", b"absent") is None


def test_large_value_is_stored_as_the_previous_release_reads_it(tmp_path: Path) -> None:
    with open_store(tmp_path) as (scoped, store):
        scoped.write(scoped.prepare(SCOPE, "exchange", {b"large": LARGE}))
        key, cipher = scoped.store_key(SCOPE, "exchange", b"large"), scoped.get_cipher(SCOPE)
        assert key is not None and cipher is not None
        assert cipher.decrypt(key, store.get(key) or b"") == LARGE
        assert list(scoped.values(SCOPE, "exchange")) == [LARGE]
        scoped.destroy(SCOPE)
        assert not list(store.keys(b"d"))


def test_read_does_not_walk_through_a_destroyed_scope(tmp_path: Path) -> None:
    with open_store(tmp_path) as (scoped, store):
        scoped.write(scoped.prepare(EARLIER, "subject", {}))
        values = {b"%d" % number: bytes(500) for number in range(2_000)}
        scoped.write(scoped.prepare(SCOPE, "subject", values))
        _, stored = list(store.scan(b"d"))[1_000]
    with open_store(tmp_path) as (scoped, _):
        scoped.destroy(SCOPE)
        scoped.destroy(SCOPE)
    damage(tmp_path, stored)
    with open_store(tmp_path) as (scoped, store):
        assert scoped.get(EARLIER, "subject", b"absent") is None
        with pytest.raises(StoreCorrupt):
            store.get(b"d" + SCOPE.to_bytes() + b"\0")


def test_only_its_own_read_touches_a_large_scan_of_a_source(tmp_path: Path) -> None:
    identity = identity_for_vault(bytes(32))
    with closing(Vault(tmp_path, identity)) as vault:
        for source in ("kept", "removed"):
            vault.source_scans.put(source, LARGE)
        vault.source_scans.keep_only(["kept"])
        assert (vault.source_scans.get("kept"), vault.source_scans.get("removed")) == (LARGE, None)
        stored = max((value for _, value in vault._storage.store.scan(b"m")), key=len)
    damage(tmp_path, stored)
    with closing(Vault(tmp_path, identity)) as vault:
        assert vault.subjects.counter.get_count(SCOPE).known == 0
        assert vault._storage.store.get(b"d") is None
