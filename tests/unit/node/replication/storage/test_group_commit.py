"""`group_commit`: concurrent changes share one write."""

import asyncio
import threading
from collections.abc import Mapping, Sequence

import pytest
from support import event_loop

from node.replication.storage.group_commit import GroupCommitWriter


class WriteRecorder:
    """Records writes in order. Each write blocks until `proceed` is set."""

    def __init__(self, *, failing: bool = False) -> None:
        self.done: list[tuple[dict[bytes, bytes], list[bytes]]] = []
        self.proceed = threading.Event()
        self.started = threading.Event()
        self._failing = failing

    def write(self, puts: Mapping[bytes, bytes], deletes: Sequence[bytes]) -> None:
        self.started.set()
        self.proceed.wait(10)
        if self._failing:
            raise OSError("the disk is full")
        self.done.append((dict(puts), list(deletes)))


def test_entries_are_grouped_while_write_is_in_progress() -> None:
    async def scenario() -> None:
        writes = WriteRecorder()
        writer = GroupCommitWriter(writes.write)
        first = writer.write({b"1": b""})
        await asyncio.to_thread(writes.started.wait, 10)
        others = [writer.write({b"2": b""}), writer.write({b"3": b""})]
        assert not first.done() and writes.done == []
        writes.proceed.set()
        await asyncio.gather(first, *others)
        assert writes.done == [({b"1": b""}, []), ({b"2": b"", b"3": b""}, [])]
        await writer.write({b"4": b""})
        assert writes.done[2:] == [({b"4": b""}, [])]

    asyncio.run(scenario())


def test_cancelled_waiter_does_not_drop_its_entry() -> None:
    async def scenario() -> None:
        writes = WriteRecorder()
        writer = GroupCommitWriter(writes.write)
        gone, stays = writer.write({b"1": b""}), writer.write({b"2": b""})
        gone.cancel()
        writes.proceed.set()
        await stays
        assert writes.done == [({b"1": b"", b"2": b""}, [])]

    asyncio.run(scenario())


def test_failed_write_fails_all_waiters_and_next_write_is_attempted() -> None:
    async def scenario() -> None:
        writes = WriteRecorder(failing=True)
        writes.proceed.set()
        writer = GroupCommitWriter(writes.write)
        for kept in (writer.write({b"1": b""}), writer.write({b"2": b""})):
            with pytest.raises(OSError, match="full"):
                await kept
        with pytest.raises(OSError, match="full"):
            await writer.write({b"3": b""})

    asyncio.run(scenario())


def test_deferred_changes_join_next_successful_write() -> None:
    async def scenario() -> None:
        writes = WriteRecorder(failing=True)
        writes.proceed.set()
        writer = GroupCommitWriter(writes.write)
        writer.write_later({b"1": None})
        with pytest.raises(OSError, match="full"):
            await writer.write({b"2": b""})
        writes._failing = False
        await writer.write({b"3": b""})
        writer.write_later({b"4": None})
        await writer.flush()
        assert writes.done == [({b"3": b""}, [b"1"]), ({}, [b"4"])]

    asyncio.run(scenario())


def test_later_deletion_overrides_pending_entry() -> None:
    async def scenario() -> None:
        writes = WriteRecorder()
        writer = GroupCommitWriter(writes.write)
        first = writer.write({b"1": b""})
        await asyncio.to_thread(writes.started.wait, 10)
        second = writer.write({b"2": b""})
        writer.write_later({b"2": None})
        writes.proceed.set()
        await asyncio.gather(first, second)
        assert writes.done == [({b"1": b""}, []), ({}, [b"2"])]

    asyncio.run(scenario())


def test_failure_is_not_logged_as_unhandled_if_every_waiter_was_cancelled() -> None:
    writes = WriteRecorder(failing=True)

    async def scenario() -> None:
        writer = GroupCommitWriter(writes.write)
        writer.write({b"1": b""}).cancel()
        writes.proceed.set()
        await writer.flush()

    event_loop.run(scenario())  # fails on an exception that was never retrieved
    assert writes.started.is_set()
