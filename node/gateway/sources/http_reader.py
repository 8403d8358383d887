"""Sends the requests of an HTTP source, and reads the rows of its responses.

The node cannot know how an API compares values. So it asks as little as possible:

1. A lookup of persons sends only an identifier and the placeholders. A resident number is sent
   in one declared spelling.
2. Rows that a request did not ask for are dropped, and have no other effect. An API may find `123`
   for `0123`. That person is not tagged, so nothing about her may change the outcome.
3. A result is complete or refused.
"""

import json
import re
import time
import unicodedata
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from decimal import Decimal
from itertools import chain
from pathlib import Path
from typing import NamedTuple

import httpx2
import msgspec

from common.bounded_files import format_size
from common.http_bodies import read_body
from common.identifiers import NumberFormat
from common.json_structure import estimate_values
from contracts.access_modes import naming_conditions
from contracts.catalogue import Condition, Query, QueryRefused, SourceField, Value, normalize_text
from node.gateway.sources.base import (
    ColumnNotFound,
    Notations,
    SourceDataError,
    SourceUnavailable,
    translate_upstream_error,
)
from node.gateway.sources.coercion import CoercionError, build_matchers
from node.gateway.sources.http_requests import (
    LOOKUP_REQUESTS_MAX,
    REQUESTS_MAX,
    Request,
    RequestSettings,
    RequestTemplate,
    add_spellings,
)
from node.gateway.sources.http_rows import PARENT, JsonRow, RowSelector, WrongStructure, parse_json
from node.gateway.sources.pagination import (
    IncompleteResponse,
    JsonObject,
    Page,
    PaginationSettings,
    Paginator,
    Selector,
    find_next_link,
)
from node.gateway.sources.subject_fields import create_numeric_refusal, to_integer
from node.outbound.failures import UpstreamUnavailable
from node.outbound.http import Outgoing
from node.outbound.upstream import (
    UpstreamClient,
    UpstreamSettings,
    get_retry_after_s,
)

VALUE_BYTES_MIN = 32
"""Minimum size counted for each JSON value, which takes far more memory once it is parsed."""

_PLAIN_IDENTIFIER = re.compile("[0-9A-Za-z]+(-[0-9A-Za-z]+)*")
_JSON_ENCODER = msgspec.json.Encoder(decimal_format="number")


@dataclass(frozen=True, kw_only=True)
class ReaderSettings(RequestSettings, PaginationSettings, UpstreamSettings):
    """How to read an API. `docs/reference/sources.md` describes the settings."""

    rows: str = "$"
    single: bool = False
    no_rows_statuses: tuple[int, ...] = ()
    optional: tuple[str, ...] = ()
    error: str | None = None
    expect: dict[str, str | int | bool] | None = None


class RowPage(NamedTuple):
    """The rows of one response, and the conditions of its request."""

    rows: list[JsonRow]
    sent: tuple[Condition, ...]


@dataclass(slots=True)
class _Read:
    """The limits and the progress of one query.

    Attributes:
        pages_left: The requests that a lookup has left for further pages. None for other queries.
    """

    page_bytes_max: int
    deadline_s: float
    pages_left: int | None
    has_response: bool = False
    has_retried: bool = False


