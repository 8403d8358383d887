"""ECVRF-EDWARDS25519-SHA512-TAI as RFC 9381 writes it, in plain integers, slow and short.

Nothing here is taken from `ledger.vrf` or libsodium, which the tests compare with it. Sections are
those of RFC 9381 and, for points, RFC 8032.
"""

from hashlib import sha512

P = 2**255 - 19
Q = 2**252 + 27742317777372353535851937790883648493
D = -121665 * pow(121666, -1, P) % P

Point = tuple[int, int]
NEUTRAL: Point = (0, 1)


def add(one: Point, other: Point) -> Point:
    """Add two points of the curve -x² + y² = 1 + d·x²·y² (RFC 8032 §5.1)."""
    (x1, y1), (x2, y2) = one, other
    both = D * x1 * x2 * y1 * y2 % P
    x = (x1 * y2 + x2 * y1) * pow(1 + both, -1, P) % P
    return x, (y1 * y2 + x1 * x2) * pow(1 - both, -1, P) % P


def times(number: int, point: Point) -> Point:
    """Add a point to itself so many times."""
    found = NEUTRAL
    for bit in f"{number:b}":
        found = add(found, found)
        if bit == "1":
            found = add(found, point)
    return found


def minus(one: Point, other: Point) -> Point:
    return add(one, (-other[0] % P, other[1]))


def point_of(data: bytes) -> Point | None:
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


def encoded(point: Point) -> bytes:
    x, y = point
    return (y | (x % 2) << 255).to_bytes(32, "little")


BASE = point_of((4 * pow(5, -1, P) % P).to_bytes(32, "little"))


def to_curve(public_key: bytes, message: bytes) -> Point:
    """Hash to a point (§5.4.1.1)."""
    for attempt in range(256):
        tried = sha512(b"\x03\x01" + public_key + message + bytes([attempt, 0])).digest()
        found = point_of(tried[:32])
        if found is not None and times(8, found) != NEUTRAL:
            return times(8, found)
    raise AssertionError


def verify(public_key: bytes, message: bytes, proof: bytes) -> bytes | None:
    """Return the output of a valid proof, else None (§5.3)."""
    assert BASE is not None
    key, gamma = point_of(public_key), point_of(proof[:32])
    c, s = int.from_bytes(proof[32:48], "little"), int.from_bytes(proof[48:], "little")
    if key is None or gamma is None or s >= Q or times(8, key) == NEUTRAL:
        return None
    h = to_curve(public_key, message)
    u, v = minus(times(s, BASE), times(c, key)), minus(times(s, h), times(c, gamma))
    points = b"".join(map(encoded, (key, h, gamma, u, v)))
    if sha512(b"\x03\x02" + points + b"\x00").digest()[:16] != proof[32:48]:
        return None
    return sha512(b"\x03\x03" + encoded(times(8, gamma)) + b"\x00").digest()


def secret_of(seed: bytes) -> int:
    """Return the secret scalar of a seed (RFC 8032 §5.1.5)."""
    low = int.from_bytes(sha512(seed).digest()[:32], "little")
    return low % 2**254 // 8 * 8 + 2**254


def prove_with(secret: int, message: bytes, gamma: Point) -> bytes:
    """Make a proof (§5.1) with any point in place of the right one, if it can be made.

    Nonces are tried until the challenge is a multiple of 8, which hides a part of low order.
    """
    assert BASE is not None
    key = encoded(times(secret, BASE))
    h = to_curve(key, message)
    for nonce in range(1, 1_000):
        points = (encoded(h), encoded(gamma), encoded(times(nonce, BASE)), encoded(times(nonce, h)))
        challenge = sha512(b"\x03\x02" + key + b"".join(points) + b"\x00").digest()[:16]
        c = int.from_bytes(challenge, "little")
        if c % 8 == 0:
            answer = (nonce + c * secret) % Q
            return encoded(gamma) + challenge + answer.to_bytes(32, "little")
    raise AssertionError
