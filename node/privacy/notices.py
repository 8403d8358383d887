"""Receives and confirms notices of corrections, and shows a person the state of hers.

    holder ──── notice ────────────> recipient's nodes     `notice` RPC, which returns the
                                                           confirmation once there is one
    recipient ─ notice id ─────────> its other nodes       `notice-confirmed` RPC
       └─────── notice ────────────> holder's nodes        `notice-collect` RPC: ask me again now
    portal ──── ID token ──────────> holder's nodes        `notice-report` RPC

After a restore, each side fetches what it lacks from the other:

    holder ──── request and grant ─> recipient's nodes     `notice-find` RPC
    recipient ─ a time ────────────> holder's nodes        `notice-confirmations` RPC

`node.privacy.notice_sender` is the holder's side, and `audit.notices` defines the formats. A case
number ties the person to a receipt, so it is stored in that receipt's scope and expires with it.
"""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import suppress
from dataclasses import dataclass
from itertools import groupby
from typing import Annotated

from msgspec import Meta
from msgspec.structs import replace

from audit.notices import (
    Confirmation,
    Notice,
    NoticeOpening,
    NoticeReport,
    NoticeState,
    get_notice_state,
)
from audit.usage_index import iter_providers
from contracts.consortium import is_retired, may_act_for
from contracts.exchanges import ID_TOKEN_LENGTH_MAX
from contracts.grants import Grant, get_grant
from contracts.periods import get_provider_periods
from contracts.subject_requests import SubjectRequestState, get_notices_due_ms, get_subject_request
from ledger.codec import Decoder, Format, encode
from ledger.errors import BadSignature, LedgerError, Malformed
from ledger.statements import notice_confirmation_statement
from ledger.types import HASH_BYTES, Hash, Identifier, Natural, NodeId
from node.credentials.record_signer import RecordSigner
from node.errors import Unavailable, describe_unavailable
from node.exchange.vault import ConsumerEntry, Listing, Progress, Scope, Vault
from node.peers.rpc import ResponsePart, RpcError
from node.privacy.department_rpc import RESPONSE_BYTES_MAX, call_department
from node.runtime.node import Node
from node.system.periodic import DONE, run_periodically
from node.system.threads import in_thread

NOTICE_METHOD = "notice"
CONFIRMED_METHOD = "notice-confirmed"
COLLECT_METHOD = "notice-collect"
REPORT_METHOD = "notice-report"
FIND_METHOD = "notice-find"
CONFIRMATIONS_METHOD = "notice-confirmations"

CONFIRMATIONS_MAX = 100
"""Maximum number of notices in a response of the `notice-confirmations` RPC."""

RECOVERY_RETRY_S = 10.0
"""Interval at which a node that has started asks the holders that have not responded yet."""

EXCHANGES_MAX = 1_000
"""Maximum number of exchanges, the newest, whose case numbers a notice lists."""


class NoticeDelivery(Format, frozen=True):
    """Body of the `notice` RPC. The recipient looks up its case numbers by the exchange ids.

    Attributes:
        is_incomplete: The holder may not have found all exchanges that the notice concerns.
    """

    notice: Notice
    exchange_ids: Annotated[tuple[Hash, ...], Meta(max_length=EXCHANGES_MAX)]
    is_incomplete: bool = False


class ConfirmationsRequest(Format, frozen=True):
    """Asks for the notices that a recipient has confirmed from a Unix time on, oldest first."""

    consumer: Identifier
    from_ms: Natural


class NoticeReportRequest(Format, frozen=True):
    """Body of the `notice-report` RPC. `id_token` identifies the data subject."""

    portal: Identifier
    id_token: Annotated[str, Meta(max_length=ID_TOKEN_LENGTH_MAX)]
    request_id: Hash


class _StoredNotice(Format, frozen=True):
    notice: Notice
    received_ms: Natural
    confirmed_ms: Natural | None
    is_incomplete: bool = False


