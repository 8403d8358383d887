"""A source backed by an HTTP API that returns JSON, with one object per row.

    GET url?fields=a,b&field=value&field[>=]=value&limit=n

The node removes other fields and filters the rows again, so an upstream that ignores the query
cannot widen a result. It does not send conditions that the upstream might evaluate differently, and
does not follow redirects.

A result is either complete or refused. The node follows all pages (see `pagination`), but some
upstreams truncate silently. If a response has no end marker and its row count is a common page
size, the node checks whether the upstream can return more rows at once; if not, the result is
refused until `page_rows` is configured. For any other row count, the node occasionally requests a
second page, and refuses the result if there is one.
"""

import json
import re
import time
from collections.abc import Callable, Collection, Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from decimal import Decimal
from itertools import islice, product
from pathlib import Path
from typing import Any, NamedTuple

import httpx2

from contracts.catalogue import Condition, FieldType, Query, SourceField
from node.outgoing import Outgoing
from node.sources.base import (
    NO_NOTATIONS,
    PROBE_TIMEOUT_S,
    SAMPLE_ROWS,
    Column,
    Notations,
    Row,
    Source,
    SourceConfigError,
    SourceDataError,
    SourceQueryFailed,
    SourceUnavailable,
    convert_and_filter,
    find_column,
    get_codec,
    required_fields,
)
from node.sources.coercion import CoercionError, to_value, unicode_variants
from node.sources.pagination import (
    DEFAULT_PAGINATION,
    IncompleteResponse,
    Pagination,
    get_path,
    iter_leaves,
)

_PLAIN_ROW_BYTES = 4096
"""Bytes of JSON that a row may have on average, in addition to its content in the answer."""

_VALUE_BYTES = 32
"""Bytes that each value of an answer counts at least.

JSON needs only two. In memory a value takes far more, and no other thread runs while Python parses
an array of small ones.
"""

PAGES_MAX = 1_000
"""Limit of the pages of one answer."""

EMPTY_PAGES_MAX = 10
"""Limit of empty pages in a row. Some interfaces filter a page after they have cut it."""

DESCRIBED_ROWS = 100
"""Rows by which an upstream is described."""

ROW_DEPTH = 20
"""Limit of the names in the path of a column."""

_NOTHING = frozenset(["None", "", "[]"])
"""Values in the place of an object that is not there, as texts."""

_OFTEN = re.compile("(1|2|5)00+|250+")
"""Numbers of rows at which many interfaces cut their answers."""

_UNASKED = (10, 20, 25, 30, 50)
"""Numbers of rows at which many interfaces cut their answers if they do not read `limit`."""

_SMALLEST = 10
"""Smallest page, in rows. Above it an interface may cut its answers at any number."""

_SKIPPING = ("offset", "start", "skip")
_TURNING = ("page", "pageNumber")
"""Parameters by which many interfaces take a number of rows to leave out, or of a page."""

_BEYOND = 10_000_000
"""Number of a row and of a page that no upstream has which cuts its answers at few rows."""

_SIZE = re.compile("limit|size|per_?page|rows|top|take|max|count|first", re.IGNORECASE)
"""Names of parameters that limit the rows of an answer."""

_STEERING = re.compile(
    "fields|limit|offset|page|size|start|skip|top|first|last|after|before|cursor|sort|order|format"
)
"""Names of parameters that choose a part of the answer or its form at many interfaces."""

_WORDS = re.compile(r"(?!null$)[^\W_]+(([/_@-]|\.? |\.)[^\W_]+)*", re.IGNORECASE)
"""Texts that all interfaces compare as they are, such as `HR-2024/15`. Some interfaces take
`Mets, Anu` for two names, `Tam*` for a pattern, and `null` for an empty value."""

_UNTAKEN = ("status 400", "status 422")
"""Faults of an interface that does not take a parameter, or wants another one."""

_LIMITS = (2**63, 100, 0)
"""Highest values of `limit`, in the order in which an interface is asked; 0 leaves it out."""

_NOBODY = frozenset([400, 404, 410, 422])
"""Statuses by which an interface may say that nobody matches."""


class _NoRows(SourceDataError):
    """An answer without an array of rows. fault: its kind. may_mean_nobody: whether an interface
    may say so that no row matches."""

    def __init__(self, text: str, *, fault: str, may_mean_nobody: bool = True) -> None:
        super().__init__(text)
        self.fault = fault
        self.may_mean_nobody = may_mean_nobody


