"""The follower's role: it processes appends, heartbeats and snapshot offers of its leader.

1. A follower takes an append if its log holds the append's previous entry (Raft §5.3). Entries that
   it holds already stay (R15). It removes a conflicting suffix unless that is committed (R20). Its
   answer confirms no more than the message proved (R16). It does not answer an append that only
   raises the commit index.
2. A message without entries commits only up to an entry of the leader's own term. The whole log up
   to there is then the leader's (log matching, Raft §5.3), whatever a heartbeat says (R19) and
   whatever an earlier leader signed twice (A1). Entries prove the log before them by their hashes.
3. If a follower has already committed the place of a snapshot offer, it acknowledges the offer and
   changes nothing (R38). Otherwise it asks its driver to fetch the state.
4. A follower refuses a leader that signed two logs, takes back an entry of its own term (leader
   append-only, Raft §5.3) or replaces a committed entry. Once that is proved, it does not follow
   this leader for the rest of the term (R20, A1, A12). If an *earlier* leader signed two logs, the
   present leader's copy counts, so that the followers agree again.
5. Before a follower removes a suffix, it compares each entry with the one that replaces it. Two
   signatures of one leader and term that exclude each other are evidence, and it keeps both.
6. A follower takes an entry whose time is ahead of its clock only if the leader says that the entry
   is committed. If the time is far ahead, that is not enough: its driver fetches the state, which
   it can check.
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
    Proposals,
    ReplacementRefused,
    SnapshotRequest,
)
from consensus.types import EntryPoint, LogEntry, Logged, NodeId, RaftIndex, Term


class FollowerAnswer(Enum):
    """The kinds of answer that a follower gives to an append."""

    MATCHED = "matched"
    MISSING_PREVIOUS = "missing previous"
    EARLY = "early"
    TOLD = "told"
    IGNORED = "ignored"


class AppendOutcome(msgspec.Struct, frozen=True):
    """The outcome of an append.

    index: the last index at which the log matches the leader's by index and term; 0 unless MATCHED.
    The leader compares the hash in the answer to see whether the logs are equal.
    evidence: at most one piece for each term among the entries, and one for a committed entry.
    early: the first entry, if the answer is EARLY.
    """

    answer: FollowerAnswer
    index: RaftIndex = RaftIndex(0)
    evidence: tuple[Evidence, ...] = ()
    early: EntryPoint | None = None


@dataclass(slots=True)
class _Judged:
    """Checked entries with their hashes, up to the first that is refused.

    early: the refused entry, if its time is ahead of this node's clock.
    """

    logged: list[Logged] = field(default_factory=list)
    evidence: list[Evidence] = field(default_factory=list)
    early: EntryPoint | None = None


def receive_append(log: Log, proposals: Proposals, sender: NodeId, append: Append) -> AppendOutcome:
    """Add the entries of an append to the log, as far as they are valid.

    The sender must lead the current term.
    """
    previous_term = log.term_at(append.previous_index)
    if previous_term != append.previous_term:
        if append.previous_index > log.commit:
            return AppendOutcome(FollowerAnswer.MISSING_PREVIOUS)
        if previous_term is None:
            return AppendOutcome(FollowerAnswer.MATCHED, log.commit)
        return AppendOutcome(FollowerAnswer.IGNORED)
    index = append.previous_index
    term = append.previous_term
    for place, entry in enumerate(append.entries):
        if not _continues(entry, index=index, term=term, append=append):
            return AppendOutcome(FollowerAnswer.IGNORED)
        if not _holds(log, entry):
            return _extend(log, proposals, sender, append, place)
        index, term = entry.index, entry.term
    if append.entries or log.term_at(index) == append.term:
        news = log.commit_to(min(append.commit, index))
        if news and not append.entries:
            return AppendOutcome(FollowerAnswer.TOLD)
    return AppendOutcome(FollowerAnswer.MATCHED, RaftIndex(index))


def _continues(entry: LogEntry, *, index: int, term: int, append: Append) -> bool:
    """Return True if an entry may follow (index, term): no gap, and terms never fall."""
    return entry.index == index + 1 and term <= entry.term <= append.term


def _holds(log: Log, entry: LogEntry) -> bool:
    """Return True if the log has this very entry. Its signature also covers the log before it."""
    return entry.index <= log.last and log.get(entry.index).entry == entry


def _extend(
    log: Log, proposals: Proposals, sender: NodeId, append: Append, place: int
) -> AppendOutcome:
    """Append the entries from `place` on, and replace a suffix that conflicts with them.

    A signature that does not fit is forged, or was made for another log before it. The answer then
    names the index before the entry, with this log's hash there, so that the leader sees which.
    """
    entries = append.entries[place:]
    first = entries[0].index
    judged = _judge(log, proposals, sender, append, entries)
    if judged is None:
        return AppendOutcome(FollowerAnswer.IGNORED)
    logged, evidence = judged.logged, judged.evidence
    if first <= log.last and log.last_term >= append.term:
        return AppendOutcome(FollowerAnswer.IGNORED, evidence=tuple(evidence))
    if not logged and judged.early is None:
        return AppendOutcome(FollowerAnswer.MATCHED, RaftIndex(first - 1))
    if first <= log.commit:
        if all(found.refused != entries[0] for found in evidence):
            kept = log.get(first).entry
            before = log.hash_at(first - 1)
            evidence.append(ReplacementRefused(sender, kept, entries[0], before, before))
        return AppendOutcome(FollowerAnswer.IGNORED, evidence=tuple(evidence))
    if not logged:
        return AppendOutcome(FollowerAnswer.EARLY, evidence=tuple(evidence), early=judged.early)
    if first <= log.last:
        log.truncate(first)
    log.append(logged)
    log.commit_to(min(append.commit, log.last))
    return AppendOutcome(FollowerAnswer.MATCHED, log.last, tuple(evidence))


def _judge(
    log: Log, proposals: Proposals, sender: NodeId, append: Append, entries: Sequence[LogEntry]
) -> _Judged | None:
    """Check entries that this log does not hold, each against the one before it.

    Stops at the first entry that is refused. Returns None if the leader of this term could have no
    log with these entries.
    """
    judged = _Judged()
    index, term = entries[0].index - 1, entries[0].term
    previous_hash = log.hash_at(index)
    for entry in entries:
        foreign = entry.term == append.term and entry.proposer != sender
        if foreign or not _continues(entry, index=index, term=term, append=append):
            return None
        index, term = entry.index, entry.term
        verdict = proposals.check(entry, previous_hash)
        if verdict is EntryVerdict.FORGED:
            break
        logged = Logged(entry, proposals.entry_hash(entry, previous_hash))
        found = _signed_twice(log, logged, previous_hash)
        if found is not None and (not judged.evidence or judged.evidence[-1].refused.term != term):
            judged.evidence.append(found)
        committed = index <= append.commit
        if verdict is EntryVerdict.FAR_AHEAD or (verdict is EntryVerdict.EARLY and not committed):
            judged.early = EntryPoint(index, term, logged.hash)
            break
        judged.logged.append(logged)
        previous_hash = logged.hash
    return judged


def _signed_twice(log: Log, logged: Logged, previous_hash: bytes) -> Equivocation | None:
    """Return evidence if this log has an entry of the same leader and term that excludes `logged`.

    That is another entry at its index, or one right after it that does not build on it (A1). The
    signatures of both are good.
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
    """The follower's part of a node.

    send(to, message): sends at once. send_durably(to, message): waits until everything that the
    message rests on is durable.
    evidence: found since the driver last took it. wanted: the newest state to fetch.
    """

    __slots__ = (
        "_distrusted_term",
        "_log",
        "_proposals",
        "_send",
        "_send_durably",
        "evidence",
        "wanted",
    )

    def __init__(
        self,
        log: Log,
        proposals: Proposals,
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
        self.wanted: SnapshotRequest | None = None

    def trusts(self, term: Term) -> bool:
        """Return False if the leader of `term` was caught in a lie."""
        return term != self._distrusted_term

    def receive_append(self, sender: NodeId, append: m.Append) -> None:
        """Process and answer an append of the current term's leader."""
        received = receive_append(self._log, self._proposals, sender, append)
        self.evidence += received.evidence
        if received.evidence and received.answer is FollowerAnswer.IGNORED:
            self._distrusted_term = Term(append.term)
        if received.early is not None and received.early.index <= append.commit:
            self.wanted = SnapshotRequest(sender, received.early)
        match received.answer:
            case FollowerAnswer.MATCHED:
                self.acknowledge(sender, append.term, received.index)
            case FollowerAnswer.MISSING_PREVIOUS | FollowerAnswer.EARLY:
                hint = self._log.newest_at_most(
                    index=append.previous_index, term=append.previous_term
                )
                early = received.answer is FollowerAnswer.EARLY
                self._send(
                    sender,
                    m.AppendRefused(
                        append.term, append.previous_index, hint.index, hint.term, early
                    ),
                )

    def receive_heartbeat(self, sender: NodeId, heartbeat: m.Heartbeat) -> None:
        """Process and answer a heartbeat of the current term's leader."""
        if self._log.last_term == heartbeat.term:
            self._log.commit_to(min(heartbeat.commit, self._log.last))
        self._send(sender, m.HeartbeatReply(heartbeat.term, heartbeat.round))

    def receive_offer(self, sender: NodeId, offer: m.SnapshotOffer) -> None:
        """Process a snapshot offer of the current term's leader.

        The leader offers a state if it has compacted entries that this log seems to lack. If the
        log holds the offered place, it commits up to there, as Raft §7 says of a snapshot that
        describes a prefix of the log.
        """
        point = EntryPoint(offer.index, offer.entry_term, offer.hash)
        if offer.index <= self._log.commit:
            self.acknowledge(sender, offer.term, self._log.commit)
        elif self._log.point(offer.index) == point:
            self._log.commit_to(offer.index)
            self.acknowledge(sender, offer.term, RaftIndex(offer.index))
        else:
            self.wanted = SnapshotRequest(sender, point)

    def acknowledge(self, leader: NodeId, term: int, index: int) -> None:
        """Tell the leader that the log is durable up to `index`, once it is.

        An empty log gets no seal, because votes are sealed with index 0.
        """
        seal = self._proposals.seal(term=term, index=index) if index else b""
        self._send_durably(leader, m.AppendReply(term, index, self._log.hash_at(index), seal))
