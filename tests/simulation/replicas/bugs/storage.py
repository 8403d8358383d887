"""Seeded bugs in storage, restarts and block sync (R37 to R47)."""

from simulation.replicas.bugs.patching import bug

STORAGE = (
    bug(
        "truncated entries are not deleted from the disk",
        "R40",
        (
            "node.replication.replica.raft:RaftLog.write",
            "range(unwritten.last_index + 1, self._last + 1)",
            "range(0)",
        ),
        profile="power failures",
    ),
    bug(
        "the hard state is not in the batch of its entries",
        "R39",
        (
            "node.replication.replica.raft:RaftLog.write",
            "unwritten.hard_state is not None",
            "False",
        ),
    ),
    bug(
        "a failed write is treated as durable",
        "R42",
        (
            "simulation.replicas.world:World._write_failed",
            "self.crash(address)\n        self.restart_later(address)",
            "self.apply_input(address, process.replica.on_persisted, batch.number)",
        ),
    ),
    bug(
        "a torn write is partially applied",
        "R43",
        (
            "simulation.replicas.disk:Disk.recover",
            "self.torn = None",
            "torn, self.torn = self.torn, None\n"
            "        if torn is not None:\n"
            "            puts = dict(list(torn.puts.items())[: len(torn.puts) // 2 + 1])\n"
            "            self._apply(type(torn)(torn.number, puts, (), torn.watermark))",
        ),
        profile="power failures",
    ),
    bug(
        "a corrupt store is silently truncated",
        "R43",
        (
            "simulation.replicas.disk:Disk.recover",
            "self.torn = None",
            "self.torn = None\n"
            "        for key in sorted(self.corrupt):\n"
            "            if key != store_keys.TIP_MARK:\n"
            "                self.values.pop(key, None)\n"
            "                self.keys[key[0]].pop(key, None)\n"
            "        self.corrupt = set()",
        ),
        (
            "node.replication.replica.rollback_guard:_is_lost",
            "if raft.term ==",
            "return False\n    if raft.term ==",
        ),
        profile="failing disks",
    ),
    bug(
        "the watermark is lost with its directory entry",
        "R44",
        (
            "simulation.replicas.disk:Disk.roll_back",
            "self.lost = self.copy()",
            "self.lost = self.copy()\n"
            "        self.watermark = self.watermark_before = EMPTY_WATERMARK",
        ),
        (
            "node.replication.replica.rollback_guard:initial_status",
            "return ReplicaStatus.CHECKING",
            "return ReplicaStatus.ACTIVE",
        ),
        profile="failing disks",
    ),
    bug(
        "a misdirected read is not detected",
        "R46",
        (
            "consensus.log:Log.get",
            "if logged is None or logged.entry.index != index:",
            "if logged is None:",
        ),
        profile="failing disks",
    ),
    bug(
        "a leader with a stalled disk does not step down",
        "R47",
        (
            "simulation.replicas.world:disk_stalls",
            "return process.writing is not None and",
            "return False and",
        ),
        profile="slow disks",
    ),
    bug(
        "a snapshot is installed in a later batch than its blocks",
        "R40",
        (
            "node.replication.replica.execution:Executor.execute",
            "            self._install()",
            "            if not progressed and not self._buffer.in_flight:\n"
            "                self._install()",
        ),
        profile="lagging nodes",
    ),
    bug(
        "a lost snapshot offer is never resent",
        "R37",
        (
            "consensus.leader:Leader.tick",
            "if progress.flow is ProgressState.SNAPSHOT:",
            "if False:",
        ),
        (
            "consensus.leader:Leader.reconnected",
            "if progress.flow is ProgressState.SNAPSHOT:",
            "if progress.flow is ProgressState.SNAPSHOT:\n            return\n        if False:",
        ),
        profile="lagging nodes",
    ),
    bug(
        "a lost block request is never retried",
        "R37",
        (
            "node.replication.replica.block_sync:BlockSync.tick",
            "query.ticks >= query.timeout_ticks:",
            "False:",
        ),
        profile="lagging nodes",
    ),
    bug(
        "a stale snapshot offer lowers the commit index",
        "R38",
        (
            "consensus.follower:Follower.receive_offer",
            "self.acknowledge(sender, offer.term, self._log.commit)",
            "self.acknowledge(sender, offer.term, self._log.commit)\n"
            "            self._log.commit = RaftIndex(offer.index)",
        ),
        profile="lagging nodes",
    ),
    bug(
        "installing a snapshot overwrites the term and vote",
        "R39",
        (
            "consensus.core:Raft.install",
            "self._applied = RaftIndex(point.index)",
            "self._applied = RaftIndex(point.index)\n"
            "        self._term, self._vote = Term(point.term), None",
        ),
        profile="lagging nodes",
    ),
    bug(
        "a served certificate is accepted without verification",
        "R41",
        (
            "node.replication.replica.block_sync:BlockSync._check_signatures",
            "if not self._verify_signature(",
            "if False and not self._verify_signature(",
        ),
        scenario="forged blocks",
    ),
)
