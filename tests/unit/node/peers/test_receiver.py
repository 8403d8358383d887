"""`node.peers.receiver`: many small messages of one peer leave the loop to others."""

import asyncio
from typing import Any
from unittest.mock import Mock

import pytest

from ledger.errors import Malformed
from node.peers.frames import FRAMES_AT_ONCE, FrameType, PeerLimits, frame
from node.peers.receiver import DirectReader, FrameReceiver


def heard_by(taken: list[bytes], **others: Any) -> FrameReceiver:
    given: dict[str, Any] = {
        "limits": PeerLimits(),
        "silence_s": 10,
        "clock": lambda: 0.0,
        "take": lambda _, payload: taken.append(payload),
        "now_ms": lambda: 0,
        "rests": {},
    }
    return FrameReceiver(b"peer", Mock(spec=asyncio.StreamWriter), **given | others)


def test_a_flood_is_heard_in_parts_and_nothing_is_read_meanwhile() -> None:
    async def scene() -> None:
        taken: list[bytes] = []
        transport = Mock(spec=asyncio.ReadTransport)
        transport.is_closing.return_value = False
        reader = DirectReader()
        reader.set_transport(transport)
        reader.hand_to(heard_by(taken))
        messages = [str(number).encode() for number in range(3 * FRAMES_AT_ONCE + 1)]
        data = b"".join(frame(FrameType.MESSAGE, each) for each in messages)
        reader.feed_data(data[:-1])
        assert len(taken) == FRAMES_AT_ONCE
        transport.pause_reading.assert_called_once()
        for turn in (2, 3):
            await asyncio.sleep(0)
            assert len(taken) == turn * FRAMES_AT_ONCE
            transport.resume_reading.assert_not_called()
        await asyncio.sleep(0)
        transport.resume_reading.assert_called_once()
        reader.feed_data(data[-1:])
        assert taken == messages

    asyncio.run(scene())


def test_what_is_malformed_ends_the_reading() -> None:
    async def scene() -> None:
        reader = DirectReader()
        reader.hand_to(heard_by([]))
        reader.feed_data(frame(FrameType.HELLO, b""))
        with pytest.raises(Malformed, match="hello has no place here"):
            await reader.read(1)

    asyncio.run(scene())


def test_a_peer_that_takes_long_to_hear_rests_on_all_its_connections() -> None:
    now_s = [5.0]
    rests: dict[bytes, float] = {}

    def slowly(_: bytes, payload: bytes) -> None:
        now_s[0] += 0.03
        taken.append(payload)

    taken: list[bytes] = []
    one, other = (heard_by([], clock=lambda: now_s[0], take=slowly, rests=rests) for _ in "12")
    one.receive(frame(FrameType.MESSAGE, b"a") + frame(FrameType.MESSAGE, b"b"))
    assert one.hear()
    assert taken == [b"a"]
    assert one.rests_until_s == other.rests_until_s == pytest.approx(5.06)
