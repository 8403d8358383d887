"""How `Client.look_up` divides a list of numbers into requests. This module does no I/O.

1. Numbers are read in windows. The node says which are malformed, and spells the others officially.
2. A number is absent only if a request that named it has succeeded without a row for it.
3. Only the provider knows how much its source can take, and an error never says whose row caused
   it. So a batch that fails for either reason is bisected. If both halves succeed, it was too
   large, and later batches are smaller. A number that fails alone is reported as failed.
4. Rate limits are waited out. Every other error ends the run.
"""

import re
import time
import unicodedata
from collections import OrderedDict, deque
from collections.abc import Iterable, Iterator, Sized
from dataclasses import dataclass, replace
from itertools import islice
from typing import Any, NamedTuple

from .errors import ConcordatError, InvalidArgument, Problem, ResponseMismatch
from .models import ExchangeResult, LookupProgress, LookupResult, Value

WINDOW_SIZE = 1_000
NUMBER_LENGTH_MAX = 256
"""What `POST /v1/lookups/plan` accepts: numbers in a request, and characters in a number."""

REMEMBERED_MAX = 100_000
"""How many results are kept for duplicates. An older number is looked up again."""

FAILURES_IN_A_ROW_MAX = 20
"""If more numbers than this fail in a row, the cause is not in their rows, and the run ends."""

SUCCESSES_BEFORE_GROWTH = 8
"""Successes after which the batch size doubles. This number doubles whenever the size is cut."""

NUMBER_CODES = frozenset(
    {"query-refused", "source-invalid-data", "source-error", "consent-required"}
)
"""Errors that one number can cause, as well as the size of a batch."""

SIZE_CODES = frozenset({"deadline-exceeded", "source-timeout", "source-rate-limited"})
"""Errors that a smaller batch may avoid, but that say nothing about a number."""

WAIT_CODES = frozenset(
    {"rate-exceeded", "source-rate-limited", "source-overloaded", "node-overloaded"}
)
"""Errors that end by themselves."""

_SURROGATE = re.compile("[\ud800-\udfff]")


class LookupPlan(NamedTuple):
    """The response of `POST /v1/lookups/plan`. See docs/reference/http-api.md."""

    by: str
    fields: list[str]
    is_number_granted: bool
    rate_window_ms: int | None
    number_format: str
    numbers: list[str | None]


@dataclass(slots=True, eq=False)
class _Batch:
    """Numbers for one request. `halves_left` counts down as the halves of a failed one succeed."""

    numbers: list[str]
    parent: _Batch | None = None
    halves_left: int = 2


