"""Online check that client operations are linearizable and each record is appended once.

The model is a log: an append adds one record, and a read sees everything up to a height. The ledger
supplies the total order that Wing and Gong's algorithm would have to search for, so one pass
suffices. When an operation begins, it notes the highest position of all completed operations (its
*floor*). When it completes, its own position must not precede that floor.

A client may retry the same record at other nodes. The append begins with the first attempt and
completes with the first acknowledgement. An unacknowledged record may or may not be in the ledger;
if it is, it must also follow its floor.

A refusal is final unless the record is in `retryable`, because the reason for refusing it may go
away.
"""

from node.replication.replica import ports


class History:
    """The operations of all clients. Floors start at leaf index -1 and height 0."""

    def __init__(self, *, strict: bool = True) -> None:
        """Start a history. Pass `strict=False` with Byzantine voters, which can fork the ledger."""
        self._strict = strict
        self.retryable: set[bytes] = set()
        self.acknowledged: dict[bytes, ports.Accepted] = {}
        self.refused: dict[bytes, ports.Rejected] = {}
        self.reads = 0
        self._floors: dict[bytes, tuple[int, int]] = {}
        self._read_floors: dict[int, int] = {}
        self._leaf = -1
        self._height = 0

    def begin_append(self, record_id: bytes) -> None:
        """Record the first submission of a record. Retries have no effect."""
        self._floors.setdefault(record_id, (self._leaf, self._height))

    def end_append(self, record_id: bytes, outcome: ports.Accepted | ports.Rejected) -> None:
        """Check the outcome that a client receives for its record."""
        if not self._strict:
            self._record_unchecked(record_id, outcome)
            return
        if isinstance(outcome, ports.Rejected):
            if outcome.retry_after_ms is None:
                self._record_refusal(record_id, outcome)
            return
        if record_id in self.retryable:
            self.refused.pop(record_id, None)
        assert record_id not in self.refused, "acknowledged after a final refusal"
        known = self.acknowledged.setdefault(record_id, outcome)
        assert known == outcome, "one record has two outcomes"
        self._check_after_floor(record_id, outcome.leaf_index, outcome.height)
        self._leaf = max(self._leaf, outcome.leaf_index)
        self._height = max(self._height, outcome.height)

    def _record_unchecked(self, record_id: bytes, outcome: ports.Accepted | ports.Rejected) -> None:
        """Record an outcome without checking it. An acceptance overrides a refusal."""
        if isinstance(outcome, ports.Accepted):
            self.acknowledged.setdefault(record_id, outcome)
            self.refused.pop(record_id, None)
        elif outcome.retry_after_ms is None and record_id not in self.acknowledged:
            self.refused[record_id] = outcome

    def _record_refusal(self, record_id: bytes, outcome: ports.Rejected) -> None:
        if record_id in self.acknowledged and record_id in self.retryable:
            return
        assert record_id not in self.acknowledged, "refused after it was acknowledged"
        self.refused[record_id] = outcome

    def begin_read(self, token: int) -> None:
        """Record the start of a linearizable read."""
        self._read_floors[token] = self._height

    def end_read(self, token: int, height: int | None) -> None:
        """Check the height that a read returned. None means that the client must retry."""
        floor = self._read_floors.pop(token, None)
        assert floor is not None, "a read was answered twice"
        if height is None or not self._strict:
            return
        assert height >= floor, "stale read"
        self._height = max(self._height, height)
        self.reads += 1

    def discard_reads(self, tokens: list[int]) -> None:
        """Discard the pending reads of a crashed node."""
        for token in tokens:
            self._read_floors.pop(token, None)

    def check_final(self, positions: dict[bytes, tuple[int, int]]) -> None:
        """Check all outcomes against the final ledger, given as (leaf index, height) by id."""
        for record_id, (leaf_index, height) in positions.items():
            self._check_after_floor(record_id, leaf_index, height)
            refused = record_id in self.refused and record_id not in self.retryable
            assert not refused, "a refused record is in the ledger"
        for record_id, outcome in self.acknowledged.items():
            assert positions.get(record_id) == (outcome.leaf_index, outcome.height), (
                "an acknowledged record is missing"
            )

    def _check_after_floor(self, record_id: bytes, leaf_index: int, height: int) -> None:
        floor = self._floors.get(record_id)
        if floor is not None:
            later = leaf_index > floor[0] and height > floor[1]
            assert later, "the ledger order violates real-time order"
