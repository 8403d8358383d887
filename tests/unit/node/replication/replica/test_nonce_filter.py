"""`nonce_filter`: a used nonce is never reported as new."""

from collections.abc import Iterator

import pytest

from ledger import store_keys
from node.replication.replica.nonce_filter import LOAD_BATCH_SIZE, NonceFilter


class NonceStore:
    """A store that contains only nonces."""

    def __init__(self, keys: list[bytes]) -> None:
        self.keys = sorted(keys)

    def get(self, key: bytes) -> bytes | None:
        return b"" if key in self.keys else None

    def scan(
        self, start: bytes, stop: bytes, *, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        return ((key, b"") for key in self.keys if start <= key < stop)


def nonce_keys(first: int, number: int) -> list[bytes]:
    return [
        store_keys.nonce_key(b"k" * 32, at.to_bytes(16, "big"))
        for at in range(first, first + number)
    ]


@pytest.mark.parametrize(
    "stored", [0, 1, LOAD_BATCH_SIZE - 1, LOAD_BATCH_SIZE, 2 * LOAD_BATCH_SIZE + 7]
)
def test_no_nonce_is_new_until_loading_completes(stored: int) -> None:
    used, unused = nonce_keys(0, stored), nonce_keys(10_000, 200)
    nonces = NonceFilter(NonceStore(used), size_bytes=1 << 16)
    for _ in range(stored // LOAD_BATCH_SIZE + 1):
        assert not any(map(nonces.is_new, unused))
        nonces.load()
    assert not any(map(nonces.is_new, used))
    assert sum(map(nonces.is_new, unused)) > 190


def test_nonce_added_during_loading_is_not_new() -> None:
    nonces = NonceFilter(NonceStore(nonce_keys(0, 2 * LOAD_BATCH_SIZE)), size_bytes=1 << 16)
    accepted = nonce_keys(50_000, 10)
    for key in accepted:
        nonces.add(key)
    for _ in range(3):
        nonces.load()
    assert not any(map(nonces.is_new, accepted))
    assert sum(map(nonces.is_new, nonce_keys(60_000, 200))) > 190


def test_saturated_filter_reports_no_nonce_as_new() -> None:
    nonces = NonceFilter(NonceStore(nonce_keys(0, 900)), size_bytes=2)
    nonces.load()
    assert not any(map(nonces.is_new, nonce_keys(5_000, 100)))
