"""Tests of Ed25519 verification against public vectors on which libraries disagree."""

import json
from pathlib import Path

import nacl.bindings
import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from ledger import signatures
from ledger.errors import BadKey, SignatureRuleViolated
from ledger.signatures import Signer, check_public_key, is_valid_signature, self_test, sign

L = 2**252 + 27742317777372353535851937790883648493


def is_valid_key(public_key: bytes) -> bool:
    try:
        check_public_key(public_key)
    except BadKey:
        return False
    return True


def test_accepted_cctv_vectors_have_no_edge_case_flags(
    external_data: Path,
) -> None:
    cases = json.loads(
        (external_data / "vectors/cctv-ed25519/ed25519/ed25519vectors.json").read_text()
    )
    accepted = [
        tuple(case["flags"] or ())
        for case in cases
        if is_valid_signature(
            bytes.fromhex(case["key"]), case["msg"].encode(), bytes.fromhex(case["sig"])
        )
        and is_valid_key(bytes.fromhex(case["key"]))
    ]
    assert len(cases) == 914
    assert accepted == [()]


def test_verification_is_cofactorless_and_rejects_low_order_and_non_canonical(
    external_data: Path,
) -> None:
    cases = json.loads(
        (external_data / "vectors/cctv-ed25519/ed25519/ed25519vectors.json").read_text()
    )
    refused_flags = {
        "low_order_A",
        "low_order_R",
        "low_order_residue",
        "non_canonical_A",
        "non_canonical_R",
        "reencoded_k",
    }
    for case in cases:
        is_valid = is_valid_signature(
            bytes.fromhex(case["key"]), case["msg"].encode(), bytes.fromhex(case["sig"])
        )
        assert not (is_valid and refused_flags & set(case["flags"] or ())), case["number"]


def test_wycheproof_vectors_give_expected_results(external_data: Path) -> None:
    path = external_data / "vectors/wycheproof/testvectors_v1/ed25519_test.json"
    content = json.loads(path.read_text())
    tested = 0
    for group in content["testGroups"]:
        public_key = bytes.fromhex(group["publicKey"]["pk"])
        for case in group["tests"]:
            expected = case["result"] == "valid"
            got = is_valid_signature(
                public_key, bytes.fromhex(case["msg"]), bytes.fromhex(case["sig"])
            )
            assert got is expected, case["tcId"]
            tested += 1
    assert tested == content["numberOfTests"]


def test_identity_as_r_is_rejected_although_openssl_accepts_it() -> None:
    # With r = 0, S = k·a. Only the key's owner can produce this, but it is still invalid.
    seed = bytes(range(32))
    from hashlib import sha512

    digest = sha512(seed).digest()
    secret = int.from_bytes(digest[:32], "little") & (2**254 - 8) | 2**254
    public_key = Signer(seed).public_key
    identity = b"\x01" + bytes(31)
    challenge = int.from_bytes(sha512(identity + public_key + b"m").digest(), "little")
    forged = identity + (challenge * secret % L).to_bytes(32, "little")
    Ed25519PrivateKey.from_private_bytes(seed).public_key().verify(forged, b"m")
    assert not is_valid_signature(public_key, b"m", forged)


def test_signatures_match_rfc_8032_and_independent_library() -> None:
    seed = bytes.fromhex("9d61b19deffd5a60ba844af492ec2cc44449c5697b326919703bac031cae7f60")
    assert sign(seed, b"").hex() == (
        "e5564300c360ac729086e2cc806e828a84877f1eb8e5d974d873e06522490155"
        "5fb8821590a33bacc61e39701cf9b46bd25bf5f0595bbe24655141438e7a100b"
    )
    assert sign(seed, b"abc") == Ed25519PrivateKey.from_private_bytes(seed).sign(b"abc")
    assert is_valid_signature(Signer(seed).public_key, b"abc", Signer(seed).sign(b"abc"))


def test_signature_with_wrong_message_key_or_length_is_rejected() -> None:
    signer = Signer(bytes(32))
    signature = signer.sign(b"message")
    assert is_valid_signature(signer.public_key, b"message", signature)
    assert not is_valid_signature(signer.public_key, b"messages", signature)
    assert not is_valid_signature(Signer(bytes([1] * 32)).public_key, b"message", signature)
    assert not is_valid_signature(signer.public_key, b"message", signature[:-1])
    assert not is_valid_signature(signer.public_key[:-1], b"message", signature)


@pytest.mark.parametrize(
    "public_key",
    [
        b"",
        bytes(32),
        b"\x01" + bytes(31),
        bytes.fromhex("ecffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f"),
        bytes.fromhex("c7176a703d4dd84fba3c0b760d10670f2a2053fa2c39ccc64ec7fd7792ac037a"),
        bytes.fromhex("eeffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f"),
    ],
)
def test_low_order_or_non_canonical_keys_cannot_be_enrolled(public_key: bytes) -> None:
    with pytest.raises(BadKey):
        check_public_key(public_key)


def test_mixed_order_key_cannot_be_enrolled(external_data: Path) -> None:
    cases = json.loads(
        (external_data / "vectors/cctv-ed25519/ed25519/ed25519vectors.json").read_text()
    )
    mixed = [case for case in cases if "low_order_component_A" in (case["flags"] or ())]
    assert mixed
    assert not any(is_valid_key(bytes.fromhex(case["key"])) for case in mixed)


def test_seed_of_wrong_length_raises() -> None:
    with pytest.raises(ValueError, match="32 bytes"):
        Signer(bytes(31))


def test_signer_exposes_only_public_key() -> None:
    seed = bytes(range(32))
    assert seed.hex() not in repr(Signer(seed))
    assert Signer(seed).public_key.hex()[:16] in repr(Signer(seed))


def test_self_test_passes_and_detects_lax_library(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    self_test()
    monkeypatch.setattr(nacl.bindings, "crypto_sign_open", lambda signed, key: signed[64:])
    with pytest.raises(SignatureRuleViolated, match="fails the test vector"):
        signatures.self_test()
    monkeypatch.setattr(signatures, "_is_valid_point", lambda key: True)
    with pytest.raises(SignatureRuleViolated, match="mixed order"):
        signatures.self_test()


def test_moving_signature_bytes_into_message_is_rejected() -> None:
    # The concatenation of signature and message is unchanged; only the lengths differ.
    signer = Signer(bytes(32))
    signature = signer.sign(b"message")
    assert is_valid_signature(signer.public_key, b"message", signature)
    assert not is_valid_signature(signer.public_key, signature[63:] + b"message", signature[:63])
    assert not is_valid_signature(signer.public_key, b"essage", signature + b"m")
    assert not is_valid_signature(signer.public_key[:31], b"message", signature)
    assert not is_valid_signature(signer.public_key + b"\x00", b"message", signature)
