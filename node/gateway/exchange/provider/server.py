"""The provider's side of an exchange: the `exchange`, `call`, `resume` and `close` RPCs.

`Provider._prepare` is the pipeline, which is the same for queries, exports, access logs and calls.
An `Adapter` supplies what differs between them. It has one step for each of these rules:

1. A request is checked against its grant before anything is done for it (`authorizer`).
2. It is reserved against the grant's limits, which concurrent requests share (`reservations`).
3. Its edition and query or call are checked, and its tag key obtained, before it takes a slot.
4. It waits for a slot of the source, or is shed (`bulkhead`). From then on it cannot be cancelled.
5. Consents are looked up only then, because even the time that this takes reveals them.
6. A write is sent only after its receipt is certified (`write_executor`). This replaces 7 and 8.
7. A read that reaches the source gets a receipt, even if it fails (`response_builder`).
8. Nothing is released until the receipt is certified (`receipt_certifier`).
9. A service's server error is recorded as a failure before it is released (`denials`).
10. An exchange without a receipt gives back its reservation, and the subjects that it counted.

Any step can end the exchange with an `RpcError`, which is recorded as a denial. If the release does
not complete, the `ExchangeTable` has the receipt voided.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import AsyncExitStack, contextmanager
from dataclasses import dataclass
from functools import cached_property, partial

import structlog

from common.error_codes import SERVICE_ERROR, SERVICE_REJECTED
from contracts.exchanges import ExchangeRequest
from contracts.grants import get_grant
from contracts.request_signatures import RequestSignature
from ledger.errors import Malformed
from node.errors import Unavailable, describe_unavailable
from node.gateway.exchange.admission import AdmissionController, Ticket
from node.gateway.exchange.external_receipts import ReceiptPreparer
from node.gateway.exchange.messages import (
    CALL_ENVELOPE,
    RESUME,
    CallEnvelope,
    needs_dedicated_connection,
)
from node.gateway.exchange.provider.adapter import Adapter
from node.gateway.exchange.provider.authorizer import (
    CATCH_UP_S,
    AuthorizedRequest,
    RequestAuthorizer,
    check_refusal,
)
from node.gateway.exchange.provider.bulkhead import Bulkheads, Slot, SourceOverloaded
from node.gateway.exchange.provider.call_adapter import CallAdapter
from node.gateway.exchange.provider.call_receiver import CallReceiver
from node.gateway.exchange.provider.denials import DenialRecorder
from node.gateway.exchange.provider.exchange_table import (
    ExchangeState,
    ExchangeTable,
    ProviderExchange,
)
from node.gateway.exchange.provider.external_authorizer import ExternalAuthorizer
from node.gateway.exchange.provider.preparation import (
    CLOSED,
    STOPPING,
    Preparation,
    PreparationState,
)
from node.gateway.exchange.provider.readiness import POLL_S, Readiness
from node.gateway.exchange.provider.receipt_certifier import TIMED_OUT, ReceiptCertifier
from node.gateway.exchange.provider.release_clock import ReleaseClock
from node.gateway.exchange.provider.release_gate import WINDOW_EXPIRED
from node.gateway.exchange.provider.reservations import Reservations
from node.gateway.exchange.provider.response_builder import (
    AccessLogSource,
    ConsentSource,
    ReadJob,
    ResponseBuilder,
)
from node.gateway.exchange.provider.revocations import RevocationSubmitter
from node.gateway.exchange.provider.shared_usage import SharedUsage
from node.gateway.exchange.provider.voids import VoidRecorder
from node.gateway.exchange.provider.write_executor import WriteExecutor
from node.gateway.exchange.sealed_copies.depositor import CopyDepositor
from node.gateway.exchange.span_attributes import describe_grant
from node.gateway.exchange.spool import ResultDiscarded, Spool
from node.gateway.exchange.subject_tags import TagKeys
from node.gateway.exchange.task_set import TaskSet
from node.gateway.exchange.vault import Vault
from node.gateway.sources.base import SourceRegistry
from node.replication.credentials.record_signer import RecordSigner
from node.replication.peers.rpc import ResponsePart, RpcError
from node.replication.runtime.node import Node
from node.system import tracing
from node.system.threads import in_thread

RENEWAL_RETRY_S = 0.1
"""Delay after a read barrier that failed to renew the window of a long transfer."""

log = structlog.get_logger("concordat.exchange")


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

    Args:
        check_edition: Raises `RpcError` if this node's copy of a dataset's file may be stale.

    Attributes:
        tag_keys: The keys of the department's subject tags.
        depositor: Sends their sealed copies.
        revocations: Revocations and suspensions that this node is submitting.
    """

    def __init__(
        self,
        *,
        node: Node,
        author: RecordSigner,
        sources: SourceRegistry,
        check_edition: Callable[[str], None],
        vault: Vault,
        spool: Spool,
        export_spool: Spool,
        tag_keys: TagKeys,
        depositor: CopyDepositor,
        access_log: AccessLogSource,
        consents: ConsentSource,
        admission: AdmissionController,
        bulkheads: Bulkheads,
    ) -> None:
        self._node = node
        self._author = author
        self._check_edition = check_edition
        is_hosted = author.department != node.config.node.department
        self._label_prefix = f"{author.department}/" if is_hosted else ""
        self._vault = vault
        self._clock = ReleaseClock(node)
        self._tasks = tasks = TaskSet()
        self.usage = SharedUsage(node, author.department, vault, tag_keys)
        self._reservations = Reservations(self.usage)
        self._preparations: dict[bytes, Preparation] = {}
        self._readiness = Readiness(node, author.department)
        self._admission, self._bulkheads = admission, bulkheads
        self.tag_keys = tag_keys
        self.depositor = depositor
        self.revocations = RevocationSubmitter(
            node=node, author=author, journal=vault.revocation_journal, tasks=tasks
        )
        self._denials = DenialRecorder(node=node, author=author, clock=self._clock, tasks=tasks)
        self._voids = VoidRecorder(
            node=node, author=author, journal=vault.exchange_journal, tasks=tasks
        )
        self._authorizer = RequestAuthorizer(
            node=node,
            department=author.department,
            entries=vault.entries,
            revocations=self.revocations.pending,
        )
        self._builder = ResponseBuilder(
            node=node,
            sources=sources,
            subjects=vault.subjects,
            unchecked_fields=vault.unchecked_fields,
            spool=spool,
            export_spool=export_spool,
            tag_keys=self.tag_keys,
            access_log=access_log,
            consents=consents,
            label_prefix=self._label_prefix,
        )
        self._calls = CallReceiver(node=node, sources=sources, alarms=vault.alarms)
        self._table = self._create_table()
        self._certifier = ReceiptCertifier(
            node=node,
            author=author,
            vault=vault,
            depositor=depositor,
            builder=self._builder,
            reservations=self._reservations,
            readiness=self._readiness,
            clock=self._clock,
        )
        self._writes = WriteExecutor(
            node=node,
            author=author,
            journal=vault.write_journal,
            authorizer=self._authorizer,
            builder=self._builder,
            certifier=self._certifier,
            reservations=self._reservations,
            readiness=self._readiness,
            tasks=tasks,
        )

    def _create_table(self) -> ExchangeTable:
        return ExchangeTable(
            in_flight_max=self._node.config.limits.exchanges_in_flight_max,
            spool_bytes_max=self._node.config.limits.spool_bytes_max,
            journal=self._vault.exchange_journal,
            voids=self._voids,
            denials=self._denials,
            clock=self._clock,
        )

    @cached_property
    def external_preparer(self) -> ReceiptPreparer:
        """Prepares receipts for the exchanges through the department's own gateway."""
        department = self._author.department
        return ReceiptPreparer(
            node=self._node,
            department=department,
            vault=self._vault,
            tag_keys=self.tag_keys,
            depositor=self.depositor,
        )

    @cached_property
    def external_authorizer(self) -> ExternalAuthorizer:
        """Enforces grants for the department's own gateway."""
        return ExternalAuthorizer(
            node=self._node,
            author=self._author,
            vault=self._vault,
            preparer=self.external_preparer,
            reservations=self._reservations,
            revocations=self.revocations.pending,
            denials=self._denials,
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
        """Settle the revocations, releases and writes that the last shutdown interrupted."""
        self.revocations.recover()
        self._voids.recover()
        self._writes.recover()

    async def stop(self) -> None:
        """Void the releases in progress, and wait until all records are submitted.

        Running queries and calls finish first, and running exports are interrupted. All of them
        get receipts. Exchanges that have not started are cancelled.
        """
        self._calls.stop()
        self._tasks.request_stop()
        running = list(self._preparations.values())
        for each in running:
            each.stop()
        # The RPC handlers wait for the same events and wake first, so small results are still sent.
        waits = [*(each.wait() for each in running), *(each.task for each in running)]
        await asyncio.gather(*waits, return_exceptions=True)
        self._table.stop_all(RpcError("out-of-service", STOPPING))
        await self._certifier.stop()
        await self.external_authorizer.stop()
        await self.usage.stop()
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

        Of a large result (`needs_dedicated_connection`), only the header is sent.

        Args:
            sender: Id of the calling node.
            body: An encoded `SignedRequest`.

        Raises:
            RpcError: The request was refused or failed, or the release was stopped.
        """
        request, signature, ticket = await self._admit(sender, body)
        preparation = Preparation(
            request,
            signature=signature,
            sender=sender,
            call=call,
            prepare=self._prepare,
            deadline_s=ticket.due_s,
            on_done=partial(self._finish, ticket),
        )
        self._preparations[request.exchange_id] = preparation
        exchange = await preparation.wait()
        start = None if needs_dedicated_connection(exchange.prepared.result.size_bytes) else 0
        async for part in self._release(exchange, start=start):
            if (reason := self._node.out_of_service) is not None:
                raise RpcError("out-of-service", reason)
            yield part

    async def resume(self, sender: bytes, body: bytes) -> AsyncIterator[ResponsePart]:
        """Handle the `resume` RPC: release the chunks from a given one on.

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
        preparation = self._preparations.get(resume.exchange_id)
        exchange = self._table.get(resume.exchange_id)
        if preparation is not None and speaks_for_consumer(preparation.request.consumer):
            exchange = await preparation.wait()
        if exchange is None or not speaks_for_consumer(exchange.prepared.request.consumer):
            raise RpcError(
                "unknown-exchange", "this node does not have the exchange; send a new request"
            )
        async for part in self._release(exchange, start=min(resume.number, exchange.sent)):
            yield part

    async def close(self, sender: bytes, body: bytes) -> AsyncIterator[ResponsePart]:
        """Handle the `close` RPC: discard a transfer that its consumer will not resume.

        The read of an export is interrupted, and the receipt of an incomplete release is voided.

        Args:
            sender: Id of the calling node.
            body: The exchange id.
        """
        speaks_for_consumer = partial(self._authorizer.speaks_for, sender)
        preparation = self._preparations.get(body)
        exchange = self._table.get(body)
        if preparation is not None and speaks_for_consumer(preparation.request.consumer):
            preparation.close()
        if exchange is not None and speaks_for_consumer(exchange.prepared.request.consumer):
            self._table.stop(exchange, RpcError("cancelled", CLOSED))
        yield b""

    async def _admit(
        self, sender: bytes, body: bytes
    ) -> tuple[ExchangeRequest, RequestSignature, Ticket]:
        """Authenticate a new request, and take a concurrency slot for it. Nothing is recorded."""
        signed, request = self._authorizer.parse(sender, body)
        self._check_ready()
        if not self._table.slots.acquire(request.consumer):
            detail = (
                f"too many exchanges for {request.consumer} are in progress at the provider's "
                "node; its operator can raise `limits.exchanges_in_flight_max`"
            )
            raise RpcError("source-overloaded", detail)
        timeout_ms = request.timeout_ms or self._node.config.http.wait_timeout_ms
        due_s = asyncio.get_running_loop().time() + timeout_ms / 1000
        ticket = None
        try:
            ticket = await self._admission.acquire(request.consumer, due_s=due_s)
            if ticket is None:
                detail = "the provider's node has more requests than it can serve in time"
                raise RpcError("node-overloaded", detail)
            with _not_ready_if_unavailable():
                await self._author.identity.wait_for_record_key()  # or there could be no receipt
                await self._vault.ready()
                self._check_ready()  # `stop` must see every exchange that starts
                signature = self._authorizer.authenticate(sender, signed, request)
                # A flood can push the id of a long read out of the authorizer's cache.
                is_running = request.exchange_id in self._preparations
                if is_running or not self._authorizer.claim_id(request.exchange_id):
                    raise RpcError("repeated-exchange", "this exchange id was already used")
        except BaseException:
            self._table.slots.release(request.consumer)
            if ticket is not None:
                self._admission.release(ticket)
            raise
        return request, signature, ticket

    def _check_ready(self) -> None:
        reason = STOPPING if self._tasks.is_stopping else self._readiness.find_not_ready_reason()
        if reason is not None:
            raise RpcError("not-ready", reason)

    async def _prepare(self, preparation: Preparation) -> ProviderExchange:
        """Authorize a request, read its data, and get its receipt certified."""
        # 1. Authorize the request.
        authorized = await self._authorizer.authorize(preparation.request)
        grant = authorized.grant
        tracing.set_attributes(describe_grant(grant))
        # 2. Reserve it.
        with _not_ready_if_unavailable():
            now_ms = self._node.ledger_clock.now_ms()
            check_refusal(await self._reservations.begin(grant, time_ms=now_ms))
        exchange = None
        try:
            async with AsyncExitStack() as held:
                with _not_ready_if_unavailable():
                    # 3. Check the edition and the query or call, and get the tag key.
                    adapter = await self._open_adapter(preparation, authorized, held)
                    job = await self._builder.create_job(authorized, adapter)
                    # 4. Wait for a slot.
                    slot = await self._acquire_slot(preparation, job, held)
                    preparation.start_reading(adapter)
                    # 5. Look up the consents.
                    job = await self._builder.apply_consents(job)
                # 6. Certify a write, then send it.
                if adapter.mode == "write":
                    exchange = await self._writes.execute(preparation, job, slot)
                else:
                    # 7. Read the data, and build the receipt.
                    prepared = await self._builder.prepare(job, slot.run, preparation.interruption)
            if exchange is None:
                # 8. Certify the receipt.
                on_stall = partial(preparation.fail_waiters, TIMED_OUT.code, TIMED_OUT.detail)
                exchange = await self._certifier.certify(prepared, preparation.signature, on_stall)
            # 9. Record a service's error.
            if isinstance(adapter, CallAdapter) and exchange.gate.stopped is None:
                await self._record_response(exchange, adapter)
            return exchange
        finally:
            # 10. Keep or give back what was counted.
            self._reservations.end(grant.grant_id, has_receipt=exchange is not None)
            if exchange is None:
                await self._vault.subjects.refund(preparation.request.exchange_id)
            else:
                self._vault.subjects.confirm(preparation.request.exchange_id)

    async def _record_response(self, exchange: ProviderExchange, adapter: CallAdapter) -> None:
        """Tell the ledger and the operator what a receipt does not show: that a call failed."""
        request, metrics = exchange.prepared.request, self._node.metrics
        source = self._label_prefix + exchange.prepared.grant.request.dataset
        metrics.failing_services.record(source, has_failed=adapter.has_failed)
        if adapter.has_failed:
            exchange.mark_service_error()
            metrics.source_errors.labels(source).inc()
            await self._denials.record_response(request, SERVICE_ERROR, exchange.gate)
        elif adapter.mode == "write" and adapter.status == 500 and self._node.rules > 1:
            # A node of 0.5.0, which only rules 1 allow, would take this code for an outage.
            await self._denials.record_response(request, SERVICE_REJECTED, exchange.gate)

    async def _open_adapter(
        self, preparation: Preparation, authorized: AuthorizedRequest, held: AsyncExitStack
    ) -> Adapter:
        if preparation.call is None:
            self._check_edition(authorized.dataset.offer.name)
            return await self._builder.create_adapter(authorized)
        call = self._calls.receive(preparation.sender, preparation.call, authorized)
        return await held.enter_async_context(call)

    async def _acquire_slot(
        self, preparation: Preparation, job: ReadJob, held: AsyncExitStack
    ) -> Slot:
        """Wait for the source's bulkhead. No later step observes the caller's deadline."""
        adapter = job.adapter
        if "grant-change" in adapter.interrupted_by:
            held.callback(asyncio.create_task(self._watch_grant(preparation)).cancel)
        waiting = self._bulkheads.slot(
            self._label_prefix + job.authorized.dataset.offer.name,
            concurrency_max=adapter.source.concurrency_max,
            consumer=preparation.request.consumer,
            workload=adapter.workload,
            timeout_s=adapter.timeout_s,
            remaining_s=preparation.remaining_s,
        )
        try:
            return await held.enter_async_context(waiting)
        except SourceOverloaded as error:
            raise RpcError("source-overloaded", str(error)) from None

    async def _watch_grant(self, preparation: Preparation) -> None:
        """Stop a read that can take an hour once its result could not be released."""
        while (refusal := self._authorizer.find_grant_change_refusal(preparation.request)) is None:
            await asyncio.sleep(POLL_S)
        preparation.interrupt("grant-change", refusal.code, refusal.detail)

    def _finish(self, ticket: Ticket, preparation: Preparation) -> None:
        """Open the release of a certified exchange, or free its slot. Record any refusal."""
        request, task = preparation.request, preparation.task
        self._admission.release(ticket)
        del self._preparations[request.exchange_id]
        error = preparation.error if task.cancelled() else task.exception()
        if task.cancelled() and preparation.state is PreparationState.WAITING:
            self._authorizer.release_id(request.exchange_id)
        if task.cancelled() or error is not None:
            self._table.slots.release(request.consumer)
            if isinstance(error, RpcError):
                self._denials.record(request, error.code)
            return
        exchange = task.result()
        if preparation.is_closed:
            exchange.gate.stop(RpcError("cancelled", CLOSED))
        self._table.add(exchange)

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
        if exchange.renew_gate(start_ms):
            request = exchange.prepared.request
            current = get_grant(self._node.executed_view(), request.grant_id)
            if current is None or current.version != request.grant_version:
                exchange.gate.stop(RpcError("version-mismatch", "the grant has a newer version"))
        return True

    async def _release(
        self, exchange: ProviderExchange, *, start: int | None
    ) -> AsyncIterator[ResponsePart]:
        """Yield the chunks from number `start` on. The header passes the gate with the first.

        Each part is a function that the RPC server calls in the loop iteration in which it writes
        the chunk. So the gate's decision is current, and a slow consumer of rows uses no memory.
        The larger chunks of a long transfer are read ahead in a thread, one at a time.

        Args:
            start: None to send only the header.
        """
        result = exchange.prepared.result
        step = result.count if result.is_small else 1
        first, stop = (0, 0) if start is None else (start, result.count)
        for number in range(first, max(first + 1, stop), step):
            numbers = range(number, min(number + step, stop))
            part = _Part(numbers, (exchange.encode_header(),) if number == first else ())
            if exchange.is_long_transfer and numbers:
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
            self._table.stop(exchange, RpcError(*describe_unavailable(error)))
            return None

    def _pass_gate(self, exchange: ProviderExchange, part: _Part) -> Sequence[bytes]:
        """Return the part's prefix and chunks, or nothing if it needs a new window first.

        Raises:
            RpcError: The gate refuses.
        """
        result = exchange.prepared.result
        gate = exchange.gate
        chunks = part.prefix
        # A header alone says something about the content, so a void must not claim zero bytes.
        size_bytes = 0 if part.numbers or gate.delivered_bytes else 1
        if gate.stopped is None:
            for number in part.numbers:
                chunk = part.chunk
                if not chunk:
                    chunk = result.chunk(number)
                chunks = (*chunks, chunk)
                if number >= exchange.sent:  # each chunk counts once
                    size_bytes += len(chunk)
        reason = gate.admit(size_bytes, self._clock.context(), self.revocations.pending)
        may_renew = exchange.is_long_transfer and exchange.state is ExchangeState.OPEN
        part.needs_window = may_renew and reason is not None and reason.code == WINDOW_EXPIRED
        if part.needs_window:
            return ()
        if reason is not None:
            self._table.close(exchange)
            raise RpcError(reason.code, reason.detail, retry_after_s=reason.retry_after_s)
        self._table.advance(exchange, part.numbers.stop)
        return chunks


@contextmanager
def _not_ready_if_unavailable() -> Iterator[None]:
    """Leave a request to another node if the vault or the key fails before anything is read."""
    try:
        yield
    except Unavailable as error:  # the node's alarm has the details
        raise RpcError("not-ready", describe_unavailable(error)[1]) from None
