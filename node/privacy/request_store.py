"""Keeps the documents of a request in the vaults of all nodes of its author and its addressee.

One RPC replicates them: the caller sends the parts that it has, and the other node returns its own.
A node calls it after it records a request or a decision, and whenever the ledger commits to a part
that it lacks. So a node that was offline, or was restored from a backup, catches up by itself.

The addressee verifies the ID token as of the block that opened the request. A token therefore stays
valid for a request that is delivered days later, but a portal cannot use it for a later request.
"""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import aclosing, suppress
from functools import partial
from itertools import islice

from msgspec.structs import replace

from contracts.calendars import DAY_MS
from contracts.consortium import is_retired, may_act_for
from contracts.grants import get_grant
from contracts.periods import period_of
from contracts.retention import get_document_retention_ms
from contracts.state import subject_requests_list
from contracts.subject_requests import (
    RequestContent,
    SubjectRequestState,
    derive_request_id,
    get_subject_request,
)
from ledger import store_keys
from ledger.codec import Decoder, encode
from ledger.errors import Malformed
from ledger.types import NodeId
from node.errors import Unavailable, describe_unavailable
from node.exchange.errors import SignInRefused
from node.exchange.vault import Progress, Scope, Vault
from node.peers.rpc import ResponsePart, RpcError
from node.privacy.department_rpc import RPC_TIMEOUT_S, call_department
from node.privacy.id_token import verify_recorded_id_token
from node.privacy.issuer_keys import IssuerKeys
from node.privacy.request_documents import (
    Access,
    BlindedAccess,
    Reply,
    RequestDocuments,
    Submission,
    commit_to,
)
from node.runtime.node import Node
from node.system.periodic import run_periodically
from node.system.threads import in_thread

SYNC_METHOD = "subject-request"
"""Name of the RPC that takes and returns `RequestDocuments`."""

SYNC_INTERVAL_S = 30.0
"""Interval at which a node fetches the parts that it lacks. Reading a request fetches them too."""

UNRECORDED_MS = 2 * DAY_MS
"""How long a request or consent is kept that never reached the ledger, such as during an outage."""

PAGE_REQUESTS = 1_000
"""Number of new requests that a background job reads from the ledger at a time."""

DOCUMENTS_BYTES_MAX = 128 * 1024

_SUBMISSION_KIND, _ACCESS_KIND, _REPLY_KIND = "request", "request-access", "request-reply"

_SUBMISSION = Decoder[Submission](Submission, what="request", bytes_max=DOCUMENTS_BYTES_MAX)
_ACCESS = Decoder[BlindedAccess](BlindedAccess, what="access", bytes_max=DOCUMENTS_BYTES_MAX)
_REPLY = Decoder[Reply](Reply, what="reply", bytes_max=DOCUMENTS_BYTES_MAX)
_DOCUMENTS = Decoder[RequestDocuments](
    RequestDocuments, what="request", bytes_max=DOCUMENTS_BYTES_MAX
)


def get_index_value(content: RequestContent) -> str:
    """Return the value under which a request is found: its sender, or else its data subject."""
    return content.sender or repr(content.identifiers)


def find_submitted_ms(vault: Vault, request_id: bytes) -> int | None:
    """Return the Unix time at which a stored request was submitted, or None. Blocking."""
    stored = vault.get_document(_SUBMISSION_KIND, request_id)
    return None if stored is None else _SUBMISSION.decode(stored).content.created_ms


