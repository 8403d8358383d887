"""Structured logs: one JSON object a line, on standard error. They never delay or stop the node.

A full disk, a pipe whose reader has ended and a pipe that nobody reads must not hold up the node.
So each line for standard error or standard output waits in memory until a thread writes it. That
includes lines of libraries and of uncaught exceptions. The node drops and counts lines that find no
room there or cannot be written. It logs the count once writing works again.
"""

import atexit
import io
import json
import logging
import os
import select
import sys
from collections import deque
from datetime import UTC, datetime
from threading import Condition, Thread
from typing import Any, Literal, TextIO

import structlog

WAITING_BYTES_MAX = 1024 * 1024
"""Limit of bytes that wait for one stream. Lines beyond it are dropped."""

AGAIN_S = 5.0
"""Seconds without a line after which the thread tries again to log the number of dropped lines."""

END_S = 2.0
"""Longest wait for the last lines at the end of the process, in seconds."""


LINES_A_MINUTE = 10
"""Limit of lines that one peer can cause in a minute."""


class LogRateLimiter:
    """A limit of the lines that each peer can cause, so that no member fills the disk with them."""

    def __init__(self) -> None:
        self._minutes: dict[bytes, tuple[float, int]] = {}

    def left_out(self, peer: bytes, *, now_s: float) -> int | None:
        """Count a peer's line. Returns how many were dropped before it, or None to drop it too."""
        began_s, lines = self._minutes.get(peer, (now_s, 0))
        left_out = 0
        if now_s - began_s >= 60:
            left_out = max(0, lines - LINES_A_MINUTE)
            began_s, lines = now_s, 0
        self._minutes[peer] = began_s, lines + 1
        return left_out if lines < LINES_A_MINUTE else None


class NonBlockingStream(io.RawIOBase):
    """A file to which writing takes no time and never fails. Safe from any thread.

    Invariant: `_busy` is True while lines wait or one is being written.
    """

    def __init__(self, descriptor: int) -> None:
        super().__init__()
        self._descriptor = descriptor
        self._changed = Condition()
        self._waiting: deque[bytes] = deque()
        self._waiting_bytes = 0
        self._busy = False
        self._dropped = 0
        self._torn = False
        Thread(target=self._write_for_ever, name="log", daemon=True).start()

    def writable(self) -> bool:
        """Return True, as a writable file does."""
        return True

    def fileno(self) -> int:
        """Return the descriptor of the real file, for child processes."""
        return self._descriptor

    def isatty(self) -> bool:
        """Return True if the real file is a terminal."""
        return os.isatty(self._descriptor)

    def write(self, data: Any) -> int:
        """Take whole lines, as bytes. Returns their length."""
        lines = bytes(data)
        with self._changed:
            if self._waiting_bytes + len(lines) > WAITING_BYTES_MAX:
                self._dropped += lines.count(b"\n")
            elif lines:
                self._waiting.append(lines)
                self._waiting_bytes += len(lines)
                self._busy = True
                self._changed.notify_all()
        return len(lines)

    def drain(self, timeout_s: float) -> None:
        """Wait until everything is written or dropped, at most for `timeout_s` seconds."""
        with self._changed:
            self._changed.wait_for(lambda: not self._busy, timeout_s)

    def _write_for_ever(self) -> None:
        said = True
        while True:
            with self._changed:
                while not self._waiting and (said or not self._dropped):
                    self._busy = False
                    self._changed.notify_all()
                    self._changed.wait(AGAIN_S if self._dropped else None)
                    said = False
                lines = self._waiting.popleft() if self._waiting else b""
                self._waiting_bytes -= len(lines)
                dropped = 0 if lines else self._dropped
            written = self._write_out(lines or _said_of(dropped))
            said = not lines
            with self._changed:
                self._dropped += -dropped if written else lines.count(b"\n")

    def _write_out(self, lines: bytes) -> bool:
        """Write lines. Returns False if that failed; the next lines then begin on a new line."""
        left = memoryview(b"\n" + lines if self._torn else lines)
        try:
            while left:
                try:
                    left = left[os.write(self._descriptor, left) :]
                    self._torn = True
                except BlockingIOError:
                    select.select([], [self._descriptor], [])
        except OSError:
            return False
        self._torn = False
        return True


def _said_of(dropped: int) -> bytes:
    now = datetime.now(UTC).isoformat().replace("+00:00", "Z")
    event = {"lines": dropped, "event": "log lines were dropped", "level": "warning"}
    return json.dumps(event | {"timestamp": now}).encode() + b"\n"


def unhindered(stream: TextIO | None) -> TextIO:
    """Wrap a stream of the process so that writes never wait. None: it was closed at the start."""
    descriptor = os.open(os.devnull, os.O_WRONLY) if stream is None else stream.fileno()
    file = NonBlockingStream(descriptor)
    atexit.register(file.drain, END_S)
    return io.TextIOWrapper(  # type: ignore[type-var]
        file, encoding="utf-8", errors="backslashreplace", line_buffering=True
    )


def configure(*, level: Literal["debug", "info", "warning", "error"] = "info") -> None:
    """Set up logging for the process, and make its output streams unhindered."""
    sys.stdout, sys.stderr = unhindered(sys.__stdout__), unhindered(sys.__stderr__)
    number = logging.getLevelNamesMapping()[level.upper()]
    structlog.configure(
        processors=[
            structlog.contextvars.merge_contextvars,
            structlog.processors.add_log_level,
            structlog.processors.TimeStamper(fmt="iso", utc=True),
            structlog.processors.format_exc_info,
            structlog.processors.JSONRenderer(ensure_ascii=False),
        ],
        wrapper_class=structlog.make_filtering_bound_logger(number),
        logger_factory=structlog.WriteLoggerFactory(file=sys.stderr),
        cache_logger_on_first_use=True,
    )
    logging.basicConfig(level=logging.WARNING, stream=sys.stderr, format="%(message)s")
