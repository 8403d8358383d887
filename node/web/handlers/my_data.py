"""Assembles a person's access log at a portal, from all providers (`node.privacy.access_logs`)."""

import asyncio
import base64
import heapq
from bisect import bisect_left
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Literal, NamedTuple

from msgspec.structs import replace

from audit.proofs.access_log import list_noticed_grants
from audit.proofs.access_log_periods import AccessLogPeriods
from audit.proofs.build import Unprovable
from audit.proofs.format import PROOF_BYTES_MAX
from common.error_codes import is_failure
from contracts.calendars import DAY_MS
from contracts.catalogue import ACCESS_LOG_DATASET, get_dataset
from contracts.consortium import find_id_token_refusal, get_member, get_setting
from contracts.coverage import is_searched
from contracts.exchanges import Receipt
from contracts.grants import Grant, find_grant_refusal, get_grant, get_subject_tag_key
from contracts.periods import Period, get_provider_periods, period_end_ms, period_of
from contracts.retention import get_holds
from contracts.state import View
from contracts.usage_index import get_index, get_latest_index, is_disclosed
from contracts.usage_index_proofs import (
    ACCESS_LOG_BYTES_MAX,
    IndexedAccess,
    VerifiableAccessLog,
    get_line_terms,
    iter_providers,
    read_access,
)
from contracts.vocabularies import is_consent
from ledger.codec import encode, encode_for_peer
from ledger.errors import LedgerError
from ledger.timestamps import format_time
from ledger.types import HASH_BYTES
from node.errors import LocalizedText
from node.gateway.exchange.consumer.client import DataRequest
from node.gateway.exchange.consumer.data_response import DataResponse
from node.gateway.exchange.errors import ExchangeRefused, SignInRefused
from node.privacy.access_logs.access_log import (
    ACCESS_LOG_RESPONSE,
    DETAILS_EXCHANGES_MAX,
    DETAILS_METHOD,
    DETAILS_RESPONSE,
    AccessDetails,
    AccessDetailsRequest,
    AccessLogResponse,
)
from node.privacy.access_logs.portal_grants import latest_portal_grant
from node.privacy.access_logs.recent_accesses import RecentAccesses
from node.privacy.oidc.id_token import VerifiedSubject, verify_id_token
from node.replication.peers.rpc import RpcError
from node.replication.runtime.department_rpc import call_department
from node.replication.runtime.ledger_time import was_skipped_by_clock_jump
from node.replication.runtime.prover import CertifiedSnapshot, NotCertified, create_prover
from node.replication.storage.ledger_view import LedgerView
from node.system.threads import REQUEST_POOL, CancellationToken, in_thread
from node.web.handlers.context import DepartmentContext
from node.web.handlers.ledger_reads import open_snapshot
from node.web.handlers.my_data_failures import explain_failure
from node.web.handlers.my_data_losses import assess_losses
from node.web.handlers.my_data_scope import describe_person, list_uncovered
from node.web.handlers.problems import Problem
from node.web.handlers.proofs import wait_until_certified
from node.web.handlers.schemas.my_data import (
    ENTRIES_MAX,
    AccessLogEntry,
    AccessLogRequest,
    AccessLogView,
    GrantNotice,
    HoldNotice,
    IndexView,
    InterruptedView,
    MissingView,
    PeriodView,
    PersonView,
    ProviderView,
    ReceiptView,
    RecentView,
    UncoveredDataset,
)
from node.web.handlers.schemas.sharing import RowFilterCondition
from node.web.tokens import Token

PROVIDER_TIMEOUT_S = 10.0
"""Time for which a department may be silent. One that is still working gets three times as long."""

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


class SignedInPerson(NamedTuple):
    """A person for whom a portal, with its `token`, queries the providers."""

    token: Token
    id_token: str
    subject: VerifiedSubject


class AccessList(NamedTuple):
    """Accesses from several periods, and the departments whose part is incomplete."""

    entries: list[AccessLogEntry]
    notices: list[GrantNotice]
    missing: list[str]
    uncovered: list[UncoveredDataset]
    interrupted: list[InterruptedView]


