"""Notifies the recipients of corrected data, collects their confirmations, and records the root.

    decision ──> notices to the recipients known so far, retried until each one is confirmed
    the next cutoff, once recounted ──> the final list of recipients ──> `subject-request.notify`

The work is found on the ledger, so a restart loses nothing. `node.privacy.notices` is the other
side. These rules keep the notices complete after a restore or the loss of a node:

1. The node that made the decision sends them. The department's other nodes copy its outbox
   (`node.privacy.notice_outbox`), and take over if it does not respond.
2. A consumer with unopened receipts on the dataset may have received the person's data, so it gets
   at least the anonymous notice.
3. That consumer is first asked for the notices that it already has. A restored holder thereby
   recovers the list that it recorded, and sends no second notice.
4. A list is final only if nothing was left to search.
"""

import asyncio
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial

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
from ledger.codec import Decoder, encode
from ledger.errors import LedgerError, Malformed
from ledger.types import NodeId
from node.credentials.record_signer import RecordSigner, UnsignedRecord
from node.errors import Unavailable
from node.exchange.batcher import TIMEOUT_S
from node.exchange.errors import SignInRefused
from node.exchange.openings import queried_subjects
from node.exchange.vault import Progress, ProviderEntry, Vault
from node.peers.rpc import ResponsePart, RpcError
from node.privacy.access_history import AccessHistory, FoundAccesses
from node.privacy.department_rpc import call_department, get_outage_wait_ms
from node.privacy.id_token import check_portal_node, verify_id_token
from node.privacy.issuer_keys import IssuerKeys
from node.privacy.notice_outbox import Outbox, OutboxStore
from node.privacy.notices import (
    EXCHANGES_MAX,
    FIND_METHOD,
    NOTICE_METHOD,
    OPENINGS,
    NoticeDelivery,
    NoticeReportRequest,
)
from node.privacy.portal_grants import iter_grants
from node.privacy.subject_requests import SubjectRequestService
from node.privacy.usage_index import UsageIndexer
from node.runtime.node import Node
from node.system.periodic import run_periodically
from node.system.threads import in_thread

POLL_INTERVAL_S = 2.0

RETRY_MS_MAX = 600_000
"""A request is retried after a tenth of the time since its decision, but at least this often."""

log = structlog.get_logger("concordat.exchange")


