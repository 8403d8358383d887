"""Expires the periods that are due, and destroys what has expired (`contracts.retention`).

Each sweep compares the scopes that may be due (`vault_sweeper.py`) and the usage indexes
with the certified state. It also completes an interrupted destruction, and destroys whatever a
restored backup brought back. A node sweeps at startup and then periodically, in a thread.
A restored vault stays locked until a sweep has seen the current ledger.
"""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress

from contracts.consortium import get_setting, is_retired
from contracts.retention import (
    Custodian,
    RetentionDestroyed,
    get_destroyed_until_ms,
    get_latest_expiry_ms,
    has_recounted,
)
from contracts.usage_index_proofs import iter_providers
from ledger.codec import Format
from node.errors import NodeError
from node.gateway.exchange.batcher import ACTOR, TIMEOUT_S
from node.gateway.exchange.vault import Vault
from node.privacy.retention.vault_sweeper import VaultSweeper
from node.privacy.usage_index.indexer import UsageIndexer
from node.replication.credentials.record_signer import RecordSigner, UnsignedRecord
from node.replication.replica import ports
from node.replication.runtime.node import Node, OutcomeUnknown
from node.system.periodic import run_periodically
from node.system.threads import in_thread

INTERVAL_S = 3_600.0
"""Time between sweeps, unless usage indexes are published more often."""

RETRY_S = 1.0
"""Time until the next sweep if this one recorded an expiry, or found no certified block."""

BATCH_RECORDS = 100
"""Number of expiries that are submitted together, and so wait for the same certificate."""

BARRIER_S = 3.0
"""Timeout of one attempt to confirm that a node with a restored vault has caught up."""


class RetentionEnforcer:
    """Enforces retention for one department on this node.

    Args:
        clear_caches: Functions that empty the in-memory caches of tag keys and tags.
    """

    def __init__(
        self,
        *,
        node: Node,
        author: RecordSigner,
        vault: Vault,
        indexer: UsageIndexer,
        clear_caches: Sequence[Callable[[], None]],
    ) -> None:
        self._node = node
        self._author = author
        self._vault = vault
        self._indexer = indexer
        self._clear_caches = clear_caches
        self._are_caches_stale = False
        self._sweeper = VaultSweeper(
            node, author.department, vault, on_destroy=self._mark_caches_stale
        )
        self._sweep_lock = asyncio.Lock()
        self._on_time_until_ms = 0

    def find_overdue_since_ms(self) -> int | None:
        """Return the Unix time since which the oldest destruction is due, or None. Blocking.

        It reads the ledger and the vault's schedule, so it is also true while sweeps fail or hang.
        That takes several reads per grant with retained data, and checks of up to three times
        `BACKLOG_CHECKS_MAX` consents. Checking a consent reads the keyring, and
        decrypts all consents of the same person and grant.

        A period under a legal hold is not due. If a released hold or a new setting moves a due date
        into the past, it counts from the previous call or sweep. An expired period counts from its
        expiry. A healthy node lags by up to `INTERVAL_S`, and a provider also waits for its index.
        """
        now_ms = self._node.clock.now_ms()
        due_ms = self._sweeper.find_earliest_due_ms(now_ms)
        since_ms = now_ms if due_ms is None else min(now_ms, max(due_ms, self._on_time_until_ms))
        self._on_time_until_ms = since_ms
        return None if due_ms is None else since_ms

    async def prepare_to_serve(self) -> None:
        """Destroy what a restore has brought back, and then replace the outdated indexes."""
        await in_thread(self._indexer.publisher.remove_expired_restored_indexes)
        with suppress(NodeError):  # the background tasks try again, and report it
            self._node.clock_guard.check()
            if self._vault.restore_state.is_locked:
                await self.poll()
            await self._indexer.update_restored_indexes()

    async def run(self) -> None:
        """Call `poll` now and then periodically."""
        await run_periodically(self.poll, interval_s=INTERVAL_S)

    async def poll(self) -> float:
        """Sweep once, and return the seconds until the next sweep."""
        if self._vault.restore_state.is_locked and not await self._node.certified_barrier(
            timeout_s=BARRIER_S
        ):
            return RETRY_S
        settled_ms = self._indexer.settled_ms()
        if not settled_ms:
            return RETRY_S
        statement = await in_thread(self._prepare_statement, settled_ms)
        # After a disaster recovery, a legal hold may be waiting to be recorded again.
        pending = dict(await in_thread(self._vault.revocation_journal.list_unfinished))
        async with self._sweep_lock:
            try:
                expiries = await self._sweeper.sweep_periods(settled_ms)
                if self._vault.restore_state.is_locked:
                    self._vault.restore_state.unlock()  # checking a consent reads the vault
                is_complete = await self._sweeper.sweep_consents(settled_ms)
            finally:  # a sweep that fails may already have destroyed keys
                self._clear_stale_caches()
        await in_thread(self.find_overdue_since_ms)  # notes until when everything was on time
        if not await in_thread(self._indexer.remove_expired_stores):
            statement = None
        view = self._node.view()
        interval_s = min(INTERVAL_S, get_setting(view, "index-interval-ms") / 1_000)
        if is_retired(view, self._author.department):
            return interval_s  # it can record nothing, so the other party expires its grants
        if statement is not None and is_complete:
            await self._submit("retention.destroyed", [statement])
        expiries = [each for each in expiries if each.grant_id not in pending]
        for start in range(0, len(expiries), BATCH_RECORDS):
            batch = expiries[start : start + BATCH_RECORDS]
            outcomes = await self._submit("retention.expire", batch)
            if any(isinstance(each, ports.Accepted) for each in outcomes):
                interval_s = RETRY_S
            if any(isinstance(each, OutcomeUnknown) for each in outcomes):
                break
        return interval_s

    def _prepare_statement(self, settled_ms: int) -> RetentionDestroyed | None:
        """Return what is true once this sweep has succeeded, or None if it is not new. Blocking."""
        view, department = self._node.view(), self._author.department
        custodian = Custodian(department, self._node.identity.node_id)
        stated_ms = max(1, get_destroyed_until_ms(view, custodian))
        providers = iter_providers(self._node.store.get)
        names = [department, *(name for name in providers if has_recounted(view, department, name))]
        expired_ms = {name: get_latest_expiry_ms(view, name) for name in names}
        pending = [name for name in names if expired_ms[name] >= stated_ms]
        is_new = any(expired_ms[name] < settled_ms for name in pending)
        return RetentionDestroyed(custodian.node_id, settled_ms) if is_new else None

    def _clear_stale_caches(self) -> None:
        if self._are_caches_stale:
            self._are_caches_stale = False
            for clear in self._clear_caches:
                clear()

    def _mark_caches_stale(self) -> None:
        self._are_caches_stale = True

    async def _submit(self, kind: str, bodies: Sequence[Format]) -> Sequence[object]:
        """Submit records together, and return their outcomes.

        A rejection needs no handling: another node was first, or the next sweep tries again.
        """
        records = []
        for body in bodies:
            records.append(self._author.build(UnsignedRecord(kind, body, ACTOR)))
            await asyncio.sleep(0)  # a hardware token signs slowly
        return await self._node.submit_all(records, wait="certified", timeout_s=TIMEOUT_S)