class HttpReader:
    """Reads rows from a declared API. All methods are blocking and thread-safe.

    Attributes:
        optional_placeholders: The placeholders that a response need not repeat.
        integer_keys: The fields that the setting `sample` gives as integers.
        rate_limit: The `time.monotonic` value and the `Retry-After` of the latest status 429.
    """

    def __init__(
        self,
        name: str,
        settings: ReaderSettings,
        *,
        columns: Mapping[str, str],
        notations: Notations,
        integer_keys: frozenset[str],
        base: Path,
        outgoing: Outgoing,
    ) -> None:
        """Validate the settings, like `HttpSource`."""
        self.name = name
        self.settings = settings
        self.template = RequestTemplate(settings, columns)
        self.optional_placeholders = self.template.required.intersection(settings.optional)
        self.integer_keys = integer_keys
        self.rate_limit = 0.0, 0
        self._columns = columns
        self.notations = notations
        self._paginator = Paginator(settings, self._identify)
        self._rows = RowSelector(name, settings.rows, single=settings.single)
        self._error = Selector("error", settings.error)
        expected = (settings.expect or {}).items()
        self._expected = [(Selector("expect", path), value) for path, value in expected]
        if settings.pagination is None and not settings.single:
            raise ValueError(
                'set pagination to "link", "cursor", "offset" or "page", or to "none" if one '
                "response always has all rows"
            )
        if any(column.count(PARENT) > self._rows.depth for column in columns.values()):
            raise ValueError(
                f"each {PARENT} in a column needs a nested list in rows, as in "
                "$.persons[*].children[*]"
            )
        self._headers = httpx2.Headers({"Accept": "application/json", "Accept-Encoding": "gzip"})
        if settings.method == "POST":
            self._headers["Content-Type"] = "application/json"
        self._headers.update(settings.headers or {})
        self._client = UpstreamClient(
            f"sources.{name}", self.template.url, settings, base, outgoing
        )

    def plan(self, query: Query) -> list[list[tuple[Condition, ...]]]:
        """Return the conditions of each request, grouped as by `add_spellings`. Sends nothing.

        Raises:
            QueryRefused: The API cannot take the query, or it needs too many requests.
        """
        conditions, requests_max = query.conditions, REQUESTS_MAX
        if naming_conditions(query):
            self._check_unconfirmed_identifiers(query)
            conditions = self.template.select_lookup_conditions(query)
            requests_max = LOOKUP_REQUESTS_MAX
            for condition in conditions:
                self._spell(condition)  # so that it is refused before any request is sent
        plan = self.template.plan(conditions, requests_max)
        return add_spellings(
            plan, query.spellings, excluded=self.optional_placeholders, requests_max=requests_max
        )

    def read(
        self, query: Query, *, page_bytes_max: int, deadline_s: float, keep_others: bool = False
    ) -> Iterator[RowPage]:
        """Yield the pages of each request in `plan`. Raises the errors of `Source.stream`.

        Args:
            deadline_s: A `time.monotonic` value.
            keep_others: Whether a lookup also yields the records of persons whom it does not name.
        """
        plan = self.plan(query)
        pages_left = None
        if naming_conditions(query) and not keep_others:
            pages_left = LOOKUP_REQUESTS_MAX - sum(map(len, plan))
        read = _Read(page_bytes_max, deadline_s, pages_left)
        for spellings in plan:
            # An API returns either all rows with the same stored spelling, or none of them.
            normal = spellings[0]
            names = [each.field.name for each in normal if each.operator == "in"]
            seen: set[str] = set()
            for sent in spellings:
                earlier = frozenset(seen)
                for rows in self._read_pages(sent, normal, read):
                    keys = [self.get_key(row, names) for row in rows]
                    seen.update(keys)
                    new = [row for row, key in zip(rows, keys, strict=True) if key not in earlier]
                    yield RowPage(new, normal)

    def select(self, page: RowPage, conditions: Sequence[Condition]) -> Iterator[JsonRow]:
        """Yield the rows that may match. A row that fails one condition causes no error."""
        matchers = [matches for _, matches in build_matchers(Query(tuple(conditions)))]
        for row in page.rows:
            for condition, matches in zip(conditions, matchers, strict=True):
                with suppress(CoercionError, QueryRefused, SourceDataError):
                    if not matches(self.get_value(row, condition.field, page.sent)):
                        break
            else:
                yield row

    def find_ignored_filter(self, page: RowPage) -> SourceField | None:
        """Return a field in which a row has a value that the request's `=` or `in` excludes."""
        for field, operator, values in page.sent:
            if operator != "in" or field.type == "timestamp":  # one instant has many spellings
                continue
            requested = {_fold(field, value) for value in values}
            for row in page.rows:
                with suppress(CoercionError):  # reported when the row is converted
                    value = self.get_value(row, field, page.sent)
                    if value is None and self.notations.get_null_values(field):
                        continue
                    if value is None or _fold(field, value) not in requested:
                        return field
        return None

    def describe_ignored_filter(self, field: SourceField) -> str:
        """Return the operator's error message for a filter that has no effect."""
        return (
            f"{self.name}: the API ignored the filter on {field.name}; check filters, "
            "filter_names and filter_syntax"
        )

    def get_column(self, field_name: str) -> str:
        """Return the path of a field within a row."""
        return self._columns.get(field_name, field_name)

    def get_value(self, row: JsonRow, field: SourceField, sent: Sequence[Condition]) -> Value:
        """Return a field's canonical value. Raises CoercionError or SourceDataError."""
        return self.notations.convert(field, self.get_raw_value(row, field, sent))

    def get_raw_value(self, row: JsonRow, field: SourceField, sent: Sequence[Condition]) -> object:
        """Return a field's value as the API sent it, and a list or object as JSON text.

        Raises:
            SourceDataError: The row lacks a column that is not optional.
        """
        name, column = field.name, self.get_column(field.name)
        try:
            value = row.get(column)
        except WrongStructure:
            raise SourceDataError(
                f"{self.name}: a row has no column {column}, but a value of another structure on "
                "its path, or names that differ only in case; correct columns, or the record in "
                "the source"
            ) from None
        except KeyError:
            if name not in self.settings.optional:
                raise ColumnNotFound(
                    f"{self.name}: a row has no column {column}; correct columns, or add {name} to "
                    "optional if the API omits empty values"
                ) from None
            value = None
        if value is None and name in self.optional_placeholders:
            return self.template.get_placeholder_values(sent)[name]
        if isinstance(value, list | dict) and field.type == "text" and not field.is_subject:
            with suppress(UnicodeError, RecursionError):  # the conversion then refuses the value
                return _JSON_ENCODER.encode(value).decode()
        return value

    def get_key(self, row: JsonRow, field_names: Iterable[str]) -> str:
        """Return a string that is equal for rows with the same raw values in these fields."""
        values = {}
        for name in field_names:
            with suppress(KeyError):
                values[name] = row.get(self.get_column(name))
        return repr(values)

    def check_connection(self, deadline_s: float) -> None:
        """Raise SourceUnavailable unless `OPTIONS /`, which reads no rows, gets any response."""
        with (
            self._translate_errors(_Read(0, deadline_s, None)),
            self._client.send("OPTIONS", self._client.origin, deadline_s=deadline_s),
        ):
            pass

    def close(self) -> None:
        """Close all connections."""
        self._client.close()

    def _check_unconfirmed_identifiers(self, query: Query) -> None:
        """Refuse unusual spellings of an identifier that the response need not repeat.

        An upstream may take `A1 ` or `A1.json` for `A1`. The node could not notice, and would
        release that person's record under the tag of somebody who does not exist.
        """
        for condition in naming_conditions(query):
            if condition.field.patterns:  # queries have only the official spelling
                continue
            if condition.field.name in self.optional_placeholders and not all(
                map(_PLAIN_IDENTIFIER.fullmatch, condition.operands)
            ):
                raise QueryRefused(
                    f"{condition.field.name}: this source takes only identifiers of ASCII letters, "
                    "digits and hyphens between them"
                )

    def _spell(self, condition: Condition) -> Condition:
        """Write identifiers as the API takes them. Raises QueryRefused if that is impossible."""
        field = condition.field
        if field.patterns and self.notations.spelling:
            number_format = NumberFormat(field.patterns, self.notations.spelling)
            return Condition(field, "in", tuple(map(number_format.spell, condition.operands)))
        if field.type != "text" or field.name not in self.integer_keys:
            return condition
        numbers = tuple(to_integer(field, each) for each in condition.operands)
        if None in numbers:
            raise create_numeric_refusal(field)
        return Condition(field._replace(type="integer"), "in", numbers)

    def _read_pages(
        self, sent: tuple[Condition, ...], normal: tuple[Condition, ...], read: _Read
    ) -> Iterator[list[JsonRow]]:
        """Follow the pages of one request. `normal` is `sent` in NFC."""
        naming = naming_conditions(Query(normal))
        page_count, has_rows, is_widened = 0, False, False

        def is_requested(record: JsonObject) -> bool:
            if read.pages_left is None and not is_widened:
                return True
            page = RowPage(self._rows.select_rows(record), normal)
            return any(self.select(page, normal if read.pages_left is None else naming))

        def fetch(request: Request) -> Page:
            nonlocal page_count
            page_count += 1
            if read.pages_left is not None:
                if has_rows:  # rule 2: pages about other persons must not use up the limit
                    read.pages_left -= 1
                if read.pages_left < 0 or page_count > LOOKUP_REQUESTS_MAX:
                    raise IncompleteResponse(f"a lookup needs over {LOOKUP_REQUESTS_MAX} requests")
            return self._fetch_or_retry(request, read, is_first=page_count == 1)

        with self._translate_errors(read):
            spelled = [self._spell(condition) for condition in sent]
            first = self.template.build(spelled)
            pages = self._paginator.read(first, fetch, is_requested)
            try:
                first_page = next(pages)
            except (SourceDataError, SourceUnavailable) as error:
                widened = self.template.build(spelled, widen=True)
                is_rejected = isinstance(error, SourceDataError) or error.cause == "rejected"
                if not is_rejected or widened == first:
                    raise
                page_count, is_widened = 0, True
                pages = self._paginator.read(widened, fetch, is_requested)
                first_page = next(pages)
            for records in chain([first_page], pages):
                has_rows = has_rows or bool(records)
                yield [row for record in records for row in self._rows.select_rows(record)]

    def _fetch_or_retry(self, request: Request, read: _Read, *, is_first: bool) -> Page:
        """Retry once per read, only to save earlier pages that a failover would read again."""
        may_retry = read.has_response and not read.has_retried
        try:
            return self._fetch(request, read, is_first=is_first)
        except SourceUnavailable as error:
            delay_s = error.retry_after_s
            if not may_retry or delay_s is None or time.monotonic() + delay_s >= read.deadline_s:
                raise
        read.has_retried = True
        time.sleep(delay_s)
        return self._fetch(request, read, is_first=is_first)

    def _fetch(self, request: Request, read: _Read, *, is_first: bool) -> Page:
        content = None if request.body is None else json.dumps(request.body, default=str).encode()
        with self._client.send(
            self.settings.method,
            request.url,
            headers=self._headers,
            content=content,
            deadline_s=read.deadline_s,
        ) as response:
            read.has_response = True
            status = response.status_code
            means_no_rows = status == 204 or (is_first and status in self.settings.no_rows_statuses)
            if not means_no_rows:
                self._check_status(response)
            body = read_body(response, read.page_bytes_max)
        if body is None or VALUE_BYTES_MIN * estimate_values(body) > read.page_bytes_max:
            raise SourceDataError(
                f"{self.name}: the response is too large: more than "
                f"{format_size(read.page_bytes_max)} or "
                f"{read.page_bytes_max // VALUE_BYTES_MIN:,} values; request smaller pages"
            )
        next_link = find_next_link(response.headers.get("Link", ""), request.url)
        empty = Page(status, response.headers, next_link, None, [])
        try:
            page = empty._replace(content=parse_json(body, response.charset_encoding))
        except (ValueError, LookupError, ArithmeticError, RecursionError) as error:
            if not means_no_rows:
                message = f"{self.name}: the response is not valid JSON: {error}"
                raise SourceDataError(message) from None
            page = empty
        expected = [] if means_no_rows else self._expected
        if self._error.select(page) or any(each.select(page) != value for each, value in expected):
            raise SourceDataError(f"{self.name}: the response reports an error (status {status})")
        if means_no_rows:
            return empty
        is_empty = self._paginator.get_total(page) == 0
        return page._replace(rows=self._rows.select_records(page, may_be_missing=is_empty))

    def _check_status(self, response: httpx2.Response) -> None:
        status = response.status_code
        message = f"{self.name}: status {status}"
        if status == 429:
            delay_s = get_retry_after_s(response)
            self.rate_limit = time.monotonic(), delay_s
            message += " (the API limits the rate of requests)"
            raise SourceUnavailable(message, cause="rate-limited", retry_after_s=delay_s)
        if status == 503 and "Retry-After" in response.headers:
            raise SourceUnavailable(message, retry_after_s=get_retry_after_s(response))
        if status == 401:
            failure = SourceUnavailable(
                message, public_detail="the source rejects the node's login"
            )
            failure.operator_remedy = (
                "The API rejects the node's credentials. Correct them in `[sources]`."
            )
            raise failure
        if status in (502, 503, 504):
            raise SourceUnavailable(message)
        if status == 403 or status >= 500:
            raise SourceUnavailable(message, cause="rejected")
        if 300 <= status < 400:  # the location is not quoted, because it may name a person
            message += "; redirects are not followed, so set url to the final location"
        elif status == 404:
            message += (
                "; check url, or set no_rows_statuses = [404] if it means that no row matches"
            )
        elif status in (400, 422):
            detail = "the source rejected the request; check the format of the query's values"
            raise SourceDataError(message, public_detail=detail)
        if status not in (200, 206):
            raise SourceDataError(message)

    def _identify(self, record: JsonObject) -> str:
        key = self.settings.key
        keys = [self.get_key(row, key) for row in self._rows.select_rows(record)] if key else []
        return repr(keys or record)

    @contextmanager
    def _translate_errors(self, read: _Read) -> Iterator[None]:
        try:
            yield
        except UpstreamUnavailable as error:
            raise translate_upstream_error(
                self.name, error, has_response=read.has_response
            ) from None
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


def _fold(field: SourceField, value: object) -> object:
    """Remove the differences that database collations ignore: case, accents and padding."""
    if field.type == "decimal":
        return Decimal(str(value))
    decomposed = normalize_text(normalize_text(str(value)).strip().casefold(), "NFKD")
    return "".join(letter for letter in decomposed if not unicodedata.combining(letter))