class _TooLong(SourceDataError):
    """An answer that was broken off. body: its beginning."""

    def __init__(self, text: str, body: bytearray) -> None:
        super().__init__(text)
        self.body = body


def _bearer(token: Callable[[], str]) -> Callable[[httpx2.Request], httpx2.Request]:
    def signed(request: httpx2.Request) -> httpx2.Request:
        request.headers["Authorization"] = f"Bearer {token()}"
        return request

    return signed


@dataclass(slots=True)
class _Budget:
    """The bytes that one answer may still have, and its deadline by the monotonic clock.

    page_bytes: limit for each page, which is in memory as a whole.
    """

    size_bytes: int
    page_bytes: int
    deadline_s: float


class _Page(NamedTuple):
    """One answer. rows: the part of its content that has the rows."""

    address: httpx2.URL
    answer: httpx2.Response
    content: Any
    rows: list[Any]


@dataclass(slots=True)
class _Habits:
    """How an upstream answers. This counts until `until_s`, by the monotonic clock.

    takes_fields: whether it takes the parameter `fields`. limit_max: see `_LIMITS`. filled: names
    that had values when `fields` named them. finds: see `HttpSource._finds`. rows_at_once: the most
    rows of one answer. whole: a number of rows that none follow. ends_each: whether it says of each
    page that no rows follow it; None if that is unknown.
    """

    until_s: float
    takes_fields: bool = True
    limit_max: int = _LIMITS[0]
    filled: frozenset[str] = frozenset()
    finds: dict[str, bool] = field(default_factory=dict)
    rows_at_once: int = 0
    whole: int = 0
    ends_each: bool | None = None


