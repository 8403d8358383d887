"""Each versioned file or store of a later release is refused as newer, and keeps its content.

Backups and ledger copies are tested with their commands, in `tests/unit/node/admin`.
"""

import asyncio
import json
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from unittest.mock import MagicMock

import duckdb
import pytest
from support.factories import InMemoryConsortium
from support.forged_ledgers import Branch, write_store
from support.leveldb_ledger import dataset
from support.mirrors import mirror_branch

from audit.mirror import Mirror, sync_mirror
from audit.monitor.store import FILE_NAME, FindingStore
from audit.sources.directory import DirectorySource
from audit.sources.loader import read_checkpoint
from audit.sql.database import Database
from audit.verify.trusted_checkpoint import TrustedCheckpointStore
from common import leveldb
from ledger import store_keys
from ledger.anchors import Anchor
from ledger.blocks import VoterSets
from ledger.checkpoints import Checkpoint
from node.gateway.exchange.consumer.idempotency_store import IdempotencyStore
from node.gateway.exchange.external.bulk_journal import BulkJournal
from node.gateway.exchange.vault import Vault
from node.privacy.usage_index.stores import IndexStores, StoreId
from node.replication.credentials.identity import identity_for_vault
from node.replication.storage.kv_store import VERSION_KEY
from node.replication.storage.leveldb import LedgerStore
from node.system.active_alarms import Alarms
from node.web.tokens import TokenStore


def assert_refused(use: Callable[[], object], age: str = "a newer") -> None:
    with pytest.raises(Exception, match=f"is from {age} version of Concordat") as refused:
        use()
    remedy = "Install a newer version" if age == "a newer" else "There is no migration"
    assert remedy in vars(refused.value)["remedy"]


def edit_store(path: Path, changes: dict[bytes, bytes | None]) -> dict[bytes, bytes]:
    """Set or delete keys, and return all of the store's content."""
    with closing(leveldb.DB(str(path))) as database:
        for key, value in changes.items():
            if value is None:
                database.delete(key)
            else:
                database.put(key, value)
        with database.iterator() as pairs:
            return dict(pairs)


def replace_with_next_version(path: Path) -> bytes:
    """Keep nothing of a JSON file but its version, since a later release may change all else."""
    path.write_text(json.dumps({"version": json.loads(path.read_bytes())["version"] + 1}))
    return path.read_bytes()


@pytest.fixture
def branch() -> Branch:
    branch = Branch(InMemoryConsortium(("health",), voter_count=1))
    branch.block(dataset(branch.consortium, "health", "table"))
    branch.certify(("health",))
    return branch


def open_index(path: Path) -> None:
    path.mkdir(exist_ok=True)
    stores = IndexStores(path.parent, MagicMock(), Alarms())
    with closing(stores), stores.open(StoreId("health", 1, 0)):
        pass


SPOOL_STORES: dict[str, Callable[[Path], None]] = {
    "vault": lambda path: Vault(path, identity_for_vault(bytes(32))).close(),
    "bulk": lambda path: BulkJournal(path).close(),
    "retained": lambda path: asyncio.run(
        IdempotencyStore(path, MagicMock(), Alarms(), lambda: 0).close()
    ),
    "health@1@0": open_index,
}


@pytest.mark.parametrize("name", SPOOL_STORES)
@pytest.mark.parametrize(("version", "age"), [(b"\xff" * 8, "a newer"), (None, "an older")])
def test_spool_store(tmp_path: Path, name: str, version: bytes | None, age: str) -> None:
    path = tmp_path / name
    SPOOL_STORES[name](path)
    assert VERSION_KEY in edit_store(path, {})
    before = edit_store(path, {VERSION_KEY: version, b"a": b"content"})
    assert_refused(lambda: SPOOL_STORES[name](path), age)
    assert edit_store(path, {}) == before


@pytest.mark.parametrize("open_store", [LedgerStore, DirectorySource])
@pytest.mark.parametrize(("step", "age"), [(1, "a newer"), (-1, "an older")])
def test_ledger_store(
    branch: Branch, tmp_path: Path, open_store: Callable[[Path], object], step: int, age: str
) -> None:
    path = write_store(branch, tmp_path / "data")
    mark = store_keys.encode_store_version(store_keys.STORE_VERSION + step)
    before = edit_store(path, {store_keys.FORMAT_MARK: mark, store_keys.TIP_MARK: None})
    assert_refused(lambda: open_store(path), age)
    assert edit_store(path, {}) == before


def test_token_file(tmp_path: Path) -> None:
    path = tmp_path / "tokens.json"
    TokenStore(path).add(name="desk", role="app", expires_at_ms=5)
    before = replace_with_next_version(path)
    assert_refused(lambda: TokenStore(path).add(name="other", role="app", expires_at_ms=5))
    assert path.read_bytes() == before


def test_trusted_checkpoint(tmp_path: Path) -> None:
    store = TrustedCheckpointStore(tmp_path)
    anchor = Anchor(Checkpoint(bytes(32), 1, 2, bytes(32)), VoterSets((bytes(32),), ()), 0)
    store.save(anchor)
    path = store.get_path(bytes(32))
    before = replace_with_next_version(path)
    assert_refused(lambda: store.save(anchor))
    assert_refused(lambda: read_checkpoint(path))
    assert path.read_bytes() == before


@pytest.mark.slow
def test_mirror(branch: Branch, tmp_path: Path) -> None:
    def read_files() -> Iterator[tuple[Path, bytes]]:
        return ((file, file.read_bytes()) for file in path.rglob("*") if file.is_file())

    path = mirror_branch(branch, tmp_path)
    replace_with_next_version(path / "mirror.json")
    before = dict(read_files())
    assert_refused(Mirror.open(path).__enter__)
    assert_refused(lambda: sync_mirror(path, str(tmp_path / "data"), genesis=branch.genesis))
    assert dict(read_files()) == before


def test_findings(tmp_path: Path) -> None:
    with FindingStore.open(tmp_path):
        pass
    with closing(sqlite3.connect(tmp_path / FILE_NAME)) as database:
        [version] = database.execute("PRAGMA user_version").fetchone()
        database.executescript(f"DROP TABLE incidents; PRAGMA user_version = {version + 1}")
    before = (tmp_path / FILE_NAME).read_bytes()
    assert_refused(FindingStore.open(tmp_path).__enter__)
    assert (tmp_path / FILE_NAME).read_bytes() == before


@pytest.mark.slow
def test_openings(tmp_path: Path) -> None:
    path = tmp_path / "file.duckdb"
    with Database() as database:
        database.attach_requested_fields(path, read_only=False)
    with duckdb.connect(path) as connection:
        connection.execute("UPDATE format SET version = version + 1; DROP TABLE requested_fields")
    before = path.read_bytes()
    with Database() as database:
        assert_refused(lambda: database.attach_requested_fields(path))
        assert_refused(lambda: database.attach_requested_fields(path, read_only=False))
    assert path.read_bytes() == before
