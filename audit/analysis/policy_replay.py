"""Re-evaluates every automatic decision in a ledger against the policy that it cites.

At each `grant.permit` and `grant.forbid` record, the cited document is evaluated (`common.cedar`)
with the pending request and the dataset as they were at that point. The installed policy engine is
used, even if another version made the decision. The ledger must have been verified.
"""

from dataclasses import dataclass
from hashlib import sha256

from common.cedar import PolicyResult, evaluate_policy
from contracts.catalogue import Dataset, parse_description
from contracts.ledger_reader import GrantTracker
from contracts.registry import decode_body
from ledger.records import Record

DEFINITION_KINDS = ("policy.publish", "dataset.publish", "dataset.change")
DECISION_KINDS = ("grant.permit", "grant.forbid")


@dataclass(frozen=True, slots=True)
class ReplayedDecision:
    """One automatic decision, with the recorded result and the re-evaluated one."""

    record_id: bytes
    grant_id: bytes
    department: str
    engine: str
    recorded: PolicyResult
    evaluated: PolicyResult

    @property
    def supported(self) -> bool:
        """True if re-evaluation yields the same verdict from the same policies."""
        return self.recorded == self.evaluated


class PolicyReplayer:
    """Tracks policies and datasets while a ledger is read in order."""

    def __init__(self, grants: GrantTracker) -> None:
        """The caller keeps `grants` up to date."""
        self._grants = grants
        self._policies: dict[bytes, str] = {}
        self._datasets: dict[tuple[str, str], Dataset] = {}

    def apply(self, record: Record) -> None:
        """Remember what a record defines. Irrelevant kinds are ignored."""
        header, document = record.header, record.attached
        if header.kind not in DEFINITION_KINDS or document is None:
            return
        digest = sha256(document).digest()
        if header.kind == "policy.publish":
            self._policies[digest] = document.decode("utf-8", "replace")
            return
        offer = decode_body(header)
        service = parse_description(document).service
        # Policies see only the offer and the service.
        self._datasets[header.department, offer.name] = Dataset(
            header.department, offer, "", (), None, digest, 0, "offered", 0, 0, service=service
        )

    def replay(self, record: Record) -> ReplayedDecision:
        """Re-evaluate a record of one of the `DECISION_KINDS`."""
        header = record.header
        body = decode_body(header)
        citation = body.citation
        recorded = PolicyResult(
            "permit" if header.kind == "grant.permit" else "forbid", citation.policies
        )
        consumer, _ = self._grants.get_parties(body.grant_id)
        request = self._grants.get_latest_version(body.grant_id)
        dataset = self._datasets.get((request.provider, request.dataset))
        text = self._policies.get(citation.document)
        evaluated = PolicyResult("steward")
        if dataset is not None and text is not None:
            evaluated = evaluate_policy(text, consumer=consumer, request=request, dataset=dataset)
        return ReplayedDecision(
            record.record_id, body.grant_id, header.department, citation.engine, recorded, evaluated
        )
