"""Notifies the recipients of corrected data, collects their confirmations, and records the root.

    decision ──> notices to the recipients known so far, retried until each one is confirmed
    the next cutoff, once recounted ──> the final list of recipients ──> `subject-request.notify`

Only the node that made the decision does this, because the notices are blinded with its secret. It
finds its work on the ledger, so a restart loses nothing. `node.privacy.notices` is the other side.
"""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from dataclasses import dataclass

import structlog
from msgspec.structs import replace

from audit.notices import (
    NOTICE,
    Access,
    Notice,
    NoticeOpening,
    NoticeReport,
    NoticeSubject,
    compute_notices_root,
    get_notice_state,
    list_recipients,
)
from audit.usage_index import read_access, read_receipt
from contracts.catalogue import get_dataset, normalize_identifier
from contracts.consortium import get_setting, is_retired, may_act_for
from contracts.grants import Grant, get_grant
from contracts.periods import Period, get_provider_periods
from contracts.state import View, grants_list
from contracts.subject_requests import (
    RequestContent,
    SubjectRequestNotify,
    SubjectRequestState,
    get_subject_request,
)
from contracts.usage_index import get_index, get_latest_index, is_disclosed
from ledger.codec import Decoder, Format, encode
from ledger.errors import LedgerError, Malformed
from ledger.types import Hash, Natural, NodeId
from node.credentials.record_signer import RecordSigner, UnsignedRecord
from node.errors import Unavailable
from node.exchange.batcher import TIMEOUT_S
from node.exchange.errors import SignInRefused
from node.exchange.openings import queried_subjects
from node.exchange.vault import Progress, ProviderEntry, Scope, Vault
from node.peers.rpc import ResponsePart, RpcError
from node.privacy.access_history import AccessHistory, FoundAccesses
from node.privacy.department_rpc import RESPONSE_BYTES_MAX, call_department
from node.privacy.id_token import check_portal_node, verify_id_token
from node.privacy.issuer_keys import IssuerKeys
from node.privacy.notices import (
    EXCHANGES_MAX,
    NOTICE_METHOD,
    NoticeDelivery,
    NoticeReportRequest,
)
from node.privacy.portal_grants import iter_grants
from node.privacy.subject_requests import SubjectRequestService
from node.privacy.usage_index import UsageIndexer
from node.runtime.node import Node
from node.sources.base import SourceUnavailable
from node.system.periodic import run_periodically
from node.system.threads import in_thread

POLL_INTERVAL_S = 2.0

RETRY_MS_MAX = 600_000
"""A request is retried after a tenth of the time since its decision, but at least this often."""

log = structlog.get_logger("concordat.exchange")


class _Outbox(Format, frozen=True):
    """The notices of one request. `until_ms` and `leaves` are set once the list is final."""

    openings: tuple[NoticeOpening, ...] = ()
    delivered: tuple[Hash, ...] = ()
    until_ms: Natural = 0
    leaves: bytes = b""


@dataclass(slots=True)
class _Progress:
    """An unfinished request. Its exchange ids, by grant, must not be stored in its scope."""

    retry_ms: int = 0
    exchange_ids: dict[bytes, tuple[bytes, ...]] | None = None


_OUTBOX = Decoder[_Outbox](_Outbox, what="notices", bytes_max=RESPONSE_BYTES_MAX)
_OPENING = Decoder[NoticeOpening](NoticeOpening, what="notice", bytes_max=128 * 1024)
_REQUEST = Decoder[NoticeReportRequest](NoticeReportRequest, what="request", bytes_max=64 * 1024)


