"""The route through which a portal shows people their access log (`node.privacy.access_log`)."""

import asyncio
import base64
import heapq
from bisect import bisect_left
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from anyio.to_thread import run_sync
from fastapi import APIRouter

from audit.proofs.build import Unprovable
from audit.usage_index import GrantAccesses, RecordedAccess, VerifiableAccessLog, read_access
from contracts.calendars import DAY_MS
from contracts.catalogue import ACCESS_LOG_DATASET, get_dataset, parse_dataset
from contracts.consortium import get_member, get_setting
from contracts.grants import Grant, check_grant_valid, get_grant, get_subject_tag_key
from contracts.refusals import REFUSALS, format_time
from contracts.usage_index import get_index, get_latest_index
from ledger import store_keys
from ledger.codec import encode
from ledger.errors import LedgerError
from ledger.state_tree import StateProof
from ledger.store_keys import read_number
from node.credentials.tokens import Token
from node.exchange.consumer import DataRequest, DataResponse
from node.exchange.error_codes import FAILURES
from node.exchange.errors import ExchangeRefused, SignInRefused
from node.http.authorization import DepartmentDep, Portal
from node.http.pagination import open_snapshot
from node.http.problems import Problem
from node.http.routes.proofs import wait_until_certified
from node.http.routing import StrictRoute
from node.http.schemas.my_data import (
    ENTRIES_MAX,
    AccessLogEntry,
    AccessLogRequest,
    AccessLogView,
    IndexView,
    MissingView,
    PersonView,
    ProvenListView,
    ProviderView,
    ReceiptView,
    SubjectListView,
)
from node.peers.rpc import RpcError
from node.privacy.access_log import (
    ACCESS_LOG,
    ACCESS_LOG_BYTES_MAX,
    DETAILS_EXCHANGES_MAX,
    DETAILS_METHOD,
    DETAILS_RESPONSE,
    AccessDetails,
    AccessDetailsRequest,
)
from node.privacy.id_token import VerifiedSubject, verify_id_token
from node.privacy.inquiries import call_department
from node.privacy.portal_grants import latest_portal_grant
from node.runtime.prover import CertifiedSnapshot, NotCertified, create_prover
from node.storage.leveldb import StateView
from node.tasks.department import DepartmentContext

router = APIRouter(prefix="/my-data", tags=["people"], route_class=StrictRoute)

PROVIDER_TIMEOUT_S = 10.0
"""Timeout for the request to one department."""

CONCURRENT_PROVIDERS_MAX = 8
"""Maximum departments queried concurrently for one lookup."""

INDEX_GRACE_MS = 600_000
"""Time that a department's nodes have to load its newest index.

Until then they serve the previous one.
"""

RESPONSE_BYTES_MAX = ACCESS_LOG_BYTES_MAX * 3 // 2
"""Maximum size of one department's response. It is Base64-encoded, which adds a third."""

ACCESSES_READ_MAX = 5_000
"""Maximum accesses read for one response, before those of `folded` grants are merged by day."""


@router.post("/access-log")
async def get_access_log(
    department: DepartmentDep, token: Portal, payload: AccessLogRequest
) -> AccessLogView:
    """Get the signed-in person's access log, with proofs that it is complete.

    Each department verifies the ID token itself, and writes a receipt for this lookup. The log
    extends to each department's newest usage index, which is built nightly. Accesses under a
    deferred grant are not included.
    """
    person = await authenticate_person(department, payload.sign_in)
    _check_rate_limit(department, person)
    providers = await run_sync(_list_providers, department)
    semaphore = asyncio.Semaphore(CONCURRENT_PROVIDERS_MAX)

    async def query(provider: str) -> _ProviderResult:
        async with semaphore:
            return await _query_provider(department, token, payload.sign_in, person, provider)

    results = await asyncio.gather(*map(query, providers))
    log = await run_sync(_build_entries, department, results, payload)
    await _add_consumer_details(department, payload.sign_in, log.named)
    proof = await _prove_indexes(department, results)
    return AccessLogView(
        person=PersonView(
            identifiers=list(person.identifiers), represented_until_ms=person.represents_until_ms
        ),
        providers=[result.to_view(department) for result in results],
        entries=log.entries,
        has_more=log.has_more,
        proof=proof,
    )


