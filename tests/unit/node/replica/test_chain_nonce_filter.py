"""The nonce filter: never calls a used nonce new, whatever was stored before it began."""

from collections.abc import Iterator

import pytest

from ledger import store_keys
from node.replica.nonce_filter import LOAD_BATCH_SIZE, NonceFilter


class Stored:
    """A store that holds nothing but nonces."""

    def __init__(self, keys: list[bytes]) -> None:
        self.keys = sorted(keys)

    def get(self, key: bytes) -> bytes | None:
        return b"" if key in self.keys else None

    def scan(
        self, start: bytes, stop: bytes, *, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        return ((key, b"") for key in self.keys if start <= key < stop)


def keys(first: int, number: int) -> list[bytes]:
    return [
        store_keys.nonce_key(b"k" * 32, at.to_bytes(16, "big"))
        for at in range(first, first + number)
    ]


@pytest.mark.parametrize(
    "stored", [0, 1, LOAD_BATCH_SIZE - 1, LOAD_BATCH_SIZE, 2 * LOAD_BATCH_SIZE + 7]
)
def test_nothing_is_new_before_all_that_is_stored_was_read(stored: int) -> None:
    used, unused = keys(0, stored), keys(10_000, 200)
    seen = NonceFilter(Stored(used), size_bytes=1 << 16)
    for _ in range(stored // LOAD_BATCH_SIZE + 1):
        assert not any(map(seen.is_new, unused))
        seen.load()
    assert not any(map(seen.is_new, used))
    assert sum(map(seen.is_new, unused)) > 190


def test_what_is_accepted_while_the_store_is_read_is_used() -> None:
    seen = NonceFilter(Stored(keys(0, 2 * LOAD_BATCH_SIZE)), size_bytes=1 << 16)
    accepted = keys(50_000, 10)
    for key in accepted:
        seen.add(key)
    for _ in range(3):
        seen.load()
    assert not any(map(seen.is_new, accepted))
    assert sum(map(seen.is_new, keys(60_000, 200))) > 190


def test_a_full_filter_calls_nothing_new() -> None:
    seen = NonceFilter(Stored(keys(0, 900)), size_bytes=2)
    seen.load()
    assert not any(map(seen.is_new, keys(5_000, 100)))
