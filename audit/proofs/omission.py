"""Verification of the claim that a provider omitted an exchange from its usage index.

`audit.proofs.verify` has already verified each part of the statement against the certificate. This
module, which performs no I/O, checks that the parts add up to an omission:

1. The receipt is in a block of the index's period and before its cutoff, under a grant that the
   index covers, and has not expired.
2. The receipt is about a subject tag, but the index does not list it under that tag with its
   time, its terms and the fields about that subject.
3. The index does not list it under the receipt's fallback key either.

An honest provider lists a receipt under its fallback key if it cannot open the tags
(`contracts.usage_index.untagged_key`).
"""

from audit.proofs.format import (
    InvalidProof,
    OmissionStatement,
    ReceiptStatement,
    UsageIndexEntries,
)
from contracts.exchanges import Receipt, ReceiptLine, subject_blinding, subject_leaf
from contracts.grants import Grant
from contracts.usage_index import (
    ACCESS_ITEM_BYTES,
    AccessItem,
    IndexState,
    encode_access_id,
    is_disclosed,
    untagged_key,
)
from contracts.usage_index_proofs import AccessListProof, get_line_terms
from ledger.blocks import BlockHeader
from ledger.proofs import check_inclusion
from ledger.records import Record
from ledger.state_tree import NeighbourLeaf, StateProof
from ledger.tree import hashes_of, leaf_hash
from ledger.types import LeafIndex, TreeSize


def check_covered(
    statement: OmissionStatement,
    record: Record,
    line: ReceiptLine,
    grant: Grant,
    header: BlockHeader,
    index_state: IndexState,
) -> None:
    """Raise InvalidProof unless the index is required to cover the receipt.

    Args:
        record: The record that contains the receipt.
        grant: The grant's state as of the certified block.
        header: The header of the record's block.
    """
    leaf_index = statement.receipt.record.leaf_index
    if not header.tree_size <= leaf_index < header.tree_size + header.record_count:
        raise InvalidProof("omission", "the receipt is in a different block")
    if header.time_ms >= statement.until_ms:
        raise InvalidProof("omission", "the receipt is later than the index")
    if not index_state.start_ms <= header.time_ms < index_state.end_ms:
        raise InvalidProof("omission", "the receipt belongs to another period")
    if record.header.department != statement.provider:
        raise InvalidProof("omission", "a different department signed the receipt")
    if not line.subjects_epoch:
        raise InvalidProof(
            "omission", "the receipt specifies no tag key, so it identifies no data subject"
        )
    if line.mode == "export":
        raise InvalidProof("omission", "the receipt is for an export, which no index lists")
    if grant.expiry and grant.expiry.covers(epoch=line.subjects_epoch, period=statement.period):
        raise InvalidProof("omission", "the receipt has expired, so no index needs to list it")
    if not is_disclosed(grant, statement.until_ms):
        raise InvalidProof(
            "omission", "the grant's disclosure was deferred, so the index must omit it"
        )


def check_omitted(
    first_ledger_id: bytes,
    statement: OmissionStatement,
    record: Record,
    lines: tuple[ReceiptLine, ...],
    receipt: Receipt,
    header: BlockHeader,
    index_state: IndexState,
) -> None:
    """Check that the receipt is about the tag, and that the index omits it.

    Raises:
        LedgerError: A Merkle proof is invalid, or the index lists the receipt.
    """
    leaf = subject_leaf(
        first_ledger_id,
        blinding=subject_blinding(statement.seed, statement.fields),
        tag=statement.tag,
        fields=[name for name in statement.fields if name not in statement.further_fields],
    )
    check_inclusion(
        leaf_hash=leaf_hash(leaf),
        leaf_index=LeafIndex(statement.leaf),
        tree_size=TreeSize(receipt.subjects),
        proof=hashes_of(statement.leaf_path),
        root=receipt.subjects_root,
    )
    line, root = lines[statement.receipt.line], index_state.index.root
    access = encode_access_id(record.record_id, receipt_index(statement.receipt, lines))
    item = AccessItem(access, header.time_ms, get_line_terms(line, statement.fields).digest)
    if item.to_bytes() in _verify_entries(line.grant_id + statement.tag, statement.tagged, root):
        raise InvalidProof("omission", "the index lists the exchange")
    if _verify_entries(untagged_key(line.grant_id, access), statement.untagged, root):
        raise InvalidProof("omission", "the index lists the exchange among its untagged entries")


def _verify_entries(key: bytes, entries: UsageIndexEntries, root: bytes) -> tuple[bytes, ...]:
    """Verify and return the index entries at `key`. Raises ProofMismatch if the path is invalid."""
    concatenated, other = entries.uses, entries.other
    accesses = tuple(
        concatenated[offset : offset + ACCESS_ITEM_BYTES]
        for offset in range(0, len(concatenated), ACCESS_ITEM_BYTES)
    )
    proof = StateProof(
        tuple(hashes_of(entries.siblings)),
        None if other is None else NeighbourLeaf(other.key_hash, other.value_hash),
    )
    AccessListProof(key, accesses, proof).check(root)
    return accesses


def receipt_index(statement: ReceiptStatement, lines: tuple[ReceiptLine, ...]) -> int:
    """Return the zero-based index of a receipt among all items of the record with these lines."""
    return sum(line.count for line in lines[: statement.line]) + statement.item_index
