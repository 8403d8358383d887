"""Block sync: catching up from certified blocks, in place of Raft's InstallSnapshot (Raft §7).

    request ──> blocks and certificate ── verify ──> pending ── signatures ──> execute, install

1. A node executes only blocks that a certificate proves. The blocks extend the local chain, and a
   consistency proof links the tree after the last block to the certificate's root.
2. The certificate is validated against the voters in force at the first block, so no block before
   the certified one may change the voters. If the certified block changes them, the new voters must
   have signed too.
3. Every block is executed normally, including signature verification of its records, and must
   reproduce the received header. The same batch installs it in Raft, so ledger and log are
   consistent after any crash.
4. A request times out when its response stops arriving, however long it has taken so far. A late
   response is still used.
5. No peer is trusted, so any peer may be queried: the one that has cost the least time, at first
   the leader. A slow or hostile peer thus gets no more than its share of the time.
"""

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass

from contracts.state_machine import Candidate
from ledger import store_keys
from ledger.blocks import BlockHeader, VoterSets, block_hash, parse_block_header
from ledger.checkpoints import (
    Certificate,
    Checkpoint,
    are_conflicting,
    check_signers,
    cosignature_message,
    parse_certificate,
    required_sets,
)
from ledger.errors import CertificateRefused, Malformed, ProofMismatch
from ledger.proofs import check_consistency
from ledger.quotas import GenerationalCache
from ledger.records import parse_record, record_bytes
from ledger.tree import (
    TILE_ROOTS_MAX,
    CompactRange,
    NodeReader,
    TileRoots,
    consistency_proof,
    leaf_hash,
    node_reader,
)
from ledger.types import Height, LeafIndex, NodeId, TreeSize
from node.replication.replica.chain import Chain
from node.replication.replica.effect_queue import DurableProgress
from node.replication.replica.messages import (
    MESSAGE_BYTES_MAX,
    BlocksRequest,
    CertifiedBlocks,
    ServedBlock,
)
from node.replication.replica.ports import SignatureChecker, StoreReader

# Server side: serves certified blocks to peers that are behind the start of the Raft log.
#
# A certificate covers all earlier blocks, but is validated against the voters in force just before
# its own block. A response therefore either ends at the next voter change and carries that block's
# certificate, or carries a later certificate. Either way, a peer that knows the voters at its own
# tip can verify the whole response.

BLOCKS_BYTES_MAX = 1024 * 1024
"""Approximate limit on record bytes in one response. A single larger block is still sent."""

BLOCKS_MAX = 128
"""Maximum number of blocks in one response, however small they are."""

RECORDS_MAX = 500
"""Maximum number of records in one response. A single larger block is still sent.

Reading this many records and BLOCKS_MAX blocks occupies the event loop for about 4 ms.
"""

CERTIFICATES_READ_MAX = 64
"""Maximum number of certificates read for one response. A store retains one per day."""

RESPONSES_PER_TICK_MAX = 2
"""Rate limit on responses per peer and tick. No peer can execute blocks that fast."""


