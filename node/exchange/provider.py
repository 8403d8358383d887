"""The provider's side of an exchange: judge the request, read the data, certify a receipt, release.

Each step can end the exchange. A refusal is recorded as a denial, and its code is the answer. If
the data decided it, the answer waits for a receipt, as data does (`node.exchange.preparing`). If
the data does not leave in time, or not all of it, the certified receipt is voided.
"""

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from dataclasses import dataclass, field
from enum import Enum
from functools import partial
from typing import Any

import msgspec
import structlog

from contracts.consortium import department_of_key, setting, speaks_for
from contracts.exchanges import (
    Denial,
    ExchangeRequest,
    SignedRequest,
    Void,
    admissible,
    parse_request,
    parse_signed_request,
    request_commitment,
)
from contracts.grants import Grant, grant, standing
from contracts.limits import SMALLEST, Counts, stepped_bytes
from contracts.refusals import Refusal
from contracts.state import View
from ledger.bounded import Kept, Shares
from ledger.codec import encode
from ledger.errors import Malformed
from ledger.records import Record
from ledger.signatures import verify
from ledger.statements import exchange_request_statement
from ledger.types import NodeId
from node.errors import Unavailable
from node.exchange.indexing import Indexing
from node.exchange.items import (
    DISK_UNAVAILABLE,
    TIMEOUT_S,
    Batcher,
    Outcome,
    Placed,
    judged,
)
from node.exchange.preparing import Denied, Prepared, Preparer, Reserved
from node.exchange.showing import Showing
from node.exchange.sources.port import Sources
from node.exchange.spool import RESUME, ReleaseHead, Spool
from node.exchange.tagging import TagKeys
from node.exchange.vault import Unfinished, Vault
from node.peers.rpc import Part, RpcError
from node.replica import ports
from node.shell.identity import VALID_MS, Author
from node.shell.runtime import Node, Unknown
from node.system.rlimits import descriptors_max

# The decision whether data may leave a provider's node now. Only this part makes it; it is pure.
#
#     submitted ── placed, certified ──> open ── each chunk asks ──> complete
#         │                               └─ refused once ─> stopped: a void says what had left
#         └─ refused ─> nothing left, nothing to void
#
# A chunk leaves only if all of this holds when it is written (promise P2):
#
#     1. the receipt is certified, in the ledger that this node has executed;
#     2. at most `release-window-ms` have passed since the receipt was submitted, by the node's
#        monotonic clock: so a disconnected node soon sends nothing, and a restart closes every
#        window;
#     3. this node is not submitting the end of the grant itself;
#     4. the grant allows exchanges by the state that this node has *executed*, durable or not, and
#        by its own clock.
#
# The first refusal is final: no data leaves later, whatever happens to the grant. Only a window
# that is over can be followed by another one. For that the consumer asks for the same exchange
# again, and a majority confirms to this node what is committed. The new window counts from just
# before that. The caller (the provider, and the simulator's race in `tests/sim`) writes each chunk
# in the same iteration in which this code allows it.


@dataclass(frozen=True, slots=True)
class Stop:
    """The reason why no data leaves. code: a refusal's, `release-window-over` or
    `not-certified`."""

    code: str
    detail: str

    @property
    def by_time_alone(self) -> bool:
        """True if another window may follow."""
        return self.code == "release-window-over"


@dataclass(frozen=True, slots=True)
class Moment:
    """The knowledge of a node when it sends.

    view: the state that it has executed. certified_height: the last certified height of its ledger.
    now_ms: Unix time. monotonic_ms: of a clock that only runs forward. Both are milliseconds.
    """

    view: View
    certified_height: int
    now_ms: int
    monotonic_ms: int


@dataclass(slots=True)
class Endings:
    """Grants whose end this node is submitting, each with the number of such records under way.

    The provider stops at once, and does not wait until the ledger has the record.
    """

    _under_way: dict[bytes, int] = field(default_factory=dict)

    def begin(self, grant_id: bytes) -> None:
        """Note that a record that ends or suspends the grant is about to be submitted."""
        self._under_way[grant_id] = self._under_way.get(grant_id, 0) + 1

    def end(self, grant_id: bytes) -> None:
        """Note that the record was executed, so that the state shows it, or refused."""
        left = self._under_way.pop(grant_id, 1) - 1
        if left > 0:
            self._under_way[grant_id] = left

    def under_way(self, grant_id: bytes) -> bool:
        """Return True if this node is submitting the grant's end."""
        return grant_id in self._under_way


