"""An exchange from its admission until its receipt is certified, and the RPCs that wait for it."""

import asyncio
from typing import get_args

from contracts.exchanges import ExchangeRequest
from node.gateway.exchange.messages import CallEnvelope
from node.gateway.exchange.provider.adapter import Interruption
from node.gateway.exchange.provider.exchange_table import ProviderExchange
from node.replication.peers.rpc import RpcError


class Preparation:
    """Lets an exchange run in a task that outlives the consumer's connection.

    Until the exchange gets a slot of its source, anything may cancel the task. From then on the
    task runs to its end, because a read needs a receipt. Only the read itself can be interrupted,
    if its adapter allows that.

    Attributes:
        sender: Id of the consumer's node.
        call: The rest of the request, if it is a service call.
        interrupted_by: What may interrupt the exchange now.
        interruption: The error that ends a running read.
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
        self.interruption: asyncio.Future[RpcError] = self._loop.create_future()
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
        """End the read, or cancel a task that has not started one, if this cause may do so."""
        if cause not in self.interrupted_by:
            return
        if self.has_started:
            self.interrupted_by = ()
            self.interruption.set_result(RpcError(code, detail))
        elif self.task.cancel():
            self.dismiss(code, detail)
