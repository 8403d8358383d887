"""Searches the JSON Schemas of a message for personal identifiers."""

from collections import deque
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from node.drafting.identifiers import IdentifierMatcher, is_general
from node.drafting.json_schemas import (
    SchemaReader,
    Shape,
    append_member,
    as_node,
    as_text,
    is_within,
)

WALK_MEMBERS_MAX = 2_000
"""After this many members of a message, a schema is no longer followed along every path to it."""

PATHS_MAX = 40
"""Maximum number of JSONPath queries for one message. More are replaced by descendant queries."""

_PATH_LENGTH_MAX = 250

Names = tuple[str, ...]
"""The name of a member, after that of its parent if it is ambiguous alone."""


@dataclass(slots=True)
class Findings:
    """Where a message has identifiers, or could have some.

    Attributes:
        identifiers: By JSONPath query.
        open_paths: The queries for values that have no schema, or may have undeclared members.
        is_exact: False if the message is so large that identifiers are located by name alone.
    """

    identifiers: dict[str, Names] = field(default_factory=dict)
    open_paths: list[str] = field(default_factory=list)
    is_exact: bool = True


class _Member(NamedTuple):
    path: str
    names: tuple[str, str, str]  # its grandparent's, its parent's and its own
    schemas: Sequence[Any]
    ancestors: dict[frozenset[int], str]


class SchemaSearch:
    """Searches the messages of one document."""

    def __init__(self, reader: SchemaReader, matcher: IdentifierMatcher) -> None:
        self._reader = reader
        self._matcher = matcher
        self._results: dict[frozenset[int], Findings] = {}

    def search(self, schemas: Sequence[Any]) -> Findings:
        """Search a message. Below a schema that contains itself, one query covers every depth."""
        if not schemas:
            return Findings()
        key = self._reader.get_shape(schemas).key
        if key not in self._results:
            self._results[key] = self._walk(schemas)
        return self._results[key]

    def _walk(self, schemas: Sequence[Any]) -> Findings:
        found = Findings()
        cycles: list[tuple[str, str]] = []
        visited = set()
        queue, count = deque([_Member("$", ("", "", ""), schemas, {})]), 0
        while queue:
            member, count = queue.popleft(), count + 1
            shape = self._reader.get_shape(member.schemas)
            if names := self._match(member, shape):
                found.identifiers[member.path] = names
            elif shape.is_open:
                found.open_paths.append(member.path)
            if count > WALK_MEMBERS_MAX or len(member.path) > _PATH_LENGTH_MAX:
                found.is_exact = False
            visit = shape.key, member.names[-1]
            if not found.is_exact:
                member = member._replace(path=str(count), ancestors={})  # Only names matter now.
            if shape.key in member.ancestors:
                cycles.append((member.ancestors[shape.key], member.path))
            elif found.is_exact or visit not in visited:
                visited.add(visit)
                self._reader.budget.spend(len(shape.members))
                queue.extend(_list_children(member, shape))
        if found.is_exact and len(found.identifiers) <= PATHS_MAX:
            _cover_cycles(found, cycles)
        if found.is_exact and len(found.identifiers) <= PATHS_MAX:
            return found
        by_name = {append_descendant("$", names): names for names in found.identifiers.values()}
        return Findings(by_name, ["$"] if found.open_paths else [], is_exact=False)

    def _match(self, member: _Member, shape: Shape) -> Names:
        """Return a member's names if it, or a type to which it refers, is an identifier."""
        grandparent, parent, name = member.names
        matches = self._matcher.matches
        if not shape.may_be_identifier:
            return ()
        if matches(name):
            return (name,)
        if name == "value" and matches(parent, grandparent):  # as in FHIR's Identifier
            return parent, name
        if matches(name, parent) or any(matches(n) for n in shape.type_names if not is_general(n)):
            return (parent, name) if parent and is_general(name) else (name,)
        descriptions = (as_text(as_node(each).get("description")) for each in member.schemas)
        if is_general(name) and any(map(self._matcher.matches_description, descriptions)):
            return (parent, name) if parent else (name,)
        return ()


def _list_children(member: _Member, shape: Shape) -> Iterable[_Member]:
    ancestors = member.ancestors | {shape.key: member.path}
    for name, schemas in shape.members.items():
        names = (*member.names[1:], name)
        yield _Member(append_member(member.path, name), names, schemas, ancestors)
    if shape.items or shape.values:
        yield _Member(f"{member.path}[*]", member.names, shape.items + shape.values, ancestors)


def _cover_cycles(found: Findings, cycles: Sequence[tuple[str, str]]) -> None:
    """Repeat what was found below a schema's first occurrence at any depth below its second."""
    identifiers, open_paths = dict(found.identifiers), list(found.open_paths)
    for first, repeated in cycles:
        for path, names in identifiers.items():
            if path != first and is_within(path, first):
                relative = path.removeprefix(first).removeprefix(".")
                found.identifiers[f"{repeated}..{relative}"] = names
        if len(open_paths) > PATHS_MAX or any(is_within(path, first) for path in open_paths):
            found.open_paths.append(repeated)


def append_descendant(path: str, names: Names) -> str:
    """Extend a JSONPath query to select a member at any depth."""
    return path + "".join(".." + append_member("", name).removeprefix(".") for name in names)