@dataclass(slots=True)
class Release:
    """The release of one exchange.

    submitted_ms: start of the release window, by the monotonic clock. The node sets it before it
    submits the receipt. For a repeated release, it sets it before the read barrier.
    height: of the block with its receipt, None while unknown. delivered_bytes: bytes that were let
    through. stopped: the reason why no more data leaves, None while it may.
    """

    grant_id: bytes
    submitted_ms: int
    height: int | None = None
    delivered_bytes: int = 0
    stopped: Stop | None = None

    def take(self, size_bytes: int, moment: Moment, endings: Endings) -> Stop | None:
        """Count `size_bytes` as delivered if they may leave in this iteration, else return the
        reason."""
        if self.stopped is None:
            self.stopped = self._stop(moment, endings)
        if self.stopped is None:
            self.delivered_bytes += size_bytes
        return self.stopped

    def end(self, stop: Stop) -> None:
        """Stop the release for good. An earlier reason stays."""
        self.stopped = self.stopped or stop

    def _stop(self, moment: Moment, endings: Endings) -> Stop | None:
        if self.height is None or self.height > moment.certified_height:
            return Stop("not-certified", "the receipt is not certified at this node")
        window_ms = setting(moment.view, "release-window-ms")
        if moment.monotonic_ms - self.submitted_ms > window_ms:
            return Stop("release-window-over", "it took too long; ask again")
        if endings.under_way(self.grant_id):
            return Stop("grant-revoked", "the revocation is on its way to the ledger")
        known = grant(moment.view, self.grant_id)
        assert known is not None, "a receipt on the ledger has its grant"
        refusal = standing(moment.view, known, time_ms=moment.now_ms)
        return None if refusal is None else Stop(refusal.code, refusal.detail)


REQUEST_AGE_MS_MAX = 300_000
"""Limit of the difference between a request's time and this node's clock, in milliseconds."""

REMEMBERED_MAX = 100_000
"""Limit of the exchange ids that are remembered, so that none is served twice."""

RECEIPTS_PAUSE_S = 0.001
"""Receipts gather for this many seconds per further exchange under way. Once no other exchange is
being prepared, they gather for a shorter time (`LAST_PART`)."""

RECEIPTS_PAUSE_S_MAX = 0.05

LAST_PART = 10
"""Once no other exchange is being prepared, receipts gather for this fraction (1/n) of the time.

With 64 exchanges in flight, each then takes a tenth less processor time than without a pause.
"""

DENIALS_PAUSE_S = 0.2
FAILURES_PAUSE_S = 60.0
"""Seconds between two records of requests that this node could not serve, as of a source that is
down. All grants' requests go on the ledger together."""

DENIALS_WAITING_MAX = 1_000

MAYBE_BEHIND = ("unknown-grant", "grant-not-active", "other-version")
"""Refusals that may mean that the consumer's node knows more of the ledger. Before they count, this
node makes sure that it knows everything that is committed."""

CATCH_UP_S = 1.0
"""Limit of the seconds that this takes."""

BY_AMOUNTS = ("rows-exhausted", "bytes-exhausted")
"""Refusals of a receipt that depend on the data."""

REPEATABLE_S = 600.0
"""Seconds that a repeatable exchange is kept."""

LINGERING_MAX = 4_096
"""Limit of the exchanges that are kept after their release, in case it did not arrive."""

FILES_PART = 16
"""Those that are kept as files may take this fraction (1/n) of the files that may be open."""

LINGERING_PART = 16
"""Those files, and the other answers, may each take this fraction (1/n) of the spool."""

LATE = ports.Rejected("not-certified", "the receipt was not certified in time")

LATER = ("busy", "expired", "key-spent", "not-yet-valid", "quota-exceeded")
"""Refusals after which the end of a grant is submitted again, by the next start at the latest."""

RECOVER_PAUSE_S = 1.0
"""Seconds between two searches for records whose outcome is not known."""

_ALSO_ASLEEP = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)
"""A clock that only runs forward, also while the machine sleeps."""

log = structlog.get_logger("concordat.exchange")


class _Phase(Enum):
    """The states of an exchange at its provider's node, after its data was read.

        certifying ── certified ──> open ── all data has left, or no more may ──> kept ──> over
            └─ refused ─> over        └─ nobody may ask for it again ─> over

    An exchange holds its consumer's place until it is kept or over.
    """

    CERTIFYING = 1
    OPEN = 2
    KEPT = 3
    OVER = 4


