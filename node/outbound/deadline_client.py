"""An HTTP client that enforces an overall deadline, however slowly the server sends.

The library's timeouts restart with every byte received, so an upstream that trickles its headers
could block the calling thread for days.

If a host has several addresses, each but the last gets at most half of the remaining time. The
address that last accepted a connection is tried first.
"""

import socket
import ssl
import threading
import time
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import Future, wait
from contextlib import suppress
from functools import partial
from typing import Any, TypeAlias

import httpcore2
import httpx2

from common.connection_faults import ConnectionFault, diagnose
from node.system.threads import DelayedCall, start_daemon_thread

CONNECT_TIMEOUT_S = 2.5
"""Seconds that an address has to accept a connection. One lost packet delays that by a second."""

CONNECTION_ERRORS = (httpx2.ConnectError, httpx2.ConnectTimeout, httpx2.ProxyError)
"""The errors after which the server has certainly not received the request."""

DNS_WAIT_S = 0.5
"""Seconds after which a host's previous addresses are used if DNS has not responded."""

KEEPALIVE_S = 5.0
"""Seconds that an idle connection is kept for the next request."""

SEND_ONCE = "concordat_send_once"
"""A request with this extension is never repeated. It gets a new connection, which is not stale."""

ProxySelector: TypeAlias = Callable[[httpx2.URL], httpx2.Proxy | None]
"""Returns the proxy for a URL, or None for a direct connection."""


class HostResolver:
    """A thread-safe resolver that tries the last good address first and a timed-out one last."""

    def __init__(self) -> None:
        self._last_good: dict[tuple[str, int], str] = {}
        self._timed_out: dict[tuple[str, int], str] = {}

    def resolve(self, host: str, port: int) -> list[str]:
        """Look up a host. Returns at least one address. Raises OSError, UnicodeError."""
        found = [entry for *_, entry in socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)]
        # A link-local IPv6 address needs its zone index (RFC 4007 §11).
        addresses = [
            f"{entry[0]}%{entry[3]}" if len(entry) == 4 and entry[3] else str(entry[0])
            for entry in found
        ]
        good = self._last_good.get((host, port))
        bad = self._timed_out.get((host, port))
        return sorted(dict.fromkeys(addresses), key=lambda each: (each == bad, each != good))

    def record_success(self, host: str, port: int, address: str) -> None:
        """Remember the address at which a host accepted a connection."""
        self._last_good[host, port] = address
        if self._timed_out.get((host, port)) == address:
            del self._timed_out[host, port]

    def record_timeout(self, host: str, port: int, address: str) -> None:
        """Remember an address whose connection timed out."""
        self._timed_out[host, port] = address


class _Deadline(threading.local):
    """The deadline of the calling thread's requests, by the monotonic clock."""

    until_s = 0.0

    def remaining_s(self) -> float:
        """Return the remaining seconds. Raises httpcore2.ReadTimeout if there are none."""
        remaining_s = self.until_s - time.monotonic()
        if remaining_s <= 0:
            raise httpcore2.ReadTimeout("timed out")
        return remaining_s


class _Stream(httpcore2.NetworkStream):
    """A connection whose reads, writes and handshake time out at the deadline.

    The library polls every idle socket twice per request, to find those that the server has closed.
    This class skips that, and polls only the socket on which a request is about to be sent.
    """

    def __init__(
        self, stream: httpcore2.NetworkStream, deadline: _Deadline, on_timeout: Callable[[], None]
    ) -> None:
        self._stream = stream
        self._deadline = deadline
        self._on_timeout = on_timeout
        self._was_reading = False

    def read(self, max_bytes: int, timeout: float | None = None) -> bytes:
        self._was_reading = True
        try:
            return self._stream.read(max_bytes, self._deadline.remaining_s())
        except httpcore2.ReadTimeout:
            self._on_timeout()
            raise

    def write(self, buffer: bytes, timeout: float | None = None) -> None:
        if self._was_reading and self._stream.get_extra_info("is_readable"):
            raise httpcore2.ConnectionNotAvailable  # the pool closes it and takes another
        self._was_reading = False
        self._stream.write(buffer, self._deadline.remaining_s())

    def close(self) -> None:
        self._stream.close()

    def start_tls(
        self,
        ssl_context: ssl.SSLContext,
        server_hostname: str | None = None,
        timeout: float | None = None,
    ) -> httpcore2.NetworkStream:
        try:
            secured = self._stream.start_tls(
                ssl_context, server_hostname, self._deadline.remaining_s()
            )
        except httpcore2.TimeoutException:
            self._on_timeout()
            raise
        return _Stream(secured, self._deadline, self._on_timeout)

    def get_extra_info(self, info: str) -> Any:
        return False if info == "is_readable" else self._stream.get_extra_info(info)


