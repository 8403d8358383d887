"""The consumer's side of an exchange: request data, check its receipt in the own ledger, pass it
on."""

import asyncio
import json
import secrets
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Iterator
from contextlib import aclosing, suppress
from dataclasses import dataclass
from typing import Any

import msgspec
import structlog
from cachetools import LRUCache

from contracts.catalog import QueryRefused, dataset, named_subjects
from contracts.consortium import member, serving, setting, speaks_for
from contracts.exchanges import (
    QUERY_BYTES_MAX,
    Acknowledgement,
    ExchangeRequest,
    Receipt,
    ReceiptLine,
    SignedRequest,
    commitment,
    opens,
    parse_item,
    request_commitment,
    subjects_root,
)
from contracts.grants import Grant, grant, standing, tags_key
from contracts.limits import stepped, stepped_bytes
from contracts.refusals import Refusal
from ledger.bounded import Shares, first_to_go
from ledger.codec import encode
from ledger.errors import Malformed
from ledger.statements import exchange_request_statement
from ledger.tree import root_of
from node.errors import Unavailable
from node.exchange.batcher import DISK_UNAVAILABLE, Batcher, Outcome
from node.exchange.items import Lines, certified_place, items_at, record_of
from node.exchange.preparing import query_of
from node.exchange.spool import (
    ANSWER,
    RELEASE_HEAD,
    Answer,
    ReleaseHead,
    Result,
    Resume,
    Spool,
    SpoolFull,
    fits,
    rows_fault,
)
from node.exchange.tagging import CheckedTags
from node.exchange.vault import NoData, Requested, Vault
from node.peers.rpc import PeerUnavailable, RpcError, method_at
from node.shell.identity import Author
from node.shell.runtime import Node

TRACELESS = ("busy", "no-leader", "source-unavailable")
"""Answers of a provider that serves nobody now. It counts them on the ledger, by grant. The
consumer keeps no entry: an app that tries again and again would fill the vault."""


class ExchangeRefused(Exception):
    """The exchange did not take place. code: of a refusal or a problem. detail: for a person."""

    def __init__(self, code: str, detail: str) -> None:
        super().__init__(f"{code}: {detail}")
        self.code = code
        self.detail = detail


class Arriving:
    """A release that is arriving over one or more connections. head: its first chunk, once
    received. heard: time of the last chunk by the loop's clock. until_s: by the same clock, when
    the last chunk has to be there.

    Each chunk is compared with its hash in the head before it is spooled. So a missing, moved or
    changed chunk ends the exchange at once.
    """

    def __init__(self, result: Result) -> None:
        self.result = result
        self.head: ReleaseHead | None = None
        self._head_bytes = b""
        self.heard = 0.0
        self.until_s = 0.0

    async def take(self, chunks: AsyncGenerator[bytes, None]) -> None:
        """Receive chunks over one connection. Raises ExchangeRefused, RpcError, PeerUnavailable."""
        first = True
        async with aclosing(chunks):  # else the line stays blocked after an error
            async for chunk in chunks:
                self.heard = asyncio.get_running_loop().time()
                if self.heard > self.until_s:
                    raise ExchangeRefused("provider-unavailable", "it sends for longer than it may")
                if first:
                    self._begin(chunk)
                    first = False
                    continue
                assert self.head is not None, "the head came first"
                if not fits(chunk, self.result.count, self.head.hashes):
                    raise ExchangeRefused("receipt-mismatch", "a chunk is not the one announced")
                self.result.add(chunk)

    def _begin(self, head: bytes) -> None:
        if self.head is not None:
            if head != self._head_bytes:
                raise ExchangeRefused("receipt-mismatch", "the release went on as another one")
            return
        try:
            self.head = RELEASE_HEAD.decode(head)
        except Malformed as error:
            raise ExchangeRefused("malformed-answer", str(error)) from None
        self._head_bytes = head

    def whole(self) -> ReleaseHead:
        """Return the head, once all chunks that it announces are there. Raises ExchangeRefused."""
        if self.head is None:
            raise ExchangeRefused("malformed-answer", "the provider sent nothing")
        if self.result.count != len(self.head.hashes):
            raise ExchangeRefused("receipt-mismatch", "the release ended early")
        self.result.finish()
        return self.head


