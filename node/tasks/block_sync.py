"""Certified blocks over RPC, for a node that knows none of today's voters.

A node that was away or cut off for long knows only the voters of that time. If all of them have
been replaced, none of them answers, and the node lets in nobody whom it does not know. Then it asks
nodes that its ledger does not name: those in `[peers]`, and those that the node in whose place it
came knew last. The node trusts no sender: it checks the blocks against the voters that it knows.
The blocks lead it to today's voters, whom it then asks like any other.
"""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import suppress

import msgspec
import structlog

from contracts import consortium
from ledger.codec import encode
from ledger.errors import Malformed
from node.config import Config
from node.errors import Unavailable
from node.peers import PeerUnavailable, RpcError
from node.replica.messages import PEER_MESSAGE, BlocksRequest, CertifiedBlocks
from node.runtime.node import Node
from node.system.files import write_whole
from node.system.periodic import run_periodically

BLOCKS = "blocks"
"""The method: takes `BlocksRequest`, returns `CertifiedBlocks`."""

PAUSE_S = 5.0
"""Seconds between two rounds over all addresses, and before the first one."""

TIMEOUT_S = 30.0
"""Longest wait for one answer, in seconds."""

EXECUTING_S = 0.05
"""Seconds between two checks whether the fetched blocks are executed."""

MEMBERS_FILE = "members.json"
"""The file in the folder `node.spool`: addresses of all other nodes, by node id.

Only a member's node writes it. A node that comes in its place finds it there, or in the backup.
"""

log = structlog.get_logger("concordat")


def addresses_outside(config: Config) -> dict[str, str]:
    """Return the addresses of nodes, by node id, that are known without the ledger.

    `[peers]` names them, or the file of members, which may be missing or damaged.
    """
    members: dict[str, str] = {}
    with suppress(OSError, msgspec.DecodeError, UnicodeDecodeError):
        path = config.path(config.node.spool) / MEMBERS_FILE
        members = msgspec.json.decode(path.read_bytes(), type=dict[str, str])
    return members | dict(config.peers)


class BlockFetcher:
    """The service of blocks to members, and their fetching while no voter answers this node."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._noted: dict[str, str] = {}
        self._noting: asyncio.Task[None] | None = None

    async def serve(self, sender: bytes, body: bytes) -> AsyncGenerator[bytes, None]:
        """Answer a member that is behind. Raises RpcError."""
        try:
            wanted = PEER_MESSAGE.decode(body)
        except Malformed as error:
            raise RpcError("malformed-request", str(error)) from None
        if not isinstance(wanted, BlocksRequest):
            raise RpcError("malformed-request", "no question for blocks")
        answer = self._node.replica.blocks_for(sender, wanted)
        if answer is None:
            raise RpcError("busy", "there are none yet, or they were asked for too often")
        yield encode(answer)

    @property
    def addresses(self) -> list[str]:
        """Addresses of nodes that are known here, and that this node's ledger does not name."""
        known = {node_id.hex() for node_id in self._node.replica.members}
        outside = addresses_outside(self._node.config)
        return [address for node_id, address in outside.items() if node_id not in known]

    async def _note_members(self) -> None:
        """Write the file of members if they have changed, and this node is one of them."""
        node = self._node
        if node.identity.node_id not in node.replica.members:
            return
        view = node.executed_view()
        found = (
            (each, consortium.get_node(view, each)) for each in consortium.get_active_nodes(view)
        )
        members = {
            node_id.hex(): known.description.rpc_address
            for node_id, known in found
            if known is not None and node_id != node.identity.node_id
        }
        if members != self._noted:
            path = node.config.path(node.config.node.spool) / MEMBERS_FILE
            with suppress(Unavailable):  # the next round tries again
                content = msgspec.json.encode(members)
                await asyncio.to_thread(write_whole, path, content, mode=0o600)
                self._noted = members

    async def run(self) -> None:
        """Note the members, and ask those addresses for blocks, every few seconds.

        When the node stops, note the members once more. Its successor needs their addresses.
        """
        try:
            await self._note_members_shielded()
            await run_periodically(self._poll, interval_s=PAUSE_S, delay_s=PAUSE_S)
        except asyncio.CancelledError:
            with suppress(Exception):  # a node with a failed store has to end all the same
                if self._noting is not None:
                    await self._noting  # else its older content could be written last
                await self._note_members()
            raise

    async def _note_members_shielded(self) -> None:
        self._noting = asyncio.create_task(self._note_members())
        await asyncio.shield(self._noting)

    async def _poll(self) -> None:
        for address in self.addresses:
            try:
                while await self._fetch(address):
                    pass
            except (PeerUnavailable, RpcError, Malformed) as error:
                log.info("no blocks from outside the ledger", address=address, why=str(error))
        await self._note_members_shielded()

    async def _fetch(self, address: str) -> bool:
        """Ask once. Returns True if new blocks came, so that it makes sense to ask again."""
        node = self._node
        wanted = node.replica.fallback_blocks_request()
        if wanted is None or node.network is None:
            return False
        answer = PEER_MESSAGE.decode(
            await node.network.ask_stranger(address, BLOCKS, encode(wanted), timeout_s=TIMEOUT_S)
        )
        if not isinstance(answer, CertifiedBlocks):
            raise Malformed("certified blocks", "another message came")
        before = node.replica.chain.tip.height
        if not node.fetched(answer):
            return False
        while node.replica.is_syncing_blocks:
            await asyncio.sleep(EXECUTING_S)
        return node.replica.chain.tip.height > before
