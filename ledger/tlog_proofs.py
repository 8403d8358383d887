"""C2SP tlog-proofs: a leaf's inclusion proof and its checkpoint, for transparency-log tools.

    c2sp.org/tlog-proof@v1
    extra <base64>                    optional; here the leaf data, so the file is self-contained
    index <decimal>
    <hash, base64>                    the inclusion path, lowest first, one hash per line
                                      (an empty line)
    <the checkpoint, a signed note>

No signature covers `extra` directly. The path authenticates it, because it starts from the leaf
hash of `extra`. Specification: c2sp.org/tlog-proof.
"""

import base64
import binascii
from dataclasses import dataclass

from ledger.errors import Malformed
from ledger.notes import NOTE_BYTES_MAX, Note, parse_note
from ledger.types import HASH_BYTES

FIRST_LINE = "c2sp.org/tlog-proof@v1"

TLOG_PROOF_BYTES_MAX = NOTE_BYTES_MAX + 64 * 1024
"""Maximum size of a whole proof."""

PATH_LINES_MAX = 63
"""Maximum number of hashes in a path."""


@dataclass(frozen=True, slots=True)
class TlogProof:
    """A leaf's inclusion proof with its checkpoint.

    Attributes:
        path: Hashes of 32 bytes each, starting with the leaf's sibling.
        extra: Opaque data, or None.
    """

    index: int
    path: tuple[bytes, ...]
    note: Note
    extra: bytes | None = None

    def to_bytes(self) -> bytes:
        """Return the file's content."""
        lines = [FIRST_LINE]
        if self.extra is not None:
            lines.append(f"extra {_to_base64(self.extra)}")
        lines.append(f"index {self.index}")
        lines += [_to_base64(digest) for digest in self.path]
        return "\n".join(lines).encode("ascii") + b"\n\n" + self.note.to_bytes()


def parse_tlog_proof(data: bytes) -> TlogProof:
    """Parse a proof, accepting only the encoding that `to_bytes` produces. Raises Malformed."""
    if len(data) > TLOG_PROOF_BYTES_MAX:
        raise Malformed("tlog-proof", f"{len(data)} bytes, at most {TLOG_PROOF_BYTES_MAX} allowed")
    header, _, rest = data.partition(b"\n\n")
    try:
        _, *lines = header.decode("ascii").split("\n")
        extra = None
        if lines and lines[0].startswith("extra "):
            extra = base64.b64decode(lines.pop(0).removeprefix("extra "), validate=True)
        number = lines.pop(0).removeprefix("index ") if lines else ""
        index = int(number)
        path = tuple(base64.b64decode(line, validate=True) for line in lines)
    except UnicodeDecodeError, binascii.Error, ValueError:
        raise Malformed("tlog-proof", "a line is unreadable") from None
    proof = TlogProof(index, path, parse_note(rest), extra)
    if (
        not 0 <= index < 2**63
        or len(path) > PATH_LINES_MAX
        or any(len(digest) != HASH_BYTES for digest in path)
        or proof.to_bytes() != data
    ):
        raise Malformed("tlog-proof", "it is not canonically encoded")
    return proof


def _to_base64(data: bytes) -> str:
    return base64.b64encode(data).decode("ascii")
