"""Background task that decides grant requests automatically, by the department's policies.

The task wakes only when a block requests or amends a grant or publishes a policy, so it adds no
cost to exchanges. It scans a dataset's grants for pending requests when the dataset gets a new
policy, and at startup. If a policy permits or forbids a request, the node submits a signed record
that cites the policy. Otherwise the request is left to a steward, as it is after a revocation or
during a suspension (`contracts.policy_pauses`).

A policy never approves a renewal with limits, or a second grant with limits on the same dataset.
Otherwise a consumer could exceed any limit by sending one request after another.

If a steward or another node of the department decides first, the ledger rejects this node's record,
which is harmless.
"""

import asyncio
from collections.abc import Iterator
from dataclasses import dataclass

import structlog
from msgspec.structs import replace

from common.cedar import ENGINE, evaluate_policy
from contracts.admission import find_admission_refusal
from contracts.catalogue import Dataset, get_dataset
from contracts.grants import Grant, GrantAmend, get_grant, get_next_action
from contracts.limits import Limits
from contracts.policies import (
    GrantForbid,
    GrantPermit,
    PolicyPublish,
    PolicyReference,
    get_policy,
    has_nested_data_under_consent,
)
from contracts.policy_pauses import needs_steward
from contracts.state import View, consumer_grants_list, grants_list, policy_key
from ledger import store_keys
from ledger.blocks import parse_any_leaf
from ledger.codec import Decoder, Format, encode
from ledger.records import HEADER_BYTES_MAX, Record, RecordLeaf, record_of_leaf
from ledger.store_keys import find_header, hash_key, read_document, read_leaf
from node.errors import SigningUnavailable
from node.replication.credentials.record_signer import RecordSigner, UnsignedRecord
from node.replication.replica.chain import GRANT_REQUEST_KINDS
from node.replication.replica.ports import Rejected
from node.replication.runtime.node import Node, OutcomeUnknown
from node.system.threads import in_thread

_AMEND: Decoder[GrantAmend] = Decoder(GrantAmend, what="amendment", bytes_max=HEADER_BYTES_MAX)
_PUBLISH: Decoder[PolicyPublish] = Decoder(PolicyPublish, what="policy", bytes_max=HEADER_BYTES_MAX)

_REQUEST_KINDS = tuple(kind.encode() for kind in GRANT_REQUEST_KINDS)

ACTOR = "policy engine"

RETRY_S = 10.0
"""Delay before retrying a decision that the ledger could not accept."""

POLICY_POLL_S = 0.1
"""Delay before checking again whether a policy was published or replaced."""

CONCURRENT_DECISIONS_MAX = 100
"""Maximum number of concurrent decisions."""

SCAN_BATCH_SIZE = 16
"""Number of grants to read (in 1 or 2 ms) before yielding to the event loop."""

EARLIER_REQUESTS_MAX = 64
"""Maximum number of a consumer's earlier requests to examine. With more, a steward decides."""

INLINE_POLICY_CHARACTERS_MAX = 4_096
"""Size of the largest policy that is evaluated on the event loop, in about a millisecond.

Larger policies are evaluated in a thread, which has more overhead.
"""

log = structlog.get_logger("concordat.approvals")


@dataclass(frozen=True, slots=True)
class _PolicyInput:
    """A pending grant request, with everything needed to evaluate it.

    Attributes:
        policy_digest: Digest of the policy document.
        needs_steward: Whether a steward must decide even if the policy permits the request.
    """

    grant: Grant
    dataset: Dataset
    policy_digest: bytes
    needs_steward: bool


