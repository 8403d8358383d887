"""Finds the records inside the envelope of a JSON response, and the members that page them.

Paging members are released under every grant. So they are sought only around a list, never in its
items, and only by whole names: `nextOfKin` and `totalIncome` are data.
"""

import re
from collections.abc import Sequence
from typing import Any, NamedTuple

from node.drafting.interfaces import split_words
from node.drafting.json_schemas import SchemaReader, Shape, append_member

_DEPTH_MAX = 6

# These patterns match names in lowercase, without separators.
_ITEMS = "(count|items|elements|records|results|rows|entries|hits|pages?|size)"
_POSITION = re.compile(
    "(odata)?(has)?(next|prev|previous)(page|records)?(link|ur[il]|href|token|cursor|offset)?"
    "|(current|per|first|last|itemsper)?page(size|number|num|no|index|count|info|token|url)?"
    "|paging|pagination|cursor|continuation(token)?|offset|startindex|hasmore|totalpages"
)
_PAGING = re.compile(
    f"{_POSITION.pattern}|links|limit|skip|size|pages|(odata|item|record|result)?count"
    f"|total{_ITEMS}?|num(ber)?(found|matched|returned)|odata(context|deltalink)"
)
_METADATA = re.compile("meta|metadata")
_STATUS = re.compile("type|status|success|code|msg|message|errors?|timestamp|requestid|jsonapi")

_UNDECLARED = (
    *("next", "previous", "count", "total", "links", "_links", "page"),
    *("nextLink", "nextPageToken", "nextCursor", "next_cursor"),
)
"""Assumed around any list. Descriptions often omit them, and a lost link silently ends the list."""

_UNDECLARED_METADATA = ("count", "total", "page", "pagination", "next", "next_cursor")
_RECORD_WRAPPERS = ("attributes", "resource")  # JSON:API and FHIR


class _Convention(NamedTuple):
    """An envelope that has the member `content` and, if there are any, one of the `markers`."""

    content: str
    markers: tuple[str, ...]
    paging: tuple[str, ...]


FHIR_BUNDLE_MEMBERS = ("resourceType", "type", "total", "link")
"""The paging members of a FHIR Bundle."""

_SPRING_MEMBERS = (
    *("totalElements", "totalPages", "number", "numberOfElements", "size"),
    *("first", "last", "empty", "pageable", "sort"),
)
_ODATA_MEMBERS = ("@odata.nextLink", "@odata.count", "@odata.context", "@odata.deltaLink")
_CONVENTIONS = (
    _Convention("entry", ("resourceType", "link"), FHIR_BUNDLE_MEMBERS),
    _Convention("content", ("totalElements", "totalPages", "pageable", "last"), _SPRING_MEMBERS),
    _Convention("data", ("included", "jsonapi"), _UNDECLARED),
    _Convention("value", (), (*_ODATA_MEMBERS, "odata.nextLink", "nextLink")),
    _Convention("results", (), (*_UNDECLARED, "__next", "__count")),  # also OData 2
)


class Layout(NamedTuple):
    """The structure of a response.

    Attributes:
        fields: The JSONPath query for each member of a record, by name.
        paging_members: JSONPath queries.
        is_list: Whether it can have several records.
    """

    fields: dict[str, str]
    paging_members: list[str]
    is_list: bool


def find_layout(reader: SchemaReader, schemas: Sequence[Any]) -> Layout:
    """Look through the envelopes of a response that has one of these schemas."""
    path, shape = "$", reader.get_shape(schemas)
    paging: list[str] = []
    is_list = False
    for _ in range(_DEPTH_MAX):
        if shape.is_array and not shape.members:
            path, shape, is_list = f"{path}[*]", reader.get_shape(shape.items), True
            break
        content, assumed = _find_content(reader, shape)
        if content is None:
            break
        inner = reader.get_shape(shape.members[content])
        has_list = inner.is_array or content == "_embedded"
        paging += _list_paging(reader, path, shape)
        if has_list and not is_list:
            paging += [append_member(path, name) for name in assumed]
        is_list |= has_list
        if not (inner.members or reader.get_shape(inner.items).members):
            break
        path, shape = append_member(path, content), inner
    paging = list(dict.fromkeys(paging)) if is_list else []
    fields = _list_fields(reader, path, shape)
    return Layout({n: p for n, p in fields.items() if p not in paging}, paging, is_list)


def _find_content(reader: SchemaReader, shape: Shape) -> tuple[str | None, Sequence[str]]:
    """Return the member that an envelope wraps, or None, and its usual paging members."""
    for content, markers, paging in _CONVENTIONS:
        if content in shape.members and shape.members.keys() & markers:
            return content, paging
    names = [name for name in shape.members if not _matches(name, _PAGING, _METADATA, _STATUS)]
    if len(names) > 1 and any(_matches(name, _POSITION) for name in shape.members):
        names = [n for n in names if reader.get_shape(shape.members[n]).is_array]
    if len(names) != 1:
        return None, ()
    usual = (each.paging for each in _CONVENTIONS if each.content == names[0] and not each.markers)
    return names[0], next(usual, _UNDECLARED)


def _list_paging(reader: SchemaReader, path: str, envelope: Shape) -> list[str]:
    paths = []
    for name, schemas in envelope.members.items():
        below = append_member(path, name)
        if _matches(name, _PAGING):
            paths.append(below)
        elif _matches(name, _METADATA):  # It may also have facets, which reveal values.
            members = reader.get_shape(schemas).members or _UNDECLARED_METADATA
            paths += [append_member(below, each) for each in members if _matches(each, _PAGING)]
    return paths


def _list_fields(reader: SchemaReader, path: str, record: Shape) -> dict[str, str]:
    fields = {}
    for name, schemas in record.members.items():
        below = append_member(path, name)
        is_wrapper = path != "$" and (name in _RECORD_WRAPPERS or len(record.members) == 1)
        wrapped = reader.get_shape(schemas).members if is_wrapper else {}
        if not wrapped:
            fields[name] = below
        for member in wrapped:
            unique = f"{name} {member}" if member in record.members or member in fields else member
            fields[unique] = append_member(below, member)
    return fields


def _matches(name: str, *patterns: re.Pattern[str]) -> bool:
    folded = "".join(split_words(name))
    return any(pattern.fullmatch(folded) for pattern in patterns)