class BlockServer:
    """Responds to peers' block requests, using durable data only.

    The Merkle tree of the last certificate is cached for the next request. `_deferred` holds at
    most one request per peer that has reached its rate limit in this tick.
    """

    def __init__(
        self, store: StoreReader, chain: Chain, send: Callable[[NodeId, CertifiedBlocks], None]
    ) -> None:
        self._store = store
        self._chain = chain
        self._send = send
        self._response_counts: dict[NodeId, int] = {}
        self._deferred: dict[NodeId, BlocksRequest] = {}
        self._cached_certificate: Certificate | None = None
        self._cached_from_height = 0
        self._tree_nodes: NodeReader | None = None
        self._tile_roots: TileRoots = GenerationalCache(TILE_ROOTS_MAX)

    @property
    def is_idle(self) -> bool:
        """True if no request has arrived since the last tick."""
        return not self._response_counts and not self._deferred

    def tick(self, durable: DurableProgress) -> None:
        """Reset the rate limit and serve the requests that were deferred in the last tick."""
        self._response_counts.clear()
        deferred, self._deferred = self._deferred, {}
        for peer, request in deferred.items():
            self.serve(peer, request, durable)

    def serve(self, peer: NodeId, request: BlocksRequest, durable: DurableProgress) -> None:
        """Send a peer the next blocks, or defer to the next tick if it is rate limited."""
        if self._response_counts.get(peer, 0) >= RESPONSES_PER_TICK_MAX:
            self._deferred[peer] = request
        elif response := self.respond(peer, request, durable):
            self._send(peer, response)

    def respond(
        self, peer: NodeId, request: BlocksRequest, durable: DurableProgress
    ) -> CertifiedBlocks | None:
        """Return the next blocks for a peer, up to the store's `durable` progress.

        Returns:
            None if the peer is ahead of this node or rate limited.
        """
        count = self._response_counts.get(peer, 0)
        if request.height > durable.height or count >= RESPONSES_PER_TICK_MAX:
            return None
        self._response_counts[peer] = count + 1
        target = self._certificate_after(request.height, durable.certificate)
        if target is None or request.tree_size > target.tree_size:
            return CertifiedBlocks(request.height, (), b"", (), ())
        blocks = tuple(self._read_blocks(request.height + 1, target.height))
        end = self._tree_size_at(Height(request.height + len(blocks)))
        return CertifiedBlocks(
            request.height,
            blocks,
            target.to_bytes(),
            self._consistency_proof(end, target),
            self._consistency_proof(request.tree_size, target) if request.tree_size else (),
        )

    def _certificate_after(self, height: int, latest: Certificate | None) -> Certificate | None:
        """Return the certificate of the first voter change above `height`, or a later certificate.

        Returns None if there is none. The choice is reused for every height below its own, so that
        its tree is read only once.
        """
        if (
            self._cached_certificate is not None
            and self._cached_from_height <= height < self._cached_certificate.height
        ):
            return self._cached_certificate
        start = store_keys.certificate_key(Height(height + 1))
        end = bytes([store_keys.CERTIFICATE[0] + 1])
        chosen = latest
        for count, (_, value) in enumerate(self._store.scan(start, end), start=1):
            certificate = parse_certificate(value)
            changes_voters = self._chain.changes_voters(Height(certificate.height))
            if changes_voters or count == CERTIFICATES_READ_MAX:
                chosen = certificate
                break
        if chosen is None or chosen.height <= height:
            return None
        self._cached_certificate, self._cached_from_height = chosen, height
        self._tree_nodes = node_reader(
            TreeSize(chosen.tree_size),
            leaf=self._chain.leaf,
            tile=self._chain.tile,
            roots=self._tile_roots,
        )
        return chosen

    def _read_blocks(self, first: int, last: int) -> Iterator[ServedBlock]:
        count = size = 0
        for height in range(first, min(last, first + BLOCKS_MAX - 1) + 1):
            header = self._chain.header(Height(height))
            count += header.record_count
            if height > first and count > RECORDS_MAX:
                return
            records = tuple(
                record_bytes(
                    self._chain.leaf(LeafIndex(leaf_index)), self._read_attachment(leaf_index)
                )
                for leaf_index in range(header.tree_size, header.tree_size + header.record_count)
            )
            size += sum(map(len, records)) + 512
            if height > first and size > BLOCKS_BYTES_MAX:
                return
            yield ServedBlock(records, header.to_bytes())

    def _read_attachment(self, leaf_index: int) -> bytes | None:
        return self._store.get(store_keys.attached_key(LeafIndex(leaf_index)))

    def _tree_size_at(self, height: Height) -> int:
        header = self._chain.header(height)
        return header.tree_size + header.record_count + 1

    def _consistency_proof(self, size: int, target: Certificate) -> tuple[bytes, ...]:
        assert self._tree_nodes is not None
        return consistency_proof(
            self._tree_nodes, old_size=TreeSize(size), new_size=TreeSize(target.tree_size)
        )