async def get_access_log(
    department: DepartmentContext, token: Token, payload: AccessLogRequest
) -> AccessLogView:
    """Get one period of the signed-in person's access log, with proofs that it has every lookup."""
    subject = await authenticate_person(department, payload.id_token)
    person = SignedInPerson(token, payload.id_token, subject)
    periods = await in_thread(_load_periods, department, executor=REQUEST_POOL)
    period = _select_period(department, periods, payload)
    results = await _query_period(department, person, periods, period.number)
    queried = list(results)
    if payload.period is None:  # on a period's first day, the default is the one before
        for newer in periods.summarize():
            is_in_range = payload.until_ms is None or newer.start_ms < payload.until_ms
            if newer.number > period.number and is_in_range:
                queried += await _query_period(department, person, periods, newer.number)
    recent = await in_thread(_build_recent, department, queried, payload, executor=REQUEST_POOL)
    log = await in_thread(_build_entries, department, results, payload, executor=REQUEST_POOL)
    named = [entry for entry in recent.entries + log.entries if entry.named_in_request]
    await _add_consumer_details(department, payload.id_token, named)
    logs = {each.provider: [each.response] for each in results if each.response is not None}
    proven = await _prove_access_log(department, period.number, logs)
    by_provider = {result.provider: result for result in results}
    providers = [
        by_provider.get(name, _ProviderResult(name)).to_view(department)
        for name in await in_thread(_list_providers, department, executor=REQUEST_POOL)
    ]
    cutoff_ms = min((each.index.until_ms for each in providers if each.index), default=None)
    has_gaps = any(each.missing or (each.index and each.index.disputed_by) for each in providers)
    return AccessLogView(
        is_incomplete=cutoff_ms is None or has_gaps,
        cutoff_ms=cutoff_ms,
        person=describe_person(department, subject),
        uncovered=await list_uncovered(department, since_ms=period.start_ms),
        period=period,
        periods=[PeriodView(**each._asdict()) for each in proven.periods.summarize()],
        from_ms=proven.periods.from_ms,
        providers=providers,
        entries=log.entries,
        recent=recent,
        notices=proven.notices,
        holds=await in_thread(_list_holds, department, results, executor=REQUEST_POOL),
        has_more=log.has_more,
        proof=None if proven.file is None else proven.file.decode(),
    )


async def list_accesses(
    department: DepartmentContext, person: SignedInPerson, since_ms: int, until_ms: int | None
) -> AccessList:
    """List all accesses in a time range, reading only the periods needed.

    Raises:
        Problem: The person's rate limit is exceeded.
    """
    request = AccessLogRequest(id_token=person.id_token, since_ms=since_ms, until_ms=until_ms)
    periods = await in_thread(_load_periods, department, executor=REQUEST_POOL)
    entries: list[AccessLogEntry] = []
    notices: dict[str, GrantNotice] = {}
    missing: set[str] = set()
    interrupted: list[InterruptedView] = []
    for period in periods.summarize():
        if period.end_ms <= since_ms or (until_ms is not None and until_ms <= period.start_ms):
            continue
        results = await _query_period(department, person, periods, period.number)
        log = await in_thread(
            _build_entries, department, results, request, is_paged=False, executor=REQUEST_POOL
        )
        recent = await in_thread(
            _build_recent, department, results, request, is_paged=False, executor=REQUEST_POOL
        )
        entries += sorted(recent.entries + log.entries, key=lambda entry: -entry.time_ms)
        missing.update(recent.missing, (each.provider for each in results if each.recent.has_more))
        logs = [each.response for each in results if each.response is not None]
        for notice in await in_thread(_load_notices, department, logs, executor=REQUEST_POOL):
            notices[notice.grant_id] = notice
        missing.update(each.provider for each in results if each.missing is not None)
        interrupted += (each.interrupted for each in results if each.interrupted is not None)
    uncovered = await list_uncovered(department, since_ms=since_ms)
    return AccessList(entries, list(notices.values()), sorted(missing), uncovered, interrupted)


