"""The provider's side of a write: the evidence is certified before the service is called.

| step                                    | marker in the vault | outcome after a crash |
|-----------------------------------------|---------------------|-----------------------|
| certify a receipt for the named persons | none                | none                  |
| certify `write.request`                 | never sent          | `rejected`, no status |
| call the service, once                  | may have been sent  | `unknown`             |
| certify `write.outcome`                 | the outcome         | that outcome          |

Each marker is on disk before its step begins. A node never continues a write after a restart: it
only certifies the marker. The response then takes the ordinary release path, under the receipt and
the outcome's commitment. Both have the same blinding, so the consumer can verify both.

Another node can execute the write at once only if this one has not submitted `write.request`, or
has certified that it never sent it. Only then may the error be `not-ready` or `source-unavailable`.
"""

import asyncio
from contextlib import suppress
from dataclasses import replace
from functools import partial

from common.error_codes import is_failure
from contracts.exchanges import ExchangeRequest, response_commitment
from contracts.grants import Grant
from contracts.limits import Counts
from contracts.services import encode_write
from contracts.writes import (
    WriteOutcome,
    WriteRequest,
    call_commitment,
    classify_status,
    derive_write_id,
    get_write,
)
from ledger.codec import Format
from node.errors import SigningUnavailable, Unavailable, describe_unavailable
from node.gateway.exchange.batcher import ACTOR, TIMEOUT_S
from node.gateway.exchange.provider.adapter import Adapter
from node.gateway.exchange.provider.authorizer import CATCH_UP_S, RequestAuthorizer, check_refusal
from node.gateway.exchange.provider.bulkhead import Slot
from node.gateway.exchange.provider.call_adapter import CallAdapter
from node.gateway.exchange.provider.exchange_table import ProviderExchange
from node.gateway.exchange.provider.preparation import Preparation
from node.gateway.exchange.provider.readiness import Readiness
from node.gateway.exchange.provider.receipt_certifier import ReceiptCertifier
from node.gateway.exchange.provider.release_clock import ReleaseClock
from node.gateway.exchange.provider.reservations import Reservations
from node.gateway.exchange.provider.response_builder import (
    PreparedResponse,
    ReadJob,
    ResponseBuilder,
)
from node.gateway.exchange.spool import SpooledResult
from node.gateway.exchange.task_set import TaskSet
from node.gateway.exchange.vault.journals import WriteJournal
from node.replication.credentials.record_signer import VALID_MS, RecordSigner, UnsignedRecord
from node.replication.peers.rpc import RpcError
from node.replication.replica import ports
from node.replication.runtime.node import Node
from node.system import tracing
from node.system.threads import in_thread

RETRY_S = 1.0
"""Delay before an outcome is submitted again, or its request is looked up again."""

STALLED = "the write was not sent, because the ledger did not certify it in time"


class _NamedSubjects(Adapter):
    """Has no content. Its receipt tags the persons whom a call names, without making the call."""

    def __init__(self, call: CallAdapter) -> None:
        super().__init__(
            call.source, media_type=call.media_type, mode=call.mode, timeout_s=call.timeout_s
        )
        self.abandon_after_s = None
        self.named = call.named
        self.subjects = dict(call.subjects)

    def fetch(self, result: SpooledResult) -> int:
        result.add(b"")
        result.finish()
        return 1


