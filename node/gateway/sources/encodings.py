"""Finds the plausible encodings of a text file with chardet, for drafts and for later editions."""

import re
from codecs import getincrementaldecoder
from collections import Counter
from contextlib import suppress
from pathlib import Path

import chardet

from node.gateway.sources.file_limits import MIB, ROW_BYTES_MAX, RowTooLarge, check_text_file

COMMON_ENCODINGS = ("utf-8", "gb18030", "cp950", "cp932", "euc_jp", "cp949", "koi8-r", "cp866")
"""Candidates besides chardet's best guesses, which can miss the right one. So are `CODE_PAGES`."""
CODE_PAGES = tuple(f"cp{each}" for each in (1252, 1250, 1257, 1254, 1251, 1253, 1255, 1256, 874))

WORDS_MIN, CONFIDENCE_MIN, LEAD_MIN = 12, 0.05, 3
"""What a guess needs to rule out another. In tables, wrong guesses lead by a factor of up to 2."""

SAMPLE_BYTES_MAX = MIB
"""Far more than the sample of an ordinary file. Each candidate decodes it."""

UNICODE_START = re.compile(rb"\xef\xbb\xbf|\xff\xfe|\xfe\xff|[^\r\n]*(\0[\r\n]|[\r\n]\0)")
"""A byte order mark, or the NUL in the first line break of UTF-16 or UTF-32."""

_WORD = re.compile(rb"(?:[\x80-\xff][0-9@-~]?|[A-Za-z])++")


def find_encodings(path: Path, declared: str = "utf-8") -> dict[str, str]:
    """Return the plausible encodings of a file, best first, each with an excerpt.

    Of encodings that yield the same text, one is listed: `declared`, if it is among them.

    Raises:
        LimitExceeded, OSError: The file cannot be read.
    """
    check_text_file(path)
    sample = _read_sample(path)
    guesses = chardet.detect_all(sample, ignore_threshold=True, compat_names=False)
    scores = {name: each["confidence"] for each in guesses if (name := each["encoding"])}
    texts: dict[str, frozenset[str]] = {}
    for name in (declared, *COMMON_ENCODINGS, *CODE_PAGES, *list(scores)[:6]):
        with suppress(UnicodeError):
            text = getincrementaldecoder(name)().decode(sample)  # the end may be cut off
            texts[name] = frozenset(text.removeprefix("\ufeff").split("\n")) - {""}
    names = {words: name for name, words in reversed(texts.items())}
    if UNICODE_START.match(sample):
        return {names[texts[name]]: "" for name in scores if name[:3] == "utf" and name in texts}
    if "utf-8" in texts:  # but a few letters of no one alphabet are probably GBK, such as `лΰ`
        text = "".join(texts["utf-8"])
        fits = any(text.encode(each, "ignore").decode(each) == text for each in CODE_PAGES)
        is_chance = re.fullmatch("[\x80-\u07ff]{1,3}", text) and not fits
        return {} if is_chance else {names[texts["utf-8"]]: ""}
    support = {  # a guess also supports other encodings, as far as they yield the same words
        words: max(scores.get(each, 0) * len(words & texts[each]) / len(words) for each in texts)
        for name, words in texts.items()
        if not name.startswith("utf")
    }
    top = max(scores.values(), default=0)
    is_sure = sample.count(b"\n") >= WORDS_MIN and top >= CONFIDENCE_MIN
    counts = Counter(word for words in support for word in words)
    return {
        names[words]: " ".join(sorted(sorted(words), key=counts.__getitem__))[:60]
        for words in sorted(support, key=support.__getitem__, reverse=True)
        if not is_sure
        or support[words] * LEAD_MIN >= top
        or sum(map(str.isupper, words)) > 0.8 * len(words)  # chardet's models lack capitals
    }


def _read_sample(path: Path) -> bytes:
    """Return the start of a Unicode file, or else words that have all its non-ASCII byte values."""
    words: dict[bytes, None] = {}
    known, size_bytes = bytes(range(128)), 0
    with path.open(encoding="latin-1", newline="") as file:  # keeps the bytes, knows CR lines
        if UNICODE_START.match(start := file.read(4096).encode("latin-1")):
            return start
        file.seek(0)
        while size_bytes < SAMPLE_BYTES_MAX and (text := file.read(16384)):
            if len(rest := file.readline(ROW_BYTES_MAX + 1)) > ROW_BYTES_MAX:
                raise RowTooLarge("a line")
            block = (text + rest).encode("latin-1")
            if new := block.translate(None, known):
                known += bytes(each for each in range(128, 256) if each in new)
                for match in _WORD.finditer(block):
                    if size_bytes >= SAMPLE_BYTES_MAX:
                        break
                    if (word := match[0]) not in words and not word.isascii():
                        words[word] = None
                        size_bytes += len(word) + 1
    return b"".join(word + b"\n" for word in words)[:SAMPLE_BYTES_MAX] or b"ASCII\n"
