"""The consumer's side of an exchange.

`Consumer` builds the request, receives the release (`ReleaseFetcher`), verifies it against the
certified receipt in this node's own ledger (`ReceiptVerifier`) and acknowledges it
(`Acknowledger`). Only verified data reaches the application.
"""

import asyncio
import json
import re
import secrets
from collections.abc import AsyncIterator, Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, NamedTuple

import structlog
from msgspec.structs import replace

from contracts.catalogue import QueryRefused, get_dataset
from contracts.consents import NO_CONSENTS, ConsentSet, find_consent_refusal
from contracts.consortium import may_act_for
from contracts.exchanges import (
    QUERY_BYTES_MAX,
    ROWS_MEDIA_TYPE,
    ExchangeRequest,
    commitment,
)
from contracts.grants import Grant, find_grant_refusal, get_grant
from contracts.periods import period_of
from contracts.refusals import Refusal
from contracts.services import ResponseHead, encode_call
from contracts.writes import derive_second_exchange_id
from ledger.quotas import FairQuota, select_eviction
from node.credentials.record_signer import RecordSigner
from node.errors import SigningUnavailable, Unavailable, describe_unavailable
from node.exchange.consumer.acknowledger import Acknowledger
from node.exchange.consumer.receipt_verifier import (
    ReceiptVerifier,
    read_head,
    verify_call,
    verify_file,
    verify_rows,
)
from node.exchange.consumer.release_fetcher import (
    LONG_IDLE_S,
    Attempt,
    IncomingTransfer,
    OutgoingCall,
    PersistAttempt,
    Progress,
    ReleaseFetcher,
)
from node.exchange.errors import ExchangeRefused
from node.exchange.messages import CHUNK, Chunk, ReleaseHeader
from node.exchange.receipt_lookup import wait_until_certified
from node.exchange.request_query import parse_request_query
from node.exchange.span_attributes import describe_grant
from node.exchange.spool import Spool, SpooledResult, SpoolFull
from node.exchange.vault import ConsumerEntry, StoredFailure, Vault
from node.protocols.messages import ParsedRequest
from node.runtime.node import Node
from node.system import tracing
from node.system.threads import in_thread

TRANSIENT_FAILURES = (
    "busy",
    "no-leader",
    "signing-unavailable",
    "source-interrupted",
    "source-timeout",
    "source-unavailable",
)
"""Codes of a provider that cannot serve anyone at the moment.

The provider counts these failures on the ledger, per grant. The consumer stores no vault entry for
them, because an application that keeps retrying would fill the vault.
"""


RETAINED_MAX = 64
"""Maximum number of large responses that are retained for applications to page through.

Fully read responses are evicted first, then the oldest of the application that has the most.
"""

RETAINED_S = 600.0
"""How long a large response is retained."""

log = structlog.get_logger("concordat.exchange")


@dataclass(frozen=True, slots=True)
class DataRequest:
    """An application's request for data.

    Attributes:
        fields: The fields to return, or None for all granted fields.
        actor: Name of the application's token.
        official: Pseudonym of the person or service that acts; empty for the application itself.
        id_token: ID token of a data subject who requests their access log; otherwise empty.
        application: The token's application, or None for a steward and for My data.
        access_log_period: The requested period of that access log.
    """

    grant_id: bytes
    purpose: str
    case: str
    query: dict[str, Any]
    fields: tuple[str, ...] | None
    actor: str
    official: str = ""
    id_token: str = ""
    application: str | None = None
    access_log_period: int | None = None


@dataclass(frozen=True, slots=True)
class CallRequest:
    """An application's call of a service. The first six attributes are those of `DataRequest`.

    Attributes:
        traceparent: Passed to the service if it is valid (W3C Trace Context §3.2).
    """

    grant_id: bytes
    purpose: str
    case: str
    actor: str
    official: str
    application: str | None
    parsed: ParsedRequest
    traceparent: str = ""


