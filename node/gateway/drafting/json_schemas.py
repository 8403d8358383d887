"""Reads a JSON or YAML document, and explores the JSON Schemas in it.

Nothing about the document's shape is trusted: a value of the wrong type reads as an empty one.
"""

import json
import re
from collections import deque
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any
from urllib.parse import unquote

import yaml

from node.gateway.drafting.interfaces import InvalidDescription, StepBudget, describe_missing_file

NESTING_MAX = 200
"""Maximum depth of a YAML document."""

Node = dict[str, Any]

_SCHEMAS = "#/components/schemas/"
_STRUCTURE = ("properties", "items", "additionalProperties", "type", "enum", "const")


def parse_document(data: bytes, unquoted: type[str] = str) -> Any:
    """Parse JSON or YAML. Raises InvalidDescription.

    Args:
        unquoted: The type of YAML's scalars without quotation marks. The others are plain strings.
    """
    try:
        try:
            return json.loads(data)
        except ValueError:
            return _parse_yaml(data, unquoted)
    except RecursionError:
        raise InvalidDescription(
            f"the description is nested too deeply: more than {NESTING_MAX} levels"
        ) from None
    except yaml.YAMLError as error:
        reason = " ".join(str(error).split())
        raise InvalidDescription(f"the file is not JSON, YAML or XML: {reason}") from None


def _parse_yaml(data: bytes, unquoted: type[str]) -> Any:
    """Build the document from parser events, with every scalar as a string.

    PyYAML's own loaders overflow the C stack on deep nesting, take exponential time on nested merge
    keys, and read a property called `no` as False. Here an alias shares its anchor's value.
    """
    budget, anchors = StepBudget(), dict[str | None, Any]()
    stack: list[tuple[str | None, list[Any]]] = [(None, [])]
    for event in yaml.parse(data, getattr(yaml, "CBaseLoader", yaml.BaseLoader)):
        value: Any
        if isinstance(event, yaml.CollectionStartEvent):
            if len(stack) > NESTING_MAX:
                raise RecursionError
            stack.append((event.anchor, []))
            continue
        if isinstance(event, yaml.CollectionEndEvent):
            anchor, items = stack.pop()
            is_list = isinstance(event, yaml.SequenceEndEvent)
            value = anchors[anchor] = items if is_list else _build_mapping(items, budget)
        elif isinstance(event, yaml.ScalarEvent):
            value = anchors[event.anchor] = event.value if event.style else unquoted(event.value)
        elif isinstance(event, yaml.AliasEvent):
            value = anchors.get(event.anchor)
        else:
            continue
        budget.spend()
        stack[-1][1].append(value)
    return next(iter(stack[0][1]), None)


def _build_mapping(items: list[Any], budget: StepBudget) -> Node:
    pairs = zip(items[::2], items[1::2], strict=True)
    mapping = {key: value for key, value in pairs if isinstance(key, str)}
    merged = mapping.pop("<<", [])
    for other in map(as_node, merged if isinstance(merged, list) else [merged]):
        budget.spend(1 + len(other) + len(mapping))
        mapping = other | mapping
    return mapping


def as_node(value: object) -> Node:
    """Return the value if it is an object, or else an empty one."""
    return value if isinstance(value, dict) else {}


def as_list(value: object) -> list[Any]:
    """Return the value if it is an array, or else an empty one."""
    return value if isinstance(value, list) else []


def as_text(value: object) -> str:
    """Return the start of a scalar as YAML spells it, or else an empty string."""
    text = json.dumps(value) if isinstance(value, int | float) else value
    return text[:2000].encode(errors="replace").decode() if isinstance(text, str) else ""


def follow_pointer(document: Any, fragment: str) -> Any:
    """Return what a JSON Pointer in a URL's fragment selects (RFC 6901 §6), or None."""
    anchor, *tokens = unquote(fragment).split("/")
    found = None if anchor else document
    for token in tokens:
        if isinstance(found, list) and re.fullmatch("[0-9]{1,9}", token):
            found = found[int(token)] if int(token) < len(found) else None
        else:
            found = as_node(found).get(token.replace("~1", "/").replace("~0", "~"))
    return found


def append_member(path: str, name: str) -> str:
    """Extend a JSONPath query by the selector of one member."""
    is_plain = re.fullmatch("[A-Za-z_][A-Za-z0-9_]*", name)
    return f"{path}.{name}" if is_plain else f"{path}[{json.dumps(name, ensure_ascii=False)}]"


@dataclass(slots=True)
class Shape:
    """What a value may look like, with all its alternatives merged.

    Attributes:
        key: Equal for shapes that were merged from the same schemas.
        members: The schemas of each member of an object.
        items: The schemas of an array's items.
        values: The schemas of the members of an object that is used as a map.
        types: The declared types, and `file` for binary content.
        is_open: Whether it may contain members that no schema names.
    """

    key: frozenset[int]
    members: dict[str, list[Any]] = field(default_factory=dict)
    items: list[Any] = field(default_factory=list)
    values: list[Any] = field(default_factory=list)
    types: set[str] = field(default_factory=set)
    is_open: bool = False

    @property
    def is_array(self) -> bool:
        """Whether the value can be an array."""
        return bool(self.items) or "array" in self.types

    @property
    def may_be_identifier(self) -> bool:
        """Whether the value can be a string or a number, or an array of undeclared items."""
        is_scalar = not self.types or bool(self.types & {"string", "integer", "number", "array"})
        return is_scalar and not (self.members or self.items or "file" in self.types)


