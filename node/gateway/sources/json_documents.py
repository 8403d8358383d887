"""Reads a JSON file from front to back, and locates its rows.

Only a window of the text is held, and no call into C gets more than a row of it. So a large file
neither takes more memory than a small one, nor stalls the event loop.
"""

import json
import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path
from typing import Any, TextIO

import msgspec
from jsonpath import JSONPath, JSONPathEnvironment, JSONPathError
from jsonpath.selectors import IndexSelector, NameSelector
from msgspec import Raw

from node.gateway.sources import file_limits
from node.gateway.sources.file_limits import ROW_BYTES_MAX, RowTooLarge, TooDeep
from node.gateway.sources.file_tables import InvalidFile

Location = tuple[str | int, ...]
"""The member names and array indexes that lead to a value."""

EXPECTED = "expected an array of objects, an object that contains one, or one object per line"

WINDOW_CHARACTERS = 256 * 1024
"""How much text is read at once, unless a value is longer."""

_CUT_CHARACTERS = 2
"""What can remain of a number, as in `1e+`, if the end of the window cuts it."""

_CONTENT = re.compile(r"[^ \t\r\n]")

_VALIDATOR = msgspec.json.Decoder(Raw)
"""Python's parser tells where a value ends, but also accepts `NaN` and lone surrogates."""

_SKIPPER = json.JSONDecoder(parse_int=len, parse_float=len)


class JsonCursor:
    """A position in a file. The methods raise InvalidFile if the file is malformed."""

    def __init__(self, file: TextIO) -> None:
        self._file = file
        self._text, self._position = "", 0
        self._dropped_bytes = 0

    def peek(self) -> str:
        """Move to the next character that is not blank, and return it, or "" at the end."""
        while not (found := _CONTENT.search(self._text, self._position)):
            self._position = len(self._text)
            if not self._read_more():
                return ""
        self._position = found.start()
        return found[0]

    def read(self, decoder: json.JSONDecoder = _SKIPPER, *, errors: str = "surrogateescape") -> Any:
        """Decode the next value.

        Args:
            errors: With `strict`, raise UnicodeError if the value is not UTF-8.

        Raises:
            RowTooLarge, RecursionError: The value exceeds a limit.
        """
        self.peek()
        is_final = False
        while (found := self._decode(decoder, errors, is_final)) is None:
            if is_final or len(self._text) - self._position > ROW_BYTES_MAX + _CUT_CHARACTERS:
                raise self._explain_failure()
            is_final = not self._read_more()
        return found[0]

    def skip(self, depth: int = 0) -> None:
        """Move past the next value, of any size."""
        start = self.peek()
        if start not in ("[", "{"):
            self.read()
            return
        if depth > file_limits.DEPTH_MAX:
            raise TooDeep("it")
        with suppress(RecursionError):
            if self._decode(_SKIPPER, "surrogateescape", is_final=False):
                return
        for _ in self.iter_items() if start == "[" else self._iter_names():
            self.skip(depth + 1)

    def iter_items(self, brackets: str = "[]") -> Iterator[int]:
        """Yield the indexes of the next array. The caller reads or skips each item."""
        self._expect(brackets[0])
        if self.peek() != brackets[1]:
            for index in count():
                yield index
                if not self._text.startswith(",", self._position) and self.peek() != ",":
                    break
                self._position += 1
        self._expect(brackets[1])

    def iter_members(self) -> Iterator[str]:
        """Yield the names of the next object. The caller reads or skips each value."""
        hashes: set[int] = set()
        for number, name in enumerate(self._iter_names(), 1):
            limit = file_limits.JSON_MEMBERS_MAX
            file_limits.check_count(number, limit, "keys in one object", "delete some")
            hashes.add(hash(name))
            if len(hashes) < number:
                raise InvalidFile("an object repeats a key; give each value a key of its own")
            yield name

    @contextmanager
    def looking_ahead(self) -> Iterator[None]:
        """Return to the current position after the block."""
        offset, state = self._file.tell(), (self._text, self._position, self._dropped_bytes)
        try:
            yield
        finally:
            self._file.seek(offset)
            self._text, self._position, self._dropped_bytes = state

    def _iter_names(self) -> Iterator[str]:
        for _ in self.iter_items("{}"):
            if self.peek() != '"':
                raise self._describe_malformed()
            name = self.read()
            self._expect(":")
            yield name

    def _expect(self, character: str) -> None:
        if self.peek() != character:
            raise self._describe_malformed()
        self._position += 1

    def _decode(self, decoder: json.JSONDecoder, errors: str, is_final: bool) -> tuple[Any] | None:
        """Return the next value and move past it, if it is valid and ends within the window."""
        text, start = self._text, self._position
        try:
            value, end = decoder.raw_decode(text, start)
            _VALIDATOR.decode(text[start:end].encode("utf-8", errors))
        except json.JSONDecodeError, msgspec.DecodeError:
            return None
        if not is_final and end + _CUT_CHARACTERS >= len(text):
            return None
        self._position = end
        return (value,)

    def _read_more(self) -> bool:
        """Drop the text before the position, and double the rest. Return False at the end."""
        rest = self._text[self._position :]
        size = min(max(len(rest), WINDOW_CHARACTERS), ROW_BYTES_MAX + WINDOW_CHARACTERS - len(rest))
        try:
            more = self._file.read(size)
        except UnicodeError:
            raise InvalidFile(f"it is truncated or malformed; {EXPECTED}") from None
        self._dropped_bytes += len(_encode(self._text[: self._position]))
        self._text, self._position = rest + more, 0
        return bool(more)

    def _explain_failure(self) -> InvalidFile:
        rest = _encode(self._text[self._position :])
        try:
            _VALIDATOR.decode(rest)
        except msgspec.DecodeError as error:
            offset = re.search(r"\(byte ([0-9]+)\)", str(error))
            if offset and int(offset[1]) < ROW_BYTES_MAX:
                return self._describe_malformed(int(offset[1]))
        if len(rest) > ROW_BYTES_MAX:
            return RowTooLarge(f"the value at byte {self._get_offset()}")
        return InvalidFile(f"it is truncated or malformed; {EXPECTED}")

    def _describe_malformed(self, further_bytes: int = 0) -> InvalidFile:
        offset = self._get_offset() + further_bytes
        problem = f"malformed at byte {offset}" if self.peek() else "truncated or malformed"
        return InvalidFile(f"it is {problem}; {EXPECTED}")

    def _get_offset(self) -> int:
        return self._dropped_bytes + len(_encode(self._text[: self._position]))


