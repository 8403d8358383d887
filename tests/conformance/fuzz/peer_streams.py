"""The fuzz target for bytes received from an authenticated peer.

`check` feeds one byte stream to everything that reads from a peer: the frame reader, the payload
decoders, and the RPC server and client. The only permitted failures are `Malformed` and end of
stream. Anything that parses must be canonically encoded, and no task may leak.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Iterator

from consensus import messages as raft
from ledger.codec import encode
from ledger.errors import Malformed
from node.replication.peers import frames
from node.replication.peers.frames import FrameType, encode_format_frame, encode_frame, read_frame
from node.replication.peers.rpc import PeerUnavailable, RpcClient, RpcError, RpcHandler, RpcServer
from node.replication.replica.messages import PEER_MESSAGE, CertificateAnnouncement, Forward

ZERO = bytes(32)

DECODERS = {
    FrameType.HELLO: frames.HELLO,
    FrameType.GOODBYE: frames.GOODBYE,
    FrameType.MESSAGE: PEER_MESSAGE,
    FrameType.REQUEST: frames.REQUEST,
    FrameType.CHUNK: frames.CHUNK,
    FrameType.END: frames.STREAM_END,
    FrameType.ERROR: frames.ERROR_RESPONSE,
    FrameType.CANCEL: frames.STREAM_END,
}


def check(data: bytes) -> None:
    """Feed the bytes to every reader. Any exception from this function is a bug."""
    asyncio.run(_check(data))


def framed(data: bytes) -> bytes:
    """Convert arbitrary bytes, read as type (1 byte), length (1 byte) and payload, to whole frames.

    The lengths are always correct, so a fuzzer that does not know the format gets past the first
    frame.
    """
    stream = b""
    while len(data) >= 2:
        size = data[1]
        payload = data[2 : 2 + size]
        stream += (len(payload) + 1).to_bytes(4, "big") + data[:1] + payload
        data = data[2 + size :]
    return stream


def unframed(stream: bytes) -> bytes:
    """Invert `framed`. Payloads must be shorter than 256 bytes."""
    short = b""
    while stream:
        size = int.from_bytes(stream[:4], "big")
        payload = stream[5 : 4 + size]
        short += stream[4:5] + bytes([len(payload)]) + payload
        stream = stream[4 + size :]
    return short


def samples() -> Iterator[bytes]:
    """Yield valid streams as the seed corpus."""
    entry = raft.LogEntry(1, 1, b"data", ZERO, bytes(64))
    yield encode_format_frame(FrameType.HELLO, frames.Hello(1, ZERO, ZERO, "rpc"))
    yield encode_frame(FrameType.PING) * 2
    yield encode_format_frame(FrameType.MESSAGE, raft.Append(1, 0, 0, (entry,), 0))
    yield encode_format_frame(FrameType.MESSAGE, Forward((b"record",)))
    yield encode_format_frame(FrameType.MESSAGE, CertificateAnnouncement(b"certificate"))
    request = encode_format_frame(FrameType.REQUEST, frames.Request(1, "echo", b"abc"))
    yield request + encode_format_frame(FrameType.CANCEL, frames.StreamEnd(1))
    yield request + encode_format_frame(FrameType.REQUEST, frames.Request(2, "refuse", b""))
    yield request + encode_format_frame(FrameType.REQUEST, frames.Request(3, "none", b""))
    chunk = encode_format_frame(FrameType.CHUNK, frames.Chunk(1, b"data"))
    yield encode_frame(FrameType.PING) + request + encode_frame(FrameType.PING)
    yield encode_frame(FrameType.PING) + chunk + encode_frame(FrameType.PING)
    yield chunk + encode_format_frame(FrameType.END, frames.StreamEnd(1))
    yield chunk + encode_format_frame(FrameType.ERROR, frames.ErrorResponse(1, "busy", "later"))
    yield chunk + encode_format_frame(FrameType.GOODBYE, frames.Goodbye("malformed", "no"))


async def _check(data: bytes) -> None:
    before = asyncio.all_tasks()
    await _read_frames(_stream(data))
    with contextlib.suppress(Malformed, asyncio.IncompleteReadError):
        server = RpcServer(ZERO, _stream(data), _NullWriter(), handlers=HANDLERS, in_flight_max=2)
        await server.serve()
    await _call(data)
    for _ in range(3):  # asyncio closes an abandoned async generator in a task of its own
        await asyncio.sleep(0)
    assert asyncio.all_tasks() == before, "a task was left behind"


async def _read_frames(reader: asyncio.StreamReader) -> None:
    while True:
        try:
            kind, payload = await read_frame(reader)
        except Malformed, asyncio.IncompleteReadError:
            return
        decoder = DECODERS.get(kind)
        if decoder is not None:
            with contextlib.suppress(Malformed):
                assert encode(decoder.decode(payload)) == payload, "a second spelling"


async def _call(data: bytes) -> None:
    client = RpcClient(_stream(data), _NullWriter())
    received = 0
    try:
        async for chunk in client.call("echo", b"", timeout_s=60):
            received += len(chunk)
    except RpcError, PeerUnavailable:
        pass
    finally:
        await client.close()
    assert received <= len(data)


async def _echo(_: bytes, body: bytes) -> AsyncIterator[bytes]:
    yield body
    yield body


async def _refuse(_: bytes, __: bytes) -> AsyncIterator[bytes]:
    raise RpcError("refused", "no")
    yield b""


HANDLERS: dict[str, RpcHandler] = {"echo": _echo, "refuse": _refuse}


def _stream(data: bytes) -> asyncio.StreamReader:
    reader = asyncio.StreamReader()
    reader.feed_data(data)
    reader.feed_eof()
    return reader


class _NullWriter(asyncio.StreamWriter):
    """A writer that discards everything without blocking."""

    def __init__(self) -> None:
        pass

    @property
    def transport(self) -> asyncio.WriteTransport:
        return _ClosedTransport()

    def write(self, data: object) -> None:
        return

    async def drain(self) -> None:
        await asyncio.sleep(0)

    def is_closing(self) -> bool:
        return False

    def get_extra_info(self, name: str, default: object = None) -> object:
        return default

    def close(self) -> None:
        return

    def __del__(self) -> None:
        return


class _ClosedTransport(asyncio.WriteTransport):
    def abort(self) -> None:
        return

    def is_closing(self) -> bool:
        return True
