"""An exchange from its admission until its receipt is certified, and the RPCs that wait for it.

    WAITING ── start_reading ──> READING ── interrupt, if the adapter allows it ──> INTERRUPTED

While the exchange is waiting, any interruption cancels its task. In the other states the task runs
to its end, because a read needs a receipt. An interruption then only makes the read fail.
"""

import asyncio
from collections.abc import Callable, Coroutine
from enum import Enum

from contracts.exchanges import ExchangeRequest
from contracts.request_signatures import RequestSignature
from node.gateway.exchange.messages import CallEnvelope
from node.gateway.exchange.provider.adapter import Adapter, Interruption
from node.gateway.exchange.provider.exchange_table import ProviderExchange
from node.replication.peers.rpc import RpcError

STOPPING = "the provider's node is stopping"
CLOSED = "the consumer gave up the transfer"


class PreparationState(Enum):
    """The states in the diagram above. The last one is kept when the task ends."""

    WAITING = 1
    READING = 2
    INTERRUPTED = 3


class Preparation:
    """Runs `prepare` in a task that outlives the consumer's connection, then calls `on_done`.

    Only its own methods change its attributes.

    Attributes:
        signature: The consumer's verified signature on the request.
        sender: Id of the consumer's node.
        call: The rest of the request, if it is a service call.
        interruption: The error that ends the read. It is set on entering `INTERRUPTED`.
        is_closed: Whether the consumer has said that it will not resume, in any state.
        error: What the consumer was told, if that happened before the task ended.
    """

    def __init__(
        self,
        request: ExchangeRequest,
        *,
        signature: RequestSignature,
        sender: bytes,
        call: CallEnvelope | None,
        deadline_s: float,
        prepare: Callable[[Preparation], Coroutine[None, None, ProviderExchange]],
        on_done: Callable[[Preparation], None],
    ) -> None:
        self.request = request
        self.signature = signature
        self.sender = sender
        self.call = call
        self.state = PreparationState.WAITING
        self.is_closed = False
        self.error: RpcError | None = None
        self._loop = asyncio.get_running_loop()
        self._deadline_s = deadline_s
        self._waiters_failed: asyncio.Future[None] = self._loop.create_future()
        self._read_interrupted_by: tuple[Interruption, ...] = ()
        self._waiters = 0
        self.interruption: asyncio.Future[RpcError] = self._loop.create_future()
        self.task = asyncio.create_task(prepare(self))
        self.task.add_done_callback(lambda _: on_done(self))

    @property
    def remaining_s(self) -> float | None:
        """The seconds until the caller's deadline, or None if it has none."""
        return self._deadline_s - self._loop.time() if self.request.timeout_ms else None

    async def wait(self) -> ProviderExchange:
        """Return the certified exchange, or raise `RpcError`."""
        self._waiters += 1
        try:
            outcomes = (self.task, self._waiters_failed)
            await asyncio.wait(outcomes, return_when=asyncio.FIRST_COMPLETED)
        finally:
            self._waiters -= 1
            if not self._waiters and not self.task.done():
                self.interrupt("disconnect", "cancelled", "the consumer has disconnected")
        if self.error is not None:
            raise self.error
        return self.task.result()

    def fail_waiters(self, code: str, detail: str) -> None:
        """End the consumer's wait with an error. The task continues."""
        if self.error is None:
            self.error = RpcError(code, detail)
            self._waiters_failed.set_result(None)

    def start_reading(self, adapter: Adapter) -> None:
        """Protect the task from cancellation, now that it has a slot of its source."""
        assert self.state is PreparationState.WAITING, "an exchange gets one slot"
        self.state = PreparationState.READING
        self._read_interrupted_by = adapter.interrupted_by

    def interrupt(self, cause: Interruption, code: str, detail: str) -> None:
        """Cancel a waiting exchange, or end a read that this cause may end."""
        if self.state is PreparationState.WAITING:
            if self.task.cancel():
                self.fail_waiters(code, detail)
        elif self.state is PreparationState.READING and cause in self._read_interrupted_by:
            self.state = PreparationState.INTERRUPTED
            self.interruption.set_result(RpcError(code, detail))

    def close(self) -> None:
        """Interrupt the exchange because its consumer has given up. Nothing will be released."""
        self.is_closed = True
        self.interrupt("close", "cancelled", CLOSED)

    def stop(self) -> None:
        """Interrupt the exchange because the node stops. Another node may take a waiting one."""
        code = "not-ready" if self.state is PreparationState.WAITING else "out-of-service"
        self.interrupt("stop", code, STOPPING)
