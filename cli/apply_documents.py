"""Parses YAML and JSON files without ever guessing what a value means.

PyYAML's loaders follow YAML 1.1, where `no` is false, `007` is 7 and `08:00` is 480, and they keep
the last of two equal keys. Here, an unquoted value is text unless it is null, true, false or a
plain decimal integer. The API's schemas then refuse a value of the wrong type.
"""

import json
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import cycle, repeat
from typing import Any

import yaml

from ledger.text_files import decode_text

NESTING_MAX = 32
"""Maximum depth of a document. The deepest valid body has 7 levels."""

VALUES_MAX = 1_000_000
"""Maximum number of values in a file, counting those that YAML's aliases repeat."""

_LOADER = getattr(yaml, "CBaseLoader", yaml.BaseLoader)
_INTEGER = re.compile("0|-?[1-9][0-9]{0,30}")
_JSON_STRING = re.compile(r'"(?:[^"\\]++|\\.)*+"?')
_CONSTANTS: dict[str, bool | None] = {
    **dict.fromkeys(("", "~", "null")),
    **dict.fromkeys(("true", "True", "TRUE"), True),
    **dict.fromkeys(("false", "False", "FALSE"), False),
}


class InvalidDocument(ValueError):
    """A file cannot be parsed. The message begins with the file's name, and the line if known."""


@dataclass(frozen=True, slots=True)
class Document:
    """A document of a file, or an item of a document that is a list.

    Attributes:
        origin: The file's name, with the item's number if it is part of a list in JSON.
        node: The YAML from which `value` was built, or None for JSON.
    """

    value: Any
    origin: str
    node: yaml.Node | None = None

    def locate(self, path: Sequence[str | int] = ()) -> str:
        """Return the file and the line of a nested member, or of its nearest existing parent."""
        node = self.node
        if node is None:
            return self.origin
        mark = node.start_mark
        for part in path:
            if isinstance(node, yaml.SequenceNode) and isinstance(part, int):
                start = node = node.value[part]
            elif isinstance(node, yaml.MappingNode) and (
                pairs := [pair for pair in node.value if pair[0].value == part]
            ):
                start, node = pairs[0]
            else:
                break
            mark = start.start_mark
        return f"{self.origin}:{mark.line + 1}"


def parse_documents(data: bytes, name: str) -> list[Document]:
    """Return the objects in a file, which is JSON if its name says so, and otherwise YAML.

    Raises:
        InvalidDocument: The file is malformed, ambiguous or too large.
    """
    try:
        text = decode_text(data)
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        raise InvalidDocument(f"{name}:{line}: the file is not UTF-8") from None
    if name.lower().endswith(".json"):
        return _parse_json(text, name)
    try:
        return list(_YamlParser(name).parse(text))
    except yaml.MarkedYAMLError as error:
        mark = error.problem_mark or error.context_mark
        problem = ", ".join(filter(None, (error.context, error.problem)))
        if mark and text[mark.index : mark.index + 1] == "\t":
            problem = "indent with spaces, not tabs"
        raise InvalidDocument(f"{name}:{mark.line + 1 if mark else 1}: {problem}") from None
    except yaml.YAMLError as error:
        raise InvalidDocument(f"{name}: {' '.join(str(error).split())}") from None


def _describe_excess() -> str:
    return f"the file has too many values (more than {VALUES_MAX:,}); divide it into several"


def _parse_json(text: str, name: str) -> list[Document]:
    def build_object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
        members: dict[str, Any] = {}
        for key, value in pairs:
            if key in members:
                raise ValueError(f"{key} occurs twice in one object")
            members[key] = value
        return members

    structure = _JSON_STRING.sub("", text)
    if structure.count(",") > VALUES_MAX or sum(map(structure.count, "[{")) > VALUES_MAX:
        raise InvalidDocument(f"{name}: {_describe_excess()}")
    try:
        value = json.loads(text, object_pairs_hook=build_object)
    except json.JSONDecodeError as error:
        raise InvalidDocument(f"{name}:{error.lineno}: {error.msg}") from None
    except (ValueError, RecursionError) as error:
        raise InvalidDocument(f"{name}: {error}") from None
    if not isinstance(value, list):
        return [Document(value, name)]
    return [Document(item, f"{name}, item {number}") for number, item in enumerate(value, start=1)]


class _YamlParser:
    def __init__(self, name: str) -> None:
        self._name = name
        self._values = 0

    def parse(self, text: str) -> Iterator[Document]:
        self._check_events(text)
        for root in yaml.compose_all(text, _LOADER):
            for node in root.value if isinstance(root, yaml.SequenceNode) else [root]:
                if (value := self._convert(node, 0)) is not None:
                    yield Document(value, self._name, node)

    def _check_events(self, text: str) -> None:
        """Refuse tags, and what would exhaust the stack or the memory of libyaml's composer."""
        count = 0
        is_value: list[Iterator[bool]] = [repeat(True)]  # for each open collection; else a key
        for event in yaml.parse(text, _LOADER):
            if (
                isinstance(event, yaml.NodeEvent)
                and (count := count + next(is_value[-1])) > VALUES_MAX
            ):
                raise self._error(event, _describe_excess())
            if isinstance(event, yaml.CollectionStartEvent):
                is_mapping = isinstance(event, yaml.MappingStartEvent)
                is_value.append(cycle((not is_mapping, True)))
            elif isinstance(event, yaml.CollectionEndEvent):
                is_value.pop()
            if len(is_value) - 1 > NESTING_MAX:
                raise self._error(
                    event, f"the document is nested too deeply (over {NESTING_MAX} levels)"
                )
            if getattr(event, "tag", None):
                raise self._error(event, "tags are not supported; quote text that starts with !")

    def _convert(self, node: yaml.Node, depth: int) -> Any:
        self._values += 1
        if self._values > VALUES_MAX or depth > NESTING_MAX:
            raise self._error(node, f"an alias contains itself, or {_describe_excess()}")
        if isinstance(node, yaml.SequenceNode):
            return [self._convert(item, depth + 1) for item in node.value]
        if not isinstance(node, yaml.ScalarNode):
            return self._convert_mapping(node, depth)
        if node.style:
            return node.value
        if node.value in ("Null", "NULL"):
            raise self._error(node, f"write null for no value, or quote the text {node.value}")
        if _INTEGER.fullmatch(node.value):
            return int(node.value)
        return _CONSTANTS.get(node.value, node.value)

    def _convert_mapping(self, node: yaml.Node, depth: int) -> dict[str, Any]:
        members: dict[str, Any] = {}
        for key, value in node.value:
            if not isinstance(key, yaml.ScalarNode):
                raise self._error(key, "a key must be text")
            if key.value in members:
                raise self._error(key, f"{key.value} occurs twice; is a --- or a - missing?")
            members[key.value] = self._convert(value, depth + 1)
        merged = members.pop("<<", [])
        for other in merged if isinstance(merged, list) else [merged]:
            if not isinstance(other, dict):
                raise self._error(node, "<< needs an alias of a mapping")
            members = other | members
        return members

    def _error(self, at: yaml.Node | yaml.Event, problem: str) -> InvalidDocument:
        line = at.start_mark.line + 1 if at.start_mark else 1
        return InvalidDocument(f"{self._name}:{line}: {problem}")
