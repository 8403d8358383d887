"""Finds the members that a steward named as identifiers in the JSON Schemas of a message."""

import re
from collections.abc import Iterator, Sequence
from typing import Any

from contracts.services import SubjectLocator
from node.gateway.drafting.identifiers import IdentifierMatcher
from node.gateway.drafting.json_schemas import SchemaReader, Shape, append_member
from node.gateway.drafting.path_search import Member, Path, PathSearch
from node.gateway.protocols.bodies import get_syntax

_NESTED_ARRAYS_MAX = 3

Content = list[tuple[str, Any]]
"""The media types of a message, each with its schema."""

_ShapeKey = frozenset[int]


def select_schemas(content: Content, syntax: str) -> list[Any]:
    """Return the schemas of the media types whose syntax is `json`, `xml` or `form`."""
    return [
        schema
        for media_type, schema in content
        if syntax == ("json" if media_type in ("*/*", "application/*") else get_syntax(media_type))
    ]


class SchemaSearch:
    """Searches the messages of one document."""

    def __init__(self, reader: SchemaReader, matcher: IdentifierMatcher) -> None:
        self._reader = reader
        self._matcher = matcher
        self._shapes: dict[_ShapeKey, Shape] = {}
        self._paths = PathSearch(self._list_members, matcher, reader.budget, reader.warnings)

    def locate(self, content: Content) -> list[SubjectLocator]:
        """Return a locator with the exact path of each identifier in a message."""
        paths = {
            syntax: self.search(select_schemas(content, syntax))
            for syntax in ("json", "form", "xml")
        }
        locators = [SubjectLocator("json", _to_json_path(path)) for path in paths["json"]]
        # A repeatable field of a form is no array if it occurs once. Its name alone reads both.
        locators += [
            SubjectLocator("json", _to_json_path(path[:1]))
            for path in paths["form"]
            if not any(path[1:])
        ]
        locators += [SubjectLocator("xml", x) for path in paths["xml"] for x in _to_xpaths(path)]
        return list(dict.fromkeys(locators))

    def search(self, schemas: Sequence[Any]) -> list[Path]:
        """Return the paths of the identifiers in a value that has any of these schemas."""
        if not schemas or not self._matcher.names:
            return []
        return self._paths.find(self._get_shape(schemas).key)

    def _get_shape(self, schemas: Sequence[Any]) -> Shape:
        shape = self._reader.get_shape(schemas)
        self._shapes.setdefault(shape.key, shape)
        return shape

    def _list_members(self, key: _ShapeKey) -> Iterator[Member[_ShapeKey]]:
        for prefix, container in self._unwrap(self._shapes[key]):
            self._reader.budget.spend(len(container.members))
            for name, schemas in container.members.items():
                shape = self._get_shape(schemas)
                for suffix, item in self._unwrap(shape):
                    if item.may_be_identifier:
                        yield Member(name, (*prefix, name, *suffix), None)
                if shape.members or shape.items or shape.values:
                    yield Member(name, (*prefix, name), shape.key)

    def _unwrap(self, shape: Shape) -> Iterator[tuple[Path, Shape]]:
        """Yield a shape, then that of its items if it is an array or a map, and so on."""
        for level in range(_NESTED_ARRAYS_MAX + 1):
            yield (None,) * level, shape
            if not (shape.items or shape.values):
                break
            shape = self._get_shape(shape.items + shape.values)


def _to_json_path(path: Path) -> str:
    query = "$"
    for step in path:
        query = f"{query}[*]" if step is None else append_member(query, step)
    return query


def _to_xpaths(path: Path) -> Iterator[str]:
    """Yield the XPath for arrays without a wrapping element, and then for arrays with one."""
    if not all(step is None or re.fullmatch(r"[^\W\d][\w.-]*", step) for step in path):
        return
    unwrapped = [path[0] or "*", *filter(None, path[1:])]  # An array at the root is always wrapped.
    for *parents, name in (unwrapped, [step or "*" for step in path]):
        start = "/".join(["/*", *parents])
        yield f"{start}/{name}" if path[-1] is None else f"{start}/{name} | {start}/@{name}"
