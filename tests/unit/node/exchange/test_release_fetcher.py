"""`node.exchange.release_fetcher`: a release that overflows the spool blocks no other."""

from collections.abc import AsyncGenerator
from math import inf
from pathlib import Path

import pytest
from support import event_loop

from ledger.codec import encode
from ledger.tree import leaf_hash
from node.exchange.release_fetcher import IncomingTransfer
from node.exchange.spool import ReleaseHeader, Spool, SpoolFull

CHUNKS = (b"first", b"second", b"third")


def test_an_answer_without_room_ends_its_call_at_once(tmp_path: Path) -> None:
    """Else the connection waits for it, and with it all other exchanges."""
    ended = []

    async def call() -> AsyncGenerator[bytes, None]:
        try:
            hashes = tuple(leaf_hash(chunk) for chunk in CHUNKS)
            yield encode(ReleaseHeader(bytes(32), b"", bytes(32), hashes, None))
            for chunk in CHUNKS:
                yield chunk
        finally:
            ended.append(True)

    async def scene() -> None:
        spool = Spool(tmp_path, bytes_max=1)
        result = spool.begin(owner=("app", "provider"))
        arriving, chunks = IncomingTransfer(result), call()
        arriving.deadline_s = inf
        with pytest.raises(SpoolFull):
            await arriving.receive(chunks)
        assert ended

    event_loop.run(scene())
