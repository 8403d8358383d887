"""Raft settings: timeouts, size limits and flow-control windows."""

from dataclasses import dataclass

from consensus.types import Tick


@dataclass(frozen=True, slots=True)
class Settings:
    """The timeouts and limits of a node. Raises ValueError if one is out of range.

    Disable `pre_vote` and `check_quorum` only in tests and comparisons. Without them, a partitioned
    node disrupts the cluster.

    Attributes:
        election_ticks: Minimum election timeout. The actual timeout is random, up to twice as long.
        heartbeat_ticks: Heartbeat interval, at most half of election_ticks.
        append_bytes_max: Maximum entry data per append. At least one entry is always sent.
        in_flight_messages_max: Maximum number of unacknowledged appends per peer.
        in_flight_bytes_max: Maximum size of unacknowledged appends per peer.
        uncommitted_bytes_max: Maximum uncommitted data. Beyond it, the leader refuses proposals.
        cached_bytes_max: Maximum data of stored entries cached in memory.
        committed_bytes_max: Maximum data handed out to be applied at once, but at least one entry.
        reads_max: Maximum pending reads per node. Further reads are refused.
        pre_vote: Run PreVote before an election (thesis §9.6), and advance to a term only with the
            voters' signed consents. Must be the same on all nodes.
        check_quorum: A leader steps down if it has not heard from a quorum for election_ticks, and
            voters that hear from a leader reject other candidates (thesis §4.2.3, §6.2).
    """

    election_ticks: Tick = Tick(10)
    heartbeat_ticks: Tick = Tick(1)
    append_bytes_max: int = 1024 * 1024
    in_flight_messages_max: int = 64
    in_flight_bytes_max: int = 8 * 1024 * 1024
    uncommitted_bytes_max: int = 32 * 1024 * 1024
    cached_bytes_max: int = 8 * 1024 * 1024
    committed_bytes_max: int = 8 * 1024 * 1024
    reads_max: int = 10_000
    pre_vote: bool = True
    check_quorum: bool = True

    def __post_init__(self) -> None:
        for name in self.__slots__:
            value = getattr(self, name)
            if not isinstance(value, bool) and value < 1:
                raise ValueError(f"{name} must be at least 1")
        if self.election_ticks < 2 * self.heartbeat_ticks:
            raise ValueError("election_ticks must be at least twice heartbeat_ticks")
