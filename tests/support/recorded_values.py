"""Compares what the code computes with what a release recorded."""

from typing import Any

from ledger.codec import text_error

PROSE = ("description", "words")
"""Members of a vector or a verification result whose wording may change."""


def keeps(recorded: Any, current: Any, *, ignored: tuple[str, ...] = PROSE) -> bool:
    """Return True if a JSON value equals the recorded one, except for what was appended.

    Some verifiers report a format as an array, and others as an object. Both can gain fields.

    Args:
        ignored: Members of the outermost object that are not compared.
    """
    if isinstance(recorded, dict) and isinstance(current, dict):
        return all(
            name in ignored or (name in current and keeps(value, current[name], ignored=()))
            for name, value in recorded.items()
        )
    if isinstance(recorded, list) and isinstance(current, list | dict):
        items = [*current.values()] if isinstance(current, dict) else current
        pairs = zip(recorded, items, strict=False)
        return len(recorded) <= len(items) and all(keeps(*each, ignored=()) for each in pairs)
    return type(recorded) is type(current) and bool(recorded == current)


def list_accepted_characters() -> list[str]:
    """Return the ranges of code points that are valid as a string, such as "0020..007E"."""
    ranges: list[list[int]] = []
    for code_point in range(0x110000):
        if text_error(chr(code_point)) is not None:
            continue
        if ranges and ranges[-1][1] == code_point - 1:
            ranges[-1][1] = code_point
        else:
            ranges.append([code_point, code_point])
    return [f"{first:04X}..{last:04X}" for first, last in ranges]
