"""`node.exchange.spool`: which chunks a provider cuts, and who may hold how many bytes."""

from pathlib import Path

import pytest

from ledger.codec import encode
from ledger.errors import Malformed
from node.exchange.spool import (
    CHUNK,
    CHUNK_ROWS_MAX,
    Chunk,
    Discarded,
    Owner,
    Row,
    Spool,
    SpoolFull,
    encode_chunks,
    find_chunk_error,
)


def fill(spool: Spool, owner: Owner) -> int:
    """How many bytes it gets, one at a time."""
    for size_bytes in range(1_000):
        try:
            spool.reserve(owner, 1)
        except SpoolFull:
            return size_bytes
    raise AssertionError("nothing limits it")


def test_an_app_gets_half_whatever_number_of_providers_it_asks(tmp_path: Path) -> None:
    spool = Spool(tmp_path, bytes_max=900)
    held = {("greedy", f"provider {number}"): 0 for number in range(9)}
    for owner in held:
        held[owner] = fill(spool, owner)
    assert held["greedy", "provider 0"] == 300 and held["greedy", "provider 1"] == 100
    assert sum(held.values()) <= 450
    assert fill(spool, ("modest", "provider 0")) >= 150
    for owner, size_bytes in held.items():
        spool.release(owner, size_bytes)
    assert fill(spool, ("department",)) > 300


def test_a_spare_result_is_kept_until_others_need_its_room(tmp_path: Path) -> None:
    spool = Spool(tmp_path, bytes_max=900)
    results = []
    for _ in range(3):
        results.append(spool.begin(owner=("app", "p")))
        results[-1].add(b"x" * 100)
        results[-1].finish()
    with pytest.raises(SpoolFull):
        spool.reserve(("app", "p"), 100)
    for spare in results[:2]:
        spare.mark_evictable()
    assert spare.chunk(0) == b"x" * 100
    spool.reserve(("app", "p"), 100)
    with pytest.raises(Discarded):
        results[0].chunk(0)
    assert results[1].chunk(0) == results[2].chunk(0) == b"x" * 100


def test_two_threads_that_discard_a_result_give_its_bytes_back_once(tmp_path: Path) -> None:
    spool = Spool(tmp_path, bytes_max=900)
    first, other = (spool.begin(owner=("app",)) for _ in range(2))
    for result in (first, other):
        result.add(b"x" * 100)
        result.finish()
    give_back = spool.release

    def while_another_discards(owner: Owner, size_bytes: int) -> None:
        spool.release = give_back  # type: ignore[method-assign]
        first.discard()
        give_back(owner, size_bytes)

    spool.release = while_another_discards  # type: ignore[method-assign]
    first.discard()
    other.discard()
    assert fill(spool, ("app",)) == 450


@pytest.mark.parametrize("row", [("",), ("", ""), (None,), (7, True, "text")])
def test_every_chunk_that_is_cut_is_one_that_a_consumer_takes(row: Row) -> None:
    fields = [f"field{number}" for number in range(len(row))]
    answers = [CHUNK.decode(chunk) for chunk in encode_chunks(fields, [row] * (CHUNK_ROWS_MAX + 1))]
    assert len(answers) > 1
    assert [find_chunk_error(answer) for answer in answers] == [None] * len(answers)


def test_a_chunk_with_more_rows_than_are_ever_cut_is_no_answer() -> None:
    with pytest.raises(Malformed, match="length"):
        CHUNK.decode(encode(Chunk(("name",), ((),) * (CHUNK_ROWS_MAX + 1))))


@pytest.mark.parametrize(
    "answer",
    [
        Chunk(("name",), ((),)),
        Chunk(("name",), (("x",), ("x", "y"))),
        Chunk(("name", "age"), ((None, None),) * CHUNK_ROWS_MAX),
    ],
)
def test_rows_that_no_honest_provider_sends_are_a_fault(answer: Chunk) -> None:
    assert find_chunk_error(answer) is not None