class SchemaReader:
    """Follows the references within one document. It never opens another.

    Attributes:
        warnings: The references that cannot be followed.
        budget: Bounds all work on the document.
    """

    def __init__(self, document: Node) -> None:
        self._document = document
        self._shapes: dict[tuple[int, ...], tuple[list[Any], Shape]] = {}
        self.budget = StepBudget()
        self.warnings: list[str] = []

    def resolve(self, value: object) -> Node:
        """Return the object that a value is or refers to, or an empty one."""
        node, seen = as_node(value), set()
        while (reference := as_text(node.get("$ref"))) and reference not in seen:
            seen.add(reference)
            node = self._look_up(reference)
        self.budget.spend(1 + len(node))
        return node

    def _look_up(self, reference: str) -> Node:
        file, _, fragment = reference.partition("#")
        self.budget.spend(fragment.count("/"))
        found = None if file else follow_pointer(self._document, fragment)
        if file:
            self.warnings.append(describe_missing_file(file))
        elif found is None:
            self.warnings.append(f"{reference} is not in the file; correct the reference")
        return as_node(found)

    def get_variants(self, schema: object) -> tuple[str, dict[str, Node]]:
        """Return a schema's discriminating member, and the schema for each of its values."""
        node = self.resolve(schema)
        discriminator = as_node(node.get("discriminator"))
        mapping = as_node(discriminator.get("mapping"))
        options = as_list(node.get("oneOf") or node.get("anyOf")) if discriminator else []
        self.budget.spend(len(mapping) + len(options))
        references = {
            as_text(value): text if "/" in (text := as_text(name)) else _SCHEMAS + text
            for value, name in mapping.items()
        }
        unmapped = {as_text(as_node(each).get("$ref")) for each in options}
        for reference in sorted(unmapped - {"", *references.values()}):
            references.setdefault(reference.rpartition("/")[2], reference)
        variants = {value: self._look_up(reference) for value, reference in references.items()}
        return as_text(discriminator.get("propertyName")), variants

    def get_shape(self, schemas: Sequence[Any]) -> Shape:
        """Merge schemas with everything that they include or may stand for."""
        key = tuple(map(id, schemas))
        if key not in self._shapes:
            # Keeping the schemas prevents the reuse of their ids.
            self._shapes[key] = list(schemas), self._merge(list(self._expand(schemas)))
        return self._shapes[key][1]

    def _merge(self, nodes: Sequence[Node]) -> Shape:
        shape = Shape(frozenset(id(node) for node in nodes if node.keys() & _STRUCTURE))
        for node in nodes:
            members = as_node(node.get("properties"))
            types = as_list(node.get("type")) or [node.get("type")]
            self.budget.spend(len(members) + len(types))
            for name, member in members.items():
                shape.members.setdefault(as_text(name), []).append(member)
            additional = node.get("additionalProperties", False)
            shape.items.extend(filter(None, [as_node(node.get("items"))]))
            shape.values.extend(filter(None, [as_node(additional)]))
            shape.types.update(filter(None, (as_text(each).lower() for each in types)))
            if node.get("format") == "binary":
                shape.types.add("file")
            if reference := as_text(node.get("$ref")):
                shape.is_open |= not self._look_up(reference)
            shape.is_open |= as_text(additional).lower() != "false"
        if not (shape.members or shape.items):
            shape.is_open |= not shape.types or bool(shape.types & {"object", "array"})
        return shape

    @cached_property
    def _subtypes(self) -> dict[int, list[Any]]:
        """The named schemas that extend a schema, by its id. A discriminator need not list them."""
        components = as_node(self._document.get("components"))
        named = as_node(components.get("schemas") or self._document.get("definitions"))
        subtypes: dict[int, list[Any]] = {}
        for schema in named.values():
            for base in filter(None, map(self.resolve, as_list(as_node(schema).get("allOf")))):
                subtypes.setdefault(id(base), []).append(schema)
        return subtypes

    def _expand(self, schemas: Sequence[Any]) -> Iterator[Node]:
        """Yield each schema. A subtype includes its base, but not the base's other subtypes."""
        queue, seen = deque((schema, False) for schema in schemas), set()
        while queue:
            schema, is_base = queue.popleft()
            self.budget.spend()
            node = as_node(schema)
            if not node or (id(node), is_base) in seen:
                continue
            seen.add((id(node), is_base))
            yield node
            if reference := as_text(node.get("$ref")):
                queue.append((self._look_up(reference), is_base))
            included = as_list(node.get("allOf"))
            is_subtype = len(included) > 1 or "properties" in node
            queue.extend((each, is_base or is_subtype) for each in included)
            if "discriminator" in node and not is_base:
                queue.extend((each, False) for each in self.get_variants(node)[1].values())
                queue.extend((each, False) for each in self._subtypes.get(id(node), ()))
            for keyword in ("oneOf", "anyOf"):
                queue.extend((each, False) for each in as_list(node.get(keyword)))
