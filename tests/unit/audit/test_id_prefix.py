"""`audit.id_prefix`: what the beginning of an id means."""

from collections.abc import Iterator

import pytest

from audit.id_prefix import KEYS, ids_of

IDS = ["0a" * 32, "0a0b" + "00" * 30, "0a0b" + "ff" * 30, "ff" * 32]


class Source:
    """Sorted keys, as a store has them."""

    def __init__(self, what: str) -> None:
        self.keys = sorted([b"", b"\xff", *(KEYS[what] + bytes.fromhex(each) for each in IDS)])

    def get(self, key: bytes) -> bytes | None:
        return b"" if key in self.keys else None

    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        return ((key, b"") for key in self.keys if start <= key < stop)


@pytest.mark.parametrize("what", KEYS)
def test_a_beginning_means_each_id_that_has_it(what: str) -> None:
    source = Source(what)
    for text in ("0a0a0a0a", "0a0b00000", "0a0bfffff", "ffffffff", "0a0b0000a", *IDS):
        assert ids_of(source, text, what=what) == [each for each in IDS if each.startswith(text)]
    assert ids_of(source, "0a0", what=what) == IDS[:2], "two are enough to know"
