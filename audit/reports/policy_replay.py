"""Re-evaluates every automatic decision in a ledger against the policy that it cites.

The ledger is replayed. At each `grant.permit` and `grant.forbid` record, the cited document is
evaluated (`audit.cedar`) with the pending request and the dataset as they were at that point. A
decision that its policy does not support is a finding. This module does not verify the ledger; run
`audit.verify.verifier` first.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from hashlib import sha256

from audit.cedar import PolicyResult, evaluate_policy
from audit.evidence.forks import KeyValueReader
from audit.ledger_reader import iter_blocks_with_attachments
from audit.verify.replay import Replay
from contracts.catalogue import get_dataset
from contracts.grants import get_grant
from contracts.policies import GrantForbid, GrantPermit
from contracts.registry import CONTRACTS
from contracts.state import View
from contracts.state_machine import BlockExecution, Candidate
from ledger.blocks import BlockHeader
from ledger.genesis import GenesisFile
from ledger.records import Record
from ledger.types import Height

DECISION_KINDS = ("grant.permit", "grant.forbid")


@dataclass(frozen=True, slots=True)
class ReplayedDecision:
    """One automatic decision, with the recorded result and the re-evaluated one."""

    record_id: bytes
    height: int
    grant_id: bytes
    department: str
    engine: str
    recorded: PolicyResult
    evaluated: PolicyResult

    @property
    def supported(self) -> bool:
        """True if re-evaluation yields the same verdict from the same policies."""
        return self.recorded == self.evaluated


def replay_decisions(source: KeyValueReader, genesis: GenesisFile) -> list[ReplayedDecision]:
    """Re-evaluate all automatic decisions in order. Raises Malformed if a leaf is invalid."""
    replay = Replay(genesis, derive=False)
    documents: dict[bytes, bytes] = {}
    decisions: list[ReplayedDecision] = []
    for header, records in iter_blocks_with_attachments(source):
        for record in records:
            if record.attached is not None and record.header.kind == "policy.publish":
                documents[sha256(record.attached).digest()] = record.attached
        if any(record.header.kind in DECISION_KINDS for record in records):
            decisions += _replay_block(documents, replay, header, records)
        replay.execute(header, records)
    return decisions


class _OverlayView:
    """The state before a record: the previous block's state overlaid with this block's writes."""

    def __init__(self, view: View, execution: BlockExecution) -> None:
        self._view = view
        self._execution = execution

    def get(self, key: bytes) -> bytes | None:
        written = self._execution.writes.get(key)
        return self._view.get(key) if written is None else written


def _replay_block(
    documents: Mapping[bytes, bytes], replay: Replay, header: BlockHeader, records: list[Record]
) -> list[ReplayedDecision]:
    """Execute one block's records in order, re-evaluating each automatic decision on the way.

    Args:
        documents: All policies published so far, by digest. They are collected from the records
            because a copy of a running node's ledger has no document index.
    """
    view = replay.view()
    execution = BlockExecution(
        ledger_id=header.ledger_id,
        height=Height(header.height),
        time_ms=header.time_ms,
        view=view,
        voters=header.voters,
        nonce_used=lambda key, nonce: False,
        attachments_may_be_missing=True,
    )
    decisions = []
    for record in records:
        if record.header.kind in DECISION_KINDS:
            decisions.append(
                _replay_decision(documents, _OverlayView(view, execution), record, header.height)
            )
        execution.execute_record(Candidate(record, "", signature_valid=True))
    return decisions


def _replay_decision(
    documents: Mapping[bytes, bytes], state: View, record: Record, height: int
) -> ReplayedDecision:
    header = record.header
    body: GrantPermit | GrantForbid = CONTRACTS[header.kind].body.decode(bytes(header.body))
    citation = body.citation
    recorded = PolicyResult(
        "permit" if isinstance(body, GrantPermit) else "forbid", citation.policies
    )
    return ReplayedDecision(
        record_id=record.record_id,
        height=height,
        grant_id=body.grant_id,
        department=header.department,
        engine=citation.engine,
        recorded=recorded,
        evaluated=_evaluate(documents, state, body),
    )


def _evaluate(
    documents: Mapping[bytes, bytes], state: View, body: GrantPermit | GrantForbid
) -> PolicyResult:
    grant = get_grant(state, body.grant_id)
    if grant is None or grant.pending is None:
        return PolicyResult("steward")
    request = grant.latest_request
    dataset = get_dataset(state, request.provider, request.dataset)
    document = documents.get(body.citation.document)
    if dataset is None or document is None:
        return PolicyResult("steward")
    text = document.decode("utf-8", "replace")
    return evaluate_policy(text, consumer=grant.consumer, request=request, dataset=dataset)
