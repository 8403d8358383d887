"""A store that 0.5.0 wrote with `plyvel`, on Python 3.11, opens whole with `plyvel-next`."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
from support.factories import InMemoryConsortium
from support.interop_tools import PYTHONS
from support.paths import PROJECT
from support.write_load import verify
from system.upgrade.installations import OLD_COMMIT, Installation

pytestmark = pytest.mark.interop

TAKE_OVER = """
import hashlib, json, os, sys
from contextlib import closing
from pathlib import Path
from common import leveldb
from node.replication.replica.replica import ports
from node.replication.storage.leveldb import LedgerStore, open_database
from support.leveldb_ledger import LedgerBuilder, dataset

def digest(store):
    pairs = list(store.scan(b"", b"\\xff" * 100))
    assert all(store.get(key) == value for key, value in pairs)  # uses the Bloom filters
    return hashlib.sha256(repr(pairs).encode()).hexdigest()

def publish(builder, numbers):
    for number in numbers:
        record = dataset(builder.consortium, "health", f"table-{sys.argv[2]}-{number}")
        assert isinstance(builder.put(record), ports.Accepted)

path = Path(sys.argv[1])
with closing(LedgerStore(path)) as store:
    found = digest(store)
with closing(LedgerBuilder(path)) as builder:
    publish(builder, range(40))
with closing(open_database(path, corruption_remedy="", bloom_filter_bits=10)) as database:
    database.compact_range()
    content_bytes = sum(len(key) + len(value) for key, value in database)
table_bytes = sum(table.stat().st_size for table in path.glob("*.ldb"))
builder = LedgerBuilder(path)
publish(builder, range(40, 50))
report = {"binding": leveldb.DB.__module__, "ratio": table_bytes / content_bytes}
print(json.dumps(report | {"found": found, "left": digest(builder.store)}), flush=True)
os._exit(0)  # like a crash: the last records are only in the log
"""


def take_over(store: Path, name: str, python: str | Path, source: Path) -> dict:
    """Run `TAKE_OVER` with a version's source, and return its report."""
    environment = os.environ | {"PYTHONPATH": str(source / "tests")}
    command = [python, "-c", TAKE_OVER, store, name]
    return json.loads(subprocess.check_output(command, cwd=source, env=environment))


def test_store_that_plyvel_left_in_a_crash_opens_whole(tmp_path: Path) -> None:
    old, store = Installation(tmp_path), tmp_path / "data"
    old.extract_commit(OLD_COMMIT)
    old.install(PYTHONS["3.11"])
    before = take_over(store, "old", old.folder / "venv/bin/python", old.source)
    assert before["binding"].partition(".")[0] == "plyvel"
    assert any(store.glob("*.ldb")) and any(log.stat().st_size for log in store.glob("*.log"))

    after = take_over(store, "new", sys.executable, PROJECT)
    assert after["found"] == before["left"]
    assert after["ratio"] < 1, "the tables are not compressed"
    genesis = InMemoryConsortium(("health", "housing"), voter_count=1).genesis_file
    (tmp_path / "genesis.json").write_bytes(genesis.to_json())
    verify(tmp_path / "genesis.json", store)
