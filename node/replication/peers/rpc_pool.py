"""The connection pool for calls to one peer: one shared connection, and dedicated ones.

1. All callers wait for the same attempt to open the shared connection, so they fail together.
2. No new call is sent on a silent connection. A replacement is dialled, and whichever of the two
   responds first is used. Pending calls stay on the old one until they end or it times out.
3. A dedicated connection carries one call. At most `PeerLimits.transfers_per_peer_max` are open,
   and further calls wait. Their handshakes queue too, and a failed one fails the whole queue.
4. While other transfers make progress, a handshake that times out is repeated: the link is
   congested, not down.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable, Coroutine

from ledger.errors import Malformed
from node.replication.peers.dialer import explain_dial_error
from node.replication.peers.frames import PeerLimits, Purpose
from node.replication.peers.outbound import OutboundConnector
from node.replication.peers.rpc import CallTimeout, PeerUnavailable, RpcClient
from node.replication.peers.send_queue import PeerConnection
from node.replication.peers.streams import DIAL_ERRORS

TRANSFER_DIALS_MAX = 4
"""Concurrent handshakes for transfers. More would slow each other down until they time out."""

_CLOSED = "this node is shutting down, or the peer was removed"

_Outcome = RpcClient | Exception
"""A connection, or the error of its dial. It is not raised, as every caller may have left."""


class RpcPool:
    """Opens, replaces and closes the RPC connections to one peer."""

    def __init__(
        self, connection: PeerConnection, outbound: OutboundConnector, limits: PeerLimits
    ) -> None:
        self._connection = connection
        self._outbound = outbound
        self._limits = limits
        self._shared: RpcClient | None = None
        self._shared_dial: asyncio.Task[_Outcome] | None = None
        self._clients: set[RpcClient] = set()
        self._transfers: set[RpcClient] = set()
        self._dial_tasks: set[asyncio.Task[_Outcome]] = set()
        self._transfer_slots = asyncio.Semaphore(limits.transfers_per_peer_max)
        self._transfer_dial_slots = asyncio.Semaphore(TRANSFER_DIALS_MAX)
        self._round_trips = 0
        self._last_failure: Exception | None = None
        self._is_closed = False

    @property
    def is_responsive(self) -> bool:
        """False while the peer is disconnected, or silent on the shared connection or a new one."""
        if self._shared is not None and not self._shared.closed and self._shared.is_silent:
            return False
        return self._connection.connected and not self._connection.is_silent

    async def get_shared(self, *, timeout_s: float, idle_timeout_s: float | None) -> RpcClient:
        """Return the shared connection, opening it if necessary. Raises PeerUnavailable."""
        return self._get_usable() or await self._wait(
            self._redial_shared(),
            self._get_usable,
            timeout_s=timeout_s,
            idle_timeout_s=idle_timeout_s,
        )

    @contextlib.asynccontextmanager
    async def open_dedicated(
        self, *, timeout_s: float, idle_timeout_s: float | None
    ) -> AsyncIterator[RpcClient]:
        """Open a connection for one call, and close it afterwards.

        Raises:
            CallTimeout: Other transfers held every slot for `timeout_s`.
            PeerUnavailable: The peer is unreachable.
        """
        try:
            async with asyncio.timeout(timeout_s):
                await self._transfer_slots.acquire()
        except TimeoutError:
            count, address = self._limits.transfers_per_peer_max, self._connection.peer.address
            raise CallTimeout(f"{address}: {count} transfers are already in progress") from None
        with contextlib.ExitStack() as cleanup:
            cleanup.callback(self._transfer_slots.release)
            dial = self._start_dial(self._dial_transfer())
            cleanup.callback(dial.add_done_callback, _abort_result)
            cleanup.callback(dial.cancel)
            client = await self._wait(
                dial, lambda: None, timeout_s=timeout_s, idle_timeout_s=idle_timeout_s
            )
            self._transfers.add(client)
            try:
                yield client
            finally:
                self._transfers.remove(client)
                if client.is_silent:
                    self._connection.is_silent = True
                    self._redial_shared()  # its hello will show that the peer is back

    def abort(self) -> None:
        """Close all connections without waiting. Pending and later calls fail."""
        self._is_closed = True
        for task in self._dial_tasks:
            task.cancel()
        for client in self._clients:
            client.abort()

    async def close(self) -> None:
        """Close all connections like `abort`, and wait for their tasks to end."""
        self.abort()
        closing = [client.close() for client in self._clients]
        await asyncio.gather(*self._dial_tasks, *closing, return_exceptions=True)

    def _get_usable(self) -> RpcClient | None:
        client = self._shared
        return None if client is None or client.closed or client.is_silent else client

    def _redial_shared(self) -> asyncio.Task[_Outcome]:
        if self._shared_dial is None or self._shared_dial.done():
            self._shared_dial = self._start_dial(self._dial_shared())
        return self._shared_dial

    def _start_dial(self, dial: Coroutine[None, None, _Outcome]) -> asyncio.Task[_Outcome]:
        task = asyncio.create_task(dial)
        self._dial_tasks.add(task)
        task.add_done_callback(self._dial_tasks.discard)
        return task

    async def _dial_shared(self) -> _Outcome:
        client = await self._dial("rpc", on_silent=self._redial_shared)
        if isinstance(client, Exception):
            return client
        if (recovered := self._get_usable()) is not None:
            client.abort()
            return recovered
        if self._shared is not None:
            self._shared.retire()
        self._shared = client
        return client

    async def _dial_transfer(self) -> _Outcome:
        failure = self._last_failure
        async with self._transfer_dial_slots:
            if self._last_failure is not None and self._last_failure is not failure:
                return self._last_failure
            while True:
                outcome = await self._dial("transfer", on_silent=lambda: None)
                if isinstance(outcome, RpcClient):
                    return outcome
                has_active_transfer = any(
                    not (each.closed or each.is_silent) for each in self._transfers
                )
                if not (isinstance(outcome, TimeoutError) and has_active_transfer):
                    self._last_failure = outcome
                    return outcome

    async def _dial(self, purpose: Purpose, *, on_silent: Callable[[], object]) -> _Outcome:
        def count_round_trip() -> None:
            self._round_trips += 1

        if self._is_closed:
            return ConnectionAbortedError(_CLOSED)
        try:
            reader, writer = await self._outbound.dial(self._connection, purpose, count_round_trip)
        except (*DIAL_ERRORS, Malformed) as error:
            return error
        address = self._connection.peer.address
        client = RpcClient(
            reader, writer, address=address, limits=self._limits, on_silent=on_silent
        )
        self._clients = {client, *(other for other in self._clients if not other.closed)}
        return client

    async def _wait(
        self,
        dial: asyncio.Task[_Outcome],
        get_alternative: Callable[[], RpcClient | None],
        *,
        timeout_s: float,
        idle_timeout_s: float | None,
    ) -> RpcClient:
        """Wait for a dial. Like `RpcClient`, count intervals so that a local stall is ignored."""
        address = self._connection.peer.address
        interval_s = min(self._limits.call_ping_interval_s, timeout_s)
        waited_s = silent_s = 0.0
        progress = self._measure_progress()
        while not (await asyncio.wait([dial], timeout=interval_s))[0]:
            if (client := get_alternative()) is not None:
                return client
            waited_s += interval_s
            silent_s += interval_s
            if progress != self._measure_progress():
                progress, silent_s = self._measure_progress(), interval_s
            gives_up = idle_timeout_s is not None and silent_s >= idle_timeout_s
            if gives_up or silent_s >= self._limits.silent_after_s:
                self._connection.is_silent = True
            if gives_up or (waited_s >= timeout_s and self._connection.is_silent):
                raise PeerUnavailable(f"{address}: silent for {silent_s:g} s while connecting")
            if waited_s >= timeout_s:
                raise PeerUnavailable(f"{address}: no connection within {timeout_s:g} s")
        if self._is_closed:
            raise PeerUnavailable(f"{address}: {_CLOSED}")
        outcome = dial.result()
        if isinstance(outcome, Exception):
            raise PeerUnavailable(f"{address}: {explain_dial_error(outcome).reason}")
        return outcome

    def _measure_progress(self) -> tuple[int, ...]:
        """Return a value that changes whenever a handshake advances or the peer sends data."""
        return self._round_trips, *(client.received_bytes for client in self._clients)


def _abort_result(task: asyncio.Task[_Outcome]) -> None:
    if not task.cancelled() and isinstance(client := task.result(), RpcClient):
        client.abort()
