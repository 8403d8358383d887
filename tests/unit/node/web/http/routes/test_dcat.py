"""`dcat`: the cached DCAT catalogue."""

import asyncio
import tracemalloc

from node.web.http.routes.dcat import BASE_PLACEHOLDER, iter_chunks


def test_concurrent_readers_share_one_copy_of_catalogue() -> None:
    data = b"".join(
        BASE_PLACEHOLDER + b"/v1/datasets/water/%05d " % number for number in range(100_000)
    )
    base = b"https://node.example"

    async def scenario() -> None:
        whole = [part async for part in iter_chunks(data, base)]
        assert b"".join(whole) == data.replace(BASE_PLACEHOLDER, base)
        readers = [iter_chunks(data, base) for _ in range(100)]
        tracemalloc.start()
        parts = [await anext(reader) for reader in readers]
        used, _ = tracemalloc.get_traced_memory()
        tracemalloc.stop()
        assert len(parts) == 100
        assert used < 2 * len(data)

    asyncio.run(scenario())
