"""Catching up by certified blocks, the counterpart of Raft's InstallSnapshot (Raft §7, R41).

    offer ── ask ──> blocks and certificate ── check ──> waiting ── signatures ──> execute, install

1. A node executes only blocks that a certificate proves. The blocks link to this ledger's end. A
   consistency path leads from the tree at their own end into the certificate's root.
2. The voters at the place where the blocks begin judge the certificate. So no block before its own
   may change voters. If its own block does, the set after it has to have signed too.
3. Every block is executed like any other, with the records' signatures, and must come out as it
   came in. The same batch installs it in the core. So every crash leaves a ledger and a log that
   fit (R40).

Nobody is trusted, so anybody may be asked: the leader first, then every other member in turn.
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
    check_form,
    contradict,
    cosignature_message,
    parse_certificate,
    required_sets,
)
from ledger.errors import CertificateRefused, Malformed, ProofMismatch
from ledger.proofs import check_consistency
from ledger.quotas import Recent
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
from node.replica.chain import Chain
from node.replica.effect_queue import DurableProgress
from node.replica.messages import BlocksRequest, CertifiedBlocks, ServedBlock
from node.replica.ports import SignatureChecker, StoreReader

# This node serves certified blocks to peers that are behind the Raft log: the snapshots of Raft §7.
#
# A certificate covers every block before its own, but the voters in force before its own block
# judge it. So an answer ends at the next change of voters, under the certificate of that very
# block, or else it comes under a later certificate. A peer that knows the voters at its own end can
# check all of it.

BLOCKS_BYTES_MAX = 1024 * 1024
"""Approximate limit of the bytes of records in one answer. A single larger block still goes."""

BLOCKS_MAX = 128
"""Limit of the blocks in one answer, however small they are."""

RECORDS_MAX = 500
"""Limit of the records in one answer, however small they are. A single larger block still goes.

Reading so many, and as many blocks as allowed, takes the event loop some four milliseconds.
"""

CERTIFICATES_READ_MAX = 64
"""Limit of the certificates read for one answer. A store keeps one of each day."""

ANSWERS_PER_TICK_MAX = 2
"""Limit of the answers to one peer in a tick. Nobody can execute as many in that time."""


class BlockServer:
    """The answers to peers that ask for blocks, from durable data.

    It keeps one certificate's tree for the next question. Invariant: `_late` has at most one
    question of each peer that had its answers in this tick.
    """

    def __init__(
        self, store: StoreReader, chain: Chain, send: Callable[[NodeId, CertifiedBlocks], None]
    ) -> None:
        self._store = store
        self._chain = chain
        self._send = send
        self._answers: dict[NodeId, int] = {}
        self._late: dict[NodeId, BlocksRequest] = {}
        self._target: Certificate | None = None
        self._target_from = 0
        self._nodes: NodeReader | None = None
        self._roots: TileRoots = Recent(TILE_ROOTS_MAX)

    @property
    def is_idle(self) -> bool:
        """True if nobody has asked since the last tick."""
        return not self._answers and not self._late

    def tick(self, durable: DurableProgress) -> None:
        """Count a tick. Answer the questions that were too many for the last one."""
        self._answers.clear()
        late, self._late = self._late, {}
        for peer, wanted in late.items():
            self.serve(peer, wanted, durable)

    def serve(self, peer: NodeId, wanted: BlocksRequest, durable: DurableProgress) -> None:
        """Send a peer the next blocks; in the next tick if it asks too often."""
        if self._answers.get(peer, 0) >= ANSWERS_PER_TICK_MAX:
            self._late[peer] = wanted
        elif answer := self.answer(peer, wanted, durable):
            self._send(peer, answer)

    def answer(
        self, peer: NodeId, wanted: BlocksRequest, durable: DurableProgress
    ) -> CertifiedBlocks | None:
        """Return the next blocks for a peer. None: it is ahead of this node, or asks too often.

        A node that lacks older blocks serves none.

        durable: the store's progress.
        """
        count = self._answers.get(peer, 0)
        is_behind = wanted.height > durable.height or self._chain.begins
        if is_behind or count >= ANSWERS_PER_TICK_MAX:
            return None
        self._answers[peer] = count + 1
        target = self._certificate_after(wanted.height, durable.certificate)
        if target is None or wanted.tree_size > target.tree_size:
            return CertifiedBlocks(wanted.height, (), b"", (), ())
        blocks = tuple(self._blocks(wanted.height + 1, target.height))
        end = self._tree_size_at(Height(wanted.height + len(blocks)))
        return CertifiedBlocks(
            wanted.height,
            blocks,
            target.to_bytes(),
            self._path(end, target),
            self._path(wanted.tree_size, target) if wanted.tree_size else (),
        )

    def _certificate_after(self, height: int, newest: Certificate | None) -> Certificate | None:
        """Return the certificate of the first change of voters above `height`, or a later one.

        Returns None if there is none. The last choice stays for every height up to its own, so its
        tree is read once.
        """
        if self._target is not None and self._target_from <= height < self._target.height:
            return self._target
        start = store_keys.certificate_key(Height(height + 1))
        end = bytes([store_keys.CERTIFICATE[0] + 1])
        chosen = newest
        for count, (_, value) in enumerate(self._store.scan(start, end), start=1):
            certificate = parse_certificate(value)
            changes_voters = self._chain.changes_voters(Height(certificate.height))
            if changes_voters or count == CERTIFICATES_READ_MAX:
                chosen = certificate
                break
        if chosen is None or chosen.height <= height:
            return None
        self._target, self._target_from = chosen, height
        self._nodes = node_reader(
            TreeSize(chosen.tree_size),
            leaf=self._chain.leaf,
            tile=self._chain.tile,
            roots=self._roots,
        )
        return chosen

    def _blocks(self, first: int, last: int) -> Iterator[ServedBlock]:
        count = size = 0
        for height in range(first, min(last, first + BLOCKS_MAX - 1) + 1):
            header = self._chain.header(Height(height))
            count += header.record_count
            if height > first and count > RECORDS_MAX:
                return
            records = tuple(
                record_bytes(self._chain.leaf(LeafIndex(at)), self._attached(at))
                for at in range(header.tree_size, header.tree_size + header.record_count)
            )
            size += sum(map(len, records)) + 512
            if height > first and size > BLOCKS_BYTES_MAX:
                return
            yield ServedBlock(records, header.to_bytes())

    def _attached(self, leaf_index: int) -> bytes | None:
        return self._store.get(store_keys.attached_key(LeafIndex(leaf_index)))

    def _tree_size_at(self, height: Height) -> int:
        header = self._chain.header(height)
        return header.tree_size + header.record_count + 1

    def _path(self, size: int, target: Certificate) -> tuple[bytes, ...]:
        assert self._nodes is not None
        return consistency_proof(
            self._nodes, old_size=TreeSize(size), new_size=TreeSize(target.tree_size)
        )


LEADERLESS_TICKS = 50
"""Ticks without a leader after which this node asks for blocks that it may lack."""

ASK_AGAIN_TICKS = 20
"""Ticks without an answer after which this node asks another member."""

PROMPT_TICKS = 2
"""Ticks within which an answer is prompt.

