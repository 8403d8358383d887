"""Resubmits revocations and other endings whose outcome is unknown, also across restarts."""

import asyncio
from collections.abc import Sequence

from ledger.records import Record
from node.errors import SigningUnavailable
from node.gateway.exchange.batcher import (
    TRANSIENT_REJECTIONS,
)
from node.gateway.exchange.provider.release_gate import PendingRevocations
from node.gateway.exchange.task_set import TaskSet
from node.gateway.exchange.vault.journals import RevocationJournal
from node.replication.credentials.record_signer import RecordSigner
from node.replication.replica import ports
from node.replication.runtime.node import Node, OutcomeUnknown

RETRY_S = 1.0
"""Delay before a record is resubmitted after a transient rejection."""

_RETRIED_REJECTIONS = (
    *TRANSIENT_REJECTIONS,
    # These concern the author, who may be admitted or resumed later, as on a successor ledger.
    "department-suspended",
    "host-key-not-allowed",
    "unknown-key",
)


class RevocationSubmitter:
    """Blocks the releases under a grant or consent until the ledger accepts or rejects its end.

    Attributes:
        pending: The grants and consents that the release gate blocks. From construction on, it
            includes those in the journal.
    """

    def __init__(
        self, *, node: Node, author: RecordSigner, journal: RevocationJournal, tasks: TaskSet
    ) -> None:
        self._node = node
        self._author = author
        self._journal = journal
        self._tasks = tasks
        self._interrupted = journal.list_unfinished()
        self.pending = PendingRevocations()
        for blocked_id, _ in self._interrupted:
            self.pending.begin(blocked_id)

    def resubmit(self, blocked_id: bytes, record: Record) -> asyncio.Future[None]:
        """Persist a record, and submit it in the background until its outcome is known.

        The caller has called `pending.begin`; this class makes the matching call of `pending.end`.

        Returns:
            A future that is done once the record is on disk. It raises `Unavailable` if the write
            fails.
        """
        written = self._journal.put(blocked_id, record)
        self._tasks.spawn(self._submit(blocked_id, record, is_valid=True))
        return written

    def recover(self) -> None:
        """Resume submitting the records that were pending at the last shutdown."""
        queues: dict[bytes, list[Record]] = {}
        for blocked_id, record in self._interrupted:
            queues.setdefault(blocked_id, []).append(record)
        self._interrupted = []
        for blocked_id, records in queues.items():
            self._tasks.spawn(self._submit_in_order(blocked_id, records))

    async def _submit_in_order(self, blocked_id: bytes, records: Sequence[Record]) -> None:
        for record in records:
            # The key or the ledger may have changed.
            await self._submit(blocked_id, record, is_valid=False)

    async def _submit(self, blocked_id: bytes, record: Record, *, is_valid: bool) -> None:
        stored_id = record.record_id
        while not self._tasks.is_stopping:
            try:
                record = record if is_valid else self._author.renew(record)
            except SigningUnavailable:
                await self._tasks.sleep(RETRY_S)
                continue
            outcome = await self._node.submit(record.to_bytes(), wait="certified", timeout_s=None)
            if isinstance(outcome, OutcomeUnknown):
                return  # the node is stopping
            if isinstance(outcome, ports.Accepted) or outcome.code not in _RETRIED_REJECTIONS:
                self.pending.end(blocked_id)
                self._journal.delete(stored_id)
                return
            if outcome.code == "key-disabled":
                return  # resumed after a restart with a new key, or on a successor ledger
            is_valid = outcome.code != "expired"
            await self._tasks.sleep(RETRY_S)
