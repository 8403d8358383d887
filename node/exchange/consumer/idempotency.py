"""Idempotent exchanges: a retry with the same `Idempotency-Key` gets the same data and receipt.

A retry joins the exchange if it is still running at this node, and gets the stored response for ten
minutes after it has succeeded. After a failure, the retry is a new exchange with its own receipt,
at whichever of the provider's nodes is healthy.
"""

import asyncio
from dataclasses import dataclass
from hashlib import sha256

import structlog

from contracts.catalogue import QueryRefused
from ledger.codec import encode
from node.exchange.consumer.client import Consumer, DataRequest, DataResponse, encode_query
from node.exchange.consumer.idempotency_store import IdempotencyEntry, IdempotencyStore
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
        """The store of responses."""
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
        entry = await self._store.find(name)
        if entry is not None:
            if entry.request_digest != digest:
                raise IdempotencyConflict
            response = await self.replay(name, entry, timeout_s)
            if response is not None:
                return response
        voided = self._consumer.get_grant(data_request.grant_id).voided
        response = await self._consumer.exchange(data_request, timeout_s=timeout_s)
        await self._store.put(
            name, response, app=data_request.actor, request_digest=digest, voided=voided
        )
        return response

    async def replay(
        self, name: bytes, entry: IdempotencyEntry, timeout_s: float
    ) -> DataResponse | None:
        """Return the stored response, after checking that its grant and consents are still valid.

        Returns None if the response is corrupt, or if the provider's node restarted and voided the
        receipt.
        """
        await self._consumer.check_grant_valid(
            entry.grant_id, entry.version, entry.consents, timeout_s=timeout_s
        )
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
        try:
            chunks = (self._store.read_chunk(name, number) for number in range(entry.chunks))
            result = await self._consumer.restore(grant, entry.app, chunks)
        except StoreCorrupt as error:
            log.warning("cannot read stored response", error=str(error), remedy=error.remedy)
            return None
        self._consumer.acknowledger.acknowledge_once(
            grant, entry.exchange_id, entry.receipt_record, leaf_index=entry.leaf_index
        )
        return DataResponse(
            entry.exchange_id,
            result,
            entry.receipt_record,
            entry.height,
            entry.leaf_index,
            entry.grant_id,
            entry.version,
            entry.blinding,
            entry.request_blinding,
            consents=entry.consents,
        )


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
