"""The follower role: handles the leader's appends, heartbeats and snapshot offers.

1. A follower accepts an append if its log contains the append's previous entry (Raft §5.3). It
   retains entries that it already has, because the append may be a delayed one, and truncates a
   conflicting suffix unless that is committed. Its response acknowledges no more than the message
   proved, because later entries may differ from the leader's. It does not respond to an append that
   only advances the commit index.
2. A message without entries commits only up to an entry of the leader's own term. The log up to
   there then equals the leader's (Log Matching, Raft §5.3), regardless of what a heartbeat claims
   or whether an earlier leader equivocated. Entries prove their prefix by hash chaining.
3. If a follower has already committed the position of a snapshot offer, it acknowledges the offer
   and changes nothing, so that a stale offer cannot lower the commit index. Otherwise it asks its
   driver to fetch the snapshot.
4. A follower rejects a leader that equivocates, retracts an entry of its own term (Leader
   Append-Only, Raft §5.3) or replaces a committed entry. Once that is proved, it ignores this
   leader for the rest of the term. If an *earlier* leader equivocated, the current
   leader's version wins, so that the followers converge.
5. Before truncating a suffix, a follower compares each entry with its replacement. Two conflicting
   entries signed by one leader in one term are retained as evidence.
6. A follower accepts an entry whose timestamp is ahead of its clock only if the leader reports it
   as committed. If the timestamp is far ahead, even that is not enough: the driver fetches the
   state instead, which it can verify.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from enum import Enum

import msgspec

from consensus import messages as m
from consensus.log import Log
from consensus.messages import Append
from consensus.ready import (
    EntryVerdict,
    Equivocation,
    Evidence,
    ProposalHooks,
    ReplacementRefused,
    SnapshotRequest,
)
from consensus.types import HashedEntry, LogEntry, LogPosition, NodeId, RaftIndex, Term


class AppendStatus(Enum):
    """How a follower has handled an append."""

    MATCHED = "matched"
    MISSING_PREVIOUS = "missing previous"
    EARLY = "early"
    COMMIT_ONLY = "commit only"
    IGNORED = "ignored"


class AppendOutcome(msgspec.Struct, frozen=True):
    """The outcome of an append.

    Attributes:
        index: The last index at which the log matches the leader's by index and term, 0 unless
            MATCHED. The leader compares the hash in the response to confirm that the logs are
            equal.
        evidence: At most one piece per term among the entries, plus one for a committed entry.
        early: The first entry, if the status is EARLY.
    """

    status: AppendStatus
    index: RaftIndex = RaftIndex(0)
    evidence: tuple[Evidence, ...] = ()
    early: LogPosition | None = None


@dataclass(slots=True)
class _Validated:
    """The validated entries with their hashes, up to the first rejected one.

    Attributes:
        early: The rejected entry, if its timestamp is ahead of this node's clock.
    """

    logged: list[HashedEntry] = field(default_factory=list)
    evidence: list[Evidence] = field(default_factory=list)
    early: LogPosition | None = None


def receive_append(
    log: Log, proposals: ProposalHooks, sender: NodeId, append: Append
) -> AppendOutcome:
    """Add the valid prefix of an append's entries to the log.

    The sender must be the leader of the current term.
    """
    previous_term = log.term_at(append.previous_index)
    if previous_term != append.previous_term:
        if append.previous_index > log.commit:
            return AppendOutcome(AppendStatus.MISSING_PREVIOUS)
        if previous_term is None:
            return AppendOutcome(AppendStatus.MATCHED, log.commit)
        return AppendOutcome(AppendStatus.IGNORED)
    index = append.previous_index
    term = append.previous_term
    for offset, entry in enumerate(append.entries):
        if not _can_follow(entry, index=index, term=term, append=append):
            return AppendOutcome(AppendStatus.IGNORED)
        if not _contains(log, entry):
            return _extend(log, proposals, sender, append, offset)
        index, term = entry.index, entry.term
    if append.entries or log.term_at(index) == append.term:
        has_advanced = log.commit_to(min(append.commit, index))
        if has_advanced and not append.entries:
            return AppendOutcome(AppendStatus.COMMIT_ONLY)
    return AppendOutcome(AppendStatus.MATCHED, RaftIndex(index))


def _can_follow(entry: LogEntry, *, index: int, term: int, append: Append) -> bool:
    """Return True if an entry may follow (index, term): no gap, and the term does not decrease."""
    return entry.index == index + 1 and term <= entry.term <= append.term


def _contains(log: Log, entry: LogEntry) -> bool:
    """Return True if the log contains exactly this entry. Its signature also covers the prefix."""
    return entry.index <= log.last and log.get(entry.index).entry == entry


def _extend(
    log: Log, proposals: ProposalHooks, sender: NodeId, append: Append, offset: int
) -> AppendOutcome:
    """Append the entries from `offset` on, truncating any conflicting suffix.

    An invalid signature is either forged or covers a different log prefix. The response then
    carries the index before that entry and this log's hash there, so the leader can tell which.
    """
    entries = append.entries[offset:]
    first = entries[0].index
    validated = _evaluate_entries(log, proposals, sender, append, entries)
    if validated is None:
        return AppendOutcome(AppendStatus.IGNORED)
    logged, evidence = validated.logged, validated.evidence
    if first <= log.last and log.last_term >= append.term:
        return AppendOutcome(AppendStatus.IGNORED, evidence=tuple(evidence))
    if not logged and validated.early is None:
        return AppendOutcome(AppendStatus.MATCHED, RaftIndex(first - 1))
    if first <= log.commit:
        if all(conflict.refused != entries[0] for conflict in evidence):
            kept = log.get(first).entry
            previous_hash = log.hash_at(first - 1)
            evidence.append(
                ReplacementRefused(sender, kept, entries[0], previous_hash, previous_hash)
            )
        return AppendOutcome(AppendStatus.IGNORED, evidence=tuple(evidence))
    if not logged:
        return AppendOutcome(AppendStatus.EARLY, evidence=tuple(evidence), early=validated.early)
    if first <= log.last:
        log.truncate(first)
    log.append(logged)
    log.commit_to(min(append.commit, log.last))
    return AppendOutcome(AppendStatus.MATCHED, log.last, tuple(evidence))


def _evaluate_entries(
    log: Log, proposals: ProposalHooks, sender: NodeId, append: Append, entries: Sequence[LogEntry]
) -> _Validated | None:
    """Validate entries that are not in this log, each against its predecessor.

    Stops at the first rejected entry. Returns None if no valid log of this term's leader could
    contain these entries.
    """
    validated = _Validated()
    index, term = entries[0].index - 1, entries[0].term
    previous_hash = log.hash_at(index)
    for entry in entries:
        has_wrong_proposer = entry.term == append.term and entry.proposer != sender
        if has_wrong_proposer or not _can_follow(entry, index=index, term=term, append=append):
            return None
        index, term = entry.index, entry.term
        verdict = proposals.evaluate(entry, previous_hash)
        if verdict is EntryVerdict.FORGED:
            break
        logged = HashedEntry(entry, proposals.entry_hash(entry, previous_hash))
        conflict = _find_equivocation(log, logged, previous_hash)
        if conflict is not None and (
            not validated.evidence or validated.evidence[-1].refused.term != term
        ):
            validated.evidence.append(conflict)
        committed = index <= append.commit
        if verdict is EntryVerdict.FAR_AHEAD or (verdict is EntryVerdict.EARLY and not committed):
            validated.early = LogPosition(index, term, logged.hash)
            break
        validated.logged.append(logged)
        previous_hash = logged.hash
    return validated


def _find_equivocation(log: Log, logged: HashedEntry, previous_hash: bytes) -> Equivocation | None:
    """Return evidence if `logged` conflicts with a log entry of the same leader and term.

    That is either a different entry at the same index, or one at the next index that does not build
    on it. Both signatures are valid.
    """
    entry = logged.entry
    if entry.index > log.last or log.hash_at(entry.index) == logged.hash:
        return None
    for index in range(entry.index, min(entry.index + 1, log.last) + 1):
        kept = log.get(index).entry
        if (kept.term, kept.proposer) == (entry.term, entry.proposer):
            return Equivocation(kept, entry, log.hash_at(index - 1), previous_hash)
    return None


class Follower:
    """The follower state of a node.

    Args:
        send: Sends a message immediately.
        send_durably: Sends a message once all state that it depends on is durable.

    Attributes:
        evidence: Evidence found since the driver last collected it.
        snapshot_request: The latest snapshot to fetch, if any.
    """

    __slots__ = (
        "_distrusted_term",
        "_log",
        "_proposals",
        "_send",
        "_send_durably",
        "evidence",
        "snapshot_request",
    )

    def __init__(
        self,
        log: Log,
        proposals: ProposalHooks,
        *,
        send: Callable[[NodeId, m.AnyMessage], None],
        send_durably: Callable[[NodeId, m.AnyMessage], None],
    ) -> None:
        self._log = log
        self._proposals = proposals
        self._send = send
        self._send_durably = send_durably
        self._distrusted_term: Term | None = None
        self.evidence: list[Evidence] = []
        self.snapshot_request: SnapshotRequest | None = None

    def trusts(self, term: Term) -> bool:
        """Return False if the leader of `term` has been proved Byzantine."""
        return term != self._distrusted_term

    def receive_append(self, sender: NodeId, append: m.Append) -> None:
        """Handle an append from the current term's leader, and respond."""
        outcome = receive_append(self._log, self._proposals, sender, append)
        self.evidence += outcome.evidence
        if outcome.evidence and outcome.status is AppendStatus.IGNORED:
            self._distrusted_term = Term(append.term)
        if outcome.early is not None and outcome.early.index <= append.commit:
            self.snapshot_request = SnapshotRequest(sender, outcome.early)
        match outcome.status:
            case AppendStatus.MATCHED:
                self.acknowledge(sender, append.term, outcome.index)
            case AppendStatus.MISSING_PREVIOUS | AppendStatus.EARLY:
                hint = self._log.find_conflict_by_term(
                    index=append.previous_index, term=append.previous_term
                )
                early = outcome.status is AppendStatus.EARLY
                self._send(
                    sender,
                    m.AppendRefused(
                        append.term, append.previous_index, hint.index, hint.term, early
                    ),
                )

    def receive_heartbeat(self, sender: NodeId, heartbeat: m.Heartbeat) -> None:
        """Handle a heartbeat from the current term's leader, and respond."""
        if self._log.last_term == heartbeat.term:
            self._log.commit_to(min(heartbeat.commit, self._log.last))
        self._send(sender, m.HeartbeatReply(heartbeat.term, heartbeat.round))

    def receive_offer(self, sender: NodeId, offer: m.SnapshotOffer) -> None:
        """Handle a snapshot offer from the current term's leader.

        The leader offers a snapshot if it has compacted entries that this log appears to lack. If
        the log does contain the offered position, it commits up to there, as Raft §7 prescribes for
        a snapshot that describes a prefix of the log.
        """
        point = LogPosition(offer.index, offer.entry_term, offer.hash)
        if offer.index <= self._log.commit:
            self.acknowledge(sender, offer.term, self._log.commit)
        elif self._log.point(offer.index) == point:
            self._log.commit_to(offer.index)
            self.acknowledge(sender, offer.term, RaftIndex(offer.index))
        else:
            self.snapshot_request = SnapshotRequest(sender, point)

    def acknowledge(self, leader: NodeId, term: int, index: int) -> None:
        """Acknowledge the log up to `index` to the leader, once it is durable.

        An empty log gets no MAC, because index 0 is reserved for the MAC of a vote.
        """
        mac = self._proposals.mac(term=term, index=index) if index else b""
        self._send_durably(leader, m.AppendReply(term, index, self._log.hash_at(index), mac))
