"""Structured, non-blocking logging: one JSON object per line on standard error.

A full disk or a broken or stalled pipe must not block the node. All output to standard error and
standard output, including that of libraries and uncaught exceptions, is therefore buffered in
memory and written by a thread. Lines that overflow the buffer or cannot be written are dropped, and
their number is logged once writing works again.
"""

import atexit
import io
import json
import logging
import os
import select
import sys
import time
from collections import deque
from threading import Condition, Thread
from typing import Any, Literal, TextIO

import structlog

from ledger.timestamps import format_rfc3339

BUFFER_BYTES_MAX = 1024 * 1024
"""Size of each stream's buffer. Lines that do not fit are dropped."""

DROP_WARNING_RETRY_S = 5.0
"""Seconds of inactivity after which the thread retries logging the number of dropped lines."""

EXIT_DRAIN_TIMEOUT_S = 2.0
"""How long to wait for buffered lines when the process exits, in seconds."""


LINES_PER_MINUTE_MAX = 10
"""Maximum log lines that one peer can cause per minute."""


class LogRateLimiter:
    """Rate-limits log lines per peer, so that no member can fill the disk with them."""

    def __init__(self) -> None:
        self._windows: dict[bytes, tuple[float, int]] = {}

    def admit(self, peer: bytes, *, now_s: float) -> int | None:
        """Count a line. Return None to suppress it, or else the number suppressed before it."""
        window_start_s, line_count = self._windows.get(peer, (now_s, 0))
        suppressed = 0
        if now_s - window_start_s >= 60:
            suppressed = max(0, line_count - LINES_PER_MINUTE_MAX)
            window_start_s, line_count = now_s, 0
        self._windows[peer] = window_start_s, line_count + 1
        return suppressed if line_count < LINES_PER_MINUTE_MAX else None


class NonBlockingStream(io.RawIOBase):
    """A thread-safe output stream whose writes never block or fail.

    Invariant: `_busy` is True while lines are buffered or being written.
    """

    def __init__(self, descriptor: int) -> None:
        super().__init__()
        self._descriptor = descriptor
        self._condition = Condition()
        self._buffer: deque[bytes] = deque()
        self._buffered_bytes = 0
        self._busy = False
        self._dropped = 0
        self._mid_line = False
        Thread(target=self._run_writer, name="log", daemon=True).start()

    def writable(self) -> bool:
        """Return True."""
        return True

    def fileno(self) -> int:
        """Return the underlying file descriptor, for child processes."""
        return self._descriptor

    def isatty(self) -> bool:
        """Return True if the underlying file is a terminal."""
        return os.isatty(self._descriptor)

    def write(self, data: Any) -> int:
        """Buffer complete lines, or drop them if the buffer is full. Return their length."""
        lines = bytes(data)
        with self._condition:
            if self._buffered_bytes + len(lines) > BUFFER_BYTES_MAX:
                self._dropped += lines.count(b"\n")
            elif lines:
                self._buffer.append(lines)
                self._buffered_bytes += len(lines)
                self._busy = True
                self._condition.notify_all()
        return len(lines)

    def drain(self, timeout_s: float) -> None:
        """Wait up to `timeout_s` seconds until all buffered lines are written or dropped."""
        with self._condition:
            self._condition.wait_for(lambda: not self._busy, timeout_s)

    def _run_writer(self) -> None:
        just_reported = True
        while True:
            with self._condition:
                while not self._buffer and (just_reported or not self._dropped):
                    self._busy = False
                    self._condition.notify_all()
                    self._condition.wait(DROP_WARNING_RETRY_S if self._dropped else None)
                    just_reported = False
                lines = self._buffer.popleft() if self._buffer else b""
                self._buffered_bytes -= len(lines)
                dropped = 0 if lines else self._dropped
            written = self._write_out(lines or _format_drop_warning(dropped))
            just_reported = not lines
            with self._condition:
                self._dropped += -dropped if written else lines.count(b"\n")

    def _write_out(self, lines: bytes) -> bool:
        """Write lines, and return False on failure. The next write terminates a partial line."""
        remaining = memoryview(b"\n" + lines if self._mid_line else lines)
        try:
            while remaining:
                try:
                    remaining = remaining[os.write(self._descriptor, remaining) :]
                    self._mid_line = True
                except BlockingIOError:
                    select.select([], [self._descriptor], [])
        except OSError:
            return False
        self._mid_line = False
        return True


def _format_drop_warning(dropped: int) -> bytes:
    now = format_rfc3339(time.time_ns() // 1_000_000, timespec="microseconds")
    event = {"lines": dropped, "event": "log lines were dropped", "level": "warning"}
    return json.dumps(event | {"timestamp": now}).encode() + b"\n"


def make_non_blocking(stream: TextIO | None) -> TextIO:
    """Wrap a standard stream so that writes never block. None, a closed stream, discards them."""
    descriptor = os.open(os.devnull, os.O_WRONLY) if stream is None else stream.fileno()
    file = NonBlockingStream(descriptor)
    atexit.register(file.drain, EXIT_DRAIN_TIMEOUT_S)
    return io.TextIOWrapper(  # type: ignore[type-var]
        file, encoding="utf-8", errors="backslashreplace", line_buffering=True
    )


def configure(*, level: Literal["debug", "info", "warning", "error"] = "info") -> None:
    """Set up logging for the process, and make its standard streams non-blocking."""
    sys.stdout, sys.stderr = make_non_blocking(sys.__stdout__), make_non_blocking(sys.__stderr__)
    level_number = logging.getLevelNamesMapping()[level.upper()]
    structlog.configure(
        processors=[
            structlog.contextvars.merge_contextvars,
            structlog.processors.add_log_level,
            structlog.processors.TimeStamper(fmt="iso", utc=True),
            structlog.processors.format_exc_info,
            structlog.processors.JSONRenderer(ensure_ascii=False),
        ],
        wrapper_class=structlog.make_filtering_bound_logger(level_number),
        logger_factory=structlog.WriteLoggerFactory(file=sys.stderr),
        cache_logger_on_first_use=True,
    )
    logging.basicConfig(level=logging.WARNING, stream=sys.stderr, format="%(message)s")
