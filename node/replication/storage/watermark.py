"""The watermark file, which detects a store that was rolled back or lost.

The watermark holds the node's last batch number, term, vote and signed height. It is stored next
to the keys and excluded from backups. The file has two slots that are written alternately, so a
torn write leaves the other one intact:

    slot = SHA-256 of the rest (32) ‖ batch number ‖ term ‖ signed height (8 bytes each)
           ‖ 1 and the vote (32), or 33 zero bytes

It is written, without an fsync, after each batch is durable. It may therefore lag behind the store,
but is never ahead of it.
"""

import os
import struct
from hashlib import sha256
from pathlib import Path

from common.paths import path_exists
from node.errors import IdentityInvalid, StoreBehind
from node.replication.replica.ports import Watermark
from node.system.files import check_private, unavailable

_BODY_BYTES = 24 + 33


_NUMBERS = struct.Struct(">QQQ")


_SLOT_BYTES = 32 + _BODY_BYTES


_EMPTY = Watermark(batch_number=0, term=0, vote=None, signed_height=0)


class WatermarkFile:
    """An open watermark file. The newer of its intact slots is the current watermark.

    Raises:
        IdentityInvalid: Other users have access to the file.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        try:
            if path_exists(path):
                check_private(path, IdentityInvalid)
            self._file = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        except OSError as error:
            raise unavailable(error, path) from None

    def read(self) -> Watermark:
        """Return the newest intact watermark, or an all-zero one if there is none."""
        content = os.pread(self._file, 2 * _SLOT_BYTES, 0)
        slots = [content[:_SLOT_BYTES], content[_SLOT_BYTES:]]
        watermarks = [watermark for watermark in map(_parse_slot, slots) if watermark is not None]
        return max(watermarks, key=lambda watermark: watermark.batch_number, default=_EMPTY)

    def write(self, watermark: Watermark) -> None:
        """Overwrite the older slot. Raises `Unavailable` on an I/O error."""
        vote = bytes(33) if watermark.vote is None else b"\x01" + watermark.vote
        body = _NUMBERS.pack(watermark.batch_number, watermark.term, watermark.signed_height) + vote
        slot = sha256(body).digest() + body
        try:
            os.pwrite(self._file, slot, (watermark.batch_number % 2) * _SLOT_BYTES)
        except OSError as error:
            raise unavailable(error, self._path) from None

    def close(self) -> None:
        """Close the file."""
        os.close(self._file)


def check_not_behind(
    watermark: Watermark, *, batch_number: int, term: int, signed_height: int
) -> None:
    """Raise `StoreBehind` unless the store's progress is at least that of the watermark."""
    if (
        batch_number < watermark.batch_number
        or term < watermark.term
        or signed_height < watermark.signed_height
    ):
        raise StoreBehind(
            f"the store ends with batch {batch_number}, term {term}, checkpoint {signed_height}; "
            f"this node had reached batch {watermark.batch_number}, term {watermark.term}, "
            f"checkpoint {watermark.signed_height}"
        )


def _parse_slot(slot: bytes) -> Watermark | None:
    if len(slot) != _SLOT_BYTES or sha256(slot[32:]).digest() != slot[:32]:
        return None
    body = slot[32:]
    batch_number, term, signed_height = _NUMBERS.unpack_from(body)
    vote = body[25:] if body[24] else None
    return Watermark(batch_number, term, vote, signed_height)
