"""Stable codes of an auditor's findings, with their meaning and what to do."""

from dataclasses import dataclass

from contracts.refusals import Explanation

_KEEP = "Keep the copy as evidence; compare it with another node's ledger."

FINDINGS: dict[str, Explanation] = {
    "genesis-invalid": Explanation(
        "The genesis file is not one that every founder signed.",
        "Compare its fingerprint with a founder by telephone.",
    ),
    "file-damaged": Explanation(
        "A file of the store is not what its own checksums say.",
        "The copy or the disk is damaged, or somebody changed it: copy again, then compare.",
    ),
    "store-unreadable": Explanation(
        "The store cannot be opened or read.", "Copy the directory again from a stopped node."
    ),
    "other-ledger": Explanation(
        "The ledger is another one than this genesis file starts. That accuses nobody.",
        "Give the genesis file of this ledger, and compare its fingerprint by telephone.",
    ),
    "blocks-missing": Explanation(
        "The copy is of a new node, to which older blocks are still to come. That accuses nobody.",
        "Take the copy of another node, or copy this one again once `blocks_missing` in "
        "GET /v1/status is 0.",
    ),
    "malformed-leaf": Explanation(
        "A leaf is neither a record nor a block header that this version can read.",
        f"Install the newest version. If it finds the same: {_KEEP[0].lower()}{_KEEP[1:]}",
    ),
    "bad-signature": Explanation("A record's signature is not its author's.", _KEEP),
    "attachment-mismatch": Explanation(
        "A record's attachment differs from its signed header.", _KEEP
    ),
    "broken-link": Explanation(
        "A block does not follow from the one before it: height, hash, time or tree.", _KEEP
    ),
    "incomplete-block": Explanation("The ledger ends within a block.", _KEEP),
    "record-refused": Explanation(
        "The ledger holds a record that the contracts refuse where it stands.", _KEEP
    ),
    "wrong-block": Explanation(
        "Executing a block's records gives another state or header than the ledger holds.", _KEEP
    ),
    "key-missing": Explanation("The store lacks something that follows from its blocks.", _KEEP),
    "key-differs": Explanation(
        "The store holds another value than follows from its blocks.", _KEEP
    ),
    "key-unexpected": Explanation(
        "The store holds something that does not follow from its blocks.", _KEEP
    ),
    "entry-invalid": Explanation(
        "A Raft entry is not what its leader signed, or not what its block was made of.", _KEEP
    ),
    "certificate-invalid": Explanation(
        "A certificate is damaged, is for another block, or lacks valid signatures of enough "
        "voters.",
        _KEEP,
    ),
    "certificate-missing": Explanation(
        "No block is certified, so nobody vouches for this ledger.",
        "Ask another node for its newest certificate.",
    ),
    "voter-change-uncertified": Explanation(
        "A block changed the voters and has no certificate by the old and the new ones, so nothing "
        "after it counts.",
        "Ask another node for that block's certificate; if none has it, keep the copy as evidence.",
    ),
    "mark-invalid": Explanation("A node's own mark contradicts its blocks.", _KEEP),
    "ledger-shorter": Explanation(
        "The ledger ends before the checkpoint that was seen earlier.",
        "Ask the node for the rest; if it has none, it has lost or hidden blocks.",
    ),
    "ledger-continued": Explanation(
        "Another ledger continues this one, and was seen earlier.",
        "Verify the newer ledger. To read this one nevertheless, use `audit verify --forget`.",
    ),
    "ledger-forked": Explanation(
        "The ledger differs from the checkpoint that was seen earlier.",
        "Keep both: two certified checkpoints that contradict each other name the liars.",
    ),
}


@dataclass(frozen=True, slots=True)
class Finding:
    """One fault of a ledger. place: where a person can look it up. detail: the exact fault."""

    code: str
    place: str
    detail: str

    def __post_init__(self) -> None:
        assert self.code in FINDINGS, f"{self.code} is not in the table of findings"

    @property
    def explanation(self) -> Explanation:
        """Meaning of the code, and what to do."""
        return FINDINGS[self.code]
