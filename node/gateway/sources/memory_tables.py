"""Keeps the rows of a parsed file in memory, as a compressed Parquet file without a name.

Lookups and exports read it like any Parquet file, each with its own database and limits. The
operating system frees it when the process ends, so no copy survives a crash.
"""

import os
import tempfile
from collections.abc import Iterable, Iterator, Sequence

import msgspec

from node.gateway.sources.copy_runner import CopyRunner
from node.gateway.sources.file_limits import ROW_BYTES_MAX, RowTooLarge, check_table_size
from node.gateway.sources.file_tables import FileHandle, FileTable
from node.gateway.sources.layouts import Record
from node.system.files import create_memory_file

MEMORY_LIMIT = "1GiB"
"""DuckDB's memory limit while it compresses. It gets one thread, which keeps rows in order."""

BATCH_BYTES = 1024 * 1024

_ROW_TYPE = "{number: 'BIGINT', cells: 'VARCHAR[]', is_typed: 'BOOLEAN[]'}"
_OPTIONS = "FORMAT parquet, COMPRESSION zstd, ROW_GROUP_SIZE_BYTES '16MB'"


class TextRow(msgspec.Struct):
    """A row whose values are spelled as strings. Missing cells at its end are null.

    Attributes:
        number: Its position in the file, from 1.
        is_typed: For each cell, whether the file stores it as something other than a string.
    """

    number: int
    cells: Sequence[str | None]
    is_typed: Sequence[bool] = ()


def encode_batches(rows: Iterable[TextRow | Record]) -> Iterator[bytes]:
    """Encode rows as JSON Lines for `store_table`. Raises InvalidFile if one is too large."""
    batch, encode_into = bytearray(), msgspec.json.Encoder().encode_into
    for row in rows:
        start = len(batch)
        encode_into(row, batch, start)
        batch += b"\n"
        if len(batch) - start > ROW_BYTES_MAX:
            raise RowTooLarge(f"row {row.number}")
        if len(batch) >= BATCH_BYTES:
            yield bytes(batch)
            batch.clear()
    yield bytes(batch)


def store_table(
    names: Sequence[str],
    cell_indexes: Iterable[int],
    batches: Iterable[bytes],
    *,
    has_typed_cells: bool,
) -> FileTable:
    """Store rows in order, and return them as a table of strings.

    Args:
        cell_indexes: For each name, the index of its cell in a row, from 0.
        has_typed_cells: Whether the format has types. Otherwise an empty cell is null.

    Raises:
        InvalidFile: The table is too large. Errors of `batches` are propagated.
    """
    columns = []
    for column, cell in enumerate(cell_indexes):
        if has_typed_cells:
            columns += [f"cells[{cell + 1}] AS c{column}", f"is_typed[{cell + 1}] AS n{column}"]
        else:
            columns.append(f"nullif(cells[{cell + 1}], '') AS c{column}")
    handle = FileHandle(_create_anonymous_file())
    with (
        os.fdopen(handle.descriptor, "wb", closefd=False) as file,
        CopyRunner(lambda: None, threads=1, path=None, memory_limit=MEMORY_LIMIT) as runner,
    ):

        def write(piece: bytes) -> None:
            check_table_size(file.tell() + len(piece))
            file.write(piece)

        rows = (
            f"read_ndjson('{runner.input_path}', columns = {_ROW_TYPE}, "
            f"maximum_object_size = {ROW_BYTES_MAX})"
        )
        runner.copy(f"FROM {rows} SELECT {', '.join(columns)}, number", _OPTIONS, batches, write)
    return FileTable(
        tuple(names),
        ("VARCHAR",) * len(names),
        f"read_parquet('{handle.path}')",
        handle,
        has_typed_cells=has_typed_cells,
    )


def copy_file(source: FileHandle, size_bytes: int) -> FileHandle:
    """Copy a file of this size into memory."""
    handle = FileHandle(_create_anonymous_file())
    with os.fdopen(handle.descriptor, "wb", closefd=False) as file:
        for offset in range(0, size_bytes, BATCH_BYTES):
            file.write(os.pread(source.descriptor, BATCH_BYTES, offset))
    return handle


def _create_anonymous_file() -> int:
    if (descriptor := create_memory_file("concordat-source")) is not None:
        return descriptor
    with tempfile.TemporaryFile() as file:  # macOS: on disk, but deleted before it is written
        return os.dup(file.fileno())