class History(NamedTuple):
    """A proof file of all retained periods, and the departments whose part is incomplete."""

    file: bytes
    missing: list[str]
    person: PersonView
    uncovered: list[UncoveredDataset]
    lacks_recent: bool


async def prove_history(department: DepartmentContext, token: Token, id_token: str) -> History:
    """Build the proof file of a person's whole access log. It takes as long as all of its pages.

    Raises:
        Problem: The ID token is not accepted, the rate limit is exceeded, the file would be too
            large, or the ledger is not certified.
    """
    person = SignedInPerson(token, id_token, await authenticate_person(department, id_token))
    _check_rate_limit(department, person.subject)
    periods = await in_thread(_load_periods, department, executor=REQUEST_POOL)
    logs: dict[str, list[VerifiableAccessLog]] = {}
    missing: set[str] = set()
    size_bytes, lacks_recent = 0, False
    remedy = LocalizedText("the file could not be built; download each period instead")
    for period in periods.summarize():
        for result in await _query_period(department, person, periods, period.number):
            lacks_recent |= bool(result.recent.accesses)
            if result.missing is not None:
                missing.add(result.provider)
            if result.response is not None:
                logs.setdefault(result.provider, []).append(result.response)
                size_bytes += len(encode(result.response)) * 4 // 3  # in Base64
        if size_bytes > PROOF_BYTES_MAX:
            raise Problem("not-found", remedy)
    proven = await _prove_access_log(department, None, logs)
    if proven.file is None:
        raise Problem("not-found", remedy)
    return History(
        file=proven.file,
        missing=sorted(missing),
        person=describe_person(department, person.subject),
        uncovered=await list_uncovered(department, since_ms=0),
        lacks_recent=lacks_recent,
    )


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
        kind = "identity-provider-failed" if is_failure(error.code) else "sign-in-refused"
        raise Problem(kind, error.detail, code=error.code) from None


def _check_rate_limit(
    department: DepartmentContext, person: VerifiedSubject, period: int | None = None
) -> None:
    """Count a lookup against the person's rate limit. Raises Problem if the limit is exceeded."""
    wait_ms = department.access_logs.service.portal_rate_limiter.acquire(
        person.principal, department.node.clock.now_ms(), period
    )
    if wait_ms:
        detail = f"this person may try again in {1 + wait_ms // 60_000} min"
        raise Problem("lookup-rate-limited", detail, retry_after_ms=wait_ms)


def _load_periods(department: DepartmentContext) -> AccessLogPeriods:
    with open_snapshot(department) as view:
        return _read_periods(view)


def _read_periods(view: LedgerView) -> AccessLogPeriods:
    """Return the periods as of the view's newest block, as a verifier derives them. Blocks."""
    tip = view.find_tip()
    assert tip is not None, "a running node has a tip"
    return AccessLogPeriods(view, iter_providers(view.reader.get), tip.time_ms)


def _select_period(
    department: DepartmentContext, periods: AccessLogPeriods, request: AccessLogRequest
) -> PeriodView:
    """Return the requested or the default period. Raises Problem if there is no such period."""
    retained = {each.number: PeriodView(**each._asdict()) for each in periods.summarize()}
    if request.period in retained:
        return retained[request.period]
    if request.period is None and retained:
        for number, period in retained.items():
            if request.until_ms is not None and request.until_ms <= period.start_ms:
                continue
            if not _is_too_new(department, periods.get_required(number).values()):
                return period
        return retained[min(retained)]
    view = department.node.view()
    number = period_of(view, department.node.ledger_clock.now_ms())
    if request.period not in (None, number):
        detail = LocalizedText("no accesses are retained for this period; choose another one")
        raise Problem("not-found", detail)
    start_ms, end_ms = period_end_ms(view, number - 1), period_end_ms(view, number)
    return PeriodView(
        number=number,
        start_ms=start_ms,
        end_ms=end_ms,
        is_partly_expired=start_ms < periods.from_ms,
    )


