"""Publishes a department's usage index, and recounts other providers' indexes when selected.

    provider:   receipts + vault ── build index ── subjects.index
    recounter:  receipts + `open-tags` RPC ── rebuild index ── subjects.recount
                                                  └─ on a mismatch, `index-entry` RPC ── proof

Each index has its own store (`audit.usage_index`) and is extended incrementally, in a thread.
`contracts.usage_index` defines what an index covers and which department has to recount it.

Deleting from LevelDB does not erase. After an expiry, provider and recounters therefore build the
index in a new store, `PROVIDER@GENERATION`, and remove the old one once a newer index is published.
"""

import asyncio
import contextlib
import shutil
import sys
import time
from collections.abc import AsyncIterator, Iterable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from pathlib import Path
from threading import Event, Lock

import structlog

from audit.proofs.build import Unprovable
from audit.usage_index import (
    RECEIPTS_MAX,
    OpenedTags,
    ReceiptBatch,
    finalize_index,
    find_omitted_access,
    get_generation,
    get_index_summary,
    index_batch,
    iter_pending_batches,
    read_for_peer,
    read_receipt,
    verify_opened_tags,
)
from common.files import sync_directory
from contracts.consortium import (
    get_active_departments,
    get_active_nodes,
    get_member,
    get_node,
    get_serving_department,
    get_setting,
)
from contracts.exchanges import Receipt
from contracts.grants import get_grant
from contracts.state import View
from contracts.usage_index import (
    IndexState,
    SubjectsIndex,
    SubjectsRecount,
    get_index,
    get_latest_index,
    get_recounters,
    is_disclosed,
    is_recount_settled,
    must_recount,
)
from ledger.blocks import block_hash, parse_block_header
from ledger.codec import Decoder, Format, encode
from ledger.errors import LedgerError, Malformed
from ledger.store_keys import Get, find_header, find_record, read_leaf
from ledger.timestamps import format_time
from ledger.types import HASH_BYTES
from node.credentials.record_signer import RecordSigner, UnsignedRecord
from node.errors import Unavailable
from node.exchange.batcher import TIMEOUT_S
from node.exchange.vault import ProviderEntry, Vault
from node.peers.rpc import (
    PeerUnavailable,
    ResponsePart,
    RpcError,
    SingleRequestGuard,
    method_name_at,
    read_response,
)
from node.replica import ports
from node.replica.ports import Alarm
from node.runtime.node import Node
from node.runtime.prover import CertifiedSnapshot, NotCertified, create_prover
from node.storage.kv_store import KeyValueStore
from node.storage.leveldb import StateView
from node.system.files import make_private_directory, write_atomically
from node.system.periodic import run_periodically
from node.system.threads import in_thread

OPEN_TAGS_METHOD = "open-tags"
"""Name of the RPC that takes concatenated exchange ids and returns the tags of a prefix of them."""

INDEX_ENTRY_METHOD = "index-entry"
"""Name of the RPC that takes a key of the provider's index and returns its value, if any."""

OPEN_TAGS_IDS_MAX = RECEIPTS_MAX

RPC_TIMEOUT_S = 5.0
"""Timeout for each part of an RPC response."""

RESPONSE_TARGET_BYTES = 1024 * 1024
"""A response ends once its tags exceed this size."""

RESPONSE_BYTES_MAX = 64 * 1024 * 1024
"""Maximum size of a response."""

RECOUNT_BUDGET_S = 60.0
"""Time budget for the RPCs to one provider. The next poll continues where this one stopped."""

THROTTLE_FACTOR = 3
"""Indexing sleeps this many times as long as it has worked, to leave CPU time for exchanges."""

DUPLICATE_REJECTIONS = ("invalid-index", "already-recounted")
"""Rejections that mean that another node of the department was first."""

POLL_INTERVAL_S = 10.0
"""Interval at which the ledger is polled."""

RECENT_INDEXES_MAX = 3
"""Number of recently published indexes with which a node compares its own store."""

RECOUNT_SLOTS = 24
"""Number of departments that become due to recount an index before the next index is due."""

CORRUPTION_REMEDY = (
    "Stop the node, remove this directory, and start the node. It rebuilds the index."
)

