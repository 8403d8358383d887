"""The consortium's resident number: the number with which people sign in to My data.

1. The genesis or a governance vote declares its format. Until then, the ledger refuses resident
   subject fields and sign-in issuers.
2. A vote can replace the declaration until the first dataset has a resident field. After that, it
   can only add patterns, because tags and consents depend on each number's official spelling.
3. Contracts check the syntax of patterns, but never match values. Nodes do that, with
   `common.identifiers`.
"""

import re
import string

from contracts.refusals import Refusal
from contracts.state import RESIDENT_NUMBER, Context, View, read
from ledger.codec import Decoder, Format
from ledger.genesis import ResidentNumber

NUMBER_LENGTH_MAX = 64
"""Maximum length of a resident number, in characters."""

_ELEMENT = re.compile(r"(?:([0-9A-Za-z/_-])|\[([0-9A-Za-z/_+*.-]+)\])(?:\{([1-9][0-9]?)\})?")
_CLASS_ITEM = re.compile(r"(.)-(.)|(.)")
_ALPHABETS = (string.digits, string.ascii_uppercase, string.ascii_lowercase)


class ResidentNumberState(Format, frozen=True):
    """The resident number as stored in the state.

    Attributes:
        is_in_use: Whether a dataset other than the built-in access log has ever had a resident
            subject field.
    """

    number: ResidentNumber
    is_in_use: bool


_STATE: Decoder[ResidentNumberState] = Decoder(
    ResidentNumberState, what="resident number", bytes_max=64 * 1024, cache_bytes=64 * 1024
)


def parse_pattern(pattern: str) -> tuple[str, ...]:
    """Return the characters that a pattern allows at each position: ("12", "X") for `[1-2]X`.

    A pattern is a regular expression of fixed length. It has only literals (letters, digits and
    `-/_`), classes (which may also have ranges and `+*.`) and counts such as `{8}`. No number can
    therefore contain a colon, which marks other identifiers (`contracts.catalogue.to_identifier`).

    Raises:
        ValueError: The pattern has another syntax, or its numbers are too long.
    """
    if not pattern or _ELEMENT.sub("", pattern):
        raise ValueError(
            "use only letters, digits, classes and counts, as in [1-9][0-9]{16}[0-9X]; leave out "
            "decorative punctuation, and give one pattern for each length"
        )
    positions: list[str] = []
    for literal, items, count in _ELEMENT.findall(pattern):
        positions += [literal or _expand_class(items)] * int(count or 1)
    if len(positions) > NUMBER_LENGTH_MAX:
        raise ValueError(f"a number has at most {NUMBER_LENGTH_MAX} characters")
    return tuple(positions)


def _expand_class(items: str) -> str:
    if "--" in items:  # Some engines for regular expressions read it as a set difference.
        raise ValueError("a class must not have two hyphens in a row")
    characters: set[str] = set()
    for first, last, single in _CLASS_ITEM.findall(items):
        if single:
            characters.add(single)
        elif first <= last and any(first in each and last in each for each in _ALPHABETS):
            characters.update(map(chr, range(ord(first), ord(last) + 1)))
        else:
            raise ValueError(f"the range {first}-{last} is not within 0-9, A-Z or a-z")
    return "".join(sorted(characters))


def find_pattern_error(number: ResidentNumber) -> str | None:
    """Describe the first invalid or repeated pattern of a declaration, or return None."""
    for pattern in number.patterns:
        try:
            parse_pattern(pattern)
        except ValueError as error:
            return f"the pattern {pattern} is invalid: {error}"
        if number.patterns.count(pattern) > 1:
            return f"the pattern {pattern} is listed twice"
    return None


def get_resident_number(view: View) -> ResidentNumber | None:
    """Return the consortium's resident number, or None if it has declared none."""
    state = read(view, RESIDENT_NUMBER, _STATE)
    return None if state is None else state.number


def get_patterns(view: View) -> tuple[str, ...]:
    """Return the patterns of the resident number. Empty if the consortium has declared none."""
    number = get_resident_number(view)
    return () if number is None else number.patterns


def set_resident_number(context: Context, number: ResidentNumber) -> Refusal | None:
    """Declare, replace or extend the resident number, as a decided proposal requires."""
    problem = find_pattern_error(number)
    if problem is not None:
        return Refusal("invalid-resident-number", problem)
    current = read(context.state, RESIDENT_NUMBER, _STATE)
    if current is not None and number == current.number:
        return Refusal("nothing-to-change", "the resident number is already declared like this")
    if (
        current is not None
        and current.is_in_use
        and not _only_adds_patterns(number, current.number)
    ):
        return Refusal(
            "invalid-resident-number",
            f"datasets already use it, so it must keep its title ({current.number.title}), its "
            f"translations and its patterns ({', '.join(current.number.patterns)})",
        )
    is_in_use = current is not None and current.is_in_use
    context.state.put_value(RESIDENT_NUMBER, ResidentNumberState(number, is_in_use))
    return None


def _only_adds_patterns(new: ResidentNumber, old: ResidentNumber) -> bool:
    has_same_title = (new.title, new.translations) == (old.title, old.translations)
    return has_same_title and set(new.patterns) >= set(old.patterns)


def mark_in_use(context: Context) -> None:
    """Record that a dataset has a resident field. The number must have been declared."""
    number = get_resident_number(context.state)
    assert number is not None, "the dataset has been validated"
    context.state.put_value(RESIDENT_NUMBER, ResidentNumberState(number, is_in_use=True))