@dataclass(frozen=True, slots=True)
class ReceivedNotice:
    """A notice that this department has received. It contains neither texts nor the new value.

    Attributes:
        is_incomplete: The notice may concern exchanges whose cases it does not list, because their
            records are lost or on another node.
        kind: `rectification`, `erasure` or `objection`. Null, with empty lists, if the department
            received the data in an export or without identifiers, or if the holder cannot tell
            whom its accesses concerned.
        cases: The department's case numbers of the exchanges that this node requested.
        confirmed_ms: Null until the department has confirmed the notice.
    """

    is_incomplete: bool
    notice_id: str
    grant_id: str
    provider: str
    dataset: str
    kind: str | None
    identifiers: tuple[str, ...]
    fields: tuple[str, ...]
    cases: tuple[str, ...]
    received_ms: int
    confirmed_ms: int | None


@dataclass(frozen=True, slots=True)
class RecipientStatus:
    """The state of one notice.

    Attributes:
        is_named: Whether the notice names the person.
        is_delivered: Whether the recipient has the notice, according to the holder.
    """

    grant_id: str
    department: str
    is_named: bool
    is_delivered: bool
    state: NoticeState
    confirmed_ms: int | None


@dataclass(frozen=True, slots=True)
class NoticeStatus:
    """The notices that follow a fulfilled request, except those under grants that are deferred.

    Attributes:
        is_incomplete: The holder has supplied no list, has lost the recorded one, or cannot tell
            exactly who received the data.
        recipients: Null if the holder did not supply a valid list.
        recorded_ms: When the holder recorded the root. Until then, more recipients may be added.
        due_ms: When the root is due.
        is_late: Whether the root is overdue or was recorded after `due_ms`.
    """

    is_incomplete: bool
    request_id: str
    holder: str
    recipients: list[RecipientStatus] | None
    recorded_ms: int | None
    due_ms: int
    is_late: bool


_RECEIVED_LIST, _UNCONFIRMED_LIST = "notices", "unconfirmed-notices"

OPENINGS: Decoder[tuple[NoticeOpening, ...]] = Decoder(
    tuple[NoticeOpening, ...], what="notices", bytes_max=RESPONSE_BYTES_MAX
)
_DELIVERY: Decoder[NoticeDelivery] = Decoder(NoticeDelivery, what="notice", bytes_max=128 * 1024)
_STORED: Decoder[_StoredNotice] = Decoder(_StoredNotice, what="notice", bytes_max=128 * 1024)
_REPORT: Decoder[NoticeReport] = Decoder(NoticeReport, what="notices", bytes_max=RESPONSE_BYTES_MAX)


def _measure_progress(report: NoticeReport) -> tuple[int, ...]:
    """Order the reports of a holder's nodes, whose copies may lag behind."""
    confirmed = sum(each.confirmation is not None for each in report.openings)
    return len(report.leaves), len(report.openings), confirmed, len(report.delivered)


