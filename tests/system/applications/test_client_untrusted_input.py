"""The client validates signatures like a node and handles arbitrary input safely."""

import base64
import json
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import msgpack
import pytest
from concordat_client import InvalidProof, TrustRoot, check_proof
from concordat_client.hashing import is_valid_signature
from concordat_client.receipts import find_receipt, parse_inclusion_proof, verify_checkpoint
from hypothesis import given
from hypothesis import strategies as st
from support.paths import VECTORS

from audit.proofs.format import InvalidProof as AuditRefuses
from audit.proofs.verify import check_proof as audit_proof
from ledger import signatures
from ledger.genesis import parse_genesis_file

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
    content = json.loads((GOLDEN / "record.json").read_bytes() if name == "proof" else GENESIS)
    content = content | {member: value} if member else value
    text = json.dumps(content, indent=1, default=str)
    with pytest.raises(InvalidProof):
        READERS[name](text.encode() + b"\n")


def test_newer_block_version_prompts_upgrade() -> None:
    content = json.loads((GOLDEN / "record.json").read_bytes())
    tag, version, *rest = msgpack.unpackb(base64.b64decode(content["block"]["header"]))
    for header in ([tag, version + 1, *rest], [tag, version + 1, *rest, "more"]):
        content["block"]["header"] = base64.b64encode(msgpack.packb(header)).decode()
        later = json.dumps(content, indent=1).encode() + b"\n"
        with pytest.raises(InvalidProof) as refused:
            check_proof(later, TRUST)
        assert refused.value.remedy == "Use the client from a newer release of Concordat."
        with pytest.raises(AuditRefuses) as audit_error:
            audit_proof(later, parse_genesis_file(GENESIS))
        assert audit_error.value.remedy == "Install a newer version of Concordat."


@pytest.mark.parametrize("name", ["proof", "genesis"])
def test_newer_file_version_prompts_upgrade(name: str) -> None:
    content = GENESIS if name == "genesis" else (GOLDEN / "record.json").read_bytes()
    later = content.replace(b"proof/1", b"proof/2").replace(b"genesis/5", b"genesis/6")
    assert later != content
    with pytest.raises(InvalidProof) as refused:
        READERS[name](later)
    assert refused.value.remedy == "Use the client from a newer release of Concordat."