@dataclass(slots=True)
class DataResponse:
    """Verified data and the location of its receipt.

    Read it chunk by chunk, then call `close`.

    Attributes:
        version: Version of the grant.
        blinding: Opens the receipt's commitment to the content.
        request_blinding: Opens its commitment to the fields and the query.
        single_chunk: The decoded chunk, if the result is small and has only one.
        media_type: Media type of the content, which the receipt commits to.
        rows: The number of rows in a file, as the provider states it.
        head: The status and headers of a service's response. The body starts with chunk 1.
        consents: The consents on which the provider relied.
        warnings: What a file leaves out, as the provider states it.
    """

    exchange_id: bytes
    result: SpooledResult
    receipt_record: bytes
    height: int
    leaf_index: int
    grant_id: bytes
    version: int
    blinding: bytes
    request_blinding: bytes
    single_chunk: Chunk | None = None
    media_type: str = ROWS_MEDIA_TYPE
    rows: int = 0
    head: ResponseHead | None = None
    consents: ConsentSet = NO_CONSENTS
    warnings: tuple[str, ...] = ()

    @property
    def size_bytes(self) -> int:
        """The size of the content."""
        return self.result.size_bytes

    @property
    def chunks(self) -> int:
        """The number of chunks, at least 1."""
        return self.result.count

    def read_chunk(self, number: int = 0) -> Chunk:
        """Return a decoded chunk of rows, 0 <= number < chunks. For files, use `result.chunk`."""
        if self.single_chunk is not None:
            return self.single_chunk
        return CHUNK.decode(self.result.chunk(number))

    def close(self) -> None:
        """Discard the spooled data."""
        self.result.discard()


class _RetainedResponse(NamedTuple):
    response: DataResponse
    owner: str
    expiry_s: float


