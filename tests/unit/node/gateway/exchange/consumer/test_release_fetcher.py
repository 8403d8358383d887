"""`release_fetcher`: a release that overflows the spool blocks no other."""

from collections.abc import AsyncGenerator
from pathlib import Path

import pytest
from support import event_loop

from ledger.codec import encode
from ledger.tree import leaf_hash
from node.gateway.exchange.consumer.release_fetcher import IncomingTransfer
from node.gateway.exchange.messages import ReleaseHeader
from node.gateway.exchange.spool import MEMORY_BYTES, Spool, SpoolFull

CHUNKS = (bytes(MEMORY_BYTES + 1), b"second", b"third")


def test_full_spool_closes_call_immediately(tmp_path: Path) -> None:
    """Otherwise the call would block its connection and every other exchange on it."""
    ended = []

    async def call() -> AsyncGenerator[bytes]:
        try:
            hashes = tuple(leaf_hash(chunk) for chunk in CHUNKS)
            yield encode(ReleaseHeader(bytes(32), b"", bytes(32), "text/csv", 16, hashes))
            for chunk in CHUNKS:
                yield chunk
        finally:
            ended.append(True)

    async def scenario() -> None:
        spool = Spool(tmp_path, bytes_max=1)
        result = spool.begin(owner=("app", "provider"))
        arriving, chunks = IncomingTransfer(result), call()
        with pytest.raises(SpoolFull):
            await arriving.receive(chunks, lambda: None)
        assert ended

    event_loop.run(scenario())
