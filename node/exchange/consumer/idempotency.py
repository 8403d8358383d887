"""Idempotent exchanges: a retry with the same `Idempotency-Key` gets the same data and receipt.

    no entry ─ attempt stored ─> pending ─ response stored ─> complete ─ ten minutes ─> deleted

A retry joins the exchange if it is still running at this node. If only the attempt is stored,
because the node stopped or the connection was lost, the retry sends the same request to the same
provider node, which retains the exchange equally long (`node.exchange.provider.server`). If that
node has lost it, the retry becomes a new exchange with its own receipt, and the provider voids the
first receipt unless all data was sent.
"""

import asyncio
from dataclasses import dataclass
from hashlib import sha256

import structlog

from contracts.catalogue import QueryRefused
from contracts.consortium import may_act_for
from contracts.grants import Grant, get_grant
from ledger.codec import encode
from ledger.types import NodeId
from node.errors import Unavailable
from node.exchange.consumer.client import Consumer, DataRequest, DataResponse, encode_query
from node.exchange.consumer.idempotency_store import RETAINED_MS, IdempotencyEntry, IdempotencyStore
from node.exchange.consumer.release_fetcher import Attempt
from node.exchange.errors import ExchangeRefused
from node.exchange.receipt_lookup import is_voided
from node.replica.errors import StoreCorrupt
from node.runtime.node import Node
from node.system.threads import in_thread

log = structlog.get_logger("concordat.exchange")


class IdempotencyConflict(Exception):
    """The idempotency key was already used for a different request."""


def derive_owner(application: str | None, token_name: str) -> str:
    """Return the owner of a token's idempotency keys and export jobs.

    An application's tokens share them, so that a retry survives a token rotation.
    """
    return f"token {token_name}" if application is None else f"app {application}"


@dataclass(frozen=True, slots=True)
class _RunningExchange:
    """An exchange in progress.

    Attributes:
        outcome: Resolves to the refusal, or to None on success.
    """

    request_digest: bytes
    outcome: asyncio.Future[ExchangeRefused | None]


