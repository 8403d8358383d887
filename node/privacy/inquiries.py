"""Data subjects' inquiries to the departments that used their data, and the replies.

All members can read the ledger, so it records only which department was asked and when. The
person's identity and the texts are stored in the vaults of that department's nodes:

    portal ────── inquiry, ID token ──> department's nodes   `subject-inquiry` RPC
       └───────── inquiry.open ───────> ledger               commitment to the inquiry
    department ── inquiry.reply ──────> ledger               commitment to the reply
    portal ────── ID token ───────────> department's nodes   `subject-replies` RPC

The department verifies the ID token itself, as it does for access logs. It stores every reply that
a steward sends, and shows the person the one that the ledger commits to.
"""

import asyncio
import re
from collections.abc import AsyncIterator, Sequence
from heapq import nlargest
from itertools import chain
from typing import Annotated, Literal

import msgspec
import structlog
from msgspec import Meta

from contracts.consortium import get_member, get_serving_department, may_act_for
from contracts.exchanges import ID_TOKEN_LENGTH_MAX, commitment
from contracts.inquiries import InquiryState, get_inquiry
from ledger.codec import Decoder, Format, encode
from ledger.errors import Malformed
from ledger.types import Hash, Identifier, Natural, NodeId
from node.credentials.record_signer import RecordSigner
from node.errors import Unavailable
from node.exchange.batcher import DISK_UNAVAILABLE
from node.exchange.errors import SignInRefused
from node.exchange.vault import Vault
from node.peers.rpc import PeerUnavailable, ResponsePart, RpcError, method_name_at, read_response
from node.privacy.access_log import AccessLogService
from node.privacy.id_token import LookupRateLimiter, VerifiedSubject, verify_id_token
from node.privacy.issuer_keys import IssuerKeys
from node.runtime.node import Node
from node.system.threads import in_thread

INQUIRY_METHOD = "subject-inquiry"
"""Name of the RPC that takes an `InquiryRequest` and responds once the inquiry is on disk."""

REPLIES_METHOD = "subject-replies"
"""Name of the RPC that takes a `RepliesRequest` and returns the person's inquiries and replies."""

TOPIC = "person"
"""Topic of a data subject's inquiry on the ledger (`contracts.inquiries`)."""

REPLY_DEADLINE_MS = 30 * 86_400_000
"""Time allowed for a reply. The GDPR (Article 12) and many other laws allow one month."""

TEXT_LENGTH_MAX = 2_000
"""Maximum length of an inquiry or reply, in characters."""

INQUIRIES_MAX = 50
"""Maximum number of open inquiries per person and department, and of inquiries that are listed."""

RESPONSE_BYTES_MAX = 1024 * 1024

RPC_TIMEOUT_S = 5.0
"""How long a portal waits for the nodes of one department."""

INQUIRY_LEDGER_TEXT = "A data subject has opened an inquiry about an access. Commitment: {}"
REPLY_LEDGER_TEXT = "The data subject has received a reply. Commitment: {}"
"""The texts that are recorded on the ledger instead of the actual ones."""

Text = Annotated[str, Meta(min_length=1, max_length=TEXT_LENGTH_MAX)]

log = structlog.get_logger("concordat.exchange")


class SubjectInquiry(Format, frozen=True):
    """A data subject's inquiry about one access.

    Attributes:
        why: `why` to ask for the reason of the access, `wrong` to dispute it.
        grant_id: Grant of the receipt.
        record_id: Record that contains the receipt.
        exchange_id: Exchange of the receipt, or None if unknown.
        used_ms: Unix time of the access.
        asked_ms: Unix time of the inquiry.
        blinding: Random value that prevents guessing the text from its commitment.
    """

    why: Literal["why", "wrong"]
    text: Text
    grant_id: Hash
    record_id: Hash
    exchange_id: Hash | None
    used_ms: Natural
    asked_ms: Natural
    blinding: Hash


