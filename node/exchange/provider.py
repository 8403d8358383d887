"""The provider's side of an exchange: the `exchange` and `resume` RPCs.

`Provider` leads each request through the pipeline:

    authorize                  `RequestAuthorizer`, `Reservations`
    fetch                      `ResponseBuilder`, in a thread of a `SourcePool`
    identify data subjects     `SubjectCollector`, with `TagKeys`
    spool                      `ResponseBuilder`, into the `Spool`
    certify receipt            `ReceiptCertifier`
    release                    chunk by chunk through the `ReleaseGate`

Any step can end the exchange. A refusal is recorded as a denial (`DenialRecorder`). If the data
caused it, the refusal needs a receipt as data does. If the release does not complete, the
`ExchangeTable` has the receipt voided (`VoidRecorder`).
"""

import asyncio
from collections.abc import AsyncIterator, Sequence
from functools import partial

import msgspec

from contracts.exchanges import (
    ExchangeRequest,
)
from contracts.grants import Grant, get_grant
from ledger.codec import encode
from ledger.errors import Malformed
from node.credentials.record_signer import RecordSigner
from node.errors import Unavailable
from node.exchange.authorizer import CATCH_UP_S, RequestAuthorizer
from node.exchange.batcher import DISK_UNAVAILABLE
from node.exchange.denials import DenialRecorder
from node.exchange.exchange_table import ExchangeTable, ProviderExchange
from node.exchange.receipt_certifier import ReceiptCertifier, wait_for_receipt
from node.exchange.release_clock import ReleaseClock
from node.exchange.release_gate import ReleaseGate, StopReason
from node.exchange.reservations import Reservations
from node.exchange.response_builder import (
    AccessLogSource,
    Denied,
    PreparedResponse,
    ResponseBuilder,
)
from node.exchange.revocations import RevocationSubmitter
from node.exchange.spool import RESUME, ReleaseHeader, Spool
from node.exchange.subject_tags import TagKeys
from node.exchange.task_set import TaskSet
from node.exchange.vault import Vault
from node.exchange.voids import VoidRecorder
from node.peers.rpc import ResponsePart, RpcError
from node.runtime.node import Node
from node.sources.base import SourceRegistry


