"""The older blocks of a node that joined by state (`node.replica.state_sync`).

A second chain begins at genesis, and executes every block up to the one with whose state this node
joined. It checks as much as a node that never joined by state. Its leaves, tiles, lists and indexes
go to their places in the store, where the node's own blocks have theirs. Its state is another one
than the node's until it has come so far. So it lies beside that, under `store_keys.HISTORY`, and
goes at the end.

After a restart the second chain continues at its last block.
"""

from collections.abc import Callable, Mapping, Sequence
from itertools import islice

from contracts.state_machine import parse_tip
from ledger import store_keys
from ledger.genesis import GenesisFile
from ledger.types import Height, NodeId
from node.replica.block_sync import BlockSync, Contradicted, ProvedBlock
from node.replica.chain import Chain
from node.replica.errors import LedgerDiverged
from node.replica.execution import execute_proved
from node.replica.mempool import Mempool
from node.replica.messages import BlocksRequest, CertifiedBlocks
from node.replica.nonce_filter import NonceFilter
from node.replica.ports import Outside
from node.replica.write_buffer import WriteBuffer

REMOVED_AT_ONCE = 1_000
"""Values of the older state that one tick removes at the end, in a few milliseconds."""

_BESIDE = b"mpsv"
"""Kinds of keys whose older values lie beside the node's own."""

_BY_LEAF = store_keys.DOCUMENT + store_keys.NONCE
"""Kinds of keys whose value is a leaf index. Later leaves are unknown to the older blocks."""


class _Older:
    """The store as the older blocks see it. size: number of their leaves."""

    __slots__ = ("_buffer", "size")

    def __init__(self, buffer: WriteBuffer) -> None:
        self._buffer = buffer
        self.size = 0

    def get(self, key: bytes) -> bytes | None:
        """Return the value at `key` as of these blocks, or None."""
        value = self._buffer.get(_place(key))
        is_later = key[0] in _BY_LEAF and value and store_keys.read_number(value) >= self.size
        return None if is_later else value

    def put(self, key: bytes, value: bytes) -> None:
        """Write `value` at `key`."""
        self._buffer.put(_place(key), value)

    def put_all(self, values: Mapping[bytes, bytes]) -> None:
        """Write each value at its key."""
        self._buffer.put_all({_place(key): value for key, value in values.items()})

    def delete(self, key: bytes) -> None:
        """Remove `key`."""
        self._buffer.delete(_place(key))


def _place(key: bytes) -> bytes:
    return store_keys.history_key(key) if key[0] in _BESIDE else key


class Backfill:
    """The way from genesis to the block with whose state this node joined.

    missing: number of blocks that are still to come. has_more: another turn would execute more
    without any input.
    """

    def __init__(
        self,
        *,
        genesis: GenesisFile,
        node_id: NodeId,
        chain: Chain,
        buffer: WriteBuffer,
        outside: Outside,
        nonces: NonceFilter,
        intake: Mempool,
        late_max: int,
    ) -> None:
        """Begin, or continue after a restart. chain: the node's own. Its store may be whole."""
        self._own = chain
        self._buffer = buffer
        self._store = outside.store
        self._intake = intake
        self._is_clean = False
        self.has_more = False
        self._chain: Chain | None = None
        joined = buffer.get(store_keys.JOINED_MARK)
        if joined is None:
            return
        self._joined = parse_tip(joined)
        self._older = _Older(buffer)
        self._chain = Chain(genesis, self._older, nonces=nonces, late_max=late_max)
        self._older.size = self._chain.tip.tree_size
        self._catching_up = BlockSync(genesis.ledger_id, node_id, self._chain, outside.check)

    @property
    def missing(self) -> int:
        """Number of older blocks that are still to come, 0 once the store is whole."""
        return 0 if self._chain is None else self._joined.height - self._chain.tip.height

    def tick(self) -> None:
        """Count a tick. Once the store is whole, remove some values of the older state."""
        if self._chain is not None:
            self._catching_up.want(self._joined.height)
            self._catching_up.tick(leaderless=False)
        elif not self._is_clean:
            end = bytes([store_keys.HISTORY[0] + 1])
            found = self._store.scan(store_keys.HISTORY, end)
            keys = [key for key, _ in islice(found, REMOVED_AT_ONCE)]
            for key in keys:
                self._buffer.delete(key)
            self._is_clean = not keys

    def ask(self, members: Sequence[NodeId]) -> tuple[NodeId, BlocksRequest] | None:
        """Return the next member to ask and the question, or None if nothing is to be asked now."""
        return None if self._chain is None else self._catching_up.ask(members, None)

    def receive(
        self, sender: NodeId, message: CertifiedBlocks
    ) -> tuple[ProvedBlock, ...] | Contradicted:
        """Take a member's answer as `BlockSync.receive` does."""
        return () if self._chain is None else self._catching_up.receive(sender, message)

    def execute(self, *, may: Callable[[], bool]) -> None:
        """Execute the next block, if it is here and checked. may(): there is time and room for it.

        Raises LedgerDiverged if the blocks do not lead to the state with which this node joined.
        """
        self.has_more = False
        if self._chain is None or not self._catching_up.waiting or not may():
            return
        block = self._catching_up.waiting[0]
        candidates = self._intake.candidates(block.records)
        if candidates is None or not self._catching_up.accepts(candidates):
            return
        execute_proved(self._chain, block, candidates)
        self._intake.forget(block.records)
        if block.certificate is not None:
            key = store_keys.certificate_key(Height(block.header.height))
            self._buffer.put(key, block.certificate.to_bytes())
        self._older.size = self._chain.tip.tree_size
        self._catching_up.executed()
        if not self.missing:
            self._end()
        self.has_more = self._chain is not None and bool(self._catching_up.waiting)

    def _end(self) -> None:
        """Let the store count as whole."""
        assert self._chain is not None
        if self._chain.tip != self._joined:
            raise LedgerDiverged("the older blocks do not lead to the state that this node copied")
        self._intake.forget(raw for block in self._catching_up.waiting for raw in block.records)
        self._chain = None
        self._own.begins = 0
        self._buffer.delete(store_keys.JOINED_MARK)
