"""Lists a ledger's emergency grants: who started each, what was read, and the review outcome.

The state is replayed from the leaves, so no emergency can be omitted. This module does not verify
the ledger; run `audit.verify.verifier` first.
"""

from dataclasses import dataclass

from audit.evidence.forks import KeyValueReader
from audit.ledger_reader import iter_blocks_with_attachments
from audit.verify.replay import Replay
from contracts.grants import Grant, parse_grant
from ledger.genesis import GenesisFile

OUTCOMES: dict[str, str] = {
    "declared": "It was never confirmed, and no data was read.",
    "awaiting-review": "It was confirmed, and its review is not due yet.",
    "review-missing": "Its review is overdue, so it allows no exchanges.",
    "justified": "The review found it justified.",
    "unjustified": "The review found it unjustified, and it was revoked.",
}
"""The possible outcomes of an emergency, with descriptions."""

ALARMING = ("review-missing", "unjustified")
"""Outcomes that need investigation."""


@dataclass(frozen=True, slots=True)
class EmergencyReport:
    """All emergency grants in ledger order, as of the block with this height and time."""

    height: int
    time_ms: int
    grants: tuple[Grant, ...]

    def outcome(self, grant: Grant) -> str:
        """Return an emergency's outcome, a key of `OUTCOMES`."""
        emergency = grant.emergency
        assert emergency is not None, "the report contains only emergency grants"
        if emergency.review is not None:
            return emergency.review.verdict
        if emergency.confirmed is None:
            return "declared"
        is_overdue = self.time_ms >= emergency.review_due_ms
        return "review-missing" if is_overdue else "awaiting-review"


def find_emergencies(source: KeyValueReader, genesis: GenesisFile) -> EmergencyReport:
    """Build the report. Raises Malformed or BadSignature if a leaf is invalid."""
    replay = Replay(genesis, derive=False)
    for header, records in iter_blocks_with_attachments(source):
        replay.execute(header, records)
    grants = [parse_grant(value) for key, value in replay.state.items() if key[:6] == b"grant/"]
    emergencies = [grant for grant in grants if grant.emergency is not None]
    emergencies.sort(key=lambda grant: (grant.requested.height, grant.grant_id))
    return EmergencyReport(replay.tip.height, replay.tip.time_ms, tuple(emergencies))
