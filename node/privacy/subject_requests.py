"""One workflow for all requests about a person's data: submit, read and decide.

    author ──── stores the content, records `subject-request.open` ────> the deadline runs
    addressee ── stores the reply, records `subject-request.decide` ───> the request has ended

The author is a portal, the addressee itself for a letter, or a department that doubts data that it
received. Neither step needs the other party to be online: `node.privacy.request_store` delivers the
texts. Pages and routes use this service through `node.http.routes.subject_requests`, which logs
access to identifiers and converts errors.
"""

import asyncio
import secrets
import unicodedata
from hashlib import sha256
from heapq import nsmallest
from itertools import islice

from msgspec.structs import replace

from contracts.catalogue import get_dataset, parse_description
from contracts.consortium import is_retired
from contracts.grants import get_grant
from contracts.subject_requests import (
    NOTIFIED_KINDS,
    Origin,
    Outcome,
    RequestContent,
    RequestDraft,
    SubjectRequestDecide,
    SubjectRequestOpen,
    SubjectRequestState,
    find_addressee_refusal,
    get_subject_request,
)
from ledger.codec import Format, encode
from ledger.store_keys import read_document
from node.credentials.record_signer import RecordSigner, UnsignedRecord
from node.privacy.document_sync import DocumentGaps
from node.privacy.id_token import VerifiedSubject
from node.privacy.lookup_rate_limiter import LookupRateLimiter
from node.privacy.request_documents import (
    Access,
    BlindedAccess,
    Reply,
    RequestDocuments,
    Status,
    SubjectRequest,
    Submission,
    commit_to,
)
from node.privacy.request_store import UNRECORDED_MS, RequestStore, get_index_value
from node.replica.ports import Rejected
from node.runtime.node import Node, OutcomeUnknown
from node.system.threads import in_thread

REQUESTS_MAX = 50
"""Maximum number of a person's open requests at one author, and of those listed for her."""

_ALREADY_RECORDED = ("duplicate-subject-request", "replayed")


class RequestRefused(Exception):
    """A request was not submitted or decided.

    Attributes:
        code: A code from `contracts.refusals`, or a problem type from `node.handlers.problems`.
    """

    def __init__(self, code: str, detail: str) -> None:
        super().__init__(f"{code}: {detail}")
        self.code = code
        self.detail = detail