class WriteExecutor:
    """Executes each write at most once, and certifies its outcome even after a restart."""

    def __init__(
        self,
        *,
        node: Node,
        author: RecordSigner,
        journal: WriteJournal,
        authorizer: RequestAuthorizer,
        builder: ResponseBuilder,
        certifier: ReceiptCertifier,
        reservations: Reservations,
        readiness: Readiness,
        tasks: TaskSet,
    ) -> None:
        self._node = node
        self._author = author
        self._journal = journal
        self._authorizer = authorizer
        self._builder = builder
        self._certifier = certifier
        self._reservations = reservations
        self._readiness = readiness
        self._clock = ReleaseClock(node)
        self._tasks = tasks
        self._interrupted = journal.list_unfinished()

    def recover(self) -> None:
        """Start certifying the outcomes of the writes that the last shutdown interrupted."""
        while self._interrupted:
            self._tasks.spawn(self._retry_outcome(self._interrupted.pop()))

    async def execute(self, preparation: Preparation, job: ReadJob, slot: Slot) -> ProviderExchange:
        """Execute an authorized write that is reserved and has a slot of its service.

        Returns:
            The exchange. Its gate is stopped if anything failed after the receipt was certified.

        Raises:
            RpcError: The write was refused, or the node failed, before it got a receipt.
        """
        (request, grant, _), adapter = job.authorized, job.adapter
        assert isinstance(adapter, CallAdapter), "only a call can be a write"
        expiry_ms = self._clock.monotonic_ms() + int(1_000 * TIMEOUT_S)
        write = self._build_request(request, grant, adapter)
        if self._is_duplicate(write):
            await self._node.read_barrier(timeout_s=CATCH_UP_S)  # this node may lag
            if self._is_duplicate(write):
                raise RpcError("write-exists", "this idempotency key was already used")
        named = _NamedSubjects(adapter)
        exchange = await self._certify_receipt(preparation, replace(job, adapter=named))
        if exchange.gate.stopped is not None:
            return exchange
        try:
            if preparation.error is not None:
                raise preparation.error
            await self._certify_request(preparation, write)
            may_send = preparation.error is None and self._clock.monotonic_ms() <= expiry_ms
            response = await self._send(write, exchange, job, slot if may_send else None)
            if response.denied is not None:
                exchange.gate.stop(response.denied)
            # The gate does not know the grant's version, and the window has restarted.
            check_refusal(self._authorizer.find_grant_change_refusal(request))
            if exchange.gate.stopped is None:  # its row was charged with the receipt
                amount = Counts(size_bytes=response.result.size_bytes)
                check_refusal(await self._reservations.charge(grant, amount))
                self._reservations.settle(grant, amount, None, is_certified=True)
        except RpcError as error:
            # A missing outcome matters more than a refused response.
            exchange.gate.override_stop(error)
        return exchange

    def _build_request(
        self, request: ExchangeRequest, grant: Grant, adapter: CallAdapter
    ) -> WriteRequest:
        blinding = request.request_blinding
        first_ledger_id = self._node.first_ledger_id
        call = encode_write(adapter.parsed.call)
        return WriteRequest(
            write_id=derive_write_id(blinding),
            grant_id=request.grant_id,
            consumer=request.consumer,
            application=request.application,
            dataset=grant.request.dataset,
            operation=adapter.parsed.operation.name,
            node_id=self._node.identity.node_id,
            exchange_id=request.exchange_id,
            call=call_commitment(first_ledger_id, grant, blinding=blinding, call=call),
        )

    def _is_duplicate(self, write: WriteRequest) -> bool:
        previous = get_write(self._node.executed_view(), write.consumer, write.write_id)
        return previous is not None and not previous.may_repeat

    async def _certify_receipt(self, preparation: Preparation, job: ReadJob) -> ProviderExchange:
        """Certify the receipt for the named persons. If this node cannot, another one may."""
        try:
            prepared = await self._builder.prepare(job, in_thread)
            on_stall = partial(preparation.fail_waiters, "not-ready", STALLED)
            return await self._certifier.certify(prepared, preparation.signature, on_stall)
        except RpcError as error:
            if is_failure(error.code):
                raise RpcError("not-ready", f"{error.detail} ({error.code})") from None
            raise

    async def _certify_request(self, preparation: Preparation, write: WriteRequest) -> None:
        never_sent = WriteOutcome(write, "rejected")
        await self._write_marker(never_sent)
        certified = asyncio.create_task(self._certify("write.request", write))
        if not await self._readiness.wait_for_ledger(certified):
            preparation.fail_waiters("not-certified", STALLED)
        try:
            await certified
        except RpcError:
            # The record may still be in flight, or be submitted again until it expires.
            self._tasks.spawn(self._retry_outcome(never_sent))
            raise

    async def _send(
        self, write: WriteRequest, exchange: ProviderExchange, job: ReadJob, slot: Slot | None
    ) -> PreparedResponse:
        """Call the service for a certified request, and certify the outcome in any case.

        Args:
            slot: None if the request was certified too late to be sent.
        """
        adapter, prepared, digest = job.adapter, exchange.prepared, None
        assert isinstance(adapter, CallAdapter), "only a call can be a write"
        try:
            # No write may be sent after a revocation, and the release gate covers only responses.
            check_refusal(self._authorizer.find_grant_change_refusal(prepared.request))
            if slot is None:
                raise RpcError("not-certified", STALLED)
            await self._write_marker(WriteOutcome(write, "unknown"))
            response = await self._builder.prepare(job, slot.run)
            prepared.attach_write_response(response.result)
            if response.denied is None:
                digest = response_commitment(
                    self._node.first_ledger_id,
                    blinding=prepared.blinding,
                    media_type=prepared.media_type,
                    hashes=response.result.hashes,
                )
            return response
        finally:
            outcome = WriteOutcome(write, "rejected")
            if adapter.may_have_arrived:
                status = adapter.status
                outcome = WriteOutcome(write, classify_status(status), status, digest)
            with suppress(RpcError):  # the previous marker remains true, if less precise
                await self._write_marker(outcome)
            exchange.gate.restart_window(self._clock.monotonic_ms())
            exchange.attach_outcome(await self._certify_outcome(outcome))

    async def _certify_outcome(self, outcome: WriteOutcome) -> bytes:
        try:
            record_id = await self._certify("write.outcome", outcome)
        except RpcError:
            self._tasks.spawn(self._retry_outcome(outcome))
            raise
        self._journal.delete(outcome.request.exchange_id)
        return record_id

    async def _retry_outcome(self, outcome: WriteOutcome) -> None:
        """Certify an outcome, unless its request has one already or never reaches the ledger."""
        request = outcome.request
        expiry_ms = self._clock.monotonic_ms() + VALID_MS
        while not self._tasks.is_stopping:
            if await self._node.read_barrier(timeout_s=CATCH_UP_S) is not None:
                write = get_write(self._node.executed_view(), request.consumer, request.write_id)
                if write is None or write.request != request:
                    is_done = self._clock.monotonic_ms() > expiry_ms
                else:
                    is_done = write.result is not None
                    with suppress(RpcError):
                        is_done = is_done or bool(await self._certify("write.outcome", outcome))
                if is_done:
                    self._journal.delete(request.exchange_id)
                    return
            await self._tasks.sleep(RETRY_S)

    async def _write_marker(self, outcome: WriteOutcome) -> None:
        try:
            await self._journal.put(outcome)
        except Unavailable as error:
            raise RpcError(*describe_unavailable(error)) from None

    @tracing.traced("wait for certification")
    async def _certify(self, kind: str, body: Format) -> bytes:
        """Submit a record and return its id once it is certified. Raises `RpcError` otherwise."""
        try:
            await self._author.identity.wait_for_record_key()
            record = self._author.build(UnsignedRecord(kind=kind, body=body, actor=ACTOR))
        except SigningUnavailable as error:
            raise RpcError(*describe_unavailable(error)) from None
        result = await self._node.submit(record.to_bytes(), wait="certified", timeout_s=None)
        if isinstance(result, ports.Accepted):
            return record.record_id
        if isinstance(result, ports.Rejected):
            raise RpcError(result.code, result.detail)
        raise RpcError("out-of-service", "the provider's node is stopping")
