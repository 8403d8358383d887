"""Fallback block sync over RPC, for a node that no leader replicates to.

A node that has lost only its link to the leader polls the other members for certified blocks. So it
learns of new grants and revocations, and can verify the receipts of its applications' requests.

A node that has been offline or partitioned for a long time knows only the voters of that time. If
all of them have been replaced, none responds, and the node accepts no connections from nodes that
it does not know. It then requests blocks from nodes that its ledger does not list: those in
`[peers]`, and the last members known to the node that it replaced.

The senders are not trusted. Their blocks are verified against the voters that the node knows, and
lead it to the current voters, with which normal replication resumes.
"""

import asyncio
import secrets
from collections.abc import AsyncGenerator
from contextlib import suppress

import msgspec
import structlog

from contracts import consortium
from ledger.checkpoints import parse_certificate
from ledger.codec import encode
from ledger.errors import Malformed
from node.config import Config
from node.errors import Unavailable
from node.replication.peers import PeerUnavailable, RpcError
from node.replication.peers.frames import FRAME_BYTES_MAX
from node.replication.peers.rpc import read_response
from node.replication.peers.single_request import split_response
from node.replication.replica.messages import PEER_MESSAGE, BlocksRequest, CertifiedBlocks
from node.replication.runtime.node import Node
from node.replication.sync.trust_anchor import AnchorUpdater
from node.system.files import write_atomically
from node.system.futures import shield
from node.system.periodic import run_periodically
from node.system.threads import in_thread

BLOCKS_METHOD = "blocks"
"""The RPC method. It takes a `BlocksRequest` and returns `CertifiedBlocks`."""

POLL_INTERVAL_S = 5.0
"""Seconds between two polls of all addresses, and before the first."""

MEMBER_POLL_INTERVAL_S = 0.1
"""Seconds between two polls of a member. This adds to each lookup while the leader is away."""

MEMBER_TIMEOUT_S = 3.0
"""Seconds after which another member is polled."""

REQUEST_TIMEOUT_S = 30.0
"""Seconds without progress after which a request fails."""

EXECUTION_POLL_INTERVAL_S = 0.05
"""Seconds between two checks whether the fetched blocks have been executed."""

MEMBERS_FILE = "members.json"
"""A file in the `node.spool` directory that maps the ids of all other nodes to their addresses.

Only a member node writes it. A replacement node finds it there or in the backup.
"""

log = structlog.get_logger("concordat")


def load_known_addresses(config: Config) -> dict[str, str]:
    """Return the node addresses that are known from outside the ledger, by node id.

    They come from `[peers]` and from the members file, which may be missing or corrupt.
    """
    members: dict[str, str] = {}
    with suppress(OSError, msgspec.DecodeError, UnicodeDecodeError):
        path = config.path(config.node.spool) / MEMBERS_FILE
        members = msgspec.json.decode(path.read_bytes(), type=dict[str, str])
    return members | dict(config.peers)


