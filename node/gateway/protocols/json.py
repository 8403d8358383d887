"""Parses JSON bodies strictly, and selects values by JSONPath (RFC 9535)."""

import json
import re
from collections.abc import Iterable
from functools import cached_property, lru_cache
from typing import Any, NoReturn

import jsonpath

REQUEST_VALUES_MAX = 200_000
"""Values in a request, estimated from its commas and brackets."""

REQUEST_DEPTH_MAX = 200
"""Nested arrays and objects in a request. The parser's own limit depends on Python's version."""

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


class _Node(jsonpath.JSONPathMatch):
    """A node without its path, parent and children, so that a search keeps none that it passed."""

    __slots__ = ()

    def add_child(self, *children: jsonpath.JSONPathMatch) -> None:
        pass

    def new_child(self, obj: object, key: int | str) -> jsonpath.JSONPathMatch:
        return _create_node(obj, self.root)


def _create_node(value: object, document: Any) -> _Node:
    return _Node(filter_context={}, obj=value, parent=None, path="", parts=(), root=document)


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
    selected = _select(document, _compile(expression))
    return [item for each in selected for item in (each if isinstance(each, list) else [each])]


@lru_cache(maxsize=4096)
def _compile(expression: str) -> jsonpath.JSONPath:
    try:
        query = jsonpath.compile(expression, strict=True)
    except jsonpath.JSONPathError:
        raise InvalidJson(f"{expression} is not a JSONPath query; ask the steward") from None
    assert isinstance(query, jsonpath.JSONPath)  # Strict mode has no compound queries.
    return query


def _select(document: Any, query: jsonpath.JSONPath) -> list[Any]:
    # A string may be a document that was encoded twice, whose content no query would see.
    if not isinstance(document, dict | list | None):
        raise InvalidJson("the JSON is neither an object nor an array")
    nodes: Iterable[jsonpath.JSONPathMatch] = [_create_node(document, document)]
    try:
        for segment in query.segments:
            nodes = segment.resolve(nodes)
        return [node.obj for node in nodes]
    except jsonpath.JSONPathError, RecursionError:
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
