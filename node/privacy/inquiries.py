"""Questions of people to the offices that used their data, and the answers.

All members can read the ledger. So it has who was asked, and when, but neither the person nor any
text. The office's nodes keep those in their vaults:

    portal ── question, sign-in ──> office's nodes    ASK
       └───── question.ask ───────> ledger            commitment to the question
    office ── question.answer ────> ledger            commitment to the answer
    portal ── sign-in ────────────> office's nodes    ANSWERS: the person's questions, with answers

The office checks the person's sign-in itself, as it does when she looks at the uses of her data.
It keeps each answer that a steward sends, and shows her the one to which the ledger commits.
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

from contracts.consortium import member, serving, speaks_for
from contracts.exchanges import SIGN_IN_MAX, commitment
from contracts.inquiries import QuestionState, question
from ledger.codec import Decoder, Format, encode
from ledger.errors import Malformed
from ledger.types import Hash, Identifier, Natural, NodeId
from node.credentials.record_signer import RecordSigner
from node.errors import Unavailable
from node.exchange.batcher import DISK_UNAVAILABLE
from node.exchange.errors import SignInRefused
from node.exchange.vault import Vault
from node.peers.rpc import Part, PeerUnavailable, RpcError, method_at, whole
from node.privacy.access_log import AccessLogService
from node.privacy.id_token import LookupRateLimiter, VerifiedSubject, signed_in
from node.runtime.node import Node
from node.system.threads import in_thread

ASK = "persons-question"
"""The method: takes InquiryRequest. Returns nothing once the question is on disk."""

ANSWERS = "persons-answers"
"""The method: takes RepliesRequest. Returns the person's questions to this department."""

TOPIC = "person"
"""Of a person's question on the ledger (`contracts.inquiries`)."""

ANSWER_MS = 30 * 86_400_000
"""Time for the answer. The GDPR gives a month (Article 12), and many laws do the same."""

TEXT_MAX = 2_000
"""Limit of the characters of a question and of an answer."""

QUESTIONS_MAX = 50
"""Limit of one person's questions to one department that wait for an answer, and of those that she
sees there."""

ANSWER_BYTES_MAX = 1024 * 1024

ASK_S = 5.0
"""Seconds for which a portal waits for the nodes of one office."""

ASKED = "A person asks about a use of her data. Commitment: {}"
ANSWERED = "The person has the answer. Commitment: {}"
"""The texts on the ledger."""

Text = Annotated[str, Meta(min_length=1, max_length=TEXT_MAX)]

log = structlog.get_logger("concordat.exchange")


class PersonsQuestion(Format, frozen=True):
    """A question about one use. why: `why` it was, or that it seems `wrong`.

    grant_id, record_id, exchange_id: of the receipt; exchange_id is None if it is not known.
    used_ms, asked_ms: Unix times. blinding: random, so that nobody can guess the text.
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
    """Body of the RPC `persons-question`. portal: who passes it on. sign_in: the ID token."""

    portal: Identifier
    sign_in: Annotated[str, Meta(max_length=SIGN_IN_MAX)]
    question: PersonsQuestion


class RepliesRequest(Format, frozen=True):
    """Body of the RPC `persons-answers`."""

    portal: Identifier
    sign_in: Annotated[str, Meta(max_length=SIGN_IN_MAX)]


class AskedQuestion(Format, frozen=True):
    """A question as its office has it. answer: None until there is one. answered_ms: 0 before."""

    question: PersonsQuestion
    answer: Text | None
    answered_ms: Natural


class HeldQuestion(Format, frozen=True):
    """A question as its office keeps it in the vault.

    by: who asked. identifiers: of the person whose data was used. case: None if this node does not
    know the exchange, or does not find her in it. question_id: on the ledger, None without answer.
    """

    asked: AskedQuestion
    by: str
    identifiers: tuple[str, ...]
    case: str | None
    question_id: Hash | None


_HELD: Decoder[HeldQuestion] = Decoder(HeldQuestion, what="question", bytes_max=64 * 1024)
_ASK: Decoder[InquiryRequest] = Decoder(InquiryRequest, what="question", bytes_max=64 * 1024)
_WANTED: Decoder[RepliesRequest] = Decoder(RepliesRequest, what="question", bytes_max=64 * 1024)
_ANSWERS: Decoder[tuple[AskedQuestion, ...]] = Decoder(
    tuple[AskedQuestion, ...], what="answers", bytes_max=ANSWER_BYTES_MAX
)


def _place(asked: AskedQuestion) -> tuple[bool, int]:
    """Return the place among a person's questions: those without answer last, then by time."""
    return asked.answer is None, asked.question.asked_ms


