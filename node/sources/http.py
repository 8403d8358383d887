"""A source backed by an HTTP API that returns JSON.

The configuration declares the requests (`http_requests`), the pages (`pagination`) and the location
of the rows. The node sends nothing else and infers nothing. It evaluates every condition again and
removes other fields, so an upstream cannot widen a result. A result is complete or refused.

The node reads only the records of persons who were requested. It refuses a lookup that the upstream
cannot filter, and its own checks read only the rows that the setting `sample` names.
"""

import json
import re
import time
import unicodedata
from collections.abc import Generator, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from decimal import Decimal
from functools import partial
from itertools import chain, islice
from pathlib import Path
from typing import Any

import httpx2

from contracts.access_modes import named_identifiers, naming_conditions
from contracts.catalogue import (
    Condition,
    FieldType,
    Query,
    QueryRefused,
    SourceField,
    normalize_text,
)
from node.outbound.http import Outgoing
from node.outbound.upstream import UpstreamClient, UpstreamSettings, UpstreamUnavailable, read_body
from node.sources.base import (
    HTTP_CONCURRENCY,
    NO_NOTATIONS,
    PROBE_TIMEOUT_S,
    SAMPLE_BYTES,
    SAMPLE_ROWS,
    Column,
    FieldMismatch,
    Notations,
    Row,
    Source,
    SourceConfigError,
    SourceDataError,
    SourceQueryFailed,
    SourceUnavailable,
    convert_and_filter,
    required_fields,
)
from node.sources.coercion import CoercionError
from node.sources.http_requests import Request, RequestSettings, RequestTemplate, add_spellings
from node.sources.http_rows import list_paths, parse_json, resolve
from node.sources.pagination import (
    IncompleteResponse,
    JsonObject,
    Page,
    PaginationSettings,
    Paginator,
    Selector,
)

ROW_OVERHEAD_BYTES = 4096
"""Bytes of JSON that a response may have for each permitted row, beyond the result's size limit."""

EXPORT_BYTES_MAX = 64 * 1024 * 1024
"""Maximum size of the one response of an export, which is parsed in memory."""

VALUE_BYTES_MIN = 32
"""Minimum size counted for each JSON value, which takes far more memory once it is parsed."""

_PLAIN_IDENTIFIER = re.compile("[0-9A-Za-z]+(-[0-9A-Za-z]+)*")

_NO_SNAPSHOT = (
    "the source is an HTTP API whose rows do not come in one response, so it has no consistent "
    "snapshot to export; use queries"
)


@dataclass(frozen=True, kw_only=True)
class HttpDeclaration(RequestSettings, PaginationSettings, UpstreamSettings):
    """The settings of an HTTP API. `docs/guides/http-sources.md` describes them."""

    rows: str = "$"
    single: bool = False
    no_rows_statuses: tuple[int, ...] = ()
    optional: tuple[str, ...] = ()
    error: str | None = None
    expect: dict[str, str | int | bool] | None = None
    sample: dict[str, str | int] | None = None


