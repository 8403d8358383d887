"""Records a consumer's acknowledgements, which prove delivery, at most once per exchange."""

from cachetools import LRUCache

from contracts.exchanges import (
    Acknowledgement,
    Receipt,
)
from ledger.codec import encode
from node.credentials.record_signer import RecordSigner
from node.exchange.batcher import Batcher
from node.exchange.consumer.release_fetcher import Attempt
from node.exchange.receipt_lookup import find_item_record, read_items
from node.exchange.task_set import TaskSet
from node.runtime.node import Node
from node.system.threads import in_thread

BATCH_DELAY_S = 0.2
"""How long acknowledgements are collected into one record."""

ACKNOWLEDGED_MAX = 20_000
"""Maximum number of acknowledged exchange ids that are kept in memory."""


class Acknowledger:
    """Puts acknowledgements on the ledger in the background."""

    def __init__(self, *, node: Node, author: RecordSigner) -> None:
        self._node = node
        self._department = author.department
        self._batcher = Batcher(
            "exchange.acknowledgements",
            node=node,
            author=author,
            delay_s=lambda: BATCH_DELAY_S,
            waits_for_key=True,
        )
        self._acknowledged: LRUCache[bytes, bool] = LRUCache(ACKNOWLEDGED_MAX)
        self._tasks = TaskSet()

    def acknowledge(self, attempt: Attempt, receipt_record: bytes, receipt: Receipt) -> None:
        """Acknowledge an exchange that succeeded at its first attempt.

        `receipt_record` is the id of the record that contains the receipt.
        """
        request = attempt.request
        self._acknowledged[request.exchange_id] = True
        self._batcher.add(request.grant_id, encode(_acknowledgement(receipt_record, receipt)))

    def acknowledge_retry(self, attempt: Attempt, receipt_record: bytes, receipt: Receipt) -> None:
        """Acknowledge a retried exchange, unless the ledger has its acknowledgement already."""
        self._tasks.spawn(self._submit_if_missing(attempt, receipt_record, receipt))

    def acknowledge_stored(
        self, attempt: Attempt, receipt_record: bytes, leaf_index: int, provider: str
    ) -> None:
        """Acknowledge a response from the idempotency store, in case a shutdown prevented it.

        Args:
            leaf_index: Position of the receipt's record in the ledger.
            provider: The department that wrote that record.
        """
        request = attempt.request
        if self._acknowledged.get(request.exchange_id):
            return
        for line, item in read_items(
            self._node, leaf_index, kind="exchange.receipts", department=provider
        ):
            matches = line.grant_id == request.grant_id and item.exchange_id == request.exchange_id
            if matches and isinstance(item, Receipt):
                self.acknowledge_retry(attempt, receipt_record, item)
                return

    async def stop(self) -> None:
        """Submit the queued acknowledgements and wait for the outcome."""
        await self._batcher.stop()
        await self._tasks.join()

    async def _submit_if_missing(
        self, attempt: Attempt, receipt_record: bytes, receipt: Receipt
    ) -> None:
        request = attempt.request
        self._acknowledged[request.exchange_id] = True
        item = _acknowledgement(receipt_record, receipt)
        existing = await in_thread(
            find_item_record,
            self._node.store,
            item,
            grant_id=request.grant_id,
            department=self._department,
            since_height=attempt.since_height,
        )
        if existing is None:
            await self._batcher.add(request.grant_id, encode(item))


def _acknowledgement(receipt_record: bytes, receipt: Receipt) -> Acknowledgement:
    return Acknowledgement(receipt.exchange_id, receipt_record, receipt.request, receipt.response)