A member that takes longer, or sends a single block, is not asked next: it could keep this node
behind for as long as it likes.
"""

WAITING_BYTES_MAX = 2 * 1024 * 1024
"""Bytes of checked blocks waiting for execution beyond which this node asks for no more."""


@dataclass(frozen=True, slots=True)
class ProvedBlock:
    """A block that a certificate proves.

    certificate: set if it is of this very block. candidates: the parsed records with their leaves'
    hashes.
    """

    header: BlockHeader
    header_bytes: bytes
    records: tuple[bytes, ...]
    candidates: tuple[Candidate, ...]
    certificate: Certificate | None


@dataclass(frozen=True, slots=True)
class Contradicted:
    """A valid certificate that no ledger can have together with this node's (`evidence`)."""

    certificate: Certificate
    ours: Checkpoint
    path: tuple[bytes, ...]


@dataclass(frozen=True, slots=True)
class _End:
    """The end of what is proved so far, from which the next blocks are judged."""

    height: int
    block_hash: bytes
    tree: CompactRange
    voters: VoterSets


class BlockSync:
    """One node's way to the end of the ledger while the core reports that it is behind the log.

    wanted: the height to reach, 0 while nothing is wanted. waiting: proved blocks to execute in
    order; the first follows the chain's tip. unusable: why this node could not use the blocks that
    it got last; "" if it could, or needs none. Invariant: `_end` is None or above the chain's tip.
    """

    __slots__ = (
        "_asked",
        "_chain",
        "_check",
        "_checked",
        "_end",
        "_leaderless_ticks",
        "_ledger_id",
        "_node_id",
        "_since_asked",
        "_turn",
        "_waiting_bytes",
        "unusable",
        "waiting",
        "wanted",
    )

    def __init__(
        self,
        ledger_id: bytes,
        node_id: NodeId,
        chain: Chain,
        check: SignatureChecker,
    ) -> None:
        self._ledger_id = ledger_id
        self._check = check
        self._checked = b""
        self._node_id = node_id
        self._chain = chain
        self.wanted = 0
        self.unusable = ""
        self.waiting: deque[ProvedBlock] = deque()
        self._waiting_bytes = 0
        self._asked: NodeId | None = None
        self._since_asked = 0
        self._leaderless_ticks = 0
        self._turn = 0
        self._end: _End | None = None

    @property
    def is_idle(self) -> bool:
        """True if no blocks are wanted and none wait."""
        return not self.waiting and not self.wanted

    @property
    def is_leaderless(self) -> bool:
        """True if no leader was known for LEADERLESS_TICKS.

        All members that this node knows may have been replaced meanwhile. Then it asks strangers.
        """
        return self._leaderless_ticks >= LEADERLESS_TICKS

    def want(self, height: int) -> None:
        """Ask for blocks until the core has the state at `height` or later."""
        self.wanted = max(self.wanted, height)

    def leader_changed(self) -> None:
        """Forget the wanted height. The new leader reports it anew; the old one may have lied."""
        self.wanted = 0

    def executed(self) -> None:
        """Drop waiting blocks that the chain has executed by now, from here or from the log."""
        height = self._chain.tip.height
        while self.waiting and self.waiting[0].header.height <= height:
            self._waiting_bytes -= sum(map(len, self.waiting.popleft().records))
        if not self.waiting:
            self._waiting_bytes = 0
            if self._end is not None and self._end.height <= height:
                self._end = None
        if self.wanted <= height:
            self.wanted = 0
            self.unusable = ""

    def start_over(self) -> None:
        """Drop all waiting blocks, because they do not follow the chain's tip."""
        self.waiting.clear()
        self._waiting_bytes = 0
        self._asked = None
        self._end = None

    def accepts(self, candidates: Sequence[Candidate]) -> bool:
        """Return True unless an attachment of the first waiting block is not the announced one.

        Then drop all waiting blocks, and ask the next member. The block would differ here.
        """
        if all(each.attached_fits is not False for each in candidates):
            return True
        self.start_over()
        self._turn += 1
        return False

    def tick(self, *, leaderless: bool) -> None:
        """Count a tick. leaderless: no leader is known.

        Only the leader reports how long the log is. But this node may not know the leader yet: a
        newcomer knows only the nodes in genesis. So without a leader it also asks on its own.
        """
        self._leaderless_ticks = self._leaderless_ticks + 1 if leaderless else 0
        if leaderless and self._leaderless_ticks % LEADERLESS_TICKS == 0:
            self.want(self._chain.tip.height + 1)
        self._since_asked += 1
        if self._asked is not None and self._since_asked >= ASK_AGAIN_TICKS:
            self._asked = None
            self._turn += 1

    def ask(
        self, members: Sequence[NodeId], leader: NodeId | None
    ) -> tuple[NodeId, BlocksRequest] | None:
        """Return the next member to ask and the question, or None if nothing is to be asked now."""
        if not self.wanted or self._asked is not None or self._waiting_bytes >= WAITING_BYTES_MAX:
            return None
        end = self._proved_end()
        if self.wanted <= end.height:
            return None
        others = [node for node in members if node != self._node_id]
        if leader in others:
            others.remove(leader)
            others.insert(0, leader)
        if not others:
            return None
        self._asked = others[self._turn % len(others)]
        self._since_asked = 0
        return self._asked, BlocksRequest(end.height, end.tree.size)

    def receive(
        self, sender: NodeId, message: CertifiedBlocks
    ) -> tuple[ProvedBlock, ...] | Contradicted:
        """Take a member's answer. Returns the proved blocks, which now wait, or a contradiction.

        Returns no blocks if the member was not asked or proves nothing. After ASK_AGAIN_TICKS the
        next member is asked then.
        """
        if sender != self._asked or message.height != self._proved_end().height:
            return ()
        found = self.take(message)
        if found and not isinstance(found, Contradicted):
            self._asked = None
            if len(found) == 1 or self._since_asked > PROMPT_TICKS:
                self._turn += 1
        return found

    def take(self, message: CertifiedBlocks) -> tuple[ProvedBlock, ...] | Contradicted:
        """Take blocks as `receive` does, but from anyone, asked or not."""
        start = self._proved_end()
        if message.height != start.height:
            return ()
        try:
            end, proved, certificate = prove(
                self._ledger_id, start, message, lying_voters=self._chain.lying_voters
            )
            self._check_signatures(certificate)
            _check_presence(proved)
        except (Malformed, ProofMismatch, CertificateRefused) as error:
            self.unusable = str(error) if message.blocks else ""
            return self._contradicted(start, message) or ()
        self.unusable = ""
        self._end = end
        self.waiting.extend(proved)
        self._waiting_bytes += sum(len(raw) for block in proved for raw in block.records)
        return proved

    def next_question(self) -> BlocksRequest:
        """Return the question for anyone who has newer blocks."""
        end = self._proved_end()
        return BlocksRequest(end.height, end.tree.size)

    def _contradicted(self, start: _End, message: CertifiedBlocks) -> Contradicted | None:
        """Return a contradiction if the certificate is valid here but proves another branch."""
        tip = self._chain.tip
        if start.height != tip.height or not message.path_before:
            return None
        ours = self._chain.checkpoint()
        try:
            certificate = parse_certificate(message.certificate)
            sets = tip.voters.sets()
            check_form(
                certificate,
                ledger_id=self._ledger_id,
                voter_sets=sets,
                lying_voters=self._chain.lying_voters,
            )
            self._check_signatures(certificate)
        except (Malformed, CertificateRefused):
            return None
        if contradict(ours, certificate.checkpoint, message.path_before):
            return Contradicted(certificate, ours, message.path_before)
        return None

    def _check_signatures(self, certificate: Certificate) -> None:
        """Check a certificate's signatures, unless just done. Raises CertificateRefused."""
        data = certificate.to_bytes()
        if data == self._checked:
            return
        for entry in certificate.signers:
            message = cosignature_message(certificate.checkpoint, entry.timestamp_s)
            if not self._check(entry.node_id, message, entry.signature):
                raise CertificateRefused("certificate", "a signature does not fit")
        self._checked = data

    def _proved_end(self) -> _End:
        """Return the end of the waiting proved blocks, or the chain's end if none wait."""
        if self._end is not None:
            return self._end
        tip = self._chain.tip
        return _End(tip.height, tip.block_hash, tip.tree(), tip.voters)


