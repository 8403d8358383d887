"""The provider's side of an exchange: the `exchange`, `call`, `resume` and `close` RPCs.

`Provider` leads each request through the pipeline:

    authorize                  `RequestAuthorizer`, `Reservations`; for a call, `CallReceiver`
    fetch                      an `Adapter`, in a thread of a `SourcePool`
    identify data subjects     the same `Adapter`; `ResponseBuilder` tags them
    spool                      `Spool`
    certify receipt            `ReceiptCertifier`
    release                    chunk by chunk through the `ReleaseGate`

Any step can end the exchange. A refusal is recorded as a denial (`DenialRecorder`). If the data
caused it, the refusal needs a receipt as data does. If the release does not complete, the
`ExchangeTable` has the receipt voided (`VoidRecorder`).
"""

import asyncio
from collections.abc import AsyncIterator, Coroutine, Sequence
from contextlib import nullcontext
from dataclasses import dataclass, field, replace
from functools import cached_property, partial
from typing import Any

import structlog

from contracts.catalogue import is_export_query
from contracts.exchanges import ExchangeRequest
from contracts.grants import Grant, get_grant
from ledger.codec import encode
from ledger.errors import Malformed
from ledger.quotas import FairQuota
from node.credentials.record_signer import RecordSigner
from node.errors import Unavailable, describe_unavailable
from node.exchange.messages import CALL_ENVELOPE, RESUME, CallEnvelope, ReleaseHeader, is_large
from node.exchange.provider.authorizer import CATCH_UP_S, RequestAuthorizer
from node.exchange.provider.call_receiver import CallReceiver
from node.exchange.provider.denials import DenialRecorder
from node.exchange.provider.exchange_table import ExchangeState, ExchangeTable, ProviderExchange
from node.exchange.provider.receipt_certifier import ReceiptCertifier, wait_for_receipt
from node.exchange.provider.release_clock import ReleaseClock
from node.exchange.provider.release_gate import StopReason
from node.exchange.provider.report_checker import ReportChecker
from node.exchange.provider.reservations import Reservations
from node.exchange.provider.response_builder import (
    AccessLogSource,
    ConsentSource,
    Denied,
    PreparedResponse,
    ResponseBuilder,
)
from node.exchange.provider.revocations import RevocationSubmitter
from node.exchange.provider.voids import VoidRecorder
from node.exchange.provider.write_executor import WriteExecutor
from node.exchange.report_receipts import ReceiptPreparer
from node.exchange.span_attributes import describe_grant
from node.exchange.spool import ResultDiscarded, Spool
from node.exchange.subject_tags import TagKeys
from node.exchange.task_set import TaskSet
from node.exchange.vault import Vault
from node.peers.rpc import ResponsePart, RpcError
from node.runtime.node import Node
from node.sources.base import SourceRegistry
from node.system import tracing
from node.system.threads import in_thread

EXPORT_POLL_S = 0.1
"""Interval at which the read of an export is checked for a reason to cancel it."""

RENEWAL_RETRY_S = 0.1
"""Delay after a read barrier that failed to renew the window of a long transfer."""

STOPPING = StopReason("out-of-service", "the provider's node is stopping")
CLOSED = StopReason("cancelled", "the consumer gave up the transfer")

log = structlog.get_logger("concordat.exchange")


@dataclass(slots=True)
class _Preparation:
    """An exchange whose receipt has not been submitted yet.

    Attributes:
        sender: Id of the consumer's node.
        call: The rest of the request, if it is a service call.
        slots: The quota in which the exchange has its concurrency slot.
        is_closed: Whether the consumer has given up its export or access log.
    """

    request: ExchangeRequest
    sender: bytes
    call: CallEnvelope | None
    is_export: bool
    slots: FairQuota[str]
    is_closed: bool = False
    task: asyncio.Task[ProviderExchange] = field(init=False)

    @property
    def is_access_log(self) -> bool:
        """True if a portal requests a person's access log."""
        return self.call is None and self.request.access_log_period is not None

    @property
    def is_cancellable(self) -> bool:
        """True for long reads, which stop when their consumer gives up."""
        return self.is_export or self.is_access_log


