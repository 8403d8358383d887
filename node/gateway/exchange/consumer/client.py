"""The consumer's pipeline, the same for every kind of exchange (`kinds`).

`Consumer` chooses one of the provider's nodes (`Failover`), receives the release
(`ReleaseFetcher`), verifies it against the certified receipt in this node's own ledger
(`ReceiptVerifier`) and acknowledges it (`Acknowledger`). Only verified data reaches the
application. Each attempt is an exchange of its own, and may get its own receipt.
"""

import asyncio
import json
import secrets
from collections.abc import AsyncIterator, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any, NamedTuple

import structlog
from msgspec.structs import replace

from common.error_codes import get_error_code, is_failure
from contracts.catalogue import Dataset, Query, QueryRefused, get_dataset
from contracts.consents import find_consent_refusal
from contracts.consortium import may_act_for
from contracts.exchanges import (
    QUERY_BYTES_MAX,
    ExchangeRequest,
    Receipt,
    build_acknowledgement,
    commitment,
    derive_exchange_id,
    encode_actor,
)
from contracts.grants import (
    Grant,
    GrantRequest,
    find_grant_refusal,
    find_retirement_refusal,
    get_grant,
)
from contracts.ledger_reader import read_item
from contracts.periods import period_of
from contracts.refusals import Refusal
from contracts.services import encode_call
from ledger.codec import restrict_to_rules
from ledger.quotas import FairQuota, select_eviction
from node.errors import SigningUnavailable, Unavailable, describe_unavailable
from node.gateway.exchange.admission import AdmissionController
from node.gateway.exchange.consumer.acknowledger import Acknowledger
from node.gateway.exchange.consumer.balancer import READY_POLL_S, Failover, LoadBalancer
from node.gateway.exchange.consumer.data_response import (
    Authorization,
    DataResponse,
    VerifiedReceipt,
)
from node.gateway.exchange.consumer.kinds import (
    AccessLogQuery,
    Call,
    ExchangeKind,
    Export,
    Release,
    TableQuery,
    Write,
)
from node.gateway.exchange.consumer.receipt_verifier import ReceiptVerifier
from node.gateway.exchange.consumer.release_fetcher import (
    LONG_IDLE_S,
    Attempt,
    IncomingTransfer,
    ProgressCallback,
    ReleaseFetcher,
)
from node.gateway.exchange.errors import ExchangeRefused, raise_if_refused
from node.gateway.exchange.messages import ReleaseHeader
from node.gateway.exchange.request_query import parse_request_query
from node.gateway.exchange.sealed_copies.sealing import fits_receipt
from node.gateway.exchange.span_attributes import describe_grant
from node.gateway.exchange.spool import Spool, SpooledResult, SpoolFull
from node.gateway.exchange.vault import Vault
from node.gateway.exchange.vault.entries import ConsumerEntry
from node.gateway.protocols.messages import ParsedRequest
from node.replication.credentials.record_signer import RecordSigner
from node.replication.runtime.node import Node
from node.replication.storage.scope_schedule import Scope
from node.system import tracing
from node.system.threads import in_thread

RETAINED_MAX = 64
"""Maximum number of large responses that are retained for applications to page through.

Fully read responses are evicted first, then the oldest of the application that has the most.
"""

RETAINED_S = 600.0
"""How long a large response is retained."""

_OVERLOADED = "this node has more requests than it can serve in time"

log = structlog.get_logger("concordat.exchange")


