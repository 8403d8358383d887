"""Safety invariants, checked incrementally after every step so that the faulty step is known.

| invariant (Figure 3 of the Raft paper, and our own)          | checked in               |
|--------------------------------------------------------------|--------------------------|
| election safety: at most one leader per term                 | `_check_new_leader`      |
| a leader has the votes of a majority of the current voters   | `_check_new_leader`      |
| leader completeness                                          | `_check_new_leader`      |
| leader append-only                                           | `_check_log`             |
| log matching                                                 | `_check_log`             |
| one entry per term and index, even from a Byzantine leader   | `_check_log`             |
| state machine safety: one block per height                   | `_check_block`           |
| a block's time is not ahead of a majority's clocks           | `_check_block`           |
| committed entries are durable on a quorum                    | `_check_commit`          |
| only entries of the leader's term are committed by counting  | `_check_commit`          |
| no follower commits an entry before a leader does            | `_check_commit`          |
| entries marked stable are on the disk                        | `after_step`             |
| the configuration is that of the last executed block         | `after_step`             |
| a leader is a voter, unless it is transferring leadership    | `after_step`             |
| term and commit index never decrease, even across restarts   | `after_step`, `on_write` |
| one vote per term, even across restarts                      | `on_send`, `on_write`    |
| a configuration change waits for a commit in the term, for   | `_check_config_changes`  |
| the previous change, and for the joint block's certificate   |                          |
| a peer's match index refers to an entry on its disk          | `_check_progress`        |
| in-flight and uncommitted entries are bounded                | `_check_progress`        |
| a leader proposes nothing during a leadership transfer       | `_check_transfer`        |
| the state behind a message is durable before it is sent      | `on_send`                |
| a node's votes and signatures are its own, even from a copy  | `on_start`, `on_send`    |
| a rolled-back node does not participate                      | `on_send`                |
| a voter has its acknowledged entries, or their replacements  | `_check_acknowledged`    |
| a pre-vote request changes no state (thesis §9.6)            | `after_receive`          |
| a higher term without consents changes no state (§4.2.3)     | `after_receive`          |
| a leader skips conflicting entries a term at a time (§5.3)   | `after_receive`          |
| no node signs two conflicting statements                     | `on_sign`                |
| each record is in the ledger once, and evidence is bounded   | `on_write`               |

With Byzantine voters, only the invariants that an honest node can maintain alone are checked.
`accountability` checks the certificates afterwards.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Any

from consensus import Configuration, HardState, Raft, Role, Settings
from consensus import messages as m
from consensus.leader import ProgressState
from consensus.types import is_majority
from ledger import store_keys
from ledger.blocks import parse_entry
from ledger.checkpoints import check_signers, required_sets
from ledger.evidence import parse_evidence
from ledger.statements import entry_hash, term_statement
from ledger.types import Height
from node.replication.replica.messages import Cosignatures
from node.replication.replica.replica import Replica, ports
from simulation.replicas.disk import Disk

EVIDENCE_MAX = 64


@dataclass(slots=True)
class _Observed:
    """A node's state after its last step.

    Attributes:
        hashes: Hashes of its log entries, by index.
        configuration: The configuration before the next step, which may adopt another.
        fingerprint: The values that `InvariantChecker.after_step` compares to detect a change.
        accepted: With Byzantine voters, the hashes of entries accepted from the current leader, by
            (index, term, previous hash).
    """

    term: int = 0
    role: Role = Role.FOLLOWER
    commit: int = 0
    applied: int = 0
    height: int = 0
    hashes: list[bytes] = field(default_factory=lambda: [b""])
    matches: dict[bytes, int] = field(default_factory=dict)
    evidence: int = 0
    stable: int = 0
    configuration: Configuration | None = None
    fingerprint: tuple[object, ...] = ()
    transfer: tuple[int, bytes, int] | None = None
    accepted: dict[tuple[int, int, bytes], bytes] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class _ElectionState:
    """Election state that a message must not change. `elapsed` is the election timer's value."""

    term: int
    vote: bytes | None
    role: Role
    elapsed: int | None


@dataclass(frozen=True, slots=True)
class _RejectedAppend:
    """A rejected append. `agree` is the highest index at which the two logs may match."""

    peer: bytes
    term: int
    agree: int


def _elapsed(raft: Raft) -> int:
    return raft._timer.elapsed