class NoticeService:
    """A department's inbox of notices, and its portal's view of other departments' notices.

    Attributes:
        received_count: Number of notices stored since startup. Event streams watch it.
    """

    def __init__(self, *, node: Node, author: RecordSigner, vault: Vault) -> None:
        self._node = node
        self._author = author
        self._vault = vault
        self.received_count = 0
        self._recovered_holders: set[str] = set()
        self._store_lock = asyncio.Lock()  # a notice must be listed under one time only

    # The recipient's side.

    def iter_received(
        self, *, unconfirmed: bool = False, from_ms: int = 0
    ) -> Iterator[ReceivedNotice]:
        """Yield the notices received from a Unix time on, ordered by that time and id. Blocking."""
        name = _UNCONFIRMED_LIST if unconfirmed else _RECEIVED_LIST
        stored = map(_STORED.decode, self._vault.iter_documents(name, from_ms=from_ms))
        for _, simultaneous in groupby(stored, key=lambda each: each.received_ms):
            yield from sorted(map(self._describe, simultaneous), key=lambda each: each.notice_id)

    def get_received(self, notice_id: bytes) -> ReceivedNotice | None:
        """Return a notice, or None if this node does not have it. Blocking."""
        stored = self._get_stored(notice_id)
        return None if stored is None else self._describe(stored)

    async def confirm(self, notice_id: bytes) -> int:
        """Confirm a notice, and return when it was first confirmed, in Unix time.

        A holder that is offline collects the confirmation later.

        Raises:
            KeyError: This node does not have the notice.
            Unavailable: The vault cannot be written.
        """
        stored = await in_thread(self._get_stored, notice_id)
        if stored is None:
            raise KeyError(notice_id)
        confirmed_ms = await self._mark_confirmed(stored)
        with suppress(RpcError):
            await call_department(self._node, self._author.department, CONFIRMED_METHOD, notice_id)
        with suppress(RpcError):
            holder = self._get_grant(stored.notice).request.provider
            await call_department(self._node, holder, COLLECT_METHOD, encode(stored.notice))
        return confirmed_ms

    async def serve_notice(self, sender: bytes, body: bytes) -> AsyncIterator[ResponsePart]:
        """Handle the `notice` RPC. Responds once the notice is on disk, with any confirmation."""
        try:
            delivery = _DELIVERY.decode(body)
        except Malformed as error:
            raise RpcError("malformed-request", str(error)) from None
        notice = delivery.notice
        self._check_holder(sender, notice.request_id, notice.grant_id)
        try:
            stored = await in_thread(self._get_stored, notice.notice_id)
            if stored is None:
                has_cases = await self._store_cases(delivery)
                await self._put_new(notice, is_incomplete=delivery.is_incomplete or not has_cases)
                self.received_count += 1
            elif stored.is_incomplete and not delivery.is_incomplete:
                await self._complete(delivery)
        except Unavailable as error:
            raise RpcError(*describe_unavailable(error)) from None
        yield encode(NoticeOpening(notice, None if stored is None else self._sign(stored)))

    async def serve_find(self, sender: bytes, body: bytes) -> AsyncIterator[ResponsePart]:
        """Handle the `notice-find` RPC, whose body is a request id followed by a grant id."""
        self._check_holder(sender, body[:HASH_BYTES], body[HASH_BYTES:])
        try:
            found = await in_thread(lambda: list(self._vault.find_documents("notice", body.hex())))
        except Unavailable as error:
            raise RpcError(*describe_unavailable(error)) from None
        yield encode(tuple(NoticeOpening(_STORED.decode(each).notice, None) for each in found))

    def _check_holder(self, sender: bytes, request_id: bytes, grant_id: bytes) -> None:
        holder = self._find_holder(request_id, grant_id)
        if holder is None or not may_act_for(self._node.view(), NodeId(sender), holder):
            raise RpcError("malformed-request", "this node knows of no such correction")

    def _find_holder(self, request_id: bytes, grant_id: bytes) -> str | None:
        """Return the department that may notify this one of a request under a grant, or None."""
        view = self._node.view()
        grant, request = get_grant(view, grant_id), get_subject_request(view, request_id)
        if (
            grant is None
            or request is None
            or not request.requires_notices
            or grant.consumer != self._author.department
            or grant.request.provider != request.body.addressee
        ):
            return None
        return request.body.addressee

    async def run(self) -> None:
        """Call `recover` after startup, until every holder has responded."""
        await self._node.wait_for_backfill()
        await run_periodically(self.recover, interval_s=RECOVERY_RETRY_S)

    async def recover(self) -> float | None:
        """Fetch the confirmed notices that this node may lack. Return `DONE` once it has all.

        Holders send unconfirmed notices again by themselves.
        """
        if not await self._node.certified_barrier(timeout_s=RECOVERY_RETRY_S):
            return None
        holders = await in_thread(lambda: set(iter_providers(self._node.store.get)))
        for holder in holders - self._recovered_holders:
            with suppress(LedgerError, RpcError, Unavailable):
                if is_retired(self._node.view(), holder) or await self._recover_from(holder):
                    self._recovered_holders.add(holder)
        return DONE if holders <= self._recovered_holders else None

    async def _recover_from(self, holder: str) -> bool:
        """Continue from the time that the vault has saved. Return False if the holder is down."""
        job = f"confirmations/{holder}".encode()
        from_ms = (await in_thread(self._vault.get_progress, job)).seen_count
        while True:
            body = encode(ConfirmationsRequest(self._author.department, from_ms))
            responses = await call_department(self._node, holder, CONFIRMATIONS_METHOD, body)
            ends_ms = []
            for page in filter(None, map(OPENINGS.decode, responses)):
                times_ms = [await self._restore(holder, each) for each in page]
                ends_ms.append(max(times_ms))
            later_ms = [each for each in ends_ms if each > from_ms]
            if not later_ms:
                return bool(responses)
            from_ms = min(later_ms)
            await in_thread(self._vault.put_progress, job, Progress(from_ms))

    async def _restore(self, holder: str, opening: NoticeOpening) -> int:
        """Store a notice that this department has confirmed, and return when it did so."""
        notice, confirmation = opening.notice, opening.confirmation
        if confirmation is None:
            raise Malformed("notice", "it has no confirmation")
        ledger_ids = self._node.genesis.ledger_ids
        get_notice_state(self._node.view(), ledger_ids, self._author.department, opening)
        confirmed_ms = confirmation.confirmed_ms
        if self._find_holder(notice.request_id, notice.grant_id) == holder:
            async with self._store_lock:
                stored = await in_thread(self._get_stored, notice.notice_id)
                stored = stored or _StoredNotice(notice, confirmed_ms, None, is_incomplete=True)
                if stored.confirmed_ms is None:
                    await self._put(replace(stored, confirmed_ms=confirmed_ms))
        return confirmed_ms

    async def serve_confirmed(self, sender: bytes, notice_id: bytes) -> AsyncIterator[ResponsePart]:
        """Handle the `notice-confirmed` RPC from another node of this department."""
        if may_act_for(self._node.view(), NodeId(sender), self._author.department):
            stored = await in_thread(self._get_stored, notice_id)
            if stored is not None:
                await self._mark_confirmed(stored)
        yield b"done"

    async def _store_cases(self, delivery: NoticeDelivery) -> bool:
        """Return False if this node has no record of one of the exchanges."""
        notice, has_all = delivery.notice, True
        for exchange_id in delivery.exchange_ids:
            entry = await in_thread(self._vault.get, exchange_id)
            scope = self._vault.get_scope(exchange_id)
            if scope and isinstance(entry, ConsumerEntry) and entry.grant_id == notice.grant_id:
                await self._vault.put_document(
                    "notice-case",
                    notice.notice_id + exchange_id,
                    entry.case.encode(),
                    scope=scope,
                    index=[notice.notice_id.hex()],
                )
            else:
                has_all = False
        return has_all

    async def _complete(self, delivery: NoticeDelivery) -> None:
        """Add the cases that the holder had not found yet when it first sent a notice."""
        is_listed = bool(delivery.exchange_ids) or delivery.notice.subject is None
        if is_listed and await self._store_cases(delivery):
            async with self._store_lock:
                if stored := await in_thread(self._get_stored, delivery.notice.notice_id):
                    await self._put(replace(stored, is_incomplete=False))

    async def _mark_confirmed(self, stored: _StoredNotice) -> int:
        confirmed_ms = stored.confirmed_ms or self._node.clock.now_ms()
        async with self._store_lock:
            await self._put(replace(stored, confirmed_ms=confirmed_ms))
        return confirmed_ms

    async def _put_new(self, notice: Notice, *, is_incomplete: bool) -> None:
        async with self._store_lock:
            await self._vault.wait_for_writes()  # a cancelled delivery may still be written
            if await in_thread(self._get_stored, notice.notice_id) is None:
                await self._put(
                    _StoredNotice(notice, self._node.clock.now_ms(), None, is_incomplete)
                )

    async def _put(self, stored: _StoredNotice) -> None:
        notice_id, scope = stored.notice.notice_id, Scope(stored.notice.request_id, 0)
        listings = (
            Listing(_RECEIVED_LIST, stored.received_ms),
            Listing(_UNCONFIRMED_LIST, stored.received_ms, is_listed=stored.confirmed_ms is None),
        )
        index = [(stored.notice.request_id + stored.notice.grant_id).hex()]
        await self._vault.put_document(
            "notice", notice_id, encode(stored), scope=scope, index=index, listings=listings
        )

    def _get_stored(self, notice_id: bytes) -> _StoredNotice | None:
        content = self._vault.get_document("notice", notice_id)
        return None if content is None else _STORED.decode(content)

    def _sign(self, stored: _StoredNotice) -> Confirmation | None:
        """Sign on demand, so that the signature is by the current record key."""
        if stored.confirmed_ms is None:
            return None
        identity = self._author.identity
        statement = notice_confirmation_statement(
            self._node.ledger_id, stored.notice.notice_id, stored.confirmed_ms
        )
        signature = identity.sign_record(statement)
        return Confirmation(stored.confirmed_ms, identity.record_key, signature)

    def _describe(self, stored: _StoredNotice) -> ReceivedNotice:
        notice, subject = stored.notice, stored.notice.subject
        terms = self._get_grant(notice).request
        cases = self._vault.find_documents("notice-case", notice.notice_id.hex())
        return ReceivedNotice(
            is_incomplete=stored.is_incomplete,
            notice_id=notice.notice_id.hex(),
            grant_id=notice.grant_id.hex(),
            provider=terms.provider,
            dataset=terms.dataset,
            kind=None if subject is None else subject.kind,
            identifiers=() if subject is None else subject.identifiers,
            fields=() if subject is None else subject.fields,
            cases=tuple(sorted({case.decode() for case in cases if case})),
            received_ms=stored.received_ms,
            confirmed_ms=stored.confirmed_ms,
        )

    def _get_grant(self, notice: Notice) -> Grant:
        grant = get_grant(self._node.view(), notice.grant_id)
        if grant is None:
            raise Malformed("notice", "its grant does not exist")
        return grant

    # The portal's side.

    async def fetch_status(self, request_id: bytes, id_token: str) -> NoticeStatus | None:
        """Return the notices of the signed-in person's request, or None if it requires none."""
        request = get_subject_request(self._node.view(), request_id)
        if request is None or not request.requires_notices:
            return None
        return await self.build_status(request, await self.fetch_report(request, id_token))

    async def fetch_report(
        self, request: SubjectRequestState, id_token: str
    ) -> NoticeReport | None:
        """Return the holder's report, or None if no node has one for the signed-in person."""
        holder = request.body.addressee
        body = encode(NoticeReportRequest(self._author.department, id_token, request.request_id))
        with suppress(Malformed, RpcError):
            responses = await call_department(self._node, holder, REPORT_METHOD, body)
            return max(map(_REPORT.decode, responses), key=_measure_progress, default=None)
        return None

    async def build_status(
        self, request: SubjectRequestState, report: NoticeReport | None
    ) -> NoticeStatus:
        """Combine a holder's report with the ledger, from which alone the lateness is derived."""
        recipients, holder = None, request.body.addressee
        if report is not None:
            with suppress(BadSignature, Malformed):
                recipients = await in_thread(self._list_recipients, report)
        due_ms = get_notices_due_ms(self._node.view(), request)
        recorded_ms = None if request.notices is None else request.notices.event.time_ms
        # A holder whose data had never been read has nobody to notify.
        stored = get_provider_periods(self._node.view(), holder)
        was_read = stored.expired_until_ms > 0 or any(
            period.unused_until_ms < (request.ended_ms or 0) for period in stored.periods
        )
        is_late = was_read and (recorded_ms or self._node.clock.now_ms()) > due_ms
        is_incomplete = report is None or recipients is None or report.is_incomplete
        return NoticeStatus(
            is_incomplete,
            request.request_id.hex(),
            holder,
            recipients,
            recorded_ms,
            due_ms,
            is_late,
        )

    def _list_recipients(self, report: NoticeReport) -> list[RecipientStatus]:
        view, ledger_ids = self._node.view(), self._node.genesis.ledger_ids
        recipients = []
        for opening in report.openings:
            notice, confirmation = opening.notice, opening.confirmation
            consumer = self._get_grant(notice).consumer
            recipients.append(
                RecipientStatus(
                    grant_id=notice.grant_id.hex(),
                    department=consumer,
                    is_named=notice.subject is not None,
                    is_delivered=notice.notice_id in report.delivered,
                    state=get_notice_state(view, ledger_ids, consumer, opening),
                    confirmed_ms=None if confirmation is None else confirmation.confirmed_ms,
                )
            )
        return recipients