class InquiryRequest(Format, frozen=True):
    """Body of the `subject-inquiry` RPC.

    Attributes:
        portal: The department that forwards the inquiry.
        sign_in: The data subject's ID token.
    """

    portal: Identifier
    sign_in: Annotated[str, Meta(max_length=ID_TOKEN_LENGTH_MAX)]
    inquiry: SubjectInquiry


class RepliesRequest(Format, frozen=True):
    """Body of the `subject-replies` RPC."""

    portal: Identifier
    sign_in: Annotated[str, Meta(max_length=ID_TOKEN_LENGTH_MAX)]


class InquiryThread(Format, frozen=True):
    """An inquiry together with its reply.

    Attributes:
        reply: None until there is one.
        replied_ms: Unix time of the reply, or 0.
    """

    inquiry: SubjectInquiry
    reply: Text | None
    replied_ms: Natural


class StoredInquiry(Format, frozen=True):
    """An inquiry as stored in the receiving department's vault.

    Attributes:
        principal: The person who sent the inquiry.
        identifiers: Identifiers of the data subject.
        case: None if this node does not know the exchange, or the subject is not part of it.
        inquiry_id: Id of the inquiry on the ledger; None in an entry without a reply.
    """

    thread: InquiryThread
    principal: str
    identifiers: tuple[str, ...]
    case: str | None
    inquiry_id: Hash | None


_STORED: Decoder[StoredInquiry] = Decoder(StoredInquiry, what="inquiry", bytes_max=64 * 1024)
_INQUIRY_REQUEST: Decoder[InquiryRequest] = Decoder(
    InquiryRequest, what="inquiry", bytes_max=64 * 1024
)
_REPLIES_REQUEST: Decoder[RepliesRequest] = Decoder(
    RepliesRequest, what="request", bytes_max=64 * 1024
)
_THREADS: Decoder[tuple[InquiryThread, ...]] = Decoder(
    tuple[InquiryThread, ...], what="replies", bytes_max=RESPONSE_BYTES_MAX
)


def _priority(thread: InquiryThread) -> tuple[bool, int]:
    """Sort key: open inquiries rank above those with a reply, then newer above older."""
    return thread.reply is None, thread.inquiry.asked_ms


def extract_commitment(text: str) -> bytes | None:
    """Extract the commitment from a string on the ledger, or return None."""
    match = re.search(r"Commitment: ([0-9a-f]{64})\Z", text)
    return None if match is None else bytes.fromhex(match[1])


