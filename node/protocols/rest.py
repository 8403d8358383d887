"""Matches a REST request to exactly one operation, and finds the identifiers that it names."""

import re
import sys
import unicodedata
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache

from contracts.services import Operation, Service, SubjectLocator
from node.protocols.bodies import (
    Body,
    accepts,
    parse_body,
    parse_media_type,
    percent_decode,
    split_pairs,
)
from node.protocols.json import Number, check_shape, find_values, fold_case, fold_name
from node.protocols.messages import CallRefused, HttpRequest, invalid_call

URL_LENGTH_MAX = 16_384
"""Maximum length of a call's path and query together, in characters."""

_URL_CHARACTERS = re.compile(r"[!\"$-~]*")  # Printable ASCII without `#`.
_ENCODED_ALPHANUMERIC = re.compile(r"%(?:3[0-9]|[46][1-9a-f]|[57][0-9a])", re.IGNORECASE)
_UNSAFE_SEGMENT = re.compile(r"[/\\;?#\x00-\x1f\x7f]|%(?:[0-9a-f]{2}|u)|\A[.\s]+\Z", re.IGNORECASE)
_FORMAT_SUFFIX = re.compile(r"[^@]*\.(?:[A-Za-z]\w*)?")
_TEMPLATE_PARAMETER = re.compile(r"\{([^{}]+)\}")
_RESERVED_NAMES = ("_method", "_charset")  # As folded by `fold_name`.


@dataclass(frozen=True, slots=True)
class _Segment:
    """A segment of a path template.

    Attributes:
        exact: Matches a decoded segment, with one group for each of `names`.
        similar: Matches the case-folded segments that a lenient router might take for this one.
        rank: Higher for more specific segments.
    """

    names: tuple[str, ...]
    exact: re.Pattern[str]
    similar: re.Pattern[str]
    rank: int


def match_request(service: Service, request: HttpRequest) -> tuple[Operation, list[object]]:
    """Return a request's operation, and the values where it names persons, not yet validated.

    Raises:
        CallRefused, InvalidJson, InvalidXml: The request matches no operation, has something that
            the operation does not declare, or could be read in more than one way.
    """
    url = request.path + request.query
    if len(url) > URL_LENGTH_MAX or not _URL_CHARACTERS.fullmatch(url):
        raise invalid_call(f"the URL must be at most {URL_LENGTH_MAX} characters of plain ASCII")
    segments = _split_path(request.path)
    candidates = _match_path(service, request.method, segments)
    content_type = dict(request.headers).get("content-type", "")
    if request.body and request.method in ("GET", "HEAD"):
        raise invalid_call(f"a {request.method} request cannot have a body")
    body = parse_body(request.body, content_type)
    operation = _discriminate(candidates, body)
    if request.body and not accepts(operation, parse_media_type(content_type)):
        expected = " or ".join(operation.request_types) or "no body"
        raise invalid_call(f"{operation.name} takes {expected}; check Content-Type")
    query = _parse_query(operation, request.query)
    _check_body(operation, body)
    values: list[object] = []
    for locator in operation.request_subjects:
        if locator.location == "path":
            values += _find_in_path(operation, locator.expression, request.path)
        elif locator.location == "query":
            values += _find_in_query(operation, locator.expression, query)
        else:
            values += _find_in_body(locator, body)
    _check_not_shadowed(operation, body, values)
    return operation, values


def _split_path(path: str) -> list[str]:
    first, *encoded = (path or "/").split("/")
    segments = [percent_decode(each) for each in encoded]
    if first or "" in segments[:-1] or _ENCODED_ALPHANUMERIC.search(path):
        raise invalid_call("the path has an empty segment, or a percent-encoded letter or digit")
    if any(_UNSAFE_SEGMENT.search(unicodedata.normalize("NFKC", each)) for each in segments):
        raise invalid_call(
            "the path has a dot segment, double percent-encoding, a control character, or one of "
            "/ \\ ; ? # within a segment"
        )
    return segments