async def authenticate_person(department: DepartmentContext, sign_in: str) -> VerifiedSubject:
    """Verify an ID token for this department's portal. Raises Problem if it is not accepted."""
    now_ms, portal = department.node.clock.now_ms(), department.name
    try:
        return await verify_id_token(
            department.node.view(),
            sign_in,
            department.shared.issuer_keys,
            portal=portal,
            now_ms=now_ms,
        )
    except SignInRefused as error:
        raise Problem("sign-in-refused", error.detail, code=error.code) from None


def _check_rate_limit(department: DepartmentContext, person: VerifiedSubject) -> None:
    """Count a lookup against the person's rate limit. Raises Problem if the limit is exceeded."""
    wait_ms = department.access_log.portal_rate_limiter.acquire(
        person.principal, department.node.clock.now_ms()
    )
    if wait_ms:
        detail = f"this person may try again in {1 + wait_ms // 60_000} min"
        raise Problem("lookup-rate-limited", detail, retry_after_ms=wait_ms)


def _list_providers(department: DepartmentContext) -> list[str]:
    """Return all departments that publish, or once published, personal data. Blocks."""
    prefix = store_keys.state_key(b"dataset/")
    with open_snapshot(department) as view:
        rows = view.reader.scan(prefix, store_keys.prefix_end(prefix))
        datasets = (parse_dataset(value) for _, value in rows)
        names = {dataset.publisher for dataset in datasets if dataset.subject_field is not None}
    return sorted(names)


@dataclass(slots=True)
class _ProviderResult:
    """The result of querying one department.

    Attributes:
        response: None if the department has no usage index, or did not respond.
        missing: Why entries are missing. Also set if the index is out of date.
    """

    provider: str
    response: VerifiableAccessLog | None = None
    missing: MissingView | None = None

    def to_view(self, department: DepartmentContext) -> ProviderView:
        state, response = department.node.view(), self.response
        index_state = (
            None if response is None else get_index(state, self.provider, response.until_ms)
        )
        index = None
        if response is not None and index_state is not None:
            index = IndexView(
                until_ms=response.until_ms,
                unopened=index_state.index.unopened,
                confirmed_by=list(index_state.confirmed),
                disputed_by=list(index_state.differing),
                covered=ProvenListView(
                    **_encode_list_proof(response.covered.accesses, response.covered.proof)
                ),
                people=[
                    SubjectListView(
                        identifier=identifier,
                        grant_id=grant_log.proven.grant_id.hex(),
                        epoch=grant_log.proven.epoch,
                        tag_proof=_base64(grant_log.proven.tag_proof),
                        **_encode_list_proof(
                            grant_log.proven.access_list.accesses,
                            grant_log.proven.access_list.proof,
                        ),
                    )
                    for identifier, per_grant in zip(
                        response.identifiers, response.accesses, strict=True
                    )
                    for grant_log in per_grant
                ],
            )
        return ProviderView(
            department=self.provider,
            title=_title(state, self.provider),
            index=index,
            missing=self.missing,
        )


def _encode_list_proof(items: Sequence[bytes], proof: StateProof) -> dict[str, Any]:
    other = proof.other
    return {
        "items": _base64(b"".join(items)),
        "siblings": _base64(b"".join(proof.siblings)),
        "other": other
        and {"key_hash": _base64(other.key_hash), "value_hash": _base64(other.value_hash)},
    }


def _base64(data: bytes) -> str:
    return base64.b64encode(data).decode()


def _title(view: StateView, name: str) -> str:
    state = get_member(view, name)
    return name if state is None else state.title or name


