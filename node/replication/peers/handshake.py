"""The hello frames that both sides of a peer connection exchange after the TLS handshake."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from node.replication.peers.frames import PROTOCOL_VERSION, Goodbye, Hello, Purpose


@dataclass(frozen=True, slots=True)
class LocalNode:
    """How this node presents itself to its peers.

    Attributes:
        tls_seed: The Ed25519 seed of the node's TLS key, 32 bytes.
        address: The host:port at which peers reach this node if it has moved, else None.
        predecessors: The ids of the predecessor ledgers, each with the only RPC method that a node
            still on that ledger may call.
        now_ms: Returns the Unix time in milliseconds, which pings compare between nodes.
    """

    ledger_id: bytes
    node_id: bytes
    tls_seed: bytes = field(repr=False)
    address: str | None
    predecessors: Mapping[bytes, str]
    now_ms: Callable[[], int]

    def hello(self, purpose: Purpose) -> Hello:
        """Return this node's hello for a connection of the given purpose."""
        return Hello(PROTOCOL_VERSION, self.ledger_id, self.node_id, purpose, self.address)

    def find_hello_rejection(self, hello: Hello, node_id: bytes) -> Goodbye | None:
        """Return the reason to reject the other side's hello, or None if it is acceptable.

        Args:
            node_id: The node that the connection's TLS certificate belongs to.
        """
        if hello.version < PROTOCOL_VERSION:  # a newer peer is answered with our version
            return Goodbye(
                "wrong-version", f"protocol {hello.version} is older than {PROTOCOL_VERSION}"
            )
        if hello.ledger_id in self.predecessors:
            return Goodbye("ledger-superseded", f"ledger {self.ledger_id.hex()} is its successor")
        if hello.ledger_id != self.ledger_id:
            return Goodbye("wrong-ledger", f"ledger {hello.ledger_id.hex()} is a different ledger")
        if hello.node_id != node_id:
            return Goodbye("wrong-node", "the node id in the hello does not match the certificate")
        return None