ACKNOWLEDGE_PAUSE_S = 0.2
"""Seconds that acknowledgements gather if nobody waits for them."""

RESUMPTIONS_MAX = 20
"""Limit of the attempts to continue one broken release."""

RESUME_PAUSE_S = 0.1

ACKNOWLEDGED_MAX = 20_000
"""Limit of the acknowledged exchanges that this node remembers."""

KEPT_MAX = 64
"""Limit of the large results that wait for their apps to read on. Beyond it, the oldest result of
the app with the most is dropped, but first those that were read to their end."""

KEPT_S = 600.0
"""Seconds that one such result waits."""

log = structlog.get_logger("concordat.exchange")


@dataclass(frozen=True, slots=True)
class Wanted:
    """An app's request for data. fields: None for all granted ones. actor: name of the app's token.
    official: pseudonym of the person or service that acts, empty for the app itself. sign_in: the
    ID token of a person who asks for the uses of her data, else empty."""

    grant_id: bytes
    purpose: str
    case: str
    query: dict[str, Any]
    fields: tuple[str, ...] | None
    actor: str
    official: str = ""
    sign_in: str = ""


class Attempt(msgspec.Struct):
    """A begun exchange, with everything that is needed to request the same one again.

    case_blinding, actor_blinding: open the commitments to the case and to the actor. since_height:
    the ledger's height at the beginning. node_id: the provider's node that may have the request,
    None before one was reached.
    """

    asked: ExchangeRequest
    case_blinding: bytes
    actor_blinding: bytes
    since_height: int
    node_id: bytes | None = None


Remember = Callable[[Attempt], Awaitable[None]]
"""Writes an attempt to disk before the provider's node receives it. Raises Unavailable."""


@dataclass(slots=True)
class Received:
    """Checked data, and the place of its receipt. next_offset: start of the next window, if any.
    only: the checked rows of a small result with one chunk. grant_id, version: of the grant.
    blinding: opens the receipt's commitment to the content, request_blinding the one to fields and
    query.

    Read it chunk by chunk, then call `close`.
    """

    exchange_id: bytes
    result: Result
    receipt_record: bytes
    height: int
    leaf_index: int
    next_offset: int | None
    grant_id: bytes
    version: int
    blinding: bytes
    request_blinding: bytes
    only: Answer | None = None

    @property
    def chunks(self) -> int:
        """The number of chunks, at least 1."""
        return self.result.count

    def answer(self, number: int = 0) -> Answer:
        """Return a chunk's rows, 0 ≤ number < chunks."""
        return self.only or ANSWER.decode(self.result.chunk(number))

    def close(self) -> None:
        """Discard the rows."""
        self.result.discard()


