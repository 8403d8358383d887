"""Connections to all peers. It dials them for ever with back-off, and accepts only members."""

import asyncio
import contextlib
import random
import socket
import ssl
import time
from collections import OrderedDict, defaultdict, deque
from collections.abc import AsyncGenerator, Callable, Coroutine, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

import msgspec

from consensus.messages import PROTOCOL_VERSION
from ledger.errors import Malformed
from ledger.signatures import Signer
from node.config import check_address
from node.errors import ConfigInvalid
from node.peers.direct import DirectReader, Heard
from node.peers.frames import (
    FRAME_BYTES_MAX,
    FULL_BYTES,
    GOODBYE,
    HELLO,
    HELLO_BYTES_MAX,
    OLDEST_VERSION,
    READ_BYTES,
    FrameType,
    Goodbye,
    Hello,
    PeerLimits,
    Purpose,
    abort,
    close,
    frame,
    frame_of,
    frames_of,
    read_frame,
)
from node.peers.read_scheduler import ReadScheduler
from node.peers.routes import Missing, Names, Route, why_missing
from node.peers.rpc import (
    BURST_S,
    PeerUnavailable,
    RpcClient,
    RpcError,
    RpcHandler,
    RpcServer,
    whole,
)
from node.peers.tls import add_anchor, make_context, peer_key
from node.system.listener import ConnectionSlot, Listener, bind, notice_silence
from node.system.rate_limit import RateLimiter
from node.system.rlimits import descriptors_max

# Each peer has keys, an address, a queue and connections.
#
# A queue takes messages only while there is a connection. So a peer that comes back does not get
# outdated messages: the replica asks and reports anew. If a queue is full, a new message replaces
# older ones of its kind if the sender allows it: old appends, acknowledgements and certificates are
# stale. All other messages without room are dropped.


@dataclass(frozen=True, slots=True)
class Peer:
    """Another node: its id and TLS key as the ledger names them, and its host:port."""

    node_id: bytes
    tls_key: bytes
    address: str


class Lane:
    """Frames that wait for one connection. bytes_total: size of them all.

    wake: set while frames wait that a task has to write out.
    Invariant: `_numbers` holds the numbers of the waiting frames of each kind, the oldest first.
    """

    def __init__(self) -> None:
        self.bytes_total = 0
        self.wake = asyncio.Event()
        self._frames: OrderedDict[int, tuple[bytes, str]] = OrderedDict()
        self._numbers: defaultdict[str, deque[int]] = defaultdict(deque)
        self._next = 0

    def __len__(self) -> int:
        return len(self._frames)

    def put(self, data: bytes, kind: str) -> None:
        """Queue a frame."""
        self._frames[self._next] = (data, kind)
        self._numbers[kind].append(self._next)
        self._next += 1
        self.bytes_total += len(data)

    def take(self) -> bytes:
        """Remove and return the next frame. There has to be one."""
        _, (data, kind) = self._frames.popitem(last=False)
        self._numbers[kind].popleft()
        self.bytes_total -= len(data)
        if not self._frames:
            self.wake.clear()
        return data

    def drain(self) -> bytes:
        """Remove and return all frames, joined."""
        data = b"".join([data for data, _ in self._frames.values()])
        self._frames.clear()
        self._numbers.clear()
        self.bytes_total = 0
        if self.wake.is_set():
            self.wake.clear()
        return data

    def drop(self, kind: str) -> int:
        """Drop all frames of a kind. Returns their number.

        This takes no longer if many others wait: a peer could cause it for each of its messages.
        """
        numbers = self._numbers.pop(kind, ())
        for number in numbers:
            data, _ = self._frames.pop(number)
            self.bytes_total -= len(data)
        if not self._frames:
            self.wake.clear()
        return len(numbers)