LEADERLESS_TICKS = 50
"""Ticks without a leader after which this node requests blocks that it may be missing."""

REQUEST_TIMEOUT_TICKS = 20
"""Ticks without any part of a response after which this node queries another member."""

BYTES_PER_TICK_MIN = 800
"""Bytes of a response that extend its timeout by one tick: 128 kbit/s at 50 ms per tick."""

STALL_TICKS_MAX = 100
"""The longest pause of a response that was arriving. TCP pauses after losses on a full link."""

FAILURE_COST_TICKS = 200
"""What a request that times out costs its member, in addition to the time that it took."""

FAST_RESPONSE_TICKS = 2
"""Ticks within which a response with several blocks costs its member nothing.

Any other response has a cost, or one member could keep this node behind indefinitely.
"""

PENDING_BYTES_MAX = 2 * 1024 * 1024
"""Backpressure: no more blocks are requested while this many bytes await execution."""


@dataclass(frozen=True, slots=True)
class VerifiedBlock:
    """A block that a certificate proves.

    Attributes:
        candidates: The parsed records with their leaf hashes. Their signatures are not verified
            yet.
        certificate: The certificate, if it is for exactly this block.
    """

    header: BlockHeader
    header_bytes: bytes
    records: tuple[bytes, ...]
    candidates: tuple[Candidate, ...]
    certificate: Certificate | None


@dataclass(frozen=True, slots=True)
class CertificateConflict:
    """A valid certificate that is inconsistent with this node's ledger (see `evidence`)."""

    certificate: Certificate
    local_checkpoint: Checkpoint
    path: tuple[bytes, ...]


@dataclass(frozen=True, slots=True)
class _VerifiedTip:
    """The last verified block, against which the following blocks are verified."""

    height: int
    block_hash: bytes
    tree: CompactRange
    voters: VoterSets


@dataclass(slots=True)
class _Query:
    """The outstanding request.

    Attributes:
        ticks: Its age.
        timeout_ticks: The age at which it times out.
        bytes_left: How much more data may extend the timeout.
    """

    peer: NodeId
    ticks: int = 0
    timeout_ticks: float = REQUEST_TIMEOUT_TICKS
    bytes_left: int = MESSAGE_BYTES_MAX


