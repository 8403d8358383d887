"""Seeded bugs in log replication (R15 to R27)."""

from simulation.replicas.bugs.patching import bug

NO_HASH_CHECK = (
    "consensus.leader:Leader._handle_append_reply",
    "if point.hash != reply.hash:",
    "if False:",
)

REPLICATION = (
    bug(
        "a delayed append truncates later entries",
        "R15",
        (
            "consensus.follower:receive_append",
            "    if append.entries or log.term_at(index) == append.term:\n",
            "    if append.entries and log.commit <= index < log.last:\n"
            "        log.truncate(index + 1)\n"
            "    if append.entries or log.term_at(index) == append.term:\n",
        ),
    ),
    bug(
        "an acknowledgement covers more than the append matched",
        "R16",
        (
            "consensus.follower:receive_append",
            "return AppendOutcome(AppendStatus.MATCHED, RaftIndex(index))",
            "return AppendOutcome(AppendStatus.MATCHED, log.last)",
        ),
        NO_HASH_CHECK,
        profile="stale responses",
    ),
    bug(
        "a rejected append lowers the match index",
        "R17",
        (
            "consensus.leader:PeerProgress.on_rejected",
            "self._reset_state(ProgressState.PROBE)",
            "self.match = min(self.match, RaftIndex(agree_index))\n"
            "        self._reset_state(ProgressState.PROBE)",
        ),
        (
            "consensus.leader:PeerProgress.on_rejected",
            "if previous_index <= self.match:",
            "if previous_index < 0:",
        ),
    ),
    bug(
        "a heartbeat commits beyond the follower's match index",
        "R19",
        (
            "consensus.leader:Replicator.heartbeat_commit",
            "return min(self._log.commit, self.peers[peer].match)",
            "return self._log.commit",
        ),
        (
            "consensus.follower:Follower.receive_heartbeat",
            "if self._log.last_term == heartbeat.term:",
            "if True:",
        ),
    ),
    bug(
        "an append is accepted without the consistency check",
        "§5.3",
        (
            "consensus.follower:_evaluate_entries",
            "verdict = proposals.evaluate(entry, previous_hash)",
            "verdict = EntryVerdict.ACCEPT",
        ),
        (
            "consensus.follower:receive_append",
            "if previous_term != append.previous_term:",
            "if previous_term is None:",
        ),
        scenario="leads again",
    ),
    bug(
        "a superseded write marks its replacement durable",
        "R21",
        (
            "consensus.log:Log.truncate",
            "if self._in_flight_last is not None:",
            "if False:",
        ),
        (
            "consensus.log:Log.written",
            "self.stable = max(self.stable, self._in_flight_last)",
            "self.stable = min(self.last, max(self.stable, self._in_flight_last))",
        ),
        profile="slow disks",
    ),
    bug(
        "a leader counts its own copy before it is durable",
        "R22",
        (
            "consensus.leader:Replicator._match",
            "match[self._own_id] = self._log.stable",
            "match[self._own_id] = self._log.last",
        ),
    ),
    bug(
        "a follower acknowledges before its copy is durable",
        "R45",
        (
            "consensus.follower:Follower.acknowledge",
            "self._send_durably(leader,",
            "self._send(leader,",
        ),
    ),
    bug(
        "a peer that was probed once is never probed again",
        "R23",
        ("consensus.leader:PeerProgress.on_heartbeat_reply", "self.become_probe()", "pass"),
        (
            "consensus.leader:Leader.handle_response",
            "self._send_appends(sender, poll=True)",
            "self._send_appends(sender)",
        ),
        profile="many elections",
    ),
    bug(
        "a leader sends ahead of acknowledgements without limit",
        "R24",
        (
            "consensus.leader:PeerProgress.may_send",
            "return len(self.in_flight) < messages_max and self.in_flight_bytes < bytes_max",
            "return True",
        ),
    ),
    bug(
        "the uncommitted limit blocks a new leader's first entry",
        "R25",
        (
            "consensus.leader:Leader.__init__",
            "self.uncommitted_bytes = 0",
            "self.uncommitted_bytes = log.size_of(log.commit + 1, log.last)",
        ),
        profile="lagging nodes",
    ),
    bug(
        "an acknowledgement from an earlier term is counted",
        "R18",
        (
            "consensus.core:Raft._process_term",
            "if message.term < self._term:",
            "if message.term < self._term and not isinstance(message, m.AppendReply):",
        ),
        scenario="leads again",
    ),
    bug(
        "a leader backtracks one entry at a time",
        "R27",
        (
            "consensus.leader:Leader.handle_response",
            "agree_index=agree.index",
            "agree_index=message.previous_index - 1",
        ),
        profile="long divergence",
    ),
    bug(
        "an append overwrites committed entries",
        "R20",
        ("consensus.follower:_extend", "if first <= log.commit:", "if False:"),
        ("consensus.log:Log.truncate", "assert self.commit < first <=", "assert first <="),
        mode="byzantine",
        profile="many elections",
    ),
    bug(
        "a leader accepts uncommitted entries without limit",
        "R25",
        ("consensus.leader:Leader.propose", "if self.uncommitted_bytes and (", "if False and ("),
        (
            "node.replication.replica.raft:Proposer.propose",
            "if raft.last_index - raft.commit_index >= self._in_flight_max:",
            "if False:",
        ),
        ("ledger.quotas:FairQuota.acquire", "if not self.has_capacity(owner, size):", "if False:"),
    ),
    bug(
        "a duplicate entry is treated as a conflict",
        "R26",
        (
            "consensus.follower:receive_append",
            "if not _contains(log, entry):",
            "if True:",
        ),
    ),
)
