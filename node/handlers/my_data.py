"""Assembles a person's access log at a portal, from all providers (`node.privacy.access_log`)."""

import asyncio
import base64
import heapq
from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Literal, NamedTuple

from anyio.to_thread import run_sync

from audit.proofs.access_log import list_noticed_grants
from audit.proofs.build import Unprovable
from audit.usage_index import (
    ACCESS_LOG_BYTES_MAX,
    IndexedAccess,
    VerifiableAccessLog,
    get_line_terms,
    read_access,
)
from contracts.calendars import DAY_MS
from contracts.catalogue import ACCESS_LOG_DATASET, get_dataset, parse_dataset
from contracts.consortium import get_member, get_setting
from contracts.exchanges import Receipt
from contracts.grants import Grant, find_grant_refusal, get_grant, get_subject_tag_key
from contracts.refusals import REFUSALS
from contracts.retention import get_holds
from contracts.usage_index import get_index, get_latest_index
from contracts.vocabularies import is_consent
from ledger import store_keys
from ledger.codec import encode
from ledger.errors import LedgerError
from ledger.timestamps import format_time
from ledger.types import HASH_BYTES
from node.credentials.tokens import Token
from node.exchange.consumer.client import DataRequest, DataResponse
from node.exchange.error_codes import FAILURES
from node.exchange.errors import ExchangeRefused, SignInRefused
from node.handlers.context import DepartmentContext
from node.handlers.ledger_reads import open_snapshot
from node.handlers.problems import Problem
from node.handlers.proofs import wait_until_certified
from node.handlers.schemas.my_data import (
    ENTRIES_MAX,
    AccessLogEntry,
    AccessLogRequest,
    AccessLogView,
    GrantNotice,
    HoldNotice,
    IndexView,
    MissingView,
    PersonView,
    ProviderView,
    ReceiptView,
)
from node.handlers.schemas.sharing import RowFilterCondition
from node.peers.rpc import RpcError
from node.privacy.access_log import (
    ACCESS_LOG_RESPONSE,
    DETAILS_EXCHANGES_MAX,
    DETAILS_METHOD,
    DETAILS_RESPONSE,
    AccessDetails,
    AccessDetailsRequest,
    AccessLogResponse,
)
from node.privacy.department_rpc import call_department
from node.privacy.id_token import VerifiedSubject, verify_id_token
from node.privacy.portal_grants import latest_portal_grant
from node.runtime.prover import CertifiedSnapshot, NotCertified, create_prover
from node.storage.leveldb import StateView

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


async def get_access_log(
    department: DepartmentContext, token: Token, payload: AccessLogRequest
) -> AccessLogView:
    """Get the signed-in person's access log, with proofs that it is complete."""
    person = await authenticate_person(department, payload.id_token)
    _check_rate_limit(department, person)
    providers = await run_sync(_list_providers, department)
    semaphore = asyncio.Semaphore(CONCURRENT_PROVIDERS_MAX)

    async def query(provider: str) -> _ProviderResult:
        async with semaphore:
            return await _query_provider(department, token, payload.id_token, person, provider)

    results = await asyncio.gather(*map(query, providers))
    await run_sync(_report_unindexed_providers, department, results)
    log = await run_sync(_build_entries, department, results, payload)
    await _add_consumer_details(department, payload.id_token, log.named)
    proof, notices = await _prove_access_log(department, results)
    return AccessLogView(
        person=PersonView(
            identifiers=list(person.identifiers), represented_until_ms=person.represents_until_ms
        ),
        providers=[result.to_view(department) for result in results],
        entries=log.entries,
        notices=notices,
        holds=await run_sync(_list_holds, department, results),
        has_more=log.has_more,
        proof=proof,
    )


async def fetch_provider_log(
    department: DepartmentContext, token: Token, id_token: str, provider: str
) -> VerifiableAccessLog | None:
    """Return one provider's verified part of an access log, or None if it is not available.

    Raises:
        Problem: The ID token is not accepted, or the person's rate limit is exceeded.
    """
    person = await authenticate_person(department, id_token)
    _check_rate_limit(department, person)
    return (await _query_provider(department, token, id_token, person, provider)).response


