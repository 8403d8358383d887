"""Seeded bugs in elections and terms (R1 to R14)."""

from simulation.replicas.bugs.patching import bug

ELECTIONS = (
    bug(
        "an entry of an earlier term is committed by counting replicas",
        "R1",
        (
            "consensus.leader:Replicator.maybe_commit",
            "if index <= self._log.commit or self._log.term_at(index) != self._term:",
            "if index <= self._log.commit:",
        ),
    ),
    bug(
        "a vote is lost on restart",
        "R2",
        (
            "node.replication.replica.raft:RaftLog.write",
            "_ENCODER.encode(unwritten.hard_state)",
            "_ENCODER.encode(msgspec.structs.replace(unwritten.hard_state, vote=None))",
        ),
    ),
    bug(
        "a vote is sent before it is durable",
        "R2",
        (
            "consensus.core:Raft._handle_vote",
            "self._send_durably(sender, m.VoteReply(",
            "self._send(sender, m.VoteReply(",
        ),
    ),
    bug(
        "a vote is cleared by stepping down within the term",
        "R3",
        ("consensus.core:Raft._become_follower", "if term > self._term:", "if term >= self._term:"),
    ),
    bug(
        "a second candidate gets a vote in the same term",
        "R2",
        (
            "consensus.core:Raft._handle_vote",
            "self._vote is None and self._last_leader_term < self._term",
            "True",
        ),
    ),
    bug(
        "a sender with a stale term is not told the current one",
        "R6",
        (
            "consensus.core:Raft._process_term",
            "self._send(sender, m.NewTerm(self._term, self._consents))",
            "pass",
        ),
        profile="many partitions",
    ),
    bug(
        "a voter elects a candidate with an older log",
        "§5.4.1",
        (
            "consensus.log:Log.is_up_to_date",
            "return (last_term, last_index) >= (self.last_term, self.last)",
            "return True",
        ),
    ),
    bug(
        "a candidate leads before its own vote is durable",
        "R22",
        ("consensus.core:Raft._is_own_vote_durable", "return", "return True or"),
        (
            "consensus.core:Raft._become_candidate",
            "self._send_durably(voter, request)",
            "self._send(voter, request)",
        ),
        (
            "consensus.core:Raft._become_candidate",
            "self._votes = VoteCount()",
            "self._votes = VoteCount({self._node_id: b''})",
        ),
    ),
    bug(
        "a duplicate vote is counted twice",
        "R5",
        (
            "consensus.core:Raft._count_vote",
            "self._votes.record(sender, granted=reply.granted)",
            "twice = sender in self._votes.granted\n"
            "        others = (v for v in self._other_voters() if v not in self._votes.granted)\n"
            "        self._votes.record(next(others) if twice else sender, granted=reply.granted)",
        ),
    ),
    bug(
        "granting a pre-vote resets the election timer",
        "R8",
        (
            "consensus.core:Raft._handle_pre_vote",
            "self._send(sender, m.PreVoteReply(",
            "self._timer.restart(self._random_timeout())\n"
            "        self._send(sender, m.PreVoteReply(",
        ),
    ),
    bug(
        "a node campaigns without a pre-vote",
        "R9",
        ("consensus.core:Raft.campaign", "if not self._settings.pre_vote:", "if True:"),
    ),
    bug(
        "a leader without a quorum does not step down",
        "R10",
        (
            "consensus.leader:Leader.tick",
            "if self._settings.check_quorum and not is_quorum(",
            "if False and not is_quorum(",
        ),
    ),
    bug(
        "a deposed leader keeps processing acknowledgements",
        "R11",
        (
            "consensus.core:Raft._become_follower",
            "self._leading = None",
            "self._leading = self._leading if leader is None else None",
        ),
        (
            "consensus.core:Raft._process_term",
            "if message.term < self._term:",
            "if message.term < self._term and not isinstance(message, m.AppendReply):",
        ),
    ),
    bug(
        "a pre-vote is granted despite a live leader",
        "R12",
        (
            "consensus.core:Raft._handle_pre_vote",
            "if self._has_live_leader(sender):",
            "if False:",
        ),
    ),
    bug(
        "a leader proposes during a leadership transfer",
        "R13",
        (
            "consensus.leader:Leader.propose",
            "if self.transferee is not None:",
            "if False:",
        ),
    ),
    bug(
        "a node campaigns on TimeoutNow without majority consent",
        "R14",
        (
            "consensus.core:Raft._receive_timeout_now",
            "if not self._settings.pre_vote or has_majority_consent(",
            "if True or has_majority_consent(",
        ),
        (
            "consensus.leader:Leader._send_timeout_now",
            "if not self._can_start_next_term:",
            "if False:",
        ),
    ),
)
