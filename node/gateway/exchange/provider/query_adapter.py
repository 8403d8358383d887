"""The adapter for table queries: the matching rows, and the persons whom they are about."""

from collections import deque
from collections.abc import Generator, Iterable, Mapping, Sequence
from contextlib import closing
from dataclasses import replace
from functools import partial

from contracts.access_modes import classify_query, naming_conditions
from contracts.catalogue import Condition, Query, QueryRefused, SourceField
from contracts.exchanges import ROWS_MEDIA_TYPE
from node.config import LimitsSection
from node.gateway.exchange.messages import CHUNK_BYTES_MAX, Row
from node.gateway.exchange.provider.adapter import Adapter
from node.gateway.exchange.provider.column_guard import ColumnGuard
from node.gateway.exchange.provider.row_filter import stream_filtered
from node.gateway.exchange.provider.row_sorter import RowSorter
from node.gateway.exchange.provider.subject_collector import SubjectCollector
from node.gateway.exchange.spool import SpooledResult, encode_chunks
from node.gateway.sources.base import (
    RowLimiter,
    Source,
    SourceDataError,
    SourceNotReached,
    SourceUnavailable,
    is_short_lookup,
)
from node.gateway.sources.nested_values import is_nested
from node.gateway.sources.ordering import read_in_order
from node.system import tracing

ACCESS_LOG_TIMEOUT_S = 20.0
"""Time to prove one period of an access log, which takes about 1 ms of CPU time per grant."""