@dataclass(frozen=True, slots=True)
class DataRequest:
    """An application's request for data.

    Attributes:
        fields: The fields to return, or None for all granted fields.
        actor: Name of the caller's token.
        official: Pseudonym of the official whom an application names, or empty.
        id_token: ID token of a data subject who requests their access log; otherwise empty.
        application: The token's application, or None for a steward and for My data.
        access_log_period: The requested period of that access log.
        grant_version: If set, the request is sent under no other version.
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
    grant_version: int | None = field(default=None, compare=False)


@dataclass(frozen=True, slots=True)
class CallRequest:
    """An application's call of a service. The first six attributes are those of `DataRequest`.

    Attributes:
        traceparent: Passed to the service if it is valid (W3C Trace Context §3.2).
        grant_version: If set, the call is sent under no other version.
    """

    grant_id: bytes
    purpose: str
    case: str
    actor: str
    official: str
    application: str | None
    parsed: ParsedRequest
    traceparent: str = ""
    grant_version: int | None = None


def derive_owner(application: str | None, token_name: str) -> str:
    """Return the owner of a token's idempotency keys and export jobs.

    An application's tokens share them, so that a retry survives a token rotation.
    """
    return f"token {token_name}" if application is None else f"app {application}"


class _RetainedResponse(NamedTuple):
    response: DataResponse
    owner: str
    expiry_s: float


class Consumer:
    """The client side of the exchange gateway."""

    def __init__(
        self,
        *,
        node: Node,
        author: RecordSigner,
        vault: Vault,
        admission: AdmissionController,
        spool: Spool,
        export_spool: Spool,
    ) -> None:
        self._node = node
        self._author = author
        self._vault = vault
        self._admission = admission
        self._spool = spool
        self._export_spool = export_spool
        self.balancer = LoadBalancer(node)
        self._fetcher = ReleaseFetcher(node=node, author=author)
        self._verifier = ReceiptVerifier(node)
        self.acknowledger = Acknowledger(node=node, author=author, progress=vault.progress)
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
        """Discard the retained responses, and record or save the acknowledgements."""
        for exchange_id in list(self._retained):
            self.drop(exchange_id)
        await self.acknowledger.stop()

    def check_load(self, actor: str, *, timeout_s: float) -> None:
        """Raise `ExchangeRefused` if a request of this token would be shed at once."""
        if self._admission.shed_early(self._qualify(actor), left_s=timeout_s):
            raise ExchangeRefused("node-overloaded", _OVERLOADED)

    def _qualify(self, actor: str) -> str:
        return f"{self.department}/{actor}"

    async def exchange(self, data_request: DataRequest, *, timeout_s: float) -> DataResponse:
        """Fetch the rows of a query under a certified receipt.

        Args:
            timeout_s: The deadline for the provider's response, over all attempts.

        Raises:
            ExchangeRefused: The exchange was refused or failed.
        """
        if "format" in data_request.query:
            raise ExchangeRefused("query-refused", "to get a file, use POST /v1/exports")
        kind_type = TableQuery if data_request.access_log_period is None else AccessLogQuery
        kind = kind_type(*self._parse_query(data_request), timeout_s=timeout_s)
        return await self._run(data_request, kind)

    async def export(
        self, data_request: DataRequest, *, progress: ProgressCallback | None = None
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
        kind = Export(*self._parse_query(data_request), timeout_s=LONG_IDLE_S)
        return await self._run(data_request, kind, progress)

    async def call(self, call_request: CallRequest, *, blinding: bytes = b"") -> DataResponse:
        """Call an operation of a service, and fetch its response under a certified receipt.

        An error response of the service is a result like any other.

        Args:
            blinding: The request blinding, which identifies a write across retries
                (`node.gateway.exchange.consumer.write_sender`). By default it is random, so the
                write is a new one.

        Raises:
            ExchangeRefused: The call was refused, or there is no complete and valid response.
        """
        parsed = call_request.parsed
        grant = self.get_grant(call_request.grant_id)
        try:
            query = _check_size(encode_call(parsed.call))
        except QueryRefused as error:
            raise ExchangeRefused("query-refused", str(error)) from None
        template = self._build_template(call_request, grant, (parsed.operation.name,), query)
        timeout_s = self._node.config.http.wait_timeout_ms / 1000
        traceparent = call_request.traceparent
        kind: Call
        if parsed.operation.effect == "write":
            kind = Write(
                template,
                grant,
                parsed,
                traceparent=traceparent,
                timeout_s=timeout_s,
                blinding=blinding or secrets.token_bytes(32),
                verifier=self._verifier,
            )
        else:
            kind = Call(template, grant, parsed, traceparent=traceparent, timeout_s=timeout_s)
        return await self._run(call_request, kind)

    def serve_body(self, sender: bytes, body: bytes) -> AsyncIterator[bytes]:
        """Handle the `call-body` RPC, with which a provider fetches a large request body."""
        return self._fetcher.serve_body(sender, body)

    async def _run(
        self,
        caller: DataRequest | CallRequest,
        kind: ExchangeKind,
        progress: ProgressCallback | None = None,
    ) -> DataResponse:
        """Send a request, and record its outcome and latency, which the ledger cannot know."""
        metrics, provider = self._node.metrics, kind.grant.request.provider
        start_s = self._now()
        try:
            response = await self._try_nodes(caller, kind, progress)
        except asyncio.CancelledError:
            kind.record_cancellation(metrics)
            raise
        except Exception as error:
            is_denied = isinstance(error, ExchangeRefused) and not is_failure(error.code)
            metrics.count_consumer_request(provider, "denied" if is_denied else "failed")
            raise
        if response.content.is_service_error:
            metrics.count_consumer_request(provider, "failed")
            return response
        metrics.count_consumer_request(provider, "served")
        kind.record_latency(metrics, self._now() - start_s)
        return response

    async def _try_nodes(
        self,
        caller: DataRequest | CallRequest,
        kind: ExchangeKind,
        progress: ProgressCallback | None,
    ) -> DataResponse:
        """Try the provider's nodes in a concurrency slot, until one serves or none is left."""
        raise_if_refused(find_retirement_refusal(self._node.executed_view(), kind.grant))
        if not self._slots.acquire(caller.actor):
            raise ExchangeRefused("busy", f"{self.in_flight} exchanges are in progress")
        deadline = kind.start_deadline(self._node.config.limits)
        spool = kind.choose_spool(rows=self._spool, files=self._export_spool)
        failover = Failover(
            self.balancer,
            kind.grant,
            key=kind.choose_routing_key(),
            is_repeatable=kind.is_repeatable(),
            has_short_deadline=kind.timeout_s < self._node.config.http.wait_timeout_ms / 1000,
            deadline_s=deadline.node_due_s,
        )
        ticket = None
        try:
            with tracing.entry_span("run exchange"):
                tracing.set_attributes(describe_grant(kind.grant))
                ticket = await self._admission.acquire(
                    self._qualify(caller.actor), due_s=deadline.node_due_s
                )
                if ticket is None:
                    raise ExchangeRefused("node-overloaded", _OVERLOADED)
                await self._wait_until_ready(deadline.node_due_s)
                while True:
                    node_id = await failover.choose_node()
                    request, entry = self._create_request(caller, kind, node_id)
                    result = spool.begin(owner=(caller.actor, kind.grant.request.provider))
                    attempt = Attempt(
                        kind=kind,
                        request=request,
                        node_id=node_id,
                        transfer=IncomingTransfer(result, kind.expected.media_type, progress),
                        failover=failover,
                        deadline=deadline,
                    )
                    try:
                        return await self._run_attempt(attempt, entry)
                    except ExchangeRefused as refusal:
                        failover.handle_failure(node_id, refusal, is_sent=attempt.is_sent)
                        if not deadline.allows_retry():
                            raise failover.error from None
        except (SpoolFull, Unavailable) as error:  # this node's own, so no other node can help
            raise _to_refusal(error) from None
        finally:
            self._slots.release(caller.actor)
            if ticket is not None:
                self._admission.release(ticket)

    async def _wait_until_ready(self, deadline_s: float) -> None:
        """Ask for no data unless this node could verify its receipt and store its openings."""
        while not self._node.follows_ledger:
            if self._now() + READY_POLL_S > deadline_s:
                reason = self._node.cut_off_reason
                raise ExchangeRefused("no-leader", f"nothing was requested, because {reason}")
            await asyncio.sleep(READY_POLL_S)
        await self._vault.ready()
        await self._author.identity.wait_for_record_key()

    async def _run_attempt(self, attempt: Attempt, entry: ConsumerEntry) -> DataResponse:
        """Run one exchange. If it fails, keep its openings: the provider may have a receipt."""
        period = period_of(self._node.executed_view(), self._node.ledger_clock.now_ms())
        try:
            return await self._fetch_and_verify(attempt, entry, period)
        except BaseException as error:
            attempt.transfer.result.discard()
            refusal = _to_refusal(error)
            # Without an entry for these, an application that keeps retrying cannot fill the vault.
            is_unserved = is_failure(refusal.code) and not get_error_code(refusal.code).may_have_run
            if attempt.is_sent and not is_unserved:
                await self._store_failure(attempt.request, entry, period, refusal)
            raise

    async def _fetch_and_verify(
        self, attempt: Attempt, entry: ConsumerEntry, period: int
    ) -> DataResponse:
        """Fetch the data, verify it against the certified receipt, and acknowledge it.

        The openings of the receipt are added to `entry`, which is stored in the vault.
        """
        kind, request, result = attempt.kind, attempt.request, attempt.transfer.result
        header = await self._fetcher.fetch(attempt)
        entry.record_release(header, head=kind.get_encoded_head(result))
        stored = self._store_entry(request, entry, period)
        copied = self._store_copy(kind.grant, header, period)
        await asyncio.sleep(0)  # start the write, so that it overlaps with verification
        receipt, location = await self._verifier.verify(
            request,
            kind.grant,
            header,
            expected=kind.expected,
            hashes=kind.get_receipt_hashes(header),
            timeout_s=kind.timeout_s,
        )
        await stored
        await (copied or stored)
        content = await kind.verify_content(Release(request, header, receipt, result))
        self.balancer.record_response(attempt.node_id, kind.grant, content.effective_status)
        acknowledgement = build_acknowledgement(
            receipt, header.receipt_record, content.outcome_record
        )
        self.acknowledger.acknowledge(request.grant_id, acknowledgement)
        terms = self._get_served_terms(kind.grant)
        verified = VerifiedReceipt(
            record_id=header.receipt_record,
            height=location.height,
            leaf_index=location.leaf_index,
            request_blinding=request.request_blinding,
            response_blinding=header.response_blinding,
            period=period,
            acknowledgement=acknowledgement,
        )
        return DataResponse(
            exchange_id=request.exchange_id,
            authorization=Authorization(
                request.grant_id, request.grant_version, terms.row_filter, header.consents
            ),
            receipt=verified,
            content=content,
            result=result,
        )

    def _get_served_terms(self, sent_under: Grant) -> GrantRequest:
        """Return the terms that the provider applied, once this node has the receipt."""
        if sent_under.status != "requested":
            return sent_under.request
        # This node did not know of the approval yet, which may have narrowed the same version.
        grant = self.get_grant(sent_under.grant_id)
        _check_version(grant, sent_under.version)
        return grant.request

    def _store_copy(
        self, grant: Grant, header: ReleaseHeader, period: int
    ) -> asyncio.Future[None] | None:
        """Store a header's sealed copy if its receipt, which is verified next, accounts for it."""
        copy, receipt = header.copy, read_item(header.item)
        if copy is None or not isinstance(receipt, Receipt):
            return None
        # The key's record may be newer than `grant`. Any other scope could expire late.
        is_current = abs(copy.period - period) <= 1
        if not is_current and all(each.period != copy.period for each in grant.tag_epochs):
            return None
        if not fits_receipt(receipt, len(grant.request.revealed_fields), 0, copy.sealed):
            return None
        scope = Scope(grant.grant_id, copy.period)
        return self._vault.sealed_copies.put_copy(scope, receipt.subjects_root, copy.sealed)

    def _store_entry(
        self, request: ExchangeRequest, entry: ConsumerEntry, period: int
    ) -> asyncio.Future[None]:
        """Store the vault entry of a request. The future is done once it is on disk.

        Access log requests are not stored, so a portal has no list of the people who used it. The
        provider has the openings of their receipts. The portal gets a scope in any case, so that
        it expires those receipts even if the provider is retired.
        """
        if not request.id_token:
            return self._vault.entries.put(request.exchange_id, entry, period=period)
        return asyncio.ensure_future(self._vault.scopes.create(Scope(request.grant_id, period)))

    async def _store_failure(
        self, request: ExchangeRequest, entry: ConsumerEntry, period: int, refusal: ExchangeRefused
    ) -> None:
        entry.record_failure(refusal.code, refusal.detail, requested_ms=request.created_ms)
        with suppress(Unavailable):
            await self._store_entry(request, entry, period)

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

    async def check_grant_valid(self, authorization: Authorization, *, timeout_s: float) -> None:
        """Check, after a read barrier, that data under this grant version may still be delivered.

        Raises:
            ExchangeRefused: The grant is no longer valid or has a new version, one of the
                exchange's consents has ended, or there is no leader.
        """
        if await self._node.read_barrier(timeout_s=timeout_s) is None:
            raise ExchangeRefused(
                "no-leader", "no leader could confirm that the grant is still valid"
            )
        self.check_grant_locally(authorization)

    def check_grant_locally(self, authorization: Authorization) -> None:
        """Like `check_grant_valid`, but against this node's state, which may be stale."""
        grant_id, version, _, consents = authorization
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

    async def restore(self, grant: Grant, app: str, chunks: Iterator[bytes]) -> SpooledResult:
        """Spool a previously verified response that is read from disk.

        Errors from `chunks` propagate.

        Raises:
            ExchangeRefused: The spool is full or its disk is unavailable.
        """
        result = self._spool.begin(owner=(app, grant.request.provider))

        def fill() -> None:
            for chunk in chunks:
                result.add(chunk)
            result.finish()

        is_complete = False
        try:
            await in_thread(fill)
            is_complete = True
            return result
        except (SpoolFull, Unavailable) as error:
            raise _to_refusal(error) from None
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

    def _parse_query(
        self, data_request: DataRequest
    ) -> tuple[ExchangeRequest, Grant, Dataset, Query]:
        """Resolve and validate a query once. This also keeps malformed queries off the ledger."""
        grant = self.get_grant(data_request.grant_id)
        terms = grant.request
        view = self._node.executed_view()
        dataset = get_dataset(view, terms.provider, terms.dataset)
        assert dataset is not None, "the dataset of a grant exists"
        try:
            fields, query = data_request.fields or terms.fields, encode_query(data_request.query)
            template = replace(
                self._build_template(data_request, grant, fields, query),
                id_token=data_request.id_token,
                access_log_period=data_request.access_log_period,
            )
            return template, grant, dataset, parse_request_query(view, template, grant, dataset)
        except QueryRefused as error:
            raise ExchangeRefused("query-refused", str(error)) from None

    def _build_template(
        self, caller: DataRequest | CallRequest, grant: Grant, fields: tuple[str, ...], query: bytes
    ) -> ExchangeRequest:
        """Build what all attempts of a request have in common."""
        _check_version(grant, caller.grant_version)
        unset = bytes(32)
        return ExchangeRequest(
            version=1,
            ledger_id=self._node.ledger_id,
            grant_id=grant.grant_id,
            exchange_id=unset,
            consumer=self._author.department,
            actor=unset,
            grant_version=grant.version,
            purpose=caller.purpose,
            fields=fields,
            query=query,
            request_blinding=unset,
            case=unset,
            created_ms=0,
            application=caller.application,
        )

    def _create_request(
        self, caller: DataRequest | CallRequest, kind: ExchangeKind, node_id: bytes
    ) -> tuple[ExchangeRequest, ConsumerEntry]:
        """Create the request of a new exchange, and the vault entry that opens its commitments."""
        template = kind.template
        entry = ConsumerEntry(
            grant_id=template.grant_id,
            request_blinding=kind.choose_blinding(),
            case=caller.case,
            case_blinding=secrets.token_bytes(32),
            app=caller.actor,
            official=caller.official,
            actor_blinding=secrets.token_bytes(32),
            query=template.query,
            fields=template.fields,
            application=template.application,
        )
        actor = encode_actor(entry.actor_kind, entry.actor)
        commit = partial(commitment, self._node.first_ledger_id)
        created_ms, nonce = self._node.clock.now_ms(), secrets.token_bytes(32)
        request = replace(
            template,
            exchange_id=derive_exchange_id(
                grant_id=template.grant_id, node_id=node_id, created_ms=created_ms, nonce=nonce
            ),
            actor=commit(role="actor", blinding=entry.actor_blinding, content=actor),
            request_blinding=entry.request_blinding,
            case=commit(role="case", blinding=entry.case_blinding, content=entry.case.encode()),
            created_ms=created_ms,
            nonce=nonce,
        )
        return restrict_to_rules(request, self._node.rules), entry  # before any commitment to it


def _check_version(grant: Grant, version: int | None) -> None:
    if version not in (None, grant.version):
        raise ExchangeRefused("version-mismatch", f"the current version is {grant.version}")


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
            log.error("cannot store exchange", error=str(error), remedy=error.remedy)
            return ExchangeRefused(*describe_unavailable(error))
    return ExchangeRefused("cancelled", "this node stopped, or the caller cancelled the request")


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