async def _query_provider(
    department: DepartmentContext,
    token: Token,
    sign_in: str,
    person: VerifiedSubject,
    provider: str,
) -> _ProviderResult:
    """Query one department, through an exchange under the portal's grant."""
    view, portal = department.node.view(), department.name
    newest = get_latest_index(view, provider)
    # By now, an index must cover all accesses before this time.
    due_ms = (
        department.usage_indexer.settled_ms()
        - 2 * get_setting(view, "index-interval-ms")
        - INDEX_GRACE_MS
    )
    if newest is None:
        if due_ms > 0 and await run_sync(department.usage_indexer.has_accesses, provider, due_ms):
            return _ProviderResult(
                provider, missing=_index_late(f"{provider} has not published a usage index")
            )
        return _ProviderResult(provider)
    portal_grant = latest_portal_grant(department.node, portal, provider)
    membership = get_member(view, provider)
    if membership is not None and membership.status == "retired":
        return _failed_result(provider, "department-retired", f"{provider} has left the consortium")
    if portal_grant is None:
        return _failed_result(
            provider, "grant-not-active", f"{provider} has not granted access to {portal} yet"
        )
    request = DataRequest(
        grant_id=portal_grant.grant_id,
        purpose=portal_grant.request.purpose,
        case="",
        query={"where": {"person": {"in": sorted(person.identifiers)}}},
        fields=None,
        actor=token.name,
        sign_in=sign_in,
    )
    try:
        refusal = check_grant_valid(
            view, portal_grant, time_ms=department.node.ledger_clock.now_ms()
        )
        if refusal is not None:
            raise ExchangeRefused(refusal.code, refusal.detail)
        async with asyncio.timeout(PROVIDER_TIMEOUT_S):
            received = await department.consumer.exchange(request, timeout_s=PROVIDER_TIMEOUT_S)
        try:
            text = await run_sync(_join_response, received)
        finally:
            received.close()
        response = await run_sync(_verify_response, department, provider, person, text)
    except ExchangeRefused as error:
        return _failed_result(provider, error.code, error.detail)
    except TimeoutError:
        return _failed_result(
            provider, "provider-unavailable", f"{provider} did not respond in time"
        )
    except (ArithmeticError, LedgerError, LookupError, ValueError) as error:
        return _failed_result(provider, "malformed-response", str(error))
    if newest.index.until_ms < due_ms:
        since = format_time(newest.index.until_ms)
        late = _index_late(f"{provider} has not published a usage index since {since}")
        return _ProviderResult(provider, response, late)
    return _ProviderResult(provider, response)


def _failed_result(provider: str, code: str, detail: str) -> _ProviderResult:
    explanation = FAILURES.get(code) or REFUSALS.get(code)
    remedy = "Try again later." if explanation is None else explanation.remedy
    return _ProviderResult(provider, missing=MissingView(code=code, detail=detail, remedy=remedy))


def _index_late(detail: str) -> MissingView:
    remedy = "Ask the provider's operator. The node's log shows what is delaying its index."
    return MissingView(code="index-late", detail=detail, remedy=remedy)


def _join_response(received: DataResponse) -> str:
    """Join the chunks of a department's response. Blocks. Raises ValueError if it is too large."""
    size_bytes = received.result.size_bytes
    if size_bytes > RESPONSE_BYTES_MAX:
        raise ValueError(f"the response has {size_bytes} bytes; the limit is {RESPONSE_BYTES_MAX}")
    parts = []
    for chunk in map(received.read_chunk, range(received.chunks)):
        column = chunk.fields.index("part")
        parts.append("".join(str(row[column]) for row in chunk.rows))
    return "".join(parts)


