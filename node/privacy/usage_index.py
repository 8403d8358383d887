"""Indexes of uses: a department publishes its own, and counts those of others when it is drawn.

    provider:  receipts + vault ── index ── subjects.index
    another:   receipts + OPENED ── index again ── subjects.recount, and LISTED if it differs

Each index stands in a store of its own (`audit.usage_index`), which grows from one time to the
next. The work takes place in a thread. `contracts.usage_index` says what an index covers, and whose
turn it is.
"""

import asyncio
import contextlib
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
    Due,
    OpenedTags,
    completed,
    due,
    extended,
    left_out,
    opened_tags,
    receipt_of,
    result,
    shown_value,
)
from contracts.consortium import departments_in_force, member, node, nodes, serving, setting
from contracts.exchanges import Receipt
from contracts.grants import grant
from contracts.refusals import moment
from contracts.state import View
from contracts.usage_index import (
    IndexState,
    SubjectsIndex,
    SubjectsRecount,
    disclosed,
    has_to_count,
    index_of,
    is_counted,
    newest_index,
    recounters,
)
from ledger.blocks import block_hash, parse_block_header
from ledger.codec import Decoder, Format, encode
from ledger.errors import LedgerError, Malformed
from ledger.store_keys import Get, find_header, read_leaf
from ledger.types import HASH_BYTES
from node.credentials.record_signer import RecordSigner, UnsignedRecord
from node.errors import Unavailable
from node.exchange.batcher import TIMEOUT_S
from node.exchange.vault import ProviderEntry, Vault
from node.peers.rpc import OneQuestion, Part, PeerUnavailable, RpcError, method_at, whole
from node.replica import ports
from node.replica.ports import Alarm
from node.runtime.node import Node
from node.runtime.prover import CertifiedSnapshot, NotCertified, prover_of
from node.storage.leveldb import StateView
from node.storage.side_store import SideStore
from node.system.files import private_folder, write_whole
from node.system.periodic import run_periodically
from node.system.threads import in_thread

OPENED = "opened-tags"
"""The method: takes up to OPENED_MAX exchange ids, joined. Returns tags of the first of them."""

LISTED = "listed-uses"
"""The method: takes a key of the provider's index. Returns `shown_value`, or nothing."""

OPENED_MAX = RECEIPTS_MAX

ASK_S = 5.0
"""Seconds for which a node waits for each part of an answer."""

ANSWER_BYTES = 1024 * 1024
"""Bytes of tags after which an answer ends."""

ANSWER_BYTES_MAX = 64 * 1024 * 1024
"""Limit of an answer, in bytes."""

COUNT_S = 60.0
"""Longest time for which one provider's answers keep a look, in seconds. The next look goes on."""

REST = 3
"""An index rests this many times as long as it has been at work, so that exchanges go on."""

OVERTAKEN = ("invalid-index", "already-counted")
"""Refusals if another node of the department was first."""

LOOK_S = 10.0
"""Seconds between two looks at the ledger."""

PUBLISHED_TRIES = 3
"""Newest indexes with which a node compares its own store."""

TURNS = 24
"""Departments whose turn to count an index comes before the next one is due."""

IF_DAMAGED = "Stop the node, remove this folder, and start the node. It makes the index anew."

log = structlog.get_logger("concordat.exchange")

_ANSWER: Decoder[tuple[OpenedTags | None, ...]] = Decoder(
    tuple[OpenedTags | None, ...], what="opened tags", bytes_max=ANSWER_BYTES_MAX
)

_FAILURES = (RpcError, PeerUnavailable, Unavailable, LedgerError, NotCertified, Unprovable)
"""Failures that need no trace in the log."""


