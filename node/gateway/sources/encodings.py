"""Detects the encoding of a text file with chardet, for drafts and for every later edition.

chardet's models are made for prose. In a table, its best guess is often wrong: it takes Spanish
names for Polish, and capitals for another alphabet. So it is given only the distinct non-ASCII
words, and its guess counts only if it is far ahead.
"""

import codecs
import re
from contextlib import suppress
from dataclasses import dataclass
from itertools import filterfalse
from pathlib import Path

import chardet

from node.gateway.sources.file_tables import InvalidFile

COMMON_ENCODINGS = (
    *("gb18030", "cp1252", "cp950", "cp932", "euc_jp", "cp949", "cp1250", "cp1257", "cp1254"),
    *("cp1251", "cp1253", "cp1255", "cp1256", "cp874"),
)
"""The legacy encodings that are always considered, and the only ones that drafts suggest."""

START_BYTES = 4096
"""Length of the start of a file, in which UTF-16 and UTF-32 are recognized."""

BLOCK_BYTES = 64 * 1024
"""Number of bytes that are read at a time."""

SAMPLE_BYTES = 128 * 1024
"""Size of the non-ASCII lines after which only lines with a new byte value join the sample."""

EVIDENCE_BYTES_MIN, CONFIDENCE_MIN = 40, 0.05
"""A guess is ignored with fewer non-ASCII bytes in the sample, or with less confidence."""

LEAD_MIN = 3
"""The factor by which a guess must exceed the confidence of a reading to rule that out.

In tables of names and addresses, wrong guesses reach twice the confidence of the right one.
"""

CHANCE_CHARACTERS_MAX = 3
"""One Chinese character in six is valid UTF-8 by chance in GBK, and four in a row hardly ever."""

REMEDY = "set encoding to the one that `concordat dataset propose` suggests"
"""The advice for a file that is not in its declared encoding."""

_ASCII = bytes(range(128))
_BYTE_ORDER_MARKS = (codecs.BOM_UTF8, codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)

# In multibyte encodings, a digit or a symbol after a non-ASCII byte can be part of the character.
_WORD = re.compile(rb"(?:[\x80-\xff][0-9@-~]?|[A-Za-z])+")


@dataclass(frozen=True, slots=True)
class Reading:
    """A sample as one legacy encoding decodes it, with chardet's confidence from 0 to 1."""

    encoding: str
    text: str
    confidence: float

    def rules_out(self, rival: "Reading") -> bool:
        """Return whether chardet is sure that this reading is better than another."""
        evidence_bytes = len(self.text.encode(self.encoding).translate(None, _ASCII))
        return evidence_bytes >= EVIDENCE_BYTES_MIN and self.confidence >= max(
            CONFIDENCE_MIN, LEAD_MIN * rival.confidence
        )


def check_encoding(path: Path, declared: str) -> None:
    """Refuse a file that the declared encoding would decode without an error, but wrongly.

    Args:
        declared: The name of a Python codec, as `get_codec` returns it.

    Raises:
        InvalidFile: The file is evidently in another encoding.
    """
    start = read_start(path)
    if found := detect_unicode(start):
        texts = {start.decode(each, "ignore").removeprefix("\ufeff") for each in (found, declared)}
        if len(texts) > 1:
            raise InvalidFile(f'it is not {declared}; set encoding = "{found}"')
        return
    if declared.startswith(("utf-16", "utf-32")) and b"\n" in start and b"\0" not in start:
        raise InvalidFile(f"it is not {declared}; {REMEDY}")  # a line break would have a NUL
    if declared.startswith("utf"):
        return  # other encodings fail to decode
    sample = read_sample(path)
    text = _decode(sample, declared)
    if sample and (utf8 := _decode(sample, "utf-8")):
        # A Latin code page reads UTF-8 as pairs such as "Â£", which nobody writes. Chinese,
        # Japanese, Korean and Thai ones read it as ordinary characters of their own scripts.
        has_own_script = min("£".encode().decode(declared, "replace")) > "\u07ff"
        if not (text and has_own_script and may_be_utf8_by_chance(utf8)):
            raise InvalidFile(f'it is not {declared}; set encoding = "utf-8"')
    elif text and (likelier := _find_likelier_encoding(sample, declared)):
        raise InvalidFile(f"it is not {declared}, but probably {likelier}; {REMEDY}")


