"""Translates a query's conditions into the requests that an HTTP source declares.

Values come from the consumer. Each is escaped for its position, and one that could still change the
meaning of a request is never sent.
"""

import json
import math
import re
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import product
from typing import Any, Literal
from urllib.parse import parse_qsl, quote, urlencode, urlsplit

import httpx2

from contracts.access_modes import naming_conditions
from contracts.catalogue import Condition, Operator, Query, QueryRefused, normalize_text
from node.outbound.upstream import parse_url

REQUESTS_MAX = 1_000
"""Maximum number of requests into which a query's `in` conditions are split."""

LOOKUP_REQUESTS_MAX = 20
"""Maximum number of requests for a lookup of persons, including further pages."""

LIST_VALUES_MAX = 50
"""Maximum number of values of an `in` condition in one request, to keep URLs short."""

_PLACEHOLDER = re.compile(r"\{(\w+)\}")
_UNSAFE_TEXT = re.compile(r"\A\s*\Z|[\x00-\x1f\x7f]")  # APIs take a blank value for "no filter"
_UNSAFE_SEGMENT = re.compile(r"\A[. ]*\Z|\.\.|[/\\%;?#]")  # servers decode paths before routing

_FILTER_PARAMETERS = {"odata": "$filter", "arcgis": "where", "soql": "$where", "json": "filters"}
_ODATA_OPERATORS = {"=": "eq", "<": "lt", "<=": "le", ">": "gt", ">=": "ge", "in": "in"}
_POSTGREST_OPERATORS = _ODATA_OPERATORS | {"<=": "lte", ">=": "gte"}

_TYPES_WITHOUT_SPELLING = {
    "parameters": ("boolean", "decimal", "timestamp"),
    "json": ("decimal", "timestamp"),
}
"""The types whose spelling a syntax leaves open. An API that stores `1` finds no row for `true`."""

Parameters = list[tuple[str, Any]]


@dataclass(frozen=True, kw_only=True)
class RequestSettings:
    """How to ask an upstream for rows. `docs/reference/sources.md` describes the settings."""

    url: str
    method: Literal["GET", "POST"] = "GET"
    body: dict[str, Any] | None = None
    headers: dict[str, str] | None = None
    filters: dict[str, tuple[Operator, ...]] | None = None
    filter_names: dict[str, str] | None = None
    filter_parameter: str | None = None
    filter_syntax: Literal["parameters", "odata", "arcgis", "soql", "postgrest", "json"] = (
        "parameters"
    )


@dataclass(frozen=True, slots=True)
class Request:
    """A request for one page. `body` is a JSON object, or None for GET."""

    url: httpx2.URL
    body: dict[str, Any] | None = None

    def with_parameters(self, parameters: Parameters) -> Request:
        """Set parameters: as members of the body if there is one, or else in the query string."""
        if self.body is not None:
            return Request(self.url, self.body | dict(parameters))
        kept = [pair for pair in self.url.params.multi_items() if pair[0] not in dict(parameters)]
        return Request(self.url.copy_with(query=_encode_query([*kept, *parameters])))


