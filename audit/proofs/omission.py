"""Check of the accusation that a department left an exchange out of its index of uses. Pure.

The statement's parts are certified before (`audit.proofs.check`). Here they have to fit together:

    receipt ── in a block before the index's end, under a grant that it covers
       └────── is about a tag ── the index has other uses there, or none
                                 and nothing at the receipt's own key

An honest provider lists a receipt at a key of its own if it cannot show the tags
(`contracts.usage_index.untagged_key`).
"""

from audit.proofs.format import (
    LeftOutStatement,
    ListedUses,
    ProofRefused,
    ReceiptStatement,
)
from audit.usage_index import ProvenUses
from contracts.exchanges import Receipt, ReceiptLine, commitment
from contracts.grants import Grant
from contracts.usage_index import USE_BYTES, IndexState, disclosed, untagged_key, use_of
from ledger.blocks import BlockHeader
from ledger.proofs import check_inclusion
from ledger.records import Record
from ledger.state_tree import OtherLeaf, StateProof
from ledger.tree import hashes_of, leaf_hash
from ledger.types import LeafIndex, TreeSize


def check_covered(
    statement: LeftOutStatement,
    record: Record,
    line: ReceiptLine,
    grant: Grant,
    header: BlockHeader,
) -> None:
    """Check that the index has to cover a receipt. Raises ProofRefused.

    record, line: of the receipt. grant: as of the certified block. header: of the record's block.
    """
    place = statement.receipt.record.leaf_index
    if not header.tree_size <= place < header.tree_size + header.record_count:
        raise ProofRefused("left-out use", "the receipt stands in another block")
    if header.time_ms >= statement.until_ms:
        raise ProofRefused("left-out use", "the receipt is later than the index")
    if record.header.department != statement.provider:
        raise ProofRefused("left-out use", "another department signed the receipt")
    if not line.subjects_epoch:
        raise ProofRefused("left-out use", "the receipt names no key of tags, so it shows nobody")
    if not disclosed(grant, statement.until_ms):
        raise ProofRefused("left-out use", "the grant was deferred, so the index has to lack it")


def check_lacks(
    statement: LeftOutStatement,
    record: Record,
    lines: tuple[ReceiptLine, ...],
    receipt: Receipt,
    known: IndexState,
) -> None:
    """Check that a receipt is about the tag, and that the index lacks it.

    Raises a LedgerError.
    """
    leaf = commitment(
        record.header.ledger_id,
        role="subject",
        blinding=statement.blinding,
        content=statement.tag,
    )
    check_inclusion(
        leaf_hash=leaf_hash(leaf),
        leaf_index=LeafIndex(statement.leaf),
        tree_size=TreeSize(receipt.subjects),
        proof=hashes_of(statement.leaf_path),
        root=receipt.subjects_root,
    )
    grant_id = lines[statement.receipt.line].grant_id
    use = use_of(record.record_id, number_of(statement.receipt, lines))
    if use in _uses_at(grant_id + statement.tag, statement.tagged, known.index.root):
        raise ProofRefused("left-out use", "the index has it")
    if use in _uses_at(untagged_key(grant_id, use), statement.untagged, known.index.root):
        raise ProofRefused("left-out use", "the index has it among the uses without a tag")


def _uses_at(key: bytes, listed: ListedUses, root: bytes) -> tuple[bytes, ...]:
    """Return all uses that the index with this root has at a key. Raises ProofMismatch."""
    joined, other = listed.uses, listed.other
    uses = tuple(joined[at : at + USE_BYTES] for at in range(0, len(joined), USE_BYTES))
    proof = StateProof(
        tuple(hashes_of(listed.siblings)),
        None if other is None else OtherLeaf(other.place, other.value_hash),
    )
    ProvenUses(key, uses, proof).check(root)
    return uses


def number_of(statement: ReceiptStatement, lines: tuple[ReceiptLine, ...]) -> int:
    """Return the number of a receipt in its record, from 0. lines: of the record."""
    return sum(line.count for line in lines[: statement.line]) + statement.item_index
