"""Checks a declaration of the resident number before it is signed or proposed.

Two official spellings of one number would split a person in two, and could not be taken back. The
check for them is not part of the contracts, so that a later release can refine it.
"""

from collections.abc import Sequence
from itertools import combinations_with_replacement
from typing import Any

import click
import msgspec

from common.click_types import parse_translations
from contracts.resident_number import find_pattern_error, parse_pattern
from ledger.codec import text_error
from ledger.genesis import PATTERNS_MAX, ResidentNumber
from ledger.translations import Translations

_SEPARATORS = frozenset("-/_.")
"""Interchangeable punctuation. A `+` has a meaning: in Finland and Sweden, it gives the century."""

patterns_option = click.option(
    "--number-pattern",
    "number_patterns",
    multiple=True,
    metavar="PATTERN",
    help="The resident number's format, such as '[0-9]{9}'; repeatable. See "
    "docs/guides/resident-numbers.md.",
)

translations_option = click.option(
    "--number-translation",
    "number_translations",
    multiple=True,
    metavar="TAG=TITLE",
    callback=parse_translations,
    help="The resident number's title in another language; repeatable.",
)


def parse_declaration(
    title: str, patterns: tuple[str, ...], translations: Translations
) -> ResidentNumber:
    """Build a declaration from a command's options. Raises `click.UsageError`."""
    try:
        number = msgspec.convert((title.strip(), patterns, translations), ResidentNumber)
    except msgspec.ValidationError:
        raise click.UsageError(
            f"The resident number needs a title and 1 to {PATTERNS_MAX} --number-pattern options, "
            "each of 1 to 200 characters."
        ) from None
    if (error := text_error(title) or find_declaration_error(number)) is not None:
        raise click.UsageError(f"The resident number cannot be declared: {error}.")
    return number


def declaration_to_json(number: ResidentNumber) -> dict[str, Any]:
    """Return a declaration in the form of the HTTP API."""
    return {
        "title": number.title,
        "patterns": list(number.patterns),
        "translations": dict(number.translations),
    }


def find_declaration_error(number: ResidentNumber) -> str | None:
    """Describe an invalid pattern or a second spelling of the same numbers, or return None."""
    if (error := find_pattern_error(number)) is not None:
        return error
    for first, second in combinations_with_replacement(number.patterns, 2):
        difference = _find_second_spelling(parse_pattern(first), parse_pattern(second))
        if difference is not None:
            patterns = first if first == second else f"{first} and {second}"
            return (
                f"under {patterns}, one number has two spellings that differ in {difference}; "
                "declare only the official spelling, to which nodes convert those of their sources"
            )
    return None


def spell_positions(positions: tuple[str, ...], spelling: str) -> tuple[str, ...]:
    """Return a parsed pattern as a spelling writes it, or () if that is for another length."""
    if spelling.count("#") != len(positions):
        return ()
    remaining = iter(positions)
    return tuple(next(remaining) if each == "#" else each for each in spelling)


def list_ambiguous_patterns(patterns: Sequence[str], spelling: str) -> list[str]:
    """Return the patterns that can match another resident number in this spelling, in any case."""
    if not spelling.strip("#"):
        return []
    parsed = {pattern: parse_pattern(pattern) for pattern in patterns}
    spelled = [spell_positions(positions, spelling) for positions in parsed.values()]
    return [
        pattern
        for pattern, positions in parsed.items()
        if any(_can_match_same_text(positions, each) for each in spelled)
    ]


def _can_match_same_text(first: Sequence[str], second: Sequence[str]) -> bool:
    return len(first) == len(second) and not any(
        set(one.upper()).isdisjoint(other.upper()) for one, other in zip(first, second, strict=True)
    )


def _find_second_spelling(first: tuple[str, ...], second: tuple[str, ...]) -> str | None:
    """Name how two parsed patterns can spell the same number differently, or return None."""
    shorter, longer = sorted((_strip_punctuation(first), _strip_punctuation(second)), key=len)
    padding = longer[: len(longer) - len(shorter)]
    if not all("0" in characters for characters in padding):
        return None
    if not _can_match_same_text(shorter, longer[len(padding) :]):
        return None
    if padding:
        return "leading zeros"
    if list(map(_is_punctuation, first)) != list(map(_is_punctuation, second)):
        return "punctuation"
    for one, other in zip(first, second, strict=True):
        if len(_SEPARATORS.intersection(one + other)) > 1:
            return "punctuation"
        if any(each.isalpha() and each.swapcase() in other for each in one):
            return "case"
    return None


def _strip_punctuation(positions: tuple[str, ...]) -> list[str]:
    return [characters for characters in positions if not _is_punctuation(characters)]


def _is_punctuation(characters: str) -> bool:
    return not any(map(str.isalnum, characters))
