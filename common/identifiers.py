"""Converts between a resident number's official spelling and the spellings of other systems.

Queries, tags and consents have only the official spelling (`contracts.resident_number`). Sources,
services and identity providers may have others, and this module defines which are accepted.
For exports, `node.gateway.sources.casts` translates `NumberFormat.parse` to SQL.
"""

import re
import unicodedata
from dataclasses import dataclass
from functools import lru_cache

from contracts.catalogue import SourceField, normalize_text, to_identifier
from contracts.resident_number import parse_pattern

BLANKS = " \t\n\r\u00a0\u3000"
"""What is trimmed: space, tab, line breaks, no-break space and ideographic space."""

UNREADABLE_PREFIX = "not-a-number:"
"""Precedes a resident field's value that is no resident number. No field can have this name."""

_INVISIBLE_CATEGORIES = ("Cc", "Cf", "Zl", "Zp")
_OTHER_INVISIBLE = re.compile(
    "[\u034f\u115f\u1160\u17b4\u17b5\u180b-\u180f\u2800\u3164\ufe00-\ufe0f\uffa0\ufffc\ufffd"
    "\U000e0100-\U000e01ef]"
)
"""Fillers, variation selectors, and what a decoder leaves of a character that it cannot read."""

_CACHE_SIZE = 256


@dataclass(frozen=True, slots=True)
class NumberFormat:
    """The format of the resident number, and how one system writes it.

    Attributes:
        patterns: Those of the consortium's declaration. If there are none, nothing is a number.
        spelling: A template with a `#` for each character of the number, such as `###.###.###-##`.
            May be empty.
        zeros_max: The most leading zeros that `parse` restores, or None for any number.
    """

    patterns: tuple[str, ...]
    spelling: str = ""
    zeros_max: int | None = None

    @property
    def lengths(self) -> tuple[int, ...]:
        """The lengths that an official number can have, in ascending order."""
        return _list_lengths(self.patterns)

    def is_official(self, text: str) -> bool:
        """Return True if the text is a resident number in its official spelling."""
        return bool(text) and _compile_patterns(self.patterns).fullmatch(text) is not None

    def parse(self, text: str, *, pad: bool = True) -> str | None:
        """Return the official spelling of a stored number, or None unless there is exactly one.

        Args:
            pad: Whether to restore the leading zeros that a numeric column drops.
        """
        text = text.strip(BLANKS)
        # The spelling comes first, so that an added pattern never changes what a value means.
        match = _compile_spelling(self.spelling).fullmatch(text) if self.spelling else None
        bare = "".join(match.groups()) if match else text
        return self._convert(bare, pad=pad) or (text if self.is_official(text) else None)

    def _convert(self, text: str, *, pad: bool) -> str | None:
        if self.is_official(text):
            return text
        if not text.isascii():  # Some other letters become ASCII when their case changes.
            return None
        candidates = {text.upper(), text.lower()}
        if pad and text.isdigit() and text.strip("0"):  # Registers store 0 for "unknown".
            candidates.update(text.zfill(length) for length in self.lengths)
        numbers = [each for each in candidates if self.is_official(each)]
        if len(numbers) != 1:
            return None
        is_too_short = self.zeros_max is not None and len(numbers[0]) - len(text) > self.zeros_max
        return None if is_too_short else numbers[0]

    def convert_spelled(self, text: str) -> str:
        """Make each number in `spelling` official, also in a list, a link or quotation marks."""
        if not self.spelling:
            return text
        spelled = _compile_delimited_spelling(self.spelling)
        return spelled.sub(lambda match: self.parse(match[0]) or match[0], text)

    def spell(self, number: str) -> str:
        """Write a number in `spelling`, or unchanged if that is for numbers of another length."""
        if self.spelling.count("#") != len(number):
            return number
        characters = iter(number)
        return "".join(next(characters) if each == "#" else each for each in self.spelling)

    def list_spellings(self, number: str) -> list[str]:
        """Return the spellings of an official number that a lookup searches for, sorted.

        `parse` converts each of them back to this number, so none can be another person's.
        """
        cases = {number, number.upper(), number.lower()}
        spellings = {*cases, *map(self.spell, cases), number.lstrip("0")}
        own = [each for each in spellings if self.parse(each) == number]
        return sorted([*own, *(f"{each} " for each in own)])

    def find_spelling_error(self) -> str | None:
        """Describe why `spelling` fits no resident number, or return None."""
        if not self.spelling:
            return None
        if self.spelling != self.spelling.strip(BLANKS):
            return "the spelling must not start or end with a blank"
        if self.spelling.count("#") not in self.lengths:
            return (
                f"the spelling {self.spelling} needs one # for each character of the resident "
                f"number, which has {' or '.join(map(str, self.lengths))}"
            )
        return None


