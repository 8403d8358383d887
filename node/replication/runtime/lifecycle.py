"""Starts a node together with its features, and shuts them down in order.

Each feature has one `set_up_…` function, which builds its components and registers them here.

Startup:

1. The node opens its peer port and serves the RPC handlers.
2. The `on_startup` callbacks run.
3. The background workers start, most of them once the node has caught up with the ledger.

Shutdown:

4. The workers are cancelled.
5. The `on_shutdown` callbacks run concurrently, while records can still be certified.
6. The node stops.
7. The `resources` are closed, in the reverse order of their registration.
"""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from contextlib import AsyncExitStack

from node.errors import SigningUnavailable, describe_unavailable
from node.replication.peers.rpc import ResponsePart, RpcError, RpcHandler, hosted_method_name
from node.replication.runtime.node import Node
from node.system.periodic import Worker, background_tasks

SHUTDOWN_TIMEOUT_S = 30.0
"""Maximum time that a stopping node waits for its last records to be certified."""


class Lifecycle:
    """The RPC handlers, background workers and resources of a node's features.

    Register everything before `start`. Call `aclose` even if the node was never started.

    Attributes:
        resources: Stores and connection pools, which are closed after the node has stopped.
    """

    def __init__(self, node: Node) -> None:
        self.node = node
        self.resources = AsyncExitStack()
        self._running = AsyncExitStack()
        self._rpc_handlers: dict[str, RpcHandler] = {}
        self._workers: list[Worker] = []
        self._startup_callbacks: list[Callable[[], None]] = []
        self._shutdown_callbacks: list[Callable[[], Awaitable[None]]] = []

    def add_rpc_handlers(
        self,
        handlers: Mapping[str, RpcHandler],
        *,
        department: str | None = None,
        even_out_of_service: bool = False,
    ) -> None:
        """Serve RPC methods, by name, while the node is in service.

        Args:
            department: The department that they serve, or None if they belong to the node. A
                department is served only once the node has caught up with the ledger.
            even_out_of_service: The handlers decide themselves what to do in both cases.
        """
        for method, handler in handlers.items():
            if department is not None and department != self.node.config.node.department:
                method = hosted_method_name(method, department)
            if not even_out_of_service:
                handler = self._while_serving(handler, needs_ledger=department is not None)
            self._rpc_handlers[method] = handler

    def _while_serving(self, handler: RpcHandler, *, needs_ledger: bool) -> RpcHandler:
        """Wrap an RPC handler so that it aborts as soon as the node goes out of service."""
        catch_up = self.node.catch_up

        async def guarded(sender: bytes, body: bytes) -> AsyncGenerator[ResponsePart]:
            self._check_serving()
            if needs_ledger and not await catch_up.wait_during_startup():
                raise RpcError("not-ready", catch_up.describe_progress())
            chunks = handler(sender, body)
            try:
                async for chunk in chunks:
                    self._check_serving()
                    yield chunk
            except SigningUnavailable as error:
                raise RpcError(*describe_unavailable(error)) from None
            finally:
                if isinstance(chunks, AsyncGenerator):
                    await chunks.aclose()

        return guarded

    def _check_serving(self) -> None:
        reason = self.node.out_of_service
        if reason is not None:
            raise RpcError("out-of-service", reason)

    def add_worker(self, worker: Worker, *, start_immediately: bool = False) -> None:
        """Run a background task until the node shuts down.

        Args:
            start_immediately: Do not wait until the node has caught up with the ledger
                (`runtime.catch_up`) and trusts its clock (`runtime.clock_guard`).
        """

        async def run() -> None:
            if not start_immediately:
                await self.node.wait_until_caught_up()
                await self.node.clock_guard.wait_until_trusted()
            await worker()

        self._workers.append(run)

    def on_startup(self, callback: Callable[[], None]) -> None:
        """Call a function once the node has started."""
        self._startup_callbacks.append(callback)

    def on_shutdown(self, callback: Callable[[], Awaitable[None]]) -> None:
        """Finish pending work before the node stops. This is skipped if the node has failed."""
        self._shutdown_callbacks.append(callback)

    async def start(self) -> None:
        """Start the node and its features.

        Raises:
            Unavailable: The peer port is in use.
        """
        await self.node.start(self._rpc_handlers)
        self._running.push_async_callback(self._finish_pending_work)
        for callback in self._startup_callbacks:
            callback()
        workers = [self.node.clock_guard.run, *self._workers]
        await self._running.enter_async_context(background_tasks(workers))

    async def aclose(self) -> None:
        """Shut down whatever has been started, and close the resources."""
        async with self.resources:
            try:
                await self._running.aclose()
            finally:
                await self.node.stop()

    async def _finish_pending_work(self) -> None:
        if self.node.failed.done():
            return
        deadline = asyncio.get_running_loop().call_later(SHUTDOWN_TIMEOUT_S, self.node.events.stop)
        shutdowns = [callback() for callback in self._shutdown_callbacks]
        await asyncio.gather(*shutdowns, return_exceptions=True)
        deadline.cancel()
