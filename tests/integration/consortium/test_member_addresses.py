"""A stopping node saves the members' current addresses for the node that may replace it."""

import asyncio
from pathlib import Path

from support import event_loop
from support.minimal_consortium import create_configs

from node.admin.server.wiring import run_node
from node.config import load_config
from node.replication.sync.block_fetcher import MEMBERS_FILE, BlockFetcher, load_known_addresses


def test_member_addresses_are_saved_on_shutdown(tmp_path: Path) -> None:
    async def scenario() -> None:
        health, housing = map(load_config, create_configs(tmp_path, "health", "housing"))
        async with run_node(health) as department:
            fetcher, has_saved = BlockFetcher(department.node), asyncio.Event()
            save = fetcher._save_members

            async def too_early() -> None:
                fetcher._save_members = save  # type: ignore[method-assign]
                has_saved.set()

            fetcher._save_members = too_early  # type: ignore[method-assign]
            members_file = health.path(health.node.spool) / MEMBERS_FILE
            while not members_file.exists():  # the node's own initial save
                await asyncio.sleep(0.01)
            members_file.unlink()
            task = asyncio.create_task(fetcher.run())
            await has_saved.wait()
            task.cancel()
            await asyncio.wait([task])
            assert task.cancelled()
            assert list(load_known_addresses(health).values()) == [housing.rpc.listen]

    event_loop.run(scenario())


def test_final_save_waits_for_save_in_progress(tmp_path: Path) -> None:
    async def scenario() -> None:
        health, _ = map(load_config, create_configs(tmp_path, "health", "housing"))
        async with run_node(health) as department:
            fetcher, is_writing, may_end = (
                BlockFetcher(department.node),
                asyncio.Event(),
                asyncio.Event(),
            )
            written = []

            async def save() -> None:
                if is_writing.is_set():
                    written.append("newer")
                    return
                is_writing.set()
                await may_end.wait()
                written.append("older")

            fetcher._save_members = save  # type: ignore[method-assign]
            task = asyncio.create_task(fetcher.run())
            await is_writing.wait()
            task.cancel()
            await asyncio.sleep(0)
            may_end.set()
            await asyncio.wait([task])
            assert written == ["older", "newer"]

    event_loop.run(scenario())