class IdempotentExchanges:
    """Wraps a `Consumer` so that each exchange runs once per idempotency key."""

    def __init__(self, node: Node, consumer: Consumer, store: IdempotencyStore) -> None:
        self._node = node
        self._consumer = consumer
        self._store = store
        self._running: dict[bytes, _RunningExchange] = {}

    @property
    def store(self) -> IdempotencyStore:
        """The store of attempts and responses."""
        return self._store

    async def close(self) -> None:
        """Close the idempotency store."""
        await self._store.close()

    async def exchange(
        self, data_request: DataRequest, key: str, *, timeout_s: float
    ) -> DataResponse:
        """Run an exchange, or return the data and receipt of an earlier attempt with this key.

        Raises:
            ExchangeRefused: The exchange was refused or failed.
            IdempotencyConflict: The key was used for a different request.
        """
        name = self._store.derive_name(
            derive_owner(data_request.application, data_request.actor), key
        )
        digest = _digest(data_request)
        while (running := self._running.get(name)) is not None:
            if running.request_digest != digest:
                raise IdempotencyConflict
            refusal = await asyncio.shield(running.outcome)
            if refusal is not None:
                raise ExchangeRefused(refusal.code, refusal.detail)
        running = _RunningExchange(digest, asyncio.get_running_loop().create_future())
        self._running[name] = running
        refusal = None
        try:
            return await self._run_or_replay(name, digest, data_request, timeout_s)
        except ExchangeRefused as error:
            refusal = error
            raise
        finally:
            del self._running[name]
            running.outcome.set_result(refusal)

    async def _run_or_replay(
        self, name: bytes, digest: bytes, data_request: DataRequest, timeout_s: float
    ) -> DataResponse:
        previous = await self._store.find(name)
        if previous is not None:
            if previous.request_digest != digest:
                raise IdempotencyConflict
            if previous.response is not None:
                response = await self.replay(name, previous, timeout_s)
                if response is not None:
                    return response
        if previous is not None and self._can_resend(previous.attempt):
            try:
                return await self._run(name, previous, data_request, timeout_s)
            except ExchangeRefused as error:
                if error.code != "repeated-exchange":
                    raise
        return await self._run(name, digest, data_request, timeout_s)

    def _can_resend(self, attempt: Attempt) -> bool:
        """Return False if the attempt's ledger or its provider's node has been replaced since."""
        request, node_id = attempt.request, attempt.node_id
        if request.ledger_id != self._node.ledger_id:
            return False
        provider = self._get_grant(request.grant_id).request.provider
        return node_id is None or may_act_for(self._node.view(), NodeId(node_id), provider)

    async def _run(
        self,
        name: bytes,
        previous: IdempotencyEntry | bytes,
        data_request: DataRequest,
        timeout_s: float,
    ) -> DataResponse:
        """Run the exchange. `previous` is the entry to retry, or the digest of a new request."""
        entry = previous if isinstance(previous, IdempotencyEntry) else None

        async def persist(attempt: Attempt) -> None:
            nonlocal entry
            assert isinstance(previous, bytes), "a retried attempt already has its node"
            expires_ms = self._node.clock.now_ms() + RETAINED_MS
            voided = self._get_grant(attempt.request.grant_id).voided
            entry = IdempotencyEntry(
                data_request.actor, previous, expires_ms, attempt, voided=voided
            )
            await self._store.begin(name, entry)

        response = await self._consumer.exchange(
            data_request,
            timeout_s=timeout_s,
            persist=persist,
            previous=None if entry is None else entry.attempt,
        )
        assert entry is not None, "the attempt was stored before it was sent"
        try:
            await self._store.finish(name, entry, response)
        except Unavailable as error:  # the provider's node still has the response
            log.warning("cannot store response for retries", error=str(error), remedy=error.remedy)
        return response

    async def replay(
        self, name: bytes, entry: IdempotencyEntry, timeout_s: float
    ) -> DataResponse | None:
        """Return the stored response, after checking that its grant and consents are still valid.

        Returns None if the response is corrupt, or if the provider's node restarted and voided the
        receipt.
        """
        stored = entry.response
        request = entry.attempt.request
        assert stored is not None, "the entry has a response"
        await self._consumer.check_grant_valid(
            request.grant_id, request.grant_version, stored.consents, timeout_s=timeout_s
        )
        grant = self._get_grant(request.grant_id)
        if grant.voided != entry.voided and await in_thread(
            is_voided,
            self._node.store,
            request.exchange_id,
            grant_id=request.grant_id,
            receipt_record=stored.receipt_record,
            since_height=stored.height,
        ):
            return None
        try:
            chunks = (self._store.read_chunk(name, number) for number in range(stored.chunks))
            result = await self._consumer.restore(request, entry.app, chunks)
        except StoreCorrupt as error:
            log.warning("cannot read stored response", error=str(error), remedy=error.remedy)
            return None
        self._consumer.acknowledger.acknowledge_stored(
            entry.attempt, stored.receipt_record, stored.leaf_index, grant.request.provider
        )
        return DataResponse(
            request.exchange_id,
            result,
            stored.receipt_record,
            stored.height,
            stored.leaf_index,
            request.grant_id,
            request.grant_version,
            stored.blinding,
            request.request_blinding,
            consents=stored.consents,
        )

    def _get_grant(self, grant_id: bytes) -> Grant:
        grant = get_grant(self._node.view(), grant_id)
        assert grant is not None, "the grant of an attempt exists"
        return grant


def _digest(data_request: DataRequest) -> bytes:
    """Hash a request, to detect reuse of its key. Raise `ExchangeRefused` if it is too long."""
    try:
        query = encode_query(data_request.query)
    except QueryRefused as error:
        raise ExchangeRefused("query-refused", str(error)) from None
    content = (
        data_request.grant_id,
        data_request.purpose,
        data_request.case,
        data_request.official,
        data_request.fields,
        query,
    )
    return sha256(encode(content)).digest()