class HttpSource(Source):
    """One address. token: reads the bearer token for each request.

    ca_file: a PEM file that replaces the system's.
    columns: names in the answer by field name, if they differ; and by themselves, if most rows lack
    them. filters:
    names in the answer by which the upstream filters exactly as asked. It has to hold their
    integers as JSON numbers, and to accept `name[in]` several times.
    """

    def __init__(
        self,
        name: str,
        *,
        url: str,
        token: Callable[[], str] | None = None,
        outgoing: Outgoing | None = None,
        ca_file: Path | None = None,
        columns: Mapping[str, str] | None = None,
        paging: Pagination = DEFAULT_PAGINATION,
        filters: Collection[str] = (),
        notations: Notations = NO_NOTATIONS,
    ) -> None:
        """Raises ValueError if the URL is invalid, OSError if the CA file cannot be used."""
        self.name = name
        self._url = _parsed(url)
        self._columns = dict(columns or {})
        self._paging = paging
        self._filters = frozenset(filters) - {"limit"}  # that would limit the rows
        self._notations = notations
        self._most_rows = 0  # of all answers so far
        self._habits = _Habits(time.monotonic() + 3_600.0)
        headers = {"Accept": "application/json", "Prefer": "count=exact"}
        outgoing = outgoing or Outgoing()
        context = outgoing.create_ssl_context(ca_file=ca_file)
        self._client = outgoing.create_client(headers=headers, context=context)
        if token is not None:
            self._client.auth = _bearer(token)

    def stream(
        self,
        *,
        fields: Sequence[SourceField],
        query: Query,
        rows_max: int,
        bytes_max: int,
        timeout_s: float,
    ) -> Generator[Row, None, None]:
        """See `port.Source.stream`. Rows come in the upstream's order."""
        if time.monotonic() >= self._habits.until_s:
            self._habits = _Habits(time.monotonic() + 3_600.0)
        names = [
            self._columns.get(field.name, field.name) for field in required_fields(fields, query)
        ]
        rows_asked = rows_max + 1
        if not query.conditions and query.limit is not None:
            rows_asked = min(rows_asked, query.limit)
        listed = ",".join(names)  # a name with a comma would count as two, and its column be empty
        is_listed = listed.split(",") == names and self._habits.takes_fields
        parameters = [("fields", listed)] if is_listed else []
        for condition in query.conditions:
            parameters += self._sent(condition)
        budget = _Budget(
            size_bytes=bytes_max + _PLAIN_ROW_BYTES * rows_asked,
            page_bytes=bytes_max + _PLAIN_ROW_BYTES * (rows_max + 1),
            deadline_s=time.monotonic() + timeout_s,
        )
        entries = self._entries([*parameters, ("limit", str(rows_asked))], rows_asked, budget)
        yield from convert_and_filter(
            fields,
            self._cut(entries, names),
            query=query,
            deadline_s=budget.deadline_s,
            notations=self._notations,
        )

    def sample(self, fields: Sequence[SourceField], **options: Any) -> dict[str, str]:
        """See `port.Source.sample`. An upstream that wants a condition shows no fault."""
        faults = super().sample(fields, **options)
        try:
            if faults:
                list(self._first(1))
        except _NoRows as error:
            return {} if error.fault in _UNTAKEN else faults
        except SourceDataError:
            pass
        return faults

    def describe(self) -> tuple[Column, ...]:
        """See `port.Source.describe`. Judges by the first rows."""
        values: dict[str, list[object]] = {}
        for entry in self._first(DESCRIBED_ROWS):
            for path, _, value in iter_leaves(entry, depth=ROW_DEPTH):
                values.setdefault(path, []).append(value)
        for name, found in values.items():
            if any(set(map(str, values.get(above, ()))) - _NOTHING for above in _above(name)):
                found.append([])  # not every row has an object there, so no field fits
        return tuple(
            Column(name, _guessed(found, self._notations), "JSON") for name, found in values.items()
        )

    def probe(self) -> None:
        """See `port.Source.probe`. Any answer will do."""
        self._client.set_deadline(time.monotonic() + PROBE_TIMEOUT_S)
        try:
            self._client.head(self._url, timeout=None)
        except httpx2.HTTPError as error:
            raise SourceUnavailable(f"{self.name}: {error or type(error).__name__}") from None

    def close(self) -> None:
        """Close all connections."""
        self._client.close()

    def _first(self, rows: int) -> Iterator[dict[str, Any]]:
        """Yield so many rows, or fewer if the upstream does not send all of them."""
        size_bytes = _PLAIN_ROW_BYTES * rows * 10
        budget = _Budget(size_bytes, size_bytes, time.monotonic() + PROBE_TIMEOUT_S)
        with suppress(IncompleteResponse, httpx2.InvalidURL):
            first, _ = self._taken([("limit", str(rows))], budget)
            yield from islice(self._pages(first, budget), rows)

    def _sent(self, condition: Condition) -> list[tuple[str, str]]:
        """Return the parameters for a condition, unless the upstream might find too few rows.

        The upstream may write the integer 7 as "007" and true as 1. It may write texts, decimals
        and times differently, sort texts in another order, and read signs in them as its own.
        `page=12` may mean the twelfth page.
        """
        field, operator = condition.field, condition.operator
        values = condition.value if operator == "in" else (condition.value,)
        name = self._columns.get(field.name, field.name)
        is_trusted = name in self._filters
        if field.type == "text":
            is_plain = operator == "=" and _WORDS.fullmatch(str(values[0])) is not None
            is_sent = is_plain and not _STEERING.fullmatch(name.lower())
            is_sent = is_sent and self._habits.finds.get(name, True)
            is_sent = is_sent or (is_trusted and operator in ("=", "in"))
            is_sent = is_sent and unicode_variants(values) == (list(values), True)
            is_sent = is_sent and not field.normalization  # it may store another spelling
        else:
            is_sent = field.type == "integer" and is_trusted
        key = name if operator == "=" else f"{name}[{operator}]"
        return [(key, str(each)) for each in values] if is_sent else []

    def _cut(self, entries: Iterable[Any], names: Sequence[str]) -> Iterator[Sequence[object]]:
        """Yield the named values of each row. A name may be a path into objects of the row.

        Many upstreams omit empty values. So a name that a row lacks is an empty value if other rows
        have it, or if the configuration says that most lack it. Raises SourceDataError.
        """
        rare = {name for name in names if self._columns.get(name) == name}
        others: set[str] = set()
        for entry in entries:
            try:
                yield [entry[name] for name in names]
            except KeyError:
                values = {path: value for path, _, value in iter_leaves(entry, depth=ROW_DEPTH)}
                for name in set(names) - values.keys():
                    self._end_early(name, values)
                if not others:
                    others = self._names(set(names) - values.keys() - rare)
                known = [*values, *sorted(others - values.keys())]
                yield [values.get(self._found(name, known)) for name in names]

    def _end_early(self, name: str, values: dict[str, Any]) -> None:
        """Add an empty value if the path to it ends at one. Raises SourceDataError if it ends at
        another value or an array."""
        for above in _above(name):
            if above in values and str(values[above]) not in _NOTHING:
                raise SourceDataError(
                    f"{self.name}: there is no one value at {name}, because {above} is no object; "
                    "correct columns, or let the interface send that value elsewhere"
                )
            if above in values:
                values[name] = None

    def _names(self, wanted: set[str]) -> set[str]:
        """Return names from the upstream's first rows, more of them if the wanted ones lack."""
        found: set[str] = set()
        for rows in (DESCRIBED_ROWS, SAMPLE_ROWS):
            if not wanted <= found:
                with suppress(SourceDataError):
                    for row in self._first(rows):
                        found.update(path for path, _, _ in iter_leaves(row, depth=ROW_DEPTH))
        return found

    def _found(self, name: str, known: Sequence[str]) -> str:
        """Return the name in the answer. Raises SourceDataError if no row has it."""
        try:
            return find_column(name, known, source=self.name)
        except SourceDataError as error:
            if self._columns.get(name) == name:
                return name
            raise SourceDataError(
                f'{error}; if most rows lack it, add "{name}" = "{name}" to columns'
            ) from None

    def _entries(
        self, parameters: list[tuple[str, str]], rows_asked: int, budget: _Budget
    ) -> Iterator[dict[str, Any]]:
        """Yield the rows of all pages. Raises SourceDataError if some may be missing."""
        try:
            first, parameters = self._taken(parameters, budget)
            others = [each for each in parameters if each[0] in ("fields", "limit")]
            names = [name for name, _ in parameters if name not in dict(others)]
            if not first.rows and not all(self._finds(name, budget) for name in names):
                first, parameters = self._taken(others, budget)
            last, count = yield from self._pages(first, budget)
            self._check_end(last, count, parameters, rows_asked, budget)
        except _NoRows as error:
            if self._is_broken(error, budget):
                raise SourceConfigError(str(error)) from None
            raise
        except httpx2.InvalidURL as error:
            raise SourceDataError(
                f"{self.name}: the query or the next page has no valid address: {error}",
                public_detail="the source cannot be asked so; a shorter query may help",
            ) from None
        except IncompleteResponse as error:
            raise SourceDataError(
                f"{self.name}: the answer may not be complete: {error}",
                public_detail="the source may not have sent all rows; a narrower query may help",
            ) from None

    def _is_broken(self, error: _NoRows, budget: _Budget) -> bool:
        """Return whether the upstream fails in this way whatever is asked.

        It is asked for any row, without conditions. If its answer may mean that nobody matches, it
        must never have sent a row either: some interfaces want a condition.
        """
        if error.may_mean_nobody and self._most_rows:
            return False
        try:
            self._get(self._address([("limit", "1")]), budget)
        except _NoRows as again:
            return again.fault == error.fault
        except (SourceDataError, SourceUnavailable):
            return False
        return False

    def _taken(
        self, parameters: list[tuple[str, str]], budget: _Budget
    ) -> tuple[_Page, list[tuple[str, str]]]:
        """Return the first page, and the parameters that the upstream takes.

        If it refuses them, it is asked without `fields`, and then without conditions; then so with
        a lower `limit`, and without one. Refused conditions are not remembered: it may have refused
        only their values. Raises SourceDataError.
        """
        address = self._address(parameters)
        try:
            return self._page(address, budget), parameters
        except _NoRows as error:
            others = [each for each in parameters if each[0] != "fields"]
            before = self._habits.limit_max
            limits = [each for each in _LIMITS if each <= before] if error.fault in _UNTAKEN else []
            asked = {address}
            for most, fewer in product(limits, (others, others[-1:])):
                address = self._address(fewer, most)
                if address not in asked:
                    asked.add(address)
                    with suppress(SourceDataError):
                        page = self._get(address, budget)
                        self._habits.takes_fields &= fewer != others or most != before
                        if most != before:  # more rows than that no longer come at once
                            self._habits.rows_at_once, self._habits.whole = len(page.rows), 0
                        self._habits.limit_max = most
                        return page, fewer
            raise

    def _finds(self, name: str, budget: _Budget) -> bool:
        """Return whether the upstream finds a row by a text that it has in this column.

        It may look for another name, and so find nobody. True if that cannot be known.
        """
        if name.partition("[")[0] in self._filters:
            return True
        if name not in self._habits.finds:
            found = self._look(SourceField(name, "text"))
            texts = (each for each in found if isinstance(each, str) and _WORDS.fullmatch(each))
            with suppress(SourceUnavailable, StopIteration):
                address = self._address([(name, next(texts)), ("limit", "1")])
                self._habits.finds[name] = self._rows_at(address, budget) != []
        return self._habits.finds.get(name, True)

    def _pages(
        self, page: _Page, budget: _Budget
    ) -> Generator[dict[str, Any], None, tuple[_Page, int]]:
        """Yield the rows of all pages. Returns the last page and the number of all rows.

        page: the first one. Raises IncompleteResponse if an answer says that rows are missing.
        """
        address = page.address
        sent = address.params.multi_items()
        asked = set()
        count = empty = 0
        for _ in range(PAGES_MAX):
            asked.add(str(address))
            for entry in page.rows:
                if not isinstance(entry, dict):
                    raise SourceDataError(f"{self.name}: row {count + 1} is no object")
                count += 1
                yield entry
            following = self._next(page, count)
            if following is None:
                return page, count
            lacking = [each for each in sent if each[0] not in following.params]
            address = httpx2.URL(following, params=[*following.params.multi_items(), *lacking])
            empty = 0 if page.rows else empty + 1
            if str(address) in asked or empty > EMPTY_PAGES_MAX:
                raise IncompleteResponse("its pages repeat each other")
            try:
                page = self._page(address, budget)
            except _NoRows as error:
                if error.fault not in _UNTAKEN or not lacking:
                    raise
                page, sent = self._page(following, budget), []  # its link has all that it takes
        raise IncompleteResponse(f"it has more than {PAGES_MAX} pages")

    def _page(self, address: httpx2.URL, budget: _Budget) -> _Page:
        """Read a page of an answer, without `fields` if that may have emptied a column.

        Some interfaces know no paths there, or tell `name` from `Name`.
        """
        page = self._get(address, budget)
        if not page.rows or "fields" in self._url.params or "fields" not in address.params:
            return page
        names = set(address.params["fields"].split(",")) - self._habits.filled
        filled = {
            name for name in names if any(get_path(row, name) is not None for row in page.rows)
        }
        self._habits.filled |= filled
        if filled == names:
            return page
        self._habits.takes_fields = False
        return self._get(address.copy_remove_param("fields"), budget)

    def _address(
        self, parameters: Iterable[tuple[str, str]], limit_max: int | None = None
    ) -> httpx2.URL:
        """Return the configured URL with these parameters. limit_max: see `_Habits`.

        A parameter that the URL has already is not added: upstreams differ in which of two counts.
        """
        most = self._habits.limit_max if limit_max is None else limit_max
        added = [
            (name, str(min(int(value), most)) if name == "limit" else value)
            for name, value in parameters
            if name not in self._url.params and (name != "limit" or most)
        ]
        return httpx2.URL(self._url, params=[*self._url.params.multi_items(), *added])

    def _check_end(
        self,
        last: _Page,
        count: int,
        parameters: Sequence[tuple[str, str]],
        rows_asked: int,
        budget: _Budget,
    ) -> None:
        """Raise Partial if rows may be missing after the last page. count: rows of all pages."""
        size = len(last.rows)
        may_stop = count - size < rows_asked <= count and size <= rows_asked
        if may_stop and not self._reaches_total(last, count, budget):
            raise IncompleteResponse(
                f"it stopped at {rows_asked} rows without judging the conditions; name the "
                'columns by which it filters, as filters = ["id"]'
            )
        says_end = self._says_end(last, count)
        is_configured = self._paging.page_rows is not None or self._paging.total is not None
        is_configured &= size != self._habits.limit_max  # the node itself asked for no more
        if count > size or (says_end and is_configured) or not self._may_be_page(count):
            return
        if says_end and not self._ends_each_page(last.address, budget):
            return
        is_often = self._is_often(count) or count in self._paging.page_limits(last.content)
        is_often |= count in _UNASKED and "limit" not in last.address.params
        may_send_more = is_often or count in _UNASKED or self._most_rows > count
        if may_send_more and self._sends_more(count, parameters, budget):
            return
        if is_often:
            raise IncompleteResponse(
                f"{count} rows came, and nothing says whether there are more; {_cut(count)}"
            )
        with suppress(SourceUnavailable):  # it may limit how often it is asked
            self._look_further(last, budget)

    def _reaches_total(self, last: _Page, count: int, budget: _Budget) -> bool:
        """Return whether the answer says that `count` rows are all."""
        size = len(last.rows)
        total = self._paging.total_of(last.answer.headers, last.content, page=size)
        is_reached = total is not None and total[0] == count
        return is_reached and (count > size or not self._ends_each_page(last.address, budget))

    def _may_be_page(self, count: int) -> bool:
        """Return whether the upstream may have cut an answer at so many rows, for all we know."""
        if count == self._habits.whole or self._habits.rows_at_once > count:
            return False
        return count >= _SMALLEST or self._is_often(count)

    def _look_further(self, only: _Page, budget: _Budget) -> None:
        """Raise Partial if the usual parameters lead to rows after the only page that came.

        An upstream that does not read them also sends rows for a page that cannot exist. Rows may
        come and go meanwhile, so a second page has to be there twice, after a first one of the same
        size. Page 1 is the second where pages count from 0. Elsewhere it is the first, and has the
        same rows unless they change meanwhile. Raises SourceUnavailable.
        """
        count = len(only.rows)

        def rows_at(skipped: int, page: int, limit: int) -> list[Any]:
            position = dict.fromkeys(_SKIPPING, skipped) | dict.fromkeys(_TURNING, page)
            address = only.address.copy_merge_params({**position, "limit": limit})
            return self._rows_at(address, budget)

        def is_second(page: int) -> bool:
            rows = rows_at(count, page, count)
            return rows != [] and (page == 2 or rows != only.rows)

        second = next(filter(is_second, (2, 1)), None)
        beyond = len(rows_at(_BEYOND, _BEYOND, 1)) if second else 0
        if beyond == count and count in _UNASKED:
            raise IncompleteResponse(f"{count} rows came, whatever the limit; {_cut(count)}")
        if second and not beyond:
            again = self._rows_at(only.address, budget)
            is_same = again == only.rows if second == 1 else len(again) == count
            if is_same and is_second(second):
                raise IncompleteResponse(f"{count} rows came, and others follow; {_cut(count)}")
        if beyond or count not in _UNASKED:
            self._habits.whole = count

    def _rows_at(self, address: httpx2.URL, budget: _Budget) -> list[Any]:
        """Return the rows at an address, which are no part of the answer.

        Raises SourceUnavailable.
        """
        try:
            return self._get(address, replace(budget, size_bytes=budget.page_bytes)).rows
        except SourceDataError:  # it may refuse a page that is not there
            return []

    def _ends_each_page(self, address: httpx2.URL, budget: _Budget) -> bool:
        """Return whether the upstream says of each page that no rows follow it.

        It is asked once for a single row of an answer that has more.
        """
        habits = self._habits
        if habits.ends_each is None:
            with suppress(SourceUnavailable):  # it may limit how often it is asked
                try:
                    one = self._get(address.copy_set_param("limit", "1"), budget)
                    is_last = len(one.rows) == 1 and self._next(one, 1) is None
                    habits.ends_each = is_last and self._says_end(one, 1)
                except (
                    SourceDataError,
                    IncompleteResponse,
                ):  # Partial: it says that others follow
                    habits.ends_each = False
        return bool(habits.ends_each)

    def _says_end(self, page: _Page, count: int) -> bool:
        """See `Pagination.is_complete`. count: rows of all pages."""
        status, headers = page.answer.status_code, page.answer.headers
        return self._paging.is_complete(
            status, page.content, headers, count=count, page=len(page.rows)
        )

    def _is_often(self, count: int) -> bool:
        """Return whether the address or many interfaces cut answers at so many rows."""
        sizes = [value for name, value in self._url.params.multi_items() if _SIZE.search(name)]
        return str(count) in sizes or _OFTEN.fullmatch(str(count)) is not None

    def _sends_more(
        self, count: int, parameters: Sequence[tuple[str, str]], budget: _Budget
    ) -> bool:
        """Return whether the upstream sends more than `count` rows at once.

        If it has not yet, and the query had conditions, it is asked for rows without conditions.
        """
        names = [each for each in parameters[:1] if each[0] == "fields"]
        has_conditions = len(parameters) > len([*names, "limit"])
        if self._habits.rows_at_once <= count and has_conditions:
            more = self._address([*names, ("limit", str(count + 1))])
            try:
                self._get(more, replace(budget))  # these rows are no part of the answer
            except _TooLong as error:
                self._note(_begun(error.body, self._paging.rows, count + 1))
            except (SourceDataError, SourceUnavailable):  # it may want a condition
                pass
        return self._habits.rows_at_once > count

    def _note(self, rows: int) -> None:
        """Remember that so many rows came at once."""
        self._most_rows = max(self._most_rows, rows)
        self._habits.rows_at_once = max(self._habits.rows_at_once, rows)

    def _rows(self, content: Any, headers: Mapping[str, str]) -> list[Any]:
        """Return the rows of a page. Raises SourceDataError.

        Some upstreams send null instead of an empty array, or only a total of 0.
        """
        if self._paging.reports_error(content):
            raise _NoRows(
                f"{self.name}: the answer reports an error or unfinished work", fault="error"
            )
        rows = self._paging.rows
        found = content if rows is None else get_path(content, rows)
        if isinstance(found, list):
            return found
        if isinstance(content, dict):
            if rows is not None and found is None:
                total = self._paging.total_of(headers, content, page=-1)  # a `count` of 0 is one
                is_null = any(path == rows for path, _, _ in iter_leaves(content, depth=ROW_DEPTH))
                if is_null or (total is not None and total[0] == 0):
                    return []
            arrays = [name for name, value in content.items() if isinstance(value, list)]
            hint = f'; say where its rows are: rows = "{arrays[0]}"' if arrays else ""
            hint = hint if rows is None else f' at rows = "{rows}"'
            text = f"{self.name}: the answer is an object without rows{hint}"
            raise _NoRows(text, fault="object")
        raise _NoRows(f"{self.name}: not a JSON array", fault="no array")

    def _next(self, page: _Page, count: int) -> httpx2.URL | None:
        """Return the address of the next page, or None if this is the last.

        Raises IncompleteResponse.

        count: rows of all pages so far.
        """
        cursor = self._paging.next_page(
            page.content, page.answer.headers, count=count, page=len(page.rows)
        )
        if cursor is None:
            return None
        if self._paging.cursor is not None and self._paging.cursor_parameter is not None:
            return page.address.copy_set_param(self._paging.cursor_parameter, cursor)
        following = page.address.join(cursor)
        if following.host != self._url.host:
            raise IncompleteResponse(f"its next page is at another host, {following.host}")
        # An upstream behind a proxy names the scheme and port that it has there, and no login.
        return following.copy_with(
            scheme=self._url.scheme, port=self._url.port, userinfo=self._url.userinfo
        )

    def _get(self, address: httpx2.URL, budget: _Budget) -> _Page:
        """Read one page, with exact numbers. Raises SourceUnavailable, SourceDataError."""
        body = bytearray()
        self._client.set_deadline(budget.deadline_s)
        try:
            with self._client.stream("GET", address, timeout=None) as answer:
                if answer.status_code in (401, 429, 502, 503, 504):
                    raise SourceUnavailable(f"{self.name}: status {answer.status_code}")
                if answer.status_code >= 500 or answer.status_code == 403:
                    raise SourceQueryFailed(f"{self.name}: status {answer.status_code}")
                if answer.status_code == 204:
                    return _Page(address, answer, [], [])
                if answer.status_code not in (200, 206):
                    place = answer.headers.get("Location")
                    if place is not None:
                        place = place.partition("?")[0]  # the rest repeats whom the query names
                    moved = "" if place is None else f": it is at {place}, which url has to name"
                    if answer.status_code in (400, 422):
                        moved = "; if the interface wants another parameter, add it to url"
                    raise _NoRows(
                        f"{self.name}: status {answer.status_code}{moved}",
                        fault=f"status {answer.status_code}",
                        may_mean_nobody=answer.status_code in _NOBODY,
                    )
                for received in answer.iter_bytes():
                    body += received
                    budget.size_bytes -= len(received)
                    if time.monotonic() > budget.deadline_s:
                        raise SourceUnavailable(f"{self.name}: it took too long")
                    if budget.size_bytes < 0 or len(body) > budget.page_bytes:
                        raise _TooLong(f"{self.name}: too many bytes came", body)
        except httpx2.HTTPError as error:
            raise SourceUnavailable(f"{self.name}: {error or type(error).__name__}") from None
        try:
            text = _text(bytes(body), answer.charset_encoding)
            values = sum(text.count(sign) for sign in "[{,")
            budget.size_bytes -= max(0, _VALUE_BYTES * values - len(body))
            if budget.size_bytes < 0 or _VALUE_BYTES * values > budget.page_bytes:
                raise _TooLong(f"{self.name}: too many values came", body)
            content = json.loads(
                text,
                parse_float=_decimal,
                parse_constant=_no_number,
                object_pairs_hook=_named_once,
            )
        except (ValueError, LookupError, RecursionError) as error:
            kind = answer.headers.get("Content-Type", "no type")
            raise _NoRows(
                f"{self.name}: not JSON, but {kind}: {error}",
                fault="not JSON",
                may_mean_nobody=not body.lstrip().startswith(b"<"),
            ) from None
        rows = self._rows(content, answer.headers)
        self._note(len(rows))
        return _Page(address, answer, content, rows)


