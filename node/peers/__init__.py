"""Connections between nodes: TLS 1.3 with pinned keys, and frames of limited size.

    frame = length of the rest (4 bytes, big-endian) ‖ type (1 byte) ‖ payload

    dialler                                   listener
      hello [version, ledger, node, purpose] ─>
                                            <─ hello, or goodbye with a reason
      purpose "messages":  message, ping ───>  (one direction; the listener dials back for its own)
      purpose "bulk":      message ─────────>  (the large ones)
      purpose "rpc":       request ─────────>
                           <──── chunk … chunk, end | error
                           cancel ──────────>

Each side identifies the other by the key in its certificate. The ledger must name that key; there
is no certificate authority. Small messages, large messages and RPC use separate connections. So
neither an entry of megabytes nor an answer delays a heartbeat on a narrow line. Messages of one
peer may overtake each other. Queues are limited. Messages that do not fit are dropped, because the
replica can bear the loss of any message. RPCs that do not fit are refused.

| task                                            | module       |
|-------------------------------------------------|--------------|
| send messages and call peers (start here)       | `network`    |
| callbacks to the rest of the node               | `events`     |
| queue outgoing messages                         | `send_queue` |
| dial, reconnect, send and ping                  | `outbound`   |
| accept, authenticate and serve                  | `inbound`    |
| make and check hellos                           | `handshake`  |
| identify peers by their keys                    | `tls`        |
| open and close TLS streams                      | `streams`    |
| encode and limit frames                         | `frames`     |
| hand on messages as their bytes come            | `direct`     |
| find a peer's address                           | `routes`     |
| interleave requests and long answers            | `rpc`        |
| call an address whose key may be unknown        | `one_shot`   |
"""

from node.peers.dialer import DialFailure
from node.peers.events import Peer
from node.peers.frames import PeerLimits
from node.peers.network import PeerNetwork
from node.peers.rpc import PeerUnavailable, RpcError

__all__ = ["DialFailure", "Peer", "PeerLimits", "PeerNetwork", "PeerUnavailable", "RpcError"]
