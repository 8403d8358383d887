"""Arbitrary bytes from a peer cause only protocol errors. `make fuzz` runs this for longer."""

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from conformance.fuzz.peer_streams import check, framed, samples, unframed

SAMPLES = list(samples())


@pytest.mark.parametrize("number", range(len(SAMPLES)))
def test_valid_stream_and_every_truncation_are_handled(number: int) -> None:
    assert framed(unframed(SAMPLES[number])) == SAMPLES[number]
    for end in range(len(SAMPLES[number]) + 1):
        check(SAMPLES[number][:end])


@given(st.lists(st.tuples(st.integers(0, 11), st.binary(max_size=60)), max_size=6))
def test_arbitrary_frames_in_any_order_are_handled(parts: list[tuple[int, bytes]]) -> None:
    check(framed(b"".join(bytes([kind, len(data)]) + data for kind, data in parts)))


@given(st.integers(0, 2**32))
def test_mutated_streams_are_handled(seed: int) -> None:
    dice = Random(seed)
    data = bytearray(b"".join(dice.choice(SAMPLES) for _ in range(dice.randrange(1, 4))))
    for _ in range(dice.randrange(1, 8)):
        place = dice.randrange(len(data))
        match dice.randrange(4):
            case 0:
                data[place] = dice.randrange(256)
            case 1:
                data[place] ^= 1 << dice.randrange(8)
            case 2:
                del data[place : place + dice.randrange(1, 9)]
                data += b"\x00"
            case 3:
                data[place:place] = dice.randbytes(dice.randrange(1, 9))
    check(bytes(data))
