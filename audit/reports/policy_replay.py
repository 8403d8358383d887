"""A second evaluation of every automatic decision in a ledger, by the policy that it cites.

The ledger is replayed. At each `grant.permit` and `grant.forbid` the cited document is
evaluated again (`audit.cedar`), with the pending request and the dataset as they were then. A
decision that its policy does not support is a finding. The ledger itself is not checked;
`audit.verify.verifier` does that first.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from hashlib import sha256

from audit.cedar import PolicyResult, decide
from audit.evidence.forks import KeyValueReader
from audit.ledger_reader import whole_blocks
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

KINDS = ("grant.permit", "grant.forbid")


@dataclass(frozen=True, slots=True)
class Automatic:
    """One automatic decision. said: its claim. found: the result of the second evaluation."""

    record_id: bytes
    height: int
    grant_id: bytes
    department: str
    engine: str
    said: PolicyResult
    found: PolicyResult

    @property
    def supported(self) -> bool:
        """True if the second evaluation gives the same verdict by the same policies."""
        return self.said == self.found


def automatic_decisions(source: KeyValueReader, genesis: GenesisFile) -> list[Automatic]:
    """Evaluate every automatic decision again, in order. Raises Malformed if a leaf is invalid."""
    replay = Replay(genesis, derive=False)
    documents: dict[bytes, bytes] = {}
    found: list[Automatic] = []
    for header, records in whole_blocks(source):
        for record in records:
            if record.attached is not None and record.header.kind == "policy.publish":
                documents[sha256(record.attached).digest()] = record.attached
        if any(record.header.kind in KINDS for record in records):
            found += _in_block(documents, replay, header, records)
        replay.execute(header, records)
    return found


class _Before:
    """The state before a record: the state before its block, with the block's writes so far."""

    def __init__(self, view: View, execution: BlockExecution) -> None:
        self._view = view
        self._execution = execution

    def get(self, key: bytes) -> bytes | None:
        """Return the value at `key`, or None."""
        written = self._execution.writes.get(key)
        return self._view.get(key) if written is None else written


def _in_block(
    documents: Mapping[bytes, bytes], replay: Replay, header: BlockHeader, records: list[Record]
) -> list[Automatic]:
    """Evaluate the automatic decisions of one block, while its records are executed in order.

    documents: every policy so far, by digest, from the records that published them. A copy of a
    running node's ledger has no index of documents.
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
    found = []
    for record in records:
        if record.header.kind in KINDS:
            found.append(_again(documents, _Before(view, execution), record, header.height))
        execution.execute_record(Candidate(record, "", signature_valid=True))
    return found


def _again(
    documents: Mapping[bytes, bytes], before: View, record: Record, height: int
) -> Automatic:
    """Evaluate one decision again."""
    header = record.header
    body: GrantPermit | GrantForbid = CONTRACTS[header.kind].body.decode(bytes(header.body))
    citation = body.citation
    said = PolicyResult("permit" if isinstance(body, GrantPermit) else "forbid", citation.policies)
    return Automatic(
        record_id=record.record_id,
        height=height,
        grant_id=body.grant_id,
        department=header.department,
        engine=citation.engine,
        said=said,
        found=_decision(documents, before, body),
    )


def _decision(
    documents: Mapping[bytes, bytes], before: View, body: GrantPermit | GrantForbid
) -> PolicyResult:
    known = get_grant(before, body.grant_id)
    if known is None or known.pending is None:
        return PolicyResult("steward")
    asked = known.latest_request
    offered = get_dataset(before, asked.provider, asked.dataset)
    document = documents.get(body.citation.document)
    if offered is None or document is None:
        return PolicyResult("steward")
    text = document.decode("utf-8", "replace")
    return decide(text, consumer=known.consumer, request=asked, offered=offered)
