"""A minimal single-connection HTTP/1.1 client that is fast enough not to skew results."""

import asyncio
import json
from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import Any

CHUNK_BYTES = 256 * 1024
"""Large bodies are written in chunks of this size, to avoid copying them whole."""


@dataclass(frozen=True, slots=True)
class Response:
    """An HTTP response. Header names are lowercase."""

    status: int
    headers: dict[str, str]
    body: bytes

    def json(self) -> Any:
        """Return the body as JSON."""
        return json.loads(self.body)


class Connection:
    """A keep-alive connection with an optional bearer token. Handles one request at a time."""

    def __init__(self, host: str, port: int, token: str | None) -> None:
        self._host = host
        self._port = port
        self._headers = f"Host: {host}:{port}\r\n"
        if token is not None:
            self._headers += f"Authorization: Bearer {token}\r\n"
        self._streams: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None

    async def request(
        self,
        method: str,
        path: str,
        body: bytes = b"",
        *,
        content_type: str = "application/json",
    ) -> Response:
        """Send a request and read the whole response, connecting first if necessary."""
        if self._streams is None:
            self._streams = await asyncio.open_connection(self._host, self._port)
        reader, writer = self._streams
        preamble = (
            f"{method} {path} HTTP/1.1\r\n{self._headers}"
            f"Content-Type: {content_type}\r\nContent-Length: {len(body)}\r\n\r\n"
        )
        writer.write(preamble.encode("ascii") + body[:CHUNK_BYTES])
        for start in range(CHUNK_BYTES, len(body), CHUNK_BYTES):
            await writer.drain()
            writer.write(body[start : start + CHUNK_BYTES])
        status_line, *lines = (
            (await reader.readuntil(b"\r\n\r\n")).decode("latin-1").rstrip().split("\r\n")
        )
        headers = {}
        for line in lines:
            name, _, value = line.partition(":")
            headers[name.lower()] = value.strip()
        content = await _read_body(reader, headers)
        if headers.get("connection") == "close":
            self.close()
        return Response(int(status_line.split(" ", 2)[1]), headers, content)

    async def _lines(self, path: str) -> AsyncIterator[bytes]:
        """Yield the lines of a streaming response whose chunks contain whole lines.

        The connection cannot be used for other requests meanwhile.
        """
        reader, writer = await asyncio.open_connection(self._host, self._port)
        self._streams = (reader, writer)
        writer.write(f"GET {path} HTTP/1.1\r\n{self._headers}\r\n".encode("ascii"))
        status = (await reader.readuntil(b"\r\n\r\n")).split(b" ", 2)[1]
        if status != b"200":
            raise RuntimeError(f"{path}: status {status.decode()}")
        while size := int(await reader.readline(), 16):
            content = await reader.readexactly(size)
            await reader.readexactly(2)
            for line in content.splitlines():
                yield line

    async def records(self, after_height: int, kind: str | None = None) -> AsyncIterator[Any]:
        """Yield certified records after `after_height` as they arrive. Occupies the connection."""
        kind_filter = "" if kind is None else f"&kind={kind}"
        async for line in self._lines(f"/v1/events?after_height={after_height}{kind_filter}"):
            if line.startswith(b"data: "):
                yield json.loads(line.removeprefix(b"data: "))

    def close(self) -> None:
        """Close the connection."""
        if self._streams is not None:
            self._streams[1].close()
            self._streams = None


async def _read_body(reader: asyncio.StreamReader, headers: dict[str, str]) -> bytes:
    if headers.get("transfer-encoding") != "chunked":
        return await reader.readexactly(int(headers.get("content-length", "0")))
    parts = []
    while size := int(await reader.readline(), 16):
        parts.append(await reader.readexactly(size))
        await reader.readexactly(2)
    await reader.readline()
    return b"".join(parts)
