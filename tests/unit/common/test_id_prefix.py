"""Lookup of ids by prefix."""

from collections.abc import Iterator

import pytest

from common.id_prefix import KEY_PREFIXES, find_ids

IDS = ["0a" * 32, "0a0b" + "00" * 30, "0a0b" + "ff" * 30, "ff" * 32]


class Source:
    """A fake store with sorted keys."""

    def __init__(self, what: str) -> None:
        self.keys = sorted(
            [b"", b"\xff", *(KEY_PREFIXES[what] + bytes.fromhex(each) for each in IDS)]
        )

    def get(self, key: bytes) -> bytes | None:
        return b"" if key in self.keys else None

    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        return ((key, b"") for key in self.keys if start <= key < stop)


@pytest.mark.parametrize("what", KEY_PREFIXES)
def test_prefix_matches_every_id_that_starts_with_it(what: str) -> None:
    source = Source(what)
    for text in ("0a0a0a0a", "0a0b00000", "0a0bfffff", "ffffffff", "0a0b0000a", *IDS):
        assert find_ids(source, text, kind=what) == [each for each in IDS if each.startswith(text)]
    assert find_ids(source, "0a0", kind=what) == IDS[:2], "two are enough to know"