@dataclass(slots=True)
class _Progress:
    """An unfinished request. Its exchange ids, by grant, must not be stored in its scope."""

    retry_s: float = 0.0  # on the monotonic clock
    is_searched: bool = False
    exchange_ids: dict[bytes, tuple[bytes, ...]] = field(default_factory=dict)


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
        self.outboxes = OutboxStore(node, author, vault, requests)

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
            progress = self._unfinished[request.request_id]
            age_ms = self._node.ledger_clock.now_ms() - (request.ended_ms or 0)
            progress.retry_s = time.monotonic() + min(RETRY_MS_MAX, age_ms // 10) / 1_000
            try:
                if not request.requires_notices or await self._advance(request, progress):
                    del self._unfinished[request.request_id]
            except (LedgerError, Unavailable) as error:
                log.warning("notices are delayed", id=request.request_id.hex(), error=str(error))
        position = Progress(self._seen_count, tuple(self._unfinished))
        await in_thread(self._vault.put_progress, self._job, position)

    def _list_due(self, unfinished: dict[bytes, _Progress]) -> list[SubjectRequestState]:
        view, now_s = self._node.view(), time.monotonic()
        due = (get_subject_request(view, k) for k, v in unfinished.items() if v.retry_s <= now_s)
        return [request for request in due if request and request.decision]

    async def _advance(self, request: SubjectRequestState, progress: _Progress) -> bool:
        """Make one attempt, and return True if this node has nothing left to do for a request."""
        request_id = request.request_id
        store = self._requests.store
        documents = await store.fetch(request)
        reply, is_lost = documents.reply, await in_thread(store.is_lost, request, documents)
        if documents.submission is None or (reply is None and not is_lost):
            return is_lost or store.is_past_retention(request)
        outbox = await self.outboxes.load(request_id)
        if outbox.is_recorded(request) and not self._list_unconfirmed(outbox):
            return True
        is_decider_up = await self.outboxes.sync(request)
        outbox = await self.outboxes.load(request_id)
        if request.notices and outbox.until_ms and not self._list_unconfirmed(outbox):
            return True
        if reply is None or not self._requests.is_own_reply(request_id, reply):
            waited_ms = self._node.clock.now_ms() - (request.ended_ms or 0)
            if is_decider_up or waited_ms < get_outage_wait_ms(self._node.view()):
                return False
            if request.notices is not None and not outbox.revision:
                return True  # they were sent, and without their secret they would be duplicates
        until_ms = 0 if outbox.until_ms else await in_thread(self._find_cutoff, request)
        if not progress.is_searched or until_ms:
            content, until_ms = documents.submission.content, outbox.until_ms or until_ms
            outbox = await self._find_recipients(request, content, outbox, until_ms, progress)
        await asyncio.gather(*(self._deliver(x, outbox) for x in self._list_unconfirmed(outbox)))
        if outbox.until_ms and request.notices is None:
            root = compute_notices_root(outbox.leaves)
            body = SubjectRequestNotify(request_id, outbox.until_ms, root)
            record = self._author.build(UnsignedRecord("subject-request.notify", body, "node"))
            # Whatever the outcome, the next attempt reads it from the ledger.
            await self._node.submit(record.to_bytes(), wait="certified", timeout_s=TIMEOUT_S)
        return False

    def _find_cutoff(self, request: SubjectRequestState) -> int:
        """Return the first cutoff after the decision once it is recounted, or else 0. Blocking."""
        if request.notices is not None:
            return request.notices.until_ms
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

    async def _find_recipients(
        self,
        request: SubjectRequestState,
        content: RequestContent,
        outbox: Outbox,
        until_ms: int,
        progress: _Progress,
    ) -> Outbox:
        """Search the person's accesses, and store the resulting notices unless they are final.

        Args:
            until_ms: The cutoff for the final list, or 0 for a list of all recipients so far.
        """
        request_id, dataset = request.request_id, content.draft.dataset or ""
        found = await self._history.find(content.identifiers, dataset)
        grants = await in_thread(self._list_grants, request, dataset)
        cutoff_ms = until_ms or self._node.ledger_clock.now_ms() + 1
        subjects, progress.exchange_ids = await in_thread(
            self._list_subjects, grants, content, found, cutoff_ms
        )
        if outbox.until_ms:
            progress.is_searched = not found.unsearched
            return outbox
        notices = {key: outbox.build_notice(request_id, key, x) for key, x in subjects.items()}
        anonymous = {
            key: outbox.build_notice(request_id, key, None)
            for key in sorted(found.unopened.intersection(grants))
        }
        incomplete = tuple(sorted(found.unopened | found.unsearched))
        held = await asyncio.gather(*(self._fetch_delivered(x, outbox) for x in anonymous.values()))
        earlier = [each.notice for each in outbox.openings if each.notice.grant_id in incomplete]
        for notice in (*earlier, *(notice for each in held for notice in each or ())):
            if _covers(notice, notices.get(notice.grant_id)):
                notices[notice.grant_id] = notice
        # A list that was recorded before the loss is complete without the anonymous notices.
        listed = _build_list(outbox, grants, notices, until_ms)
        if not listed.is_recorded(request):
            may_recover = request.notices is not None and (found.unsearched or None in held)
            if not may_recover:
                listed = _build_list(outbox, grants, anonymous | notices, until_ms)
            if not until_ms or found.unsearched or may_recover:
                listed = replace(listed, until_ms=0, leaves=b"")
        listed = replace(listed, incomplete=incomplete)
        outbox = await self.outboxes.update(request_id, partial(_keep_responses, listed))
        progress.is_searched = not found.unsearched
        return outbox

    def _list_grants(self, request: SubjectRequestState, dataset: str) -> dict[bytes, Grant]:
        """Return the grants on a dataset, as of the notices' root if it is recorded. Blocking."""
        return {
            grant.grant_id: grant
            for grant in iter_grants(self._node, grants_list(self._author.department, dataset))
            if request.notices is None or grant.requested.height < request.notices.event.height
        }

    def _list_subjects(
        self,
        grants: dict[bytes, Grant],
        content: RequestContent,
        found: FoundAccesses,
        until_ms: int,
    ) -> tuple[dict[bytes, NoticeSubject | None], dict[bytes, tuple[bytes, ...]]]:
        """Return, by grant, what each recipient is told and the exchanges concerned. Blocking."""
        accesses = (
            Access(each.grant_id, each.access_id, each.identifier, each.time_ms, each.terms.fields)
            for each in found.accesses
        )
        recipients = list_recipients(grants.values(), accesses, content.draft, until_ms)
        subjects, exchange_ids = {}, {}
        for grant_id, concerned in recipients.items():
            known = self._select_identified(grants[grant_id], concerned)
            subject = NoticeSubject(
                content.draft.kind,
                tuple(sorted({access.identifier for access in known.values()})),
                tuple(sorted({name for access in known.values() for name in access.fields})),
            )
            subjects[grant_id] = subject if known else None
            exchange_ids[grant_id] = tuple(known)[-EXCHANGES_MAX:]
        return subjects, exchange_ids

    async def _fetch_delivered(self, notice: Notice, outbox: Outbox) -> list[Notice] | None:
        """Return the recipient's notices for the same request and grant. None if it is down."""
        consumer, ids = self._get_grant(notice).consumer, (notice.request_id, notice.grant_id)
        if is_retired(self._node.view(), consumer):
            return []
        try:
            responses = await call_department(self._node, consumer, FIND_METHOD, b"".join(ids))
            held = [each.notice for response in responses for each in OPENINGS.decode(response)]
        except (Malformed, RpcError):
            return None
        if not responses:
            return None
        return [each for each in held if each == outbox.build_notice(*ids, each.subject)]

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

    def _list_unconfirmed(self, outbox: Outbox) -> list[Notice]:
        notices = (each.notice for each in outbox.openings if each.confirmation is None)
        view = self._node.view()
        return [each for each in notices if not is_retired(view, self._get_grant(each).consumer)]

    async def _deliver(self, notice: Notice, outbox: Outbox) -> None:
        """Send a notice to the recipient's nodes, and store any valid confirmation."""
        consumer = self._get_grant(notice).consumer
        progress = self._unfinished.get(notice.request_id, _Progress())
        exchange_ids = progress.exchange_ids.get(notice.grant_id, ())
        body = encode(NoticeDelivery(notice, exchange_ids, notice.grant_id in outbox.incomplete))
        with suppress(RpcError):
            for response in await call_department(self._node, consumer, NOTICE_METHOD, body):
                with suppress(LedgerError):
                    opening = NoticeOpening(notice, _OPENING.decode(response).confirmation)
                    get_notice_state(
                        self._node.view(), self._node.genesis.ledger_ids, consumer, opening
                    )
                    await self.outboxes.update(notice.request_id, partial(_add_response, opening))

    async def serve_collect(self, sender: bytes, body: bytes) -> AsyncIterator[ResponsePart]:
        """Handle the `notice-collect` RPC: fetch the sender's confirmation now."""
        try:
            notice = NOTICE.decode(body)
        except Malformed as error:
            raise RpcError("malformed-request", str(error)) from None
        outbox = await self.outboxes.load(notice.request_id)
        is_awaited = notice in self._list_unconfirmed(outbox)
        view = self._node.view()
        if is_awaited and may_act_for(view, NodeId(sender), self._get_grant(notice).consumer):
            await self._deliver(notice, outbox)
        yield b"done"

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
        """Return what the person may see of a request's notices, or None if this node has none.

        Deferral is evaluated by the local clock, because a leader may postdate blocks.
        """
        outbox, now_ms = await self.outboxes.load(request.request_id), self._node.clock.now_ms()
        submission = (await in_thread(self._requests.store.load, request)).submission
        if not outbox.revision or submission is None:
            return None
        shown = [x for x in outbox.openings if is_disclosed(self._get_grant(x.notice), now_ms)]
        delivered = {each.notice.notice_id for each in shown}.intersection(outbox.delivered)
        grants = (get_grant(self._node.view(), each) for each in outbox.incomplete)
        has_gap = any(each and is_disclosed(each, now_ms) for each in grants)
        is_lost = request.notices is not None and not outbox.is_recorded(request)
        return NoticeReport(
            content=submission.content,
            leaves=b"" if is_lost else outbox.leaves,
            openings=tuple(shown),
            delivered=tuple(sorted(delivered)),
            is_incomplete=has_gap or is_lost,
        )


def _covers(notice: Notice, other: Notice | None) -> bool:
    """Return True if a notice says everything that another one for the same grant does."""
    if other is None or other.subject is None:
        return True
    return (
        notice.subject is not None
        and {*notice.subject.identifiers} >= {*other.subject.identifiers}
        and {*notice.subject.fields} >= {*other.subject.fields}
    )


def _build_list(
    outbox: Outbox, grants: dict[bytes, Grant], notices: dict[bytes, Notice], until_ms: int
) -> Outbox:
    openings = tuple(NoticeOpening(notices[key], None) for key in grants if key in notices)
    leaves = [each.notice.notice_id for each in openings]
    leaves += (outbox.build_padding(key) for key in grants if key not in notices)
    return replace(outbox, openings=openings, until_ms=until_ms, leaves=b"".join(sorted(leaves)))


def _keep_responses(newer: Outbox, previous: Outbox) -> Outbox:
    """Return a newer list of notices, in which the unchanged ones keep their confirmations."""
    known = {each.notice: each for each in previous.openings}
    openings = tuple(known.get(each.notice, each) for each in newer.openings)
    return replace(newer, openings=openings, delivered=previous.delivered)


def _add_response(response: NoticeOpening, outbox: Outbox) -> Outbox:
    unconfirmed = NoticeOpening(response.notice, None)
    return replace(
        outbox,
        openings=tuple(response if each == unconfirmed else each for each in outbox.openings),
        delivered=tuple(sorted({*outbox.delivered, response.notice.notice_id})),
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
