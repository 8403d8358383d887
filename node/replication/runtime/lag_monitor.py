"""Decides whether this node follows the ledger, by observing the replica after each step.

A node is *cut off* from the ledger:

1. from its start until it has reached a leader and caught up with it;
2. once it has had no two-way contact with a leader for longer than an election takes. A leader that
   loses its quorum steps down, so this covers leaders too;
3. while it is far behind the leader, or lacks a block that was committed a while ago. That includes
   a process that was suspended.

A node that is cut off may still get certified blocks from other members, and submit records through
a relay (`node.replication.replica.relay`).
"""

import math
import time
from collections.abc import Callable

LEADERLESS_TIMEOUTS_MAX = 3
"""Election timeouts without a leader that count as an ordinary election.

A voter needs one or two further timeouts before that, to notice the leader's loss.
"""

LAG_TIMEOUTS_MAX = 10
"""Election timeouts by which a node may lag its leader, for example under load."""

LAG_BLOCKS_MAX = 1_000
"""Blocks by which a node may lag its leader, however briefly."""


class LagMonitor:
    """Tracks a node's contact with the leader and its replication lag. Not thread-safe.

    Attributes:
        blocks_behind: Blocks that the leader had and this node lacked, at their last contact.
    """

    def __init__(
        self, *, election_timeout_s: float, clock: Callable[[], float] = time.monotonic
    ) -> None:
        self.blocks_behind = 0
        self._election_timeout_s = election_timeout_s
        self._clock = clock
        self._contact_lost_s: float | None = -math.inf
        # This node has every block that the leader had at `_caught_up_s`. The next such time will
        # be that of `_target`. Under load, a healthy node may never have the very latest block.
        self._caught_up_s = -math.inf
        self._target: tuple[int, float] | None = None
        self._synced_with_peer_s = -math.inf

    def observe(self, *, height: int, leader_height: int | None) -> None:
        """Record this node's height and its leader's, which is None without contact."""
        now_s = self._clock()
        if leader_height is None:
            if self._contact_lost_s is None:
                self._contact_lost_s = now_s
            return
        self._contact_lost_s = None
        self.blocks_behind = max(0, leader_height - height)
        if not self.blocks_behind:
            self._caught_up_s, self._target = now_s, None
        elif self._target is None or leader_height < self._target[0]:  # a new leader's may be lower
            self._target = leader_height, now_s
        elif height >= self._target[0]:
            self._caught_up_s, self._target = self._target[1], (leader_height, now_s)

    def observe_sync_with_peer(self) -> None:
        """Record that this node has fetched all certified blocks of some member."""
        self._synced_with_peer_s = self._clock()

    @property
    def needs_block_sync(self) -> bool:
        """True if this node should fetch blocks from members other than the leader.

        A link that fails in one direction looks like lag until its connection times out. Lag that
        lasts is due to load or a slow link, where a second download would only do harm.
        """
        limit_s = LAG_TIMEOUTS_MAX * self._election_timeout_s
        has_just_fallen_behind = limit_s < self._clock() - self._caught_up_s < 2 * limit_s
        return self.has_lost_contact or has_just_fallen_behind

    @property
    def is_synced_with_peer(self) -> bool:
        """True if this node has recently had all certified blocks of some member."""
        limit_s = LAG_TIMEOUTS_MAX * self._election_timeout_s
        return self._clock() - self._synced_with_peer_s <= limit_s

    @property
    def has_lost_contact(self) -> bool:
        """True if this node has not reached a leader yet, or for longer than an election takes."""
        if self._contact_lost_s is None:
            return False
        limit_s = LEADERLESS_TIMEOUTS_MAX * self._election_timeout_s
        return self._clock() - self._contact_lost_s > limit_s

    @property
    def is_behind(self) -> bool:
        """True if this node lags by more than load explains, or has not caught up yet."""
        limit_s = LAG_TIMEOUTS_MAX * self._election_timeout_s
        return self.blocks_behind > LAG_BLOCKS_MAX or self._clock() - self._caught_up_s > limit_s
