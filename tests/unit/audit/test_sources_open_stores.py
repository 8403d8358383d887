"""An open store is read through a copy, and writes to the copy never affect the original."""

from pathlib import Path

from audit.sources.directory import DirectorySource
from common import leveldb
from common.leveldb_files import read_live_files


def test_table_written_after_manifest_is_never_overwritten(tmp_path: Path) -> None:
    """LevelDB flushes the copy's log to a table whose number the original may have used."""
    store = tmp_path / "store"
    for turn in range(2):  # the second open flushes the first one's log to a table
        opened = leveldb.DB(str(store), create_if_missing=True)
        opened.put(b"turn", b"%d" % turn)
        opened.close()
    newest = max(int(path.stem) for path in store.glob("*.log"))
    later = [store / f"{newest + more:06d}.ldb" for more in range(1, 9)]
    for path in later:
        path.write_bytes(b"a table of the open store")
    with DirectorySource(store, check=False, copy_to=tmp_path) as source:
        assert source.get(b"turn") == b"1"
    assert read_live_files(store).tables
    assert {path.read_bytes() for path in later} == {b"a table of the open store"}
