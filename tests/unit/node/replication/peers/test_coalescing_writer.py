"""`coalescing_writer`: small writes are merged in order."""

import asyncio

from node.replication.peers.coalescing_writer import COALESCED_BYTES_MAX, CoalescingWriter


class RecordingTransport:
    """A transport that records each write."""

    def __init__(self) -> None:
        self.writes: list[bytes] = []
        self.closing = False

    def write(self, data: bytes) -> None:
        self.writes.append(data)

    def is_closing(self) -> bool:
        return self.closing


def test_writes_of_one_loop_iteration_are_coalesced() -> None:
    async def scenario() -> None:
        connection = RecordingTransport()
        writer = CoalescingWriter(connection)
        writer.add(b"one ")
        writer.add(b"two")
        assert connection.writes == []
        await asyncio.sleep(0)
        writer.add(b"three ")
        writer.flush(b"at once")
        assert connection.writes == [b"one two", b"three at once"]

    asyncio.run(scenario())


def test_buffer_is_flushed_immediately_above_limit() -> None:
    async def scenario() -> None:
        connection = RecordingTransport()
        writer = CoalescingWriter(connection)
        writer.add(b"head")
        writer.add(bytes(COALESCED_BYTES_MAX))
        assert [len(data) for data in connection.writes] == [4 + COALESCED_BYTES_MAX]

    asyncio.run(scenario())


def test_nothing_is_written_to_closing_connection() -> None:
    async def scenario() -> None:
        connection = RecordingTransport()
        writer = CoalescingWriter(connection)
        writer.add(b"late")
        connection.closing = True
        await asyncio.sleep(0)
        assert connection.writes == []

    asyncio.run(scenario())