class UsageIndexer:
    """The indexes that one department makes: its own, and those that it counts again."""

    def __init__(self, *, node: Node, author: RecordSigner, vault: Vault, folder: Path) -> None:
        self._node = node
        self._author = author
        self._vault = vault
        self._folder = folder
        self._stores: dict[str, SideStore] = {}
        self._published: tuple[int, Get] | None = None
        self._opening = Lock()
        self._senders: set[bytes] = set()
        self._waits: dict[str, str] = {}
        self._settled: dict[str, bytes] = {}
        self._published_ms = 0
        self._loop: asyncio.AbstractEventLoop | None = None
        self._ends_s: dict[str, float] = {}
        self._question: Future[bytes | None] | None = None
        self._thread = ThreadPoolExecutor(1, thread_name_prefix="indexing")
        self._stopping = Event()

    async def run(self) -> None:
        """Publish and count whatever is due, every ten seconds."""
        await self._node.until_whole()
        self._stopping.clear()
        looking = asyncio.create_task(run_periodically(self.look, interval_s=LOOK_S))
        try:
            await asyncio.wait([looking])
            looking.result()
        finally:  # a thread may be at work, and wait for another node
            self._stopping.set()
            if self._question is not None:
                self._question.cancel()
            looking.cancel()
            await asyncio.gather(looking, return_exceptions=True)

    async def look(self) -> None:
        """Publish this department's index if it is due, and count others if it is its turn."""
        self._loop = asyncio.get_running_loop()
        if not self.settled_ms():
            return  # the store may be empty still
        if not self._unpublished_ms() and not any(self._unsettled()):
            return
        if await self._node.read_barrier(timeout_s=TIMEOUT_S) is None:
            return  # this node may lack blocks
        if until_ms := self._unpublished_ms():
            with self._trying(self._author.department):
                await self._publish(until_ms)
                self._published_ms = until_ms
        for provider, known in self._unsettled():
            if self._is_due(self._node.view(), provider, known):
                with self._trying(provider):
                    await self._count(provider, known)
                    self._settled[provider] = known.record_id
                if (store := self._stores.pop(provider, None)) is not None:
                    await in_thread(store.close)

    def _unpublished_ms(self) -> int:
        """Return up to which moment this department's index is due, 0 if it is not."""
        view, now_ms = self._node.view(), self._node.ledger_clock.now_ms()
        settled_ms, every_ms = self.settled_ms(), setting(view, "index-every-ms")
        until_ms = settled_ms - settled_ms % every_ms
        latest_ms = until_ms + every_ms + setting(view, "record-window-ms")
        return until_ms if self._published_ms < until_ms and now_ms < latest_ms else 0

    def _unsettled(self) -> Iterator[tuple[str, IndexState]]:
        """Yield the newest index of each provider that this department may have to count."""
        view, settled_ms = self._node.view(), self.settled_ms()
        for provider in _providers(view):
            known = newest_index(view, provider)
            if known is None or known.index.until_ms > settled_ms:
                continue
            if self._settled.get(provider) != known.record_id:
                yield provider, known

    def settled_ms(self) -> int:
        """Return the time of the newest certified block, but at most this clock's, or else 0.

        Until a block has a later time, others may bring receipts from before. Until it is
        certified, its receipts may go, if the departments continue the ledger. A leader may date
        blocks too late, and an index cannot be taken back: it would show deferred uses early.
        """
        get, newest = self._node.store.get, self._node.certificate
        place = None if newest is None else find_header(get, newest.height)
        if place is None:
            return 0
        return min(parse_block_header(read_leaf(get, place)).time_ms, self._node.clock.now_ms())

    @contextlib.contextmanager
    def _trying(self, provider: str) -> Iterator[None]:
        """Log a failure once. Each look tries again, and goes on with the other providers."""
        try:
            yield
        except Exception as error:
            if self._waits.get(provider) != str(error):
                log.warning(
                    "an index of uses waits",
                    provider=provider,
                    error=str(error),
                    remedy=getattr(error, "remedy", ""),
                    exc_info=not isinstance(error, _FAILURES),
                )
            self._waits[provider] = str(error)
        else:
            self._waits.pop(provider, None)

    async def serve_tags(self, sender: bytes, body: bytes) -> AsyncIterator[Part]:
        """Serve `OPENED`. Raises RpcError."""
        until_ms = self._shown_until(sender)
        if not body or len(body) % HASH_BYTES or len(body) > HASH_BYTES * OPENED_MAX:
            raise RpcError("malformed-request", f"it takes 1 to {OPENED_MAX} exchange ids")
        ids = [body[at : at + HASH_BYTES] for at in range(0, len(body), HASH_BYTES)]
        async with OneQuestion(self._senders, sender):
            answer = await in_thread(self._opened_here, ids, until_ms)
            for at in range(0, len(answer), ANSWER_BYTES):
                yield answer[at : at + ANSWER_BYTES]

    async def serve_uses(self, sender: bytes, key: bytes) -> AsyncIterator[Part]:
        """Serve `LISTED`. Raises RpcError."""
        self._shown_until(sender)
        value = await in_thread(lambda: shown_value(self._store(self._author.department).get, key))
        if value is not None:
            yield value

    def close(self) -> None:
        """Close the stores."""
        self._thread.shutdown()
        self._published = None
        for store in self._stores.values():
            store.close()

    def _shown_until(self, sender: bytes) -> int | None:
        """Return up to which moment a node may see tags, None for all of them. Raises RpcError.

        The department's own nodes see all of them. Those of a department that has to count the
        newest index do not see those of grants that are deferred at its end.
        """
        view, own = self._node.view(), self._author.department
        known = node(view, sender)
        asking = "" if known is None or known.retired_height is not None else known.department
        if asking == serving(view, own):
            return None
        index = newest_index(view, own)
        if index is None or not has_to_count(index, asking, self._turns(view, own, index)):
            raise RpcError("not-your-turn", "another department counts this index again")
        return index.index.until_ms

    def _turns(self, view: View, provider: str, known: IndexState) -> Sequence[str]:
        """Return the departments whose turn to count an index has come by now, in order."""
        get = self._node.store.get
        place = find_header(get, known.act.height + 1)
        if place is None:
            return ()
        header = read_leaf(get, place)
        waited_ms = self._node.clock.now_ms() - parse_block_header(header).time_ms
        turn_ms = setting(view, "index-every-ms") // TURNS
        return recounters(view, provider, block_hash(header))[: 1 + max(0, waited_ms) // turn_ms]

    def _is_due(self, view: View, provider: str, known: IndexState) -> bool:
        """Return True if it is this department's turn to count an index, and it matters still.

        It does if this department has counted it otherwise: a node that has begun again since knows
        no alarm, and may lack the proof.
        """
        own, turns = self._author.department, self._turns(view, provider, known)
        if has_to_count(known, own, turns):
            return True
        if own not in known.differing and is_counted(known, own, turns):
            self._settled[provider] = known.record_id
        return False

    async def _publish(self, until_ms: int) -> None:
        """Bring the own index up to a moment, and record it unless another node of it has.

        Raises as `_extended`.
        """
        own = self._author.department
        before = newest_index(self._node.view(), own)
        if before is None and not await in_thread(
            self.has_uses, own, until_ms, executor=self._thread
        ):
            return
        await in_thread(self._keep_published)  # people go on reading it while the next one is made
        root, unopened = await in_thread(self._extended, own, until_ms, executor=self._thread)
        if before is None or before.index.until_ms < until_ms:
            await self._record("subjects.index", SubjectsIndex(until_ms, root, unopened))
        await in_thread(self._keep_published)

    def published(self) -> tuple[int, Get]:
        """Return until when the newest index goes that this node can prove, and its store's `get`.

        Blocks. Raises Unavailable if this node has none of the newest ones.
        """
        found = self._published or self._keep_published()
        if found is None:
            raise Unavailable("this node is making its index of uses", remedy="Try again later.")
        return found

    def _keep_published(self) -> tuple[int, Get] | None:
        """Take a snapshot of the own index, if it is as one that was published lately. Blocks."""
        own, view = self._author.department, self._node.view()
        get = self._store(own).as_now()
        root, _ = result(get)
        known = newest_index(view, own)
        for _ in range(PUBLISHED_TRIES):
            if known is None:
                break
            if known.index.root == root:
                self._published = known.index.until_ms, get
                break
            known = index_of(view, own, known.before_ms)
        return self._published

    async def _count(self, provider: str, known: IndexState) -> None:
        """Count a provider's index again, record the result, and look for what it left out."""
        until_ms = known.index.until_ms
        self._ends_s[provider] = asyncio.get_running_loop().time() + COUNT_S
        root, unopened = await in_thread(self._extended, provider, until_ms, executor=self._thread)
        if self._author.department not in known.differing:
            found = SubjectsRecount(provider, until_ms, root, unopened)
            await self._record("subjects.recount", found)
        if (root, unopened) == (known.index.root, known.index.unopened):
            self._node.alarms.is_over("uses-left-out", about=provider)
            return
        self._ends_s[provider] = asyncio.get_running_loop().time() + COUNT_S
        proof = self._folder / f"{provider}-{until_ms}.json"
        try:
            if not proof.exists():
                await in_thread(self._prove, provider, known, proof, executor=self._thread)
        finally:
            self._accuse(provider, known, proof)

    def _accuse(self, provider: str, known: IndexState, proof: Path) -> None:
        """Tell the operator that a provider's index differs. proof: the file, if there is one."""
        index = f"{provider}'s index of uses up to {moment(known.index.until_ms)}"
        detail = f"{index} differs from this node's, and its nodes have shown no use that it lacks"
        if proof.exists():
            detail = f"{index} lacks a use. The proof is {proof}"
        self._node.alarms.stands(Alarm("uses-left-out", detail), about=provider)

    def _extended(self, provider: str, until_ms: int) -> tuple[bytes, int]:
        """Bring an index up to a moment. Returns its root, and the receipts without tags. Blocks.

        Raises RpcError, PeerUnavailable, Unavailable, Malformed.
        """
        store = self._store(provider)
        worked_s = time.thread_time()
        with self._due(provider, until_ms, store.get) as lines:
            for line in lines:
                if self._stopping.is_set():
                    raise Unavailable("the node stops")
                receipts = [receipt for _, receipt in line.receipts]
                shown = self._opened(provider, line.ledger_id, receipts)
                store.write(extended(store.get, line, shown))
                now_s = time.thread_time()
                self._stopping.wait(REST * (now_s - worked_s))
                worked_s = now_s
        with contextlib.closing(self._node.store.snapshot()) as ledger:
            added = completed(ledger.get, StateView(ledger), store.get, provider)
        if added:
            store.write(added)
        return result(store.get)

    def has_uses(self, provider: str, until_ms: int) -> bool:
        """Return True if a provider's index would not be empty. Blocks."""
        with self._due(provider, until_ms, lambda _: None) as lines:
            return any(True for _ in lines)

    @contextlib.contextmanager
    def _due(self, provider: str, until_ms: int, store: Get) -> Iterator[Iterator[Due]]:
        """Find what an index lacks."""
        with contextlib.closing(self._node.store.snapshot()) as ledger:
            view = StateView(ledger)
            yield due(ledger.get, view, store, provider=provider, until_ms=until_ms)

    def _opened(
        self, provider: str, ledger_id: bytes, receipts: Sequence[Receipt]
    ) -> list[OpenedTags | None]:
        """Return what opens receipts of a provider, from this node or those of the provider.

        Two of its nodes may know other exchanges by one id, because consumers choose the ids. So
        only what fits the receipt counts.
        """
        found: list[OpenedTags | None] = [None] * len(receipts)

        def take(places: Sequence[int], shown: Iterable[OpenedTags | None]) -> None:
            for place, each in zip(places, shown, strict=False):
                if opened_tags(ledger_id, receipts[place], each) is not None:
                    found[place] = each

        if provider == self._author.department:
            kept = (self._kept(each.exchange_id, None) for each in receipts)
            take(range(len(receipts)), kept)
        view = self._node.view()
        served_by = member(view, serving(view, provider))
        tagged = [place for place, each in enumerate(receipts) if each.subjects]  # not in bulk
        for node_id in () if served_by is None else served_by.nodes:
            left = [place for place in tagged if found[place] is None]
            while left and node_id != self._node.identity.node_id:
                ids = [receipts[place].exchange_id for place in left[:OPENED_MAX]]
                answer = self._ask(node_id, provider, OPENED, b"".join(ids))
                if answer is None:
                    break
                shown = _ANSWER.decode(answer)
                take(left, shown)
                left = left[max(1, len(shown)) :]
        return found

    def _opened_here(self, ids: Sequence[bytes], until_ms: int | None) -> bytes:
        """Return what opens the first of some receipts, encoded. Blocks."""
        answer: list[OpenedTags | None] = []
        size = 0
        for each in ids:
            answer.append(opened := self._kept(each, until_ms))
            size += 0 if opened is None else HASH_BYTES * len(opened.tags)
            if size > ANSWER_BYTES:
                break
        return encode(tuple(answer))

    def _kept(self, exchange_id: bytes, until_ms: int | None) -> OpenedTags | None:
        """Return what the vault keeps of an exchange, if this department was its provider.

        until_ms: leave out grants that are deferred then.
        """
        entry = self._vault.get(exchange_id)
        if not isinstance(entry, ProviderEntry):
            return None
        known = grant(self._node.view(), entry.grant_id)
        if known is None or (until_ms is not None and not disclosed(known, until_ms)):
            return None
        return OpenedTags(entry.subjects_blinding, tuple(sorted(entry.subject_tags)))

    def _prove(self, provider: str, known: IndexState, path: Path) -> None:
        """Write a proof that a provider's index lacks a use. Blocks.

        There is none if its nodes do not show what they have instead. Raises as `_extended`, and
        Malformed, NotCertified, Unprovable.
        """
        view, own = self._node.view(), self._store(provider).get
        served_by = member(view, serving(view, provider))
        for node_id in () if served_by is None else served_by.nodes:
            theirs = partial(self._ask, node_id, provider, LISTED)
            found = left_out(own, theirs, known.index.root, seed=time.monotonic_ns())
            if found is not None:
                break
        else:
            return
        with contextlib.closing(self._node.store.snapshot()) as ledger:
            ledger_id, receipt = receipt_of(ledger.get, found.use)
        [opened] = self._opened(provider, ledger_id, [receipt])
        if opened is None:
            return
        certified = CertifiedSnapshot(self._node)
        with certified as reader:
            prover = prover_of(self._node, reader, certified.certificate)
            proof = prover.left_out(provider, known.index.until_ms, found, opened)
        write_whole(path, proof, mode=0o600)

    def _ask(self, node_id: bytes, provider: str, name: str, body: bytes) -> bytes | None:
        """Call a method of a provider's node from a thread.

        Returns None for an empty answer, and if a host's node does not serve this guest. Raises
        RpcError, PeerUnavailable, and Malformed if the answer is too long.
        """
        method = method_at(self._node.view(), node_id, name, provider)

        async def call() -> bytes | None:
            network = self._node.network
            assert network is not None
            try:
                async with asyncio.timeout_at(self._ends_s.get(provider)):
                    chunks = network.call(node_id, method, body, timeout_s=ASK_S)
                    return await whole(chunks, ANSWER_BYTES_MAX) or None
            except RpcError as error:
                if method != name and error.code == "unknown-method":
                    return None
                if (
                    error.code == "malformed-answer"
                ):  # the provider's other nodes may have a better one
                    raise Malformed("answer", error.detail) from None
                raise
            except TimeoutError:
                raise PeerUnavailable(f"{provider} answers slowly; the next look goes on") from None

        assert self._loop is not None, "a look has begun"
        if self._stopping.is_set():
            raise Unavailable("the node stops")
        self._question = asyncio.run_coroutine_threadsafe(call(), self._loop)
        return self._question.result()

    async def _record(self, kind: str, body: Format) -> None:
        """Put a record on the ledger. Another node of the department may have been first.

        Raises Unavailable if the ledger does not take it.
        """
        record = self._author.build(UnsignedRecord(kind, body, "node")).to_bytes()
        outcome = await self._node.submit(record, wait="certified", timeout_s=TIMEOUT_S)
        is_second = isinstance(outcome, ports.Rejected) and outcome.code in OVERTAKEN
        if not isinstance(outcome, ports.Accepted) and not is_second:
            raise Unavailable(f"{kind} is not recorded: {outcome}")

    def _store(self, provider: str) -> SideStore:
        """Return the store of a provider's index, and make it if there is none."""
        with self._opening:  # another node may ask for the own index while it is made
            store = self._stores.get(provider)
            if store is None:
                private_folder(self._folder)
                path = self._folder / provider
                store = SideStore(path, if_damaged=IF_DAMAGED, alarms=self._node.alarms)
                self._stores[provider] = store
            return store


def _providers(view: View) -> Sequence[str]:
    """Return the departments whose indexes are counted: those in force, and suspended ones."""
    with_nodes = {known.department for each in nodes(view) if (known := node(view, each))}
    return sorted(with_nodes.union(departments_in_force(view)))
