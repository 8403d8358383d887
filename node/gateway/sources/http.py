"""A table that is read from an HTTP API that returns JSON.

The configuration declares the requests (`http_requests`), the pages (`pagination`) and the location
of the rows (`http_rows`). `http_reader` sends the requests, and `http_probe` checks that the API
still finds its test records. This module evaluates every condition itself and removes other fields,
so an API cannot widen a result.
"""

import time
from collections.abc import Generator, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from decimal import Decimal
from functools import partial
from pathlib import Path
from typing import Any, cast

from contracts.access_modes import naming_conditions
from contracts.catalogue import Condition, FieldType, Query, QueryRefused, SourceField
from node.gateway.sources.base import (
    HTTP_CONCURRENCY,
    NO_NOTATIONS,
    PROBE_TIMEOUT_S,
    SAMPLE_ROWS,
    Column,
    FieldMismatch,
    Notations,
    Row,
    Source,
    SourceDataError,
    SourceNotReached,
    SourceUnavailable,
    convert_and_filter,
    required_fields,
)
from node.gateway.sources.coercion import build_matchers
from node.gateway.sources.http_probe import Findings, Probe, Sample
from node.gateway.sources.http_reader import HttpReader, ReaderSettings, RowPage
from node.gateway.sources.http_rows import JsonRow, list_paths
from node.gateway.sources.ordering import rank_row
from node.gateway.sources.subject_fields import IdentifierColumn, check_numeric_lookups
from node.outbound.http import Outgoing

ROW_OVERHEAD_BYTES = 4096
"""Bytes of JSON that a response may have for each permitted row, beyond the result's size limit."""

EXPORT_BYTES_MAX = 64 * 1024 * 1024
"""Maximum size of the one response of an export, which is parsed in memory."""

PROBE_TIMEOUT_S_MAX = 30.0
"""An export may take an hour, but the lookups that wait for its probe may not."""

_BROKEN_FILTER = (
    "the API does not find a test record by its own value of this field; correct filter_names, or "
    "remove the field from filters"
)
_NO_SNAPSHOT = (
    "the source is an HTTP API whose rows do not come in one response, so it has no consistent "
    "snapshot to export; use queries"
)


