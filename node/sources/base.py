"""The interface of every source, and the checks of its rows."""

import asyncio
import codecs
import sys
import time
import unicodedata
from abc import ABC, abstractmethod
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass
from itertools import chain
from typing import Any, TypeVar

from contracts.catalogue import FieldType, Query, QueryRefused, SourceField, Value
from node.errors import did_you_mean
from node.sources.coercion import CoercionError, tests_of, to_value
from node.sources.locale_formats import Notation, TextColumns

Row = tuple[Value, ...]
Result = TypeVar("Result")


PROBE_S = 5.0
"""Limit of the wait for a source that is only opened, in seconds."""

SAMPLE_ROWS = 1_001
"""Rows by which a source is judged before anybody asks for it. One more than many interfaces send
at once, so that a truncated answer shows."""

SAMPLE_BYTES = 64 * 1024 * 1024
"""Limit of the bytes that a source may send for them."""

SAMPLES_AT_ONCE = 2
"""Limit of the threads that describe and check sources. A source that hangs keeps them busy, and
not those that write to the vault."""

ROWS_BETWEEN_LOOKS = 16
"""Rows that are judged between two checks of the deadline."""

ROWS_AT_FIRST, ROWS_AT_ONCE = 16, 1_000
"""Rows of the first page that is fetched, and limit of those of a later one."""

PAGE_BYTES = 1024 * 1024
"""Size of a page in memory, if its rows are as large as those of the page before."""


class SourceUnavailable(Exception):
    """The source is down, slow or refuses the login."""

    remedy = "Try again later; the provider's operator sees the cause in the node's log."


class SourceMisbehaved(Exception):
    """The source returned something else than its dataset describes.

    told: the part of the text that the consumer may read. It names no row and nothing configured.
    row: names the row, perhaps by a person's identifier. So it is for the operator's screen, and
    never for a log.
    """

    remedy = "The provider's steward has to compare the source with the dataset's description."

    def __init__(
        self, text: str, *, told: str = "the source broke its description", row: str = ""
    ) -> None:
        super().__init__(text)
        self.told = told
        self.row = row


class SourceBroken(SourceMisbehaved):
    """The source fails in this way whichever rows match, as without its table or a column.

    So the failure says nothing about the data, and leaves no record. When in doubt, raise
    SourceMisbehaved: it counts against the grant.
    """


@dataclass(frozen=True, slots=True)
class Column:
    """A column of the source. type: of the field that it can feed unchanged, None if there is none.

    native: its type as the source names it. is_key: whether it is part of the primary key.
    """

    name: str
    type: FieldType | None
    native: str
    is_key: bool = False


@dataclass(frozen=True, slots=True)
class Rows:
    """An answer: field names, and rows of values in that order."""

    fields: tuple[str, ...]
    rows: tuple[Row, ...]


@dataclass(frozen=True, slots=True)
class Notations:
    """The notations of a source's numbers and dates. Each is None unless it is configured."""

    numbers: Notation | None = None
    dates: Notation | None = None

    def of(self, field: SourceField) -> Notation | None:
        """Return the notation of a field's values, or None. Texts and booleans have none."""
        if field.type in ("integer", "decimal"):
            return self.numbers
        return self.dates if field.type in ("date", "timestamp") else None


PLAIN = Notations()


