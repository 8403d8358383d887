"""Verification of every byte of a LevelDB store against its checksums, without using LevelDB.

LevelDB silently drops the corrupt tail of a log, so successfully opening a store proves little.
This module parses the file formats itself (LevelDB's `doc/log_format.md`, `doc/table_format.md` and
version edits):

* `CURRENT` must contain exactly "MANIFEST-nnnnnn" and a line feed, and that file must exist.
* A log (`*.log`, `MANIFEST-*`) consists of 32 KiB blocks of records: masked CRC-32C (4) ‖
  length (2) ‖ type (1) ‖ data. A block's remainder of fewer than 7 bytes is zero padding.
* A table (`*.ldb`, `*.sst`) consists of blocks, each with a type byte and a masked CRC-32C, and a
  zero-padded footer. The index and meta-index list the blocks, which must cover the whole file.
  A block of type 1 is compressed with Snappy (see its `format_description.txt`).
* The manifest lists the live tables with their sizes, and the oldest live log.

LevelDB ignores files that the manifest does not reference (`LOG`, `LOG.old`, `LOCK`, obsolete
tables and logs), so changes to them have no effect.
"""

import errno
import os
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path

import cramjam
import google_crc32c

from common.paths import is_regular_file
from common.safe_open import UnsafeFile, read_regular_file

FILE_BYTES_MAX = 1024**3
"""Maximum file size. LevelDB starts a new file long before reaching it."""

BLOCK_BYTES = 32 * 1024
HEADER_BYTES = 7
FOOTER_BYTES = 48
TRAILER_BYTES = 5
MAGIC = 0xDB4775248B80FB57
_CRC_MASK_DELTA = 0xA282EAD8

SNAPPY_RATIO_MAX = 22
"""Upper bound of Snappy's compression ratio: a copy element of 3 bytes yields at most 64."""

# The field tags of a version edit (LevelDB's db/version_edit.cc).
_COMPARATOR, _LOG_NUMBER, _NEXT_FILE_NUMBER, _LAST_SEQUENCE = 1, 2, 3, 4
_COMPACT_POINTER, _DELETED_FILE, _NEW_FILE, _PREVIOUS_LOG_NUMBER = 5, 6, 7, 9

_BATCH_HEADER_BYTES = 12

FULL, FIRST, MIDDLE, LAST = 1, 2, 3, 4
TRUNCATED_RECORD = (
    "the log ends in the middle of a record: it was truncated, or its writer was killed"
)


@dataclass(frozen=True, slots=True)
class Corruption:
    """Bytes at `offset` in a file that violate their checksum or format."""

    file: str
    offset: int
    description: str


@dataclass(frozen=True, slots=True)
class LogCorruption:
    """A truncated or corrupt log record, whose first byte is at `record_offset` in the file."""

    record_offset: int
    description: str


class _ParseError(Exception):
    """The remainder of a structure cannot be parsed."""


@dataclass(slots=True)
class LiveFiles:
    """The live files according to the manifest. `tables` maps file numbers to sizes in bytes."""

    tables: dict[int, int] = field(default_factory=dict)
    log_number: int = 0
    previous_log_number: int = 0
    next_file_number: int = 0


def find_corruptions(
    directory: Path, on_table: Callable[[int], None] = lambda _: None
) -> Iterator[Corruption]:
    """Yield every corruption in the live files of a store.

    Args:
        on_table: Called with the size in bytes of each table that has been checked.
    """
    try:
        manifest = manifest_path(directory)
    except OSError as error:
        yield Corruption("CURRENT", 0, f"it cannot be read: {error.strerror}")
        return
    if manifest is None:
        yield Corruption("CURRENT", 0, "it does not reference an existing manifest")
        return
    live = LiveFiles()
    yield from _report_unsafe_file(manifest.name, _find_manifest_corruptions(manifest, live))
    for table, size in sorted(live.tables.items()):
        yield from _report_unsafe_file(
            f"{table:06d}.ldb", _find_live_table_corruptions(directory, table, size)
        )
        on_table(size)
    for path in live_logs(directory, live):
        yield from _report_unsafe_file(path.name, _find_log_corruptions(path))


