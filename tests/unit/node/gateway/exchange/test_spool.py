"""`spool`: byte quotas, eviction and chunk validation."""

from pathlib import Path

import pytest

from ledger.codec import encode
from ledger.errors import Malformed
from node.gateway.exchange.messages import CHUNK, CHUNK_ROWS_MAX, Chunk, Row
from node.gateway.exchange.spool import (
    Owner,
    ResultDiscarded,
    Spool,
    SpoolFull,
    encode_chunks,
    find_chunk_error,
)


def fill(spool: Spool, owner: Owner) -> int:
    """Reserve one byte at a time until the quota is exhausted, and return the total."""
    for size_bytes in range(1_000):
        try:
            spool.reserve(owner, 1)
        except SpoolFull:
            return size_bytes
    raise AssertionError("nothing limits it")


def test_application_gets_at_most_half_of_spool_across_providers(tmp_path: Path) -> None:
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


def test_evictable_result_is_retained_until_space_is_needed(tmp_path: Path) -> None:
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
    with pytest.raises(ResultDiscarded):
        results[0].chunk(0)
    assert results[1].chunk(0) == results[2].chunk(0) == b"x" * 100


def test_concurrent_discards_release_bytes_once(tmp_path: Path) -> None:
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
def test_every_encoded_chunk_passes_consumer_validation(row: Row) -> None:
    fields = [f"field{number}" for number in range(len(row))]
    chunks = [CHUNK.decode(chunk) for chunk in encode_chunks(fields, [row] * (CHUNK_ROWS_MAX + 1))]
    assert len(chunks) > 1
    assert [find_chunk_error(answer) for answer in chunks] == [None] * len(chunks)


def test_chunk_with_too_many_rows_is_malformed() -> None:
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
def test_chunk_with_wrong_row_width_or_too_many_cells_is_invalid(answer: Chunk) -> None:
    assert find_chunk_error(answer) is not None