def commitment_in(text: str) -> bytes | None:
    """Return the commitment in a text on the ledger, or None if there is none."""
    found = re.search(r"Commitment: ([0-9a-f]{64})\Z", text)
    return None if found is None else bytes.fromhex(found[1])


class Inquiries:
    """Both sides of one department: its portal's questions, and those that people ask it."""

    def __init__(
        self, *, node: Node, author: RecordSigner, vault: Vault, showing: AccessLogService
    ) -> None:
        self._node = node
        self._author = author
        self._vault = vault
        self._showing = showing
        self._asked, self._answered = LookupRateLimiter(), LookupRateLimiter()
        self._answering = asyncio.Lock()

    # As the office that is asked.

    async def serve_question(self, sender: bytes, body: bytes) -> AsyncIterator[Part]:
        """Serve `ASK`. Raises RpcError."""
        try:
            wanted = _ASK.decode(body)
        except Malformed as error:
            raise RpcError("malformed-request", str(error)) from None
        person = self._person(sender, wanted.portal, wanted.sign_in, self._asked)
        question = wanted.question

        def waiting() -> int:
            return sum(1 for each in self._of(person.by) if each.asked.answer is None)

        if await in_thread(waiting) >= QUESTIONS_MAX:
            raise RpcError("looked-too-often", f"{QUESTIONS_MAX} questions wait for an answer")
        ids = () if question.exchange_id is None else (question.exchange_id,)
        told = await in_thread(self._showing.told, ids, frozenset(person.identifiers))
        case = told[0].case if told and told[0] is not None else None
        asked = AskedQuestion(question, None, 0)
        held = HeldQuestion(asked, person.by, person.identifiers, case, None)
        try:
            await self._vault.keep_question(self._committed(question), held.by, encode(held))
        except Unavailable:
            raise RpcError("disk-unavailable", DISK_UNAVAILABLE) from None
        yield b"kept"

    async def serve_answers(self, sender: bytes, body: bytes) -> AsyncIterator[Part]:
        """Serve `ANSWERS`. Raises RpcError."""
        try:
            wanted = _WANTED.decode(body)
        except Malformed as error:
            raise RpcError("malformed-request", str(error)) from None
        person = self._person(sender, wanted.portal, wanted.sign_in, self._answered)

        def listed() -> bytes:
            # Her questions about a child whom she represents belong to the list of the child.
            mine = chain(*map(self._of, person.names))
            about = set(person.identifiers)
            found = (each.asked for each in mine if about & set(each.identifiers))
            return encode(tuple(nlargest(QUESTIONS_MAX, found, key=_place)))

        yield await in_thread(listed)

    def _of(self, person: str) -> Sequence[HeldQuestion]:
        """Return a person's questions, each once, with the answer that the ledger has. Blocks."""
        found: dict[bytes, HeldQuestion] = {}
        for held in map(_HELD.decode, self._vault.questions_of(person)):
            if held.question_id is None:
                found.setdefault(held.asked.question.blinding, held)
            elif self._is_given(held.question_id, held.asked):
                found[held.asked.question.blinding] = held
        return list(found.values())

    def _is_given(self, question_id: bytes, answered: AskedQuestion) -> bool:
        """Return whether the ledger has this answer, and no other one."""
        known = question(self._node.view(), question_id)
        given = None if known is None or known.answer is None else known.answer.reason
        return given is not None and commitment_in(given) == self._committed(answered)

    def held(self, known: QuestionState) -> HeldQuestion | None:
        """Return a person's question, or None if this node does not have it. Blocks.

        It has the answer that the ledger has, unless another node of the department keeps that.
        """
        texts = (known.answer and known.answer.reason, known.asked.reason)
        for which in (commitment_in(text) for text in texts if text):
            content = None if which is None else self._vault.question(which)
            if content is not None:
                return _HELD.decode(content)
        return None

    async def answer(self, known: QuestionState, held: HeldQuestion, text: str) -> str:
        """Keep an answer. The person sees it once the ledger has the text that this returns.

        The same answer gives the same text again. Raises Unavailable.
        """
        async with self._answering:
            answered = await in_thread(self._kept, known, held.by, text)
            if answered is None:
                answered = AskedQuestion(held.asked.question, text, self._node.clock.now_ms())
                kept = msgspec.structs.replace(held, asked=answered, question_id=known.question_id)
                await self._vault.keep_question(self._committed(answered), held.by, encode(kept))
        return ANSWERED.format(self._committed(answered).hex())

    def _kept(self, known: QuestionState, person: str, text: str) -> AskedQuestion | None:
        """Return an answer of this text that somebody has sent before, or None. Blocks."""
        for each in map(_HELD.decode, self._vault.questions_of(person)):
            if each.question_id == known.question_id and each.asked.answer == text:
                return each.asked
        return None

    def _person(
        self, sender: bytes, portal: str, token: str, looks: LookupRateLimiter
    ) -> VerifiedSubject:
        """Return the person who signed in. Raises RpcError."""
        view, now_ms = self._node.view(), self._node.clock.now_ms()
        if not speaks_for(view, NodeId(sender), portal):
            raise RpcError("sign-in-refused", f"this node does not serve {portal}")
        try:
            person = signed_in(view, token, portal=portal, now_ms=now_ms)
        except SignInRefused as error:
            raise RpcError(error.code, error.detail) from None
        if looks.take(person.by, now_ms):
            raise RpcError("looked-too-often", "this person has asked very often")
        return person

    def _committed(self, content: PersonsQuestion | AskedQuestion) -> bytes:
        """Return the commitment to a question, or to its answer."""
        asked = content.question if isinstance(content, AskedQuestion) else content
        return commitment(
            self._node.genesis.ledger_id,
            role="question",
            blinding=asked.blinding,
            content=encode(content),
        )

    # As the portal.

    async def ask(self, office: str, sign_in: str, question: PersonsQuestion) -> str:
        """Give a question to the nodes of an office. Returns the text for the ledger.

        Raises RpcError, or PeerUnavailable if none of them takes it.
        """
        body = encode(InquiryRequest(self._author.department, sign_in, question))
        taken = await ask_nodes(self._node, office, ASK, body)
        if not taken:
            raise PeerUnavailable(f"no node of {office} can be reached")
        return ASKED.format(self._committed(question).hex())

    async def answers(self, office: str, sign_in: str) -> Sequence[AskedQuestion]:
        """Return the person's questions to an office, the newest first. A silent one has none."""
        body = encode(RepliesRequest(self._author.department, sign_in))
        found: dict[bytes, AskedQuestion] = {}
        try:
            for each in await ask_nodes(self._node, office, ANSWERS, body):
                for known in _ANSWERS.decode(each):
                    key = known.question.blinding
                    if key not in found or known.answer is not None:
                        found[key] = known
        except (Malformed, PeerUnavailable, RpcError) as error:
            log.warning(
                "an office does not show a person's questions", office=office, error=str(error)
            )
        return sorted(found.values(), key=lambda known: -known.question.asked_ms)


async def ask_nodes(node: Node, office: str, name: str, body: bytes) -> list[bytes]:
    """Ask all nodes of an office at the same time. Returns what came within ASK_S.

    Raises RpcError if none answers and one refuses.
    """
    view, network = node.view(), node.network
    assert network is not None, "a running node has one"

    async def ask(node_id: bytes) -> bytes | RpcError | None:
        try:
            method = method_at(view, node_id, name, office)
            async with asyncio.timeout(ASK_S):
                chunks = network.call(node_id, method, body, timeout_s=ASK_S)
                return await whole(chunks, ANSWER_BYTES_MAX)
        except RpcError as error:
            return error
        except (PeerUnavailable, TimeoutError):
            return None

    served_by = member(view, serving(view, office))
    found = await asyncio.gather(*map(ask, () if served_by is None else served_by.nodes))
    answers = [each for each in found if isinstance(each, bytes)]
    refused = [each for each in found if isinstance(each, RpcError)]
    if refused and not answers:
        raise refused[0]
    return answers
