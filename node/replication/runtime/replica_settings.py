"""Derives the replica's settings from a node's configuration."""

from consensus import Settings
from consensus.types import Tick
from node.config import Config
from node.replication.replica.settings import MempoolLimits, QueueLimits, ReplicaSettings

HEARTBEATS_PER_ELECTION_TIMEOUT = 3
"""Heartbeats sent to each voter per election timeout. TCP retransmits lost ones."""


def replica_settings(config: Config) -> ReplicaSettings:
    """Extract the replica's settings from a configuration."""
    limits, rpc = config.limits, config.rpc
    return ReplicaSettings(
        consensus=Settings(
            election_ticks=Tick(rpc.election_ticks),
            heartbeat_ticks=Tick(max(1, rpc.election_ticks // HEARTBEATS_PER_ELECTION_TIMEOUT)),
        ),
        block_records_max=limits.block_records_max,
        log_entries_retained=limits.log_entries_retained,
        mempool=MempoolLimits(
            pending=QueueLimits(
                limits.pending_records_max, limits.pending_bytes_max, resend_ticks=20
            ),
            queue=QueueLimits(limits.queue_records_max, limits.queue_bytes_max, resend_ticks=20),
        ),
    )
