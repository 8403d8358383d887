"""Tests for rounding the response sizes that consortium members can see."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from contracts.limits import BYTES_MIN, ROWS_MIN, Counts, round_up_bytes, round_up_count


@pytest.mark.parametrize(
    ("number", "said"),
    [(0, 10), (1, 10), (10, 10), (11, 20), (21, 50), (51, 100), (999, 1_000), (1_001, 2_000)],
)
def test_row_and_subject_counts_round_up_to_1_2_5_series(number: int, said: int) -> None:
    assert round_up_count(number) == said and ROWS_MIN == 10


@pytest.mark.parametrize(
    ("size_bytes", "said"),
    [(0, 10_000), (10_000, 10_000), (10_001, 20_000), (3_000_000, 5_000_000)],
)
def test_byte_counts_round_up_to_at_least_ten_thousand(size_bytes: int, said: int) -> None:
    assert round_up_bytes(size_bytes) == said and BYTES_MIN == 10_000


def test_rounding_largest_number_stays_within_format() -> None:
    assert round_up_count(2**63 - 1) == round_up_bytes(2**63 - 1) == 5 * 10**18 < 2**63


@given(st.lists(st.integers(0, 30) | st.integers(0, 10**7), max_size=20))
def test_lower_bound_never_exceeds_true_amounts(amounts: list[int]) -> None:
    rows, size_bytes = sum(map(round_up_count, amounts)), sum(map(round_up_bytes, amounts))
    least = Counts(len(amounts), rows, size_bytes).lower_bound()
    assert max(least.rows, least.size_bytes) <= sum(amounts)


def test_lower_bound_of_one_receipt_is_start_of_its_bucket() -> None:
    assert Counts(1, 1_000, 20_000).lower_bound() == Counts(1, 501, 10_001)
    assert Counts(500, 5_000, 5_000_000).lower_bound() == Counts(500, 0, 0)