@lru_cache(maxsize=4096)
def _compile_template(template: str) -> tuple[_Segment, ...]:
    return tuple(_compile_segment(each) for each in template.split("/")[1:])


def _compile_segment(template: str) -> _Segment:
    parts = _TEMPLATE_PARAMETER.split(template)
    literals, names = parts[::2], tuple(parts[1::2])
    # `{a}-{b}` could split `1-2-3` in two ways, so neither value may have the separator.
    separators = re.escape("".join(literals[1:-1]))
    value = f"([^{separators}]+)" if separators else "(.+)"
    if "" in literals[1:-1]:
        value = "(?!)"  # `{a}{b}` has no separator, so it matches nothing.
    return _Segment(
        names,
        exact=re.compile(value.join(map(re.escape, literals))),
        similar=re.compile(
            "".join(
                f"(?>.+?{re.escape(literal)})" if index else re.escape(literal)
                for index, literal in enumerate(map(fold_case, literals))
            )
            + (".*" if names else r"(?:\..*)?")
        ),
        rank=len("".join(literals)) if names else sys.maxsize,
    )


def _match_path(service: Service, method: str, segments: Sequence[str]) -> list[Operation]:
    """Return the operations whose template is the most specific one for every router.

    Routers may ignore case, spaces, a format suffix or a trailing slash. So `/persons/Search.json`
    is refused if there is `/persons/search`, even though it matches `/persons/{id}` exactly.
    """
    folded = [fold_case(each).strip() for each in segments if each]
    ranked: list[tuple[Operation, list[int]]] = []
    for operation in service.operations:
        template = [each for each in _compile_template(operation.path) if each.exact.pattern]
        if len(template) == len(folded) and all(
            each.similar.fullmatch(text) for each, text in zip(template, folded, strict=True)
        ):
            ranked.append((operation, [each.rank for each in template]))
    best = [max(column) for column in zip(*(ranks for _, ranks in ranked), strict=True)]
    candidates = [
        operation
        for operation, ranks in ranked
        if ranks == best and operation.method == method and _is_exact(operation, segments)
    ]
    if candidates:
        return candidates
    if any(each.method == method and _is_exact(each, segments) for each, _ in ranked):
        raise invalid_call("the service could take this path for that of another operation")
    detail = "no operation has this method and path"
    if similar := sorted({f"{each.method} {each.path}" for each, _ in ranked}):
        detail += f"; the closest: {', '.join(similar[:5])}"
    raise CallRefused("unknown-operation", detail)


def _is_exact(operation: Operation, segments: Sequence[str]) -> bool:
    template = _compile_template(operation.path)
    return len(template) == len(segments) and all(
        each.exact.fullmatch(text) for each, text in zip(template, segments, strict=True)
    )


def _discriminate(candidates: Sequence[Operation], body: Body) -> Operation:
    selected = []
    members = sorted({each.discriminator.member for each in candidates if each.discriminator})
    values = {member: _get_member(body, member) for member in members}
    for operation in candidates:
        if operation.discriminator is None:
            # A service may ignore the case of a value, so an unlisted one selects nothing.
            # An array could be a batch of requests, each with a value of its own.
            is_object = body.syntax == "json" and isinstance(body.document, dict)
            is_selected = not any(values.values()) and (is_object or body.syntax == "none")
            is_selected |= not members
        else:
            listed = operation.discriminator.values
            is_selected = any(values[operation.discriminator.member] == [each] for each in listed)
        if is_selected:
            selected.append(operation)
    if not selected:
        detail = f"no operation has this value of {' or '.join(members)} in the body"
        raise CallRefused("unknown-operation", detail)
    if len(selected) > 1:
        raise invalid_call("the request matches several operations; ask the steward")
    return selected[0]


def _get_member(body: Body, name: str) -> list[object]:
    try:
        return [body.members[name]]
    except KeyError:
        return []


