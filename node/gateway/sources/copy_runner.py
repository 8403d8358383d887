"""Runs DuckDB statements that read from a pipe and write into one.

No row reaches a disk, unless the caller provides a directory to spill to.

The caller's thread feeds the input, one thread runs the statement and one drains its output. Each
closes its end of a pipe when it stops for any reason, which releases the others.
"""

from __future__ import annotations

import fcntl
import os
import threading
from collections.abc import Callable, Iterable
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import ExitStack, suppress
from typing import Any, BinaryIO, Self

import duckdb

PIECE_BYTES_MAX = 1024 * 1024

POLL_S = 0.05
"""Interval at which a running statement is checked for cancellation, in seconds."""


class CopyRunner:
    """A private in-memory database for queries, followed by one COPY. A context manager.

    Args:
        check: Called regularly. It stops the statement by raising an error, which is propagated.
        threads: The number of DuckDB's threads.
        memory_limit: In DuckDB's syntax, such as `192MiB`.
        path: The only file that statements may read.
        spill_directory: A private directory for the plaintext of rows that exceed the memory.

    Attributes:
        input_path: The name under which statements read the `chunks` that `copy` is given.
    """

    def __init__(
        self,
        check: Callable[[], None],
        *,
        threads: int,
        memory_limit: str,
        path: str | None,
        spill_directory: str = "",
    ) -> None:
        self._check = check
        self._failed = threading.Event()
        with ExitStack() as stack:
            self._input_reader, self._input_writer = _open_pipe(stack)
            self._output_reader, self._output_writer = _open_pipe(stack)
            self.input_path = f"/dev/fd/{self._input_reader.fileno()}"
            self._output_path = f"/dev/fd/{self._output_writer.fileno()}"
            paths = [self.input_path, self._output_path, *([path] if path else [])]
            self._database = stack.enter_context(
                _connect(paths, threads, memory_limit, spill_directory)
            )
            self._threads = stack.enter_context(ThreadPoolExecutor(2, thread_name_prefix="export"))
            self._resources = stack.pop_all()

    def __enter__(self) -> Self:
        """Return the runner."""
        return self

    def __exit__(self, *_: object) -> None:
        """Join the threads, and close the database and the pipes."""
        self._resources.close()

    def fetch_row(self, select: str) -> tuple[Any, ...] | None:
        """Return the first row of a query's result, or None. Raises duckdb.Error."""
        running = self._threads.submit(lambda: self._database.execute(select).fetchall())
        try:
            while not wait([running], POLL_S).done:
                self._check()
        finally:
            self._stop(running)
        return next(iter(running.result()), None)

    def copy(
        self, select: str, options: str, chunks: Iterable[bytes], write: Callable[[bytes], object]
    ) -> int:
        """Pass the output of `COPY (select) TO ... (options)` to `write`, and return its row count.

        The rows keep their order.

        Raises:
            duckdb.Error: The statement failed. Errors of `chunks` and `write` take precedence.
        """
        options += ", USE_TMP_FILE false, PRESERVE_ORDER true"
        statement = f"COPY ({select}) TO '{self._output_path}' ({options})"
        running = self._threads.submit(self._execute_and_close, statement)
        draining = self._threads.submit(self._drain, write)
        try:
            self._feed(chunks)
            while not wait([draining], POLL_S).done:
                self._check()
            draining.result()
        except BaseException:
            # DuckDB takes the end of its input for the end of the table, and would finish the file.
            self._failed.set()
            raise
        finally:
            self._input_writer.close()
            self._stop(running)
            wait([draining])
        return running.result()

    def _execute_and_close(self, statement: str) -> int:
        # DuckDB opens the pipes anew, and after an error only closing the database closes them.
        with self._input_reader, self._output_writer, self._database:
            return int(self._database.execute(statement).fetchall()[0][0])

    def _feed(self, chunks: Iterable[bytes]) -> None:
        for chunk in chunks:
            self._check()
            unsent = memoryview(chunk)
            try:
                while unsent:
                    unsent = unsent[self._input_writer.write(unsent) :]
            except BrokenPipeError:  # the statement has failed
                break
        self._input_writer.close()

    def _drain(self, write: Callable[[bytes], object]) -> None:
        with self._output_reader as reader:
            while (piece := reader.read(PIECE_BYTES_MAX)) and not self._failed.is_set():
                write(piece)

    def _stop(self, running: Future[Any]) -> None:
        while not running.done():  # an interrupt is lost if the statement has not started yet
            with suppress(duckdb.ConnectionException):
                self._database.interrupt()
            wait([running], POLL_S)


def _open_pipe(stack: ExitStack) -> tuple[BinaryIO, BinaryIO]:
    reader, writer = os.pipe()
    # Each read and write waits for the interpreter lock, so larger ones are much faster. Only Linux
    # can resize a pipe, and only within the user's quota.
    with suppress(AttributeError, OSError):
        fcntl.fcntl(writer, fcntl.F_SETPIPE_SZ, PIECE_BYTES_MAX)
    return (
        stack.enter_context(os.fdopen(reader, "rb")),
        stack.enter_context(os.fdopen(writer, "wb", buffering=0)),
    )


def _connect(
    paths: list[str], threads: int, memory_limit: str, spill_directory: str
) -> duckdb.DuckDBPyConnection:
    database = duckdb.connect(
        ":memory:",
        config={
            "autoinstall_known_extensions": False,
            "autoload_known_extensions": False,
            "enable_external_file_cache": False,
            "temp_directory": spill_directory,
            "memory_limit": memory_limit,
            "threads": threads,
            "async_threads": 0,  # DuckDB 2.0 can deadlock after an asynchronous write fails
            "preserve_insertion_order": False,  # so that row groups can be limited in bytes
        },
    )
    database.execute("SET allowed_paths = ?", [paths])
    database.execute("SET enable_external_access = false")
    database.execute("SET TimeZone = 'UTC'")
    database.execute("SET enable_progress_bar = false")
    return database
