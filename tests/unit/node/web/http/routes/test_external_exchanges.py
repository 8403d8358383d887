"""`external_exchanges`: splitting a request stream into entries."""

import asyncio
from collections.abc import AsyncIterator, Callable
from typing import Any

from node.web.http.routes import external_exchanges
from node.web.http.routes.external_exchanges import ENTRY_BYTES_MAX, MALFORMED_MAX

ENTRY = b"e" * 300


def split(splitter: Callable[[AsyncIterator[bytes]], Any], *chunks: bytes) -> list[tuple[Any, str]]:
    async def stream() -> AsyncIterator[bytes]:
        for chunk in chunks:
            yield chunk

    async def whole() -> list[tuple[Any, str]]:
        return [part async for part in splitter(stream())]

    return asyncio.run(whole())


def test_splitting_stops_after_too_many_malformed_entries() -> None:
    [(pieces, _), *_] = split(external_exchanges._split_lines, b"x\n" * 100_000)
    assert len(pieces) == MALFORMED_MAX + 1


def test_lines_are_reassembled_across_chunk_boundaries() -> None:
    long = b"l" * (ENTRY_BYTES_MAX + 1)
    parts = split(
        external_exchanges._split_lines,
        b"\n \r\n" + ENTRY,
        b"\n\n" + long,
        long,
        long + b"\n" + ENTRY,
    )
    assert [line for lines, _ in parts for line in lines] == [ENTRY, ENTRY]
    assert [bool(fault) for _, fault in parts][:3] == [False, True, False]
