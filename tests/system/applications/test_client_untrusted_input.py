"""The client validates signatures like a node and handles arbitrary input safely."""

import json
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import msgpack
import pytest
from concordat_client import InvalidProof, NewerVersion, TrustRoot, check_proof
from concordat_client.hashing import is_valid_signature
from concordat_client.receipts import find_receipt, parse_inclusion_proof, verify_checkpoint
from hypothesis import given
from hypothesis import strategies as st
from support.paths import VECTORS

from ledger import signatures

GOLDEN = VECTORS / "proofs"
GENESIS = (GOLDEN / "genesis.json").read_bytes()
TRUST = TrustRoot(GENESIS)

VALUES = st.recursive(
    st.none()
    | st.booleans()
    | st.integers(-(2**63), 2**64 - 1)
    | st.floats()
    | st.text()
    | st.binary(),
    lambda inner: st.lists(inner) | st.dictionaries(st.text() | st.integers(0, 400), inner),
    max_leaves=20,
)
READERS: dict[str, Callable[[bytes], object]] = {
    "proof": lambda data: check_proof(data, TRUST),
    "genesis": TrustRoot,
    "voter chain": lambda data: TrustRoot(GENESIS, data),
    "checkpoint": lambda data: verify_checkpoint(data, TRUST),
    "record": lambda data: find_receipt(data, bytes(32), (1, 0, []), TRUST.ledger_ids),
}


def test_client_and_node_accept_same_signatures(external_data: Path) -> None:
    path = external_data / "vectors" / "cctv-ed25519" / "ed25519" / "ed25519vectors.json"
    cases = json.loads(path.read_text())
    assert len(cases) == 914
    for case in cases:
        job = bytes.fromhex(case["key"]), case["msg"].encode(), bytes.fromhex(case["sig"])
        assert is_valid_signature(*job) == signatures.is_valid_signature(*job), case["number"]


@pytest.mark.parametrize("name", READERS)
@given(data=st.binary() | VALUES.map(msgpack.packb))
def test_arbitrary_bytes_are_rejected(name: str, data: bytes) -> None:
    with pytest.raises(InvalidProof):
        READERS[name](data)


@given(value=VALUES, member=st.sampled_from(("tree_size", "leaf_index", "hashes")))
def test_arbitrary_inclusion_proof_is_parsed_or_rejected(value: object, member: str) -> None:
    with suppress(InvalidProof):
        size, index, path = parse_inclusion_proof(
            {"tree_size": 1, "leaf_index": 0, "hashes": [], member: value}
        )
        assert size >= 0 and index >= 0 and all(len(digest) == 32 for digest in path)


@pytest.mark.parametrize("name", ["proof", "genesis", "voter chain"])
@given(value=VALUES, member=st.sampled_from(("", "statement", "certificate", "signatures")))
def test_arbitrary_json_is_rejected(name: str, value: object, member: str) -> None:
    original = json.loads((GOLDEN / "record.json").read_bytes() if name == "proof" else GENESIS)
    content = original | {member: value} if member else value
    text = json.dumps(content, indent=1, default=str)
    is_added = member != "" and member not in original
    with pytest.raises((InvalidProof, NewerVersion) if is_added else InvalidProof):
        READERS[name](text.encode() + b"\n")