class RequestTemplate:
    """A source's validated URL, body and filters.

    Attributes:
        url: The declared URL, with its placeholders.
        required: The fields that have a placeholder. Every query must give their values.
        in_path: The fields whose placeholder is in the URL's path.
    """

    def __init__(self, settings: RequestSettings, columns: Mapping[str, str]) -> None:
        """Raise ValueError if the settings are invalid. `columns` maps fields to columns."""
        self.url = parse_url("url", settings.url)
        self._settings = settings
        self._syntax = settings.filter_syntax
        self._filters = settings.filters or {}
        self._names = {**columns, **(settings.filter_names or {})}
        parts = urlsplit(settings.url)
        self._path, self._query = parts.path, parse_qsl(parts.query, keep_blank_values=True)
        self._body = (settings.body or {}) if settings.method == "POST" else None
        self.in_path = frozenset(_PLACEHOLDER.findall(self._path))
        self.required = self.in_path.union(_find_placeholders([self._query, self._body]))
        partial = [text for _, text in self._query if not _PLACEHOLDER.fullmatch(text)]
        if any(map(_PLACEHOLDER.search, [parts.netloc, *dict(self._query), *partial])):
            raise ValueError(
                "a placeholder in url must be in the path, or be the whole value of a parameter; "
                "for expressions, use filters and filter_syntax"
            )
        if settings.body is not None and settings.method != "POST":
            raise ValueError('body needs method = "POST"')
        try:
            json.dumps(self._body)
        except TypeError:
            raise ValueError("body has a date or time; put it in quotation marks") from None
        for name, operators in self._filters.items():
            for operator in operators:
                self._check_filter(name, operator)

    def can_match(self, field_name: str) -> bool:
        """Return whether the upstream can select rows by a value of this field."""
        operators = self._filters.get(field_name, ())
        return field_name in self.required or "=" in operators or "in" in operators

    def select_lookup_conditions(self, query: Query) -> tuple[Condition, ...]:
        """Return the conditions that a lookup of persons sends: placeholders, and an identifier.

        Raises:
            QueryRefused: The upstream cannot filter by any identifier that the query names.
        """
        naming = naming_conditions(query)
        usable = [each for each in naming if self.can_match(each.field.name)]
        if not usable:
            hint = f"; query it by {' and '.join(sorted(self.required))}" if self.required else ""
            raise QueryRefused(f"the source cannot look up persons by {naming[0].field.name}{hint}")
        names = self.required
        if not any(each.field.name in names for each in usable):
            names |= {usable[0].field.name}
        return tuple(
            each
            for each in query.conditions
            if each.field.name in names and each.operator in ("=", "in")
        )

    def plan(
        self, conditions: Sequence[Condition], requests_max: int = REQUESTS_MAX
    ) -> list[tuple[Condition, ...]]:
        """Return the conditions to send, for each of the requests that a query needs.

        An `in` condition is split over several requests if the upstream cannot take all values.
        Every `=` becomes an `in` with one value.

        Raises:
            QueryRefused: A required value is missing or unsafe, or there are too many requests.
        """
        choices: dict[tuple[str, str], list[Condition]] = {}
        # Of several conditions on one field only the first is sent, so prefer the narrowest.
        for condition in sorted(conditions, key=lambda each: each.operator != "="):
            if not self._can_send(condition):
                continue
            source_field, operator, value = condition
            name, is_match = source_field.name, operator in ("=", "in")
            values = tuple(dict.fromkeys(condition.operands))
            if not all(self._is_safe(name, each) for each in values):
                if is_match and (source_field.is_subject or name in self.required):
                    raise QueryRefused(f"a value of {name} is blank or has a reserved character")
            elif is_match:
                size = LIST_VALUES_MAX if self._takes_lists(name) else 1
                batches = [values[start : start + size] for start in range(0, len(values), size)]
                choices.setdefault(
                    (name, "in"), [Condition(source_field, "in", b) for b in batches]
                )
            else:
                choices.setdefault((name, operator), [Condition(source_field, operator, value)])
        if missing := sorted(name for name in self.required if (name, "in") not in choices):
            raise QueryRefused(f"this dataset needs a condition = or in on {', '.join(missing)}")
        _check_request_count(math.prod(map(len, choices.values())), requests_max)
        return list(product(*choices.values()))

    def build(self, conditions: Sequence[Condition], *, widen: bool = False) -> Request:
        """Build the first request for one entry of `plan`. Raises httpx2.InvalidURL.

        Args:
            widen: Whether to avoid `N'…'`, which not every ArcGIS server takes. The request may
                then select more rows.
        """
        values = self.get_placeholder_values(conditions)
        path = _PLACEHOLDER.sub(lambda match: quote(_to_text(values[match[1]]), ""), self._path)
        query = [(name, _fill(value, values)) for name, value in self._query]
        url = self.url.copy_with(path=path or "/", query=_encode_query(query))
        request = Request(url, _fill(self._body, values))
        filters = [c for c in conditions if c.operator != "in" or c.field.name not in values]
        fixed = dict(query) if request.body is None else request.body
        if not filters:
            return request
        return request.with_parameters(self._write_filters(filters, fixed, widen=widen))

    def get_placeholder_values(self, conditions: Sequence[Condition]) -> dict[str, Any]:
        """Return the value of each placeholder, for one entry of `plan`."""
        matches = {c.field.name: c.value[0] for c in conditions if c.operator == "in"}
        return {name: matches[name] for name in self.required}

    def _can_send(self, condition: Condition) -> bool:
        name, is_match = condition.field.name, condition.operator in ("=", "in")
        if condition.tests_null:  # APIs have no common syntax for null
            return False
        if is_match and name in self.required:
            return True
        if condition.field.type in _TYPES_WITHOUT_SPELLING.get(self._syntax, ()):
            return False
        if is_match:
            return self.can_match(name)
        return condition.operator in self._filters.get(name, ())

    def _check_filter(self, name: str, operator: str) -> None:
        syntax, is_range = self._syntax, operator not in ("=", "in")
        if (syntax, operator) == ("parameters", "in") or (syntax == "json" and is_range):
            raise ValueError(
                f'filters.{name}: filter_syntax = "{syntax}" has no operator {operator}'
            )
        if syntax == "parameters" and is_range and f"{name} {operator}" not in self._names:
            raise ValueError(f'filters.{name}: add "{name} {operator}" = "…" to filter_names')
        parameter = self._settings.filter_parameter or _FILTER_PARAMETERS.get(syntax)
        parameter = parameter or self._get_name(name, operator)
        is_fixed = parameter in dict(self._query) or parameter in (self._body or {})
        if is_fixed and syntax in ("parameters", "postgrest", "json"):
            raise ValueError(f"filters.{name} would replace the fixed parameter {parameter}")

    def _get_name(self, name: str, operator: str) -> str:
        return self._names.get(f"{name} {operator}", self._names.get(name, name))

    def _takes_lists(self, name: str) -> bool:
        return "in" in self._filters.get(name, ()) and name not in self.required

    def _is_safe(self, name: str, value: object) -> bool:
        text = _to_text(value)
        # Some servers also read fullwidth punctuation as its ASCII form.
        if name in self.in_path and _UNSAFE_SEGMENT.search(normalize_text(text, "NFKD")):
            return False
        # Some databases behind these APIs read a backslash as an escape character.
        may_escape = self._syntax in ("arcgis", "soql") and "\\" in text
        return not may_escape and not _UNSAFE_TEXT.search(text)

    def _write_filters(
        self, conditions: Sequence[Condition], fixed: Mapping[str, Any], *, widen: bool
    ) -> Parameters:
        terms = []
        for source_field, operator, value in conditions:
            if operator == "in" and self._takes_lists(source_field.name):
                value = _add_decomposed(value)
            if operator == "in" and len(value) == 1 and "=" in self._filters[source_field.name]:
                operator, value = "=", value[0]
            name = self._get_name(source_field.name, operator)
            terms.append((name, Condition(source_field, operator, value)))
        if self._syntax == "parameters":
            return [(name, condition.value) for name, condition in terms]
        if self._syntax == "postgrest":
            return [(name, _write_postgrest(condition)) for name, condition in terms]
        parameter = self._settings.filter_parameter or _FILTER_PARAMETERS[self._syntax]
        if self._syntax == "json":
            return [(parameter, {name: condition.value for name, condition in terms})]
        parts = [f"({fixed[parameter]})"] if fixed.get(parameter) else []
        for name, condition in terms:
            if widen and any(_needs_prefix(self._syntax, each) for each in condition.operands):
                parts += _write_patterns(name, condition.operands)
            else:
                parts.append(_write_comparison(self._syntax, name, condition))
        return [(parameter, " and ".join(parts) or "1=1")]


