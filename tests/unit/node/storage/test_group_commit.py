"""`node.storage.group_commit`: concurrent changes share one write."""

import asyncio
import threading
from collections.abc import Mapping, Sequence

import pytest

from node.storage.group_commit import GroupCommitWriter


class Writes:
    """What was written, in order; the first write waits until it may."""

    def __init__(self, *, failing: bool = False) -> None:
        self.done: list[tuple[dict[bytes, bytes], list[bytes]]] = []
        self.may = threading.Event()
        self.began = threading.Event()
        self._failing = failing

    def write(self, puts: Mapping[bytes, bytes], deletes: Sequence[bytes]) -> None:
        self.began.set()
        self.may.wait(10)
        if self._failing:
            raise OSError("the disk is full")
        self.done.append((dict(puts), list(deletes)))


def test_entries_gather_while_a_write_is_under_way() -> None:
    async def scene() -> None:
        writes = Writes()
        writer = GroupCommitWriter(writes.write)
        first = writer.write({b"1": b""})
        await asyncio.to_thread(writes.began.wait, 10)
        others = [writer.write({b"2": b""}), writer.write({b"3": b""})]
        assert not first.done() and writes.done == []
        writes.may.set()
        await asyncio.gather(first, *others)
        assert writes.done == [({b"1": b""}, []), ({b"2": b"", b"3": b""}, [])]
        await writer.write({b"4": b""})
        assert writes.done[2:] == [({b"4": b""}, [])]

    asyncio.run(scene())


def test_whoever_stops_waiting_takes_no_entry_with_it() -> None:
    async def scene() -> None:
        writes = Writes()
        writer = GroupCommitWriter(writes.write)
        gone, stays = writer.write({b"1": b""}), writer.write({b"2": b""})
        gone.cancel()
        writes.may.set()
        await stays
        assert writes.done == [({b"1": b"", b"2": b""}, [])]

    asyncio.run(scene())


def test_a_failed_write_fails_for_each_of_its_exchanges_and_the_next_goes_on() -> None:
    async def scene() -> None:
        writes = Writes(failing=True)
        writes.may.set()
        writer = GroupCommitWriter(writes.write)
        for kept in (writer.write({b"1": b""}), writer.write({b"2": b""})):
            with pytest.raises(OSError, match="full"):
                await kept
        with pytest.raises(OSError, match="full"):
            await writer.write({b"3": b""})

    asyncio.run(scene())


def test_what_nobody_waits_for_goes_with_the_next_write_that_succeeds() -> None:
    async def scene() -> None:
        writes = Writes(failing=True)
        writes.may.set()
        writer = GroupCommitWriter(writes.write)
        writer.write_later({b"1": None})
        with pytest.raises(OSError, match="full"):
            await writer.write({b"2": b""})
        writes._failing = False
        await writer.write({b"3": b""})
        writer.write_later({b"4": None})
        await writer.flush()
        assert writes.done == [({b"3": b""}, [b"1"]), ({}, [b"4"])]

    asyncio.run(scene())


def test_a_later_deletion_counts_although_the_entry_still_waits() -> None:
    async def scene() -> None:
        writes = Writes()
        writer = GroupCommitWriter(writes.write)
        first = writer.write({b"1": b""})
        await asyncio.to_thread(writes.began.wait, 10)
        second = writer.write({b"2": b""})
        writer.write_later({b"2": None})
        writes.may.set()
        await asyncio.gather(first, second)
        assert writes.done == [({b"1": b""}, []), ({}, [b"2"])]

    asyncio.run(scene())
