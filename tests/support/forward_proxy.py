"""An HTTP forward proxy that tunnels every CONNECT request to one local port."""

import select
import socket
import socketserver
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import NamedTuple


class ForwardProxy(NamedTuple):
    """A running proxy, and the request line and headers of each request that it has received."""

    url: str
    requests: list[bytes]


@contextmanager
def forward_proxy(target_port: int) -> Iterator[ForwardProxy]:
    """Run a proxy on 127.0.0.1."""
    requests: list[bytes] = []

    class Handler(socketserver.StreamRequestHandler):
        def handle(self) -> None:
            requests.append(b"".join(iter(lambda: self.rfile.readline().rstrip(b"\r\n"), b"")))
            with suppress(OSError), socket.create_connection(("127.0.0.1", target_port)) as target:
                self.wfile.write(b"HTTP/1.1 200 OK\r\n\r\n")
                peers = {self.connection: target, target: self.connection}
                while readable := select.select(list(peers), [], [], 60)[0]:
                    if not (data := readable[0].recv(65_536)):
                        return
                    peers[readable[0]].sendall(data)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield ForwardProxy(f"http://127.0.0.1:{server.server_address[1]}", requests)
        finally:
            server.shutdown()
            thread.join()
