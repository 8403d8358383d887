"""Tests for store keys: one prefix per kind, and byte order that matches numeric order."""

import re
from collections.abc import Callable
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledger import store_keys
from ledger.store_keys import read_number
from ledger.types import Height, LeafIndex

numbers = st.one_of(st.integers(0, 300), st.integers(0, 2**64 - 1))
digests = st.binary(min_size=32, max_size=32)
nonces = st.binary(min_size=16, max_size=16)
levels = st.integers(0, 255)

BY_NUMBER: dict[bytes, Callable[[int], bytes]] = {
    b"a": lambda number: store_keys.attached_key(LeafIndex(number)),
    b"b": lambda number: store_keys.block_key(Height(number)),
    b"c": lambda number: store_keys.certificate_key(Height(number)),
    b"e": store_keys.entry_key,
    b"l": lambda number: store_keys.leaf_key(LeafIndex(number)),
    b"o": lambda number: store_keys.own_signature_key(Height(number)),
    b"s": lambda number: store_keys.changed_key(Height(number)),
    b"x": store_keys.evidence_key,
}
"""Kinds whose key is a prefix and one number."""

BY_DIGEST: dict[bytes, Callable[[bytes], bytes]] = {
    b"d": store_keys.document_key,
    b"r": store_keys.record_key,
    b"w": store_keys.promise_key,
}
"""Kinds whose key is a prefix and 32 bytes."""

BY_BYTES: dict[bytes, Callable[[bytes], bytes]] = {
    b"p": store_keys.state_page_key,
    b"v": store_keys.state_key,
}
"""Kinds whose key is a prefix followed by bytes of any length."""

keys = st.one_of(
    *(st.tuples(st.just(make), st.tuples(numbers)) for make in BY_NUMBER.values()),
    *(st.tuples(st.just(make), st.tuples(digests)) for make in BY_DIGEST.values()),
    *(st.tuples(st.just(make), st.tuples(st.binary(max_size=40))) for make in BY_BYTES.values()),
    st.tuples(st.just(store_keys.nonce_key), st.tuples(digests, nonces)),
)
"""Strategy for a key builder and its arguments."""


def prefixes() -> dict[str, bytes]:
    return {
        name: value
        for name, value in vars(store_keys).items()
        if name.isupper() and isinstance(value, bytes) and not name.endswith("_MARK")
    }


def marks() -> list[bytes]:
    return [value for name, value in vars(store_keys).items() if name.endswith("_MARK")]


def test_prefixes_are_unique_single_bytes_as_documented() -> None:
    found = list(prefixes().values())
    assert all(len(prefix) == 1 for prefix in found)
    assert found == sorted(set(found))
    assert store_keys.__doc__ is not None
    documented = re.findall(r"^\| `(.)` ", store_keys.__doc__, re.MULTILINE)
    assert [letter.encode() for letter in documented] == found


def test_marks_are_unique_and_share_prefix() -> None:
    assert len(marks()) == len(set(marks())) >= 6
    assert all(mark[:1] == store_keys.MARK and len(mark) > 1 for mark in marks())


@given(numbers)
def test_number_round_trips_through_key(number: int) -> None:
    for prefix, make in BY_NUMBER.items():
        key = make(number)
        assert (key[:1], len(key)) == (prefix, 9)
        assert read_number(key[1:]) == number


@given(numbers, numbers)
def test_keys_sort_in_numeric_order(one: int, other: int) -> None:
    for make in BY_NUMBER.values():
        assert (make(one) < make(other)) is (one < other)


@given(digests, st.binary(max_size=40))
def test_digests_paths_and_state_keys_round_trip(digest: bytes, rest: bytes) -> None:
    for prefix, make in BY_DIGEST.items():
        assert make(digest) == prefix + digest
    for prefix, make_from_bytes in BY_BYTES.items():
        assert make_from_bytes(rest) == prefix + rest


@given(digests, nonces)
def test_record_key_and_nonce_round_trip(record_key: bytes, nonce: bytes) -> None:
    key = store_keys.nonce_key(record_key, nonce)
    assert (key[:1], key[1:33], key[33:]) == (b"n", record_key, nonce)


@given(st.tuples(digests, numbers), st.tuples(digests, numbers))
def test_list_items_are_adjacent_and_ordered(
    one: tuple[bytes, int], other: tuple[bytes, int]
) -> None:
    key, other_key = (
        store_keys.list_item_key(digest, number=number) for digest, number in (one, other)
    )
    assert (key[:1], key[1:33], read_number(key[33:])) == (b"i", *one)
    assert (key < other_key) is (one < other)


@given(st.tuples(levels, numbers), st.tuples(levels, numbers))
def test_tiles_sort_by_level_then_index(one: tuple[int, int], other: tuple[int, int]) -> None:
    key, other_key = (
        store_keys.tile_key(level=level, index=index) for level, index in (one, other)
    )
    assert (key[:1], key[1], read_number(key[2:])) == (b"t", *one)
    assert (key < other_key) is (one < other)


@given(keys, keys)
def test_store_keys_do_not_collide(one: Any, other: Any) -> None:
    (make, arguments), (make_other, arguments_other) = one, other
    same = (make, arguments) == (make_other, arguments_other)
    assert (make(*arguments) == make_other(*arguments_other)) is same


@pytest.mark.parametrize("data", [b"", bytes(7), bytes(9)])
def test_stored_number_of_wrong_length_raises(data: bytes) -> None:
    with pytest.raises(ValueError, match="a stored number has 8 bytes"):
        read_number(data)


@given(st.binary(min_size=1, max_size=4), st.binary(max_size=4), st.binary(max_size=8))
def test_prefix_upper_bound_follows_all_keys_with_prefix(
    prefix: bytes, rest: bytes, other: bytes
) -> None:
    prefix = b"i" + prefix
    stop = store_keys.prefix_end(prefix)
    assert prefix + rest < stop
    assert (other < stop) == (other < prefix or other.startswith(prefix))
