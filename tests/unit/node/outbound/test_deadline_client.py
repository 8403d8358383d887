"""`deadline_client`: pooled connections that the server has given up."""

import socket
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import httpx2
import pytest

from node.outbound.http import Outgoing

OK = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n"
TIMEOUT = b"HTTP/1.1 408 Request Timeout\r\nContent-Length: 0\r\n\r\n"


class Server:
    """A server that the test operates by hand, with a client that has three idle connections."""

    def __init__(self, stack: ExitStack) -> None:
        self._stack = stack
        self.listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        self.listener.settimeout(10)
        self._url = f"http://127.0.0.1:{self.listener.getsockname()[1]}/"
        self._client = stack.enter_context(Outgoing().create_client(headers={}))
        self.threads = stack.enter_context(ThreadPoolExecutor(3))
        requests = [self.threads.submit(self.fetch_status) for _ in range(3)]
        self.idle = [self.accept_request() for _ in requests]
        for connection in self.idle:
            connection.sendall(OK)
        assert [each.result() for each in requests] == [200] * 3

    def fetch_status(self) -> int:
        self._client.set_deadline(time.monotonic() + 10)
        return self._client.get(self._url).status_code

    def accept_request(self) -> socket.socket:
        connection = self._stack.enter_context(self.listener.accept()[0])
        assert connection.recv(4096).startswith(b"GET")
        return connection


@pytest.fixture
def server() -> Iterator[Server]:
    with ExitStack() as stack:
        yield Server(stack)


@pytest.mark.parametrize("last_bytes", [b"", TIMEOUT])
def test_request_skips_all_stale_connections(server: Server, last_bytes: bytes) -> None:
    for connection in server.idle:
        connection.sendall(last_bytes)
        connection.close()
    request = server.threads.submit(server.fetch_status)
    server.accept_request().sendall(OK)
    assert request.result() == 200


def test_request_to_a_stopped_server_is_known_not_to_have_arrived(server: Server) -> None:
    for each in (server.listener, *server.idle):
        each.close()
    with pytest.raises(httpx2.ConnectError):
        server.fetch_status()
