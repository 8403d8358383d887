"""Sorting and searching in steps give the results of a single call."""

import random
import re
from operator import itemgetter

import pytest

from node.system.gil import SLICE_ITEMS, WINDOW_LENGTH, find_in_windows, sort_in_slices


@pytest.mark.parametrize("count", [0, 1, SLICE_ITEMS, 3 * SLICE_ITEMS + 1])
def test_sort_is_stable(count):
    items = list(enumerate(random.Random(count).choices(range(50), k=count)))
    key = itemgetter(1)
    assert list(sort_in_slices(iter(items), key)) == sorted(items, key=key)


@pytest.mark.parametrize("shift", range(-12, 3))
def test_matches_do_not_depend_on_the_edges_of_windows(shift):
    pattern = re.compile(r"(?<!\d)\d{4}(?!\d)|key=\w+")
    for value in ("1234", "123456", "1234 5678", "key=" + "x" * 2 * WINDOW_LENGTH):
        text = (" " * (WINDOW_LENGTH + shift) + value) * 2
        spans = [match.span() for match in find_in_windows(pattern, text)]
        assert spans == [match.span() for match in pattern.finditer(text)]
