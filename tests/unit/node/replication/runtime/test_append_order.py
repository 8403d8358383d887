"""Appends to a peer whose bulk connection is slow stay in order, and are sent once."""

import pytest

from consensus import LogEntry
from consensus.messages import Append, AppendRefused, AppendReply
from node.replication.runtime.append_order import AppendOrder

PEER = bytes(32)


def append(first: int, last: int, *, term: int = 1) -> Append:
    entries = tuple(LogEntry(1, index, b"", PEER, b"") for index in range(first, last + 1))
    return Append(term, first - 1, 1, entries, 9)


@pytest.fixture
def order() -> AppendOrder:
    order = AppendOrder()
    order.on_sent_in_bulk(PEER, append(3, 5))
    return order


def test_appends_follow_a_large_one_until_all_of_it_is_acknowledged(order: AppendOrder) -> None:
    order.on_response(PEER, AppendReply(1, 4, bytes(32)))
    assert order.is_in_transit(PEER, term=1)
    order.on_response(PEER, AppendReply(1, 5, bytes(32)))
    assert not order.is_in_transit(PEER, term=1)


def test_entries_in_transit_are_polled_for_and_new_ones_are_sent(order: AppendOrder) -> None:
    assert order.deduplicate(PEER, append(3, 5)) == Append(1, 5, 1, (), 0)
    assert order.deduplicate(PEER, append(6, 7)) == append(6, 7)


def test_entries_are_sent_again_after_a_refusal(order: AppendOrder) -> None:
    order.on_response(PEER, AppendRefused(1, 5, 2, 1, early=False))
    assert order.deduplicate(PEER, append(3, 5)) == append(3, 5)


def test_entries_are_sent_again_on_a_new_connection(order: AppendOrder) -> None:
    order.on_connected(PEER)
    assert order.deduplicate(PEER, append(3, 5)) == append(3, 5)


def test_entries_are_sent_again_in_a_new_term(order: AppendOrder) -> None:
    assert order.deduplicate(PEER, append(3, 5, term=2)) == append(3, 5, term=2)
