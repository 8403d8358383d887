"""`node.shell.archiving`: each node of a holder has the archive, and one signs for all of them."""

import asyncio
import os
import shutil
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import node_loop
import pytest
from founding import found_here

from audit.verify import Unreadable
from cli.demo.cluster import Cluster
from contracts.archives import Archive, ArchiveHold, Holder, archives
from contracts.governance import Ballot, Propose
from contracts.membership import ArchiveItems
from ledger.archives import INDEX, parse_archive_index
from ledger.codec import Format
from ledger.genesis import Setting
from ledger.records import Record
from ledger.store_keys import items_compacted
from node.config import load_config
from node.errors import Unavailable
from node.http.service import Service
from node.peers import RpcError
from node.replica.ports import Accepted
from node.server import running
from node.shell import archiving
from node.shell.archiving import UNFINISHED, Archives, hold_archives
from node.shell.files import FREE_BYTES_MIN
from node.shell.identity import Author, Draft, load_identity
from node.shell.runtime import Node
from node.shell.store.leveldb import LevelStore
from node.shell.threads import in_thread
from node.shell.watching import Alarms

HOLDERS = ("health", "housing", "tourism")


class City:
    """The running node of the first of three departments, the only voter."""

    def __init__(self, cluster: Cluster, service: Service) -> None:
        self.cluster, self.service, self.node = cluster, service, service.node
        self._authors = {
            name: Author(
                ledger_id=self.node.ledger_id,
                department=name,
                identity=load_identity(cluster[name].folder / "keys"),
                clock=self.node.ledger_clock,
                store=self.node.store,
            )
            for name in HOLDERS
        }

    async def put(self, by: str, kind: str, body: Format) -> Record:
        record = self._authors[by].build(Draft(kind, body, "tester"))
        outcome = await self.node.submit(record.to_bytes(), wait="certified", timeout_s=30)
        assert isinstance(outcome, Accepted), outcome
        return record

    async def decide(self) -> int:
        """Decide to archive all items so far. Returns up to when."""
        until_ms = self.node.tip().time_ms
        action = ArchiveItems(until_ms, HOLDERS)
        proposed = await self.put("health", "consortium.propose", Propose(action, "room"))
        await self.put("housing", "consortium.ballot", Ballot(proposed.record_id, True))
        return until_ms

    def signed(self) -> tuple[Holder, ...]:
        """Return the signatures on the newest archive."""
        return next(archives(self.node.view())).signed

    async def hold(self, held: Archives) -> bool:
        return await hold_archives(self.node, self.service.author, held)


@asynccontextmanager
async def city(folder: Path) -> AsyncIterator[City]:
    cluster = Cluster(folder, {name: name.title() for name in HOLDERS})
    found_here(cluster, [Setting("items-kept-min-ms", 0)], voters=1)
    async with running(load_config(cluster["health"].folder / "node.toml")) as service:
        yield City(cluster, service)


def test_two_nodes_of_a_holder_both_have_the_archive_and_sign_once(tmp_path: Path) -> None:
    alarms = Alarms()

    async def run() -> None:
        nodes = [Archives(tmp_path / name, alarms) for name in ("first", "second")]
        async with city(tmp_path / "city") as made:
            await made.decide()
            assert await asyncio.gather(*map(made.hold, nodes)) == [True, True]
            [known] = archives(made.node.view())
            assert known.having == ("health",)
            assert await made.hold(Archives(tmp_path / "late", alarms))

    node_loop.run(run())
    written = {path.parts[-3] for path in tmp_path.glob("*/*/index")}
    assert written == {"first", "second", "late"}
    assert not alarms.texts


def test_other_nodes_can_ask_for_no_file_that_an_archive_lacks(tmp_path: Path) -> None:
    alarms = Alarms()

    async def run() -> None:
        held = Archives(tmp_path / "own", alarms)
        async with city(tmp_path / "city") as made:
            until_ms = await made.decide()
            assert await made.hold(held)
            question = f"{until_ms}/index".encode()
            data = b"".join([part async for part in held.serve(b"one", question)])
            assert parse_archive_index(data).until_ms == until_ms
            first = held.serve(b"one", question)
            await anext(first)
            with pytest.raises(RpcError, match="your last question is under way"):
                await anext(held.serve(b"one", question))
            assert await anext(held.serve(b"other", question))
            await first.aclose()
            assert await anext(held.serve(b"one", question))
            for name in ("99", "../index", "9" * 5_000):
                with pytest.raises(RpcError, match="not here"):
                    await anext(held.serve(b"", f"{until_ms}/{name}".encode()))

    node_loop.run(run())
    assert not alarms.texts


