"""Leader election: votes, term consents and timeouts (Raft §5.2, §5.4.1; thesis §4.2.3, §9.6).

The rules:

1. A node campaigns when it has not heard from a leader for a randomized election timeout (Raft
   §5.2). It must be a voter and have applied every entry that it knows to be committed.
2. It first runs a PreVote round (thesis §9.6), which does not change any node's term.
3. A voter that hears from a live leader rejects all other candidates and stays in its term (thesis
   §4.2.3). It does respond to the leader itself.
4. A term starts only once a majority of the voters have signed a *consent* to it, which each voter
   sends in its PreVote response. A node presents these consents to every node that it moves to its
   term, so a single Byzantine voter can neither inflate terms nor make them diverge. A leader
   collects the consents to the next term in advance, and passes them on in a leadership transfer.
5. A voter votes once per term. The vote is durable before it is sent, and is retained.
6. A voter votes only for a candidate whose log is at least as up to date as its own (Raft §5.4.1)
   and whose clock is not ahead. It votes for one whose clock is behind only after
   `FALLBACK_TIMEOUTS` election timeouts without a leader.
7. Each vote counts once, and only in the round in which it was requested.
"""

from dataclasses import dataclass, field

from consensus.ready import ProposalHooks
from consensus.types import (
    Configuration,
    Consents,
    NodeId,
    is_majority,
    is_quorum,
    is_quorum_impossible,
)

FALLBACK_TIMEOUTS = 3
"""Election timeouts without a leader after which less preferred candidates become eligible.

These are nodes whose clock is behind, and new voters during joint consensus.
"""


@dataclass(slots=True)
class VoteCount:
    """The tally of one round of vote requests, by voter, so that no voter counts twice.

    Attributes:
        granted: The voters that granted their vote, each with its signed term consent if requested.
    """

    granted: dict[NodeId, bytes] = field(default_factory=dict)
    refused: set[NodeId] = field(default_factory=set)

    def record(self, voter: NodeId, *, granted: bool, consent: bytes = b"") -> None:
        """Record a voter's response. Only its first response counts."""
        if voter in self.granted or voter in self.refused:
            return
        if granted:
            self.granted[voter] = consent
        else:
            self.refused.add(voter)

    @property
    def consents(self) -> Consents:
        """The consents of all voters that granted their vote, sorted by voter."""
        return tuple(sorted(self.granted.items()))

    def won(self, configuration: Configuration) -> bool:
        """Return True if a quorum has granted its vote."""
        return is_quorum(configuration, self.granted)

    def lost(self, configuration: Configuration) -> bool:
        """Return True if so many voters have refused that a quorum is no longer possible."""
        return is_quorum_impossible(configuration, self.refused)


@dataclass(slots=True)
class ElectionTimer:
    """Counts the ticks since this node last heard from a leader or started a campaign.

    Attributes:
        limit: The current randomized timeout, election_ticks ≤ limit < 2 · election_ticks for a
            voter. A learner waits 2 · election_ticks longer.
        timeouts: The number of timeouts since this node last heard from a leader.
    """

    limit: int
    elapsed: int = 0
    timeouts: int = 0

    def restart(self, limit: int) -> None:
        """Restart the timer with a new timeout."""
        self.limit = limit
        self.elapsed = 0

    def tick(self) -> bool:
        """Count one tick. Returns True if the timer has expired."""
        self.elapsed += 1
        is_expired = self.elapsed >= self.limit
        self.timeouts += is_expired
        return is_expired

    def reset(self) -> None:
        """Reset the timer and the count of timeouts, on hearing from a leader."""
        self.elapsed = self.timeouts = 0


def valid_consents(
    term: int, consents: tuple[tuple[bytes, bytes], ...], proposals: ProposalHooks
) -> Consents:
    """Return the validly signed consents to `term`, sorted by voter, at most one per voter."""
    return tuple(
        (voter, signature)
        for voter, signature in sorted(dict(consents).items())
        if proposals.is_valid_term_consent(voter=voter, term=term, signature=signature)
    )


def has_majority_consent(
    term: int, consents: Consents, configuration: Configuration, proposals: ProposalHooks
) -> bool:
    """Return True if a majority of the voters have signed consent to `term`.

    During joint consensus, a majority of either set suffices, because the adjacent configurations
    each share a set with this one.
    """
    signatures = dict(consents)
    for voters in (configuration.voters, configuration.incoming):
        signers = [voter for voter in voters if voter in signatures]
        if is_majority(voters, signers) and all(
            proposals.is_valid_term_consent(voter=voter, term=term, signature=signatures[voter])
            for voter in signers
        ):
            return True
    return False
