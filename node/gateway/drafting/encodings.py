"""Finds the encodings in which a text file is plausible.

charset-normalizer needs prose, and often errs on a table of a few names. So each candidate is first
scored by whether it yields the common characters of one language. The library decides between
equal scores, and if it cannot, a person must.
"""

import codecs
import re
import unicodedata
from collections.abc import Mapping
from pathlib import Path

import charset_normalizer

SAMPLE_BYTES = 32 * 1024
"""Size of the sample, which consists of the lines that are not ASCII."""

SCORE_MIN = 0.6
"""The score below which even the best encoding is only offered, not suggested."""

SCORE_MARGIN, COHERENCE_MARGIN = 0.02, 0.2
"""The margins by which an encoding wins: in score, or else in charset-normalizer's coherence."""

_BYTE_ORDER_MARKS = {
    codecs.BOM_UTF8: "utf-8",
    codecs.BOM_UTF32_LE: "utf-32",
    codecs.BOM_UTF32_BE: "utf-32",
    codecs.BOM_UTF16_LE: "utf-16",
    codecs.BOM_UTF16_BE: "utf-16",
}

_COMMON_CODES: Mapping[str, tuple[str, tuple[tuple[int, int], ...]]] = {
    "gb18030": ("gb2312", ((0xA1A1, 0xA1FE), (0xA3A1, 0xA3FE), (0xB0A1, 0xD7F9))),
    "cp950": ("big5", ((0xA140, 0xA1FE), (0xA440, 0xC67E))),
    "cp932": ("shift_jis", ((0x8140, 0x8396), (0x889F, 0x9872))),
    "euc_jp": ("euc_jp", ((0xA1A1, 0xA1FE), (0xA3A1, 0xA5F6), (0xB0A1, 0xCFD3))),
    "cp949": ("euc_kr", ((0xA1A1, 0xA1FE), (0xB0A1, 0xC8FE))),
}
"""For each multibyte encoding, its national standard and that standard's most common characters."""

_LATIN = {
    "cp1252": (
        *("äöüßé", "àâçéèêëîïôùûüœ", "áéíóúñüºª", "áàâãçéêíóôõúºª", "àèéìòù", "åäöé", "æøåé"),
        *("õäöüšžé", "áðéíóúýþæö", "àçèéíïòóúü"),
    ),
    "cp1250": ("ąćęłńóśźż", "áčďéěíňóřšťúůýž", "áäčďéíĺľňóôŕšťúýž", "áéíóöőúüű", "ăâîşţ", "čćđšž"),
    "cp1257": ("õäöüšžé", "āčēģīķļņšūž", "ąčęėįšųūž"),
    "cp1254": ("çğıİöşüâ",),
}
"""For each Latin code page, the non-ASCII letters of the languages that use it."""

_SCRIPTS = {
    "cp1251": "[а-яёіїєґўђјљњћџ]+",
    "cp1253": "[ΐά-ώ]+",
    "cp1255": "[א-ת]+",
    "cp1256": "[ء-يپچژگک]+",
    "cp874": "[ก-์]+",
}
"""For each other code page, a pattern for its words in lowercase."""

_PUNCTUATION = "\u00a0€£§°«»–—‘’“”„…№"
_WORD = re.compile(f"[A-Za-z]*[^\0-\x7f{_PUNCTUATION}][^\0-@\\[-`{{-\x7f{_PUNCTUATION}]*")


def find_encodings(path: Path) -> dict[str, str]:
    """Return the plausible encodings of a file, best first, each with an excerpt decoded in it.

    A single result can be suggested. There is none if the file is not text.

    Raises:
        OSError: The file cannot be read.
    """
    with path.open("rb") as file:
        start = file.read(4096)
    for mark, encoding in _BYTE_ORDER_MARKS.items():
        if start.startswith(mark):
            return {encoding: ""}
    # In UTF-16, every delimiter and line break has a NUL. Fewer are stray characters in values.
    if b"\0" in start and start.count(b"\0") >= start.count(b"\n"):
        is_little_endian = start[1::2].count(0) > start[::2].count(0)
        return {"utf-16-le" if is_little_endian else "utf-16-be": ""}
    sample = _read_sample(path)
    texts: dict[str, str] = {}
    for encoding in ("utf-8", *_COMMON_CODES, *_LATIN, *_SCRIPTS):
        try:
            text = sample.decode(encoding)
        except UnicodeDecodeError:
            continue
        # A few Chinese characters in GBK can be valid two-byte UTF-8 by chance.
        if encoding == "utf-8" and not _is_improbable_utf8(text):
            return {encoding: ""}
        if text not in texts.values():
            texts[encoding] = text
    return {encoding: _excerpt(encoding, texts) for encoding in _select(sample, texts)}


