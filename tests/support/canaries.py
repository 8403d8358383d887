"""Search for planted strings, and their digests, in all files that nodes wrote.

It searches every byte of every file, every record of every LevelDB log, joined from its fragments,
every block of every LevelDB table, decompressed, and every key and value of every store as LevelDB
reads them.
"""

import sys
from base64 import b64encode, urlsafe_b64encode
from collections.abc import Collection, Iterator, Sequence
from contextlib import closing
from hashlib import sha256
from pathlib import Path

from audit.sources import leveldb
from audit.sources.leveldb_files import log_records, table_blocks


def written(folder: Path, *, without: Collection[str] = ()) -> Iterator[tuple[str, bytes]]:
    """Yield everything that nodes wrote in a folder, with its place.

    without: names of files and folders that others wrote, such as a department's own source.
    """
    files = [
        path
        for path in sorted(folder.rglob("*"))
        if path.is_file() and not set(path.relative_to(folder).parts) & set(without)
    ]
    for path in files:
        content = path.read_bytes()
        place = str(path.relative_to(folder))
        yield place, content
        if path.suffix == ".log" and (path.parent / "CURRENT").exists():
            for offset, record in log_records(content):
                if isinstance(record, bytes):
                    yield f"{place}, record at {offset}", record
        if path.suffix == ".ldb":
            for offset, block in table_blocks(content):
                yield f"{place}, block at {offset}", block
    for store in [path.parent for path in files if path.name == "CURRENT"]:
        with closing(leveldb.DB(str(store), create_if_missing=False)) as db:
            for key, value in db:
                yield f"{store.relative_to(folder)}: {key.hex()}", key + b"\x00" + value


def needles(texts: Sequence[str]) -> list[bytes]:
    """Return the texts, and the SHA-256 of each: raw, in hexadecimal, in both kinds of base64."""
    found = []
    for text in texts:
        data = text.encode()
        digest = sha256(data).digest()
        encoded = [b64encode(digest)[:42], urlsafe_b64encode(digest)[:42]]
        found += [data, digest, digest.hex().encode(), digest.hex().upper().encode(), *encoded]
    return found


WORD_BYTES = 4


def betrayed(contents: Iterator[tuple[str, bytes]], texts: Sequence[str]) -> tuple[int, list[str]]:
    """Search for texts and their digests. Returns the number of bytes searched, and each place."""
    return located(contents, needles(texts))


def located(
    contents: Iterator[tuple[str, bytes]], wanted: Collection[bytes]
) -> tuple[int, list[str]]:
    """Search for needles. Returns the number of bytes searched, and each place.

    A content is divided into words. If a needle is in it, one of the needle's first four words
    (those that begin at its bytes 0 to 3) is a word of the content. Only these places are compared
    in full.
    """
    assert min(map(len, wanted)) >= 2 * WORD_BYTES - 1
    words: dict[int, set[bytes]] = {}
    for needle in wanted:
        for start in range(WORD_BYTES):
            word = int.from_bytes(needle[start : start + WORD_BYTES], sys.byteorder)
            words.setdefault(word, set()).add(needle)
    known, longest = frozenset(words), max(map(len, wanted))
    searched = 0
    found = []
    for place, content in contents:
        searched += len(content)
        cut = memoryview(content)[: len(content) // WORD_BYTES * WORD_BYTES].cast("I")
        if known.isdisjoint(cut):
            continue
        here = set()
        for number, word in enumerate(cut):
            if word in known:
                middle = number * WORD_BYTES
                near = content[max(0, middle - longest) : middle + longest]
                here |= {needle for needle in words[word] if needle in near}
        found += [f"{place}: {needle!r}" for needle in sorted(here)]
    return searched, found
