"""Reads the test records of an HTTP source, so that its empty responses can be believed.

A register that was deleted, or a filter with the wrong name, looks like "no such person". So a
source with the setting `sample` is served only while a recent probe has passed, which requires:

1. The API finds each test record.
2. It does not ignore the filter.
3. It does not pass a record off as that of another spelling of the identifier. The person would
   get no entry for a lookup of that spelling.
4. If resident numbers can start with 0, a test record does, or the source declares its `spelling`.
   An API that stores them as numbers might otherwise find everybody except these persons.

A probe runs before each export, after each read that relies on an absent flag, and otherwise once a
minute. Neither whether it runs nor its failure depends on a requested person.
"""

import copy
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from decimal import Decimal
from functools import partial
from itertools import islice, product
from typing import NamedTuple

from common.identifiers import NumberFormat
from contracts.access_modes import naming_conditions
from contracts.catalogue import Condition, Query, QueryRefused, SourceField, Value
from contracts.resident_number import parse_pattern
from node.gateway.sources.base import SAMPLE_BYTES, SourceDataError, SourceUnavailable
from node.gateway.sources.coercion import CoercionError, to_value
from node.gateway.sources.http_reader import HttpReader, RowPage
from node.gateway.sources.http_rows import JsonRow

PROBE_VALID_S = 60.0
"""How long a source is served after the start of a probe that passed."""

RATE_LIMIT_PAUSE_S_MAX = 10.0
"""After a status 429, no probe is sent for the time in `Retry-After`, but at most this long."""

SAMPLES_MAX = 20
"""Maximum number of test records."""

Sample = dict[str, str | int | bool]
"""The values by which the API finds a test record, by field name. Empty for the first page."""

_UNUSED_NUMBER = str(2**31 - 1)
_SAMPLE_TYPES = {str: "text", int: "integer", bool: "boolean"}
_PROBE_FAILED = (
    "the source fails the provider's check with a test record, so its responses cannot be trusted"
)


class Findings(NamedTuple):
    """The names of the fields that have a value in some test record, and that are false in one."""

    present: frozenset[str]
    false: frozenset[str]


class _Run(NamedTuple):
    fields: frozenset[SourceField]
    outcome: Findings | SourceUnavailable | SourceDataError
    started_s: float
    finished_s: float


