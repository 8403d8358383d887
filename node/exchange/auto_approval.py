"""A task that decides requests by the department's own policies, as soon as they are on the ledger.

It wakes only when a block requests or amends a grant, so exchanges cost it nothing. At the start it
reads the grants of each dataset with a policy, in small steps. If a policy permits or forbids a
request, the node submits a signed record that cites it. If not, the request waits for a steward.

No policy approves a renewal with limits, nor a second grant with limits on the same dataset.
Otherwise a consumer could get more than any limit by one request after the other.

The ledger refuses the record if a steward or another node of the department was faster. Then
nothing is lost.
"""

import asyncio
from collections.abc import Iterator
from dataclasses import dataclass

import structlog
from msgspec.structs import replace

from audit.cedar import ENGINE, decide
from contracts.catalogue import Dataset, dataset
from contracts.grants import Grant, GrantAmend, grant
from contracts.limits import Limits
from contracts.policies import Citation, GrantForbid, GrantPermit, policy
from contracts.state import View, grants_list, held_list, policy_key
from ledger import store_keys
from ledger.blocks import parse_any_leaf
from ledger.codec import Decoder, Format, encode
from ledger.records import HEADER_BYTES_MAX, RecordLeaf, record_of_leaf
from ledger.store_keys import find_header, place_of, read_document, read_leaf
from node.credentials.record_signer import RecordSigner, UnsignedRecord
from node.replica.chain import REQUESTING
from node.replica.ports import Rejected
from node.runtime.node import Node, OutcomeUnknown

_AMEND: Decoder[GrantAmend] = Decoder(GrantAmend, what="amendment", bytes_max=HEADER_BYTES_MAX)

_ASKING = tuple(kind.encode() for kind in REQUESTING)

ACTOR = "policy engine"

AGAIN_S = 10.0
"""Pause before a decision is tried again that the ledger could not take, in seconds."""

NO_POLICY_S = 0.1
"""Pause before the next look for a first policy, or for a replaced one, in seconds."""

DECIDING_MAX = 100
"""Limit of the decisions under way."""

LOOKED_AT_ONCE = 16
"""Grants that the event loop reads before it serves others, in 1 or 2 ms."""

EARLIER_MAX = 64
"""Limit of a consumer's earlier requests that are looked at. After more, a steward decides."""

INLINE_CHARACTERS = 4_096
"""Largest policy, in characters, that the event loop evaluates itself, in about a millisecond.
Larger ones go to a thread, which takes longer."""

log = structlog.get_logger("concordat.approvals")


@dataclass(frozen=True, slots=True)
class _Question:
    """A grant with a waiting version, its dataset, and the digest of the policy.

    adds: whether the version's limits would come on top of others that the consumer has or had.
    """

    grant: Grant
    offered: Dataset
    document: bytes
    adds: bool


