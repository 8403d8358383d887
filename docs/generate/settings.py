"""Generates the settings reference from the node's configuration classes."""

import inspect
import json
from dataclasses import Field, fields
from typing import Annotated, Any, Literal, get_args, get_origin

from docs.generate.markdown import code, table
from node.config import SECTIONS

TOML_TYPES = {str: "string", int: "integer", float: "float", bool: "boolean"}
BOUNDS = {"ge": "≥", "gt": ">", "le": "≤", "lt": "<"}


def render() -> str:
    """Return a heading and a table for each section of `node.toml`."""
    parts = []
    for name, section in SECTIONS.items():
        rows = map(_row, fields(section))
        parts.append(f"## `[{name}]`")
        parts.append(inspect.getdoc(section) or "")
        parts.append(table(("Name", "Type", "Default", "Range", "Meaning"), rows))
    return "\n\n".join(parts)


def _row(setting: Field[Any]) -> tuple[str, ...]:
    base, allowed = setting.type, []
    if get_origin(base) is Annotated:
        base, meta = get_args(base)
        for bound, sign in BOUNDS.items():
            if (value := getattr(meta, bound)) is not None:
                allowed.append(f"{sign} {value:,}")
    elif get_origin(base) is Literal:
        allowed = [code(json.dumps(choice)) for choice in get_args(base)]
        base = type(setting.default)
    return (
        code(setting.name),
        TOML_TYPES.get(get_origin(base) or base, "array"),
        code(json.dumps(setting.default)),
        ", ".join(allowed),
        setting.metadata["description"],
    )