def _read_sample(path: Path) -> bytes:
    sample = bytearray()
    with path.open(encoding="latin-1") as file:  # keeps the bytes, and splits at any line break
        for line in file:
            if not line.isascii():
                sample += line.encode("latin-1")
                if len(sample) >= SAMPLE_BYTES:
                    break
    return bytes(sample)


def _is_improbable_utf8(text: str) -> bool:
    """Return whether a text has only a few short non-ASCII words, and they mix scripts."""
    words = _WORD.findall(text)
    return 0 < len(words) < 4 and all(
        max(word) < "\u0800"
        and not re.search("[A-Za-z]", word)
        and len({unicodedata.name(each, "?").split()[0] for each in word}) > 1
        for word in words
    )


def _select(sample: bytes, texts: Mapping[str, str]) -> list[str]:
    scores = {encoding: _score(encoding, text) for encoding, text in texts.items()}
    ranked = sorted(scores, key=lambda encoding: -scores[encoding])
    if not ranked or scores[ranked[0]] < SCORE_MIN:
        return ranked[:6]
    margin = 0 if ranked[0] in _LATIN else SCORE_MARGIN  # Latin code pages differ in few letters
    tied = [each for each in ranked if scores[each] >= scores[ranked[0]] - margin]
    if len(tied) == 1 or tied[0] in _LATIN:  # coherence in Latin script rests on ASCII letters
        return tied
    coherence = {}
    for encoding in tied:
        match = charset_normalizer.from_bytes(sample, cp_isolation=[encoding]).best()
        coherence[encoding] = 0.0 if match is None else match.coherence
    return [each for each in tied if coherence[each] >= max(coherence.values()) - COHERENCE_MARGIN]


def _score(encoding: str, text: str) -> float:
    """Return the fraction of the non-ASCII text that is typical of one language, from 0 to 1."""
    if encoding in _COMMON_CODES:
        scores = [_score_character(encoding, each) for each in text if not each.isascii()]
        # A Latin letter with an accent swallows the letter after it, in the middle of a word.
        inside_words = len(
            re.findall("[a-z][^\0-\x7f](?![^\0-\x7f])|(?<![^\0-\x7f])[^\0-\x7f][a-z]", text)
        )
        return (sum(scores) - inside_words / 2) / len(scores)
    words = _WORD.findall(text)
    cased = [word for word in words if word.isupper() or word[1:] == word[1:].lower()]
    if encoding in _LATIN:
        latin = [word for word in cased if len(word) == 1 or re.search("[A-Za-z]", word)]
        usual = max(
            sum(bool(re.fullmatch(f"[A-Za-z{letters}{letters.upper()}]+", word)) for word in latin)
            for letters in _LATIN[encoding]
        )
    elif encoding in _SCRIPTS:
        matching = [word for word in cased if re.fullmatch(_SCRIPTS[encoding], word.lower())]
        usual = len(matching) if any(len(word) > 1 for word in matching) else 0
    else:
        usual = 0
    if not words:
        return float(encoding in _LATIN)
    # Without capitals, the bytes of one alphabet also form words in most others.
    has_capitals = encoding in _LATIN or any(word[0].isupper() for word in words)
    return usual / len(words) * (1 if has_capitals else 0.85)


def _score_character(encoding: str, character: str) -> float:
    standard, ranges = _COMMON_CODES[encoding]
    try:
        code = int.from_bytes(character.encode(standard))
    except UnicodeEncodeError:
        return 1.0 if character in "·—" else 0.3 if "\u3400" <= character <= "\u9fff" else 0.0
    if any(first <= code <= last for first, last in ranges):
        return 1.0
    return 0.5 if "\u4e00" <= character <= "\u9fff" else 0.0


def _excerpt(encoding: str, texts: Mapping[str, str]) -> str:
    """Return the first words of a decoded sample, preferring those that most others lack."""
    words = dict.fromkeys(_WORD.findall(texts[encoding]))
    distinctive = sorted(words, key=lambda word: sum(word in text for text in texts.values()))
    return " ".join(distinctive[:6])[:60]