class Probe:
    """Probes one source, and caches the outcome. All methods are blocking and thread-safe.

    Attributes:
        vanished: The fields that had a value in the test records, but have none now.
        numeric: The names of the fields for which a test record has had a JSON number.
    """

    def __init__(self, reader: HttpReader, samples: Sequence[Sample]) -> None:
        """Raise ValueError if the API cannot be asked for one of the samples."""
        if len(samples) > SAMPLES_MAX:
            raise ValueError(f"sample may name at most {SAMPLES_MAX} records")
        for sample in samples:
            if not all(map(reader.template.can_match, sample)):
                raise ValueError("each field in sample needs a placeholder or an entry in filters")
            if missing := sorted(reader.template.required.difference(sample)):
                raise ValueError(f"sample needs a value for the placeholder {missing[0]}")
        self._reader = reader
        self._samples = samples
        self._lock = threading.Lock()
        self._last: _Run | None = None
        self._reformatted: set[str] = set()  # dates that the API does not write as YYYY-MM-DD
        self.vanished: frozenset[SourceField] = frozenset()
        self.numeric: set[str] = set()
        self._ever_present: set[SourceField] = set()

    @property
    def has_failed(self) -> bool:
        """Whether the latest probe failed."""
        return self._last is not None and isinstance(self._last.outcome, Exception)

    def list_queries(self, fields: Sequence[SourceField]) -> list[Query]:
        """Return the query for each test record of a dataset with these fields.

        Raises:
            SourceDataError: The samples do not suit the dataset.
        """
        name, template = self._reader.name, self._reader.template
        published = {field.name: field for field in fields}
        queries = []
        for sample in self._samples:
            conditions = []
            for key, value in sample.items():
                field = published.get(key, SourceField(key, _SAMPLE_TYPES[type(value)]))
                conditions.append(Condition(field, "=", self._convert_sample(field, value)))
            queries.append(Query(tuple(conditions), published=tuple(fields)))
        subjects = [field.name for field in fields if field.is_subject]
        if subjects and not (self._samples and all(self._samples)):
            keys = sorted(template.required) or subjects[:1]
            example = ", ".join(f'{key} = "…"' for key in keys)
            raise SourceDataError(
                f"{name}: personal data needs a test record that the API must find; add "
                f"sample = {{ {example} }} to the source"
            )
        identifiers = list(filter(template.can_match, subjects))
        if identifiers and not any(map(naming_conditions, queries)):
            raise SourceDataError(f"{name}: sample must name a test record by {identifiers[0]}")
        for field in fields:
            if field.name in identifiers:
                self._check_leading_zero(field, queries)
        return queries

    def check(
        self, fields: Sequence[SourceField], *, timeout_s: float, force: bool = False
    ) -> Findings:
        """Run the probe unless a recent one has passed. Concurrent calls share a run.

        Args:
            timeout_s: Applies to each test record separately.
            force: Whether only a probe that starts after this call may pass.

        Raises:
            SourceUnavailable: The source is down or timed out.
            SourceDataError: The probe failed.
        """
        key, called_s = frozenset(fields), time.monotonic()

        def get_valid_run() -> _Run | None:
            run = self._last
            if run is None or run.fields != key:
                return None
            has_waited = run.finished_s > called_s
            if isinstance(run.outcome, Exception):
                return run if has_waited else None
            if force:
                return run if run.started_s > called_s else None
            return run if has_waited or called_s < run.started_s + PROBE_VALID_S else None

        run = get_valid_run()
        if run is None:
            with self._lock:
                run = self._last = get_valid_run() or self._run(fields, timeout_s)
        if isinstance(run.outcome, Exception):
            raise copy.copy(run.outcome)  # several threads may raise it
        return run.outcome

    def read_sample(self, query: Query, timeout_s: float) -> RowPage:
        """Return the first page that has rows of a test record, without its other rows.

        Raises:
            SourceDataError: Rule 1 or 2 is broken.
        """
        reader = self._reader
        try:
            for page in self._read_pages(query, timeout_s):
                self._check_filter(query, page, timeout_s)
                rows = list(reader.select(page, query.conditions))
                if rows or not query.conditions:
                    return page._replace(rows=rows)
        except QueryRefused as error:
            raise SourceDataError(f"{reader.name}: sample: {error}") from None
        raise SourceDataError(
            f"{reader.name}: no row matches sample; check that the API still has each test record, "
            "and writes its values in the same way; then check url, rows, filters, filter_names "
            "and spelling"
        )

    def find_broken_filters(self, fields: Sequence[SourceField], timeout_s: float) -> Iterator[str]:
        """Yield the fields by whose declared filter the API does not find the first test record."""
        reader = self._reader
        # Without subject fields, the queries are no lookups, so their filters are sent.
        fields = [field._replace(subject_kind=None) for field in fields]
        for query in self.list_queries(fields)[:1]:
            page = next(self._read_pages(query, timeout_s))
            for row, field in product(islice(reader.select(page, page.sent), 1), fields):
                declared = (reader.settings.filters or {}).get(field.name, ())
                with suppress(CoercionError, QueryRefused, SourceDataError):  # those are not silent
                    value = reader.get_value(row, field, page.sent)
                    matching = [
                        Condition(field, "=" if operator == "in" else operator, value)
                        for operator in declared
                        if operator not in ("<", ">")
                    ]
                    if value is None or not matching or not self.is_filter_reliable(field):
                        continue
                    narrowed = replace(query, conditions=(*query.conditions, *matching))
                    if not any(each.rows for each in self._read_pages(narrowed, timeout_s)):
                        yield field.name

    def is_filter_reliable(self, field: SourceField) -> bool:
        """Return False if the API is known to write a field's values otherwise than a filter."""
        if field.is_subject or field.name in self._reader.template.required:
            return True  # the request needs it, and the probe tests it
        return not self._reader.notations.for_field(field) and field.name not in self._reformatted

    def _convert_sample(self, field: SourceField, value: Value) -> Value:
        name = self._reader.name
        if field.patterns:
            number = NumberFormat(field.patterns, self._reader.notations.spelling).parse(str(value))
            if number is None:
                raise SourceDataError(
                    f"{name}: {field.name} in sample is no resident number of the format "
                    f"{' or '.join(field.patterns)}; correct it, or declare the source's spelling"
                )
            return number
        try:
            return to_value(field, value)
        except CoercionError:
            raise SourceDataError(
                f"{name}: {field.name} in sample is no valid {field.type}"
            ) from None

    def _check_leading_zero(self, field: SourceField, queries: Sequence[Query]) -> None:
        """Check rule 4."""
        formats = [each for each in map(parse_pattern, field.patterns) if "0" in each[0]]
        if not formats or self._reader.notations.spelling:
            return
        tested = [c.value for query in queries for c in query.conditions if c.field == field]
        if not any(number.startswith("0") for number in tested):
            raise SourceDataError(
                f"{self._reader.name}: the API may not find a {field.name} with a leading zero; "
                "add a test record that has one to sample, or declare that the API takes all "
                f'digits with spelling = "{"#" * len(formats[0])}"'
            )

    def _run(self, fields: Sequence[SourceField], timeout_s: float) -> _Run:
        key, started_s = frozenset(fields), time.monotonic()
        limited_s, delay_s = self._reader.rate_limit
        if self._samples and started_s < limited_s + min(delay_s, RATE_LIMIT_PAUSE_S_MAX):
            message = f"{self._reader.name}: the API limits the rate of requests (status 429)"
            limited = SourceUnavailable(message, cause="rate-limited", retry_after_s=delay_s)
            return _Run(key, limited, started_s, started_s)
        has_passed = self._last is not None and self._last.fields == key and not self.has_failed
        try:
            pages = {
                query: self.read_sample(query, timeout_s) for query in self.list_queries(fields)
            }
            if not has_passed:  # this takes several requests, so it is not repeated every minute
                self._check_spellings(pages, timeout_s)
        except (SourceUnavailable, SourceDataError) as error:
            if isinstance(error, SourceDataError):
                error.public_detail = _PROBE_FAILED
            return _Run(key, error, started_s, time.monotonic())
        return _Run(
            key, self._examine_values(fields, list(pages.values())), started_s, time.monotonic()
        )

    def _examine_values(self, fields: Sequence[SourceField], pages: Sequence[RowPage]) -> Findings:
        reader = self._reader
        present, false = set(), set()
        rows = [(row, page.sent) for page in pages for row in page.rows]
        for field in fields:
            for row, sent in rows:
                with suppress(CoercionError, SourceDataError):  # `Source.sample` reports these
                    value = reader.get_value(row, field, sent)
                    if value is None:
                        continue
                    present.add(field.name)
                    if value is False:
                        false.add(field.name)
                    raw = reader.get_raw_value(row, field, sent)
                    if type(raw) in (int, Decimal):
                        self.numeric.add(field.name)
                    if field.type == "date" and value != raw:
                        self._reformatted.add(field.name)
                    if value is not True:  # a later record may be false
                        break
        if all(self._samples):  # the rows of a first page come and go
            absent = {field for field in fields if field.name not in present}
            self._ever_present |= set(fields) - absent
            self.vanished = frozenset(absent & self._ever_present)
        return Findings(frozenset(present), frozenset(false))

    def _check_filter(self, query: Query, page: RowPage, timeout_s: float) -> None:
        """Check rule 2. Other persons' rows do not prove it broken: they may be her household."""
        reader = self._reader
        ignored = reader.find_ignored_filter(page)
        for condition in naming_conditions(Query(page.sent)):
            field = condition.field
            # A single record may be the test record merely because it is the first.
            may_be_first = reader.settings.single and field.name not in reader.template.in_path
            if page.rows and (ignored == field or may_be_first):
                nobody = self._invent_identifier(field)
                control = self._read_instead(query, field, nobody, timeout_s)
                if reader.find_ignored_filter(control) is not None:
                    raise SourceDataError(reader.describe_ignored_filter(field))
        if ignored is not None and not ignored.is_subject:
            raise SourceDataError(reader.describe_ignored_filter(ignored))

    def _check_spellings(self, pages: Mapping[Query, RowPage], timeout_s: float) -> None:
        """Check rule 3, and rule 2 for a placeholder that the responses do not repeat."""
        reader = self._reader
        keys = {each.field: (query, each.value) for query in pages for each in query.conditions}
        for field, (query, identifier) in keys.items():
            if field.type not in ("text", "integer"):
                continue
            returns_test_record = partial(
                self._returns_test_record, query, pages[query], field, timeout_s
            )
            nobody = self._invent_identifier(field)
            if field.name in reader.optional_placeholders and returns_test_record(nobody):
                raise SourceDataError(reader.describe_ignored_filter(field))
            for difference, spelling in _list_spellings(field, identifier):
                # Some APIs answer every unknown identifier alike, for example with "no debts".
                if returns_test_record(spelling) and not returns_test_record(nobody):
                    raise SourceDataError(
                        f"{reader.name}: the API ignores {difference} in {field.name} and does not "
                        "return the stored spelling, so access logs would miss lookups; map "
                        f"{field.name} to the stored identifier in columns, or, if it is a "
                        "number, write it without quotation marks in sample"
                    )

    def _returns_test_record(
        self, query: Query, expected: RowPage, field: SourceField, timeout_s: float, value: Value
    ) -> bool:
        """Return whether a lookup of another identifier would release the test record."""
        reader = self._reader
        page = self._read_instead(query, field, value, timeout_s)
        found = list(reader.select(page, page.sent))
        if not found:
            return False
        repeated = self.read_sample(query, timeout_s).rows

        def is_as_expected(rows: Sequence[JsonRow], name: str) -> bool:
            values = {reader.get_key(row, [name]) for row in rows}
            return values == {reader.get_key(row, [name]) for row in expected.rows}

        # A field that differs in every response, such as a timestamp, shows nothing.
        names = [each.name for each in query.published if each != field]
        return all(is_as_expected(found, name) for name in names if is_as_expected(repeated, name))

    def _read_instead(
        self, query: Query, field: SourceField, value: Value, timeout_s: float
    ) -> RowPage:
        """Return the first page for another identifier, which is empty if the API rejects it."""
        conditions = [c._replace(value=value) if c.field == field else c for c in query.conditions]
        try:
            return next(self._read_pages(replace(query, conditions=tuple(conditions)), timeout_s))
        except (QueryRefused, SourceDataError, SourceUnavailable) as error:
            # An API may crash on a malformed value, but an outage or a rate limit shows nothing.
            rejections = ("rejected", "interrupted")
            if isinstance(error, SourceUnavailable) and error.cause not in rejections:
                raise
            return RowPage([], ())

    def _read_pages(self, query: Query, timeout_s: float) -> Iterator[RowPage]:
        deadline_s = time.monotonic() + timeout_s
        return self._reader.read(
            query, page_bytes_max=SAMPLE_BYTES, deadline_s=deadline_s, keep_others=True
        )

    def _invent_identifier(self, field: SourceField) -> Value:
        """Return an identifier that nobody has."""
        if field.type == "integer":
            return -1
        return _UNUSED_NUMBER if field.name in self._reader.integer_keys else "concordat0probe"


def _list_spellings(field: SourceField, identifier: Value) -> Iterator[tuple[str, Value]]:
    """Yield spellings that APIs often accept, but that the dataset takes for other persons."""
    if not field.is_subject or not isinstance(identifier, str):
        return
    spellings = {
        "case": identifier.swapcase(),
        "whitespace": f"{identifier} ",
        "hyphens": identifier.replace("-", ""),
    }
    if identifier.isdecimal():
        spellings["leading zeros"] = identifier[1:] if identifier[0] == "0" else f"0{identifier}"
    for difference, spelling in spellings.items():
        can_be_queried = not field.patterns or NumberFormat(field.patterns).is_official(spelling)
        if can_be_queried and spelling != identifier:
            yield difference, spelling