class AutoApprover:
    """Evaluates pending grant requests against policies and submits the decisions."""

    def __init__(self, *, node: Node, author: RecordSigner) -> None:
        self._node = node
        self._author = author
        self._decision_tasks: set[asyncio.Task[None]] = set()
        self._unread_heights = range(0)
        self._has_unread = asyncio.Event()

    async def run(self) -> None:
        """Decide requests until cancelled. Decisions already submitted still reach the ledger."""
        self._node.events.grant_request_listeners.append(self._on_grant_request)
        try:
            await self._decide_all()
        finally:
            self._node.events.grant_request_listeners.remove(self._on_grant_request)
            for task in self._decision_tasks:
                task.cancel()
            await asyncio.gather(*self._decision_tasks, return_exceptions=True)

    def _on_grant_request(self, first: int, last: int) -> None:
        self._unread_heights = range(
            self._unread_heights.start if self._unread_heights else first, last + 1
        )
        self._has_unread.set()

    async def _decide_all(self) -> None:
        for name in self._datasets_with_policy():
            await self._decide_backlog(name)
        while await self._has_unread.wait():
            self._has_unread.clear()
            heights, self._unread_heights = self._unread_heights, range(0)
            if not self._has_policy():
                await asyncio.sleep(POLICY_POLL_S)
                continue
            for height in heights:
                for record in self._list_candidate_records(height):
                    await self._handle_record(record)

    async def _handle_record(self, record: Record) -> None:
        header, department = record.header, self._author.department
        body = bytes(header.body)
        names_provider = encode(department) in body
        if header.kind == "grant.request" and names_provider:
            await self._start_decision(record.record_id)
        elif header.kind == "grant.amend" and names_provider:
            await self._start_decision(_AMEND.decode(body).grant_id)
        elif header.kind == "policy.publish" and header.department == department:
            await self._decide_backlog(_PUBLISH.decode(body).dataset)

    async def _start_decision(self, grant_id: bytes) -> None:
        """Start a decision in its own task, so that it does not wait for earlier ones to commit."""
        while len(self._decision_tasks) >= CONCURRENT_DECISIONS_MAX:
            await asyncio.wait(self._decision_tasks, return_when=asyncio.FIRST_COMPLETED)
        task = asyncio.create_task(self._decide_with_retries(grant_id))
        self._decision_tasks.add(task)
        task.add_done_callback(self._decision_tasks.discard)

    async def _decide_backlog(self, dataset_name: str) -> None:
        """Decide all pending requests for one of this department's datasets."""
        list_id = hash_key(grants_list(self._author.department, dataset_name))
        first = store_keys.list_item_key(list_id, number=0)
        last = store_keys.list_item_key(list_id, number=2**64 - 1)
        for number, (_, grant_id) in enumerate(self._node.store.scan(first, last)):
            grant = get_grant(self._node.view(), grant_id)
            if grant is not None and grant.pending is not None:
                await self._start_decision(grant_id)
            if number % SCAN_BATCH_SIZE == 0:
                await asyncio.sleep(0)

    def _datasets_with_policy(self) -> Iterator[str]:
        """Yield the names of this department's datasets that have or had a policy."""
        prefix = store_keys.state_key(policy_key(self._author.department, ""))
        for key, _ in self._node.store.scan(prefix, store_keys.prefix_end(prefix)):
            yield key.removeprefix(prefix).decode("ascii")

    def _has_policy(self) -> bool:
        """Return True if the department has any policy. Most publish none."""
        return next(self._datasets_with_policy(), None) is not None

    def _list_candidate_records(self, height: int) -> list[Record]:
        """Return the records of a block that may request a grant or publish a policy."""
        store = self._node.store
        last = find_header(store.get, height)
        previous = find_header(store.get, height - 1)
        assert last is not None, "an executed block is stored"
        records = []
        for index in range(0 if previous is None else previous + 1, last):
            leaf = read_leaf(store.get, index)
            if not any(kind in leaf for kind in _REQUEST_KINDS):
                continue  # cheap prefilter; the caller checks the kind
            parsed = parse_any_leaf(leaf)
            if isinstance(parsed, RecordLeaf):
                records.append(record_of_leaf(parsed, leaf))
        return records

    async def _decide_with_retries(self, grant_id: bytes) -> None:
        while (delay_s := await self._decide(grant_id)) is not None:
            await asyncio.sleep(delay_s)

    async def _decide(self, grant_id: bytes) -> float | None:
        """Decide a request if a policy applies. Return the retry delay in seconds, or None."""
        policy_input = self._get_policy_input(grant_id)
        if policy_input is None:
            return None
        text = self.read_policy(policy_input.policy_digest)
        if len(text) <= INLINE_POLICY_CHARACTERS_MAX:
            body = _evaluate_policy(policy_input, text)
        else:
            body = await in_thread(_evaluate_policy, policy_input, text)
        if body is None:
            return None
        kind = "grant.permit" if isinstance(body, GrantPermit) else "grant.forbid"
        now_ms = self._node.ledger_clock.now_ms()
        if find_admission_refusal(self._node.view(), kind, body, time_ms=now_ms) is not None:
            return None
        try:
            await self._author.identity.wait_for_record_key()
            record = self._author.build(UnsignedRecord(kind, body, ACTOR))
        except SigningUnavailable:
            return RETRY_S
        outcome = await self._node.submit(record.to_bytes(), wait="committed", timeout_s=None)
        if isinstance(outcome, OutcomeUnknown) or (
            isinstance(outcome, Rejected) and outcome.code in ("busy", "expired")
        ):
            return RETRY_S
        if isinstance(outcome, Rejected) and outcome.code == "policy-mismatch":
            return POLICY_POLL_S  # a steward has just replaced the policy
        log.info("decided by policy", kind=kind, grant=grant_id.hex()[:16], outcome=str(outcome))
        return None

    def _get_policy_input(self, grant_id: bytes) -> _PolicyInput | None:
        """Return the policy input for a grant, or None if no policy has to decide it."""
        view = self._node.view()
        grant = get_grant(view, grant_id)
        if grant is None or grant.pending is None:
            return None
        if get_next_action(view, grant, time_ms=self._node.ledger_clock.now_ms()) is None:
            return None
        request = grant.latest_request
        if request.provider != self._author.department:
            return None
        if request.provider in grant.pending.approved_by:
            return None
        active_policy = get_policy(view, request.provider, request.dataset)
        if active_policy is None or active_policy.document is None:
            return None
        dataset = get_dataset(view, request.provider, request.dataset)
        if dataset is None:
            return None
        return _PolicyInput(
            grant,
            dataset,
            active_policy.document,
            needs_steward(view, grant)
            or has_nested_data_under_consent(view, grant)
            or self._stacks_limits(view, grant),
        )

    def _stacks_limits(self, view: View, grant: Grant) -> bool:
        """Return True if a request with limits is a renewal, or follows a used or open one."""
        request = grant.latest_request
        if not _has_quantity_limits(request.limits):
            return False
        if grant.status != "requested":  # a renewal resets the limits
            return True
        list_id = hash_key(consumer_grants_list(grant.consumer, request.provider, request.dataset))
        first = store_keys.list_item_key(list_id, number=0)
        last = store_keys.list_item_key(list_id, number=EARLIER_REQUESTS_MAX)
        for _, grant_id in self._node.store.scan(first, last):
            if grant_id == grant.grant_id:
                return False
            earlier = get_grant(view, grant_id)
            assert earlier is not None, "a listed grant exists"
            is_used_or_open = earlier.exchanges or earlier.status in (
                "requested",
                "approved",
                "suspended",
            )
            if is_used_or_open and _has_quantity_limits(earlier.request.limits):
                return True
        return True

    def read_policy(self, digest: bytes) -> str:
        """Read the text of a policy from the ledger."""
        return read_document(self._node.store.get, digest).decode("utf-8")


def _has_quantity_limits(limits: Limits) -> bool:
    """Return True if the limits restrict any quantity."""
    return replace(limits, hours=None) != Limits()


def _evaluate_policy(policy_input: _PolicyInput, text: str) -> Format | None:
    """Return the body of the decision record, or None if a steward has to decide."""
    grant = policy_input.grant
    assert grant.pending is not None, "the grant has a pending version"
    decision = evaluate_policy(
        text,
        consumer=grant.consumer,
        request=grant.latest_request,
        dataset=policy_input.dataset,
    )
    if decision.verdict == "steward" or (
        decision.verdict == "permit" and policy_input.needs_steward
    ):
        return None
    citation = PolicyReference(policy_input.policy_digest, ENGINE, decision.policies)
    version = grant.pending.version
    if decision.verdict == "permit":
        return GrantPermit(grant.grant_id, version, citation)
    reason = f"forbidden by policy: {', '.join(decision.policies)}"[:500]
    return GrantForbid(grant.grant_id, version, citation, reason)
