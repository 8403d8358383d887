"""Stores the notices that a department has sent, and serves them to those who have lost theirs.

    holder's node ─── request id ──> its other nodes     `notice-outbox` RPC
    recipient ─────── a time ──────> holder's nodes      `notice-confirmations` RPC

Every node of the holder copies an outbox until its notices are recorded and confirmed.
"""

import asyncio
import hmac
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import suppress
from itertools import islice

from msgspec.structs import replace

from audit.notices import Notice, NoticeOpening, NoticeSubject, compute_notices_root
from contracts.consortium import may_act_for
from contracts.grants import get_grant
from contracts.subject_requests import SubjectRequestState, get_subject_request
from ledger.codec import Decoder, Format, encode
from ledger.errors import Malformed
from ledger.types import Hash, Natural, NodeId
from node.credentials.record_signer import RecordSigner
from node.errors import Unavailable, describe_unavailable
from node.exchange.vault import Listing, Scope, Vault
from node.peers.rpc import ResponsePart, RpcError
from node.privacy.department_rpc import RESPONSE_BYTES_MAX, call_department
from node.privacy.notices import CONFIRMATIONS_MAX, ConfirmationsRequest
from node.privacy.subject_requests import SubjectRequestService
from node.runtime.node import Node
from node.system.threads import in_thread

OUTBOX_METHOD = "notice-outbox"


class Outbox(Format, frozen=True):
    """The notices of one request. `until_ms` and `leaves` are set once the list is final.

    Attributes:
        secret: The key from which the notices' blindings and the padding are derived.
        revision: Incremented by each change, so that nodes can tell which copy is newer.
        incomplete: The grants under which accesses to the person's data may not have been found.
    """

    secret: Hash
    revision: Natural = 0
    openings: tuple[NoticeOpening, ...] = ()
    delivered: tuple[Hash, ...] = ()
    incomplete: tuple[Hash, ...] = ()
    until_ms: Natural = 0
    leaves: bytes = b""

    def build_notice(
        self, request_id: bytes, grant_id: bytes, subject: NoticeSubject | None
    ) -> Notice:
        """Return a notice. Its blinding authenticates it, so a recipient cannot make one up."""
        blinding = hmac.digest(self.secret, encode((grant_id, subject)), "sha256")
        return Notice(request_id, grant_id, blinding, subject)

    def build_padding(self, grant_id: bytes) -> bytes:
        """Return the 32-byte leaf of a grant without a notice."""
        return hmac.digest(self.secret, grant_id, "sha256")

    def is_recorded(self, request: SubjectRequestState) -> bool:
        """Return True if this is the list whose root is on the ledger."""
        if request.notices is None or not self.until_ms:
            return False
        return request.notices.root == compute_notices_root(self.leaves)


class OutboxCopy(Format, frozen=True):
    """Response of the `notice-outbox` RPC. `has_decided` is true at the node that decided."""

    has_decided: bool
    outbox: Outbox


_OUTBOX = Decoder[Outbox](Outbox, what="notices", bytes_max=RESPONSE_BYTES_MAX)
_COPY = Decoder[OutboxCopy](OutboxCopy, what="notices", bytes_max=RESPONSE_BYTES_MAX)
_REQUEST = Decoder[ConfirmationsRequest](ConfirmationsRequest, what="request", bytes_max=256)


