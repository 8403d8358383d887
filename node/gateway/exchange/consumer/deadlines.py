"""What a caller's timeout limits. All times are on the event loop's clock."""

import asyncio


class Deadline:
    """Limits the wait for one of the provider's nodes. Its response may take `extension_s` more.

    Attributes:
        node_due_s: When a node must have been reached.
        response_due_s: When the header of its response must have arrived.
        remedy: What to do about a response that is late.
    """

    remedy = "this node's operator can raise `limits.export_timeout_ms`"

    def __init__(self, timeout_s: float, *, extension_s: float = 0.0) -> None:
        self._loop = asyncio.get_running_loop()
        self.node_due_s = self._loop.time() + timeout_s
        self.response_due_s = self.node_due_s + extension_s

    def get_provider_timeout_ms(self) -> int:
        """Return the timeout to send with a request, or 0 to leave it to the provider."""
        return 0

    def allows_retry(self) -> bool:
        """Return True if another attempt may start now."""
        return True


class StrictDeadline(Deadline):
    """Limits the whole request, over all attempts."""

    remedy = "raise the request's `timeout_ms` or this node's `http.wait_timeout_ms`"

    def get_provider_timeout_ms(self) -> int:
        """Return the time left, so that the provider can shed a request that would be late."""
        return max(1, round(1000 * (self.response_due_s - self._loop.time())))

    def allows_retry(self) -> bool:
        """Return True until the deadline."""
        return self._loop.time() < self.response_due_s
