"""Exchanges under an Idempotency-Key: a retry gets the same answer under the same receipt.

    no entry ─ attempt is durable ─> asked ─ answer is durable ─> answered ─ ten minutes ─> gone

A retry joins an exchange that is still running at this node. If there is only the attempt, because
the node ended or the connection broke, the retry sends the same request to the same node of the
provider, which keeps the exchange as long (`node.exchange.provider`). If that node has lost it, the
retry is a new exchange with its own receipt. The provider voids the first receipt unless all data
had left.
"""

import asyncio
from dataclasses import dataclass
from hashlib import sha256

import structlog

from contracts.catalogue import QueryRefused
from contracts.grants import Grant, grant
from ledger.codec import encode
from node.errors import Unavailable
from node.exchange.consumer import Consumer, DataRequest, DataResponse, query_bytes
from node.exchange.errors import ExchangeRefused
from node.exchange.idempotency_store import RETAINED_MS, IdempotencyEntry, IdempotencyStore
from node.exchange.receipt_lookup import is_void
from node.exchange.release_fetcher import Attempt
from node.replica.errors import StoreCorrupt
from node.runtime.node import Node

log = structlog.get_logger("concordat.exchange")


class IdempotencyConflict(Exception):
    """The key belongs to another exchange."""


@dataclass(frozen=True, slots=True)
class _Running:
    """An exchange that runs now. said: the request's digest. ended: its refusal, None if
    answered."""

    said: bytes
    ended: asyncio.Future[ExchangeRefused | None]


class IdempotentExchanges:
    """A layer above the consumer's gateway that carries out each exchange only once."""

    def __init__(self, node: Node, consumer: Consumer, retained: IdempotencyStore) -> None:
        self._node = node
        self._consumer = consumer
        self._retained = retained
        self._running: dict[bytes, _Running] = {}

    async def close(self) -> None:
        """Close the store of kept answers."""
        await self._retained.close()

    async def exchange(self, wanted: DataRequest, key: str, *, timeout_s: float) -> DataResponse:
        """Get the data under the receipt of the first try.

        Raises ExchangeRefused, IdempotencyConflict.
        """
        name = self._retained.name(wanted.actor, key)
        said = _digest(wanted)
        while (running := self._running.get(name)) is not None:
            if running.said != said:
                raise IdempotencyConflict
            refused = await asyncio.shield(running.ended)
            if refused is not None:
                raise ExchangeRefused(refused.code, refused.detail)
        running = _Running(said, asyncio.get_running_loop().create_future())
        self._running[name] = running
        refused = None
        try:
            return await self._once(name, said, wanted, timeout_s)
        except ExchangeRefused as error:
            refused = error
            raise
        finally:
            del self._running[name]
            running.ended.set_result(refused)

    async def _once(
        self, name: bytes, said: bytes, wanted: DataRequest, timeout_s: float
    ) -> DataResponse:
        before = await self._retained.find(name)
        if before is not None:
            if before.said != said:
                raise IdempotencyConflict
            if before.answer is not None:
                received = await self._again(name, before, timeout_s)
                if received is not None:
                    return received
            try:
                return await self._ask(name, before, wanted, timeout_s)
            except ExchangeRefused as error:
                if error.code != "repeated-exchange":
                    raise
        return await self._ask(name, said, wanted, timeout_s)

    async def _ask(
        self, name: bytes, before: IdempotencyEntry | bytes, wanted: DataRequest, timeout_s: float
    ) -> DataResponse:
        """Request the data. before: the attempt to repeat, or the digest of a new request."""
        entry = before if isinstance(before, IdempotencyEntry) else None

        async def remember(attempt: Attempt) -> None:
            nonlocal entry
            assert isinstance(before, bytes), "an attempt that is repeated has its node"
            until_ms = self._node.clock.now_ms() + RETAINED_MS
            voided = self._grant(attempt.asked.grant_id).voided
            entry = IdempotencyEntry(wanted.actor, before, until_ms, attempt, voided=voided)
            await self._retained.begin(name, entry)

        received = await self._consumer.exchange(
            wanted,
            timeout_s=timeout_s,
            remember=remember,
            before=None if entry is None else entry.attempt,
        )
        assert entry is not None, "what was asked for was remembered before"
        try:
            await self._retained.finish(name, entry, received)
        except Unavailable as error:  # the provider's node has the answer still
            log.warning("an answer is not kept for retries", error=str(error), remedy=error.remedy)
        return received

    async def _again(
        self, name: bytes, entry: IdempotencyEntry, timeout_s: float
    ) -> DataResponse | None:
        """Return a kept answer, if its grant still stands.

        Returns None if it is damaged, or if the provider's node restarted and has voided its
        receipt.
        """
        answer, asked = entry.answer, entry.attempt.asked
        assert answer is not None, "it was answered"
        await self._consumer.check_standing(
            asked.grant_id, asked.grant_version, timeout_s=timeout_s
        )
        known = self._grant(asked.grant_id)
        if known.voided != entry.voided and await asyncio.to_thread(
            is_void,
            self._node.store,
            asked.exchange_id,
            grant_id=asked.grant_id,
            receipt_record=answer.receipt_record,
            since_height=answer.height,
        ):
            return None
        try:
            chunks = (self._retained.chunk(name, number) for number in range(answer.chunks))
            result = await self._consumer.restored(asked, entry.app, chunks)
        except StoreCorrupt as error:
            log.warning("an answer cannot be read", error=str(error), remedy=error.remedy)
            return None
        self._consumer.acknowledger.acknowledge_stored(
            entry.attempt, answer.receipt_record, answer.leaf_index, known.request.provider
        )
        return DataResponse(
            asked.exchange_id,
            result,
            answer.receipt_record,
            answer.height,
            answer.leaf_index,
            answer.next_offset,
            asked.grant_id,
            asked.grant_version,
            answer.blinding,
            asked.request_blinding,
        )

    def _grant(self, grant_id: bytes) -> Grant:
        known = grant(self._node.view(), grant_id)
        assert known is not None, "nothing is asked for without a grant"
        return known


def _digest(wanted: DataRequest) -> bytes:
    """Hash the content of a request, to tell it from others. Raises ExchangeRefused."""
    try:
        query = query_bytes(wanted.query)
    except QueryRefused as error:
        raise ExchangeRefused("query-refused", str(error)) from None
    said = (wanted.grant_id, wanted.purpose, wanted.case, wanted.official, wanted.fields, query)
    return sha256(encode(said)).digest()
