"""Matches a REST request to exactly one operation, and finds the identifiers that it names."""

import re
import sys
import unicodedata
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import lru_cache
from urllib.parse import unquote, unquote_plus

from common.identifiers import NumberFormat
from contracts.service_rules import erase_variable_names, may_allow_slashes
from contracts.services import Operation, Service, SubjectLocator
from node.gateway.protocols.bodies import (
    JSON_CHARSETS,
    Body,
    get_media_type,
    get_syntax,
    matches_media_type,
    parse_body,
    parse_media_type,
    percent_decode,
    split_query,
)
from node.gateway.protocols.json import (
    InvalidJson,
    find_values,
    fold_case,
    fold_name,
    unescape_json,
)
from node.gateway.protocols.messages import (
    CallRefused,
    HttpRequest,
    OperationMatch,
    Undeclared,
    invalid_call,
)
from node.gateway.protocols.xml import InvalidXml

URL_LENGTH_MAX = 16_384
"""Maximum length of a call's path and query together, in characters."""

_URL_CHARACTERS = re.compile(r"[!\"$-~]*")  # Printable ASCII without `#`.
_ENCODED_ALPHANUMERIC = re.compile(r"%(?:3[0-9]|[46][1-9a-f]|[57][0-9a])", re.IGNORECASE)
_UNSAFE_SEGMENT = re.compile(
    r"[\\;?\x00-\x1f\x7f]|%(?:[0-9a-f]{2}|u)|\A[.\s]+(?:#|\Z)", re.IGNORECASE
)
_FORMAT_SUFFIX = re.compile(r"(?<=\S)\.(?:json|xml|api|html|csv|yaml|pdf)\Z")
_ARRAY_SUFFIX = re.compile(r"\[[0-9]*\]\Z")
_TEMPLATE_PARAMETER = re.compile(r"\{([^{}]+)\}")
_RESERVED_NAMES = ("_method", "_charset")  # As folded by `fold_name`.
_RESERVED_UNLESS_DECLARED = re.compile(r"_(url|path|route)|restroute|accesstoken|\$httpheaders")
"""Parameters with which frameworks override the path, the credentials or the headers."""
_HTTP_METHOD = re.compile(r"(?i)\s*(get|head|post|put|patch|merge|delete)\s*")
# Each of these begins with a literal or a class of them. Otherwise a search is ten times as slow.
_METHOD_OVERRIDE = re.compile(r"""[&;="'][\s+]*+[_.](?i:method)\b""")
_DTD = re.compile(r"<!(?i:entity|doctype(?! html>))")
_PERCENT_ENCODED = re.compile(r"%[0-9A-Fa-f]{2}(?:%[0-9A-Fa-f]{2})*+")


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


def remove_base_path(service: Service, request: HttpRequest) -> HttpRequest:
    """Move the service's base path to the base URL, if the client put it before the path.

    Only the consumer's node does this, so the provider checks and forwards the same path.

    Raises:
        CallRefused: The path is described both with and without its base path.
    """
    base_path = service.base_path
    if not base_path or not f"{request.path}/".startswith(f"{base_path}/"):
        return request
    path = request.path.removeprefix(base_path)
    if not _is_described(service, request.method, request.path):
        return replace(request, path=path, base_url=request.base_url + base_path)
    if _is_described(service, request.method, path):
        raise invalid_call(
            f"{base_path} could be the service's base path or a parameter; leave out the base path"
        )
    return request


def _is_described(service: Service, method: str, path: str) -> bool:
    try:
        _match_operations(service, method, _split_path(path))
    except CallRefused:
        return False
    return True


