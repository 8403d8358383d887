"""`node.peers.coalescing_writer`: what leaves together, in its order."""

import asyncio

from node.peers.coalescing_writer import COALESCED_BYTES_MAX, CoalescingWriter


class Written:
    """A connection that notes each write."""

    def __init__(self) -> None:
        self.writes: list[bytes] = []
        self.closing = False

    def write(self, data: bytes) -> None:
        self.writes.append(data)

    def is_closing(self) -> bool:
        return self.closing


def test_what_one_iteration_writes_leaves_together() -> None:
    async def scene() -> None:
        connection = Written()
        gathered = CoalescingWriter(connection)
        gathered.add(b"one ")
        gathered.add(b"two")
        assert connection.writes == []
        await asyncio.sleep(0)
        gathered.add(b"three ")
        gathered.flush(b"at once")
        assert connection.writes == [b"one two", b"three at once"]

    asyncio.run(scene())


def test_more_than_may_wait_leaves_at_once() -> None:
    async def scene() -> None:
        connection = Written()
        gathered = CoalescingWriter(connection)
        gathered.add(b"head")
        gathered.add(bytes(COALESCED_BYTES_MAX))
        assert [len(data) for data in connection.writes] == [4 + COALESCED_BYTES_MAX]

    asyncio.run(scene())


def test_nothing_is_written_to_a_connection_that_has_ended() -> None:
    async def scene() -> None:
        connection = Written()
        gathered = CoalescingWriter(connection)
        gathered.add(b"late")
        connection.closing = True
        await asyncio.sleep(0)
        assert connection.writes == []

    asyncio.run(scene())
