"""Records a consumer's acknowledgements, which prove delivery, at most once per exchange."""

from cachetools import LRUCache

from contracts.exchanges import (
    Acknowledgement,
    Receipt,
)
from contracts.grants import Grant
from ledger.codec import encode
from node.credentials.record_signer import RecordSigner
from node.exchange.batcher import Batcher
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

    def acknowledge(self, grant_id: bytes, receipt_record: bytes, receipt: Receipt) -> None:
        """Acknowledge a new exchange. `receipt_record` is the id of the record with its receipt."""
        self._acknowledged[receipt.exchange_id] = True
        self._batcher.add(grant_id, encode(_acknowledgement(receipt_record, receipt)))

    def acknowledge_once(
        self,
        grant: Grant,
        exchange_id: bytes,
        receipt_record: bytes,
        *,
        height: int,
        leaf_index: int,
    ) -> None:
        """Acknowledge a receipt on the ledger, unless that was done, perhaps before a restart.

        Args:
            height: Height of the block with the receipt's record.
            leaf_index: Position of that record in the ledger.
        """
        if self._acknowledged.get(exchange_id):
            return
        for line, item in read_items(
            self._node, leaf_index, kind="exchange.receipts", department=grant.request.provider
        ):
            matches = line.grant_id == grant.grant_id and item.exchange_id == exchange_id
            if matches and isinstance(item, Receipt):
                self._acknowledged[exchange_id] = True
                acknowledgement = _acknowledgement(receipt_record, item)
                self._tasks.spawn(self._submit_if_missing(grant.grant_id, acknowledgement, height))
                return

    async def stop(self) -> None:
        """Submit the queued acknowledgements and wait for the outcome."""
        await self._batcher.stop()
        await self._tasks.join()

    async def _submit_if_missing(self, grant_id: bytes, item: Acknowledgement, height: int) -> None:
        existing = await in_thread(
            find_item_record,
            self._node.store,
            item,
            grant_id=grant_id,
            department=self._department,
            since_height=height,
        )
        if existing is None:
            await self._batcher.add(grant_id, encode(item))


def _acknowledgement(receipt_record: bytes, receipt: Receipt) -> Acknowledgement:
    return Acknowledgement(receipt.exchange_id, receipt_record, receipt.request, receipt.response)
