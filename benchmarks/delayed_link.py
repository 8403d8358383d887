"""A TCP proxy that delays traffic like a network, and counts its round trips."""

import socket
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from queue import SimpleQueue
from urllib.parse import urlsplit

_Packets = SimpleQueue[tuple[float, bytes]]


class DelayedLink:
    """Forwards connections to a server on 127.0.0.1. Close it afterwards.

    Attributes:
        url: The server's URL, with the port of this link.
        round_trip_s: The delay of both directions together.
        round_trips: How often a client has sent data after it had received some.
    """

    def __init__(self, url: str, *, round_trip_s: float) -> None:
        self._server_port = urlsplit(url).port or 0
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.url = url.replace(f":{self._server_port}", f":{self._listener.getsockname()[1]}")
        self.round_trip_s = round_trip_s
        self.round_trips = 0
        self._has_responded = False
        _start(self._accept)

    def close(self) -> None:
        """Accept no further connections."""
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def _accept(self) -> None:
        with suppress(OSError):  # the listener was closed
            while True:
                _start(self._forward, self._listener.accept()[0])

    def _forward(self, client: socket.socket) -> None:
        with client, socket.create_connection(("127.0.0.1", self._server_port)) as server:
            threads = []
            for sender, receiver in ((client, server), (server, client)):
                receiver.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                packets: _Packets = SimpleQueue()
                threads.append(_start(self._receive, sender, packets, sender is client))
                threads.append(_start(self._deliver, receiver, packets, sender is server))
            for thread in threads:
                thread.join()

    def _receive(self, sender: socket.socket, packets: _Packets, is_request: bool) -> None:
        with suppress(OSError):
            while content := sender.recv(65_536):
                if is_request and self._has_responded:
                    self._has_responded = False
                    self.round_trips += 1
                packets.put((time.monotonic() + self.round_trip_s / 2, content))
        packets.put((0, b""))

    def _deliver(self, receiver: socket.socket, packets: _Packets, is_response: bool) -> None:
        with suppress(OSError):
            for due_s, content in iter(packets.get, (0, b"")):
                time.sleep(max(0, due_s - time.monotonic()))
                if is_response:
                    self._has_responded = True
                receiver.sendall(content)
            receiver.shutdown(socket.SHUT_WR)


def _start(function: Callable[..., None], *arguments: object) -> threading.Thread:
    thread = threading.Thread(target=function, args=arguments, daemon=True)
    thread.start()
    return thread