class BlockSync:
    """Fetches certified blocks while Raft reports that this node is behind the leader's log.

    Invariant: `_verified_tip` is None or above the chain's tip.

    Attributes:
        target_height: The height to reach, or 0 if no sync is needed.
        certified_height: The height of the last certificate that proved blocks, or 0.
        pending: Verified blocks to execute, in order. The first one follows the chain's tip.
        last_error: Why the last blocks received were unusable. Empty if they were usable or none
            are needed.
    """

    __slots__ = (
        "_awaited_peers",
        "_chain",
        "_cost_ticks",
        "_last_source",
        "_last_verified_certificate",
        "_leaderless_ticks",
        "_ledger_id",
        "_node_id",
        "_pending_bytes",
        "_query",
        "_verified_tip",
        "_verify_signature",
        "certified_height",
        "last_error",
        "pending",
        "target_height",
    )

    def __init__(
        self,
        ledger_id: bytes,
        node_id: NodeId,
        chain: Chain,
        is_valid_signature: SignatureChecker,
    ) -> None:
        self._ledger_id = ledger_id
        self._verify_signature = is_valid_signature
        self._last_verified_certificate = b""
        self._node_id = node_id
        self._chain = chain
        self.target_height = 0
        self.certified_height = 0
        self.last_error = ""
        self.pending: deque[VerifiedBlock] = deque()
        self._pending_bytes = 0
        self._query: _Query | None = None
        self._awaited_peers: set[NodeId] = set()  # queried for the next blocks, with no response
        self._cost_ticks: dict[NodeId, int] = {}
        self._leaderless_ticks = 0
        self._last_source: NodeId | None = None
        self._verified_tip: _VerifiedTip | None = None

    @property
    def is_idle(self) -> bool:
        """True if there is no target height and no block is pending."""
        return not self.pending and not self.target_height

    @property
    def is_leaderless(self) -> bool:
        """True if no leader has been known for LEADERLESS_TICKS.

        All members known to this node may have been replaced by then, so it also queries nodes that
        it does not know as members.
        """
        return self._leaderless_ticks >= LEADERLESS_TICKS

    def sync_to(self, height: int) -> None:
        """Request blocks until the chain has reached at least `height`."""
        self.target_height = max(self.target_height, height)

    def on_leader_changed(self) -> None:
        """Clear the target height, which the old leader may have faked. The new one resends it."""
        self.target_height = 0

    def drop_executed(self) -> None:
        """Drop pending blocks that have been executed, whether by block sync or from the log."""
        height = self._chain.tip.height
        while self.pending and self.pending[0].header.height <= height:
            self._pending_bytes -= sum(map(len, self.pending.popleft().records))
        if not self.pending:
            self._pending_bytes = 0
            if self._verified_tip is not None and self._verified_tip.height <= height:
                self._verified_tip = None
        if self.target_height <= height:
            self.target_height = 0
            self.last_error = ""

    def reset(self) -> None:
        """Drop all pending blocks, because they do not follow the chain's tip."""
        self.pending.clear()
        self._pending_bytes = 0
        self._query = None
        self._awaited_peers.clear()
        self._verified_tip = None

    def accept_attachments(self, candidates: Sequence[Candidate]) -> bool:
        """Return True if the attachments of the first pending block match their records.

        On a mismatch the block would execute differently here, so all pending blocks are dropped
        and the next member is queried.
        """
        if all(candidate.attachment_valid is not False for candidate in candidates):
            return True
        self.reset()
        if self._last_source is not None:
            self._charge(self._last_source, FAILURE_COST_TICKS)
        return False

    def tick(self, *, leaderless: bool) -> None:
        """Advance one tick. `leaderless` is True if no leader is known.

        Only the leader reports the length of the log, but a new node knows only the genesis nodes
        and may not know the leader. Without a leader, the node therefore polls for blocks.
        """
        self._leaderless_ticks = self._leaderless_ticks + 1 if leaderless else 0
        if leaderless and self._leaderless_ticks % LEADERLESS_TICKS == 0:
            self.sync_to(self._chain.tip.height + 1)
        if (query := self._query) is not None:
            query.ticks += 1
            if query.ticks >= query.timeout_ticks:
                self._charge(query.peer, query.ticks + FAILURE_COST_TICKS)
                self._query = None

    def on_bulk_data(self, sender: NodeId, size_bytes: int) -> None:
        """Extend the timeout, if this data may be a part of the queried member's response."""
        query = self._query
        if query is None or query.peer != sender or sender not in self._awaited_peers:
            return
        size_bytes = min(size_bytes, query.bytes_left)
        query.bytes_left -= size_bytes
        query.timeout_ticks = min(
            query.timeout_ticks + size_bytes / BYTES_PER_TICK_MIN, query.ticks + STALL_TICKS_MAX
        )

    def _charge(self, peer: NodeId, ticks: int) -> None:
        self._cost_ticks[peer] = self._cost_ticks.get(peer, 0) + ticks

    def next_request(
        self, members: Sequence[NodeId], leader: NodeId | None
    ) -> tuple[NodeId, BlocksRequest] | None:
        """Return the next member to query and the request, or None if no request is due."""
        if (
            not self.target_height
            or self._query is not None
            or self._pending_bytes >= PENDING_BYTES_MAX
        ):
            return None
        end = self._get_verified_tip()
        if self.target_height <= end.height:
            return None
        others = [node for node in members if node != self._node_id]
        if not others:
            return None
        peer = min(others, key=lambda node: (self._cost_ticks.get(node, 0), node != leader))
        # Costs are relative to the lowest, so that a new member starts level with the best.
        lowest = self._cost_ticks.get(peer, 0)
        self._cost_ticks = {node: self._cost_ticks.get(node, 0) - lowest for node in others}
        self._query = _Query(peer)
        self._awaited_peers.add(peer)
        return peer, BlocksRequest(end.height, end.tree.size)

    def receive(
        self, sender: NodeId, message: CertifiedBlocks
    ) -> tuple[VerifiedBlock, ...] | CertificateConflict:
        """Handle a member's response, and return the newly pending blocks or a conflict.

        Returns no blocks if the response is unsolicited or proves nothing. The next member is then
        queried when the request times out.
        """
        if sender not in self._awaited_peers or message.height != self._get_verified_tip().height:
            return ()
        self._awaited_peers.remove(sender)
        result = self.add_blocks(message)
        if result and not isinstance(result, CertificateConflict):
            query, self._query, self._last_source = self._query, None, sender
            self._awaited_peers.clear()
            if query is not None and (len(result) == 1 or query.ticks > FAST_RESPONSE_TICKS):
                self._charge(query.peer, query.ticks + 1)
        return result

    def add_blocks(
        self, message: CertifiedBlocks
    ) -> tuple[VerifiedBlock, ...] | CertificateConflict:
        """Verify and queue blocks like `receive`, but from any sender, even if unsolicited."""
        start = self._get_verified_tip()
        if message.height != start.height:
            return ()
        try:
            end, verified, certificate = verify_blocks(
                self._ledger_id, start, message, byzantine_voters=self._chain.byzantine_voters
            )
            self._check_signatures(certificate)
            _check_attachments_present(verified)
        except (Malformed, ProofMismatch, CertificateRefused) as error:
            self.last_error = str(error) if message.blocks else ""
            return self._find_conflict(start, message) or ()
        self.last_error = ""
        self.certified_height = certificate.height
        self._verified_tip = end
        self.pending.extend(verified)
        self._pending_bytes += sum(len(raw) for block in verified for raw in block.records)
        return verified

    def build_request(self) -> BlocksRequest:
        """Return a request for the blocks after the last verified one."""
        end = self._get_verified_tip()
        return BlocksRequest(end.height, end.tree.size)

    def _find_conflict(
        self, start: _VerifiedTip, message: CertifiedBlocks
    ) -> CertificateConflict | None:
        """Return a conflict if the certificate is valid here but proves a different branch."""
        tip = self._chain.tip
        if start.height != tip.height or not message.path_before:
            return None
        local_checkpoint = self._chain.checkpoint()
        try:
            certificate = parse_certificate(message.certificate)
            voter_sets = tip.voters.sets()
            check_signers(
                certificate,
                ledger_id=self._ledger_id,
                voter_sets=voter_sets,
                byzantine_voters=self._chain.byzantine_voters,
            )
            self._check_signatures(certificate)
        except Malformed, CertificateRefused:
            return None
        if are_conflicting(local_checkpoint, certificate.checkpoint, message.path_before):
            return CertificateConflict(certificate, local_checkpoint, message.path_before)
        return None

    def _check_signatures(self, certificate: Certificate) -> None:
        """Verify a certificate's signatures unless they were just verified.

        Raises:
            CertificateRefused: A signature is invalid.
        """
        data = certificate.to_bytes()
        if data == self._last_verified_certificate:
            return
        for entry in certificate.signers:
            message = cosignature_message(certificate.checkpoint, entry.timestamp_s)
            if not self._verify_signature(entry.node_id, message, entry.signature):
                raise CertificateRefused("certificate", "a signature is invalid")
        self._last_verified_certificate = data

    def _get_verified_tip(self) -> _VerifiedTip:
        """Return the last pending block's position, or the chain's tip if none is pending."""
        if self._verified_tip is not None:
            return self._verified_tip
        tip = self._chain.tip
        return _VerifiedTip(tip.height, tip.block_hash, tip.tree(), tip.voters)


