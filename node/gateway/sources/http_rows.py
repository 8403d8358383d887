"""Parses the JSON of an HTTP source, and finds the rows and columns in it.

A *record* is what the API counts and paginates. Usually each record is one row. With
`rows = "$.persons[*].children[*]"`, each person is a record and each child is a row. The column
`../number` is then the number of the child's parent.
"""

import json
import re
from collections.abc import Iterator
from contextlib import suppress
from decimal import Decimal
from typing import Any, NamedTuple

from node.gateway.sources.base import SourceDataError, find_similar_names, get_codec
from node.gateway.sources.pagination import JsonObject, Page, Selector

PARENT = "../"
"""The prefix of a column that belongs to the object around a row's list."""

COLUMN_DEPTH_MAX = 20
"""Maximum nesting of the columns that `describe` lists."""


_WILDCARD = re.compile(r"\[\*\]|\.\*")
_LAST_MEMBER = re.compile(r"(.+?)(\.[^.\[\]]+|\[[^\[\]]+\])")
_MISSING = object()


class WrongStructure(KeyError):
    """A column's path is ambiguous or leads through another structure, so it may not be absent."""


class JsonRow(NamedTuple):
    """The object of one row, and the object whose list it is in, if `rows` has wildcards."""

    members: JsonObject
    parent: JsonRow | None = None

    def get(self, column: str) -> object:
        """Return the value at a path such as `names.0.given` or `../number`. Raises KeyError."""
        if self.parent is not None and column.startswith(PARENT):
            return self.parent.get(column.removeprefix(PARENT))
        return _resolve(self.members, column)


class RowSelector:
    """Evaluates the setting `rows`, one wildcard at a time.

    A JSONPath selects nothing from a response of the wrong shape, which would pass for "no such
    person". Here, only a list inside a record may be missing, because APIs omit empty lists.

    Attributes:
        depth: The number of objects around a row that a column can refer to.
    """

    def __init__(self, source: str, path: str, *, single: bool) -> None:
        """Raise ValueError if the path is invalid. With `single`, a response has one record."""
        self._source, self._path, self._single = source, path, single
        first, *rest = _WILDCARD.split(path)
        if single and rest and (match := _LAST_MEMBER.fullmatch(first)):
            first, rest = match[1], [match[2], *rest]
        last = rest.pop() if rest else ""
        try:
            self._records = Selector("rows", first)
            self._lists = [Selector("rows", f"${step}") for step in rest]
            self._member = Selector("rows", f"${last}") if last else None
        except ValueError:
            raise ValueError(
                f"rows = {path!r} is not a JSONPath of names, indexes and wildcards, such as "
                "$.data.items or $.persons[*].children[*]"
            ) from None
        self.depth = len(rest) + bool(last)

    def select_records(self, page: Page, *, may_be_missing: bool) -> list[JsonObject]:
        """Return the records of a response. Raises SourceDataError."""
        found = self._records.select(page, default=None if may_be_missing else _MISSING)
        if found is None and (may_be_missing or self._single):
            return []
        return self._list_objects([found] if self._single else found)

    def select_rows(self, record: JsonObject) -> list[JsonRow]:
        """Return the rows of a record. Raises SourceDataError."""
        rows = [JsonRow(record)]
        for selector in self._lists:
            parents, rows = rows, []
            for parent in parents:
                found = selector.select_in(parent.members)
                if found is not None:
                    rows += [JsonRow(each, parent) for each in self._list_objects(found)]
        if self._member is not None:
            members = self._list_objects([self._member.select_in(row.members) for row in rows])
            rows = list(map(JsonRow, members, rows, strict=True))
        return rows

    def _list_objects(self, found: object) -> list[JsonObject]:
        if ".*" in self._path and isinstance(found, dict):  # records by key, not in an array
            found = list(found.values())
        if not isinstance(found, list) or not all(isinstance(each, dict) for each in found):
            expected = "object" if self._single or self._member else "array of objects"
            raise SourceDataError(
                f"{self._source}: the response has no {expected} at rows = {self._path!r}"
            )
        return found


def _resolve(value: Any, path: str) -> object:
    """Follow a path such as `names.0.given`. A null on the way gives None. Raises KeyError."""
    if value is None:
        return None
    head, _, rest = path.partition(".")
    if value in ([], ""):  # how PHP and XML gateways write an empty object
        raise KeyError(path)
    if isinstance(value, list) and head.isdecimal():
        value = {str(index): item for index, item in enumerate(value)}
    if not isinstance(value, dict):
        raise WrongStructure(path)
    if path in value or not rest or (head not in value and find_similar_names(path, list(value))):
        return _get_member(value, path)
    return _resolve(_get_member(value, head), rest)


def _get_member(members: JsonObject, name: str) -> object:
    """Return the member with this name, or else the only one whose name differs in case."""
    value = members.get(name)
    if value is not None and value is not False:
        return value
    similar = [members[each] for each in find_similar_names(name, list(members))]
    if not similar:
        raise KeyError(name)
    # `"protected": null` must not hide `"Protected": true`.
    if len(similar) > 1 and (name not in members or any(each != value for each in similar)):
        raise WrongStructure(name)
    return similar[0]


def list_paths(row: JsonObject, prefix: str = "") -> Iterator[str]:
    """Yield the path of each value in nested objects. A list is one value."""
    for name, value in row.items():
        if isinstance(value, dict) and prefix.count(".") < COLUMN_DEPTH_MAX:
            yield from list_paths(value, f"{prefix}{name}.")
        else:
            yield prefix + name


def _decode(body: bytes, charset: str | None) -> str:
    """Decode JSON in its declared charset, or else as Unicode (RFC 8259 §8.1).

    Many servers declare Latin-1 by default, so that applies only to text that is not Unicode. Other
    charsets cannot be treated like this: 郑伟 in GBK is also valid UTF-8.
    """
    try:
        codec = get_codec(charset or "utf-8")
    except LookupError:
        codec = "utf-8"
    if codec.startswith("utf") or codec in ("ascii", "cp1252"):
        with suppress(UnicodeDecodeError):
            return body.decode(json.detect_encoding(body))
    return body.decode(codec)


def parse_json(body: bytes, charset: str | None) -> Any:
    """Parse JSON with exact numbers."""

    def build_object(members: list[tuple[str, Any]]) -> JsonObject:
        if len(result := dict(members)) < len(members):
            raise ValueError("an object has a duplicate name")
        return result

    def reject_constant(_: str) -> None:
        raise ValueError("JSON has no NaN and no infinity")

    text = _decode(body, charset)
    return json.loads(
        text, parse_float=Decimal, parse_constant=reject_constant, object_pairs_hook=build_object
    )
