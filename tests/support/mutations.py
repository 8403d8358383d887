"""Single-field mutations of a decoded JSON or MessagePack document, for tests of verifiers.

A verifier passes if it refuses each mutation, or shows for it what it showed for the original.
"""

import base64
import binascii
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

_HEX = re.compile(r"(?:[0-9a-f]{2})+")
_BASE64_LENGTH_MIN = 16


@dataclass(frozen=True)
class Mutation:
    """A document with one field changed. It shares its unchanged parts with the original."""

    description: str
    """The path of the field and what was done to it, such as `$.items[0].time: change to 1`."""

    document: Any


def mutate(document: Any, path: str = "$") -> Iterator[Mutation]:
    """Yield every mutation that changes, deletes, duplicates, reorders or adds one field.

    Args:
        document: Nested dictionaries and lists of strings, bytes, numbers, booleans and None.
        path: The name of `document` in the descriptions.
    """
    if isinstance(document, dict):
        yield from _mutate_mapping(document, path)
    elif isinstance(document, list):
        yield from _mutate_list(document, path)
    else:
        for value in _other_values(document):
            yield Mutation(f"{path}: change to {value!r:.40}", value)


def find_misleading_mutations(document: Any, show: Callable[[Any], object | None]) -> list[str]:
    """Describe the mutations that a verifier accepts, and shows differently from the original.

    Args:
        show: Verifies a document, and returns all that the user is shown, or None if it is refused.
    """
    original = show(document)
    assert original is not None, "the verifier refuses the original document"
    return [
        each.description for each in mutate(document) if show(each.document) not in (None, original)
    ]


def _mutate_mapping(mapping: dict[Any, Any], path: str) -> Iterator[Mutation]:
    yield Mutation(f"{path}: add a field", {**mapping, "added": "forged"})
    if len(mapping) > 1:
        yield Mutation(f"{path}: reorder", dict(reversed(mapping.items())))
    for key, value in mapping.items():
        yield Mutation(
            f"{path}.{key}: delete",
            {other: kept for other, kept in mapping.items() if other != key},
        )
        if value is not None:
            yield Mutation(f"{path}.{key}: change to None", {**mapping, key: None})
        for inner in mutate(value, f"{path}.{key}"):
            yield Mutation(inner.description, {**mapping, key: inner.document})


def _mutate_list(items: list[Any], path: str) -> Iterator[Mutation]:
    yield Mutation(
        f"{path}: add an item", [*items, _other_values(items[-1])[0] if items else "forged"]
    )
    for index, item in enumerate(items):
        before, after = items[:index], items[index + 1 :]
        yield Mutation(f"{path}[{index}]: delete", [*before, *after])
        yield Mutation(f"{path}[{index}]: duplicate", [*before, item, item, *after])
        if after and after[0] != item:
            yield Mutation(
                f"{path}[{index}]: swap with the next", [*before, after[0], item, *after[1:]]
            )
        for inner in mutate(item, f"{path}[{index}]"):
            yield Mutation(inner.description, [*before, inner.document, *after])


def _other_values(value: Any) -> list[Any]:
    """Return replacements of the same type and encoding, which get past a parser."""
    if isinstance(value, bool):
        return [not value]
    if isinstance(value, int | float):
        return [value + 1, value - 1]
    if isinstance(value, bytes):
        return _flip_bits(value) or [b"\x00"]
    if isinstance(value, str):
        return _other_strings(value)
    return ["forged", 1]


def _other_strings(text: str) -> list[str]:
    if _HEX.fullmatch(text):
        return [data.hex() for data in _flip_bits(bytes.fromhex(text))]
    if len(text) >= _BASE64_LENGTH_MIN:
        try:
            return [
                base64.b64encode(data).decode()
                for data in _flip_bits(base64.b64decode(text, validate=True))
            ]
        except binascii.Error, ValueError:
            pass
    # Changing a digit keeps timestamps and numbers in strings well-formed.
    other_digit = re.sub(r"\d(?=\D*$)", lambda digit: str(int(digit[0]) ^ 1), text)
    return [other for other in (other_digit, text + "x") if other != text]


def _flip_bits(data: bytes) -> list[bytes]:
    indexes = sorted({0, len(data) // 2, len(data) - 1}) if data else []
    return [data[:index] + bytes([data[index] ^ 1]) + data[index + 1 :] for index in indexes]