def _report_unsafe_file(name: str, corruptions: Iterator[Corruption]) -> Iterator[Corruption]:
    """Yield a file's corruptions, reporting an unsafe file (such as a symlink) as one."""
    try:
        yield from corruptions
    except UnsafeFile as error:
        yield Corruption(name, 0, f"it cannot be read: {error.strerror}")


def read_live_files(directory: Path) -> LiveFiles:
    """Return the live files from as much of the manifest as can be parsed."""
    live = LiveFiles()
    manifest = manifest_path(directory)
    if manifest is not None:
        list(_find_manifest_corruptions(manifest, live))
    return live


def delete_unreferenced_tables(copy: Path) -> None:
    """Delete the tables in a copy of a store that its manifest does not reference.

    A running node may have written them after the manifest was copied. LevelDB reuses their file
    numbers when it opens the copy, and if they are hard links, it would overwrite the original
    store's tables. So it would if a forged manifest listed a number that is not yet assigned.

    Raises:
        OSError: A file cannot be read or deleted.
    """
    files = read_live_files(copy)
    live = {number for number in files.tables if number < files.next_file_number}
    for path in copy.iterdir():
        if path.suffix in (".ldb", ".sst") and not (
            _is_number(path.stem) and int(path.stem) in live
        ):
            path.unlink()


def _is_number(name: str) -> bool:
    return name.isascii() and name.isdigit()


def manifest_path(directory: Path) -> Path | None:
    """Return the current manifest, or None if CURRENT does not reference an existing one.

    Raises:
        OSError: CURRENT cannot be read.
    """
    current = read_regular_file(directory / "CURRENT", FILE_BYTES_MAX)
    match = re.fullmatch(rb"(MANIFEST-[0-9]{6,})\n", current)
    path = directory / match[1].decode() if match else directory
    return path if is_regular_file(path) else None


def live_logs(directory: Path, live: LiveFiles) -> list[Path]:
    """Return the logs that LevelDB replays when it opens the store."""
    return [
        path
        for path in sorted(directory.glob("*.log"))
        if _is_number(path.stem)
        and (int(path.stem) >= live.log_number or int(path.stem) == live.previous_log_number)
    ]


def _find_manifest_corruptions(path: Path, live: LiveFiles) -> Iterator[Corruption]:
    for offset, record in log_records(read_regular_file(path, FILE_BYTES_MAX)):
        if isinstance(record, LogCorruption):
            yield Corruption(path.name, offset, record.description)
            continue
        try:
            _apply_edit(record, live)
        except (_ParseError, IndexError) as error:
            yield Corruption(path.name, offset, f"a version edit is malformed: {error}")


def _find_log_corruptions(path: Path) -> Iterator[Corruption]:
    for offset, record in log_records(read_regular_file(path, FILE_BYTES_MAX)):
        if isinstance(record, LogCorruption):
            yield Corruption(path.name, offset, record.description)
        elif len(record) < _BATCH_HEADER_BYTES:
            yield Corruption(path.name, offset, "a write batch is too short")


def log_records(data: bytes) -> Iterator[tuple[int, bytes | LogCorruption]]:
    """Yield the offset and content of each complete log record, or of a `LogCorruption`."""
    position = 0
    fragments: list[bytes] = []
    record_offset = 0
    while position < len(data):
        remaining = BLOCK_BYTES - position % BLOCK_BYTES
        if remaining < HEADER_BYTES:
            if any(data[position : position + remaining]):
                yield position, LogCorruption(position, "the padding of a block is not zero")
            position += remaining
            continue
        if not fragments:
            record_offset = position
        problem = find_fragment_error(data, position)
        kind = data[position + 6 : position + 7]
        if problem is None and kind[0] not in ((MIDDLE, LAST) if fragments else (FULL, FIRST)):
            problem = f"unexpected record type {kind[0]}"
        if problem is not None:
            yield position, LogCorruption(record_offset, problem)
            return
        content_offset = position + HEADER_BYTES
        position = content_offset + int.from_bytes(data[position + 4 : position + 6], "little")
        fragments.append(data[content_offset:position])
        if kind[0] in (FULL, LAST):
            yield record_offset, b"".join(fragments)
            fragments = []
    if fragments:
        yield record_offset, LogCorruption(record_offset, TRUNCATED_RECORD)