log = structlog.get_logger("concordat.exchange")

_TAGS_RESPONSE: Decoder[tuple[OpenedTags | None, ...]] = Decoder(
    tuple[OpenedTags | None, ...], what="opened tags", bytes_max=RESPONSE_BYTES_MAX
)

_EXPECTED_ERRORS = (RpcError, PeerUnavailable, Unavailable, LedgerError, NotCertified, Unprovable)
"""Errors that are logged without a traceback."""


class UsageIndexer:
    """Builds a department's own usage index, and the indexes that it has to recount."""

    def __init__(self, *, node: Node, author: RecordSigner, vault: Vault, directory: Path) -> None:
        self._node = node
        self._author = author
        self._vault = vault
        self._directory = directory
        self._stores: dict[Path, KeyValueStore] = {}
        self._published: tuple[int, Get] | None = None
        self._stores_lock = Lock()
        self._active_senders: set[bytes] = set()
        self._last_errors: dict[str, str] = {}
        self._recounted: dict[str, bytes] = {}
        self._published_ms = 0
        self._loop: asyncio.AbstractEventLoop | None = None
        self._deadlines_s: dict[str, float] = {}
        self._pending_calls: set[Future[bytes | None]] = set()
        self._executor = ThreadPoolExecutor(1, thread_name_prefix="indexing")
        self._stopping = Event()

    async def run(self) -> None:
        """Call `poll` every `POLL_INTERVAL_S`."""
        await self._node.wait_for_backfill()
        self._stopping.clear()
        poller = asyncio.create_task(run_periodically(self.poll, interval_s=POLL_INTERVAL_S))
        try:
            await asyncio.wait([poller])
            poller.result()
        finally:  # the thread may be running, or waiting for another node
            self._stopping.set()
            for pending in self._pending_calls.copy():
                pending.cancel()
            poller.cancel()
            await asyncio.gather(poller, return_exceptions=True)

    async def poll(self) -> None:
        """Publish this department's index and recount other indexes, if due."""
        self._loop = asyncio.get_running_loop()
        if not self.settled_ms():
            return  # the store may still be empty
        if not self._due_index_until_ms() and not any(self._recount_candidates()):
            return
        if await self._node.read_barrier(timeout_s=TIMEOUT_S) is None:
            return  # this node may be missing blocks
        if until_ms := self._due_index_until_ms():
            with self._log_errors(self._author.department):
                await self._publish(until_ms)
                self._published_ms = until_ms
        for provider, state in self._recount_candidates():
            if self._is_recount_due(self._node.view(), provider, state):
                with self._log_errors(provider):
                    await self._recount(provider, state)
                    self._recounted[provider] = state.record_id
                await in_thread(self._close_stores, provider)

    def _due_index_until_ms(self) -> int:
        """Return the end time of this department's index that is due, or 0 if none is."""
        view, now_ms = self._node.view(), self._node.ledger_clock.now_ms()
        settled_ms, interval_ms = self.settled_ms(), get_setting(view, "index-interval-ms")
        until_ms = settled_ms - settled_ms % interval_ms
        latest_ms = until_ms + interval_ms + get_setting(view, "record-window-ms")
        return until_ms if self._published_ms < until_ms and now_ms < latest_ms else 0

    def _recount_candidates(self) -> Iterator[tuple[str, IndexState]]:
        """Yield each provider's latest index that this department may have to recount."""
        view, settled_ms = self._node.view(), self.settled_ms()
        for provider in _providers(view):
            state = get_latest_index(view, provider)
            if state is None or state.index.until_ms > settled_ms:
                continue
            if self._recounted.get(provider) != state.record_id:
                yield provider, state

    def settled_ms(self) -> int:
        """Return the time up to which receipts are final, or 0 without a certified block.

        This is the timestamp of the latest certified block: earlier receipts can still arrive until
        a block has a later timestamp, and uncertified receipts can be lost in a disaster recovery.
        It is capped by the local clock, because a leader may postdate blocks, and a published index
        would then irrevocably disclose deferred accesses too early.
        """
        get, newest = self._node.store.get, self._node.certificate
        leaf_index = None if newest is None else find_header(get, newest.height)
        if leaf_index is None:
            return 0
        return min(
            parse_block_header(read_leaf(get, leaf_index)).time_ms, self._node.clock.now_ms()
        )

    def get_horizon_ms(self, provider: str) -> int:
        """Return the Unix time such that no index needs what expired before it.

        That is the cutoff of the provider's latest index. If it has stopped publishing, it is the
        oldest cutoff that the ledger would still accept.
        """
        view, settled_ms = self._node.view(), self.settled_ms()
        interval_ms = get_setting(view, "index-interval-ms")
        latest = get_latest_index(view, provider)
        if latest is None:
            return settled_ms - settled_ms % interval_ms
        oldest_ms = settled_ms - interval_ms - get_setting(view, "record-window-ms")
        return min(settled_ms, max(latest.index.until_ms, oldest_ms))

    async def remove_expired_stores(self) -> None:
        """Remove the stores and omission proofs that contain expired tags, of any provider."""
        await in_thread(self._remove_expired_stores, executor=self._executor)

    def _remove_expired_proofs(self) -> None:
        """Remove the omission proofs whose receipts have expired. Each contains a tag."""
        for path in self._directory.glob("*.receipt"):
            receipt_note = path.read_bytes()
            grant = get_grant(self._node.view(), receipt_note[:32])
            if grant and int.from_bytes(receipt_note[32:], "big") < grant.expired_until_ms:
                path.with_suffix(".json").unlink(missing_ok=True)
                path.unlink()

    def _remove_expired_stores(self) -> None:
        self._remove_expired_proofs()
        for provider, generation in self._list_stores():
            if generation < self._get_generation(provider, self.get_horizon_ms(provider)):
                path = self._store_path(provider, generation)
                with self._stores_lock:
                    if (store := self._stores.pop(path, None)) is not None:
                        store.retire()
                    shutil.rmtree(path)
                sync_directory(self._directory)
                if provider == self._author.department:
                    self._published = None

    def _get_generation(self, provider: str, until_ms: int) -> int:
        """Return the generation of a provider's index up to `until_ms`. Blocking."""
        with contextlib.closing(self._node.store.snapshot()) as ledger:
            return get_generation(ledger.get, StateView(ledger), provider, until_ms)

    def _is_superseded(self, provider: str, until_ms: int) -> bool:
        """Return True if a provider may have destroyed openings that an index covers. Blocking."""
        current = self._get_generation(provider, self.get_horizon_ms(provider))
        return self._get_generation(provider, until_ms) < current

    @contextlib.contextmanager
    def _log_errors(self, provider: str) -> Iterator[None]:
        """Suppress errors, and log each once. Other providers proceed; the next poll retries."""
        try:
            yield
        except Exception as error:
            if self._last_errors.get(provider) != str(error):
                log.warning(
                    "usage index is delayed",
                    provider=provider,
                    error=str(error),
                    remedy=getattr(error, "remedy", ""),
                    exc_info=not isinstance(error, _EXPECTED_ERRORS),
                )
            self._last_errors[provider] = str(error)
        else:
            self._last_errors.pop(provider, None)

    async def serve_tags(self, sender: bytes, body: bytes) -> AsyncIterator[ResponsePart]:
        """Handle the `open-tags` RPC, for one request per sender at a time."""
        until_ms = self._authorize_reader(sender)
        if not body or len(body) % HASH_BYTES or len(body) > HASH_BYTES * OPEN_TAGS_IDS_MAX:
            raise RpcError("malformed-request", f"expected 1 to {OPEN_TAGS_IDS_MAX} exchange ids")
        ids = [body[offset : offset + HASH_BYTES] for offset in range(0, len(body), HASH_BYTES)]
        async with SingleRequestGuard(self._active_senders, sender):
            response = await in_thread(self._encode_local_openings, ids, until_ms)
            for offset in range(0, len(response), RESPONSE_TARGET_BYTES):
                yield response[offset : offset + RESPONSE_TARGET_BYTES]

    async def serve_index_entry(self, sender: bytes, key: bytes) -> AsyncIterator[ResponsePart]:
        """Handle the `index-entry` RPC."""
        self._authorize_reader(sender)
        value = await in_thread(
            lambda: read_for_peer(self._open_store(self._author.department).get, key)
        )
        if value is not None:
            yield value

    def close(self) -> None:
        """Close the stores."""
        self._executor.shutdown()
        self._published = None
        for store in self._stores.values():
            store.close()

    def _authorize_reader(self, sender: bytes) -> int | None:
        """Authorize a node to read tags, and return the cutoff time for deferred grants.

        The department's own nodes may read all tags, and get None. Nodes of a department that has
        to recount the latest index may not read tags of grants that are deferred at its end time.

        Raises:
            RpcError: The sender's department is not selected to recount the index.
        """
        view, department = self._node.view(), self._author.department
        sender_node = get_node(view, sender)
        requester = (
            ""
            if sender_node is None or sender_node.retired_height is not None
            else sender_node.department
        )
        if requester == get_serving_department(view, department):
            return None
        index = get_latest_index(view, department)
        if index is None or not must_recount(
            index, requester, self._due_recounters(view, department, index)
        ):
            raise RpcError("not-the-recounter", "another department has to recount this index")
        return index.index.until_ms

    def _due_recounters(self, view: View, provider: str, state: IndexState) -> Sequence[str]:
        """Return the departments that have become due to recount an index so far, in order."""
        get = self._node.store.get
        leaf_index = find_header(get, state.event.height + 1)
        if leaf_index is None:
            return ()
        header = read_leaf(get, leaf_index)
        waited_ms = self._node.clock.now_ms() - parse_block_header(header).time_ms
        slot_ms = get_setting(view, "index-interval-ms") // RECOUNT_SLOTS
        return get_recounters(view, provider, block_hash(header))[
            : 1 + max(0, waited_ms) // slot_ms
        ]

    def _is_recount_due(self, view: View, provider: str, state: IndexState) -> bool:
        """Return True if this department has to recount an index now.

        That includes an index that it has already disputed, because a node that has restarted since
        then has lost its alarm and may be missing the proof.
        """
        department = self._author.department
        due_departments = self._due_recounters(view, provider, state)
        if must_recount(state, department, due_departments):
            return True
        if department not in state.differing and is_recount_settled(
            state, department, due_departments
        ):
            self._recounted[provider] = state.record_id
        return False

    async def _publish(self, until_ms: int) -> None:
        """Extend the department's index to `until_ms`, and record it unless another node has.

        Raises the same as `_extend_index`.
        """
        department = self._author.department
        previous = get_latest_index(self._node.view(), department)
        if previous is None and not await in_thread(
            self.has_accesses, department, until_ms, executor=self._executor
        ):
            return
        await in_thread(self._snapshot_published)  # readers use the snapshot during the update
        root, unopened = await in_thread(
            self._extend_index, department, until_ms, executor=self._executor
        )
        if previous is None or previous.index.until_ms < until_ms:
            await self._submit("subjects.index", SubjectsIndex(until_ms, root, unopened))
        await in_thread(self._snapshot_published)

    def published(self) -> tuple[int, Get]:
        """Return the end time of the latest index that this node can prove, and its `get` function.

        Blocking.

        Raises:
            Unavailable: The local index matches none of the recently published ones.
        """
        snapshot = self._published or self._snapshot_published()
        if snapshot is None:
            raise Unavailable("this node is building its usage index", remedy="Try again later.")
        return snapshot

    def _snapshot_published(self) -> tuple[int, Get] | None:
        """Snapshot the department's index if it matches a recently published one. Blocking."""
        department, view = self._author.department, self._node.view()
        get = self._open_store(department).snapshot_getter()
        root, _ = get_index_summary(get)
        state = get_latest_index(view, department)
        for _ in range(RECENT_INDEXES_MAX):
            if state is None:
                break
            if state.index.root == root:
                self._published = state.index.until_ms, get
                break
            state = get_index(view, department, state.before_ms)
        return self._published

    async def _recount(self, provider: str, state: IndexState) -> None:
        """Recount a provider's index, record the result, and search for omissions if it differs."""
        until_ms = state.index.until_ms
        if await in_thread(self._is_superseded, provider, until_ms):
            return
        self._deadlines_s[provider] = asyncio.get_running_loop().time() + RECOUNT_BUDGET_S
        root, unopened = await in_thread(
            self._extend_index, provider, until_ms, executor=self._executor
        )
        if (root, unopened) != (state.index.root, state.index.unopened):
            await self._node.read_barrier(timeout_s=TIMEOUT_S)
            if await in_thread(self._is_superseded, provider, until_ms):
                return  # during the recount
        if self._author.department not in state.differing:
            recount = SubjectsRecount(provider, until_ms, root, unopened)
            await self._submit("subjects.recount", recount)
        if (root, unopened) == (state.index.root, state.index.unopened):
            self._node.alarms.clear("usage-index-mismatch", about=provider)
            return
        self._deadlines_s[provider] = asyncio.get_running_loop().time() + RECOUNT_BUDGET_S
        proof = self._directory / f"{provider}-{until_ms}.json"
        try:
            if not proof.exists():
                await in_thread(
                    self._write_omission_proof, provider, state, proof, executor=self._executor
                )
        finally:
            self._raise_mismatch_alarm(provider, state, proof)

    def _raise_mismatch_alarm(self, provider: str, state: IndexState, proof: Path) -> None:
        """Raise the alarm that a provider's index differs, citing the proof file if it exists."""
        index = f"{provider}'s usage index up to {format_time(state.index.until_ms)}"
        detail = f"{index} differs from this node's recount, but no omission could be proven"
        if proof.exists():
            detail = f"{index} omits an access. The proof is {proof}"
        self._node.alarms.activate(Alarm("usage-index-mismatch", detail), about=provider)

    def _extend_index(self, provider: str, until_ms: int) -> tuple[bytes, int]:
        """Extend a provider's index to `until_ms`. Blocking.

        Returns:
            The root, and the number of receipts whose tags could not be opened.

        Raises:
            RpcError: A node of the provider returned an error.
            PeerUnavailable: A node of the provider did not respond in time.
            Unavailable: This node is stopping, or its disk cannot be accessed.
            Malformed: A response is invalid.
        """
        store = self._open_store(provider, self._get_generation(provider, until_ms))
        previous_cpu_s = time.thread_time()
        with self._unindexed_batches(provider, until_ms, store.get) as batches:
            for batch in batches:
                if self._stopping.is_set():
                    raise Unavailable("the node is stopping")
                receipts = [receipt for _, receipt in batch.receipts]
                openings = self._collect_openings(provider, batch.ledger_id, receipts)
                store.write(index_batch(store.get, batch, openings))
                cpu_s = time.thread_time()
                self._stopping.wait(THROTTLE_FACTOR * (cpu_s - previous_cpu_s))
                previous_cpu_s = cpu_s
        with contextlib.closing(self._node.store.snapshot()) as ledger:
            added = finalize_index(ledger.get, StateView(ledger), store.get, provider, until_ms)
        if added:
            store.write(added)
        return get_index_summary(store.get)

    def iter_unindexed(
        self, store: Get
    ) -> Iterator[tuple[ReceiptBatch, Sequence[OpenedTags | None]]]:
        """Yield this department's receipts that an index lacks, with their openings. Blocking.

        Includes those under deferred grants. Raises the same as `_extend_index`.
        """
        provider = self._author.department
        with self._unindexed_batches(provider, sys.maxsize, store) as batches:
            for batch in batches:
                receipts = [receipt for _, receipt in batch.receipts]
                yield batch, self._collect_openings(provider, batch.ledger_id, receipts)

    def has_accesses(self, provider: str, until_ms: int) -> bool:
        """Return True if a provider's index would not be empty. Blocking."""
        with self._unindexed_batches(provider, until_ms, lambda _: None) as batches:
            return any(True for _ in batches)

    @contextlib.contextmanager
    def _unindexed_batches(
        self, provider: str, until_ms: int, store: Get
    ) -> Iterator[Iterator[ReceiptBatch]]:
        """Provide the receipt batches that are not yet in an index, from a ledger snapshot."""
        with contextlib.closing(self._node.store.snapshot()) as ledger:
            view = StateView(ledger)
            yield iter_pending_batches(
                ledger.get, view, store, provider=provider, until_ms=until_ms
            )

    def _collect_openings(
        self, provider: str, ledger_id: bytes, receipts: Sequence[Receipt]
    ) -> list[OpenedTags | None]:
        """Return the tag openings of a provider's receipts, from the local vault or from its nodes.

        Consumers choose exchange ids, so two nodes may have different exchanges under one id. Only
        openings that match the receipt are accepted.
        """
        openings: list[OpenedTags | None] = [None] * len(receipts)

        def accept_matching(
            positions: Sequence[int], candidates: Iterable[OpenedTags | None]
        ) -> None:
            for position, opening in zip(positions, candidates, strict=False):
                if verify_opened_tags(ledger_id, receipts[position], opening) is not None:
                    openings[position] = opening

        if provider == self._author.department:
            local = (self._get_local_opening(each.exchange_id, None) for each in receipts)
            accept_matching(range(len(receipts)), local)
        view = self._node.view()
        serving_member = get_member(view, get_serving_department(view, provider))
        # A receipt without subjects has no tags to open.
        tagged = [position for position, each in enumerate(receipts) if each.subjects]
        for node_id in () if serving_member is None else serving_member.nodes:
            missing = [position for position in tagged if openings[position] is None]
            while missing and node_id != self._node.identity.node_id:
                ids = [receipts[position].exchange_id for position in missing[:OPEN_TAGS_IDS_MAX]]
                response = self._call(node_id, provider, OPEN_TAGS_METHOD, b"".join(ids))
                if response is None:
                    break
                candidates = _TAGS_RESPONSE.decode(response)
                accept_matching(missing, candidates)
                missing = missing[max(1, len(candidates)) :]
        return openings

    def _encode_local_openings(self, ids: Sequence[bytes], until_ms: int | None) -> bytes:
        """Return the encoded tag openings for as many of the ids as fit in a response. Blocking."""
        response: list[OpenedTags | None] = []
        size = 0
        for exchange_id in ids:
            response.append(opened := self._get_local_opening(exchange_id, until_ms))
            size += 0 if opened is None else len(encode(opened))
            if size > RESPONSE_TARGET_BYTES:
                break
        return encode(tuple(response))

    def _get_local_opening(self, exchange_id: bytes, until_ms: int | None) -> OpenedTags | None:
        """Return an exchange's tag opening from the vault, if this department was its provider.

        Args:
            until_ms: If given, return None for a grant that is still deferred at this time.
        """
        entry = self._vault.get(exchange_id)
        if not isinstance(entry, ProviderEntry):
            return None
        grant = get_grant(self._node.view(), entry.grant_id)
        if grant is None or (until_ms is not None and not is_disclosed(grant, until_ms)):
            return None
        return OpenedTags(entry.subjects_blinding, entry.subjects)

    def _write_omission_proof(self, provider: str, state: IndexState, path: Path) -> None:
        """Write a proof that a provider's index omits an access. Blocking.

        Writes nothing if the provider's nodes do not disclose their version of the index. Raises
        the same as `_extend_index`, and also `NotCertified` and `Unprovable`.
        """
        view, get_local = self._node.view(), self._open_store(provider).get
        serving_member = get_member(view, get_serving_department(view, provider))
        for node_id in () if serving_member is None else serving_member.nodes:
            get_remote = partial(self._call, node_id, provider, INDEX_ENTRY_METHOD)
            omission = find_omitted_access(
                get_local, get_remote, state.index.root, seed=time.monotonic_ns()
            )
            if omission is not None:
                break
        else:
            return
        with contextlib.closing(self._node.store.snapshot()) as ledger:
            ledger_id, receipt = read_receipt(ledger.get, omission.access)
        [opened] = self._collect_openings(provider, ledger_id, [receipt])
        if opened is None:
            return
        certified = CertifiedSnapshot(self._node)
        with certified as reader:
            prover = create_prover(self._node, reader, certified.certificate)
            proof = prover.omission(provider, state.index.until_ms, omission, opened)
        get = self._node.store.get
        location = find_record(get, omission.access[:32])
        header = None if location is None else find_header(get, location.height)
        assert header is not None, "the proof contains the receipt's block"
        time_ms = parse_block_header(read_leaf(get, header)).time_ms
        receipt_note = omission.tagged.key[:32] + time_ms.to_bytes(8, "big")  # grant id and time
        write_atomically(path.with_suffix(".receipt"), receipt_note, mode=0o600)
        write_atomically(path, proof, mode=0o600)

    def _call(self, node_id: bytes, provider: str, name: str, body: bytes) -> bytes | None:
        """Call an RPC of a provider's node from a thread.

        Returns:
            The response, or None if it is empty or the node does not host this department.

        Raises:
            RpcError: The node returned an error.
            PeerUnavailable: The node did not respond in time.
            Malformed: The response is too long.
        """
        method = method_name_at(self._node.view(), node_id, name, provider)

        async def call() -> bytes | None:
            network = self._node.network
            assert network is not None
            try:
                async with asyncio.timeout_at(self._deadlines_s.get(provider)):
                    chunks = network.call(node_id, method, body, timeout_s=RPC_TIMEOUT_S)
                    return await read_response(chunks, RESPONSE_BYTES_MAX) or None
            except RpcError as error:
                if method != name and error.code == "unknown-method":
                    return None
                if error.code == "malformed-response":  # another node may return a valid one
                    raise Malformed("response", error.detail) from None
                raise
            except TimeoutError:
                raise PeerUnavailable(f"{provider} is slow; continuing at the next poll") from None

        assert self._loop is not None, "`poll` has set the loop"
        if self._stopping.is_set():
            raise Unavailable("the node is stopping")
        pending = asyncio.run_coroutine_threadsafe(call(), self._loop)
        self._pending_calls.add(pending)
        try:
            return pending.result()
        finally:
            self._pending_calls.discard(pending)

    async def _submit(self, kind: str, body: Format) -> None:
        """Submit a record, unless another node of the department was first.

        Raises:
            Unavailable: The ledger did not accept the record.
        """
        record = self._author.build(UnsignedRecord(kind, body, "node")).to_bytes()
        outcome = await self._node.submit(record, wait="certified", timeout_s=TIMEOUT_S)
        is_duplicate = isinstance(outcome, ports.Rejected) and outcome.code in DUPLICATE_REJECTIONS
        if not isinstance(outcome, ports.Accepted) and not is_duplicate:
            raise Unavailable(f"{kind} was not recorded: {outcome}")

    def _open_store(self, provider: str, generation: int | None = None) -> KeyValueStore:
        """Open or create a store of a provider's index, by default the newest. Blocking."""
        with self._stores_lock:  # RPC handlers may open it concurrently
            if generation is None:
                existing = (each for name, each in self._list_stores() if name == provider)
                generation = max(existing, default=0)
            path = self._store_path(provider, generation)
            store = self._stores.get(path)
            if store is None:
                make_private_directory(self._directory)
                store = KeyValueStore(
                    path, corruption_remedy=CORRUPTION_REMEDY, alarms=self._node.alarms
                )
                self._stores[path] = store
            return store

    def _close_stores(self, provider: str) -> None:
        with self._stores_lock:
            for path in [each for each in self._stores if each.match(f"{provider}@*")]:
                self._stores.pop(path).close()

    def _store_path(self, provider: str, generation: int) -> Path:
        return self._directory / f"{provider}@{generation}"

    def _list_stores(self) -> list[tuple[str, int]]:
        """Return the provider and generation of each store on disk. Blocking."""
        names = (path.name.partition("@") for path in self._directory.glob("*@*"))
        return [(name, int(generation)) for name, _, generation in names if generation.isdigit()]


def _providers(view: View) -> Sequence[str]:
    """Return the departments whose indexes are recounted: active and suspended ones."""
    with_nodes = {
        node_state.department
        for node_id in get_active_nodes(view)
        if (node_state := get_node(view, node_id))
    }
    return sorted(with_nodes.union(get_active_departments(view)))
