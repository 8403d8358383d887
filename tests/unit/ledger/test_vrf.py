"""Tests of `ledger.vrf` against the RFC 9381 examples and invalid proofs."""

import nacl.bindings
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from support import reference_vrf

from ledger.vrf import PROOF_BYTES, VrfKey, get_proven_output, output_of

EXAMPLES = [
    (
        "9d61b19deffd5a60ba844af492ec2cc44449c5697b326919703bac031cae7f60",
        "d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a",
        "",
        "8657106690b5526245a92b003bb079ccd1a92130477671f6fc01ad16f26f723f"
        "26f8a57ccaed74ee1b190bed1f479d97"
        "27d2d0f9b005a6e456a35d4fb0daab1268a1b0db10836d9826a528ca76567805",
        "90cf1df3b703cce59e2a35b925d411164068269d7b2d29f3301c03dd757876ff"
        "66b71dda49d2de59d03450451af026798e8f81cd2e333de5cdf4f3e140fdd8ae",
    ),
    (
        "4ccd089b28ff96da9db6c346ec114e0f5b8a319f35aba624da8cf6ed4fb8a6fb",
        "3d4017c3e843895a92b70aa74d1b7ebc9c982ccf2ec4968cc0cd55f12af4660c",
        "72",
        "f3141cd382dc42909d19ec5110469e4feae18300e94f304590abdced48aed593"
        "3bf0864a62558b3ed7f2fea45c92a465"
        "301b3bbf5e3e54ddf2d935be3b67926da3ef39226bbc355bdc9850112c8f4b02",
        "eb4440665d3891d668e7e0fcaf587f1b4bd7fbfe99d0eb2211ccec90496310eb"
        "5e33821bc613efb94db5e5b54c70a848a0bef4553a41befc57663b56373a5031",
    ),
    (
        "c5aa8df43f9f837bedb7442f31dcb7b166d38535076f094b85ce3a2e0b4458f7",
        "fc51cd8e6218a1a38da47ed00230f0580816ed13ba3303ac5deb911548908025",
        "af82",
        "9bc0f79119cc5604bf02d23b4caede71393cedfbb191434dd016d30177ccbf80"
        "96bb474e53895c362d8628ee9f9ea3c0"
        "e52c7a5c691b6c18c9979866568add7a2d41b00b05081ed0f58ee5e31b3a970e",
        "645427e5d00c62a23fb703732fa5d892940935942101e456ecca7bb217c61c45"
        "2118fec1219202a0edcf038bb6373241578be7217ba85a2687f7a0310b2df19f",
    ),
]
"""RFC 9381, appendix B.3, examples 16 to 18: seed, public key, message, proof, output."""

KEY = VrfKey(bytes(range(32)))
PROOF = KEY.prove(b"somebody")

ORDER_TWO = "ecffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f"
ORDER_FOUR = 32 * "00"
ORDER_EIGHT = "26e8958fc2b227b045c3f489f2ef98f0d5dfac05d3c63339b13802886d53fc05"
LOW_ORDER = ("01" + 31 * "00", ORDER_TWO, ORDER_FOUR, ORDER_EIGHT)


@pytest.mark.parametrize("example", EXAMPLES)
def test_rfc_examples_verify(example: tuple[str, ...]) -> None:
    seed, public_key, message, proof, output = map(bytes.fromhex, example)
    key = VrfKey(seed)
    assert key.public_key == public_key
    assert key.prove(message) == proof
    assert (
        key.output(message)
        == output_of(proof)
        == get_proven_output(public_key, message, proof)
        == output
    )
    assert reference_vrf.verify(public_key, message, proof) == output


@settings(max_examples=10)
@given(st.binary(min_size=32, max_size=32), st.binary(max_size=80), st.integers(0, 639))
def test_proof_with_flipped_bit_is_invalid(seed: bytes, message: bytes, bit: int) -> None:
    key = VrfKey(seed)
    proof = key.prove(message)
    output = get_proven_output(key.public_key, message, proof)
    assert output == key.output(message) == reference_vrf.verify(key.public_key, message, proof)
    changed = (int.from_bytes(proof, "big") ^ 1 << bit).to_bytes(PROOF_BYTES, "big")
    assert get_proven_output(key.public_key, message, changed) is None
    assert get_proven_output(key.public_key, message + b"x", proof) is None


def test_non_canonical_scalar_is_rejected() -> None:
    scalar = int.from_bytes(PROOF[48:], "little") + reference_vrf.Q
    assert scalar < 2**256
    assert (
        get_proven_output(KEY.public_key, b"somebody", PROOF[:48] + scalar.to_bytes(32, "little"))
        is None
    )


@pytest.mark.parametrize("length", [0, 32, PROOF_BYTES - 1, PROOF_BYTES + 1])
def test_proof_of_wrong_length_is_rejected(length: int) -> None:
    assert get_proven_output(KEY.public_key, b"somebody", (PROOF + b"\x00")[:length]) is None


@pytest.mark.parametrize("point", LOW_ORDER)
def test_low_or_mixed_order_points_are_rejected_in_keys_and_proofs(point: str) -> None:
    low = bytes.fromhex(point)
    assert get_proven_output(low, b"somebody", PROOF) is None
    assert get_proven_output(KEY.public_key, b"somebody", low + PROOF[32:]) is None
    if point == LOW_ORDER[0]:
        return
    mixed = nacl.bindings.crypto_core_ed25519_add(PROOF[:32], low)
    key = nacl.bindings.crypto_core_ed25519_add(KEY.public_key, low)
    assert get_proven_output(KEY.public_key, b"somebody", mixed + PROOF[32:]) is None
    assert get_proven_output(key, b"somebody", PROOF) is None


def test_alternative_proof_with_mixed_order_point_is_rejected() -> None:
    """The key's owner can build such a proof with an even challenge, which the RFC accepts."""
    low = reference_vrf.decode_point(bytes.fromhex(ORDER_TWO))
    gamma = reference_vrf.decode_point(PROOF[:32])
    assert low is not None and gamma is not None and reference_vrf.BASE is not None
    point = reference_vrf.add(gamma, low)
    seed = bytes(range(32))
    secret = reference_vrf.secret_scalar(seed)
    proof = reference_vrf.prove_with_gamma(secret, b"somebody", point)
    assert reference_vrf.verify(KEY.public_key, b"somebody", proof) == output_of(PROOF)
    assert get_proven_output(KEY.public_key, b"somebody", proof) is None


def test_seed_of_wrong_length_raises() -> None:
    with pytest.raises(ValueError, match="32 bytes"):
        VrfKey(bytes(31))