def add_spellings(
    plan: Sequence[tuple[Condition, ...]],
    spellings: Sequence[str],
    *,
    excluded: Collection[str],
    requests_max: int,
) -> list[list[tuple[Condition, ...]]]:
    """Return each entry of a plan, followed by its repetitions with text as the query spells it.

    Conditions are in NFC, in which an upstream may not find the very text that it has returned.

    Args:
        spellings: See `Query`.
        excluded: The fields whose values must be sent only in NFC.

    Raises:
        QueryRefused: There are too many requests.
    """
    by_normal_form = defaultdict(list)
    for text in dict.fromkeys(spellings):
        by_normal_form[normalize_text(text)].append(text)

    def list_choices(condition: Condition) -> list[Condition]:
        if condition.operator != "in" or condition.field.name in excluded:
            return [condition]
        texts = [text for value in condition.value for text in by_normal_form[value]]
        return [condition, *(condition._replace(value=(text,)) for text in texts)]

    groups = []
    count = 0
    for entry in plan:
        choices = [list_choices(condition) for condition in entry]
        count += math.prod(map(len, choices))
        _check_request_count(count, requests_max)
        groups.append(list(product(*choices)))
    return groups


def _check_request_count(count: int, requests_max: int) -> None:
    if count > requests_max:
        raise QueryRefused(
            f"the query needs over {requests_max} requests to the source; list fewer values"
        )