def find_local_number_error(text: str) -> str | None:
    """Say how to correct a requested local number that would make its owner seem absent."""
    if text != text.strip():
        return "remove the blanks around the number"
    for each in text:
        if unicodedata.category(each) in _INVISIBLE_CATEGORIES or _OTHER_INVISIBLE.match(each):
            return f"remove the unprintable character U+{ord(each):04X} from the number"
    return None


def derive_identifier(field: SourceField, value: str) -> str:
    """Return the identifier to tag for a subject field's value in a row."""
    if field.subject_kind == "resident":
        # Whether a short value has lost zeros was decided when the row was read.
        return NumberFormat(field.patterns).parse(value, pad=False) or UNREADABLE_PREFIX + value
    return to_identifier(field, normalize_text(value))


def derive_forwarded_identifier(field: SourceField, value: str) -> str:
    """Like `derive_identifier`, for a value in a service call or in a gateway's report."""
    number_format = NumberFormat(field.patterns, field.spelling)
    number = number_format.parse(value)
    if value.isdigit() and number is None:
        # A service that reads an integer ignores surplus zeros, so they must not hide the call.
        number = number_format.parse(value.lstrip("0"))
    return derive_identifier(field, number or value)


def is_unreadable(identifier: str) -> bool:
    """Return True for a resident field's value that is no number, and so is in nobody's log."""
    return identifier.startswith(UNREADABLE_PREFIX)


def describe_format(patterns: tuple[str, ...]) -> str:
    """Say how to write a resident number, for an error that must not repeat the value."""
    return f"write it in the format {' or '.join(patterns)}, without added blanks or punctuation"


def describe_service_format(patterns: tuple[str, ...], spelling: str) -> str:
    """Like `describe_format`, for a service with this spelling, which may be empty."""
    if spelling:
        return f"write it as {spelling}, with a character of {' or '.join(patterns)} for each #"
    return (
        f"{describe_format(patterns)}. If the service needs another spelling, the provider's "
        "steward can declare it with: concordat dataset declare SERVICE --spelling TEMPLATE"
    )


def remove_prefix(identifier: str) -> str:
    """Return the number in a result of `derive_identifier`."""
    return identifier.split(":", 1)[-1]


@lru_cache(maxsize=_CACHE_SIZE)
def _list_lengths(patterns: tuple[str, ...]) -> tuple[int, ...]:
    return tuple(sorted({len(parse_pattern(pattern)) for pattern in patterns}))


@lru_cache(maxsize=_CACHE_SIZE)
def _compile_patterns(patterns: tuple[str, ...]) -> re.Pattern[str]:
    return re.compile("|".join(patterns))


@lru_cache(maxsize=_CACHE_SIZE)
def _compile_spelling(spelling: str) -> re.Pattern[str]:
    return re.compile("(.)".join(map(re.escape, spelling.split("#"))))


@lru_cache(maxsize=_CACHE_SIZE)
def _compile_delimited_spelling(spelling: str) -> re.Pattern[str]:
    return re.compile(rf"(?<![^\s,;|/']){_compile_spelling(spelling).pattern}(?![^\s,;|/'.?])")
