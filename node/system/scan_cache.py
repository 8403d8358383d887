"""A cache for functions that a request calls for every item of a long list."""

import threading
from collections.abc import Callable, Hashable
from typing import Any

from cachetools import RRCache, cached


def cache_for_scans[**Arguments, Value](
    size_max: int, *, size_of: Callable[[Any], int], key: Callable[..., Hashable]
) -> Callable[[Callable[Arguments, Value]], Callable[Arguments, Value]]:
    """Return a decorator that caches results for all threads.

    A full cache evicts at random. With FIFO or LRU, a list that is one item too long would miss on
    every item of every scan.
    """
    return cached(RRCache(size_max, getsizeof=size_of), key=key, lock=threading.Lock())
