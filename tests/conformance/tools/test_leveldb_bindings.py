"""A ledger store survives a change of Python version, and with it of the LevelDB binding."""

import json
import os
import re
import subprocess
from pathlib import Path

import pytest
from support.factories import InMemoryConsortium
from support.interop_tools import PYTHONS
from support.paths import PROJECT
from support.requirements import needs_file
from support.write_load import verify

pytestmark = pytest.mark.interop

PACKAGES = (
    "cffi|cramjam|google-crc32c|msgspec|plyvel|plyvel-next|pynacl|structlog|typing-extensions"
)
"""What `TAKE_OVER` imports. Installing the whole lock file would take too long."""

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


@pytest.fixture(scope="module")
def interpreters(tmp_path_factory: pytest.TempPathFactory) -> dict[str, tuple[Path, str]]:
    """Provide the interpreter and the `PYTHONPATH` of each binding."""
    lock = (PROJECT / "docker" / "requirements.lock").read_text(encoding="utf-8")
    pins = tmp_path_factory.mktemp("lock") / "pins.txt"
    pins.write_text("".join(re.findall(rf"^(?:{PACKAGES})==.*\n(?: .*\n)+", lock, re.M)))
    locked = ("--no-deps", "--require-hashes", "--only-binary", ":all:", "-r", pins)
    result = {}
    for binding, python in (("plyvel", PYTHONS["3.11"]), ("plyvel_next", PYTHONS["3.12"])):
        needs_file(str(python))
        target = tmp_path_factory.mktemp(binding)
        subprocess.run([python, "-m", "pip", "install", *locked, "--target", target], check=True)
        result[binding] = python, f"{PROJECT}:{PROJECT / 'tests'}:{PROJECT / 'client'}:{target}"
    return result


@pytest.mark.parametrize("first", ["plyvel", "plyvel_next"])
def test_bindings_take_over_each_others_store(
    first: str, interpreters: dict[str, tuple[Path, str]], tmp_path: Path
) -> None:
    [second] = interpreters.keys() - {first}
    store, left = tmp_path / "data", None
    for number, binding in enumerate((first, second, first)):
        python, path = interpreters[binding]
        command = [python, "-c", TAKE_OVER, store, str(number)]
        report = json.loads(subprocess.check_output(command, env=os.environ | {"PYTHONPATH": path}))
        assert report["binding"].partition(".")[0] == binding
        assert left is None or report["found"] == left
        assert any(log.stat().st_size for log in store.glob("*.log"))
        if binding == "plyvel_next":
            assert report["ratio"] < 1, "the tables are not compressed"
        left = report["left"]

    genesis = InMemoryConsortium(("health", "housing"), voter_count=1).genesis_file
    (tmp_path / "genesis.json").write_bytes(genesis.to_json())
    verify(tmp_path / "genesis.json", store)