def verify_blocks(
    ledger_id: bytes, start: _VerifiedTip, message: CertifiedBlocks, *, byzantine_voters: int
) -> tuple[_VerifiedTip, tuple[VerifiedBlock, ...], Certificate]:
    """Verify that the certificate proves these blocks (rules 1 and 2), except for its signatures.

    Returns:
        The position after the last block, the blocks, and the certificate.

    Raises:
        Malformed, ProofMismatch, CertificateRefused: The blocks are not proved.
    """
    if not message.blocks:
        raise Malformed("certified blocks", "the response contains no blocks")
    certificate = parse_certificate(message.certificate)
    end = start
    verified: list[VerifiedBlock] = []
    for block in message.blocks:
        if end.voters != start.voters:
            raise Malformed("certified blocks", "voters change before the certificate's block")
        header, candidates, end = _verify_next_block(ledger_id, end, block)
        block_certificate = certificate if header.height == certificate.height else None
        verified.append(
            VerifiedBlock(header, block.header, block.records, candidates, block_certificate)
        )
    if end.voters != start.voters and end.height != certificate.height:
        raise Malformed("certified blocks", "voters change before the certificate's block")
    if end.height == certificate.height and end.tree.size != certificate.tree_size:
        raise ProofMismatch("certified blocks", "the certificate has a different tree size")
    check_consistency(
        old_size=end.tree.size,
        old_root=end.tree.root(),
        new_size=TreeSize(certificate.tree_size),
        new_root=certificate.root,
        proof=message.path,
    )
    voter_sets = required_sets(start.voters, end.voters)
    if certificate.height > end.height:
        # The certificate may be for a later voter change, signed by new voters too.
        known_voters = frozenset().union(*voter_sets)
        signers = [entry for entry in certificate.signers if entry.node_id in known_voters]
        certificate = Certificate.of(certificate.checkpoint, signers)
    check_signers(
        certificate, ledger_id=ledger_id, voter_sets=voter_sets, byzantine_voters=byzantine_voters
    )
    return end, tuple(verified), certificate


