"""The handwritten parts of the settings reference agree with the configuration's parser."""

import json
import re
from dataclasses import MISSING, fields
from types import NoneType, UnionType
from typing import Annotated, Any, Literal, NamedTuple, Union, get_args, get_origin

import pytest
from support.paths import PROJECT

from node.config import SECTIONS, TABLES
from node.gateway.sources.config import _SCHEMAS

REFERENCE = PROJECT / "docs" / "reference"
TOML_TYPES = {str: "string", int: "integer", bool: "boolean", tuple: "array", dict: "table"}

KEY_TABLE = re.compile(r"^(.*)\n\n\| Key \|.*\n.*\n((?:\|.*\n)+)", re.MULTILINE)
"""Captures the line above a table of keys, which names the kinds of source, and the rows."""


class Row(NamedTuple):
    type: str
    default: str
    meaning: str


@pytest.fixture(scope="module")
def documented() -> dict[str, dict[str, Row]]:
    """The rows of sources.md, by kind and key."""
    rows: dict[str, dict[str, Row]] = {}
    for caption, table in KEY_TABLE.findall((REFERENCE / "sources.md").read_text(encoding="utf-8")):
        assert caption.startswith("Keys for `")
        for kind in re.findall(r"`(\w+)`", caption):
            keys = rows.setdefault(kind, {})
            for line in table.splitlines():
                name, *cells = line.strip("| ").split(" | ")
                key = name.strip("`")
                assert key not in keys, f"{key} is described twice for {kind}"
                keys[key] = Row(*cells)
    return rows


def list_toml_types(annotation: Any) -> set[str]:
    origin, arguments = get_origin(annotation), get_args(annotation)
    if origin in (Union, UnionType):
        options = [option for option in arguments if option is not NoneType]
        return {name for option in options for name in list_toml_types(option)}
    if origin is Annotated:
        return list_toml_types(arguments[0])
    if origin is Literal:
        return {TOML_TYPES[type(choice)] for choice in arguments}
    return {TOML_TYPES[origin or annotation]}


def list_choices(annotation: Any) -> list[str]:
    if get_origin(annotation) is Literal:
        return list(get_args(annotation))
    return [choice for argument in get_args(annotation) for choice in list_choices(argument)]


def test_every_section_has_a_heading() -> None:
    page = (REFERENCE / "settings.md").read_text(encoding="utf-8")
    assert set(re.findall(r"^## `\[(\w+)\]`$", page, re.MULTILINE)) == {*SECTIONS, *TABLES}


def test_source_keys_are_those_of_the_parser(documented: dict[str, dict[str, Row]]) -> None:
    accepted = {kind: {key.name for key in fields(schema)} for kind, schema in _SCHEMAS.items()}
    assert {kind: set(keys) for kind, keys in documented.items()} == accepted


@pytest.mark.parametrize("kind", _SCHEMAS)
def test_source_types_and_choices(documented: dict[str, dict[str, Row]], kind: str) -> None:
    for key in fields(_SCHEMAS[kind]):
        row = documented[kind][key.name]
        assert set(row.type.split(" or ")) == list_toml_types(key.type), key.name
        for choice in list_choices(key.type):
            assert json.dumps(choice) in row.meaning, key.name


@pytest.mark.parametrize("kind", _SCHEMAS)
def test_source_defaults(documented: dict[str, dict[str, Row]], kind: str) -> None:
    for key in fields(_SCHEMAS[kind]):
        default = documented[kind][key.name].default
        if key.default is MISSING:
            assert default == "required", key.name
        elif key.default in (None, ()):  # the page says in words what applies instead
            assert not default.startswith(("required", "`")), key.name
        else:
            assert default == f"`{json.dumps(key.default)}`", key.name