@dataclass(frozen=True, kw_only=True)
class HttpDeclaration(ReaderSettings):
    """The settings of an HTTP API. `docs/reference/sources.md` describes them."""

    sample: Sample | tuple[Sample, ...] = ()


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
        self._columns = dict(columns or {})
        self._optional = declaration.optional
        sample = declaration.sample
        samples = [sample] if isinstance(sample, dict) else sample
        integer_keys = [key for each in samples for key in each if type(each[key]) is int]
        # An API that keeps the leading zeros of its test records has dropped none from others.
        unpadded = {
            key: IdentifierColumn(zeros_max=0)
            for each in samples
            for key, value in each.items()
            if isinstance(value, str) and value.startswith("0")
        }
        self.notations = replace(notations, identifier_columns=unpadded)
        self._reader = HttpReader(
            name,
            declaration,
            columns=self._columns,
            notations=notations,
            integer_keys=frozenset(integer_keys),
            base=base,
            outgoing=outgoing or Outgoing(),
        )
        self._probe = Probe(self._reader, samples)

    def check_query(self, query: Query, *, timeout_s: float) -> None:
        """See `Source.check_query`. It runs the probe unless one has passed within a minute."""
        self._reader.plan(self._remove_unreliable_filters(query))
        findings = self._probe.check(
            query.published,
            timeout_s=min(timeout_s, PROBE_TIMEOUT_S_MAX),
            force=query.select_all,  # an empty export would replace the consumer's whole copy
        )
        check_numeric_lookups(query, lambda field: field.name in self._probe.numeric)
        self._check_absent_values(query, findings)

    def select_lookup_conditions(self, query: Query) -> tuple[Condition, ...]:
        """See `Source.select_lookup_conditions`. They include those on placeholders."""
        return self._reader.template.select_lookup_conditions(query)

    def stream(
        self,
        *,
        fields: Sequence[SourceField],
        query: Query,
        rows_max: int,
        bytes_max: int,
        timeout_s: float,
    ) -> Generator[Row]:
        """See `Source.stream`. A lookup of persons sends the same requests whatever its limit."""
        deadline_s = time.monotonic() + timeout_s
        pages = self._read_pages(query, bytes_max + ROW_OVERHEAD_BYTES * (rows_max + 1), deadline_s)
        if not any(field.is_subject for field in (*fields, *query.published)):
            pages = map(self._check_filters_applied, pages)
        yield from self._select(fields, query, pages, deadline_s)
        if naming_conditions(query):
            for _ in pages:
                pass
        self._confirm_flags(fields, query, timeout_s)

    def stream_snapshot(
        self, *, fields: Sequence[SourceField], query: Query, timeout_s: float
    ) -> Generator[Row]:
        """See `Source.stream_snapshot`. Only a single response is a consistent state."""
        deadline_s = time.monotonic() + timeout_s
        if len(self._reader.plan(self._remove_unreliable_filters(query))) > 1:
            raise QueryRefused(_NO_SNAPSHOT)
        pages = self._read_pages(query, EXPORT_BYTES_MAX, deadline_s)
        first = next(pages)
        if any(page.rows for page in pages):
            raise QueryRefused(_NO_SNAPSHOT)
        rows = self._select(fields, replace(query, sorted_rows_max=None), [first], deadline_s)
        yield from sorted(rows, key=partial(rank_row, fields)) if query.sorted_rows_max else rows
        self._confirm_flags(fields, query, timeout_s)

    def list_sample_queries(self, fields: Sequence[SourceField], rows: int) -> list[Query]:
        """See `Source.list_sample_queries`. They select the records that `sample` names."""
        return [replace(query, limit=rows) for query in self._probe.list_queries(fields)]

    def sample(self, fields: Sequence[SourceField], **options: Any) -> dict[str, FieldMismatch]:
        """See `Source.sample`. It runs the probe first."""
        self._probe.check(fields, timeout_s=PROBE_TIMEOUT_S, force=True)
        return super().sample(fields, **options)

    def find_untested_fields(self, fields: Sequence[SourceField]) -> dict[str, str]:
        """See `Source.find_untested_fields`. These would be null, or find nobody, in silence."""
        present = self._probe.check(fields, timeout_s=PROBE_TIMEOUT_S).present
        queries = self._probe.list_queries(fields)
        sampled = {condition.field for query in queries for condition in query.conditions}
        template = self._reader.template
        broken = self._probe.find_broken_filters(fields, PROBE_TIMEOUT_S)
        warnings = dict.fromkeys(broken, _BROKEN_FILTER)
        for field in fields:
            name = field.name
            is_key = name in template.required or (field.is_subject and template.can_match(name))
            if is_key and field not in sampled:
                warnings[name] = (
                    "the API may find nothing by this field; add a record with it to sample"
                )
            elif name in self._optional and name not in present:
                warnings[name] = f"it may be null in every row: {self._describe_absent(name)}"
        return warnings

    def describe(self) -> tuple[Column, ...]:
        """See `Source.describe`. It needs the setting `sample`, and reads one page of each."""
        queries = self._probe.list_queries(())
        if not queries:
            raise SourceDataError(
                f"{self.name}: the node reads no rows on its own; name a test record in sample, or "
                "set sample = {} if the data is not personal"
            )
        pages = [self._probe.read_sample(query, PROBE_TIMEOUT_S) for query in queries]
        rows = [row for page in pages for row in page.rows[:SAMPLE_ROWS]]
        paths = [path for row in rows for path in list_paths(row.members)]
        optional = list(map(self._reader.get_column, self._optional))
        paths += [*self._columns.values(), *optional]
        columns = {
            path: Column(path, _get_type(rows, path, is_optional=path in optional), "JSON")
            for path in dict.fromkeys(paths)
        }
        for field, _, _ in queries[0].conditions:  # the API may not find "1" for 1
            path = self._reader.get_column(field.name)
            columns[path] = Column(path, cast("FieldType", field.type), "JSON", is_declared=True)
        return tuple(columns.values())

    def check_access(self) -> None:
        """See `Source.check_access`. This reads no rows, unlike `check_query` and `sample`."""
        self._reader.check_connection(time.monotonic() + PROBE_TIMEOUT_S)

    def version(self) -> object:
        """Return the findings of the latest probe, so that the alarm follows them at once."""
        return self._probe.has_failed, self._probe.vanished

    def close(self) -> None:
        """Close all connections."""
        self._reader.close()

    def _read_pages(
        self, query: Query, page_bytes_max: int, deadline_s: float
    ) -> Iterator[RowPage]:
        sent = self._remove_unreliable_filters(query)
        return self._reader.read(sent, page_bytes_max=page_bytes_max, deadline_s=deadline_s)

    def _remove_unreliable_filters(self, query: Query) -> Query:
        is_reliable = self._probe.is_filter_reliable
        conditions = tuple(each for each in query.conditions if is_reliable(each.field))
        return replace(query, conditions=conditions)

    def _check_filters_applied(self, page: RowPage) -> RowPage:
        """Refuse rows that were not requested. With personal data, only the probe may do that."""
        if (field := self._reader.find_ignored_filter(page)) is not None:
            raise SourceDataError(self._reader.describe_ignored_filter(field))
        return page

    def _select(
        self,
        fields: Sequence[SourceField],
        query: Query,
        pages: Iterable[RowPage],
        deadline_s: float,
    ) -> Iterator[Row]:
        reader, columns = self._reader, required_fields(fields, query)
        self._check_not_vanished(columns)
        raw = (
            [reader.get_raw_value(row, column, page.sent) for column in columns]
            for page in pages
            # Keep only this request's rows, in case an API that ignores case repeats some.
            for row in reader.select(page, (*page.sent, *query.conditions))
        )
        return convert_and_filter(
            fields, raw, query=query, deadline_s=deadline_s, notations=self.notations
        )

    def _check_absent_values(self, query: Query, findings: Findings) -> None:
        """Refuse a condition if the test records do not show what an absent value means for it."""
        for condition, (name, matches) in zip(query.conditions, build_matchers(query), strict=True):
            is_optional = name in self._optional
            if condition.tests_null:
                # A secrecy flag that is misspelt or was renamed would be null for everybody.
                needs_value = is_optional or condition.field in self._probe.vanished
                if needs_value and name not in findings.present:
                    raise self._create_absent_error(name, "cannot be tested for null")
            elif self._is_flag(condition.field) and matches(False) and name not in findings.false:
                raise QueryRefused(
                    f"the source may omit {name} instead of sending false, so this condition could "
                    f"miss rows; use {name} in (false, null) in the query and the grant's row "
                    "filter, or ask the provider to add a test record in which it is false"
                )

    def _is_flag(self, field: SourceField) -> bool:
        is_placeholder = field.name in self._reader.optional_placeholders
        return field.type == "boolean" and field.name in self._optional and not is_placeholder

    def _confirm_flags(self, fields: Sequence[SourceField], query: Query, timeout_s: float) -> None:
        """Fail a finished read unless the API still sends the flags on whose absence it relies.

        An earlier probe cannot show that. The rows do not decide whether this one runs, or its
        failure would reveal those that the row filter hides.
        """
        columns = required_fields(fields, query)
        # With several subject fields, the provider applies a lookup's conditions after the read.
        may_be_tested = sum(field.is_subject for field in query.published) > 1
        reads_flag = any(
            self._is_flag(field) or (may_be_tested and field.name in self._optional)
            for field in columns
        )
        is_released = query.has_where or query.select_all  # unlike the rows of `sample`
        if not (reads_flag and is_released) and not any(c.tests_null for c in query.conditions):
            return
        published = query.published or columns
        try:
            findings = self._probe.check(
                published, timeout_s=min(timeout_s, PROBE_TIMEOUT_S_MAX), force=True
            )
        except SourceNotReached as error:  # the read did reach it, and so needs a receipt
            failure = SourceUnavailable(str(error))
            vars(failure).update(vars(error))
            raise failure from None
        self._check_absent_values(query, findings)
        self._check_not_vanished(columns)

    def _check_not_vanished(self, columns: Sequence[SourceField]) -> None:
        for field in self._probe.vanished.intersection(columns):
            if field.name in self._optional:
                raise self._create_absent_error(field.name, "has disappeared")

    def _create_absent_error(self, field_name: str, problem: str) -> SourceDataError:
        return SourceDataError(
            f"{self.name}: {field_name} {problem}: {self._describe_absent(field_name)}",
            public_detail=f"the provider cannot confirm that its source still sends {field_name}",
        )

    def _describe_absent(self, field_name: str) -> str:
        return (
            f"no test record has a value at {self._reader.get_column(field_name)}; check columns "
            "and that the request asks for it, and add a record that has it to sample"
        )


def _get_type(rows: Sequence[JsonRow], path: str, *, is_optional: bool) -> FieldType | None:
    """Return the field type of a column's values, or None if they differ or one is missing."""
    types: set[type] = set()
    for row in rows:
        try:
            types.add(type(row.get(path)))
        except KeyError:
            if not is_optional:
                return None
    types.discard(type(None))
    if types == {int, Decimal}:
        return "decimal"
    kinds: dict[type, FieldType] = {
        bool: "boolean",
        int: "integer",
        Decimal: "decimal",
        str: "text",
    }
    return kinds.get(types.pop()) if len(types) == 1 else None
