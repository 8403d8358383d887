"""Recognizes data that a later version wrote, so that it is not reported as corrupt.

A later version can extend a format in five ways: with a field at the end of an array, a member of a
JSON object, a value of an enumeration, a member of a tagged union, or a higher version number
(`docs/reference/formats.md`, part 1). Data with an unknown field or member is *newer* if the rest
is valid. An unknown value may change what the rest must look like, so such data is always newer.
"""

from typing import Any

from msgspec import inspect

NAME_LENGTH_MAX = 40
"""Unknown names and values are untrusted, so errors quote only this many characters."""

_SCALARS = (inspect.BytesType, inspect.IntType, inspect.StrType)


class UnknownFields:
    """Separates decoded data into what this version knows and what it does not.

    Attributes:
        known: The data without unknown fields. A known value stands in for each unknown one, so
            that the rest can be validated.
        descriptions: What is unknown, such as "version 2", in order of occurrence.
        has_unknown_value: Whether an enumeration value, version number or tag is unknown.
    """

    def __init__(self, data: Any, info: inspect.Type) -> None:
        """Inspect `data`, which is MessagePack or JSON that was decoded without a type."""
        self.descriptions: list[str] = []
        self.has_unknown_value = False
        self.known = self._filter(data, info, "value")

    def _filter(self, data: Any, info: inspect.Type, name: str) -> Any:
        match info:
            case inspect.StructType():
                return self._filter_struct(data, info)
            case inspect.UnionType() if data is not None:
                return self._filter_union(data, info, name)
            case inspect.LiteralType():
                return self._filter_literal(data, info.values, name)
            case inspect.VarTupleType() if isinstance(data, list):
                if not isinstance(info.item_type, _SCALARS):
                    return [self._filter(item, info.item_type, name) for item in data]
            case inspect.TupleType() if isinstance(data, list):
                if len(data) == len(info.item_types):  # a pair never grows
                    items = zip(data, info.item_types, strict=True)
                    return [self._filter(item, item_type, name) for item, item_type in items]
        return data

    def _filter_struct(self, data: Any, info: inspect.StructType) -> Any:
        if info.array_like and isinstance(data, list):
            tag = [] if info.tag is None else data[:1]
            if tag and tag != [info.tag]:
                return data
            values = data[len(tag) :]
            known = [
                self._filter(value, field.type, field.name)
                for value, field in zip(values, info.fields, strict=False)
            ]
            if len(values) > len(known) and info.forbid_unknown_fields:
                self.descriptions.append(f"field after `{info.fields[-1].name}`")
            return tag + known
        if not info.array_like and isinstance(data, dict):
            types = {field.encode_name: field.type for field in info.fields}
            members = {}
            for name, value in data.items():
                if name in types:
                    members[name] = self._filter(value, types[name], name)
                elif name == info.tag_field:
                    members[name] = value
                elif info.forbid_unknown_fields:
                    self.descriptions.append(f"member {_quote(name)}")
            return members
        return data

    def _filter_union(self, data: Any, info: inspect.UnionType, name: str) -> Any:
        structs = [member for member in info.types if isinstance(member, inspect.StructType)]
        if len(structs) < 2:
            literals = [each for each in info.types if isinstance(each, inspect.LiteralType)]
            if choices := tuple(value for each in literals for value in each.values):
                return self._filter_literal(data, choices, name)
            for member in info.types:
                data = self._filter(data, member, name)
            return data
        tag = _get_tag(data, structs[0])
        if type(tag) is not type(structs[0].tag):
            return data
        for struct in structs:
            if struct.tag == tag:
                return self._filter_struct(data, struct)
        self.descriptions.append(f"kind {_quote(tag)}")
        self.has_unknown_value = True
        return data

    def _filter_literal(self, data: Any, choices: tuple[Any, ...], name: str) -> Any:
        if type(data) is not type(choices[0]) or data in choices:
            return data
        if isinstance(data, int) and data < max(choices):  # version numbers only increase
            return data
        self.descriptions.append(f"{name} {_quote(data)}")
        self.has_unknown_value = True
        return choices[0]


def _get_tag(data: Any, struct: inspect.StructType) -> Any:
    if struct.array_like:
        return data[0] if isinstance(data, list) and data else None
    return data.get(struct.tag_field) if isinstance(data, dict) else None


def _quote(value: Any) -> str:
    return ascii(value[:NAME_LENGTH_MAX] if isinstance(value, str | bytes) else value)
