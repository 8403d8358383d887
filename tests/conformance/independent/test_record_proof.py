"""Verifies a record proof with an independent implementation that shares no code with Concordat.

It is based only on docs/reference/formats.md and uses hashlib, json, base64, `msgpack` and
`cryptography`. Only the fixture runs product code.
"""

import base64
import hashlib
import json
from pathlib import Path

import msgpack
import pytest
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey


class VerificationError(Exception):
    """The proof is invalid."""


def require(condition: bool, what: str) -> None:
    if not condition:
        raise VerificationError(what)


def digest(data: bytes) -> bytes:
    return hashlib.sha256(data).digest()


def verify_signature(key: bytes, message: bytes, signature: bytes) -> None:
    try:
        Ed25519PublicKey.from_public_bytes(key).verify(signature, message)
    except InvalidSignature, ValueError:
        raise VerificationError("signature") from None


def tree_root(index: int, size: int, leaf: bytes, path: list[bytes]) -> bytes:
    """Compute the root from an inclusion path, top-down (RFC 6962 §2.1.1)."""
    if size == 1:
        require(path == [], "the path is too long")
        return digest(b"\x00" + leaf)
    require(path != [], "the path is too short")
    left = 1
    while left * 2 < size:
        left *= 2
    if index < left:
        return digest(b"\x01" + tree_root(index, left, leaf, path[:-1]) + path[-1])
    return digest(b"\x01" + path[-1] + tree_root(index - left, size - left, leaf, path[:-1]))


def decode_base64(text: str) -> bytes:
    return base64.b64decode(text, validate=True)


def decode_hashes(text: str) -> list[bytes]:
    joined = decode_base64(text)
    require(len(joined) % 32 == 0, "hashes")
    return [joined[offset : offset + 32] for offset in range(0, len(joined), 32)]


def genesis_voters(genesis_file: bytes) -> tuple[bytes, set[bytes], int]:
    """Verify all founders' signatures, and return the ledger id, voters and quorum size."""
    content = json.loads(genesis_file)
    genesis = decode_base64(content["genesis"])
    ledger_id = digest(genesis)
    _, _, _, departments, voters, settings, _, _, _ = msgpack.unpackb(genesis)
    keys = {name: {key for key, _ in record_keys} for name, _, record_keys, *_ in departments}
    for entry in content["signatures"]:
        key = bytes.fromhex(entry["key"])
        require(key in keys.pop(entry["department"], set()), "a founder's key")
        verify_signature(
            key, b"concordat/genesis/v1\x00" + ledger_id, decode_base64(entry["signature"])
        )
    require(keys == {}, "a founder did not sign")
    needed = (len(voters) + dict(settings).get("byzantine-voters", 0)) // 2 + 1
    return ledger_id, set(voters), needed


def verify_proof(proof_file: bytes, genesis_file: bytes) -> tuple[str, str, str]:
    """Verify a record proof and return the record's id, kind and department.

    Raises:
        VerificationError: The proof is invalid.
    """
    ledger_id, voters, needed = genesis_voters(genesis_file)
    proof = json.loads(proof_file)
    require(proof["format"] == "concordat/proof/1", "version")
    require(proof["ledger_id"] == ledger_id.hex(), "ledger")

    certificate = proof["certificate"]
    height, size, root = certificate["height"], certificate["tree_size"], certificate["root"]
    body = f"concordat/{ledger_id.hex()}\n{size}\n{root}\nheight {height}\n"
    signers = set()
    for entry in certificate["signers"]:
        node_id = bytes.fromhex(entry["node_id"])
        message = f"cosignature/v1\ntime {entry['timestamp_s']}\n{body}".encode()
        verify_signature(node_id, message, decode_base64(entry["signature"]))
        signers.add(node_id)
    require(signers <= voters and len(signers) >= needed, "too few signatures")

    header = decode_base64(proof["block"]["header"])
    path = decode_hashes(proof["block"]["path"])
    require(tree_root(size - 1, size, header, path) == decode_base64(root), "block header")
    block = msgpack.unpackb(header)
    require(block[:4] == [2, 1, ledger_id, height], "block header's words")

    statement = proof["statement"]
    require(statement["kind"] == "record", "kind")
    part = statement["record"]
    leaf, index = decode_base64(part["leaf"]), part["leaf_index"]
    path = decode_hashes(part["path"])
    require(0 <= index < size, "leaf index")
    require(tree_root(index, size, leaf, path) == decode_base64(root), "record")
    tag, header, signature = msgpack.unpackb(leaf)
    require(tag == 1, "record")
    _, own_ledger, kind, department, _, key, created_ms, *_ = msgpack.unpackb(header)
    span = (created_ms // 4096 % 65536).to_bytes(2, "big")
    record_id = (span + digest(header)[2:]).hex()
    require(own_ledger == ledger_id, "record's ledger")
    verify_signature(key, b"concordat/record/v1\x00" + ledger_id + header, signature)
    return record_id, kind, department


@pytest.fixture(scope="module")
def made(tmp_path_factory: pytest.TempPathFactory) -> dict[str, tuple[bytes, bytes]]:
    """Return the proof and genesis files of three records, keyed by record id."""
    from support.leveldb_ledger import build_populated_store

    from audit.proofs.build import Prover
    from audit.sources.directory import DirectorySource

    folder: Path = tmp_path_factory.mktemp("independent") / "data"
    genesis = build_populated_store(folder).genesis_file
    with DirectorySource(folder) as source:
        prover = Prover(genesis, source)
        ids = [key[1:] for key, _ in source.scan(b"r", b"s")][::60]
        return {each.hex(): (prover.record(each), genesis.to_json()) for each in ids}


def test_independent_verifier_accepts_record_proof(
    made: dict[str, tuple[bytes, bytes]],
) -> None:
    assert len(made) >= 2
    for record_id, (proof, genesis) in made.items():
        found, kind, department = verify_proof(proof, genesis)
        assert found == record_id
        assert "." in kind and department in ("health", "housing")


def test_independent_verifier_rejects_modified_record_proof(
    made: dict[str, tuple[bytes, bytes]],
) -> None:
    """Covers the security-relevant fields. tests/unit/audit/test_proofs.py covers every byte."""
    proof, genesis = next(iter(made.values()))
    for name in ("leaf", "leaf_index", "root", "header", "height", "signature"):
        offset = proof.index(b'"' + name.encode() + b'": ') + len(name) + 8
        changed = bytearray(proof)
        changed[offset] = ord("1") if changed[offset] != ord("1") else ord("2")
        with pytest.raises((VerificationError, ValueError)):
            verify_proof(bytes(changed), genesis)
