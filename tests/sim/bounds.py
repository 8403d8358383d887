"""Checks that every queue of a replica stays within its named limit under all faults.

| what waits                                      | its limit                                      |
|-------------------------------------------------|------------------------------------------------|
| records from clients                            | `MempoolLimits.pending`, records and bytes     |
| records that a leader has yet to see executed   | `MempoolLimits.queue`, records and bytes       |
| forwarded records whose signature is checked    | `MempoolLimits.queue`, records and bytes       |
| records whose signature was checked             | `MempoolLimits.verified_records_max`, per tick |
| reads that a node has requested from its leader | `Settings.reads_max`                           |
| reads of one node that a leader confirms        | `Settings.reads_max`                           |
| confirmed reads that wait for the disk          | `Settings.reads_max`                           |
| stored entries in memory                        | `Settings.cached_bytes_max`                    |
| committed entries that wait for execution       | `SIGN_BACKLOG_MAX`, and one portion of entries |
| records of these that are checked in advance    | `PREFETCH_RECORDS_MAX`, and one entry's        |
| certified blocks that wait for execution        | `PENDING_BYTES_MAX`, and one answer            |
| signatures of a node that wait                  | `SIGNATURES_PER_NODE_MAX`                      |
| executed blocks that wait for a certificate     | `SIGNATURES_PER_NODE_MAX`                      |
| contradicting signatures of a node              | `CONFLICTING_PER_NODE_MAX`                     |
| own checkpoints in memory                       | `CACHED_CHECKPOINTS_MAX`                       |
| answers with blocks to one peer in a tick       | `RESPONSES_PER_TICK_MAX`                       |
| pieces of evidence of a kind against a node     | `EVIDENCE_PER_NODE_MAX`                        |

They are checked at every fourth tick of a node. The first three are also checked at every tick, and
with every record from a client. `sim.watch` checks a leader's windows (in flight, uncommitted).
"""

from itertools import islice

from node.replica.block_sync import PENDING_BYTES_MAX, RESPONSES_PER_TICK_MAX
from node.replica.cosigning import (
    CACHED_CHECKPOINTS_MAX,
    CONFLICTING_PER_NODE_MAX,
    SIGNATURES_PER_NODE_MAX,
)
from node.replica.evidence import EVIDENCE_PER_NODE_MAX
from node.replica.execution import PREFETCH_RECORDS_MAX, SIGN_BACKLOG_MAX
from node.replica.mempool import Mempool
from node.replica.replica import Replica
from node.replica.settings import MempoolLimits, ReplicaSettings

ANSWER_BYTES_MAX = 2 * 1024 * 1024
"""Limit of the record bytes in one answer with certified blocks, unless one block is larger."""


def check_intake(intake: Mempool, limits: MempoolLimits) -> None:
    """Check the queues of records from clients and other nodes."""
    waiting, queue = len(intake._pending) + len(intake._submitted), intake._queue.capacity
    assert waiting <= limits.pending.records_max, "records of clients grow"
    assert intake._capacity.bytes_used <= limits.pending.bytes_max, "bytes of clients grow"
    assert len(queue) <= limits.queue.records_max, "a leader's queue grows"
    assert queue.bytes_used <= limits.queue.bytes_max, "bytes of a leader's queue grow"
    assert len(intake._forwarded) <= limits.queue.records_max, "forwarded records grow"
    assert intake._forwarded.bytes_used <= limits.queue.bytes_max, "forwarded bytes grow"


def check_bounds(replica: Replica, settings: ReplicaSettings) -> None:
    """Check all other queues after a tick."""
    _check_core(replica, settings)
    known = replica._mempool._verification._entries
    most = settings.mempool.verified_records_max
    if len(known) > most:
        assert sum(each.is_verified for each in known.values()) <= most, "checked records grow"
    assert replica._mempool._verification._bytes == sum(map(len, known)), "bytes are miscounted"
    execution = replica._executor
    backlog, ahead = execution.backlog, list(execution._prefetched_counts)
    assert len(ahead) <= len(backlog), "records are checked of what does not wait"
    assert sum(ahead) == execution._prefetched_records, "records checked ahead are miscounted"
    assert sum(ahead[:-1]) <= PREFETCH_RECORDS_MAX, "records checked ahead grow"
    if len(backlog) > SIGN_BACKLOG_MAX:
        beyond = sum(len(each.entry.data) for each in islice(backlog, SIGN_BACKLOG_MAX, None))
        assert beyond <= settings.consensus.committed_bytes_max, "committed entries grow"
    waiting_bytes = replica._block_sync._pending_bytes
    assert 0 <= waiting_bytes <= PENDING_BYTES_MAX + ANSWER_BYTES_MAX, "certified blocks grow"
    cosigning = replica._cosigner
    assert len(cosigning._checkpoint_cache) <= CACHED_CHECKPOINTS_MAX, "own checkpoints grow"
    executed = cosigning._uncertified
    assert len(executed) <= SIGNATURES_PER_NODE_MAX, "uncertified blocks grow"
    for claims in cosigning._signatures.values():
        assert len(claims) <= SIGNATURES_PER_NODE_MAX, "signatures grow"
    for claims in cosigning._conflicting.values():
        assert len(claims) <= CONFLICTING_PER_NODE_MAX, "contradicting signatures grow"
    for count in replica._block_server._response_counts.values():
        assert count <= RESPONSES_PER_TICK_MAX, "answers grow"
    for count in cosigning._evidence._counts_by_accused.values():
        assert count <= EVIDENCE_PER_NODE_MAX, "evidence against one node grows"


def _check_core(replica: Replica, settings: ReplicaSettings) -> None:
    reads, log, limits = replica.raft._reads, replica.raft._log, settings.consensus
    assert len(reads._forwarded) <= limits.reads_max, "reads that were asked for grow"
    for count in reads._rounds._pending_counts.values():
        assert 0 < count <= limits.reads_max, "one node's reads to confirm grow"
    assert len(replica._barriers._waiting) <= limits.reads_max, "reads that wait for the disk grow"
    if log._cache_bytes > limits.cached_bytes_max:
        stored = sum(len(e.entry.data) for at, e in log._memory.items() if at <= log.stable)
        assert stored <= limits.cached_bytes_max, "entries in memory grow"
