"""Runs a department's work on usage indexes, and serves its tags to the recounters.

    provider:   receipts + vault ── build index ── subjects.index
    recounter:  receipts + `open-tags` RPC ── rebuild index ── subjects.recount
                                                  └─ on a mismatch, `index-entry` RPC ── proof

`contracts.usage_index` defines what an index covers and which department has to recount it.
`publisher` and `recounter` are the two roles. Both use `builder` to fill their `stores`.
"""

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import nullcontext, suppress
from functools import cache, partial
from pathlib import Path

import structlog

from audit.proofs.build import Unprovable
from contracts.consortium import get_node, get_serving_department
from contracts.grants import get_grant
from contracts.periods import get_cutoff_ms, get_grant_period, get_provider_periods
from contracts.usage_index import get_latest_index, is_disclosed, must_recount, untagged_key
from ledger.codec import Format, encode_for_peer
from ledger.errors import LedgerError
from ledger.tree import hashes_of
from ledger.types import HASH_BYTES
from node.errors import Unavailable
from node.gateway.exchange.batcher import TIMEOUT_S
from node.gateway.exchange.openings import load_exchange_tags
from node.gateway.exchange.subject_tags import TagKeys
from node.gateway.exchange.vault import Vault
from node.privacy.usage_index.builder import (
    OPEN_TAGS_IDS_MAX,
    PERIOD_BYTES,
    IndexBuilder,
    SharedTags,
)
from node.privacy.usage_index.publisher import IndexPublisher
from node.privacy.usage_index.recounter import IndexRecounter
from node.privacy.usage_index.recovery import TagRecovery
from node.privacy.usage_index.schedule import list_due_recounters
from node.privacy.usage_index.stores import IndexStores, StoreId
from node.privacy.usage_index.tree import get_index_entry, read_for_peer
from node.privacy.usage_index.unindexed_accesses import AccessTableUpdater
from node.replication.credentials.record_signer import RecordSigner, UnsignedRecord
from node.replication.peers.rpc import PeerUnavailable, ResponsePart, RpcError, SingleRequestGuard
from node.replication.replica import ports
from node.replication.runtime.ledger_time import get_block_time_ms
from node.replication.runtime.node import Node
from node.replication.runtime.prover import NotCertified
from node.system.threads import in_thread

RESPONSE_TARGET_BYTES = 1024 * 1024
"""A response ends once its tags exceed this size."""

OUTDATED_REJECTIONS = ("invalid-index", "already-recounted")
"""Rejections that mean that another node of the department, or an expiry, was first."""

POLL_INTERVAL_S = 10.0
"""Interval at which the ledger is polled."""

COPY_UPDATE_S = 30.0
"""After this long, a restored node serves, and updates its other indexes in the background."""

log = structlog.get_logger("concordat.exchange")

_EXPECTED_ERRORS = (RpcError, PeerUnavailable, Unavailable, LedgerError, NotCertified, Unprovable)
"""Errors that are logged without a traceback."""

_Jobs = dict[tuple[str, int], Callable[[], Awaitable[bool]]]
"""By provider and period, functions that work for one time slice and return True if finished."""