class BlockFetcher:
    """Serves blocks to lagging members, and fetches them while no leader responds."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._saved_members: dict[str, str] = {}
        self._anchor_updater = AnchorUpdater(node)
        self._save_task: asyncio.Task[None] | None = None

    async def serve(self, sender: bytes, body: bytes) -> AsyncGenerator[bytes]:
        """Handle a block request from a lagging member. Raises `RpcError`."""
        try:
            request = PEER_MESSAGE.decode(body)
        except Malformed as error:
            raise RpcError("malformed-request", str(error)) from None
        if not isinstance(request, BlocksRequest):
            raise RpcError("malformed-request", "expected a block request")
        response = self._node.replica.blocks_for(sender, request)
        if response is None:
            raise RpcError("busy", "no blocks are available yet, or the rate limit was exceeded")
        for chunk in split_response(encode(response)):
            yield chunk

    @property
    def fallback_addresses(self) -> list[str]:
        """The known addresses of nodes that this node's ledger does not list."""
        member_ids = {node_id.hex() for node_id in self._node.replica.members}
        addresses = load_known_addresses(self._node.config)
        return [address for node_id, address in addresses.items() if node_id not in member_ids]

    async def _save_members(self) -> None:
        """Update the members file and the trust anchor, if this node is a member."""
        node = self._node
        if node.identity.node_id not in node.replica.members:
            return
        view = node.executed_view()
        active = (
            (node_id, consortium.get_node(view, node_id))
            for node_id in consortium.get_active_nodes(view)
        )
        members = {
            node_id.hex(): member.description.rpc_address
            for node_id, member in active
            if member is not None and node_id != node.identity.node_id
        }
        if members != self._saved_members:
            path = node.config.path(node.config.node.spool) / MEMBERS_FILE
            with suppress(Unavailable):  # the next poll retries
                content = msgspec.json.encode(members)
                await in_thread(write_atomically, path, content, mode=0o600)
                self._saved_members = members
        if node.has_caught_up and not node.lag.is_behind:
            await self._anchor_updater.update()

    async def run(self) -> None:
        """Periodically poll the fallback addresses for blocks, and update the members file.

        The file is updated once more on shutdown, because a replacement node will need it.
        """
        try:
            await self._save_members_shielded()
            await run_periodically(self._poll, interval_s=POLL_INTERVAL_S, delay_s=POLL_INTERVAL_S)
        except asyncio.CancelledError:
            with suppress(Exception):  # shutdown must complete even if the store has failed
                if self._save_task is not None:
                    await self._save_task  # or its older content could be written last
                await self._save_members()
            raise

    async def follow_members(self) -> None:
        """Poll the other members for blocks whenever this node has no contact with the leader."""
        await run_periodically(
            self._poll_member, interval_s=MEMBER_POLL_INTERVAL_S, delay_s=POLL_INTERVAL_S
        )

    async def _poll_member(self) -> None:
        """Fetch the next blocks from a member. It is random, because any one may lag or lie."""
        node, network = self._node, self._node.network
        if network is None or not node.lag.needs_block_sync:
            return
        others = set(network.connected) - {node.replica.raft.leader}
        members = [each for each in others if network.is_responsive(each)]
        request = node.replica.fallback_blocks_request(is_cut_off=True)
        if request is None or not members:
            return
        chunks = network.call(
            secrets.choice(members), BLOCKS_METHOD, encode(request), timeout_s=MEMBER_TIMEOUT_S
        )
        with suppress(PeerUnavailable, RpcError, Malformed, TimeoutError):
            data = await asyncio.wait_for(read_response(chunks, FRAME_BYTES_MAX), MEMBER_TIMEOUT_S)
            response = await self._execute(data)
            height = parse_certificate(response.certificate).height if response.blocks else 0
            if node.replica.chain.tip.height >= height:
                node.lag.observe_sync_with_peer()

    async def _save_members_shielded(self) -> None:
        self._save_task = asyncio.create_task(self._save_members())
        await shield(self._save_task)

    async def _poll(self) -> None:
        for address in self.fallback_addresses:
            try:
                while await self._fetch(address):
                    pass
            except (PeerUnavailable, RpcError, Malformed) as error:
                log.info("fallback block sync failed", address=address, error=str(error))
        await self._save_members_shielded()

    async def _fetch(self, address: str) -> bool:
        """Send one request. Return True if it yielded new blocks, so another is worthwhile."""
        node = self._node
        request = node.replica.fallback_blocks_request()
        if request is None or node.network is None:
            return False
        data = await node.network.call_address(
            address, BLOCKS_METHOD, encode(request), timeout_s=REQUEST_TIMEOUT_S
        )
        height_before = node.replica.chain.tip.height
        await self._execute(data)
        return node.replica.chain.tip.height > height_before

    async def _execute(self, data: bytes) -> CertifiedBlocks:
        """Decode a response, and execute its blocks if they are valid. Raises `Malformed`."""
        response = PEER_MESSAGE.decode(data)
        if not isinstance(response, CertifiedBlocks):
            raise Malformed("certified blocks", "unexpected message type")
        if self._node.on_blocks_fetched(response):
            while self._node.replica.is_syncing_blocks:
                await asyncio.sleep(EXECUTION_POLL_INTERVAL_S)
        return response
