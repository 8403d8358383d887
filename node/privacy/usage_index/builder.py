"""Extends a usage index in a background thread, with the tags from all of its provider's nodes.

Providers and recounters build an index in the same way (`contracts.usage_index_proofs`). The work
is divided into time slices, so that rebuilding an old period does not delay the current one. It is
also throttled, so that it does not slow down exchanges, unless somebody is waiting for it.

A provider's node keeps a copy of the tags that it fetches from the department's other nodes. They
therefore survive the loss or the restore of the node that served the exchange. The copy says which
of the persons the request named, but the query stays at that node. What none of these nodes has is
fetched from the sealed copies (`recovery`).
"""

import asyncio
import time
from collections.abc import Callable, Coroutine, Iterable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, contextmanager
from functools import cache, partial
from threading import Event
from typing import Any

from contracts.exchanges import Receipt
from contracts.grants import get_grant
from contracts.periods import get_period
from contracts.usage_index_proofs import OpenedTags, PendingReceipt, get_matching_tags
from ledger.codec import Decoder, Format
from ledger.errors import Malformed
from ledger.store_keys import Get
from ledger.types import Hash
from node.errors import Unavailable
from node.gateway.exchange.vault import Vault
from node.gateway.exchange.vault.exchange_tags import ExchangeTags
from node.privacy.usage_index.recovery import TagRecovery
from node.privacy.usage_index.stores import IndexStores, StoreId
from node.privacy.usage_index.tree import (
    RECEIPTS_MAX,
    finalize_index,
    get_index_summary,
    has_staged,
    iter_pending_batches,
    merge_staged,
    stage_batch,
)
from node.replication.peers.rpc import PeerUnavailable, RpcError, method_name_at, read_response
from node.replication.runtime.department_rpc import (
    get_idle_timeout_s,
    get_outage_wait_ms,
    list_siblings,
)
from node.replication.runtime.node import Node
from node.replication.storage.ledger_view import LedgerView
from node.replication.storage.scope_schedule import Scope
from node.system.periodic import RETRY_S, Step, run_periodically
from node.system.threads import in_thread

OPEN_TAGS_METHOD = "open-tags"
"""Name of the RPC that takes a period and exchange ids, and returns the tags of the first ones."""

INDEX_ENTRY_METHOD = "index-entry"
"""Name of the RPC that takes a period and a key of its index, and returns the value, if any."""

PERIOD_BYTES = 8
"""Both requests start with the period's number, big-endian."""

OPEN_TAGS_IDS_MAX = RECEIPTS_MAX

BULK_REQUEST_BYTES_MIN = 8 * 1024
"""A request for this many bytes of exchange ids gets a connection of its own."""

RPC_TIMEOUT_S = 5.0
"""Timeout for each part of an RPC response."""

RESPONSE_BYTES_MAX = 64 * 1024 * 1024
"""Maximum size of a response."""

TIME_SLICE_S = 30.0
"""After this time, `IndexBuilder.extend` starts no further batch."""

RPC_BUDGET_S = 60.0
"""Time from the start of a time slice within which all its RPCs must finish."""

OUTAGE_GAP_S = 3_600.0
"""Failed calls that are further apart than this belong to separate outages."""

THROTTLE_FACTOR = 2
"""The thread sleeps this many times as long as it has worked, to leave CPU time for exchanges."""

THROTTLE_STEP_S = 0.002
"""CPU time between two sleeps. It is less than an exchange takes, so none is delayed for long."""

LOOP_LAG_S_MAX = 0.005
"""The event loop's lag counts as work, up to this much for each step.

The thread thus gets a third of a core on an idle node, and about a tenth on a saturated one.
"""


class SharedTags(Format, frozen=True):
    """An item of the response to `open-tags`.

    Attributes:
        named: The tags of the persons whom the request named. Always empty for a recounter.
    """

    opening: OpenedTags
    named: tuple[Hash, ...] = ()


_TAGS_RESPONSE: Decoder[tuple[SharedTags | None, ...]] = Decoder(
    tuple[SharedTags | None, ...], what="opened tags", bytes_max=RESPONSE_BYTES_MAX
)