class InquiryService:
    """Receives inquiries addressed to a department, and forwards those from its portal."""

    def __init__(
        self,
        *,
        node: Node,
        author: RecordSigner,
        vault: Vault,
        access_log: AccessLogService,
        issuer_keys: IssuerKeys,
    ) -> None:
        self._issuer_keys = issuer_keys
        self._node = node
        self._author = author
        self._vault = vault
        self._access_log = access_log
        self._inquiry_rate_limiter = LookupRateLimiter()
        self._replies_rate_limiter = LookupRateLimiter()
        self._reply_lock = asyncio.Lock()

    # The receiving department's side.

    async def serve_inquiry(self, sender: bytes, body: bytes) -> AsyncIterator[ResponsePart]:
        """Handle the `subject-inquiry` RPC: store an inquiry in the vault."""
        try:
            request = _INQUIRY_REQUEST.decode(body)
        except Malformed as error:
            raise RpcError("malformed-request", str(error)) from None
        person = await self._authenticate(
            sender, request.portal, request.sign_in, self._inquiry_rate_limiter
        )
        subject_inquiry = request.inquiry

        def count_open() -> int:
            return sum(
                1 for each in self._list_inquiries(person.principal) if each.thread.reply is None
            )

        if await in_thread(count_open) >= INQUIRIES_MAX:
            raise RpcError("lookup-rate-limited", f"{INQUIRIES_MAX} inquiries are already open")
        ids = () if subject_inquiry.exchange_id is None else (subject_inquiry.exchange_id,)
        details = await in_thread(self._access_log.get_details, ids, frozenset(person.identifiers))
        case = details[0].case if details and details[0] is not None else None
        thread = InquiryThread(subject_inquiry, None, 0)
        stored = StoredInquiry(thread, person.principal, person.identifiers, case, None)
        try:
            await self._vault.put_inquiry(
                self._commitment(subject_inquiry), stored.principal, encode(stored)
            )
        except Unavailable:
            raise RpcError("disk-unavailable", DISK_UNAVAILABLE) from None
        yield b"stored"

    async def serve_replies(self, sender: bytes, body: bytes) -> AsyncIterator[ResponsePart]:
        """Handle the `subject-replies` RPC: list a person's inquiries with their replies."""
        try:
            request = _REPLIES_REQUEST.decode(body)
        except Malformed as error:
            raise RpcError("malformed-request", str(error)) from None
        person = await self._authenticate(
            sender, request.portal, request.sign_in, self._replies_rate_limiter
        )

        def encode_threads() -> bytes:
            # Inquiries about a represented person, such as a child, are listed under that person.
            sent = chain(*map(self._list_inquiries, person.names))
            subject_identifiers = set(person.identifiers)
            threads = (
                stored.thread for stored in sent if subject_identifiers & set(stored.identifiers)
            )
            return encode(tuple(nlargest(INQUIRIES_MAX, threads, key=_priority)))

        yield await in_thread(encode_threads)

    def _list_inquiries(self, person: str) -> Sequence[StoredInquiry]:
        """Return a person's inquiries, each with the reply that the ledger commits to. Blocking."""
        by_blinding: dict[bytes, StoredInquiry] = {}
        for stored in map(_STORED.decode, self._vault.find_inquiries(person)):
            if stored.inquiry_id is None:
                by_blinding.setdefault(stored.thread.inquiry.blinding, stored)
            elif self._is_recorded_reply(stored.inquiry_id, stored.thread):
                by_blinding[stored.thread.inquiry.blinding] = stored
        return list(by_blinding.values())

    def _is_recorded_reply(self, inquiry_id: bytes, thread: InquiryThread) -> bool:
        """Return True if the ledger commits to exactly this reply."""
        state = get_inquiry(self._node.view(), inquiry_id)
        reply_text = None if state is None or state.reply is None else state.reply.reason
        return reply_text is not None and extract_commitment(reply_text) == self._commitment(thread)

    def get_stored(self, state: InquiryState) -> StoredInquiry | None:
        """Return the content of an inquiry, or None if this node does not have it. Blocking.

        It includes the recorded reply, unless that is stored at another node of the department.
        """
        texts = (state.reply and state.reply.reason, state.body.reason)
        for digest in (extract_commitment(text) for text in texts if text):
            content = None if digest is None else self._vault.get_inquiry(digest)
            if content is not None:
                return _STORED.decode(content)
        return None

    async def store_reply(self, state: InquiryState, stored: StoredInquiry, text: str) -> str:
        """Store a reply, and return the text to record on the ledger.

        The person sees the reply once that text is recorded. Idempotent: the same reply yields the
        same text.

        Raises:
            Unavailable: The vault cannot be written.
        """
        async with self._reply_lock:
            thread = await in_thread(self._find_reply, state, stored.principal, text)
            if thread is None:
                thread = InquiryThread(stored.thread.inquiry, text, self._node.clock.now_ms())
                updated = msgspec.structs.replace(
                    stored, thread=thread, inquiry_id=state.inquiry_id
                )
                await self._vault.put_inquiry(
                    self._commitment(thread), stored.principal, encode(updated)
                )
        return REPLY_LEDGER_TEXT.format(self._commitment(thread).hex())

    def _find_reply(self, state: InquiryState, person: str, text: str) -> InquiryThread | None:
        """Return a stored reply with the same text, or None. Blocking."""
        for stored in map(_STORED.decode, self._vault.find_inquiries(person)):
            if stored.inquiry_id == state.inquiry_id and stored.thread.reply == text:
                return stored.thread
        return None

    async def _authenticate(
        self, sender: bytes, portal: str, token: str, rate_limiter: LookupRateLimiter
    ) -> VerifiedSubject:
        """Verify the portal and the ID token, and apply the rate limit. Raise `RpcError` if not."""
        view, now_ms = self._node.view(), self._node.clock.now_ms()
        if not may_act_for(view, NodeId(sender), portal):
            raise RpcError("sign-in-refused", f"this node does not serve {portal}")
        try:
            person = await verify_id_token(
                view, token, self._issuer_keys, portal=portal, now_ms=now_ms
            )
        except SignInRefused as error:
            raise RpcError(error.code, error.detail) from None
        if rate_limiter.acquire(person.principal, now_ms):
            raise RpcError("lookup-rate-limited", "too many requests from this person")
        return person

    def _commitment(self, content: SubjectInquiry | InquiryThread) -> bytes:
        """Return the commitment to an inquiry or to its reply."""
        subject_inquiry = content.inquiry if isinstance(content, InquiryThread) else content
        return commitment(
            self._node.genesis.ledger_id,
            role="question",
            blinding=subject_inquiry.blinding,
            content=encode(content),
        )

    # The portal's side.

    async def send_inquiry(
        self, department: str, sign_in: str, subject_inquiry: SubjectInquiry
    ) -> str:
        """Send an inquiry to a department's nodes, and return the text to record on the ledger.

        Raises:
            RpcError: The department refused the inquiry.
            PeerUnavailable: None of its nodes responded.
        """
        body = encode(InquiryRequest(self._author.department, sign_in, subject_inquiry))
        responses = await call_department(self._node, department, INQUIRY_METHOD, body)
        if not responses:
            raise PeerUnavailable(f"no node of {department} can be reached")
        return INQUIRY_LEDGER_TEXT.format(self._commitment(subject_inquiry).hex())

    async def fetch_replies(self, department: str, sign_in: str) -> Sequence[InquiryThread]:
        """Return the person's inquiries to a department, newest first; none if it is down."""
        body = encode(RepliesRequest(self._author.department, sign_in))
        by_blinding: dict[bytes, InquiryThread] = {}
        try:
            for response in await call_department(self._node, department, REPLIES_METHOD, body):
                for thread in _THREADS.decode(response):
                    key = thread.inquiry.blinding
                    if key not in by_blinding or thread.reply is not None:
                        by_blinding[key] = thread
        except (Malformed, PeerUnavailable, RpcError) as error:
            log.warning(
                "cannot fetch a data subject's inquiries", department=department, error=str(error)
            )
        return sorted(by_blinding.values(), key=lambda thread: -thread.inquiry.asked_ms)


async def call_department(node: Node, department: str, name: str, body: bytes) -> list[bytes]:
    """Call all nodes of a department concurrently, and return the responses that arrive in time.

    Raises:
        RpcError: No node succeeded, and at least one returned an error.
    """
    view, network = node.view(), node.network
    assert network is not None, "a running node has a network"

    async def call(node_id: bytes) -> bytes | RpcError | None:
        try:
            method = method_name_at(view, node_id, name, department)
            async with asyncio.timeout(RPC_TIMEOUT_S):
                chunks = network.call(node_id, method, body, timeout_s=RPC_TIMEOUT_S)
                return await read_response(chunks, RESPONSE_BYTES_MAX)
        except RpcError as error:
            return error
        except (PeerUnavailable, TimeoutError):
            return None

    serving_member = get_member(view, get_serving_department(view, department))
    results = await asyncio.gather(
        *map(call, () if serving_member is None else serving_member.nodes)
    )
    responses = [result for result in results if isinstance(result, bytes)]
    errors = [result for result in results if isinstance(result, RpcError)]
    if errors and not responses:
        raise errors[0]
    return responses