class RequestStore:
    """Stores and replicates the documents of one department's requests.

    Writes raise `Unavailable` if the disk fails, and `Malformed` for invalid or overlong text.
    """

    def __init__(self, node: Node, department: str, vault: Vault, issuer_keys: IssuerKeys) -> None:
        self._node = node
        self._department = department
        self._vault = vault
        self._issuer_keys = issuer_keys
        self._job = b"requests" + node.ledger_id
        self._seen_count, unsettled = vault.get_progress(self._job)
        self._unsettled = dict.fromkeys(unsettled)  # ids of the seen requests that need more work

    def get_own_id(self, content: RequestContent) -> bytes:
        """Return the id that a request has if this department is its author."""
        return derive_request_id(self._department, commit_to(self._node.first_ledger_id, content))

    def iter_states(
        self, start: int = 0, *, reverse: bool = False
    ) -> Iterator[SubjectRequestState]:
        """Yield the requests from or to the department, oldest or newest first. Blocking."""
        view = self._node.view()
        prefix = store_keys.LIST_ITEM + store_keys.hash_key(subject_requests_list(self._department))
        first = prefix + start.to_bytes(8, "big")
        for _, request_id in view.reader.scan(
            first, store_keys.prefix_end(prefix), reverse=reverse
        ):
            state = get_subject_request(view, request_id)
            assert state is not None, "a listed request is in the state"
            yield state

    def list_unsettled(self) -> list[SubjectRequestState]:
        """List the requests that may be undecided or lack parts, oldest first. Blocking."""
        start = self._seen_count  # read first: `_catch_up` adds an id before it counts it
        seen = self._list_seen_unsettled()
        return list({each.request_id: each for each in (*seen, *self.iter_states(start))}.values())

    def _list_seen_unsettled(self) -> list[SubjectRequestState]:
        states = map(partial(get_subject_request, self._node.view()), tuple(self._unsettled))
        return list(filter(None, states))

    def list_page(self, start: int) -> list[SubjectRequestState]:
        """List up to `PAGE_REQUESTS` requests from an index on, oldest first. Blocking."""
        return list(islice(self.iter_states(start), PAGE_REQUESTS))

    def is_past_retention(self, state: SubjectRequestState) -> bool:
        """Return True if a request is destroyed or due for it, even if this node never had it."""
        if self._vault.is_destroyed(Scope(state.request_id, 0)):
            return True
        retention_ms = get_document_retention_ms(self._node.view())
        ended_ms = state.ended_ms
        return ended_ms is not None and ended_ms + retention_ms <= self._node.clock.now_ms()

    def find(self, index_value: str) -> list[RequestContent]:
        """Return the requests with an index value, including unrecorded ones. Blocking."""
        stored = self._vault.find_documents(_SUBMISSION_KIND, index_value)
        return [_SUBMISSION.decode(each).content for each in stored]

    def load(self, state: SubjectRequestState) -> RequestDocuments:
        """Return the parts of a request that this node has. Blocking."""
        stored = self._vault.get_document(_SUBMISSION_KIND, state.request_id)
        submission = None if stored is None else _SUBMISSION.decode(stored)
        access = None if submission is None else self.load_access(submission.content)
        reply = None
        if state.decision is not None:
            reply_id = state.request_id + state.decision.commitment
            stored = self._vault.get_document(_REPLY_KIND, reply_id)
            reply = None if stored is None else _REPLY.decode(stored)
        height = (state.decision or state).event.height
        return RequestDocuments(state.request_id, height, submission, access, reply)

    def load_access(self, content: RequestContent) -> BlindedAccess | None:
        """Return the access that a request is about, if this node has it. Blocking."""
        commitment = content.access_commitment
        stored = None if commitment is None else self._vault.get_document(_ACCESS_KIND, commitment)
        return None if stored is None else _ACCESS.decode(stored)

    async def put_submission(self, request_id: bytes, submission: Submission) -> None:
        """Store or replace a request's content."""
        encoded = encode(submission)
        index = [get_index_value(_SUBMISSION.decode(encoded).content)]
        await self._vault.put_document(
            _SUBMISSION_KIND, request_id, encoded, scope=Scope(request_id, 0), index=index
        )

    async def put_access(self, blinded: BlindedAccess) -> None:
        """Store an access in the scope of its receipt."""
        commitment = commit_to(self._node.first_ledger_id, blinded)
        scope = self._get_receipt_scope(blinded.access)
        await self._vault.put_document(_ACCESS_KIND, commitment, encode(blinded), scope=scope)

    def _get_receipt_scope(self, access: Access) -> Scope:
        scope = None if access.exchange_id is None else self._vault.get_scope(access.exchange_id)
        return scope or Scope(access.grant_id, period_of(self._node.view(), access.time_ms))

    async def put_reply(self, request_id: bytes, reply: Reply) -> None:
        """Store a reply. If there are several, `load` returns the one that the ledger accepted."""
        encoded = encode(reply)
        document_id = request_id + commit_to(self._node.first_ledger_id, _REPLY.decode(encoded))
        await self._vault.put_document(
            _REPLY_KIND, document_id, encoded, scope=Scope(request_id, 0)
        )

    async def run(self) -> None:
        """Fetch missing parts periodically, until cancelled."""
        await run_periodically(self._catch_up, interval_s=SYNC_INTERVAL_S)

    async def _catch_up(self) -> float | None:
        page = await in_thread(self.list_page, self._seen_count)
        for state in page:
            self._unsettled[state.request_id] = None
            self._seen_count += 1
        for state in await in_thread(self._list_seen_unsettled):
            is_complete = self._is_complete(state, await self.fetch(state))
            if is_complete and state.decision is not None:
                self._unsettled.pop(state.request_id, None)
        progress = Progress(self._seen_count, tuple(self._unsettled))
        await in_thread(self._vault.put_progress, self._job, progress)
        return 0.0 if len(page) == PAGE_REQUESTS else None

    async def fetch(self, state: SubjectRequestState) -> RequestDocuments:
        """Return the parts of a request, after asking the other nodes for any that are missing."""
        documents = await in_thread(self.load, state)
        return documents if self._is_complete(state, documents) else await self.sync(state)

    def _is_complete(self, state: SubjectRequestState, documents: RequestDocuments) -> bool:
        """Return True if the other nodes have nothing to add. The access comes with the content."""
        if self.is_past_retention(state):
            return True
        submission = documents.submission
        if submission is None:
            return False
        if state.decision is not None:
            return documents.reply is not None
        return submission.is_verified or state.body.addressee != self._department

    async def sync(self, state: SubjectRequestState) -> RequestDocuments:
        """Exchange parts with the reachable nodes of both parties. Return what this node has."""
        documents = await in_thread(self.load, state)
        await self._merge(state, documents, is_from_addressee=False)  # retries the verification

        async def sync_with(party: str) -> None:
            with suppress(Malformed, RpcError):  # the next attempt follows periodically
                for body in await call_department(
                    self._node, party, SYNC_METHOD, encode(documents)
                ):
                    is_addressee = party == state.body.addressee
                    await self._merge(
                        state, _DOCUMENTS.decode(body), is_from_addressee=is_addressee
                    )

        view = self._node.view()
        await asyncio.gather(*(sync_with(p) for p in state.parties if not is_retired(view, p)))
        return await in_thread(self.load, state)

    async def serve(self, sender: bytes, body: bytes) -> AsyncIterator[ResponsePart]:
        """Handle the `subject-request` RPC from a node of the request's author or addressee."""
        try:
            received = _DOCUMENTS.decode(body)
            heights = self._node.events.heights(received.height - 1, certified=False)
            async with asyncio.timeout(RPC_TIMEOUT_S), aclosing(heights):
                await anext(heights, None)
        except Malformed as error:
            raise RpcError("malformed-request", str(error)) from None
        except TimeoutError:
            raise RpcError("busy", "this node does not have the request's block yet") from None
        view = self._node.view()
        state = get_subject_request(view, received.request_id)
        parties = frozenset() if state is None else state.parties
        senders = [party for party in parties if may_act_for(view, NodeId(sender), party)]
        if state is None or not senders or self._department not in parties:
            raise RpcError("unknown-subject-request", "both nodes must serve one of its parties")
        try:
            await self._merge(state, received, is_from_addressee=state.body.addressee in senders)
        except Unavailable as error:
            raise RpcError(*describe_unavailable(error)) from None
        yield encode(await in_thread(self.load, state))

    async def _merge(
        self, state: SubjectRequestState, received: RequestDocuments, *, is_from_addressee: bool
    ) -> None:
        """Store the received parts that this node lacks, if the ledger commits to them."""
        own, decision = await in_thread(self.load, state), state.decision
        reply, submission, access = received.reply, received.submission, received.access
        commit = partial(commit_to, self._node.first_ledger_id)
        if reply and not own.reply and decision and commit(reply) == decision.commitment:
            await self.put_reply(state.request_id, reply)
        if submission is None or commit(submission.content) != state.body.commitment:
            return
        if access and not own.access and commit(access) == submission.content.access_commitment:
            await self.put_access(access)
        if own.submission is not None and own.submission.is_verified:
            return
        is_verified = state.body.addressee == self._department and (
            (is_from_addressee and submission.is_verified) or await self._verify(state, received)
        )
        if own.submission is None or is_verified:
            await self.put_submission(
                state.request_id, replace(submission, is_verified=is_verified)
            )

    async def _verify(self, state: SubjectRequestState, documents: RequestDocuments) -> bool:
        """Return True if a request matches its record, and its author was entitled to make it."""
        assert documents.submission is not None, "the caller has checked the commitment"
        content, author = documents.submission.content, state.event.department
        view, draft = self._node.view(), content.draft
        if (draft.kind, draft.addressee) != (state.body.kind, state.body.addressee):
            return False
        if content.origin == "letter":
            return author == self._department
        if content.origin == "department":
            if documents.access is None:
                return False
            grant = get_grant(view, documents.access.access.grant_id)
            return (
                grant is not None
                and (grant.consumer, draft.kind) == (author, "rectification")
                and grant.request.dataset_name == f"{draft.addressee}/{draft.dataset}"
            )
        token = documents.submission.id_token
        try:
            person = await verify_recorded_id_token(
                self._node, token, self._issuer_keys, event=state.event
            )
        except SignInRefused:
            return False
        proven = (person.principal, person.identifiers, person.represents_until_ms is not None)
        return proven == (content.sender, content.identifiers, content.is_represented)
