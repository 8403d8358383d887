"""`node.http.server`: an answer is one write, and whole before its connection ends."""

import asyncio
from typing import Any

import node_loop
import pytest
import uvicorn
from uvicorn.server import ServerState

from node.http.server import JoinedProtocol


class Connection(asyncio.Transport):
    """A transport that notes what is done with it."""

    def __init__(self) -> None:
        super().__init__()
        self.done: list[bytes | str] = []

    def write(self, data: Any) -> None:
        self.done.append(bytes(data))

    def close(self) -> None:
        self.done.append("closed")

    def abort(self) -> None:
        self.done.append("aborted")

    def is_closing(self) -> bool:
        return "closed" in self.done or "aborted" in self.done

    def pause_reading(self) -> None:
        """Nothing is read here."""

    def resume_reading(self) -> None:
        """Nor here."""


async def hello(scope: Any, receive: Any, send: Any) -> None:
    headers = [(b"content-length", b"5")]
    await send({"type": "http.response.start", "status": 200, "headers": headers})
    await send({"type": "http.response.body", "body": b"hello"})


@pytest.mark.parametrize(("wanted", "after"), [("keep-alive", []), ("close", ["closed"])])
def test_head_and_body_leave_in_one_write(wanted: str, after: list[str]) -> None:
    async def scene() -> list[bytes | str]:
        config = uvicorn.Config(hello, lifespan="off", log_config=None)
        connection = Connection()
        protocol = JoinedProtocol(config, ServerState(), {})
        protocol.connection_made(connection)
        protocol.data_received(f"GET / HTTP/1.1\r\nConnection: {wanted}\r\n\r\n".encode())
        for _ in range(5):
            await asyncio.sleep(0)
        return connection.done

    written, *rest = node_loop.run(scene())
    assert isinstance(written, bytes)
    assert written.startswith(b"HTTP/1.1 200 OK\r\n") and written.endswith(b"\r\n\r\nhello")
    assert rest == after


def test_a_whole_answer_leaves_before_its_handler_ends() -> None:
    connection, seen = Connection(), []

    async def app(scope: Any, receive: Any, send: Any) -> None:
        await hello(scope, receive, send)
        seen.append(len(connection.done))

    async def scene() -> None:
        config = uvicorn.Config(app, lifespan="off", log_config=None)
        protocol = JoinedProtocol(config, ServerState(), {})
        protocol.connection_made(connection)
        protocol.data_received(b"GET / HTTP/1.1\r\n\r\n")
        await asyncio.gather(*protocol.tasks)

    node_loop.run(scene())
    assert seen == [1]