def _verify_response(
    department: DepartmentContext, provider: str, person: VerifiedSubject, text: str
) -> VerifiableAccessLog:
    """Decode a department's response, and verify against the ledger that it is complete.

    Raises:
        LedgerError, ValueError: The response is malformed, stale or incomplete.
    """
    response = ACCESS_LOG.decode(base64.b64decode(text))
    view = department.node.view()
    newest = get_latest_index(view, provider)
    if newest is not None:
        late_ms = newest.index.until_ms - response.until_ms
        if late_ms > get_setting(view, "index-interval-ms") + INDEX_GRACE_MS:
            raise ValueError(f"the response uses an index that is {late_ms // 1_000} s out of date")
    omitted_epochs = response.check(
        person.identifiers, get_index(view, provider, response.until_ms)
    )
    for item in response.covered.accesses:
        grant_id, epoch, tag_key = item[:32], read_number(item[32:40]), item[40:]
        grant_state = get_grant(view, grant_id)
        if grant_state is None or grant_state.request.provider != provider:
            raise ValueError(f"grant {grant_id.hex()} is not for data of {provider}")
        if get_subject_tag_key(view, grant_id, epoch) != tag_key:
            raise ValueError(f"grant {grant_id.hex()} has a different tag key")
    for grant_id, epoch in omitted_epochs:
        if get_subject_tag_key(view, grant_id, epoch + 1) is None:
            raise ValueError(f"the response omits grant {grant_id.hex()}")
    return response


# Building the log entries from this node's own ledger.


@dataclass(slots=True)
class _Entries:
    """The entries of an access log. `named` are those whose query identified the person."""

    entries: list[AccessLogEntry] = field(default_factory=list)
    named: list[AccessLogEntry] = field(default_factory=list)
    has_more: bool = False


def _build_entries(
    department: DepartmentContext, results: Sequence[_ProviderResult], request: AccessLogRequest
) -> _Entries:
    """Build the entries for the requested period, newest first. Blocks."""
    log = _Entries()
    days: dict[tuple[object, ...], AccessLogEntry] = {}
    with open_snapshot(department) as view:
        lists = [
            _iter_accesses(view, grant_log, request.until_ms)
            for result in results
            if result.response is not None
            for per_grant in result.response.accesses
            for grant_log in per_grant
        ]
        newest = heapq.merge(*lists, key=lambda item: -item.recorded.time_ms)
        for number, (grant_state, access, record_id, fields, named) in enumerate(newest):
            if access.time_ms < request.since_ms:
                break
            if number >= ACCESSES_READ_MAX or len(log.entries) >= ENTRIES_MAX:
                log.has_more = True
                break
            entry = _build_entry(view, grant_state, access, record_id, fields)
            if grant_state.request.disclosure == "folded":
                day = (
                    access.time_ms // DAY_MS,
                    grant_state.consumer,
                    entry.provider,
                    entry.purpose,
                )
                if day in days:
                    days[day].count += 1
                    days[day].receipts += entry.receipts
                    continue
                days[day] = entry
            log.entries.append(entry)
            if named:
                log.named.append(entry)
    return log


class _Access(NamedTuple):
    """One access to the person's data. `named` is true if its query identified the person."""

    grant: Grant
    recorded: RecordedAccess
    record_id: bytes
    fields: Sequence[str]
    named: bool


def _iter_accesses(
    view: StateView, grant_log: GrantAccesses, until_ms: int | None
) -> Iterator[_Access]:
    """Yield the accesses under one grant before `until_ms`, newest first."""
    grant_state = get_grant(view, grant_log.proven.grant_id)
    assert grant_state is not None, "the response was verified"
    items = grant_log.proven.access_list.accesses

    def time_ms(item: bytes) -> int:
        try:
            return read_access(view.reader.get, grant_state.grant_id, item).time_ms
        except LedgerError:
            return 0

    end = len(items) if until_ms is None else bisect_left(items, until_ms, key=time_ms)
    columns = (column[:end] for column in (items, grant_log.fields, grant_log.named))
    for item, fields, named in zip(*map(reversed, columns), strict=True):
        try:
            access = read_access(view.reader.get, grant_state.grant_id, item)
        except LedgerError:
            continue  # the provider listed a nonexistent access; the person's browser detects this
        yield _Access(grant_state, access, item[:32], fields, named)


