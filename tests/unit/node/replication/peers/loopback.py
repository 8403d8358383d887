"""Harness for `node.replication.peers` tests: loopback networks and raw TLS clients and servers."""

import asyncio
import functools
import ssl
import tempfile
from collections.abc import AsyncIterator, Callable, Coroutine, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from datetime import UTC, datetime
from hashlib import sha256
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePrivateKey
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from nacl.signing import SigningKey
from support import event_loop
from support.factories import signer
from support.ports import free_ports
from support.stream_server import stream_server

from node.replication.peers import Peer, PeerLimits, PeerNetwork
from node.replication.peers.frames import (
    PROTOCOL_VERSION,
    FrameType,
    Hello,
    encode_format_frame,
    read_frame,
)
from node.replication.peers.rpc import RpcHandler
from node.replication.peers.tls import create_certificate, create_tls_context

LEDGER_ID = sha256(b"ledger").digest()

FAST_RECONNECT = PeerLimits(reconnect_backoff_s=(0.01, 0.05))
"""Production limits, except for a short reconnect backoff."""


def async_test(test: Callable[..., Coroutine[Any, Any, None]]) -> Callable[..., None]:
    """Decorate an async test so that it runs on the production event loop."""

    @functools.wraps(test)
    def run(**arguments: Any) -> None:
        event_loop.run(test(**arguments))

    return run


def tls_seed(name: str) -> bytes:
    return sha256(b"tls seed " + name.encode()).digest()


def tls_key(name: str) -> bytes:
    return bytes(SigningKey(tls_seed(name)).verify_key)


def node_id(name: str) -> bytes:
    return signer(name).public_key


def forge_certificate(subject: str, key: str | EllipticCurvePrivateKey, *, issued_by: str) -> bytes:
    """Forge a certificate and return it with its private key, as PEM.

    Args:
        subject: Node whose subject and issuer names the certificate carries.
        key: The certified key, or the name of the node whose TLS key it is.
        issued_by: Node whose TLS key signs the certificate.
    """
    if isinstance(key, str):
        private_key: Any = Ed25519PrivateKey.from_private_bytes(tls_seed(key))
    else:
        private_key = key
    template = x509.load_pem_x509_certificate(create_certificate(tls_seed(subject))[0])
    certificate = (
        x509.CertificateBuilder()
        .subject_name(template.subject)
        .issuer_name(template.issuer)
        .public_key(private_key.public_key())
        .serial_number(5)
        .not_valid_before(datetime(2020, 1, 1, tzinfo=UTC))
        .not_valid_after(datetime(9000, 1, 1, tzinfo=UTC))
        .sign(Ed25519PrivateKey.from_private_bytes(tls_seed(issued_by)), None)
    )
    return certificate.public_bytes(Encoding.PEM) + private_key.private_bytes(
        Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()
    )


def with_certificate(context: ssl.SSLContext, pem: bytes) -> ssl.SSLContext:
    """Replace the context's certificate and key with those in `pem`, and return the context."""
    with tempfile.NamedTemporaryFile() as file:
        file.write(pem)
        file.flush()
        context.load_cert_chain(file.name)
    return context


class EventRecorder:
    """Records the callbacks of a `PeerNetwork`, so that tests can wait for and inspect them."""

    def __init__(self) -> None:
        self.messages: list[tuple[bytes, bytes]] = []
        self.connected: list[bytes] = []
        self.problems: list[tuple[str, str]] = []
        self._changed = asyncio.Event()

    def on_message(self, sender: bytes, payload: bytes) -> None:
        self.messages.append((sender, payload))
        self._changed.set()

    def on_connected(self, peer: bytes) -> None:
        self.connected.append(peer)
        self._changed.set()

    def on_problem(self, code: str, detail: str, _: bytes) -> None:
        self.problems.append((code, detail))
        self._changed.set()

    @property
    def problem_codes(self) -> set[str]:
        return {code for code, _ in self.problems}

    async def until(self, condition: Callable[[], bool]) -> None:
        """Wait up to 20 seconds for `condition`, checking it again after each callback."""
        async with asyncio.timeout(20):
            while not condition():
                self._changed.clear()
                await self._changed.wait()