def prove(
    ledger_id: bytes, start: _End, message: CertifiedBlocks, *, lying_voters: int
) -> tuple[_End, tuple[ProvedBlock, ...], Certificate]:
    """Check that a certificate proves these blocks, except for its signatures (rules 1 and 2).

    Returns the end of the blocks, the blocks and the certificate.
    Raises Malformed, ProofMismatch or CertificateRefused if they are not proved.
    """
    if not message.blocks:
        raise Malformed("certified blocks", "there are none")
    certificate = parse_certificate(message.certificate)
    end = start
    proved: list[ProvedBlock] = []
    for block in message.blocks:
        if end.voters != start.voters:
            raise Malformed("certified blocks", "voters change before the certificate's block")
        header, candidates, end = _next(ledger_id, end, block)
        own = certificate if header.height == certificate.height else None
        proved.append(ProvedBlock(header, block.header, block.records, candidates, own))
    if end.voters != start.voters and end.height != certificate.height:
        raise Malformed("certified blocks", "voters change before the certificate's block")
    if end.height == certificate.height and end.tree.size != certificate.tree_size:
        raise ProofMismatch("certified blocks", "the certificate has another tree size")
    check_consistency(
        old_size=end.tree.size,
        old_root=end.tree.root(),
        new_size=TreeSize(certificate.tree_size),
        new_root=certificate.root,
        proof=message.path,
    )
    sets = required_sets(start.voters, end.voters)
    if certificate.height > end.height:
        # It may be of a change of voters that comes later. Then new voters signed it too.
        known = frozenset().union(*sets)
        signers = [entry for entry in certificate.signers if entry.node_id in known]
        certificate = Certificate.of(certificate.checkpoint, signers)
    check_form(certificate, ledger_id=ledger_id, voter_sets=sets, lying_voters=lying_voters)
    return end, tuple(proved), certificate


