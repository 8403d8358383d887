"""Messages of a peer, handed on as their bytes come, without a task that waits for each.

A connection begins as a stream, for both hellos. From then on all bytes go straight to
`FrameReceiver`. The connection's task only reads earlier bytes, notices the end, and limits the
silence.

A peer may send more than this node can process. So the node processes at most FRAMES_AT_ONCE
messages of a connection in one turn of the event loop, and none after HEARD_S. If a peer's messages
took longer, the node pauses all connections of that peer for as long again, at most REST_S_MAX. It
reads no more from a connection until the rest is processed.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from typing import SupportsIndex

from ledger.errors import Malformed
from node.peers.frames import FRAMES_AT_ONCE, FULL_BYTES, FrameBuffer, FrameType, PeerLimits, frame

HEARD_S = 0.002
"""Seconds after which a connection's next message waits for another turn of the event loop."""

REST_S_MAX = 0.1
"""Longest pause of a peer, in seconds.

It is short: something else may have caused the delay, and the peer may be the leader.
"""


class DirectReader(asyncio.StreamReader):
    """A stream whose bytes may go to a `FrameReceiver` instead. `read` raises the errors of that."""

    _heard: "FrameReceiver | None" = None
    _is_paused = False

    def hand_to(self, heard: "FrameReceiver | None") -> None:
        """Give all bytes to `heard` from now on. None: let them wait for `read` again.

        Bytes that wait already must be read before more can come.
        """
        self._heard = heard
        if heard is None:
            self._pause(paused=False)

    def feed_data(self, data: Iterable[SupportsIndex]) -> None:
        """Take bytes from the connection."""
        if self._heard is None:
            super().feed_data(data)
            return
        self._heard.receive(bytes(data))
        if not self._is_paused:
            self._hear()

    def _hear(self) -> None:
        """Process the next messages. Read on once all that came are processed."""
        if self._heard is None:
            return
        loop = asyncio.get_running_loop()
        if self._heard.rests_until_s > loop.time():
            self._pause(paused=True)
            loop.call_at(self._heard.rests_until_s, self._hear)
            return
        try:
            left = self._heard.hear()
        except Malformed as error:
            self.hand_to(None)
            self.set_exception(error)
            return
        self._pause(paused=left)
        if left:
            loop.call_soon(self._hear)

    def _pause(self, *, paused: bool) -> None:
        transport: asyncio.ReadTransport | None = self._transport  # type: ignore[attr-defined]
        if paused == self._is_paused or transport is None or transport.is_closing():
            return
        self._is_paused = paused
        if paused:
            transport.pause_reading()
        else:
            transport.resume_reading()


class FrameReceiver:
    """The messages of a peer on one connection.

    due_s: the loop's time from which the peer has been silent for too long; None: no limit. It is
    never less than one silence after the last bytes.
    """

    def __init__(
        self,
        sender: bytes,
        writer: asyncio.StreamWriter,
        *,
        limits: PeerLimits,
        silence_s: float | None,
        clock: Callable[[], float],
        take: Callable[[bytes, bytes], None],
        now_ms: Callable[[], int],
        rests: dict[bytes, float],
    ) -> None:
        """Begin to count the silence.

        silence_s: longest time between frames; None: no limit. take(sender, payload): takes a
        message. now_ms: Unix time for answers to pings. rests: by peer, the clock's time until
        which it is paused; all connections share it.
        """
        self._rests = rests
        self._now_ms = now_ms
        self._sender = sender
        self._writer = writer
        self._limits = limits
        self._silence_s = silence_s
        self._clock = clock
        self._take = take
        self._frames = FrameBuffer()
        self._came: deque[bytes] = deque()
        self._under_way: Iterator[tuple[FrameType, bytes]] | None = None
        self._lacked: int | None = None
        self.due_s = None if silence_s is None else clock() + silence_s

    def receive(self, data: bytes) -> None:
        """Add bytes for `hear`."""
        self._came.append(data)

    @property
    def rests_until_s(self) -> float:
        """Time by the clock until which this peer is paused."""
        return self._rests.get(self._sender, 0.0)

    def hear(self) -> bool:
        """Process at most FRAMES_AT_ONCE frames. Returns True if there may be more.

        Raises Malformed.
        """
        began_s = self._clock()
        left = self._hear_until(began_s + HEARD_S)
        ended_s = self._clock()
        if ended_s > began_s + HEARD_S:
            self._rests[self._sender] = ended_s + min(ended_s - began_s, REST_S_MAX)
        return left

    def _hear_until(self, end_s: float) -> bool:
        for _ in range(FRAMES_AT_ONCE):
            if self._clock() > end_s:
                return True
            heard = self._next()
            if heard is None:
                return False
            kind, payload = heard
            if kind is FrameType.MESSAGE:
                self._take(self._sender, payload)
            elif kind is FrameType.PING:
                self._answer_ping()
            else:
                raise Malformed("frame", f"{kind.name.lower()} has no place here")
        return True

    def _next(self) -> tuple[FrameType, bytes] | None:
        """Return the next whole frame, or None once all bytes are used.

        `_lacked` is what the incomplete frame lacked before the newest bytes. It is None if another
        frame has begun since.
        """
        while True:
            if self._under_way is not None:
                heard = next(self._under_way, None)
                if heard is not None:
                    self._lacked = None
                    return heard
                self._under_way = None
                self._wait_for_more()
            if not self._came:
                return None
            self._lacked = self._frames.missing
            self._under_way = self._frames.feed(self._came.popleft())

    def _wait_for_more(self) -> None:
        """Set the time by which more bytes have to come."""
        missing = self._frames.missing
        if missing is None:
            self.due_s = None if self._silence_s is None else self._clock() + self._silence_s
        elif self._lacked is None or missing > self._lacked:
            patience_s = self._limits.silence_s
            self.due_s = self._clock() + patience_s + missing / self._limits.frame_bytes_per_s_min

    def _answer_ping(self) -> None:
        """Answer a ping, unless earlier answers are unread. So endless pings fill no memory."""
        if self._writer.transport.get_write_buffer_size() <= FULL_BYTES:
            self._writer.write(frame(FrameType.PING, self._now_ms().to_bytes(8, "big")))