def match_request(
    service: Service, request: HttpRequest, patterns: tuple[str, ...] = ()
) -> OperationMatch:
    """Find a request's operation, where it names persons, and what is undeclared in it.

    Args:
        patterns: Those of the resident number.

    Raises:
        CallRefused, InvalidJson, InvalidXml: The request matches no operation, or the service could
            read another operation from it, or a locator cannot read its body.
    """
    url = request.path + request.query
    if len(url) > URL_LENGTH_MAX or not _URL_CHARACTERS.fullmatch(url) or "%00" in url:
        raise invalid_call(
            f"the URL must be at most {URL_LENGTH_MAX} characters of plain ASCII, without %00"
        )
    segments = _split_path(request.path)
    candidates = _match_operations(service, request.method, segments)
    body = _read_body(candidates, request)
    operation = _discriminate(candidates, body)
    _check_delimiters(operation, segments, NumberFormat(patterns, service.spelling))
    _check_readings(service, operation, segments)
    if operation.allows_slashes:
        _check_subpaths(service, operation, _split_at_slashes(segments))
    _check_body(operation, body)
    _check_form_credentials(service, request)
    query = _parse_query(request.query)
    undeclared = _check_parameters(service, operation, candidates, query)
    media_type = get_media_type(dict(request.headers).get("content-type", ""))
    if request.body and not matches_media_type(media_type, operation.request_types):
        _check_unparsed_body(request.body)  # The service may read it as the type that it expects.
        undeclared.append(Undeclared("request-type", media_type or "*/*"))
    values: list[tuple[str, object]] = []
    for locator in operation.request_subjects:
        found = _find_values(operation, locator, request.path, query, body)
        values += [(locator.expression, value) for value in found]
    return OperationMatch(operation, values, tuple(undeclared))


def _split_path(path: str) -> list[str]:
    first, *encoded = (path or "/").split("/")
    segments = [percent_decode(each) for each in encoded]
    if first or "" in segments[:-1] or _ENCODED_ALPHANUMERIC.search(path):
        raise invalid_call("the path has an empty segment, or a percent-encoded letter or digit")
    if any(map(_UNSAFE_SEGMENT.search, _split_at_slashes(segments))):
        raise invalid_call(
            "the path has a dot segment, double percent-encoding, a control character, or one of "
            "\\ ; ? within a segment"
        )
    return segments


def _split_at_slashes(segments: Sequence[str]) -> list[str]:
    """Return the segments as a server sees them that decodes the path before it splits it."""
    return unicodedata.normalize("NFKC", "/".join(segments)).split("/")


def _check_delimiters(operation: Operation, segments: Sequence[str], numbers: NumberFormat) -> None:
    """Refuse `%2F` and `%23`, which could lead to a route that the description does not have.

    They pass in a parameter with declared slashes. So does the slash of a resident number, in
    the official spelling or the service's, which could not be sent otherwise.
    """
    fixed = segments[: operation.path.count("/") - 1] if operation.allows_slashes else segments
    for segment in segments if operation.closed else fixed:
        text = unicodedata.normalize("NFKC", segment)
        has_slash = "/" in text and segment in fixed
        if "#" in text or (has_slash and not numbers.parse(_FORMAT_SUFFIX.sub("", segment))):
            detail = (
                f"%2F and %23 are refused in {operation.path}, as they could reach other routes"
            )
            if may_allow_slashes(operation) and not operation.allows_slashes:
                detail += f". {_explain_slashes(operation)}"
            raise invalid_call(detail)


def _explain_slashes(operation: Operation) -> str:
    return (
        f"If the last parameter of {operation.path} has slashes, the provider's steward can allow "
        f"them with: concordat dataset declare SERVICE --operation {operation.name} --slashes"
    )


def _check_readings(service: Service, operation: Operation, segments: Sequence[str]) -> None:
    """Refuse a path that a server or proxy could route to another described path.

    Some read `%2F` as a slash, and some end the path at `%23`.
    """
    decoded = _split_at_slashes(segments)
    start = "/".join(decoded).partition("#")[0]
    for reading in {tuple(segments), tuple(decoded), tuple(start.split("/"))}:
        if path := _find_competing_path(service, operation, reading):
            raise invalid_call(f"the service could take this path for {path}")


def _find_competing_path(
    service: Service, operation: Operation, segments: Sequence[str]
) -> str | None:
    """Return another template that a router could prefer, or None.

    A template that ends in a parameter may also match a longer path. If the operation still matches
    the segments, only a longer or more specific template competes, or one with a trailing slash.
    Otherwise any match does, except that of a shorter template which takes no slashes.
    """
    parts = [each for each in segments if each]
    own = [each.rank for each in _compile_template(operation.path) if each.exact.pattern]
    has_own_length = operation.allows_slashes or len(parts) == len(own)
    still_matches = has_own_length and operation.path in _rank_templates(service, parts[: len(own)])
    has_extra_slash = segments[-1] == "" and not operation.path.endswith("/")
    for length in _group_by_length(_list_paths(service)):
        is_full_path = length == len(parts)
        matches = _rank_templates(service, parts[:length]) if length <= len(parts) else {}
        for path, ranks in matches.items():
            if path == operation.path or not (is_full_path or path.rstrip("/").endswith("}")):
                continue
            if still_matches and length <= len(own):
                is_more_specific = any(a > b for a, b in zip(ranks, own, strict=False))
                competes = is_more_specific or (has_extra_slash and path.endswith("/"))
            else:
                competes = is_full_path or length >= len(own) or _may_take_slashes(service, path)
            if competes:
                return path
    return None


