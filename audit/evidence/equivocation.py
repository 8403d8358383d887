"""Detection of equivocation: a node signing two statements that conflict. Performs no I/O.

Two checkpoints conflict if no single ledger can contain both (`ledger.checkpoints`).
Either their sizes or heights are equal and their contents differ, or a consistency path in the
larger tree yields a different root at the smaller size. That path can be built from any ledger that
has the larger root; without such a ledger, nothing can be proved.

Two proposals by one leader in one term conflict if they differ at the same index, or if one
directly follows the other but does not extend it. A leader never overwrites an entry in its own
term (Raft §5.3, Leader Append-Only), and its term and vote are durable before it signs.

A node is accused only if both signatures are valid. Crashes, restarts and lost messages never make
an honest node sign such a pair, so they cause no false accusations.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from itertools import pairwise

from audit.evidence.forks import build_consistency_path
from audit.evidence.statements import (
    CheckpointSignature,
    ConsistencyPath,
    ProposalSignature,
    Signatories,
    Signatory,
    SignatureVerifier,
    Statements,
    collect_statements,
)
from audit.leaves import compute_roots
from ledger.checkpoints import are_conflicting
from ledger.signatures import is_valid_signature
from ledger.store_keys import KeyValueReader
from ledger.types import NodeId


@dataclass(frozen=True, slots=True)
class CheckpointPair:
    """Two checkpoints signed by one node.

    Attributes:
        path: The full consistency path from the smaller tree to the larger one, or empty.
    """

    one: CheckpointSignature
    other: CheckpointSignature
    path: tuple[bytes, ...]

    @property
    def node_id(self) -> NodeId:
        """The node that signed them."""
        return self.one.node_id

    def is_conflicting(self) -> bool:
        """Return True if both claim the same signer and conflict. Signatures are not verified."""
        return self.one.node_id == self.other.node_id and are_conflicting(
            self.one.checkpoint, self.other.checkpoint, self.path
        )


@dataclass(frozen=True, slots=True)
class ProposalPair:
    """Two proposals that one leader signed in one term."""

    one: ProposalSignature
    other: ProposalSignature

    @property
    def node_id(self) -> NodeId:
        """The node that signed them."""
        return self.one.node_id

    def is_conflicting(self) -> bool:
        """Return True if both claim the same signer and conflict. Signatures are not verified."""
        one, other = self.one, self.other
        if one.node_id != other.node_id or one.ledger_id != other.ledger_id:
            return False
        if one.term != other.term:
            return False
        if one.index == other.index:
            return one.statement != other.statement
        first, second = (one, other) if one.index < other.index else (other, one)
        return second.index == first.index + 1 and second.previous_hash != first.entry_hash


Equivocation = CheckpointPair | ProposalPair


def is_proven(
    equivocation: Equivocation,
    signatory: Signatory,
    is_valid_signature: SignatureVerifier = is_valid_signature,
) -> bool:
    """Return True if the statements conflict and both signatures are valid."""
    return (
        equivocation.is_conflicting()
        and equivocation.one.is_valid(signatory, is_valid_signature)
        and equivocation.other.is_valid(signatory, is_valid_signature)
    )


def find_equivocations(
    signatories: Signatories,
    ledger_id: bytes,
    stores: Sequence[KeyValueReader],
    *,
    extra: Statements | None = None,
    is_valid_signature: SignatureVerifier = is_valid_signature,
) -> tuple[Equivocation, ...]:
    """Find equivocations, at most one of each kind per node, ordered by node id.

    Args:
        stores: The stores of any nodes. They need not be complete.
        extra: Additional statements from other sources.
    """
    statements = collect_statements(stores, ledger_id, signatories) + (extra or Statements())
    checkpoints = _group_by_node(statements.checkpoints, signatories)
    proposals = _group_by_node(statements.proposals, signatories)
    sizes = [entry.checkpoint.tree_size for entries in checkpoints.values() for entry in entries]
    roots = [compute_roots(store, sizes) for store in stores] if sizes else []

    def valid(statement: CheckpointSignature | ProposalSignature) -> bool:
        return statement.is_valid(signatories[statement.node_id], is_valid_signature)

    accused: list[Equivocation] = []
    for node_id in sorted(checkpoints.keys() | proposals.keys()):
        checkpoint_pair = _find_checkpoint_equivocation(
            checkpoints.get(node_id, []), stores, roots, statements.paths, valid
        )
        accused += [checkpoint_pair] if checkpoint_pair is not None else []
        proposal_pair = _find_proposal_equivocation(proposals.get(node_id, []), valid)
        accused += [proposal_pair] if proposal_pair is not None else []
    assert all(
        is_proven(equivocation, signatories[equivocation.node_id], is_valid_signature)
        for equivocation in accused
    )
    return tuple(accused)


def _group_by_node[Signed: (CheckpointSignature, ProposalSignature)](
    entries: Iterable[Signed], signatories: Signatories
) -> dict[NodeId, list[Signed]]:
    """Group statements by node, in order, dropping duplicates and unknown nodes."""
    grouped: dict[NodeId, dict[Signed, None]] = {}
    for entry in entries:
        if entry.node_id in signatories:
            grouped.setdefault(entry.node_id, {})[entry] = None
    return {node_id: list(unique) for node_id, unique in grouped.items()}


def _find_checkpoint_equivocation(
    entries: list[CheckpointSignature],
    stores: Sequence[KeyValueReader],
    roots: Sequence[dict[int, bytes]],
    paths: Sequence[ConsistencyPath],
    valid: Callable[[CheckpointSignature], bool],
) -> CheckpointPair | None:
    """Find a conflict among one node's checkpoints, verifying signatures only if there is one."""
    if _find_checkpoint_conflict(entries, roots, paths) is None:
        return None
    conflict = _find_checkpoint_conflict([entry for entry in entries if valid(entry)], roots, paths)
    if conflict is None:
        return None
    one, other, path_or_store = conflict
    if not isinstance(path_or_store, int):
        return CheckpointPair(one, other, path_or_store)
    path = build_consistency_path(
        stores[path_or_store],
        old_size=one.checkpoint.tree_size,
        new_size=other.checkpoint.tree_size,
    )
    return CheckpointPair(one, other, path)


