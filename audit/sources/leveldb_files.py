"""Check of LevelDB's files, byte by byte, against their own checksums, without LevelDB.

LevelDB silently drops a damaged tail of its log, so opening a store proves little. This module
reads the formats themselves (LevelDB's `doc/log_format.md`, `doc/table_format.md` and version
edits):

* `CURRENT` must be exactly "MANIFEST-nnnnnn" and a line feed, and that file must exist.
* A log (`*.log`, `MANIFEST-*`) is blocks of 32 KiB of records: masked CRC-32C (4) ‖ length (2) ‖
  type (1) ‖ data. If fewer than 7 bytes of a block are left, they are zero.
* A table (`*.ldb`, `*.sst`) is blocks, each with a type byte and a masked CRC-32C, named by the
  index and meta-index, and a footer whose padding is zero. Together they cover the whole file.
  A block of type 1 is compressed with Snappy (its `format_description.txt`).
* The manifest names the live tables with their sizes, and the oldest live log.

LevelDB does not read files that the manifest does not name (`LOG`, `LOG.old`, `LOCK`, tables and
logs that are no longer live). A change in them has no effect.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

import cramjam
import google_crc32c

from audit.sources.safe_open import Irregular, read_regular

FILE_BYTES_MAX = 1024**3
"""Limit of a file in bytes. LevelDB begins a new one long before."""

BLOCK_BYTES = 32 * 1024
HEADER_BYTES = 7
FOOTER_BYTES = 48
TRAILER_BYTES = 5
MAGIC = 0xDB4775248B80FB57
_MASK = 0xA282EAD8

SNAPPY_RATIO_MAX = 22
"""Upper bound of Snappy's compression ratio: a copy element of 3 bytes yields at most 64."""

FULL, FIRST, MIDDLE, LAST = 1, 2, 3, 4
ENDS_WITHIN = "the log ends within a record: it was cut, or its writer was killed"


@dataclass(frozen=True, slots=True)
class Damage:
    """Bytes that contradict their checksum or format. offset: bytes into the file."""

    file: str
    offset: int
    what: str


@dataclass(frozen=True, slots=True)
class LogDamage:
    """An incomplete or damaged record of a log. began: its first byte in the file."""

    began: int
    what: str


class _Broken(Exception):
    """The rest of a structure cannot be read."""


@dataclass(slots=True)
class Live:
    """The live files by the manifest. tables: number to size in bytes."""

    tables: dict[int, int] = field(default_factory=dict)
    log_number: int = 0
    previous_log_number: int = 0


def check_files(folder: Path) -> Iterator[Damage]:
    """Yield every damage in the live files of a store."""
    try:
        manifest = manifest_path(folder)
    except OSError as error:
        yield Damage("CURRENT", 0, f"it cannot be read: {error.strerror}")
        return
    if manifest is None:
        yield Damage("CURRENT", 0, "it does not name a manifest that is there")
        return
    live = Live()
    yield from _regular(manifest.name, _check_manifest(manifest, live))
    for table, size in sorted(live.tables.items()):
        yield from _regular(f"{table:06d}.ldb", _check_live_table(folder, table, size))
    for path in live_logs(folder, live):
        yield from _regular(path.name, _check_log(path))


def _regular(name: str, damages: Iterator[Damage]) -> Iterator[Damage]:
    """Yield a file's damages, or the one that it is no regular file."""
    try:
        yield from damages
    except Irregular as error:
        yield Damage(name, 0, f"it cannot be read: {error.strerror}")


def read_live(folder: Path) -> Live:
    """Read the manifest as far as possible."""
    live = Live()
    manifest = manifest_path(folder)
    if manifest is not None:
        list(_check_manifest(manifest, live))
    return live


def drop_foreign_tables(copy: Path) -> None:
    """Remove the tables from a copy of a store that its manifest does not name.

    A store that is open may have written them after the manifest was copied. LevelDB gives their
    numbers again when it opens the copy. If they are links, it would overwrite the store's own
    tables. Raises OSError.
    """
    live = read_live(copy).tables
    for path in copy.iterdir():
        if path.suffix in (".ldb", ".sst") and not (
            _is_number(path.stem) and int(path.stem) in live
        ):
            path.unlink()


def _is_number(name: str) -> bool:
    return name.isascii() and name.isdigit()


