"""Shrinks screenshots by reducing them to a 256-colour palette."""

import struct
import zlib
from collections import Counter

COLOURS = 256
SIGNATURE_BYTES = 8
"""Length of the PNG signature in bytes."""


def quantize(png: bytes) -> bytes:
    """Convert an 8-bit RGB PNG to a palette of its most common colours."""
    width, height, depth, kind = struct.unpack_from(">IIBB", png, SIGNATURE_BYTES + 8)
    assert (depth, kind) == (8, 2), "Chromium writes no others"
    rows = [
        [row[at : at + 3] for at in range(0, 3 * width, 3)]
        for row in _unfilter_rows(zlib.decompress(_read_idat(png)), 3 * width)
    ]
    counts = Counter(colour for row in rows for colour in row)
    palette = [colour for colour, _ in counts.most_common(COLOURS)]
    indexes = {colour: index for index, colour in enumerate(palette)}
    for colour in counts:
        if colour not in indexes:
            indexes[colour] = min(
                range(len(palette)), key=lambda at: _squared_distance(palette[at], colour)
            )
    content = b"".join(b"\0" + bytes(map(indexes.__getitem__, row)) for row in rows)
    return png[:SIGNATURE_BYTES] + b"".join(
        struct.pack(">I", len(data)) + name + data + struct.pack(">I", zlib.crc32(name + data))
        for name, data in (
            (b"IHDR", struct.pack(">IIBBBBB", width, height, 8, 3, 0, 0, 0)),
            (b"PLTE", b"".join(palette)),
            (b"IDAT", zlib.compress(content, 9)),
            (b"IEND", b""),
        )
    )


def _squared_distance(one: bytes, other: bytes) -> int:
    return sum((a - b) ** 2 for a, b in zip(one, other, strict=True))


def _read_idat(png: bytes) -> bytes:
    """Concatenate the data of a PNG's IDAT chunks."""
    data, offset = b"", SIGNATURE_BYTES
    while offset < len(png):
        size, name = struct.unpack_from(">I4s", png, offset)
        if name == b"IDAT":
            data += png[offset + 8 : offset + 8 + size]
        offset += size + 12
    return data


def _unfilter_rows(data: bytes, length: int) -> list[bytes]:
    """Reverse the PNG filters (RFC 2083 §6). `length` is the row length in bytes."""
    rows, above = [], bytearray(length)
    for start in range(0, len(data), length + 1):
        kind, row = data[start], bytearray(data[start + 1 : start + 1 + length])
        for at in range(length) if kind else ():
            left, up = row[at - 3] if at >= 3 else 0, above[at]
            if kind == 4:
                corner = above[at - 3] if at >= 3 else 0
                predictor = min((left, up, corner), key=lambda each: abs(left + up - corner - each))
            else:
                predictor = (left, up, (left + up) // 2)[kind - 1]
            row[at] = (row[at] + predictor) & 255
        above = row
        rows.append(bytes(row))
    return rows