class PeerLine:
    """The connections to one peer, and the messages that wait for them, small and large apart.

    writer: of the connection for small messages, None while there is none. The one for large
    messages comes and goes with it. rpc: the connection for calls, made under `rpc_lock`. route:
    finds the peer's address. context: shared by the peer's TLS connections. told: code and detail
    of the problem reported last, so that each is reported once. version: the protocol version in
    use with the peer, 0 before they first met. pinged_ms: this node's time when it sent the next
    ping to be answered, at the latest; None if none waits. unanswered: number of pings without an
    answer yet. has_dialled: set if the peer has dialled this node since this node last dialled it.
    """

    def __init__(self, peer: Peer, limits: PeerLimits) -> None:
        self.peer = peer
        self.small = Lane()
        self.bulk = Lane()
        self.writer: asyncio.StreamWriter | None = None
        self.rpc: RpcClient | None = None
        self.rpc_lock = asyncio.Lock()
        self.route = Route(peer.address, peer.node_id)
        self.context: ssl.SSLContext | None = None
        self.told = ("", "")
        self.version = 0
        self.pinged_ms: int | None = None
        self.unanswered = 0
        self.has_dialled = asyncio.Event()
        self._limits = limits

    @property
    def connected(self) -> bool:
        """True while messages can be sent."""
        return self.writer is not None

    @property
    def bytes_total(self) -> int:
        """Bytes that wait for this peer."""
        return self.small.bytes_total + self.bulk.bytes_total

    def put(self, data: bytes, kind: str) -> bool:
        """Queue a frame. Returns False if there is no connection or no room for it.

        kind: newer frames of this kind make older ones stale; "" if they do not.
        """
        if self.writer is None or not self._has_room(data):
            return False
        if len(data) < self._limits.bulk_bytes_min:
            self.small.put(data, kind)
        else:
            self.bulk.put(data, kind)
            self.bulk.wake.set()
        return True

    def write_out(self) -> None:
        """Write the small messages that wait. If the connection is full, they wait for room."""
        if self.writer is None or not self.small:
            return
        transport = self.writer.transport
        if transport.is_closing() or transport.get_write_buffer_size() > FULL_BYTES:
            self.small.wake.set()
        else:
            transport.write(self.small.drain())

    def make_room(self, kind: str) -> int:
        """Drop all frames of this kind. Returns their number."""
        return self.small.drop(kind) + self.bulk.drop(kind)

    def _has_room(self, data: bytes) -> bool:
        small, bulk, limits = self.small, self.bulk, self._limits
        return (
            len(small) + len(bulk) < limits.queue_messages_max
            and small.bytes_total + bulk.bytes_total + len(data) <= limits.queue_bytes_max
        )


async def close_gently(writer: asyncio.StreamWriter, limits: PeerLimits) -> None:
    """End a connection, after waiting for a while until all written bytes have left."""
    close(writer)
    try:
        async with asyncio.timeout(limits.close_s):
            await writer.wait_closed()
    except (OSError, asyncio.IncompleteReadError):
        pass
    finally:
        abort(writer)


WAIT_S = 0.05
"""Longest delay of a message that can wait, in seconds."""

SOFTWARE = "concordat/0.1"

TIME_BYTES = 8
"""Size of the time in the answer to a ping: Unix time in milliseconds, big-endian."""

DESCRIPTORS_PART = 4
"""Accepted connections take at most one of so many parts of the process's descriptors."""

_BROKEN = (OSError, asyncio.IncompleteReadError)

_UNREACHABLE = (*_BROKEN, UnicodeError, ConfigInvalid)
"""Errors of a dial. One is an address that no host can have: a member may have enrolled it."""