@dataclass(slots=True, eq=False)
class _Provided:
    """An exchange whose data was read.

    item: its receipt. placed: the place of that, once certified. sent: number of chunks that may
    have left. timer: ends the state. concluded: the node has decided whether the receipt stands.
    """

    prepared: Prepared
    release: Release
    placed: asyncio.Future[Placed]
    item: bytes = b""
    state: _Phase = _Phase.CERTIFYING
    sent: int = 0
    timer: asyncio.TimerHandle | None = None
    concluded: bool = False

    @property
    def complete(self) -> bool:
        """True if all data has left."""
        return self.sent == self.prepared.result.count

    @property
    def repeats(self) -> bool:
        """True if the consumer may ask for the data again, in case the connection broke.

        A repeatable exchange is kept even if no data has left, unless it was refused.
        """
        if self.prepared.asked.repeatable:
            return self.release.stopped is None or self.release.stopped.by_time_alone
        return self.complete and self.prepared.result.count > 1


class Provider:
    """The server side of the exchange gateway."""

    def __init__(
        self,
        *,
        node: Node,
        author: Author,
        sources: Sources,
        vault: Vault,
        spool: Spool,
        indexing: Indexing,
    ) -> None:
        self._node = node
        self._author = author
        self.tag_keys = TagKeys(node=node, author=author, vault=vault)
        self.showing = Showing(node=node, vault=vault, indexing=indexing, tag_keys=self.tag_keys)
        self._preparer = Preparer(
            node=node,
            sources=sources,
            vault=vault,
            spool=spool,
            tag_keys=self.tag_keys,
            showing=self.showing,
        )
        self._vault = vault
        self._monotonic = partial(time.clock_gettime, _ALSO_ASLEEP)
        self._limits = node.config.limits
        batcher = partial(Batcher, node=node, author=author)
        self._receipts = batcher("exchange.receipts", keep=vault.begin, pause_s=self._pause_s)
        self._denials = batcher("exchange.denials", pause_s=lambda: DENIALS_PAUSE_S)
        self._voids = batcher("exchange.voids")
        self._denied: dict[tuple[bytes, str, str], tuple[bytes, Denial]] = {}
        self._denials_waiting: Shares[str] = Shares(DENIALS_WAITING_MAX)
        self._tasks: set[asyncio.Task[Any]] = set()
        self._unfinished = vault.unfinished()
        self._seen: dict[bytes, None] = {}
        self._exchanges: dict[bytes, _Provided] = {}
        size_max = self._limits.spool_bytes_max // LINGERING_PART
        self._kept: Kept[bytes, str] = Kept(count_max=LINGERING_MAX, size_max=size_max)
        files_max = min(LINGERING_MAX, descriptors_max() // FILES_PART)
        self._kept_files: Kept[bytes, str] = Kept(count_max=files_max, size_max=size_max)
        self._beginning: dict[bytes, tuple[str, asyncio.Task[_Provided]]] = {}
        self._repeatable: dict[bytes, asyncio.Task[_Provided]] = {}
        self._stopping = asyncio.Event()
        self.endings = Endings()
        self._to_end = vault.endings()
        for grant_id, _ in self._to_end:
            self.endings.begin(grant_id)
        self._reserved = Reserved()
        self._places: Shares[str] = Shares(self._limits.exchanges_in_flight_max)
        self._preparing = 0
        self.served = 0
        self.denied = 0

    @property
    def in_flight(self) -> int:
        """The number of exchanges under way for all consumers."""
        return self._places.used

    async def stop(self) -> None:
        """Stop, once all records are submitted. Releases under way are voided.

        Running reads end first. Their persons count already, so each needs a receipt.
        """
        self._stopping.set()
        beginning = [task for _, task in self._beginning.values()]
        await asyncio.gather(*beginning, return_exceptions=True)
        for exchange in list(self._exchanges.values()):
            exchange.release.end(Stop("out-of-service", "the provider's node stops"))
            if exchange.state is not _Phase.CERTIFYING:
                self._end(exchange)
        await self._receipts.stop()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        for batcher in (self._denials, self._voids):
            await batcher.stop()
        await self._vault.idle()

    async def serve(self, sender: bytes, body: bytes) -> AsyncIterator[Part]:
        """Serve the RPC `exchange`: take a signed request and send the release. Raises RpcError."""
        if self._stopping.is_set():
            raise RpcError("out-of-service", "the provider's node stops")
        signed, asked = self._parsed(sender, body)
        consumer = asked.consumer
        if not self._places.take(consumer):
            raise RpcError("busy", f"too many exchanges for {consumer} are under way")
        begins = False
        try:
            await self._vault.ready()
            self._check_authentic(signed, asked)
            begins = self._is_new(asked)
        except Unavailable:  # the node's alarm names the disk
            raise RpcError("disk-unavailable", DISK_UNAVAILABLE) from None
        finally:
            if not begins:
                self._places.give_back(consumer)
        exchange = await (self._begin(asked) if begins else self._repeat(asked))
        async for part in self._release(exchange, start=0):
            yield part

    async def resume(self, sender: bytes, body: bytes) -> AsyncIterator[Part]:
        """Serve the RPC `resume`: continue a broken release under the same receipt.

        If this node is still reading the data, the answer waits for it.
        """
        try:
            wanted = RESUME.decode(body)
        except Malformed as error:
            raise RpcError("malformed-request", str(error)) from None
        consumer, beginning = self._beginning.get(wanted.exchange_id, ("", None))
        if beginning is not None and self._speaks_for(sender, consumer):
            await asyncio.shield(beginning)
        exchange = self._known(sender, wanted.exchange_id)
        async for part in self._release(exchange, start=min(wanted.number, exchange.sent)):
            yield part

    def _pause_s(self) -> float:
        """Return how long receipts gather now."""
        return min(RECEIPTS_PAUSE_S_MAX, RECEIPTS_PAUSE_S * (self.in_flight - 1))

    def _known(self, sender: bytes, exchange_id: bytes) -> _Provided:
        """Return an exchange that this node of its consumer may continue. Raises RpcError."""
        found = self._exchanges.get(exchange_id)
        if found is None or not self._speaks_for(sender, found.prepared.asked.consumer):
            raise RpcError("unknown-exchange", "nothing of it is kept here; ask anew")
        return found

    def _speaks_for(self, sender: bytes, consumer: str) -> bool:
        return speaks_for(self._node.executed_view(), NodeId(sender), consumer)

    def _parsed(self, sender: bytes, body: bytes) -> tuple[SignedRequest, ExchangeRequest]:
        """Parse a request that a node sends for its department, or for one that this hosts."""
        try:
            signed = parse_signed_request(body)
            asked = parse_request(signed.request)
        except Malformed as error:
            raise RpcError("malformed-request", str(error)) from None
        if not self._speaks_for(sender, asked.consumer):
            raise RpcError("bad-signature", "the request is not its consumer's")
        return signed, asked

    def _check_authentic(self, signed: SignedRequest, asked: ExchangeRequest) -> None:
        """Check that the consumer signed the request for this ledger, and lately."""
        view = self._node.executed_view()
        statement = exchange_request_statement(self._node.ledger_id, signed.request)
        if (
            asked.ledger_id != self._node.ledger_id
            or department_of_key(view, signed.key) != asked.consumer
            or not verify(signed.key, statement, signed.signature)
        ):
            raise RpcError("bad-signature", "the request is not its consumer's")
        if abs(self._node.clock.now_ms() - asked.created_ms) > REQUEST_AGE_MS_MAX:
            raise RpcError("stale-request", "the request's time is too far from this clock")

    def _is_new(self, asked: ExchangeRequest) -> bool:
        """Return True if this exchange id was never used before, and remember it.

        Ids on the ledger are public: a second exchange must not replace the vault's data of the
        first.
        """
        if asked.exchange_id in self._seen or self._vault.holds(asked.exchange_id):
            return False
        self._seen[asked.exchange_id] = None
        if len(self._seen) > REMEMBERED_MAX:
            del self._seen[next(iter(self._seen))]
        return True

    async def _repeat(self, asked: ExchangeRequest) -> _Provided:
        """Prepare another release of an exchange that this request began. Raises RpcError.

        The window of the first release may be over. The next one begins in the same way: with proof
        that this node knows everything that a majority has committed.
        """
        beginning = self._repeatable.get(asked.exchange_id)
        if beginning is None:
            raise RpcError("repeated-exchange", "this exchange was asked for before; ask anew")
        exchange = await asyncio.shield(beginning)
        if msgspec.structs.replace(exchange.prepared.asked, created_ms=asked.created_ms) != asked:
            raise RpcError("repeated-exchange", "its id stands for another request")
        await self._until_placed(exchange)
        began_ms = self._monotonic_ms()
        if await self._node.read_barrier(timeout_s=CATCH_UP_S) is None:
            raise RpcError("not-certified", "no majority confirms what this node knows")
        known = grant(self._node.executed_view(), asked.grant_id)
        if known is None or known.version != asked.grant_version:
            raise RpcError("other-version", "another version of the grant is in force by now")
        if self._repeatable.get(asked.exchange_id) is not beginning:
            raise RpcError("repeated-exchange", "this exchange is over; ask anew")
        before = exchange.release
        if before.stopped is not None and not before.stopped.by_time_alone:
            raise RpcError(before.stopped.code, before.stopped.detail)
        exchange.release = Release(
            asked.grant_id, began_ms, before.height, delivered_bytes=before.delivered_bytes
        )
        return exchange

    # Judgement, data and receipt.

    async def _begin(self, asked: ExchangeRequest) -> _Provided:
        """Begin a new exchange. Raises RpcError.

        It continues if its consumer's node disconnects or cancels the call. Else a consumer could
        learn from the grant's limits what was read for it, and the ledger would not show it.
        """
        beginning = asyncio.create_task(self._prepare(asked))
        self._beginning[asked.exchange_id] = asked.consumer, beginning
        if asked.repeatable:
            self._repeatable[asked.exchange_id] = beginning
        beginning.add_done_callback(partial(self._begun, asked.exchange_id))
        return await asyncio.shield(beginning)

    def _begun(self, exchange_id: bytes, beginning: asyncio.Task[_Provided]) -> None:
        self._beginning.pop(exchange_id, None)
        if beginning.cancelled() or beginning.exception() is not None:
            self._repeatable.pop(exchange_id, None)

    async def _prepare(self, asked: ExchangeRequest) -> _Provided:
        """Judge the request, read the data and submit its receipt. Raises RpcError, after freeing
        the consumer's place."""
        self._preparing += 1
        prepared = None
        try:
            judged = self._judged(asked)
            if isinstance(judged, Refusal) and judged.code in MAYBE_BEHIND:
                await self._node.read_barrier(timeout_s=CATCH_UP_S)
                judged = self._judged(asked)
            if isinstance(judged, Refusal):
                raise Denied(judged.code, judged.detail)
            prepared = await self._within_limits(asked, judged)
        except Denied as denied:
            raise self._deny(asked, denied.code, denied.detail) from None
        except RpcError as failure:
            pause_s = FAILURES_PAUSE_S - self._monotonic() % FAILURES_PAUSE_S
            self._record_soon(asked, failure.code, pause_s)
            raise
        finally:
            self._preparing -= 1
            if prepared is None:
                self._places.give_back(asked.consumer)
        release = Release(asked.grant_id, self._monotonic_ms())
        placed: asyncio.Future[Placed] = asyncio.get_running_loop().create_future()
        exchange = _Provided(prepared, release, placed)
        self._exchanges[asked.exchange_id] = exchange
        self._certify(exchange, prepared)
        return exchange

    async def _within_limits(self, asked: ExchangeRequest, judged: Grant) -> Prepared:
        """Read the data, and reserve what its receipt counts. Raises Denied, RpcError.

        An answer beyond the grant's limits becomes a refusal with a receipt.
        """
        clock = self._node.ledger_clock
        refusal = self._reserved.begin(self._newest(judged), time_ms=clock.now_ms())
        if refusal is not None:
            raise Denied(refusal.code, refusal.detail)
        prepared = None
        try:
            found = await self._preparer.prepare(asked, judged)
            refusal = self._reserved.enlarge(
                self._newest(judged), found.counts, time_ms=clock.now_ms()
            )
            prepared = found if refusal is None else self._refused(found, refusal)
            return prepared
        finally:
            if prepared is None:
                self._reserved.end(asked.grant_id, SMALLEST)

    def _newest(self, known: Grant) -> Grant:
        """Return the grant in the newest state that this node has executed."""
        return grant(self._node.executed_view(), known.grant_id) or known

    def _refused(self, prepared: Prepared, refusal: Refusal) -> Prepared:
        """Replace an answer that its grant does not allow by a refusal that counts."""
        prepared.result.discard()
        denied = Denied(refusal.code, refusal.detail)
        return self._preparer.refused(prepared.asked, prepared.known, denied, prepared.subjects)

    def _certify(self, exchange: _Provided, prepared: Prepared) -> None:
        """Put the receipt of an exchange on the ledger."""
        exchange.prepared, exchange.item = prepared, encode(prepared.receipt)
        begun = prepared.begun
        prepared.begun = None
        if prepared.denied is not None:
            exchange.release.end(Stop(prepared.denied.code, prepared.denied.detail))
        asked = prepared.asked

        def leaving() -> ports.Rejected | None:
            waited_ms = self._monotonic_ms() - exchange.release.submitted_ms
            return None if waited_ms <= 1_000 * TIMEOUT_S else LATE

        self._receipts.add(
            asked.grant_id,
            exchange.item,
            rows=prepared.receipt.rows,
            size_bytes=prepared.receipt.size_bytes,
            right=prepared.right,
            begun=begun,
            leaving=leaving,
            pause_s=None if self._preparing else self._pause_s() / LAST_PART,
        ).add_done_callback(partial(self._certified, exchange))

    def _judged(self, asked: ExchangeRequest) -> Grant | Refusal:
        """Return the grant that allows the request, or the refusal, by this node's ledger."""
        view = self._node.executed_view()
        known = grant(view, asked.grant_id)
        if known is None:
            return Refusal("unknown-grant", asked.grant_id.hex())
        if self.endings.under_way(asked.grant_id):
            return Refusal("grant-revoked", "the revocation is on its way to the ledger")
        times_ms = [self._node.ledger_clock.now_ms()]
        if self._node.ledger_clock.ahead_ms:  # then hours and validity hold by the clock as well
            times_ms.append(self._node.clock.now_ms())
        for time_ms in times_ms:
            refusal = admissible(
                view, known, asked, provider=self._author.department, time_ms=time_ms
            )
            if refusal is not None:
                return refusal
        return known

    # The states of an exchange.

    def _certified(self, exchange: _Provided, receipt: asyncio.Future[Outcome]) -> None:
        """Open the release, once its receipt is certified, for the release window. If the receipt
        was refused, the exchange is over, unless the refusal depends on data and has to count."""
        outcome, asked = receipt.result(), exchange.prepared.asked
        if self._counts_instead(exchange, outcome):
            return
        unused = Counts() if isinstance(outcome, Placed) else exchange.prepared.counts
        self._reserved.end(asked.grant_id, unused)
        if isinstance(outcome, Placed):
            if (denied := exchange.prepared.denied) is not None:
                self._deny(asked, denied.code, denied.detail)
            exchange.release.height = outcome.place.height
            exchange.prepared.subjects = None
            exchange.placed.set_result(outcome)
            exchange.state = _Phase.OPEN
            if exchange.release.stopped is None:
                self._after(self._left_s(exchange.release), self._close, exchange)
            else:
                self._end(exchange)
            return
        if isinstance(outcome, Unknown):  # the node stops; the next start finds out
            error = RpcError(LATE.code, LATE.detail)
        else:
            self._vault.end(asked.exchange_id)
            if outcome.code in ("busy", "disk-unavailable", "internal-error", LATE.code):
                error = RpcError(outcome.code, outcome.detail)
            else:
                error = self._deny(asked, outcome.code, outcome.detail)
        exchange.placed.set_exception(error)
        exchange.placed.exception()  # perhaps nobody waits for it any more
        exchange.concluded = True
        self._end(exchange)

    async def _until_placed(self, exchange: _Provided) -> Placed:
        """Wait until the receipt is certified. Raises RpcError if it is not in time.

        Then the exchange keeps its consumer's place until the outcome is known. So an outage fills
        the places, and nothing else.
        """
        try:
            async with asyncio.timeout(TIMEOUT_S):
                return await asyncio.shield(exchange.placed)
        except TimeoutError:
            raise RpcError(LATE.code, LATE.detail) from None

    def _counts_instead(self, exchange: _Provided, outcome: Outcome) -> bool:
        """Submit a receipt of the smallest amount if the ledger refused one for its amounts.

        That happens if another node of the department has used the grant meanwhile, or if a new
        version lowered its limits. Returns False in all other cases.
        """
        prepared = exchange.prepared
        if not isinstance(outcome, ports.Rejected) or outcome.code not in BY_AMOUNTS:
            return False
        if prepared.denied is not None:
            return False
        try:
            refused = self._refused(prepared, Refusal(outcome.code, outcome.detail))
        except RpcError as error:
            log.error("a refusal has no receipt", code=error.code, detail=error.detail)
            return False
        self._reserved.reduce(prepared.known.grant_id, prepared.counts)
        self._certify(exchange, refused)
        return True

    def _close(self, exchange: _Provided) -> None:
        """Free the consumer's place, because all data has left or no more may, or the window is
        over. An exchange for which the consumer may ask again is kept while there is room: until
        its window closes, or for REPEATABLE_S if it is repeatable."""
        if exchange.state not in (_Phase.OPEN, _Phase.KEPT):
            return
        if not exchange.repeats:
            self._end(exchange)
        if exchange.state is not _Phase.OPEN:
            return
        asked, result = exchange.prepared.asked, exchange.prepared.result
        exchange.state = _Phase.KEPT
        self._places.give_back(asked.consumer)
        if exchange.complete:
            self._conclude(exchange)
        kept_s = REPEATABLE_S if asked.repeatable else self._left_s(exchange.release)
        self._after(kept_s, self._end, exchange)
        kept = self._kept if result.is_small else self._kept_files
        for gone in kept.add(asked.exchange_id, asked.consumer, exchange.prepared.held_bytes):
            self._end(self._exchanges[gone])

    def _end(self, exchange: _Provided) -> None:
        """Forget an exchange. Its receipt is voided unless all data had left."""
        if exchange.state is _Phase.OVER:
            return
        exchange_id = exchange.prepared.asked.exchange_id
        if exchange.state is not _Phase.KEPT:
            self._places.give_back(exchange.prepared.asked.consumer)
        exchange.state = _Phase.OVER
        if exchange.timer is not None:
            exchange.timer.cancel()
        exchange.release.end(Stop("release-window-over", "it is kept no longer; ask again"))
        if not exchange.concluded:
            self._conclude(exchange)
        for kept in (self._kept, self._kept_files):
            kept.remove(exchange_id)
        self._repeatable.pop(exchange_id, None)
        del self._exchanges[exchange_id]
        exchange.prepared.result.discard()

    def _conclude(self, exchange: _Provided) -> None:
        """Count the exchange as served if all data has left. If not, void its receipt."""
        exchange.concluded = True
        asked, release = exchange.prepared.asked, exchange.release
        if exchange.complete:
            self.served += 1
            self._vault.end(asked.exchange_id)
            return
        assert release.stopped is not None, "it has ended"
        delivered = stepped_bytes(release.delivered_bytes) if release.delivered_bytes else 0
        record_id = exchange.placed.result().record.record_id
        void = Void(asked.exchange_id, record_id, delivered, release.stopped.code[:200])
        self._spawn(self._record_void(asked.grant_id, void))

    def _after(self, seconds: float, act: Callable[[_Provided], None], exchange: _Provided) -> None:
        """Let `act` end the exchange's state after some seconds."""
        if exchange.timer is not None:
            exchange.timer.cancel()
        exchange.timer = asyncio.get_running_loop().call_later(max(0.0, seconds), act, exchange)

    def _left_s(self, release: Release) -> float:
        """Return the seconds that are left of the release window."""
        return (self._window_ms() - (self._monotonic_ms() - release.submitted_ms)) / 1000

    def _window_ms(self) -> int:
        return setting(self._node.executed_view(), "release-window-ms")

    # Release.

    async def _release(self, exchange: _Provided, *, start: int) -> AsyncIterator[Part]:
        """Yield the head and the chunks from `start` on, as long as each may leave (promise P2).

        The head leaves with the first of them, or not at all.
        """
        placed = await self._until_placed(exchange)
        prepared, result = exchange.prepared, exchange.prepared.result
        head = encode(
            ReleaseHead(
                placed.record.record_id,
                exchange.item,
                prepared.blinding,
                tuple(result.hashes),
                prepared.next_offset,
                prepared.shown,
            )
        )
        if start == result.count:
            yield self._leaving(exchange, start, head)
        for number in range(start, result.count):
            yield self._leaving(exchange, number, *((head,) if number == start else ()))
        if exchange.complete:
            self._close(exchange)

    def _leaving(
        self, exchange: _Provided, number: int, *before: bytes
    ) -> Callable[[], Sequence[bytes]]:
        """Return a function that reads chunk `number`, if there is one, and puts `before` in front.

        It is called in the iteration that writes the chunk, and raises RpcError if the chunk may
        not leave. So a consumer that reads nothing fills no memory.
        """
        result = exchange.prepared.result

        def take() -> Sequence[bytes]:
            chunks, size, stop = before, 0, exchange.release.stopped
            if stop is None and number < result.count:
                chunk = result.chunk(number)
                chunks = (*before, chunk)
                size = 0 if number < exchange.sent else len(chunk)
            stop = exchange.release.take(size, self._moment(), self.endings)
            if stop is not None:
                self._close(exchange)
                raise RpcError(stop.code, stop.detail)
            exchange.sent = max(exchange.sent, min(number + 1, result.count))
            return chunks

        return take

    def _moment(self) -> Moment:
        return Moment(
            view=self._node.executed_view(),
            certified_height=self._node.events.certified_height,
            now_ms=self._node.ledger_clock.now_ms(),
            monotonic_ms=self._monotonic_ms(),
        )

    def _monotonic_ms(self) -> int:
        return int(self._monotonic() * 1_000)

    async def _record_void(self, grant_id: bytes, void: Void) -> None:
        """Put a void on the ledger. If the node stops before, the next start finds out."""
        while True:
            outcome = await self._voids.add(grant_id, encode(void))
            if isinstance(outcome, Placed):
                self._vault.end(void.exchange_id)
            if not isinstance(outcome, ports.Rejected) or outcome.code not in LATER:
                return
            if outcome.code == "key-spent" or await self._stops_within(RECOVER_PAUSE_S):
                return

    def end_later(self, grant_id: bytes, record: Record) -> asyncio.Future[None]:
        """Submit the end of a grant until the ledger has it or refuses it. Then lift the stop.

        The future is done once the record is on disk. After a restart, the node submits the record
        again. The future raises Unavailable if the write fails.
        """
        kept = self._vault.keep_ending(grant_id, record)
        self._spawn(self._end_later(grant_id, record, kept_as=record.record_id))
        return kept

    async def _end_later(self, grant_id: bytes, record: Record, *, kept_as: bytes) -> None:
        while not self._stopping.is_set():
            raw = record.to_bytes()
            outcome = await self._node.submit(raw, wait="certified", timeout_s=None)
            if isinstance(outcome, Unknown):
                return  # the node stops
            if isinstance(outcome, ports.Accepted) or outcome.code not in LATER:
                self.endings.end(grant_id)
                self._vault.forget_ending(kept_as)
                return
            if outcome.code == "key-spent":
                return  # this department goes on with a new key, or in a continued ledger
            if outcome.code == "expired":
                record = self._author.renew(record)
            await self._stops_within(RECOVER_PAUSE_S)

    def recover(self) -> None:
        """Go on with the ends of grants that were under way when this node ended. Void the receipts
        whose release was not known to be complete then."""
        to_end, self._to_end = self._to_end, []
        for grant_id, record in to_end:  # key and ledger may be new
            renewed = self._author.renew(record)
            self._spawn(self._end_later(grant_id, renewed, kept_as=record.record_id))
        unfinished, self._unfinished = self._unfinished, {}
        if unfinished:
            self._spawn(self._recover(unfinished))

    async def _recover(self, unfinished: dict[bytes, Unfinished]) -> None:
        """Search until each exchange is known to be over, or its receipt can appear no more."""
        last_ms = self._node.ledger_clock.now_ms() + VALID_MS
        # First learn which exchanges were acknowledged while this node was down: they stand.
        while (
            self._node.replica.blocks_missing
            or await self._node.read_barrier(timeout_s=CATCH_UP_S) is None
        ):
            if await self._stops_within(RECOVER_PAUSE_S):
                return
        while unfinished and not self._stopping.is_set():
            height, late = self._node.events.height, self._node.tip().time_ms > last_ms
            found = await asyncio.to_thread(
                judged, self._node.store, unfinished, department=self._author.department
            )
            for exchange_id, record_id in found.to_void.items():
                void = Void(exchange_id, record_id, 0, "provider-restarted")
                self._spawn(self._record_void(unfinished[exchange_id].grant_id, void))
            for exchange_id in unfinished:
                if exchange_id not in found.to_void and (late or exchange_id not in found.unseen):
                    self._vault.end(exchange_id)
            unfinished = {
                exchange_id: Unfinished(unfinished[exchange_id].grant_id, height)
                for exchange_id in found.unseen
                if not late
            }
            await self._stops_within(RECOVER_PAUSE_S)

    async def _stops_within(self, seconds: float) -> bool:
        """Wait for some seconds, or until the node stops. Returns True if it stops."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self._stopping.wait()
        return self._stopping.is_set()

    # Denials.

    def _deny(self, asked: ExchangeRequest, code: str, detail: str) -> RpcError:
        """Record a denial, and return it as the answer."""
        self.denied += 1
        self._record_soon(asked, code, DENIALS_PAUSE_S)
        return RpcError(code, detail)

    def _record_soon(self, asked: ExchangeRequest, code: str, pause_s: float) -> None:
        """Record a denial after a pause, or when the node stops. Equal ones until then are counted
        in one item, and so are those under grants that do not exist."""
        grant_id = b"" if code == "unknown-grant" else asked.grant_id
        key = (grant_id, asked.consumer, code)
        if key in self._denied:
            under, known = self._denied[key]
            again = msgspec.structs.replace(known, count=known.count + 1)
            self._denied[key] = under, again
        elif self._denials_waiting.take(asked.consumer):
            request = request_commitment(self._node.ledger_id, asked)
            denial = Denial(asked.exchange_id, asked.consumer, request, code, 1)
            self._denied[key] = asked.grant_id, denial
            self._spawn(self._record_denial(key, pause_s))

    async def _record_denial(self, key: tuple[bytes, str, str], pause_s: float) -> None:
        await self._stops_within(pause_s)
        grant_id, denial = self._denied.pop(key)
        self._denials_waiting.give_back(denial.consumer)
        await self._denials.add(grant_id, encode(denial))

    def _spawn(self, work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task
