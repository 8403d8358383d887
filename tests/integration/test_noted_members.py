"""A node that stops leaves the newest addresses of the members to its successor."""

import asyncio
from pathlib import Path

from support import event_loop

from integration.test_retries import found
from node.config import load_config
from node.server.wiring import run_node
from node.tasks.block_sync import MEMBERS_FILE, BlockFetcher, addresses_outside


def test_a_node_notes_the_members_once_more_when_it_stops(tmp_path: Path) -> None:
    async def scene() -> None:
        health, housing = map(load_config, found(tmp_path, "health", "housing"))
        async with run_node(health) as department:
            fetching, has_noted = BlockFetcher(department.node), asyncio.Event()
            note = fetching._note_members

            async def too_early() -> None:
                fetching._note_members = note  # type: ignore[method-assign]
                has_noted.set()

            fetching._note_members = too_early  # type: ignore[method-assign]
            noted = health.path(health.node.spool) / MEMBERS_FILE
            while not noted.exists():  # the node's own first note
                await asyncio.sleep(0.01)
            noted.unlink()
            watching = asyncio.create_task(fetching.run())
            await has_noted.wait()
            watching.cancel()
            await asyncio.wait([watching])
            assert watching.cancelled()
            assert list(addresses_outside(health).values()) == [housing.rpc.listen]

    event_loop.run(scene())


def test_the_last_note_waits_for_one_that_is_being_written(tmp_path: Path) -> None:
    async def scene() -> None:
        health, _ = map(load_config, found(tmp_path, "health", "housing"))
        async with run_node(health) as department:
            fetching, is_writing, may_end = (
                BlockFetcher(department.node),
                asyncio.Event(),
                asyncio.Event(),
            )
            written = []

            async def note() -> None:
                if is_writing.is_set():
                    written.append("newer")
                    return
                is_writing.set()
                await may_end.wait()
                written.append("older")

            fetching._note_members = note  # type: ignore[method-assign]
            watching = asyncio.create_task(fetching.run())
            await is_writing.wait()
            watching.cancel()
            await asyncio.sleep(0)
            may_end.set()
            await asyncio.wait([watching])
            assert written == ["older", "newer"]

    event_loop.run(scene())