def _is_too_new(department: DepartmentContext, parts: Iterable[Period]) -> bool:
    """Return True if no provider has an index of an open period, and none is late with it."""
    now_ms = department.usage_indexer.settled_ms()
    return not any(
        each.indexed_until_ms or each.end_ms <= now_ms or _is_late(department, each)
        for each in parts
    )


def _is_late(department: DepartmentContext, period: Period) -> bool:
    """Return True if a period is not closed, and its provider has missed two cutoffs."""
    interval_ms = get_setting(department.node.view(), "index-interval-ms")
    due_ms = department.usage_indexer.settled_ms() - 2 * interval_ms - INDEX_GRACE_MS
    return max(period.indexed_until_ms, period.unused_until_ms) < min(due_ms, period.end_ms)


def _list_providers(department: DepartmentContext) -> list[str]:
    """Return all departments that publish, or once published, personal data. Blocks."""
    with open_snapshot(department) as view:
        names = {each.publisher for each in view.datasets() if each.subject_field is not None}
    return sorted(names)


@dataclass(slots=True)
class _ProviderResult:
    """The result of querying one department.

    Attributes:
        response: None if the department has no usage index, or the exchange failed.
        missing: Why entries are missing. Also set if the index is out of date.
        named: The ids of the accesses whose query named the person.
        recent: The accesses that `response` does not cover.
    """

    provider: str
    response: VerifiableAccessLog | None = None
    missing: MissingView | None = None
    named: frozenset[bytes] = frozenset()
    recent: RecentAccesses = field(default_factory=RecentAccesses)
    interrupted: InterruptedView | None = None

    @property
    def is_excluded(self) -> bool:
        """Whether the department was not asked, because the consortium suspended or retired it."""
        return self.missing is not None and self.missing.cause in ("suspended", "retired")

    def to_view(self, department: DepartmentContext) -> ProviderView:
        state = department.node.view()
        response = self.response
        index_state = (
            None
            if response is None
            else get_index(state, self.provider, response.period, response.until_ms)
        )
        index = None
        if response is not None and index_state is not None:
            index = IndexView(
                from_ms=get_provider_periods(state, self.provider).expired_until_ms,
                until_ms=min(response.until_ms, index_state.end_ms),
                unopened=index_state.index.unopened,
                confirmed_by=list(index_state.confirmed),
                disputed_by=list(index_state.differing),
            )
        return ProviderView(
            department=self.provider,
            title=_title(state, self.provider),
            index=index,
            missing=self.missing,
            interrupted=self.interrupted,
        )


def _title(view: LedgerView, name: str) -> str:
    state = get_member(view, name)
    return name if state is None else state.title or name


async def _query_period(
    department: DepartmentContext, person: SignedInPerson, periods: AccessLogPeriods, number: int
) -> list[_ProviderResult]:
    """Query the departments whose data was used in a period. Raises Problem if rate-limited."""
    _check_rate_limit(department, person.subject, number)
    required = periods.get_required(number)
    is_too_new = _is_too_new(department, required.values())
    semaphore = asyncio.Semaphore(CONCURRENT_PROVIDERS_MAX)

    async def query(provider: str, period: Period) -> _ProviderResult:
        async with semaphore:
            result = await _query_provider(department, person, provider, period)
        if result.response is None and not period.indexed_until_ms:
            # No proof was expected, so a failure affects only the recent accesses.
            if result.is_excluded:
                return result  # waiting for an index would not help
            if provider not in required:
                result.missing = None
            elif is_too_new:
                result.missing = _index_pending(provider)
            else:
                detail = f"{provider} has not published a usage index for this period"
                result.missing = _index_late(detail)
        return result

    return await asyncio.gather(*(query(*part) for part in periods.get_parts(number).items()))


