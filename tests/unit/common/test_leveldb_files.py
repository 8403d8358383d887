"""`common.leveldb_files`: decompression of table blocks, and copies of untrusted stores."""

from pathlib import Path

import cramjam
import pytest

from common import leveldb, leveldb_files
from common.safe_open import UnsafeFile


def test_block_with_highest_compression_ratio_is_accepted() -> None:
    content = bytes(2**20)
    assert leveldb_files._decompress(bytes(cramjam.snappy.compress_raw(content))) == content


@pytest.mark.parametrize(
    ("block", "message"),
    [
        (b"\xff\xff\xff\xff\x0f", "declares 4294967295 bytes"),
        (b"\x05a", "cannot be decompressed"),
        (b"\xff", "cannot be decompressed"),
        (b"", "cannot be decompressed"),
    ],
)
def test_invalid_block_is_rejected(block: bytes, message: str) -> None:
    with pytest.raises(leveldb_files._ParseError, match=message):
        leveldb_files._decompress(block)


@pytest.mark.parametrize("name", ["000005.ldb", "000005.log"])
def test_link_that_appears_during_a_copy_is_not_followed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    store, copy, secret = tmp_path / "store", tmp_path / "copy", tmp_path / "secret"
    leveldb.DB(str(store), create_if_missing=True).close()
    copy.mkdir()
    secret.write_text("only for root")
    (store / name).symlink_to(secret)
    is_symlink = Path.is_symlink
    monkeypatch.setattr(Path, "is_symlink", lambda path: path.parent != store and is_symlink(path))
    with pytest.raises(UnsafeFile):
        leveldb_files.copy_store(store, copy)
