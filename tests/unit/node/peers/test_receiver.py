"""`node.peers.receiver`: many small messages of one peer leave the loop to others."""

import asyncio
from typing import Any
from unittest.mock import Mock

import pytest

from ledger.errors import Malformed
from node.peers.frames import FRAME_BATCH_MAX, FrameType, PeerLimits, encode_frame
from node.peers.receiver import DirectReader, FrameReceiver


def heard_by(taken: list[bytes], **others: Any) -> FrameReceiver:
    given: dict[str, Any] = {
        "limits": PeerLimits(),
        "idle_timeout_s": 10,
        "clock": lambda: 0.0,
        "on_message": lambda _, payload: taken.append(payload),
        "now_ms": lambda: 0,
        "paused_until_s": {},
    }
    return FrameReceiver(b"peer", Mock(spec=asyncio.StreamWriter), **given | others)


def test_a_flood_is_heard_in_parts_and_nothing_is_read_meanwhile() -> None:
    async def scene() -> None:
        taken: list[bytes] = []
        transport = Mock(spec=asyncio.ReadTransport)
        transport.is_closing.return_value = False
        reader = DirectReader()
        reader.set_transport(transport)
        reader.set_receiver(heard_by(taken))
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

    asyncio.run(scene())


def test_what_is_malformed_ends_the_reading() -> None:
    async def scene() -> None:
        reader = DirectReader()
        reader.set_receiver(heard_by([]))
        reader.feed_data(encode_frame(FrameType.HELLO, b""))
        with pytest.raises(Malformed, match="unexpected hello frame"):
            await reader.read(1)

    asyncio.run(scene())


def test_a_peer_that_takes_long_to_hear_rests_on_all_its_connections() -> None:
    now_s = [5.0]
    rests: dict[bytes, float] = {}

    def slowly(_: bytes, payload: bytes) -> None:
        now_s[0] += 0.03
        taken.append(payload)

    taken: list[bytes] = []
    one, other = (
        heard_by([], clock=lambda: now_s[0], on_message=slowly, paused_until_s=rests) for _ in "12"
    )
    one.receive(encode_frame(FrameType.MESSAGE, b"a") + encode_frame(FrameType.MESSAGE, b"b"))
    assert one.process()
    assert taken == [b"a"]
    assert one.paused_until_s == other.paused_until_s == pytest.approx(5.06)