async def _query_provider(
    department: DepartmentContext,
    person: SignedInPerson,
    provider: str,
    period: Period,
) -> _ProviderResult:
    """Query one department, through an exchange under the portal's grant."""
    view, portal = department.node.view(), department.name
    identifiers = person.subject.identifiers
    portal_grant = latest_portal_grant(department.node, portal, provider)
    if (excluded := find_id_token_refusal(view, provider)) is not None:
        return _failed_result(provider, excluded.code, excluded.detail)
    if portal_grant is None:
        return _failed_result(
            provider, "grant-not-active", f"{portal} has no grant for the log of {provider} yet"
        )
    request = DataRequest(
        grant_id=portal_grant.grant_id,
        purpose=portal_grant.request.purpose,
        case="",
        query={"where": {"person": {"in": sorted(identifiers)}}},
        fields=None,
        actor=person.token.name,
        id_token=person.id_token,
        access_log_period=period.number,
    )
    try:
        refusal = find_grant_refusal(
            view, portal_grant, time_ms=department.node.ledger_clock.now_ms()
        )
        if refusal is not None:
            raise ExchangeRefused(refusal.code, refusal.detail)
        async with asyncio.timeout(3 * PROVIDER_TIMEOUT_S):
            received = await department.consumer.exchange(request, timeout_s=PROVIDER_TIMEOUT_S)
        try:
            text = await in_thread(_join_response, received, executor=REQUEST_POOL)
        finally:
            received.close()
        cancellation = CancellationToken()
        response, is_exhaustive = await in_thread(
            _verify_response,
            department,
            provider,
            period.number,
            identifiers,
            text,
            cancellation,
            executor=REQUEST_POOL,
            on_cancel=cancellation.close,
        )
    except ExchangeRefused as error:
        return _failed_result(provider, error.code, error.detail)
    except TimeoutError:
        return _failed_result(
            provider, "deadline-exceeded", f"the log of {provider} did not arrive in time"
        )
    except (ArithmeticError, LedgerError, LookupError, ValueError) as error:
        return _failed_result(provider, "malformed-response", str(error))
    return await in_thread(
        _build_result, department, provider, period, response, is_exhaustive, executor=REQUEST_POOL
    )


def _build_result(
    department: DepartmentContext,
    provider: str,
    period: Period,
    response: AccessLogResponse,
    is_exhaustive: bool,
) -> _ProviderResult:
    """Return the accesses and the gaps of a verified response. Blocks."""
    log, recent = response.log, _select_recent(department, provider, period, response)
    try:
        losses = assess_losses(department, provider, response)
    except LedgerError as error:
        return _failed_result(provider, "malformed-response", str(error))
    recent = replace(recent, is_whole=recent.is_whole and not losses.has_recent_gap)
    if log is None:
        missing = explain_failure("not-ready", f"{provider} responded without a usage index")
        return _ProviderResult(provider, None, missing, frozenset(), recent, losses.interrupted)
    gap = _find_gap(department, provider, period, log.until_ms, is_exhaustive=is_exhaustive)
    if gap is None or not is_exhaustive:
        gap = losses.gap or gap
    return _ProviderResult(
        provider, log, gap, frozenset(response.named), recent, losses.interrupted
    )


def _select_recent(
    department: DepartmentContext, provider: str, period: Period, response: AccessLogResponse
) -> RecentAccesses:
    """Keep a provider's own, disclosed accesses of a period that its log does not cover. Blocks."""
    view, now_ms = department.node.view(), department.node.clock.now_ms()
    cutoff_ms = 0 if response.log is None else response.log.until_ms
    selected = []
    is_exhaustive = response.recent.is_whole
    for each in dict.fromkeys(response.recent.accesses):
        grant = get_grant(view, each.grant_id)
        if grant is None or grant.request.provider != provider or not is_disclosed(grant, now_ms):
            continue
        if not is_searched(grant):
            continue
        is_covered = each.time_ms < cutoff_ms and is_disclosed(grant, cutoff_ms)
        if period.start_ms <= each.time_ms < period.end_ms and not is_covered:
            selected.append(each)
            # No proof would reveal that an access was skipped, for example because this node lags.
            access = IndexedAccess(each.access, each.time_ms, each.terms)
            is_exhaustive = is_exhaustive and any(
                _iter_accesses(view, each.grant_id, [access], None)
            )
    return replace(response.recent, accesses=tuple(selected), is_whole=is_exhaustive)


