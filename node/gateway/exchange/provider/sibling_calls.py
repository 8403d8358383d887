"""Typed RPCs between the nodes of one provider."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

from ledger.codec import Decoder, Format, encode_for_peer
from ledger.errors import Malformed
from node.errors import Unavailable, describe_unavailable
from node.gateway.exchange.vault import Vault
from node.replication.peers.rpc import RpcError, method_name_at
from node.replication.runtime.department_rpc import call_node, list_siblings
from node.replication.runtime.node import Node

MESSAGE_BYTES_MAX = 64 * 1024 * 1024


class Siblings:
    """The other nodes of a department."""

    def __init__(self, node: Node, department: str, vault: Vault) -> None:
        self._node = node
        self._department = department
        self._vault = vault

    def list_responsive(self) -> frozenset[bytes]:
        """Return the ids of those that answer pings."""
        network = self._node.network
        assert network is not None, "a running node has a network"
        return frozenset(filter(network.is_responsive, list_siblings(self._node, self._department)))

    async def call[Message](
        self, node_id: bytes, name: str, request: Format, decoder: Decoder[tuple[Message, ...]]
    ) -> tuple[Message, ...] | None:
        """Return the items of a sibling's response, or None if there is no valid one."""
        node, department = self._node, self._department
        body = encode_for_peer(request, node.rules)
        response = await call_node(
            node, node_id, department, name, body, bytes_max=MESSAGE_BYTES_MAX
        )
        if isinstance(response, RpcError) and response.code == "unknown-method":
            # A node of the host need not serve every hosted department.
            return None if method_name_at(node.view(), node_id, name, department) == name else ()
        with suppress(Malformed):
            return decoder.decode(response) if isinstance(response, bytes) else None
        return None

    @asynccontextmanager
    async def receive[Message](
        self, sender: bytes, body: bytes, decoder: Decoder[Message]
    ) -> AsyncIterator[Message]:
        """Parse a sibling's request, for a context that may use the vault. Raises `RpcError`."""
        if sender not in list_siblings(self._node, self._department):
            raise RpcError("not-the-provider", "only nodes of the same department share usage")
        try:
            await self._vault.ready()
            yield decoder.decode(body)
        except Malformed as error:
            raise RpcError("malformed-request", str(error)) from None
        except Unavailable as error:
            raise RpcError(*describe_unavailable(error)) from None
