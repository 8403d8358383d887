"""Settings of the replica. See `node.config` for those that an operator can change."""

from dataclasses import dataclass, field

from consensus import Settings
from contracts.consortium import RULES_SUPPORTED
from ledger.blocks import ENTRY_BYTES_MAX


@dataclass(frozen=True, slots=True)
class QueueLimits:
    """Limits of one queue of records.

    Attributes:
        records_max: Maximum number of records.
        bytes_max: Maximum total size of the records.
        resend_ticks: Ticks before a record is first resent.
    """

    records_max: int
    bytes_max: int
    resend_ticks: int


@dataclass(frozen=True, slots=True)
class MempoolLimits:
    """Limits of the mempool.

    Attributes:
        pending: Limits on this node's own submissions.
        queue: Limits on the leader's queue. They apply separately to forwarded records that await
            signature verification.
        verified_records_max: Maximum number of records in the verification cache.
        verified_bytes_max: Maximum size of the verification cache.
    """

    pending: QueueLimits = QueueLimits(
        records_max=20_000, bytes_max=64 * 1024 * 1024, resend_ticks=20
    )
    queue: QueueLimits = QueueLimits(
        records_max=40_000, bytes_max=128 * 1024 * 1024, resend_ticks=20
    )
    verified_records_max: int = 100_000
    verified_bytes_max: int = 256 * 1024 * 1024


@dataclass(frozen=True, slots=True)
class ReplicaSettings:
    """Settings of one replica.

    Attributes:
        consensus: Settings of Raft.
        block_records_max: Maximum number of records in a proposed entry.
        block_bytes_max: Maximum size of a proposed entry.
        proposals_in_flight_max: Uncommitted entries at which a leader lets records accumulate.
        mempool: Limits of the mempool.
        pending_write_bytes_max: Size of the next batch at which execution pauses (backpressure).
        log_entries_retained: Certified entries that stay in the Raft log for peers that lag
            slightly. Peers that are further behind use block sync.
        log_bytes_retained: Maximum total size of those entries.
        dirty_pages_max: Number of dirty state pages, plus blocks that changed them, at which a
            flush starts. By default they take 20 MB, and 0.5 to 1 s to recompute at startup.
        nonce_filter_bytes: Size of the `NonceFilter`, a power of two.
        rules_version_max: The latest rules version that this node supports
            (`contracts.consortium`).
    """

    consensus: Settings = field(default_factory=Settings)
    block_records_max: int = 500
    block_bytes_max: int = ENTRY_BYTES_MAX // 2
    proposals_in_flight_max: int = 1
    mempool: MempoolLimits = field(default_factory=MempoolLimits)
    pending_write_bytes_max: int = 8 * 1024 * 1024
    log_entries_retained: int = 1_000
    log_bytes_retained: int = 64 * 1024 * 1024
    dirty_pages_max: int = 32_768
    nonce_filter_bytes: int = 16 * 1024 * 1024
    rules_version_max: int = RULES_SUPPORTED
