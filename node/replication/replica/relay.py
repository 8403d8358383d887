"""Carries the records of a node that cannot reach the leader (the *origin*) through a voter.

1. The origin sends new records to one relay. If nothing happens, it sends them to all relays, and
   uses the next one from then on. A relay that drops records therefore costs one resend.
2. A relay passes records only to the leader, and nobody passes them on again.
3. The recent origins have equal quotas of what a relay passes on per window, so no flood can take
   another origin's. The excess is dropped, and the origin resends it.
4. The leader counts relayed records apart from the relay's own (`Mempool.receive`).
5. A relay tells its recent origins which records a block has refused. An origin believes that only
   if its own state refuses the record too.

Records are signed, and the origin learns of their acceptance from certified blocks, so it need not
trust a relay. Nothing would prove the response to a read barrier, so those are never relayed.
"""

from collections import Counter
from collections.abc import Sequence

from ledger.records import RECORD_BYTES_MAX
from ledger.types import NodeId

WINDOW_TICKS = 20
"""Ticks after which a relay renews its quotas: 1 s at 50 ms per tick."""

WINDOW_RECORDS_MAX = 500
"""Records that a relay passes on per window. One origin gets half at most."""

WINDOW_BYTES_MAX = 2 * RECORD_BYTES_MAX
"""Bytes that a relay passes on per window. An origin's last record may exceed its quota."""

ORIGIN_TICKS = 200
"""Ticks after its last record for which an origin is told of refusals."""


class RelaySelector:
    """Chooses an origin's relays (rule 1).

    Attributes:
        relays: The voters that can relay. Empty while this node reaches the leader.
    """

    def __init__(self, *, resend_ticks: int) -> None:
        self.relays: tuple[NodeId, ...] = ()
        self._resend_ticks = resend_ticks
        self._position = 0
        self._keep_until_tick = 0
        self._is_resending = False

    def on_overdue(self, *, tick: int) -> None:
        """Note that records are about to be resent."""
        self._is_resending = True
        # Until then, the overdue records are those that the previous relay got.
        if tick >= self._keep_until_tick:
            self._position += 1
            self._keep_until_tick = tick + self._resend_ticks

    def select(self) -> tuple[NodeId, ...]:
        """Return the relays for the records of this iteration."""
        is_resending, self._is_resending = self._is_resending, False
        if is_resending or not self.relays:
            return self.relays
        return (self.relays[self._position % len(self.relays)],)


class RelayQuota:
    """Limits what a relay passes on for each origin (rule 3)."""

    def __init__(self) -> None:
        self._records: Counter[NodeId] = Counter()
        self._bytes: Counter[NodeId] = Counter()
        self._window_end_tick = 0
        self._last_seen: dict[NodeId, int] = {}

    def list_origins(self, *, tick: int) -> list[NodeId]:
        """Return the origins of the last `ORIGIN_TICKS`, and forget the others."""
        self._last_seen = {
            origin: seen for origin, seen in self._last_seen.items() if tick - seen < ORIGIN_TICKS
        }
        return list(self._last_seen)

    def admit(self, origin: NodeId, raws: Sequence[bytes], *, tick: int) -> list[bytes]:
        """Return the records that fit an origin's quota, and charge it for them."""
        if tick >= self._window_end_tick:
            self._window_end_tick = tick + WINDOW_TICKS
            self._records.clear()
            self._bytes.clear()
        self._last_seen[origin] = tick
        origins = max(2, len(self.list_origins(tick=tick)))
        records_max, bytes_max = WINDOW_RECORDS_MAX // origins, WINDOW_BYTES_MAX // origins
        admitted = []
        for raw in raws:
            if self._records[origin] >= records_max or self._bytes[origin] >= bytes_max:
                break
            self._records[origin] += 1
            self._bytes[origin] += len(raw)
            admitted.append(raw)
        return admitted