class OutboxStore:
    """One department's outboxes. Its methods raise `Unavailable` if the vault is inaccessible."""

    def __init__(
        self, node: Node, author: RecordSigner, vault: Vault, requests: SubjectRequestService
    ) -> None:
        self._node = node
        self._author = author
        self._vault = vault
        self._requests = requests
        self._lock = asyncio.Lock()

    async def load(self, request_id: bytes) -> Outbox:
        """Return a request's outbox. It has revision 0 if this node has not stored one."""
        content = await in_thread(self._vault.get_document, "notice-outbox", request_id)
        if content is None:
            return Outbox(self._author.identity.derive("notice", request_id))
        return _OUTBOX.decode(content)

    async def update(self, request_id: bytes, change: Callable[[Outbox], Outbox]) -> Outbox:
        """Change an outbox atomically and durably, and return the result."""
        async with self._lock:
            previous = await self.load(request_id)
            outbox = change(previous)
            if outbox != previous or not previous.revision:
                outbox = replace(outbox, revision=previous.revision + 1)
                await self._store(request_id, outbox)
        return outbox

    async def sync(self, request: SubjectRequestState) -> bool:
        """Adopt the best copy of the department's nodes. Return True if the decider responded."""
        request_id, department = request.request_id, self._author.department
        copies: list[OutboxCopy] = []
        with suppress(RpcError):
            responses = await call_department(self._node, department, OUTBOX_METHOD, request_id)
            copies += map(_COPY.decode, responses)
        async with self._lock:
            own = await self.load(request_id)
            candidates = [own, *(each.outbox for each in copies)]
            best = max(candidates, key=lambda each: (each.is_recorded(request), each.revision))
            if best != own:
                await self._store(request_id, best)
        return any(each.has_decided for each in copies)

    async def serve_copy(self, sender: bytes, request_id: bytes) -> AsyncIterator[ResponsePart]:
        """Handle the `notice-outbox` RPC from a node of this department."""
        view = self._node.view()
        request = get_subject_request(view, request_id)
        if request is None or not may_act_for(view, NodeId(sender), self._author.department):
            raise RpcError("unknown-subject-request", "this node has no such notices")
        try:
            reply = (await in_thread(self._requests.store.load, request)).reply
            outbox = await self.load(request_id)
        except Unavailable as error:
            raise RpcError(*describe_unavailable(error)) from None
        has_decided = reply is not None and self._requests.is_own_reply(request_id, reply)
        yield encode(OutboxCopy(has_decided, outbox))

    async def serve_confirmations(self, sender: bytes, body: bytes) -> AsyncIterator[ResponsePart]:
        """Handle the `notice-confirmations` RPC from a node of the recipient."""
        try:
            query = _REQUEST.decode(body)
            if not may_act_for(self._node.view(), NodeId(sender), query.consumer):
                raise Malformed("request", "the sender does not serve this recipient")
            confirmed = await in_thread(self._list_confirmed, query)
        except Malformed as error:
            raise RpcError("malformed-request", str(error)) from None
        except Unavailable as error:
            raise RpcError(*describe_unavailable(error)) from None
        yield encode(confirmed)

    def _list_confirmed(self, query: ConfirmationsRequest) -> tuple[NoticeOpening, ...]:
        name = self._get_list_name(query.consumer)
        times_ms: dict[NoticeOpening, int] = {}
        stored = self._vault.iter_documents(name, from_ms=query.from_ms)
        for outbox in map(_OUTBOX.decode, islice(stored, CONFIRMATIONS_MAX)):
            for opening, listing in self._iter_listings(outbox):
                if listing.name == name and listing.time_ms >= query.from_ms:
                    times_ms[opening] = listing.time_ms
        return tuple(sorted(times_ms, key=lambda each: times_ms[each])[:CONFIRMATIONS_MAX])

    async def _store(self, request_id: bytes, outbox: Outbox) -> None:
        """Store an outbox, listed once for each of its confirmations."""
        previous = self._iter_listings(await self.load(request_id))
        listings = [listing._replace(is_listed=False) for _, listing in previous]
        listings += (listing for _, listing in self._iter_listings(outbox))
        scope = Scope(request_id, 0)
        await self._vault.put_document(
            "notice-outbox", request_id, encode(outbox), scope=scope, listings=listings
        )

    def _iter_listings(self, outbox: Outbox) -> Iterator[tuple[NoticeOpening, Listing]]:
        for opening in outbox.openings:
            grant = get_grant(self._node.view(), opening.notice.grant_id)
            if grant is not None and opening.confirmation is not None:
                name = self._get_list_name(grant.consumer)
                yield opening, Listing(name, opening.confirmation.confirmed_ms)

    def _get_list_name(self, consumer: str) -> str:
        """Hide the recipient, because the names of lists are stored as plaintext."""
        return self._author.identity.derive("confirmed-notices", consumer.encode()).hex()