def _find_gap(
    department: DepartmentContext,
    provider: str,
    period: Period,
    until_ms: int,
    *,
    is_exhaustive: bool,
) -> MissingView | None:
    """Return why a valid log with the cutoff `until_ms` may lack accesses, or None."""
    if not is_exhaustive:
        detail = f"{provider} has omitted the accesses under a tag key that has not expired"
        remedy = (
            "Try again later: the node with the key may be down. Otherwise ask the provider's "
            "operator whether the key can be restored from a backup."
        )
        return MissingView(code="log-incomplete", detail=detail, remedy=remedy)
    if was_skipped_by_clock_jump(department.node, min(until_ms, period.end_ms)):
        detail = f"the clocks were ahead, so the usage index of {provider} lacks recent accesses"
        remedy = "They are recorded with a later date. Try again in three days."
        return MissingView(code="ledger-ahead", detail=detail, remedy=remedy)
    if _is_late(department, period):
        since = format_time(period.indexed_until_ms)
        return _index_late(f"{provider} has not published a usage index since {since}")
    if not period.is_covered_by(until_ms, department.usage_indexer.settled_ms()):
        return _index_pending(provider)
    return None


def _failed_result(provider: str, code: str, detail: str) -> _ProviderResult:
    return _ProviderResult(provider, missing=explain_failure(code, detail))


def _index_pending(provider: str) -> MissingView:
    detail = f"the next usage index of {provider} may add accesses"
    remedy = "Try again after the next index cutoff, usually tomorrow."
    return MissingView(code="index-pending", detail=detail, remedy=remedy)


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
    department: DepartmentContext,
    provider: str,
    period: int,
    identifiers: Sequence[str],
    text: str,
    cancellation: CancellationToken,
) -> tuple[AccessLogResponse, bool]:
    """Decode a department's response, and verify it against the ledger. Blocks.

    Returns:
        The response, and False if it omits an earlier tag key.

    Raises:
        LedgerError, ValueError: The response is malformed, stale or incomplete.
    """
    response = ACCESS_LOG_RESPONSE.decode(base64.b64decode(text))
    view, log = department.node.view(), response.log
    if log is None:
        return response, True
    if log.period != period:
        raise ValueError(f"the response is for period {log.period} instead of {period}")
    _check_not_superseded(view, provider, log, department.node.ledger_clock.now_ms())
    index = get_index(view, provider, log.period, log.until_ms)
    is_exhaustive = log.evaluate(view, provider, identifiers, index, cancellation.check)
    for (grant_id, epoch), tag_key in log.tag_keys.items():
        if get_subject_tag_key(view, grant_id, epoch) != tag_key:
            raise ValueError(f"grant {grant_id.hex()} has a different tag key")
    return response, is_exhaustive


def _check_not_superseded(view: View, provider: str, log: VerifiableAccessLog, now_ms: int) -> None:
    """Raise ValueError if a newer index of the period is older than the grace time."""
    newer = get_latest_index(view, provider, log.period)
    while newer is not None and newer.index.until_ms > log.until_ms:
        if newer.event.time_ms + INDEX_GRACE_MS < now_ms:
            since = format_time(newer.event.time_ms)
            raise ValueError(f"the response uses an index that was out of date at {since}")
        newer = get_index(view, provider, log.period, newer.before_ms)


# Building the log entries from this node's own ledger.


@dataclass(slots=True)
class _Entries:
    """The entries of an access log."""

    entries: list[AccessLogEntry] = field(default_factory=list)
    has_more: bool = False