class Consumer:
    """The client side of the exchange gateway."""

    def __init__(
        self, *, node: Node, author: RecordSigner, vault: Vault, spool: Spool, export_spool: Spool
    ) -> None:
        self._node = node
        self._author = author
        self._vault = vault
        self._spool = spool
        self._export_spool = export_spool
        self._fetcher = ReleaseFetcher(node=node, author=author)
        self._verifier = ReceiptVerifier(node)
        self.acknowledger = Acknowledger(node=node, author=author)
        self._retained: dict[bytes, _RetainedResponse] = {}
        self._slots: FairQuota[str] = FairQuota(node.config.limits.exchanges_in_flight_max)

    @property
    def department(self) -> str:
        """The name of the consuming department."""
        return self._author.department

    @property
    def in_flight(self) -> int:
        """The number of exchanges in progress for this node's applications."""
        return self._slots.used

    def clear_tag_cache(self) -> None:
        """Forget the verified subject tags, some of which may have expired."""
        self._verifier.tags.clear_cache()

    async def stop(self) -> None:
        """Discard the retained responses, and wait until the acknowledgements are recorded."""
        for exchange_id in list(self._retained):
            self.drop(exchange_id)
        await self.acknowledger.stop()

    async def exchange(
        self,
        data_request: DataRequest,
        *,
        timeout_s: float,
        persist: PersistAttempt | None = None,
        previous: Attempt | None = None,
    ) -> DataResponse:
        """Fetch the rows of a query under a certified receipt.

        Args:
            persist: Stores the attempt. If given, the exchange is repeatable.
            previous: An earlier attempt whose response and receipt should be fetched again.

        Raises:
            ExchangeRefused: The exchange was refused or failed. The code is `repeated-exchange` if
                the provider's node no longer has the earlier attempt.
        """
        if "format" in data_request.query:
            raise ExchangeRefused("query-refused", "to get a file, use POST /v1/exports")
        grant = self.get_grant(data_request.grant_id)
        attempt = previous
        if attempt is None:
            attempt = self._create_attempt(data_request, grant)
        transfer = IncomingTransfer(self._create_result(data_request.actor, grant))
        is_retry = previous is not None
        return await self._run(
            data_request, attempt, grant, transfer, timeout_s, persist, is_retry=is_retry
        )

    async def export(
        self, data_request: DataRequest, *, progress: Progress | None = None
    ) -> DataResponse:
        """Fetch a snapshot of a dataset as a file, under a certified receipt.

        If the call fails or is cancelled, the provider is told to stop.

        Args:
            data_request: Its query has a `format`.
            progress: First called when the receipt is certified and the transfer begins.

        Raises:
            ExchangeRefused: The export was refused or failed.
        """
        if "format" not in data_request.query:
            raise ExchangeRefused("query-refused", "an export needs a format")
        grant = self.get_grant(data_request.grant_id)
        attempt = self._create_attempt(data_request, grant)
        result = self._export_spool.begin(owner=(data_request.actor, grant.request.provider))
        transfer = IncomingTransfer(result, "export", progress=progress)
        return await self._run(
            data_request, attempt, grant, transfer, LONG_IDLE_S, None, is_retry=False
        )

    async def call(
        self,
        call_request: CallRequest,
        *,
        blinding: bytes | None = None,
        persist: PersistAttempt | None = None,
    ) -> DataResponse:
        """Call an operation of a service, and fetch its response under a certified receipt.

        An error response of the service is a result like any other.

        Args:
            blinding: The request blinding, which identifies a write across retries
                (`node.exchange.consumer.write_sender`). By default it is random, so the write is a
                new one.
            persist: Receives the attempt before it is sent.

        Raises:
            ExchangeRefused: The call was refused, or there is no complete and valid response.
        """
        grant = self.get_grant(call_request.grant_id)
        attempt = self._create_attempt(call_request, grant)
        if blinding is not None:
            attempt.request = replace(attempt.request, request_blinding=blinding)
        result = self._export_spool.begin(owner=(call_request.actor, grant.request.provider))
        timeout_s = LONG_IDLE_S
        transfer = IncomingTransfer(result, "call")
        return await self._run(
            call_request, attempt, grant, transfer, timeout_s, persist, is_retry=False
        )

    def serve_body(self, sender: bytes, body: bytes) -> AsyncIterator[bytes]:
        """Handle the `call-body` RPC, with which a provider fetches a large request body."""
        return self._fetcher.serve_body(sender, body)

    async def _run(
        self,
        data_request: DataRequest | CallRequest,
        attempt: Attempt,
        grant: Grant,
        transfer: IncomingTransfer,
        timeout_s: float,
        persist: PersistAttempt | None,
        *,
        is_retry: bool,
    ) -> DataResponse:
        """Run an exchange in a concurrency slot. On failure, keep only its openings."""
        if not self._slots.acquire(data_request.actor):
            raise ExchangeRefused("busy", f"{self.in_flight} exchanges are in progress")
        response = None
        entry = _build_vault_entry(attempt, data_request)
        try:
            with tracing.entry_span("run exchange"):
                tracing.set_attributes(describe_grant(grant))
                response = await self._fetch_and_verify(
                    data_request,
                    attempt,
                    grant,
                    transfer,
                    entry,
                    timeout_s,
                    persist,
                    is_retry=is_retry,
                )
            return response
        except (ExchangeRefused, SpoolFull, Unavailable, asyncio.CancelledError) as error:
            refusal = _to_refusal(error)
            is_transient = error is refusal and refusal.code in TRANSIENT_FAILURES
            if attempt.node_id is not None and not is_transient:
                await self._store_failure(attempt, entry, refusal)
            if isinstance(error, asyncio.CancelledError):
                raise
            raise refusal from None
        finally:
            self._slots.release(data_request.actor)
            if response is None:
                transfer.result.discard()

    def _store_entry(self, attempt: Attempt, entry: ConsumerEntry) -> asyncio.Future[None]:
        """Store the vault entry of a request. The future is done once it is on disk.

        Access log requests are not stored, so a portal has no list of the people who used it. The
        provider has the openings of their receipts.
        """
        if not attempt.request.id_token:
            return self._vault.put_entry(attempt.request.exchange_id, entry, period=attempt.period)
        done = asyncio.get_running_loop().create_future()
        done.set_result(None)
        return done

    async def _store_failure(
        self, attempt: Attempt, entry: ConsumerEntry, refusal: ExchangeRefused
    ) -> None:
        """Store the openings of a failed request, which the provider may have recorded."""
        request = attempt.request
        with suppress(Unavailable):
            if entry.receipt_record is not None or not self._vault.has_entry(request.exchange_id):
                entry.failed = StoredFailure(refusal.code, refusal.detail, request.created_ms)
                await self._store_entry(attempt, entry)

    async def _fetch_and_verify(
        self,
        data_request: DataRequest | CallRequest,
        attempt: Attempt,
        grant: Grant,
        transfer: IncomingTransfer,
        entry: ConsumerEntry,
        timeout_s: float,
        persist: PersistAttempt | None,
        *,
        is_retry: bool,
    ) -> DataResponse:
        """Fetch the data, verify it against the certified receipt, and acknowledge it.

        The openings of the receipt are added to `entry`, which is stored in the vault.
        """
        request = attempt.request
        result = transfer.result
        await self._vault.ready()
        parsed = call = None
        if isinstance(data_request, CallRequest):
            parsed = data_request.parsed
            trace = data_request.traceparent
            is_valid = re.match(tracing.TRACEPARENT_PATTERN, trace)
            call = OutgoingCall(parsed.body, trace if is_valid else "", parsed.operation.may_resend)
        header = await self._fetcher.fetch(attempt, grant, transfer, timeout_s, persist, call)
        entry.receipt_record = header.receipt_record
        entry.response_blinding = header.response_blinding
        if parsed is not None:
            entry.head = result.chunk(0)
        entry.subjects = header.subjects
        stored = self._store_entry(attempt, entry)
        await asyncio.sleep(0)  # start the write, so that it overlaps with verification
        head = None if parsed is None else read_head(parsed.call.method, result)
        receipt, height, leaf_index = await self._verifier.verify(
            request, grant, header, timeout_s, parsed
        )
        await stored
        single_chunk = None
        if parsed is not None and head is not None:
            verify_call(parsed.operation, receipt, result)
            if parsed.operation.effect == "write":
                await self._verifier.verify_outcome(request, grant, header, head, timeout_s)
                await self._acknowledge_second_receipt(attempt, grant, header, timeout_s)
        elif transfer.kind == "export":
            verify_file(receipt, result, rows=header.rows)
        elif result.is_small:
            single_chunk = verify_rows(request, receipt, result)
        else:
            single_chunk = await in_thread(verify_rows, request, receipt, result)
        if is_retry:
            self.acknowledger.acknowledge_retry(attempt, header.receipt_record, receipt)
        else:
            self.acknowledger.acknowledge(attempt, header.receipt_record, receipt)
        return DataResponse(
            request.exchange_id,
            result,
            header.receipt_record,
            height,
            leaf_index,
            request.grant_id,
            request.grant_version,
            header.response_blinding,
            request.request_blinding,
            single_chunk,
            header.media_type,
            header.rows,
            head,
            header.consents,
            header.warnings,
        )

    async def _acknowledge_second_receipt(
        self, attempt: Attempt, grant: Grant, header: ReleaseHeader, timeout_s: float
    ) -> None:
        """Wait for the receipt for further persons in a write's response, if there is one."""
        if header.second_record is None:
            return
        location = await wait_until_certified(self._node, header.second_record, timeout_s=timeout_s)
        if location is None:
            raise ExchangeRefused("receipt-missing", "the receipt is not certified at this node")
        exchange_id = derive_second_exchange_id(attempt.request.exchange_id)
        second = replace(attempt, request=replace(attempt.request, exchange_id=exchange_id))
        self.acknowledger.acknowledge_stored(
            second, header.second_record, location.leaf_index, grant.request.provider
        )

    def get_grant(self, grant_id: bytes) -> Grant:
        """Return a grant whose consumer is this department, or raise `ExchangeRefused`."""
        view = self._node.executed_view()
        department = self._author.department
        if not may_act_for(view, self._node.identity.node_id, department):
            raise ExchangeRefused(
                "host-key-not-allowed", f"this node does not currently act for {department}"
            )
        grant = get_grant(view, grant_id)
        if grant is None:
            raise ExchangeRefused("unknown-grant", grant_id.hex())
        if grant.consumer != department:
            raise ExchangeRefused("not-the-consumer", f"{grant.consumer} holds this grant")
        return grant

    async def check_grant_valid(
        self, grant_id: bytes, version: int, consents: ConsentSet, *, timeout_s: float
    ) -> None:
        """Check, after a read barrier, that data under this grant version may still be delivered.

        Raises:
            ExchangeRefused: The grant is no longer valid or has a new version, one of the
                exchange's consents has ended, or there is no leader.
        """
        if await self._node.read_barrier(timeout_s=timeout_s) is None:
            raise ExchangeRefused(
                "no-leader", "no leader could confirm that the grant is still valid"
            )
        self.check_grant_locally(grant_id, version, consents)

    def check_grant_locally(self, grant_id: bytes, version: int, consents: ConsentSet) -> None:
        """Like `check_grant_valid`, but against this node's state, which may be stale."""
        view = self._node.executed_view()
        now_ms = self._node.ledger_clock.now_ms()
        grant = get_grant(view, grant_id)
        assert grant is not None, "the grant of a completed exchange exists"
        refusal = find_grant_refusal(view, grant, time_ms=now_ms)
        if refusal is None:
            refusal = find_consent_refusal(view, consents, time_ms=now_ms)
        if refusal is None and grant.version != version:
            refusal = Refusal("version-mismatch", f"the current version is {grant.version}")
        if refusal is not None:
            raise ExchangeRefused(refusal.code, refusal.detail)

    async def restore(
        self, request: ExchangeRequest, app: str, chunks: Iterator[bytes]
    ) -> SpooledResult:
        """Spool a previously verified response that is read from disk.

        Errors from `chunks` propagate.

        Raises:
            ExchangeRefused: The spool is full or its disk is unavailable.
        """
        grant = get_grant(self._node.executed_view(), request.grant_id)
        assert grant is not None, "the grant of a completed exchange exists"
        result = self._create_result(app, grant)

        def fill() -> None:
            for chunk in chunks:
                result.add(chunk)
            result.finish()

        is_complete = False
        try:
            await in_thread(fill)
            is_complete = True
            return result
        except SpoolFull as error:
            raise ExchangeRefused("busy", str(error)) from None
        except Unavailable as error:
            raise _disk_refusal(error) from None
        finally:
            if not is_complete:
                result.discard()

    def retain(self, response: DataResponse, actor: str) -> None:
        """Retain a large response for `RETAINED_S`, so that its application can page through it."""
        previous = self._retained.get(response.exchange_id)
        if previous is not None and previous.response is not response:
            self.drop(response.exchange_id)
        while len(self._retained) >= RETAINED_MAX:
            evictable = (
                exchange_id
                for exchange_id, retained in self._retained.items()
                if retained.response.result.is_evictable
            )
            owners = {exchange_id: each.owner for exchange_id, each in self._retained.items()}
            evicted_id = next(evictable, None)
            if evicted_id is None:
                evicted_id = select_eviction(owners)
            self.drop(evicted_id)
        self._retained[response.exchange_id] = _RetainedResponse(
            response, actor, self._now() + RETAINED_S
        )
        asyncio.get_running_loop().call_later(RETAINED_S + 1, self._drop_expired)

    def _drop_expired(self) -> None:
        for exchange_id, retained in list(self._retained.items()):
            if retained.expiry_s <= self._now():
                self.drop(exchange_id)

    def get_retained(self, exchange_id: bytes, actor: str) -> DataResponse | None:
        """Return a response that is retained for this application, or None."""
        response, owner, expiry_s = self._retained.get(exchange_id, (None, "", 0.0))
        return response if owner == actor and expiry_s > self._now() else None

    def drop(self, exchange_id: bytes) -> None:
        """Discard a retained response."""
        retained = self._retained.pop(exchange_id, None)
        if retained is not None:
            retained.response.close()

    @staticmethod
    def _now() -> float:
        return asyncio.get_running_loop().time()

    def _create_result(self, actor: str, grant: Grant) -> SpooledResult:
        return self._spool.begin(owner=(actor, grant.request.provider))

    def _create_attempt(self, data_request: DataRequest | CallRequest, grant: Grant) -> Attempt:
        """Build the request for a new exchange. Raise `ExchangeRefused` for an invalid query."""
        try:
            return self._build_attempt(data_request, grant)
        except QueryRefused as error:
            raise ExchangeRefused("query-refused", str(error)) from None

    def _build_attempt(self, data_request: DataRequest | CallRequest, grant: Grant) -> Attempt:
        dataset = get_dataset(
            self._node.executed_view(), grant.request.provider, grant.request.dataset
        )
        if isinstance(data_request, CallRequest):
            fields: tuple[str, ...] = (data_request.parsed.operation.name,)
            query = _check_size(encode_call(data_request.parsed.call))
            id_token, access_log_period = "", None
        else:
            fields = data_request.fields or grant.request.fields
            query = encode_query(data_request.query)
            id_token, access_log_period = data_request.id_token, data_request.access_log_period
        case_blinding = secrets.token_bytes(32)
        actor_blinding = secrets.token_bytes(32)
        actor = (data_request.official or data_request.actor).encode()
        first_ledger_id = self._node.first_ledger_id
        request = ExchangeRequest(
            version=1,
            ledger_id=self._node.ledger_id,
            grant_id=data_request.grant_id,
            exchange_id=secrets.token_bytes(32),
            consumer=self._author.department,
            actor=commitment(first_ledger_id, role="actor", blinding=actor_blinding, content=actor),
            grant_version=grant.version,
            purpose=data_request.purpose,
            fields=fields,
            query=query,
            request_blinding=secrets.token_bytes(32),
            case=commitment(
                first_ledger_id,
                role="case",
                blinding=case_blinding,
                content=data_request.case.encode(),
            ),
            created_ms=self._node.clock.now_ms(),
            id_token=id_token,
            access_log_period=access_log_period,
            application=data_request.application,
        )
        if dataset is not None and isinstance(data_request, DataRequest):
            parse_request_query(request, grant, dataset)  # keeps malformed queries off the ledger
        period = period_of(self._node.view(), self._node.ledger_clock.now_ms())
        return Attempt(request, case_blinding, actor_blinding, self._node.events.height, period)


