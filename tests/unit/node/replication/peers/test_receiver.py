"""`receiver`: a flood of small messages does not starve the event loop."""

import asyncio
from typing import Any
from unittest.mock import Mock

import pytest

from ledger.errors import Malformed
from node.replication.peers.frames import FRAME_BATCH_MAX, FrameType, PeerLimits, encode_frame
from node.replication.peers.receiver import DirectReader, FrameReceiver


def make_receiver(received: list[bytes], **overrides: Any) -> FrameReceiver:
    defaults: dict[str, Any] = {
        "limits": PeerLimits(),
        "idle_timeout_s": 10,
        "clock": lambda: 0.0,
        "on_message": lambda _, payload: received.append(payload),
        "now_ms": lambda: 0,
        "paused_until_s": {},
    }
    return FrameReceiver(b"peer", Mock(spec=asyncio.StreamWriter), **defaults | overrides)


def test_flood_is_processed_in_batches_with_reading_paused() -> None:
    async def scenario() -> None:
        taken: list[bytes] = []
        transport = Mock(spec=asyncio.ReadTransport)
        transport.is_closing.return_value = False
        reader = DirectReader()
        reader.set_transport(transport)
        reader.set_receiver(make_receiver(taken))
        messages = [str(number).encode() for number in range(3 * FRAME_BATCH_MAX + 1)]
        data = b"".join(encode_frame(FrameType.MESSAGE, each) for each in messages)
        reader.feed_data(data[:-1])
        assert len(taken) == FRAME_BATCH_MAX
        transport.pause_reading.assert_called_once()
        for turn in (2, 3):
            await asyncio.sleep(0)
            assert len(taken) == turn * FRAME_BATCH_MAX
            transport.resume_reading.assert_not_called()
        await asyncio.sleep(0)
        transport.resume_reading.assert_called_once()
        reader.feed_data(data[-1:])
        assert taken == messages

    asyncio.run(scenario())


def test_malformed_frame_stops_reading() -> None:
    async def scenario() -> None:
        reader = DirectReader()
        reader.set_receiver(make_receiver([]))
        reader.feed_data(encode_frame(FrameType.HELLO, b""))
        with pytest.raises(Malformed, match="unexpected hello frame"):
            await reader.read(1)

    asyncio.run(scenario())


def test_slow_processing_pauses_all_connections_of_peer() -> None:
    now_s = [5.0]
    rests: dict[bytes, float] = {}

    def slowly(_: bytes, payload: bytes) -> None:
        now_s[0] += 0.03
        taken.append(payload)

    taken: list[bytes] = []
    one, other = (
        make_receiver([], clock=lambda: now_s[0], on_message=slowly, paused_until_s=rests)
        for _ in "12"
    )
    one.receive(encode_frame(FrameType.MESSAGE, b"a") + encode_frame(FrameType.MESSAGE, b"b"))
    assert one.process()
    assert taken == [b"a"]
    assert one.paused_until_s == other.paused_until_s == pytest.approx(5.06)