def _parse_query(operation: Operation, query: str) -> dict[str, list[str]]:
    declared = {parameter.name: parameter for parameter in operation.parameters}
    values: dict[str, list[str]] = {}
    for name, value in split_pairs(query):
        if name not in declared or fold_name(name) in _RESERVED_NAMES:
            expected = ", ".join(declared) or "none"
            raise invalid_call(f"a query parameter is unknown; {operation.name} has {expected}")
        if name in values and not declared[name].repeatable:
            raise invalid_call(f"the query parameter {name} is repeated; give it once")
        percent_decode(value)
        values.setdefault(name, []).append(value)
    return values


def _check_body(operation: Operation, body: Body) -> None:
    """Refuse a body that overrides the method, or in which the locators could miss a person."""
    if any(_fold_member(name) in _RESERVED_NAMES for name in body.members):
        raise invalid_call("the body cannot override the method or charset; remove that member")
    locations = {each.location for each in operation.request_subjects}
    searchable = locations & {"json", "xml"}
    syntax = "json" if body.syntax == "form" else body.syntax
    if searchable and syntax not in ("none", *searchable):
        raise invalid_call(f"send {' or '.join(sorted(searchable)).upper()} to {operation.name}")
    # Frameworks read `person[id]` and `person.id` as nested members, and some ignore Content-Type.
    is_read_form = body.syntax == "form" and (searchable or operation.discriminator)
    if is_read_form and not all(re.fullmatch(r"[\w-]+", name) for name in body.members):
        raise invalid_call("a form field has a nested or unusual name; send JSON instead")


def _find_in_path(operation: Operation, name: str, path: str) -> Iterator[str]:
    encoded = (path or "/").split("/")[1:]
    for segment, text in zip(_compile_template(operation.path), encoded, strict=True):
        match = segment.exact.fullmatch(percent_decode(text))
        assert match is not None
        if name in segment.names:
            value = match[segment.names.index(name) + 1]
            if "+" in text or _FORMAT_SUFFIX.fullmatch(value):
                raise invalid_call(f"{name} has a plus sign (write %2B) or a suffix such as .json")
            yield value


def _find_in_query(
    operation: Operation, name: str, query: Mapping[str, Sequence[str]]
) -> Iterator[str]:
    delimiter = next((each.delimiter for each in operation.parameters if each.name == name), "")
    for encoded in query.get(name, ()):
        if "+" in encoded and delimiter != " ":
            raise invalid_call(f"a plus sign in {name} is ambiguous; write it as %2B")
        value = percent_decode(encoded.replace("+", " "))
        yield from value.split(delimiter) if delimiter else [value]


def _find_in_body(locator: SubjectLocator, body: Body) -> Iterator[object]:
    location, expression = locator.location, locator.expression
    if location == "xml" and body.syntax == "xml":
        yield from body.document.find_identifiers(expression, strict=True)
    elif location == "json" and body.syntax in ("json", "form"):
        check_shape(body.document, expression)
        yield from find_values(body.document, expression)


def _check_not_shadowed(operation: Operation, body: Body, values: Sequence[object]) -> None:
    """Refuse a member of the body that contradicts a parameter which names a person.

    Many frameworks merge members and parameters, and prefer the member. Others ignore it.
    """
    locations = ("query", "path") if body.syntax == "form" else ("query",)
    names = {
        fold_name(each.expression)
        for each in operation.request_subjects
        if each.location in locations
    }
    named = {_to_text(value) for value in values}
    for name, value in body.members.items():
        items = value if isinstance(value, list) else [value]
        if _fold_member(name) in names and not named.issuperset(map(_to_text, items)):
            raise invalid_call("the body contradicts a parameter that names a person; remove it")


def _to_text(value: object) -> str:
    if isinstance(value, Number):
        return value.text
    return value if isinstance(value, str) else ""


def _fold_member(name: str) -> str:
    """Fold a name like PHP too, which reads ` a.b[]` as `a_b`."""
    return fold_name(re.sub("[. ]", "_", name.partition("[")[0].strip()))
