"""Merkle proof verification (RFC 9162 §2.1.3.2, §2.1.4.2) against public test vectors."""

import base64
import json
from pathlib import Path

from ledger.errors import ProofMismatch
from ledger.proofs import check_consistency, check_inclusion
from ledger.types import LeafIndex, TreeSize


def raw(text: str | None) -> bytes:
    return base64.b64decode(text) if text else b""


def cases(folder: Path) -> list[dict]:
    return [json.loads(path.read_text()) for path in sorted(folder.rglob("*.json"))]


def test_inclusion_vectors_give_expected_result(external_data: Path) -> None:
    tested = 0
    for case in cases(external_data / "vectors/merkle-testdata/testdata/inclusion"):
        try:
            check_inclusion(
                leaf_hash=raw(case["leafHash"]),
                leaf_index=LeafIndex(case["leafIdx"]),
                tree_size=TreeSize(case["treeSize"]),
                proof=[raw(item) for item in case["proof"] or ()],
                root=raw(case["root"]),
            )
            refused = False
        except ProofMismatch:
            refused = True
        assert refused is case["wantErr"], case["desc"]
        tested += 1
    assert tested == 98


def test_consistency_vectors_give_expected_result(external_data: Path) -> None:
    tested = 0
    for case in cases(external_data / "vectors/merkle-testdata/testdata/consistency"):
        try:
            check_consistency(
                old_size=TreeSize(case["size1"]),
                old_root=raw(case["root1"]),
                new_size=TreeSize(case["size2"]),
                new_root=raw(case["root2"]),
                proof=[raw(item) for item in case["proof"] or ()],
            )
            refused = False
        except ProofMismatch:
            refused = True
        assert refused is case["wantErr"], case["desc"]
        tested += 1
    assert tested == 98