class NoticeSender:
    """Sends the notices of one department's corrections."""

    def __init__(
        self,
        node: Node,
        author: RecordSigner,
        vault: Vault,
        requests: SubjectRequestService,
        history: AccessHistory,
        indexer: UsageIndexer,
        issuer_keys: IssuerKeys,
    ) -> None:
        self._node = node
        self._author = author
        self._vault = vault
        self._requests = requests
        self._history = history
        self._indexer = indexer
        self._issuer_keys = issuer_keys
        self._job = b"notices" + node.ledger_id
        self._seen_count, unfinished = vault.get_progress(self._job)
        self._unfinished = {request_id: _Progress() for request_id in unfinished}
        self._outbox_lock = asyncio.Lock()

    async def run(self) -> None:
        """Call `poll` every `POLL_INTERVAL_S`."""
        await self._node.wait_for_backfill()
        await run_periodically(self.poll, interval_s=POLL_INTERVAL_S)

    async def poll(self) -> None:
        """Advance each decided request whose next attempt is due."""
        for new in await in_thread(self._requests.store.list_page, self._seen_count):
            self._seen_count += 1
            if new.body.addressee == self._author.department:
                self._unfinished[new.request_id] = _Progress()
        for request in await in_thread(self._list_due, dict(self._unfinished)):
            progress, now_ms = self._unfinished[request.request_id], self._node.clock.now_ms()
            progress.retry_ms = now_ms + min(RETRY_MS_MAX, (now_ms - (request.ended_ms or 0)) // 10)
            try:
                if not request.requires_notices or await self._advance(request, progress):
                    del self._unfinished[request.request_id]
            except (LedgerError, SourceUnavailable, Unavailable) as error:
                log.warning("notices are delayed", id=request.request_id.hex(), error=str(error))
        position = Progress(self._seen_count, tuple(self._unfinished))
        await in_thread(self._vault.put_progress, self._job, position)

    def _list_due(self, unfinished: dict[bytes, _Progress]) -> list[SubjectRequestState]:
        view, now_ms = self._node.view(), self._node.clock.now_ms()
        due = (get_subject_request(view, k) for k, v in unfinished.items() if v.retry_ms <= now_ms)
        return [request for request in due if request and request.decision]

    async def _advance(self, request: SubjectRequestState, progress: _Progress) -> bool:
        """Make one attempt, and return True if this node has nothing left to do for a request."""
        request_id = request.request_id
        documents = await in_thread(self._requests.store.load, request)
        if documents.submission is None or documents.reply is None:
            return self._requests.store.is_past_retention(request)
        if not self._requests.is_own_reply(request_id, documents.reply):
            return True
        outbox = await self._load(request_id) or _Outbox()
        if request.notices is not None and not self._list_unconfirmed(outbox):
            return True
        until_ms = 0 if outbox.until_ms else await in_thread(self._find_cutoff, request)
        if progress.exchange_ids is None or until_ms:
            content = documents.submission.content
            accesses = await self._history.find(content.identifiers, content.draft.dataset or "")
            found, progress.exchange_ids = await in_thread(
                self._build_outbox, request_id, content, accesses, outbox.until_ms or until_ms
            )
            if not outbox.until_ms:
                outbox = await self._replace_notices(request_id, found)
        await asyncio.gather(*map(self._deliver, self._list_unconfirmed(outbox)))
        if outbox.until_ms and request.notices is None:
            root = compute_notices_root(outbox.leaves)
            body = SubjectRequestNotify(request_id, outbox.until_ms, root)
            record = self._author.build(UnsignedRecord("subject-request.notify", body, "node"))
            # Whatever the outcome, the next attempt reads it from the ledger.
            await self._node.submit(record.to_bytes(), wait="certified", timeout_s=TIMEOUT_S)
        return False

    def _find_cutoff(self, request: SubjectRequestState) -> int:
        """Return the first cutoff after the decision once it is recounted, or else 0. Blocking."""
        settled_ms, decided_ms = self._indexer.settled_ms(), request.ended_ms or 0
        view, provider = self._node.view(), self._author.department
        interval_ms = get_setting(view, "index-interval-ms")
        until_ms = decided_ms - decided_ms % interval_ms + interval_ms
        if settled_ms < until_ms:
            return 0
        periods = get_provider_periods(view, provider).retained.values()
        is_final = all(_is_recounted(view, provider, period, until_ms) for period in periods)
        return until_ms if is_final else 0

    # Finding the recipients.

    def _build_outbox(
        self,
        request_id: bytes,
        content: RequestContent,
        found: FoundAccesses,
        until_ms: int,
    ) -> tuple[_Outbox, dict[bytes, tuple[bytes, ...]]]:
        """Return the notices, and the exchanges that each may list by grant. Blocking.

        Args:
            until_ms: The cutoff for the final list, or 0 for a list of all recipients so far.
        """
        provider, now_ms = self._author.department, self._node.clock.now_ms()
        list_key = grants_list(provider, content.draft.dataset or "")
        grants = {grant.grant_id: grant for grant in iter_grants(self._node, list_key)}
        accesses = (
            Access(each.grant_id, each.access_id, each.identifier, each.time_ms, each.terms.fields)
            for each in found.accesses
        )
        recipients = list_recipients(grants.values(), accesses, content.draft, until_ms or now_ms)
        openings, leaves, exchange_ids = [], [], {}
        for grant_id, grant in grants.items():
            known = self._select_identified(grant, recipients.get(grant_id, ()))
            subject = NoticeSubject(
                content.draft.kind,
                tuple(sorted({access.identifier for access in known.values()})),
                tuple(sorted({name for access in known.values() for name in access.fields})),
            )
            blinding = self._author.identity.derive("notice", request_id, grant_id)
            notice = Notice(request_id, grant_id, blinding, subject if known else None)
            leaves.append(notice.notice_id if grant_id in recipients else blinding)
            if grant_id in recipients:
                openings.append(NoticeOpening(notice, None))
                exchange_ids[grant_id] = tuple(known)[-EXCHANGES_MAX:]
        # A missing opening may be at a node that is offline. It may be lost, so limit the wait.
        has_waited = now_ms - until_ms > get_setting(self._node.view(), "index-interval-ms")
        if until_ms and (found.is_unindexed_whole or has_waited):
            return _Outbox(tuple(openings), (), until_ms, b"".join(sorted(leaves))), exchange_ids
        return _Outbox(tuple(openings)), exchange_ids

    def _select_identified(self, grant: Grant, accesses: Sequence[Access]) -> dict[bytes, Access]:
        """Return the accesses whose consumer knows whom they were about, by exchange id."""
        view, get = self._node.view(), self._node.store.get
        dataset = get_dataset(view, grant.request.provider, grant.request.dataset)
        assert dataset is not None, "datasets are never deleted"
        subject_fields = {dataset.subject_field, *dict(dataset.about).values()}
        identified = {}
        for access in sorted(accesses, key=lambda each: each.time_ms):
            exchange_id = read_receipt(get, access.access_id).exchange_id
            entry = self._vault.get(exchange_id)
            if isinstance(entry, ProviderEntry):
                identifier = normalize_identifier(access.identifier, grant.normalization)
                accessed = {
                    dict(dataset.about).get(f, dataset.subject_field) for f in access.fields
                }
                is_returned = dataset.service is None and accessed <= set(entry.fields)
                is_known = is_returned or identifier in queried_subjects(view, entry)
            else:  # Another node served it. A lookup in a table about one person names her.
                is_lookup = read_access(get, grant.grant_id, access.access_id)[1].mode == "lookup"
                is_known = is_lookup and dataset.service is None and len(subject_fields) == 1
            if is_known:
                identified[exchange_id] = access
        return identified

    # Delivery.

    def _list_unconfirmed(self, outbox: _Outbox) -> list[Notice]:
        notices = (each.notice for each in outbox.openings if each.confirmation is None)
        view = self._node.view()
        return [each for each in notices if not is_retired(view, self._get_grant(each).consumer)]

    async def _deliver(self, notice: Notice) -> None:
        """Send a notice to the recipient's nodes, and store any valid confirmation."""
        consumer = self._get_grant(notice).consumer
        progress = self._unfinished.get(notice.request_id, _Progress())
        body = encode(
            NoticeDelivery(notice, (progress.exchange_ids or {}).get(notice.grant_id, ()))
        )
        with suppress(RpcError):
            for response in await call_department(self._node, consumer, NOTICE_METHOD, body):
                with suppress(LedgerError):
                    opening = NoticeOpening(notice, _OPENING.decode(response).confirmation)
                    get_notice_state(
                        self._node.view(), self._node.genesis.ledger_ids, consumer, opening
                    )
                    await self._store_response(opening)

    async def serve_collect(self, sender: bytes, body: bytes) -> AsyncIterator[ResponsePart]:
        """Handle the `notice-collect` RPC: fetch the sender's confirmation now."""
        try:
            notice = NOTICE.decode(body)
        except Malformed as error:
            raise RpcError("malformed-request", str(error)) from None
        is_awaited = notice in self._list_unconfirmed(
            await self._load(notice.request_id) or _Outbox()
        )
        view = self._node.view()
        if is_awaited and may_act_for(view, NodeId(sender), self._get_grant(notice).consumer):
            await self._deliver(notice)
        yield b"done"

    async def _store_response(self, response: NoticeOpening) -> None:
        request_id = response.notice.request_id
        async with self._outbox_lock:
            outbox = await self._load(request_id) or _Outbox()
            unconfirmed = NoticeOpening(response.notice, None)
            updated = replace(
                outbox,
                openings=tuple(response if x == unconfirmed else x for x in outbox.openings),
                delivered=tuple(sorted({*outbox.delivered, response.notice.notice_id})),
            )
            if updated != outbox:
                await self._store(request_id, updated)

    async def _replace_notices(self, request_id: bytes, found: _Outbox) -> _Outbox:
        """Store a newer list of notices. Those that are unchanged keep their confirmations."""
        async with self._outbox_lock:
            previous = await self._load(request_id) or _Outbox()
            known = {each.notice: each for each in previous.openings}
            openings = tuple(known.get(each.notice, each) for each in found.openings)
            outbox = replace(found, openings=openings, delivered=previous.delivered)
            await self._store(request_id, outbox)
        return outbox

    async def _load(self, request_id: bytes) -> _Outbox | None:
        content = await in_thread(self._vault.get_document, "notice-outbox", request_id)
        return None if content is None else _OUTBOX.decode(content)

    async def _store(self, request_id: bytes, outbox: _Outbox) -> None:
        scope = Scope(request_id, 0)
        await self._vault.put_document("notice-outbox", request_id, encode(outbox), scope=scope)

    def _get_grant(self, notice: Notice) -> Grant:
        grant = get_grant(self._node.view(), notice.grant_id)
        assert grant is not None, "grants are never deleted"
        return grant

    # Reports.

    async def serve_report(self, sender: bytes, body: bytes) -> AsyncIterator[ResponsePart]:
        """Handle the `notice-report` RPC, for the request's sender at the portal that she used.

        Request ids are public and a report contains the text, so being the data subject or her
        guardian is not enough. A department's request could even reveal a deferred access.
        """
        view, now_ms = self._node.view(), self._node.clock.now_ms()
        try:
            query = _REQUEST.decode(body)
            check_portal_node(view, sender, query.portal)
            person = await verify_id_token(
                view, query.id_token, self._issuer_keys, portal=query.portal, now_ms=now_ms
            )
        except Malformed as error:
            raise RpcError("malformed-request", str(error)) from None
        except SignInRefused as error:
            raise RpcError(error.code, error.detail) from None
        request = get_subject_request(view, query.request_id)
        report = None
        if request is not None and request.event.department == query.portal:
            report = await self.build_report(request)
        if report is None or not person.is_sender_of(report.content):
            raise RpcError("unknown-subject-request", "this node has no such notices")
        yield encode(report)

    async def build_report(self, request: SubjectRequestState) -> NoticeReport | None:
        """Return what the person may see of a request's notices, or None if this node sent none.

        Deferral is evaluated by the local clock, because a leader may postdate blocks.
        """
        outbox, now_ms = await self._load(request.request_id), self._node.clock.now_ms()
        submission = (await in_thread(self._requests.store.load, request)).submission
        if outbox is None or submission is None:
            return None
        shown = [x for x in outbox.openings if is_disclosed(self._get_grant(x.notice), now_ms)]
        delivered = {each.notice.notice_id for each in shown}.intersection(outbox.delivered)
        return NoticeReport(
            submission.content, outbox.leaves, tuple(shown), tuple(sorted(delivered))
        )


def _is_recounted(view: View, provider: str, period: Period, until_ms: int) -> bool:
    """Return True if a period needs no index at a cutoff, beyond those that are confirmed."""
    state = get_latest_index(view, provider, period.number)
    while state is not None and not state.confirmed:
        if state.index.until_ms < until_ms:
            return False
        state = get_index(view, provider, period.number, state.before_ms)
    confirmed_ms = 0 if state is None else state.index.until_ms
    return not replace(period, indexed_until_ms=confirmed_ms).is_index_due(until_ms)
