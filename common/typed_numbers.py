"""Finds resident numbers in prose, however a person groups or labels them.

A number on the ledger can never be erased, so whatever has a number's shape counts as one. The
writer can say otherwise, with `+` before a telephone number or `nonpersonal:` before any other.
"""

import re
import unicodedata
from functools import lru_cache

from common.identifiers import NumberFormat
from contracts.resident_number import parse_pattern

_CACHE_SIZE = 16
_CHARACTER_CACHE_SIZE = 8192

_SEPARATOR = r"(?:[._]|\s{0,3}+(?:[-/]\s{0,3}+)?)"
_BOUNDARY = r"(?!(?<=\d)\d|(?<=[a-z])[a-z])"
_OTHER_VALUES = re.compile(
    r"""
      (?<![\d./-]) (?:
          (?:19|20)\d\d ([-./]) [01]?\d \1 [0-3]?\d  # a date
        | [0-3]?\d ([-./]) [0-3]?\d \2 (?:19|20)\d\d
      ) (?![-./]?\d)
    | (?<![\w+]) \+ [1-9] (?:[-.\ ()]{0,2}\d){7,14}? (?![-.\ ()]{0,2}\d)  # E.164
    | (?<![\d.]) (?:[12]?\d?\d\.){3} [12]?\d?\d (?![-./]?\d)  # an IPv4 address
    | \b [0-9a-f]{8} (?:-[0-9a-f]{4}){3} -[0-9a-f]{12} \b  # a UUID
    | \b (?=\d*+[a-f]) [0-9a-f]{16,} \b  # the ID of a grant, a record or a key
    | \b person-[0-9a-f]{12} \b  # a pseudonym
    """,
    re.VERBOSE | re.ASCII,
)
_ROUND_AMOUNT = "000000"
_COMPACT_DATE = r"(?:19|20)\d\d(?:0[1-9]|1[0-2])[0-3]\d(?!\d)"
_MARKED = re.compile(r"nonpersonal[:\uff1a] ?\w++(?:[-./]\w++)*+", re.IGNORECASE | re.ASCII)


def find_numbers(patterns: tuple[str, ...], text: str) -> dict[tuple[int, int], str]:
    """Return the letters and digits of each resident number in a string, by its span.

    A search holds the GIL, so scan a long document one string at a time, in a thread.
    """
    text = _to_ascii(text)
    if not patterns or not (matches := list(_compile(patterns).finditer(text))):
        return {}
    blanked = _OTHER_VALUES.sub(lambda match: "," * len(match[0]), text)
    numbers = {}
    for match in matches:
        start, end = match.span(1)
        number = "".join(filter(str.isalnum, match[1])).upper()
        # A number can enclose a date of birth, but does not start or end in another value.
        if "," not in blanked[start] + blanked[end - 1] and not number.endswith(_ROUND_AMOUNT):
            numbers[start, end] = number
    return numbers


def find_marked_numbers(patterns: tuple[str, ...], text: str) -> set[str]:
    """Return what `find_numbers` finds directly after `nonpersonal:`."""
    marked = ",".join(_MARKED.findall(text))
    return set(find_numbers(patterns, marked).values())


def read_number(patterns: tuple[str, ...], text: str) -> str | None:
    """Return the official spelling of a string that is one number, or None if that is unclear."""
    text = _to_ascii(text)
    numbers = set()
    for positions in map(parse_pattern, patterns):
        if (typed := _compile_parts(positions).fullmatch(text.strip())) is not None:
            parts = (
                part or allowed for part, allowed in zip(typed.groups(), positions, strict=True)
            )
            numbers.add(NumberFormat(patterns).parse("".join(parts), pad=False))
    return numbers.pop() if len(numbers) == 1 else None


def mask_numbers(patterns: tuple[str, ...], text: str) -> str:
    """Overwrite the numbers with asterisks, unless they are marked. The length stays the same."""
    marked = find_marked_numbers(patterns, text)
    for (start, end), number in find_numbers(patterns, text).items():
        if number not in marked:
            text = text[:start] + "*" * (end - start) + text[end:]
    return text


def _to_ascii(text: str) -> str:
    return text if text.isascii() else "".join(map(_to_plain_character, text))


@lru_cache(maxsize=_CHARACTER_CACHE_SIZE)
def _to_plain_character(character: str) -> str:
    """Return one character: a plain digit, letter, hyphen or space in place of its variants."""
    if character.isdecimal():
        return str(int(character))
    category = unicodedata.category(character)
    plain = {"Pd": "-", "Zs": " ", "Cf": " "}.get(category)
    return plain or unicodedata.normalize("NFKC", character)[0]


def _list_classes(positions: tuple[str, ...]) -> list[str]:
    """Return an expression for each position of a pattern. People leave out its punctuation."""
    return [f"[{re.escape(x)}]" + ("" if any(map(str.isalnum, x)) else "?") for x in positions]


def _compile_parts(positions: tuple[str, ...]) -> re.Pattern[str]:
    """Return an expression with a group for each position. A group is preferred to a separator."""
    groups = (f"({each})" for each in _list_classes(positions))
    return re.compile(r"[-./_\s]{0,3}?".join(groups), re.IGNORECASE | re.ASCII)


@lru_cache(maxsize=_CACHE_SIZE)
def _compile(patterns: tuple[str, ...]) -> re.Pattern[str]:
    """Return an expression whose matches may overlap, so that no number hides part of another."""
    shapes, characters = [], ""
    for positions in sorted(map(parse_pattern, patterns), key=len, reverse=True):
        characters += "".join(filter(str.isalnum, "".join(positions)))
        classes = _list_classes(positions)
        shapes.append(_SEPARATOR.join(classes))
        if all("0" in each for each in positions):  # A spreadsheet drops a leading zero.
            shapes.append(f"(?!{_COMPACT_DATE})" + "".join(classes[1:]))
    number = rf"(?=[0-9a-z]){_BOUNDARY}(?=({'|'.join(shapes)}){_BOUNDARY})"
    # A search skips quickly to a class that heeds case. The number is then matched from there.
    start = "".join(sorted({*characters.upper(), *characters.lower(), "0"}))
    return re.compile(f"(?-i:[{start}])(?<={number}.)", re.IGNORECASE | re.ASCII)