class LookupRun:
    """The state of one call of `Client.look_up`."""

    def __init__(self, numbers: Iterable[str], *, batch_size_max: int, wait_s_max: float) -> None:
        if isinstance(numbers, str | bytes):
            raise InvalidArgument("`numbers` is one string.", "Pass a list, such as [number].")
        if batch_size_max < 1:
            raise InvalidArgument("`batch_size_max` is less than 1.", "Pass 1 or more.")
        self._total = len(numbers) if isinstance(numbers, Sized) else None
        self._input = iter(numbers)
        self._size = self._size_max = min(batch_size_max, WINDOW_SIZE)
        self._wait_s_max = wait_s_max
        self._window: list[str] = []
        self._unreported: deque[tuple[str, str | None]] = deque()  # as given, and official
        self._batches: list[_Batch] = []  # a stack, so that results arrive in the caller's order
        self._results: OrderedDict[str, LookupResult] = OrderedDict()
        self._done = self._requests = self._successes = self._failures = 0
        self._successes_needed = SUCCESSES_BEFORE_GROWTH
        self._waited_s = 0.0

    def read_window(self) -> list[str]:
        """Return the next numbers to plan, or nothing at the end. What is no string is blank."""
        self._window = list(islice(self._input, WINDOW_SIZE))
        return [each if _is_sendable(each) else "" for each in self._window]

    def start_window(self, content: dict[str, Any]) -> LookupPlan:
        """Queue the window's numbers, given the node's plan for them."""
        try:
            self._plan = plan = LookupPlan(*(content[name] for name in LookupPlan._fields))
            self._unreported = deque(zip(self._window, plan.numbers, strict=True))
        except KeyError, TypeError, ValueError:
            raise ResponseMismatch("it is not the plan of these lookups") from None
        while len(self._results) > REMEMBERED_MAX:
            self._results.popitem(last=False)
        new = [each for each in dict.fromkeys(plan.numbers) if each and each not in self._results]
        self._batches = [_Batch(new)] if new else []
        return plan

    def take_results(self) -> Iterator[LookupResult]:
        """Yield the results that are next in the caller's order."""
        while self._unreported:
            given, official = self._unreported[0]
            if official is None:
                result = self._report_malformed(given)
            elif official in self._results:
                result = replace(self._results[official], number=given)
            else:
                return
            self._unreported.popleft()
            self._done += 1
            yield result

    def get_progress(self, wait_s: float = 0) -> LookupProgress:
        """Return how far the run has come."""
        return LookupProgress(self._done, self._total, self._requests, wait_s)

    def next_batch(self) -> list[str]:
        """Return the numbers to request, or nothing at the window's end."""
        if not self._batches:
            return []
        # Without the number in the rows, only a request for one number shows whose they are.
        size = self._size if self._plan.is_number_granted else 1
        if len(numbers := self._batches[-1].numbers) > size:
            self._batches[-1:] = [_Batch(numbers[size:]), _Batch(numbers[:size])]
        return self._batches[-1].numbers

    def record_success(self, exchange: ExchangeResult) -> None:
        """Assign the rows to the numbers of the latest batch."""
        batch = self._batches.pop()
        for number, rows in self._group_rows(batch.numbers, exchange).items():
            self._results[number] = LookupResult(
                number,
                "found" if rows else "absent",
                exchange_id=exchange.exchange_id,
                grant_version=exchange.grant_version,
                row_filter_digest=exchange.row_filter_digest,
                receipt=exchange.receipt,
                _rows=rows,
            )
        self._requests += 1
        self._successes += 1
        self._failures, self._waited_s = 0, 0
        if batch.parent is not None:
            batch.parent.halves_left -= 1
            if not batch.parent.halves_left:
                self._size, self._successes = (len(batch.parent.numbers) + 1) // 2, 0
                self._successes_needed *= 2
        if self._successes >= self._successes_needed and self._size < self._size_max:
            self._size = min(2 * self._size, self._size_max)
            self._successes = 0

    def record_error(self, error: Problem) -> float:
        """Decide what follows the latest batch's error, and return the seconds to wait first.

        Raises:
            Problem: `error` itself, if it ends the run.
        """
        self._requests += 1
        wait_s = self._compute_wait_s(error) if error.code in WAIT_CODES else 0
        self._waited_s = self._waited_s + wait_s if wait_s else 0
        if self._waited_s > self._wait_s_max:
            raise error
        batch = self._batches[-1]
        if len(batch.numbers) > 1 and error.code in NUMBER_CODES | SIZE_CODES:
            middle = (len(batch.numbers) + 1) // 2
            halves = batch.numbers[middle:], batch.numbers[:middle]
            self._batches[-1:] = [_Batch(half, batch) for half in halves]
        elif error.code in NUMBER_CODES:
            # Consent is each person's own decision, however many lack it.
            self._failures += error.code != "consent-required"
            if self._failures > FAILURES_IN_A_ROW_MAX:
                raise error
            [number] = self._batches.pop().numbers
            self._results[number] = LookupResult(number, "failed", error.with_traceback(None))
        elif not wait_s:
            raise error
        return wait_s

    def _compute_wait_s(self, error: Problem) -> float:
        if error.code == "rate-exceeded" and self._plan.rate_window_ms:
            window_s = self._plan.rate_window_ms / 1000
            # Windows are aligned to the epoch. The second allows for the provider's clock.
            return window_s - time.time() % window_s + 1
        return max(error.retry_after_s or 0, self._waited_s, 1)  # exponential backoff

    def _group_rows(
        self, numbers: list[str], exchange: ExchangeResult
    ) -> dict[str, list[dict[str, Value]]]:
        by, fields = self._plan.by, self._plan.fields
        # A row has a local number as the source stores it, and nodes compare it in NFC.
        keys = {number: unicodedata.normalize("NFC", number) for number in numbers}
        groups: dict[str, list[dict[str, Value]]] = {key: [] for key in keys.values()}
        for row in exchange:
            number = row.get(by) if len(numbers) > 1 else numbers[0]
            rows = groups.get(unicodedata.normalize("NFC", str(number)))
            if rows is None:  # its owner would otherwise seem absent
                raise ResponseMismatch("a row belongs to none of the requested numbers")
            rows.append({name: row[name] for name in fields})
        return {number: groups[key] for number, key in keys.items()}

    def _report_malformed(self, given: str) -> LookupResult:
        remedy = f"{self._plan.number_format[:1].upper()}{self._plan.number_format[1:]}."
        if not isinstance(given, str):
            remedy = f"Pass a string with any leading zeros, not {type(given).__name__}."
        message = f"It is not a valid value of {self._plan.by}."
        error = ConcordatError(message, code="malformed-number", remedy=remedy)
        error.error_class, error.may_have_run = "invalid-request", False
        return LookupResult(given, "malformed", error)


def _is_sendable(number: object) -> bool:
    return (
        isinstance(number, str)
        and len(number) <= NUMBER_LENGTH_MAX
        and _SURROGATE.search(number) is None
    )
