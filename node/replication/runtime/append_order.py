"""Keeps a leader's appends to each peer in order, although they travel on two connections.

Large messages use the bulk connection, so that they do not delay heartbeats. But a small append
that overtakes a large one is refused, and the leader then sends everything again. On a slow link,
the copies would crowd out new entries. So until a peer has acknowledged a large append:

1. Later appends follow it on the bulk connection. A refusal then means that it was really lost.
2. Entries that are still in transit are not sent again. An empty append polls for them instead.
3. A refusal, a new connection or a new term ends both, and the leader's next append is sent as is.

Raft tolerates loss and reordering, so none of this affects safety.
"""

from consensus.messages import Append, AppendRefused, AppendReply
from ledger.types import NodeId


class AppendOrder:
    """The appends in transit on each peer's bulk connection."""

    def __init__(self) -> None:
        self._in_transit: dict[NodeId, tuple[int, int]] = {}  # the term and the last index

    def is_in_transit(self, peer: NodeId, *, term: int) -> bool:
        """Return True if this term's next append must use the bulk connection (rule 1)."""
        return peer in self._in_transit and self._in_transit[peer][0] == term

    def deduplicate(self, peer: NodeId, append: Append) -> Append:
        """Return the append, or a poll if all its entries are still in transit (rule 2)."""
        if not append.entries or not self.is_in_transit(peer, term=append.term):
            return append
        last = append.entries[-1]
        if last.index > self._in_transit[peer][1]:
            return append
        return Append(append.term, last.index, last.term, (), 0)

    def on_sent_in_bulk(self, peer: NodeId, append: Append) -> None:
        """Record an append that was queued for the bulk connection."""
        if append.entries:
            self._in_transit[peer] = append.term, append.entries[-1].index

    def on_response(self, peer: NodeId, response: AppendReply | AppendRefused) -> None:
        """Record a peer's response to an append."""
        if self.is_in_transit(peer, term=response.term) and (
            isinstance(response, AppendRefused) or response.index >= self._in_transit[peer][1]
        ):
            del self._in_transit[peer]

    def on_connected(self, peer: NodeId) -> None:
        """Forget what was in transit on a peer's previous connection."""
        self._in_transit.pop(peer, None)