def manifest_path(folder: Path) -> Path | None:
    """Return the manifest in force, or None if CURRENT names no existing one. Raises OSError."""
    current = read_regular(folder / "CURRENT", FILE_BYTES_MAX)
    named = re.fullmatch(rb"(MANIFEST-[0-9]{6,})\n", current)
    path = folder / named[1].decode() if named else folder
    return path if path.is_file() else None


def live_logs(folder: Path, live: Live) -> list[Path]:
    """Return the logs that LevelDB replays when it opens the store."""
    return [
        path
        for path in sorted(folder.glob("*.log"))
        if _is_number(path.stem)
        and (int(path.stem) >= live.log_number or int(path.stem) == live.previous_log_number)
    ]


def _check_manifest(path: Path, live: Live) -> Iterator[Damage]:
    for offset, record in log_records(read_regular(path, FILE_BYTES_MAX)):
        if isinstance(record, LogDamage):
            yield Damage(path.name, offset, record.what)
            continue
        try:
            _apply_edit(record, live)
        except (_Broken, IndexError) as error:
            yield Damage(path.name, offset, f"a version edit is unreadable: {error}")


def _check_log(path: Path) -> Iterator[Damage]:
    for offset, record in log_records(read_regular(path, FILE_BYTES_MAX)):
        if isinstance(record, LogDamage):
            yield Damage(path.name, offset, record.what)
        elif len(record) < 12:
            yield Damage(path.name, offset, "a write batch is too short")


def log_records(data: bytes) -> Iterator[tuple[int, bytes | LogDamage]]:
    """Yield (offset, record) for each whole record of a log, and (offset, damage) otherwise."""
    place = 0
    parts: list[bytes] = []
    began = 0
    while place < len(data):
        left = BLOCK_BYTES - place % BLOCK_BYTES
        if left < HEADER_BYTES:
            if any(data[place : place + left]):
                yield place, LogDamage(place, "the padding of a block is not zero")
            place += left
            continue
        if not parts:
            began = place
        fault = fragment_fault(data, place)
        kind = data[place + 6 : place + 7]
        if not fault and kind[0] not in ((MIDDLE, LAST) if parts else (FULL, FIRST)):
            fault = f"a record of type {kind[0]} has no place here"
        if fault:
            yield place, LogDamage(began, fault)
            return
        content = place + HEADER_BYTES
        place = content + int.from_bytes(data[place + 4 : place + 6], "little")
        parts.append(data[content:place])
        if kind[0] in (FULL, LAST):
            yield began, b"".join(parts)
            parts = []
    if parts:
        yield began, LogDamage(began, ENDS_WITHIN)


def fragment_fault(data: bytes, place: int) -> str:
    """Explain why no whole fragment of a record is at this place of a log. Returns "" if one is."""
    size = int.from_bytes(data[place + 4 : place + 6], "little")
    end = place + HEADER_BYTES + size
    if place + HEADER_BYTES > len(data) or end > len(data):
        return ENDS_WITHIN
    if HEADER_BYTES + size > BLOCK_BYTES - place % BLOCK_BYTES:
        return "a record reaches beyond its block"
    if int.from_bytes(data[place : place + 4], "little") != _masked(data[place + 6 : end]):
        return "a record's checksum does not fit"
    return ""


def _apply_edit(record: bytes, live: Live) -> None:
    place = 0
    while place < len(record):
        tag, place = _varint(record, place)
        if tag in (2, 3, 4, 9):
            value, place = _varint(record, place)
            if tag == 2:
                live.log_number = value
            elif tag == 9:
                live.previous_log_number = value
        elif tag == 1:
            _, place = _text(record, place)
        elif tag == 5:
            _, place = _varint(record, place)
            _, place = _text(record, place)
        elif tag == 6:
            _, place = _varint(record, place)
            number, place = _varint(record, place)
            live.tables.pop(number, None)
        elif tag == 7:
            _, place = _varint(record, place)
            number, place = _varint(record, place)
            size, place = _varint(record, place)
            _, place = _text(record, place)
            _, place = _text(record, place)
            live.tables[number] = size
        else:
            raise _Broken(f"unknown tag {tag}")


def _check_live_table(folder: Path, number: int, size: int) -> Iterator[Damage]:
    path = folder / f"{number:06d}.ldb"
    if not path.is_file():
        path = folder / f"{number:06d}.sst"
    if not path.is_file():
        yield Damage(f"{number:06d}.ldb", 0, "the manifest names it and it is not there")
        return
    data = read_regular(path, FILE_BYTES_MAX)
    if len(data) != size or size < FOOTER_BYTES:
        yield Damage(path.name, 0, f"it has {len(data)} bytes, the manifest says {size}")
        return
    try:
        yield from _check_table(path.name, data)
    except (_Broken, IndexError) as error:
        yield Damage(path.name, 0, f"it cannot be read: {error}")