class Provider:
    """The server side of the exchange gateway, for one department.

    Attributes:
        tag_keys: The keys of the department's subject tags.
        revocations: Revocations and suspensions that this node is submitting.
    """

    def __init__(
        self,
        *,
        node: Node,
        author: RecordSigner,
        sources: SourceRegistry,
        vault: Vault,
        spool: Spool,
        tag_keys: TagKeys,
        access_log: AccessLogSource,
    ) -> None:
        self._node = node
        self._vault = vault
        self._clock = ReleaseClock(node)
        self._tasks = TaskSet()
        self._reservations = Reservations(vault)
        self._starting: dict[bytes, tuple[str, asyncio.Task[ProviderExchange]]] = {}
        self.tag_keys = tag_keys
        self.revocations = RevocationSubmitter(
            node=node, author=author, vault=vault, tasks=self._tasks
        )
        self._denials = DenialRecorder(
            node=node, author=author, clock=self._clock, tasks=self._tasks
        )
        self._voids = VoidRecorder(node=node, author=author, vault=vault, tasks=self._tasks)
        self._authorizer = RequestAuthorizer(
            node=node,
            department=author.department,
            vault=vault,
            revocations=self.revocations.pending,
        )
        self._builder = ResponseBuilder(
            node=node,
            sources=sources,
            vault=vault,
            spool=spool,
            tag_keys=self.tag_keys,
            access_log=access_log,
        )
        self._table = ExchangeTable(
            in_flight_max=node.config.limits.exchanges_in_flight_max,
            spool_bytes_max=node.config.limits.spool_bytes_max,
            vault=vault,
            voids=self._voids,
            clock=self._clock,
        )
        self._certifier = ReceiptCertifier(
            node=node,
            author=author,
            vault=vault,
            table=self._table,
            builder=self._builder,
            reservations=self._reservations,
            denials=self._denials,
            clock=self._clock,
        )

    @property
    def in_flight(self) -> int:
        """The number of exchanges in progress, for all consumers."""
        return self._table.slots.used

    @property
    def served(self) -> int:
        """The number of completed exchanges since the node started."""
        return self._table.served

    @property
    def denied(self) -> int:
        """The number of denied requests since the node started."""
        return self._denials.denied

    def recover(self) -> None:
        """Resume the revocations, and void the releases, that the last shutdown interrupted."""
        self.revocations.recover()
        self._voids.recover()

    async def stop(self) -> None:
        """Void the releases in progress, and wait until all records are submitted.

        Running reads finish first: their data subjects are already counted, so they need receipts.
        """
        self._tasks.request_stop()
        starting = [task for _, task in self._starting.values()]
        await asyncio.gather(*starting, return_exceptions=True)
        self._table.stop_all(StopReason("out-of-service", "the provider's node is stopping"))
        await self._certifier.stop()
        await self._tasks.join()
        await self._denials.stop()
        await self._voids.stop()
        await self._vault.flush()

    async def serve(self, sender: bytes, body: bytes) -> AsyncIterator[ResponsePart]:
        """Handle the `exchange` RPC: yield the release for a signed request.

        Args:
            sender: Id of the calling node.
            body: An encoded `SignedRequest`.

        Raises:
            RpcError: The request was refused or failed, or the release was stopped.
        """
        if self._tasks.is_stopping:
            raise RpcError("out-of-service", "the provider's node is stopping")
        signed, request = self._authorizer.parse(sender, body)
        consumer = request.consumer
        if not self._table.slots.acquire(consumer):
            raise RpcError("busy", f"too many exchanges for {consumer} are in progress")
        is_new = False
        try:
            await self._vault.ready()
            self._authorizer.authenticate(signed, request)
            is_new = self._authorizer.claim_id(request.exchange_id)
        except Unavailable:  # the node's alarm has the details
            raise RpcError("disk-unavailable", DISK_UNAVAILABLE) from None
        finally:
            if not is_new:
                self._table.slots.release(consumer)
        exchange = await (self._start(request) if is_new else self._repeat(request))
        async for part in self._release(exchange, start=0):
            yield part

    async def resume(self, sender: bytes, body: bytes) -> AsyncIterator[ResponsePart]:
        """Handle the `resume` RPC: continue an interrupted release under the same receipt.

        If the data is still being read, the response waits for it.

        Args:
            sender: Id of the calling node.
            body: An encoded `Resume`.

        Raises:
            RpcError: The exchange is unknown or failed, or the release was stopped.
        """
        try:
            resume = RESUME.decode(body)
        except Malformed as error:
            raise RpcError("malformed-request", str(error)) from None
        speaks_for_consumer = partial(self._authorizer.speaks_for, sender)
        consumer, task = self._starting.get(resume.exchange_id, ("", None))
        if task is not None and speaks_for_consumer(consumer):
            await asyncio.shield(task)
        exchange = self._table.get(resume.exchange_id)
        if exchange is None or not speaks_for_consumer(exchange.prepared.request.consumer):
            raise RpcError(
                "unknown-exchange", "this node does not have the exchange; send a new request"
            )
        async for part in self._release(exchange, start=min(resume.number, exchange.sent)):
            yield part

    async def _start(self, request: ExchangeRequest) -> ProviderExchange:
        """Prepare a new exchange in a task that outlives a cancelled or disconnected call.

        Otherwise a consumer could infer from the grant's limits what was read for it, without a
        trace on the ledger.
        """
        exchange_id = request.exchange_id

        def unregister(task: asyncio.Task[ProviderExchange]) -> None:
            self._starting.pop(exchange_id, None)
            if task.cancelled() or task.exception() is not None:
                self._table.repeatable.pop(exchange_id, None)

        task = asyncio.create_task(self._prepare(request))
        self._starting[exchange_id] = request.consumer, task
        if request.repeatable:
            self._table.repeatable[exchange_id] = task
        task.add_done_callback(unregister)
        return await asyncio.shield(task)

    async def _prepare(self, request: ExchangeRequest) -> ProviderExchange:
        """Run the pipeline up to the submission of the receipt. On failure, free the slot."""
        prepared = None
        try:
            with self._certifier.expect_receipt():
                authorized = await self._authorizer.authorize(request)
                prepared = await self._fetch_within_limits(request, authorized)
        except Denied as denied:
            self._denials.record_denial(request, denied.code)
            raise RpcError(denied.code, denied.detail) from None
        except RpcError as failure:
            self._denials.record_failure(request, failure.code)
            raise
        finally:
            if prepared is None:
                self._table.slots.release(request.consumer)
        exchange = self._table.add(prepared)
        self._certifier.submit(exchange)
        return exchange

    async def _fetch_within_limits(
        self, request: ExchangeRequest, authorized: Grant
    ) -> PreparedResponse:
        """Read the data and charge its amounts. Excess data becomes a refusal with a receipt."""
        clock = self._node.ledger_clock
        try:
            refusal = self._reservations.begin(self._refresh(authorized), time_ms=clock.now_ms())
        except Unavailable:
            raise RpcError("disk-unavailable", DISK_UNAVAILABLE) from None
        if refusal is not None:
            raise Denied(refusal.code, refusal.detail)
        try:
            prepared = await self._builder.prepare(request, authorized)
            refusal = self._reservations.charge(prepared.grant, prepared.exact_amount)
            if refusal is not None:
                prepared = self._builder.replace_with_refusal(prepared, refusal)
        except BaseException:
            self._reservations.end(request.grant_id, has_receipt=False)
            raise
        return prepared

    def _refresh(self, stale: Grant) -> Grant:
        return get_grant(self._node.executed_view(), stale.grant_id) or stale

    async def _repeat(self, request: ExchangeRequest) -> ProviderExchange:
        """Open a new release window for an exchange that is requested again.

        Like the first window, it starts before a proof that this node knows all committed records:
        a read barrier takes the place of the receipt's certificate.
        """
        task = self._table.repeatable.get(request.exchange_id)
        if task is None:
            raise RpcError(
                "repeated-exchange", "this exchange id was already used; send a new request"
            )
        exchange = await asyncio.shield(task)
        original = exchange.prepared.request
        if msgspec.structs.replace(original, created_ms=request.created_ms) != request:
            raise RpcError("repeated-exchange", "this exchange id belongs to a different request")
        await wait_for_receipt(exchange)
        start_ms = self._clock.monotonic_ms()
        if await self._node.read_barrier(timeout_s=CATCH_UP_S) is None:
            raise RpcError("not-certified", "no majority confirmed that this node is up to date")
        current = get_grant(self._node.executed_view(), request.grant_id)
        if current is None or current.version != request.grant_version:
            raise RpcError("version-mismatch", "the grant has a newer version")
        if self._table.repeatable.get(request.exchange_id) is not task:
            raise RpcError("repeated-exchange", "this exchange has ended; send a new request")
        previous = exchange.gate
        if previous.stopped is not None and not previous.stopped.is_window_expiry:
            raise RpcError(previous.stopped.code, previous.stopped.detail)
        exchange.gate = ReleaseGate(
            request.grant_id, start_ms, previous.height, delivered_bytes=previous.delivered_bytes
        )
        return exchange

    async def _release(
        self, exchange: ProviderExchange, *, start: int
    ) -> AsyncIterator[ResponsePart]:
        """Yield the chunks from number `start` on. The header passes the gate with the first.

        Each part is a function that the RPC server calls in the loop iteration in which it writes
        the chunk. So the gate's decision is current, and a slow consumer uses no memory.
        """
        receipt = await wait_for_receipt(exchange)
        prepared, result = exchange.prepared, exchange.prepared.result
        header = encode(
            ReleaseHeader(
                receipt.record.record_id,
                exchange.item,
                prepared.blinding,
                tuple(result.hashes),
                prepared.subject_proofs,
            )
        )
        yield partial(self._pass_gate, exchange, start, header)
        for number in range(start + 1, result.count):
            yield partial(self._pass_gate, exchange, number)
        if exchange.is_complete:
            self._table.close(exchange)

    def _pass_gate(
        self, exchange: ProviderExchange, number: int, *prefix: bytes
    ) -> Sequence[bytes]:
        """Return `prefix` and chunk `number`, if it exists. Raise RpcError if the gate refuses."""
        result, gate = exchange.prepared.result, exchange.gate
        chunks, size_bytes = prefix, 0
        if gate.stopped is None and number < result.count:
            chunk = result.chunk(number)
            chunks = (*prefix, chunk)
            size_bytes = 0 if number < exchange.sent else len(chunk)  # a resent chunk counts once
        reason = gate.admit(size_bytes, self._clock.context(), self.revocations.pending)
        if reason is not None:
            self._table.close(exchange)
            raise RpcError(reason.code, reason.detail)
        exchange.sent = max(exchange.sent, min(number + 1, result.count))
        return chunks
