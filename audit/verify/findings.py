"""Findings of the ledger verifier: their codes, meanings and remedies."""

from dataclasses import dataclass

from contracts.error_classes import Explanation

_KEEP_AS_EVIDENCE = "Keep this copy as evidence, and compare it with another node's ledger."

FINDINGS: dict[str, Explanation] = {
    "genesis-invalid": Explanation(
        "The genesis file is invalid, or not signed by every founder.",
        "Confirm its fingerprint with a founder by telephone.",
    ),
    "file-corrupt": Explanation(
        "A store's file does not match its checksums, or an export's file its checkpoint.",
        "The copy or the disk is corrupt, or was tampered with. Copy it again and compare the "
        "copies.",
    ),
    "store-unreadable": Explanation(
        "The store cannot be opened or read.", "Copy the directory again from a stopped node."
    ),
    "ledger-mismatch": Explanation(
        "The ledger does not belong to this genesis file. This does not indicate misbehaviour.",
        "Use this ledger's genesis file, and confirm its fingerprint by telephone.",
    ),
    "malformed-leaf": Explanation(
        "A leaf is neither a record nor a block header that this version can parse.",
        "Upgrade to the newest version. If the finding persists: "
        f"{_KEEP_AS_EVIDENCE[0].lower()}{_KEEP_AS_EVIDENCE[1:]}",
    ),
    "bad-signature": Explanation(
        "A record does not have a valid signature from its author.", _KEEP_AS_EVIDENCE
    ),
    "attachment-mismatch": Explanation(
        "A record's attachment does not match its signed header.", _KEEP_AS_EVIDENCE
    ),
    "broken-link": Explanation(
        "A block's height, hash, time or Merkle tree is inconsistent with the previous block.",
        _KEEP_AS_EVIDENCE,
    ),
    "incomplete-block": Explanation("The ledger ends in the middle of a block.", _KEEP_AS_EVIDENCE),
    "record-refused": Explanation(
        "The ledger contains a record that the contracts refuse at that position.",
        _KEEP_AS_EVIDENCE,
    ),
    "wrong-block": Explanation(
        "Replaying a block's records produces a state or header that differs from the stored one.",
        _KEEP_AS_EVIDENCE,
    ),
    "key-missing": Explanation(
        "A key that derives from the blocks is missing from the store.", _KEEP_AS_EVIDENCE
    ),
    "value-mismatch": Explanation(
        "A stored value differs from the one derived from the blocks.", _KEEP_AS_EVIDENCE
    ),
    "key-unexpected": Explanation(
        "The store contains a key that does not derive from the blocks.", _KEEP_AS_EVIDENCE
    ),
    "entry-invalid": Explanation(
        "A Raft entry does not match its leader's signature, or the block that was built from it.",
        _KEEP_AS_EVIDENCE,
    ),
    "certificate-invalid": Explanation(
        "A certificate is corrupt, is for a different block, or lacks a quorum of valid "
        "signatures.",
        _KEEP_AS_EVIDENCE,
    ),
    "certificate-missing": Explanation(
        "No block has a certificate, so no voters vouch for this ledger.",
        "Get the newest certificate from another node.",
    ),
    "voter-change-uncertified": Explanation(
        "A block changed the voters but is not certified by both the old and the new voters, so "
        "no later block can be trusted.",
        "Get that block's certificate from another node. If none has it, keep this copy as "
        "evidence.",
    ),
    "metadata-invalid": Explanation(
        "The node's own metadata in the store is inconsistent with its blocks.", _KEEP_AS_EVIDENCE
    ),
    "ledger-superseded": Explanation(
        "An earlier audit verified a successor of this ledger.",
        "Verify the successor ledger. To read this one anyway, use `audit verify --no-state`.",
    ),
    "ledger-forked": Explanation(
        "The ledger is inconsistent with the checkpoint that an earlier audit verified.",
        "Keep both: two conflicting certified checkpoints identify the Byzantine voters.",
    ),
}


@dataclass(frozen=True, slots=True)
class Finding:
    """A problem that the verifier found in a ledger.

    Attributes:
        code: A key of `FINDINGS`.
        location: Where the problem is, for example "block 12" or "leaf 340".
        detail: What exactly is wrong.
    """

    code: str
    location: str
    detail: str

    def __post_init__(self) -> None:
        assert self.code in FINDINGS, f"unknown finding code {self.code}"

    @property
    def explanation(self) -> Explanation:
        """The meaning of the code, and its remedy."""
        return FINDINGS[self.code]
