"""Outbound peer connections: dialling, reconnecting with backoff, sending and pinging."""

import asyncio
import contextlib
import random
import ssl
import time
from collections.abc import Callable

from ledger.errors import Malformed
from node.replication.peers.dialer import Resolver, explain_dial_error
from node.replication.peers.events import PeerEvents
from node.replication.peers.frames import (
    GOODBYE,
    HELLO,
    HELLO_BYTES_MAX,
    PEER_ERRORS,
    FrameType,
    Goodbye,
    PeerLimits,
    Purpose,
    abort,
    encode_format_frame,
    encode_frame,
    iter_frames,
    read_frame,
)
from node.replication.peers.handshake import LocalNode
from node.replication.peers.read_scheduler import ReadScheduler
from node.replication.peers.send_queue import PeerConnection
from node.replication.peers.streams import (
    CONNECTION_ERRORS,
    DIAL_ERRORS,
    close_gracefully,
    start_tls,
)
from node.replication.peers.tls import create_tls_context, get_peer_key
from node.system.listener import enable_keepalive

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
        resolver: Resolver,
        read_scheduler: ReadScheduler,
    ) -> None:
        self._local = local
        self._limits = limits
        self._events = events
        self._resolver = resolver
        self._read_scheduler = read_scheduler

    async def dial(
        self,
        connection: PeerConnection,
        purpose: Purpose,
        on_round_trip: Callable[[], None] = lambda: None,
    ) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Connect to a peer and exchange hello frames.

        Args:
            on_round_trip: Called after the TCP handshake, and after the TLS handshake.

        Raises:
            ConnectionRefusedError: One side rejected the other's hello. The reason is also reported
                through `on_problem`.
        """
        timeout_s = self._limits.handshake_timeout_s
        if connection.context is None:
            connection.context = create_tls_context(
                self._local.tls_seed, [connection.peer.tls_key], server=False
            )
        address, sock = await connection.dialer.connect(self._resolver, timeout_s=timeout_s)
        on_round_trip()
        async with asyncio.timeout(timeout_s):
            try:
                reader, writer = await start_tls(
                    sock, connection.context, self._read_scheduler, self._limits
                )
            except BaseException:
                connection.dialer.record_failure(address)
                raise
            try:
                if get_peer_key(writer.get_extra_info("ssl_object")) != connection.peer.tls_key:
                    raise ssl.SSLError("the certificate's key differs from the key on the ledger")
                connection.dialer.record_success(address)
                on_round_trip()
                enable_keepalive(
                    writer.get_extra_info("socket"),
                    probe_s=self._limits.ping_interval_s,
                    timeout_s=self._limits.idle_timeout_s,
                )
                writer.write(encode_format_frame(FrameType.HELLO, self._local.hello(purpose)))
                kind, payload = await read_frame(reader, bytes_max=HELLO_BYTES_MAX)
                if kind is FrameType.GOODBYE:
                    raise self._report_rejection(connection, GOODBYE.decode(payload))
                if kind is not FrameType.HELLO:
                    raise Malformed("hello", "the first frame is not a hello")
                hello = HELLO.decode(payload)
                rejection = self._local.find_hello_rejection(hello, connection.peer.node_id)
                if rejection is not None:
                    raise self._report_rejection(connection, rejection)
                connection.is_silent = False
            except BaseException:
                abort(writer)
                raise
        return reader, writer

    async def keep_connected(self, connection: PeerConnection) -> None:
        """Keep a connection to a peer open, reconnecting with exponential backoff.

        An inbound connection from the peer cuts the backoff short, down to the minimum delay, so a
        restarted peer is reconnected up to 2 s sooner.
        """
        backoff_s_min, backoff_s_max = self._limits.reconnect_backoff_s
        backoff_s = backoff_s_min
        clock = asyncio.get_running_loop().time
        last_connected_s = clock()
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
                if clock() - last_connected_s >= self._limits.unreachable_after_s:
                    self._events.on_unreachable(connection.peer, explain_dial_error(error))
            else:
                backoff_s, connection.last_problem = backoff_s_min, ("", "")
                try:
                    await self._send_messages(connection, reader, writer)
                finally:
                    abort(writer)  # a second cancellation may have interrupted the graceful close
                last_connected_s = clock()
            await asyncio.sleep(_jittered(backoff_s_min))
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(_jittered(backoff_s - backoff_s_min)):
                    await connection.has_dialled.wait()
            backoff_s = min(backoff_s_max, backoff_s * 2)

    async def _send_messages(
        self, connection: PeerConnection, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        """Send queued messages until the connection is lost or the idle timeout expires."""

        def on_disconnect(_: asyncio.Task[None]) -> None:
            """Wake the loop below, whether it waits for a message or for the buffer to drain."""
            if not replies_task.cancelled():
                abort(writer)
                connection.small.wake.set()

        connection.small.drain()
        connection.writer, connection.pinged_ms, connection.pending_pings = writer, None, 0
        connection.awaits_reply_since_s = None
        bulk_task = asyncio.create_task(self._send_bulk_messages(connection))
        replies_task = asyncio.create_task(self._read_ping_replies(connection, reader))
        replies_task.add_done_callback(on_disconnect)
        ping_task = asyncio.create_task(self._ping(connection))
        try:
            self._events.on_connected(connection.peer.node_id)
            while not replies_task.done():
                await connection.small.wake.wait()
                await writer.drain()
                writer.write(connection.small.drain())
        except CONNECTION_ERRORS:
            pass
        finally:
            connection.writer = None
            tasks = (replies_task, bulk_task, ping_task)
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            if not writer.is_closing():
                writer.write(connection.small.drain())
            await close_gracefully(writer, self._limits)

    async def _ping(self, connection: PeerConnection) -> None:
        """Ping a peer periodically. Pings to all peers are aligned, so an idle node wakes once."""
        clock, period_s = asyncio.get_running_loop().time, self._limits.ping_interval_s
        while True:
            if connection.pinged_ms is None:
                connection.pinged_ms = self._local.now_ms()
            if connection.awaits_reply_since_s is None:
                connection.awaits_reply_since_s = time.monotonic()
            connection.pending_pings += 1
            connection.small.put(encode_frame(FrameType.PING), "")
            connection.flush()
            await asyncio.sleep(period_s - clock() % period_s)

    async def _send_bulk_messages(self, connection: PeerConnection) -> None:
        """Send large messages one at a time, for as long as the main connection is up.

        The bulk connection carries no replies; liveness is checked on the main connection. Messages
        that cannot be sent are dropped.
        """
        queue = connection.bulk
        writer: asyncio.StreamWriter | None = None
        try:
            while True:
                await queue.wake.wait()
                try:
                    if writer is None:
                        _, writer = await self.dial(connection, "bulk")
                    writer.write(queue.pop())
                    await writer.drain()
                except (*DIAL_ERRORS, Malformed):
                    queue.drain()
                    if writer is not None:
                        abort(writer)
                    writer = None
                    await asyncio.sleep(self._limits.reconnect_backoff_s[0])
        finally:
            queue.drain()
            if writer is not None:
                abort(writer)

    async def _read_ping_replies(
        self, connection: PeerConnection, reader: asyncio.StreamReader
    ) -> None:
        """Read ping replies until the peer closes the connection or the idle timeout expires.

        A peer that sends more replies than it received pings is disconnected.
        """
        frames = iter_frames(reader, bytes_max=HELLO_BYTES_MAX)
        with contextlib.suppress(*CONNECTION_ERRORS):
            try:
                while True:
                    async with asyncio.timeout(self._limits.idle_timeout_s):
                        kind, payload = await anext(frames)
                    if kind is FrameType.GOODBYE:
                        goodbye = GOODBYE.decode(payload)
                        self._report_problem(goodbye.code, goodbye.detail, connection)
                        return
                    if kind is not FrameType.PING:
                        raise Malformed("frame", f"unexpected {kind.name.lower()} frame")
                    connection.is_silent = False
                    connection.pending_pings -= 1
                    connection.awaits_reply_since_s = None
                    if connection.pending_pings < 0:
                        raise Malformed("ping", "unsolicited reply")
                    if len(payload) == TIME_BYTES and connection.pinged_ms is not None:
                        peer_time_ms = int.from_bytes(payload, "big")
                        sent_ms, connection.pinged_ms = connection.pinged_ms, None
                        self._events.on_time(connection.peer.node_id, sent_ms, peer_time_ms)
            except Malformed as error:
                self._report_problem("malformed", str(error), connection)

    def _report_rejection(
        self, connection: PeerConnection, goodbye: Goodbye
    ) -> ConnectionRefusedError:
        self._report_problem(goodbye.code, goodbye.detail, connection)
        # The reason reaches health warnings, so the peer must not be able to choose its words.
        explanation = PEER_ERRORS.get(goodbye.code, PEER_ERRORS["malformed"])
        return ConnectionRefusedError(explanation.meaning.rstrip("."))

    def _report_problem(self, code: str, detail: str, connection: PeerConnection) -> None:
        """Report a connection problem once, until the peer connects or the problem changes."""
        if connection.last_problem != (code, detail):
            connection.last_problem = (code, detail)
            self._events.on_problem(
                code, f"{connection.peer.address}: {detail}", connection.peer.node_id
            )


def _jittered(seconds: float) -> float:
    return seconds * random.uniform(0.5, 1.0)  # noqa: S311 - no secret