def _above(path: str) -> list[str]:
    """Return the paths of the objects around a value."""
    return [path[:place] for place, letter in enumerate(path) if letter == "."]


def _cut(count: int) -> str:
    """Return the advice for an answer that may be cut."""
    is_whole = "set page_rows = 0 if it always sends all rows"
    return f"{is_whole}, page_rows = {count} if it sends no more at once"


def _begun(body: bytearray, rows: str | None, most: int) -> int:
    """Count the whole rows in an answer that was broken off, up to `most`.

    rows: path of their array, as in `Pagination`.
    """
    text = body.decode("utf-8", "replace")
    place = 0 if rows is None else text.find("[", text.find(f'"{rows.rpartition(".")[2]}"'))
    decoder = json.JSONDecoder()
    for count in range(most):
        try:
            _, place = decoder.raw_decode(text, text.index("{", place))
        except (ValueError, RecursionError):
            return count
    return most


def _text(body: bytes, charset: str | None) -> str:
    """Decode JSON. It is Unicode (RFC 8259 §8.1), but some upstreams use the encoding they name."""
    try:
        return body.decode(json.detect_encoding(body))
    except UnicodeDecodeError:
        if charset is None:
            raise
        return body.decode(get_codec(charset))


def _named_once(parts: list[tuple[str, Any]]) -> dict[str, Any]:
    """Make an object of JSON. Raises ValueError if a name has two values: readers differ in which
    one they use."""
    found = dict(parts)
    if len(found) < len(parts):
        raise ValueError("an object has two values under one name")
    return found