class Consumer:
    """The client side of the exchange gateway."""

    def __init__(self, *, node: Node, author: Author, vault: Vault, spool: Spool) -> None:
        self._node = node
        self._author = author
        self._vault = vault
        self._lines = Lines(node, kind="exchange.receipts")
        self._tags = CheckedTags()
        self._spool = spool
        self._acknowledgements = Batcher(
            "exchange.acknowledgements",
            node=node,
            author=author,
            pause_s=lambda: ACKNOWLEDGE_PAUSE_S,
        )
        self._acknowledged: LRUCache[bytes, bool] = LRUCache(ACKNOWLEDGED_MAX)
        self._tasks: set[asyncio.Task[Any]] = set()
        self._kept: dict[bytes, tuple[Received, str, float]] = {}
        self._places: Shares[str] = Shares(node.config.limits.exchanges_in_flight_max)

    @property
    def in_flight(self) -> int:
        """The number of exchanges that apps of this node wait for."""
        return self._places.used

    async def stop(self) -> None:
        """Stop, once the acknowledgements under way are recorded."""
        await self._acknowledgements.stop()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def exchange(
        self,
        wanted: Wanted,
        *,
        timeout_s: float,
        remember: Remember | None = None,
        before: Attempt | None = None,
    ) -> Received:
        """Get data under a certified receipt. Raises ExchangeRefused.

        remember: given if the exchange may be repeated. before: an earlier attempt, to get its
        answer and receipt; `repeated-exchange` if its provider's node has lost them.
        """
        known = self._held(wanted.grant_id)
        try:
            attempt = before or self._attempt(wanted, known, repeatable=remember is not None)
        except QueryRefused as error:
            raise ExchangeRefused("query-refused", str(error)) from None
        if not self._places.take(wanted.actor):
            raise ExchangeRefused("busy", f"{self.in_flight} exchanges are under way")
        asked = attempt.asked
        result = self._result(wanted.actor, known)
        received = None
        entry = _entry_of(attempt, wanted)
        try:
            received = await self._carried_out(
                attempt, known, result, entry, timeout_s, remember, again=before is not None
            )
            return received
        except (ExchangeRefused, SpoolFull, Unavailable, asyncio.CancelledError) as error:
            refused = _refusal_of(error)
            is_traceless = error is refused and refused.code in TRACELESS
            if attempt.node_id is not None and not is_traceless:
                await self._keep_failure(asked, entry, refused)
            if isinstance(error, asyncio.CancelledError):
                raise
            raise refused from None
        finally:
            self._places.give_back(wanted.actor)
            if received is None:
                result.discard()

    def _keep(self, asked: ExchangeRequest, entry: Requested) -> asyncio.Future[None]:
        """Keep the entry of a request. The future is done once it is on disk.

        A portal keeps nothing of a person's look, and so no list of those who looked. The provider
        has what opens its receipt.
        """
        if not asked.sign_in:
            return self._vault.keep(asked.exchange_id, entry)
        done = asyncio.get_running_loop().create_future()
        done.set_result(None)
        return done

    async def _keep_failure(
        self, asked: ExchangeRequest, entry: Requested, refused: ExchangeRefused
    ) -> None:
        """Keep what opens the commitments of a request that the provider may have recorded."""
        with suppress(Unavailable):
            if entry.receipt_record is not None or not self._vault.holds(asked.exchange_id):
                entry.failed = NoData(refused.code, refused.detail, asked.created_ms)
                await self._keep(asked, entry)

    async def _carried_out(
        self,
        attempt: Attempt,
        known: Grant,
        result: Result,
        entry: Requested,
        timeout_s: float,
        remember: Remember | None,
        *,
        again: bool,
    ) -> Received:
        """Fetch the data, and check it against the certified receipt. Raises ExchangeRefused.

        entry: of the exchange in the vault. It gets what opens the receipt, too.
        """
        asked = attempt.asked
        await self._vault.ready()
        head = await self._fetch(attempt, known, result, timeout_s, remember)
        entry.receipt_record, entry.response_blinding = head.receipt_record, head.response_blinding
        if head.subjects is not None:
            entry.subjects_blinding = head.subjects.blinding
            entry.tag_proofs = head.subjects.proofs
        kept = self._keep(asked, entry)
        await asyncio.sleep(0)  # the write begins, so the disk works during the check
        receipt, height, leaf_index = await self._check(asked, known, head, timeout_s)
        await kept
        if result.is_small:
            only = _checked_content(asked, receipt, result, head.next_offset)
        else:
            only = await asyncio.to_thread(
                _checked_content, asked, receipt, result, head.next_offset
            )
        if again:
            self._spawn(self._acknowledge_once(attempt, head.receipt_record, receipt))
        else:
            self._acknowledge_soon(attempt, head.receipt_record, receipt)
        return Received(
            asked.exchange_id,
            result,
            head.receipt_record,
            height,
            leaf_index,
            head.next_offset,
            asked.grant_id,
            asked.grant_version,
            head.response_blinding,
            asked.request_blinding,
            only,
        )

    def _held(self, grant_id: bytes) -> Grant:
        """Return a grant of this department. Raises ExchangeRefused."""
        view, own = self._node.executed_view(), self._author.department
        if not speaks_for(view, self._node.identity.node_id, own):
            raise ExchangeRefused("hosts-key", f"this node does not act for {own} now")
        known = grant(view, grant_id)
        if known is None:
            raise ExchangeRefused("unknown-grant", grant_id.hex())
        if known.consumer != own:
            raise ExchangeRefused("not-the-consumer", f"{known.consumer} holds this grant")
        return known

    async def check_standing(self, grant_id: bytes, version: int, *, timeout_s: float) -> None:
        """Check that data of this version of a grant may still be delivered, by everything that a
        majority has committed. Raises ExchangeRefused."""
        if await self._node.read_barrier(timeout_s=timeout_s) is None:
            raise ExchangeRefused("no-leader", "nobody could confirm that the grant still stands")
        known = grant(self._node.executed_view(), grant_id)
        assert known is not None, "what came under a grant has it"
        refusal = standing(
            self._node.executed_view(), known, time_ms=self._node.ledger_clock.now_ms()
        )
        if refusal is None and known.version != version:
            refusal = Refusal("other-version", f"version {known.version} is in force by now")
        if refusal is not None:
            raise ExchangeRefused(refusal.code, refusal.detail)

    async def restored(self, asked: ExchangeRequest, app: str, chunks: Iterator[bytes]) -> Result:
        """Spool again an answer that was checked before and comes from disk. Raises
        ExchangeRefused, and the errors of `chunks`."""
        known = grant(self._node.executed_view(), asked.grant_id)
        assert known is not None, "what came under a grant has it"
        result = self._result(app, known)

        def fill() -> None:
            for chunk in chunks:
                result.add(chunk)
            result.finish()

        whole = False
        try:
            await asyncio.to_thread(fill)
            whole = True
            return result
        except SpoolFull as error:
            raise ExchangeRefused("busy", str(error)) from None
        except Unavailable as error:
            raise _not_kept(error) from None
        finally:
            if not whole:
                result.discard()

    def keep(self, received: Received, actor: str) -> None:
        """Keep a large result for KEPT_S, so that its app can read on, or read its end again."""
        before, _, _ = self._kept.get(received.exchange_id, (received, "", 0.0))
        if before is not received:
            self.drop(received.exchange_id)
        while len(self._kept) >= KEPT_MAX:
            spare = (each for each, (kept, _, _) in self._kept.items() if kept.result.is_spare)
            owners = {each: whose for each, (_, whose, _) in self._kept.items()}
            self.drop(next(spare, None) or first_to_go(owners))
        self._kept[received.exchange_id] = (received, actor, self._now() + KEPT_S)
        asyncio.get_running_loop().call_later(KEPT_S + 1, self._drop_late)

    def _drop_late(self) -> None:
        for exchange_id, (_, _, until) in list(self._kept.items()):
            if until <= self._now():
                self.drop(exchange_id)

    def kept(self, exchange_id: bytes, actor: str) -> Received | None:
        """Return a result that is kept for this app, or None."""
        received, whose, until = self._kept.get(exchange_id, (None, "", 0.0))
        return received if whose == actor and until > self._now() else None

    def drop(self, exchange_id: bytes) -> None:
        """Drop a result that is kept."""
        found = self._kept.pop(exchange_id, None)
        if found is not None:
            found[0].close()

    @staticmethod
    def _now() -> float:
        return asyncio.get_running_loop().time()

    def _result(self, actor: str, known: Grant) -> Result:
        return self._spool.begin(owner=(actor, known.request.provider))

    def _attempt(self, wanted: Wanted, known: Grant, *, repeatable: bool) -> Attempt:
        """Begin a new exchange. Raises QueryRefused."""
        offered = dataset(self._node.executed_view(), known.request.provider, known.request.dataset)
        case_blinding, actor_blinding = secrets.token_bytes(32), secrets.token_bytes(32)
        actor = (wanted.official or wanted.actor).encode()
        ledger_id = self._node.ledger_id
        asked = ExchangeRequest(
            version=1,
            ledger_id=ledger_id,
            grant_id=wanted.grant_id,
            exchange_id=secrets.token_bytes(32),
            consumer=self._author.department,
            actor=commitment(ledger_id, role="actor", blinding=actor_blinding, content=actor),
            grant_version=known.version,
            purpose=wanted.purpose,
            fields=wanted.fields or known.request.fields,
            query=query_bytes(wanted.query),
            request_blinding=secrets.token_bytes(32),
            case=commitment(
                ledger_id, role="case", blinding=case_blinding, content=wanted.case.encode()
            ),
            created_ms=self._node.clock.now_ms(),
            repeatable=repeatable,
            sign_in=wanted.sign_in,
        )
        if offered is not None:
            query_of(asked, known, offered)  # a malformed query leaves no trace on the ledger
        return Attempt(asked, case_blinding, actor_blinding, self._node.events.height)

    def _signed(self, asked: ExchangeRequest) -> bytes:
        """Sign the request with the current time."""
        request = encode(msgspec.structs.replace(asked, created_ms=self._node.clock.now_ms()))
        statement = exchange_request_statement(self._node.ledger_id, request)
        identity = self._author.identity
        return encode(SignedRequest(request, identity.record_key, identity.sign_record(statement)))

    async def _fetch(
        self,
        attempt: Attempt,
        known: Grant,
        result: Result,
        timeout_s: float,
        remember: Remember | None,
    ) -> ReleaseHead:
        """Receive the release from the first of the provider's nodes that is reachable.

        Once a node may have the request, no other is asked, because that would make a second
        receipt. If the connection breaks, the same release continues with the next chunk. Returns
        the head.
        """
        provider = known.request.provider
        view = self._node.executed_view()
        served_by = member(view, serving(view, provider))
        assert served_by is not None, "a grant's provider is a member"
        network = self._node.network
        assert network is not None
        arriving = Arriving(result)
        failure: Exception | None = None
        nodes = served_by.nodes if attempt.node_id is None else (attempt.node_id,)
        for node_id in nodes:
            try:
                if node_id != self._node.identity.node_id:
                    await network.reach(node_id, timeout_s=timeout_s)
                if attempt.node_id is None:
                    attempt.node_id = node_id
                    if remember is not None:
                        await remember(attempt)
                return await self._arrived(node_id, attempt, provider, arriving, timeout_s)
            except PeerUnavailable as error:
                failure = error
        detail = f"no node of {provider} can be reached: {failure}"
        raise ExchangeRefused("provider-unavailable", detail)

    async def _arrived(
        self, node_id: bytes, attempt: Attempt, provider: str, arriving: Arriving, timeout_s: float
    ) -> ReleaseHead:
        """Receive the release from one node. Raises PeerUnavailable if it does not serve the
        provider, and ExchangeRefused."""
        network, asked = self._node.network, attempt.asked
        assert network is not None
        failure: Exception | None = None
        method, body = "exchange", self._signed(asked)
        window_s = setting(self._node.executed_view(), "release-window-ms") / 1000
        arriving.until_s = self._now() + timeout_s + window_s + timeout_s  # to read, send, arrive
        for _ in range(RESUMPTIONS_MAX):
            arriving.heard = self._now()
            try:
                name = method_at(self._node.executed_view(), node_id, method, provider)
                await arriving.take(network.call(node_id, name, body, timeout_s=timeout_s))
                return arriving.whole()
            except RpcError as error:
                if error.code == "unknown-method":
                    attempt.node_id = None
                    raise PeerUnavailable(f"{node_id.hex()[:16]}… does not serve it") from None
                if error.code != "unknown-exchange" or arriving.head is not None:
                    raise ExchangeRefused(error.code, error.detail) from None
                method, body = "exchange", self._signed(asked)  # it did not arrive
            except PeerUnavailable as error:
                if self._now() - arriving.heard >= timeout_s:
                    raise ExchangeRefused("provider-unavailable", str(error)) from None
                failure = error
                method = "resume"
                body = encode(Resume(asked.exchange_id, arriving.result.count))
                await asyncio.sleep(RESUME_PAUSE_S)
        raise ExchangeRefused("release-broken", f"the line broke again and again: {failure}")

    async def _check(
        self,
        asked: ExchangeRequest,
        known: Grant,
        head: ReleaseHead,
        timeout_s: float,
    ) -> tuple[Receipt, int, int]:
        """Check the announced chunks against the certified receipt (promise P1) and the grant.

        An honest provider has refused, and recorded, every request beyond the grant. Returns the
        receipt, its height and leaf index.
        """
        extra = sorted(set(asked.fields) - set(known.request.fields))
        if extra:
            raise ExchangeRefused("not-granted-field", ", ".join(extra))
        place = await certified_place(self._node, head.receipt_record, timeout_s=timeout_s)
        if place is None:
            raise ExchangeRefused("receipt-missing", "the receipt is not certified at this node")
        receipt, epoch = self._receipt(asked, known, head, place.leaf_index)
        ledger_id = self._node.ledger_id
        request = request_commitment(ledger_id, asked)
        named = (receipt.request, receipt.case, receipt.actor)
        if named != (request, asked.case, asked.actor):
            raise ExchangeRefused("receipt-mismatch", "the receipt is of another request")
        if not opens(
            receipt.response,
            ledger_id,
            role="response",
            blinding=head.response_blinding,
            content=root_of(head.hashes),
        ):
            raise ExchangeRefused("receipt-mismatch", "the content is not what was receipted")
        if not await self._names_the_people(asked, known, head, receipt, epoch):
            why = "the receipt is not about the people whom the query names"
            raise ExchangeRefused("receipt-mismatch", why)
        return receipt, place.height, place.leaf_index

    async def _names_the_people(
        self,
        asked: ExchangeRequest,
        known: Grant,
        head: ReleaseHead,
        receipt: Receipt,
        epoch: int,
    ) -> bool:
        """Return True if the receipt's tags are those of exactly the people whom the query names.

        It is also True if the query names nobody. epoch: of the tags' key.
        """
        view = self._node.executed_view()
        offered = dataset(view, known.request.provider, known.request.dataset)
        if offered is None or offered.subject_field is None:
            return True
        people = named_subjects(query_of(asked, known, offered), offered.subject_field)
        if people is None:
            return True
        key, shown = tags_key(view, asked.grant_id, epoch), head.subjects
        count = stepped(len(people))
        if key is None or shown is None or receipt.subjects != count:
            return False
        tags = await self._tags.of(key, asked.grant_id, sorted(people), shown.proofs)
        if tags is None:
            return False
        root = subjects_root(self._node.ledger_id, shown.blinding, tags, count=count)
        return root == receipt.subjects_root

    def _receipt(
        self, asked: ExchangeRequest, known: Grant, head: ReleaseHead, index: int
    ) -> tuple[Receipt, int]:
        """Find the receipt item in its record's attachment, under this grant's line.

        Returns it with the epoch of its subject tags.
        """
        line = self._lines.line(
            index, head.item, department=known.request.provider, grant_id=asked.grant_id
        )
        if line is not None:
            assert isinstance(line, ReceiptLine), "a receipt's line"
            right = (line.version, line.purpose)
            wanted = (asked.grant_version, asked.purpose)
            try:
                item = parse_item(head.item)
            except Malformed as error:
                raise ExchangeRefused("malformed-answer", str(error)) from None
            if not isinstance(item, Receipt) or item.exchange_id != asked.exchange_id:
                raise ExchangeRefused("receipt-mismatch", "the receipt is of another exchange")
            if right == wanted:
                return item, line.subjects_epoch
        raise ExchangeRefused("receipt-mismatch", "the record named holds no such receipt")

    def acknowledge_kept(
        self, attempt: Attempt, receipt_record: bytes, leaf_index: int, provider: str
    ) -> None:
        """Acknowledge a kept answer, if the node ended before it did so."""
        asked = attempt.asked
        if self._acknowledged.get(asked.exchange_id):
            return
        for line, item in items_at(
            self._node, leaf_index, kind="exchange.receipts", department=provider
        ):
            same = line.grant_id == asked.grant_id and item.exchange_id == asked.exchange_id
            if same and isinstance(item, Receipt):
                self._spawn(self._acknowledge_once(attempt, receipt_record, item))
                return

    async def _acknowledge_once(
        self, attempt: Attempt, receipt_record: bytes, receipt: Receipt
    ) -> None:
        """Acknowledge a retried exchange, unless the ledger has its acknowledgement already."""
        asked = attempt.asked
        self._acknowledged[asked.exchange_id] = True
        found = await asyncio.to_thread(
            record_of,
            self._node.store,
            _acknowledgement(asked, receipt_record, receipt),
            grant_id=asked.grant_id,
            department=self._author.department,
            since_height=attempt.since_height,
        )
        if found is None:
            await self._acknowledge_soon(attempt, receipt_record, receipt)

    def _acknowledge_soon(
        self, attempt: Attempt, receipt_record: bytes, receipt: Receipt
    ) -> asyncio.Future[Outcome]:
        """Acknowledge an exchange for the first time. Returns the outcome to come."""
        asked = attempt.asked
        self._acknowledged[asked.exchange_id] = True
        item = encode(_acknowledgement(asked, receipt_record, receipt))
        return self._acknowledgements.add(asked.grant_id, item)

    def _spawn(self, work: Coroutine[Any, Any, Any]) -> None:
        task = asyncio.ensure_future(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)


