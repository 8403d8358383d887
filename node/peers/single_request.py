"""A single RPC over a connection of its own, to an address whose TLS key may be unknown.

A node with an outdated ledger may not know the server's key, although the server knows the
caller's. A caller that accepts any key must send nothing confidential, and must verify the
response.
"""

import asyncio
import ssl

from ledger.errors import Malformed
from node.errors import ConfigInvalid
from node.peers.dialer import Dialer, Resolver
from node.peers.frames import (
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
from node.peers.read_scheduler import ReadScheduler
from node.peers.rpc import PeerUnavailable, RpcClient, read_response
from node.peers.streams import start_tls
from node.peers.tls import create_tls_context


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
    tls_key: bytes | None = None,
) -> bytes:
    """Call a method at an address and return the whole response, at most FRAME_BYTES_MAX bytes.

    Args:
        timeout_s: Covers the whole call.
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
        async with asyncio.timeout(timeout_s):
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
                return await _call_and_close(client, method, body, timeout_s)
            finally:
                abort(writer)
    except ssl.SSLCertVerificationError:
        raise
    except (OSError, asyncio.IncompleteReadError, UnicodeError, ConfigInvalid, Malformed) as error:
        raise PeerUnavailable(f"{address}: {error}") from None


async def _call_and_close(client: RpcClient, method: str, body: bytes, timeout_s: float) -> bytes:
    try:
        return await read_response(client.call(method, body, timeout_s=timeout_s), FRAME_BYTES_MAX)
    finally:
        await client.close()
