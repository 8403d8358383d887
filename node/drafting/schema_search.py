"""Finds the members that a steward named as identifiers in the JSON Schemas of a message."""

import re
from collections import deque
from collections.abc import Sequence
from typing import Any

from contracts.services import SubjectLocator
from node.drafting.identifiers import LOCATORS_MAX, IdentifierMatcher
from node.drafting.json_schemas import SchemaReader, append_member
from node.protocols.bodies import get_syntax

MEMBERS_MAX = 2_000
"""Maximum number of members that are visited in one message, the outermost first."""

Content = list[tuple[str, Any]]
"""The media types of a message, each with its schema."""

Path = tuple[str | None, ...]
"""The names of nested members. None stands for all items of an array or a map."""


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
        self._results: dict[frozenset[int], list[Path]] = {}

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
        locators += [
            SubjectLocator("xml", xpath) for xpath in map(_to_xpath, paths["xml"]) if xpath
        ]
        return list(dict.fromkeys(locators))

    def search(self, schemas: Sequence[Any]) -> list[Path]:
        """Return the paths of the identifiers. A schema that contains itself is entered twice."""
        if not schemas or not self._matcher.names:
            return []
        key = self._reader.get_shape(schemas).key
        if key not in self._results:
            self._results[key] = self._walk(schemas)
        return self._results[key]

    def _walk(self, schemas: Sequence[Any]) -> list[Path]:
        found: list[Path] = []
        queue: deque[tuple[Path, Sequence[Any], tuple[frozenset[int], ...]]]
        queue = deque([((), schemas, ())])
        for _ in range(MEMBERS_MAX):
            if not queue or len(found) == LOCATORS_MAX // 2:
                break
            path, member_schemas, ancestors = queue.popleft()
            shape = self._reader.get_shape(member_schemas)
            parent, name = ("", "", *filter(None, path))[-2:]
            if shape.may_be_identifier and self._matcher.matches(name, parent):
                found.append(path)
            if ancestors.count(shape.key) < 2:
                self._reader.budget.spend(len(shape.members))
                children: dict[str | None, list[Any]] = {None: shape.items + shape.values}
                children.update(shape.members.items())
                queue.extend(
                    ((*path, step), below, (*ancestors, shape.key))
                    for step, below in children.items()
                    if below
                )
        if queue:
            self._reader.warnings.append(
                "a message is too large to find all its identifiers; check the locators"
            )
        return found


def _to_json_path(path: Path) -> str:
    query = "$"
    for step in path:
        query = f"{query}[*]" if step is None else append_member(query, step)
    return query


def _to_xpath(path: Path) -> str | None:
    """Apply OpenAPI's default mapping, in which only an array at the root is wrapped."""
    *parents, name = filter(None, path)
    if not all(re.fullmatch(r"[^\W\d][\w.-]*", each) for each in (*parents, name)):
        return None
    start = "/".join(["/*/*" if path[0] is None else "/*", *parents])
    return f"{start}/{name} | {start}/@{name}"