def _refusal_of(error: BaseException) -> ExchangeRefused:
    """Return the refusal that an app gets for an error."""
    match error:
        case ExchangeRefused():
            return error
        case SpoolFull():
            return ExchangeRefused("busy", str(error))
        case Unavailable():
            return _not_kept(error)
    return ExchangeRefused("given-up", "this node stopped, or nobody waited any more")


def _not_kept(error: Unavailable) -> ExchangeRefused:
    log.error("an exchange cannot be kept", error=str(error), remedy=error.remedy)
    return ExchangeRefused("disk-unavailable", DISK_UNAVAILABLE)


_QUERY_JSON = json.JSONEncoder(ensure_ascii=False, sort_keys=True)


def query_bytes(query: dict[str, Any]) -> bytes:
    """Encode a query as it is sent. The provider refuses half a character in it.

    Raises QueryRefused beyond QUERY_BYTES_MAX.
    """
    text = _QUERY_JSON.encode(query)
    data = text.encode("utf-8", "surrogatepass")
    if len(data) > QUERY_BYTES_MAX:
        raise QueryRefused(f"{len(data)} bytes of JSON, at most {QUERY_BYTES_MAX} allowed")
    return data


def _checked_content(
    asked: ExchangeRequest, receipt: Receipt, result: Result, next_offset: int | None
) -> Answer | None:
    """Check the fields of each chunk, all rows and bytes against the receipt, and that the next
    window begins behind these rows. Else an app could read the same window for ever.

    Returns the answer of a small result with one chunk. Blocks unless the result is small. Raises
    ExchangeRefused.
    """
    answer = None
    rows = size = 0
    for number in range(result.count):
        content = result.chunk(number)
        try:
            answer = ANSWER.decode(content)
        except Malformed as error:
            raise ExchangeRefused("malformed-answer", str(error)) from None
        if answer.fields != asked.fields:
            raise ExchangeRefused("receipt-mismatch", "the fields are not those asked for")
        fault = rows_fault(answer)
        if fault is not None:
            raise ExchangeRefused("malformed-answer", fault)
        rows += len(answer.rows)
        size += len(content)
    if (stepped(rows), stepped_bytes(size)) != (receipt.rows, receipt.size_bytes):
        raise ExchangeRefused("receipt-mismatch", "rows or bytes differ from the receipt")
    if next_offset is not None:
        offset = json.loads(asked.query).get("offset") or 0
        if not rows or next_offset != offset + rows:
            raise ExchangeRefused("malformed-answer", "the next window does not follow this one")
    return answer if result.count == 1 and result.is_small else None


def _acknowledgement(
    asked: ExchangeRequest, receipt_record: bytes, receipt: Receipt
) -> Acknowledgement:
    return Acknowledgement(asked.exchange_id, receipt_record, receipt.request, receipt.response)


def _entry_of(attempt: Attempt, wanted: Wanted) -> Requested:
    """Return the data that opens the request's commitments, for the consumer to keep."""
    asked = attempt.asked
    return Requested(
        grant_id=asked.grant_id,
        request_blinding=asked.request_blinding,
        case=wanted.case,
        case_blinding=attempt.case_blinding,
        app=wanted.actor,
        actor=wanted.official or wanted.actor,
        actor_blinding=attempt.actor_blinding,
        query=asked.query,
        fields=asked.fields,
    )
