"""Calls the holders of a provider's sealed copies, without letting a slow one delay much."""

import time
from contextlib import suppress

from cachetools import TTLCache

from contracts.consortium import NODES_MAX
from ledger.codec import Decoder, encode_for_peer
from ledger.errors import Malformed
from node.gateway.exchange.sealed_copies.protocol import (
    CATCH_UP_S,
    DEPOSIT_METHOD,
    FETCH_METHOD,
    RESPONSE_BYTES_MAX,
    Deposit,
    Fetch,
)
from node.replication.runtime.department_rpc import call_node
from node.replication.runtime.node import Node

PAUSE_S = 20.0
"""How long a node is not called after it has kept a caller waiting in vain."""


class HolderClient:
    """One department's calls to holders.

    Attributes:
        failing_since_s: By holder, since when background deposits fail, on the monotonic clock.
    """

    def __init__(self, node: Node) -> None:
        self._node = node
        self._paused: TTLCache[bytes, bool] = TTLCache(NODES_MAX, PAUSE_S)
        self.failing_since_s: dict[str, float] = {}

    def pause(self, node_id: bytes) -> None:
        """Treat a node as down for `PAUSE_S`."""
        self._paused[node_id] = True

    async def call[Response](
        self, node_id: bytes, holder: str, request: Deposit | Fetch, decoder: Decoder[Response]
    ) -> Response | None:
        """Return a node's response, or None if it is down, refuses or responds with nonsense."""
        node, started_s = self._node, time.monotonic()
        assert node.network is not None, "a running node has a network"
        if node_id in self._paused or not node.network.is_responsive(node_id):
            return None
        method = DEPOSIT_METHOD if isinstance(request, Deposit) else FETCH_METHOD
        body = encode_for_peer(request, node.rules)
        response = await call_node(
            node, node_id, holder, method, body, bytes_max=RESPONSE_BYTES_MAX
        )
        if isinstance(response, bytes):
            with suppress(Malformed):
                return decoder.decode(response)
        if time.monotonic() - started_s > CATCH_UP_S / 2:
            self.pause(node_id)
        return None
