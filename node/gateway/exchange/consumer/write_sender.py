"""The consumer's side of a write: answers a retry from the ledger instead of sending it again.

The contract, not this module, guarantees that a write is executed at most once. So a retry may
arrive at any of the consumer's nodes, at any time. Only the node that received the service's
response can return it again, and only for ten minutes (`idempotency_store`).
"""

from typing import Literal

import structlog

from common.error_codes import get_error_code
from contracts.periods import period_of
from contracts.services import CALL_MEDIA_TYPE, encode_write
from contracts.writes import (
    Outcome,
    WriteState,
    call_commitment,
    derive_write_blinding,
    derive_write_id,
    get_write,
)
from node.errors import Unavailable, describe_unavailable
from node.gateway.exchange.consumer.client import CallRequest, Consumer, derive_owner
from node.gateway.exchange.consumer.data_response import (
    Authorization,
    DataResponse,
    VerifiedContent,
    VerifiedReceipt,
)
from node.gateway.exchange.consumer.idempotency_store import IdempotencyEntry, IdempotencyStore
from node.gateway.exchange.errors import ExchangeRefused, WriteNotRepeated
from node.gateway.exchange.messages import RESPONSE_HEAD
from node.gateway.exchange.receipt_lookup import is_voided
from node.gateway.exchange.vault import Vault
from node.replication.replica.errors import StoreCorrupt
from node.replication.runtime.node import Node
from node.replication.storage.scope_schedule import Scope
from node.system.threads import in_thread

OVERDUE_MS = 600_000
"""A request without an outcome is reported as `unknown` after this time: its node may be lost."""

log = structlog.get_logger("concordat.exchange")