class _Backend(httpcore2.SyncBackend):
    def __init__(self, deadline: _Deadline) -> None:
        self._deadline = deadline
        self._resolver = HostResolver()
        self._lookups: dict[tuple[str, int], Future[list[str]]] = {}
        self._addresses: dict[tuple[str, int], list[str]] = {}

    def _resolve(self, host: str, port: int) -> list[str]:
        """Resolve in a thread that all callers share, because `getaddrinfo` has no timeout."""
        key = host, port

        def look_up() -> list[str]:
            self._addresses[key] = self._resolver.resolve(host, port)
            return self._addresses[key]

        lookup = self._lookups.get(key)
        if lookup is None or lookup.done():
            lookup = self._lookups[key] = start_daemon_thread(look_up)
        is_known = key in self._addresses
        wait([lookup], DNS_WAIT_S if is_known else max(DNS_WAIT_S, self._deadline.remaining_s()))
        if lookup.done() and diagnose(lookup.exception()) is not ConnectionFault.DNS_FAILURE:
            return lookup.result()
        if is_known:
            return self._addresses[key]
        raise socket.gaierror(socket.EAI_AGAIN, "DNS fails or does not respond")

    def connect_tcp(
        self,
        host: str,
        port: int,
        timeout: float | None = None,
        local_address: str | None = None,
        socket_options: Iterable[httpcore2.SOCKET_OPTION] | None = None,
    ) -> httpcore2.NetworkStream:
        def connect(address: str, remaining_s: float) -> httpcore2.NetworkStream:
            stream = super(_Backend, self).connect_tcp(
                address, port, min(remaining_s, CONNECT_TIMEOUT_S), local_address, socket_options
            )
            self._resolver.record_success(host, port, address)
            on_timeout = partial(self._resolver.record_timeout, host, port, address)
            return _Stream(stream, self._deadline, on_timeout)

        try:
            *others, last = self._resolve(host, port)
        except (OSError, UnicodeError) as error:
            raise httpcore2.ConnectError(str(error)) from error
        for address in others:
            with suppress(httpcore2.ConnectError, httpcore2.ConnectTimeout):
                return connect(address, self._deadline.remaining_s() / 2)
        return connect(last, self._deadline.remaining_s())


class _Pool(httpx2.HTTPTransport):
    def __init__(
        self,
        context: ssl.SSLContext,
        deadline: _Deadline,
        proxy: httpx2.Proxy | None,
        sends_once: bool,
    ) -> None:
        self._sends_once = sends_once
        via = None
        if proxy is not None:
            via = httpcore2.Proxy(str(proxy.url), proxy.raw_auth, ssl_context=proxy.ssl_context)
        self._pool = httpcore2.ConnectionPool(
            ssl_context=context,
            proxy=via,
            max_connections=None,
            max_keepalive_connections=0 if sends_once else None,
            keepalive_expiry=KEEPALIVE_S,
            network_backend=_Backend(deadline),
        )
        # The library closes expired connections only during a later request.
        self._cleanup = DelayedCall(self._close_expired, delay_s=2 * KEEPALIVE_S)

    def _close_expired(self) -> None:
        for connection in self._pool.connections:
            if connection.has_expired() and connection.is_idle():
                connection.close()
        if not all(connection.is_closed() for connection in self._pool.connections):
            self._cleanup.schedule()

    def close(self) -> None:
        self._cleanup.cancel()
        super().close()

    def handle_request(self, request: httpx2.Request) -> httpx2.Response:
        """Send a request, and retry once if the server closes the connection without a response.

        A server may close a keep-alive connection just as it is reused. An idempotent request may
        be retried (RFC 9112 §9.3.1).
        """
        if not self._sends_once:
            self._cleanup.schedule()
        try:
            return super().handle_request(request)
        except httpx2.RemoteProtocolError, httpx2.ReadError, httpx2.WriteError:
            if not self._sends_once:
                # A failure to reconnect must not hide that the first request may have arrived.
                with suppress(*CONNECTION_ERRORS):
                    return super().handle_request(request)
            raise


class _Transport(httpx2.BaseTransport):
    """Keeps one connection pool per proxy, and one for direct connections."""

    def __init__(
        self, context: ssl.SSLContext, deadline: _Deadline, select_proxy: ProxySelector
    ) -> None:
        self._create_pool = partial(_Pool, context, deadline)
        self._select_proxy = select_proxy
        self._pools: dict[tuple[httpx2.Proxy | None, bool], _Pool] = {}

    def handle_request(self, request: httpx2.Request) -> httpx2.Response:
        key = self._select_proxy(request.url), SEND_ONCE in request.extensions
        pool = self._pools.get(key)
        if pool is None:
            pool = self._pools.setdefault(key, self._create_pool(*key))
        return pool.handle_request(request)

    def close(self) -> None:
        for pool in list(self._pools.values()):
            pool.close()


class DeadlineClient(httpx2.Client):
    """A thread-safe client. Each thread calls `set_deadline` before a request."""

    def __init__(
        self, *, headers: Mapping[str, str], context: ssl.SSLContext, select_proxy: ProxySelector
    ) -> None:
        """Create a client that reads no settings from the environment."""
        self._deadline = _Deadline()
        self._pools = _Transport(context, self._deadline, select_proxy)
        super().__init__(headers=headers, transport=self._pools, trust_env=False)

    def send_directly(self, request: httpx2.Request) -> httpx2.Response:
        """Like `send` with `stream=True`, but without examining cookies or redirects."""
        if self.is_closed:
            raise httpx2.ConnectError("the client is closed")
        response = self._pools.handle_request(request)
        response.request = request
        return response

    def set_deadline(self, deadline_s: float) -> None:
        """Set the deadline of this thread's next requests, on the monotonic clock."""
        self._deadline.until_s = deadline_s