def _check_table(name: str, data: bytes) -> Iterator[Damage]:
    footer_at = len(data) - FOOTER_BYTES
    footer = data[footer_at:]
    if int.from_bytes(footer[40:], "little") != MAGIC:
        yield Damage(name, footer_at, "the footer is no table's")
        return
    place = 0
    meta, place = _handle(footer, place)
    index, place = _handle(footer, place)
    if any(footer[place:40]):
        yield Damage(name, footer_at + place, "the footer's padding is not zero")
    blocks = [meta, index]
    for outer in (index, meta):
        damage = _check_block(name, data, outer)
        if damage is not None:
            yield damage
            return
        blocks += [_handle(value, 0)[0] for value in _block_values(data, outer)]
    covered = 0
    for offset, size in sorted(blocks):
        damage = _check_block(name, data, (offset, size))
        if damage is not None:
            yield damage
        if offset != covered:
            yield Damage(name, min(offset, covered), "its blocks do not join")
        covered = offset + size + TRAILER_BYTES
    if covered != footer_at:
        yield Damage(name, covered, "its blocks do not reach its footer")


def table_blocks(data: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield place and decompressed content of each block with keys of an undamaged table."""
    footer = data[-FOOTER_BYTES:]
    index, _ = _handle(footer, _handle(footer, 0)[1])
    for value in _block_values(data, index):
        handle = _handle(value, 0)[0]
        yield handle[0], _content(data, handle)


def _check_block(name: str, data: bytes, handle: tuple[int, int]) -> Damage | None:
    offset, size = handle
    content = data[offset : offset + size + 1]
    trailer = data[offset + size + 1 : offset + size + TRAILER_BYTES]
    if len(trailer) < 4:
        return Damage(name, offset, "a block reaches beyond the file")
    if int.from_bytes(trailer, "little") != _masked(content):
        return Damage(name, offset, "a block's checksum does not fit")
    return None


def _block_values(data: bytes, handle: tuple[int, int]) -> Iterator[bytes]:
    """Yield the values of a block's entries."""
    block = _content(data, handle)
    restarts = int.from_bytes(block[-4:], "little")
    end = len(block) - 4 * (restarts + 1)
    place = 0
    while place < end:
        _, place = _varint(block, place)
        unshared, place = _varint(block, place)
        length, place = _varint(block, place)
        place += unshared
        yield block[place : place + length]
        place += length


def _content(data: bytes, handle: tuple[int, int]) -> bytes:
    """Return a block of a table as it was before it was compressed."""
    offset, size = handle
    block, kind = data[offset : offset + size], data[offset + size]
    if kind > 1:
        raise _Broken(f"a block is compressed in the unknown way {kind}")
    return _decompress(block) if kind else block


def _decompress(block: bytes) -> bytes:
    try:
        # The declared size is untrusted, and cramjam allocates it before it decodes anything.
        size = cramjam.snappy.decompress_raw_len(block)
        if size > min(SNAPPY_RATIO_MAX * len(block), FILE_BYTES_MAX):
            raise _Broken(f"a compressed block of {len(block)} bytes declares {size} bytes")
        return bytes(cramjam.snappy.decompress_raw(block))
    except cramjam.DecompressionError as error:
        raise _Broken(f"a block cannot be decompressed: {error}") from None


def _handle(data: bytes, place: int) -> tuple[tuple[int, int], int]:
    offset, place = _varint(data, place)
    size, place = _varint(data, place)
    return (offset, size), place


def _text(data: bytes, place: int) -> tuple[bytes, int]:
    size, place = _varint(data, place)
    if place + size > len(data):
        raise _Broken("a text reaches beyond its record")
    return data[place : place + size], place + size


def _varint(data: bytes, place: int) -> tuple[int, int]:
    value = shift = 0
    while shift < 70:
        byte = data[place]
        place += 1
        value |= (byte & 0x7F) << shift
        if byte < 0x80:
            return value, place
        shift += 7
    raise _Broken("a number is too long")


def _masked(content: bytes) -> int:
    crc: int = google_crc32c.value(content)
    return (((crc >> 15) | (crc << 17)) + _MASK) & 0xFFFFFFFF
