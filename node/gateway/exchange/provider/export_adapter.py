"""The adapter for exports: one snapshot of a source, as a Parquet or CSV file."""

import threading
import time
from collections.abc import Sequence
from contextlib import closing
from dataclasses import replace

from contracts.catalogue import Condition, FileFormat, Query, QueryRefused, SourceField
from contracts.exchanges import FILE_MEDIA_TYPES
from node.gateway.exchange.provider.adapter import Adapter, describe_node_timeout
from node.gateway.exchange.provider.column_guard import ColumnGuard
from node.gateway.exchange.spool import FileWriter, SpooledResult
from node.gateway.sources.base import Source, SourceDataError, SourceUnavailable
from node.gateway.sources.export import write_export
from node.system import tracing


class ExportAdapter(Adapter):
    """Cuts the file into chunks. It has no data subjects, because an export is shown to everybody.

    Args:
        query: Its only possible condition is the one on the change column.
        row_filter: The conditions of the grant.
    """

    interrupted_by = ("close", "stop", "grant-change")

    def __init__(
        self,
        source: Source,
        *,
        fields: Sequence[SourceField],
        query: Query,
        row_filter: tuple[Condition, ...],
        file_format: FileFormat,
        timeout_s: float,
        guard: ColumnGuard | None = None,
    ) -> None:
        media_type = FILE_MEDIA_TYPES[file_format]
        super().__init__(source, media_type=media_type, mode="export", timeout_s=timeout_s)
        self.workload = "export"
        self._fields = fields
        self._row_filter = row_filter
        self._guard = guard
        self._since = query.conditions[0] if query.conditions else None
        self._query = replace(query, conditions=row_filter + query.conditions)
        self._file_format: FileFormat = file_format
        self._cancelled = threading.Event()

    def check(self) -> None:
        """Let the source refuse the export."""
        self.source.check_query(self._query, timeout_s=self.timeout_s)

    @tracing.traced("export source")
    def fetch(self, result: SpooledResult) -> int:
        """Spool the file and return its number of rows. Blocking."""
        deadline_s = time.monotonic() + self.timeout_s
        since = self._since
        writer = FileWriter(result)
        rows = write_export(
            self.source,
            fields=self._fields,
            query=self._query,
            file_format=self._file_format,
            write=writer.write,
            cancelled=self._cancelled,
            timeout_s=self.timeout_s,
            create_spill_directory=result.create_spill_directory,
        )
        writer.finish()
        if self._guard is not None:
            with self.source.cancel_on(self._cancelled):
                self._guard.check_all()
        if since is not None:
            # Half of the remaining time, so that a slow check does not fail a finished export.
            timeout_s = max(0.0, deadline_s - time.monotonic()) / 2
            self.warnings = self._list_null_warnings(since.field, timeout_s)
        return rows

    def _list_null_warnings(self, field: SourceField, timeout_s: float) -> tuple[str, ...]:
        """Return a warning unless every row within the row filter has a value in the change column.

        `since` needs a grant to export that column, so a complete export would show the same.
        """
        query = Query((*self._row_filter, Condition(field, "=", None)), limit=1, select_all=True)
        try:
            rows = self.source.stream_snapshot(fields=[field], query=query, timeout_s=timeout_s)
            with self.source.cancel_on(self._cancelled), closing(rows):
                if next(rows, None) is None:
                    return ()
            finding = "are missing from this export"
        except QueryRefused, SourceDataError, SourceUnavailable:
            finding = "may be missing from this export: the provider could not check for them"
        return (
            f"Rows whose change column ({field.name}) is null {finding}. "
            "Only a complete export contains such rows.",
        )

    def cancel(self) -> None:
        """Interrupt the read."""
        self._cancelled.set()

    def _describe_timeout(self) -> str:
        return describe_node_timeout("export_timeout_ms", round(1000 * self.timeout_s))