def _build_entry(
    view: StateView,
    grant_state: Grant,
    access: RecordedAccess,
    record_id: bytes,
    fields: Sequence[str],
) -> AccessLogEntry:
    request, line, receipt = grant_state.request, access.line, access.receipt
    offered = get_dataset(view, request.provider, request.dataset)
    is_lookup = request.dataset == ACCESS_LOG_DATASET
    return AccessLogEntry(
        time_ms=access.time_ms,
        count=1,
        kind="lookup" if is_lookup else "exchange",
        consumer=grant_state.consumer,
        consumer_title=_title(view, grant_state.consumer),
        provider=request.provider,
        provider_title=_title(view, request.provider),
        dataset=request.dataset,
        dataset_title=request.dataset if offered is None else offered.title,
        fields=list(fields) or None,
        purpose=line.purpose,
        description=request.description,
        legal_basis=line.legal_basis,
        legal_reference=request.legal_reference,
        by=None,
        case=None,
        outcome=None,
        grant_id=grant_state.grant_id.hex(),
        receipts=[
            ReceiptView(
                record_id=record_id.hex(),
                exchange_id=None if receipt is None else receipt.exchange_id.hex(),
            )
        ],
    )


async def _add_consumer_details(
    department: DepartmentContext, sign_in: str, entries: Sequence[AccessLogEntry]
) -> None:
    """Add the details that only the consumers know: case, actor type and outcome.

    Args:
        entries: Only exchanges whose query identified the person. This request also identifies the
            person, so for any other exchange it would reveal to the consumer whose row it received
            anonymously.
    """
    by_consumer: dict[str, dict[bytes, AccessLogEntry]] = {}
    for entry in entries:
        exchange_id = entry.receipts[0].exchange_id
        if entry.kind == "exchange" and entry.count == 1 and exchange_id is not None:
            by_exchange = by_consumer.setdefault(entry.consumer, {})
            if len(by_exchange) < DETAILS_EXCHANGES_MAX:
                by_exchange[bytes.fromhex(exchange_id)] = entry
    responses = await asyncio.gather(
        *(
            _fetch_consumer_details(department, sign_in, name, list(by_exchange))
            for name, by_exchange in by_consumer.items()
        )
    )
    for details_by_id, requested in zip(responses, by_consumer.values(), strict=True):
        for detail_id, details in details_by_id.items():
            entry = requested[detail_id]
            entry.case = details.case
            entry.by = "official" if details.by_official else "application"
            entry.outcome = "failed" if details.failed else "received"


async def _fetch_consumer_details(
    department: DepartmentContext, sign_in: str, consumer: str, exchange_ids: Sequence[bytes]
) -> dict[bytes, AccessDetails]:
    """Request details of exchanges from a consumer. Returns those that any of its nodes knows."""
    body = encode(AccessDetailsRequest(department.name, sign_in, tuple(exchange_ids)))
    details: dict[bytes, AccessDetails] = {}
    with suppress(RpcError):  # the entries then lack the consumer's details
        for response in await call_department(department.node, consumer, DETAILS_METHOD, body):
            with suppress(LedgerError):
                pairs = zip(exchange_ids, DETAILS_RESPONSE.decode(response), strict=False)
                details |= {exchange_id: item for exchange_id, item in pairs if item is not None}
    return details


async def _prove_indexes(
    department: DepartmentContext, results: Sequence[_ProviderResult]
) -> str | None:
    """Build a proof of the index roots. Returns None if that is not possible in time."""
    until_ms = {
        result.provider: result.response.until_ms
        for result in results
        if result.response is not None
    }
    certified = CertifiedSnapshot(department.node)

    def prove() -> str:
        with certified as reader:
            prover = create_prover(department.node, reader, certified.certificate)
            return prover.indexes(until_ms).decode()

    try:
        await wait_until_certified(department.node)
        return await run_sync(prove, limiter=department.access_log.proofs)
    except (NotCertified, Problem, Unprovable):
        return None