class QueryAdapter(Adapter):
    """Reads rows from a source, orders them by their values, and cuts them into chunks.

    Args:
        row_filter: The conditions of the grant, which apply in addition to the query.
        accessed: The result of `contracts.access_modes.accessed_fields`.
        scalar_fields: The result of `contracts.grants.list_scalar_fields`.
        guard: None for an access log.
    """

    def __init__(
        self,
        source: Source,
        *,
        fields: Sequence[SourceField],
        query: Query,
        row_filter: tuple[Condition, ...],
        accessed: Mapping[str, frozenset[str]],
        limits: LimitsSection,
        scalar_fields: Sequence[str] = (),
        guard: ColumnGuard | None = None,
    ) -> None:
        mode = classify_query(query)
        timeout_s = self._get_timeout_s(limits)
        super().__init__(source, media_type=ROWS_MEDIA_TYPE, mode=mode, timeout_s=timeout_s)
        self._field_names = tuple(field.name for field in fields)
        self._query = replace(query, row_filter=row_filter)
        self._scalar_fields = scalar_fields
        self._guard = guard
        self._row_filter = row_filter
        self._filtered_query = replace(query, conditions=row_filter + query.conditions)
        self._limits = limits
        self._has_read = False
        self._collector = SubjectCollector(fields, self._filtered_query, mode, accessed)
        self.named = self._collector.named
        self.subjects = self._collector.subjects
        self.may_find_others = self._collector.may_find_others
        if is_short_lookup(fields, replace(self._filtered_query, row_filter=row_filter)):
            self.workload = "short"

    def _get_timeout_s(self, limits: LimitsSection) -> float:
        return limits.source_timeout_ms / 1000

    def check(self) -> None:
        """Let the source refuse the query."""
        self.source.check_query(self._filtered_query, timeout_s=self.timeout_s)

    @tracing.traced("query source")
    def fetch(self, result: SpooledResult) -> int:
        """Spool the rows, collect their subjects, and return the number of rows. Blocking."""
        collector = self._collector
        self._check_similar_cells()
        query, row_filter = self._query, self._row_filter
        if collector.may_find_others:
            conditions = self.source.select_lookup_conditions(self._filtered_query)
            query, row_filter = replace(query, conditions=conditions, limit=None), ()
        with closing(RowSorter(collector.columns, result)) as sorter:
            rows = scanned = collector.collect(self._read(query, row_filter, sorter))
            if collector.may_find_others:
                rows = collector.narrow(scanned, self._filtered_query)
            released = self._limit(rows)
            self._write_chunks(released, result)
            deque(scanned, maxlen=0)  # the rows beyond the query's limit have subjects too
        if self._guard is not None:
            self._guard.check_watched()
        return released.count

    def _check_similar_cells(self) -> None:
        """Fail a lookup if a row within the row filter may be a named person's.

        Reading that row fails in any case. Here it is read without the query's other conditions and
        its limit, with which a consumer could otherwise find out what the row contains.
        """
        for condition in naming_conditions(self._query):
            if self.source.has_similar_cells(condition):
                query = replace(self._query, conditions=(condition,), limit=None)
                rows = self._stream([condition.field], self._row_filter, query, self.timeout_s)
                with closing(rows):
                    deque(rows, maxlen=0)
                self._has_read = True

    def _limit(self, rows: Iterable[Row]) -> RowLimiter:
        limits = self._limits
        return RowLimiter(rows, rows_max=limits.result_rows_max, bytes_max=limits.result_bytes_max)

    def _read(
        self, query: Query, row_filter: tuple[Condition, ...], sorter: RowSorter
    ) -> Iterable[Row]:
        return read_in_order(
            partial(self._stream, self._collector.columns, row_filter),
            sorter.sort,
            query,
            can_sort=self.source.can_sort,
            rows_max=self._limits.result_rows_max,
            bytes_max=self._limits.result_bytes_max,
            timeout_s=self.timeout_s,
        )

    def _stream(
        self,
        fields: Sequence[SourceField],
        row_filter: tuple[Condition, ...],
        query: Query,
        timeout_s: float,
    ) -> Generator[Row]:
        try:
            yield from stream_filtered(
                self.source,
                row_filter,
                fields=fields,
                query=query,
                rows_max=self._limits.result_rows_max,
                bytes_max=self._limits.result_bytes_max,
                timeout_s=timeout_s,
            )
        except SourceNotReached as error:
            if not self._has_read:
                raise
            raise SourceUnavailable(str(error), cause=error.cause) from None  # needs a receipt

    def _check_scalar_fields(self, row: Row) -> Row:
        for name, value in zip(self._field_names, row, strict=False):
            if is_nested(value) and name in self._scalar_fields:
                detail = (
                    f"{name} contains a list or an object, of which the approvers of this consent "
                    "grant were not told; omit the field, or request a new grant once the provider "
                    "has added it to the dataset's nested_fields"
                )
                raise SourceDataError(detail, public_detail=detail)
        return row

    def _write_chunks(self, rows: Iterable[Row], result: SpooledResult) -> None:
        """Spool the requested fields, with which each row starts, and finish the result."""
        names = self._field_names
        if self._scalar_fields:
            rows = map(self._check_scalar_fields, rows)
        if self._guard is not None:
            rows = self._guard.watch(rows)
        for chunk in encode_chunks(names, (row[: len(names)] for row in rows)):
            if len(chunk) > CHUNK_BYTES_MAX:
                raise QueryRefused(f"a row has more than {CHUNK_BYTES_MAX} bytes")
            result.add(chunk)
        result.finish()


class AccessLogAdapter(QueryAdapter):
    """Reads an access log from a single-use source, which stops working when it is closed."""

    interrupted_by = ("disconnect", "close", "stop", "grant-change")

    def _get_timeout_s(self, limits: LimitsSection) -> float:
        del limits
        return ACCESS_LOG_TIMEOUT_S

    def _read(
        self, query: Query, row_filter: tuple[Condition, ...], sorter: RowSorter
    ) -> Iterable[Row]:
        """Keep the order of the rows, which are the consecutive parts of one document."""
        del sorter
        rows = self._stream(self._collector.columns, row_filter, query, self.timeout_s)
        with closing(rows):
            return list(self._limit(rows))

    def cancel(self) -> None:
        """Stop computing proofs. Thread-safe."""
        self.source.close()

    def _describe_timeout(self) -> str:
        return f"reading the access log timed out after {round(1000 * self.timeout_s)} ms"
