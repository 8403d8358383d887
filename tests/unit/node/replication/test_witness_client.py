"""`witness_client`: a slow witness does not delay the others."""

import asyncio
from collections.abc import AsyncIterator
from types import SimpleNamespace
from typing import Any

import httpx2

from ledger.notes import Note
from node.replication.witness_client import WitnessClient


class StalledStream(httpx2.AsyncByteStream):
    """A response body that starts but never ends."""

    async def __aiter__(self) -> AsyncIterator[bytes]:
        yield b"1"
        await asyncio.Event().wait()


def test_stalled_witness_response_times_out() -> None:
    url = "http://witness"
    node: Any = SimpleNamespace(config=SimpleNamespace(witness=SimpleNamespace(timeout_ms=100)))
    certificate: Any = SimpleNamespace(tree_size=1)

    async def ask() -> tuple[object, ...]:
        transport = httpx2.MockTransport(lambda _: httpx2.Response(200, stream=StalledStream()))
        async with httpx2.AsyncClient(transport=transport) as http, asyncio.timeout(30):
            witnessed = WitnessClient(node, {url: ()})
            return await witnessed._request_cosignatures(
                http, url, Note(b"origin\n1\nroot\n", ()), certificate
            )

    assert asyncio.run(ask()) == ()