class Source(ABC):
    """One table of a department's system. All methods block."""

    name: str

    @abstractmethod
    def stream(
        self,
        *,
        fields: Sequence[SourceField],
        query: Query,
        rows_max: int,
        bytes_max: int,
        timeout_s: float,
    ) -> Generator[Row, None, None]:
        """Yield the rows that the query wants, with exactly `fields`.

        Their order depends on the rows alone. A query with a limit and no offset may get any
        matching rows, in any order. rows_max, bytes_max: limits of what the caller uses. The caller
        closes it, because it may hold a connection and locks. Raises QueryRefused,
        SourceUnavailable, SourceMisbehaved.
        """

    @abstractmethod
    def describe(self) -> tuple[Column, ...]:
        """List the source's columns in order. Raises SourceUnavailable, SourceMisbehaved."""

    @abstractmethod
    def probe(self) -> None:
        """Open the source once, as configured. Does not compare it with the dataset's description.

        Raises SourceUnavailable, SourceMisbehaved.
        """

    def version(self) -> object:
        """Return a value that changes once the source is replaced or written to, or None if
        unknown."""
        return None

    @abstractmethod
    def close(self) -> None:
        """Close the connections."""

    def read(
        self,
        *,
        fields: Sequence[SourceField],
        query: Query,
        rows_max: int,
        bytes_max: int,
        timeout_s: float,
    ) -> Rows:
        """Return the same rows together. Raises QueryRefused if more match than the limits
        allow."""
        found = self.stream(
            fields=fields, query=query, rows_max=rows_max, bytes_max=bytes_max, timeout_s=timeout_s
        )
        with closing(found):
            cut = RowLimits(found, query, rows_max=rows_max, bytes_max=bytes_max)
            return Rows(tuple(field.name for field in fields), tuple(cut))

    def sample(
        self,
        fields: Sequence[SourceField],
        *,
        rows: int = SAMPLE_ROWS,
        timeout_s: float = PROBE_S,
        names_rows: bool = False,
    ) -> dict[str, str]:
        """Return the reason for each field that the source cannot deliver, judged by a sample.

        timeout_s: for each field. names_rows: whether a reason says in which row, perhaps with a
        person's identifier. Raises SourceUnavailable.
        """

        def fault(several: Sequence[SourceField]) -> str | None:
            asked = Query(limit=rows, published=tuple(fields))
            try:
                for _ in self.stream(
                    fields=several,
                    query=asked,
                    rows_max=rows,
                    bytes_max=SAMPLE_BYTES,
                    timeout_s=timeout_s,
                ):
                    pass
            except QueryRefused as error:
                return str(error)
            except SourceMisbehaved as error:
                return f"{error}: {error.row}" if names_rows and error.row else str(error)
            return None

        if fault(fields) is None:
            return {}
        subjects = [field for field in fields if field.is_subject and fault([field]) is None]
        faults = {field.name: fault(list(dict.fromkeys([field, *subjects]))) for field in fields}
        return {name: found for name, found in faults.items() if found is not None}


class Sources:
    """All sources of a node, by the dataset that they feed."""

    def __init__(self, by_dataset: Mapping[str, Source]) -> None:
        self._by_dataset = dict(by_dataset)
        self._threads = ThreadPoolExecutor(SAMPLES_AT_ONCE, thread_name_prefix="sample")

    async def in_thread(self, work: Callable[..., Result], *arguments: object) -> Result:
        """Call a function that describes or checks a source, in a thread for that alone."""
        loop = asyncio.get_running_loop()
        return await loop.run_in_executor(self._threads, work, *arguments)

    def for_dataset(self, name: str) -> Source | None:
        """Return the source of a dataset of this department, or None."""
        return self._by_dataset.get(name)

    @property
    def datasets(self) -> tuple[str, ...]:
        """The datasets that have a source, sorted."""
        return tuple(sorted(self._by_dataset))

    def __iter__(self) -> Iterator[tuple[str, Source]]:
        """Yield each dataset with its source."""
        return iter(sorted(self._by_dataset.items()))

    def renew(self, others: "Sources") -> "Sources":
        """Replace the sources by those of `others`. Returns the former ones, which are still
        open."""
        former = Sources(self._by_dataset)
        self._by_dataset = dict(others)
        return former

    def close(self) -> None:
        """Close every source."""
        for source in self._by_dataset.values():
            source.close()


class RowLimits:
    """A filter that passes rows within the limits of one exchange.

    If a query asks for a window (`offset`), it gets as many rows as fit, and `more` tells whether
    others are left. Any other query that matches more is refused.
    """

    def __init__(self, rows: Iterable[Row], query: Query, *, rows_max: int, bytes_max: int) -> None:
        self._rows = rows
        self._windowed = query.offset is not None
        self._rows_max = rows_max
        self._bytes_max = bytes_max
        self.count = 0
        self.more = False

    def __iter__(self) -> Iterator[Row]:
        """Yield the rows. Raises QueryRefused, and the source's errors."""
        size = 0
        for row in self._rows:
            size += sum(len(value.encode()) if isinstance(value, str) else 8 for value in row)
            beyond = None
            if self.count >= self._rows_max:
                beyond = f"more than {self._rows_max} rows match"
            elif size > self._bytes_max:
                beyond = f"more than {self._bytes_max} bytes match"
            if beyond is not None:
                if self._windowed and self.count:
                    self.more = True
                    return
                raise QueryRefused(f"{beyond}; narrow the query, or ask for windows with offset")
            self.count += 1
            yield row