def _may_take_slashes(service: Service, path: str) -> bool:
    """A steward cannot declare the slashes of an unpublished path, so it may have them."""
    is_declared = any(each.allows_slashes for each in service.operations if each.path == path)
    return is_declared or path in service.unpublished_paths


def _check_subpaths(service: Service, operation: Operation, segments: Sequence[str]) -> None:
    """Refuse `/files/a/b/owner` beside `/files/{path}/owner`, which may allow slashes too."""
    start, length = f"{erase_variable_names(operation.path)}/", operation.path.count("/")
    rest = [fold_case(each).strip() for each in segments[length:] if each]
    for path in _list_paths(service):
        if path.count("/") <= length or not erase_variable_names(path).startswith(start):
            continue
        ending = [each for each in _compile_template(path)[length:] if each.exact.pattern]
        windows = (rest[i : i + len(ending)] for i in range(len(rest) - len(ending) + 1))
        if ending and any(_is_similar(ending, each) for each in windows):
            raise invalid_call(f"the service could take this path for {path}")


def _list_paths(service: Service) -> tuple[str, ...]:
    return (*service.unpublished_paths, *[each.path for each in service.operations])


@lru_cache(maxsize=128)
def _group_by_length(paths: tuple[str, ...]) -> dict[int, dict[str, list[_Segment]]]:
    """Return each template's segments that are not empty, grouped by their number."""
    groups: dict[int, dict[str, list[_Segment]]] = {}
    for path in paths:
        template = [each for each in _compile_template(path) if each.exact.pattern]
        groups.setdefault(len(template), {})[path] = template
    return groups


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
            + (".*" if names else r"(?:[.#].*)?")
        ),
        rank=len("".join(literals)) if names else sys.maxsize,
    )


def _match_operations(service: Service, method: str, segments: Sequence[str]) -> list[Operation]:
    """Match a whole path, or else its start to operations whose last parameter takes the rest.

    Only the longest described start counts, so the parameter never covers another described path.
    """
    try:
        return _match_path(service, method, segments)
    except CallRefused as refusal:
        prefix = _find_described_prefix(service, segments)
        try:
            candidates = _match_path(service, method, prefix)
        except CallRefused:
            raise refusal from None
        if all(each.allows_slashes for each in candidates):
            return candidates
        undeclared = next(each for each in candidates if not each.allows_slashes)
        if not may_allow_slashes(undeclared):
            raise
        detail = f"{refusal.detail}. {_explain_slashes(undeclared)}"
        raise CallRefused(refusal.code, detail) from None


def _find_described_prefix(service: Service, segments: Sequence[str]) -> list[str]:
    """Return the most leading segments that some router could match to a template, if any."""
    length_max = max(_group_by_length(_list_paths(service)))
    prefix = [each for each in segments if each][:length_max]
    while prefix and not _rank_templates(service, prefix):
        prefix.pop()
    return prefix


def _match_path(service: Service, method: str, segments: Sequence[str]) -> list[Operation]:
    """Return the operations whose template is the most specific one for every router.

    Routers may ignore case, spaces, a format suffix or a trailing slash. So `/persons/Search.json`
    is refused if there is `/persons/search`, even though it matches `/persons/{id}` exactly.
    """
    ranks = _rank_templates(service, segments)
    best = [max(column) for column in zip(*ranks.values(), strict=True)]
    similar = [each for each in service.operations if each.path in ranks]
    exact = [each for each in similar if each.method == method and _is_exact(each, segments)]
    if candidates := [each for each in exact if ranks[each.path] == best]:
        return candidates
    if method == "HEAD" and any(each.method == "GET" for each in similar):
        return _match_path(service, "GET", segments)  # Few descriptions declare HEAD.
    if exact and not any(ranks.get(path) == best for path in service.unpublished_paths):
        raise invalid_call("the service could take this path for that of another operation")
    detail = "no published operation has this method and path"
    if closest := sorted({f"{each.method} {each.path}" for each in similar}):
        detail += f"; the closest: {', '.join(closest[:5])}"
    raise CallRefused("unknown-operation", detail)