def _write_comparison(syntax: str, name: str, condition: Condition) -> str:
    """Write a comparison in OData 4, in ArcGIS's standardized SQL, or in SoQL."""
    kind = condition.field.type

    def write_literal(value: object) -> str:
        text = _to_text(value)
        if kind == "text" or (syntax == "soql" and kind in ("date", "timestamp")):
            prefix = "N" if _needs_prefix(syntax, text) else ""
            return prefix + "'" + text.replace("'", "''") + "'"
        if syntax == "arcgis" and kind in ("date", "timestamp"):
            return f"{kind.upper()} '{text.replace('T', ' ').removesuffix('+00:00')}'"
        return text

    if condition.operator == "in":
        return f"{name} in ({','.join(map(write_literal, condition.value))})"
    operator = _ODATA_OPERATORS[condition.operator] if syntax == "odata" else condition.operator
    return f"{name} {operator} {write_literal(condition.value)}"


def _needs_prefix(syntax: str, value: object) -> bool:
    """Return whether a literal must be written as `N'…'`.

    Otherwise, the SQL Server behind an ArcGIS layer silently replaces the characters that its code
    page lacks, and finds no row.
    """
    return syntax == "arcgis" and isinstance(value, str) and not value.isascii()


def _write_patterns(name: str, values: Sequence[str]) -> list[str]:
    """Write a condition in ASCII that each value satisfies, or none if it would match all rows."""
    patterns = dict.fromkeys(re.sub("[^0-9A-Za-z]+", "%", value) for value in values)
    if "%" in patterns:
        return []
    return ["(" + " or ".join(f"{name} like '{pattern}'" for pattern in patterns) + ")"]


def _write_postgrest(condition: Condition) -> str:
    if condition.operator != "in":  # the rest of the parameter is the value, without quoting
        return f"{_POSTGREST_OPERATORS[condition.operator]}.{_to_text(condition.value)}"
    escaped = (re.sub(r'["\\]', r"\\\g<0>", _to_text(value)) for value in condition.value)
    return "in.(" + ",".join(f'"{text}"' for text in escaped) + ")"


def _add_decomposed(values: Sequence[Any]) -> tuple[Any, ...]:
    """Add the NFD form of each text, because queries are in NFC and upstreams may store either."""
    decomposed = [normalize_text(each, "NFD") for each in values if isinstance(each, str)]
    return tuple(dict.fromkeys([*values, *decomposed]))


def _to_text(value: object) -> str:
    return value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)


def _encode_query(parameters: Parameters) -> bytes | None:
    # Spaces become %20, because OData services need not read + as a space.
    pairs = [(name, _to_text(value)) for name, value in parameters]
    return urlencode(pairs, safe="$", quote_via=quote).encode() or None


def _find_placeholders(template: object) -> Iterator[str]:
    if isinstance(template, dict | list | tuple):
        for item in template.values() if isinstance(template, dict) else template:
            yield from _find_placeholders(item)
    elif isinstance(template, str) and (match := _PLACEHOLDER.fullmatch(template)):
        yield match[1]


def _fill(template: Any, values: Mapping[str, Any]) -> Any:
    """Replace each string that consists of one placeholder with its value."""
    if isinstance(template, dict):
        return {name: _fill(item, values) for name, item in template.items()}
    if isinstance(template, list):
        return [_fill(item, values) for item in template]
    match = _PLACEHOLDER.fullmatch(template) if isinstance(template, str) else None
    return values[match[1]] if match else template