def pages(fetch: Callable[[int], Sequence[Sequence[Any]]]) -> Iterator[Sequence[Sequence[Any]]]:
    """Fetch all rows, fewer at once if they are large. The last page may be empty.

    fetch: returns the next rows, as many as requested unless they end.
    """
    wanted = ROWS_AT_FIRST
    while True:
        page = fetch(wanted)
        yield page
        if len(page) < wanted:
            return
        size = max(1, sum(map(sys.getsizeof, chain.from_iterable(page))))
        wanted = max(1, min(2 * wanted, ROWS_AT_ONCE, wanted * PAGE_BYTES // size))


def checked(
    fields: Sequence[SourceField],
    raw: Iterable[Sequence[object]],
    *,
    query: Query,
    deadline_s: float,
    written: Callable[[SourceField], Notation | TextColumns | None],
    position: Callable[[Sequence[object]], str] | None = None,
    key: Callable[[Sequence[object]], str | None] = lambda _: None,
) -> Iterator[Row]:
    """Convert a source's rows to the form in which they are sent, and yield the wanted ones.

    raw: values of `needed(fields, query)`, in that order, and others that only `position` and `key`
    use. An error says where the row is: what `position` returns for its values, or its number. For
    the operator it also names the row: by what `key` returns, or by its subject. deadline_s: by the
    monotonic clock. written: see `to_value`. Raises SourceMisbehaved, SourceUnavailable,
    QueryRefused.
    """
    columns = needed(fields, query)
    forms = [(field, written(field)) for field in columns]
    places = {field.name: place for place, field in enumerate(columns)}
    tests = [(places[name], test) for name, test in tests_of(query)]
    zoned: dict[int, bool | None] = {
        place: None for place, field in enumerate(columns) if field.type == "timestamp"
    }
    skipped = taken = 0
    for number, values in enumerate(raw):
        if number % ROWS_BETWEEN_LOOKS == 0 and time.monotonic() > deadline_s:
            raise SourceUnavailable("it took too long; a narrower query may be quicker")
        try:
            whole = [
                to_value(field, value, form)
                for (field, form), value in zip(forms, values, strict=False)
            ]
            for place, before in zoned.items():
                zoned[place] = _is_zoned(columns[place], whole[place], before)
        except CoercionError as error:
            where = position(values) if position else f"row {number + 1} of the answer"
            row = key(values) or _subject(columns, values) or ""
            raise SourceMisbehaved(f"{error} ({where})", told=str(error), row=row) from None
        if not all(test(whole[place]) for place, test in tests):
            continue
        if skipped < (query.offset or 0):
            skipped += 1
            continue
        taken += 1
        yield tuple(whole[: len(fields)])
        if taken == query.limit:
            return


def _is_zoned(field: SourceField, moment: Value, before: bool | None) -> bool | None:
    """Return whether a column's times have a time zone. before: the same of the rows before.

    Raises CoercionError if only some of them have one, because no query can find both.
    """
    if moment is None:
        return before
    found = str(moment).endswith("+00:00")
    if before not in (None, found):
        raise CoercionError(
            f"{field.name} has times with and without a time zone; write all in one way"
        )
    return found


def _subject(fields: Sequence[SourceField], values: Sequence[object]) -> str | None:
    """Name a row by the person that it is about, if its dataset has such a field."""
    for field, value in zip(fields, values, strict=False):
        if field.is_subject and value is not None:
            return named_row({field.name: value})
    return None


def named_row(key: Mapping[str, object]) -> str:
    """Name a row by the values of its key."""
    return "the row with " + ", ".join(f"{name} = {value}" for name, value in key.items())


def needed(fields: Sequence[SourceField], query: Query) -> list[SourceField]:
    """Return the fields to read: the requested ones in order, then those of the query's
    conditions."""
    names = {field.name for field in fields}
    extra = {c.field.name: c.field for c in query.conditions if c.field.name not in names}
    return [*fields, *extra.values()]


def found_column(name: str, known: Sequence[str], *, source: str) -> str:
    """Return the column of this name, or the only one that differs just by case or Unicode form.

    Raises SourceMisbehaved, with the column that may be meant.
    """
    if known.count(name) > 1:
        raise SourceBroken(f"{source}: {known.count(name)} columns have the name {name}")
    if name in known:
        return name
    alike = [each for each in known if _folded(each) == _folded(name)]
    if len(alike) == 1:
        return alike[0]
    raise missing(source, "column", name, known)


def codec_of(encoding: str) -> str:
    """Return the codec of an encoding. Raises LookupError.

    Texts that are called Latin-1 are read as Windows-1252: it has `€`, `Š` and `–` where Latin-1
    has control characters (WHATWG Encoding §4.2).
    """
    name = codecs.lookup(encoding).name
    return "cp1252" if name == "iso8859-1" else name


def _folded(name: str) -> str:
    return unicodedata.normalize("NFC", name).casefold()


def missing(source: str, thing: str, name: str, known: Sequence[str]) -> SourceBroken:
    """Make the error for a missing table or column. It suggests the one that may be meant."""
    alike = [each for each in known if _folded(each) == _folded(name)]
    hint = did_you_mean(name, alike or known[:50])
    return SourceBroken(
        f"{source}: there is no {thing} {name}{hint} (the source's configuration names it)"
    )
