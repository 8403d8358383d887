"""The provider's side of a write: the evidence is certified before the service is called.

| step                                    | marker in the vault | outcome after a crash |
|-----------------------------------------|---------------------|-----------------------|
| certify a receipt for the named persons | none                | none                  |
| certify `write.request`                 | never sent          | `rejected`, no status |
| call the service, once                  | may have been sent  | `unknown`             |
| certify `write.outcome`                 | the outcome         | that outcome          |

Each marker is on disk before its step begins. A node never continues a write after a restart: it
only certifies the marker. The response then takes the ordinary release path, under the receipt and
the outcome's commitment. If it is or may be about further persons, it gets a second receipt first.
"""

from contextlib import suppress
from dataclasses import replace

import msgspec

from contracts.exchanges import ExchangeRequest
from contracts.grants import Grant
from contracts.limits import Counts
from contracts.services import encode_write
from contracts.writes import (
    WriteOutcome,
    WriteRequest,
    call_commitment,
    classify_status,
    derive_second_exchange_id,
    derive_write_id,
    get_write,
)
from ledger.codec import Format
from node.credentials.record_signer import VALID_MS, RecordSigner, UnsignedRecord
from node.errors import SigningUnavailable, Unavailable, describe_unavailable
from node.exchange.batcher import ACTOR, TIMEOUT_S
from node.exchange.provider.adapter import Adapter
from node.exchange.provider.authorizer import CATCH_UP_S, RequestAuthorizer
from node.exchange.provider.call_adapter import CallAdapter
from node.exchange.provider.receipt_certifier import ReceiptCertifier
from node.exchange.provider.release_clock import ReleaseClock
from node.exchange.provider.reservations import Reservations
from node.exchange.provider.response_builder import (
    Denied,
    EarlyReceipt,
    PreparedResponse,
    ResponseBuilder,
)
from node.exchange.spool import SpooledResult
from node.exchange.task_set import TaskSet
from node.exchange.vault import Vault
from node.peers.rpc import RpcError
from node.replica import ports
from node.runtime.node import Node
from node.system import tracing

RETRY_S = 1.0
"""Delay before an outcome is submitted again, or its request is looked up again."""

ONE_ROW = Counts(rows=1)