class UsageIndexer:
    """Builds a department's own usage indexes, and those that it has to recount."""

    def __init__(
        self, *, node: Node, author: RecordSigner, vault: Vault, tag_keys: TagKeys, directory: Path
    ) -> None:
        self._node = node
        self._author = author
        self._vault = vault
        name = author.department
        self._stores = IndexStores(directory, node.view, node.alarms)
        self.recovery = TagRecovery(node, vault, tag_keys.copies)
        create_builder = partial(IndexBuilder, node, name, vault, self._stores, self.recovery, {})
        self._builder = create_builder()
        self._recounter = IndexRecounter(node, name, self._stores, self._builder, self._submit)
        self.publisher = IndexPublisher(
            node, name, vault, self._stores, self._builder, self._submit
        )
        self.unindexed = AccessTableUpdater(
            node=node,
            department=name,
            vault=vault,
            tag_keys=tag_keys,
            publisher=self.publisher,
            create_builder=create_builder,
            settled_ms=self.settled_ms,
        )
        self._poll_lock = asyncio.Lock()
        self._active_senders: set[bytes] = set()
        self._last_errors: dict[tuple[str, int], str] = {}

    async def run(self) -> None:
        """Call `poll` every `POLL_INTERVAL_S`, and continuously while there is work left."""
        await self._builder.run_periodically(self.poll, interval_s=POLL_INTERVAL_S)

    async def poll(self) -> float | None:
        """Work on the indexes and recounts that are due, for at most one time slice each.

        Returns:
            0 if there is work left, so that the next poll starts at once.
        """
        self._recounter.clear_expired_alarms()
        async with self._poll_lock:
            await self._retry_lost_tags()
            if not await in_thread(self._list_jobs):
                return None
            if await self._node.read_barrier(timeout_s=TIMEOUT_S) is None:
                return None  # this node may be missing blocks
            return await self._run_jobs(await in_thread(self._list_jobs))

    async def _retry_lost_tags(self) -> None:
        """Ask again for lost tags, and have the indexes and tables rebuilt that lack any."""
        if not self._node.has_caught_up or self._vault.restore_state.is_locked:
            return
        retained = get_provider_periods(self._node.view(), self._author.department).retained
        for period, grant_id in await self.recovery.list_due(list(retained)):
            self.recovery.silent.discard((period, grant_id))
            with suppress(*_EXPECTED_ERRORS):  # a sibling is down, or the vault raises its alarm
                await self._retry_grant(period, grant_id)

    async def _retry_grant(self, period: int, grant_id: bytes) -> None:
        recovery, builder, after = self.recovery, self._builder, b""
        while batch := await in_thread(recovery.read_batch, period, grant_id, after):
            tags = await builder.run(builder.open_receipts, self._author.department, period, batch)
            if regained := [each for each, found in zip(batch, tags, strict=True) if found]:
                await in_thread(self.publisher.invalidate, period)
                await self.unindexed.rewind(period, grant_id)
                await in_thread(recovery.receipts.mark_regained, period, regained)
            if (period, grant_id) in recovery.silent:
                return
            after = batch[-1].access
        recovery.settle(period, grant_id)

    async def update_restored_indexes(self) -> None:
        """Bring the indexes from a ledger copy up to date, at full speed and newest first."""
        department, deadline_s = self._author.department, time.monotonic() + COPY_UPDATE_S
        if not await in_thread(self._stores.list_ids, department):
            return  # without a copy, this would only delay lookups
        async with self._poll_lock:
            jobs = await in_thread(self._list_jobs)
            for period in reversed(await in_thread(self.publisher.list_outdated)):
                key = (department, period.number)
                if key in jobs and time.monotonic() < deadline_s:
                    with self._builder.unthrottled():
                        await self._run_jobs({key: jobs[key]})

    def _list_jobs(self) -> _Jobs:
        """Return the work that is due, starting with the department's current index. Blocking."""
        jobs: _Jobs = {}
        settled_ms = self.settled_ms()
        if not settled_ms:
            return jobs  # the store may still be empty
        until_ms = get_cutoff_ms(self._node.view(), settled_ms)
        for period in self.publisher.list_due(until_ms):
            update = partial(self.publisher.update, period, until_ms)
            jobs[self._author.department, period.number] = update
        for state in self._recounter.list_due(settled_ms):
            recount = partial(self._recounter.recount, state)
            jobs[state.event.department, state.index.period] = recount
        return jobs

    async def _run_jobs(self, jobs: _Jobs) -> float | None:
        """Run each provider's jobs until one is unfinished, so that its newest period is first.

        An error is logged unless it repeats, and the next poll retries.
        """
        errors, unfinished = {}, set()
        for (provider, period), job in jobs.items():
            if provider in unfinished:
                continue
            try:
                if not await job():
                    unfinished.add(provider)
            except Exception as error:
                errors[provider, period] = str(error)
                if self._last_errors.get((provider, period)) != str(error):
                    log.warning(
                        "usage index is delayed",
                        provider=provider,
                        period=period,
                        error=str(error),
                        remedy=getattr(error, "remedy", ""),
                        exc_info=not isinstance(error, _EXPECTED_ERRORS),
                    )
        self._last_errors = errors
        return 0.0 if unfinished else None

    def is_counting_losses(self) -> bool:
        """Return True if the vault may lack tags, and the node cannot say how many. Blocking."""
        if not self.unindexed.is_starting():
            return False
        has_receipts = get_provider_periods(self._node.view(), self._author.department).retained
        is_replaced = self._vault.is_new and bool(has_receipts)
        return is_replaced or self.recovery.is_active or bool(self._vault.restore_state.list_gaps())

    def is_recovering(self, period: int, grant_id: bytes) -> bool:
        """Return True if a grant's lost tags may still arrive, or await an index. Blocking."""
        if self.recovery.is_awaited(period, grant_id):
            return True
        has_regained = self.recovery.receipts.has_regained(period, grant_id)
        return has_regained and self.publisher.is_invalid(period)

    def settled_ms(self) -> int:
        """Return the time up to which receipts are final, or 0 without a certified block.

        This is the timestamp of the latest certified block: earlier receipts can still arrive until
        a block has a later timestamp, and uncertified receipts can be lost in a disaster recovery.
        It is capped by the local clock, because a leader may postdate blocks, and a published index
        would then irrevocably disclose deferred accesses too early.
        """
        node, newest = self._node, self._node.certificate
        time_ms = 0 if newest is None else get_block_time_ms(node.store.get, newest.height)
        return min(time_ms, node.clock.now_ms())

    def remove_expired_stores(self) -> bool:
        """Remove the stores and omission proofs with expired tags, of any provider. Blocking.

        Returns:
            False if such a store remains, because its period's index is still being rebuilt.
        """
        self.publisher.remove_expired()
        self._recounter.remove_unused()
        return not self.list_expired_stores()

    def list_expired_stores(self) -> list[StoreId]:
        """Return the stores on disk that may contain expired tags, of any provider. Blocking."""
        return [each for each in self._stores.list_ids() if each.is_expired(self._node.view())]

    async def serve_tags(self, sender: bytes, body: bytes) -> AsyncIterator[ResponsePart]:
        """Handle the `open-tags` RPC, for one request per recounter at a time."""
        period, ids = _split_request(body)
        until_ms = self._authorize_reader(sender, period)
        if not ids or len(ids) % HASH_BYTES or len(ids) > HASH_BYTES * OPEN_TAGS_IDS_MAX:
            raise RpcError("malformed-request", f"expected 1 to {OPEN_TAGS_IDS_MAX} exchange ids")
        # The department's own nodes update their index and their unindexed accesses concurrently.
        guard = SingleRequestGuard(self._active_senders, sender)
        async with nullcontext() if until_ms is None else guard:
            response = await in_thread(self._encode_openings, hashes_of(ids), period, until_ms)
            for offset in range(0, len(response), RESPONSE_TARGET_BYTES):
                yield response[offset : offset + RESPONSE_TARGET_BYTES]

    async def serve_index_entry(self, sender: bytes, body: bytes) -> AsyncIterator[ResponsePart]:
        """Handle the `index-entry` RPC."""
        period, key = _split_request(body)
        self._authorize_reader(sender, period)

        def read() -> bytes | None:
            try:
                with self.publisher.open_published(period) as index:
                    return read_for_peer(index.get, key)
            except Unavailable:
                return None  # another node of the department may have the index

        if (value := await in_thread(read)) is not None:
            yield value

    def close(self) -> None:
        """Close the stores."""
        self._builder.close()
        self.unindexed.close()
        self._stores.close()

    def _authorize_reader(self, sender: bytes, period: int) -> int | None:
        """Authorize a node to read a period's tags.

        Returns:
            The cutoff of the index that the sender has to recount, or None for a node of this
            department, which may read all tags.

        Raises:
            RpcError: The sender's department is not selected to recount the period's index.
        """
        view, department = self._node.view(), self._author.department
        sender_node = get_node(view, sender)
        requester = ""
        if sender_node is not None and sender_node.retired_height is None:
            requester = sender_node.department
        if requester == get_serving_department(view, department):
            return None
        state = get_latest_index(view, department, period)
        if state and must_recount(state, requester, list_due_recounters(self._node, state)):
            return state.index.until_ms
        raise RpcError("not-the-recounter", "another department has to recount this index")

    def _encode_openings(self, ids: Sequence[bytes], period: int, until_ms: int | None) -> bytes:
        """Return the encoded tag openings for as many of the ids as fit in a response. Blocking.

        Args:
            until_ms: If given, only tags under keys that were used in the period are opened, and
                none of a grant that is still deferred at this time. Nor does the response say
                whom a request named, which only the department's own nodes may learn.
        """
        view = self._node.view()

        @cache
        def may_open(grant_id: bytes, epoch: int) -> bool:
            assert until_ms is not None, "only a recounter is restricted"
            grant, used = get_grant(view, grant_id), get_grant_period(view, grant_id, period)
            if grant is None or used is None:
                return False
            return epoch in used.epochs and is_disclosed(grant, until_ms)

        def share(exchange_id: bytes) -> SharedTags | None:
            if until_ms is None:
                tags = load_exchange_tags(self._vault, view, exchange_id)
                return None if tags is None else SharedTags(tags.opening, tags.named or ())
            tags = self._vault.exchange_tags.get(exchange_id)
            if tags is None or not may_open(tags.grant_id, tags.epoch):
                return None
            is_newer = self._is_newer_than_index(period, tags.grant_id, exchange_id)
            return None if is_newer else SharedTags(tags.opening)

        response: list[SharedTags | None] = []
        size = 0
        for shared in map(share, ids):
            response.append(shared)
            size += 0 if shared is None else len(encode_for_peer(shared, self._node.rules))
            if size > RESPONSE_TARGET_BYTES:
                break
        return encode_for_peer(tuple(response), self._node.rules)

    def _is_newer_than_index(self, period: int, grant_id: bytes, exchange_id: bytes) -> bool:
        """Return True for tags that the published index lacks, and that would fail its recount."""
        if (access := self.recovery.receipts.get_regained(period, grant_id, exchange_id)) is None:
            return False
        with suppress(Unavailable), self.publisher.open_published(period) as index:
            return bool(get_index_entry(index.get, untagged_key(grant_id, access)).accesses.count)
        return False

    async def _submit(self, kind: str, body: Format) -> None:
        """Submit a record, unless another node of the department was first.

        Raises:
            Unavailable: The ledger did not accept the record.
        """
        record = self._author.build(UnsignedRecord(kind, body, "node")).to_bytes()
        outcome = await self._node.submit(record, wait="certified", timeout_s=TIMEOUT_S)
        is_outdated = isinstance(outcome, ports.Rejected) and outcome.code in OUTDATED_REJECTIONS
        if not isinstance(outcome, ports.Accepted) and not is_outdated:
            raise Unavailable(f"{kind} was not recorded: {outcome}")


def _split_request(body: bytes) -> tuple[int, bytes]:
    """Return the period with which an RPC request starts, and the rest."""
    return int.from_bytes(body[:PERIOD_BYTES], "big"), body[PERIOD_BYTES:]
