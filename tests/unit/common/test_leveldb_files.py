"""`common.leveldb_files`: decompression of table blocks."""

import cramjam
import pytest

from common import leveldb_files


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
