"""Checks that every queue of a replica stays within its limit under all faults.

| queue                                           | limit                                          |
|-------------------------------------------------|------------------------------------------------|
| records from clients                            | `MempoolLimits.pending`, records and bytes     |
| unexecuted records at the leader                | `MempoolLimits.queue`, records and bytes       |
| forwarded records awaiting verification         | `MempoolLimits.queue`, records and bytes       |
| verified records                                | `MempoolLimits.verified_records_max`, per tick |
| reads forwarded to the leader                   | `Settings.reads_max`                           |
| reads that the leader is confirming, per node   | `Settings.reads_max`                           |
| confirmed reads awaiting the disk               | `Settings.reads_max`                           |
| cached log entries                              | `Settings.cached_bytes_max`                    |
| committed entries awaiting execution            | `SIGN_BACKLOG_MAX`, plus one batch of entries  |
| their prefetched records                        | `PREFETCH_RECORDS_MAX`, plus one entry         |
| certified blocks awaiting execution             | `PENDING_BYTES_MAX`, plus one response         |
| pending signatures, per node                    | `SIGNATURES_PER_NODE_MAX`                      |
| executed blocks awaiting a certificate          | `SIGNATURES_PER_NODE_MAX`                      |
| conflicting signatures, per node                | `CONFLICTING_PER_NODE_MAX`                     |
| cached own checkpoints                          | `CACHED_CHECKPOINTS_MAX`                       |
| block sync responses, per peer and tick         | `RESPONSES_PER_TICK_MAX`                       |
| evidence, per kind and accused node             | `EVIDENCE_PER_NODE_MAX`                        |

The first three are checked on every tick and every submitted record, the rest on every fourth tick.
`invariants` checks the leader's in-flight and uncommitted windows.
"""

from itertools import islice

from node.replication.replica.block_sync import PENDING_BYTES_MAX, RESPONSES_PER_TICK_MAX
from node.replication.replica.cosigning import (
    CACHED_CHECKPOINTS_MAX,
    CONFLICTING_PER_NODE_MAX,
    SIGNATURES_PER_NODE_MAX,
)
from node.replication.replica.evidence import EVIDENCE_PER_NODE_MAX
from node.replication.replica.execution import PREFETCH_RECORDS_MAX, SIGN_BACKLOG_MAX
from node.replication.replica.mempool import Mempool
from node.replication.replica.replica import Replica
from node.replication.replica.settings import MempoolLimits, ReplicaSettings

RESPONSE_BYTES_MAX = 2 * 1024 * 1024
"""Maximum record bytes in one block sync response, unless a single block is larger."""


def check_mempool(mempool: Mempool, limits: MempoolLimits) -> None:
    """Check the queues of submitted and forwarded records."""
    waiting, queue = len(mempool._pending) + len(mempool._submitted), mempool._queue.capacity
    assert waiting <= limits.pending.records_max, "too many client records"
    assert mempool._capacity.bytes_used <= limits.pending.bytes_max, "too many client bytes"
    assert len(queue) <= limits.queue.records_max, "too many queued records"
    assert queue.bytes_used <= limits.queue.bytes_max, "too many queued bytes"
    assert len(mempool._forwarded) <= limits.queue.records_max, "too many forwarded records"
    assert mempool._forwarded.bytes_used <= limits.queue.bytes_max, "too many forwarded bytes"


def check_bounds(replica: Replica, settings: ReplicaSettings) -> None:
    """Check all queues that `check_mempool` does not cover."""
    _check_core(replica, settings)
    verification = replica._mempool._verification._entries
    verified_max = settings.mempool.verified_records_max
    if len(verification) > verified_max:
        assert sum(item.is_verified for item in verification.values()) <= verified_max, (
            "too many verified records"
        )
    assert replica._mempool._verification._bytes == sum(map(len, verification)), (
        "bytes are miscounted"
    )
    execution = replica._executor
    backlog, prefetched = execution.backlog, list(execution._prefetched_counts)
    assert len(prefetched) <= len(backlog), "prefetched beyond the backlog"
    assert sum(prefetched) == execution._prefetched_records, "prefetched records are miscounted"
    assert sum(prefetched[:-1]) <= PREFETCH_RECORDS_MAX, "too many prefetched records"
    if len(backlog) > SIGN_BACKLOG_MAX:
        excess_bytes = sum(len(item.entry.data) for item in islice(backlog, SIGN_BACKLOG_MAX, None))
        assert excess_bytes <= settings.consensus.committed_bytes_max, "too many unexecuted entries"
    waiting_bytes = replica._block_sync._pending_bytes
    assert 0 <= waiting_bytes <= PENDING_BYTES_MAX + RESPONSE_BYTES_MAX, "too many pending blocks"
    cosigning = replica._cosigner
    assert len(cosigning._checkpoint_cache) <= CACHED_CHECKPOINTS_MAX, "too many cached checkpoints"
    executed = cosigning._uncertified
    assert len(executed) <= SIGNATURES_PER_NODE_MAX, "too many uncertified blocks"
    for signatures in cosigning._signatures.values():
        assert len(signatures) <= SIGNATURES_PER_NODE_MAX, "too many signatures"
    for signatures in cosigning._conflicting.values():
        assert len(signatures) <= CONFLICTING_PER_NODE_MAX, "too many conflicting signatures"
    for count in replica._block_server._response_counts.values():
        assert count <= RESPONSES_PER_TICK_MAX, "too many responses"
    for count in cosigning._evidence._counts_by_accused.values():
        assert count <= EVIDENCE_PER_NODE_MAX, "too much evidence against one node"


def _check_core(replica: Replica, settings: ReplicaSettings) -> None:
    reads, log, limits = replica.raft._reads, replica.raft._log, settings.consensus
    assert len(reads._forwarded) <= limits.reads_max, "too many forwarded reads"
    for count in reads._rounds._pending_counts.values():
        assert 0 < count <= limits.reads_max, "too many unconfirmed reads"
    assert len(replica._barriers._waiting) <= limits.reads_max, "too many reads await the disk"
    if log._cache_bytes > limits.cached_bytes_max:
        stored = sum(len(e.entry.data) for index, e in log._memory.items() if index <= log.stable)
        assert stored <= limits.cached_bytes_max, "too many cached entries"