def _build_entries(
    department: DepartmentContext,
    results: Sequence[_ProviderResult],
    request: AccessLogRequest,
    *,
    is_paged: bool = True,
) -> _Entries:
    """Build the proven entries for the requested period, newest first. Blocks."""
    with open_snapshot(department) as view:
        lists = [
            _iter_accesses(view, grant_id, accesses, request.until_ms)
            for result in results
            if result.response is not None
            for grant_id, accesses in result.response.list_accesses()
            if accesses
        ]
        named = frozenset().union(*(result.named for result in results))
        return _merge_accesses(view, lists, named, request.since_ms, proven=True, is_paged=is_paged)


def _build_recent(
    department: DepartmentContext,
    results: Sequence[_ProviderResult],
    request: AccessLogRequest,
    *,
    is_paged: bool = True,
) -> RecentView:
    """Build the entries that are not proven yet, newest first. Blocks."""
    accesses = [each for result in results for each in result.recent.accesses]
    by_grant: dict[bytes, list[IndexedAccess]] = {}
    for each in sorted(accesses, key=lambda each: each.time_ms):
        access = IndexedAccess(each.access, each.time_ms, each.terms)
        by_grant.setdefault(each.grant_id, []).append(access)
    named = frozenset(each.access for each in accesses if each.is_named)
    with open_snapshot(department) as view:
        lists = [_iter_accesses(view, *item, request.until_ms) for item in by_grant.items()]
        log = _merge_accesses(view, lists, named, request.since_ms, proven=False, is_paged=is_paged)
    return RecentView(
        entries=log.entries,
        missing=sorted({each.provider for each in results if not each.recent.is_whole}),
        has_more=log.has_more or any(each.recent.has_more for each in results),
    )


