"""Searches everything that nodes wrote to disk for canary strings and their digests.

The search covers the raw bytes of every file, every LevelDB log record (reassembled from its
fragments), every LevelDB table block (decompressed), and every key and value of every store.
"""

import sys
from base64 import b64encode, urlsafe_b64encode
from collections.abc import Collection, Iterator, Sequence
from contextlib import closing
from hashlib import sha256
from pathlib import Path

from common import leveldb
from common.leveldb_files import log_records
from support.forensics import table_blocks


def iter_stored_data(
    directory: Path, *, without: Collection[str] = ()
) -> Iterator[tuple[str, bytes]]:
    """Yield (location, content) for all data under a directory.

    Args:
        without: Names of files and directories to skip, such as a department's source database.
    """
    files = [
        path
        for path in sorted(directory.rglob("*"))
        if path.is_file() and not set(path.relative_to(directory).parts) & set(without)
    ]
    for path in files:
        content = path.read_bytes()
        location = str(path.relative_to(directory))
        yield location, content
        if path.suffix == ".log" and (path.parent / "CURRENT").exists():
            for offset, record in log_records(content):
                if isinstance(record, bytes):
                    yield f"{location}, record at {offset}", record
        if path.suffix == ".ldb":
            for offset, block in table_blocks(content):
                yield f"{location}, block at {offset}", block
    for store in [path.parent for path in files if path.name == "CURRENT"]:
        with closing(leveldb.DB(str(store), create_if_missing=False)) as db:
            for key, value in db:
                yield f"{store.relative_to(directory)}: {key.hex()}", key + b"\x00" + value


def make_needles(canaries: Sequence[str]) -> list[bytes]:
    """Return each string and its SHA-256 digest: raw, hexadecimal, base64 and base64url."""
    patterns = []
    for text in canaries:
        data = text.encode()
        digest = sha256(data).digest()
        encoded = [b64encode(digest)[:42], urlsafe_b64encode(digest)[:42]]
        patterns += [data, digest, digest.hex().encode(), digest.hex().upper().encode(), *encoded]
    return patterns


WORD_BYTES = 4


def find_canaries(
    contents: Iterator[tuple[str, bytes]], canaries: Sequence[str]
) -> tuple[int, list[str]]:
    """Search for strings and their digests. Returns the bytes searched and the matches."""
    return find_needles(contents, make_needles(canaries))


def find_needles(
    contents: Iterator[tuple[str, bytes]], patterns: Collection[bytes]
) -> tuple[int, list[str]]:
    """Search for byte strings. Returns the number of bytes searched and the matches.

    Each content is split into aligned 4-byte words. If a needle occurs in it, one of the words at
    offsets 0 to 3 of the needle equals an aligned word. Only those positions are compared in full.
    """
    assert min(map(len, patterns)) >= 2 * WORD_BYTES - 1
    needles_by_word: dict[int, set[bytes]] = {}
    for needle in patterns:
        for start in range(WORD_BYTES):
            word = int.from_bytes(needle[start : start + WORD_BYTES], sys.byteorder)
            needles_by_word.setdefault(word, set()).add(needle)
    needle_words, longest = frozenset(needles_by_word), max(map(len, patterns))
    searched_bytes = 0
    matches = []
    for location, content in contents:
        searched_bytes += len(content)
        content_words = memoryview(content)[: len(content) // WORD_BYTES * WORD_BYTES].cast("I")
        if needle_words.isdisjoint(content_words):
            continue
        matched = set()
        for number, word in enumerate(content_words):
            if word in needle_words:
                offset = number * WORD_BYTES
                window = content[max(0, offset - longest) : offset + longest]
                matched |= {needle for needle in needles_by_word[word] if needle in window}
        matches += [f"{location}: {needle!r}" for needle in sorted(matched)]
    return searched_bytes, matches
