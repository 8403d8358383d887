"""Seeded bugs in reads, record submission (R48 to R53), clocks and queue limits."""

from simulation.replicas.bugs.patching import bug

CLIENTS = (
    bug(
        "a new leader serves reads before it has committed in its term",
        "R48",
        (
            "consensus.leader:Leader.begin_reads",
            "if self._has_committed_in_term and",
            "if",
        ),
        profile="stale leaders",
    ),
    bug(
        "a read is confirmed by responses to an older round",
        "R49",
        (
            "consensus.reads:ReadRounds.record_ack",
            "number >= self._round.number",
            "number >= 0",
        ),
        profile="stale leaders",
    ),
    bug(
        "a leader confirms reads without a quorum",
        "R50",
        (
            "consensus.reads:ReadRounds.finish",
            "not is_quorum(configuration, self._round.acks)",
            "False",
        ),
        profile="stale leaders",
    ),
    bug(
        "a read runs before its read index is executed",
        "R51",
        ("node.replication.replica.replica:ReadBarriers.release", "if index <= height", "if True"),
    ),
    bug(
        "a duplicate record is accepted again",
        "R52",
        (
            "contracts.state_machine:BlockExecution._find_envelope_refusal",
            "if nonce in self._nonces or self._nonce_used(*nonce):",
            "if False:",
        ),
        (
            "node.replication.replica.mempool:Mempool._enqueue",
            "and self._chain.find(record) is None",
            "",
        ),
        (
            "contracts.state_machine:BlockExecution.execute_record",
            "        if refusal is not None:\n            self._state.rollback()",
            "        if refusal is not None and refusal.code == 'dataset-exists':\n"
            "            refusal = None\n"
            "        if refusal is not None:\n            self._state.rollback()",
        ),
    ),
    bug(
        "a record is acknowledged before it is durable",
        "R45",
        (
            "node.replication.replica.mempool:Mempool._settle",
            "self._effects.emit_when_durable(",
            "self._effects.emit(",
        ),
    ),
    bug(
        "a lost forwarded record is never resent",
        "R52",
        ("node.replication.replica.mempool:Mempool.tick", "self._forward(overdue)", "pass"),
        (
            "node.replication.replica.mempool:Mempool.on_leader_changed",
            "if self._raft.leader is not None:",
            "if False:",
        ),
    ),
    bug(
        "a block's time is accepted from a fast clock",
        "clock",
        ("node.replication.replica.raft:NodeProposals.is_early", "return", "return False and"),
        profile="jumping clocks",
    ),
    bug(
        "a record whose proposal was lost is reported as refused",
        "R53",
        (
            "node.replication.replica.mempool:Mempool.on_leader_changed",
            "if self._raft.leader is not None:",
            "for lost in list(self._pending._records):\n"
            "            self._settle_pending(lost, ports.Rejected('lost', 'the leader fell'))\n"
            "        if self._raft.leader is not None:",
        ),
    ),
    bug(
        "the mempool accepts records without limit",
        "limit",
        (
            "node.replication.replica.mempool:Mempool.submit",
            "if not self._capacity.reserve(raw, raw, sender):",
            "if False:",
        ),
        profile="long divergence",
    ),
    bug(
        "a leader queues forwarded records without limit",
        "limit",
        ("ledger.quotas:FairQuota.acquire", "if not self.has_capacity(owner, size):", "if False:"),
        profile="long divergence",
    ),
    bug(
        "confirmed reads wait for the disk without limit",
        "limit",
        (
            "node.replication.replica.replica:ReadBarriers.add",
            " or len(self._waiting) >= self._reads_max",
            "",
        ),
        profile="stale leaders",
    ),
    bug(
        "a node forwards reads without limit",
        "limit",
        (
            "consensus.reads:PendingReads.forward",
            "leader is None or len(self._forwarded) >= self._settings.reads_max",
            "leader is None",
        ),
        profile="many reads",
    ),
)
