"""The messages of the founding ceremony, and their transport.

A connection carries one line of JSON in each direction. Every request repeats all that the founder
has to say, so either side can restart. TLS does not authenticate the coordinator, whose key is not
known yet. It lets the founders test each other's peer ports once they have confirmed the genesis.
"""

import asyncio
import socket
import ssl
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Literal, TypeAlias

import msgspec

from ledger.errors import LedgerError
from ledger.genesis import GENESIS_BYTES_MAX, FounderSignature, NodeDescription
from node.errors import ConfigInvalid
from node.replication.peers.dialer import Dialer, Resolver, explain_dial_error
from node.replication.peers.tls import create_tls_context
from node.system.listener import ConnectionSlot, Listener

REQUEST_BYTES_MAX = 64 * 1024
"""A longer request closes the connection."""

RESPONSE_BYTES_MAX = 2 * GENESIS_BYTES_MAX
"""A longer response counts as a failed connection."""

CONNECTIONS_MAX = 128
"""Beyond this, a new connection evicts the oldest one of the address that has the most."""

CONNECTION_TIMEOUT_S = 10.0
"""Limit on a TLS handshake, and on a request with its response."""

Refusal: TypeAlias = Literal["unexpected-name", "different-keys"]


class Request(msgspec.Struct, frozen=True):
    """A founder's message to the coordinator.

    Attributes:
        enrolment: The content of its enrolment file.
        is_finished: It has saved the genesis with all signatures.
    """

    enrolment: bytes
    signature: FounderSignature | None = None
    is_finished: bool = False


class Response(msgspec.Struct, frozen=True):
    """The coordinator's response. It has no free text, because founders display it.

    Attributes:
        genesis: The content of the genesis file, with either no signature or all of them.
            None until all founders have enrolled.
    """

    genesis: bytes | None = None
    refusal: Refusal | None = None


Handler: TypeAlias = Callable[[Request, str], Response]
"""Takes a request and its source address. If it raises `LedgerError`, no response is sent."""


@asynccontextmanager
async def listen(
    port: socket.socket, tls_seed: bytes, handle: Handler | None, *, timeout_s: float
) -> AsyncIterator[None]:
    """Accept connections on a bound socket during the context, but for at most `timeout_s`.

    Without a handler, only the TLS handshake of `find_connection_error` succeeds.
    """
    context = create_tls_context(tls_seed, (), server=True)
    context.verify_mode = ssl.CERT_NONE
    listener = Listener(
        port,
        lambda slot: asyncio.StreamReaderProtocol(
            asyncio.StreamReader(REQUEST_BYTES_MAX), partial(_respond, handle, slot)
        ),
        connections_max=lambda: CONNECTIONS_MAX,
        tls=lambda: context,
        handshake_s=CONNECTION_TIMEOUT_S,
        close_s=CONNECTION_TIMEOUT_S,
    )
    listener.start()
    asyncio.get_running_loop().call_later(timeout_s, listener.close)
    try:
        yield
    finally:
        listener.close()
        await listener.wait_closed()


async def _respond(
    handle: Handler | None,
    slot: ConnectionSlot,
    reader: asyncio.StreamReader,
    writer: asyncio.StreamWriter,
) -> None:
    try:
        # asyncio would print a traceback for a handler that is cancelled when the command ends.
        with suppress(OSError, LedgerError, asyncio.CancelledError):
            async with asyncio.timeout(CONNECTION_TIMEOUT_S):
                if handle is not None:
                    response = handle(await _read(reader, Request), slot.source)
                    writer.write(msgspec.json.encode(response) + b"\n")
                await reader.read(1)  # the client closes the connection first
    finally:
        writer.transport.abort()
        slot.release()


async def send_request(address: str, tls_seed: bytes, request: Request) -> Response:
    """Send a request to the coordinator at `address`. Raises `OSError`."""
    context = create_tls_context(tls_seed, (), server=False)
    context.verify_mode = ssl.CERT_NONE
    async with _connect(address, context) as (reader, writer):
        writer.write(msgspec.json.encode(request) + b"\n")
        return await _read(reader, Response)


async def find_connection_error(node: NodeDescription, tls_seed: bytes) -> str | None:
    """Return why the holder of a node's TLS key is not reachable at its address, or None."""
    context = create_tls_context(tls_seed, (node.tls_key,), server=False)
    try:
        async with _connect(node.rpc_address, context):
            return None
    except OSError as error:
        return f"{explain_dial_error(error).reason} ({node.rpc_address})"


@asynccontextmanager
async def _connect(
    address: str, context: ssl.SSLContext
) -> AsyncIterator[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
    async with asyncio.timeout(CONNECTION_TIMEOUT_S):
        try:
            _, connection = await Dialer(address).connect(
                Resolver(), timeout_s=CONNECTION_TIMEOUT_S
            )
        except UnicodeError, ConfigInvalid:
            raise socket.gaierror(socket.EAI_NONAME, "the address is invalid") from None
        reader, writer = await asyncio.open_connection(
            sock=connection, ssl=context, server_hostname="", limit=RESPONSE_BYTES_MAX
        )
        try:
            yield reader, writer
        finally:
            writer.transport.abort()


async def _read[Message: (Request, Response)](
    reader: asyncio.StreamReader, message_type: type[Message]
) -> Message:
    try:
        return msgspec.json.decode(await reader.readline(), type=message_type)
    except ValueError, msgspec.MsgspecError, RecursionError:
        raise ConnectionError("the message is missing, too long or malformed") from None
