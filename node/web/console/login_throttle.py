"""Throttles failed sign-ins to the console."""

import asyncio
from collections.abc import Callable
from typing import Any

from cachetools import LRUCache


class LoginThrottle:
    """Delays the responses to failed sign-ins, with exponential backoff per client address.

    A valid token is never delayed, so nobody can lock out other users behind the same proxy.
    """

    ADDRESSES_MAX = 1_000
    """Maximum number of addresses tracked.

    The one whose last failure is oldest is evicted first.
    """

    DELAYED_MAX = 200
    """Maximum number of responses delayed at a time. Further failures get an immediate response."""

    DELAY_S_MAX = 30.0

    def __init__(self, sleep: Callable[[float], Any] = asyncio.sleep) -> None:
        """Start with no failures. `sleep` is a coroutine function that takes seconds."""
        self._failures: LRUCache[str, int] = LRUCache(self.ADDRESSES_MAX)
        self._delayed = 0
        self._sleep = sleep

    async def record_failure(self, address: str) -> None:
        """Record a failed sign-in from an address, and wait."""
        failures = self._failures.get(address, 0) + 1
        self._failures[address] = failures
        if self._delayed >= self.DELAYED_MAX:
            return
        self._delayed += 1
        try:
            await self._sleep(min(2.0 ** (min(failures, 10) - 1), self.DELAY_S_MAX))
        finally:
            self._delayed -= 1

    def record_success(self, address: str) -> None:
        """Clear the failure count of an address."""
        self._failures.pop(address, None)