def _next(
    ledger_id: bytes, end: _End, block: ServedBlock
) -> tuple[BlockHeader, tuple[Candidate, ...], _End]:
    """Check that a block follows `end`. Returns its header, its records and the end after it."""
    header = parse_block_header(block.header)
    follows = (
        header.ledger_id == ledger_id
        and header.height == end.height + 1
        and header.previous_hash == end.block_hash
        and header.tree_size == end.tree.size
        and header.record_count == len(block.records)
    )
    if not follows:
        raise Malformed("certified blocks", f"block {header.height} does not follow")
    records = [parse_record(raw) for raw in block.records]
    hashes = [leaf_hash(record.leaf_bytes) for record in records]
    candidates = tuple(
        Candidate(record, "", signature_valid=False, leaf_hash=hashed)
        for record, hashed in zip(records, hashes, strict=True)
    )
    tree = end.tree.extend((*hashes, leaf_hash(block.header)))
    return header, candidates, _End(header.height, block_hash(block.header), tree, header.voters)


def _check_presence(blocks: Sequence[ProvedBlock]) -> None:
    """Check that proved blocks have their attachments. The tree proves the leaves alone.

    Raises Malformed if one is missing. `BlockSync.accepts` finds those that differ.
    """
    for block in blocks:
        for candidate in block.candidates:
            assert candidate.record is not None, "it is proved"
            if candidate.record.header.attached is not None and candidate.record.attached is None:
                raise Malformed("attachment", "it is missing")