class HttpSource(Source):
    """A table that is read through a declared HTTP API."""

    concurrency_max = HTTP_CONCURRENCY

    def __init__(
        self,
        name: str,
        declaration: HttpDeclaration,
        *,
        columns: Mapping[str, str] | None = None,
        notations: Notations = NO_NOTATIONS,
        base: Path = Path(),
        outgoing: Outgoing | None = None,
    ) -> None:
        """Validate the declaration. This sends no request.

        Args:
            columns: Paths within a row, such as `address.city`, by field name.
            base: Directory against which relative paths are resolved.

        Raises:
            ValueError: The declaration is invalid.
            ConfigInvalid: A file with a secret is unusable.
        """
        self.name = name
        self._declaration = declaration
        self._columns = dict(columns or {})
        self._notations = notations
        self._template = RequestTemplate(declaration, self._columns)
        self._unconfirmed = self._template.required.intersection(declaration.optional)
        self._paginator = Paginator(declaration, self._identify)
        self._rows = Selector("rows", declaration.rows)
        self._error = Selector("error", declaration.error)
        expected = (declaration.expect or {}).items()
        self._expected = [(Selector("expect", path), value) for path, value in expected]
        if declaration.pagination is None and not declaration.single:
            raise ValueError(
                'set pagination to "link", "cursor", "offset" or "page", or to "none" if one '
                "response always has all rows"
            )
        if not all(map(self._template.can_match, declaration.sample or {})):
            raise ValueError("each field in sample needs a placeholder or an entry in filters")
        self._headers = httpx2.Headers({"Accept": "application/json", "Accept-Encoding": "gzip"})
        if declaration.method == "POST":
            self._headers["Content-Type"] = "application/json"
        self._headers.update(declaration.headers or {})
        self._client = UpstreamClient(
            f"sources.{name}", self._template.url, declaration, base, outgoing or Outgoing()
        )

    def stream(
        self,
        *,
        fields: Sequence[SourceField],
        query: Query,
        rows_max: int,
        bytes_max: int,
        timeout_s: float,
    ) -> Generator[Row, None, None]:
        """See `Source.stream`."""
        page_bytes_max = bytes_max + ROW_OVERHEAD_BYTES * (rows_max + 1)
        yield from islice(self._select(fields, query, page_bytes_max, timeout_s), query.limit)

    def stream_snapshot(
        self, *, fields: Sequence[SourceField], query: Query, timeout_s: float
    ) -> Generator[Row, None, None]:
        """See `Source.stream_snapshot`. Only a single response is a consistent state."""
        yield from self._select(fields, query, EXPORT_BYTES_MAX, timeout_s, is_export=True)

    def get_sample_query(self, fields: Sequence[SourceField], rows: int) -> Query | None:
        """See `Source.get_sample_query`. It selects the rows that `sample` names, if any."""
        if self._declaration.sample is None:
            return None
        published = {field.name: field for field in fields}
        conditions = []
        for name, value in self._declaration.sample.items():
            kind = "text" if isinstance(value, str) else "integer"
            conditions.append(Condition(published.get(name, SourceField(name, kind)), "=", value))
        query = Query(tuple(conditions), limit=rows, published=tuple(fields))
        is_personal = any(field.is_subject for field in fields)
        return None if is_personal and not naming_conditions(query) else query

    def sample(self, fields: Sequence[SourceField], **options: Any) -> dict[str, FieldMismatch]:
        """See `Source.sample`. Also reports a personal dataset that allows no lookup."""
        subjects = [field.name for field in fields if field.is_subject]
        if subjects and not any(map(self._template.can_match, subjects)):
            return {subjects[0]: FieldMismatch(self._describe_missing_filter(subjects[0]))}
        errors = super().sample(fields, **options)
        query = self.get_sample_query(fields, 1)
        if not errors and query is not None and query.conditions:
            with suppress(QueryRefused, SourceDataError):
                if next(self._select([], query, SAMPLE_BYTES, PROBE_TIMEOUT_S), None) is None:
                    message = f"{self.name}: no row matches sample; check filters and filter_names"
                    return {query.conditions[0].field.name: FieldMismatch(message)}
        return errors

    def describe(self) -> tuple[Column, ...]:
        """See `Source.describe`. It needs the setting `sample`, and reads one page."""
        query = self.get_sample_query((), SAMPLE_ROWS)
        if query is None:
            raise SourceConfigError(
                f"{self.name}: the node reads no rows on its own; name a test record in sample, or "
                "set sample = {} if the data is not personal"
            )
        try:
            [sent] = self._template.plan(query.conditions)
        except QueryRefused as error:
            raise SourceConfigError(f"{self.name}: sample: {error}") from None
        rows = next(self._read_pages(sent, SAMPLE_BYTES, time.monotonic() + PROBE_TIMEOUT_S))
        del rows[SAMPLE_ROWS:]
        paths = dict.fromkeys(path for row in rows for path in list_paths(row))
        return tuple(Column(path, _get_type(rows, path), "JSON") for path in paths)

    def probe(self) -> None:
        """See `Source.probe`. Any response to `OPTIONS /` will do, because that reads no rows."""
        deadline_s = time.monotonic() + PROBE_TIMEOUT_S
        with (
            self._translate_errors(),
            self._client.send("OPTIONS", self._client.origin, deadline_s=deadline_s),
        ):
            pass

    def close(self) -> None:
        """Close all connections."""
        self._client.close()

    def _select(
        self,
        fields: Sequence[SourceField],
        query: Query,
        page_bytes_max: int,
        timeout_s: float,
        *,
        is_export: bool = False,
    ) -> Iterator[Row]:
        deadline_s = time.monotonic() + timeout_s
        naming = [condition.field.name for condition in naming_conditions(query)]
        if naming and not any(map(self._template.can_match, naming)):
            raise SourceConfigError(
                self._describe_missing_filter(naming[0]),
                public_detail=f"the source cannot look up persons by {naming[0]}",
            )
        self._check_unconfirmed_identifiers(query)
        # Of several conditions on one field only the first is sent, so prefer the narrowest.
        plan = self._template.plan(sorted(query.conditions, key=lambda c: c.operator != "="))
        if is_export and len(plan) > 1:
            raise QueryRefused(_NO_SNAPSHOT)
        for requests in add_spellings(plan, query.spellings, excluded=self._unconfirmed):
            sent = requests[0]
            # Keep only this request's rows, in case an upstream that ignores case repeats some.
            narrowed = replace(query, conditions=(*query.conditions, *sent))
            names = [field.name for field in required_fields(fields, narrowed)]
            known = self._template.get_placeholder_values(sent)
            pages = self._read_spellings(requests, page_bytes_max, deadline_s)
            rows = _get_only_page(pages) if is_export else chain.from_iterable(pages)
            raw = ([self._get_value(row, name, known) for name in names] for row in rows)
            yield from convert_and_filter(
                fields, raw, query=narrowed, deadline_s=deadline_s, notations=self._notations
            )

    def _check_unconfirmed_identifiers(self, query: Query) -> None:
        """Refuse unusual spellings of an identifier that the response need not repeat.

        An upstream may take `A1 ` or `A1.json` for `A1`. The node could not notice, and would
        release that person's record under the tag of somebody who does not exist.
        """
        for condition in naming_conditions(query):
            if condition.field.name in self._unconfirmed and not all(
                map(_PLAIN_IDENTIFIER.fullmatch, named_identifiers(condition))
            ):
                raise QueryRefused(
                    f"{condition.field.name}: this source takes only identifiers of ASCII letters, "
                    "digits and hyphens between them"
                )

    def _read_spellings(
        self, requests: Sequence[Sequence[Condition]], bytes_max: int, deadline_s: float
    ) -> Iterator[list[JsonObject]]:
        """Yield the pages of requests that differ only in spelling, with each row only once.

        An upstream returns either all rows with the same stored spelling, or none of them.
        """
        names = [each.field.name for each in requests[0] if each.operator == "in"]
        seen: set[str] = set()
        for sent in requests:
            earlier = frozenset(seen)
            for rows in self._read_pages(sent, bytes_max, deadline_s):
                keys = [repr([self._get_value(row, name, {}) for name in names]) for row in rows]
                seen.update(keys)
                yield [row for row, key in zip(rows, keys, strict=True) if key not in earlier]

    def _read_pages(
        self, sent: Sequence[Condition], bytes_max: int, deadline_s: float
    ) -> Iterator[list[JsonObject]]:
        known = self._template.get_placeholder_values(sent)
        with self._translate_errors():
            first = self._template.build(sent)
            fetch = partial(self._fetch, first, bool(sent), bytes_max, deadline_s)
            for rows in self._paginator.read(first, fetch):
                for condition in sent:
                    if condition.operator == "in":
                        self._check_filter_applied(condition, rows, known)
                yield rows

    def _fetch(
        self, first: Request, is_filtered: bool, bytes_max: int, deadline_s: float, request: Request
    ) -> Page:
        content = None if request.body is None else json.dumps(request.body, default=str).encode()
        with self._client.send(
            self._declaration.method,
            request.url,
            headers=self._headers,
            content=content,
            deadline_s=deadline_s,
        ) as response:
            status = response.status_code
            page = Page(
                status, response.headers, response.links.get("next", {}).get("url"), None, []
            )
            if status == 204 or (status in self._declaration.no_rows_statuses and request is first):
                return page
            # The rejection of a request without filter values reveals nothing about any person.
            self._check_status(status, is_fixed=request is first and not is_filtered)
            body = read_body(response, bytes_max)
        if body is None or VALUE_BYTES_MIN * sum(map(body.count, b"[{,")) > bytes_max:
            raise SourceDataError(f"{self.name}: the response is too large; request smaller pages")
        try:
            page = page._replace(content=parse_json(body, response.charset_encoding))
        except (ValueError, LookupError, ArithmeticError, RecursionError) as error:
            is_web_page = request is first and not is_filtered and body.lstrip().startswith(b"<")
            kind = SourceConfigError if is_web_page else SourceDataError
            raise kind(f"{self.name}: the response is not valid JSON: {error}") from None
        return page._replace(rows=self._get_rows(page))

    def _check_status(self, status: int, *, is_fixed: bool) -> None:
        """Raise the error that decides whether the failure gets a receipt."""
        message = f"{self.name}: status {status}"
        if status in (401, 429, 502, 503, 504):
            raise SourceUnavailable(message)
        if status == 403 or status >= 500:
            raise SourceQueryFailed(message)
        if 300 <= status < 400:  # the location is not quoted, because it may name a person
            message += "; redirects are not followed, so set url to the final location"
        elif status == 404:
            message += (
                "; check url, or set no_rows_statuses = [404] if it means that no row matches"
            )
        if status not in (200, 206):
            raise (SourceConfigError if is_fixed else SourceDataError)(message)

    def _get_rows(self, page: Page) -> list[JsonObject]:
        declaration = self._declaration
        if self._error.select(page) or any(s.select(page) != value for s, value in self._expected):
            raise SourceDataError(f"{self.name}: the response reports an error")
        rows = self._rows.select(page, default=())
        if rows in (None, ()) and self._paginator.get_total(page) == 0:
            return []
        if declaration.single and rows != ():
            rows = [] if rows is None else [rows]
        if not isinstance(rows, list) or not all(isinstance(row, dict) for row in rows):
            expected = "object" if declaration.single else "array of objects"
            raise SourceDataError(
                f"{self.name}: the response has no {expected} at rows = {declaration.rows!r}"
            )
        return rows

    def _get_value(self, row: JsonObject, name: str, known: Mapping[str, Any]) -> object:
        """Return a field's raw value. `known` has the values of the request's placeholders."""
        try:
            return resolve(row, self._columns.get(name, name))
        except KeyError:
            if name in self._declaration.optional:
                return known.get(name)
            raise SourceDataError(
                f"{self.name}: a row has no column {self._columns.get(name, name)}; correct "
                f"columns, or add {name} to optional if the API omits empty values"
            ) from None

    def _identify(self, row: JsonObject) -> str:
        key = self._declaration.key
        return repr([self._get_value(row, name, {}) for name in key] if key else row)

    def _check_filter_applied(
        self, condition: Condition, rows: Sequence[JsonObject], known: Mapping[str, Any]
    ) -> None:
        """Refuse a page with rows that were not requested, before any further page is read."""
        field = condition.field
        if field.type == "timestamp":  # equal instants have different spellings
            return
        requested = {_fold(field, value) for value in condition.value}
        for row in rows:
            with suppress(CoercionError):  # reported when the row is converted
                value = self._notations.convert(field, self._get_value(row, field.name, known))
                is_placeholder = value is None and self._notations.get_null_values(field)
                if not is_placeholder and (value is None or _fold(field, value) not in requested):
                    raise SourceDataError(
                        f"{self.name}: the API ignored the filter on {field.name}; check filters, "
                        "filter_names and filter_syntax"
                    )

    def _describe_missing_filter(self, name: str) -> str:
        return (
            f"{self.name}: a lookup by {name} would read other persons, so it is refused; add "
            f"{name} to filters, or put {{{name}}} in url or body"
        )

    @contextmanager
    def _translate_errors(self) -> Iterator[None]:
        try:
            yield
        except UpstreamUnavailable as error:
            raise SourceUnavailable(f"{self.name}: {error}", cause=error.cause) from None
        except httpx2.InvalidURL:
            raise SourceDataError(
                f"{self.name}: the query or the link to the next page gives no valid URL",
                public_detail="the source cannot take this query; a shorter one may help",
            ) from None
        except IncompleteResponse as error:
            raise SourceDataError(
                f"{self.name}: the result may be incomplete: {error}",
                public_detail="the source may not have sent all rows; retry or narrow the query",
            ) from None


def _get_only_page(pages: Iterator[list[JsonObject]]) -> list[JsonObject]:
    rows = next(pages)
    if any(pages):
        raise QueryRefused(_NO_SNAPSHOT)
    return rows


def _get_type(rows: Sequence[JsonObject], path: str) -> FieldType | None:
    """Return the field type of a column's values, or None if they differ or a row lacks it."""
    try:
        types = {type(value) for row in rows if (value := resolve(row, path)) is not None}
    except KeyError:
        return None
    if types == {int, Decimal}:
        return "decimal"
    kinds: dict[type, FieldType] = {
        bool: "boolean",
        int: "integer",
        Decimal: "decimal",
        str: "text",
    }
    return kinds.get(types.pop()) if len(types) == 1 else None


def _fold(field: SourceField, value: object) -> object:
    """Remove the differences that database collations ignore: case, accents and padding."""
    if field.type == "decimal":
        return Decimal(str(value))
    decomposed = normalize_text(normalize_text(str(value)).strip().casefold(), "NFKD")
    return "".join(letter for letter in decomposed if not unicodedata.combining(letter))
