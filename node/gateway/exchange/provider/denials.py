"""Records denied and failed exchange requests on the ledger, with equal ones aggregated."""

import asyncio
from contextlib import suppress
from typing import Literal

import msgspec

from common.error_codes import is_failure
from contracts.exchanges import (
    Denial,
    ExchangeRequest,
    request_commitment,
)
from ledger.codec import encode_for_peer
from ledger.quotas import FairQuota
from node.gateway.exchange.batcher import TRANSIENT_REJECTIONS, Batcher
from node.gateway.exchange.provider.release_clock import ReleaseClock
from node.gateway.exchange.provider.release_gate import ReleaseGate
from node.gateway.exchange.task_set import TaskSet
from node.replication.credentials.record_signer import RecordSigner
from node.replication.replica.ports import Rejected
from node.replication.runtime.node import Node

DENIAL_DELAY_S = 0.2
"""How long equal denials are aggregated before they are submitted."""

FAILURE_INTERVAL_S = 10.0
"""Interval at which the failures of all grants, such as an unavailable source, are submitted.

It bounds how late the console of another node learns that a service is failing.
"""

RESPONSE_WAIT_S = 1.0
"""How long a service's response waits for its denial, if its release window leaves the time."""

RETRY_S = 1.0
"""Delay before a denial that the ledger could not accept is submitted again."""

RESPONSE_ATTEMPTS_MAX = 30
"""How often the denial of a response is submitted. After that, its call counts as served."""

PENDING_MAX = 1_000
"""Maximum number of distinct denials that wait for submission, shared fairly among consumers."""

_Key = tuple[bytes, str, str]
"""Grant id, consumer and error code. The id is empty for grants that do not exist."""


class DenialRecorder:
    """Puts denials on the ledger.

    Attributes:
        denied: Number of denied requests since the node started, without failures.
    """

    def __init__(
        self, *, node: Node, author: RecordSigner, clock: ReleaseClock, tasks: TaskSet
    ) -> None:
        self._node = node
        self._clock = clock
        self._tasks = tasks
        self._batcher = Batcher(
            "exchange.denials", node=node, author=author, delay_s=lambda: DENIAL_DELAY_S
        )
        self._pending: dict[_Key, tuple[bytes, Denial]] = {}
        self._quota: FairQuota[str] = FairQuota(PENDING_MAX)
        self.denied = 0

    def record(self, request: ExchangeRequest, code: str, *, has_receipt: bool = False) -> None:
        """Record that a request was refused or failed, unless it is only left to another node."""
        if code == "not-ready":
            return
        if not is_failure(code):
            self.denied += 1
        if has_receipt or not is_failure(code):
            delay_s = DENIAL_DELAY_S
        else:
            delay_s = FAILURE_INTERVAL_S - self._clock.monotonic_s() % FAILURE_INTERVAL_S
        self._add(request.grant_id, self._build_denial(request, code), delay_s)

    async def record_response(self, request: ExchangeRequest, code: str, gate: ReleaseGate) -> None:
        """Record one of `RESPONSE_CODES` for a certified receipt, and wait for the ledger.

        The denial names the exchange, so it shares its record but is not merged with others. It
        should precede the acknowledgement, which alone would show that the service works.
        """
        denial = self._build_denial(request, code)
        submitted = asyncio.Event()
        self._tasks.spawn(self._submit_response(request.grant_id, denial, submitted))
        wait_s = min(RESPONSE_WAIT_S, self._clock.remaining_s(gate) / 2)
        with suppress(TimeoutError):
            await asyncio.wait_for(submitted.wait(), wait_s)

    async def stop(self) -> None:
        """Submit the queued denials and wait for the outcome."""
        await self._batcher.stop()

    def _build_denial(self, request: ExchangeRequest, code: str) -> Denial:
        commitment = request_commitment(self._node.first_ledger_id, request)
        return Denial(request.exchange_id, request.consumer, commitment, code=code, count=1)

    def _add(self, grant_id: bytes, denial: Denial, delay_s: float) -> None:
        key = (b"" if denial.code == "unknown-grant" else grant_id, denial.consumer, denial.code)
        if key in self._pending:
            grant_id, first = self._pending[key]
            count = first.count + denial.count
            self._pending[key] = grant_id, msgspec.structs.replace(first, count=count)
        elif self._quota.acquire(denial.consumer):
            self._pending[key] = grant_id, denial
            self._tasks.spawn(self._submit_after(delay_s, key))

    async def _submit_after(self, delay_s: float, key: _Key) -> None:
        await self._tasks.sleep(delay_s)
        grant_id, denial = self._pending.pop(key)
        self._quota.release(denial.consumer)
        if await self._submit(grant_id, denial) == "retry":
            self._add(grant_id, denial, RETRY_S)

    async def _submit_response(self, grant_id: bytes, denial: Denial, done: asyncio.Event) -> None:
        for _ in range(RESPONSE_ATTEMPTS_MAX):
            result = await self._submit(grant_id, denial, delay_s=0)
            done.set()
            if result == "done":
                return
            await self._tasks.sleep(RETRY_S)

    async def _submit(
        self, grant_id: bytes, denial: Denial, *, delay_s: float | None = None
    ) -> Literal["done", "retry"]:
        data = encode_for_peer(denial, self._node.rules)
        outcome = await self._batcher.add(grant_id, data, requests=denial.count, delay_s=delay_s)
        is_transient = isinstance(outcome, Rejected) and outcome.code in TRANSIENT_REJECTIONS
        return "retry" if is_transient and not self._tasks.is_stopping else "done"
