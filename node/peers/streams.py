"""Opening and closing the TLS streams of peer connections."""

import asyncio
import socket
import ssl

from node.errors import ConfigInvalid
from node.peers.frames import PeerLimits, abort, close
from node.peers.read_scheduler import ReadScheduler

CONNECTION_ERRORS = (OSError, asyncio.IncompleteReadError)
"""Errors that mean that a connection is lost."""

DIAL_ERRORS = (*CONNECTION_ERRORS, UnicodeError, ConfigInvalid)
"""Errors of a dial. They include an invalid address, because a member may have enrolled one."""


async def start_tls(
    sock: socket.socket, context: ssl.SSLContext, reading: ReadScheduler, limits: PeerLimits
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Begin TLS on a connection that this node has dialled. Raises OSError."""
    reader = asyncio.StreamReader()
    protocol = asyncio.StreamReaderProtocol(reader)
    transport = await reading.open(
        sock,
        protocol,
        place=None,
        tls=context,
        handshake_s=2 * limits.handshake_timeout_s,  # a dialler's own limit comes first
        close_s=limits.close_s,
    )
    return reader, asyncio.StreamWriter(transport, protocol, reader, asyncio.get_running_loop())


async def close_gently(writer: asyncio.StreamWriter, limits: PeerLimits) -> None:
    """End a connection, after waiting for a while until all written bytes have left."""
    close(writer)
    try:
        async with asyncio.timeout(limits.close_s):
            await writer.wait_closed()
    except (OSError, asyncio.IncompleteReadError):
        pass
    finally:
        abort(writer)
