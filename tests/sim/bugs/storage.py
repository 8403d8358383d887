"""Disks and restarts (R39 to R47)."""

from sim.bugs.patching import bug

STORAGE = (
    bug(
        "what is being written survives its own truncation on disk",
        "R40",
        (
            "node.replica.raft:RaftLog.write",
            "range(unwritten.last_index + 1, self._last + 1)",
            "range(0)",
        ),
        temper="power fails",
    ),
    bug(
        "the hard state is not in the batch of its entries",
        "R39",
        ("node.replica.raft:RaftLog.write", "unwritten.hard_state is not None", "False"),
    ),
    bug(
        "a failed write is believed to have landed",
        "R42",
        (
            "sim.world:World._write_failed",
            "self.crash(place)\n        self.restart_later(place)",
            "self.give(place, process.replica.on_persisted, batch.number)",
        ),
    ),
    bug(
        "a torn write counts as far as it got",
        "R43",
        (
            "sim.disk:Disk.recover",
            "self.torn = None",
            "torn, self.torn = self.torn, None\n"
            "        if torn is not None:\n"
            "            puts = dict(list(torn.puts.items())[: len(torn.puts) // 2 + 1])\n"
            "            self._apply(type(torn)(torn.number, puts, (), torn.watermark))",
        ),
        temper="power fails",
    ),
    bug(
        "the damaged end of a store is cut off in silence",
        "R43",
        (
            "sim.disk:Disk.recover",
            "self.torn = None",
            "self.torn = None\n"
            "        for key in sorted(self.rotten):\n"
            "            if key != store_keys.TIP_MARK:\n"
            "                self.values.pop(key, None)\n"
            "                self.keys[key[0]].pop(key, None)\n"
            "        self.rotten = set()",
        ),
        (
            "node.replica.rollback_guard:_is_lost",
            "if raft.term ==",
            "return False\n    if raft.term ==",
        ),
        temper="failing disks",
    ),
    bug(
        "the mark beside the keys is lost with its directory entry",
        "R44",
        (
            "sim.disk:Disk.go_back",
            "self.lost = self.copy()",
            "self.lost = self.copy()\n        self.watermark = self.watermark_before = NOTHING",
        ),
        (
            "node.replica.rollback_guard:initial_status",
            "return ReplicaStatus.CHECKING",
            "return ReplicaStatus.ACTIVE",
        ),
        temper="failing disks",
    ),
    bug(
        "an entry that is read from another place is believed",
        "R46",
        (
            "consensus.log:Log.get",
            "if logged is None or logged.entry.index != index:",
            "if logged is None:",
        ),
        temper="failing disks",
    ),
    bug(
        "a leader leads on while its disk stalls",
        "R47",
        ("sim.world:disk_stalls", "return process.writing is not None and", "return False and"),
        temper="slow disks",
    ),
    bug(
        "what was caught up with is installed by a later write than its blocks",
        "R40",
        (
            "node.replica.execution:Executor.execute",
            "            self._install()",
            "            if not progressed and not self._buffer.in_flight:\n"
            "                self._install()",
        ),
        temper="left behind",
    ),
    bug(
        "an offer of a state that is lost is never made again",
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
        temper="left behind",
    ),
    bug(
        "a question for blocks that is lost is never asked again",
        "R37",
        (
            "node.replica.block_sync:BlockSync.tick",
            "self._ticks_since_request >= REQUEST_TIMEOUT_TICKS:",
            "False:",
        ),
        temper="left behind",
    ),
    bug(
        "an old offer of a state moves the commit index back",
        "R38",
        (
            "consensus.follower:Follower.receive_offer",
            "self.acknowledge(sender, offer.term, self._log.commit)",
            "self.acknowledge(sender, offer.term, self._log.commit)\n"
            "            self._log.commit = RaftIndex(offer.index)",
        ),
        temper="left behind",
    ),
    bug(
        "term and vote come with the installed state",
        "R39",
        (
            "consensus.core:Raft.install",
            "self._applied = RaftIndex(point.index)",
            "self._applied = RaftIndex(point.index)\n"
            "        self._term, self._vote = Term(point.term), None",
        ),
        temper="left behind",
    ),
    bug(
        "a served certificate is believed without its signatures",
        "R41",
        (
            "node.replica.block_sync:BlockSync._check_signatures",
            "if not self._verify_signature(",
            "if False and not self._verify_signature(",
        ),
        situation="forged blocks",
    ),
)
