"""Tests that data created at about the same time is adjacent in the store."""

from hypothesis import given
from hypothesis import strategies as st

from contracts.state import dataset_key, grant_events_list, grant_key, receipts_list
from ledger.store_keys import hash_key, record_id

SPAN_MS = 4_096
LATEST_MS = 65_536 * SPAN_MS
"""The period after which time buckets wrap around."""


@given(st.integers(0, 2**43), st.binary(), st.binary())
def test_ids_share_prefix_within_time_bucket_and_buckets_are_ordered(
    created_ms: int, one: bytes, other: bytes
) -> None:
    begun = created_ms - created_ms % SPAN_MS
    first, last = record_id(one, begun), record_id(other, begun + SPAN_MS - 1)
    assert first[:2] == last[:2]
    assert (first == last) is (one == other)
    following = record_id(one, begun + SPAN_MS)
    if (begun + SPAN_MS) % LATEST_MS:
        assert int.from_bytes(following[:2], "big") == int.from_bytes(first[:2], "big") + 1
        assert following > first
    else:
        assert following[:2] == bytes(2)


def test_keys_of_grant_are_distinct_and_share_its_prefix() -> None:
    grant_id = record_id(b"a request", 1_700_000_000_000)
    keys = [grant_key(grant_id), grant_events_list(grant_id), receipts_list(grant_id)]
    places = {hash_key(key) for key in keys}
    assert {place[:2] for place in places} == {grant_id[:2]}
    assert len({place[2:] for place in places}) == len(keys)


def test_other_keys_are_spread_out() -> None:
    keys = [dataset_key("waterworks", f"consumption-by-quarter-{number}") for number in range(64)]
    assert len({hash_key(key)[:2] for key in keys}) > 60
