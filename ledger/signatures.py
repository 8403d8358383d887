"""Ed25519 signing, and the verification rules that every node applies to every signature.

Ed25519 (RFC 8032) libraries disagree on edge cases: the two that this project installs differ on
165 of the 914 CCTV test vectors. Replicas that disagree on a single signature would fork. The rules
are those of libsodium, plus a check at enrolment:

1. S < L (RFC 8032 §5.1.7 step 1).
2. The key A and the point R are canonically encoded.
3. R is not of low order, which includes the identity.
4. A is of prime order. `check_public_key` checks this when a key is enrolled. `is_valid_signature`
   rejects only keys of low order, so its result is meaningful only for an enrolled key.
5. The cofactorless equation holds: the encoding of S·B − k·A equals R byte for byte.

With A of prime order, rules 1, 2 and 5 exclude every mixed-order R, so a library that uses the
cofactored equation would accept the same signatures from an honest signer. `self_test` checks test
vectors at startup, and a node does not run if one fails.
"""

from functools import lru_cache
from typing import NamedTuple, Protocol

import nacl.bindings
from nacl.exceptions import BadSignatureError

from ledger.errors import BadKey, SignatureRuleViolated

PUBLIC_KEY_BYTES = 32
SIGNATURE_BYTES = 64
SEED_BYTES = 32

KEY_CACHE_SIZE = 4_096
"""Size of the cache of key validity checks. Verifying a proof checks every key in a genesis."""


def is_valid_signature(public_key: bytes, message: bytes, signature: bytes) -> bool:
    """Return True if `signature` (64 bytes) over `message` is valid for `public_key` (32 bytes)."""
    if len(public_key) != PUBLIC_KEY_BYTES or len(signature) != SIGNATURE_BYTES:
        return False
    try:
        nacl.bindings.crypto_sign_open(signature + message, public_key)
    except BadSignatureError:
        return False
    return True


def check_public_key(public_key: bytes) -> None:
    """Validate a key by rules 2 and 4: canonical, on the curve, of prime order. Raises BadKey."""
    if len(public_key) != PUBLIC_KEY_BYTES:
        raise BadKey("public key", f"{len(public_key)} bytes instead of {PUBLIC_KEY_BYTES}")
    if not _is_valid_point(public_key):
        raise BadKey("public key", "it is not a canonical point of prime order")


@lru_cache(KEY_CACHE_SIZE)
def _is_valid_point(public_key: bytes) -> bool:
    return nacl.bindings.crypto_core_ed25519_is_valid_point(public_key)


def sign(seed: bytes, message: bytes) -> bytes:
    """Sign `message` with the private key derived from a 32-byte seed. Returns 64 bytes.

    Signing is deterministic (RFC 8032 §5.1.6). Reuse a `Signer` to sign repeatedly.
    """
    return Signer(seed).sign(message)


class SigningKey(Protocol):
    """An Ed25519 private key, wherever it is stored."""

    public_key: bytes

    def sign(self, message: bytes) -> bytes:
        """Return the 64-byte signature over `message`."""


class Signer:
    """An Ed25519 private key. The expanded key is derived once."""

    __slots__ = ("_secret", "public_key")

    def __init__(self, seed: bytes) -> None:
        self.public_key, self._secret = nacl.bindings.crypto_sign_seed_keypair(_seed(seed))

    def __repr__(self) -> str:
        return f"Signer({self.public_key.hex()[:16]}…)"

    def sign(self, message: bytes) -> bytes:
        """Return the 64-byte signature over `message`."""
        return nacl.bindings.crypto_sign(message, self._secret)[:SIGNATURE_BYTES]


def _seed(seed: bytes) -> bytes:
    if len(seed) != SEED_BYTES:
        raise ValueError(f"a private key's seed has {SEED_BYTES} bytes")
    return seed


class _Vector(NamedTuple):
    why: str
    public_key: str
    message: bytes
    signature: str
    valid: bool


_BASE = "5866666666666666666666666666666666666666666666666666666666666666"
_IDENTITY = "01" + 31 * "00"

_VECTORS = (
    _Vector(
        "RFC 8032 §7.1 test 1",
        "d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a",
        b"",
        "e5564300c360ac729086e2cc806e828a84877f1eb8e5d974d873e06522490155"
        "5fb8821590a33bacc61e39701cf9b46bd25bf5f0595bbe24655141438e7a100b",
        True,
    ),
    _Vector(
        "S + L instead of S (rule 1)",
        "d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a",
        b"",
        "e5564300c360ac729086e2cc806e828a84877f1eb8e5d974d873e06522490155"
        "4c8c7872aa064e049dbb3013fbf29380d25bf5f0595bbe24655141438e7a101b",
        False,
    ),
    _Vector(
        "R in a second encoding of the identity (rule 2)",
        _BASE,
        b"",
        "ee" + 30 * "ff" + "7f" + 32 * "00",
        False,
    ),
    _Vector("R and A of low order (rules 3 and 4)", _IDENTITY, b"", _IDENTITY + 32 * "00", False),
)


_MIXED = bytes.fromhex(32 * "99")
"""The sum of the base point and the point of order 2. Some libsodium releases wrongly accept it as
a point of prime order (CVE-2025-69277).
"""


def self_test() -> None:
    """Run the known-answer tests of the verification rules. Raises SignatureRuleViolated."""
    if _is_valid_point(_MIXED):
        raise SignatureRuleViolated("cryptographic library", "it accepts keys of mixed order")
    for vector in _VECTORS:
        key, signature = bytes.fromhex(vector.public_key), bytes.fromhex(vector.signature)
        if is_valid_signature(key, vector.message, signature) is not vector.valid:
            raise SignatureRuleViolated(
                "cryptographic library", f"it fails the test vector: {vector.why}"
            )