def _encode(text: str) -> bytes:
    return text.encode("utf-8", "surrogateescape")


@contextmanager
def open_json(path: Path) -> Iterator[JsonCursor]:
    """Open a file in UTF-8, UTF-16 or UTF-32. Raises InvalidFile if it is too large."""
    file_limits.check_size(path, file_limits.JSON_BYTES_MAX, "convert it to CSV or Parquet")
    with path.open("rb") as start:
        encoding = json.detect_encoding(start.read(4))
    errors = "surrogateescape" if encoding == "utf-8" else "strict"  # so that a row is blamed
    with path.open(encoding=encoding, errors=errors, newline="") as file:
        yield JsonCursor(file)


def parse_location(rows: str) -> Location:
    """Parse the setting `rows`, a singular JSONPath (RFC 9535 §2.3.5.1). Raises ValueError."""
    try:
        path = JSONPathEnvironment(strict=True).compile(rows)
    except JSONPathError:
        path = None
    if not isinstance(path, JSONPath) or not path.singular_query():
        raise ValueError(f"rows = {rows!r} is not a JSONPath to one value, such as $.data.items")
    steps: list[str | int] = []
    for segment in path.segments:
        [selector] = segment.selectors
        assert isinstance(selector, NameSelector | IndexSelector)
        steps.append(selector.name if isinstance(selector, NameSelector) else selector.index)
    return tuple(steps)


def iter_rows(cursor: JsonCursor, location: Location | None) -> Iterator[object]:
    """Stop before each row, which the caller reads. Without a location, they are at the top level.

    If the file has several documents, such as the pages of an API, each must have the location.

    Raises:
        InvalidFile: The location has no array, or the file needs a location.
    """
    if location:
        while cursor.peek():
            yield from _iter_array(cursor, location)
    elif cursor.peek() == "[":
        yield from cursor.iter_items()
        if cursor.peek():
            raise InvalidFile(f"it continues after its array; {EXPECTED}")
    elif location is None and _may_be_wrapper(cursor):
        raise InvalidFile(
            'it is a single object; set rows to the array in it, such as rows = "$.features", '
            'or to "$" if the object is the only row'
        )
    else:
        yield from iter(cursor.peek, "")


def _may_be_wrapper(cursor: JsonCursor) -> bool:
    """Return whether a file is a single object with nested values, which may be its rows."""
    is_nested = False
    with cursor.looking_ahead():
        for _ in cursor.iter_members() if cursor.peek() == "{" else ():
            is_nested |= cursor.peek() in ("[", "{")
            cursor.skip()
        return is_nested and not cursor.peek()


def _iter_array(cursor: JsonCursor, location: Location) -> Iterator[int]:
    start = cursor.peek()
    if not location:
        if start != "[":
            cursor.skip()  # It may be malformed.
            raise InvalidFile("it has no array at the path in the setting rows; correct it")
        yield from cursor.iter_items()
        return
    step, is_found = location[0], False
    if isinstance(step, int) and step < 0 and start == "[":
        with cursor.looking_ahead():
            for _ in cursor.iter_items():
                cursor.skip()
                step += 1
    if start in ("[", "{"):
        for key in cursor.iter_items() if start == "[" else cursor.iter_members():
            if key == step:
                is_found = True
                yield from _iter_array(cursor, location[1:])
            else:
                cursor.skip()
    else:
        cursor.skip()
    if not is_found:
        raise InvalidFile("it has nothing at the path in the setting rows; correct it")
