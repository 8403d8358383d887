"""Delivers incoming peer messages directly from the transport's callback, with backpressure.

A connection starts as an ordinary stream, for the hello frames. After that, incoming data goes
straight to a `FrameReceiver`, without waking a task for each message. The connection's task only
drains previously buffered data, detects EOF and enforces the idle timeout.

A peer may send faster than this node can process. Each event loop iteration therefore handles at
most FRAME_BATCH_MAX messages per connection, within TIME_SLICE_S. If a peer's messages overrun the
time slice, all its connections are paused for as long as they took, up to PAUSE_S_MAX. A connection
is not read until its backlog has been processed.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from typing import SupportsIndex, cast

from ledger.errors import Malformed
from node.replication.peers.frames import (
    FRAME_BATCH_MAX,
    WRITE_BUFFER_BYTES_MAX,
    FrameBuffer,
    FrameType,
    PeerLimits,
    encode_frame,
)

TIME_SLICE_S = 0.002
"""Processing time after which a connection's next message waits for the next loop iteration."""

PAUSE_S_MAX = 0.1
"""Maximum time for which a peer is paused, in seconds.

It is short because the delay may have had another cause, and the peer may be the leader.
"""


class DirectReader(asyncio.StreamReader):
    """A stream reader that can divert its data to a `FrameReceiver`, whose errors `read` raises."""

    _receiver: FrameReceiver | None = None
    _read_transport: asyncio.ReadTransport | None = None
    _is_paused = False

    def set_transport(self, transport: asyncio.BaseTransport) -> None:
        """Remember the transport, in order to pause it under backpressure."""
        super().set_transport(transport)
        self._read_transport = cast("asyncio.ReadTransport", transport)

    def set_receiver(self, receiver: FrameReceiver | None) -> None:
        """Divert all further data to `receiver`, or with None, buffer it for `read` again.

        Data that is already buffered must be read before more can arrive.
        """
        self._receiver = receiver
        if receiver is None:
            self._set_paused(paused=False)

    def feed_data(self, data: Iterable[SupportsIndex]) -> None:
        """Accept data from the transport."""
        if self._receiver is None:
            super().feed_data(data)
            return
        self._receiver.receive(bytes(data))
        if not self._is_paused:
            self._process()

    def _process(self) -> None:
        """Process a batch of messages, and resume reading once the backlog is empty."""
        if self._receiver is None:
            return
        loop = asyncio.get_running_loop()
        if self._receiver.paused_until_s > loop.time():
            self._set_paused(paused=True)
            loop.call_at(self._receiver.paused_until_s, self._process)
            return
        try:
            has_more = self._receiver.process()
        except Malformed as error:
            self.set_receiver(None)
            self.set_exception(error)
            return
        self._set_paused(paused=has_more)
        if has_more:
            loop.call_soon(self._process)

    def _set_paused(self, *, paused: bool) -> None:
        transport = self._read_transport
        if paused == self._is_paused or transport is None or transport.is_closing():
            return
        self._is_paused = paused
        if paused:
            transport.pause_reading()
        else:
            transport.resume_reading()


class FrameReceiver:
    """Parses and dispatches the frames that a peer sends on one connection.

    Attributes:
        deadline_s: The event loop time at which the connection times out, or None for no limit. It
            is at least one idle timeout after the last data.
    """

    def __init__(
        self,
        sender: bytes,
        writer: asyncio.StreamWriter,
        *,
        limits: PeerLimits,
        idle_timeout_s: float | None,
        clock: Callable[[], float],
        on_message: Callable[[bytes, bytes], None],
        now_ms: Callable[[], int],
        paused_until_s: dict[bytes, float],
        on_data: Callable[[bytes, int], None] | None = None,
    ) -> None:
        """Start the idle timer.

        Args:
            idle_timeout_s: Maximum time between frames, or None for no limit.
            on_message: Called with the sender and the payload of each message.
            now_ms: Returns the Unix time for ping replies.
            paused_until_s: The time until which each peer is paused, by `clock`. Shared by all
                connections.
            on_data: Called with the sender and the size of all data, before it is parsed.
        """
        self._on_data = on_data
        self._paused_until_s = paused_until_s
        self._now_ms = now_ms
        self._sender = sender
        self._writer = writer
        self._limits = limits
        self._idle_timeout_s = idle_timeout_s
        self._clock = clock
        self._on_message = on_message
        self._frames = FrameBuffer()
        self._backlog: deque[bytes] = deque()
        self._parsed_frames: Iterator[tuple[FrameType, bytes]] | None = None
        self._missing_before: int | None = None
        self.deadline_s = None if idle_timeout_s is None else clock() + idle_timeout_s

    def receive(self, data: bytes) -> None:
        """Buffer data for `process`."""
        self._backlog.append(data)
        if self._on_data is not None:
            self._on_data(self._sender, len(data))

    @property
    def paused_until_s(self) -> float:
        """The time until which this peer is paused."""
        return self._paused_until_s.get(self._sender, 0.0)

    def process(self) -> bool:
        """Process up to FRAME_BATCH_MAX frames, and return True if more may be pending.

        Raises:
            Malformed: A frame is invalid or unexpected.
        """
        started_s = self._clock()
        has_more = self._process_until(started_s + TIME_SLICE_S)
        ended_s = self._clock()
        if ended_s > started_s + TIME_SLICE_S:
            self._paused_until_s[self._sender] = ended_s + min(ended_s - started_s, PAUSE_S_MAX)
        return has_more

    def _process_until(self, end_s: float) -> bool:
        for _ in range(FRAME_BATCH_MAX):
            if self._clock() > end_s:
                return True
            frame = self._next_frame()
            if frame is None:
                return False
            kind, payload = frame
            if kind is FrameType.MESSAGE:
                self._on_message(self._sender, payload)
            elif kind is FrameType.PING:
                self._reply_to_ping()
            else:
                raise Malformed("frame", f"unexpected {kind.name.lower()} frame")
        return True

    def _next_frame(self) -> tuple[FrameType, bytes] | None:
        """Return the next complete frame, or None once all buffered data is consumed.

        `_missing_before` is how many bytes the incomplete frame needed before the latest data, or
        None if a new frame has started since.
        """
        while True:
            if self._parsed_frames is not None:
                frame = next(self._parsed_frames, None)
                if frame is not None:
                    self._missing_before = None
                    return frame
                self._parsed_frames = None
                self._update_deadline()
            if not self._backlog:
                return None
            self._missing_before = self._frames.missing_bytes
            self._parsed_frames = self._frames.feed(self._backlog.popleft())

    def _update_deadline(self) -> None:
        """Set the time by which more data must arrive."""
        missing = self._frames.missing_bytes
        if missing is None:
            self.deadline_s = (
                None if self._idle_timeout_s is None else self._clock() + self._idle_timeout_s
            )
        elif self._missing_before is None or missing > self._missing_before:
            timeout_s = self._limits.idle_timeout_s
            self.deadline_s = (
                self._clock() + timeout_s + missing / self._limits.frame_bytes_per_s_min
            )

    def _reply_to_ping(self) -> None:
        """Reply to a ping, unless the write buffer is full, so a ping flood cannot fill memory."""
        if self._writer.transport.get_write_buffer_size() <= WRITE_BUFFER_BYTES_MAX:
            self._writer.write(encode_frame(FrameType.PING, self._now_ms().to_bytes(8, "big")))
