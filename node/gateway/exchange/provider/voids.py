"""Voids the receipts of releases that did not complete, including those cut off by a restart."""

from contracts.exchanges import Void
from ledger.codec import encode_for_peer
from node.gateway.exchange.batcher import (
    ACKNOWLEDGEMENT_DELAY_S,
    TRANSIENT_REJECTIONS,
    Batcher,
    CertifiedItem,
)
from node.gateway.exchange.provider.authorizer import CATCH_UP_S
from node.gateway.exchange.receipt_lookup import plan_recovery
from node.gateway.exchange.task_set import TaskSet
from node.gateway.exchange.vault.journals import ExchangeJournal, UnfinishedExchange
from node.replication.credentials.record_signer import VALID_MS, RecordSigner
from node.replication.replica import ports
from node.replication.runtime.node import Node
from node.system.threads import in_thread

RETRY_S = 1.0
"""Delay before a void is resubmitted, or the ledger is searched again during recovery."""


class VoidRecorder:
    """Puts voids on the ledger.

    An exchange stays marked as unfinished in the vault until its void is certified, so a void that
    a shutdown interrupts is submitted by `recover` after the next start.
    """

    def __init__(
        self, *, node: Node, author: RecordSigner, journal: ExchangeJournal, tasks: TaskSet
    ) -> None:
        self._node = node
        self._department = author.department
        self._journal = journal
        self._tasks = tasks
        self._batcher = Batcher("exchange.voids", node=node, author=author)
        self._unfinished = journal.list_unfinished()

    def record(self, grant_id: bytes, void: Void) -> None:
        """Submit a void in the background, and retry after transient rejections."""
        self._tasks.spawn(self._submit(grant_id, void))

    def recover(self) -> None:
        """Start voiding the releases that were not known to be complete at the last shutdown."""
        unfinished, self._unfinished = self._unfinished, {}
        if unfinished:
            self._tasks.spawn(self._recover(unfinished))

    async def stop(self) -> None:
        """Submit the queued voids and wait for the outcome."""
        await self._batcher.stop()

    async def _submit(self, grant_id: bytes, void: Void) -> None:
        while True:
            outcome = await self._batcher.add(grant_id, encode_for_peer(void, self._node.rules))
            if isinstance(outcome, CertifiedItem):
                self._journal.end(void.exchange_id)
            if not isinstance(outcome, ports.Rejected) or outcome.code not in TRANSIENT_REJECTIONS:
                return
            if outcome.code == "key-disabled":
                return
            await self._tasks.sleep(RETRY_S)
            if self._tasks.is_stopping:
                return

    async def _recover(self, unfinished: dict[bytes, UnfinishedExchange]) -> None:
        """Search the ledger until each exchange is settled or its receipt has expired."""
        expiry_ms = self._node.ledger_clock.now_ms() + VALID_MS
        # Catch up first: exchanges that were acknowledged during the downtime must not be voided.
        while (
            not self._node.has_caught_up
            or await self._node.read_barrier(timeout_s=CATCH_UP_S) is None
        ):
            await self._tasks.sleep(RETRY_S)
            if self._tasks.is_stopping:
                return
        # A consumer may still be collecting some, or waiting for their block.
        await self._tasks.sleep(ACKNOWLEDGEMENT_DELAY_S + RETRY_S)
        while unfinished and not self._tasks.is_stopping:
            height = self._node.events.height
            expired = self._node.tip().time_ms > expiry_ms
            plan = await in_thread(
                plan_recovery, self._node.store, unfinished, department=self._department
            )
            for exchange_id, record_id in plan.to_void.items():
                void = Void(exchange_id, record_id, 0, "provider-restarted")
                self.record(unfinished[exchange_id].grant_id, void)
            for exchange_id in unfinished:
                may_appear = exchange_id in plan.without_receipt and not expired
                if exchange_id not in plan.to_void and not may_appear:
                    self._journal.end(exchange_id)
            unfinished = {
                exchange_id: UnfinishedExchange(unfinished[exchange_id].grant_id, height)
                for exchange_id in plan.without_receipt
                if not expired
            }
            await self._tasks.sleep(RETRY_S)
