"""A verifiable random function: ECVRF-EDWARDS25519-SHA512-TAI (RFC 9381), built on libsodium.

The private key determines one *output* per message. Without that key, the output can be neither
computed nor distinguished from random bytes. Anyone with the public key can verify it using the
*proof*.

Keys and proofs must be canonically encoded, and every point in them must be of prime order. This is
stricter than RFC 9381 for the proof's point. An honest prover always satisfies it, and it rules out
a second proof with the same output but a different point.

All arithmetic on the private scalar and on nonces uses libsodium's constant-time functions. Hashing
a message to the curve is not constant-time: the number of attempts depends on the public key and
the message (RFC 9381 §7.5).
"""

from hashlib import sha512

import nacl.bindings
from nacl.exceptions import RuntimeError as SodiumError

from ledger.errors import BadKey
from ledger.signatures import check_public_key

SEED_BYTES = 32
PROOF_BYTES = 80
"""A point (32 bytes), the challenge (16 bytes) and a scalar below the group order (32 bytes)."""

_ORDER = 2**252 + 27742317777372353535851937790883648493
_FIELD = 2**255 - 19
_IDENTITY = b"\x01" + bytes(31)

_SUITE = b"\x03"
_TO_CURVE, _CHALLENGE, _OUTPUT = b"\x01", b"\x02", b"\x03"
_END = b"\x00"

_add = nacl.bindings.crypto_core_ed25519_add
_subtract = nacl.bindings.crypto_core_ed25519_sub
_times_base = nacl.bindings.crypto_scalarmult_ed25519_base_noclamp
_times = nacl.bindings.crypto_scalarmult_ed25519_noclamp
"""Rejects points that are not canonical or not of prime order."""

_add_scalars = nacl.bindings.crypto_core_ed25519_scalar_add
_multiply_scalars = nacl.bindings.crypto_core_ed25519_scalar_mul
_reduce_scalar = nacl.bindings.crypto_core_ed25519_scalar_reduce
"""Takes 64 bytes. Scalars have 32 bytes, and both are little-endian."""

_COFACTOR = (8).to_bytes(32, "little")


class VrfKey:
    """A VRF private key, derived from an RFC 8032 seed."""

    __slots__ = ("_cleared", "_prefix", "_scalar", "public_key")

    def __init__(self, seed: bytes) -> None:
        """Derive the key from 32 random bytes. Raises ValueError for any other length."""
        if len(seed) != SEED_BYTES:
            raise ValueError(f"a private key's seed has {SEED_BYTES} bytes")
        # The conversion hashes the seed and clamps the first half, as in RFC 8032 §5.1.5.
        clamped = nacl.bindings.crypto_sign_ed25519_sk_to_curve25519(seed + bytes(32))
        self._scalar = _reduce_scalar(clamped + bytes(32))
        self._cleared = _multiply_scalars(_COFACTOR, self._scalar)
        self._prefix = sha512(seed).digest()[32:]
        self.public_key = _times_base(self._scalar)

    def __repr__(self) -> str:
        return f"VrfKey({self.public_key.hex()[:16]}…)"

    def output(self, message: bytes) -> bytes:
        """Return the output for a message, 64 bytes, in half the time that a proof takes.

        The message hashes to a point of prime order, so the cofactor can be folded into the scalar.
        """
        return _hash_output(_times(self._cleared, _to_curve(self.public_key, message)))

    def prove(self, message: bytes) -> bytes:
        """Return the proof for a message, 80 bytes. `output_of` extracts the output from it."""
        hashed = _to_curve(self.public_key, message)
        point = _times(self._scalar, hashed)
        nonce = _reduce_scalar(sha512(self._prefix + hashed).digest())
        challenge = _challenge(
            self.public_key, hashed, point, _times_base(nonce), _times(nonce, hashed)
        )
        response = _add_scalars(nonce, _multiply_scalars(challenge + bytes(16), self._scalar))
        return point + challenge + response


def output_of(proof: bytes) -> bytes:
    """Return the output of a proof, 64 bytes, without verifying the proof."""
    return _output(proof[:32])


def get_proven_output(public_key: bytes, message: bytes, proof: bytes) -> bytes | None:
    """Verify a proof. Returns the output (64 bytes), or None if the proof or key is invalid."""
    point, challenge, response = proof[:32], proof[32:48], proof[48:]
    if len(proof) != PROOF_BYTES or int.from_bytes(response, "little") >= _ORDER:
        return None
    try:
        check_public_key(public_key)
        hashed = _to_curve(public_key, message)
        scalar = challenge + bytes(16)
        u = _subtract(_times_base(response), _times(scalar, public_key))
        v = _subtract(_times(response, hashed), _times(scalar, point))
    except BadKey, SodiumError:
        return None
    if _challenge(public_key, hashed, point, u, v) != challenge:
        return None
    return _output(point)


def _times_cofactor(point: bytes) -> bytes:
    """Return 8 · point. Raises SodiumError if it is not a curve point."""
    for _ in range(3):
        point = _add(point, point)
    return point


def _to_curve(public_key: bytes, message: bytes) -> bytes:
    """Hash a message to a point of prime order, by try and increment (RFC 9381 §5.4.1.1)."""
    prefix = _SUITE + _TO_CURVE + public_key + message
    for attempt in range(256):
        candidate = sha512(prefix + bytes([attempt]) + _END).digest()[:32]
        if int.from_bytes(candidate, "little") % 2**255 >= _FIELD:
            continue
        try:
            point = _times_cofactor(candidate)
        except SodiumError:
            continue
        if point != _IDENTITY:
            return point
    raise AssertionError("half of all hashes are points")


def _challenge(*points: bytes) -> bytes:
    return sha512(_SUITE + _CHALLENGE + b"".join(points) + _END).digest()[:16]


def _output(point: bytes) -> bytes:
    return _hash_output(_times_cofactor(point))


def _hash_output(cleared: bytes) -> bytes:
    return sha512(_SUITE + _OUTPUT + cleared + _END).digest()