class WriteSender:
    """Sends the writes of a department's applications, and looks up their outcomes."""

    def __init__(
        self, node: Node, consumer: Consumer, store: IdempotencyStore, vault: Vault
    ) -> None:
        self._node = node
        self._department = consumer.department
        self._consumer = consumer
        self._vault = vault
        self._store = store
        self._running: dict[bytes, bytes] = {}  # the call commitments, by blinding

    async def send(self, request: CallRequest, key: str) -> DataResponse:
        """Send a write with an idempotency key, or return the stored response to an earlier one.

        Raises:
            WriteNotRepeated: The key belongs to a write whose response is not available.
            ExchangeRefused: The write was refused or failed, and may be retried with the same key.
        """
        blinding = self.derive_blinding(derive_owner(request.application, request.actor), key)
        grant = self._consumer.get_grant(request.grant_id)
        query = encode_write(request.parsed.call)
        call = call_commitment(self._node.first_ledger_id, grant, blinding=blinding, call=query)
        if blinding in self._running:
            _check_same_call(self._running[blinding], call)
            raise WriteNotRepeated("write-in-progress", "this node is sending the write")
        self._running[blinding] = call
        try:
            await self._vault.ready()
            period = period_of(self._node.view(), self._node.ledger_clock.now_ms())
            await self._vault.write_calls.put(call, query, scope=Scope(grant.grant_id, period))
            return await self._send_or_replay(request, blinding, call)
        except Unavailable as error:  # the node's alarm has the details
            raise ExchangeRefused(*describe_unavailable(error)) from None
        finally:
            del self._running[blinding]

    def derive_blinding(self, owner: str, key: str) -> bytes:
        """Derive the blinding that identifies a write. `owner` comes from `derive_owner`."""
        first_ledger_id = self._node.first_ledger_id
        return derive_write_blinding(
            first_ledger_id, consumer=self._department, owner=owner, key=key
        )

    def find_grant_id(self, owner: str, key: str) -> bytes | None:
        """Return the grant of an earlier write with this key, unless it may be sent again."""
        write = self._get_local(self.derive_blinding(owner, key))
        return None if write is None or write.may_repeat else write.request.grant_id

    async def find(self, blinding: bytes) -> WriteState | None:
        """Return a write's current, certified state, or None if it has no request so far.

        Raises:
            ExchangeRefused: This node cannot confirm that it is up to date.
        """
        timeout_s = self._timeout_s
        if await self._node.read_barrier(timeout_s=timeout_s) is not None:
            write = self._get_local(blinding)
            if write is None or await self._node.certified_barrier(timeout_s=timeout_s):
                return write
        detail = "no majority confirmed the state of the write, so it may have been executed"
        raise ExchangeRefused("no-leader", detail)

    def get_state(self, write: WriteState) -> Literal["in-progress"] | Outcome:
        """Return a write's outcome, or what is known without one."""
        if write.result is not None:
            return write.result.outcome
        is_overdue = self._node.ledger_clock.now_ms() > write.requested.time_ms + OVERDUE_MS
        return "unknown" if is_overdue else "in-progress"

    @property
    def _timeout_s(self) -> float:
        return self._node.config.http.wait_timeout_ms / 1000

    def _get_local(self, blinding: bytes) -> WriteState | None:
        return get_write(self._node.executed_view(), self._department, derive_write_id(blinding))

    async def _send_or_replay(
        self, request: CallRequest, blinding: bytes, call: bytes
    ) -> DataResponse:
        # A new write needs no read barrier: if this node lags, the provider refuses the duplicate.
        write = None if self._get_local(blinding) is None else await self.find(blinding)
        cause = "this node does not have the service's response"
        if write is None or (write.may_repeat and write.request.call == call):
            try:
                return await self._send(request, blinding)
            except ExchangeRefused as error:
                try:
                    write = await self.find(blinding)
                except ExchangeRefused:
                    if error.code == "no-leader" or not get_error_code(error.code).may_have_run:
                        raise  # `error` is only about this attempt, and there may have been others
                if write is None or (write.was_never_sent and write.request.call == call):
                    raise
                cause = f"the service's response is not available ({error})"
        _check_same_call(write.request.call, call)
        response = await self._replay(write)
        if response is not None:
            return response
        state = self.get_state(write)
        detail = "its outcome is not certified yet" if write.result is None else cause
        raise WriteNotRepeated(f"write-{state}", detail, write)

    async def _send(self, request: CallRequest, blinding: bytes) -> DataResponse:
        voided = self._consumer.get_grant(request.grant_id).voided
        response = await self._consumer.call(request, blinding=blinding)
        await self._store.put(response, app=request.actor, voided=voided)
        return response

    async def _replay(self, write: WriteState) -> DataResponse | None:
        """Return the stored response, or None if there is none or it may not be delivered."""
        entry = await self._store.find(write.request.exchange_id)
        if entry is None:
            return None
        try:
            return await self._restore(entry)
        except ExchangeRefused:
            return None
        except StoreCorrupt as error:
            log.warning("cannot read stored response", error=str(error), remedy=error.remedy)
            return None

    async def _restore(self, entry: IdempotencyEntry) -> DataResponse | None:
        """Spool a stored response. Return None if the provider has voided its receipt.

        Raises:
            ExchangeRefused: The grant has ended or was amended, or the spool is full.
            StoreCorrupt: The response cannot be read.
        """
        authorization = Authorization(entry.grant_id, entry.version, row_filter=())
        await self._consumer.check_grant_valid(authorization, timeout_s=self._timeout_s)
        grant = self._consumer.get_grant(entry.grant_id)
        if grant.voided != entry.voided and await in_thread(
            is_voided,
            self._node.store,
            entry.exchange_id,
            grant_id=entry.grant_id,
            receipt_record=entry.receipt_record,
            since_height=entry.height,
        ):
            return None
        chunks = (self._store.read_chunk(entry.exchange_id, each) for each in range(entry.chunks))
        result = await self._consumer.restore(grant, entry.app, chunks)
        self._consumer.acknowledger.acknowledge_once(entry.grant_id, entry.acknowledgement)
        receipt = VerifiedReceipt(
            record_id=entry.receipt_record,
            height=entry.height,
            leaf_index=entry.leaf_index,
            request_blinding=entry.request_blinding,
            response_blinding=entry.blinding,
        )
        return DataResponse(
            exchange_id=entry.exchange_id,
            authorization=authorization,
            receipt=receipt,
            content=VerifiedContent(CALL_MEDIA_TYPE, head=RESPONSE_HEAD.decode(result.chunk(0))),
            result=result,
        )


def _check_same_call(first: bytes, second: bytes) -> None:
    if first != second:
        raise WriteNotRepeated("write-key-reused", "the key belongs to a different request")