def _decimal(number: str) -> Decimal:
    """Read a number exactly. Other threads may run before each call of a Python function."""
    return Decimal(number)


def _no_number(_: str) -> None:
    """Raise ValueError for a constant that only JavaScript has."""
    raise ValueError("JSON has no NaN and no infinity")


def _guessed(values: Iterable[object], notations: Notations) -> FieldType | None:
    """Return the type that all values of a field fit, or None if they are nested or empty."""
    found = [value for value in values if value is not None]
    kinds: tuple[FieldType, ...] = ("integer", "decimal")
    if any(isinstance(value, bool) for value in found):
        kinds = ("boolean",)
    elif any(isinstance(value, str) for value in found):
        kinds = ("date", "timestamp", "text") if any(found) else ("text",)
    for kind in kinds if found else ():
        field = SourceField("", kind)
        try:
            for value in found:
                to_value(field, value, notations.for_field(field))
        except CoercionError:
            continue
        return kind
    return None


def _parsed(url: str) -> httpx2.URL:
    """Parse a configured URL. Raises ValueError."""
    try:
        address = httpx2.URL(url)
    except httpx2.InvalidURL as error:
        raise ValueError(f"url = {url!r}: {error}") from None
    if address.scheme not in ("http", "https") or not address.host:
        raise ValueError(f"url = {url!r} does not begin with https:// or http:// and a host")
    return address
