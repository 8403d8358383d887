"""Write coalescing: small writes to one connection are sent together.

Each write is a system call and wakes the reader, which costs more than encoding a short message.
"""

import asyncio
from typing import Protocol

COALESCED_BYTES_MAX = 64 * 1024
"""Buffer limit. A larger buffer is flushed immediately, not at the end of the loop iteration."""


class ByteWriter(Protocol):
    """A stream writer or a transport."""

    def write(self, data: bytes) -> None:
        """Write without blocking."""

    def is_closing(self) -> bool:
        """Return True if the connection is closed or closing."""


class CoalescingWriter:
    """Buffers the writes to a connection during one event loop iteration."""

    __slots__ = ("_pending", "_size_bytes", "_writer")

    def __init__(self, writer: ByteWriter) -> None:
        self._writer = writer
        self._pending: list[bytes] = []
        self._size_bytes = 0

    def add(self, data: bytes) -> None:
        """Buffer data until the next flush, at the latest until the end of this loop iteration."""
        if not self._pending:
            asyncio.get_running_loop().call_soon(self.flush)
        self._pending.append(data)
        self._size_bytes += len(data)
        if self._size_bytes > COALESCED_BYTES_MAX:
            self.flush()

    def flush(self, data: bytes = b"") -> None:
        """Write the buffer and `data` now. Both are discarded if the connection is closing."""
        pending, self._pending, self._size_bytes = self._pending, [], 0
        if data:
            pending.append(data)
        if pending and not self._writer.is_closing():
            self._writer.write(pending[0] if len(pending) == 1 else b"".join(pending))