class PeerNetwork:
    """All connections of one node. superseded: number of messages dropped for newer ones so far."""

    def __init__(
        self,
        *,
        ledger_id: bytes,
        node_id: bytes,
        tls_seed: bytes,
        listen: str,
        peers: Sequence[Peer],
        on_message: Callable[[bytes, bytes], None],
        on_connected: Callable[[bytes, int], None],
        on_problem: Callable[[str, str, bytes], None],
        on_missing: Callable[[Peer, Missing], None] = lambda _, __: None,
        on_time: Callable[[bytes, int, int], None] = lambda _, __, ___: None,
        now_ms: Callable[[], int] = lambda: time.time_ns() // 1_000_000,
        handlers: Mapping[str, RpcHandler],
        limits: PeerLimits | None = None,
        version: int = PROTOCOL_VERSION,
        address: str | None = None,
        earlier: Mapping[bytes, str] | None = None,
    ) -> None:
        """Prepare the connections. `start` makes them.

        on_message(sender, payload), on_connected(peer, version), on_problem(code, detail, peer).
        on_missing(peer, why): called after each failed dial, once they have failed for a while.
        on_time(peer, asked_ms, told_ms): takes a peer's time, and this node's before it asked.
        now_ms: Unix time.
        version: the newest that this node speaks. on_connected gets the one in use with the peer.
        address: host:port under which peers reach this node, if it has moved.
        earlier: ids of the ledgers that this one continues, each with the only method of `handlers`
        that a node still in that ledger may call.
        """
        self._version = version
        self._address = address
        self._earlier = earlier or {}
        self._ledger_id = ledger_id
        self._node_id = node_id
        self._tls_seed = tls_seed
        self._listen = check_address("listen", listen)
        self._limits = limits or PeerLimits()
        self._lines = {peer.node_id: PeerLine(peer, self._limits) for peer in peers}
        self._by_key = {peer.tls_key: peer.node_id for peer in peers}
        self._by_key[Signer(tls_seed).public_key] = node_id  # this node's operator calls it
        self._on_message = on_message
        self._on_connected = on_connected
        self._on_problem = on_problem
        self._on_missing = on_missing
        self._on_time = on_time
        self._now_ms = now_ms
        self._names = Names()
        self._handlers = handlers
        self._server: Listener | None = None
        self._context: ssl.SSLContext | None = None
        self._stopped = False
        self.superseded = 0
        self._unwritten: dict[bytes, PeerLine] = {}
        self._late: asyncio.TimerHandle | None = None
        self._tasks: set[asyncio.Task[None]] = set()
        self._rests: dict[bytes, float] = {}
        self._reading = ReadScheduler()
        self._paces: dict[bytes, RateLimiter] = {}
        self._accepted_from: dict[bytes, list[asyncio.Task[None]]] = {}
        self._diallers: dict[bytes, asyncio.Task[None]] = {}

    @property
    def connected(self) -> frozenset[bytes]:
        """Peers to which messages can be sent now."""
        return frozenset(node for node, line in self._lines.items() if line.connected)

    @property
    def reached_by(self) -> frozenset[bytes]:
        """Peers that hold a connection to this node which they dialled."""
        return frozenset(node for node in self._lines if self._accepted_from.get(node))

    @property
    def queued_bytes(self) -> int:
        """Bytes that wait for all peers."""
        return sum(line.bytes_total for line in self._lines.values())

    async def start(self) -> None:
        """Listen, and begin to dial every peer. Raises Unavailable if the port is taken."""
        self._context = make_context(self._tls_seed, self._by_key, server=True)
        self._server = Listener(
            bind("peers", *self._listen, setting="rpc.listen"),
            lambda place: asyncio.StreamReaderProtocol(
                DirectReader(), partial(self._accept, place)
            ),
            places_max=self._places_max,
            tls=lambda: self._context,
            handshake_s=self._limits.handshake_timeout_s,
            close_s=self._limits.close_s,
            reading=self._reading,
        )
        self._server.start()
        for line in self._lines.values():
            self._diallers[line.peer.node_id] = self._spawn(self._dial_for_ever(line))

    def _places_max(self) -> int:
        return min(self._limits.connections_max, descriptors_max() // DESCRIPTORS_PART)

    def update(self, peers: Sequence[Peer]) -> None:
        """Replace the peers, their keys and their addresses.

        A removed peer still gets its queue. Then its connections end at once. A peer that has only
        another address keeps them: its key says who it is. So a wrong address cuts nobody off.
        """
        assert self._context is not None, "the network has been started"
        wanted = {peer.node_id: peer for peer in peers}
        for node_id, line in list(self._lines.items()):
            peer = wanted.get(node_id)
            if peer is None or peer.tls_key != line.peer.tls_key:
                self._forget(line)
            else:
                line.peer, line.route.address = peer, peer.address
        for peer in wanted.values():
            if peer.node_id not in self._lines:
                line = self._lines[peer.node_id] = PeerLine(peer, self._limits)
                self._by_key[peer.tls_key] = peer.node_id
                add_anchor(self._context, peer.tls_key)
                self._diallers[peer.node_id] = self._spawn(self._dial_for_ever(line))

    def _forget(self, line: PeerLine) -> None:
        """Remove a peer and end its connections.

        Its key stays an anchor of the server's context, so it is refused after the handshake.
        """
        node_id = line.peer.node_id
        del self._lines[node_id]
        del self._by_key[line.peer.tls_key]
        self._diallers.pop(node_id).cancel()
        for task in self._accepted_from.pop(node_id, []):
            task.cancel()
        if line.rpc is not None:
            self._spawn(line.rpc.close())

    async def stop(self) -> None:
        """End all connections. Open calls fail."""
        self._stopped = True
        if self._late is not None:
            self._late.cancel()
        self._names.close()
        if self._server is not None:
            self._server.close()
            await self._server.wait_closed()
        for task in list(self._tasks):
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        for line in self._lines.values():
            if line.rpc is not None:
                await line.rpc.close()

    def send(self, peer: bytes, payload: bytes, kind: str = "") -> bool:
        """Queue a message for the loop's next iteration. Returns False if it is dropped.

        kind: if not "", older messages of that kind are dropped if there is no room for this one.
        """
        if not self._unwritten:
            asyncio.get_running_loop().call_soon(self.write_out)
        return self.queue(peer, payload, kind)

    def queue(self, peer: bytes, payload: bytes, kind: str = "", *, can_wait: bool = False) -> bool:
        """Queue a message as `send` does, but let the caller write it with `write_out`.

        can_wait: write it together with the next message to this peer, or after WAIT_S.
        """
        line = self._lines.get(peer)
        if line is None or len(payload) >= FRAME_BYTES_MAX:
            return False
        data = frame(FrameType.MESSAGE, payload)
        if not line.put(data, kind):
            freed = line.make_room(kind) if kind else 0
            self.superseded += freed
            if not freed or not line.put(data, kind):
                return False
        if not can_wait:
            self._unwritten[peer] = line
        elif self._late is None:
            self._late = asyncio.get_running_loop().call_later(WAIT_S, self._write_late)
        return True

    def _write_late(self) -> None:
        """Write all queued messages, because the delay is over."""
        self._late = None
        for line in self._lines.values():
            line.write_out()

    def write_out(self) -> None:
        """Write the queued messages, those to one peer together."""
        lines, self._unwritten = self._unwritten, {}
        for line in lines.values():
            line.write_out()

    async def call(
        self, peer: bytes, method: str, body: bytes, *, timeout_s: float
    ) -> AsyncGenerator[bytes, None]:
        """Call a peer's method and yield the answer's chunks. Raises RpcError, PeerUnavailable.

        peer: may be this node itself, which serves several departments. timeout_s: longest wait for
        the connection and for each chunk.
        """
        if peer == self._node_id:
            address, answer = "this node", self._answer_here(method, body, timeout_s=timeout_s)
        else:
            client = await self.reach(peer, timeout_s=timeout_s)
            address = self._lines[peer].peer.address
            answer = client.call(method, body, timeout_s=timeout_s)
        try:
            async for chunk in answer:
                yield chunk
        except TimeoutError:
            raise PeerUnavailable(f"{address} does not answer in time") from None
        finally:
            await answer.aclose()

    async def _answer_here(
        self, method: str, body: bytes, *, timeout_s: float
    ) -> AsyncGenerator[bytes, None]:
        """Call one of this node's own methods, without a connection.

        Raises RpcError, TimeoutError.
        """
        handler = self._handlers.get(method)
        if handler is None:
            raise RpcError("unknown-method", method)
        parts = handler(self._node_id, body)
        while True:
            async with asyncio.timeout(timeout_s):
                part = await anext(parts, None)
            if part is None:
                return
            for chunk in (part,) if isinstance(part, bytes) else part():
                yield chunk

    async def ask_stranger(
        self, address: str, method: str, body: bytes, *, timeout_s: float
    ) -> bytes:
        """Call a method at an address of unknown keys. Raises RpcError, PeerUnavailable."""
        return await ask_stranger(
            address,
            method,
            body,
            tls_seed=self._tls_seed,
            hello=self._hello("rpc"),
            limits=self._limits,
            names=self._names,
            timeout_s=timeout_s,
        )

    async def reach(self, peer: bytes, *, timeout_s: float) -> RpcClient:
        """Return the connection to a peer for calls. Make it if needed. Raises PeerUnavailable."""
        line = self._lines.get(peer)
        if line is None:
            raise PeerUnavailable("there is no such peer")
        if line.rpc is not None and not line.rpc.closed:
            return line.rpc
        try:
            async with asyncio.timeout(timeout_s):
                return await self._rpc_client(line)
        except TimeoutError:
            raise PeerUnavailable(f"{line.peer.address} does not answer") from None

    async def _rpc_client(self, line: PeerLine) -> RpcClient:
        async with line.rpc_lock:
            if line.rpc is None or line.rpc.closed:
                try:
                    reader, writer = await self._dial(line, "rpc")
                except (*_UNREACHABLE, Malformed) as error:
                    raise PeerUnavailable(f"{line.peer.address}: {error}") from None
                line.rpc = RpcClient(reader, writer)
            if self._stopped or self._lines.get(line.peer.node_id) is not line:
                await line.rpc.close()
                raise PeerUnavailable("this node stops, or the peer was removed")
            return line.rpc

    # Dialling.

    async def _dial(
        self, line: PeerLine, purpose: Purpose
    ) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Connect to a peer and exchange both hellos.

        Raises ConnectionRefusedError, after reporting why, if one side refuses the other.
        """
        patience_s = self._limits.handshake_timeout_s
        if line.context is None:
            line.context = make_context(self._tls_seed, [line.peer.tls_key], server=False)
        address, connection = await line.route.connect(self._names, timeout_s=patience_s)
        async with asyncio.timeout(patience_s):
            try:
                reader, writer = await _streams(
                    connection, line.context, self._reading, self._limits
                )
            except BaseException:
                line.route.failed(address)
                raise
            try:
                if peer_key(writer.get_extra_info("ssl_object")) != line.peer.tls_key:
                    raise ssl.SSLError("the certificate has another key than the ledger names")
                line.route.answered(address)
                notice_silence(
                    writer.get_extra_info("socket"),
                    probe_s=self._limits.ping_s,
                    silence_s=self._limits.silence_s,
                )
                writer.write(frame_of(FrameType.HELLO, self._hello(purpose)))
                kind, payload = await read_frame(reader, bytes_max=HELLO_BYTES_MAX)
                if kind is FrameType.GOODBYE:
                    raise self._refused(line, GOODBYE.decode(payload))
                if kind is not FrameType.HELLO:
                    raise Malformed("hello", "another frame came first")
                hello = HELLO.decode(payload)
                fault = self._fault(hello, line.peer.node_id)
                if fault is not None:
                    raise self._refused(line, fault)
                line.version = min(hello.version, self._version)
            except BaseException:
                abort(writer)
                raise
        return reader, writer

    def _hello(self, purpose: Purpose) -> Hello:
        return Hello(
            self._version, self._ledger_id, self._node_id, purpose, SOFTWARE, self._address
        )

    def _fault(self, hello: Hello, node_id: bytes) -> Goodbye | None:
        """Return the reason to refuse the other side's hello, or None."""
        if hello.version < OLDEST_VERSION:
            return Goodbye(
                "wrong-version", f"protocol {hello.version} is older than {OLDEST_VERSION}"
            )
        if hello.ledger_id in self._earlier:
            return Goodbye("ledger-continued", f"ledger {self._ledger_id.hex()} continues it")
        if hello.ledger_id != self._ledger_id:
            return Goodbye("wrong-ledger", f"ledger {hello.ledger_id.hex()} is another one")
        if hello.node_id != node_id:
            return Goodbye("wrong-node", "the hello names another node than the certificate")
        return None

    def _refused(self, line: PeerLine, goodbye: Goodbye) -> ConnectionRefusedError:
        self._problem(goodbye.code, goodbye.detail, line)
        return ConnectionRefusedError(goodbye.detail)

    def _problem(self, code: str, detail: str, line: PeerLine) -> None:
        """Report why a peer is not connected, once until it is reached or the reason changes."""
        if line.told != (code, detail):
            line.told = (code, detail)
            self._on_problem(code, f"{line.peer.address}: {detail}", line.peer.node_id)

    async def _dial_for_ever(self, line: PeerLine) -> None:
        """Keep a connection to a peer, with back-off.

        If the peer dials this node, the back-off ends. So a peer is ready up to 2 s sooner after a
        restart. This node still waits for the shortest pause between two attempts.
        """
        shortest, longest = self._limits.redial_s
        pause = shortest
        clock = asyncio.get_running_loop().time
        seen_s = clock()
        while True:
            line.has_dialled.clear()
            try:
                reader, writer = await self._dial(line, "messages")
            except (*_UNREACHABLE, Malformed) as error:
                if isinstance(error, ssl.SSLError):
                    self._problem("wrong-key", getattr(error, "reason", None) or str(error), line)
                elif isinstance(error, Malformed):
                    self._problem("malformed", str(error), line)
                if clock() - seen_s >= self._limits.missing_s:
                    self._on_missing(line.peer, why_missing(error))
            else:
                pause, line.told = shortest, ("", "")
                await self._speak(line, reader, writer)
                seen_s = clock()
            await asyncio.sleep(_jittered(shortest))
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(_jittered(pause - shortest)):
                    await line.has_dialled.wait()
            pause = min(longest, pause * 2)

    async def _speak(
        self, line: PeerLine, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        """Send queued messages until the connection breaks or the other side is silent too long."""

        def heard_the_end(_: asyncio.Task[None]) -> None:
            """Wake the loop below, wherever it waits: for a message, or for room to write one."""
            if not hearing.cancelled():
                abort(writer)
                line.small.wake.set()

        line.small.drain()
        line.writer, line.pinged_ms, line.unanswered = writer, None, 0
        bulk = asyncio.create_task(self._speak_at_length(line))
        hearing = asyncio.create_task(self._hear_pings(line, reader))
        hearing.add_done_callback(heard_the_end)
        pinging = asyncio.create_task(self._ping(line))
        try:
            self._on_connected(line.peer.node_id, line.version)
            while not hearing.done():
                await line.small.wake.wait()
                await writer.drain()
                writer.write(line.small.drain())
        except _BROKEN:
            pass
        finally:
            line.writer = None
            helpers = (hearing, bulk, pinging)
            for task in helpers:
                task.cancel()
            await asyncio.gather(*helpers, return_exceptions=True)
            if not writer.is_closing():
                writer.write(line.small.drain())
            await close_gently(writer, self._limits)

    async def _ping(self, line: PeerLine) -> None:
        """Ping a peer for ever, at the same time as all others: so an idle node wakes up once."""
        clock, period_s = asyncio.get_running_loop().time, self._limits.ping_s
        while True:
            if line.pinged_ms is None:
                line.pinged_ms = self._now_ms()
            line.unanswered += 1
            line.small.put(frame(FrameType.PING), "")
            line.write_out()
            await asyncio.sleep(period_s - clock() % period_s)

    async def _speak_at_length(self, line: PeerLine) -> None:
        """Send large messages, one at a time, while the small ones have their connection.

        This connection brings no answers. The connection for small messages shows whether the other
        side is there. Messages that cannot be sent are lost.
        """
        lane = line.bulk
        writer: asyncio.StreamWriter | None = None
        try:
            while True:
                await lane.wake.wait()
                try:
                    if writer is None:
                        _, writer = await self._dial(line, "bulk")
                    writer.write(lane.take())
                    await writer.drain()
                except (*_UNREACHABLE, Malformed):
                    lane.drain()
                    if writer is not None:
                        abort(writer)
                    writer = None
                    await asyncio.sleep(self._limits.redial_s[0])
        finally:
            lane.drain()
            if writer is not None:
                abort(writer)

    async def _hear_pings(self, line: PeerLine, reader: asyncio.StreamReader) -> None:
        """Read answers to pings until the other side closes or is silent for too long.

        Each ping gets one answer at most. A peer that sends more loses the connection.
        """
        frames = frames_of(reader, bytes_max=HELLO_BYTES_MAX)
        with contextlib.suppress(*_BROKEN):
            try:
                while True:
                    async with asyncio.timeout(self._limits.silence_s):
                        kind, payload = await anext(frames)
                    if kind is FrameType.GOODBYE:
                        goodbye = GOODBYE.decode(payload)
                        self._problem(goodbye.code, goodbye.detail, line)
                        return
                    if kind is not FrameType.PING:
                        raise Malformed("frame", f"{kind.name.lower()} has no place here")
                    line.unanswered -= 1
                    if line.unanswered < 0:
                        raise Malformed("ping", "it answers none of this node's pings")
                    if len(payload) == TIME_BYTES and line.pinged_ms is not None:
                        told_ms = int.from_bytes(payload, "big")
                        asked_ms, line.pinged_ms = line.pinged_ms, None
                        self._on_time(line.peer.node_id, asked_ms, told_ms)
            except Malformed as error:
                self._problem("malformed", str(error), line)

    # Accepting.

    def _accept(
        self, place: ConnectionSlot, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        """Serve a connection in its own task. It ends with the task, even if that never begins."""

        def end(task: asyncio.Task[None]) -> None:
            abort(writer)
            place.leave()
            for tasks in self._accepted_from.values():
                if task in tasks:
                    tasks.remove(task)

        self._spawn(self._serve(place, reader, writer)).add_done_callback(end)

    async def _serve(
        self, place: ConnectionSlot, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        try:
            await self._welcome(place, reader, writer)
        except _BROKEN:
            pass
        finally:
            await close_gently(writer, self._limits)

    async def _welcome(
        self, place: ConnectionSlot, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        connection = writer.get_extra_info("ssl_object")
        sender = self._by_key.get(peer_key(connection))
        if sender is None:
            return
        with place.serving():
            try:
                await self._serve_member(sender, reader, writer)
            except Malformed as error:
                self._on_problem("malformed", str(error), sender)
                with contextlib.suppress(*_BROKEN):
                    # Not drained, which would raise the reader's fault again: closing lets it out.
                    writer.write(frame_of(FrameType.GOODBYE, Goodbye("malformed", error.why[:300])))

    async def _serve_member(
        self, sender: bytes, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        self._make_room(sender)
        async with asyncio.timeout(self._limits.handshake_timeout_s):
            kind, payload = await read_frame(reader, bytes_max=HELLO_BYTES_MAX)
        if kind is not FrameType.HELLO:
            raise Malformed("hello", "another frame came first")
        hello = HELLO.decode(payload)
        only = self._earlier.get(hello.ledger_id) if hello.purpose == "rpc" else None
        fault = None if only is not None else self._fault(hello, sender)
        if fault is not None:
            self._on_problem(fault.code, fault.detail, sender)
            writer.write(frame_of(FrameType.GOODBYE, fault))
            await writer.drain()
            return
        if sender in self._lines:
            self._lines[sender].route.told = hello.address
            self._lines[sender].has_dialled.set()
        answer = msgspec.structs.replace(self._hello(hello.purpose), ledger_id=hello.ledger_id)
        writer.write(frame_of(FrameType.HELLO, answer))
        await writer.drain()
        if hello.purpose == "rpc":
            await RpcServer(
                sender,
                reader,
                writer,
                handlers=self._handlers if only is None else {only: self._handlers[only]},
                in_flight_max=self._limits.rpc_in_flight_max,
                silence_s=self._limits.silence_s,
                bytes_per_s_min=self._limits.frame_bytes_per_s_min,
                pace=self._paces.setdefault(sender, RateLimiter(BURST_S)),
            ).serve()
        else:
            silence_s = self._limits.silence_s if hello.purpose == "messages" else None
            await self._listen_to(sender, reader, writer, silence_s=silence_s)

    def _make_room(self, sender: bytes) -> None:
        """Let a peer's newest connection replace its oldest, so that it takes none from others."""
        task = asyncio.current_task()
        assert task is not None
        tasks = self._accepted_from.setdefault(sender, [])
        if len(tasks) >= self._limits.connections_per_peer_max:
            tasks.pop(0).cancel()
        tasks.append(task)

    async def _listen_to(
        self,
        sender: bytes,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        *,
        silence_s: float | None,
    ) -> None:
        """Hand on messages as their bytes come. This task only limits the silence.

        silence_s: longest wait for a frame to begin; None: no limit.
        """
        assert isinstance(reader, DirectReader)
        clock = asyncio.get_running_loop().time
        heard = Heard(
            sender,
            writer,
            limits=self._limits,
            silence_s=silence_s,
            clock=clock,
            take=self._take,
            now_ms=self._now_ms,
            rests=self._rests,
        )
        reader.hand_to(heard)
        try:
            while True:
                soon = clock() + self._limits.silence_s
                due_s = soon if heard.due_s is None else min(soon, heard.due_s)
                try:
                    async with asyncio.timeout_at(due_s):
                        data = await reader.read(READ_BYTES)
                except TimeoutError:
                    if heard.due_s is not None and clock() >= heard.due_s:
                        raise
                    continue
                if not data:
                    raise asyncio.IncompleteReadError(b"", None)
                reader.feed_data(data)
        finally:
            reader.hand_to(None)

    def _take(self, sender: bytes, payload: bytes) -> None:
        """Hand on a message, unless its sender was removed meanwhile."""
        if sender in self._lines:
            self._on_message(sender, payload)

    def _spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task


def _jittered(seconds: float) -> float:
    return seconds * random.uniform(0.5, 1.0)  # noqa: S311 - no secret


# Questions to an address whose keys are not known, for answers that prove themselves.
#
# The other side knows the caller from its own, newer ledger. The caller accepts any key. So it
# believes no unproved answer, and sends nothing but the question.


async def ask_stranger(
    address: str,
    method: str,
    body: bytes,
    *,
    tls_seed: bytes,
    hello: Hello,
    limits: PeerLimits,
    names: Names,
    timeout_s: float,
    tls_key: bytes | None = None,
) -> bytes:
    """Call a method at an address. Returns the whole answer, at most FRAME_BYTES_MAX bytes.

    timeout_s: for all of it. tls_key: the only one to believe, or None for any. Raises RpcError,
    PeerUnavailable, and SSLCertVerificationError if another key answers.
    """
    context = make_context(tls_seed, () if tls_key is None else (tls_key,), server=False)
    if tls_key is None:
        context.verify_mode = ssl.CERT_NONE
    try:
        async with asyncio.timeout(timeout_s):
            _, connection = await Route(address).connect(names, timeout_s=timeout_s)
            reader, writer = await _streams(connection, context, ReadScheduler(), limits)
            try:
                writer.write(frame_of(FrameType.HELLO, hello))
                kind, payload = await read_frame(reader, bytes_max=HELLO_BYTES_MAX)
                if (
                    kind is not FrameType.HELLO
                    or HELLO.decode(payload).ledger_id != hello.ledger_id
                ):
                    raise PeerUnavailable(f"{address} does not want to talk")
                return await _answer(RpcClient(reader, writer), method, body, timeout_s)
            finally:
                abort(writer)
    except ssl.SSLCertVerificationError:
        raise
    except (OSError, asyncio.IncompleteReadError, UnicodeError, ConfigInvalid, Malformed) as error:
        raise PeerUnavailable(f"{address}: {error}") from None


async def _streams(
    connection: socket.socket, context: ssl.SSLContext, reading: ReadScheduler, limits: PeerLimits
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Begin TLS on a connection that this node has dialled. Raises OSError."""
    reader = asyncio.StreamReader()
    protocol = asyncio.StreamReaderProtocol(reader)
    transport = await reading.open(
        connection,
        protocol,
        place=None,
        tls=context,
        handshake_s=2 * limits.handshake_timeout_s,  # a dialler's own limit comes first
        close_s=limits.close_s,
    )
    return reader, asyncio.StreamWriter(transport, protocol, reader, asyncio.get_running_loop())


async def _answer(client: RpcClient, method: str, body: bytes, timeout_s: float) -> bytes:
    try:
        return await whole(client.call(method, body, timeout_s=timeout_s), FRAME_BYTES_MAX)
    finally:
        await client.close()