async def authenticate_person(department: DepartmentContext, id_token: str) -> VerifiedSubject:
    """Verify an ID token for this department's portal. Raises Problem if it is not accepted."""
    now_ms = department.node.clock.now_ms()
    portal = department.name
    try:
        return await verify_id_token(
            department.node.view(),
            id_token,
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
        named: The ids of the accesses whose query named the person.
    """

    provider: str
    response: VerifiableAccessLog | None = None
    missing: MissingView | None = None
    named: frozenset[bytes] = frozenset()

    def to_view(self, department: DepartmentContext) -> ProviderView:
        state = department.node.view()
        response = self.response
        index_state = (
            None if response is None else get_index(state, self.provider, response.until_ms)
        )
        index = None
        if response is not None and index_state is not None:
            grants = (get_grant(state, grant_id) for grant_id in response.grant_ids)
            index = IndexView(
                from_ms=max((grant.expired_until_ms for grant in grants if grant), default=0),
                until_ms=response.until_ms,
                unopened=index_state.index.unopened,
                confirmed_by=list(index_state.confirmed),
                disputed_by=list(index_state.differing),
            )
        return ProviderView(
            department=self.provider,
            title=_title(state, self.provider),
            index=index,
            missing=self.missing,
        )


def _title(view: StateView, name: str) -> str:
    state = get_member(view, name)
    return name if state is None else state.title or name


async def _query_provider(
    department: DepartmentContext,
    token: Token,
    id_token: str,
    person: VerifiedSubject,
    provider: str,
) -> _ProviderResult:
    """Query one department, through an exchange under the portal's grant."""
    view = department.node.view()
    portal = department.name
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
        id_token=id_token,
    )
    try:
        refusal = find_grant_refusal(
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
    late = None
    if newest.index.until_ms < due_ms:
        since = format_time(newest.index.until_ms)
        late = _index_late(f"{provider} has not published a usage index since {since}")
    return _ProviderResult(provider, response.log, late, frozenset(response.named))


def _report_unindexed_providers(
    department: DepartmentContext, results: Sequence[_ProviderResult]
) -> None:
    """Set `missing` for providers without an index whose data was used in the log's period. Blocks.

    The log is presented as complete up to the end of its earliest index. Departments publish at
    different moments, so a first index can be absent although it is not yet overdue.
    """
    ends_ms = [result.response.until_ms for result in results if result.response is not None]
    for result in results:
        is_unindexed = result.response is None and result.missing is None
        if (
            is_unindexed
            and ends_ms
            and department.usage_indexer.has_accesses(result.provider, min(ends_ms))
        ):
            detail = f"{result.provider} has not published its first usage index yet"
            result.missing = MissingView(
                code="index-late", detail=detail, remedy="Try again later."
            )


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
) -> AccessLogResponse:
    """Decode a department's response, and verify against the ledger that it is complete.

    Raises:
        LedgerError, ValueError: The response is malformed, stale or incomplete.
    """
    response = ACCESS_LOG_RESPONSE.decode(base64.b64decode(text))
    view = department.node.view()
    log = response.log
    newest = get_latest_index(view, provider)
    if newest is not None:
        late_ms = newest.index.until_ms - log.until_ms
        if late_ms > get_setting(view, "index-interval-ms") + INDEX_GRACE_MS:
            raise ValueError(f"the response uses an index that is {late_ms // 1_000} s out of date")
    log.check(view, provider, person.identifiers, get_index(view, provider, log.until_ms))
    for (grant_id, epoch), tag_key in log.tag_keys.items():
        if get_subject_tag_key(view, grant_id, epoch) != tag_key:
            raise ValueError(f"grant {grant_id.hex()} has a different tag key")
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
            _iter_accesses(view, grant_id, accesses, request.until_ms)
            for result in results
            if result.response is not None
            for grant_id, accesses in result.response.list_accesses()
        ]
        named = frozenset().union(*(result.named for result in results))
        newest = heapq.merge(*lists, key=lambda item: -item.indexed.time_ms)
        for number, access in enumerate(newest):
            if access.indexed.time_ms < request.since_ms:
                break
            if number >= ACCESSES_READ_MAX or len(log.entries) >= ENTRIES_MAX:
                log.has_more = True
                break
            entry = _build_entry(view, access)
            # Merging would hide on which side of a withdrawal each access lies.
            if access.grant.request.disclosure == "folded" and entry.consent is None:
                source = (entry.consumer, entry.provider, entry.dataset)
                day = (entry.time_ms // DAY_MS, *source, entry.purpose, entry.mode)
                if day in days:
                    days[day].count += 1
                    days[day].fields = sorted({*days[day].fields, *entry.fields})
                    days[day].receipts += entry.receipts
                    continue
                days[day] = entry
            log.entries.append(entry)
            if access.indexed.access in named:
                log.named.append(entry)
    return log


class _Access(NamedTuple):
    """One access to the person's data. `receipt` is None if this node lacks a valid one."""

    grant: Grant
    indexed: IndexedAccess
    receipt: Receipt | None


def _iter_accesses(
    view: StateView, grant_id: bytes, accesses: Sequence[IndexedAccess], until_ms: int | None
) -> Iterator[_Access]:
    """Yield the accesses under one grant before `until_ms`, newest first.

    Skips those that the ledger contradicts. The person's browser detects the difference.
    """
    grant = get_grant(view, grant_id)
    assert grant is not None, "the response was verified"
    if until_ms is not None:
        accesses = accesses[: bisect_left(accesses, until_ms, key=lambda each: each.time_ms)]
    for indexed in reversed(accesses):
        try:
            time_ms, line, receipt = read_access(view.reader.get, grant_id, indexed.access)
        except LedgerError:
            continue
        terms = get_line_terms(line, indexed.terms.fields)
        if (time_ms, terms) == (indexed.time_ms, indexed.terms):
            yield _Access(grant, indexed, receipt)


def _list_holds(
    department: DepartmentContext, results: Sequence[_ProviderResult]
) -> list[HoldNotice]:
    """Return the legal holds on the grants under which the person's data was accessed. Blocks."""
    logs = (result.response for result in results if result.response is not None)
    used = {grant_id for log in logs for grant_id, accesses in log.list_accesses() if accesses}
    with open_snapshot(department) as view:
        grants = [get_grant(view, grant_id) for grant_id in sorted(used)]
        return [
            HoldNotice(
                grant_id=grant.grant_id.hex(),
                **_name_parties(view, grant),
                held_by=hold.event.department,
                since_ms=hold.event.time_ms,
            )
            for grant in grants
            if grant is not None
            for hold in get_holds(view, grant)
        ]


def _name_parties(view: StateView, grant: Grant) -> dict[str, Any]:
    """Return the names and titles of a grant's consumer, provider and dataset."""
    request = grant.request
    offered = get_dataset(view, request.provider, request.dataset)
    return {
        "consumer": grant.consumer,
        "consumer_title": _title(view, grant.consumer),
        "provider": request.provider,
        "provider_title": _title(view, request.provider),
        "dataset": request.dataset,
        "dataset_title": request.dataset if offered is None else offered.title,
    }


def _build_entry(view: StateView, access: _Access) -> AccessLogEntry:
    grant, indexed, receipt = access
    request = grant.request
    terms = indexed.terms
    is_current = terms.version == grant.version
    dataset = get_dataset(view, request.provider, request.dataset)
    consent: Literal["relied-on", "missing"] | None = None
    if is_consent(view, terms.legal_basis):
        consent = "relied-on" if terms.fields else "missing"
    return AccessLogEntry(
        time_ms=indexed.time_ms,
        count=1,
        kind="lookup" if request.dataset == ACCESS_LOG_DATASET else "exchange",
        **_name_parties(view, grant),
        mode=terms.mode,
        reported=dataset is not None and dataset.offer.delivery == "external",
        fields=list(terms.fields),
        purpose=terms.purpose,
        description=request.description if is_current else "",
        legal_basis=terms.legal_basis,
        legal_reference=request.legal_reference if is_current else "",
        consent=consent,
        by=None,
        case=None,
        outcome=None,
        grant_id=grant.grant_id.hex(),
        receipts=[
            ReceiptView(
                record_id=indexed.access[:HASH_BYTES].hex(),
                exchange_id=None if receipt is None else receipt.exchange_id.hex(),
            )
        ],
    )


def _build_notices(view: StateView, logs: Iterable[VerifiableAccessLog]) -> list[GrantNotice]:
    """Report the searches and exports under the grants that the logs cover. Blocks."""
    return [
        GrantNotice(
            **_name_parties(view, grant),
            purpose=grant.request.purpose,
            description=grant.request.description,
            searches=grant.searches,
            exports=grant.exports,
            exported_ms=grant.exported_ms or None,
            fields=list(grant.request.fields),
            row_filter=[
                RowFilterCondition(
                    field=each.field, operator=each.operator, values=list(each.values)
                )
                for each in grant.request.row_filter
            ],
            amended=grant.version > 1,
            grant_id=grant.grant_id.hex(),
        )
        for grant in list_noticed_grants(view, logs)
    ]


async def _add_consumer_details(
    department: DepartmentContext, id_token: str, entries: Sequence[AccessLogEntry]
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
            _fetch_consumer_details(department, id_token, name, list(by_exchange))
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
    department: DepartmentContext, id_token: str, consumer: str, exchange_ids: Sequence[bytes]
) -> dict[bytes, AccessDetails]:
    """Request details of exchanges from a consumer. Returns those that any of its nodes knows."""
    body = encode(AccessDetailsRequest(department.name, id_token, tuple(exchange_ids)))
    details: dict[bytes, AccessDetails] = {}
    with suppress(RpcError):  # the entries then lack the consumer's details
        for response in await call_department(department.node, consumer, DETAILS_METHOD, body):
            with suppress(LedgerError):
                pairs = zip(exchange_ids, DETAILS_RESPONSE.decode(response), strict=False)
                details |= {exchange_id: item for exchange_id, item in pairs if item is not None}
    return details


async def _prove_access_log(
    department: DepartmentContext, results: Sequence[_ProviderResult]
) -> tuple[str | None, list[GrantNotice]]:
    """Build the proof file, and the notices from the same state.

    The file is None if it cannot be built in time.
    """
    logs = {result.provider: result.response for result in results if result.response is not None}
    certified = CertifiedSnapshot(department.node)

    def prove() -> tuple[str, list[GrantNotice]]:
        with certified as reader:
            prover = create_prover(department.node, reader, certified.certificate)
            proof = prover.access_log(logs).decode()
            return proof, _build_notices(StateView(reader), logs.values())

    def build_unproven_notices() -> list[GrantNotice]:
        with open_snapshot(department) as view:
            return _build_notices(view, logs.values())

    try:
        await wait_until_certified(department.node)
        return await run_sync(prove, limiter=department.access_log.proofs)
    except (NotCertified, Problem, Unprovable):
        return None, await run_sync(build_unproven_notices)
