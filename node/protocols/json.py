"""Parses JSON bodies strictly, selects values by JSONPath (RFC 9535), and removes parts."""

import json
import re
from collections.abc import Iterable, Iterator, Sequence
from functools import cached_property, lru_cache
from typing import Any, NamedTuple, NoReturn

import jsonpath
from jsonpath.segments import JSONPathChildSegment
from jsonpath.selectors import NameSelector, WildcardSelector

REQUEST_VALUES_MAX = 200_000
"""Values in a request, estimated from its commas and brackets. Each takes about 1 kB to search."""

REQUEST_DEPTH_MAX = 200
"""Nested arrays and objects in a request. The parser's own limit depends on Python's version."""

_Location = tuple[int | str, ...]
_ESCAPE = re.compile(r'\\u([0-9a-fA-F]{4})|\\(?=[/"])')
_INNER_SEPARATORS = re.compile(r"(?<=.)[_-]")


class InvalidJson(ValueError):
    """A document is malformed or could be read in more than one way. The message has no data."""


class Number(float):
    """A number that JSONPath filters can compare, and that keeps its spelling in `text`."""

    __slots__ = ("text",)

    def __init__(self, text: str) -> None:
        self.text = text


class RequestObject(dict[str, Any]):
    """An object in a request, whose members a service may match by a similar name.

    Go and .NET ignore case, and Protocol Buffers accept `personId` for `person_id`. So reading a
    member raises InvalidJson if the object has another spelling of its name.
    """

    def __getitem__(self, name: str) -> Any:
        if self._spellings.get(fold_name(name), [name]) != [name]:
            raise InvalidJson(f"the body has another spelling of the member {name}; use this one")
        return super().__getitem__(name)

    @cached_property
    def _spellings(self) -> dict[str, list[str]]:
        spellings: dict[str, list[str]] = {}
        for name in self:
            spellings.setdefault(fold_name(name), []).append(name)
        return spellings


def fold_case(text: str) -> str:
    """Return the same string for all strings that some library compares as equal, ignoring case."""
    return text.upper().casefold().replace("i\u0307", "i")  # Also maps both Turkish i's to i.


def fold_name(name: str) -> str:
    """Return the same string for the snake case, kebab case and camel case of a name."""
    return _INNER_SEPARATORS.sub("", fold_case(name))


def unescape_json(text: str) -> str:
    """Undo JSON's escapes of printable characters in any text, which need not be well-formed."""
    return _ESCAPE.sub(lambda match: chr(int(match[1], 16)) if match[1] else "", text)


def parse_json(text: str, *, is_request: bool) -> Any:
    """Parse a document (RFC 8259) into `Number`s and, for a request, `RequestObject`s.

    Raises:
        InvalidJson: It is malformed, too complex, or repeats a member name.
    """
    if is_request and sum(map(text.count, ",[{")) > REQUEST_VALUES_MAX:
        raise InvalidJson(f"the JSON has more than {REQUEST_VALUES_MAX} values; send fewer")
    try:
        document = json.loads(
            text,
            object_pairs_hook=_build_request_object if is_request else _build_object,
            parse_int=Number,
            parse_float=Number,
            parse_constant=_refuse_constant,
        )
    except json.JSONDecodeError as error:
        raise InvalidJson(f"the JSON is malformed at offset {error.pos}") from None
    except RecursionError:
        raise InvalidJson("the JSON is nested too deeply") from None
    if is_request and _exceeds_depth(document, REQUEST_DEPTH_MAX):
        raise InvalidJson(f"the JSON is nested more than {REQUEST_DEPTH_MAX} levels deep")
    return document


def _exceeds_depth(document: Any, depth_max: int) -> bool:
    level = [document]
    for _ in range(depth_max + 1):
        containers = [value for value in level if isinstance(value, dict | list)]
        if not containers:
            return False
        level = [
            child
            for value in containers
            for child in (value.values() if isinstance(value, dict) else value)
        ]
    return True


def find_values(document: Any, expression: str) -> list[Any]:
    """Return the values that a query selects, with arrays flattened by one level."""
    selected = (match.obj for match in _select(document, _compile(expression)))
    return [item for each in selected for item in (each if isinstance(each, list) else [each])]


def find_members(document: Any, expressions: Iterable[str]) -> list[dict[str, Any]]:
    """Return each value that the queries select, in an object that has only that member."""
    matches = (match for each in expressions for match in _select(document, _compile(each)))
    return [{str(match.parts[-1]): match.obj} for match in matches if match.parts]


def list_selected_members(expression: str) -> list[str]:
    """Return the last member names in a query, such as `id` for `$.parents[*].id`."""
    for segment in reversed(_compile(expression).segments):
        names = [each.name for each in segment.selectors if isinstance(each, NameSelector)]
        if names:
            return names
    return []


def iter_members(document: Any) -> Iterator[tuple[str, object]]:
    """Yield each scalar and object at any depth, with the name of its innermost member."""
    pending = [("", document)]
    while pending:
        name, value = pending.pop()
        if isinstance(value, dict):
            yield name, value
            pending.extend(value.items())
        elif isinstance(value, list):
            pending.extend((name, item) for item in value)
        else:
            yield name, value


def iter_texts(document: Any) -> Iterator[tuple[str, str]]:
    """Like `iter_members`, but yield only strings, and numbers as they are spelled."""
    for name, value in iter_members(document):
        if isinstance(value, str | Number):
            yield name, value.text if isinstance(value, Number) else value