@dataclass
class Node:
    """A `PeerNetwork` and its recorded events."""

    name: str
    port: int
    network: PeerNetwork
    events: EventRecorder = field(default_factory=EventRecorder)

    @property
    def id(self) -> bytes:
        return node_id(self.name)


def make_node(
    name: str,
    ports: Mapping[str, int],
    *,
    seed: bytes | None = None,
    ledger_id: bytes = LEDGER_ID,
    own_id: bytes | None = None,
    handlers: Mapping[str, RpcHandler] | None = None,
    limits: PeerLimits = FAST_RECONNECT,
    dials: Sequence[str] | None = None,
    extra_peers: Sequence[Peer] = (),
) -> Node:
    """Create a node whose peers are all other names in `ports`, or only those in `dials`."""
    events = EventRecorder()
    others = [other for other in ports if other != name] if dials is None else dials
    network = PeerNetwork(
        ledger_id=ledger_id,
        node_id=own_id or node_id(name),
        tls_seed=seed or tls_seed(name),
        listen=f"127.0.0.1:{ports[name]}",
        peers=[Peer(node_id(o), tls_key(o), f"127.0.0.1:{ports[o]}") for o in others]
        + [*extra_peers],
        on_message=events.on_message,
        on_connected=events.on_connected,
        on_problem=events.on_problem,
        handlers=handlers or {},
        limits=limits,
    )
    return Node(name, ports[name], network, events)


@asynccontextmanager
async def running(*nodes: Node) -> AsyncIterator[None]:
    """Start the nodes, and stop them on exit."""
    try:
        for node in nodes:
            await node.network.start()
        yield
    finally:
        for node in nodes:
            await node.network.stop()


async def wait_connected(*nodes: Node) -> None:
    """Wait until every node is connected to every other."""
    for node in nodes:
        expected = {other.id for other in nodes if other is not node}
        await node.events.until(lambda n=node, w=expected: w <= n.network.connected)


def hello(
    name: str,
    purpose: str = "messages",
    *,
    version: int = PROTOCOL_VERSION,
    ledger: bytes = LEDGER_ID,
) -> bytes:
    """Encode the HELLO frame with which a member opens a connection."""
    return encode_format_frame(FrameType.HELLO, Hello(version, ledger, node_id(name), purpose))


@asynccontextmanager
async def raw_client(
    name: str, target: Node, *, seed: bytes | None = None
) -> AsyncIterator[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
    """Open a TLS connection with a member's key. The test writes all protocol bytes itself."""
    context = create_tls_context(seed or tls_seed(name), [tls_key(target.name)], server=False)
    reader, writer = await asyncio.open_connection("127.0.0.1", target.port, ssl=context)
    try:
        yield reader, writer
    finally:
        writer.transport.abort()
        await asyncio.sleep(0)


@asynccontextmanager
async def raw_server(
    name: str,
    port: int,
    members: Sequence[str],
    handler: Callable[[asyncio.StreamReader, asyncio.StreamWriter], AsyncIterator[None]],
    *,
    context: ssl.SSLContext | None = None,
) -> AsyncIterator[None]:
    """Listen with a member's key, and run `handler` on each connection until exit."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            async for _ in handler(reader, writer):
                pass
        finally:
            writer.transport.abort()

    trusted = [tls_key(member) for member in members]
    context = context or create_tls_context(tls_seed(name), trusted, server=True)
    async with stream_server(serve, port, tls=context):
        yield


async def read_until_closed(reader: asyncio.StreamReader) -> list[tuple[FrameType, bytes]]:
    """Return all frames received until the other side closes the connection."""
    frames = []
    async with asyncio.timeout(20):
        while True:
            try:
                frames.append(await read_frame(reader))
            except OSError, asyncio.IncompleteReadError:
                return frames


def allocate_ports(*names: str) -> dict[str, int]:
    return dict(zip(names, free_ports(len(names)), strict=True))


def make_nodes(*names: str, limits: PeerLimits = FAST_RECONNECT) -> list[Node]:
    ports = allocate_ports(*names)
    return [make_node(name, ports, limits=limits) for name in names]


async def stall_after_hello(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> AsyncIterator[None]:
    """Send node "b"'s HELLO, then stop reading and writing."""
    await read_frame(reader)
    writer.write(hello("b"))
    await writer.drain()
    await asyncio.Event().wait()
    yield
