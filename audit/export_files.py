"""The files that a ledger export adds to C2SP tlog-tiles: attachment bundles and certificates.

docs/reference/formats.md specifies both. A bundle can have 1 GiB, so nothing here holds more than
one attachment or certificate in memory. The files are untrusted.
"""

import os
import struct
from collections.abc import Iterator, Sequence
from typing import BinaryIO

from ledger.checkpoints import CERTIFICATE_BYTES_MAX, Certificate
from ledger.errors import Malformed
from ledger.records import ATTACHED_BYTES_MAX
from ledger.tree import TILE_WIDTH, index_path

ATTACHMENT_BUNDLE_BYTES_MAX = TILE_WIDTH * (4 + ATTACHED_BYTES_MAX)

CERTIFICATES_MAX = 2**17
"""Maximum number of certificates that are read. A ledger retains about one per day."""

CERTIFICATES_BYTES_MAX = 256 * 1024 * 1024
"""Maximum size of the certificate file. With `CERTIFICATES_MAX`, it bounds a list of them all."""

_ABSENT = 0xFFFF_FFFF
"""The size of an attachment that is not in the bundle. It is not 0: a document may be empty."""

_CERTIFICATE_PREFIX = struct.Struct(">QI")


def attachments_path(*, index: int, width: int = TILE_WIDTH) -> str:
    """Return the path of the attachment bundle for the entry bundle of this index and width."""
    partial = "" if width == TILE_WIDTH else f".p/{width}"
    return f"tile/attachments/{index_path(index)}{partial}"


def encode_attachment_sizes(sizes: Sequence[int | None]) -> bytes:
    """Encode the start of an attachment bundle. None stands for an absent attachment."""
    return struct.pack(f">{len(sizes)}I", *(_ABSENT if size is None else size for size in sizes))


def read_attachments(bundle: BinaryIO, *, width: int, wanted: range) -> Iterator[tuple[int, bytes]]:
    """Yield the position and content of the bundle's attachments whose positions are `wanted`.

    Raises:
        Malformed: The file is not an attachment bundle for `width` leaves.
    """
    table = bundle.read(4 * width)
    if len(table) < 4 * width:
        raise Malformed("attachment bundle", f"it has fewer than {width} sizes")
    listed = enumerate(struct.unpack(f">{width}I", table))
    sizes = {position: size for position, size in listed if size != _ABSENT}
    if max(sizes.values(), default=0) > ATTACHED_BYTES_MAX:
        raise Malformed("attachment bundle", f"an attachment exceeds {ATTACHED_BYTES_MAX} bytes")
    if bundle.seek(0, os.SEEK_END) != len(table) + sum(sizes.values()):
        raise Malformed("attachment bundle", "its length is not the sum of its sizes")
    offset = len(table)
    for position, size in sizes.items():
        if position in wanted:
            bundle.seek(offset)
            yield position, bundle.read(size)
        offset += size


def certificates_path(height: int) -> str:
    """Return the path of the certificate file that belongs to the checkpoint at `height`."""
    return f"certificates/{height}"


def encode_certificate(certificate: Certificate) -> bytes:
    """Encode one entry of the certificate file."""
    data = certificate.to_bytes()
    return _CERTIFICATE_PREFIX.pack(certificate.height, len(data)) + data


def read_certificates(file: BinaryIO, *, last_height: int) -> Iterator[tuple[int, bytes]]:
    """Yield each height in a certificate file with its certificate, which is not parsed.

    Raises:
        Malformed: The file is truncated or too long, or its heights do not ascend to `last_height`.
    """
    previous = 0
    for _ in range(CERTIFICATES_MAX):
        prefix = file.read(_CERTIFICATE_PREFIX.size)
        if len(prefix) < _CERTIFICATE_PREFIX.size:
            raise Malformed("certificate file", f"it ends before height {last_height}")
        height, size = _CERTIFICATE_PREFIX.unpack(prefix)
        if not previous < height <= last_height:
            raise Malformed("certificate file", f"height {height} is out of order")
        if size > CERTIFICATE_BYTES_MAX or len(data := file.read(size)) < size:
            raise Malformed("certificate file", f"the size at height {height} is wrong")
        if height == last_height and file.read(1):
            raise Malformed("certificate file", f"it continues after height {last_height}")
        yield height, data
        if height == last_height:
            return
        previous = height
    raise Malformed("certificate file", f"it has more than {CERTIFICATES_MAX} certificates")
