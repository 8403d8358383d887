"""Which failed requests the client retries, and when.

1. Every attempt of a write has the same `Idempotency-Key`, so it is executed at most once. Every
   attempt of a read is a new exchange.
2. Delays grow exponentially. They are random, so that clients do not all return at the same time,
   and never shorter than `Retry-After`.
3. The node states the class of each error. A transient one gets the whole retry period, because a
   node may be restarting. So does a node that does not respond.
4. Any other failure is retried only if it did not reach the source, and `EXCHANGE_RETRIES_MAX`
   times. If it did, only the node repeats it, at another node of the provider.
5. Nothing else is retried.
"""

from random import SystemRandom
from time import monotonic

from .errors import ConcordatError, Problem

RETRY_PERIOD_S = 30.0
"""Default time from the first failure to the last retry: twice what a node needs to restart."""

DELAY_S_MIN = 0.25
DELAY_S_MAX = 5.0
"""The first and the longest delay. Jitter shortens each by up to half."""

EXCHANGE_RETRIES_MAX = 2

_RANDOM = SystemRandom()


def is_retryable(error: ConcordatError) -> bool:
    """Return True if `Backoff` retries this kind of error (rules 3 and 4)."""
    return error.is_transient or (error.error_class == "failure" and not error.may_have_run)


class Backoff:
    """Schedules the retries of one request.

    Attributes:
        failures: Number of failed attempts since the start or the last `reset`.
    """

    def __init__(self, period_s: float) -> None:
        self._period_s = period_s
        self.reset()

    def reset(self) -> None:
        """Start afresh, because a download or stream has made progress."""
        self.failures = 0
        self._failed_exchanges = 0
        self._deadline_s: float | None = None
        self._delay_s = DELAY_S_MIN

    def next_delay_s(self, error: ConcordatError) -> float:
        """Count a failed attempt, and return the seconds to wait before the next one.

        Raises:
            ConcordatError: `error` itself, if it is not retried or no retry is left.
        """
        self.failures += 1
        if not error.is_transient:
            self._failed_exchanges += 1
            if not is_retryable(error) or self._failed_exchanges > EXCHANGE_RETRIES_MAX:
                raise error
        now_s = monotonic()
        if self._deadline_s is None:
            self._deadline_s = now_s + self._period_s
        retry_after_s = (error.retry_after_s or 0) if isinstance(error, Problem) else 0
        delay_s = retry_after_s + _RANDOM.uniform(self._delay_s / 2, self._delay_s)
        self._delay_s = min(2 * self._delay_s, DELAY_S_MAX)
        if now_s + delay_s > self._deadline_s:
            raise error
        return delay_s