def test_a_holder_signs_no_archive_that_it_cannot_read(tmp_path: Path) -> None:
    alarms = Alarms()

    class Incomplete(Archives):
        def check(self, wanted: Archive) -> None:
            raise Unreadable(f"{wanted.until_ms}/0 is missing", "Copy the archive again.")

    async def run() -> None:
        async with city(tmp_path / "city") as made:
            await made.decide()
            assert not await made.hold(Incomplete(tmp_path / "own", alarms))
            assert not made.signed()

    node_loop.run(run())
    [alarm] = alarms.texts
    assert "Copy the archive again" in alarm


def test_ballots_can_decide_anew_while_a_node_writes_the_archive(tmp_path: Path) -> None:
    alarms = Alarms()

    async def run() -> None:
        loop = asyncio.get_running_loop()

        class Overtaken(Archives):
            def digest(self, node: Node, wanted: Archive) -> bytes:
                written = super().digest(node, wanted)
                asyncio.run_coroutine_threadsafe(made.decide(), loop).result(30)
                return written

        async with city(tmp_path / "city") as made:
            await made.decide()
            assert await made.hold(Overtaken(tmp_path / "own", alarms))
            assert not next(archives(made.node.view())).signed
            assert await made.hold(Archives(tmp_path / "own", alarms))
            assert next(archives(made.node.view())).having == ("health",)

    node_loop.run(run())
    assert not alarms.texts


def test_an_alarm_says_that_the_others_have_another_archive(tmp_path: Path) -> None:
    alarms = Alarms()

    async def run() -> None:
        async with city(tmp_path / "city") as made:
            until_ms = await made.decide()
            for name in HOLDERS:
                await made.put(name, "archive.hold", ArchiveHold(until_ms, bytes(32)))
            assert not await made.hold(Archives(tmp_path / "own", alarms))

    node_loop.run(run())
    [text] = alarms.of("archive-unfit")
    assert "differs" in text and "Replace its folder" in text


def test_an_alarm_says_who_signed_another_archive_until_enough_agree(tmp_path: Path) -> None:
    alarms = Alarms()

    async def run() -> None:
        async with city(tmp_path / "city") as made:
            until_ms = await made.decide()
            await made.put("housing", "archive.hold", ArchiveHold(until_ms, bytes(32)))
            held = Archives(tmp_path / "own", alarms)
            assert not await made.hold(held)
            [text] = alarms.of("archive-unfit")
            assert f"housing signed another archive {until_ms}" in text
            [right] = {each.digest for each in made.signed() if each.department == "health"}
            for name in HOLDERS[1:]:
                await made.put(name, "archive.hold", ArchiveHold(until_ms, right))
            assert await made.hold(held)

    node_loop.run(run())
    assert not alarms.texts


def test_a_holder_signs_anew_after_its_archive_was_replaced(tmp_path: Path) -> None:
    async def run() -> None:
        async with city(tmp_path / "city") as made:
            until_ms = await made.decide()
            await made.put("health", "archive.hold", ArchiveHold(until_ms, bytes(32)))
            await made.hold(Archives(tmp_path / "own", Alarms()))
            assert [each.digest for each in made.signed()] != [bytes(32)]

    node_loop.run(run())