def check_shape(document: Any, expression: str) -> None:
    """Raise InvalidJson unless the objects and arrays on a query's path are as expected.

    `$.ids[*]` selects nothing in `{"ids": "1"}`, but lenient services read that as `["1"]`.
    """
    query = _compile(expression)
    for depth, segment in enumerate(query.segments):
        if not isinstance(segment, JSONPathChildSegment):
            continue
        shapes: dict[type, Any] = {NameSelector: dict, WildcardSelector: dict | list}
        expected = shapes.get(type(segment.selectors[0]), list)
        parents = _select(document, _truncate(query, depth))
        if not all(each.obj is None or isinstance(each.obj, expected) for each in parents):
            raise InvalidJson(f"the body does not have the structure of {expression}")


class FilteredJson(NamedTuple):
    """A document without its withheld parts, and those of them that were inside an array."""

    document: Any
    removed_from_items: list[Any]


def filter_json(
    document: Any, *, keep: Sequence[str], remove: Sequence[str], everywhere: bool = False
) -> FilteredJson:
    """Return the parts that the queries in `keep` select, without those in `remove`.

    The objects and arrays on the path to a kept part stay, so a list keeps its length even if an
    item lacks that part. A part inside a removed one is removed.

    `$` keeps what no other query selects, except members that are named like a removed one: a
    response may have another structure than its description, or repeat a record elsewhere.

    Args:
        everywhere: Whether such members are also removed from inside the other kept parts.
    """
    kept, removed = (
        {match.parts for each in queries for match in _select(document, _compile(each))}
        for queries in (keep, remove)
    )
    containers = {location[:depth] for location in kept for depth in range(len(location))}
    containers.update(_iter_containers(document, keep))
    removed_names = {name for each in remove for name in list_selected_members(each)}
    removed_from_items = []

    def copy(value: Any, location: _Location, is_kept: bool) -> Any:
        if not isinstance(value, dict | list):
            return value
        children = {}
        for key, child in value.items() if isinstance(value, dict) else enumerate(value):
            below = (*location, key)
            has_removed_name = key in removed_names
            is_selected = below in kept or (is_kept and not (everywhere and has_removed_name))
            is_other = () in kept and not has_removed_name
            if below not in removed and (is_selected or is_other or below in containers):
                children[key] = copy(child, below, is_selected)
            elif any(isinstance(part, int) for part in below):
                removed_from_items.append(child)
        return children if isinstance(value, dict) else list(children.values())

    try:
        return FilteredJson(copy(document, (), is_kept=False), removed_from_items)
    except RecursionError:
        raise InvalidJson("the JSON is nested too deeply") from None


def _iter_containers(document: Any, expressions: Iterable[str]) -> Iterator[_Location]:
    """Yield the locations of the objects and arrays that the beginnings of the queries select."""
    queries = map(_compile, expressions)
    starts = (_truncate(each, depth) for each in queries for depth in range(len(each.segments)))
    for start in {str(each): each for each in starts}.values():
        for match in _select(document, start):
            if isinstance(match.obj, dict | list):
                yield match.parts


def serialize_json(document: Any) -> str:
    """Serialize a parsed document. Numbers keep their spelling. Raises InvalidJson."""
    try:
        return _serialize(document)
    except RecursionError:
        raise InvalidJson("the JSON is nested too deeply") from None


def _serialize(value: Any) -> str:
    if isinstance(value, dict):
        members = [f"{_quote(name)}:{_serialize(child)}" for name, child in value.items()]
        return "{" + ",".join(members) + "}"
    if isinstance(value, list):
        return "[" + ",".join(map(_serialize, value)) + "]"
    return value.text if isinstance(value, Number) else _quote(value)


_quote = json.JSONEncoder(ensure_ascii=False).encode


@lru_cache(maxsize=4096)
def _compile(expression: str) -> jsonpath.JSONPath:
    try:
        query = jsonpath.compile(expression, strict=True)
    except jsonpath.JSONPathError:
        raise InvalidJson(f"{expression} is not a JSONPath query; ask the steward") from None
    assert isinstance(query, jsonpath.JSONPath)  # Strict mode has no compound queries.
    return query


def _truncate(query: jsonpath.JSONPath, segments: int) -> jsonpath.JSONPath:
    return jsonpath.JSONPath(env=query.env, segments=query.segments[:segments])


def _select(document: Any, query: jsonpath.JSONPath) -> list[jsonpath.JSONPathMatch]:
    # A string may be a document that was encoded twice, whose content no query would see.
    if not isinstance(document, dict | list | None):
        raise InvalidJson("the JSON is neither an object nor an array")
    try:
        return list(query.finditer(document))
    except (jsonpath.JSONPathError, RecursionError):
        raise InvalidJson("the JSON is nested too deeply") from None


def _build_object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    members = dict(pairs)
    if len(members) < len(pairs):
        raise InvalidJson("a JSON object repeats a member")
    return members


def _build_request_object(pairs: list[tuple[str, Any]]) -> RequestObject:
    if any("\0" in name for name, _ in pairs):
        raise InvalidJson("a member name has a NUL character; remove it")
    return RequestObject(_build_object(pairs))


def _refuse_constant(_: str) -> NoReturn:
    raise InvalidJson("NaN and Infinity are not JSON")