def _find_checkpoint_conflict(
    entries: Iterable[CheckpointSignature],
    roots: Sequence[dict[int, bytes]],
    paths: Sequence[ConsistencyPath],
) -> tuple[CheckpointSignature, CheckpointSignature, tuple[bytes, ...] | int] | None:
    """Return two conflicting checkpoints with their path, or the index of a store that has it."""
    ordered = sorted(entries, key=CheckpointSignature.sort_key)
    for one, other in pairwise(ordered):
        if are_conflicting(one.checkpoint, other.checkpoint):
            return one, other, ()
    for store_index, store_roots in enumerate(roots):
        matching = [
            signed
            for signed in ordered
            if store_roots.get(signed.checkpoint.tree_size) == _root(signed)
        ]
        if not matching:
            continue
        largest = matching[-1]
        for signed in ordered:
            size = signed.checkpoint.tree_size
            if size < largest.checkpoint.tree_size and store_roots[size] != _root(signed):
                return signed, largest, store_index
    # Equal sizes imply equal roots here, or the first loop would have returned.
    by_size = {signed.checkpoint.tree_size: signed for signed in ordered}
    for path in paths:
        old, new = by_size.get(path.old_size), by_size.get(path.new_size)
        if old and new and are_conflicting(old.checkpoint, new.checkpoint, path.hashes):
            return old, new, path.hashes
    return None


def _root(entry: CheckpointSignature) -> bytes:
    return entry.checkpoint.root


def _find_proposal_equivocation(
    entries: list[ProposalSignature], valid: Callable[[ProposalSignature], bool]
) -> ProposalPair | None:
    """Find a conflict among one leader's proposals, verifying signatures only if there is one."""
    if _find_proposal_conflict(entries) is None:
        return None
    return _find_proposal_conflict([entry for entry in entries if valid(entry)])


def _find_proposal_conflict(entries: Sequence[ProposalSignature]) -> ProposalPair | None:
    by_position: dict[tuple[int, int], ProposalSignature] = {}
    for entry in entries:
        pair = ProposalPair(by_position.setdefault((entry.term, entry.index), entry), entry)
        if pair.is_conflicting():
            return pair
    for (term, index), entry in by_position.items():
        following = by_position.get((term, index + 1))
        if following is not None:
            pair = ProposalPair(entry, following)
            if pair.is_conflicting():
                return pair
    return None
