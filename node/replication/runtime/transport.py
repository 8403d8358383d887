"""Carries the replica's messages to and from the peer network."""

import asyncio
from collections.abc import Callable
from functools import partial

import structlog

from consensus.messages import Append, AppendRefused, AppendReply
from ledger.codec import encode_for_peer
from ledger.errors import Malformed, RulesNotInForce
from node.replication.peers import Peer, PeerNetwork
from node.replication.replica.messages import PEER_MESSAGE, HealthReport, coalescing_key
from node.replication.replica.ports import Send
from node.replication.replica.replica import Replica
from node.replication.runtime.append_order import AppendOrder
from node.replication.runtime.driver import ReplicaDriver
from node.replication.runtime.peer_monitor import PeerMonitor
from node.system.logs import LogRateLimiter

log = structlog.get_logger("concordat")


class ReplicaTransport:
    """Encodes outgoing messages, and turns network events into inputs of the replica.

    Args:
        list_peers: Returns the other members with their current addresses.
        get_rules: Returns the rules version in force.

    Attributes:
        network: None until `start` is called.
        peers_on_successor: Ids of the peers that claim to run a successor of this ledger.
    """

    def __init__(
        self,
        replica: Replica,
        driver: ReplicaDriver,
        monitor: PeerMonitor,
        *,
        list_peers: Callable[[], list[Peer]],
        get_rules: Callable[[], int],
    ) -> None:
        self.network: PeerNetwork | None = None
        self.peers_on_successor: set[bytes] = set()
        self._replica = replica
        self._driver = driver
        self._monitor = monitor
        self._list_peers = list_peers
        self._get_rules = get_rules
        self._log_limiter = LogRateLimiter()
        self._last_encoded: tuple[object, bytes] = (None, b"")
        self._messages_unsent = 0
        self._appends = AppendOrder()
        self._health: HealthReport | None = None
        self._uninformed_peers: set[bytes] = set()

    @property
    def messages_dropped(self) -> int:
        """Number of messages that could not be queued or were superseded by newer ones."""
        return self._messages_unsent + (0 if self.network is None else self.network.superseded)

    async def start(self, network: PeerNetwork) -> None:
        """Start a network whose callbacks are this object's `on_*` methods.

        Raises:
            Unavailable: The peer port is in use.
        """
        self.network = network
        await network.start()

    async def stop(self) -> None:
        """Close all connections."""
        if self.network is not None:
            await self.network.stop()

    def send(self, effect: Send) -> None:
        """Queue a message until `flush`. A broadcast is encoded only once."""
        assert self.network is not None, "the transport has been started"
        peer, message, bulk = effect.peer, effect.message, False
        if isinstance(message, Append):
            bulk = self._appends.is_in_transit(peer, term=message.term)
            message = self._appends.deduplicate(peer, message)
        kind, can_wait = coalescing_key(message), self._replica.can_delay(effect)
        payload = self._encode(peer, message)
        if not payload or not self.network.queue(peer, payload, kind, deferred=can_wait, bulk=bulk):
            self._messages_unsent += 1
        elif isinstance(message, Append) and (bulk or self.network.is_bulk(payload)):
            self._appends.on_sent_in_bulk(peer, message)

    def _encode(self, peer: bytes, message: object) -> bytes | None:
        """Encode a message, or log why the rules in force do not allow it and return None."""
        if self._last_encoded[0] is not message:
            try:
                self._last_encoded = (message, encode_for_peer(message, self._get_rules()))
            except RulesNotInForce as error:
                self._log(peer, log.error, "peer message not sent", error=str(error))
                return None
        return self._last_encoded[1]

    def flush(self) -> None:
        """Write the queued messages to their connections."""
        assert self.network is not None, "the transport has been started"
        self.network.flush()

    def report_health(self, report: HealthReport) -> None:
        """Send this node's health to the connected peers that do not know it yet."""
        network = self.network
        if network is None:
            return
        if report != self._health:
            self._health, self._uninformed_peers = report, set(network.connected)
        for peer in list(self._uninformed_peers):
            payload = self._encode(peer, report)
            if not payload or not network.is_connected(peer) or network.send(peer, payload):
                self._uninformed_peers.remove(peer)

    def update_peers(self) -> None:
        """Apply a change of the members or of their configured addresses."""
        assert self.network is not None, "the transport has been started"
        self.network.update(self._list_peers())

    def on_members_changed(self) -> None:
        """Connect to new members, and forget former ones."""
        self.update_peers()
        self._monitor.on_members_changed(set(self._replica.members))

    def on_message(self, sender: bytes, payload: bytes) -> None:
        """Pass a peer's message to the replica. A malformed one is logged and dropped."""
        try:
            message = PEER_MESSAGE.decode(payload)
        except Malformed as error:
            self.on_problem("malformed", str(error), sender)
            return
        if isinstance(message, HealthReport):
            self._monitor.on_health_report(sender, message)
            return
        if isinstance(message, AppendReply | AppendRefused):
            self._appends.on_response(sender, message)
        self._driver.feed(partial(self._replica.receive, sender, message))

    def on_connected(self, peer: bytes) -> None:
        """Tell the replica that a peer has connected."""
        self.peers_on_successor.discard(peer)  # the handshake shows that it runs this ledger
        self._log(peer, log.info, "peer connected")
        self._monitor.on_connected(peer)
        self._appends.on_connected(peer)
        self._uninformed_peers.add(peer)
        self._driver.feed(partial(self._replica.on_connected, peer))

    def on_problem(self, code: str, detail: str, peer: bytes) -> None:
        """Log a failed handshake or a protocol violation."""
        if code == "ledger-superseded":
            self.peers_on_successor.add(peer)
        self._log(peer, log.warning, "peer problem", code=code, detail=detail)

    def _log(self, peer: bytes, write: Callable[..., None], event: str, **details: object) -> None:
        """Log with a per-peer rate limit, so that no peer can flood the log."""
        suppressed = self._log_limiter.admit(peer, now_s=asyncio.get_running_loop().time())
        if suppressed is not None:
            write(event, peer=peer.hex()[:16], lines_suppressed=suppressed, **details)
