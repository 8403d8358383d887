"""Keeps the documents of a request in the vaults of all nodes of its author and its addressee.

After a node records a request or a decision, it sends the parts that it has to the other nodes,
which return their own. A node that missed them fetches them later (`document_sync`).

The addressee verifies the ID token as of the block that opened the request. A token therefore stays
valid for a request that is delivered days later, but a portal cannot use it for a later request.
"""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import suppress
from functools import partial
from itertools import islice

from msgspec.structs import replace

from contracts.calendars import DAY_MS
from contracts.consortium import is_retired, may_act_for
from contracts.grants import get_grant
from contracts.periods import period_of
from contracts.state import subject_requests_list
from contracts.subject_requests import (
    RequestContent,
    SubjectRequestState,
    derive_request_id,
    get_subject_request,
)
from ledger.codec import Decoder, encode
from ledger.errors import Malformed
from ledger.types import NodeId
from node.errors import Unavailable, describe_unavailable
from node.exchange.errors import SignInRefused
from node.exchange.vault import Scope, Vault
from node.peers.rpc import ResponsePart, RpcError
from node.privacy.department_rpc import call_department
from node.privacy.document_sync import (
    Attempt,
    Completeness,
    DocumentSync,
    Item,
    RetryLater,
    has_retention_ended,
    wait_for_height,
)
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
from node.system.threads import in_thread

SYNC_METHOD = "subject-request"
"""Name of the RPC that takes and returns `RequestDocuments`."""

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


def _list_absent_ids(state: SubjectRequestState, documents: RequestDocuments) -> list[bytes]:
    """List the document ids of the content and the reply, if they are recorded but absent."""
    absent_ids: list[bytes] = []
    if documents.submission is None:
        absent_ids.append(state.request_id)
    if state.decision is not None and documents.reply is None:
        absent_ids.append(state.request_id + state.decision.commitment)
    return absent_ids


class RequestStore:
    """Stores and replicates the documents of one department's requests.

    Writes raise `Unavailable` if the disk fails, and `Malformed` for invalid or overlong text.
    """

    def __init__(self, node: Node, department: str, vault: Vault, issuer_keys: IssuerKeys) -> None:
        self._node = node
        self._department = department
        self._vault = vault
        self._issuer_keys = issuer_keys
        self.sync = DocumentSync(
            node,
            department,
            vault,
            self,
            kind="request",
            list_key=subject_requests_list(department),
        )

    def get_own_id(self, content: RequestContent) -> bytes:
        """Return the id that a request has if this department is its author."""
        return derive_request_id(self._department, commit_to(self._node.first_ledger_id, content))

    def iter_states(
        self, start: int = 0, *, reverse: bool = False
    ) -> Iterator[SubjectRequestState]:
        """Yield the requests from or to the department, oldest or newest first. Blocking."""
        view = self._node.view()
        for request_id in self.sync.iter_ids(start, reverse=reverse):
            state = get_subject_request(view, request_id)
            assert state is not None, "a listed request is in the state"
            yield state

    def list_unsettled(self) -> list[SubjectRequestState]:
        """List the requests that may be undecided or lack parts, oldest first. Blocking."""
        ids = self.sync.list_unsettled_ids()
        states = map(partial(get_subject_request, self._node.view()), ids)
        return list(filter(None, states))

    def list_page(self, start: int) -> list[SubjectRequestState]:
        """List up to `PAGE_REQUESTS` requests from an index on, oldest first. Blocking."""
        return list(islice(self.iter_states(start), PAGE_REQUESTS))

    def is_past_retention(self, state: SubjectRequestState) -> bool:
        """Return True if a request is destroyed or due for it, even if this node never had it."""
        if self._vault.is_destroyed(Scope(state.request_id, 0)):
            return True
        return has_retention_ended(self._node, state.ended_ms)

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

    async def fetch(self, state: SubjectRequestState) -> RequestDocuments:
        """Return the parts of a request, after asking the other nodes for any that are missing."""
        await self._vault.ready()
        documents = await in_thread(self.load, state)
        if self._is_complete(state, documents):
            return documents
        await self._merge(state, documents, is_from_addressee=False)  # retries the verification
        await self.sync.fetch(state.request_id)
        return await in_thread(self.load, state)

    def is_lost(self, state: SubjectRequestState, documents: RequestDocuments) -> bool:
        """Return True if this node lacks the content or the reply, and no node has a copy."""
        absent_ids = _list_absent_ids(state, documents)
        return bool(absent_ids) and all(map(self.sync.losses.contains, absent_ids))

    def get_item(self, item_id: bytes) -> Item[SubjectRequestState] | None:
        """Return a request on the ledger, or None. Blocking."""
        state = get_subject_request(self._node.view(), item_id)
        if state is None:
            return None
        return Item(item_id, state, state.event.department, state.parties)

    def get_completeness(self, state: SubjectRequestState) -> Completeness:
        """Return whether a request lacks a part, or may still get a reply. Blocking."""
        documents = self.load(state)
        if not self._is_complete(state, documents) and not self.is_lost(state, documents):
            return "missing"
        return "open" if state.decision is None else "final"

    def load_copy(self, state: SubjectRequestState) -> bytes | None:
        """Return the encoded `RequestDocuments`, or None after their retention. Blocking."""
        return None if self.is_past_retention(state) else encode(self.load(state))

    async def merge_copy(self, state: SubjectRequestState, copy: bytes, party: str) -> bool:
        """Store the valid parts of a party's copy. Return True if the request is now complete."""
        is_from_addressee = party == state.body.addressee
        await self._merge(state, _DOCUMENTS.decode(copy), is_from_addressee=is_from_addressee)
        return self._is_complete(state, await in_thread(self.load, state))

    async def give_up(self, attempt: Attempt[SubjectRequestState]) -> None:
        """Mark the parts that no node has as lost. An unverified request is retried later."""
        state = attempt.item.state
        absent_ids = _list_absent_ids(state, await in_thread(self.load, state))
        if absent_ids and attempt.awaited:
            raise RetryLater
        is_author = state.event.department == self._department
        for part_id in absent_ids:
            is_unlisted = is_author and part_id == state.request_id  # its sender cannot find it
            await self.sync.losses.add(
                part_id,
                scope=Scope(state.request_id, 0),
                recorded_ms=state.event.time_ms if is_unlisted else None,
            )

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

    async def deliver(self, state: SubjectRequestState) -> RequestDocuments:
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
        except Malformed as error:
            raise RpcError("malformed-request", str(error)) from None
        if not await wait_for_height(self._node, received.height):
            raise RpcError("busy", "this node does not have the request's block yet")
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
        if self.is_past_retention(state):
            return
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
