"""The adapter for exports: one snapshot of a source, as a Parquet or CSV file."""

import threading
from collections.abc import Sequence

from contracts.catalogue import Condition, FileFormat, SourceField
from contracts.exchanges import FILE_MEDIA_TYPES
from node.exchange.provider.adapter import Adapter
from node.exchange.spool import FileWriter, SpooledResult
from node.sources.base import Source
from node.sources.export import write_export
from node.system import tracing


class ExportAdapter(Adapter):
    """Cuts the file into chunks. It has no data subjects, because an export is shown to everybody.

    Args:
        conditions: The grant's row filter, followed by the condition for `since`, if any.
    """

    def __init__(
        self,
        source: Source,
        *,
        fields: Sequence[SourceField],
        conditions: tuple[Condition, ...],
        file_format: FileFormat,
        timeout_s: float,
    ) -> None:
        media_type = FILE_MEDIA_TYPES[file_format]
        super().__init__(media_type=media_type, mode="export", timeout_s=timeout_s)
        self._source = source
        self._fields = fields
        self._conditions = conditions
        self._file_format: FileFormat = file_format
        self._cancelled = threading.Event()

    @tracing.traced("export source")
    def fetch(self, result: SpooledResult) -> int:
        """Spool the file and return its number of rows. Blocking."""
        writer = FileWriter(result)

        def write(data: bytes) -> None:
            self.has_data = True
            writer.write(data)

        rows = write_export(
            self._source,
            fields=self._fields,
            conditions=self._conditions,
            file_format=self._file_format,
            write=write,
            cancelled=self._cancelled,
            timeout_s=self.timeout_s,
        )
        writer.finish()
        return rows

    def cancel(self) -> None:
        """Interrupt the read."""
        self._cancelled.set()