class SubjectRequestService:
    """Submits, reads and decides the requests from or to one department.

    Operations raise `RequestRefused`, and the errors of `RequestStore`.
    """

    def __init__(self, node: Node, author: RecordSigner, store: RequestStore) -> None:
        self.store = store
        self._node = node
        self._author = author
        self._rate_limiter = LookupRateLimiter()
        self._submit_lock = asyncio.Lock()

    async def submit(
        self,
        draft: RequestDraft,
        *,
        origin: Origin,
        actor: str,
        person: VerifiedSubject | None = None,
        id_token: str = "",
        identifiers: tuple[str, ...] = (),
        access: Access | None = None,
    ) -> SubjectRequest:
        """Store a request, record it, and deliver it to the addressee's nodes that are online.

        Idempotent: while an equal request is open, that one is returned.

        Args:
            actor: The name in the record's header.
            person: For a portal, whom `id_token` identifies.
            identifiers: For the other origins, the data subject's identifiers.
        """
        draft = replace(draft, text=_normalize(draft.text), fields=tuple(sorted({*draft.fields})))
        await in_thread(self._validate, draft, access)
        first_ledger_id, now_ms = self._node.first_ledger_id, self._node.clock.now_ms()
        if person is not None and self._rate_limiter.acquire(person.principal, now_ms):
            raise RequestRefused("too-many-subject-requests", "too many were sent within an hour")
        blinded = None if access is None else BlindedAccess(access, secrets.token_bytes(32))
        new = RequestContent(
            draft=draft,
            origin=origin,
            sender="" if person is None else person.principal,
            identifiers=identifiers if person is None else person.identifiers,
            is_represented=person is not None and person.represents_until_ms is not None,
            access_commitment=None if blinded is None else commit_to(first_ledger_id, blinded),
            created_ms=now_ms,
            blinding=secrets.token_bytes(32),
        )
        await self.store.sync.sync_now()  # a restored node may lack an equal request
        async with self._submit_lock:
            content = await in_thread(self._deduplicate, new, access)
            request_id = self.store.get_own_id(content)
            is_recorded = self.get_state(request_id) is not None
            if not is_recorded:
                await self.store.put_submission(request_id, Submission(content, id_token, False))
            if content is new and blinded is not None:
                await self.store.put_access(blinded)
        if not is_recorded:
            body = SubjectRequestOpen(
                draft.addressee, draft.kind, commit_to(first_ledger_id, content)
            )
            await self._record("subject-request.open", body, actor)
        return await self._deliver(request_id)

    def _validate(self, draft: RequestDraft, access: Access | None) -> None:
        view = self._node.view()
        if (refusal := find_addressee_refusal(view, draft.addressee)) is not None:
            raise RequestRefused(refusal.code, refusal.detail)
        if access is not None:
            grant = get_grant(view, access.grant_id)
            is_explanation = draft.kind == "explanation"
            party = grant and (grant.consumer if is_explanation else grant.request.provider)
            if party != draft.addressee:
                role = "consumer" if is_explanation else "provider"
                raise RequestRefused("invalid-request", f"address the {role} of the access")
        if draft.dataset is None:
            if draft.kind in NOTIFIED_KINDS or draft.fields:
                raise RequestRefused("invalid-request", "name the dataset that is concerned")
            return
        name = f"{draft.addressee}/{draft.dataset}"
        dataset = get_dataset(view, draft.addressee, draft.dataset)
        if dataset is None:
            raise RequestRefused("invalid-request", f"there is no dataset {name}")
        description = parse_description(read_document(view.reader.get, dataset.document))
        if unknown := sorted({*draft.fields} - {field.name for field in description.fields}):
            raise RequestRefused("invalid-request", f"{name} has no field {unknown[0]}")

    def _deduplicate(self, new: RequestContent, access: Access | None) -> RequestContent:
        """Return an equal request that is open or not yet recorded, or else `new`. Blocking."""
        open_count = 0
        for content in self.store.find(get_index_value(new)):
            state = self.get_state(self.store.get_own_id(content))
            if state is not None and self.get_status(state) not in ("open", "overdue"):
                continue
            if state is None and content.created_ms < new.created_ms - UNRECORDED_MS // 2:
                continue  # it is about to be destroyed
            blinded = self.store.load_access(content)
            same_access = (None if blinded is None else blinded.access) == access
            terms = (content.draft, content.origin, content.identifiers)
            if same_access and terms == (new.draft, new.origin, new.identifiers):
                return content
            open_count += state is not None
        if open_count >= REQUESTS_MAX:
            raise RequestRefused("too-many-subject-requests", f"{open_count} are already open")
        return new

    async def decide(
        self, state: SubjectRequestState, outcome: Outcome, text: str, *, actor: str
    ) -> SubjectRequest:
        """Decide a request to this department. Repeating the same decision has no effect.

        Args:
            text: What was done, or the reason for the rejection. The sender reads it.
        """
        if state.body.addressee != self._author.department:
            raise RequestRefused("not-the-addressee", f"{state.body.addressee} must decide it")
        request, text = await self.get(state), _normalize(text)
        if state.decision is not None:
            if (request.status, request.reply) == (outcome, text):
                return request
            raise RequestRefused("subject-request-decided", f"it was {state.decision.outcome}")
        if outcome == "fulfilled" and not request.is_verified:
            raise RequestRefused("request-not-verified", "it can only be rejected")
        # Derived, so that concurrent attempts build the same record.
        reply = self._build_reply(state.request_id, text)
        await self.store.put_reply(state.request_id, reply)
        body = SubjectRequestDecide(
            state.request_id, outcome, commit_to(self._node.first_ledger_id, reply)
        )
        await self._record("subject-request.decide", body, actor)
        return await self._deliver(state.request_id)

    def _build_reply(self, request_id: bytes, text: str) -> Reply:
        return Reply(text, self._author.identity.derive("reply", request_id, text.encode()))

    def is_own_reply(self, request_id: bytes, reply: Reply) -> bool:
        """Return True if this node made the decision, and not another one of the department."""
        return reply == self._build_reply(request_id, reply.text)

    async def _record(self, kind: str, body: Format, actor: str) -> None:
        key = (kind, sha256(encode(body)).hexdigest())  # a retry waits for the same record
        record = self._author.build(UnsignedRecord(kind, body, actor), idempotency=key).to_bytes()
        timeout_s = self._node.config.http.wait_timeout_ms / 1000
        outcome = await self._node.submit(record, wait="certified", timeout_s=timeout_s)
        if isinstance(outcome, OutcomeUnknown):
            raise RequestRefused("unknown-outcome", "the record is still pending; send it again")
        if isinstance(outcome, Rejected) and outcome.code not in _ALREADY_RECORDED:
            raise RequestRefused(outcome.code, outcome.detail)

    async def _deliver(self, request_id: bytes) -> SubjectRequest:
        state = self.get_state(request_id)
        if state is None:  # a concurrent duplicate was executed, but is not yet stored
            raise RequestRefused("unknown-outcome", "the record is still pending; send it again")
        return self._describe(state, await self.store.deliver(state))

    def get_state(self, request_id: bytes) -> SubjectRequestState | None:
        """Return the public state of a request from or to this department, or None."""
        state = get_subject_request(self._node.view(), request_id)
        return state if state is not None and self._author.department in state.parties else None

    def get_status(self, state: SubjectRequestState) -> Status:
        """Return a request's current status."""
        if state.decision is not None:
            return state.decision.outcome
        if is_retired(self._node.view(), state.body.addressee):
            return "abandoned"
        return "overdue" if state.is_overdue(self._node.clock.now_ms()) else "open"

    async def get(self, state: SubjectRequestState) -> SubjectRequest:
        """Return a request with its personal data. Log the access before showing it to staff."""
        return self._describe(state, await self.store.fetch(state))

    def list_by_deadline(
        self, *, is_decided: bool = False, is_sent: bool = False, limit: int = 500
    ) -> list[SubjectRequestState]:
        """List open requests, earliest deadline first, or decided ones, latest first. Blocking.

        Args:
            is_sent: List the requests to other departments instead of those to this one.
        """
        listed = self.store.iter_states(reverse=True) if is_decided else self.store.list_unsettled()
        states = (
            state
            for state in listed
            if (state.decision is not None) == is_decided
            and (state.body.addressee != self._author.department) == is_sent
        )
        if is_decided:
            return list(islice(states, limit))
        return nsmallest(limit, states, key=lambda state: state.deadline_ms)

    async def list_for_person(
        self, person: VerifiedSubject
    ) -> tuple[list[SubjectRequest], DocumentGaps]:
        """List the requests that a person sent through this portal, open ones first, newest first.

        A guardian sees those that she sent for a child only while she acts for that child.

        Returns:
            The requests, and what the list may lack.
        """

        def find_states() -> list[SubjectRequestState]:
            states = (
                self.get_state(self.store.get_own_id(content))
                for name in person.names
                for content in self.store.find(name)
                if person.is_sender_of(content)
            )
            return nsmallest(
                REQUESTS_MAX,
                filter(None, states),
                key=lambda state: (state.decision is not None, -state.event.height),
            )

        gaps = await self.store.sync.find_gaps()
        return await asyncio.gather(*map(self.get, await in_thread(find_states))), gaps

    def _describe(self, state: SubjectRequestState, documents: RequestDocuments) -> SubjectRequest:
        submission, blinded, reply = documents.submission, documents.access, documents.reply
        return SubjectRequest(
            state=state,
            status=self.get_status(state),
            content=None if submission is None else submission.content,
            is_verified=submission is not None and submission.is_verified,
            access=None if blinded is None else blinded.access,
            reply=None if reply is None else reply.text,
            is_lost=self.store.is_lost(state, documents),
        )


def _normalize(text: str) -> str:
    return unicodedata.normalize("NFC", text.replace("\r\n", "\n").strip())