def _to_refusal(error: BaseException) -> ExchangeRefused:
    """Convert an error to the refusal that the application receives."""
    match error:
        case ExchangeRefused():
            return error
        case SpoolFull():
            return ExchangeRefused("busy", str(error))
        case SigningUnavailable():
            return ExchangeRefused(*describe_unavailable(error))
        case Unavailable():
            return _disk_refusal(error)
    return ExchangeRefused("cancelled", "this node stopped, or the caller cancelled the request")


def _disk_refusal(error: Unavailable) -> ExchangeRefused:
    log.error("cannot store exchange", error=str(error), remedy=error.remedy)
    return ExchangeRefused(*describe_unavailable(error))


_QUERY_JSON = json.JSONEncoder(ensure_ascii=False, sort_keys=True)


def encode_query(query: dict[str, Any]) -> bytes:
    """Encode a query as JSON. Lone surrogates are passed on, and the provider refuses them.

    Raises:
        QueryRefused: The result is longer than `QUERY_BYTES_MAX`.
    """
    return _check_size(_QUERY_JSON.encode(query).encode("utf-8", "surrogatepass"))


def _check_size(data: bytes) -> bytes:
    if len(data) > QUERY_BYTES_MAX:
        raise QueryRefused(f"{len(data)} bytes of JSON, at most {QUERY_BYTES_MAX} allowed")
    return data


def _build_vault_entry(attempt: Attempt, data_request: DataRequest | CallRequest) -> ConsumerEntry:
    """Build the vault entry with the openings of the request's commitments."""
    request = attempt.request
    return ConsumerEntry(
        grant_id=request.grant_id,
        request_blinding=request.request_blinding,
        case=data_request.case,
        case_blinding=attempt.case_blinding,
        app=data_request.actor,
        actor=data_request.official or data_request.actor,
        actor_blinding=attempt.actor_blinding,
        query=request.query,
        fields=request.fields,
        application=request.application,
    )