class IndexBuilder:
    """Builds usage indexes for one department. Call its blocking methods through `run`.

    They raise `RpcError` or `PeerUnavailable` if a node of the provider fails, `Malformed` if its
    response is invalid, and `Unavailable` if this node is stopping or cannot access the store.

    Args:
        responded_s: When each node last returned tags, on the monotonic clock. A department's
            builders share it, because the tags that one of them fetches save the others a call.

    Attributes:
        priority_requested: An event that is set within `prioritized`.
    """

    def __init__(
        self,
        node: Node,
        department: str,
        vault: Vault,
        stores: IndexStores,
        recovery: TagRecovery,
        responded_s: dict[bytes, float],
    ) -> None:
        self._node = node
        self._department = department
        self._vault = vault
        self._stores = stores
        self._recovery = recovery
        self._executor = ThreadPoolExecutor(1, thread_name_prefix="indexing")
        self._loop: asyncio.AbstractEventLoop | None = None
        self._pending_calls: set[Future[Any]] = set()
        self._stopping = Event()
        self._outages_s: dict[bytes, tuple[float, float]] = {}  # by node: first and last failure
        self._responded_s = responded_s
        self._started_s = 0.0
        self._resumed_cpu_s = 0.0
        self._priority_requests = 0
        self._waiting_requests = 0
        self.priority_requested = asyncio.Event()

    @contextmanager
    def prioritized(self) -> Iterator[None]:
        """Keep the thread from yielding to a busy event loop, because its work is urgent."""
        self._priority_requests += 1
        self.priority_requested.set()
        try:
            yield
        finally:
            self._priority_requests -= 1
            if not self._priority_requests:
                self.priority_requested.clear()

    @contextmanager
    def unthrottled(self) -> Iterator[None]:
        """Like `prioritized`, but the thread does not sleep at all, because a person is waiting."""
        self._waiting_requests += 1
        try:
            with self.prioritized():
                yield
        finally:
            self._waiting_requests -= 1

    async def run[Result](self, function: Callable[..., Result], *arguments: Any) -> Result:
        """Call a function in the indexing thread, as one time slice."""
        self._loop = asyncio.get_running_loop()

        def run_time_slice() -> Result:
            self._started_s = time.monotonic()
            self._resumed_cpu_s = time.thread_time()
            return function(*arguments)

        return await in_thread(run_time_slice, executor=self._executor)

    async def run_periodically(self, step: Step, *, interval_s: float = RETRY_S) -> None:
        """Repeat a step that uses this builder.

        Cancellation interrupts the thread, which may be working, sleeping or waiting for a node.

        Args:
            interval_s: Omit it if the step always returns the time until its next run.
        """
        poller = asyncio.create_task(run_periodically(step, interval_s=interval_s))
        try:
            await asyncio.wait([poller])
        finally:
            self._stopping.set()
            for pending in self._pending_calls.copy():
                pending.cancel()
            poller.cancel()
            await asyncio.gather(poller, return_exceptions=True)

    def close(self) -> None:
        """Wait for the thread to end."""
        self._executor.shutdown()

    def extend(self, store_id: StoreId, until_ms: int) -> tuple[bytes, int] | None:
        """Extend an index to the cutoff `until_ms`. Blocking.

        Returns:
            The root and the number of receipts whose tags could not be opened. None if the time
            slice has ended, in which case the next call continues, or if the store has expired.
        """
        provider = store_id.provider
        with self._stores.open(store_id) as store, closing(self._node.store.snapshot()) as snapshot:
            view = LedgerView(snapshot)
            period = get_period(view, provider, store_id.period)
            if period is None or store_id.is_expired(view):
                return None
            ledger, index = self.throttled(snapshot.get), self.throttled(store.get)
            for batch in iter_pending_batches(
                ledger, view, index, provider=provider, period=period, until_ms=until_ms
            ):
                openings = self.open_receipts(provider, period.number, batch.receipts)
                store.write(stage_batch(index, batch, openings))
                if time.monotonic() - self._started_s > TIME_SLICE_S:
                    return None
            while has_staged(index):
                store.write(*merge_staged(index, store.scan))
                if time.monotonic() - self._started_s > TIME_SLICE_S:
                    return None
            if writes := finalize_index(ledger, view, index, provider, period.number):
                store.write(writes)
            return get_index_summary(store.get)

    def open_receipts(
        self,
        provider: str,
        period: int,
        receipts: Sequence[PendingReceipt],
        *,
        local_only: bool = False,
    ) -> list[OpenedTags | None]:
        """Like `collect_openings`, but a provider also tries sealed copies. Blocking.

        It stores the tags that it lacked, and lists the receipts that remain unopened.

        Args:
            local_only: Do not call the provider's other nodes, and list nothing.
        """
        items = [each.receipt for each in receipts]
        if provider != self._department:
            openings = self.collect_openings(provider, period, items)
            return [None if each is None else each.opening for each in openings]
        outage = None
        try:
            openings = self.collect_openings(provider, period, items, local_only=local_only)
        except PeerUnavailable as error:  # the sealed copies may make up for that node
            openings, outage = (
                self.collect_openings(provider, period, items, local_only=True),
                error,
            )
        pairs = zip(receipts, openings, strict=True)
        lost = [each for each, opening in pairs if each.receipt.subjects and opening is None]
        found, silent = self._wait_for(self._recovery.fetch(lost)) if lost else ({}, set())
        for position, each in enumerate(receipts):
            if (tags := found.get(each.access)) is not None:
                openings[position] = SharedTags(tags.opening, tags.named or ())
        if found or list_siblings(self._node, provider):
            self._vault.exchange_tags.put_copies(self._iter_new_tags(receipts, openings))
            self._vault.exchange_tags.recoveries += bool(found)
        if (lost := [each for each in lost if each.access not in found]) and not local_only:
            if outage is not None:
                raise outage
            self._recovery.add_lost(period, lost, silent)
        return [None if each is None else each.opening for each in openings]

    def _iter_new_tags(
        self, receipts: Sequence[PendingReceipt], openings: Sequence[SharedTags | None]
    ) -> Iterator[tuple[Scope, bytes, ExchangeTags]]:
        load_grant = cache(partial(get_grant, self._node.view()))
        for pending, shared in zip(receipts, openings, strict=True):
            self.throttle()
            exchange_id, grant = pending.receipt.exchange_id, load_grant(pending.grant_id)
            epoch = None if grant is None else grant.get_tag_epoch(pending.epoch)
            if shared and epoch and self._vault.exchange_tags.get(exchange_id) is None:
                tags = ExchangeTags(pending.grant_id, pending.epoch, shared.opening, shared.named)
                yield Scope(pending.grant_id, epoch.period), exchange_id, tags

    def collect_openings(
        self,
        provider: str,
        period: int,
        receipts: Sequence[Receipt],
        *,
        local_only: bool = False,
    ) -> list[SharedTags | None]:
        """Return the verified tags of receipts, from the vault or the provider's nodes. Blocking.

        Consumers choose exchange ids, so two nodes may have different exchanges under one id. Only
        openings that match the receipt are accepted. An unreachable node matters only if it may
        have tags that the others lack, and only until `get_outage_wait_ms` has passed.

        Args:
            receipts: At most OPEN_TAGS_IDS_MAX.
            local_only: Do not call other nodes.
        """
        openings: list[SharedTags | None] = [None] * len(receipts)
        first_ledger_id = self._node.first_ledger_id
        exchange_ids = [receipt.exchange_id for receipt in receipts]

        def accept_matching(
            positions: Sequence[int], candidates: Iterable[SharedTags | None]
        ) -> None:
            for position, shared in zip(positions, candidates, strict=False):
                self.throttle()
                opening = None if shared is None else shared.opening
                if get_matching_tags(first_ledger_id, receipts[position], opening) is not None:
                    openings[position] = shared

        if provider == self._department:
            accept_matching(range(len(receipts)), map(self._get_local_opening, exchange_ids))
        if local_only:
            return openings
        # A receipt without subjects has no tags to open.
        tagged = [position for position, receipt in enumerate(receipts) if receipt.subjects]

        def fetch_missing(node_id: bytes) -> None:
            missing = [position for position in tagged if openings[position] is None]
            while missing:
                ids = b"".join(exchange_ids[position] for position in missing)
                response = self.call(node_id, provider, OPEN_TAGS_METHOD, period, ids)
                self._outages_s.pop(node_id, None)
                self._responded_s[node_id] = time.monotonic()
                if response is None:
                    break
                candidates = _TAGS_RESPONSE.decode(response)
                accept_matching(missing, candidates)
                missing = missing[max(1, len(candidates)) :]

        # Nodes that have failed before come last, because each call may take until its timeout.
        nodes = sorted(
            list_siblings(self._node, provider), key=lambda each: each in self._outages_s
        )
        failures, is_waiting = [], False
        for node_id in nodes:
            try:
                fetch_missing(node_id)
            except PeerUnavailable as error:
                if time.monotonic() - self._started_s >= RPC_BUDGET_S:
                    raise  # the node is only slow
                failures.append(error)
                is_waiting |= not self._record_outage(node_id)
        has_response = provider == self._department or len(failures) < len(nodes)
        has_missing = any(openings[position] is None for position in tagged)
        if failures and has_missing and (is_waiting or not has_response):
            raise failures[0]
        return openings

    def _record_outage(self, node_id: bytes) -> bool:
        """Record a failed call, and return True if the node has been unreachable for too long."""
        now_s, wait_s = time.monotonic(), get_outage_wait_ms(self._node.view()) / 1000
        first_s, last_s = self._outages_s.get(node_id, (now_s, now_s))
        if now_s - last_s > OUTAGE_GAP_S or self._responded_s.get(node_id, last_s) > last_s:
            first_s = now_s
        self._outages_s[node_id] = (first_s, now_s)
        return now_s - first_s >= wait_s

    def call(
        self, node_id: bytes, provider: str, name: str, period: int, argument: bytes
    ) -> bytes | None:
        """Call an RPC about one of a provider's periods. Blocking.

        Returns:
            The response, or None if it is empty or the node does not host this department.
        """
        method = method_name_at(self._node.view(), node_id, name, provider)
        body = period.to_bytes(PERIOD_BYTES, "big") + argument
        is_bulk = len(argument) >= BULK_REQUEST_BYTES_MIN
        idle_timeout_s = get_idle_timeout_s(self._node.view(), provider)

        async def call() -> bytes | None:
            network = self._node.network
            assert network is not None
            try:
                async with asyncio.timeout(self._started_s + RPC_BUDGET_S - time.monotonic()):
                    chunks = network.call(
                        node_id,
                        method,
                        body,
                        timeout_s=RPC_TIMEOUT_S,
                        dedicated=is_bulk,
                        idle_timeout_s=idle_timeout_s,
                    )
                    return await read_response(chunks, RESPONSE_BYTES_MAX) or None
            except RpcError as error:
                if method != name and error.code == "unknown-method":
                    return None
                if error.code == "malformed-response":  # another node may return a valid one
                    raise Malformed("response", error.detail) from None
                raise
            except TimeoutError:
                raise PeerUnavailable(f"{provider} is slow; continuing at the next poll") from None

        return self._wait_for(call())

    def _wait_for[Result](self, coroutine: Coroutine[None, None, Result]) -> Result:
        """Run a coroutine on the event loop, unless the node is stopping. Blocking."""
        assert self._loop is not None, "`run` has set the loop"
        if self._stopping.is_set():
            coroutine.close()
            raise Unavailable("the node is stopping")
        pending = asyncio.run_coroutine_threadsafe(coroutine, self._loop)
        self._pending_calls.add(pending)
        try:
            return pending.result()
        finally:
            self._pending_calls.discard(pending)

    def _get_local_opening(self, exchange_id: bytes) -> SharedTags | None:
        tags = self._vault.exchange_tags.get(exchange_id)
        return None if tags is None else SharedTags(tags.opening)

    def throttled(self, get: Get) -> Get:
        """Wrap a store's `get`. Indexing reads all the time, so that throttles all of it."""

        def throttled_get(key: bytes) -> bytes | None:
            self.throttle()
            return get(key)

        return throttled_get

    def throttle(self) -> None:
        """Sleep if the thread has worked for `THROTTLE_STEP_S` since it last did."""
        worked_s = time.thread_time() - self._resumed_cpu_s
        if worked_s >= THROTTLE_STEP_S:
            lag_s = 0.0 if self._priority_requests else self._measure_loop_lag_s()
            sleep_s = 0.0 if self._waiting_requests else THROTTLE_FACTOR * (worked_s + lag_s)
            if self._stopping.wait(sleep_s):
                raise Unavailable("the node is stopping")
            self._resumed_cpu_s = time.thread_time()

    def _measure_loop_lag_s(self) -> float:
        """Return how long the event loop takes to run a callback, at most `LOOP_LAG_S_MAX`."""
        assert self._loop is not None, "`run` has set the loop"
        has_run, started_s = Event(), time.monotonic()
        self._loop.call_soon_threadsafe(has_run.set)
        has_run.wait(LOOP_LAG_S_MAX)
        return min(time.monotonic() - started_s, LOOP_LAG_S_MAX)
