"""A file is read whole up to its limit, and refused beyond it without being read to its end."""

import io
from pathlib import Path

import pytest
from support.mailed_files import MAILINGS

from common.bounded_files import FileLimit, FileTooLarge, format_size, read_file
from common.text_files import read_text_file

LIMIT = FileLimit("a note", 2048, "Shorten it.")


@pytest.mark.parametrize("read", [read_file, read_text_file])
def test_file_at_the_limit_is_read_and_a_larger_one_is_refused(read, tmp_path: Path) -> None:
    (path := tmp_path / "note").write_bytes(b"a" * 2047 + b"\n")
    assert read(path, LIMIT) == path.read_bytes()
    path.write_bytes(b"a" * 2049 + b"\n")
    with pytest.raises(FileTooLarge) as raised:
        read(path, LIMIT)
    assert str(raised.value) == f"{path}: it is larger than 2 KiB, the limit for a note"
    assert raised.value.remedy == "Shorten it."


@pytest.mark.parametrize("read", [read_file, read_text_file])
def test_endless_device_is_refused(read) -> None:
    with pytest.raises(FileTooLarge):
        read(Path("/dev/zero"), LIMIT)


def test_stream_is_read_one_byte_past_the_limit() -> None:
    stream = io.BytesIO(bytes(10_000))
    with pytest.raises(FileTooLarge):
        read_file(stream, LIMIT)
    assert stream.tell() == 2049


@pytest.mark.parametrize("mailing", MAILINGS)
def test_limit_applies_to_the_text_before_it_was_mailed(mailing: str) -> None:
    text = b"\n" * 2046 + b"a\n"
    assert read_text_file(io.BytesIO(MAILINGS[mailing](text)), LIMIT) == text
    with pytest.raises(FileTooLarge):
        read_text_file(io.BytesIO(MAILINGS[mailing](b"aa" + text)), LIMIT)


def test_sizes_are_exact() -> None:
    sizes = [2**30, 1536 * 1024, 4_000]
    assert list(map(format_size, sizes)) == ["1 GiB", "1,536 KiB", "4,000 bytes"]
