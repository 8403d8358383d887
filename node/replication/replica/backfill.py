"""Backfills the blocks that a node skipped during state sync (`replica.state_sync`).

A second chain starts at genesis and executes every block up to the snapshot, with the same checks
as on a node that never used state sync. It writes its leaves, tiles, lists and indexes to their
usual keys in the store. Its state differs from the node's current state, so it is stored separately
under `store_keys.BACKFILL` and deleted at the end.

After a restart, the second chain resumes from its last block.
"""

from collections.abc import Callable, Mapping, Sequence
from itertools import islice

from contracts.state_machine import parse_tip
from ledger import store_keys
from ledger.genesis import GenesisFile
from ledger.types import Height, NodeId
from node.replication.replica.block_sync import BlockSync, CertificateConflict, VerifiedBlock
from node.replication.replica.chain import Chain
from node.replication.replica.errors import LedgerDiverged
from node.replication.replica.execution import execute_verified
from node.replication.replica.mempool import Mempool
from node.replication.replica.messages import BlocksRequest, CertifiedBlocks
from node.replication.replica.nonce_filter import NonceFilter
from node.replication.replica.ports import Environment
from node.replication.replica.write_buffer import WriteBuffer

CLEANUP_BATCH_SIZE = 1_000
"""Keys of the backfill state that one tick deletes during cleanup, in a few milliseconds."""

_SEPARATE_PREFIXES = (
    store_keys.MARK + store_keys.STATE_PAGE + store_keys.CHANGED + store_keys.STATE_VALUE
)
"""Key prefixes whose backfill values are stored separately from the node's own."""

_LEAF_INDEX_PREFIXES = store_keys.DOCUMENT + store_keys.NONCE
"""Key prefixes whose value is a leaf index. Later leaves are hidden from the backfill chain."""


class _BackfillView:
    """The store as the backfill chain sees it.

    Attributes:
        tree_size: Number of leaves backfilled so far.
    """

    __slots__ = ("_buffer", "tree_size")

    def __init__(self, buffer: WriteBuffer) -> None:
        self._buffer = buffer
        self.tree_size = 0

    def get(self, key: bytes) -> bytes | None:
        """Return the value at `key` as of the last backfilled block, or None."""
        value = self._buffer.get(_storage_key(key))
        is_later = (
            key[0] in _LEAF_INDEX_PREFIXES
            and value
            and store_keys.read_number(value) >= self.tree_size
        )
        return None if is_later else value

    def put(self, key: bytes, value: bytes) -> None:
        """Write `value` at `key`."""
        self._buffer.put(_storage_key(key), value)

    def put_all(self, values: Mapping[bytes, bytes]) -> None:
        """Write each value at its key."""
        self._buffer.put_all({_storage_key(key): value for key, value in values.items()})

    def delete(self, key: bytes) -> None:
        """Remove `key`."""
        self._buffer.delete(_storage_key(key))


def _storage_key(key: bytes) -> bytes:
    return store_keys.backfill_key(key) if key[0] in _SEPARATE_PREFIXES else key


class Backfill:
    """Fetches and executes the blocks from genesis up to the state sync snapshot.

    Attributes:
        has_more: True if another iteration would execute more without further input.
    """

    def __init__(
        self,
        *,
        genesis: GenesisFile,
        node_id: NodeId,
        chain: Chain,
        buffer: WriteBuffer,
        environment: Environment,
        nonces: NonceFilter,
        mempool: Mempool,
        dirty_pages_max: int,
    ) -> None:
        """Start or resume the backfill for the node's own `chain`, if it is missing blocks."""
        self._main_chain = chain
        self._buffer = buffer
        self._store = environment.store
        self._mempool = mempool
        self._is_cleanup_done = False
        self.has_more = False
        self._chain: Chain | None = None
        snapshot_mark = buffer.get(store_keys.BACKFILL_MARK)
        if snapshot_mark is None:
            return
        self._snapshot_tip = parse_tip(snapshot_mark)
        self._view = _BackfillView(buffer)
        self._chain = Chain(genesis, self._view, nonces=nonces, dirty_pages_max=dirty_pages_max)
        self._view.tree_size = self._chain.tip.tree_size
        self._block_sync = BlockSync(
            genesis.ledger_id, node_id, self._chain, environment.verify_signature
        )

    @property
    def blocks_missing(self) -> int:
        """Number of blocks still to be backfilled, or 0 once the store is complete."""
        return 0 if self._chain is None else self._snapshot_tip.height - self._chain.tip.height

    def tick(self) -> None:
        """Advance one tick. Once the backfill is complete, delete part of its temporary state."""
        if self._chain is not None:
            self._block_sync.sync_to(self._snapshot_tip.height)
            self._block_sync.tick(leaderless=False)
        elif not self._is_cleanup_done:
            end = bytes([store_keys.BACKFILL[0] + 1])
            rows = self._store.scan(store_keys.BACKFILL, end)
            keys = [key for key, _ in islice(rows, CLEANUP_BATCH_SIZE)]
            for key in keys:
                self._buffer.delete(key)
            self._is_cleanup_done = not keys

    def next_request(self, members: Sequence[NodeId]) -> tuple[NodeId, BlocksRequest] | None:
        """Return the next member to query and the request, or None if no request is due."""
        return None if self._chain is None else self._block_sync.next_request(members, None)

    def on_bulk_data(self, sender: NodeId, size_bytes: int) -> None:
        """Note the progress of a response, like `BlockSync.on_bulk_data`."""
        if self._chain is not None:
            self._block_sync.on_bulk_data(sender, size_bytes)

    def receive(
        self, sender: NodeId, message: CertifiedBlocks
    ) -> tuple[VerifiedBlock, ...] | CertificateConflict:
        """Handle a member's response, like `BlockSync.receive`."""
        return () if self._chain is None else self._block_sync.receive(sender, message)

    def execute(self, *, may_execute: Callable[[], bool]) -> None:
        """Execute the next block, if it has arrived and its signatures are verified.

        Args:
            may_execute: Returns True if the replica has time and buffer capacity for the block.

        Raises:
            LedgerDiverged: The blocks do not lead to the snapshot that this node copied.
        """
        self.has_more = False
        if self._chain is None or not self._block_sync.pending or not may_execute():
            return
        block = self._block_sync.pending[0]
        candidates = self._mempool.candidates(block.records)
        if candidates is None or not self._block_sync.validate_attachments(candidates):
            return
        execute_verified(self._chain, block, candidates)
        self._mempool.evict(block.records)
        if block.certificate is not None:
            key = store_keys.certificate_key(Height(block.header.height))
            self._buffer.put(key, block.certificate.to_bytes())
        self._view.tree_size = self._chain.tip.tree_size
        self._block_sync.drop_executed()
        if not self.blocks_missing:
            self._finish()
        self.has_more = self._chain is not None and bool(self._block_sync.pending)

    def _finish(self) -> None:
        """Mark the store as complete."""
        assert self._chain is not None
        if self._chain.tip != self._snapshot_tip:
            raise LedgerDiverged(
                "the backfilled blocks do not lead to the state that this node copied"
            )
        self._mempool.evict(raw for block in self._block_sync.pending for raw in block.records)
        self._chain = None
        self._main_chain.snapshot_height = 0
        self._buffer.delete(store_keys.BACKFILL_MARK)
