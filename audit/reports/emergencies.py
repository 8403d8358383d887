"""Every emergency grant of a ledger: who started it, what was read, and the result of its review.

The state is replayed from the leaves, so none can be left out. The ledger itself is not checked;
`audit.verify.verifier` does that first. Pure.
"""

from dataclasses import dataclass

from audit.evidence.forks import KeyValueReader
from audit.ledger_reader import whole_blocks
from audit.verify.replay import Replay
from contracts.grants import Grant, parse_grant
from ledger.genesis import GenesisFile

OUTCOMES: dict[str, str] = {
    "declared": "Nobody has confirmed it; nothing was read.",
    "awaiting-review": "It was confirmed, and its review is not due yet.",
    "review-missing": "Its review is overdue: it lets nothing through.",
    "justified": "Its review found it justified.",
    "unjustified": "Its review found it unjustified; it was revoked.",
}
"""Possible outcomes of an emergency, with their meaning."""

ALARMING = ("review-missing", "unjustified")
"""Outcomes that somebody has to look into."""


@dataclass(frozen=True, slots=True)
class Emergencies:
    """Emergencies as of a ledger's last block. time_ms: of that block. grants: in ledger order."""

    height: int
    time_ms: int
    grants: tuple[Grant, ...]

    def outcome(self, value: Grant) -> str:
        """Return an emergency's outcome, a key of `OUTCOMES`."""
        emergency = value.emergency
        assert emergency is not None, "the list holds emergencies"
        if emergency.review is not None:
            return emergency.review.verdict
        if emergency.confirmed is None:
            return "declared"
        late = self.time_ms >= emergency.review_due_ms
        return "review-missing" if late else "awaiting-review"


def emergencies(source: KeyValueReader, genesis: GenesisFile) -> Emergencies:
    """Find every emergency of a ledger. Raises Malformed or BadSignature if a leaf is invalid."""
    replay = Replay(genesis, derive=False)
    for header, records in whole_blocks(source):
        replay.execute(header, records)
    found = [parse_grant(value) for key, value in replay.state.items() if key[:6] == b"grant/"]
    started = [each for each in found if each.emergency is not None]
    started.sort(key=lambda each: (each.requested.height, each.grant_id))
    return Emergencies(replay.tip.height, replay.tip.time_ms, tuple(started))