class InvariantChecker:
    """Checks the invariants of one world.

    Args:
        voter_sets: A live view of every voter set that was ever in force.
        byzantine: Nodes that are exempt from the checks.
        has_byzantine_voter: Whether one of them votes, in which case honest nodes may diverge.
        clock_bound: Returns the latest permissible block time, in milliseconds.
    """

    def __init__(
        self,
        disks: dict[bytes, Disk],
        *,
        voter_sets: Iterable[tuple[bytes, ...]],
        byzantine: frozenset[bytes],
        has_byzantine_voter: bool,
        clock_bound: Callable[[], int],
        ledger_id: bytes,
        limits: Settings,
    ) -> None:
        self._disks = disks
        self._limits = limits
        self._voter_sets = voter_sets
        self._byzantine = byzantine
        self._has_byzantine_voter = has_byzantine_voter
        self._clock_bound = clock_bound
        self._ledger_id = ledger_id
        self._observed = {node: _Observed() for node in disks}
        self.highest_term = 0
        self.leaders: dict[int, bytes] = {}
        self.blocks: dict[int, bytes] = {}
        self.record_positions: dict[bytes, bytes] = {}
        self.accusations: list[tuple[bytes, str]] = []
        self._record_at: dict[bytes, bytes] = {}
        self._entries: dict[tuple[int, int], bytes] = {}
        self._commits: list[tuple[bytes, int]] = [(b"", 0)]
        self.votes: dict[tuple[bytes, int], bytes] = {}
        self.signed_checkpoints: dict[tuple[bytes, int], bytes] = {}
        self._proposals: dict[tuple[bytes, bytes], bytes] = {}
        self._acknowledged: dict[bytes, tuple[int, int, bytes]] = {}

    @property
    def committed(self) -> int:
        """Index of the last entry that any leader has committed."""
        return len(self._commits) - 1

    def track(self, node: bytes) -> None:
        """Start tracking a node, or reset its tracked state."""
        self._observed[node] = _Observed()

    # Steps.

    def on_start(self, node: bytes, replica: Replica) -> None:
        """Check that a process starts from its durable state."""
        observed = self._observed[node]
        disk = self._disks[node]
        raft = replica.raft
        observed.role, observed.term, observed.fingerprint = raft.role, raft.term, ()
        assert raft.term == disk.hard_state.term, "a restart changed the term"
        assert raft.vote == disk.hard_state.vote, "a restart changed the vote"
        if raft.vote is not None:
            assert (node, raft.term) in self.votes, "a node starts with a vote that it never cast"
        assert raft.commit_index >= disk.hard_state.commit, "a restart lost the commit index"
        observed.commit, observed.height = raft.commit_index, disk.tip_height
        observed.stable = raft.stable_index
        observed.matches.clear()
        observed.accepted.clear()
        self._check_log(node, observed, raft)
        self._check_chain(raft)
        assert replica.chain.tip.height == observed.height, "a restart changed the executed height"

    def _check_chain(self, raft: Raft) -> None:
        """Check the hash chain at the end of a stored log."""
        first = max(raft.compacted_index + 2, raft.last_index - 7)
        for index in range(first, raft.last_index + 1):
            logged = raft.entry(index)
            expected = entry_hash(
                self._ledger_id,
                term=logged.entry.term,
                index=index,
                previous_hash=raft.entry(index - 1).hash,
                data=logged.entry.data,
            )
            assert logged.hash == expected, "the stored log's hash chain is broken"

    def after_step(self, node: bytes, replica: Replica) -> None:
        """Check an honest node after an input and before its effects.

        If the fingerprint is unchanged, only a leader's view of its peers needs checking.
        """
        raft, observed = replica.raft, self._observed[node]
        log, role, tip = raft._log, raft.role, replica.chain.tip
        last = log.last
        fingerprint = (
            role,
            raft.term,
            last,
            log._memory.get(last),
            log.stable,
            log.commit,
            tip,
            raft.configuration,
        )
        if observed.fingerprint != fingerprint:
            self._check_changes(node, observed, replica)
            observed.fingerprint = fingerprint
        if role is Role.LEADER:
            self._check_progress(node, observed, replica)
            self._check_transfer(observed, raft)
            votes = node in raft.configuration.voting
            assert votes or raft.transferee is not None, "the leader is not a voter"

    def _check_changes(self, node: bytes, observed: _Observed, replica: Replica) -> None:
        raft = replica.raft
        role, term = raft.role, raft.term
        led = role is Role.LEADER or (observed.role is Role.LEADER and observed.term == term)
        if term != observed.term or role is not observed.role:
            self._check_role(node, observed, replica)
        last = raft.last_index
        if last != len(observed.hashes) - 1 or (
            last > raft.compacted_index and raft.entry(last).hash != observed.hashes[last]
        ):
            first = len(observed.hashes)
            self._check_log(node, observed, raft)
            if role is Role.LEADER:
                self._check_config_changes(replica, first)
        if raft.stable_index != observed.stable:
            observed.stable = raft.stable_index
            if observed.stable > raft.compacted_index:
                is_stored = self._disks[node].holds(
                    observed.stable, raft.entry(observed.stable).hash
                )
                assert is_stored, "a stable entry is not on the disk"
        if raft.commit_index != observed.commit:
            self._check_commit(observed, raft, led=led)
        tip = replica.chain.tip
        grown = tip.height != observed.height
        if grown:
            self._check_block(observed, replica)
        if raft.configuration is not observed.configuration or grown:
            observed.configuration = raft.configuration
            sets = tuple(filter(None, (raft.configuration.voters, raft.configuration.incoming)))
            assert sets == tip.voters.sets(), (
                "the configuration differs from the last executed block"
            )

    def _check_role(self, node: bytes, observed: _Observed, replica: Replica) -> None:
        raft = replica.raft
        assert raft.term >= observed.term, "the term decreased"
        if raft.role is Role.LEADER and (
            observed.role is not Role.LEADER or raft.term != observed.term
        ):
            observed.matches.clear()
            self._check_new_leader(node, raft)
        observed.term, observed.role = raft.term, raft.role

    def _check_new_leader(self, node: bytes, raft: Raft) -> None:
        term = raft.term
        if self._has_byzantine_voter:
            return
        known = self.leaders.setdefault(term, node)
        assert known == node, f"two leaders in term {term}"
        configuration = self._observed[node].configuration or raft.configuration
        for voters in filter(None, (configuration.voters, configuration.incoming)):
            votes = sum(self.votes.get((voter, term)) == node for voter in voters)
            assert 2 * votes > len(voters), "a leader that no majority voted for"
        index = self.committed
        while index and self._commits[index][1] >= term:
            index -= 1
        if index > raft.compacted_index:
            is_stored = (
                raft.last_index >= index and raft.entry(index).hash == self._commits[index][0]
            )
            assert is_stored, "a new leader lacks a committed entry"

    def _check_log(self, node: bytes, observed: _Observed, raft: Raft) -> None:
        """Check new entries, from the end of the log back to the last known one."""
        hashes, last = observed.hashes, raft.last_index
        was_last = len(hashes) - 1
        del hashes[last + 1 :]
        new_entries = []
        index = last
        while index > raft.compacted_index:
            logged = raft.entry(index)
            if index < len(hashes) and hashes[index] == logged.hash:
                break
            new_entries.append(logged)
            index -= 1
        while len(hashes) <= last:
            hashes.append(b"")
        replaced = min(index, last) < was_last
        if replaced:
            leads = observed.role is Role.LEADER and raft.role is Role.LEADER
            assert not (leads and observed.term == raft.term), "a leader replaced its own entries"
            assert index >= observed.commit, "a committed entry was removed"
        for logged in new_entries:
            hashes[logged.entry.index] = logged.hash
            position = (logged.entry.index, logged.entry.term)
            if not self._has_byzantine_voter:
                known = self._entries.setdefault(position, logged.hash)
                assert known == logged.hash, "two logs differ in one term and index"
            elif logged.entry.term == raft.term:
                before = (
                    raft.entry(logged.entry.index - 1).hash
                    if logged.entry.index - 1 > raft.compacted_index
                    else b""
                )
                known = observed.accepted.setdefault((*position, before), logged.hash)
                assert known == logged.hash, "a leader's second entry for one index is accepted"

    def _check_config_changes(self, replica: Replica, first: int) -> None:
        """Check the preconditions of the configuration changes that a leader has proposed."""
        raft, chain = replica.raft, replica.chain
        for index in range(first, raft.last_index + 1):
            entry = raft.entry(index).entry
            step = parse_entry(entry.data).step if entry.term == raft.term else None
            if step is None or chain.tip.height >= index:
                continue
            assert raft.term_at(raft.commit_index) == raft.term, (
                "configuration change before a commit in the term"
            )
            assert raft.applied_index >= index - 1, "overlapping configuration changes"
            if step.action == "leave-joint":
                heights = range(chain.tip.height, 0, -1)
                entered = next(height for height in heights if chain.changes_voters(Height(height)))
                known = replica._cosigner.certified_height
                assert known >= entered, "left an uncertified joint configuration"

    def _check_commit(self, observed: _Observed, raft: Raft, *, led: bool) -> None:
        """Check a new commit index. `led`: the node leads, or did until this step."""
        commit = raft.commit_index
        assert commit >= observed.commit, "the commit index decreased"
        assert raft.applied_index <= commit <= raft.last_index, "committed beyond the log's end"
        observed.commit = commit
        if self._has_byzantine_voter:
            return
        if led and commit > self.committed:
            self._check_leader_commit(observed, raft, commit)
        assert commit <= self.committed, "a node commits what no leader has committed"
        if commit > raft.compacted_index:
            assert observed.hashes[commit] == self._commits[commit][0], "another entry is committed"

    def _check_leader_commit(self, observed: _Observed, raft: Raft, commit: int) -> None:
        entry_hash = observed.hashes[commit]
        assert raft.term_at(commit) == raft.term, "an older term's entry is committed by counting"
        before = observed.configuration or raft.configuration
        assert any(
            all(
                2 * sum(self._disks[node].holds(commit, entry_hash) for node in voters)
                > len(voters)
                for voters in (known.voters, known.incoming)
                if voters
            )
            for known in (before, raft.configuration)
        ), "committed but not durable on a quorum"
        for index in range(self.committed + 1, commit + 1):
            self._commits.append((observed.hashes[index], raft.term))

    def _check_block(self, observed: _Observed, replica: Replica) -> None:
        tip = replica.chain.tip
        assert tip.height > observed.height, "the executed height decreased"
        assert tip.height <= replica.raft.commit_index, "executed but not committed"
        observed.height = tip.height
        if not self._has_byzantine_voter:
            known = self.blocks.setdefault(tip.height, tip.block_hash)
            assert known == tip.block_hash, "two different blocks executed at one height"
            assert tip.time_ms <= self._clock_bound(), "a block is ahead of a majority's clocks"

    def _check_progress(self, node: bytes, observed: _Observed, replica: Replica) -> None:
        raft = replica.raft
        limits = self._limits
        size = raft.uncommitted_bytes
        assert size <= limits.uncommitted_bytes_max + limits.append_bytes_max, (
            "too many uncommitted bytes"
        )
        for peer in raft.configuration.members:
            progress = raft.progress(peer)
            if progress is None:
                continue
            match = progress.match
            known = observed.matches.get(peer, 0)
            if match != known:
                assert match > known, "a match index decreased"
                observed.matches[peer] = match
                if peer not in self._byzantine and node not in self._byzantine:
                    disk = self._disks[peer]
                    is_stored = match <= raft.compacted_index or disk.holds(
                        match, raft.entry(match).hash
                    )
                    # A stale acknowledgement may arrive after the peer has moved to a later term.
                    is_stored |= disk.hard_state.term > raft.term
                    assert is_stored, "a leader counts an entry that its peer does not hold"
            assert len(progress.in_flight) <= limits.in_flight_messages_max, (
                "too many messages in flight"
            )
            assert (
                progress.in_flight_bytes <= limits.in_flight_bytes_max + limits.append_bytes_max
            ), "too many bytes in flight"

    def _check_transfer(self, observed: _Observed, raft: Raft) -> None:
        """Check that a leader proposes nothing during a leadership transfer (thesis §3.10)."""
        if raft.transferee is None or raft.role is not Role.LEADER:
            observed.transfer = None
            return
        fingerprint = (raft.term, raft.transferee, raft.last_index)
        if observed.transfer is not None and observed.transfer[:2] == fingerprint[:2]:
            assert observed.transfer == fingerprint, (
                "a leader proposes during a leadership transfer"
            )
            return
        observed.transfer = fingerprint

    # Messages.

    def before_receive(
        self, replica: Replica, sender: bytes, message: Any
    ) -> _ElectionState | _RejectedAppend | None:
        """Capture what `after_receive` must check for this message, or return None."""
        raft = replica.raft
        if type(message) is m.AppendRefused:
            return self._rejected_append(raft, sender, message)
        if type(message) is m.PreVoteRequest and message.term <= raft.term:
            return _ElectionState(raft.term, raft.vote, raft.role, _elapsed(raft))
        if getattr(message, "term", 0) > raft.term and not getattr(message, "consents", ()):
            return _ElectionState(raft.term, raft.vote, raft.role, _elapsed(raft))
        return None

    def _rejected_append(
        self, raft: Raft, peer: bytes, message: m.AppendRefused
    ) -> _RejectedAppend | None:
        progress = raft.progress(peer)
        probed = progress is not None and progress.flow is ProgressState.PROBE
        if not probed or message.early or message.term != raft.term:
            return None
        assert progress is not None
        if message.previous_index != progress.next - 1:
            return None
        agree = max(progress.match, message.hint_index, raft.compacted_index)
        return _RejectedAppend(peer, raft.term, agree)

    def after_receive(
        self, replica: Replica, message: Any, before: _ElectionState | _RejectedAppend
    ) -> None:
        """Check the effect of a message against the result of `before_receive`."""
        raft = replica.raft
        if isinstance(before, _RejectedAppend):
            progress = raft.progress(before.peer)
            if (
                progress is not None
                and raft.term == before.term
                and progress.flow is ProgressState.PROBE
            ):
                assert progress.next - 1 <= before.agree, "a leader backtracks too slowly"
            return
        elapsed = None if before.elapsed is None else _elapsed(raft)
        same = _ElectionState(raft.term, raft.vote, raft.role, elapsed) == before
        assert same, f"a {type(message).__name__} changed the election state"

    def on_send(self, node: bytes, peer: bytes, message: Any) -> None:
        """Check that the state behind an honest node's message is durable before it is sent."""
        term = getattr(message, "term", 0)
        if term > self.highest_term:
            self.highest_term = term
        if self._disks[node].lost is not None:
            grants = isinstance(message, m.VoteReply) and message.granted
            participates = grants or isinstance(
                message, m.AppendReply | m.VoteRequest | Cosignatures
            )
            assert not participates, "a rolled-back node participates"
        match message:
            case m.AppendReply():
                disk = self._disks[node]
                assert disk.hard_state.term >= message.term, "replied before the term was durable"
                is_stored = disk.holds(message.index, message.hash) or not message.index
                overtaken = disk.hard_state.term > message.term or peer in self._byzantine
                assert is_stored or overtaken, "an acknowledged entry is not durable"
                acknowledgement = (message.term, message.index, message.hash)
                self._acknowledged[node] = max(
                    acknowledgement, self._acknowledged.get(node, acknowledgement)
                )
            case m.VoteRequest():
                self._check_vote(node, message.term, node)
            case m.VoteReply() if message.granted:
                self._check_vote(node, message.term, peer)
                self._check_acknowledged(node)
            case m.Append() | m.Heartbeat():
                disk = self._disks[node]
                assert disk.hard_state.term >= message.term, "leading before the term is durable"
            case Cosignatures():
                disk = self._disks[node]
                for signed in message.checkpoints:
                    assert (node, signed.height) in self.signed_checkpoints, (
                        "a node sends a signature that it never made"
                    )
                top = max(signed.height for signed in message.checkpoints)
                assert top <= disk.tip_height, "signature sent before its block was durable"
                signed_mark = disk.values.get(store_keys.SIGNED_MARK, b"")
                assert top <= int.from_bytes(signed_mark, "big"), (
                    "signature sent before its height was persisted"
                )

    def _check_acknowledged(self, node: bytes) -> None:
        """Check that a voter has its last acknowledged entry, or one from a later term."""
        term, index, known = self._acknowledged.get(node, (0, 0, b""))
        disk = self._disks[node]
        executed_in = self._commits[min(disk.tip_height, self.committed)][1]
        is_stored = not index or disk.holds(index, known) or max(disk.last_term, executed_in) > term
        assert is_stored or self._has_byzantine_voter, "a voter lost an acknowledged entry"

    def _check_vote(self, node: bytes, term: int, vote: bytes) -> None:
        known = self.votes.setdefault((node, term), vote)
        assert known == vote, f"two votes in term {term}"
        hard_state = self._disks[node].hard_state
        durable = hard_state.term > term or (hard_state.term == term and hard_state.vote == vote)
        assert durable, "vote sent before it was durable"

    def on_sign(self, node: bytes, purpose: str, message: bytes) -> None:
        """Check that an honest node never signs two conflicting statements."""
        if purpose == "checkpoint":
            body = message.split(b"\n", 2)[2]
            height = int(body.split(b"\nheight ")[1])
            known = self.signed_checkpoints.get((node, height), body)
            assert known == body or self._was_never_sent(node, height), (
                "two checkpoints signed for one height"
            )
            self.signed_checkpoints[node, height] = body
        else:
            proposes = message.startswith(b"concordat/proposal/")
            slot = message[-80:-64] if proposes else message
            known = self._proposals.setdefault((node, slot), message)
            assert known == message, "two proposals signed for one term and index"

    def _was_never_sent(self, node: bytes, height: int) -> bool:
        """Return True if an earlier signature was lost in a crash before it could be sent.

        If a Byzantine leader falsely declared that block committed, another may replace it.
        """
        signed_mark = self._disks[node].values.get(store_keys.SIGNED_MARK, b"")
        return self._has_byzantine_voter and int.from_bytes(signed_mark, "big") < height

    # Disks.

    def on_write(
        self, node: bytes, batch: ports.Batch, *, before: HardState, height_before: int
    ) -> None:
        """Check a durable batch against the previous hard state and height."""
        disk = self._disks[node]
        assert disk.tip_height >= height_before, "the durable height decreased"
        if store_keys.HARD_STATE_MARK in batch.puts:
            hard_state = disk.hard_state
            assert hard_state.term >= before.term, "the durable term decreased"
            opened = self._has_honest_consent(hard_state.term) or self._has_byzantine_majority()
            assert opened, "a term began without an honest voter's consent"
            assert hard_state.commit >= before.commit, "the durable commit index decreased"
            if hard_state.term == before.term and before.vote is not None:
                assert hard_state.vote == before.vote, "a durable vote was changed"
            if hard_state.vote is not None:
                known = self.votes.setdefault((node, hard_state.term), hard_state.vote)
                assert known == hard_state.vote, f"two votes in term {hard_state.term}"
        for key, value in batch.puts.items():
            prefix = key[:1]
            if prefix == store_keys.RECORD and not self._has_byzantine_voter:
                known = self.record_positions.setdefault(key[1:], value)
                assert known == value, "a record is in the ledger twice"
                assert self._record_at.setdefault(value[:8], key[1:]) == key[1:], (
                    "two records at one leaf"
                )
            elif prefix == store_keys.EVIDENCE:
                self._record_evidence(node, value)

    def _has_honest_consent(self, term: int) -> bool:
        statement = term_statement(self._ledger_id, term)
        return not term or any((node, statement) in self._proposals for node in self._disks)

    def _has_byzantine_majority(self) -> bool:
        return any(is_majority(voters, self._byzantine) for voters in self._voter_sets)

    def _record_evidence(self, node: bytes, value: bytes) -> None:
        observed = self._observed[node]
        observed.evidence += 1
        assert observed.evidence <= EVIDENCE_MAX, "too much evidence"
        self.accusations.append((node, type(parse_evidence(value)).__name__))

    def on_certified(self, replica: Replica, address: bytes) -> None:
        """Check the certificate of a block that a node reports as certified.

        The certificate is shared with peers, so the node's own signature in it must be durable.
        """
        certificate = replica.certificate
        assert certificate is not None, "certified without a certificate"
        before = replica.chain.voters_at(Height(certificate.height - 1))
        after = replica.chain.voters_at(Height(certificate.height))
        sets = required_sets(before, after)
        check_signers(
            certificate,
            ledger_id=self._ledger_id,
            voter_sets=sets,
            byzantine_voters=replica.chain.byzantine_voters,
        )
        body = certificate.checkpoint.body()
        signed_mark = self._disks[address].values.get(store_keys.SIGNED_MARK, bytes(8))
        for entry in certificate.signers:
            if entry.node_id == address[:32]:
                assert certificate.height <= store_keys.read_number(signed_mark), (
                    "own signature shared before it is durable"
                )
            if entry.node_id not in self._byzantine:
                known = self.signed_checkpoints.get((entry.node_id, certificate.height))
                assert known == body, "a certificate contains a signature that was never made"
