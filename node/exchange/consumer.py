"""The consumer's side of an exchange.

`Consumer` builds the request, receives the release (`ReleaseFetcher`), verifies it against the
certified receipt in this node's own ledger (`ReceiptVerifier`) and acknowledges it
(`Acknowledger`). Only verified data reaches the application.
"""

import asyncio
import json
import secrets
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import structlog

from contracts.catalogue import QueryRefused, dataset
from contracts.consortium import speaks_for
from contracts.exchanges import (
    QUERY_BYTES_MAX,
    ExchangeRequest,
    commitment,
)
from contracts.grants import Grant, grant, standing
from contracts.refusals import Refusal
from ledger.quotas import FairQuota, first_to_go
from node.credentials.record_signer import RecordSigner
from node.errors import Unavailable
from node.exchange.acknowledger import Acknowledger
from node.exchange.batcher import DISK_UNAVAILABLE
from node.exchange.errors import ExchangeRefused
from node.exchange.receipt_verifier import ReceiptVerifier, verify_content
from node.exchange.release_fetcher import Attempt, ReleaseFetcher, Remember
from node.exchange.response_builder import query_of
from node.exchange.spool import (
    ANSWER,
    Chunk,
    Spool,
    SpooledResult,
    SpoolFull,
)
from node.exchange.vault import ConsumerEntry, NoData, Vault
from node.runtime.node import Node

TRACELESS = ("busy", "no-leader", "source-unavailable")
"""Answers of a provider that serves nobody now. It counts them on the ledger, by grant. The
consumer keeps no entry: an app that tries again and again would fill the vault."""


KEPT_MAX = 64
"""Limit of the large results that wait for their apps to read on. Beyond it, the oldest result of
the app with the most is dropped, but first those that were read to their end."""

KEPT_S = 600.0
"""Seconds that one such result waits."""

log = structlog.get_logger("concordat.exchange")


@dataclass(frozen=True, slots=True)
class DataRequest:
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


@dataclass(slots=True)
class DataResponse:
    """Checked data, and the place of its receipt. next_offset: start of the next window, if any.
    only: the checked rows of a small result with one chunk. grant_id, version: of the grant.
    blinding: opens the receipt's commitment to the content, request_blinding the one to fields and
    query.

    Read it chunk by chunk, then call `close`.
    """

    exchange_id: bytes
    result: SpooledResult
    receipt_record: bytes
    height: int
    leaf_index: int
    next_offset: int | None
    grant_id: bytes
    version: int
    blinding: bytes
    request_blinding: bytes
    only: Chunk | None = None

    @property
    def chunks(self) -> int:
        """The number of chunks, at least 1."""
        return self.result.count

    def answer(self, number: int = 0) -> Chunk:
        """Return a chunk's rows, 0 ≤ number < chunks."""
        return self.only or ANSWER.decode(self.result.chunk(number))

    def close(self) -> None:
        """Discard the rows."""
        self.result.discard()


class Consumer:
    """The client side of the exchange gateway."""

    def __init__(self, *, node: Node, author: RecordSigner, vault: Vault, spool: Spool) -> None:
        self._node = node
        self._author = author
        self._vault = vault
        self._spool = spool
        self._fetcher = ReleaseFetcher(node=node, author=author)
        self._verifier = ReceiptVerifier(node)
        self.acknowledger = Acknowledger(node=node, author=author)
        self._kept: dict[bytes, tuple[DataResponse, str, float]] = {}
        self._places: FairQuota[str] = FairQuota(node.config.limits.exchanges_in_flight_max)

    @property
    def in_flight(self) -> int:
        """The number of exchanges that apps of this node wait for."""
        return self._places.used

    async def stop(self) -> None:
        """Stop, once the acknowledgements under way are recorded."""
        await self.acknowledger.stop()

    async def exchange(
        self,
        wanted: DataRequest,
        *,
        timeout_s: float,
        remember: Remember | None = None,
        before: Attempt | None = None,
    ) -> DataResponse:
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

    def _keep(self, asked: ExchangeRequest, entry: ConsumerEntry) -> asyncio.Future[None]:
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
        self, asked: ExchangeRequest, entry: ConsumerEntry, refused: ExchangeRefused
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
        result: SpooledResult,
        entry: ConsumerEntry,
        timeout_s: float,
        remember: Remember | None,
        *,
        again: bool,
    ) -> DataResponse:
        """Fetch the data, and check it against the certified receipt. Raises ExchangeRefused.

        entry: of the exchange in the vault. It gets what opens the receipt, too.
        """
        asked = attempt.asked
        await self._vault.ready()
        head = await self._fetcher.fetch(attempt, known, result, timeout_s, remember)
        entry.receipt_record, entry.response_blinding = head.receipt_record, head.response_blinding
        if head.subjects is not None:
            entry.subjects_blinding = head.subjects.blinding
            entry.tag_proofs = head.subjects.proofs
        kept = self._keep(asked, entry)
        await asyncio.sleep(0)  # the write begins, so the disk works during the check
        receipt, height, leaf_index = await self._verifier.verify(asked, known, head, timeout_s)
        await kept
        if result.is_small:
            only = verify_content(asked, receipt, result, head.next_offset)
        else:
            only = await asyncio.to_thread(verify_content, asked, receipt, result, head.next_offset)
        if again:
            self.acknowledger.acknowledge_retry(attempt, head.receipt_record, receipt)
        else:
            self.acknowledger.acknowledge(attempt, head.receipt_record, receipt)
        return DataResponse(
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

    async def restored(
        self, asked: ExchangeRequest, app: str, chunks: Iterator[bytes]
    ) -> SpooledResult:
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

    def keep(self, received: DataResponse, actor: str) -> None:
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

    def kept(self, exchange_id: bytes, actor: str) -> DataResponse | None:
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

    def _result(self, actor: str, known: Grant) -> SpooledResult:
        return self._spool.begin(owner=(actor, known.request.provider))

    def _attempt(self, wanted: DataRequest, known: Grant, *, repeatable: bool) -> Attempt:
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


def _entry_of(attempt: Attempt, wanted: DataRequest) -> ConsumerEntry:
    """Return the data that opens the request's commitments, for the consumer to keep."""
    asked = attempt.asked
    return ConsumerEntry(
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