def find_fragment_error(data: bytes, offset: int) -> str | None:
    """Return why the log fragment at `offset` is invalid, or None if it is valid."""
    size = int.from_bytes(data[offset + 4 : offset + 6], "little")
    end = offset + HEADER_BYTES + size
    if offset + HEADER_BYTES > len(data) or end > len(data):
        return TRUNCATED_RECORD
    if HEADER_BYTES + size > BLOCK_BYTES - offset % BLOCK_BYTES:
        return "a record extends beyond its block"
    if int.from_bytes(data[offset : offset + 4], "little") != _masked_crc32c(
        data[offset + 6 : end]
    ):
        return "a record's checksum does not match"
    return None


def _apply_edit(record: bytes, live: LiveFiles) -> None:
    position = 0
    while position < len(record):
        tag, position = _read_varint(record, position)
        if tag in (_LOG_NUMBER, _NEXT_FILE_NUMBER, _LAST_SEQUENCE, _PREVIOUS_LOG_NUMBER):
            value, position = _read_varint(record, position)
            if tag == _LOG_NUMBER:
                live.log_number = value
            elif tag == _PREVIOUS_LOG_NUMBER:
                live.previous_log_number = value
            elif tag == _NEXT_FILE_NUMBER:
                live.next_file_number = value
        elif tag == _COMPARATOR:
            _, position = _read_string(record, position)
        elif tag == _COMPACT_POINTER:
            _, position = _read_varint(record, position)
            _, position = _read_string(record, position)
        elif tag == _DELETED_FILE:
            _, position = _read_varint(record, position)
            number, position = _read_varint(record, position)
            live.tables.pop(number, None)
        elif tag == _NEW_FILE:
            _, position = _read_varint(record, position)
            number, position = _read_varint(record, position)
            size, position = _read_varint(record, position)
            _, position = _read_string(record, position)
            _, position = _read_string(record, position)
            live.tables[number] = size
        else:
            raise _ParseError(f"unknown tag {tag}")


def _find_live_table_corruptions(directory: Path, number: int, size: int) -> Iterator[Corruption]:
    path = directory / f"{number:06d}.ldb"
    if not is_regular_file(path):
        path = directory / f"{number:06d}.sst"
    if not is_regular_file(path):
        yield Corruption(f"{number:06d}.ldb", 0, "it is listed in the manifest but missing")
        return
    data = read_regular_file(path, FILE_BYTES_MAX)
    if len(data) != size or size < FOOTER_BYTES:
        yield Corruption(path.name, 0, f"it has {len(data)} bytes, but the manifest lists {size}")
        return
    try:
        yield from _find_table_corruptions(path.name, data)
    except (_ParseError, IndexError) as error:
        yield Corruption(path.name, 0, f"it cannot be read: {error}")


def _find_table_corruptions(name: str, data: bytes) -> Iterator[Corruption]:
    footer_offset = len(data) - FOOTER_BYTES
    footer = data[footer_offset:]
    if int.from_bytes(footer[40:], "little") != MAGIC:
        yield Corruption(name, footer_offset, "the footer has the wrong magic number")
        return
    position = 0
    meta_index, position = _read_handle(footer, position)
    index, position = _read_handle(footer, position)
    if any(footer[position:40]):
        yield Corruption(name, footer_offset + position, "the footer's padding is not zero")
    blocks = [meta_index, index]
    for index_handle in (index, meta_index):
        corruption = _find_block_corruption(name, data, index_handle)
        if corruption is not None:
            yield corruption
            return
        blocks += [_read_handle(value, 0)[0] for value in _read_block_values(data, index_handle)]
    covered = 0
    for offset, size in sorted(blocks):
        corruption = _find_block_corruption(name, data, (offset, size))
        if corruption is not None:
            yield corruption
        if offset != covered:
            yield Corruption(name, min(offset, covered), "its blocks are not contiguous")
        covered = offset + size + TRAILER_BYTES
    if covered != footer_offset:
        yield Corruption(name, covered, "its blocks do not end at the footer")


