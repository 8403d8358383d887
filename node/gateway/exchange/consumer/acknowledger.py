"""Records a consumer's acknowledgements, which prove delivery.

No application waits for an acknowledgement, so they are collected for two seconds and share a
block. A stopping node submits them at once. What the ledger does not certify in time is saved in
the vault, and submitted after the next start. A crash or a fatal error loses the pending ones.

Each exchange is acknowledged once. The exception is a saved acknowledgement whose first record is
still in the leader's queue after the restart: it may be recorded twice.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from cachetools import LRUCache
from msgspec import msgpack

from contracts.exchanges import Acknowledgement
from ledger.codec import encode, encode_for_peer
from node.gateway.exchange.batcher import (
    ACKNOWLEDGEMENT_DELAY_S,
    QUEUE_LENGTH_MAX,
    TIMEOUT_S,
    TRANSIENT_REJECTIONS,
    Batcher,
    CertifiedItem,
    Outcome,
)
from node.gateway.exchange.receipt_lookup import find_unrecorded
from node.gateway.exchange.task_set import TaskSet
from node.gateway.exchange.vault.progress import Progress, ProgressStore
from node.replication.credentials.record_signer import RecordSigner
from node.replication.replica.ports import Rejected
from node.replication.runtime.node import Node
from node.system.threads import in_thread

ACKNOWLEDGED_MAX = 20_000
"""Maximum number of acknowledged exchange ids that are kept in memory."""

FLUSH_TIMEOUT_S = 5.0
"""How long `flush` waits for the ledger."""

STOP_TIMEOUT_S = 1.0
"""How long a stopping node waits for the ledger, whose voters may be stopping too."""

RETRY_S = 1.0

_JOB = b"acknowledgements"
_SAVED = msgpack.Decoder(tuple[Acknowledgement, bytes])


class _Pending(NamedTuple):
    grant_id: bytes
    item: Acknowledgement
    done: asyncio.Event


class Acknowledger:
    """Puts acknowledgements on the ledger in the background."""

    def __init__(self, *, node: Node, author: RecordSigner, progress: ProgressStore) -> None:
        self._node = node
        self._progress = progress
        self._batcher = Batcher(
            "exchange.acknowledgements",
            node=node,
            author=author,
            delay_s=lambda: ACKNOWLEDGEMENT_DELAY_S,
            waits_for_key=True,
        )
        self._acknowledged: LRUCache[bytes, bool] = LRUCache(ACKNOWLEDGED_MAX)
        self._pending: dict[bytes, _Pending] = {}  # by exchange id; bounded by the batcher's queue
        self._tasks = TaskSet()
        saved = map(_SAVED.decode, progress.get(_JOB).unfinished)
        self._saved = [self._register(grant_id, item) for item, grant_id in saved]

    def acknowledge(self, grant_id: bytes, item: Acknowledgement) -> None:
        """Acknowledge a new exchange, which the caller has verified."""
        self._enqueue(self._register(grant_id, item))

    def acknowledge_once(self, grant_id: bytes, item: Acknowledgement) -> None:
        """Acknowledge a verified exchange, unless that was done, perhaps before a restart."""
        if self._acknowledged.get(item.exchange_id) or item.exchange_id in self._pending:
            return
        self._tasks.spawn(self._submit_unrecorded([self._register(grant_id, item)]))

    async def flush(self, exchange_id: bytes) -> None:
        """Submit an exchange's pending acknowledgement, and wait at most `FLUSH_TIMEOUT_S`."""
        if (pending := self._pending.get(exchange_id)) is not None:
            self._batcher.flush()
            with suppress(TimeoutError):
                await asyncio.wait_for(pending.done.wait(), FLUSH_TIMEOUT_S)

    async def recover(self) -> None:
        """Submit the acknowledgements that the last stop saved, once this node has caught up."""
        if not self._saved:
            return
        while await self._node.read_barrier(timeout_s=TIMEOUT_S) is None:
            await asyncio.sleep(RETRY_S)
        await self._submit_unrecorded(self._saved)
        self._batcher.flush()
        while self._saved:
            await self._saved.pop().done.wait()
        await in_thread(self._progress.put, _JOB, Progress())

    async def stop(self) -> None:
        """Submit the pending acknowledgements, and save those that are not certified in time."""
        self._tasks.request_stop()
        with suppress(TimeoutError):
            async with asyncio.timeout(STOP_TIMEOUT_S):
                await self._tasks.join()
                await self._batcher.stop()
        self._batcher.cancel()
        left = tuple(encode((each.item, each.grant_id)) for each in self._pending.values())
        await in_thread(self._progress.put, _JOB, Progress(unfinished=left))

    def _register(self, grant_id: bytes, item: Acknowledgement) -> _Pending:
        self._acknowledged[item.exchange_id] = True
        pending = self._pending[item.exchange_id] = _Pending(grant_id, item, asyncio.Event())
        return pending

    def _enqueue(self, pending: _Pending) -> None:
        outcome = self._batcher.add(
            pending.grant_id, encode_for_peer(pending.item, self._node.rules)
        )
        outcome.add_done_callback(partial(self._on_outcome, pending))

    def _on_outcome(self, pending: _Pending, future: asyncio.Future[Outcome]) -> None:
        outcome = future.result()
        # The node stops waiting for records before it calls `stop`.
        is_stopping = self._tasks.is_stopping or self._node.events.stopping
        if is_stopping and not isinstance(outcome, CertifiedItem):
            return  # `stop` saves it
        is_transient = isinstance(outcome, Rejected) and outcome.code in TRANSIENT_REJECTIONS
        if is_transient and len(self._pending) <= QUEUE_LENGTH_MAX:
            self._enqueue(pending)
        else:
            self._finish(pending)

    def _finish(self, pending: _Pending) -> None:
        self._pending.pop(pending.item.exchange_id, None)
        pending.done.set()

    async def _submit_unrecorded(self, candidates: Sequence[_Pending]) -> None:
        grant_ids = {each.item: each.grant_id for each in candidates}
        unrecorded = await in_thread(find_unrecorded, self._node.store, grant_ids)
        for pending in candidates:
            if pending.item in unrecorded:
                self._enqueue(pending)
            else:
                self._finish(pending)
