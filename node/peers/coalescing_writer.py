"""Write coalescing: small writes to one connection are sent together.

Each write is a system call and wakes the reader, which costs more than encoding a short message.
"""

import asyncio
from typing import Protocol

COALESCED_BYTES_MAX = 64 * 1024
"""Limit of bytes that wait until the loop's iteration ends. Beyond it they leave at once."""


class ByteWriter(Protocol):
    """A stream's writer, or a transport."""

    def write(self, data: bytes) -> None:
        """Write without waiting."""

    def is_closing(self) -> bool:
        """Return True if the connection has ended or is about to."""


class CoalescingWriter:
    """The bytes that are written to a connection in one iteration of the loop."""

    __slots__ = ("_size_bytes", "_waiting", "_writer")

    def __init__(self, writer: ByteWriter) -> None:
        self._writer = writer
        self._waiting: list[bytes] = []
        self._size_bytes = 0

    def add(self, data: bytes) -> None:
        """Add bytes. They leave with the next flush, at the latest when this iteration is over."""
        if not self._waiting:
            asyncio.get_running_loop().call_soon(self.flush)
        self._waiting.append(data)
        self._size_bytes += len(data)
        if self._size_bytes > COALESCED_BYTES_MAX:
            self.flush()

    def flush(self, data: bytes = b"") -> None:
        """Write the waiting bytes and `data` now. A connection that has ended gets nothing."""
        waiting, self._waiting, self._size_bytes = self._waiting, [], 0
        if data:
            waiting.append(data)
        if waiting and not self._writer.is_closing():
            self._writer.write(waiting[0] if len(waiting) == 1 else b"".join(waiting))