def _rank_templates(service: Service, segments: Sequence[str]) -> dict[str, list[int]]:
    """Return the ranks of the segments of each template that some router could match to a path."""
    folded = [fold_case(each).strip() for each in segments if each]
    templates = _group_by_length(_list_paths(service)).get(len(folded), {})
    return {
        path: [each.rank for each in template]
        for path, template in templates.items()
        if _is_similar(template, folded)
    }


def _is_similar(template: Sequence[_Segment], folded: Sequence[str]) -> bool:
    return all(each.similar.fullmatch(text) for each, text in zip(template, folded, strict=True))


def _is_exact(operation: Operation, segments: Sequence[str]) -> bool:
    template = _compile_template(operation.path)
    return len(template) == len(segments) and all(
        each.exact.fullmatch(text) for each, text in zip(template, segments, strict=True)
    )


def _read_body(candidates: Sequence[Operation], request: HttpRequest) -> Body:
    """Parse the body. A malformed one is left to the service if the node needs nothing from it."""
    content_type = dict(request.headers).get("content-type", "")
    charset = parse_media_type(content_type).charset
    if request.query and charset not in JSON_CHARSETS:
        raise invalid_call("some services decode the query in the body's charset; use UTF-8")
    try:
        return parse_body(request.body, content_type)
    except (CallRefused, InvalidJson, InvalidXml) as error:
        is_needed = any(each.request_subjects or each.discriminator for each in candidates)
        # A more lenient XML parser could find a DTD in it, unless it is mislabelled JSON.
        may_be_xml = isinstance(error, InvalidXml) and request.body.lstrip()[:1] not in (b"{", b"[")
        if is_needed or may_be_xml or charset not in JSON_CHARSETS:
            raise
    _check_unparsed_body(request.body)
    return Body("other")


def _check_unparsed_body(data: bytes) -> None:
    """Refuse a body that has a method override or a DTD if it is read as a form, JSON or XML."""
    text = "&" + data.replace(b"\0", b"").decode("latin-1")
    text = unescape_json(_PERCENT_ENCODED.sub(lambda match: unquote(match[0]), text))
    if _METHOD_OVERRIDE.search(text) or _DTD.search(text):
        raise invalid_call("the body may override the method with _method, or has a DTD; remove it")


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


def _parse_query(text: str) -> dict[str, list[str]]:
    """Return the values of each parameter, still encoded."""
    query: dict[str, list[str]] = {}
    for name, value in split_query(text):
        query.setdefault(name, []).append(value)
    return query


def _check_parameters(
    service: Service,
    operation: Operation,
    candidates: Sequence[Operation],
    query: Mapping[str, Sequence[str]],
) -> list[Undeclared]:
    """Return the undeclared parameters. Refuse those that could select another operation."""
    declared = {parameter.name for parameter in operation.parameters}
    read = [each.discriminator.member for each in candidates if each.discriminator]
    read_by_folded_name = {fold_parameter(name): name for name in read if "[" not in name}
    reserved = {*_RESERVED_NAMES, *map(fold_parameter, service.credential_parameters)}
    undeclared = []
    for name, values in query.items():
        folded = fold_parameter(name)
        if folded in reserved or (name not in declared and _is_override(folded, values)):
            raise invalid_call(
                f"the parameter {name[:100]!r} could override the method, path or credentials"
            )
        if name in declared:
            continue
        if original := read_by_folded_name.get(folded):
            raise invalid_call(f"the parameter {name[:100]!r} could override {original}; remove it")
        if re.sub(r"\[.*\]\Z", "[*]", name) not in declared:
            undeclared.append(Undeclared("parameter", name))
    return undeclared


def _is_override(folded_name: str, values: Sequence[str]) -> bool:
    has_method = any(_HTTP_METHOD.fullmatch(unquote_plus(each)) for each in values)
    is_reserved = _RESERVED_UNLESS_DECLARED.fullmatch(folded_name) is not None
    return is_reserved or (has_method and "method" in folded_name)