def _merge_accesses(
    view: LedgerView,
    lists: Sequence[Iterator[_Access]],
    named: frozenset[bytes],
    since_ms: int,
    *,
    proven: bool,
    is_paged: bool,
) -> _Entries:
    """Merge lists that are ordered newest first, and combine each day's folded accesses.

    Args:
        is_paged: Whether to stop at `ENTRIES_MAX` or `ACCESSES_READ_MAX`, and set `has_more`.
    """
    log = _Entries()
    days: dict[tuple[object, ...], AccessLogEntry] = {}
    newest = heapq.merge(*lists, key=lambda item: -item.indexed.time_ms)
    for number, access in enumerate(newest):
        if access.indexed.time_ms < since_ms:
            break
        if is_paged and (number >= ACCESSES_READ_MAX or len(log.entries) >= ENTRIES_MAX):
            log.has_more = True
            break
        entry = _build_entry(view, access, is_named=access.indexed.access in named, proven=proven)
        # Merging would hide on which side of a withdrawal each access lies.
        if access.grant.request.disclosure == "folded" and entry.consent is None:
            source = (entry.consumer, entry.provider, entry.dataset)
            purpose = (entry.purpose, entry.description)
            law = (entry.legal_basis, entry.legal_reference)
            emergency = None if access.grant.emergency is None else entry.grant_id  # is marked
            day = (entry.time_ms // DAY_MS, source, purpose, law, entry.mode, emergency)
            if day in days:
                days[day].count += 1
                days[day].named_in_request &= entry.named_in_request
                days[day].fields = sorted({*days[day].fields, *entry.fields})
                days[day].receipts += entry.receipts
                continue
            days[day] = entry
        log.entries.append(entry)
    return log


class _Access(NamedTuple):
    """One access to the person's data. `receipt` is None if this node lacks a valid one."""

    grant: Grant
    indexed: IndexedAccess
    receipt: Receipt | None


def _iter_accesses(
    view: LedgerView, grant_id: bytes, accesses: Sequence[IndexedAccess], until_ms: int | None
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


def _name_parties(view: LedgerView, grant: Grant) -> dict[str, Any]:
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


def _build_entry(
    view: LedgerView, access: _Access, *, is_named: bool, proven: bool
) -> AccessLogEntry:
    grant, indexed, receipt = access
    request = grant.request
    terms = indexed.terms
    granted = grant.get_terms(terms.version)
    dataset = get_dataset(view, request.provider, request.dataset)
    consent: Literal["relied-on", "missing"] | None = None
    if is_consent(view, terms.legal_basis):
        consent = "relied-on" if terms.fields else "missing"
    return AccessLogEntry(
        time_ms=indexed.time_ms,
        count=1,
        proven=proven,
        kind="lookup" if request.dataset == ACCESS_LOG_DATASET else "exchange",
        **_name_parties(view, grant),
        mode=terms.mode,
        named_in_request=is_named,
        reported=dataset is not None and dataset.offer.delivery == "external",
        fields=list(terms.fields),
        purpose=terms.purpose,
        description=granted.description,
        legal_basis=terms.legal_basis,
        legal_reference=granted.legal_reference,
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


def _load_notices(
    department: DepartmentContext, logs: Iterable[VerifiableAccessLog]
) -> list[GrantNotice]:
    with open_snapshot(department) as view:
        return _build_notices(view, logs)


def _build_notices(view: LedgerView, logs: Iterable[VerifiableAccessLog]) -> list[GrantNotice]:
    """Report the searches, exports and calls under the grants that the logs cover. Blocks."""
    return [
        GrantNotice(
            **_name_parties(view, grant),
            purpose=grant.request.purpose,
            description=grant.lifetime_terms.description,
            searches=grant.searches,
            exports=grant.exports,
            has_voids=grant.voided > 0,
            exported_ms=grant.exported_ms or None,
            calls=grant.calls,
            fields=list(grant.lifetime_terms.fields),
            row_filter=[
                RowFilterCondition(
                    field=each.field, operator=each.operator, values=list(each.values)
                )
                for each in grant.lifetime_terms.row_filter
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
            entry.by = details.actor_kind
            entry.outcome = "failed" if details.failed else "received"


async def _fetch_consumer_details(
    department: DepartmentContext, id_token: str, consumer: str, exchange_ids: Sequence[bytes]
) -> dict[bytes, AccessDetails]:
    """Request details of exchanges from a consumer. Returns those that any of its nodes knows."""
    if find_id_token_refusal(department.node.view(), consumer) is not None:
        return {}
    body = encode_for_peer(
        AccessDetailsRequest(department.name, id_token, tuple(exchange_ids)), department.node.rules
    )
    details: dict[bytes, AccessDetails] = {}
    with suppress(RpcError):  # the entries then lack the consumer's details
        for response in await call_department(department.node, consumer, DETAILS_METHOD, body):
            with suppress(LedgerError):
                pairs = zip(exchange_ids, DETAILS_RESPONSE.decode(response), strict=False)
                details |= {exchange_id: item for exchange_id, item in pairs if item is not None}
    return details


class _ProvenLog(NamedTuple):
    """A proof file, or None if it could not be built, and what a page shows of the same state."""

    file: bytes | None
    notices: list[GrantNotice]
    periods: AccessLogPeriods


async def _prove_access_log(
    department: DepartmentContext,
    period: int | None,
    logs: Mapping[str, Sequence[VerifiableAccessLog]],
) -> _ProvenLog:
    """Build the proof file of one period or, with None, of all."""
    all_logs = [log for each in logs.values() for log in each]
    certified = CertifiedSnapshot(department.node)

    def prove() -> _ProvenLog:
        with certified as reader:
            prover = create_prover(department.node, reader, certified.certificate)
            file, view = prover.access_log(period, logs), LedgerView(reader)
            return _ProvenLog(file, _build_notices(view, all_logs), _read_periods(view))

    try:
        await wait_until_certified(department.node)
        async with department.access_logs.service.proof_lock:
            return await in_thread(prove)
    except NotCertified, Problem, Unprovable:
        notices = await in_thread(_load_notices, department, all_logs, executor=REQUEST_POOL)
        return _ProvenLog(
            None, notices, await in_thread(_load_periods, department, executor=REQUEST_POOL)
        )
