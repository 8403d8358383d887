"""Outbound peer connections: dialling, reconnecting with backoff, sending and pinging."""

import asyncio
import contextlib
import random
import ssl

from ledger.errors import Malformed
from node.peers.dialer import Resolver, why_missing
from node.peers.events import PeerEvents
from node.peers.frames import (
    GOODBYE,
    HELLO,
    HELLO_BYTES_MAX,
    FrameType,
    Goodbye,
    PeerLimits,
    Purpose,
    abort,
    frame,
    frame_of,
    frames_of,
    read_frame,
)
from node.peers.handshake import LocalNode
from node.peers.read_scheduler import ReadScheduler
from node.peers.send_queue import PeerConnection
from node.peers.streams import CONNECTION_ERRORS, DIAL_ERRORS, close_gently, start_tls
from node.peers.tls import make_context, peer_key
from node.system.listener import notice_silence

TIME_BYTES = 8
"""Size of the time in the reply to a ping: Unix time in milliseconds, big-endian."""


class OutboundConnector:
    """Dials peers and writes their queued messages."""

    def __init__(
        self,
        local: LocalNode,
        *,
        limits: PeerLimits,
        events: PeerEvents,
        names: Resolver,
        reading: ReadScheduler,
    ) -> None:
        self._local = local
        self._limits = limits
        self._events = events
        self._names = names
        self._reading = reading

    async def dial(
        self, connection: PeerConnection, purpose: Purpose
    ) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Connect to a peer and exchange both hellos.

        Raises ConnectionRefusedError, after reporting why, if one side refuses the other.
        """
        patience_s = self._limits.handshake_timeout_s
        if connection.context is None:
            connection.context = make_context(
                self._local.tls_seed, [connection.peer.tls_key], server=False
            )
        address, sock = await connection.route.connect(self._names, timeout_s=patience_s)
        async with asyncio.timeout(patience_s):
            try:
                reader, writer = await start_tls(
                    sock, connection.context, self._reading, self._limits
                )
            except BaseException:
                connection.route.failed(address)
                raise
            try:
                if peer_key(writer.get_extra_info("ssl_object")) != connection.peer.tls_key:
                    raise ssl.SSLError("the certificate has another key than the ledger names")
                connection.route.answered(address)
                notice_silence(
                    writer.get_extra_info("socket"),
                    probe_s=self._limits.ping_s,
                    silence_s=self._limits.silence_s,
                )
                writer.write(frame_of(FrameType.HELLO, self._local.hello(purpose)))
                kind, payload = await read_frame(reader, bytes_max=HELLO_BYTES_MAX)
                if kind is FrameType.GOODBYE:
                    raise self._refused(connection, GOODBYE.decode(payload))
                if kind is not FrameType.HELLO:
                    raise Malformed("hello", "another frame came first")
                hello = HELLO.decode(payload)
                fault = self._local.check_hello(hello, connection.peer.node_id)
                if fault is not None:
                    raise self._refused(connection, fault)
                connection.version = min(hello.version, self._local.version)
            except BaseException:
                abort(writer)
                raise
        return reader, writer

    async def keep_connected(self, connection: PeerConnection) -> None:
        """Keep a connection to a peer, with back-off.

        If the peer dials this node, the back-off ends. So a peer is ready up to 2 s sooner after a
        restart. This node still waits for the shortest pause between two attempts.
        """
        shortest, longest = self._limits.redial_s
        pause = shortest
        clock = asyncio.get_running_loop().time
        seen_s = clock()
        while True:
            connection.has_dialled.clear()
            try:
                reader, writer = await self.dial(connection, "messages")
            except (*DIAL_ERRORS, Malformed) as error:
                if isinstance(error, ssl.SSLError):
                    self._report_problem(
                        "wrong-key", getattr(error, "reason", None) or str(error), connection
                    )
                elif isinstance(error, Malformed):
                    self._report_problem("malformed", str(error), connection)
                if clock() - seen_s >= self._limits.missing_s:
                    self._events.on_missing(connection.peer, why_missing(error))
            else:
                pause, connection.last_problem = shortest, ("", "")
                await self._send_messages(connection, reader, writer)
                seen_s = clock()
            await asyncio.sleep(_jittered(shortest))
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(_jittered(pause - shortest)):
                    await connection.has_dialled.wait()
            pause = min(longest, pause * 2)

    async def _send_messages(
        self, connection: PeerConnection, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        """Send queued messages until the connection breaks or the other side is silent too long."""

        def on_disconnect(_: asyncio.Task[None]) -> None:
            """Wake the loop below, wherever it waits: for a message, or for room to write one."""
            if not replies.cancelled():
                abort(writer)
                connection.small.wake.set()

        connection.small.drain()
        connection.writer, connection.pinged_ms, connection.unanswered = writer, None, 0
        bulk = asyncio.create_task(self._send_bulk_messages(connection))
        replies = asyncio.create_task(self._read_ping_replies(connection, reader))
        replies.add_done_callback(on_disconnect)
        pinging = asyncio.create_task(self._ping(connection))
        try:
            self._events.on_connected(connection.peer.node_id, connection.version)
            while not replies.done():
                await connection.small.wake.wait()
                await writer.drain()
                writer.write(connection.small.drain())
        except CONNECTION_ERRORS:
            pass
        finally:
            connection.writer = None
            helpers = (replies, bulk, pinging)
            for task in helpers:
                task.cancel()
            await asyncio.gather(*helpers, return_exceptions=True)
            if not writer.is_closing():
                writer.write(connection.small.drain())
            await close_gently(writer, self._limits)

    async def _ping(self, connection: PeerConnection) -> None:
        """Ping a peer for ever, at the same time as all others: so an idle node wakes up once."""
        clock, period_s = asyncio.get_running_loop().time, self._limits.ping_s
        while True:
            if connection.pinged_ms is None:
                connection.pinged_ms = self._local.now_ms()
            connection.unanswered += 1
            connection.small.put(frame(FrameType.PING), "")
            connection.write_out()
            await asyncio.sleep(period_s - clock() % period_s)

    async def _send_bulk_messages(self, connection: PeerConnection) -> None:
        """Send large messages, one at a time, while the small ones have their connection.

        This connection brings no answers. The connection for small messages shows whether the other
        side is there. Messages that cannot be sent are lost.
        """
        queue = connection.bulk
        writer: asyncio.StreamWriter | None = None
        try:
            while True:
                await queue.wake.wait()
                try:
                    if writer is None:
                        _, writer = await self.dial(connection, "bulk")
                    writer.write(queue.take())
                    await writer.drain()
                except (*DIAL_ERRORS, Malformed):
                    queue.drain()
                    if writer is not None:
                        abort(writer)
                    writer = None
                    await asyncio.sleep(self._limits.redial_s[0])
        finally:
            queue.drain()
            if writer is not None:
                abort(writer)

    async def _read_ping_replies(
        self, connection: PeerConnection, reader: asyncio.StreamReader
    ) -> None:
        """Read answers to pings until the other side closes or is silent for too long.

        Each ping gets one answer at most. A peer that sends more loses the connection.
        """
        frames = frames_of(reader, bytes_max=HELLO_BYTES_MAX)
        with contextlib.suppress(*CONNECTION_ERRORS):
            try:
                while True:
                    async with asyncio.timeout(self._limits.silence_s):
                        kind, payload = await anext(frames)
                    if kind is FrameType.GOODBYE:
                        goodbye = GOODBYE.decode(payload)
                        self._report_problem(goodbye.code, goodbye.detail, connection)
                        return
                    if kind is not FrameType.PING:
                        raise Malformed("frame", f"{kind.name.lower()} has no place here")
                    connection.unanswered -= 1
                    if connection.unanswered < 0:
                        raise Malformed("ping", "it answers none of this node's pings")
                    if len(payload) == TIME_BYTES and connection.pinged_ms is not None:
                        told_ms = int.from_bytes(payload, "big")
                        asked_ms, connection.pinged_ms = connection.pinged_ms, None
                        self._events.on_time(connection.peer.node_id, asked_ms, told_ms)
            except Malformed as error:
                self._report_problem("malformed", str(error), connection)

    def _refused(self, connection: PeerConnection, goodbye: Goodbye) -> ConnectionRefusedError:
        self._report_problem(goodbye.code, goodbye.detail, connection)
        return ConnectionRefusedError(goodbye.detail)

    def _report_problem(self, code: str, detail: str, connection: PeerConnection) -> None:
        """Report why a peer is not connected, once until it is reached or the reason changes."""
        if connection.last_problem != (code, detail):
            connection.last_problem = (code, detail)
            self._events.on_problem(
                code, f"{connection.peer.address}: {detail}", connection.peer.node_id
            )


def _jittered(seconds: float) -> float:
    return seconds * random.uniform(0.5, 1.0)  # noqa: S311 - no secret