@dataclass(slots=True)
class _Part:
    """Chunks that pass the gate together: all of a small result, or one of a larger.

    Attributes:
        prefix: Messages that precede the chunks.
        chunk: The only chunk, if it was read ahead.
        needs_window: Whether the part was held back because the release window had expired.
    """

    numbers: range
    prefix: tuple[bytes, ...] = ()
    chunk: bytes | None = None
    needs_window: bool = False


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
        export_spool: Spool,
        tag_keys: TagKeys,
        access_log: AccessLogSource,
        consents: ConsentSource,
    ) -> None:
        self._node = node
        self._author = author
        self._vault = vault
        self._clock = ReleaseClock(node)
        self._tasks = TaskSet()
        self._reservations = Reservations(vault)
        self._starting: dict[bytes, _Preparation] = {}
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
            export_spool=export_spool,
            tag_keys=self.tag_keys,
            access_log=access_log,
            consents=consents,
        )
        self._calls = CallReceiver(node=node, sources=sources)
        self._table = self._create_table()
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
        self._writes = WriteExecutor(
            node=node,
            author=author,
            vault=vault,
            authorizer=self._authorizer,
            builder=self._builder,
            certifier=self._certifier,
            reservations=self._reservations,
            tasks=self._tasks,
        )

    def _create_table(self) -> ExchangeTable:
        return ExchangeTable(
            in_flight_max=self._node.config.limits.exchanges_in_flight_max,
            spool_bytes_max=self._node.config.limits.spool_bytes_max,
            vault=self._vault,
            voids=self._voids,
            clock=self._clock,
        )

    @cached_property
    def report_preparer(self) -> ReceiptPreparer:
        """Prepares receipts for the exchanges through the department's own gateway."""
        department = self._author.department
        return ReceiptPreparer(
            node=self._node, department=department, vault=self._vault, tag_keys=self.tag_keys
        )

    @cached_property
    def report_checker(self) -> ReportChecker:
        """Enforces grants for the department's own gateway."""
        return ReportChecker(
            node=self._node,
            author=self._author,
            vault=self._vault,
            preparer=self.report_preparer,
            revocations=self.revocations.pending,
            denials=self._denials,
        )

    @property
    def in_flight(self) -> int:
        """The number of exchanges in progress, for all consumers."""
        return self._table.slots.used + self._table.export_slots.used

    @property
    def served(self) -> int:
        """The number of completed exchanges since the node started."""
        return self._table.served

    @property
    def denied(self) -> int:
        """The number of denied requests since the node started."""
        return self._denials.denied

    def recover(self) -> None:
        """Settle the revocations, releases and writes that the last shutdown interrupted."""
        self.revocations.recover()
        self._voids.recover()
        self._writes.recover()

    async def stop(self) -> None:
        """Void the releases in progress, and wait until all records are submitted.

        Running queries and calls finish first: their data subjects are already counted, so they
        need receipts. Running exports are cancelled.
        """
        self._calls.stop()
        self._tasks.request_stop()
        starting = [preparation.task for preparation in self._starting.values()]
        await asyncio.gather(*starting, return_exceptions=True)
        self._table.stop_all(STOPPING)
        await self._certifier.stop()
        await self.report_checker.stop()
        await self._tasks.join()
        await self._denials.stop()
        await self._voids.stop()
        await self._vault.flush()

    async def serve_call(self, sender: bytes, body: bytes) -> AsyncIterator[ResponsePart]:
        """Handle the `call` RPC, whose body is an encoded `CallEnvelope`, like `serve`."""
        try:
            call = CALL_ENVELOPE.decode(body)
        except Malformed as error:
            raise RpcError("malformed-request", str(error)) from None
        async for part in self.serve(sender, call.signed, call):
            yield part

    async def serve(
        self, sender: bytes, body: bytes, call: CallEnvelope | None = None
    ) -> AsyncIterator[ResponsePart]:
        """Handle the `exchange` RPC: yield the release for a signed request.

        Args:
            sender: Id of the calling node.
            body: An encoded `SignedRequest`.

        Raises:
            RpcError: The request was refused or failed, or the release was stopped.
        """
        if self._tasks.is_stopping:
            raise RpcError("not-ready", STOPPING.detail)
        signed, request = self._authorizer.parse(sender, body)
        consumer = request.consumer
        is_export = call is None and is_export_query(request.query)
        slots = self._table.export_slots if is_export else self._table.slots
        if not slots.acquire(consumer):
            raise RpcError("busy", f"too many exchanges for {consumer} are in progress")
        is_new = False
        try:
            await self._author.identity.wait_for_record_key()  # or there could be no receipt
            await self._vault.ready()
            self._authorizer.authenticate(signed, request)
            is_new = self._authorizer.claim_id(request.exchange_id)
        except Unavailable as error:  # the node's alarm has the details
            raise RpcError(*describe_unavailable(error)) from None
        finally:
            if not is_new:
                slots.release(consumer)
        if not is_new:
            raise RpcError("repeated-exchange", "this exchange id was already used")
        preparation = _Preparation(request, sender, call, is_export, slots)
        self._start(preparation)
        try:
            exchange = await asyncio.shield(preparation.task)
        finally:
            if preparation.is_access_log and not preparation.task.done():
                preparation.is_closed = True
        is_header_only = is_large(exchange.prepared.result.size_bytes)
        async for part in self._release(exchange, start=0, is_header_only=is_header_only):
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
        preparation = self._starting.get(resume.exchange_id)
        if preparation is not None and speaks_for_consumer(preparation.request.consumer):
            await asyncio.shield(preparation.task)
        exchange = self._table.get(resume.exchange_id)
        if exchange is None or not speaks_for_consumer(exchange.prepared.request.consumer):
            raise RpcError(
                "unknown-exchange", "this node does not have the exchange; send a new request"
            )
        async for part in self._release(exchange, start=min(resume.number, exchange.sent)):
            yield part

    async def close(self, sender: bytes, body: bytes) -> AsyncIterator[ResponsePart]:
        """Handle the `close` RPC: discard a transfer that its consumer will not resume.

        The read of an export is cancelled, and an incomplete long transfer is voided. Other ids are
        ignored.

        Args:
            sender: Id of the calling node.
            body: The exchange id.
        """
        speaks_for_consumer = partial(self._authorizer.speaks_for, sender)
        preparation = self._starting.get(body)
        exchange = self._table.get(body)
        if preparation is not None and speaks_for_consumer(preparation.request.consumer):
            preparation.is_closed = preparation.is_export
        if (
            exchange is not None
            and exchange.is_long
            and speaks_for_consumer(exchange.prepared.request.consumer)
        ):
            self._table.stop(exchange, CLOSED)
        yield b""

    def _start(self, preparation: _Preparation) -> None:
        """Prepare a new exchange in a task that outlives a cancelled or disconnected call.

        Otherwise a consumer could infer from the grant's limits what was read for it, without a
        trace on the ledger.
        """
        exchange_id = preparation.request.exchange_id
        self._starting[exchange_id] = preparation
        preparation.task = asyncio.create_task(self._prepare(preparation))
        preparation.task.add_done_callback(lambda _: self._starting.pop(exchange_id))

    async def _prepare(self, preparation: _Preparation) -> ProviderExchange:
        """Run the pipeline up to the submission of the receipt. On failure, free the slot."""
        request = preparation.request
        prepared = None
        try:
            # Batches of receipts do not wait for a long read.
            with nullcontext() if preparation.is_cancellable else self._certifier.expect_receipt():
                authorized = await self._authorizer.authorize(request)
                tracing.set_attributes(describe_grant(authorized))
                prepared = await self._fetch_within_limits(preparation, authorized)
        except Denied as denied:
            self._denials.record_denial(request, denied.code)
            raise RpcError(denied.code, denied.detail) from None
        except RpcError as failure:
            self._denials.record_failure(request, failure.code)
            raise
        finally:
            if prepared is None:
                preparation.slots.release(request.consumer)
        exchange = self._table.add(prepared, preparation.slots)
        self._certifier.submit(exchange)
        if preparation.is_closed:
            self._table.stop(exchange, CLOSED)
        return exchange

    async def _fetch_within_limits(
        self, preparation: _Preparation, authorized: Grant
    ) -> PreparedResponse:
        """Read the data and charge its amounts. Excess data becomes a refusal with a receipt."""
        request = preparation.request
        clock = self._node.ledger_clock
        try:
            refusal = self._reservations.begin(
                self._reload_grant(authorized), time_ms=clock.now_ms()
            )
        except Unavailable as error:
            raise RpcError(*describe_unavailable(error)) from None
        if refusal is not None:
            raise Denied(refusal.code, refusal.detail)
        try:
            if preparation.call is not None:
                prepared = await self._call(preparation, preparation.call, authorized)
            elif preparation.is_cancellable:
                read = self._builder.prepare(request, authorized)
                prepared = await self._supervise(read, preparation)
            else:
                prepared = await self._builder.prepare(request, authorized)
            refusal = self._reservations.charge(prepared.grant, prepared.exact_amount)
            if refusal is not None:
                prepared = self._builder.replace_with_refusal(prepared, refusal)
        except BaseException:
            self._reservations.end(request.grant_id, has_receipt=False)
            raise
        return prepared

    async def _call(
        self, preparation: _Preparation, call: CallEnvelope, grant: Grant
    ) -> PreparedResponse:
        """Check a service call, and then call the service."""
        request = preparation.request
        async with self._calls.receive(preparation.sender, call, request, grant) as adapter:
            if adapter.parsed.operation.effect == "write":
                return await self._writes.execute(request, grant, adapter)
            return await self._builder.prepare(request, grant, adapter)

    async def _supervise(
        self, read: Coroutine[Any, Any, PreparedResponse], preparation: _Preparation
    ) -> PreparedResponse:
        """Run a long read, and cancel it once its result could not be released.

        None of the reasons depends on the data, so a cancelled read needs no receipt.
        """
        task = asyncio.create_task(read)
        try:
            while not await _wait(task, EXPORT_POLL_S):
                if self._tasks.is_stopping or preparation.is_closed:
                    reason = CLOSED if preparation.is_closed else STOPPING
                    raise RpcError(reason.code, reason.detail)
                refusal = self._authorizer.find_grant_change_refusal(preparation.request)
                if refusal is not None:
                    raise Denied(refusal.code, refusal.detail)
            return task.result()
        finally:
            task.cancel()

    def _reload_grant(self, stale: Grant) -> Grant:
        return get_grant(self._node.executed_view(), stale.grant_id) or stale

    async def _renew_window(self, exchange: ProviderExchange) -> bool:
        """Give an exchange a new gate, unless it has ended or was stopped permanently.

        Like the first window, the new one starts before a proof that this node knows all committed
        records: a read barrier takes the place of the receipt's certificate.

        Returns:
            False if no majority answered the read barrier.
        """
        start_ms = self._clock.monotonic_ms()
        if await self._node.read_barrier(timeout_s=CATCH_UP_S) is None:
            return False
        previous = exchange.gate
        request = exchange.prepared.request
        is_final = previous.stopped is not None and not previous.stopped.is_window_expiry
        if is_final or exchange.state is ExchangeState.ENDED:
            return True
        exchange.gate = replace(previous, submitted_ms=start_ms, stopped=None)
        current = get_grant(self._node.executed_view(), request.grant_id)
        if current is None or current.version != request.grant_version:
            exchange.gate.stop(StopReason("version-mismatch", "the grant has a newer version"))
        return True

    async def _release(
        self, exchange: ProviderExchange, *, start: int, is_header_only: bool = False
    ) -> AsyncIterator[ResponsePart]:
        """Yield the chunks from number `start` on. The header passes the gate with the first.

        Each part is a function that the RPC server calls in the loop iteration in which it writes
        the chunk. So the gate's decision is current, and a slow consumer of rows uses no memory.
        The larger chunks of a long transfer are read ahead in a thread, one at a time.
        """
        receipt = await wait_for_receipt(exchange)
        prepared = exchange.prepared
        result = exchange.prepared.result
        header = encode(
            ReleaseHeader(
                receipt_record=receipt.record.record_id,
                item=exchange.item,
                response_blinding=prepared.blinding,
                media_type=prepared.media_type,
                size_bytes=result.size_bytes,
                hashes=tuple(result.hashes),
                subjects=prepared.subject_proofs,
                rows=prepared.row_count,
                outcome_record=None if prepared.early is None else prepared.early.outcome_record,
                second_record=None if prepared.early is None else prepared.early.second_record,
                consents=exchange.gate.consents,
                warnings=prepared.warnings,
            )
        )
        step = result.count if result.is_small else 1
        stop = 0 if is_header_only else result.count
        for number in range(start, max(start + 1, stop), step):
            numbers = range(number, min(number + step, stop))
            prefix = (header,) if number == start else ()
            part = _Part(numbers, prefix)
            if exchange.is_long and numbers:
                part.chunk = await self._read_ahead(exchange, number)
            yield partial(self._pass_gate, exchange, part)
            while part.needs_window:
                if not await self._renew_window(exchange):
                    await self._tasks.sleep(RENEWAL_RETRY_S)
                yield partial(self._pass_gate, exchange, part)
        if exchange.is_complete:
            self._table.close(exchange)

    async def _read_ahead(self, exchange: ProviderExchange, number: int) -> bytes | None:
        """Return a chunk, or None if the exchange has ended, in which case its gate says why."""
        try:
            return await in_thread(exchange.prepared.result.chunk, number)
        except ResultDiscarded:
            return None
        except Unavailable as error:
            log.error("cannot read spooled result", error=str(error), remedy=error.remedy)
            self._table.stop(exchange, StopReason(*describe_unavailable(error)))
            return None

    def _pass_gate(self, exchange: ProviderExchange, part: _Part) -> Sequence[bytes]:
        """Return the part's prefix and chunks, or nothing if it needs a new window first.

        Raises:
            RpcError: The gate refuses.
        """
        result = exchange.prepared.result
        gate = exchange.gate
        chunks = part.prefix
        size_bytes = 0
        if gate.stopped is None:
            for number in part.numbers:
                chunk = part.chunk
                if not chunk:
                    chunk = result.chunk(number)
                chunks = (*chunks, chunk)
                if number >= exchange.sent:  # each chunk counts once
                    size_bytes += len(chunk)
        reason = gate.admit(size_bytes, self._clock.context(), self.revocations.pending)
        may_renew = exchange.is_long and exchange.state is ExchangeState.OPEN
        part.needs_window = may_renew and reason is not None and reason.is_window_expiry
        if part.needs_window:
            return ()
        if reason is not None:
            self._table.close(exchange)
            raise RpcError(reason.code, reason.detail)
        self._table.advance(exchange, part.numbers.stop)
        return chunks


async def _wait(task: asyncio.Task[Any], timeout_s: float) -> bool:
    """Wait for a task without ever cancelling it. Return True if it is done."""
    await asyncio.wait([task], timeout=timeout_s)
    return task.done()