def _check_body(operation: Operation, body: Body) -> None:
    """Refuse a body that overrides the method, or that the locators cannot read."""
    if any(fold_parameter(name) in _RESERVED_NAMES for name in body.members):
        raise invalid_call("the body has the member _method or _charset; remove it")
    locations = {each.location for each in operation.request_subjects}
    searchable = locations & {"json", "xml"}
    syntax = "json" if body.syntax == "form" else body.syntax
    if searchable and syntax not in ("none", *searchable):
        raise invalid_call(
            f"the body of {operation.name} names persons, whom the node finds only in "
            f"{' or '.join(sorted(searchable)).upper()}; check Content-Type"
        )
    if body.syntax == "form" and operation.discriminator:
        _check_form_names(operation.discriminator.member, body)


def _check_form_credentials(service: Service, request: HttpRequest) -> None:
    """Many frameworks read a query parameter from a form too, so a form must be parsable."""
    content_type = dict(request.headers).get("content-type", "")
    if not service.credential_parameters or get_syntax(content_type) != "form":
        return
    credentials = set(map(fold_parameter, service.credential_parameters))
    for name in parse_body(request.body, content_type).members:
        if fold_parameter(name) in credentials:
            raise invalid_call(f"the form field {name[:100]!r} could override the credentials")


def _check_form_names(member: str, form: Body) -> None:
    """Frameworks read `type[0]` and `a.type` as nested members, or the whole form as JSON."""
    for name in form.members:
        if re.fullmatch(r"[\w-]+", name):
            continue
        parts = {fold_parameter(name), *map(fold_name, re.findall(r"[\w-]+", name))}
        if not re.fullmatch(r"\w[\w.\[\]-]*", name) or fold_name(member) in parts:
            raise invalid_call(f"the form field {name[:100]!r} could override {member}; send JSON")


def _find_values(
    operation: Operation,
    locator: SubjectLocator,
    path: str,
    query: Mapping[str, Sequence[str]],
    body: Body,
) -> list[object]:
    """Return the values that a locator selects."""
    location, expression = locator.location, locator.expression
    if location == "path":
        return list(_find_in_path(operation, expression, path))
    if location == "query":
        return list(_find_in_query(operation, expression, query))
    if location == "xml" and body.syntax == "xml":
        return list(body.document.find_values(expression))
    if location == "json" and body.syntax in ("json", "form"):
        return _find_in_document(body, expression)
    return []


def _find_in_document(body: Body, expression: str) -> list[object]:
    """Also find a single value in place of an array, and the form fields `id[]` and `id[0]`."""
    values = find_values(body.document, expression)
    if not values and expression.endswith("[*]"):
        values = find_values(body.document, expression.removesuffix("[*]"))
    if body.syntax == "form":
        arrays: dict[str, list[object]] = {}
        for name, value in body.members.items():
            if suffix := _ARRAY_SUFFIX.search(name):
                items = value if isinstance(value, list) else [value]
                arrays.setdefault(name[: suffix.start()], []).extend(items)
        values += find_values(arrays, expression)
    return values


def _find_in_path(operation: Operation, name: str, path: str) -> Iterator[str]:
    encoded = (path or "/").split("/")[1:]  # Longer than the template if it allows slashes.
    for segment, text in zip(_compile_template(operation.path), encoded, strict=False):
        match = segment.exact.fullmatch(percent_decode(text))
        assert match is not None
        if name in segment.names:
            yield _FORMAT_SUFFIX.sub("", match[segment.names.index(name) + 1])


def _find_in_query(
    operation: Operation, name: str, query: Mapping[str, Sequence[str]]
) -> Iterator[str]:
    parameter = next(each for each in operation.parameters if each.name == name)
    delimiter = parameter.delimiter
    others = {each.name for each in operation.parameters} - {name}
    # Frameworks also read `ID` and `id[]` as `id`.
    spellings = [each for each in query if _fold_item(each) == _fold_item(name)]
    for encoded in (value for each in spellings if each not in others for value in query[each]):
        value = percent_decode(encoded.replace("+", " "))
        yield from value.split(delimiter) if delimiter else [value]


def _fold_item(name: str) -> str:
    return fold_name(_ARRAY_SUFFIX.sub("", name))


def fold_parameter(name: str) -> str:
    """Fold a name like PHP too, which reads ` a.b[]` as `a_b`."""
    return fold_name(re.sub("[. ]", "_", name.partition("[")[0].strip()))
