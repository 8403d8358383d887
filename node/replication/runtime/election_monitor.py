"""Logs and counts leader elections, by observing the replica after each step."""

import time
from collections import deque
from collections.abc import Callable
from functools import partial

import structlog
from prometheus_client import Counter

from consensus.types import Role
from ledger.types import NodeId
from node.replication.storage.fsync_monitor import WINDOW_S
from node.system.rate_limit import RateLimiter

LINE_INTERVAL_S = 6.0
"""Seconds between two log lines, once a burst of `BURST_LINES` has been used up."""

BURST_LINES = 20

SAMPLES_MAX = 1_000
"""Maximum number of elections, and of event loop delays, retained. The oldest are dropped."""

log = structlog.get_logger("concordat")


class ElectionMonitor:
    """The recent elections of one node. Use it only on the event loop.

    The log is rate limited, but the latest event is only delayed. So the last line about elections
    always gives the current state.

    Args:
        leader_changes: Incremented for each term in which this node learns of a leader.
        get_department: Returns the department of a node.
        term: The term at startup.
    """

    def __init__(
        self,
        leader_changes: Counter,
        get_department: Callable[[NodeId], str],
        *,
        term: int,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._leader_changes = leader_changes
        self._get_department = get_department
        self._clock = clock
        self._state: tuple[Role, int, NodeId | None] = (Role.FOLLOWER, term, None)
        self._last_leader: NodeId | None = None
        self._last_leader_term: int | None = None
        self._leader_lost_s = clock()
        self._elections_s: deque[float] = deque(maxlen=SAMPLES_MAX)
        self._lags: deque[tuple[float, float]] = deque(maxlen=SAMPLES_MAX)
        self._limiter = RateLimiter(BURST_LINES * LINE_INTERVAL_S)
        self._delayed_line: Callable[..., object] | None = None
        self._suppressed = 0

    @property
    def recent_elections(self) -> int:
        """How often the term has increased within `WINDOW_S`."""
        since_s = self._clock() - WINDOW_S
        return sum(time_s > since_s for time_s in self._elections_s)

    @property
    def leaderless_s(self) -> float:
        """Seconds for which this node has known no leader, or 0 if it knows one."""
        _, _, leader = self._state
        return self._clock() - self._leader_lost_s if leader is None else 0.0

    @property
    def longest_lag_s(self) -> float:
        """The longest delay of the event loop within `WINDOW_S`, or 0."""
        since_s = self._clock() - WINDOW_S
        return max((lag_s for time_s, lag_s in self._lags if time_s > since_s), default=0.0)

    def record_lag(self, lag_s: float) -> None:
        """Record that the event loop delivered a tick `lag_s` seconds late."""
        self._lags.append((self._clock(), lag_s))

    def observe(self, role: Role, term: int, leader: NodeId | None) -> None:
        """Compare the replica's state with that of the previous call."""
        if (role, term, leader) != self._state:
            self._on_change(role, term, leader)
            self._state = role, term, leader
        elif self._delayed_line is not None:
            self._flush()

    def _on_change(self, role: Role, term: int, leader: NodeId | None) -> None:
        old_role, old_term, old_leader = self._state
        if term > old_term:
            self._elections_s.append(self._clock())
        if leader is None and old_leader is not None:
            self._leader_lost_s = self._clock()
            self._log("leader lost", term=old_term, **self._describe(old_leader))
        if role in (Role.PRE_CANDIDATE, Role.CANDIDATE) and (role, term) != (old_role, old_term):
            self._log("election campaign started", term=term, role=role.value)
        if leader is None or (leader, term) == (old_leader, old_term):
            return
        fields = {"term": term, "role": role.value, **self._describe(leader)}
        if term == self._last_leader_term:
            self._log("leader reachable again", **fields)
            return
        self._leader_changes.inc()
        if self._last_leader is None or self._last_leader == leader:
            self._log("leader elected", **fields)
        else:
            self._log("leader changed", previous=self._get_department(self._last_leader), **fields)
        self._last_leader, self._last_leader_term = leader, term

    def _describe(self, leader: NodeId) -> dict[str, str]:
        return {"leader": self._get_department(leader), "leader_node": leader.hex()[:16]}

    def _log(self, event: str, **fields: object) -> None:
        self._suppressed += self._delayed_line is not None
        self._delayed_line = partial(log.info, event, **fields)
        self._flush()

    def _flush(self) -> None:
        now_s = self._clock()
        if self._delayed_line is not None and not self._limiter.wait_s(now_s):
            self._limiter.spend(now_s, LINE_INTERVAL_S)
            self._delayed_line(suppressed=self._suppressed)
            self._delayed_line, self._suppressed = None, 0
