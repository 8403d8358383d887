"""`erasable_table` behaves like a set, and keeps no copy of an erased row."""

from pathlib import Path
from random import Random
from unittest.mock import patch

import pytest

from node.errors import Unavailable
from node.replication.storage import erasable_table
from node.replication.storage.erasable_table import ROW_BYTES, ErasableTable, copy_buckets


@pytest.fixture
def table(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> ErasableTable:
    monkeypatch.setattr(erasable_table, "BUCKET_BYTES", 4 * ROW_BYTES)
    monkeypatch.setattr(erasable_table, "PREFIX_LENGTHS", (1, 2, 3))
    monkeypatch.setattr("os.fsync", lambda _: None)
    return ErasableTable(tmp_path)


def test_files_contain_each_live_row_once_and_nothing_else(table: ErasableTable) -> None:
    random, expected = Random(1), set[bytes]()
    digests = [random.randbytes(16) for _ in range(100)]
    for _ in range(5):
        chosen = random.choices(digests, k=100) + digests[:1] * 30
        rows = [digest + random.randbytes(8) + bytes(104) for digest in chosen]
        table.add(rows + sorted(expected)[::5])
        expected.update(rows)
        erased = random.sample(sorted(expected), 60)
        table.erase(erased)
        expected.difference_update(erased)
        assert sorted(row for each in digests for row in table.find(each)) == sorted(expected)
        files = b"".join(content for _, content in copy_buckets(table.directory))
        assert sum(files) == sum(map(sum, expected))


def test_operations_read_a_bounded_number_of_bounded_files(table: ErasableTable) -> None:
    random = Random(2)
    rows = [random.randbytes(ROW_BYTES) for _ in range(1_500)]
    table.add(rows)
    with patch.object(table, "_read", wraps=table._read) as read:
        table.erase(table.find(rows[-1][:16]))
        table.add(rows[-1:])
    assert read.call_count <= 3 * len(erasable_table.PREFIX_LENGTHS)
    assert max(path.stat().st_size for path in table.directory.iterdir()) == 4 * ROW_BYTES


def test_failed_append_is_overwritten(table: ErasableTable) -> None:
    (table.directory / "6.bucket").write_bytes(b"a" * 50)
    table.add([b"b" * ROW_BYTES])
    assert list(table.scan()) == [b"b" * ROW_BYTES]


def test_erasure_is_written_and_fsynced_again_after_a_failed_fsync(table: ErasableTable) -> None:
    row = b"b" * ROW_BYTES
    table.add([row])
    with patch("os.fsync", side_effect=OSError), pytest.raises(Unavailable):
        table.erase([row])
    with patch("os.fsync") as fsync, patch.object(table, "_write", wraps=table._write) as write:
        table.erase([row])
    write.assert_called_once_with("6.bucket", 0, bytes(ROW_BYTES))
    fsync.assert_called_once()
