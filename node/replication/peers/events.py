"""The description of a peer, and the callbacks through which the network reports on peers."""

from collections.abc import Callable
from dataclasses import dataclass

from node.replication.peers.dialer import DialFailure


@dataclass(frozen=True, slots=True)
class Peer:
    """Another node: its id and TLS key as registered on the ledger, and its host:port."""

    node_id: bytes
    tls_key: bytes
    address: str


@dataclass(frozen=True, slots=True)
class PeerEvents:
    """Callbacks of the peer network. All of them run on the event loop.

    Attributes:
        on_message: Called with the sender's node id and the payload.
        on_connected: Called with the peer's node id.
        on_problem: Called with an error code, a detail and the peer's node id.
        on_unreachable: Called after each failed dial, once the peer has been unreachable for
            `PeerLimits.unreachable_after_s`.
        on_time: Called with the peer's node id, the local time at which a ping was sent and the
            peer's time in the reply, both in Unix milliseconds.
        on_bulk_data: Called with the sender's node id and a number of bytes, whenever a part of a
            large message arrives.
    """

    on_message: Callable[[bytes, bytes], None]
    on_connected: Callable[[bytes], None]
    on_problem: Callable[[str, str, bytes], None]
    on_unreachable: Callable[[Peer, DialFailure], None]
    on_time: Callable[[bytes, int, int], None]
    on_bulk_data: Callable[[bytes, int], None]