def _verify_next_block(
    ledger_id: bytes, tip: _VerifiedTip, block: ServedBlock
) -> tuple[BlockHeader, tuple[Candidate, ...], _VerifiedTip]:
    """Check that a block follows `tip`, and return its header, its records and the new tip."""
    header = parse_block_header(block.header)
    follows = (
        header.ledger_id == ledger_id
        and header.height == tip.height + 1
        and header.previous_hash == tip.block_hash
        and header.tree_size == tip.tree.size
        and header.record_count == len(block.records)
    )
    if not follows:
        raise Malformed(
            "certified blocks", f"block {header.height} does not follow the previous one"
        )
    records = [parse_record(raw) for raw in block.records]
    hashes = [leaf_hash(record.leaf_bytes) for record in records]
    candidates = tuple(
        Candidate(record, "", signature_valid=False, leaf_hash=hashed)
        for record, hashed in zip(records, hashes, strict=True)
    )
    tree = tip.tree.extend((*hashes, leaf_hash(block.header)))
    return (
        header,
        candidates,
        _VerifiedTip(header.height, block_hash(block.header), tree, header.voters),
    )


def _check_attachments_present(blocks: Sequence[VerifiedBlock]) -> None:
    """Raise Malformed if an attachment is missing, which the Merkle tree does not reveal.

    `BlockSync.accept_attachments` later detects attachments that were altered.
    """
    for block in blocks:
        for candidate in block.candidates:
            assert candidate.record is not None, "verified blocks contain only parsed records"
            if candidate.record.header.attached is not None and candidate.record.attached is None:
                raise Malformed("attachment", "it is missing")
