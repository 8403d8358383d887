"""Writes one snapshot of a source as a Parquet or CSV file, using DuckDB.

DuckDB reads from a file or a pipe and writes into a pipe, so no row is stored on disk.
"""

import os
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from itertools import islice
from typing import Literal

import duckdb

from contracts.catalogue import Condition, Query, SourceField
from node.sources.base import Row, Source, SourceDataError, SourceUnavailable

FileFormat = Literal["parquet", "csv"]

UNLIMITED = 2**62
"""The row and byte limit of an export's `stream`. Databases accept it as a 64-bit integer."""

POLL_S = 0.05
"""Interval at which a running statement checks for cancellation and timeout, in seconds."""

_TYPES = {"integer": "BIGINT", "boolean": "BOOLEAN", "date": "DATE", "decimal": "DECIMAL(38,18)"}


class ExportCancelled(SourceUnavailable):
    """The caller cancelled the export."""


def write_export(
    source: Source,
    *,
    fields: Sequence[SourceField],
    conditions: Sequence[Condition],
    file_format: FileFormat,
    write: Callable[[bytes], None],
    cancelled: threading.Event,
    timeout_s: float,
) -> int:
    """Write the rows that meet all conditions as one file, and return their number. Blocking.

    Args:
        write: Receives the file in pieces of at most 1 MiB, in order, on another thread. Its
            errors are propagated. After any error, the caller must discard what was written.

    Raises:
        ExportCancelled: `cancelled` was set.
        QueryRefused: The source has no snapshots, or a condition cannot be evaluated.
        SourceUnavailable: The source is down, timed out, or changed while it was read.
        SourceDataError: A value does not fit its field's type.
    """
    query = Query(tuple(conditions), select_all=True)
    deadline_s = time.monotonic() + timeout_s

    def check() -> None:
        if cancelled.is_set():
            raise ExportCancelled("the export was cancelled")
        if time.monotonic() > deadline_s:
            raise SourceUnavailable(f"{source.name}: the export timed out")

    limits = {"rows_max": UNLIMITED, "bytes_max": UNLIMITED, "timeout_s": timeout_s}
    with (
        source.open_snapshot(fields=fields, query=query, timeout_s=timeout_s),
        closing(source.stream(fields=fields, query=query, **limits)) as rows,
    ):
        return _copy(fields, _encode(rows), file_format, write, check)


def _encode(rows: Iterator[Row]) -> Iterator[bytes]:
    while batch := list(islice(rows, 256)):
        yield "".join(
            ",".join("" if v is None else '"' + str(v).replace('"', '""') + '"' for v in (*row, 0))
            + "\n"
            for row in batch
        ).encode()


def _copy(fields, chunks, file_format, write, check) -> int:
    types = (
        {**_TYPES, "timestamp": "TIMESTAMP"} if file_format == "parquet" else {"boolean": "BOOL"}
    )
    selected = ", ".join(
        f'CAST(c{i} AS {types.get(f.type, "VARCHAR")}) AS "{f.name}"' for i, f in enumerate(fields)
    )
    columns = ", ".join(f"c{i}: 'VARCHAR'" for i in range(len(fields) + 1))
    errors: list[BaseException] = []
    with ExitStack() as stack:
        in_r, in_w, out_r, out_w = (
            stack.enter_context(open(fd, mode, buffering=0))
            for fd, mode in zip((*os.pipe(), *os.pipe()), ("rb", "wb") * 2, strict=True)
        )
        database = duckdb.connect(config={"temp_directory": "", "threads": 1})

        def execute() -> int:
            with in_r, out_w, database:
                return database.execute(
                    f"COPY (SELECT {selected} FROM read_csv('/dev/fd/{in_r.fileno()}', "  # noqa: S608
                    f"header = false, auto_detect = false, columns = {{{columns}}}, "
                    f"allow_quoted_nulls = false)) TO '/dev/fd/{out_w.fileno()}' "
                    f"(FORMAT {file_format}, USE_TMP_FILE false)"
                ).fetchall()[0][0]

        def drain() -> None:
            while data := out_r.read(1 << 20):
                try:
                    if not errors:
                        write(data)
                except BaseException as error:
                    errors.append(error)

        with ThreadPoolExecutor(2, thread_name_prefix="export") as threads:
            result = threads.submit(execute)
            threads.submit(drain)
            with in_w, suppress(BrokenPipeError):
                for chunk in chunks:
                    check()
                    if errors:
                        break
                    in_w.write(chunk)
    if errors:
        raise errors[0]
    try:
        return result.result()
    except duckdb.Error:
        raise SourceDataError("a value does not fit its field's type") from None
