"""Sorts and searches in short steps, for threads that run beside the event loop.

`sorted` and a regular expression hold the GIL until they return. On a large input, that stalls the
event loop from any thread, and a leader that misses its heartbeats loses its leadership.
"""

import heapq
import re
from collections.abc import Callable, Iterable, Iterator
from itertools import batched
from typing import Any

SLICE_ITEMS = 2_048
WINDOW_LENGTH = 16_384

LOOKAHEAD_LENGTH_MAX = 1_024
"""How many characters a pattern may read from a position to decide that it matches there."""


def sort_in_slices[Item](
    items: Iterable[Item], key: Callable[[Item], Any] = lambda item: item
) -> Iterator[Item]:
    """Like `sorted`, but return an iterator. It reads all items before it returns."""
    slices = batched(items, SLICE_ITEMS, strict=False)
    return heapq.merge(*(sorted(each, key=key) for each in slices), key=key)


def find_in_windows(pattern: re.Pattern[str], text: str) -> Iterator[re.Match[str]]:
    """Like `pattern.finditer`, for a pattern that never matches the empty string."""
    start = 0
    while start < len(text):
        end = start + WINDOW_LENGTH
        found = pattern.search(text, start, end + LOOKAHEAD_LENGTH_MAX)
        if found is None or found.start() >= end:
            start = end
        else:
            match = pattern.match(text, found.start())  # It may extend beyond the window.
            assert match is not None, "the pattern keeps to LOOKAHEAD_LENGTH_MAX"
            yield match
            start = match.end()