def _find_likelier_encoding(sample: bytes, declared: str) -> str | None:
    # The models know few capitals, so the declared encoding is also tried in lowercase.
    lowercase = sample.decode(declared).lower().encode(declared, "ignore")
    best = rank_readings(sample)[0]
    for data in (sample, lowercase):
        text = _decode(data, declared)
        own = next((each for each in rank_readings(data) if each.text == text), None)
        if own is None or not best.rules_out(own):  # None: chardet lacks this encoding
            return None
    return best.encoding


def read_start(path: Path) -> bytes:
    """Return the first `START_BYTES` of a file."""
    with path.open("rb") as file:
        return file.read(START_BYTES)


def detect_unicode(start: bytes) -> str | None:
    """Return the encoding that a byte order mark shows, or the NULs of UTF-16 or UTF-32."""
    if not start.startswith(_BYTE_ORDER_MARKS) and b"\0" not in start:
        return None
    for name in _guess(start):
        if name.startswith(("utf-8-sig", "utf-16", "utf-32")):
            return name.removesuffix("-sig")
    # chardet takes some short UTF-16 for binary data. The NUL of its first line break shows it.
    line_end = start.find(b"\n")
    if b"\0" in start[: line_end + 2] and start.count(b"\0") >= start.count(b"\n"):
        return "utf-16-be" if line_end % 2 else "utf-16-le"
    return None


def read_sample(path: Path) -> bytes:
    """Return distinct non-ASCII words of a file, one per line, with all its non-ASCII bytes."""
    words: dict[bytes, None] = {}
    size_bytes, known = 0, _ASCII
    with path.open(encoding="latin-1") as file:  # keeps the bytes, and ends lines at any line break
        while block := (file.read(BLOCK_BYTES) + file.readline()).encode("latin-1"):
            if block.isascii() or not block.translate(None, known):
                continue
            lines = filterfalse(bytes.isascii, block.splitlines())
            new = b"\n".join(line for line in lines if line.translate(None, known))
            words |= dict.fromkeys(filterfalse(bytes.isascii, _WORD.findall(new)))
            size_bytes += len(new)
            if size_bytes >= SAMPLE_BYTES:
                known = bytes(set(_ASCII).union(*words))
    return b"".join(word + b"\n" for word in words)  # blanks would favour Korean over Chinese


def may_be_utf8_by_chance(text: str) -> bool:
    """Return whether a sample has only a few two-byte characters, and none in a Latin word.

    For example, `路` in GBK has the same bytes as `·` in UTF-8.
    """
    characters = set(filterfalse(str.isascii, text))
    return (
        0 < len(characters) <= CHANCE_CHARACTERS_MAX
        and max(characters) <= "\u07ff"
        and not re.search("[a-z]|[A-Z]{2}", text)
    )


def rank_readings(sample: bytes) -> list[Reading]:
    """Return the different texts that legacy encodings make of a sample, the likeliest first.

    A text that several encodings yield is named after the first in `COMMON_ENCODINGS`.
    """
    guesses = {name: value for name, value in _guess(sample).items() if not name.startswith("utf")}
    readings: dict[str, Reading] = {}
    for encoding in dict.fromkeys((*COMMON_ENCODINGS, *guesses)):
        if text := _decode(sample, encoding):
            first = readings.get(text, Reading(encoding, text, 0))
            confidence = max(first.confidence, guesses.get(encoding, 0))
            readings[text] = Reading(first.encoding, text, confidence)
    return sorted(readings.values(), key=lambda each: -each.confidence)


def _guess(data: bytes) -> dict[str, float]:
    guesses = chardet.detect_all(
        data, ignore_threshold=True, compat_names=False, no_match_encoding=None
    )
    return {
        codecs.lookup(name).name: each["confidence"]
        for each in guesses
        if (name := each["encoding"])
    }


def _decode(sample: bytes, encoding: str) -> str | None:
    with suppress(UnicodeError):
        return sample.decode(encoding)
    return None
