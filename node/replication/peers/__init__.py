"""Peer-to-peer transport: mutual TLS 1.3 with pinned keys, and length-prefixed frames.

    frame = length of the rest (4 bytes, big-endian) ‖ type (1 byte) ‖ payload

    dialler                                   listener
      hello [version, ledger, node, purpose] ─>
                                            <─ hello, or goodbye with a reason
      purpose "messages":  message, ping ───>  (one direction; the listener dials back for its own)
      purpose "bulk":      message ─────────>  (large messages)
      purpose "rpc":       request ─────────>
                           <──── chunk … chunk, end | error
                           cancel ──────────>
                           <───── ping ─────>
      purpose "transfer":  like "rpc", for one long response

Each side identifies the other by the public key in its certificate, which must be registered on the
ledger. There is no certificate authority.

Small messages, large messages, RPCs and long transfers use separate connections, so that a large
log entry or response cannot delay a heartbeat or a lookup on a slow link (head-of-line blocking).
As a result, messages from one peer may arrive out of order. All queues are bounded: excess messages
are dropped, which the replica tolerates, and excess RPCs are rejected.

| task                                            | module              |
|-------------------------------------------------|---------------------|
| send messages and call peers (start here)       | `network`           |
| callbacks to the rest of the node               | `events`            |
| queue outgoing messages                         | `send_queue`        |
| dial, reconnect, send and ping                  | `outbound`          |
| accept, authenticate and serve                  | `inbound`           |
| build and validate hello frames                 | `handshake`         |
| authenticate peers by their keys                | `tls`               |
| open and close TLS streams                      | `streams`           |
| encode and parse frames                         | `frames`            |
| deliver incoming messages, with backpressure    | `receiver`          |
| schedule socket reads fairly                    | `read_scheduler`    |
| batch small writes                              | `coalescing_writer` |
| resolve and connect to a peer's address         | `dialer`            |
| multiplex requests and streamed responses       | `rpc`               |
| open and replace the connections for calls      | `rpc_pool`          |
| call an address whose key may be unknown        | `single_request`    |
"""

from node.replication.peers.dialer import DialFailure
from node.replication.peers.events import Peer
from node.replication.peers.frames import PeerLimits
from node.replication.peers.network import PeerNetwork
from node.replication.peers.rpc import CallTimeout, PeerUnavailable, RpcError

__all__ = [
    "CallTimeout",
    "DialFailure",
    "Peer",
    "PeerLimits",
    "PeerNetwork",
    "PeerUnavailable",
    "RpcError",
]
