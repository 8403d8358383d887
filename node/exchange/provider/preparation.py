"""An exchange from its admission until its receipt is certified, and the RPCs that wait for it."""

import asyncio
from typing import get_args

from contracts.exchanges import ExchangeRequest
from node.exchange.messages import CallEnvelope
from node.exchange.provider.adapter import Interruption
from node.exchange.provider.exchange_table import ProviderExchange
from node.peers.rpc import RpcError


class Preparation:
    """Lets an exchange run in a task that outlives the consumer's connection.

    Until the read starts, anything may cancel the task. From then on only what the adapter allows
    does: otherwise a consumer could infer from the grant's limits what was read for it, without a
    trace on the ledger.

    Attributes:
        sender: Id of the consumer's node.
        call: The rest of the request, if it is a service call.
        interrupted_by: What may cancel `task` now.
        has_started: Whether the exchange has got a slot of its source.
        is_closed: Whether the consumer has said that it will not resume.
        error: What the consumer was told, if that happened before the task ended.
    """

    task: asyncio.Task[ProviderExchange]

    def __init__(self, request: ExchangeRequest, sender: bytes, call: CallEnvelope | None) -> None:
        self.request = request
        self.sender = sender
        self.call = call
        self.interrupted_by: tuple[Interruption, ...] = get_args(Interruption)
        self.has_started = False
        self.is_closed = False
        self.error: RpcError | None = None
        self._loop = asyncio.get_running_loop()
        self._deadline_s = self._loop.time() + request.timeout_ms / 1000
        self._dismissed: asyncio.Future[None] = self._loop.create_future()
        self._waiters = 0

    @property
    def remaining_s(self) -> float | None:
        """The seconds until the caller's deadline, or None if it has none."""
        return self._deadline_s - self._loop.time() if self.request.timeout_ms else None

    async def wait(self) -> ProviderExchange:
        """Return the certified exchange, or raise `RpcError`."""
        self._waiters += 1
        try:
            outcomes = (self.task, self._dismissed)
            await asyncio.wait(outcomes, return_when=asyncio.FIRST_COMPLETED)
        finally:
            self._waiters -= 1
            if not self._waiters and not self.task.done():
                self.interrupt("disconnect", "cancelled", "the consumer has disconnected")
        if self.error is not None:
            raise self.error
        return self.task.result()

    def dismiss(self, code: str, detail: str) -> None:
        """End the consumer's wait with an error. The task continues."""
        if self.error is None:
            self.error = RpcError(code, detail)
            self._dismissed.set_result(None)

    def interrupt(self, cause: Interruption, code: str, detail: str) -> None:
        """Cancel the task and dismiss the consumer, if this cause may do so now."""
        if cause in self.interrupted_by and self.task.cancel():
            self.dismiss(code, detail)