def _find_block_corruption(name: str, data: bytes, handle: tuple[int, int]) -> Corruption | None:
    offset, size = handle
    content = data[offset : offset + size + 1]
    trailer = data[offset + size + 1 : offset + size + TRAILER_BYTES]
    if len(trailer) < 4:
        return Corruption(name, offset, "a block extends beyond the end of the file")
    if int.from_bytes(trailer, "little") != _masked_crc32c(content):
        return Corruption(name, offset, "a block's checksum does not match")
    return None


def _read_block_values(data: bytes, handle: tuple[int, int]) -> Iterator[bytes]:
    block = _read_block(data, handle)
    restarts = int.from_bytes(block[-4:], "little")
    end = len(block) - 4 * (restarts + 1)
    position = 0
    while position < end:
        _, position = _read_varint(block, position)
        unshared, position = _read_varint(block, position)
        length, position = _read_varint(block, position)
        position += unshared
        yield block[position : position + length]
        position += length


def _read_block(data: bytes, handle: tuple[int, int]) -> bytes:
    """Return the decompressed content of a table block."""
    offset, size = handle
    block, compression = data[offset : offset + size], data[offset + size]
    if compression > 1:
        raise _ParseError(f"a block has unknown compression type {compression}")
    return _decompress(block) if compression else block


def _decompress(block: bytes) -> bytes:
    try:
        # The declared size is untrusted, and cramjam allocates it before it decodes anything.
        size = cramjam.snappy.decompress_raw_len(block)
        if size > min(SNAPPY_RATIO_MAX * len(block), FILE_BYTES_MAX):
            raise _ParseError(f"a compressed block of {len(block)} bytes declares {size} bytes")
        return bytes(cramjam.snappy.decompress_raw(block))
    except cramjam.DecompressionError as error:
        raise _ParseError(f"a block cannot be decompressed: {error}") from None


def _read_handle(data: bytes, position: int) -> tuple[tuple[int, int], int]:
    offset, position = _read_varint(data, position)
    size, position = _read_varint(data, position)
    return (offset, size), position


def _read_string(data: bytes, position: int) -> tuple[bytes, int]:
    size, position = _read_varint(data, position)
    if position + size > len(data):
        raise _ParseError("a string extends beyond its record")
    return data[position : position + size], position + size


def _read_varint(data: bytes, position: int) -> tuple[int, int]:
    value = shift = 0
    while shift < 70:
        byte = data[position]
        position += 1
        value |= (byte & 0x7F) << shift
        if byte < 0x80:
            return value, position
        shift += 7
    raise _ParseError("a varint is too long")


def _masked_crc32c(content: bytes) -> int:
    crc: int = google_crc32c.value(content)
    return (((crc >> 15) | (crc << 17)) + _CRC_MASK_DELTA) & 0xFFFFFFFF


def copy_store(directory: Path, copy: Path) -> None:
    """Copy a closed store into an empty directory. The copy can be written to.

    Raises:
        UnsafeFile: The store's owner has put a symbolic link or a device in place of a file.
        OSError: A file cannot be read or written.
    """
    for path in directory.iterdir():
        if path.is_symlink():
            continue  # it could point to any file or device on the auditor's machine
        if path.suffix in (".ldb", ".sst"):
            _link_or_copy(path, copy / path.name)
        elif is_regular_file(path) and path.name not in ("LOCK", "LOG", "LOG.old"):
            (copy / path.name).write_bytes(read_regular_file(path, FILE_BYTES_MAX))
    delete_unreferenced_tables(copy)


def _link_or_copy(path: Path, target: Path) -> None:
    try:
        os.link(path, target, follow_symlinks=False)
    except OSError:
        target.write_bytes(read_regular_file(path, FILE_BYTES_MAX))
    # The copy is checked, because the store's owner can replace the original at any time.
    if target.is_symlink() or not is_regular_file(target):
        raise UnsafeFile(errno.EINVAL, f"{path.name} is not a regular file")
