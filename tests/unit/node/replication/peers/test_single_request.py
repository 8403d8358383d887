"""`PeerNetwork.call_address`: a one-shot call to an address whose key the caller does not know."""

import asyncio
from collections.abc import AsyncIterator
from hashlib import sha256

import pytest

from node.replication.peers import PeerUnavailable, RpcError
from node.replication.peers.single_request import PROGRESS_CHUNK_BYTES
from unit.node.replication.peers.loopback import allocate_ports, async_test, make_node, running


async def echo(sender: bytes, body: bytes) -> AsyncIterator[bytes]:
    yield sender
    yield body


HANDLERS = {"echo": echo}


@async_test
async def test_known_caller_gets_full_response_or_error_code() -> None:
    ports = allocate_ports("a", "b")
    client = make_node("a", ports, dials=[])
    server = make_node("b", ports, handlers=HANDLERS)
    address = f"127.0.0.1:{server.port}"
    async with running(client, server):
        response = await client.network.call_address(address, "echo", b"body", timeout_s=10)
        assert response == client.id + b"body"
        with pytest.raises(RpcError) as refused:
            await client.network.call_address(address, "what", b"", timeout_s=10)
        assert refused.value.code == "unknown-method"
        assert client.network.connected == frozenset()


@async_test
async def test_wrong_ledger_or_unreachable_address_is_unavailable() -> None:
    ports = allocate_ports("a", "c", "d")
    client = make_node("a", ports, dials=[])
    elsewhere = make_node("c", ports, ledger_id=sha256(b"other").digest(), handlers=HANDLERS)
    async with running(client, elsewhere):
        for port in (elsewhere.port, ports["d"]):
            with pytest.raises(PeerUnavailable):
                await client.network.call_address(f"127.0.0.1:{port}", "echo", b"", timeout_s=10)
        with pytest.raises(PeerUnavailable):
            await client.network.call_address("x" * 80 + ".example:1", "echo", b"", timeout_s=10)


@pytest.mark.slow
@pytest.mark.parametrize("chunk_bytes", [PROGRESS_CHUNK_BYTES, 1])
@async_test
async def test_timeout_is_extended_by_progress_but_not_by_a_trickle(chunk_bytes: int) -> None:
    async def stream(*_: bytes) -> AsyncIterator[bytes]:
        for _chunk in range(25):
            await asyncio.sleep(0.1)
            yield bytes(chunk_bytes)

    ports = allocate_ports("a", "b")
    client = make_node("a", ports, dials=[])
    server = make_node("b", ports, handlers={"stream": stream})
    async with running(client, server):
        call = client.network.call_address(f"127.0.0.1:{server.port}", "stream", b"", timeout_s=2)
        if chunk_bytes > 1:
            assert len(await call) == 25 * chunk_bytes
        else:
            with pytest.raises(PeerUnavailable):
                await call
