"""Resubmits revocations and suspensions whose outcome is unknown, also across restarts."""

import asyncio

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


class RevocationSubmitter:
    """Keeps a grant's releases stopped until the ledger accepts or rejects its revocation.

    Attributes:
        pending: The grants that the release gate blocks. From construction on, it includes those
            whose revocation was pending at the last shutdown.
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
        for grant_id, _ in self._interrupted:
            self.pending.begin(grant_id)

    def resubmit(self, grant_id: bytes, record: Record) -> asyncio.Future[None]:
        """Persist a record, and submit it in the background until its outcome is known.

        The caller has called `pending.begin`; this class makes the matching call of `pending.end`.

        Returns:
            A future that is done once the record is on disk. It raises `Unavailable` if the write
            fails.
        """
        written = self._journal.put(grant_id, record)
        self._tasks.spawn(self._submit(grant_id, record, is_valid=True))
        return written

    def recover(self) -> None:
        """Resume submitting the records that were pending at the last shutdown."""
        interrupted, self._interrupted = self._interrupted, []
        for grant_id, record in interrupted:
            # The key or the ledger may have changed.
            self._tasks.spawn(self._submit(grant_id, record, is_valid=False))

    async def _submit(self, grant_id: bytes, record: Record, *, is_valid: bool) -> None:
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
            if isinstance(outcome, ports.Accepted) or outcome.code not in TRANSIENT_REJECTIONS:
                self.pending.end(grant_id)
                self._journal.delete(stored_id)
                return
            if outcome.code == "key-disabled":
                return  # resumed after a restart with a new key, or on a successor ledger
            is_valid = outcome.code != "expired"
            await self._tasks.sleep(RETRY_S)
