"""A single RPC over a connection of its own, to an address whose TLS key may be unknown.

A node with an outdated ledger may not know the server's key, although the server knows the
caller's. A caller that accepts any key must send nothing confidential, and must verify the
response.
"""

import asyncio
import math
import ssl
from collections.abc import AsyncGenerator, Iterator
from contextlib import aclosing

from ledger.errors import Malformed
from node.errors import ConfigInvalid
from node.replication.peers.dialer import Dialer, Resolver
from node.replication.peers.frames import (
    FRAME_BYTES_MAX,
    HELLO,
    HELLO_BYTES_MAX,
    FrameType,
    Hello,
    PeerLimits,
    abort,
    encode_format_frame,
    read_frame,
)
from node.replication.peers.read_scheduler import ReadScheduler
from node.replication.peers.rpc import PeerUnavailable, RpcClient, read_response
from node.replication.peers.streams import start_tls
from node.replication.peers.tls import create_tls_context

PROGRESS_CHUNK_BYTES = 64 * 1024
"""Size of the chunks of a large response. One takes half a second at 1 Mbit/s."""


def split_response(response: bytes) -> Iterator[bytes]:
    """Split a response into chunks, so that a caller on a slow link sees it make progress."""
    for start in range(0, len(response), PROGRESS_CHUNK_BYTES):
        yield response[start : start + PROGRESS_CHUNK_BYTES]


async def call_address(
    address: str,
    method: str,
    body: bytes,
    *,
    tls_seed: bytes,
    hello: Hello,
    limits: PeerLimits,
    resolver: Resolver,
    timeout_s: float,
    bytes_per_s_min: float = math.inf,
    tls_key: bytes | None = None,
) -> bytes:
    """Call a method at an address and return the whole response, at most FRAME_BYTES_MAX bytes.

    Args:
        timeout_s: Covers the whole call, unless it is extended.
        bytes_per_s_min: Each chunk extends the deadline by the time that it takes at this rate, to
            at most `timeout_s` from now. So only a server that is slower, or stalls, times out.
        tls_key: The only server key to accept, or None to accept any.

    Raises:
        RpcError: The server returned an error.
        PeerUnavailable: The server is unreachable or rejected the connection.
        SSLCertVerificationError: The server's key is not `tls_key`.
    """
    context = create_tls_context(tls_seed, () if tls_key is None else (tls_key,), server=False)
    if tls_key is None:
        context.verify_mode = ssl.CERT_NONE
    try:
        async with asyncio.timeout(timeout_s) as deadline:
            _, sock = await Dialer(address).connect(resolver, timeout_s=timeout_s)
            reader, writer = await start_tls(sock, context, ReadScheduler(), limits)
            try:
                writer.write(encode_format_frame(FrameType.HELLO, hello))
                kind, payload = await read_frame(reader, bytes_max=HELLO_BYTES_MAX)
                if (
                    kind is not FrameType.HELLO
                    or HELLO.decode(payload).ledger_id != hello.ledger_id
                ):
                    raise PeerUnavailable(f"{address} rejected the handshake")
                client = RpcClient(reader, writer, address=address, limits=limits)
                try:
                    chunks = client.call(method, body, timeout_s=timeout_s)
                    chunks = _extend_on_progress(chunks, deadline, timeout_s, bytes_per_s_min)
                    return await read_response(chunks, FRAME_BYTES_MAX)
                finally:
                    await client.close()
            finally:
                abort(writer)
    except ssl.SSLCertVerificationError:
        raise
    except (OSError, asyncio.IncompleteReadError, UnicodeError, ConfigInvalid, Malformed) as error:
        raise PeerUnavailable(f"{address}: {error}") from None


async def _extend_on_progress(
    chunks: AsyncGenerator[bytes],
    deadline: asyncio.Timeout,
    timeout_s: float,
    bytes_per_s_min: float,
) -> AsyncGenerator[bytes]:
    clock = asyncio.get_running_loop().time
    async with aclosing(chunks):
        async for chunk in chunks:
            due_s = deadline.when()
            assert due_s is not None, "the call has a timeout"
            deadline.reschedule(min(due_s + len(chunk) / bytes_per_s_min, clock() + timeout_s))
            yield chunk
