"""A slow, literal reference implementation of ECVRF-EDWARDS25519-SHA512-TAI (RFC 9381).

It shares no code with `ledger.vrf` or libsodium, which the tests compare against it. Section
numbers refer to RFC 9381 unless stated otherwise.
"""

from hashlib import sha512

P = 2**255 - 19
Q = 2**252 + 27742317777372353535851937790883648493
D = -121665 * pow(121666, -1, P) % P

Point = tuple[int, int]
IDENTITY: Point = (0, 1)


def add(left: Point, right: Point) -> Point:
    """Add two points of the curve -x² + y² = 1 + d·x²·y² (RFC 8032 §5.1)."""
    (x1, y1), (x2, y2) = left, right
    product = D * x1 * x2 * y1 * y2 % P
    x = (x1 * y2 + x2 * y1) * pow(1 + product, -1, P) % P
    return x, (y1 * y2 + x1 * x2) * pow(1 - product, -1, P) % P


def multiply(scalar: int, point: Point) -> Point:
    """Multiply a point by a scalar, using double-and-add."""
    result = IDENTITY
    for bit in f"{scalar:b}":
        result = add(result, result)
        if bit == "1":
            result = add(result, point)
    return result


def subtract(left: Point, right: Point) -> Point:
    return add(left, (-right[0] % P, right[1]))


def decode_point(data: bytes) -> Point | None:
    """Decode a point (RFC 8032 §5.1.3), or return None."""
    number = int.from_bytes(data, "little")
    y, sign = number % 2**255, number >> 255
    if y >= P:
        return None
    square = (y * y - 1) * pow(D * y * y + 1, -1, P) % P
    x = pow(square, (P + 3) // 8, P)
    if x * x % P != square:
        x = x * pow(2, (P - 1) // 4, P) % P
    if x * x % P != square or (x == 0 and sign):
        return None
    return (x if x % 2 == sign else -x % P), y


def encode_point(point: Point) -> bytes:
    x, y = point
    return (y | (x % 2) << 255).to_bytes(32, "little")


BASE = decode_point((4 * pow(5, -1, P) % P).to_bytes(32, "little"))


def hash_to_curve(public_key: bytes, message: bytes) -> Point:
    """Hash to a point (§5.4.1.1)."""
    for attempt in range(256):
        digest = sha512(b"\x03\x01" + public_key + message + bytes([attempt, 0])).digest()
        point = decode_point(digest[:32])
        if point is not None and multiply(8, point) != IDENTITY:
            return multiply(8, point)
    raise AssertionError


def verify(public_key: bytes, message: bytes, proof: bytes) -> bytes | None:
    """Return the output of a valid proof, else None (§5.3)."""
    assert BASE is not None
    key, gamma = decode_point(public_key), decode_point(proof[:32])
    c, s = int.from_bytes(proof[32:48], "little"), int.from_bytes(proof[48:], "little")
    if key is None or gamma is None or s >= Q or multiply(8, key) == IDENTITY:
        return None
    h = hash_to_curve(public_key, message)
    u, v = (
        subtract(multiply(s, BASE), multiply(c, key)),
        subtract(multiply(s, h), multiply(c, gamma)),
    )
    points = b"".join(map(encode_point, (key, h, gamma, u, v)))
    if sha512(b"\x03\x02" + points + b"\x00").digest()[:16] != proof[32:48]:
        return None
    return sha512(b"\x03\x03" + encode_point(multiply(8, gamma)) + b"\x00").digest()


def secret_scalar(seed: bytes) -> int:
    """Return the secret scalar of a seed (RFC 8032 §5.1.5)."""
    low = int.from_bytes(sha512(seed).digest()[:32], "little")
    return low % 2**254 // 8 * 8 + 2**254


def prove_with_gamma(secret: int, message: bytes, gamma: Point) -> bytes:
    """Build a proof (§5.1) with an arbitrary point as gamma.

    Nonces are tried until the challenge is a multiple of 8, which cancels a low-order component.
    """
    assert BASE is not None
    key = encode_point(multiply(secret, BASE))
    h = hash_to_curve(key, message)
    for nonce in range(1, 1_000):
        points = (
            encode_point(h),
            encode_point(gamma),
            encode_point(multiply(nonce, BASE)),
            encode_point(multiply(nonce, h)),
        )
        challenge = sha512(b"\x03\x02" + key + b"".join(points) + b"\x00").digest()[:16]
        c = int.from_bytes(challenge, "little")
        if c % 8 == 0:
            s = (nonce + c * secret) % Q
            return encode_point(gamma) + challenge + s.to_bytes(32, "little")
    raise AssertionError
