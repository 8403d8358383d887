"""Tests for list heads, which prove that a list is complete."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledger.errors import Malformed
from ledger.tree import EMPTY_LIST, ListHead, leaf_hash, matches_head, parse_list_head, root_of


@given(st.lists(st.binary(max_size=3), max_size=40), st.data())
def test_head_commits_to_all_items_and_their_order(items: list[bytes], draw) -> None:
    head = EMPTY_LIST
    for item in items:
        head = head.append([item])
    assert parse_list_head(head.to_bytes()) == head
    assert head.count == len(items)
    assert head.root() == root_of([leaf_hash(item) for item in items])
    assert matches_head(head, items)
    if items:
        place = draw.draw(st.integers(0, len(items) - 1))
        assert not matches_head(head, items[:place] + items[place + 1 :])
        assert not matches_head(head, [*items[:place], items[place] + b"!", *items[place + 1 :]])
    assert not matches_head(head, [*items, b"more"])


def test_head_with_wrong_hash_count_is_malformed() -> None:
    with pytest.raises(Malformed, match="one hash per set bit"):
        parse_list_head(ListHead(3, (bytes(32),)).to_bytes())
