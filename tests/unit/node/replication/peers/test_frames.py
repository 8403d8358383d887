"""`frames`: frame encoding, size limits and malformed input."""

import asyncio
import tracemalloc
from contextlib import suppress
from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledger.codec import Decoder, Format, encode
from ledger.errors import Malformed
from node.replication.peers import frames
from node.replication.peers.frames import (
    FRAME_BATCH_MAX,
    FRAME_BYTES_MAX,
    HELLO_BYTES_MAX,
    FrameBuffer,
    FrameType,
    Hello,
    encode_format_frame,
    encode_frame,
    iter_frames,
    read_frame,
)

ZERO = bytes(32)

DECODERS = [
    frames.HELLO,
    frames.GOODBYE,
    frames.REQUEST,
    frames.CHUNK,
    frames.STREAM_END,
    frames.ERROR_RESPONSE,
]

PAYLOADS: list[tuple[Decoder, Format]] = [
    (frames.HELLO, Hello(1, ZERO, ZERO, "messages", "[::1]:7400")),
    (frames.HELLO, Hello(1, ZERO, ZERO, "rpc")),
    (frames.GOODBYE, frames.Goodbye("wrong-ledger", "another one")),
    (frames.REQUEST, frames.Request(7, "exchange", b"body")),
    (frames.CHUNK, frames.Chunk(7, bytes(100_000))),
    (frames.STREAM_END, frames.StreamEnd(7)),
    (frames.ERROR_RESPONSE, frames.ErrorResponse(7, "busy", "später")),
]


def read_all(data: bytes, *, bytes_max: int = FRAME_BYTES_MAX) -> list[tuple[FrameType, bytes]]:
    """Return all frames in `data`. Raises Malformed or IncompleteReadError."""

    async def read() -> list[tuple[FrameType, bytes]]:
        reader = asyncio.StreamReader()
        reader.feed_data(data)
        reader.feed_eof()
        found = []
        while not reader.at_eof():
            found.append(await read_frame(reader, bytes_max=bytes_max))
        return found

    return asyncio.run(read())


def test_frame_is_length_type_and_payload() -> None:
    assert encode_frame(FrameType.MESSAGE, b"abc") == b"\x00\x00\x00\x04\x04abc"
    assert encode_frame(FrameType.PING) == b"\x00\x00\x00\x01\x03"


@pytest.mark.parametrize(("decoder", "value"), PAYLOADS, ids=lambda part: type(part).__name__)
def test_payload_round_trips(decoder: Decoder, value: Format) -> None:
    ((kind, payload),) = read_all(encode_format_frame(FrameType.REQUEST, value))
    assert kind is FrameType.REQUEST and decoder.decode(payload) == value


def test_consecutive_frames_are_read_in_order() -> None:
    stream = (
        encode_frame(FrameType.MESSAGE, b"1")
        + encode_frame(FrameType.PING)
        + encode_frame(FrameType.MESSAGE)
    )
    assert [(kind.name, payload) for kind, payload in read_all(stream)] == [
        ("MESSAGE", b"1"),
        ("PING", b""),
        ("MESSAGE", b""),
    ]


@pytest.mark.parametrize("size", [0, FRAME_BYTES_MAX + 1, 2**32 - 1])
def test_out_of_range_length_is_rejected_before_reading_payload(size: int) -> None:
    with pytest.raises(Malformed, match=f"{size} bytes, 1 to {FRAME_BYTES_MAX} allowed"):
        read_all(size.to_bytes(4, "big") + b"\x04")


def test_largest_frame_is_read() -> None:
    ((kind, payload),) = read_all(encode_frame(FrameType.MESSAGE, bytes(FRAME_BYTES_MAX - 1)))
    assert kind is FrameType.MESSAGE and len(payload) == FRAME_BYTES_MAX - 1


def test_oversized_frame_cannot_be_encoded() -> None:
    with pytest.raises(AssertionError):
        encode_frame(FrameType.MESSAGE, bytes(FRAME_BYTES_MAX))


def test_hello_has_smaller_size_limit() -> None:
    with pytest.raises(Malformed, match="1 to 1024 allowed"):
        read_all(encode_frame(FrameType.HELLO, bytes(HELLO_BYTES_MAX)), bytes_max=HELLO_BYTES_MAX)


@pytest.mark.parametrize("kind", [0, 10, 255])
def test_unknown_frame_type_is_malformed(kind: int) -> None:
    with pytest.raises(Malformed, match=f"unknown type {kind}"):
        read_all(b"\x00\x00\x00\x01" + bytes([kind]))


@pytest.mark.parametrize("kept", range(1, 12))
def test_truncated_frame_raises_incomplete_read(kept: int) -> None:
    with pytest.raises(asyncio.IncompleteReadError):
        read_all(encode_frame(FrameType.MESSAGE, b"message")[:kept])


@pytest.mark.parametrize(
    "hello",
    [
        [1, ZERO, ZERO, "gossip", "x"],
        [1, ZERO[:31], ZERO, "rpc", "x"],
        [-1, ZERO, ZERO, "rpc", "x"],
        [1, ZERO, ZERO, "rpc", "x" * 101],
        [1, ZERO, ZERO, "rpc", "x\x00"],
        [1, ZERO, ZERO, "rpc"],
        [1, ZERO, ZERO, "rpc", "x", 0],
    ],
)
def test_invalid_hello_is_malformed(hello: list[object]) -> None:
    with pytest.raises(Malformed):
        frames.HELLO.decode(encode(hello))


@given(st.binary(max_size=300))
def test_random_bytes_are_frames_malformed_or_truncated(data: bytes) -> None:
    try:
        found = read_all(data)
    except Malformed, asyncio.IncompleteReadError:
        return
    assert b"".join(encode_frame(kind, payload) for kind, payload in found) == data


@given(st.sampled_from(FrameType), st.binary(max_size=300))
def test_random_payload_is_canonical_or_malformed(kind: FrameType, data: bytes) -> None:
    for decoder in DECODERS:
        try:
            value = decoder.decode(data)
        except Malformed:
            continue
        assert encode_format_frame(kind, value) == encode_frame(kind, data)


def test_fragmented_frame_uses_bounded_memory() -> None:
    data = encode_frame(FrameType.MESSAGE, bytes(10_000))
    buffer = FrameBuffer()
    tracemalloc.start()
    try:
        for start in range(0, len(data) - 2, 2):
            assert not list(buffer.feed(data[start : start + 2]))
        kept_bytes, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert kept_bytes < 2 * len(data)
    assert list(buffer.feed(data[-3:])) == [(FrameType.MESSAGE, bytes(10_000))]


def test_frame_flood_yields_to_event_loop() -> None:
    async def scenario() -> None:
        reader = asyncio.StreamReader()
        reader.feed_data(encode_frame(FrameType.PING) * 5 * FRAME_BATCH_MAX)
        reader.feed_eof()
        counts = [0]

        async def read() -> None:
            with suppress(asyncio.IncompleteReadError):
                async for _ in iter_frames(reader):
                    counts[-1] += 1

        reading = asyncio.create_task(read())
        while not reading.done():
            await asyncio.sleep(0)
            counts.append(counts[-1])
        assert counts[-1] == 5 * FRAME_BATCH_MAX
        assert max(after - before for before, after in pairwise(counts)) <= FRAME_BATCH_MAX

    asyncio.run(scenario())