def test_an_archive_is_in_its_place_for_good_before_it_is_signed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Else a power loss may take it away after the store has removed its items."""
    own, synced = tmp_path / "own", []
    sync = os.fsync

    def noting(handle: int) -> None:
        if [*own.glob(f"[0-9]*/{INDEX}")]:
            synced.append(os.fstat(handle).st_ino)
        sync(handle)

    async def run() -> None:
        async with city(tmp_path / "city") as made:
            await made.decide()
            [wanted] = archives(made.node.view())
            monkeypatch.setattr(os, "fsync", noting)
            await in_thread(Archives(own, Alarms()).digest, made.node, wanted)

    node_loop.run(run())
    assert own.stat().st_ino in synced


def test_a_replaced_archive_stays_until_the_new_one_is_whole(tmp_path: Path) -> None:
    alarms, own = Alarms(), tmp_path / "own"

    async def run() -> None:
        async with city(tmp_path / "city") as made:
            held, first_ms = Archives(own, alarms), await made.decide()
            assert await made.hold(held)
            second_ms = await made.decide()
            (own / UNFINISHED).touch()  # in the way
            assert not await made.hold(held)
            assert (own / str(first_ms) / INDEX).exists()
            (own / UNFINISHED).unlink()
            assert await made.hold(held)
            assert [path.name for path in own.iterdir()] == [str(second_ms)]

    node_loop.run(run())
    assert not alarms.texts


def test_an_archive_leaves_the_disk_room_for_the_node(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    alarms, own = Alarms(), tmp_path / "own"

    async def run() -> None:
        async with city(tmp_path / "city") as made:
            await made.decide()
            held = Archives(own, alarms)
            with monkeypatch.context() as patch:
                patch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=FREE_BYTES_MIN))
                assert not await made.hold(held)
            [text] = alarms.of("archive-unfit")
            assert "Make room" in text and not [*own.glob("*/*")]
            assert await made.hold(held)

    node_loop.run(run())
    assert not alarms.texts


def test_a_node_touches_no_archive_while_it_does_not_know_the_newest_decision(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def run() -> None:
        async with AsyncExitStack() as stack:
            async with city(tmp_path / "city") as made:
                await made.decide()
                config = load_config(made.cluster["housing"].folder / "node.toml")
                behind = await stack.enter_async_context(running(config))
                async for _ in behind.node.events.heights(0, certified=False):
                    if any(archives(behind.node.view())):
                        break
            monkeypatch.setattr(archiving, "TIMEOUT_S", 0.1)
            held = Archives(tmp_path / "own", Alarms())
            assert await hold_archives(behind.node, behind.author, held)
            assert not (tmp_path / "own").exists()

    node_loop.run(run())


@pytest.mark.slow
def test_a_start_compacts_only_what_has_left_since(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(archiving, "LOOK_S", 0.1)
    ranges, compact = [], LevelStore.compact

    def noted(store: LevelStore, start: bytes, stop: bytes) -> None:
        ranges.append((start, stop))
        compact(store, start, stop)

    monkeypatch.setattr(LevelStore, "compact", noted)

    async def another_block(made: City) -> None:
        action = ArchiveItems(made.node.tip().time_ms, HOLDERS)
        await made.put("health", "consortium.propose", Propose(action, "another block"))

    async def archive(made: City) -> None:
        """Let old items leave until the store's mark says that its files have shrunk."""
        before = items_compacted(made.node.store.get)
        await another_block(made)
        await another_block(made)
        until_ms = await made.decide()
        while not made.signed():
            await asyncio.sleep(0.05)
        for name in HOLDERS[1:]:
            await made.put(name, "archive.hold", ArchiveHold(until_ms, made.signed()[0].digest))
        while items_compacted(made.node.store.get) == before:
            await asyncio.sleep(1)
            await another_block(made)  # the marks are written with the next one

    async def run() -> None:
        async with asyncio.timeout(30):
            async with city(tmp_path / "city") as made:
                await archive(made)
            async with running(made.node.config) as service:
                await archive(City(made.cluster, service))

    node_loop.run(run())
    assert len(ranges) >= 2
    assert [start for start, _ in ranges[1:]] == [stop for _, stop in ranges[:-1]]


def test_a_node_that_holds_nothing_asks_the_leader_only_after_a_failure(tmp_path: Path) -> None:
    """Else the alarm could end before the node has heard that it holds an archive."""
    asked: list[float] = []

    async def read_barrier(*, timeout_s: float) -> None:
        asked.append(timeout_s)

    node: Any = SimpleNamespace(
        department="health",
        read_barrier=read_barrier,
        view=lambda: SimpleNamespace(get=lambda _: None),
    )
    alarms = Alarms()
    held = Archives(tmp_path, alarms)
    for failures in (0, 1):
        if failures:
            held.failed(Unavailable("no room"))
        assert asyncio.run(hold_archives(node, cast("Any", None), held))
        assert (len(asked), len(alarms.texts)) == (failures, failures)