class _NamedSubjects(Adapter):
    """Has no content. Its receipt tags the persons whom a call names, without making the call."""

    def __init__(self, call: CallAdapter) -> None:
        super().__init__(media_type=call.media_type, mode=call.mode, timeout_s=call.timeout_s)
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
        vault: Vault,
        authorizer: RequestAuthorizer,
        builder: ResponseBuilder,
        certifier: ReceiptCertifier,
        reservations: Reservations,
        tasks: TaskSet,
    ) -> None:
        self._node = node
        self._author = author
        self._vault = vault
        self._authorizer = authorizer
        self._builder = builder
        self._certifier = certifier
        self._reservations = reservations
        self._clock = ReleaseClock(node)
        self._tasks = tasks
        self._interrupted = vault.write_markers()

    def recover(self) -> None:
        """Start certifying the outcomes of the writes that the last shutdown interrupted."""
        while self._interrupted:
            self._tasks.spawn(self._retry_outcome(self._interrupted.pop()))

    async def execute(
        self, request: ExchangeRequest, grant: Grant, adapter: CallAdapter
    ) -> PreparedResponse:
        """Execute an authorized write whose exchange is reserved.

        Returns:
            The response, or a refusal if anything failed after the receipt was certified.

        Raises:
            Denied: The write was refused before it got a receipt.
            RpcError: The node failed before that.
        """
        deadline_ms = self._clock.monotonic_ms() + int(1_000 * TIMEOUT_S)
        write = self._build_request(request, grant, adapter)
        if self._is_duplicate(write):
            await self._node.read_barrier(timeout_s=CATCH_UP_S)  # this node may lag
            if self._is_duplicate(write):
                raise Denied("write-exists", "this idempotency key was already used")
        named = _NamedSubjects(adapter)
        prepared = await self._builder.prepare(request, grant, named)
        if prepared.denied is not None:
            return prepared
        prepared.result.discard()
        prepared.early = early = await self._certify_receipt(prepared)
        try:
            await self._certify_request(write)
            response = await self._send(write, prepared, adapter, deadline_ms)
            prepared.blinding = response.blinding
            prepared.denied = response.denied
            if adapter.subjects != named.subjects:
                early.second_record = await self._certify_second_receipt(response)
            self._check_still_granted(request)
        except (Denied, RpcError) as error:
            prepared.denied = Denied(error.code, error.detail)
        return prepared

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

    async def _certify_receipt(self, prepared: PreparedResponse) -> EarlyReceipt:
        """Charge the write's row and certify its receipt. Only its bytes are charged later."""
        refusal = self._reservations.charge(prepared.grant, ONE_ROW)
        if refusal is not None:
            raise Denied(refusal.code, refusal.detail)
        prepared.row_count = 0
        receipt = None
        try:
            receipt = await self._certifier.certify(prepared)
        finally:
            self._reservations.settle(prepared.grant, ONE_ROW, refund=receipt is None)
        return EarlyReceipt(receipt)

    async def _certify_second_receipt(self, response: PreparedResponse) -> bytes:
        """Certify the response's own receipt under another exchange id. Return its record id."""
        assert response.vault_entry is not None, "the receipt was not submitted yet"
        exchange_id = derive_second_exchange_id(response.request.exchange_id)
        second = replace(
            response,
            receipt=msgspec.structs.replace(response.receipt, exchange_id=exchange_id),
            vault_entry=replace(response.vault_entry, exchange_id=exchange_id),
        )
        if not self._authorizer.claim_id(exchange_id):
            raise Denied("repeated-exchange", "the id of the second receipt was already used")
        return (await self._certifier.certify(second)).record.record_id

    async def _certify_request(self, write: WriteRequest) -> None:
        never_sent = WriteOutcome(write, "rejected")
        await self._write_marker(never_sent)
        try:
            await self._certify("write.request", write)
        except Denied:
            # The record may still be in flight, or be submitted again until it expires.
            self._tasks.spawn(self._retry_outcome(never_sent))
            raise

    async def _send(
        self,
        write: WriteRequest,
        prepared: PreparedResponse,
        adapter: CallAdapter,
        deadline_ms: int,
    ) -> PreparedResponse:
        """Call the service for a certified request, and certify the outcome in any case."""
        assert prepared.early is not None, "the receipt is certified"
        response = None
        try:
            self._check_still_granted(prepared.request)
            if self._clock.monotonic_ms() > deadline_ms:
                raise Denied("not-certified", "the write's request was not certified in time")
            await self._write_marker(WriteOutcome(write, "unknown"))
            response = await self._builder.prepare(prepared.request, prepared.grant, adapter)
            prepared.result = response.result
            return response
        finally:
            outcome = WriteOutcome(write, "rejected")
            if adapter.may_have_arrived:
                digest = None if response is None or response.denied else response.receipt.response
                status = adapter.status
                outcome = WriteOutcome(write, classify_status(status), status, digest)
            with suppress(Denied):  # the previous marker remains true, if less precise
                await self._write_marker(outcome)
            prepared.early.window_start_ms = self._clock.monotonic_ms()
            prepared.early.outcome_record = await self._certify_outcome(outcome)

    async def _certify_outcome(self, outcome: WriteOutcome) -> bytes:
        try:
            record_id = await self._certify("write.outcome", outcome)
        except Denied:
            self._tasks.spawn(self._retry_outcome(outcome))
            raise
        self._vault.delete_write_marker(outcome.request.exchange_id)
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
                    with suppress(Denied):
                        is_done = is_done or bool(await self._certify("write.outcome", outcome))
                if is_done:
                    self._vault.delete_write_marker(request.exchange_id)
                    return
            await self._tasks.sleep(RETRY_S)

    def _check_still_granted(self, request: ExchangeRequest) -> None:
        refusal = self._authorizer.find_grant_change_refusal(request)
        if refusal is not None:
            raise Denied(refusal.code, refusal.detail)

    async def _write_marker(self, outcome: WriteOutcome) -> None:
        try:
            await self._vault.put_write_marker(outcome)
        except Unavailable as error:
            raise Denied(*describe_unavailable(error)) from None

    @tracing.traced("wait for certification")
    async def _certify(self, kind: str, body: Format) -> bytes:
        """Submit a record and return its id once it is certified. Raises `Denied` otherwise."""
        try:
            await self._author.identity.wait_for_record_key()
            record = self._author.build(UnsignedRecord(kind=kind, body=body, actor=ACTOR))
        except SigningUnavailable as error:
            raise Denied(*describe_unavailable(error)) from None
        result = await self._node.submit(record.to_bytes(), wait="certified", timeout_s=None)
        if isinstance(result, ports.Accepted):
            return record.record_id
        if isinstance(result, ports.Rejected):
            raise Denied(result.code, result.detail)
        raise Denied("out-of-service", "the provider's node is stopping")
