"""Opening and closing the TLS streams of peer connections."""

import asyncio
import socket
import ssl

from node.errors import ConfigInvalid
from node.replication.peers.frames import PeerLimits, abort, close
from node.replication.peers.read_scheduler import ReadScheduler

CONNECTION_ERRORS = (OSError, asyncio.IncompleteReadError)
"""Errors that mean that a connection is lost."""

DIAL_ERRORS = (*CONNECTION_ERRORS, UnicodeError, ConfigInvalid)
"""Errors of a dial. They include an invalid address, because a member may have enrolled one."""


async def start_tls(
    sock: socket.socket, context: ssl.SSLContext, read_scheduler: ReadScheduler, limits: PeerLimits
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Perform the TLS handshake on an outbound connection. Raises OSError if it fails."""
    reader = asyncio.StreamReader()
    protocol = asyncio.StreamReaderProtocol(reader)
    transport = await read_scheduler.open(
        sock,
        protocol,
        slot=None,
        tls=context,
        handshake_timeout_s=2 * limits.handshake_timeout_s,  # the caller's timeout fires first
        close_timeout_s=limits.close_timeout_s,
    )
    return reader, asyncio.StreamWriter(transport, protocol, reader, asyncio.get_running_loop())


async def close_gracefully(writer: asyncio.StreamWriter, limits: PeerLimits) -> None:
    """Close a connection, waiting up to `limits.close_timeout_s` for its buffer to flush."""
    close(writer)
    try:
        async with asyncio.timeout(limits.close_timeout_s):
            await writer.wait_closed()
    except CONNECTION_ERRORS:
        pass
    finally:
        abort(writer)