class Approver:
    """The policy engine. decided: number of automatic decisions since the start."""

    def __init__(self, *, node: Node, author: RecordSigner) -> None:
        self._node = node
        self._author = author
        self._deciding: set[asyncio.Task[None]] = set()
        self._unread = range(0)
        self._has_unread = asyncio.Event()
        self.decided = 0

    async def run(self) -> None:
        """Decide each request. When cancelled, submitted decisions still reach the ledger."""
        await self._node.until_whole()  # the policies are documents of older blocks
        self._node.events.on_request.append(self._hear)
        try:
            await self._decide_all()
        finally:
            self._node.events.on_request.remove(self._hear)
            for task in self._deciding:
                task.cancel()
            await asyncio.gather(*self._deciding, return_exceptions=True)

    def _hear(self, first: int, last: int) -> None:
        self._unread = range(self._unread.start if self._unread else first, last + 1)
        self._has_unread.set()

    async def _decide_all(self) -> None:
        await self._catch_up()
        while await self._has_unread.wait():
            self._has_unread.clear()
            heights, self._unread = self._unread, range(0)
            if not self._has_policy():
                await asyncio.sleep(NO_POLICY_S)
                continue
            for height in heights:
                for grant_id in self._asked_in(height):
                    await self._begin(grant_id)

    async def _begin(self, grant_id: bytes) -> None:
        """Start a decision in a task of its own, beside those that wait for their blocks."""
        while len(self._deciding) >= DECIDING_MAX:
            await asyncio.wait(self._deciding, return_when=asyncio.FIRST_COMPLETED)
        task = asyncio.create_task(self._until_decided(grant_id))
        self._deciding.add(task)
        task.add_done_callback(self._deciding.discard)

    async def _catch_up(self) -> None:
        """Decide the requests that arrived while this task did not run."""
        for name in self._with_policy():
            list_place = place_of(grants_list(self._author.department, name))
            first = store_keys.list_item_key(list_place, number=0)
            last = store_keys.list_item_key(list_place, number=2**64 - 1)
            for number, (_, grant_id) in enumerate(self._node.store.scan(first, last)):
                known = grant(self._node.view(), grant_id)
                if known is not None and known.pending is not None:
                    await self._begin(grant_id)
                elif number % LOOKED_AT_ONCE == 0:
                    await asyncio.sleep(0)

    def _with_policy(self) -> Iterator[str]:
        """Yield this department's datasets that have, or had, a policy in force."""
        prefix = store_keys.state_key(policy_key(self._author.department, ""))
        for key, _ in self._node.store.scan(prefix, prefix + b"\xff"):
            yield key.removeprefix(prefix).decode("ascii")

    def _has_policy(self) -> bool:
        """Return True if there is any policy. Most departments publish none."""
        return next(self._with_policy(), None) is not None

    def _asked_in(self, height: int) -> list[bytes]:
        """Return the grants of which a block may request a version from this department."""
        store, own = self._node.store, encode(self._author.department)
        last, before = find_header(store.get, height), find_header(store.get, height - 1)
        assert last is not None, "an executed block is stored"
        found = []
        for index in range(0 if before is None else before + 1, last):
            leaf = read_leaf(store.get, index)
            if not any(kind in leaf for kind in _ASKING):
                continue  # only parsing can confirm the kind of the few others
            parsed = parse_any_leaf(leaf)
            if not isinstance(parsed, RecordLeaf):
                continue
            record = record_of_leaf(parsed, leaf)
            if own not in bytes(record.header.body):
                continue  # both kinds name their provider
            if record.header.kind == "grant.request":
                found.append(record.record_id)
            elif record.header.kind == "grant.amend":
                body: GrantAmend = _AMEND.decode(bytes(record.header.body))
                found.append(body.grant_id)
        return found

    async def _until_decided(self, grant_id: bytes) -> None:
        while (pause_s := await self._decide(grant_id)) is not None:
            await asyncio.sleep(pause_s)

    async def _decide(self, grant_id: bytes) -> float | None:
        """Decide a request if a policy can. Returns the seconds until another try, or None."""
        question = self._question(grant_id)
        if question is None:
            return None
        text = self.document(question.document)
        if len(text) <= INLINE_CHARACTERS:
            body = _decision(question, text)
        else:
            body = await asyncio.to_thread(_decision, question, text)
        if body is None:
            return None
        kind = "grant.permit" if isinstance(body, GrantPermit) else "grant.forbid"
        record = self._author.build(UnsignedRecord(kind, body, ACTOR))
        outcome = await self._node.submit(record.to_bytes(), wait="committed", timeout_s=None)
        if isinstance(outcome, OutcomeUnknown) or (
            isinstance(outcome, Rejected) and outcome.code in ("busy", "expired")
        ):
            return AGAIN_S
        if isinstance(outcome, Rejected) and outcome.code == "other-policy":
            return NO_POLICY_S  # a steward has just replaced the policy
        self.decided += 1
        log.info("decided by policy", kind=kind, grant=grant_id.hex()[:16], outcome=str(outcome))
        return None

    def _question(self, grant_id: bytes) -> _Question | None:
        """Return the question that a policy in force has to decide, or None."""
        view = self._node.view()
        known = grant(view, grant_id)
        if known is None or known.pending is None:
            return None
        asked = known.asked
        if asked.provider != self._author.department:
            return None
        in_force = policy(view, asked.provider, asked.dataset)
        if in_force is None or in_force.document is None:
            return None
        offered = dataset(view, asked.provider, asked.dataset)
        if offered is None:
            return None
        return _Question(known, offered, in_force.document, self._adds(view, known))

    def _adds(self, view: View, known: Grant) -> bool:
        """Return True if a limited request is a renewal, or follows another one that counts."""
        asked = known.asked
        if not _is_limited(asked.limits):
            return False
        if known.status != "requested":  # a renewal, whose limits count anew
            return True
        place = place_of(held_list(known.consumer, asked.provider, asked.dataset))
        first = store_keys.list_item_key(place, number=0)
        last = store_keys.list_item_key(place, number=EARLIER_MAX)
        for _, grant_id in self._node.store.scan(first, last):
            if grant_id == known.grant_id:
                return False
            earlier = grant(view, grant_id)
            assert earlier is not None, "the list holds grants"
            counts = earlier.exchanges or earlier.status in ("requested", "approved", "suspended")
            if counts and _is_limited(earlier.request.limits):
                return True
        return True

    def document(self, digest: bytes) -> str:
        """Read a policy's text from the ledger."""
        return read_document(self._node.store.get, digest).decode("utf-8")


def _is_limited(limits: Limits) -> bool:
    """Return True if the limits count something."""
    return replace(limits, hours=None, subjects_named=False) != Limits()


def _decision(question: _Question, text: str) -> Format | None:
    """Evaluate the policy. Returns None if a steward has to decide."""
    known = question.grant
    assert known.pending is not None, "something waits"
    found = decide(text, consumer=known.consumer, request=known.asked, offered=question.offered)
    if found.verdict == "steward" or (found.verdict == "permit" and question.adds):
        return None
    citation = Citation(question.document, ENGINE, found.policies)
    version = known.pending.version
    if found.verdict == "permit":
        return GrantPermit(known.grant_id, version, citation)
    reason = f"forbidden by policy: {', '.join(found.policies)}"[:500]
    return GrantForbid(known.grant_id, version, citation, reason)
